"""Writes and reads one sample for each topic with Confluent's serializers.

Usage: serde.py write|read|write-orders CLIENT_CONFIG_AS_JSON REGISTRY_URL
"""

import importlib
import json
import sys
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from pathlib import Path
from typing import Any, NamedTuple
from uuid import UUID

from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.schema_registry import Schema, SchemaReference, SchemaRegistryClient, header_schema_id_serializer
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from confluent_kafka.schema_registry.json_schema import JSONDeserializer, JSONSerializer
from confluent_kafka.schema_registry.protobuf import ProtobufDeserializer, ProtobufSerializer
from confluent_kafka.serialization import MessageField, SerializationContext

HERE = Path(__file__).parent
SECONDS_MAX = 60
AT = datetime(1969, 7, 20, 20, 17, 40, 123456, UTC)
BASE = {"id": 2**53 + 1, "address": {"city": "Zürich"}}
MONEY = '{"type": "bytes", "logicalType": "decimal", "precision": 20, "scale": 2}'
AVRO_ORDER = BASE | {
    "total": Decimal("-12345678901234567890.10"),
    "at": AT,
    "due": date(9999, 12, 31),
    "opens": time(8, 30),
    "token": UUID(int=255),
    "size": "L",
    "extras": {"all": [None, -(2**63), 0.1, float("inf"), "7", b"\xff"]},
    "replaces": None,
}


class Sample(NamedTuple):
    serializer: Any
    deserializer: Any
    value: Any


def order_schema(registry: Any, kind: str, extension: str, reference: str) -> Any:
    subject = f"address.{extension}"
    registry.register_schema(subject, Schema((HERE / subject).read_text(), kind))
    return Schema((HERE / f"order.{extension}").read_text(), kind, [SchemaReference(reference, subject, 1)])


def samples(registry: Any) -> dict[str, Sample]:
    def avro(schema: Any, value: object) -> Sample:
        return Sample(AvroSerializer(registry, schema), AvroDeserializer(registry), value)

    def protobuf(message: Any) -> Sample:
        return Sample(ProtobufSerializer(type(message), registry), ProtobufDeserializer(type(message)), message)

    messages = importlib.import_module("order_pb2")
    order = messages.Order(
        **BASE,
        total={"currency_code": "CHF", "units": 12},
        at=AT,
        delay=timedelta(seconds=-1.5),
        extras={"all": [None, 0.1, "7", {"gift": True}]},
        floor={"value": 0},
        counts={"tea": -(2**63)},
        weights=[0.1, float("inf")],
        gift_code=b"\xff",
    )
    json_schema = order_schema(registry, "JSON", "json", "address.json")
    return {
        "avro": avro(order_schema(registry, "AVRO", "avsc", "shop.Address"), AVRO_ORDER | {"replaces": AVRO_ORDER}),
        "avro-bytes": avro('"bytes"', b"\xff" * 6),  # the deserializer refuses fewer, even with the id in a header
        "avro-decimal": avro(MONEY, (500_000_000_000_050).to_bytes(7)),  # the serializer takes a whole decimal only as bytes
        "protobuf": protobuf(order),
        "protobuf-nested": protobuf(messages.Refund.Line(amount=-1)),
        "json": Sample(JSONSerializer(json_schema, registry), JSONDeserializer(json_schema, schema_registry_client=registry), BASE),
    }


def produce(config: dict[str, str], records: list[tuple[str, Any, object]]) -> None:
    producer, errors = Producer(config), []
    for topic, serializer, value in records:
        context = SerializationContext(topic, MessageField.VALUE, [])
        producer.produce(
            topic, serializer(value, context), headers=context.headers, on_delivery=lambda error, _: errors.append(error)
        )
    producer.flush(SECONDS_MAX)
    assert errors == [None] * len(records), errors


def write(config: dict[str, str], registry: Any) -> None:
    """Apicurio assigns no GUIDs, so the client's own registry in memory assigns the one for a header."""
    by_topic = samples(registry)
    line, in_memory = by_topic["protobuf-nested"].value, SchemaRegistryClient.new_client({"url": "mock://"})
    with_guid = ProtobufSerializer(type(line), in_memory, {"schema.id.serializer": header_schema_id_serializer})
    produce(config, [(topic, sample.serializer, sample.value) for topic, sample in by_topic.items()] + [("guid", with_guid, line)])


def read(config: dict[str, str], registry: Any) -> None:
    """Quire has written the offsets 1 and 2."""
    consumer = Consumer(config | {"group.id": "serde"})
    for topic, sample in samples(registry).items():
        consumer.assign([TopicPartition(topic, 0, 1)])
        records = consumer.consume(2, SECONDS_MAX)
        values = [
            sample.deserializer(one.value(), SerializationContext(topic, MessageField.VALUE, one.headers())) for one in records
        ]
        assert values == [sample.value] * 2, (topic, values)
    consumer.close()


def write_orders(config: dict[str, str], registry: Any) -> None:
    """The ids are so large that neighbours round to the same double."""
    serializer = AvroSerializer(registry, order_schema(registry, "AVRO", "avsc", "shop.Address"))
    orders = [AVRO_ORDER | {"id": 2**53 + number, "address": {"city": f"city-{number}"}} for number in range(100)]
    produce(config, [("orders", serializer, order) for order in orders])


if __name__ == "__main__":
    job = {"write": write, "read": read, "write-orders": write_orders}[sys.argv[1]]
    job(json.loads(sys.argv[2]), SchemaRegistryClient({"url": sys.argv[3]}))
