"""Produces or consumes at full speed, and prints the seconds from the first record to the last, and the throttle reports."""
import json
import sys
import time
from typing import Any

from confluent_kafka import Consumer, Producer, TopicPartition


def main(job: str, address: str, topic: str, count: int, size: int) -> None:
    times: list[float] = []
    throttles: list[float] = []
    errors: list[str] = []
    config: dict[str, Any] = {
        "bootstrap.servers": address,
        "client.id": "limited",
        "throttle_cb": lambda event: throttles.append(event.throttle_time),
    }

    def finished(error: object, _message: object = None) -> None:
        times.append(time.monotonic())
        errors.extend([str(error)] if error else [])

    if job == "produce":
        producer = Producer(config | {"batch.size": 16384, "enable.idempotence": True})
        for _ in range(count):
            producer.produce(topic, bytes(size), on_delivery=finished)
        producer.flush()
    else:
        consumer = Consumer(config | {"group.id": "limited", "enable.auto.commit": False})
        consumer.assign([TopicPartition(topic, 0, 0)])
        while len(times) < count:
            if (message := consumer.poll(1)) is not None:
                finished(message.error())
        consumer.close()
    print(json.dumps({"seconds": times[-1] - times[0], "records": len(times), "throttles": throttles, "errors": errors}))


if __name__ == "__main__":
    main(sys.argv[1], sys.argv[2], sys.argv[3], int(sys.argv[4]), int(sys.argv[5]))
