"""The topics and groups that a source has before the move, and producers that keep writing during it."""
import contextlib
import itertools
import json
import random
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

from harness.processes import assert_equal
from harness.records import Record, by_partition

from .side import Side, wait_until_equal

CODECS = ("none", "gzip", "snappy", "lz4", "zstd")
MINUTE_MS, DAY_MS = 60_000, 86_400_000
YESTERDAY = int(time.time() * 1000) - DAY_MS
COMPACTING = {"cleanup.policy": "compact", "segment.ms": 10 * MINUTE_MS, "min.cleanable.dirty.ratio": "0.0"}
# Neither side compacts such a topic further, so both must hold the same records.
FROZEN = COMPACTING | {"min.compaction.lag.ms": 30 * DAY_MS}
LIVE = {"clicks": {}, "transfers": {}, "balances": COMPACTING | {"segment.ms": 2000}}


def varied(start: int, end: int, partitions: int = 1) -> list[Record]:
    """Distinct records that compress well, with binary and repeated headers, and timestamps out of order."""
    return [
        Record(b"key %d" % n, b"value %d " % n * 12, (("hop", b"\xff%d" % n), ("hop", b"")), YESTERDAY + (n ^ 5), n % partitions)
        for n in range(start, end)
    ]


def noise(size: int, partition: int = 0) -> Record:
    return Record(b"noise", random.Random(size).randbytes(size), partition=partition)


def orders(side: Side, topic: str) -> None:
    side.create(topic, 3, {"retention.ms": 30 * DAY_MS})
    for number, codec in enumerate(CODECS):
        records = [*varied(60 * number, 60 * number + 60, 3), Record(None, None), Record(b"", b"")]
        side.produce(topic, records, {"compression.type": codec})


def payments(side: Side, topic: str) -> None:
    """The transactions of five producers overlap, and each producer commits one and aborts one."""
    side.create(topic, 2)
    with ThreadPoolExecutor() as pool:
        producers = list(pool.map(side.producer, ({"transactional.id": f"pay-{one}", "compression.type": one} for one in CODECS)))
    for turn in (0, 5):
        for number, producer in enumerate(producers, turn):
            producer.begin(topic, varied(20 * number, 20 * number + 20, 2))
        for number, producer in enumerate(producers, turn):
            producer.end(commit=number % 2 == 0)
    side.wait_until_stable(topic)
    assert_equal([len(side.read(topic, isolation=level)) for level in ("read_committed", "read_uncommitted")], [100, 200])


def profiles(side: Side, topic: str) -> None:
    """Kafka's cleaner leaves gaps before, inside and between batches, an empty batch, and tombstones with a delete horizon."""
    side.create(topic, 1, FROZEN)
    written = side.produce(topic, varied(0, 100))
    written += side.producer().send(topic, varied(0, 10))
    for number, codec in enumerate(CODECS):
        written += side.produce(topic, varied(20 * number, 20 * number + 25), {"compression.type": codec})
    producer = side.producer({"transactional.id": topic})
    producer.begin(topic, varied(0, 50))
    producer.end(commit=False)
    written += producer.begin(topic, varied(0, 100)[::3])
    producer.end(commit=True)
    side.wait_until_stable(topic)
    written += side.produce(topic, [one._replace(value=None) for one in varied(0, 100)[::7]])
    # A later timestamp starts a new segment, so that the cleaner may read all the others.
    written += side.produce(topic, [Record(b"last", b"", timestamp=int(time.time() * 1000) + 20 * MINUTE_MS)])
    side.configure(topic, COMPACTING)
    kept = sorted({one.key: one.offset or 0 for one in written}.values())
    wait_until_equal("Kafka's cleaner", lambda: [one.offset for one in side.read(topic, isolation="read_uncommitted")], kept)
    side.configure(topic, FROZEN)


def trimmed(side: Side, topic: str) -> None:
    """Each partition has another codec, and starts inside its second batch."""
    side.create(topic, len(CODECS))
    for index, codec in enumerate(CODECS):
        records = [one._replace(partition=index) for one in varied(0, 60)]
        side.produce(topic, records, {"compression.type": codec, "batch.num.messages": 20})
        side.trim(topic, 27, index)


def refunds(side: Side, topic: str) -> None:
    """The log starts inside an aborted transaction."""
    side.create(topic)
    producer = side.producer({"transactional.id": topic})
    for start in (0, 20):
        producer.begin(topic, varied(start, start + 20))
        producer.end(commit=start > 0)
    side.wait_until_stable(topic)
    side.trim(topic, 7)


def emptied(side: Side, topic: str) -> None:
    """The first partition has lost all its records, and the second never had any."""
    side.create(topic, 2)
    side.produce(topic, varied(0, 40))
    side.trim(topic, 40)


def stamped(side: Side, topic: str) -> None:
    side.create(topic, 1, {"message.timestamp.type": "LogAppendTime"})
    for codec in ("none", "lz4"):
        side.produce(topic, varied(0, 10), {"compression.type": codec})


def oversized(side: Side, topic: str) -> None:
    """The topic's limit was lowered after it accepted a large batch."""
    side.create(topic, 1, {"max.message.bytes": 4 << 20})
    side.produce(topic, [*varied(0, 3), noise(3 << 20), *varied(3, 6)])
    side.configure(topic, {"max.message.bytes": 100_000})


def _schemas(side: Side, topic: str) -> None:
    side.create(topic, 1, {"cleanup.policy": "compact"})
    for version in (1, 2):
        name = {"subject": "orders-value", "version": version}
        key, value = name | {"keytype": "SCHEMA", "magic": 1}, name | {"id": version, "schema": '"string"', "deleted": False}
        side.produce(topic, [Record(json.dumps(key).encode(), json.dumps(value).encode())])


WRITERS = (profiles, payments, orders, trimmed, refunds, emptied, stamped, oversized, _schemas)
TOPICS = [writer.__name__ for writer in WRITERS]
# Offsets inside batches, in a gap, at a log's start and at its end.
GROUPS = {
    "billing": {"orders": [33, 0, 100], "payments": [15, 52]},
    "search": {"profiles": [50], "trimmed": [27, 28, 40, 59, 60], "emptied": [40, 0]},
}


def write(side: Side) -> None:
    with ThreadPoolExecutor(len(WRITERS)) as pool:
        list(pool.map(lambda writer: writer(side, writer.__name__), WRITERS))
    for group, topics in GROUPS.items():
        for topic, offsets in topics.items():
            side.commit(group, topic, offsets, leader_epoch=0)


class Traffic:
    """An idempotent producer, one that aborts every third transaction, and one that overwrites and deletes keys."""

    def __init__(self, side: Side) -> None:
        self.acknowledged: dict[str, list[Record]] = {topic: [] for topic in LIVE}
        self.turns = {topic: itertools.count() for topic in LIVE}
        for topic, settings in LIVE.items():
            side.create(topic, 3, settings)

    @contextlib.contextmanager
    def running(self, side: Side) -> Iterator[None]:
        stop = threading.Event()
        with ThreadPoolExecutor(len(LIVE)) as pool:
            producers = [pool.submit(self.produce, side, topic, stop) for topic in LIVE]
            try:
                yield
            finally:
                stop.set()
        for producer in producers:
            producer.result()
        side.wait_until_stable("transfers")

    def produce(self, side: Side, topic: str, stop: threading.Event) -> None:
        transactional = {"transactional.id": topic, "transaction.timeout.ms": 300_000} if topic == "transfers" else {}
        producer = side.producer({"compression.type": "lz4", **transactional})
        for count, turn in enumerate(self.turns[topic], 1):
            records = varied(9 * turn, 9 * turn + 9, 3)
            if topic == "balances":
                records = [Record(b"%d" % (n % 60), b"%d" % n if n % 7 else None, partition=n % 3) for n in range(turn, turn + 9)]
            if transactional:
                sent, commit = producer.begin(topic, records), turn % 3 > 0
                producer.end(commit=commit)
                self.acknowledged[topic] += sent if commit else []
            else:
                self.acknowledged[topic] += producer.send(topic, records)
            if stop.wait(0.4) and count >= 3:
                return

    def assert_kept(self, side: Side) -> None:
        """Every acknowledged record is there once, in order. For the compacted topic, each key has its last value."""
        for topic in ("clicks", "transfers"):
            expected = [(one.partition, one.key, one.value) for one in by_partition(self.acknowledged[topic])]
            assert_equal([(one.partition, one.key, one.value) for one in side.read(topic)], expected)
        last = {one.key: one.value for one in self.acknowledged["balances"]}
        assert_equal({one.key: one.value for one in side.read("balances")}, last)
