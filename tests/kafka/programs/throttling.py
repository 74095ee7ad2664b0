"""Clients under a quota report that they are throttled, get their rate, and lose nothing."""
import json
import re

from harness.installs import java
from harness.processes import assert_equal, run, wait_for
from harness.quire import Quire

RATE, RECORD_BYTES, SECONDS = 100_000, 1000, 8
RECORDS = SECONDS * RATE // RECORD_BYTES


def performance_tool() -> list[object]:
    return [*java("org.apache.kafka.tools.ProducerPerformance")]


def limit(quire: Quire) -> None:
    quire.create("limited")
    quire("quota", "set", "--client-id", "limited", "--produce", RATE, "--consume", RATE)


def expect_throttled(quire: Quire, quota: str) -> None:
    def is_shown() -> bool:
        meters = [one for one in quire.json("quota", "usage") if (one["client_id"], one["quota"]) == ("limited", quota)]
        return any(one["throttled_ms"] > 1000 * (SECONDS - 4) for one in meters)

    wait_for(f"the meter for {quota}", is_shown, seconds=5)


def with_librdkafka(quire: Quire, command: list[object]) -> None:
    limit(quire)
    for job in ("produce", "consume"):
        result = json.loads(run(*command, job, quire.address, "limited", RECORDS, RECORD_BYTES))
        assert_equal((result["records"], result["errors"]), (RECORDS, []))
        assert max(result["throttles"], default=0) > 0, f"{job}: librdkafka reported no throttling"
        # The first second's bytes are a burst, and the last request does not wait for its own.
        assert SECONDS - 2.2 < result["seconds"] < SECONDS + 1, f"{job} took {result['seconds']} s"
        expect_throttled(quire, job)


def with_java(quire: Quire, command: list[object]) -> None:
    limit(quire)
    load = ("--topic", "limited", "--num-records", RECORDS, "--record-size", RECORD_BYTES, "--throughput", -1)
    output = run(*command, *load, "--print-metrics", "--producer-props", f"bootstrap.servers={quire.address}", "client.id=limited")
    metrics = {name: float(value) for name, value in re.findall(r"^producer-metrics:([\w-]+):\S+\s*: ([\d.]+)", output, re.M)}
    assert_equal([metrics[f"record-{name}-total"] for name in ("send", "error", "retry")], [RECORDS, 0, 0])
    assert metrics["produce-throttle-time-max"] > 0, "Java reported no throttling"
    expect_throttled(quire, "produce")
