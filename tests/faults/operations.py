"""Writes and reads the lines of a history. tools/checker/src/history defines their format."""
import re
from collections.abc import Iterable
from typing import NamedTuple


class Operation(NamedTuple):
    microseconds: int
    process: int
    kind: str
    action: str

    @staticmethod
    def parse(line: str) -> Operation:
        """Reads a line without its index."""
        microseconds, process, kind, action = line.split(" ", 3)
        return Operation(int(microseconds), int(process), kind, action)

    def __str__(self) -> str:
        return " ".join(map(str, self))


def format_history(operations: Iterable[Operation]) -> str:
    """Numbers the operations in the order of time."""
    ordered = sorted(operations, key=lambda operation: operation.microseconds)
    return "".join(f"{index} {operation}\n" for index, operation in enumerate(ordered))


def topic_id(topic: str) -> str:
    """A history names a topic by an id of 16 bytes. These ids hold the topic's name, so that reports can show it."""
    assert len(topic) <= 16, f"the name {topic} is too long for an id"
    return topic.encode().hex().ljust(32, "0")


def place(topic: str, partition: int) -> str:
    return f"{topic_id(topic)}-{partition}"


def with_topic_names(text: str) -> str:
    return re.sub("[0-9a-f]{32}", lambda id: bytes.fromhex(id[0]).rstrip(b"\0").decode(), text)
