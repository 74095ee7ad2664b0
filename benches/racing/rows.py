"""The loads that both sides run, and the figures that they report."""
from typing import Literal, NamedTuple

RECORD_BYTES = 1024
BATCH_BYTES = 256 * 1024
LATENCY_RATE = 10_000
STEADY_RATE = 5_000
# As in the action `steady` of loads/franz.go.
STEADY_WARM_UP_SECONDS = 3
# Memory for the processes of a measurement, beyond that for its records.
HEADROOM_BYTES = 512 * 2**20

# One measurement, by names that end with their unit, such as produce_per_second and p99_ms.
Figures = dict[str, float]


class Setup(NamedTuple):
    """Neighbouring rows with the same setup share their brokers, and so the code that Kafka's JVMs have compiled."""

    brokers: int
    kafka_replicates_with_tls: bool
    kafka_syncs_every_log: bool


class Schedule(NamedTuple):
    """The load of a row with a rate, in the order of the arguments of Latency.java."""

    record_bytes: int = RECORD_BYTES
    producers: int = 1
    readers: int = 1
    keys: int = 0
    linger_ms: int = 0
    warm_up_seconds: int = 1


class Row(NamedTuple):
    name: str
    # "own" is Quire's client on Quire, and Apache's Java client on Kafka.
    client: Literal["own", "franz-go", "librdkafka"]
    replicas: int
    partitions: int
    records: int = 0
    rate: int | None = None
    consumes: bool = False
    waiting_seconds: int = 0
    transacts: bool = False
    # Whether several producers send small keyed records on a schedule, and several readers each get all of them.
    is_steady: bool = False
    steady_rate: int = STEADY_RATE
    kills_broker: bool = False

    def schedule(self) -> Schedule:
        if not self.is_steady:
            return Schedule()
        return Schedule(record_bytes=500, producers=4, readers=3, keys=8000, linger_ms=5, warm_up_seconds=STEADY_WARM_UP_SECONDS)

    def setup(self) -> Setup:
        return Setup(self.replicas, self.client == "own" and self.replicas > 1, self.transacts)

    def sides(self, chosen: list[str]) -> list[str]:
        """Only Quire's own client has a choice of transports, and transactions are compared with a Kafka that syncs."""
        replaced = {} if self.client == "own" else {"quire-tcp": "quire", "quire-quic": "quire"}
        if self.transacts:
            replaced["kafka"] = "kafka-synced"
        if self.kills_broker:
            return [side for side in chosen if side.startswith("quire")]
        return list(dict.fromkeys(replaced.get(side, side) for side in chosen))

    def memory_bytes(self) -> int:
        """The memory to warm up for the page cache. Loads of small requests get none, because they would leave it unused."""
        if self.rate or self.waiting_seconds:
            return 0
        return self.records * RECORD_BYTES * self.replicas + HEADROOM_BYTES

    def kafka_warm_up(self) -> Row:
        """A round of small requests is too short for the JVMs to compile the code that serves them."""
        if self.is_steady:
            return self
        return self._replace(records=self.records * (3 if self.rate else 1), waiting_seconds=self.waiting_seconds * 5 // 3)

    def quire_warm_up(self) -> Row:
        return self._replace(records=min(self.records, 100_000), waiting_seconds=min(self.waiting_seconds, 1))


def all_rows(records: int, seconds: int, steady_rate: int = STEADY_RATE) -> list[Row]:
    """Three replicas come first, because a run may be cut short."""
    third = max(records // 3, 1)
    steady = Row("", "own", replicas=3, partitions=300, is_steady=True, steady_rate=steady_rate)
    return [
        Row("franz-replicated", "franz-go", replicas=3, partitions=6, records=third, consumes=True),
        Row("waiting-replicated", "franz-go", replicas=3, partitions=6, waiting_seconds=seconds),
        steady._replace(name="many-partitions", client="franz-go", waiting_seconds=seconds),
        Row("replicated", "own", replicas=3, partitions=6, records=third),
        Row("latency", "own", replicas=3, partitions=1, records=seconds * LATENCY_RATE, rate=LATENCY_RATE),
        steady._replace(name="many-partitions-own", records=seconds * steady_rate, rate=steady_rate),
        Row("failover", "own", replicas=3, partitions=6, kills_broker=True),
        Row("franz-standalone", "franz-go", replicas=1, partitions=1, records=third, consumes=True),
        Row("waiting-standalone", "franz-go", replicas=1, partitions=1, waiting_seconds=seconds),
        Row("standalone", "own", replicas=1, partitions=1, records=records, consumes=True),
        Row("librdkafka", "librdkafka", replicas=1, partitions=1, records=records, consumes=True),
        Row("transactions", "librdkafka", replicas=1, partitions=1, records=records, transacts=True),
    ]


def per_gb(seconds: float, records: int) -> float:
    return seconds / (records * RECORD_BYTES / 1e9)
