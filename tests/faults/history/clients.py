"""The clients. Each is a process, which SIGTERM ends after its current operation.

Their timeouts are shorter than a fault, so that faults cause retries. Arguments: KIND NAME QUIRE SEED BROKERS FOLDER.
"""
import itertools
import json
import os
import signal
import subprocess
import sys
import time
from pathlib import Path
from random import Random
from typing import Any

from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaException, Producer, TopicPartition, murmur2

from operations import place

from .events import Recorder
from .model import PARTITIONS, PROCESSES, READ_TOPICS

KIND, NAME, QUIRE, SEED, BROKERS, FOLDER = sys.argv[1:]
CLIENT: dict[str, object] = {
    "bootstrap.servers": BROKERS,
    "client.id": NAME,
    "log_level": 3,
    "reconnect.backoff.max.ms": 1000,
    "socket.connection.setup.timeout.ms": 3000,
    "socket.timeout.ms": 4000,
    "topic.metadata.refresh.interval.ms": 3000,
}
PRODUCER = CLIENT | {"request.timeout.ms": 3000}
CONSUMER = CLIENT | {"enable.auto.commit": False, "auto.offset.reset": "earliest", "fetch.wait.max.ms": 200}
# confluent-kafka raises SystemError for a fatal error during a callback.
PRODUCER_ERRORS = (KafkaException, SystemError)
# Exit codes of `quire`.
CONFLICT = 6
NO_RECORD = 7

random = Random(f"{SEED} {NAME}")
record = Recorder(Path(FOLDER), NAME)
ids = (f"{PROCESSES[NAME]}:{number}" for number in itertools.count())
# A member's name starts with its group's.
GROUP = NAME.split(".")[0].rstrip("0123456789")
is_running = True


def idempotent() -> None:
    while is_running:
        # After a record times out, librdkafka repeats the others under a new epoch, which can duplicate them.
        producer = Producer(PRODUCER | {"enable.idempotence": True, "message.timeout.ms": 0})
        try:
            while is_running:
                topic = random.choice(["input", "input", "outcomes", "expiring"])
                send(producer, topic, random.randrange(PARTITIONS[topic]))
                producer.poll(0)
                time.sleep(random.expovariate(40))
            producer.flush(30)
        except PRODUCER_ERRORS as error:
            record.note("error", str(error))


def transactional() -> None:
    """Names that differ only after a dash share their transactional id, and fence each other."""
    while (producer := transactional_producer(NAME.split("-")[0])) is not None:
        is_usable = True
        while is_running and is_usable:
            is_usable = write_transaction(producer)
            if not is_usable:
                producer.purge()
            time.sleep(random.expovariate(0.3 if "-" in NAME else 20))


def transform() -> None:
    """Copies the input to the group's own topic, exactly once. The name is GROUP.NUMBER."""
    consumer = member(protocol=GROUP)
    producer = transactional_producer(NAME)
    while is_running:
        if (first := take(consumer)) is None:
            continue

        outcome = copy_batch(consumer, producer, first, f"output-{GROUP}")
        if outcome is None:
            producer.purge()
            producer = transactional_producer(NAME)
        if outcome != "committed":
            rewind(consumer)
        time.sleep(0.1)
    consumer.close()


def grouped() -> None:
    """A member that commits by hand, and now and then leaves and joins again."""
    while is_running:
        consumer = member(protocol="consumer")
        leave_at = time.monotonic() + random.uniform(20, 90)
        while is_running and time.monotonic() < leave_at:
            ends = {}
            commit_at = time.monotonic() + 0.3
            while time.monotonic() < commit_at:
                if (message := take(consumer)) is not None:
                    record_delivery(message)
                    ends[message.partition()] = message.offset() + 1
            commit_offsets(consumer, ends)
        consumer.close()


def reader() -> None:
    consumer = Consumer(CONSUMER | {"group.id": "unused", "check.crcs": True})
    consumer.assign([TopicPartition(topic, index, OFFSET_BEGINNING) for topic in READ_TOPICS for index in range(PARTITIONS[topic])])
    while is_running:
        if (message := take(consumer)) is not None:
            record("ok", "poll", "live", place(message.topic(), message.partition()), f"{message.offset()}={id_of(message)}")


def native_reader() -> None:
    """The name is TRANSPORT.TOPIC."""
    transport, topic = NAME.split(".")
    child = subprocess.Popen([QUIRE, "consume", topic, "--follow", "--json", "--transport", transport], stdout=subprocess.PIPE)
    signal.signal(signal.SIGTERM, lambda *_: child.terminate())
    assert child.stdout
    for row in map(json.loads, child.stdout):
        record("ok", "poll", "live", place(topic, row["partition"]), f"{row['offset']}={row['headers'][0]['value']}")


def conditional() -> None:
    """Reads a key with `quire get`, and appends to it on that condition. The name starts with the transport."""

    def quire(*words: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run([QUIRE, *words, "--json", "--transport", NAME.split(".")[0]], capture_output=True, text=True)

    while is_running:
        time.sleep(random.expovariate(8))
        number = random.randrange(3)
        key = f"k{number}"
        where = place("indexed", murmur2(key.encode(), PARTITIONS["indexed"]))
        record("invoke", "get", where, number)
        got = quire("get", "indexed", key)
        if got.returncode not in (0, NO_RECORD):
            record.note("error", "get", got.returncode, got.stderr[-160:])
            continue
        latest = json.loads(got.stdout) if got.returncode == 0 else {}
        record("ok", "got", where, f"{latest['offset']}={latest['value']}" if latest else "none")

        id, expected = next(ids), str(latest.get("offset", "none"))
        record("invoke", "send", where, id, "key", number, "expects", expected)
        done = quire("produce", "indexed", id, "--key", key, "--if-key-offset", expected)
        if done.returncode == 0:
            record("ok", "send", where, id, "at", json.loads(done.stdout)["last_offset"])
        elif done.returncode == CONFLICT:
            current = json.loads(done.stdout)["current_offset"]
            record("fail", "conflict", id, "none" if current is None else current)
        else:
            record.note("error", "cas", done.returncode, done.stderr[-200:])


def send(producer: Producer, topic: str, partition: int, *details: str, key: int | None = None) -> None:
    """The details are words of the history, such as the record's transaction."""
    id, where = next(ids), place(topic, partition)
    is_tombstone = topic == "compacted" and random.random() < 0.3

    def delivered(error: Any, message: Any) -> None:
        if error:
            record("info", "send", where, id)
            record.note("error", error.name())
        elif (offset := message.offset()) is None or offset < 0:
            record("ok", "send", where, id)
        else:
            record("ok", "send", where, id, "at", offset)

    record("invoke", "send", where, id, "in-order", *details, "" if key is None else f"key {key}", "tombstone" * is_tombstone)
    value = None if is_tombstone else id.ljust(random.choice([40, 200, 1800]), ".")
    producer.produce(topic, value, None if key is None else f"k{key}", partition, on_delivery=delivered, headers={"id": id})


def transactional_producer(id: str) -> Any:
    """Returns None after SIGTERM."""
    while is_running:
        producer = Producer(PRODUCER | {"transactional.id": id, "transaction.timeout.ms": 10_000, "linger.ms": 1})
        try:
            producer.init_transactions(15)
            return producer
        except KafkaException as error:
            record.note("error", f"init {error.args[0].name()}")
    return None


def write_transaction(producer: Producer) -> bool:
    """Commits, aborts or abandons a transaction. Returns whether the producer may continue."""
    txn = next(ids)
    (ending,) = random.choices(["commit", "abort", "abandon"], [75, 24, 1])
    try:
        producer.begin_transaction()
        for topic in ["outcomes", *random.choices(["outcomes", "compacted", "compacted", "expiring"], k=random.randint(1, 6))]:
            key = random.randrange(400)
            send(producer, topic, key % PARTITIONS[topic], "in", txn, key=key)
        # An abort would discard the records before they reach a log.
        if ending != "commit" or random.random() < 0.3:
            producer.flush(12)
    except PRODUCER_ERRORS as error:
        record.note("error", f"send {error!s:.60}")
        ending = "abort"
    return ending != "abandon" and end_transaction(producer, txn, commit=ending == "commit") is not None


def copy_batch(consumer: Consumer, producer: Producer, first: Any, topic: str) -> str | None:
    metadata = consumer.consumer_group_metadata()
    assignment = consumer.assignment()
    messages = [first, *(message for message in consumer.consume(200, 0.05) if not message.error())]
    ends = {message.partition(): message.offset() + 1 for message in messages}

    txn = next(ids)
    commit = random.random() > 0.1
    try:
        producer.begin_transaction()
        for message in messages:
            send(producer, topic, random.randrange(PARTITIONS[topic]), "in", txn, "copies", record_delivery(message))
        producer.send_offsets_to_transaction([TopicPartition("input", *end) for end in ends.items()], metadata, 10)
    except PRODUCER_ERRORS as error:
        record.note("error", f"offsets {error!s:.60}")
        commit = False
    return end_transaction(producer, txn, commit=commit and assignment == consumer.assignment())


def end_transaction(producer: Producer, txn: str, *, commit: bool) -> str | None:
    """Follows librdkafka's manual. Returns the outcome, or None if the producer must be replaced."""
    if commit:
        record("invoke", "commit", txn)
    for _ in range(6):
        try:
            (producer.commit_transaction if commit else producer.abort_transaction)(10)
            outcome = "committed" if commit else "aborted"
            record("ok" if commit else "fail", "end", txn, outcome)
            return outcome
        except KafkaException as exception:
            error = exception.args[0]
            record.note("error", f"{'commit' if commit else 'abort'} {error.name()}")
            if error.txn_requires_abort():
                commit = False
            elif not error.retriable():
                break
    return None


def member(*, protocol: str) -> Consumer:
    session = {"session.timeout.ms": 6000, "heartbeat.interval.ms": 1000} if protocol == "classic" else {}
    consumer = Consumer(CONSUMER | session | {"group.id": GROUP, "group.protocol": protocol, "socket.timeout.ms": 5000})
    subscribe(consumer)
    return consumer


def subscribe(consumer: Consumer) -> None:
    def assigned(_: Consumer, partitions: list[TopicPartition]) -> None:
        for one in partitions:
            record("info", "assigned", place("input", one.partition), PROCESSES[GROUP])

    def revoked(_: Consumer, partitions: list[TopicPartition]) -> None:
        record.note("revoked", [one.partition for one in partitions])

    consumer.subscribe(["input"], on_assign=assigned, on_revoke=revoked, on_lost=revoked)


def take(consumer: Consumer) -> Any:
    """Returns one record, or None."""
    message = consumer.poll(0.2)
    if message is None or not message.error():
        return message

    record.note("error", f"poll {message.error().name()}")
    # librdkafka does not repeat this request.
    if "fetch committed offset" in message.error().str():
        consumer.unsubscribe()
        consumer.poll(0.5)
        subscribe(consumer)
    return None


def id_of(message: Any) -> str:
    return str(dict(message.headers())["id"].decode())


def record_delivery(message: Any) -> str:
    """Returns the record's id."""
    id = id_of(message)
    record("ok", "delivered", place(message.topic(), message.partition()), PROCESSES[GROUP], f"{message.offset()}={id}")
    return id


def commit_offsets(consumer: Consumer, ends: dict[int, int]) -> None:
    owned = {one.partition for one in consumer.assignment()}
    offsets = [TopicPartition("input", partition, end) for partition, end in ends.items() if partition in owned]
    if not offsets:
        return
    try:
        for one in consumer.commit(offsets=offsets, asynchronous=False):
            if not one.error:
                record("ok", "committed", place("input", one.partition), PROCESSES[GROUP], one.offset)
    except KafkaException as error:
        record.note("error", f"offset commit {error.args[0].name()}")


def rewind(consumer: Consumer) -> None:
    while is_running and consumer.assignment():
        try:
            for one in consumer.committed(consumer.assignment(), 5):
                if one.error:
                    raise KafkaException(one.error)
                one.offset = max(one.offset, 0)
                consumer.seek(one)
            return
        except KafkaException as error:
            record.note("error", f"rewind {error.args[0].name()}")
            time.sleep(0.2)


def stop(*_: object) -> None:
    global is_running
    is_running = False


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, stop)
    kinds = (idempotent, transactional, transform, grouped, reader, native_reader, conditional)
    {kind.__name__: kind for kind in kinds}[KIND]()
    os._exit(0)
