"""A user who may see one prefix sends every Kafka request with random arguments, while hidden topics get other names.

No response may have a hidden record, or a hidden name that the user has not sent. broker/tests/whole/hidden_names.rs does the same
for the native protocol. `QUIRE_SEED` chooses the seed.
"""
import contextlib
import os
import random
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from harness.quire import Quire, Standalone
from harness.report import Report

from .connection import Connection, offered
from .schema import layout, messages, versions
from .shapes import generate

REQUESTS_PER_VERSION = 4
RECORD = "hidden-record"
OWN_TOPIC, OWN_GROUP = "own.orders", "own.billing"
DENIED, FOREIGN, RENAMED, COPY = "own.hidden-salaries", "hidden-payroll", "hidden-renamed", "hidden-copy"
# A near miss must not get "did you mean".
KNOWN_NAMES = [OWN_TOPIC, OWN_GROUP, OWN_GROUP, "own.new", "", DENIED[:-1], FOREIGN[:-1], ".*"]


class ArchivingBroker(Standalone):
    def start(self) -> None:
        (self.folder / "bucket").mkdir()
        self.env |= {"QUIRE_ARCHIVE_URL": str(self.folder / "bucket"), "QUIRE_BROKER_UNDELETE_MS": "3600000"}
        super().start()

    def grant(self) -> None:
        for scope in (("--prefix", "own."), ("--group", "own."), ("--transactional-id", "own.*")):
            self("acl", "add", "anonymous", "all", *scope)
        self("acl", "add", "anonymous", "all", "--topic", DENIED, "--deny", "--yes")


def change_names(quire: Quire, hidden: set[str]) -> Iterator[str]:
    """Yields after each step, and adds the hidden names that it makes."""

    def fill(topic: str) -> None:
        quire("topic", "create", topic, "--partitions", 1, "-c", "remote.storage.enable=true")
        quire("produce", topic, RECORD if topic in hidden else "own record")
        quire("consume", topic, "--group", OWN_GROUP, "--no-follow")

    quire("archive", "enable", "--per-topic", "--yes")
    for topic in (OWN_TOPIC, DENIED, FOREIGN, "own.moved"):
        fill(topic)
    quire("consume", FOREIGN, "--group", "hidden-group", "--no-follow")
    quire("group", "config", "hidden-group", "--set", "share.delivery.count.limit=3")
    quire("user", "create", "hidden-user", "--password")
    quire("archive", "checkpoint")
    quire("archive", "restore", quire.env["QUIRE_ARCHIVE_URL"], "--topic", FOREIGN, "--as", COPY, "--yes")
    for topic in ("own.moved", DENIED):
        quire("topic", "delete", topic, "--yes")
    quire("topic", "undelete", "own.moved", "--as", RENAMED, "--yes")
    yield "after a restore and a renaming"

    quire("topic", "create", DENIED, "--partitions", 1)
    quire("produce", DENIED, RECORD)
    hidden.add(quire.json("topic", "undelete", DENIED, "--set-aside")[0]["set_aside"]["name"])
    yield "after a topic was set aside"


def topic_ids(quire: Quire) -> list[bytes]:
    topics = [quire.topic(name) for name in quire.names("topic") if not name.startswith("__")]
    return [bytes.fromhex(topic["id"]) for topic in topics + quire.json("topic", "list", "--deleted")]


def send_all(address: str, dice: random.Random, choices: dict[str, list[Any]], forbidden: set[str]) -> int:
    count = sent = 0
    for api, offered_versions in offered(address).items():
        for version in sorted(offered_versions & set(versions(messages()[f"{api}Request"]["validVersions"]))):
            for _ in range(REQUESTS_PER_VERSION):
                body = generate(layout(f"{api}Request", version), dice, 0.3, choices=choices)
                sent += 1
                with Connection(address) as connection, contextlib.suppress(ConnectionError):
                    answer = repr(connection.call(api, version, **body))
                    leaked = [name for name in forbidden if name in answer]
                    assert not leaked, f"{api} v{version} reveals {leaked}: {body!r:.500} got {answer:.1000}"
                    count += 1
    assert count > sent / 2, f"only {count} of {sent} requests got a response"
    return count


def run(_: object, folder: Path, report: Report) -> None:
    seed = int(os.environ.get("QUIRE_SEED", 1))
    dice = random.Random(seed)
    hidden = {DENIED, FOREIGN, RENAMED, COPY, "hidden-group", "hidden-user"}
    count = 0
    with ArchivingBroker(folder / "hidden-names") as quire:
        for step in change_names(quire, hidden):
            with report.catching(f"hidden-names, seed {seed}, {step}"):
                count += send_all(quire.address, dice, {"string": KNOWN_NAMES, "uuid": topic_ids(quire)}, hidden | {RECORD})
        # A name that the user has guessed may come back, but its records may not.
        with report.catching(f"hidden-names, seed {seed}, with guessed names"):
            count += send_all(quire.address, dice, {"string": KNOWN_NAMES + sorted(hidden), "uuid": topic_ids(quire)}, {RECORD})
    print(f"hidden-names: {count} responses reveal nothing")
