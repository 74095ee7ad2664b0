"""A history: each client appends JSON events to a file of its own, before and after each call."""
import json
import time
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple

from .model import KEPT_TOPICS

Event = dict[str, Any]


class Recorder:
    def __init__(self, folder: Path, name: str) -> None:
        self.name = name
        self.file = open(folder / f"{name}.jsonl", "a", buffering=1)

    def __call__(self, op: str, **fields: object) -> None:
        self.file.write(json.dumps({"time": round(time.monotonic(), 4), "by": self.name, "op": op, **fields}) + "\n")


def load(folder: Path) -> list[Event]:
    """A killed client can leave half a line."""
    lines = (line for path in folder.glob("*.jsonl") for line in path.read_text().split("\n")[:-1])
    return sorted(map(json.loads, lines), key=lambda event: event["time"])


class Read(NamedTuple):
    reader: str
    topic: str
    partition: int
    offset: int
    id: str


class History:
    def __init__(self, events: list[Event]) -> None:
        self.of: dict[str, list[Event]] = defaultdict(list)
        for event in events:
            self.of[event["op"]].append(event)
        self.sent = {send["id"]: send for send in self.of["send"]}
        self.acked = {ack["id"]: ack["offset"] for ack in self.of["ack"] if ack["offset"] is not None and ack["offset"] >= 0}
        # The last read of each partition, once from each replica.
        self.finals = self.of["final"]
        self.survivors = {id for final in self.finals if final["topic"] in KEPT_TOPICS for _, id in final["records"]}

        self.records_of: dict[str, list[str]] = defaultdict(list)
        for send in self.of["send"]:
            if "txn" in send:
                self.records_of[send["txn"]].append(send["id"])

        # The outcome as the client saw it. A transaction is aborted unless its commit was requested.
        self.reported = dict.fromkeys(self.records_of, "aborted")
        self.reported.update({end["txn"]: "unknown" for end in self.of["end"] if end["commit"]})
        self.reported.update({ended["txn"]: ended["outcome"] for ended in self.of["ended"]})

        # The ids that a committed reader must get, by topic and partition, and then by offset.
        self.due: dict[tuple[str, int], dict[int, str]] = defaultdict(dict)
        for id, offset in self.acked.items():
            send = self.sent[id]
            if "txn" not in send or self.is_committed(send["txn"]):
                self.due[send["topic"], send["partition"]][offset] = id

    def is_committed(self, txn: str) -> bool:
        if self.reported[txn] == "unknown":
            return not self.survivors.isdisjoint(self.records_of[txn])
        return self.reported[txn] == "committed"

    def surviving(self, topic: str) -> list[Event]:
        return [send for id, send in self.sent.items() if id in self.survivors and send["topic"] == topic]

    def committed_reads(self) -> Iterator[Read]:
        for read in self.of["read"] + self.of["took"] + self.of["got"]:
            yield Read(read["by"], read["topic"], read["partition"], read["offset"], read["id"])
        for final in self.finals:
            if final["topic"] != "indexed":
                for offset, id in final["records"]:
                    yield Read(f"replica {final['replica']}", final["topic"], final["partition"], offset, id)
