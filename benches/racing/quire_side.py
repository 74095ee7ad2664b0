"""Quire's side of the race: brokers for Kafka's clients, and `quire bench`, which starts its own for each measurement."""
import contextlib
import functools
import itertools
import json
import os
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from harness.processes import processor_seconds, reserve_address, run
from harness.quire import Cluster, Standalone, binary

from . import same_client
from .bench import bench, bench_through_failover, latency_ms
from .brokers import Brokers, warm_memory
from .rows import BATCH_BYTES, RECORD_BYTES, Figures, Row, Setup, per_gb

# By then `quire bench` has created its topic and ended its warm-up.
KILL_AFTER_SECONDS = 3
# The controller waits longer than this for a heartbeat.
FAILOVER_MS_MIN = 300


class DefaultCluster(Cluster):
    """Default settings, except that the brokers free the space of a deleted topic at once."""

    CONFIG = """
        broker = {{ data_dir = "data-{number}", deletion_grace_ms = 0 }}
        network = {{ listen = "{native}", peer_listen = "{peer}" }}
        admin = {{ enabled = false }}
        [kafka]
    """

    def listeners(self) -> dict[str, dict[str, str]]:
        self.direct.append(reserve_address())
        return {"listen": {"direct": self.direct[-1]}}


class QuireSide:
    """Its brokers start when a row needs them, and end with `stack`."""

    def __init__(self, folder: Path, setup: Setup, stack: contextlib.ExitStack, broker_program: Path | None = None) -> None:
        self.folder = folder
        self.setup = setup
        self.stack = stack
        self.broker_program = broker_program
        self.failovers = itertools.count()
        self.transports_used: dict[str, list[str]] = {}

    @functools.cached_property
    def quire(self) -> Standalone | Cluster:
        quire = Standalone(self.folder) if self.setup.brokers == 1 else DefaultCluster(self.folder)
        quire.broker_program = self.broker_program
        self.stack.enter_context(quire)
        return quire

    @functools.cached_property
    def brokers(self) -> Brokers:
        return Brokers(self.folder, self.quire.address.split(","), list(self.quire.processes.values()), {"sync": "always"})

    def warm_up(self, row: Row) -> None:
        """`quire bench` warms up the brokers that it starts."""
        if row.client != "own":
            same_client.measure(self.brokers._replace(is_warm_up=True), row.quire_warm_up())
            self.brokers.wait_for_deletions()
        elif row.is_steady:
            self.steady("quire", row)

    def measure(self, side: str, row: Row) -> Figures:
        if row.client != "own":
            return same_client.measure(self.brokers, row)
        if row.kills_broker:
            return self.failover(side, row)
        if row.is_steady:
            return self.steady(side, row)
        if row.rate:
            return self.latency(side, row)
        figures = {}
        for scenario in ("produce", "consume") if row.consumes else ("produce",):
            measured = self.bench(side, scenario, row)
            figures[f"{scenario}_per_second"] = measured[f"{scenario}d"]["records_per_second"]
            figures[f"{scenario}_cpu_seconds_per_gb"] = per_gb(measured["broker"]["cpu_seconds"], row.records)
        return figures

    def steady(self, side: str, row: Row) -> Figures:
        """The brokers keep running between rounds, as they do for franz-go."""
        schedule = row.schedule()
        topic = ("--replicas", row.replicas, "--partitions", row.partitions, *transport_flags(side))
        load = ("--count", row.records, "--rate", row.rate, "--keys", schedule.keys, "--warm-up", f"{schedule.warm_up_seconds}s")
        clients = ("--producers", schedule.producers, "--linger", f"{schedule.linger_ms}ms", "--groups", schedule.readers)
        os.sync()
        with warm_memory(row.memory_bytes()):
            before = sum(map(processor_seconds, self.brokers.processes))
            measured = bench(self.quire, "end-to-end", *topic, *load, *clients, record_bytes=schedule.record_bytes)
            # This includes the creation and the deletion of the topic.
            seconds = sum(map(processor_seconds, self.brokers.processes)) - before
        return {
            "p50_ms": latency_ms(measured, "end_to_end", 50),
            "p99_ms": latency_ms(measured, "end_to_end", 99),
            "produce_cpu_us_per_record": seconds * 1e6 / (row.records + schedule.warm_up_seconds * row.steady_rate),
        }

    def latency(self, side: str, row: Row) -> Figures:
        os.sync()
        with warm_memory(row.memory_bytes()):
            measured = self.bench(side, "end-to-end", row, "--rate", row.rate)
        return {
            "p50_ms": latency_ms(measured, "end_to_end", 50),
            "p99_ms": latency_ms(measured, "end_to_end", 99),
            "produce_cpu_us_per_record": measured["broker"]["cpu_seconds"] * 1e6 / row.records,
        }

    def failover(self, side: str, row: Row) -> Figures:
        """Each round kills the next broker of a new cluster. Broker 1 is also the controller."""
        number = next(self.failovers)
        load = ("--replicas", row.replicas, "--partitions", row.partitions, "--keys", 1000, "--rate", 1000, *transport_flags(side))
        with DefaultCluster(self.folder.with_name(f"failover-{number}")) as cluster, ThreadPoolExecutor(1) as pool:
            producing = pool.submit(bench_through_failover, cluster, "produce", *load, "--duration", f"{2 * KILL_AFTER_SECONDS}s")
            time.sleep(KILL_AFTER_SECONDS)
            cluster.kill(cluster.BROKERS[number % len(cluster.BROKERS)])
            measured = producing.result()
            cluster.heal()
        longest_ms = max(latency["max_us"] for latency in measured["latencies"]) / 1e3
        assert longest_ms > FAILOVER_MS_MIN, "the broker was killed before the measurement began"
        return {"longest_ms": longest_ms}

    def bench(self, side: str, scenario: str, row: Row, *more: object) -> Any:
        """Returns the only repetition of a benchmark. A failed record fails the command."""
        load = ("--count", row.records, "--record-size", RECORD_BYTES, "--batch-bytes", BATCH_BYTES, *more)
        topic = ("--replicas", row.replicas, "--partitions", row.partitions, "--sync", "always")
        method = ("--repeat", 1, "--page-cache-warm-up", row.memory_bytes(), "--data", self.folder.parent, "--json")
        env = {name: value for name, value in os.environ.items() if not name.startswith("QUIRE_")}
        os.sync()
        report = json.loads(run(binary(), "bench", scenario, *load, *topic, *method, *transport_flags(side), timeout=900, env=env))
        used = report["network"]["transports"]
        self.transports_used[side] = sorted({*used, *self.transports_used.get(side, [])})
        return report["runs"][0]


def transport_flags(side: str) -> tuple[str, ...]:
    return ("--transport", side.removeprefix("quire-")) if side != "quire" else ()
