"""Counts the runs and the time of a share group's jobs in several partitions, on three brokers of Quire and of Apache Kafka."""
import argparse
import collections
import contextlib
import itertools
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any, NamedTuple

from harness import installs
from harness.apache import QUICK_SHARE_GROUPS, ApacheKafka
from harness.processes import Process, kill, start, wait_for
from harness.quire import binary
from harness.records import Record
from harness.scratch import scratch
from moving.side import Producer, Side
from oracle.connection import call
from racing.kafka_side import race_classes
from racing.options import add_option, at_least
from racing.quire_side import DefaultCluster
from racing.rounds import Rounds, log
from racing.rows import Figures
from sharing.queues import FROM_THE_START, configure

BROKERS = 3
# A worker gets a whole batch with `batch_optimized`, and one job with `record_limit`.
MODES = ("batch_optimized", "record_limit")
BATCH_JOBS = 2
HEARTBEAT_MS = 1000
SESSION_MS = 6000
LOCK_MS = 4000
DELIVERY_LIMIT = 3
GROUP = {
    **FROM_THE_START,
    "share.heartbeat.interval.ms": HEARTBEAT_MS,
    "share.session.timeout.ms": SESSION_MS,
    "share.record.lock.duration.ms": LOCK_MS,
    "share.delivery.count.limit": DELIVERY_LIMIT,
}
CRASH_STATUS = 9
NAMES = (f"jobs-{number}" for number in itertools.count(1))


class Case(NamedTuple):
    workers: int
    # The number of jobs in each partition.
    backlogs: tuple[int, ...]
    job_ms: int
    # Whether the first job of partition 0 halts its worker's process.
    crashes: bool = False


CASES = {
    "even": Case(4, (24, 24, 24), 400),
    "uneven": Case(6, (48, 4, 4), 400),
    # A batch takes most of the lock's duration.
    "slow": Case(6, (12, 12, 12), 1500),
    "slow-few": Case(2, (4,) * 6, 1500),
    # One worker survives all deliveries of the bad job.
    "crashing": Case(DELIVERY_LIMIT + 1, (12, 12, 12), 400, crashes=True),
}


def main(parser: argparse.ArgumentParser, arguments: list[str]) -> None:
    parser.add_argument("--cases", nargs="+", choices=CASES, default=list(CASES), help="[default: all]")
    parser.add_argument("--modes", nargs="+", choices=MODES, default=MODES, help="values of share.acquire.mode [default: both]")
    add_option(parser, "--rounds", at_least(1), 1, "rounds that count")
    options = parser.parse_args(arguments)
    log(f"measuring {binary()}")
    rounds = Rounds()
    properties = f"{QUICK_SHARE_GROUPS}group.share.min.session.timeout.ms={SESSION_MS}\n"
    with scratch() as folder, ApacheKafka(folder / "kafka", BROKERS, properties=properties) as kafka:
        kafka.launch()
        kafka.wait_until_listening()
        # The jobs sleep, so both sides run at once, and share any other load of the machine.
        with DefaultCluster(folder / "quire") as quire, ThreadPoolExecutor() as pool:
            sides = {"Quire": Side(quire.address, BROKERS, quire.folder), "Kafka": Side(kafka.address, BROKERS, kafka.folder)}
            for _, name, mode in itertools.product(range(options.rounds), options.cases, options.modes):
                with contextlib.ExitStack() as stack:
                    runs = [stack.enter_context(Run(side, CASES[name], mode)) for side in sides.values()]
                    list(pool.map(Run.join, runs))
                    rounds.add(f"{name}, {mode}", dict(zip(sides, pool.map(Run.measure, runs))))
    rounds.print_tables()


class Run(contextlib.ExitStack):
    """A topic, a share group of the same name, and its workers."""

    def __init__(self, side: Side, case: Case, mode: str) -> None:
        super().__init__()
        self.side, self.case, self.mode, self.name = side, case, mode, next(NAMES)
        self.output = side.folder / f"{self.name}.runs"
        self.log = self.output.with_suffix(".log")
        self.processes: list[Process] = []

    def join(self) -> None:
        """Returns when every worker has its final assignment. Workers that do not crash share a JVM."""
        self.side.create(self.name, len(self.case.backlogs))
        configure(self.side.address, self.name, GROUP)
        for count in [1] * self.case.workers if self.case.crashes else [self.case.workers]:
            self.start_workers(count)

        def is_assigned() -> bool:
            group = self.describe()
            members = [one for one in group["Members"] if one["MemberEpoch"] == group["GroupEpoch"]]
            return sum(bool(one["Assignment"]["TopicPartitions"]) for one in members) == self.case.workers

        wait_for(f"the workers of {self.name}", is_assigned)
        time.sleep(3 * HEARTBEAT_MS / 1000)

    def start_workers(self, count: int) -> None:
        settings = (f"bootstrap.servers={self.side.address}", f"group.id={self.name}", f"share.acquire.mode={self.mode}")
        command = [*installs.java("Jobs", more=[race_classes()]), count, *settings]
        with open(self.output, "ab") as output:
            self.processes.append(start(command, self.log, stdout=output))
        self.callback(kill, self.processes[-1])

    def measure(self) -> Figures:
        producer = Producer({**self.side.config, "batch.num.messages": BATCH_JOBS})
        producer.client.list_topics(self.name)
        began = time.monotonic_ns()
        jobs = producer.send(self.name, self.jobs())
        while not self.is_finished(began):
            time.sleep(0.25)
        has_failed = any(process.poll() not in (None, CRASH_STATUS) for process in self.processes)
        assert not has_failed, f"a worker has failed:\n{self.log.read_text()[-2000:]}"
        ends, records = zip(*self.runs())
        return {
            f"runs of {len(jobs)} jobs": len(records),
            "jobs that never ran": len(jobs) - len(set(records)),
            "seconds": (max(ends) - began) / 1e9,
        }

    def jobs(self) -> Iterator[Record]:
        for partition, count in enumerate(self.case.backlogs):
            for offset in range(count):
                crashes = self.case.crashes and partition == offset == 0
                yield Record(None, b"crash" if crashes else b"%d" % self.case.job_ms, partition=partition)

    def runs(self) -> list[tuple[int, str]]:
        """Returns the end and the record of each run. On Linux, Java's nanoTime reads the monotonic clock."""
        return [(int(end), record) for end, record in map(str.split, self.output.read_text().splitlines())]

    def is_finished(self, began: int) -> bool:
        """Waits for a pause in the runs, because the start offsets that Kafka reports can stay behind."""
        runs = self.runs()
        counts = collections.Counter(record for _, record in runs)
        have_all_run = len(counts) == sum(self.case.backlogs) and (not self.case.crashes or counts["0-0"] >= DELIVERY_LIMIT)
        pause_ms = (time.monotonic_ns() - max((end for end, _ in runs), default=began)) / 1e6
        return pause_ms > (LOCK_MS + self.case.job_ms if have_all_run else 5 * SESSION_MS)

    def describe(self) -> Any:
        """Returns the group as its coordinator describes it."""
        groups = (call(at, "ShareGroupDescribe", 1, GroupIds=[self.name])["Groups"][0] for at in self.side.address.split(","))
        group = next((one for one in groups if not one["ErrorCode"]), None)
        assert group, f"no broker describes {self.name}"
        return group
