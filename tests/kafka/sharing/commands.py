"""Apache's tools for share groups, and Confluent's share consumer."""
import json
from collections import Counter, defaultdict

from harness import installs
from harness.installs import java
from harness.processes import assert_equal, wait_for
from harness.quire import Quire
from harness.records import numbered
from moving.side import library
from oracle.connection import call
from programs.running import Running
from tools.commands import PACKAGE, assert_shows, tool

from .queues import AT_THE_LIMIT, DELIVERY_LIMIT, REJECTED, Letter, Queue, settings_of

CONSOLE = f"{PACKAGE}.consumer.ConsoleShareConsumer"


def install() -> list[object]:
    installs.python()
    return java(CONSOLE)


def values(start: int, end: int) -> list[str]:
    return [f"value {number}" for number in range(start, end)]


def letter(offset: int, cause: str) -> Letter:
    return Letter(offset, cause, DELIVERY_LIMIT if cause == AT_THE_LIMIT else 1, b"value %d" % offset)


def consume(quire: Quire, queue: Queue, count: int, *options: str) -> list[str]:
    printed: str = tool(quire, CONSOLE)("--topic", queue.name, "--group", queue.name, "--max-messages", count, *options)
    return printed.splitlines()


def console(quire: Quire, _: list[object]) -> None:
    queue = Queue(quire, "jobs")
    queue.side.produce("jobs", numbered(0, 10))
    assert_equal(consume(quire, queue, 10), values(0, 10))
    queue.side.produce("jobs", numbered(10, 11))
    printed = consume(quire, queue, DELIVERY_LIMIT, "--release", "--formatter-property", "print.delivery=true")
    assert_equal(printed, [f"Delivery:{count}\tvalue 10" for count in range(1, DELIVERY_LIMIT + 1)])
    queue.side.produce("jobs", numbered(11, 12))
    assert_equal(consume(quire, queue, 1, "--reject"), values(11, 12))
    queue.wait_until_finished()
    assert_equal(queue.letters(), [letter(10, AT_THE_LIMIT), letter(11, REJECTED)])


def groups(quire: Quire, command: list[object]) -> None:
    queue, main = Queue(quire, "jobs"), f"{PACKAGE}.consumer.group.ShareGroupCommand"
    listing, group = tool(quire, main, "--list"), tool(quire, main, "--group", "jobs")
    queue.side.produce("jobs", numbered(0, 10))
    options = ["--bootstrap-server", quire.address, "--topic", "jobs", "--group", "jobs"]
    with Running([*command, *options], quire.folder / "member.log") as member:
        queue.wait_until_finished()
        assert_shows(listing("--state"), r"^jobs\s+Stable")
        assert_shows(tool(quire, f"{PACKAGE}.GroupsCommand")("--list"), r"^jobs\s+Share\s+share")
        assert_shows(group("--describe", "--state"), r"^jobs\s.*\sStable\s+1\s*$")
        assert_shows(group("--describe", "--members"), r"127\.0\.0\.1\s+console-share-consumer\s.*jobs:0")
        member.stop()
    queue.side.produce("jobs", numbered(10, 14))
    assert_shows(group("--describe"), r"^jobs\s+jobs\s+0\s+10\s+4\s*$")
    for target, progress in (("--to-latest", (14, 0)), ("--to-earliest", (0, 14))):
        group("--reset-offsets", "--topic", "jobs", target, "--execute")
        assert_shows(group("--describe"), rf"^jobs\s+jobs\s+0\s+{progress[0]}\s+{progress[1]}\s*$")
    assert_equal(consume(quire, queue, 14), values(0, 14))
    queue.wait_until_finished()
    assert_shows(group("--delete-offsets", "--topic", "jobs"), r"^jobs\s+Successful")
    assert_equal(queue.progress(), (-1, -1))
    assert_shows(group("--delete"), "successful")
    assert "jobs" not in listing().split()


def configs(quire: Quire, _: list[object]) -> None:
    queue, addresses = Queue(quire, "jobs"), quire.address.split(",")
    groups = tool(quire, f"{PACKAGE}.ConfigCommand", "--entity-type", "groups")

    def alter(group: str, option: str, changes: str, expected: dict[str, str]) -> None:
        groups("--entity-name", group, "--alter", option, changes)
        wait_for("the settings", lambda: all(expected.items() <= settings_of(one, group).items() for one in addresses))

    limit, heartbeat = "share.delivery.count.limit", "consumer.heartbeat.interval.ms"
    alter("jobs", "--add-config", f"{limit}=2", {limit: "2"})
    queue.side.produce("jobs", numbered(0, 1))
    assert_equal(consume(quire, queue, 2, "--release"), values(0, 1) * 2)
    queue.wait_until_finished()
    assert_equal(queue.letters(), [letter(0, AT_THE_LIMIT)._replace(deliveries=2)])
    alter("readers", "--add-config", f"{heartbeat}=7000,consumer.session.timeout.ms=50000", {heartbeat: "7000"})
    assert_shows(groups("--describe"), f"{limit}=2 ", f"{heartbeat}=7000 ", "consumer.session.timeout.ms=50000 ")
    join = dict(GroupId="readers", MemberId="reader", RebalanceTimeoutMs=1000, SubscribedTopicNames=["jobs"], TopicPartitions=[])

    def intervals() -> list[int]:
        answers = [call(address, "ConsumerGroupHeartbeat", 1, **join) for address in addresses]
        return [answer["HeartbeatIntervalMs"] for answer in answers if not answer["ErrorCode"]]

    assert_equal(wait_for("the member's heartbeat", intervals), [7000])
    alter("jobs", "--delete-config", limit, {limit: "5"})
    assert_shows(groups("--entity-name", "jobs", "--describe", "--all"), f"{limit}=5 ", "share.record.lock.duration.ms=30000 ")


def verifiable(quire: Quire, _: list[object]) -> None:
    """The tool takes a record's acknowledgement from the pattern by its offset, and the next one after a renewal."""
    for mode in ("sync", "async"):
        queue = Queue(quire, mode)
        queue.side.produce(mode, numbered(0, 40))
        expected = {"ACCEPT": 20, "RELEASE": 10 * DELIVERY_LIMIT, "REJECT": 10, "RENEW": 10}
        options = ("--acknowledgement-mode", mode, "--ack-pattern", "accept,release,reject,renew")
        consumer = tool(quire, f"{PACKAGE}.VerifiableShareConsumer", "--topic", mode, "--group-id", mode, *options)
        counts: Counter[str] = Counter()
        for event in map(json.loads, consumer("--max-messages", sum(expected.values())).splitlines()):
            assert event.get("success", True), event
            counts.update(event.get("ackTypeCounts", {}))
        assert_equal(counts, expected)
        queue.wait_until_finished()
        assert_equal(queue.letters(), [letter(n, AT_THE_LIMIT if n % 4 == 1 else REJECTED) for n in range(40) if n % 4 in (1, 2)])


def confluent(quire: Quire, _: list[object]) -> None:
    """Batches in each codec, then an aborted and a committed transaction."""
    queue, kinds = Queue(quire, "jobs", {"share.isolation.level": "read_committed"}), library().AcknowledgeType
    for number, codec in enumerate(("none", "gzip", "snappy", "lz4", "zstd")):
        queue.side.produce("jobs", numbered(30 * number, 30 * number + 30), {"compression.type": codec})
    config = {"bootstrap.servers": quire.address, "group.id": "jobs", "log_level": 3}
    counts: dict[bytes, list[int]] = defaultdict(list)

    def work(mode: str) -> None:
        (end,) = queue.side.ends("jobs")
        with library().ShareConsumer(config | {"share.acknowledgement.mode": mode}) as consumer:
            consumer.subscribe(["jobs"])

            def is_finished() -> bool:
                while messages := list(consumer.poll(0.2)):
                    for message in messages:
                        counts[message.value()].append(message.delivery_count())
                        if mode == "explicit":
                            consumer.acknowledge(message, (kinds.ACCEPT, kinds.RELEASE, kinds.REJECT)[message.offset() % 3])
                return queue.progress() == (end, 0)

            wait_for("the last acknowledgement", is_finished)

    work("explicit")
    assert_equal(counts, {b"value %d" % n: [1, 2, 3, 4, 5] if n % 3 == 1 else [1] for n in range(150)})
    assert_equal(queue.letters(), [letter(n, AT_THE_LIMIT if n % 3 == 1 else REJECTED) for n in range(150) if n % 3])
    counts.clear()
    producer = queue.side.producer({"transactional.id": "jobs"})
    for start, commit in ((200, False), (300, True)):
        producer.begin("jobs", numbered(start, start + 5))
        producer.end(commit=commit)
    queue.side.wait_until_stable("jobs")
    work("implicit")
    assert_equal(counts, {b"value %d" % n: [1] for n in range(300, 305)})
