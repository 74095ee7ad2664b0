"""Produces, and consumes in two groups, until lines arrive on standard input. Prints what was acknowledged, read and committed."""
import json
import sys
import threading
import time
from typing import Any

from confluent_kafka import Consumer, KafkaException, Producer

PROTOCOLS = ("classic", "consumer")


def produce(config: dict[str, Any], topic: str, stop: threading.Event, acknowledged: list[list[Any]]) -> None:
    def delivered(error: object, message: Any) -> None:
        if not error:
            acknowledged.append([message.partition(), message.offset(), message.value().decode()])

    producer = Producer(config | {"enable.idempotence": True, "message.timeout.ms": 5000})
    number = 0
    while not stop.wait(0.002):
        number += 1
        try:
            producer.produce(topic, str(number), str(number), on_delivery=delivered)
        except KafkaException:
            pass  # The client rejects records while the topic is unknown.
        producer.poll(0)
    producer.flush()


def consume(config: dict[str, Any], topic: str, stop: threading.Event, events: list[list[Any]]) -> None:
    consumer = Consumer(config | {"enable.auto.commit": False, "auto.offset.reset": "earliest"})
    consumer.subscribe([topic])
    while not stop.is_set():
        messages = [message for message in consumer.consume(50, 0.1) if not message.error()]
        events.extend(["read", message.partition(), message.offset()] for message in messages)
        try:
            committed = consumer.commit(asynchronous=False) if messages else []
        except KafkaException:
            continue  # The topic was deleted, or the group rebalances.
        events.extend(["commit", one.partition, one.offset] for one in committed if not one.error and one.offset >= 0)
        time.sleep(0.05)
    consumer.close()


def main(address: str, topic: str) -> None:
    config = {"bootstrap.servers": address, "allow.auto.create.topics": False, "topic.metadata.refresh.interval.ms": 500}
    acknowledged: list[list[Any]] = []
    events: dict[str, list[list[Any]]] = {protocol: [] for protocol in PROTOCOLS}
    stops = [threading.Event(), threading.Event()]
    threads = [threading.Thread(target=produce, args=(config, topic, stops[0], acknowledged))]
    for protocol in PROTOCOLS:
        group = config | {"group.id": protocol, "group.protocol": protocol}
        threads.append(threading.Thread(target=consume, args=(group, topic, stops[1], events[protocol])))
    for thread in threads:
        thread.start()
    # The first line stops the producer, and the second the consumers.
    for stop, stopped in zip(stops, (threads[:1], threads[1:])):
        sys.stdin.readline()
        stop.set()
        for thread in stopped:
            thread.join()
        print(json.dumps({"acknowledged": acknowledged, "groups": events}), flush=True)


if __name__ == "__main__":
    main(sys.argv[1], sys.argv[2])
