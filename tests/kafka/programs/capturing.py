"""Debezium, in a Connect worker, writes a PostgreSQL table's snapshot and changes to a topic.

Then the worker is killed and the table changes again. A second worker continues at the position that is stored in Quire.
"""
import contextlib
import json
import os
import shutil
import signal
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

from harness.installs import Skipped
from harness.processes import SECONDS_MAX, assert_equal, reserve_address, run, start, wait_for
from harness.quire import Quire
from tools.connect import worker

TOPIC = "shop.public.customers"
CONNECTOR = {
    "connector.class": "io.debezium.connector.postgresql.PostgresConnector",
    "plugin.name": "pgoutput",
    "database.hostname": "127.0.0.1",
    "database.user": "postgres",
    "database.dbname": "postgres",
    "topic.prefix": "shop",
    "topic.creation.default.partitions": "1",
    "topic.creation.default.cleanup.policy": "compact",
    "key.converter": "org.apache.kafka.connect.json.JsonConverter",
    "key.converter.schemas.enable": "false",
    "value.converter": "org.apache.kafka.connect.json.JsonConverter",
    "value.converter.schemas.enable": "false",
}


def postgresql_programs() -> Path:
    """Debian keeps the server's programs out of the PATH."""
    if not (found := shutil.which("initdb") or max(Path("/usr/lib/postgresql").glob("*/bin/initdb"), default=None)):
        raise Skipped("postgresql is not installed")
    return Path(found).resolve().parent


@contextlib.contextmanager
def postgresql(port: str, log: Path) -> Iterator[Callable[[str], str]]:
    """Yields a function that runs SQL. The server refuses to run as root, so its data is in a folder that `nobody` can reach."""
    programs, user = postgresql_programs(), "nobody" if os.geteuid() == 0 else None
    with tempfile.TemporaryDirectory() as data:
        if user:
            shutil.chown(data, user)
        run(programs / "initdb", "--no-sync", "--auth=trust", "-Upostgres", "--no-locale", "-EUTF8", data, user=user, cwd=data)
        options = ["--listen_addresses=127.0.0.1", f"--port={port}", "--unix_socket_directories=", "--wal_level=logical"]
        server = start([programs / "postgres", "-D", data, *options], log, user=user, cwd=data)

        def sql(text: str) -> str:
            return run(programs / "psql", "-X", "-h", "127.0.0.1", "-p", port, "-U", "postgres", "-c", text)

        try:
            wait_for("PostgreSQL", lambda: sql("select 1"))
            yield sql
        finally:
            server.send_signal(signal.SIGQUIT)  # also ends the server's children
            server.wait(SECONDS_MAX)


def capture(quire: Quire, plugin: list[object]) -> None:
    port = reserve_address().split(":")[1]
    properties = f"plugin.path={plugin[0]}\n"
    expected: list[tuple[int, str, str | None]] = []

    def expect(rest: Callable[..., Any], *more: tuple[int, str, str | None]) -> None:
        expected.extend(more)
        wait_for(f"{len(expected)} events", lambda: len(events(quire)) >= len(expected))
        assert_equal(events(quire), expected)
        assert_equal([task["state"] for task in rest("connectors/shop/status")["tasks"]], ["RUNNING"])

    with postgresql(port, quire.folder / "postgresql.log") as sql:
        sql("create table customers (id int primary key, name text); insert into customers values (1, 'Ada'), (2, 'Bo')")
        with worker(quire, properties) as rest:
            config = CONNECTOR | {"database.port": port, "topic.creation.default.replication.factor": str(quire.replicas)}
            wait_for("the connector", lambda: rest("connectors/shop/config", config))
            expect(rest, (1, "r", "Ada"), (2, "r", "Bo"))
            sql("delete from customers where id = 2")
            sql("insert into customers values (3, 'Cy')")
            expect(rest, (2, "d", None), (2, "tombstone", None), (3, "c", "Cy"))
            position = json.loads(quire.consume(TOPIC)[-1].value or "")["source"]["lsn"]
            wait_for("the stored position", lambda: position in stored_positions(rest))
        sql("update customers set name = 'Ada L.' where id = 1")
        with worker(quire, properties) as rest:
            expect(rest, (1, "u", "Ada L."))
    assert_equal(quire.topic(TOPIC)["config"]["cleanup.policy"], "compact")


def stored_positions(rest: Callable[..., Any]) -> list[int]:
    return [one["offset"]["lsn"] for one in rest("connectors/shop/offsets")["offsets"]]


def events(quire: Quire) -> list[tuple[int, str, str | None]]:
    return [event(record.key, record.value) for record in quire.consume(TOPIC)]


def event(key: bytes | None, value: bytes | None) -> tuple[int, str, str | None]:
    """The row's id, the operation, and the name afterwards."""
    change: Any = json.loads(value) if value else {"op": "tombstone", "after": None}
    return json.loads(key or "")["id"], change["op"], change["after"] and change["after"]["name"]
