"""Measures what a standby costs its primary, and what a failover would lose.

The primary and its clients share the first core. The standby and the link have the second, and all share one disk.
"""
import argparse
import contextlib
import functools
import itertools
import os
import statistics
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

from harness.processes import run
from harness.quire import binary
from harness.scratch import scratch
from moving.mirrors import MirrorCluster
from moving.standby import second_cluster
from racing.options import add_option, at_least
from racing.rounds import Rounds, log
from racing.rows import Figures
from racing.same_client import librdkafka_load

SIDES = ["with a standby", "alone"]
SAMPLE_SECONDS = 0.7


def main(parser: argparse.ArgumentParser, arguments: list[str]) -> None:
    add_option(parser, "--rounds", at_least(1), 5, "rounds that count")
    add_option(parser, "--jobs", at_least(1), 4, "producers that commit one transaction after another")
    add_option(parser, "--transactions", at_least(100), 500, "transactions of each producer in a round")
    add_option(parser, "--delay-ms", at_least(0), 25, "the link's delay in each direction")
    options = parser.parse_args(arguments)
    log(f"measuring {binary()}")
    rounds, load = Rounds(), librdkafka_load() / "load"
    with scratch() as folder, MirrorCluster(folder / "first") as first, second_cluster(first, options.delay_ms / 1000) as second:
        clusters = Clusters(first, second)
        command = ["taskset", "--cpu-list", clusters.cores[0], load]

        def measure(action: str, side: str) -> Figures:
            with clusters.topics(side, options.jobs) as topics, ThreadPoolExecutor(options.jobs) as pool:
                jobs = [pool.submit(run, *command, action, first.address, topic, options.transactions) for topic in topics]
                while side != "alone" and not all(job.done() for job in jobs):
                    time.sleep(SAMPLE_SECONDS)
                    losses.append(second.status(topics[0])["failover_loss_ms"])
                times = [list(map(float, job.result().split())) for job in jobs]
            percentiles = statistics.quantiles(itertools.chain(*times), n=100)
            rate = sum(len(own) / sum(own) for own in times)
            return {"writes/s": rate, "p50 ms": percentiles[49] * 1e3, "p99 ms": percentiles[98] * 1e3}

        losses: list[float] = []
        for _ in range(options.rounds):
            rounds.take(f"{options.jobs} transactional producers", SIDES, functools.partial(measure, "commits"))
            rounds.take(f"{options.jobs} producers without transactions", SIDES, functools.partial(measure, "waits"))
        rounds.print_tables()
        print(f"a failover would lose {statistics.median(losses):,.0f} ms in the median, and at most {max(losses):,.0f} ms")


class Clusters:
    def __init__(self, first: MirrorCluster, second: MirrorCluster) -> None:
        self.first, self.second, self.numbers = first, second, itertools.count()
        self.cores = sorted(os.sched_getaffinity(0))[:2]
        for core, cluster in zip(self.cores, (first, second), strict=True):
            for process in cluster.processes.values():
                run("taskset", "--all-tasks", "--pid", "--cpu-list", core, process.pid)
        run("taskset", "--all-tasks", "--pid", "--cpu-list", self.cores[1], os.getpid())

    @contextlib.contextmanager
    def topics(self, side: str, count: int) -> Iterator[list[str]]:
        """A standby without mirrors asks for no restore points, so the primary is alone between these blocks."""
        topics = [f"load-{next(self.numbers)}" for _ in range(count)]
        for topic in topics:
            self.first.side.create(topic, 2)
        if side != "alone":
            self.second.mirror("start", "first", *topics)
            self.second.catch_up()
        yield topics
        for cluster in (self.first,) if side == "alone" else (self.second, self.first):
            cluster("topic", "delete", *topics, "--purge", "--yes")
