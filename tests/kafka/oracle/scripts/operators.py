"""Elections, reassignments, and the brokers' settings, as far as one broker can show them."""
from typing import Any

from ..dialogue import Dialogue
from .topics import BROKER, DELETE, SET, TOPIC

RATES = ["leader.replication.throttled.rate", "follower.replication.throttled.rate"]
RATES += ["replica.alter.log.dirs.io.max.bytes.per.second"]


def elections(talk: Dialogue) -> None:
    def elect(step: str, topics: dict[str, list[int]], kind: int = 0) -> None:
        named = [dict(Topic=name, Partitions=partitions) for name, partitions in topics.items()]
        answer = talk.ask("ElectLeaders", None, ElectionType=kind, TopicPartitions=named, TimeoutMs=30_000)
        results = [(topic["Topic"], one) for topic in answer["ReplicaElectionResults"] for one in topic["PartitionResult"]]
        errors = {f"{name.replace(talk.name, 'it')}-{one['PartitionId']}": one["ErrorCode"] for name, one in results}
        talk.record("ElectLeaders", step, {"ErrorCode": answer.get("ErrorCode")} | errors)

    talk.create(talk.name, 2)
    elect("not needed", {talk.name: [0, 1]})
    elect("unclean", {talk.name: [0]}, kind=1)
    elect("unknown", {talk.name: [2, -1], "unknown": [0]})
    elect("no partitions", {talk.name: []})
    elect("no topics", {})
    elect("unknown type", {talk.name: [0]}, kind=7)
    everything = talk.ask("ElectLeaders", None, TopicPartitions=None, TimeoutMs=30_000)["ReplicaElectionResults"]
    talk.record("ElectLeaders", "all", [one for topic in everything for one in topic["PartitionResult"]])


def reassignments(talk: Dialogue) -> None:
    def reassign(step: str, replicas: list[int] | None, name: str = talk.name, index: int = 0, **whole: Any) -> None:
        topic = dict(Name=name, Partitions=[dict(PartitionIndex=index, Replicas=replicas)])
        talk.ask("AlterPartitionReassignments", step, Topics=[topic], TimeoutMs=30_000, **whole)

    talk.create(talk.name)
    reassign("same replicas", [1])
    reassign("nothing to cancel", None)
    reassign("no replicas", [])
    reassign("unknown broker", [9])
    reassign("negative broker", [-1])
    reassign("broker twice", [1, 1])
    reassign("unknown topic", [1], "unknown")
    reassign("unknown partition", [1], index=1)
    reassign("fixed count", [1], AllowReplicationFactorChange=False)
    reassign("another count", [1, 9], AllowReplicationFactorChange=False)
    talk.ask("AlterPartitionReassignments", "no topics", Topics=[], TimeoutMs=30_000)


def broker_settings(talk: Dialogue) -> None:
    def alter(step: str, broker: str, settings: dict[str, str | None], **whole: Any) -> None:
        changes = [dict(Name=key, Value=value, ConfigOperation=DELETE if value is None else SET) for key, value in settings.items()]
        resource = dict(ResourceType=BROKER, ResourceName=broker, Configs=changes)
        talk.ask("IncrementalAlterConfigs", step, Resources=[resource], **whole)

    def describe(step: str) -> None:
        talk.settle()
        keys = [*RATES, "log.retention.ms", "log.cleaner.min.cleanable.ratio"]
        resources = [dict(ResourceType=BROKER, ResourceName=name, ConfigurationKeys=keys) for name in ("", "1")]
        results = talk.ask("DescribeConfigs", None, Resources=resources)["Results"]
        dynamic = [(it["ResourceName"], one) for it in results for one in it["Configs"] if one["ConfigSource"] in (2, 3)]
        shown = {f"{name or 'all'} {one['Name']}": f"{one['Value']} from {one['ConfigSource']}" for name, one in dynamic}
        talk.record("DescribeConfigs", step, shown)

    defaults: dict[str, str | None] = {RATES[0]: "7000", "log.retention.ms": "3600000", "log.cleaner.min.cleanable.ratio": "0.25"}
    alter("remove absent throttles", "1", dict.fromkeys(RATES))
    alter("throttle", "1", dict.fromkeys(RATES[1:], "5000"))
    alter("defaults", "", defaults)
    alter("validate a default", "", {"log.retention.ms": "1"}, ValidateOnly=True)
    alter("invalid rate", "1", {RATES[0]: "fast"})
    alter("invalid default", "", {"log.retention.ms": "soon"})
    alter("static setting", "", {"auto.create.topics.enable": "false"})
    alter("threads", "", {"num.io.threads": "8"}, ValidateOnly=True)
    alter("default out of range", "", {"log.roll.ms": "100"}, ValidateOnly=True)
    alter("other broker", "7", {RATES[0]: "1"})
    alter("broker without a number", "one", {RATES[0]: "1"})
    describe("brokers' settings")
    alter("remove throttles", "1", dict.fromkeys(RATES))
    alter("remove defaults", "", dict.fromkeys(defaults))
    describe("removed brokers' settings")


def config_resources(talk: Dialogue) -> None:
    talk.create(talk.name)
    for step, kinds in {"all": [], "topics": [TOPIC], "brokers": [BROKER], "others": [16, 32], "unknown type": [TOPIC, 99]}.items():
        answer = talk.ask("ListConfigResources", None, ResourceTypes=kinds)
        # The two brokers have accepted different topics and groups in other scripts.
        resources = answer["ConfigResources"]
        own = [one for one in resources if one.get("ResourceType") not in (TOPIC, 32) or one["ResourceName"] == talk.name]
        listed = {f"type {one.get('ResourceType')}": one["ResourceName"] for one in own}
        talk.record("ListConfigResources", step, {"ErrorCode": answer["ErrorCode"]} | listed)


SCRIPTS = [elections, reassignments, broker_settings, config_resources]
