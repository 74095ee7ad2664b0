"""Runs `quire bench` against running brokers, and reads its report."""
import json
import subprocess
from typing import Any

from harness.processes import SECONDS_MAX
from harness.quire import Quire, binary

from .rows import RECORD_BYTES


def bench(quire: Quire, scenario: str, *options: object, record_bytes: int = RECORD_BYTES) -> Any:
    """Returns the report of the only repetition."""
    (report,) = quire.json("bench", scenario, "--cluster", "--repeat", 1, "--record-size", record_bytes, *options)
    return report["runs"][0]


def bench_through_failover(quire: Quire, scenario: str, *options: object) -> Any:
    """Like `bench`, but accepts a replica that is out of sync, for which the command exits with 1."""
    words = (binary(), "bench", scenario, "--cluster", "--repeat", 1, "--record-size", RECORD_BYTES, *options, "--json")
    command = [str(word) for word in words]
    done = subprocess.run(command, capture_output=True, encoding="utf-8", timeout=SECONDS_MAX, input="", env=quire.env)
    assert done.stdout, f"quire bench ended with {done.returncode}:\n{done.stderr[-3000:]}"

    report = json.loads(done.stdout)
    faults = [fault for fault in report["summary"]["faults"] if not fault.endswith("replicas in sync")]
    assert not faults, f"quire bench failed: {faults}"
    return report["runs"][0]


def latency_ms(measured: Any, kind: str, percentile: int) -> float:
    (latency,) = (one for one in measured["latencies"] if one["kind"] == kind)
    return float(latency[f"p{percentile}_us"] / 1e3)
