"""Debezium writes a table's changes in Avro. Quire decodes them, and encodes its own output to the same bytes."""

import json

from harness.processes import assert_equal, reserve_address, wait_for
from harness.quire import Quire
from programs import builds
from programs.capturing import CONNECTOR, TOPIC, postgresql
from tools.connect import worker

from . import registry

TABLE = """
    create table customers
        (id bigint primary key, name text default 'new', balance numeric(24, 2) default 1.5, born date, tags text[]);
    alter table customers replica identity full;
    insert into customers values (9007199254740993, 'Zoë', -12345678901234567890.10, '1969-12-31', '{a,null}')
"""
KEY = {"id": 9007199254740993}
ROW = KEY | {"name": "Zoë", "balance": "-12345678901234567890.10", "born": "1969-12-31", "tags": ["a", None]}


def install() -> list[object]:
    """Returns the folders of the plugins."""
    registry.apicurio()
    return [*builds.debezium(), registry.apicurio_plugins()]


def converters(url: str) -> dict[str, str]:
    """Apicurio's converter registers through its own interface, and writes Confluent's prefix."""
    options = {
        "": "io.apicurio.registry.utils.converter.AvroConverter",
        ".apicurio.registry.url": url.replace("ccompat/v7", "registry/v2"),
        ".apicurio.registry.auto-register": "true",
        ".apicurio.registry.as-confluent": "true",
        ".apicurio.registry.use-id": "contentId",
        ".apicurio.registry.headers.enabled": "false",
    }
    return {f"{part}.converter{name}": value for part in ("key", "value") for name, value in options.items()}


def capture(quire: Quire, plugins: list[object]) -> None:
    port = reserve_address().split(":")[1]
    properties = f"plugin.path={','.join(map(str, plugins))}\nplugin.discovery=hybrid_warn\n"
    config = CONNECTOR | {
        "database.port": port,
        "time.precision.mode": "connect",
        "topic.creation.default.replication.factor": str(quire.replicas),
        "topic.creation.default.cleanup.policy": "delete",
    }
    with registry.serve(quire.folder) as url:
        with postgresql(port, quire.folder / "postgresql.log") as sql, worker(quire, properties) as rest:
            sql(TABLE)
            wait_for("the connector", lambda: rest("connectors/shop/config", config | converters(url)))
            wait_for("the snapshot", lambda: quire.consume(TOPIC))
            sql("update customers set balance = 0.05; delete from customers")
            wait_for("the changes and the tombstone", lambda: len(quire.consume(TOPIC)) == 4)
        records = quire.json("consume", TOPIC, "--no-follow", "--schema-registry", url)
        assert_equal([record.get("key_decoded", record) for record in records], [KEY] * 4)
        assert_equal([record.get("value_error") for record in records], [None] * 4)
        changes, updated = [record["value_decoded"] for record in records[:3]], ROW | {"balance": "0.05"}
        expected = [("r", None, ROW), ("u", ROW, updated), ("d", updated, None)]
        assert_equal([(change["op"], change["before"], change["after"]) for change in changes], expected)
        quire("produce", TOPIC, "--schema-registry", url, "--value-schema", "registry", input="\n".join(map(json.dumps, changes)))
        values = [record.value for record in quire.consume(TOPIC)]
        assert_equal(values[3:], [None, *values[:3]])
