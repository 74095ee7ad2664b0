"""Finds the anomalies of a history. Each check yields their kinds, each with an example."""
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator
from itertools import pairwise

from .events import Event, History
from .model import COPYING_GROUPS, KEPT_TOPICS

# docs/event-sourcing.md allows an outdated read until a deposed leader notices.
STALE_SECONDS_MAX = 3

Anomalies = Iterator[tuple[str, object]]


def anomalies(history: History) -> dict[str, list[object]]:
    found = defaultdict(list)
    for check in (completion, offsets, isolation, replicas, order, readers, groups, commits, conditions, conditional_results):
        for kind, example in check(history):
            found[kind].append(example)
    return found


def completion(history: History) -> Anomalies:
    yield from (("process-died", death) for death in history.of["died"])
    yield from (("not-recovered", stuck["what"]) for stuck in history.of["stuck"])
    if not history.finals:
        yield "no-final-read", None


def offsets(history: History) -> Anomalies:
    """An offset has one record, and a record has one offset."""
    ids_at = defaultdict(set)
    offsets_of = defaultdict(set)
    for id, offset in history.acked.items():
        ids_at[history.sent[id]["topic"], history.sent[id]["partition"], offset].add(id)
        offsets_of[id].add(offset)
    for read in history.committed_reads():
        ids_at[read.topic, read.partition, read.offset].add(read.id)
        offsets_of[read.id].add(read.offset)

    yield from (("inconsistent-offset", (place, sorted(ids))) for place, ids in ids_at.items() if len(ids) > 1)
    yield from (("duplicate", (id, sorted(places))) for id, places in offsets_of.items() if len(places) > 1)


def isolation(history: History) -> Anomalies:
    for read in history.committed_reads():
        if read.id not in history.sent:
            yield "phantom", read
        elif history.reported.get(history.sent[read.id].get("txn", "")) == "aborted":
            yield "aborted-read", read
        if read.topic in KEPT_TOPICS and read.id not in history.survivors:
            yield "unstable-read", read

    for txn, ids in history.records_of.items():
        kept = {id for id in ids if history.sent[id]["topic"] in KEPT_TOPICS}
        if kept & history.survivors and kept - history.survivors:
            yield "torn-transaction", (txn, sorted(kept - history.survivors))


def replicas(history: History) -> Anomalies:
    def latest_by_key(ids: Iterable[str]) -> dict[str, str]:
        latest = {history.sent[id]["key"]: id for id in ids if id in history.sent}
        return {key: id for key, id in latest.items() if not history.sent[id]["tombstone"]}

    for final in history.finals:
        place = (final["topic"], final["partition"], f"replica {final['replica']}")
        stored = dict(final["records"])
        due = history.due[place[:2]]
        if final["stable"] != final["end"]:
            yield "stuck-stable-offset", (place, final["stable"], final["end"])

        if final["topic"] == "compacted":
            expected = latest_by_key(due[offset] for offset in sorted(due))
            actual = latest_by_key(stored.values())
            for key in expected | actual:
                if expected.get(key) != actual.get(key):
                    yield "wrong-compacted-value", (place, key, expected.get(key), actual.get(key))
        else:
            start = final["start"] if final["topic"] == "expiring" else 0
            yield from (("lost", (place, offset, id)) for offset, id in due.items() if offset >= start and stored.get(offset) != id)


def order(history: History) -> Anomalies:
    """A partition has each producer's records in the order in which they were sent."""
    for final in history.finals:
        last: dict[str, int] = {}
        for _, id in final["records"]:
            producer, number = id.rsplit(":", 1)
            if final["topic"] != "indexed" and int(number) < last.get(producer, -1):
                yield "reordered", (final["topic"], final["partition"], final["replica"], id)
            last[producer] = int(number)


def readers(history: History) -> Anomalies:
    offsets_read = defaultdict(list)
    for read in history.of["read"]:
        offsets_read[read["by"], read["topic"], read["partition"]].append(read["offset"])

    for place, seen in offsets_read.items():
        _, topic, partition = place
        yield from (("reader-went-back", (place, earlier, later)) for earlier, later in pairwise(seen) if later <= earlier)
        if topic in KEPT_TOPICS:
            for offset in sorted(history.due[topic, partition].keys() - seen):
                yield "reader-skipped" if offset < seen[-1] else "reader-stuck", (place, offset)


def groups(history: History) -> Anomalies:
    inputs = {send["id"] for send in history.surviving("input")}
    for group in COPYING_GROUPS:
        copies = Counter(send["source"] for send in history.surviving(f"output-{group}"))
        yield from (("transformed-twice", (group, id)) for id, count in copies.items() if count > 1)
        yield from (("never-transformed", (group, id)) for id in inputs - copies.keys())
    yield from (("group-missed", id) for id in inputs - {got["id"] for got in history.of["got"]})


def commits(history: History) -> Anomalies:
    """A member that gets a partition starts at its last confirmed commit, or later."""
    committed: dict[int, int] = defaultdict(int)
    starts: dict[tuple[str, int], int] = {}
    for event in sorted(history.of["got"] + history.of["committed"] + history.of["assigned"], key=lambda event: event["time"]):
        if event["op"] == "committed":
            committed[event["partition"]] = event["offset"]
        elif event["op"] == "assigned":
            starts.update({(event["by"], partition): committed[partition] for partition in event["partitions"]})
        elif event["offset"] < starts.pop((event["by"], event["partition"]), 0):
            yield "commit-forgotten", event


def conditions(history: History) -> Anomalies:
    """Each conditional append follows the record that it expected."""
    calls = {call["id"]: call for call in history.of["cas"]}
    for final in (final for final in history.finals if final["topic"] == "indexed"):
        previous: dict[str, int] = {}
        for offset, id in final["records"]:
            key = calls[id]["key"]
            if calls[id]["expected"] != previous.get(key):
                yield "condition-broken", (final["replica"], offset, calls[id], previous.get(key))
            previous[key] = offset

    for conflict in history.of["cas-conflict"]:
        if conflict["offset"] == calls[conflict["id"]]["expected"]:
            yield "false-conflict", conflict


def conditional_results(history: History) -> Anomalies:
    """The results of conditional appends and of `quire get` agree with every replica."""
    logs: dict[int, dict[str, int]] = defaultdict(dict)
    for final in history.finals:
        if final["topic"] == "indexed":
            logs[final["replica"]].update({id: offset for offset, id in final["records"]})

    gets = [get for get in history.of["get"] if get["id"]]
    for replica, offset_of in logs.items():
        yield from (("condition-lost", (replica, ack)) for ack in history.of["cas-ok"] if offset_of.get(ack["id"]) != ack["offset"])
        yield from (("conflict-appended", (replica, call)) for call in history.of["cas-conflict"] if call["id"] in offset_of)
        yield from (("get-unstable", (replica, get)) for get in gets if offset_of.get(get["id"]) != get["offset"])
    yield from (("stale-get", (round(age, 1), get)) for age, get in stale_gets(history) if age > STALE_SECONDS_MAX)


def stale_gets(history: History) -> Iterator[tuple[float, Event]]:
    """Each outdated `quire get`, with the seconds since a later record was acknowledged."""
    key_of = {call["id"]: call["key"] for call in history.of["cas"]}
    acks = defaultdict(list)
    for ack in history.of["cas-ok"]:
        acks[key_of[ack["id"]]].append(ack)

    for get in history.of["get"]:
        offset = -1 if get["offset"] is None else get["offset"]
        later = next((ack for ack in acks[get["key"]] if ack["offset"] > offset), None)
        if later and later["time"] < get["began"]:
            yield get["began"] - later["time"], get
