"""Measures a standalone Quire with its archive in MinIO, behind a relay that delays each request."""
import argparse
import contextlib
import itertools
import os
import random
import shutil
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import NamedTuple

from harness.processes import assert_equal, memory_mib, processor_seconds, run
from harness.quire import Standalone, binary
from harness.s3 import S3
from harness.scratch import scratch
from racing.bench import bench, latency_ms
from racing.options import add_option, at_least
from racing.rounds import Rounds, log
from racing.rows import RECORD_BYTES, Figures

PARTITIONS = 6
READERS = 50
DOWNLOADS = 8
CACHE_MIB = 256
LIVE_RATE = 2000
ARCHIVED = ("--config", "remote.storage.enable=true")
# The two sides of a row.
Pair = dict[str, Figures]


class LostCluster(NamedTuple):
    prefix: str
    id: str
    history_keys: list[str]


def main(parser: argparse.ArgumentParser, arguments: list[str]) -> None:
    add_options(parser)
    options = parser.parse_args(arguments)
    log(f"measuring {binary()}")
    parts = {"writes": Benchmark.writes, "reads": Benchmark.reads}
    for name in [options.only] if options.only else parts:
        rounds = Rounds()
        with scratch() as folder, contextlib.ExitStack() as stack:
            s3 = S3(folder / "s3", options.delay_ms / 1e3, stack)
            parts[name](Benchmark(folder, s3, options), rounds)
        rounds.print_tables()


def add_options(parser: argparse.ArgumentParser) -> None:
    add_option(parser, "--mib", at_least(1), 600, "the size of each topic that is read")
    add_option(parser, "--rounds", at_least(1), 3, "rounds that count")
    add_option(parser, "--seconds", at_least(1), 5, "the length of a measurement of latency")
    add_option(parser, "--rate", at_least(1), 50_000, "records/s of the steady producer")
    add_option(parser, "--delay-ms", float, 30, "the delay of each request to the bucket")
    parser.add_argument("--only", choices=("writes", "reads"))


class Benchmark:
    def __init__(self, folder: Path, s3: S3, options: argparse.Namespace) -> None:
        self.folder = folder
        self.s3 = s3
        self.options = options
        self.numbers = itertools.count()

    @contextlib.contextmanager
    def broker(self, prefix: str) -> Iterator[Standalone]:
        quire = Standalone(self.folder / f"quire-{next(self.numbers)}")
        quire.env |= self.s3.variables(prefix) | {"QUIRE_ARCHIVE_CACHE_BYTES": f"{CACHE_MIB}MiB"}
        with quire:
            yield quire
        shutil.rmtree(quire.folder / "data")

    def steady(self, rate: int) -> tuple[object, ...]:
        return ("--rate", rate, "--duration", f"{self.options.seconds}s", "--page-cache-warm-up", f"{self.options.mib}MiB")

    def produce(self, *topic: str) -> Figures:
        """The uploaded share shows whether the uploads kept up. If not, the rate understates their cost."""
        mib = 2 * self.options.mib
        with self.broker("produce") as quire:
            if topic:
                quire("archive", "enable", "--per-topic", "--yes")
            figures = {}
            for label, load in (
                (f"{self.options.rate:,} records/s", self.steady(self.options.rate)),
                ("full speed", ("--count", (mib << 20) // RECORD_BYTES, "--page-cache-warm-up", f"{2 * mib}MiB")),
            ):
                processes = {"the broker": quire.process, "MinIO": self.s3.process}
                uploaded = self.s3.relay.uploaded_bytes
                before = list(map(processor_seconds, processes.values()))
                os.sync()
                measured = bench(quire, "produce", "--warm-up", 0, *load, *topic)
                size = measured["produced"]["bytes"]
                figures[f"{label}: records/s"] = measured["produced"]["records_per_second"]
                figures[f"{label}: acknowledgement, p99 ms"] = latency_ms(measured, "acknowledgement", 99)
                figures[f"{label}: uploaded meanwhile, %"] = 100 * (self.s3.relay.uploaded_bytes - uploaded) / size
                for (name, process), then in zip(processes.items(), before):
                    figures[f"{label}: processor of {name}, s/GB"] = (processor_seconds(process) - then) / size * 1e9
            return figures

    def records(self, partitions: int, scale: int = 10) -> int:
        """The number in each partition, at `scale` tenths of the full size."""
        return int(max(1, (self.options.mib << 20) // RECORD_BYTES // partitions // 10) * scale)

    def fill(self, scale: int) -> LostCluster:
        prefix = f"scale-{scale}"
        lines = self.folder / "lines"
        line = random.Random(1).randbytes(RECORD_BYTES // 2).hex() + "\n"
        with self.broker(prefix) as quire:
            quire("archive", "enable", "--per-topic", "--yes")
            for topic, partitions in (("history", PARTITIONS), ("wide", READERS)):
                quire("topic", "create", topic, "--partitions", partitions, *ARCHIVED)
                lines.write_text(line * self.records(partitions, scale))
                for partition in range(partitions):
                    quire("produce", topic, "--partition", partition, "--file", lines)
            quire("archive", "checkpoint")
            cluster = quire.json("cluster", "status")[0]["cluster_id"]
            return LostCluster(prefix, cluster, self.s3.keys(f"{prefix}/{cluster}/{quire.topic('history')['id']}/"))

    def restore(self, quire: Standalone, lost: LostCluster) -> Figures:
        os.sync()
        start = time.monotonic()
        (report,) = quire.json("archive", "restore", quire.env["QUIRE_ARCHIVE_URL"], "--cluster", lost.id)
        quire("produce", "wide", "new", "--partition", 0)
        assert_equal(count_records(quire, "wide", "--partition", 0, "--count", 1), 1)
        return {"with a write and a read, ms": 1e3 * (time.monotonic() - start), "archived, MiB": report["bytes"] / (1 << 20)}

    def first_record(self, quire: Standalone, lost: LostCluster) -> Pair:
        """The same command's time for a local record is subtracted, because it includes a process's start and a handshake."""

        def read(partition: int, offset: int) -> float:
            place = ("--partition", partition, "--from", offset, "--count", 1)
            time.sleep(0.3)  # the previous read-ahead ends
            return 1e3 * timed(lambda: assert_equal(count_records(quire, "wide", *place), 1))

        end = self.records(READERS)
        local = min(read(0, end) for _ in range(2))
        request = 1e3 * timed(lambda: self.s3.download(f"{lost.prefix}/{lost.id}/enabled"))
        cold = {"from the start, ms": read(1, 0) - local, "from the middle, ms": read(2, end // 2) - local}
        return {"first record": cold, "one request": dict.fromkeys(cold, request)}

    def cold_readers(self, quire: Standalone) -> Pair:
        idle_mib = memory_mib(quire.process)

        def live(readers: int) -> Figures:
            os.sync()
            done = threading.Event()
            peak = idle_mib
            start = time.monotonic()

            def read(partition: int) -> int:
                rounds = iter(done.is_set, True)
                return sum(count_records(quire, "wide", "--partition", partition, niceness=19) for _ in rounds)

            with ThreadPoolExecutor(readers + 1) as pool:
                counts = pool.map(read, range(readers))
                measured = pool.submit(bench, quire, "end-to-end", *self.steady(LIVE_RATE))
                measured.add_done_callback(lambda _: done.set())
                while not done.wait(0.02):
                    peak = max(peak, memory_mib(quire.process))
            return {
                f"live consumer at {LIVE_RATE:,} records/s, p99 ms": latency_ms(measured.result(), "end_to_end", 99),
                f"growth of the broker's memory with a cache of {CACHE_MIB} MiB, MiB": peak - idle_mib,
                "cold reads, MB/s": sum(counts) * RECORD_BYTES / 1e6 / (time.monotonic() - start),
            }

        alone = live(0)
        return {f"{READERS} cold readers": live(READERS), "none": alone}

    def replay(self, quire: Standalone, lost: LostCluster) -> Pair:
        objects = [key for key in lost.history_keys if key.endswith(".frames")]
        with ThreadPoolExecutor(DOWNLOADS) as pool:
            # The first download warms the server up for both sides.
            megabytes = sum(pool.map(self.s3.download, objects)) / 1e6
            download = timed(lambda: sum(pool.map(self.s3.download, objects)))
        replay = timed(lambda: assert_equal(count_records(quire, "history"), PARTITIONS * self.records(PARTITIONS)))
        return {"replay": {"MB/s": megabytes / replay}, f"{DOWNLOADS} parallel downloads": {"MB/s": megabytes / download}}

    def writes(self, rounds: Rounds) -> None:
        sides = {"archived": ARCHIVED, "no archive": ()}
        for _ in range(self.options.rounds):
            rounds.take("produce", sides, lambda side: self.produce(*sides[side]))

    def reads(self, rounds: Rounds) -> None:
        """A restored broker has no local records and an empty cache. The order is fixed, because each read fills that cache."""
        small = self.fill(1)
        large = self.fill(10)
        for _ in range(self.options.rounds):
            with self.broker(small.prefix) as quire:
                baseline = self.restore(quire, small)
            with self.broker(large.prefix) as quire:
                rounds.add("restore", {"ten times the size": self.restore(quire, large), "a small archive": baseline})
                rounds.add("first record", self.first_record(quire, large))
                rounds.add("cold readers", self.cold_readers(quire))
                rounds.add("replay", self.replay(quire, large))


def timed(action: Callable[[], object]) -> float:
    start = time.monotonic()
    action()
    return time.monotonic() - start


def count_records(quire: Standalone, topic: str, *options: object, niceness: int = 0) -> int:
    command = (binary(), "consume", topic, "--no-follow", "--format", "%px", *options)
    return run("nice", "-n", niceness, *command, env=quire.env).count("x")
