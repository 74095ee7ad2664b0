"""An exactly-once job with librdkafka, and the producer of its input. It stops when its standard input closes."""
import select
import sys
import uuid
from collections.abc import Iterator

from confluent_kafka import Consumer, KafkaException, Producer

ADDRESS, GROUP, INPUT, *OUTPUTS = sys.argv[1:]
BROKERS = {"bootstrap.servers": ADDRESS}
CONSUMER = {"group.id": GROUP, "enable.auto.commit": False, "auto.offset.reset": "earliest"}
CALL_SECONDS_MAX = 60
PAUSE_SECONDS = 1


def continues_after(seconds: float) -> bool:
    return not select.select([sys.stdin], [], [], seconds)[0]


def copy(feeder: Producer, consumer: Consumer) -> Iterator[None]:
    """Yields after each commit."""
    producer = Producer(BROKERS | {"transactional.id": GROUP})
    producer.init_transactions(CALL_SECONDS_MAX)
    consumer.subscribe([INPUT])

    while continues_after(0):
        feeder.produce(INPUT, uuid.uuid4().hex)
        feeder.poll(0)
        message = consumer.poll(PAUSE_SECONDS)
        if message is None or message.error():
            continue

        producer.begin_transaction()
        for topic in OUTPUTS:
            # The first transaction after a failback must meet the partition in which an earlier one was open.
            producer.produce(topic, message.value(), partition=0)
            # A failover usually meets an open transaction.
            continues_after(PAUSE_SECONDS)
        positions = consumer.position(consumer.assignment())
        producer.send_offsets_to_transaction(positions, consumer.consumer_group_metadata(), CALL_SECONDS_MAX)
        producer.commit_transaction(CALL_SECONDS_MAX)
        yield


def main() -> None:
    feeder = Producer(BROKERS | {"enable.idempotence": True})
    has_committed = False
    while continues_after(PAUSE_SECONDS):
        # After an error, new clients end the open transaction, and continue at the committed offsets.
        try:
            with Consumer(BROKERS | CONSUMER) as consumer:
                for _ in copy(feeder, consumer):
                    has_committed = True
        except KafkaException as error:
            print("a transaction fails:" if has_committed else "the first transaction fails:", error, flush=True)
    feeder.flush(CALL_SECONDS_MAX)


if __name__ == "__main__":
    main()
