"""Turns a ledger's writes and one read of its topic into a history, and has the checker judge it."""
import re
from collections.abc import Collection, Iterator

import checker
from operations import Operation, format_history, place

from .ledger import Ledger, Stored

# These libraries' producers are idempotent by default. A value begins with its library's name.
IDEMPOTENT = ("java-", "rust-")
TOPIC = "partition"


def violations(ledger: Ledger, records: list[Stored], read_at: float, elsewhere: Collection[str] = ()) -> list[str]:
    """Judges a read that began at `read_at`. The values `elsewhere` are in topics that had this name."""
    values = list(ledger.sent_at | dict.fromkeys(record.value for record in records))
    numbers = {value: number for number, value in enumerate(values)}
    history = list(sends(ledger, numbers, records, read_at, elsewhere))

    reader, end = len(values), max((operation.microseconds for operation in history), default=0)
    for partition in sorted({record.partition for record in records}):
        reads = (f"{offset}={numbers[value]}:0" for index, offset, value in sorted(records) if index == partition)
        history.append(Operation(end, reader, "info", f"layout {place(TOPIC, partition)} gaps"))
        history.append(Operation(end, reader, "ok", f"poll final {place(TOPIC, partition)} {' '.join(reads)}"))

    found = checker.violations(format_history(history))
    texts = (f"{kind} ({'; '.join(examples[:3])})" for kind, examples in found.items())
    return [re.sub(r"\b(\d+):0\b", lambda id: values[int(id[1])], text) for text in texts]


def sends(
    ledger: Ledger, numbers: dict[str, int], records: list[Stored], read_at: float, elsewhere: Collection[str]
) -> Iterator[Operation]:
    """Each send is a process of its own, because the libraries' defaults do not promise an order between sends in flight."""
    stored = set(records)
    partitions = {record.value: record.partition for record in records}
    for value, number in numbers.items():
        if value not in ledger.sent_at:
            continue

        write = ledger.acknowledged.get(value)
        is_certain = write is not None and ledger.is_certain(write)
        is_unique = is_certain and value.startswith(IDEMPOTENT) and value not in ledger.copied_values
        placed = write.record if write and is_certain and write.has_offset else None
        send = f"send {place(TOPIC, placed.partition if placed else partitions.get(value, 0))} {number}:0"
        yield Operation(int(ledger.sent_at[value] * 1e6), number, "invoke", send if is_unique else f"{send} may-repeat")

        if write is None or ledger.is_dropped(write) or value in elsewhere:
            continue
        # A later acknowledgement may be for a retry, of which the read has only the first copy.
        if write.acknowledged_at < read_at or placed in stored:
            yield Operation(int(write.acknowledged_at * 1e6), number, "ok", f"{send} at {placed.offset}" if placed else send)
