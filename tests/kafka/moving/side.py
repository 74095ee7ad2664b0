"""One side of a move, as librdkafka sees it. The same calls go to Apache Kafka and to Quire."""
import contextlib
import ctypes
import functools
import importlib
import sys
import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from pathlib import Path
from typing import Any, NamedTuple

from harness import installs
from harness.processes import SECONDS_MAX, assert_equal, wait_for
from harness.records import Record

Settings = Mapping[str, object]
CLIENT = {"log_level": 0, "reconnect.backoff.max.ms": 500, "retry.backoff.ms": 20, "retry.backoff.max.ms": 300}
CONSUMER = {"enable.auto.commit": False, "auto.offset.reset": "error", "check.crcs": True, "fetch.wait.max.ms": 20}
PRODUCER = {"enable.idempotence": True, "message.max.bytes": 32 << 20, "linger.ms": 100}
# A request to a killed broker ends after this time, and is repeated.
ATTEMPT_SECONDS = 10


@functools.cache
def library() -> Any:
    """confluent-kafka runs in this process, because the checks need many calls that the card's drivers lack."""
    sys.path.append(str(installs.python()))
    importlib.import_module("confluent_kafka.admin")
    return importlib.import_module("confluent_kafka")


class Stored(NamedTuple):
    topic: str
    partition: int
    offset: int
    timestamp: tuple[int, int]  # its type, and its value
    key: bytes | None
    headers: tuple[tuple[str, bytes], ...]
    value: bytes | None

    @staticmethod
    def of(message: Any) -> Stored:
        place = message.topic(), message.partition(), message.offset()
        assert not message.error(), f"{place}: {message.error()}"
        return Stored(*place, message.timestamp(), message.key(), tuple(message.headers() or ()), message.value())


@contextlib.contextmanager
def asserting() -> Iterator[None]:
    """Turns the library's errors into those after which `wait_for` tries again."""
    try:
        yield
    except library().KafkaException as error:
        raise AssertionError(str(error)) from error


def results(futures: Mapping[Any, Any]) -> list[Any]:
    with asserting():
        return [future.result(SECONDS_MAX) for future in futures.values()]


class Producer:
    def __init__(self, settings: Settings) -> None:
        self.client = library().Producer({**PRODUCER, **settings})
        if "transactional.id" in settings:
            self.client.init_transactions(SECONDS_MAX)

    def send(self, topic: str, records: Iterable[Record]) -> list[Record]:
        """Sends about one batch to each partition. Returns the acknowledged records with their offsets."""
        answers: list[tuple[Record, Any]] = []
        for record in records:
            self.client.produce(
                topic,
                record.value,
                record.key,
                partition=-1 if record.partition is None else record.partition,
                timestamp=record.timestamp or 0,
                headers=list(record.headers) or None,
                on_delivery=lambda _, message, record=record: answers.append((record, message)),
            )
        assert self.client.flush(2 * SECONDS_MAX) == 0, f"records for {topic} were not acknowledged"
        errors = {str(message.error()) for _, message in answers if message.error()}
        assert not errors, f"{topic}: {errors}"
        return [record._replace(partition=message.partition(), offset=message.offset()) for record, message in answers]

    def begin(self, topic: str, records: Iterable[Record]) -> list[Record]:
        self.client.begin_transaction()
        return self.send(topic, records)

    def end(self, *, commit: bool) -> None:
        (self.client.commit_transaction if commit else self.client.abort_transaction)(2 * SECONDS_MAX)


class Side:
    def __init__(self, address: str, replicas: int, folder: Path, login: Settings = {}) -> None:
        self.address, self.replicas, self.folder = address, replicas, folder
        self.config = {**CLIENT, **login, "bootstrap.servers": address}
        self.admin = library().admin.AdminClient(self.config)
        # librdkafka can wait forever when it destroys an admin client whose brokers are gone, so this one is never freed.
        ctypes.pythonapi.Py_IncRef(ctypes.py_object(self.admin))

    def create(self, topic: str, partitions: int = 1, settings: Settings = {}, on: list[int] | None = None) -> None:
        placement = {"replica_assignment": [on] * partitions} if on else {"replication_factor": self.replicas}
        config = {name: str(value) for name, value in settings.items()}
        request = [library().admin.NewTopic(topic, partitions, config=config, **placement)]
        wait_for(f"the creation of {topic}", lambda: results(self.admin.create_topics(request)))
        self.ends(topic)

    def delete(self, topic: str) -> None:
        results(self.admin.delete_topics([topic]))
        wait_for(f"{topic} to be deleted", lambda: topic not in self.topics())

    def grow(self, topic: str, partitions: int) -> None:
        results(self.admin.create_partitions([library().admin.NewPartitions(topic, partitions)]))
        wait_for(f"the new partitions of {topic}", lambda: len(self.ends(topic)) == partitions)

    def configure(self, topic: str, settings: Settings) -> None:
        """Replaces all of the topic's settings, because Kafka 2.1 cannot change single ones."""
        config = {name: str(value) for name, value in settings.items()}
        results(self.admin.alter_configs([library().admin.ConfigResource("topic", topic, config)]))
        wait_for(f"the settings of {topic}", lambda: config.items() <= self.settings(topic).items())

    def settings(self, topic: str) -> dict[str, str]:
        (entries,) = results(self.admin.describe_configs([library().admin.ConfigResource("topic", topic)]))
        return {name: entry.value for name, entry in entries.items()}

    def trim(self, topic: str, offset: int, partition: int = 0) -> None:
        results(self.admin.delete_records([library().TopicPartition(topic, partition, offset)]))

    def brokers(self) -> dict[int, str]:
        with asserting():
            brokers = self.admin.list_topics(timeout=ATTEMPT_SECONDS).brokers
        return {number: f"{broker.host}:{broker.port}" for number, broker in brokers.items()}

    def topics(self) -> dict[str, Any]:
        """The metadata of each topic's partitions, by their index."""
        with asserting():
            return {name: topic.partitions for name, topic in self.admin.list_topics(timeout=ATTEMPT_SECONDS).topics.items()}

    def places(self, topic: str) -> list[Any]:
        partitions = wait_for(f"the topic {topic}", lambda: self.topics().get(topic))
        return [library().TopicPartition(topic, index) for index in sorted(partitions)]

    def offsets(self, topic: str, spec: Any, isolation: str = "READ_UNCOMMITTED") -> list[int]:
        def ask() -> list[int]:
            options = {"request_timeout": ATTEMPT_SECONDS, "isolation_level": library().IsolationLevel[isolation]}
            return [one.offset for one in results(self.admin.list_offsets(dict.fromkeys(self.places(topic), spec), **options))]

        return wait_for(f"the offsets of {topic}", ask)

    def starts(self, topic: str) -> list[int]:
        return self.offsets(topic, library().admin.OffsetSpec.earliest())

    def ends(self, topic: str) -> list[int]:
        return self.offsets(topic, library().admin.OffsetSpec.latest())

    def wait_until_stable(self, topic: str) -> None:
        """Kafka writes a transaction's markers after it has acknowledged the commit."""
        latest = library().admin.OffsetSpec.latest()
        wait_for(f"the markers of {topic}", lambda: self.offsets(topic, latest, "READ_COMMITTED") == self.ends(topic))

    def producer(self, settings: Settings = {}) -> Producer:
        return Producer({**self.config, **settings})

    def produce(self, topic: str, records: Iterable[Record], settings: Settings = {}) -> list[Record]:
        """Without idempotence, because librdkafka waits half a second before it asks for a producer id."""
        return self.producer({"enable.idempotence": False, "max.in.flight": 1, **settings}).send(topic, records)

    def consumer(self, group: str = "unused", settings: Settings = {}) -> contextlib.closing[Any]:
        return contextlib.closing(library().Consumer({**self.config, **CONSUMER, "group.id": group, **settings}))

    def read(self, *topics: str, isolation: str = "read_committed") -> list[Stored]:
        places = [place for topic in topics for place in self.places(topic)]
        with self.consumer(settings={"isolation.level": isolation, "enable.partition.eof": True}) as consumer:
            consumer.assign([library().TopicPartition(one.topic, one.partition, library().OFFSET_BEGINNING) for one in places])
            return read_to_ends(consumer, places)

    def resume(self, group: str, *topics: str) -> list[Stored]:
        """Joins the group and reads on, without a commit. An offset that is missing or out of range fails."""
        with self.consumer(group, {"enable.partition.eof": True}) as consumer:
            consumer.subscribe(list(topics))
            return read_to_ends(consumer, [place for topic in topics for place in self.places(topic)])

    def commit(self, group: str, topic: str, offsets: Iterable[int], leader_epoch: int = -1) -> None:
        places = [library().TopicPartition(topic, index, offset, "", leader_epoch) for index, offset in enumerate(offsets)]

        def is_committed() -> bool:
            with asserting(), self.consumer(group) as consumer:
                return not any(place.error for place in consumer.commit(offsets=places, asynchronous=False))

        wait_for(f"the commit of {group}", is_committed)

    def committed(self, group: str, topic: str) -> list[int]:
        """A new consumer asks, because the admin client remembers a coordinator that has been killed."""

        def ask() -> list[int]:
            with asserting(), self.consumer(group) as consumer:
                return [place.offset for place in consumer.committed(self.places(topic), ATTEMPT_SECONDS)]

        return wait_for(f"the offsets of {group}", ask)

    def add_acls(self, user: str, *entries: str) -> None:
        """An entry reads `allow read topic literal orders`."""
        bindings = []
        for permission, operation, resource, pattern, name in map(str.split, entries):
            bindings.append(library().admin.AclBinding(resource, name, pattern, f"User:{user}", "*", operation, permission))
        results(self.admin.create_acls(bindings))
        wait_for(f"the permissions of {user}", lambda: set(bindings) <= self.acls(user))

    def acls(self, user: str) -> set[Any]:
        wanted = library().admin.AclBindingFilter("any", None, "any", f"User:{user}", None, "any", "any")
        return set(*results({user: self.admin.describe_acls(wanted)}))


def read_to_ends(consumer: Any, places: list[Any]) -> list[Stored]:
    """Keeps the order in which each partition's records arrive."""
    unread, records = {(place.topic, place.partition) for place in places}, []
    deadline = time.monotonic() + SECONDS_MAX
    while unread:
        assert time.monotonic() < deadline, f"the consumer did not reach the ends of {sorted(unread)}"
        for message in consumer.consume(1000, 0.02):
            if message.error() and message.error().name() == "_PARTITION_EOF":
                unread.discard((message.topic(), message.partition()))
            else:
                records.append(Stored.of(message))
    return sorted(records, key=lambda record: (record.topic, record.partition))


def wait_until_equal(what: str, read: Callable[[], object], expected: object) -> None:
    def is_equal() -> bool:
        assert_equal(read(), expected)
        return True

    wait_for(what, is_equal)
