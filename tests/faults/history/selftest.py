"""Shows that the checks can fail: spoils a real history in one way at a time."""
import json
from collections.abc import Callable, Iterator

from .checks import anomalies
from .events import Event, History

FAR_OFFSET = 10**9


def missed_anomalies(events: list[Event]) -> Iterator[str]:
    before = anomalies(History(events))
    text = json.dumps(events)
    for index in range(len(Spoiled(events).ways())):
        spoiled = Spoiled(json.loads(text))
        kind, spoil = spoiled.ways()[index]
        spoil()

        after = anomalies(History([event for of_op in spoiled.of.values() for event in of_op]))
        if len(after[kind]) <= len(before[kind]):
            yield kind


class Spoiled(History):
    def ways(self) -> list[tuple[str, Callable[[], object]]]:
        """Each anomaly, with a function that causes it."""
        inputs = self.final("input")["records"]
        read = self.first("read", topic="input")
        appends = self.of["cas-ok"]
        return [
            ("lost", lambda: self.final("input", replica=1)["records"].pop(3)),
            ("lost", lambda: self.final("expiring", replica=2)["records"].pop()),
            ("duplicate", lambda: inputs.append([FAR_OFFSET, inputs[0][1]])),
            ("reordered", self.swap),
            ("inconsistent-offset", lambda: read.update(id=self.of["send"][-1]["id"])),
            ("aborted-read", lambda: read.update(id=next(self.transactions("aborted"))[0])),
            ("phantom", lambda: read.update(id="unsent:1")),
            ("torn-transaction", self.tear),
            ("unstable-read", lambda: self.erase(read["id"])),
            ("stuck-stable-offset", lambda: self.final("outcomes").update(stable=5)),
            ("wrong-compacted-value", self.revive),
            ("reader-skipped", lambda: self.of["read"].remove(read)),
            ("reader-went-back", lambda: self.of["read"].append(read)),
            ("transformed-twice", self.copy_twice),
            ("never-transformed", lambda: self.erase(self.surviving("output-classic")[0]["id"])),
            ("group-missed", self.of["got"].clear),
            ("commit-forgotten", self.forget_commit),
            ("condition-broken", lambda: self.first("cas", id=appends[-1]["id"]).update(expected=-5)),
            ("condition-lost", lambda: self.erase(appends[-1]["id"])),
            ("conflict-appended", lambda: self.of["cas-conflict"].append(appends[0] | {"op": "cas-conflict"})),
            ("stale-get", lambda: self.of["get"][-1].update(offset=None, id=None)),
        ]

    def final(self, topic: str, replica: int = 0) -> Event:
        return [final for final in self.finals if final["topic"] == topic and final["partition"] == 0][replica]

    def first(self, op: str, **fields: object) -> Event:
        return next(event for event in self.of[op] if fields.items() <= event.items())

    def transactions(self, outcome: str) -> Iterator[list[str]]:
        return (ids for txn, ids in self.records_of.items() if self.reported[txn] == outcome)

    def erase(self, id: str) -> None:
        for final in self.finals:
            final["records"] = [record for record in final["records"] if record[1] != id]

    def swap(self) -> None:
        one, other, *_ = (record for record in self.final("input")["records"] if record[1].startswith("idem1"))
        one[1], other[1] = other[1], one[1]

    def tear(self) -> None:
        wide = next(ids for ids in self.transactions("committed") if sum(self.sent[id]["topic"] == "outcomes" for id in ids) > 1)
        self.erase(wide[0])

    def revive(self) -> None:
        latest = {self.sent[id]["key"]: id for _, id in sorted(self.due["compacted", 0].items())}
        deleted = {key for key, id in latest.items() if self.sent[id]["tombstone"]}
        old = next(send["id"] for send in self.of["send"] if send["key"] in deleted and not send["tombstone"])
        self.final("compacted")["records"].append([FAR_OFFSET, old])

    def copy_twice(self) -> None:
        one, other, *_ = self.surviving("output-consumer")
        one["source"] = other["source"]

    def forget_commit(self) -> None:
        self.of["assigned"].append({"time": 1e12, "by": "late", "op": "assigned", "partitions": [0]})
        self.of["got"].append(self.first("got", partition=0) | {"time": 2e12, "by": "late"})
