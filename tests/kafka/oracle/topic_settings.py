"""Applies the same random changes of topic settings to three brokers of Apache Kafka and of Quire, and compares values and sources.

Tools such as Terraform's provider and Strimzi's operator remove every setting whose source is the topic and that their plan lacks.
So the topics' own settings must be equal. Only inherited values may differ, for a reason in DIFFERENCES.md.
"""
import os
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path
from random import Random
from typing import Any, NamedTuple

from harness.apache import ApacheKafka
from harness.installs import KAFKA
from harness.processes import wait_for
from harness.quire import Cluster
from harness.report import Report

from .connection import Connection

SEEDS = 12
STEPS = 25
TOPIC, BROKER = 2, 4
SET, DELETE = 0, 1
OWN, CLUSTER, BUILT_IN = 1, 3, 5
INVALID_REPLICA_ASSIGNMENT = 39
MIN_ISR = "min.insync.replicas"
# The lists include each side's default, values outside Quire's ranges, and values that both refuse.
VALUES = {
    "cleanup.policy": ["delete", "compact", "compact,delete", "keep"],
    "compression.type": ["producer", "zstd"],
    "delete.retention.ms": ["0", "86400000"],
    "max.compaction.lag.ms": ["9223372036854775807", "7200000"],
    "max.message.bytes": ["1048588", "1052672", "100", "99999999"],
    "message.timestamp.type": ["CreateTime", "LogAppendTime"],
    "min.cleanable.dirty.ratio": ["0.5", "0.1"],
    MIN_ISR: ["1", "2", "3", "0"],
    "retention.bytes": ["-1", "1000000"],
    "retention.ms": ["-1", "604800000", "3600000", "soon"],
    "segment.bytes": ["1073741824", "134217728", "2000000"],
    "segment.ms": ["100", "604800000"],
    "unclean.leader.election.enable": ["true", "false"],
}
# The cluster's defaults, each with its name among a broker's settings.
DEFAULTS = {
    "cleanup.policy": ("log.cleanup.policy", ["delete", "compact"]),
    "max.message.bytes": ("message.max.bytes", ["1052672", "2000000"]),
    MIN_ISR: (MIN_ISR, ["1", "2"]),
    "retention.ms": ("log.retention.ms", ["-1", "604800000", "7200000"]),
}

# The first cells of the rows in DIFFERENCES.md.
OTHER_DEFAULT = "built-in defaults"
CHANGED_DEFAULT = "a change of the cluster's default"
EQUAL_DEFAULT = "a cluster's default that equals the built-in one"
FEWER_REPLICAS = "a reassignment to fewer replicas than `min.insync.replicas`"


class Entry(NamedTuple):
    value: str
    source: int


class Side:
    def __init__(self, connection: Connection) -> None:
        self.call = connection.call
        self.brokers = wait_for("three brokers", self.all_brokers)

    def all_brokers(self) -> list[int]:
        ids = sorted(broker["NodeId"] for broker in self.call("Metadata", 12, Topics=[])["Brokers"])
        return ids if len(ids) == 3 else []

    def create(self, name: str, replicas: int, settings: dict[str, str]) -> int:
        topic = dict(Name=name, NumPartitions=1, ReplicationFactor=replicas, Configs=config_list(settings))
        return int(self.call("CreateTopics", 7, Topics=[topic], timeoutMs=30_000)["Topics"][0]["ErrorCode"])

    def change(self, kind: int, name: str, setting: str, operation: int, value: str | None) -> int:
        configs = [dict(Name=setting, ConfigOperation=operation, Value=value)]
        resource = dict(ResourceType=kind, ResourceName=name, Configs=configs)
        return int(self.call("IncrementalAlterConfigs", 1, Resources=[resource])["Responses"][0]["ErrorCode"])

    def replace(self, name: str, settings: dict[str, str]) -> int:
        resource = dict(ResourceType=TOPIC, ResourceName=name, Configs=config_list(settings))
        return int(self.call("AlterConfigs", 2, Resources=[resource])["Responses"][0]["ErrorCode"])

    def reassign(self, name: str, replicas: int) -> int:
        topic = dict(Name=name, Partitions=[dict(PartitionIndex=0, Replicas=self.brokers[:replicas])])
        response = self.call("AlterPartitionReassignments", 0, TimeoutMs=30_000, Topics=[topic])
        code = int(response["ErrorCode"] or response["Responses"][0]["Partitions"][0]["ErrorCode"])
        if not code:
            wait_for("the reassignment", lambda: self.replicas(name) == self.brokers[:replicas])
        return code

    def replicas(self, name: str) -> list[int]:
        partition = self.call("Metadata", 12, Topics=[dict(Name=name)], AllowAutoTopicCreation=False)["Topics"][0]["Partitions"][0]
        return sorted(set(partition["ReplicaNodes"]) & set(partition["IsrNodes"]))

    def describe(self, name: str) -> dict[str, Entry]:
        resource = dict(ResourceType=TOPIC, ResourceName=name, ConfigurationKeys=None)
        (result,) = self.call("DescribeConfigs", 4, Resources=[resource])["Results"]
        assert result["ErrorCode"] == 0, result
        return {entry["Name"]: Entry(entry["Value"], entry["ConfigSource"]) for entry in result["Configs"]}


def config_list(settings: dict[str, str]) -> list[dict[str, Any]]:
    return [dict(Name=name, Value=value) for name, value in settings.items()]


@dataclass
class Comparison:
    kafka: Side
    quire: Side
    defaults: dict[str, str] = field(default_factory=dict)
    # For each topic, the settings whose default has changed since the topic inherited it.
    outdated: dict[str, set[str]] = field(default_factory=dict)
    # The topics that have got more replicas since the last change of a default.
    grown: set[str] = field(default_factory=set)
    steps: list[str] = field(default_factory=list)
    reasons: set[str] = field(default_factory=set)

    def run(self, seed: int) -> None:
        random = Random(seed)
        self.steps.clear()
        self.outdated.clear()
        for step in range(STEPS):
            if not self.outdated or random.random() < 0.15:
                self.create(f"seed-{seed}-{step}", random)
            else:
                change = random.choice([self.set_one, self.set_one, self.remove, self.replace, self.reassign, self.change_default])
                change(random.choice(list(self.outdated)), random)
            for topic in self.outdated:
                wait_for("equal settings", lambda: self.compare(topic), 10)

    def on_both(self, step: str, request: Callable[[Side], int]) -> bool:
        """Returns whether both have accepted the request."""
        self.steps.append(step)
        kafka, quire = request(self.kafka), request(self.quire)
        assert kafka == quire, f"Kafka responds with error {kafka}, and Quire with {quire}"
        return kafka == 0

    def create(self, topic: str, random: Random) -> None:
        replicas, settings = random.randint(1, 3), draw_settings(random)
        if self.on_both(f"create {topic}, {replicas} replicas: {settings}", lambda side: side.create(topic, replicas, settings)):
            self.outdated[topic] = set()

    def set_one(self, topic: str, random: Random) -> None:
        name = random.choice([MIN_ISR, *VALUES])
        value = random.choice(VALUES[name])
        self.on_both(f"set {name}={value} on {topic}", lambda side: side.change(TOPIC, topic, name, SET, value))

    def remove(self, topic: str, random: Random) -> None:
        own = [name for name, entry in self.kafka.describe(topic).items() if entry.source == OWN]
        name = random.choice(sorted(own) or list(VALUES))
        self.on_both(f"remove {name} from {topic}", lambda side: side.change(TOPIC, topic, name, DELETE, None))
        if own:
            self.outdated[topic].discard(name)

    def replace(self, topic: str, random: Random) -> None:
        settings = draw_settings(random)
        self.on_both(f"replace the settings of {topic}: {settings}", lambda side: side.replace(topic, settings))

    def reassign(self, topic: str, random: Random) -> None:
        replicas = random.randint(1, 3)
        self.steps.append(f"reassign {topic} to {replicas} replicas")
        is_too_few = replicas < int(self.quire.describe(topic)[MIN_ISR].value)
        code = self.quire.reassign(topic, replicas)
        if code == INVALID_REPLICA_ASSIGNMENT and is_too_few:
            self.reasons.add(FEWER_REPLICAS)
        else:
            has_grown = replicas > len(self.kafka.replicas(topic))
            assert code == self.kafka.reassign(topic, replicas) == 0, f"Quire responds with error {code}"
            if has_grown:
                self.grown.add(topic)

    def change_default(self, _: str, random: Random) -> None:
        name = random.choice(list(DEFAULTS))
        synonym, values = DEFAULTS[name]
        # Kafka refuses to remove the cluster's min.insync.replicas.
        value = random.choice(values if name == MIN_ISR else [*values, None])
        operation = SET if value else DELETE
        assert self.on_both(f"default {name}={value}", lambda side: side.change(BROKER, "", synonym, operation, value))
        self.defaults[name] = value or ""
        self.grown.clear()
        for outdated in self.outdated.values():
            outdated.add(name)

    def compare(self, topic: str) -> bool:
        """Collects the reasons for the topic's differences, and fails on a difference without one."""
        kafka, quire = self.kafka.describe(topic), self.quire.describe(topic)
        self.reasons |= {self.explain(topic, name, kafka[name], quire[name]) for name in VALUES if kafka[name] != quire[name]}
        return True

    def explain(self, topic: str, name: str, kafka: Entry, quire: Entry) -> str:
        difference = f"{name} of {topic} is {kafka} in Kafka, and {quire} in Quire"
        assert OWN not in (kafka.source, quire.source), difference
        if name == MIN_ISR and topic in self.grown:
            assert int(quire.value) >= int(kafka.value), difference
        if name in self.outdated[topic]:
            return CHANGED_DEFAULT
        if kafka.value == quire.value and (kafka.source, quire.source) == (CLUSTER, BUILT_IN):
            return EQUAL_DEFAULT
        assert quire.source == BUILT_IN and not self.defaults.get(name), difference
        assert name in (MIN_ISR, "max.message.bytes", "segment.bytes"), difference
        return OTHER_DEFAULT


def draw_settings(random: Random) -> dict[str, str]:
    return {name: random.choice(VALUES[name]) for name in random.sample(list(VALUES), random.randint(0, 3))}


def documented_reasons() -> set[str]:
    section = (KAFKA / "DIFFERENCES.md").read_text("utf-8").split("\n## Topic settings\n")[1].split("\n## ")[0]
    return {line.split("|")[1].strip() for line in section.splitlines() if line.startswith("| ")} - {"subject"}


def run(_: object, folder: Path, report: Report) -> None:
    first = int(os.environ.get("QUIRE_SEED", 0))
    seeds = range(first, first + int(os.environ.get("QUIRE_CASES", SEEDS)))
    with ApacheKafka(folder / "apache-settings", replicas=3) as kafka, Cluster(folder / "settings") as quire:
        kafka.launch()
        kafka.wait_until_listening()
        with Connection(kafka.plain[1]) as to_kafka, Connection(quire.address.split(",")[0]) as to_quire:
            comparison = Comparison(Side(to_kafka), Side(to_quire))
            for seed in seeds:
                try:
                    comparison.run(seed)
                except AssertionError as error:
                    report.fail(f"settings, seed {seed}", "\n".join([str(error), *comparison.steps]))

    print(f"settings: {len(seeds) * STEPS} steps compared")
    for reason in comparison.reasons - documented_reasons():
        report.fail("DIFFERENCES.md", f"no row for: {reason}")
    # Fewer seeds need not meet every difference.
    for reason in documented_reasons() - comparison.reasons if len(seeds) >= SEEDS else ():
        report.fail("DIFFERENCES.md", f"no longer a difference: {reason}")
