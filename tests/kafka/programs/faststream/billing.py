"""The job of invoicing.py in FastStream on confluent-kafka. Arguments: brokers, replicas."""
import asyncio
import sys

from confluent_kafka.admin import AdminClient, NewTopic
from faststream import FastStream
from faststream.confluent import KafkaBroker, KafkaMessage

brokers, replicas = sys.argv[1:]
broker = KafkaBroker(brokers)


async def prepare() -> None:
    await broker.connect()
    assert await broker.ping(60), "FastStream's health check failed"
    admin = AdminClient({"bootstrap.servers": brokers})
    topics = admin.list_topics(timeout=60).topics
    print("topics:", *topics, flush=True)
    if "invoices" not in topics:
        admin.create_topics([NewTopic("invoices", 2, int(replicas))])["invoices"].result()


async def bill(order: str, message: KafkaMessage) -> None:
    await broker.publish(f"invoice for {order}", "invoices", key=message.raw_message.key())


broker.subscriber("orders", group_id="billing", auto_offset_reset="earliest", auto_commit_interval_ms=500)(bill)
asyncio.run(FastStream(broker, on_startup=[prepare]).run())
