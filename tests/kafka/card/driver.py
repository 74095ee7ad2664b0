"""Talks to a driver: one long-lived process that runs jobs with one client library, many at a time.

Both directions carry one JSON object a line, with the `id` of the job. Bytes are hexadecimal.

    to the driver                             from the driver
    {do, brokers, topic, ...}  starts a job   {event: "acknowledged", data: [number, partition, offset]}
    {record}                   its input      {event: "record", data: record}
    {}                         ends the input {event: "assigned" or "revoked", data: partitions}
                                              {event: "stepped"}, when `transact` has started and after each step
                                              {event: "done", data: result} or {event: "failed", data: message}

    job             arguments                       behaviour
    produce         acks, codec, idempotent         sends each record as it comes; the client id is the topic
    transact        source                          like produce, with the topic as its transactional id. A record with
                                                    `step` is a command: begin, commit, abort, or offset, which adds the
                                                    `offset` of partition 0 of the topic and group `source`
    consume         partitions, committed           reads from the start without a group, until the input ends
    join            cooperative, instance, commit,  reads in the group named as the topic, until the input ends; then
                    pattern, protocol,              commits its position, or the offset `commit` for partition 0. With a
                    commit_revoked, commits         pattern, it reads the topics that match instead. `protocol` is
                                                    classic or consumer. With `commit_revoked`, it commits before it revokes.
                                                    `commits` is automatic, or else manual or transactional after each poll
    offset_at       time                            the first offset of partition 0 at or after that time
    create_topic    partitions, replicas, settings
    grow_topic      partitions
    settings                                        all settings of the topic
    set_settings    settings
    topics                                          the names of all topics
    groups                                          the names of all groups
    members                                         the number of members of the group
    delete_topic, delete_group

Any job may have `access`: the settings for TLS and SASL, in the form that `config_for` names in clients.py.
With `unconfigured`, `produce` and `join` take no other arguments, and keep the library's defaults. The drivers of confluent-kafka,
aiokafka, Java and sarama have it. That of confluent-kafka also takes `changed`, the few settings in which a member differs.
"""
import collections
import contextlib
import itertools
import json
import subprocess
import threading
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path
from typing import Any

from harness.processes import SECONDS_MAX, kill, start
from harness.records import Record, by_partition

from .clients import Client


class Driver(contextlib.AbstractContextManager["Driver"]):
    def __init__(self, command: Sequence[object], log: Path) -> None:
        self.process = start(command, log, stdout=subprocess.PIPE)
        assert self.process.stdin and self.process.stdout
        self.input, self.output = self.process.stdin, self.process.stdout
        self.jobs: dict[int, Job] = {}
        self.ids, self.writing = itertools.count(), threading.Lock()
        self.changed = threading.Condition()
        threading.Thread(target=self.listen, daemon=True).start()

    def __exit__(self, *_: object) -> None:
        with contextlib.suppress(OSError, subprocess.TimeoutExpired):
            self.input.close()
            self.process.wait(5)
        kill(self.process)

    def write(self, messages: Iterable[object]) -> None:
        with self.writing:
            self.input.write("".join(json.dumps(message) + "\n" for message in messages).encode())
            self.input.flush()

    def listen(self) -> None:
        for message in map(json.loads, self.output):
            self.jobs[message["id"]].note(message["event"], message.get("data"))
        for job in list(self.jobs.values()):
            job.note("failed", "the driver ended")


class Job(contextlib.AbstractContextManager["Job"]):
    """Leaving the `with` block ends the input and waits for the result."""

    def __init__(self, driver: Driver, arguments: dict[str, Any]) -> None:
        self.driver, self.id = driver, next(driver.ids)
        self.events: dict[str, list[Any]] = collections.defaultdict(list)
        self.owned: set[int] = set()
        self.sent: list[Record] = []
        self.records: list[Record] = self.events["record"]
        driver.jobs[self.id] = self
        driver.write([{"id": self.id} | arguments])

    def __exit__(self, has_failed: object, *_: object) -> None:
        self.end()
        if not has_failed:
            self.wait("the job to end", lambda: self.events["done"])

    def end(self) -> None:
        self.driver.write([{"id": self.id}])

    def note(self, event: str, data: Any) -> None:
        with self.driver.changed:
            self.events[event].append(Record.from_driver(data) if event == "record" else data)
            if event == "assigned":
                self.owned = self.owned | set(data or ())
            elif event == "revoked":
                self.owned = self.owned - set(data or ())
            self.driver.changed.notify_all()

    def wait(self, what: str, condition: Callable[[], object]) -> None:
        with self.driver.changed:
            is_met = self.driver.changed.wait_for(lambda: self.events["failed"] or condition(), SECONDS_MAX)
            assert not self.events["failed"], self.events["failed"][0]
            assert is_met, f"timed out waiting for {what}: { {kind: len(all) for kind, all in self.events.items()} }"

    def send(self, records: list[Record]) -> None:
        self.sent += records
        self.driver.write({"id": self.id, "record": record.to_driver()} for record in records)

    def step(self, name: str, **fields: int) -> None:
        done = len(self.events["stepped"])
        self.driver.write([{"id": self.id, "record": {"step": name} | fields}])
        self.wait(f"the step {name}", lambda: len(self.events["stepped"]) > done)

    def failing_step(self, name: str) -> str:
        """Returns the error with which the step ends the job."""
        with contextlib.suppress(AssertionError):
            self.step(name)
        assert self.events["failed"], f"the step {name} did not fail"
        return str(self.events["failed"][0])

    def acknowledged(self) -> list[Record]:
        """Waits for every record sent so far, and returns each with the place that the broker reported."""
        answers = self.events["acknowledged"]
        self.wait(f"{len(self.sent)} acknowledgements", lambda: len(answers) >= len(self.sent))
        return [self.sent[n]._replace(partition=partition, offset=offset) for n, partition, offset in sorted(answers)]

    def read(self, count: int) -> list[Record]:
        self.wait(f"{count} records", lambda: len(self.records) >= count)
        return by_partition(self.records)


class Session:
    """One client, one set of brokers and one topic, as a check sees them."""

    def __init__(self, client: Client, driver: Driver, brokers: str, topic: str) -> None:
        self.in_flight, self.config_for = client.in_flight, client.config_for
        self.driver, self.common = driver, {"brokers": brokers, "topic": topic}

    def start(self, do: str, **arguments: Any) -> Job:
        return Job(self.driver, {"do": do} | self.common | arguments)

    def call(self, do: str, **arguments: Any) -> Any:
        with self.start(do, **arguments) as job:
            pass
        return job.events["done"][0]

    def producer(self, acks: int = -1, codec: str = "none", idempotent: bool = False, **more: Any) -> Job:
        return self.start("produce", acks=acks, codec=codec, idempotent=idempotent, **more)

    def transactional_producer(self, source: str | None = None, **more: Any) -> Job:
        """Returns when the producer has its id and epoch."""
        job = self.start("transact", acks=-1, codec="none", idempotent=True, source=source, **more)
        job.wait("a producer id", lambda: job.events["stepped"])
        return job

    def member(self, **options: Any) -> Job:
        defaults = {"cooperative": False, "instance": None, "commit": None, "pattern": None, "protocol": "classic"}
        return self.start("join", **defaults | {"commits": "automatic"} | options)

    def produce(self, records: list[Record], **options: Any) -> list[Record]:
        with self.producer(**options) as producer:
            producer.send(records)
            return producer.acknowledged()

    def consume(self, count: int, partitions: int = 1, **more: Any) -> list[Record]:
        with self.start("consume", partitions=partitions, **more) as consumer:
            return consumer.read(count)
