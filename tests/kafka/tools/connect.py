"""A Kafka Connect worker in distributed mode copies a file through a topic.

Then it is killed. A second worker finds the connectors and their positions in Quire, and repeats no line.
"""
import contextlib
import json
import urllib.request
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, Protocol

from harness.installs import LIGHT_JVM, connect_jars, java
from harness.processes import SECONDS_MAX, Process, assert_equal, kill, reserve_address, start, wait_for

PROPERTIES = """
bootstrap.servers={brokers.address}
group.id=connect
listeners=http://{address}
plugin.discovery=service_load
key.converter=org.apache.kafka.connect.storage.StringConverter
value.converter=org.apache.kafka.connect.storage.StringConverter
consumer.session.timeout.ms=10000
scheduled.rebalance.max.delay.ms=0
offset.flush.interval.ms=500
config.storage.topic=connect-configs
offset.storage.topic=connect-offsets
status.storage.topic=connect-status
config.storage.replication.factor={brokers.replicas}
offset.storage.replication.factor={brokers.replicas}
status.storage.replication.factor={brokers.replicas}
"""


class Brokers(Protocol):
    """Quire, or Apache Kafka."""

    address: str
    replicas: int
    folder: Path


@contextlib.contextmanager
def worker(brokers: Brokers, more_properties: str = "", jars: Callable[[], Path] = connect_jars) -> Iterator[Callable[..., Any]]:
    """Yields a function that calls the worker's REST interface."""
    with worker_process(brokers, more_properties, jars, LIGHT_JVM) as (_, rest):
        yield rest


@contextlib.contextmanager
def worker_process(
    brokers: Brokers, more_properties: str, jars: Callable[[], Path], jvm: list[str]
) -> Iterator[tuple[Process, Callable[..., Any]]]:
    address, properties = reserve_address(), brokers.folder / "worker.properties"
    properties.write_text(PROPERTIES.format(brokers=brokers, address=address) + more_properties)
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))

    def rest(path, put=None, method=None):
        body, headers = put and json.dumps(put).encode(), {"Content-Type": "application/json"}
        request = urllib.request.Request(f"http://{address}/{path}", body, headers, method=method or ("PUT" if put else "GET"))
        with opener.open(request, timeout=SECONDS_MAX) as response:
            return json.loads(response.read() or "null")

    command = java("org.apache.kafka.connect.cli.ConnectDistributed", jvm=jvm, jars=jars)
    process = start([*command, properties], brokers.folder / "worker.log")
    try:
        wait_for("the worker", lambda: rest("health"))
        yield process, rest
    finally:
        kill(process)


def run(setup, folder, _):
    connect_jars()
    with setup(folder / "connect") as quire:
        source, sink = quire.folder / "source.txt", quire.folder / "sink.txt"
        connectors = {
            "source": {"connector.class": "FileStreamSource", "file": str(source), "topic": "lines"},
            "sink": {"connector.class": "FileStreamSink", "file": str(sink), "topics": "lines"},
        }

        def copy(rest, first, end):
            with source.open("a") as file:
                file.writelines(f"line {number}\n" for number in range(first, end))
            wait_for("the sink's last line", lambda: sink.read_text().endswith(f"line {end - 1}\n"))
            assert_equal(sink.read_text().splitlines(), source.read_text().splitlines())
            assert_equal([record.value for record in quire.consume("lines")], source.read_bytes().splitlines())
            wait_for("the sink's commit", lambda: quire.committed("connect-sink") == [end])
            position = [{"partition": {"filename": str(source)}, "offset": {"position": source.stat().st_size}}]
            wait_for("the source's position", lambda: rest("connectors/source/offsets")["offsets"] == position)
            for name in connectors:
                assert_equal([task["state"] for task in rest(f"connectors/{name}/status")["tasks"]], ["RUNNING"])

        with worker(quire) as rest:
            for name, config in connectors.items():
                wait_for(f"the {name} connector", lambda: rest(f"connectors/{name}/config", config))
            copy(rest, 0, 500)
        with worker(quire) as rest:
            copy(rest, 500, 1000)
