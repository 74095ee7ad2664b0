"""The requests that several scenarios send."""
from collections.abc import Iterable

from oracle.batches import batch

from .wire import Request

# The number of partitions of each topic.
Topics = dict[str, int]
TIMEOUT_MS = 80_000


def create_topics(names: Iterable[str], partitions: int = 1) -> Request:
    topics = [dict(Name=name, NumPartitions=partitions, ReplicationFactor=1) for name in names]
    return Request("CreateTopics", 4, Topics=topics, timeoutMs=TIMEOUT_MS)


def produce(topics: Topics) -> Request:
    records = batch()
    data = [dict(Name=name, PartitionData=[dict(Index=at, Records=records) for at in range(topics[name])]) for name in topics]
    return Request("Produce", 9, Acks=-1, TimeoutMs=TIMEOUT_MS, TopicData=data)


def commit(group: str, topics: Topics) -> Request:
    offsets = [dict(Name=name, Partitions=[dict(PartitionIndex=at) for at in range(topics[name])]) for name in topics]
    return Request("OffsetCommit", 8, GroupId=group, Topics=offsets)


def fetch_offsets(group: str) -> Request:
    return Request("OffsetFetch", 7, GroupId=group, Topics=None)


def heartbeat(group: str, member: str, epoch: int, **fields: object) -> Request:
    return Request("ConsumerGroupHeartbeat", 1, GroupId=group, MemberId=member, MemberEpoch=epoch, **fields)


def join(group: str, member: str, topics: Iterable[str] = (), pattern: str | None = None) -> Request:
    subscription = dict(SubscribedTopicNames=list(topics), SubscribedTopicRegex=pattern)
    return heartbeat(group, member, 0, RebalanceTimeoutMs=TIMEOUT_MS, TopicPartitions=[], **subscription)


def init_transactions(name: str) -> Request:
    return Request("InitProducerId", 2, TransactionalId=name, TransactionTimeoutMs=TIMEOUT_MS)
