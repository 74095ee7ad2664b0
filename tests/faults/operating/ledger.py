"""The manual's promises for one topic name, as a model without I/O.

The services enter acknowledgements and deliveries. The operator enters only the changes that a command has announced.
Every record has a value of its own, which identifies it. Times are seconds of the monotonic clock.
The ledger knows which records the topic must have, and records.py has the checker judge them.
"""
import math
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any, NamedTuple

# A broker applies a deletion later than the controller, and accepts records until then.
METADATA_LAG_SECONDS_MAX = 10
LATE_SECONDS = 5


class Stored(NamedTuple):
    partition: int
    offset: int
    value: str

    @staticmethod
    def of(row: Any) -> Stored:
        return Stored(row["partition"], row["offset"], row["value"])


class Acknowledged(NamedTuple):
    record: Stored
    sent_at: float
    acknowledged_at: float

    @property
    def has_offset(self) -> bool:
        """The response to a retry of an older batch has no offset."""
        return self.record.offset >= 0


class Period(NamedTuple):
    """The time during which a topic had the name."""

    start: float
    end: float

    def overlaps(self, write: Acknowledged) -> bool:
        return self.start <= write.acknowledged_at and write.sent_at <= self.end + METADATA_LAG_SECONDS_MAX


class Position(NamedTuple):
    """A group must receive every record from `offset` on. Deliveries before `rewound_at` do not count."""

    offset: int
    rewound_at: float = 0


class Skip(NamedTuple):
    """After `ended_at`, a group must receive no record before `offset`."""

    offset: int
    ended_at: float


@dataclass
class Progress:
    """One group's part of the ledger.

    A partition has no position before the group's first commit there. Until then `auto.offset.reset=latest` may skip its records.
    """

    positions: dict[int, Position] = field(default_factory=dict)
    received_at: dict[Stored, float] = field(default_factory=dict)
    paused_at: float = math.inf
    # The highest committed offsets that were seen since the last announced rewind.
    commits: dict[int, int] = field(default_factory=dict)
    skips: dict[int, Skip] = field(default_factory=dict)
    # An undo must move the group at least to these offsets. They are known if the last reset has moved the group for certain.
    undoable: dict[int, int] = field(default_factory=dict)

    @property
    def is_paused(self) -> bool:
        return self.paused_at < math.inf

    def advance(self, partition: int, committed: int) -> None:
        known = self.positions.get(partition, Position(committed))
        self.positions[partition] = known._replace(offset=max(known.offset, committed))
        self.commits[partition] = max(self.commits.get(partition, 0), committed)

    def reset(self, partition: int, *, before: int | None, to: int, during: Period) -> None:
        """A rewound group receives its records again, and no group receives those before its new offset."""
        is_rewind = before is not None and to < before
        self.positions[partition] = Position(to, during.start if is_rewind else 0)
        self.commits[partition] = to
        self.skips[partition] = Skip(to, during.end)

    def forget(self, partition: int) -> None:
        """An undo has removed the partition's offset."""
        for by_partition in (self.positions, self.commits, self.skips):
            by_partition.pop(partition, None)

    def forget_commits(self) -> None:
        """The offsets are gone, or a command with an unknown outcome may have moved them back."""
        for by_partition in (self.commits, self.skips, self.undoable):
            by_partition.clear()

    def pause(self, ends: Mapping[int, int], at: float) -> None:
        """Records that arrive during a pause are never skipped."""
        self.paused_at = at
        for partition, end in ends.items():
            self.positions.setdefault(partition, Position(end))

    def resume(self) -> None:
        self.paused_at = math.inf

    def delete(self) -> None:
        self.positions.clear()
        self.forget_commits()
        self.resume()

    def fail_over(self, committed: Mapping[int, int]) -> None:
        """A group continues at its copied offsets, because new records reuse those of lost ones. It skips nothing."""
        self.forget_commits()
        for partition, position in list(self.positions.items()):
            if partition not in committed:
                del self.positions[partition]
            elif committed[partition] < position.offset:
                self.positions[partition] = Position(committed[partition])

    def unreceived(self, records: Iterable[Stored]) -> Iterator[Stored]:
        for record in records:
            position = self.positions.get(record.partition)
            if position and record.offset >= position.offset and self.received_at.get(record, -1) < position.rewound_at:
                yield record

    def fallen(self, committed: Mapping[int, int]) -> dict[int, int]:
        """The earlier commits of the partitions whose offset has fallen or vanished, although no command has announced that."""
        return {partition: offset for partition, offset in self.commits.items() if committed.get(partition, -1) < offset}

    def received_after_skip(self) -> list[Stored]:
        skipped = ((record, at, self.skips.get(record.partition)) for record, at in list(self.received_at.items()))
        return [record for record, at, skip in skipped if skip and record.offset < skip.offset and at > skip.ended_at]


@dataclass
class Ledger:
    sent_at: dict[str, float] = field(default_factory=dict)
    acknowledged: dict[str, Acknowledged] = field(default_factory=dict)
    groups: dict[str, Progress] = field(default_factory=dict)
    is_protected: bool = False
    is_deleted: bool = False
    created_at: float = 0
    log_starts: dict[int, int] = field(default_factory=dict)
    trims: list[tuple[Period, dict[int, int]]] = field(default_factory=list)
    purges: list[Period] = field(default_factory=list)
    purged_values: set[str] = field(default_factory=set)
    renamed: dict[str, Period] = field(default_factory=dict)
    # The times from a deletion to its undeletion.
    absences: list[Period] = field(default_factory=list)
    # The operator has appended copies of these values.
    copied_values: set[str] = field(default_factory=set)

    def acknowledge(self, record: Stored, at: float) -> None:
        self.acknowledged[record.value] = Acknowledged(record, self.sent_at[record.value], at)

    def trim(self, log_starts: dict[int, int], at: float) -> None:
        """A group whose position is trimmed follows its `auto.offset.reset`."""
        for partition, offset in log_starts.items():
            self.log_starts[partition] = max(offset, self.log_starts.get(partition, 0))
        self.trims.append((Period(self.created_at, at), log_starts))
        self.forget_trimmed_positions()

    def forget_trimmed_positions(self) -> None:
        for group in self.groups.values():
            for partition, position in list(group.positions.items()):
                if position.offset < self.log_starts.get(partition, 0):
                    del group.positions[partition]

    def purge(self, *, began: float, ended: float) -> None:
        """Purged records never return."""
        self.purges.append(Period(self.created_at, ended))
        self.purged_values |= {write.record.value for write in self.acknowledged_before(began)}

    def undelete(self, absence: Period) -> None:
        """Meanwhile the groups have read another topic, from its start."""
        self.absences.append(absence)
        self.is_deleted = False
        for group in self.groups.values():
            group.skips.clear()

    def create_again(self, at: float) -> None:
        """A new topic inherits only the name."""
        self.created_at = at
        self.is_deleted = False
        self.log_starts = {}
        for group in self.groups.values():
            group.positions.clear()
            group.forget_commits()

    def lose(self, kept: list[Stored], *, since: float) -> list[Stored]:
        """A forced promotion may lose the newest records. Returns them."""
        lost = [write.record for write in self.missing(kept, math.inf) if write.acknowledged_at >= since]
        # A producer that is not idempotent may have stored an earlier copy of a lost record.
        newest = (write for write in self.acknowledged_before(math.inf) if write.acknowledged_at >= since)
        retried = {write.record for write in newest if write.has_offset and self.is_certain(write)} - set(kept)
        for record in retried.union(lost):
            del self.acknowledged[record.value]
        return lost

    def acknowledged_before(self, time: float) -> list[Acknowledged]:
        return [write for write in list(self.acknowledged.values()) if write.acknowledged_at < time]

    def missing(self, records: Iterable[Stored], read_at: float) -> list[Acknowledged]:
        """The acknowledged records that a read lacks, although no command has dropped them."""
        values = {record.value for record in records}
        absent = (write for write in self.acknowledged_before(read_at) if write.record.value not in values)
        return [write for write in absent if not self.is_dropped(write)]

    def is_certain(self, write: Acknowledged) -> bool:
        """False if the write was dropped, or if another topic with this name may have acknowledged it."""
        others = [*self.renamed.values(), *self.absences]
        return not self.is_dropped(write) and not any(period.overlaps(write) for period in others)

    def is_dropped(self, write: Acknowledged) -> bool:
        partition, offset, _ = write.record
        is_trimmed = any(period.overlaps(write) and offset < starts.get(partition, 0) for period, starts in self.trims)
        return is_trimmed or any(period.overlaps(write) for period in self.purges)

    def has_late_deliveries(self, since: float) -> bool:
        deliveries = (delivery for group in self.groups.values() for delivery in list(group.received_at.items()))
        return any(at > since and at > self.sent_at[record.value] + LATE_SECONDS for record, at in deliveries)

    def received_during_pause(self, group: Progress) -> list[Stored]:
        """A paused service still handles the records that it has buffered, but no newer ones."""
        return [record for record in list(group.received_at) if self.sent_at[record.value] > group.paused_at]
