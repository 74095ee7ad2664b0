"""Runs `quire bench` against running brokers, and reads its report."""
from typing import Any

from harness.quire import Quire

from .rows import RECORD_BYTES


def bench(quire: Quire, scenario: str, *options: object, record_bytes: int = RECORD_BYTES) -> Any:
    """Returns the report of the only repetition."""
    (report,) = quire.json("bench", scenario, "--cluster", "--repeat", 1, "--record-size", record_bytes, *options)
    return report["runs"][0]


def latency_ms(measured: Any, kind: str, percentile: int) -> float:
    (latency,) = (one for one in measured["latencies"] if one["kind"] == kind)
    return float(latency[f"p{percentile}_us"] / 1e3)
