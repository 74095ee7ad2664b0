"""Compares the cluster with the ledger: after each step, and more strictly at the end.

A difference counts only if it lasts, because a broker's metadata and a service's output can lag.
"""
import json
import time
from collections.abc import Callable, Sequence
from typing import Any

from harness.processes import wait_for

from .ledger import Acknowledged, Stored
from .records import violations
from .service import Service
from .terminal import PATIENCE_SECONDS, insist
from .topic import Group, Topic, in_parallel

LOOKS_MAX = 20


def lasting[T](difference: Callable[[], T], looks: int = LOOKS_MAX) -> T:
    """Counts looks instead of seconds, so that a slow machine gets more time."""
    while (found := difference()) and (looks := looks - 1):
        time.sleep(1)
    return found


def never_received(group: Group, records: list[Stored], looks: int = LOOKS_MAX) -> list[Stored]:
    """Waits for as long as the group makes progress with these records."""
    earlier = None
    while (owed := list(group.progress.unreceived(records))) and owed != earlier:
        lasting(lambda: list(group.progress.unreceived(owed)) == owed, looks)
        earlier = owed
    return owed


def summarize(records: Sequence[Stored]) -> str:
    examples = ", ".join(f"{value} at {partition}:{offset}" for partition, offset, value in records[:3])
    return f"{len(records)} records ({examples})"


def audit(topic: Topic) -> None:
    ended = [f"broker {number}" for number, process in topic.cluster.processes.items() if process.poll() is not None]
    ended += [service.library for service in topic.producers if service.process.poll() is not None]
    assert not ended, f"processes have ended: {ended}"

    if untruth := lasting(lambda: untrue_status(topic)):
        topic.transcript.find(untruth)
    if topic.ledger.is_deleted:
        return

    check_protection(topic)
    # The records are read last, so that they include all committed ones.
    commits = all_committed_offsets(topic)
    records = check_records(topic)
    topic.for_each(topic.groups, lambda group: check_group(topic, group, records, commits[group.name]))


def untrue_status(topic: Topic) -> str | None:
    result = topic.terminal.execute("cluster", "status", "--json")
    is_well = bool(result.rows and result.rows[0]["is_well"])
    assert is_well == (result.code == 0), f"the verdict contradicts the exit code: {result}"
    if not is_well:
        return None

    # The status asks every broker, so no lag excuses these.
    (status,) = result.rows
    assert len(topic.cluster.processes) == len(topic.cluster.BROKERS), "the status is 'all well' while a broker is down"
    assert not status["offline"] and not status["under_replicated"], f"the status is 'all well': {result.output}"

    for group in topic.groups:
        if group.progress.is_paused != (group.name in status.get("paused_groups", {})):
            return f"the status is wrong about {group.name}, which is {'paused' if group.progress.is_paused else 'not paused'}"
    return None


def check_protection(topic: Topic) -> None:
    def is_protected() -> bool:
        return bool(topic.terminal.describe(topic.name)["config"].get("deletion.protection.enable") == "true")

    ledger = topic.ledger
    if lasting(lambda: is_protected() != ledger.is_protected):
        topic.transcript.find(f"{topic.name} has {'lost' if ledger.is_protected else 'gained'} its protection unannounced")
        ledger.is_protected = not ledger.is_protected


def check_records(topic: Topic) -> list[Stored]:
    """Every acknowledged record is readable under the name that it was sent to, in its place. Returns the topic's records."""
    ledger = topic.ledger
    began = time.monotonic()
    records: list[Stored] = []
    found_in: dict[str, str] = {}
    elsewhere: set[str] = set()

    def awaited() -> list[Acknowledged]:
        records[:] = topic.terminal.read(topic.name)
        missing = ledger.missing(records, began)
        elsewhere.clear()
        for name, period in ledger.renamed.items():
            values = {record.value for record in topic.terminal.read(name)} if missing else set()
            found_in.update(dict.fromkeys(values, name))
            elsewhere.update(values & {write.record.value for write in missing if period.overlaps(write)})
            missing = [write for write in missing if write.record.value not in elsewhere]
        return missing

    lost = [write.record for write in lasting(awaited)]
    for violation in violations(ledger, records, began, elsewhere):
        topic.transcript.find(f"{topic.name} fails a check: {violation}")
    if lost:
        places = " or ".join({found_in.get(record.value, "no topic") for record in lost})
        topic.transcript.note(f"{summarize(lost)} were acknowledged for {topic.name}, and are in {places}")
        # The next audits must not wait for them again.
        for record in lost:
            del ledger.acknowledged[record.value]

    if returned := [record for record in records if record.value in ledger.purged_values]:
        topic.transcript.find(f"{topic.name} has {summarize(returned)} that were purged")
    return records


def all_committed_offsets(topic: Topic) -> dict[str, dict[int, int]]:
    """One command is cheaper, but fails if a group does not exist."""
    result = topic.terminal.execute("group", "describe", *(group.name for group in topic.groups), "--json")
    if result.code != 0:
        return {group.name: committed_offsets(topic, group) for group in topic.groups}
    return {description["name"]: offsets_in(topic, description) for description in result.rows}


def committed_offsets(topic: Topic, group: Group) -> dict[int, int]:
    return offsets_in(topic, topic.describe(group))


def offsets_in(topic: Topic, description: Any) -> dict[int, int]:
    rows = [row for row in description["partitions"] if row["topic"] == topic.name and row["committed"] is not None]
    return {row["partition"]: row["committed"] for row in rows}


def check_group(topic: Topic, group: Group, records: list[Stored], committed: dict[int, int]) -> None:
    """A group has received every record between its position and its committed offset, and has not moved back."""
    progress = group.progress
    passed = [record for record in records if record.offset < committed.get(record.partition, 0)]
    if skipped := never_received(group, passed):
        topic.transcript.find(f"{group.name} has skipped {summarize(skipped)} of {topic.name}")

    if fallen := progress.fallen(committed):
        topic.transcript.find(f"{group.name} had committed {fallen} in {topic.name}, and now has {committed}")
        progress.forget_commits()
    if ignored := progress.received_after_skip():
        topic.transcript.find(f"{group.name} has received {summarize(ignored)}, which its reset had skipped")
        progress.skips.clear()

    ends = topic.ledger.log_starts | {record.partition: record.offset + 1 for record in records}
    for partition, offset in committed.items():
        if offset > ends.get(partition, 0):
            topic.transcript.find(f"{group.name} has committed {partition}:{offset}, beyond the end of {topic.name}")
        elif offset >= topic.ledger.log_starts.get(partition, 0):
            progress.advance(partition, offset)

    if early := topic.ledger.received_during_pause(progress):
        topic.transcript.find(f"{group.name} is paused, and has received the newer record {early[0].value}")


def check_services_continue(topic: Topic) -> None:
    """At the end, every producer writes, and every group reaches a last record in each partition."""
    with topic.transcript.catching():
        in_parallel(lambda service: wait_for_acknowledgement(topic, service), topic.producers)

    partitions = topic.terminal.describe(topic.name)["partitions"]
    lines = ""
    for partition in range(len(partitions)):
        topic.ledger.sent_at[f"last-{partition}"] = time.monotonic()
        lines += json.dumps({"partition": partition, "value": f"last-{partition}"}) + "\n"
    insist(lambda: topic.terminal.run("produce", topic.name, "--input", "ndjson", "--keep-partitions", input=lines))

    records = check_records(topic)
    topic.for_each([group for group in topic.groups if group.unnoticed_partitions], topic.restart)
    topic.for_each(topic.groups, lambda group: wait_for_group(topic, group, records))
    wait_for_traffic(topic)


def wait_for_acknowledgement(topic: Topic, service: Service) -> None:
    values: list[str] = []

    def is_waiting() -> bool:
        if not values or values[-1] in service.failures:
            values.append(service.send(topic.name, topic.ledger, "regular"))
        return values[-1] not in topic.ledger.acknowledged

    is_stuck = lasting(is_waiting, PATIENCE_SECONDS)
    assert not is_stuck, f"the producer of {service.library} cannot write to {topic.name}: {service.failures.get(values[0])}"


def wait_for_running_groups(topic: Topic) -> None:
    """A later reset or restart would hide that a group has skipped records, or has stalled."""
    if topic.ledger.is_deleted:
        return
    topic.burst()
    records = topic.terminal.read(topic.name)
    topic.for_each([group for group in topic.groups if group.is_consuming], lambda group: wait_for_group(topic, group, records))


def wait_for_group(topic: Topic, group: Group, records: list[Stored]) -> None:
    records = [record for record in records if record.partition not in group.unnoticed_partitions]
    # A group that has not reached the end may still wait for the session of an earlier member.
    last = {record.partition: record for record in records}.values()
    owed = never_received(group, records)
    if any(record in owed for record in last):
        owed = never_received(group, records, PATIENCE_SECONDS)
    assert not owed, f"{group.name} never receives {summarize(owed)} of {topic.name}"


def wait_for_traffic(topic: Topic) -> None:
    """Every running group receives a new record, also one for which the ledger has no position."""
    began = time.monotonic()

    def has_received(group: Group) -> bool:
        return any(topic.ledger.sent_at[record.value] > began for record in list(group.progress.received_at))

    for group in (group for group in topic.groups if group.is_consuming):
        wait_for(f"{group.name} to receive a new record", lambda: has_received(group), PATIENCE_SECONDS)


def check_replicas(topic: Topic) -> None:
    """An undeleted topic is as safe as it was, whatever happened to the brokers."""

    def in_sync_min(name: str) -> int:
        return min(len(row["in_sync_replicas"]) for row in topic.terminal.describe(name)["partitions"])

    for name in [topic.name, *topic.ledger.renamed]:
        wait_for(f"three in-sync replicas of {name}", lambda: in_sync_min(name) == topic.cluster.replicas, PATIENCE_SECONDS)
