"""Connect's file source with exactly-once support copies each line once, while its worker and the brokers are killed."""
from collections.abc import Callable
from typing import Any

from harness.installs import connect_jars
from harness.processes import assert_equal, wait_for
from harness.quire import Quire
from tools.connect import worker

from .common import RECOVERY_SECONDS_MAX, as_cluster, assert_once, feeding, grows, numbered_lines, read

TOPIC = "lines"
LINES_IN_PART = 600
WORKER = "exactly.once.source.support=enabled\n"
CONNECTOR = {
    "connector.class": "FileStreamSource",
    "topic": TOPIC,
    "exactly.once.support": "required",
    "transaction.boundary": "interval",
    "transaction.boundary.interval.ms": "3000",
}
WORKERS_MAX = 5


def install() -> list[object]:
    return [connect_jars()]


def copy_file(quire: Quire, _: list[object]) -> None:
    cluster, source = as_cluster(quire), quire.folder / "source.txt"
    cluster.create(TOPIC, 3)
    lines: list[bytes] = []

    def next_part() -> list[bytes]:
        lines.extend(part := numbered_lines(len(lines), len(lines) + LINES_IN_PART))
        return part

    def wait_until_copied(rest: Callable[..., Any]) -> None:
        position = [{"partition": {"filename": str(source)}, "offset": {"position": source.stat().st_size}}]
        wait_for("the position", lambda: rest("connectors/source/offsets")["offsets"] == position, RECOVERY_SECONDS_MAX)
        wait_for("the last line", lambda: len(read(cluster, TOPIC)) >= len(lines))
        assert_equal([task["state"] for task in rest("connectors/source/status")["tasks"]], ["RUNNING"])

    with source.open("ab", buffering=0) as file:
        for number in range(WORKERS_MAX):
            with worker(cluster, WORKER) as rest:
                if number == 0:
                    wait_for("the connector", lambda: rest("connectors/source/config", CONNECTOR | {"file": str(source)}))
                    file.writelines(line + b"\n" for line in next_part())
                wait_until_copied(rest)
                if len(read(cluster, TOPIC, "--uncommitted")) > len(lines):
                    for broker in cluster.BROKERS:
                        is_copying = grows(cluster, TOPIC, LINES_IN_PART // 4)
                        with feeding(file, next_part()):
                            wait_for("the first lines", is_copying)
                            cluster.kill(broker)
                        wait_until_copied(rest)
                        cluster.heal()
                    break
                # The block's end kills the worker. If it has just committed, the next worker is killed too.
                is_copying = grows(cluster, TOPIC, LINES_IN_PART)
                file.writelines(line + b"\n" for line in next_part())
                wait_for("an open transaction", is_copying)
        else:
            raise AssertionError("no worker was killed in a transaction")
    assert_once(cluster, TOPIC, lines)
