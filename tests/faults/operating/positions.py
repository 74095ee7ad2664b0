"""The offset that a position of the command line stands for, as a model without I/O."""
from collections.abc import Sequence
from typing import NamedTuple


class Log(NamedTuple):
    """One read of a partition: the offsets and timestamps of its records, and the time of the read. Times are in milliseconds."""

    records: Sequence[tuple[int, int]]
    read_at: float

    def resolve(self, position: str, committed: int | None) -> int:
        start, end = self.records[0][0], self.records[-1][0] + 1
        if position in ("beginning", "end"):
            return start if position == "beginning" else end
        if position.endswith("s"):
            oldest = self.read_at - 1000 * int(position.removesuffix("s"))
            return next((offset for offset, timestamp in self.records if timestamp >= oldest), end)

        base = (committed or 0) if position.startswith(("+", "-")) else 0
        return min(max(base + int(position), start), end)


def is_requested(position: str, offset: int, before: Log, after: Log, committed: int | None = None) -> bool:
    """Whether the position stood for this offset at some time between two reads. A signed number shifts the committed offset."""
    all_records = Log(sorted({*before.records, *after.records}), after.read_at)
    highest = all_records.resolve(position, committed)
    # A trim of everything can also delete records that arrived after the first read, and leave none for the second.
    if not after.records and highest > all_records.records[-1][0]:
        highest = max(highest, offset)
    return before.resolve(position, committed) <= offset <= highest
