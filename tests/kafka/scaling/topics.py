"""A broker with as many partitions as it may hold: in a topic each, or in two topics."""
from harness.processes import wait_for

from . import groups, requests, transactions
from .meter import CONSTANT, LINEAR, Meter
from .requests import TIMEOUT_MS, Topics
from .wire import Request

# The limit of 20,000 includes the internal topics, and those that the measurements create.
PARTITIONS = 19_900
TOPIC_RESOURCE = 2


def many_topics(meter: Meter) -> None:
    names = [f"orders-{number:05}" for number in range(meter.scaled(PARTITIONS))]
    topics, extra = dict.fromkeys(names, 1), [f"extra-{number}" for number in range(15)]
    with meter.measuring(f"**{len(names):,} topics**: create them, 100 in a request", LINEAR):
        for first in range(0, len(names), 100):
            meter.call(requests.create_topics(names[first:first + 100]))
    wait_for("the partitions", lambda: meter.call(list_offsets(topics)))
    meter.measure("create one", CONSTANT, (requests.create_topics([name]) for name in extra))
    meter.measure("alter one", CONSTANT, map(alter, extra))
    meter.measure("Metadata of one", CONSTANT, (Request("Metadata", 12, Topics=[dict(Name=name)]) for name in extra))
    deletions = (Request("DeleteTopics", 4, TopicNames=[name], TimeoutMs=TIMEOUT_MS) for name in extra)
    meter.measure("delete one", CONSTANT, deletions)
    resources = [dict(ResourceType=TOPIC_RESOURCE, ResourceName=name, ConfigurationKeys=None) for name in names]
    meter.measure("DescribeConfigs of all", LINEAR, [Request("DescribeConfigs", 4, Resources=resources)] * 3)
    read_all(meter, topics)
    groups.many_subscribed_topics(meter, names)


def many_partitions(meter: Meter) -> None:
    count = meter.scaled(PARTITIONS) // 2
    topics = {"orders": count, "payments": count}
    with meter.measuring(f"**{2 * count:,} partitions** in two topics: create them", LINEAR):
        meter.call(requests.create_topics(topics, count))
        wait_for("the partitions", lambda: meter.call(list_offsets(topics)))
    meter.measure("Produce to all", LINEAR, [requests.produce(topics)])
    read_all(meter, topics)
    groups.many_subscribed_partitions(meter, topics)
    transactions.many_participants(meter, topics)


def read_all(meter: Meter, topics: Topics) -> None:
    meter.measure("Metadata of all", LINEAR, [Request("Metadata", 12, Topics=[dict(Name=name) for name in topics])] * 3)
    meter.measure("DescribeLogDirs", LINEAR, [Request("DescribeLogDirs", 4, Topics=None)] * 3)
    meter.measure("ListOffsets of all", LINEAR, [list_offsets(topics)] * 3)
    reads = [
        dict(Topic=name, Partitions=[dict(Partition=at, PartitionMaxBytes=1024) for at in range(count)])
        for name, count in topics.items()
    ]
    meter.measure("Fetch from all", LINEAR, [Request("Fetch", 12, Topics=reads)] * 3)
    meter.measure("commit all offsets", LINEAR, [requests.commit("reader", topics)] * 3)
    meter.measure("commit one of them", CONSTANT, [requests.commit("reader", {next(iter(topics)): 1})] * 15)
    meter.measure("fetch all offsets", LINEAR, [requests.fetch_offsets("reader")] * 3)
    indexes = [dict(Name=name, Partitions=[dict(PartitionIndex=at) for at in range(topics[name])]) for name in topics]
    meter.measure("delete all offsets", LINEAR, [Request("OffsetDelete", 0, GroupId="reader", Topics=indexes)])
    with meter.measuring("`quire cluster status`, `quire topic list`", LINEAR):
        meter.quire("cluster", "status")
        meter.quire("topic", "list")


def list_offsets(topics: Topics) -> Request:
    ends = [dict(Name=name, Partitions=[dict(PartitionIndex=at, Timestamp=-1) for at in range(topics[name])]) for name in topics]
    return Request("ListOffsets", 7, ReplicaId=-1, Topics=ends)


def alter(name: str) -> Request:
    resource = dict(ResourceType=TOPIC_RESOURCE, ResourceName=name, Configs=[dict(Name="retention.ms", Value="86400000")])
    return Request("IncrementalAlterConfigs", 1, Resources=[resource])
