"""Quire's side of the race: brokers for Kafka's clients, and `quire bench`, which starts its own for each measurement."""
import contextlib
import functools
import json
import os
from pathlib import Path
from typing import Any

from harness.processes import reserve_address, run
from harness.quire import Cluster, Standalone, binary

from . import same_client
from .bench import latency_ms
from .brokers import Brokers, warm_memory
from .rows import BATCH_BYTES, RECORD_BYTES, Figures, Row, Setup, per_gb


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

    def __init__(self, folder: Path, setup: Setup, stack: contextlib.ExitStack) -> None:
        self.folder = folder
        self.setup = setup
        self.stack = stack
        self.transports_used: dict[str, list[str]] = {}

    @functools.cached_property
    def brokers(self) -> Brokers:
        quire = self.stack.enter_context(Standalone(self.folder) if self.setup.brokers == 1 else DefaultCluster(self.folder))
        return Brokers(self.folder, quire.address.split(","), list(quire.processes.values()), {"sync": "always"})

    def warm_up(self, row: Row) -> None:
        """`quire bench` has a warm-up of its own."""
        if row.client != "own":
            same_client.measure(self.brokers._replace(is_warm_up=True), row.quire_warm_up())
            self.brokers.wait_for_deletions()

    def measure(self, side: str, row: Row) -> Figures:
        if row.client != "own":
            return same_client.measure(self.brokers, row)
        if row.rate:
            os.sync()
            with warm_memory(row.memory_bytes()):
                measured = self.bench(side, "end-to-end", row, "--rate", row.rate)
            return {
                "p50_ms": latency_ms(measured, "end_to_end", 50),
                "p99_ms": latency_ms(measured, "end_to_end", 99),
                "latency_cpu_seconds_per_gb": per_gb(measured["broker"]["cpu_seconds"], row.records),
            }
        figures = {}
        for scenario in ("produce", "consume") if row.consumes else ("produce",):
            measured = self.bench(side, scenario, row)
            figures[f"{scenario}_per_second"] = measured[f"{scenario}d"]["records_per_second"]
            figures[f"{scenario}_cpu_seconds_per_gb"] = per_gb(measured["broker"]["cpu_seconds"], row.records)
        return figures

    def bench(self, side: str, scenario: str, row: Row, *more: object) -> Any:
        """Returns the only repetition of a benchmark. A failed record fails the command."""
        load = ("--count", row.records, "--record-size", RECORD_BYTES, "--batch-bytes", BATCH_BYTES, *more)
        topic = ("--replicas", row.replicas, "--partitions", row.partitions, "--sync", "always")
        method = ("--repeat", 1, "--page-cache-warm-up", row.memory_bytes(), "--data", self.folder.parent, "--json")
        transport = ("--transport", side.removeprefix("quire-")) if side != "quire" else ()
        env = {name: value for name, value in os.environ.items() if not name.startswith("QUIRE_")}
        os.sync()
        report = json.loads(run(binary(), "bench", scenario, *load, *topic, *method, *transport, timeout=900, env=env))
        # Releases that report no network have only QUIC.
        used = report["network"]["transports"] if "network" in report else ["quic"]
        self.transports_used[side] = sorted({*used, *self.transports_used.get(side, [])})
        return report["runs"][0]
