"""Quire's side of the race: `quire bench`, which starts brokers of its own for each measurement."""
import json
import os
from pathlib import Path
from typing import Any

from harness.processes import run
from harness.quire import binary

from .rows import BATCH_BYTES, RECORD_BYTES, Figures, Row, per_gb


class QuireSide:
    def __init__(self, folder: Path, transport: str | None) -> None:
        self.folder, self.transport = folder, transport
        self.transports_used: set[str] = set()

    def measure(self, row: Row) -> Figures:
        if row.rate:
            measured = self.bench("end-to-end", row, "--rate", row.rate)
            (latency,) = (one for one in measured["latencies"] if one["kind"] == "end_to_end")
            cpu = per_gb(measured["broker"]["cpu_seconds"], row.records)
            return {"p50_ms": latency["p50_us"] / 1e3, "p99_ms": latency["p99_us"] / 1e3, "latency_cpu_seconds_per_gb": cpu}
        figures = {}
        for scenario in ("produce", "consume") if row.consumes else ("produce",):
            measured = self.bench(scenario, row)
            figures[f"{scenario}_per_second"] = measured[f"{scenario}d"]["records_per_second"]
            figures[f"{scenario}_cpu_seconds_per_gb"] = per_gb(measured["broker"]["cpu_seconds"], row.records)
        return figures

    def bench(self, scenario: str, row: Row, *more: object) -> Any:
        """Returns the only repetition of a benchmark. A failed record fails the command."""
        load = ("--count", row.records, "--record-size", RECORD_BYTES, "--batch-bytes", BATCH_BYTES, *more)
        topic = ("--replicas", row.replicas, "--partitions", row.partitions, "--sync", "always")
        method = ("--repeat", 1, "--page-cache-warm-up", row.memory_bytes(), "--data", self.folder, "--json")
        transport = ("--transport", self.transport) if self.transport else ()
        env = {name: value for name, value in os.environ.items() if not name.startswith("QUIRE_")}
        os.sync()
        report = json.loads(run(binary(), "bench", scenario, *load, *topic, *method, *transport, timeout=900, env=env))
        # Releases that report no network have only QUIC.
        self.transports_used |= set(report["network"]["transports"] if "network" in report else ["quic"])
        return report["runs"][0]
