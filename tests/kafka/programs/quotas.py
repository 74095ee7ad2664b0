"""kafka-configs and `quire quota` see and remove each other's quotas."""
import re
from typing import Any

from harness.installs import java
from harness.processes import assert_equal, run, wait_for
from harness.quire import Quire


def tool() -> list[object]:
    return [*java("org.apache.kafka.tools.ConfigCommand")]


def manage(quire: Quire, command: list[object]) -> None:
    def configs(*words: object) -> str:
        return run(*command, "--bootstrap-server", quire.address, *words)

    def expect(*entries: tuple[Any, ...]) -> None:
        def native() -> list[tuple[Any, ...]]:
            return [(one["entity"], one["produce"], one["without_effect"]) for one in quire.json("quota", "list")]

        wait_for(f"the quotas {entries}", lambda: native() == list(entries))

    configs("--alter", "--user", "billing", "--add-config", "producer_byte_rate=1048576,request_percentage=12.5")
    configs("--alter", "--user-defaults", "--client", "backfill", "--add-config", "producer_byte_rate=1000")
    backfill: tuple[Any, ...] = ({"user": None, "client-id": "backfill"}, 1000, {})
    expect(backfill, ({"user": "billing"}, 1048576, {"request_percentage": 12.5}))
    quire("quota", "set", "--user", "billing", "--consume", "2KiB", "--partitions", "30")
    listed = re.findall(r"(\w+)=([\d.]+)", configs("--describe", "--user", "billing"))
    expected = dict(producer_byte_rate=1048576, consumer_byte_rate=2048, max_partitions=30, request_percentage=12.5)
    assert_equal({key: float(value) for key, value in listed}, expected)
    configs("--alter", "--user", "billing", "--delete-config", "producer_byte_rate,request_percentage")
    expect(backfill, ({"user": "billing"}, None, {}))
    quire("quota", "delete", "--default-user", "--client-id", "backfill")
    quire("quota", "delete", "--user", "billing")
    expect()
