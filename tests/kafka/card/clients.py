"""The columns of the card: how each client's driver starts, and which checks the client cannot take."""
import sys
from typing import Callable, NamedTuple

from harness import installs


class Client(NamedTuple):
    name: str
    about: str
    command: Callable  # installs the client, and returns the command of its driver
    lacks: dict = {}  # names of checks, separated by spaces -> the reason on the client's side
    in_flight: int = 1  # unanswered batches that its idempotent producer sends to one partition
    config_for: str = "python"  # the form of `quire kafka client-config` that its driver takes

    def reason_to_omit(self, check):
        return next((why for names, why in self.lacks.items() if check.__name__ in names.split()), None)


def python(script):
    return lambda: ["env", f"PYTHONPATH={installs.python()}", sys.executable, "-B", installs.SOURCES / "python" / script]


def go(program):
    return lambda: [installs.go() / "bin" / program]


def java():
    return installs.java("Driver", more=[installs.classes()])


def kcat():
    installs.need("kcat")
    return [sys.executable, "-B", installs.SOURCES / "python/drive_kcat.py"]


CLIENTS = [
    Client(
        "kcat",
        "the system's kcat and librdkafka (Debian 12: 1.7.1 and 2.0.2)",
        kcat,
        {
            "timestamps": "cannot set a timestamp",
            "rewind": "cannot commit a chosen offset",
            "topics settings groups delete_group": "has no admin commands",
        },
        config_for="librdkafka",
    ),
    Client("confluent-kafka", "2.16.1 for Python, on librdkafka 2.16", python("drive_confluent.py"), in_flight=5),
    Client("kafka-python", "3.0.12", python("drive_kafka_python.py")),
    Client(
        "aiokafka",
        "0.14.0",
        python("drive_aiokafka.py"),
        {"cooperative": "has no cooperative assignor", "delete_group": "has no call that deletes a group"},
    ),
    Client("java", "Apache's kafka-clients 4.4.0", java, in_flight=5, config_for="java"),
    Client("franz-go", "1.22.3", go("franz")),
    Client("sarama", "IBM's 1.62.0", go("sarama")),
    Client(
        "sarama-1.38",
        "Shopify's 1.38.1",
        go("shopify"),
        {"cooperative": "has no cooperative assignor", "partitioner": "has no murmur2 partitioner"},
    ),
    Client(
        "kafkajs",
        "2.2.4",
        lambda: ["node", installs.node() / "driver.js"],
        {
            "codecs": "includes only gzip",
            "follow": "reads only in groups",
            "cooperative": "has no cooperative assignor",
            "static": "has no static members",
        },
        config_for="kafkajs",
    ),
    Client("rdkafka", "the crate, 0.33.2, on the system's librdkafka", lambda: [installs.rust() / "rdkafka-driver"], in_flight=5),
]
