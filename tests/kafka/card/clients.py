"""The columns of the card: how each client's driver starts, and which checks the client cannot take."""
import sys
from collections.abc import Callable
from typing import NamedTuple

from harness import installs

Install = Callable[[], list[object]]


class Client(NamedTuple):
    name: str
    about: str
    command: Install  # installs the client, and returns the command of its driver
    lacks: dict[str, str] = {}  # names of checks, separated by spaces -> the reason on the client's side
    in_flight: int = 1  # unanswered batches that its idempotent producer sends to one partition
    config_for: str = "python"  # the form of `quire kafka client-config` that its driver takes
    has_consumer_protocol: bool = False  # whether its driver takes the rows whose names start with consumer_
    commit_modes: str = "manual transactional"  # the values of `commits` that its driver has, beside automatic

    def reason_to_omit(self, check: Callable[..., object]) -> str | None:
        if check.__name__.startswith("consumer_") and not self.has_consumer_protocol:
            return "uses only the classic protocol"
        mode = check.__name__.removeprefix("live_")
        if mode in ("manual", "transactional") and mode not in self.commit_modes:
            return "has no such job in its driver"
        return next((why for names, why in self.lacks.items() if mode in names.split()), None)


def python(script: str) -> Install:
    return lambda: installs.python_command(installs.python(), installs.SOURCES / "python" / script)


def older_python(script: str) -> Install:
    return lambda: installs.older_python_command(installs.SOURCES / "python" / script)


def go(program: str) -> Install:
    return lambda: [installs.go() / program]


def java() -> list[object]:
    return installs.java("Driver", more=[installs.classes()])


def older_java() -> list[object]:
    _, *arguments = installs.java("Driver", jars=installs.older_jars, more=[installs.older_classes()])
    return [installs.older_jvm() / "env/bin/java", *arguments]


def kcat() -> list[object]:
    installs.need("kcat")
    return [sys.executable, "-B", installs.SOURCES / "python/drive_kcat.py"]


NOT_COOPERATIVE = {"cooperative": "has no cooperative assignor"}
AIOKAFKA_LACKS = NOT_COOPERATIVE | {"delete_group": "has no call that deletes a group"}
KAFKA_PYTHON_LACKS = {"transactions_killed": "drops a commit, and waits forever, if it cannot connect to the coordinator"}
OLDER_AIOKAFKA_LACKS = AIOKAFKA_LACKS | {"transactions_killed": "keeps sending a commit to a coordinator that is down"}
OLDER_FRANZ_LACKS = {"transactions_killed": "fails a commit if its coordinator is down"}
SARAMA_LACKS = {"pattern pattern_later": "cannot subscribe by pattern"}
OLDER_SARAMA_LACKS = SARAMA_LACKS | NOT_COOPERATIVE | {"partitioner": "has no murmur2 partitioner"}

CLIENTS = [
    Client(
        "kcat",
        "the system's kcat and librdkafka (Debian 12: 1.7.1 and 2.0.2)",
        kcat,
        {
            "timestamps": "cannot set a timestamp",
            "rewind beyond_end": "cannot commit a chosen offset",
            "topics settings groups delete_group": "has no admin commands",
            "transactions transaction_offsets transaction_fencing transactions_killed": "has no commands for transactions",
        },
        config_for="librdkafka",
        commit_modes="",
    ),
    Client(
        "confluent-kafka",
        "2.16.2 for Python, on librdkafka 2.16",
        python("drive_confluent.py"),
        in_flight=5,
        has_consumer_protocol=True,
    ),
    Client(
        "confluent-kafka-2.4",
        "2.4.0 for Python, on librdkafka 2.4, of 2024",
        older_python("drive_confluent.py"),
        in_flight=5,
    ),
    Client("kafka-python", "3.0.13", python("drive_kafka_python.py"), KAFKA_PYTHON_LACKS),
    Client(
        "kafka-python-2.2",
        "2.2.15, of 2025",
        older_python("drive_kafka_python.py"),
        NOT_COOPERATIVE
        | KAFKA_PYTHON_LACKS
        | {"static": "has no static members", "acks": "holds back requests with acks=0, also from Apache Kafka"},
    ),
    Client("aiokafka", "0.15.0", python("drive_aiokafka.py"), AIOKAFKA_LACKS, commit_modes=""),
    Client(
        "aiokafka-0.11",
        "0.11.0, of 2024",
        older_python("drive_aiokafka.py"),
        OLDER_AIOKAFKA_LACKS,
        commit_modes="",
    ),
    Client("java", "Apache's kafka-clients 4.4.0", java, in_flight=5, config_for="java", has_consumer_protocol=True),
    Client("java-3.7", "Apache's kafka-clients 3.7.1, of 2024", older_java, in_flight=5, config_for="java"),
    Client("franz-go", "1.22.6", go("bin/franz"), has_consumer_protocol=True),
    Client("franz-go-1.17", "1.17.1, of 2024", go("older/franz"), OLDER_FRANZ_LACKS),
    Client("sarama", "IBM's 1.63.0", go("bin/sarama"), SARAMA_LACKS, commit_modes="manual"),
    Client("sarama-1.43", "IBM's 1.43.3, of 2024", go("older/sarama"), OLDER_SARAMA_LACKS, commit_modes="manual"),
    Client("sarama-1.38", "Shopify's 1.38.1, of 2023", go("bin/shopify"), OLDER_SARAMA_LACKS, commit_modes="manual"),
    Client(
        "kafkajs",
        "2.2.4, of 2023, its last release",
        lambda: ["node", installs.node() / "driver.js"],
        {
            "codecs": "includes only gzip",
            "follow": "reads only in groups",
            "cooperative": "has no cooperative assignor",
            "static": "has no static members",
            "pattern_later": "matches a pattern only when it subscribes",
        },
        config_for="kafkajs",
    ),
    Client(
        "rdkafka",
        "the crate, 0.33.2, on the system's librdkafka",
        lambda: [installs.rust() / "rdkafka-driver"],
        in_flight=5,
        commit_modes="",
    ),
]


def unconfigured_commands() -> dict[str, list[object]]:
    """Installs the drivers that can keep their libraries' defaults, and returns the command of each."""
    return {client.name: client.command() for client in CLIENTS if client.name in ("confluent-kafka", "java", "sarama", "aiokafka")}
