"""One script's conversation with one broker. It records the answers in a form that can be compared."""
import contextlib
import itertools
from typing import Any

from harness.processes import wait_for

from .batches import split
from .connection import Connection

# The protocol promises neither the wording of messages nor the order of lists. These fields identify an element.
IDENTIFIERS = ["PartitionIndex", "Index", "Partition", "Name", "Topic", "ResourceName", "GroupId", "MemberId", "ApiKey"]
IDENTIFIERS += ["User", "Mechanism", "TopicName"]
# Each broker chooses these itself. They are compared as "the first such value", "the second", and so on.
CHOSEN = {"TopicId": "id", "ClusterId": "cluster", "MemberId": "member", "Leader": "member", "ProducerId": "producer",
          "Port": "port", "LogDir": "folder"}
MEASURED = ["TotalBytes", "UsableBytes", "PartitionSize", "LogAppendTimeMs", "SessionId"]
UNSET = [None, "", -1, bytes(16)]


class Dialogue(contextlib.ExitStack):
    def __init__(self, address, versions, name):
        """`versions` has the version to use for each API. Names of topics and groups start with `name`."""
        super().__init__()
        self.address, self.versions, self.name = address, versions, name
        self.answers, self.chosen, self.markers = {}, {}, itertools.count()
        self.first_epoch = None  # the leader epoch of a new partition
        self.connection = self.enter_context(Connection(address))

    def ask(self, api, step, **body):
        """Records the answer, unless `step` is None."""
        return self.record(api, step, self.connection.call(api, self.versions[api], **body))

    def ask_aside(self, api, step, **body):
        """Sends on another connection, and returns a function that waits for the answer."""
        connection = self.enter_context(Connection(self.address))
        connection.send(api, self.versions[api], body)
        return lambda: self.record(api, step, connection.receive(api, self.versions[api]))

    def probe(
        self, api: str, step: str | None, /, version: int | None = None, client: bytes | None = b"oracle", suffix: bytes = b"",
        **body: Any,
    ) -> Any:
        """Asks on a new connection. The answer is "closed" if the broker closes it. `suffix` is sent behind the last field."""
        version = self.versions[api] if version is None else version
        with Connection(self.address) as connection:
            try:
                connection.send(api, version, body, client=client, suffix=suffix)
                return self.record(api, step, connection.receive(api, version))
            except ConnectionError:
                return self.record(api, step, "closed")

    def create(self, name, partitions=1, settings={}):
        """Returns the topic's id once the topic can be used."""
        configs = [dict(Name=key, Value=value) for key, value in settings.items()]
        topic = dict(Name=name, NumPartitions=partitions, ReplicationFactor=1, Configs=configs)
        (created,) = self.connection.call("CreateTopics", 7, Topics=[topic])["Topics"]
        assert created["ErrorCode"] == 0, created
        ends = [dict(Name=name, Partitions=[dict(PartitionIndex=index, Timestamp=-1) for index in range(partitions)])]

        def is_open():
            (answer,) = self.connection.call("ListOffsets", 1, ReplicaId=-1, Topics=ends)["Topics"]
            return not any(one["ErrorCode"] for one in answer["Partitions"])

        wait_for(f"the topic {name}", is_open)
        (described,) = self.connection.call("Metadata", 7, Topics=[dict(Name=name)])["Topics"]
        self.first_epoch = described["Partitions"][0]["LeaderEpoch"]
        return created["TopicId"]

    def settle(self):
        """Kafka applies metadata changes after it answers, in order: once a new topic is open, earlier changes are applied."""
        self.create(f"marker-{next(self.markers)}-{self.name}")

    def record(self, api, step, answer):
        if step:
            assert (api, step) not in self.answers, f"two steps are named {step}"
            self.answers[api, step] = self.comparable("", answer)
        return answer

    def comparable(self, name, value):
        if name == "Records" and isinstance(value, bytes):
            value = list(split(value))
        if isinstance(value, dict):
            return {key: self.comparable(key, one) for key, one in value.items() if not key.endswith("ErrorMessage")}
        if isinstance(value, list):
            return keyed([self.comparable(name, one) for one in value])
        if name in CHOSEN and value not in UNSET:
            seen = self.chosen.setdefault(CHOSEN[name], {})
            return seen.setdefault(value, f"{CHOSEN[name]}-{len(seen) + 1}")
        if name == "LeaderEpoch" and value >= 0:
            return f"first{value - self.first_epoch:+}"
        if name in MEASURED and value > 0:
            return "positive"
        return value.replace(self.name, "it") if isinstance(value, str) else value


def keyed(elements):
    by_key = {}
    for index, one in enumerate(elements):
        key = next((one[name] for name in IDENTIFIERS if isinstance(one, dict) and name in one), index)
        by_key[f"[{key}]" if f"[{key}]" not in by_key else f"[{key} #{index}]"] = one
    return by_key
