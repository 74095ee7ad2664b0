"""Measures `quire mirror` beside MirrorMaker 2. Each copies the same topics from one Kafka broker to its own standalone Quire."""
import argparse
import contextlib
import os
import random
import statistics
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from harness.apache import KAFKA_JVM, standalone_kafka
from harness.processes import SECONDS_MAX, Process, assert_equal, memory_mib, processor_seconds, wait_for
from harness.quire import Standalone, binary
from harness.records import Record
from harness.scratch import scratch
from moving.mirrors import sections
from moving.side import Side, Stored, library, wait_until_equal
from moving.way_back import CONNECTOR
from programs import builds
from racing.options import add_option, at_least
from racing.rounds import Rounds, log, log_figures
from racing.rows import BATCH_BYTES, RECORD_BYTES, Figures
from tools.connect import worker_process

PARTITIONS = 6
RATE = 10_000
VALUE = random.Random(1).randbytes(RECORD_BYTES)
# The broker closes a log's files some time after its last write, which is a cost of the copy and not of idling.
SETTLE_SECONDS = 30
# MirrorMaker's default batches of 16 KiB would slow it down.
TUNING = {"tasks.max": "2", "producer.override.batch.size": str(BATCH_BYTES)}


def main(parser: argparse.ArgumentParser, arguments: list[str]) -> None:
    add_options(parser)
    options = parser.parse_args(arguments)
    log(f"measuring {binary()}")
    rounds = Rounds()
    with scratch() as folder, contextlib.ExitStack() as stack:
        kafka = stack.enter_context(standalone_kafka(folder / "kafka", jvm=KAFKA_JVM))
        source = Side(kafka.address, 1, folder)
        copiers = {"quire mirror": Mirror(folder / "mirror", source, stack)}
        if not options.quire_only:
            copiers["MirrorMaker 2"] = MirrorMaker(folder / "mirror-maker", source, stack)
        fill(source, "history", PARTITIONS, options.records)
        for number in range(options.warm_up):
            for side, copier in copiers.items():
                log_figures(f"first copy, warm-up {number + 1}, {side}", first_copy(copier, options.records))
        for _ in range(options.rounds):
            rounds.take("first copy", copiers, lambda side: first_copy(copiers[side], options.records))
        fill(source, "live", PARTITIONS, PARTITIONS)
        rounds.take(f"{RATE:,} records/s", copiers, lambda side: lag(copiers[side], options.seconds))
        fill(source, "idle", options.idle_partitions, options.idle_partitions)
        rounds.take(f"{options.idle_partitions:,} idle partitions", copiers, lambda side: idle(copiers[side], options.seconds))
        rounds.print_tables()


def add_options(parser: argparse.ArgumentParser) -> None:
    add_option(parser, "--records", at_least(1), 1_000_000, "records in a first copy")
    add_option(parser, "--rounds", at_least(1), 3, "first copies that count")
    add_option(parser, "--warm-up", at_least(0), 4, "first copies before them")
    add_option(parser, "--seconds", at_least(1), 15, "the length of the steady and of the idle measurement")
    add_option(parser, "--idle-partitions", at_least(1), 1000, "partitions in the idle measurement")
    parser.add_argument("--quire-only", action="store_true", help="leave MirrorMaker out, as for profiling")


class Mirror:
    """`processes` are all that a copy needs besides the source. The first one is the copier."""

    def __init__(self, folder: Path, source: Side, stack: contextlib.ExitStack) -> None:
        self.source = source
        self.quire = Standalone(folder)
        (folder / "quire.toml").write_text(sections({"kafka": {"bootstrap": [source.address], "tls": False}}))
        self.quire.options = ("--config", folder / "quire.toml")
        stack.enter_context(self.quire)
        self.side = Side(self.quire.address, 1, folder)
        self.processes: list[Process] = [self.quire.process]

    def start(self, topic: str) -> None:
        self.quire("mirror", "start", "kafka", topic)

    def remove(self, topic: str) -> None:
        self.side.delete(topic)

    def meter(self) -> Callable[[], list[float]]:
        """Returns a function that gives each process's processor seconds from now on."""
        before = list(map(processor_seconds, self.processes))
        return lambda: [processor_seconds(process) - then for process, then in zip(self.processes, before)]


class MirrorMaker(Mirror):
    """One Connect worker runs a new connector for each copy, so that its code stays compiled."""

    def __init__(self, folder: Path, source: Side, stack: contextlib.ExitStack) -> None:
        super().__init__(folder, source, stack)
        process, self.rest = stack.enter_context(
            worker_process(self.side, "offset.flush.interval.ms=60000\n", builds.mirror_jars, KAFKA_JVM)
        )
        self.processes.insert(0, process)
        self.copies = 0

    def start(self, topic: str) -> None:
        self.side.create(topic, len(self.source.places(topic)))
        self.copies += 1
        addresses = {"source.cluster.bootstrap.servers": self.source.address, "target.cluster.bootstrap.servers": self.side.address}
        names = {"source.cluster.alias": "kafka", "target.cluster.alias": "quire", "topics": topic}
        config = CONNECTOR | TUNING | addresses | names
        wait_for("the connector", lambda: self.rest(f"connectors/copy-{self.copies}/config", config))

    def remove(self, topic: str) -> None:
        self.rest(f"connectors/copy-{self.copies}", method="DELETE")
        super().remove(topic)


def first_copy(copier: Mirror, records: int) -> Figures:
    """The time runs from the first copied records, so a connector's start does not count."""
    os.sync()
    copier.start("history")
    deadline = time.monotonic() + 3 * SECONDS_MAX
    peak = 0.0

    def copied_at_least(wanted: int) -> int:
        nonlocal peak
        while (copied := sum(copier.side.ends("history"))) < wanted:
            assert time.monotonic() < deadline, f"only {copied} records were copied"
            peak = max(peak, memory_mib(copier.processes[0]))
            time.sleep(0.02)
        return copied

    measured = records - copied_at_least(1)
    assert measured > records / 2, "the copy is too short to be measured; raise --records"
    start = time.monotonic()
    used = copier.meter()
    assert_equal(copied_at_least(records), records)
    seconds = time.monotonic() - start
    processor = used()
    gigabytes = measured * RECORD_BYTES / 1e9
    copier.remove("history")
    return {
        "records/s": measured / seconds,
        "processor of the copier, s/GB": processor[0] / gigabytes,
        "processor of the copier and the target, s/GB": sum(processor) / gigabytes,
        "memory of the copier, MiB": peak,
    }


def start_following(copier: Mirror, topic: str) -> list[int]:
    copier.start(topic)
    ends = copier.source.ends(topic)
    wait_until_equal(f"the copy of {topic}", lambda: copier.side.ends(topic), ends)
    return ends


def lag(copier: Mirror, seconds: int) -> Figures:
    """From when a record was due at the source until a consumer of the copy has it. The first two seconds do not count."""
    ends = start_following(copier, "live")
    count = RATE * (seconds + 2)

    def produce() -> None:
        producer = copier.source.producer({"linger.ms": 5}).client
        start = time.time()
        for number in range(count):
            if number % 50 == 0:
                due = start + number / RATE
                time.sleep(max(0, due - time.time()))
                producer.poll(0)
            producer.produce("live", VALUE, partition=number % PARTITIONS, timestamp=int(due * 1000))
        assert producer.flush(SECONDS_MAX) == 0

    lags: list[float] = []
    with copier.side.consumer() as consumer, ThreadPoolExecutor(1) as pool:
        consumer.assign([library().TopicPartition("live", *place) for place in enumerate(ends)])
        start = time.monotonic()
        used = copier.meter()
        produced = pool.submit(produce)
        while len(lags) < count:
            assert time.monotonic() < start + seconds + SECONDS_MAX, f"only {len(lags)} records arrived: {produced.exception()}"
            lags += [time.time() * 1000 - Stored.of(message).timestamp[1] for message in consumer.consume(500, 0.005)]
        load = used()[0] / (time.monotonic() - start)
    copier.remove("live")
    lags = sorted(lags[2 * RATE :])
    return {
        "lag, median ms": statistics.median(lags),
        "lag, p99 ms": lags[len(lags) * 99 // 100],
        "lag, highest ms": lags[-1],
        "processor of the copier, % of a core": 100 * load,
    }


def idle(copier: Mirror, seconds: int) -> Figures:
    start_following(copier, "idle")
    time.sleep(SETTLE_SECONDS)
    used = copier.meter()
    time.sleep(seconds)
    figures = {
        "processor of the copier, % of a core": 100 * used()[0] / seconds,
        "memory of the copier, MiB": memory_mib(copier.processes[0]),
    }
    copier.remove("idle")
    return figures


def fill(source: Side, topic: str, partitions: int, records: int) -> None:
    source.create(topic, partitions)
    producer = source.producer({"batch.size": BATCH_BYTES})
    for start in range(0, records, 30_000):
        producer.send(topic, (Record(None, VALUE, partition=n % partitions) for n in range(start, min(start + 30_000, records))))
