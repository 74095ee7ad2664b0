"""confluent-kafka with default settings: a recreated topic must not stall it, and `quire group explain` shows where it hangs."""
from contextlib import closing
from typing import Any

from harness import installs
from harness.processes import SECONDS_MAX, assert_equal, kill, wait_for
from harness.quire import Cluster, Quire
from harness.records import numbered
from moving.side import library

RECORDS = 10


def install() -> list[object]:
    installs.python()
    return []


def check(quire: Quire, _command: list[object]) -> None:
    recreate_topic(quire, "orders")
    explain_stall(quire, "invoices")


def recreate_topic(quire: Quire, topic: str) -> None:
    """The new topic must continue the leader epochs, because librdkafka ignores an epoch below one that it has seen."""
    quire.create(topic)
    restart_leader(quire, topic)
    wait_for("a higher leader epoch", lambda: quire.topic(topic)["partitions"][0]["leader_epoch"] > 1)

    producer = library().Producer({"bootstrap.servers": quire.address})
    with closing(join(quire, topic)) as consumer:
        exchange(producer, consumer, topic, "old")
        quire("topic", "delete", topic, "--yes")
        exchange(producer, consumer, topic, "new")


def explain_stall(quire: Quire, topic: str) -> None:
    """The member hangs on a record, which librdkafka commits in the background."""
    quire.create(topic)
    quire.produce(topic, numbered(0, RECORDS))
    with closing(join(quire, topic)) as consumer:
        assert_equal([message.offset() for message in consumer.consume(4, SECONDS_MAX)], [0, 1, 2, 3])
        wait_for("the automatic commit", lambda: quire.committed(topic) == [4])
        wait_for("the stall", lambda: "first uncommitted record has offset 4," in quire("group", "explain", topic))
        report = quire("group", "explain", topic)
        assert "last committed record has offset 3," in report, report


def restart_leader(quire: Quire, topic: str) -> None:
    if isinstance(quire, Cluster):
        quire.kill(quire.topic(topic)["partitions"][0]["leader"])
        quire.heal()
    else:
        kill(quire.processes[1])
        quire.start()


def join(quire: Quire, topic: str) -> Any:
    """The group has the topic's name. It gets offsets first, because librdkafka starts at the end by default."""
    quire("group", "reset", topic, "--topic", topic, "--to", "beginning")
    consumer = library().Consumer({"bootstrap.servers": quire.address, "group.id": topic})
    consumer.subscribe([topic])
    return consumer


def exchange(producer: Any, consumer: Any, topic: str, label: str) -> None:
    """Sends records, and waits until the consumer has received all of them."""
    sent = {f"{label}-{number}".encode() for number in range(RECORDS)}
    errors: list[object] = []
    for value in sent:
        producer.produce(topic, value, on_delivery=lambda error, _message: errors.append(error))
    assert producer.flush(SECONDS_MAX) == 0, f"the {label} topic's records were not acknowledged"
    assert_equal(errors, [None] * RECORDS)

    received: set[bytes] = set()

    def has_all() -> bool:
        received.update(message.value() for message in consumer.consume(RECORDS, 0.1) if not message.error())
        return sent <= received

    wait_for(f"the group to receive the {label} topic's records", has_all)
