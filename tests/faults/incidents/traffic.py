"""A producer and a group's consumer with librdkafka's default settings."""
import threading
import time

from history.model import PARTITIONS
from moving.side import library

TOPIC = "input"
PLACES = range(PARTITIONS[TOPIC])
SEND_INTERVAL_SECONDS = 0.25


class Traffic:
    """Each record holds the time at which it was sent."""

    def __init__(self, brokers: str) -> None:
        self.newest = dict.fromkeys(PLACES, 0.0)
        self.stopping = threading.Event()
        self.settings = {"bootstrap.servers": brokers, "log_level": 0}
        self.threads = [threading.Thread(target=work, daemon=True) for work in (self.produce, self.consume)]
        for thread in self.threads:
            thread.start()

    def has_flowed_since(self, moment: float) -> bool:
        """Whether every partition has carried a record that was sent after `moment` to the consumer."""
        return min(self.newest.values()) > moment

    def produce(self) -> None:
        producer = library().Producer(self.settings)
        while not self.stopping.wait(SEND_INTERVAL_SECONDS):
            for partition in PLACES:
                producer.produce(TOPIC, str(time.monotonic()), partition=partition)
            producer.poll(0)
        producer.purge()

    def consume(self) -> None:
        with library().Consumer(self.settings | {"group.id": "traffic"}) as consumer:
            consumer.subscribe([TOPIC])
            while not self.stopping.is_set():
                if (message := consumer.poll(0.2)) is not None and not message.error():
                    self.newest[message.partition()] = float(message.value())

    def stop(self) -> None:
        self.stopping.set()
        for thread in self.threads:
            # A consumer cannot leave its group while the brokers are away.
            thread.join(10)
