"""Talks to a driver: one long-lived process that runs jobs with one client library, many at a time.

Both directions carry one JSON object a line, with the `id` of the job. Bytes are hexadecimal.

    to the driver                             from the driver
    {do, brokers, topic, ...}  starts a job   {event: "acknowledged", data: [number, partition, offset]}
    {record}                   its input      {event: "record", data: record}
    {}                         ends the input {event: "assigned" or "revoked", data: partitions}
                                              {event: "done", data: result} or {event: "failed", data: message}

    job             arguments                       behaviour
    produce         acks, codec, idempotent         sends each record as it comes; the client id is the topic
    consume         partitions                      reads from the start without a group, until the input ends
    join            cooperative, instance, commit   reads in the group named as the topic, until the input ends; then
                                                    commits its position, or the offset `commit` for partition 0
    offset_at       time                            the first offset of partition 0 at or after that time
    create_topic    partitions, replicas, settings
    grow_topic      partitions
    settings                                        all settings of the topic
    set_settings    settings
    groups                                          the names of all groups
    members                                         the number of members of the group
    delete_topic, delete_group

Any job may have `access`: the settings for TLS and SASL, in the form that `config_for` names in clients.py.
"""
import collections
import contextlib
import itertools
import json
import subprocess
import threading

from harness.processes import SECONDS_MAX, kill, start
from harness.records import Record, by_partition


class Driver(contextlib.AbstractContextManager):
    def __init__(self, command, log):
        self.process = start(command, log, stdout=subprocess.PIPE)
        self.jobs, self.ids, self.writing = {}, itertools.count(), threading.Lock()
        self.changed = threading.Condition()
        threading.Thread(target=self.listen, daemon=True).start()

    def __exit__(self, *_):
        with contextlib.suppress(OSError, subprocess.TimeoutExpired):
            self.process.stdin.close()
            self.process.wait(5)
        kill(self.process)

    def write(self, messages):
        with self.writing:
            self.process.stdin.write("".join(json.dumps(message) + "\n" for message in messages).encode())
            self.process.stdin.flush()

    def listen(self):
        for message in map(json.loads, self.process.stdout):
            self.jobs[message["id"]].note(message["event"], message.get("data"))
        for job in list(self.jobs.values()):
            job.note("failed", "the driver ended")


class Job(contextlib.AbstractContextManager):
    """Leaving the `with` block ends the input and waits for the result."""

    def __init__(self, driver, arguments):
        self.driver, self.id = driver, next(driver.ids)
        self.events, self.owned, self.sent = collections.defaultdict(list), set(), []
        self.records = self.events["record"]
        driver.jobs[self.id] = self
        driver.write([{"id": self.id} | arguments])

    def __exit__(self, has_failed, *_):
        self.driver.write([{"id": self.id}])
        if not has_failed:
            self.wait("the job to end", lambda: self.events["done"])

    def note(self, event, data):
        with self.driver.changed:
            self.events[event].append(Record.from_driver(data) if event == "record" else data)
            if event == "assigned":
                self.owned = self.owned | set(data or ())
            elif event == "revoked":
                self.owned = self.owned - set(data or ())
            self.driver.changed.notify_all()

    def wait(self, what, condition):
        with self.driver.changed:
            is_met = self.driver.changed.wait_for(lambda: self.events["failed"] or condition(), SECONDS_MAX)
            assert not self.events["failed"], self.events["failed"][0]
            assert is_met, f"timed out waiting for {what}: { {kind: len(all) for kind, all in self.events.items()} }"

    def send(self, records):
        self.sent += records
        self.driver.write({"id": self.id, "record": record.to_driver()} for record in records)

    def acknowledged(self):
        """Waits for every record sent so far, and returns each with the place that the broker reported."""
        answers = self.events["acknowledged"]
        self.wait(f"{len(self.sent)} acknowledgements", lambda: len(answers) >= len(self.sent))
        return [self.sent[n]._replace(partition=partition, offset=offset) for n, partition, offset in sorted(answers)]

    def read(self, count):
        self.wait(f"{count} records", lambda: len(self.records) >= count)
        return by_partition(self.records)


class Session:
    """One client, one set of brokers and one topic, as a check sees them."""

    def __init__(self, client, driver, brokers, topic):
        self.in_flight, self.config_for = client.in_flight, client.config_for
        self.driver, self.common = driver, {"brokers": brokers, "topic": topic}

    def start(self, do, **arguments):
        return Job(self.driver, {"do": do} | self.common | arguments)

    def call(self, do, **arguments):
        with self.start(do, **arguments) as job:
            pass
        return job.events["done"][0]

    def producer(self, acks=-1, codec="none", idempotent=False, **more):
        return self.start("produce", acks=acks, codec=codec, idempotent=idempotent, **more)

    def member(self, cooperative=False, instance=None, commit=None, **more):
        return self.start("join", cooperative=cooperative, instance=instance, commit=commit, **more)

    def produce(self, records, **options):
        with self.producer(**options) as producer:
            producer.send(records)
            return producer.acknowledged()

    def consume(self, count, partitions=1):
        with self.start("consume", partitions=partitions) as consumer:
            return consumer.read(count)
