"""The cluster, topics and their settings."""
from typing import Any

from ..dialogue import Dialogue

TOPIC, BROKER = 2, 4
SET, DELETE, APPEND, SUBTRACT = range(4)


def cluster(talk):
    talk.ask("ApiVersions", "offer", ClientSoftwareName="oracle", ClientSoftwareVersion="1")
    talk.connection.send("ApiVersions", 99, {})
    talk.record("ApiVersions", "future version", talk.connection.receive("ApiVersions", 0))
    talk.ask("DescribeCluster", "brokers")
    talk.ask("DescribeCluster", "controllers", EndpointType=2)
    talk.ask("DescribeCluster", "permissions", IncludeClusterAuthorizedOperations=True)


def needless_login(talk):
    """On a listener without SASL. A broker may close the connection afterwards."""
    talk.ask_aside("SaslHandshake", "without SASL", Mechanism="PLAIN")()
    talk.ask_aside("SaslAuthenticate", "without SASL", AuthBytes=b"\0user\0password")()


def metadata(talk):
    id, version = talk.create(talk.name, 2), talk.versions["Metadata"]
    talk.ask("Metadata", "one topic", Topics=[dict(Name=talk.name)])
    talk.record("Metadata", "new partition", {"FirstEpoch": talk.first_epoch})
    talk.ask("Metadata", "permissions", Topics=[dict(Name=talk.name)], IncludeTopicAuthorizedOperations=True)
    talk.ask("Metadata", "invalid name", Topics=[dict(Name="no spaces")])
    everything = talk.ask("Metadata", None, Topics=None if version else [])
    talk.record("Metadata", "all topics", {"Topics": [one for one in everything["Topics"] if one["Name"] == talk.name]})
    if version >= 1:
        talk.ask("Metadata", "no topics", Topics=[])
    if version >= 4:
        talk.ask("Metadata", "unknown topic", Topics=[dict(Name="unknown")], AllowAutoTopicCreation=False)
    if version >= 12:
        talk.ask("Metadata", "by id", Topics=[dict(Name=None, TopicId=id)])
        talk.ask("Metadata", "unknown id", Topics=[dict(Name=None, TopicId=b"an unknown topic")])
    talk.ask("Metadata", "auto-creation", Topics=[dict(Name=f"{talk.name}-new")])


def create_and_delete(talk):
    def create(step, name=f"{talk.name}-refused", times=1, only_check=False, **fields):
        topic = dict(Name=name, NumPartitions=2, ReplicationFactor=1) | fields
        talk.ask("CreateTopics", step, Topics=[topic] * times, validateOnly=only_check)

    create("only validated", talk.name, only_check=True)
    create("new", talk.name, Configs=[dict(Name="retention.ms", Value="3600000")])
    create("exists", talk.name)
    defaults = dict(NumPartitions=-1, ReplicationFactor=-1)
    create("defaults", f"{talk.name}-defaults", **defaults)
    create("placed", f"{talk.name}-placed", Assignments=[dict(BrokerIds=[1])], **defaults)
    create("unknown broker", Assignments=[dict(BrokerIds=[9])], **defaults)
    create("invalid name", "no spaces")
    create("no partitions", NumPartitions=0)
    create("too many replicas", ReplicationFactor=2)
    create("unknown setting", Configs=[dict(Name="colour", Value="red")])
    create("invalid value", Configs=[dict(Name="retention.ms", Value="long")])
    create("named twice", times=2)
    for step in ("by name", "unknown topic"):
        talk.ask("DeleteTopics", step, TopicNames=[talk.name], Topics=[dict(Name=talk.name)], TimeoutMs=30_000)
    if talk.versions["DeleteTopics"] >= 6:
        id = talk.create(f"{talk.name}-id")
        for step in ("by id", "unknown id"):
            talk.ask("DeleteTopics", step, Topics=[dict(TopicId=id)], TimeoutMs=30_000)


def odd_topics(talk: Dialogue) -> None:
    def create(step: str, name: str = f"{talk.name}-odd", **fields: Any) -> None:
        topic = dict(Name=name, NumPartitions=1, ReplicationFactor=1) | fields
        (result,) = talk.ask("CreateTopics", None, Topics=[topic], validateOnly=True)["Topics"]
        talk.record("CreateTopics", step, {"ErrorCode": result["ErrorCode"]})

    def placed(step: str, *brokers: list[int], first: int = 0, **fields: Any) -> None:
        assignments = [dict(PartitionIndex=index, BrokerIds=ids) for index, ids in enumerate(brokers, first)]
        fields = dict(NumPartitions=-1, ReplicationFactor=-1) | fields
        create(step, Assignments=assignments, **fields)

    def grow_to(step: str, count: int, *brokers: list[int], name: str = talk.name, times: int = 1) -> None:
        topic = dict(Name=name, Count=count, Assignments=[dict(BrokerIds=ids) for ids in brokers])
        topic |= {} if brokers or step == "empty assignment" else dict(Assignments=None)
        talk.ask("CreatePartitions", step, Topics=[topic] * times, TimeoutMs=30_000, ValidateOnly=True)

    def delete(step: str, *names: str) -> None:
        talk.ask("DeleteTopics", step, TopicNames=names, Topics=[dict(Name=name) for name in names], TimeoutMs=30_000)

    id = talk.create(talk.name)
    talk.create(f"{talk.name}.dot")
    talk.ask("CreateTopics", "no topics", Topics=[])
    for step, name in [("empty name", ""), ("dot", "."), ("longest name", "x" * 249), ("long name", "x" * 250)]:
        create(step, name)
    create("dot and underscore", f"{talk.name}_dot")
    create("two underscores", "__mine")
    create("metadata topic", "__cluster_metadata")
    create("exists with no partitions", talk.name, NumPartitions=0)
    create("exists with too many replicas", talk.name, ReplicationFactor=3)
    create("negative partitions", NumPartitions=-2)
    create("most partitions", NumPartitions=10_000)
    create("too many partitions", NumPartitions=10_001)
    create("no replicas", ReplicationFactor=0)
    create("null value", Configs=[dict(Name="retention.ms", Value=None)])
    create("setting twice", Configs=[dict(Name="retention.ms", Value=value) for value in ("long", "1")])
    create("name with a space", Configs=[dict(Name=" retention.ms", Value="1")])
    placed("placed with counts", [1], NumPartitions=1, ReplicationFactor=1)
    placed("placed from 1", [1], first=1)
    placed("placed on no broker", [])
    placed("placed twice on a broker", [1, 1])
    placed("placed on a negative broker", [-1])
    grow_to("negative count", -1)
    grow_to("too many", 200_000)
    grow_to("named twice", 2, times=2)
    grow_to("invalid name", 2, name="no spaces")
    grow_to("empty assignment", 2)
    grow_to("too few assignments", 3, [1])
    grow_to("too many replicas", 2, [1, 1])
    delete("no topics")
    delete("invalid name", "no spaces")
    delete("named twice", talk.name, talk.name)
    if talk.versions["DeleteTopics"] >= 6:
        for step, topics in {
            "neither name nor id": [dict(Name=None)],
            "name and id": [dict(Name=talk.name, TopicId=id)],
            "id twice": [dict(Name=None, TopicId=id)] * 2,
        }.items():
            talk.ask("DeleteTopics", step, Topics=topics, TimeoutMs=30_000)


def grow(talk):
    def to(step, count, name=talk.name, placed=None, **whole):
        topic = dict(Name=name, Count=count, Assignments=placed)
        talk.ask("CreatePartitions", step, Topics=[topic], TimeoutMs=30_000, **whole)

    talk.create(talk.name)
    to("only validated", 5, ValidateOnly=True)
    to("more", 2)
    to("as many", 2)
    to("fewer", 1)
    to("unknown broker", 3, placed=[dict(BrokerIds=[9])])
    to("placed", 3, placed=[dict(BrokerIds=[1])])
    to("unknown topic", 2, "unknown")
    talk.settle()
    talk.ask("ListPartitionReassignments", "none", Topics=[dict(Name=talk.name, PartitionIndexes=[0])])
    talk.ask("Metadata", "grown", Topics=[dict(Name=talk.name)])


def settings(talk):
    def describe(step, keys=("retention.bytes", "cleanup.policy", "flush.ms"), kind=TOPIC, name=talk.name, **whole):
        resource = dict(ResourceType=kind, ResourceName=name, ConfigurationKeys=keys)
        talk.ask("DescribeConfigs", step, Resources=[resource], **whole)

    def alter(api, step, key, value, name=talk.name, only_check=False, **fields):
        resource = dict(ResourceType=TOPIC, ResourceName=name, Configs=[dict(Name=key, Value=value, **fields)])
        talk.ask(api, step, Resources=[resource], ValidateOnly=only_check)

    talk.create(talk.name, 1, {"retention.bytes": "-1", "flush.ms": "500"})
    describe("everything", None)
    describe("synonyms", ["retention.bytes"], IncludeSynonyms=True)
    describe("unknown topic", name="unknown")
    describe("broker", ["num.partitions", "auto.create.topics.enable", "default.replication.factor"], BROKER, "1")
    for api in ("AlterConfigs", "IncrementalAlterConfigs"):
        alter(api, "only validated", "retention.bytes", "5000000", only_check=True)
        alter(api, "unknown setting", "colour", "red")
        alter(api, "invalid value", "retention.bytes", "many")
        alter(api, "unknown topic", "retention.bytes", "-1", "unknown")
    alter("IncrementalAlterConfigs", "append to a number", "retention.bytes", "1", ConfigOperation=APPEND)
    alter("IncrementalAlterConfigs", "append", "cleanup.policy", "compact", ConfigOperation=APPEND)
    alter("IncrementalAlterConfigs", "subtract", "cleanup.policy", "delete", ConfigOperation=SUBTRACT)
    alter("IncrementalAlterConfigs", "delete", "flush.ms", None, ConfigOperation=DELETE)
    talk.settle()
    describe("changed")
    alter("AlterConfigs", "replace", "retention.bytes", "7000000")
    talk.settle()
    describe("replaced")


SCRIPTS = [cluster, needless_login, metadata, create_and_delete, odd_topics, grow, settings]
