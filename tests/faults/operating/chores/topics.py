"""Chores that change a topic. They leave a deleted one alone."""
import time
from collections.abc import Iterator
from random import Random

from harness.processes import wait_for
from moving.side import library

from ..audit import lasting, summarize
from ..positions import is_requested
from ..terminal import PATIENCE_SECONDS, insist, settle
from ..topic import Topic

HARMLESS_SETTINGS = [("max.message.bytes", "2000000"), ("segment.bytes", "65536"), ("segment.ms", "5000")]


def grow(topic: Topic, random: Random) -> Iterator[None]:
    def count() -> int:
        return len(topic.terminal.describe(topic.name)["partitions"])

    if not topic.ledger.is_deleted:
        wanted = count() + 1
        topic.add_partition(wanted - 1)
        if random.random() < 0.5:
            topic.terminal.must("topic", "alter", topic.name, "--partitions", wanted, has_happened=lambda: count() >= wanted)
        else:
            request = library().admin.NewPartitions(topic.name, wanted)
            insist(lambda: topic.terminal.kafka("create_partitions", request, f"{topic.name} {wanted}"), lambda: count() >= wanted)
        wait_for(f"{wanted} partitions of {topic.name}", lambda: count() >= wanted)
    yield


def alter(topic: Topic, random: Random) -> Iterator[None]:
    if not topic.ledger.is_deleted:
        set_harmless_setting(topic, random)
    yield


def set_harmless_setting(topic: Topic, random: Random) -> None:
    admin = library().admin
    name, value = random.choice(HARMLESS_SETTINGS)
    label = f"{topic.name} {name}={value}"

    match random.choice(["quire", "incremental", "whole", "whole"]):
        case "quire":
            topic.terminal.must("topic", "alter", topic.name, "--config", f"{name}={value}")
        case "incremental":
            entry = admin.ConfigEntry(name, value, incremental_operation=admin.AlterConfigOpType.SET)
            resource = admin.ConfigResource("topic", topic.name, incremental_configs=[entry])
            insist(lambda: topic.terminal.kafka("incremental_alter_configs", resource, label))
        case "whole":
            # This request resets the other settings, which an archived topic refuses.
            resource = admin.ConfigResource("topic", topic.name, {name: value})
            if settle(lambda: topic.terminal.kafka("alter_configs", resource, label)).code != 0:
                return
    wait_for(label, lambda: topic.terminal.describe(topic.name)["config"][name] == value)


def protect(topic: Topic, random: Random) -> Iterator[None]:
    """The protection stays until another chore needs to remove it."""
    if not topic.ledger.is_deleted:
        topic.terminal.must("topic", "alter", topic.name, "--config", "deletion.protection.enable=true")
        topic.ledger.is_protected = True
    yield

    yield from alter(topic, random)

    if topic.ledger.is_protected:
        deletion = settle(lambda: topic.terminal.kafka("delete_topics", topic.name, topic.name))
        retention = topic.terminal.may("topic", "alter", topic.name, "--config", "retention.ms=1h")
        assert deletion.code == retention.code == 1, f"{topic.name} is protected, but {deletion}, and {retention}"
    yield


def remove_protection(topic: Topic, *refused: object) -> None:
    """A protected topic refuses the command, and the operator pastes the advice."""
    if not topic.ledger.is_protected:
        return
    result = topic.terminal.may(*refused)
    assert result.code == 1 and result.advice, f"{topic.name} is protected, but {result}"
    for _ in range(2):
        topic.terminal.must(*result.advice[0])
    topic.ledger.is_protected = False


def trim(topic: Topic, random: Random) -> Iterator[None]:
    if not topic.ledger.is_deleted:
        position = random.choice(["2", "10", "10s", "end"])
        # A trim that would delete nothing need not be refused.
        remove_protection(topic, "topic", "delete", topic.name)
        before = topic.terminal.read_logs(topic.name)
        result = topic.terminal.must("topic", "trim", topic.name, "--before", position, "--yes", "--json")
        starts = {row["partition"]: row["to"] for row in result.rows}
        topic.ledger.trim(starts, time.monotonic())

        after = topic.terminal.read_logs(topic.name)
        for partition, log in list(before.items()):
            start = starts.get(partition, log.records[0][0])
            assert is_requested(position, start, log, after[partition]), f"partition {partition} starts at {start}, after {result}"
            assert all(offset >= start for offset, _ in after[partition].records), f"partition {partition} is whole after {result}"
    yield


def dismiss_trimmed_losses(topic: Topic) -> None:
    """A trim can overtake a group's commits, and the status then fails. Any other loss fails the test."""
    for group in topic.groups:
        losses = topic.terminal.query("group", "describe", group.name)[0]["losses"]
        for loss in losses:
            is_trimmed = loss["cause"] == "deleted" and loss["to"] <= topic.ledger.log_starts.get(loss["partition"], 0)
            assert is_trimmed, f"no trim explains this loss of {group.name}: {loss}"
        if losses:
            topic.terminal.must("group", "dismiss", group.name)


def restore(topic: Topic, _random: Random) -> Iterator[None]:
    """A copy has the records of its restore point, and its purge leaves the original intact."""
    terminal = topic.terminal
    terminal.must("topic", "alter", topic.name, "--config", "remote.storage.enable=true")
    wait_for(f"the archive of {topic.name}", lambda: terminal.describe(topic.name).get("archive"), PATIENCE_SECONDS)
    archived = terminal.read(topic.name)
    point = terminal.must("archive", "checkpoint", "--json").rows[0]["cut_time"]
    yield

    copy = topic.new_name("restored")
    options = ("--topic", topic.name, "--at", f"@{point}", "--as", copy)
    result = terminal.may("archive", "restore", topic.cluster.bucket, *options)
    # A restore needs all brokers. After an unknown outcome, the second attempt finds the copy of the first.
    # A restore that succeeds exits with 1 if a trim has overtaken a group.
    is_restored = result.code == 0 or "TOPIC_ALREADY_EXISTS" in result.messages or "misses records of" in result.text
    assert is_restored or "every broker must check its bucket" in result.messages, str(result)
    if is_restored and (missing := lasting(lambda: sorted(set(archived) - set(terminal.read(copy))))):
        topic.transcript.find(f"{copy} lacks {summarize(missing)} of its restore point")
    yield

    if is_restored:
        terminal.must("topic", "alter", copy, "--config", "deletion.protection.enable=false")
        terminal.must("topic", "delete", copy, "--purge", "--if-exists", "--yes")
    yield
