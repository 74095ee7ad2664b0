"""The loads that both sides run, and the figures that they report."""
from typing import NamedTuple

RECORD_BYTES = 1024
BATCH_BYTES = 256 * 1024
LATENCY_RATE = 10_000
# Memory for the processes of a measurement, beyond that for its records.
HEADROOM_BYTES = 512 * 2**20

# One measurement: produce_per_second, consume_per_second, p50_ms, p99_ms, and produce_, consume_ or latency_cpu_seconds_per_gb.
Figures = dict[str, float]


class Row(NamedTuple):
    name: str
    replicas: int
    partitions: int
    records: int
    rate: int | None = None
    consumes: bool = False

    def memory_bytes(self) -> int:
        """The memory to warm up for the page cache."""
        return self.records * RECORD_BYTES * self.replicas + HEADROOM_BYTES

    def warm_up(self) -> "Row":
        """A round of latency is too short for the JVMs to compile the code that serves many small requests."""
        return self._replace(records=3 * self.records) if self.rate else self


def all_rows(records: int, seconds: int) -> list[Row]:
    """Both rows without a rate write the same number of bytes to the disk."""
    return [
        Row("standalone", replicas=1, partitions=1, records=records, consumes=True),
        Row("replicated", replicas=3, partitions=6, records=max(records // 3, 1)),
        Row("latency", replicas=3, partitions=1, records=seconds * LATENCY_RATE, rate=LATENCY_RATE),
    ]


def per_gb(seconds: float, records: int) -> float:
    return seconds / (records * RECORD_BYTES / 1e9)
