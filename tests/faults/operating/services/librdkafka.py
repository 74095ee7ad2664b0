"""A service with librdkafka and its defaults. operating/service.py describes the lines that it reads and prints."""
import os
import sys
import threading
from typing import Any

from confluent_kafka import Consumer, KafkaException, Producer

BROKERS = {"bootstrap.servers": sys.argv[1]}


def report(*words: object) -> None:
    """A single write keeps the threads' lines apart."""
    os.write(sys.stdout.fileno(), (" ".join(map(str, words)) + "\n").encode())


class Sender:
    def __init__(self) -> None:
        self.producer = Producer(BROKERS)
        threading.Thread(target=self.poll).start()

    def poll(self) -> None:
        while True:
            self.producer.poll(1)

    def send(self, topic: str, key: str, value: str) -> None:
        def delivered(error: object, message: Any) -> None:
            if error:
                report("failed", value, error)
            else:
                report("acknowledged", value, message.partition(), message.offset())

        try:
            self.producer.produce(topic, value, key, on_delivery=delivered)
        except KafkaException as error:
            report("failed", value, error)


class Member:
    def __init__(self, name: str) -> None:
        self.name = name
        self.handled = threading.Semaphore(0)
        self.is_running = True

    def consume(self, group: str, topic: str, protocol: str) -> None:
        failure = ""
        try:
            with Consumer(BROKERS | {"group.id": group, "group.protocol": protocol}) as consumer:
                consumer.subscribe([topic])
                while self.is_running:
                    if (message := consumer.poll(0.5)) is not None:
                        self.handle(message)
        except KafkaException as error:
            failure = str(error)
        report("ended", self.name, failure)

    def handle(self, message: Any) -> None:
        if not message.error():
            report("received", self.name, message.value().decode(), message.partition(), message.offset())
            self.handled.acquire()
        elif message.error().fatal():
            raise KafkaException(message.error())
        else:
            report("warning", self.name, message.error())


def main() -> None:
    senders: dict[str, Sender] = {}
    members: dict[str, Member] = {}
    for line in sys.stdin:
        match line.split():
            case ["send", topic, key, value]:
                if topic not in senders:
                    senders[topic] = Sender()
                senders[topic].send(topic, key, value)
            case ["start", name, *subscription]:
                members[name] = Member(name)
                threading.Thread(target=members[name].consume, args=subscription).start()
            case ["handled", name]:
                members[name].handled.release()
            case ["stop", name]:
                members[name].is_running = False
    os._exit(0)


if __name__ == "__main__":
    main()
