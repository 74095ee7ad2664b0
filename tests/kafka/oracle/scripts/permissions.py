"""Every API, for users who lack a permission: existing, missing and invalid resources, alone and beside allowed ones."""
import struct
from collections.abc import Callable, Iterator
from typing import Any

from harness.processes import wait_for

from ..access import AccessScript, User, entry
from ..batches import batch
from .acls import ALLOW, ANY
from .descriptions import OFFSETS
from .share_groups import ACCEPT, join_until_assigned, without_counters
from .transactions import TRANSACTIONAL
from .users import upsertion

Requests = Callable[[User], None]
# Each topic's name and id.
Topics = list[tuple[str, bytes]]
MISSING, INVALID, UNKNOWN_ID = "guarded-missing", "guarded/invalid", b"an unknown topic"
# Topics have one partition.
PARTITIONS = [0, 7]
TOPIC, BROKER, LOGGER, CLIENT_METRICS, GROUP = 2, 4, 8, 16, 32
SCRIPTS: list[AccessScript] = []


def needs(api: str, *permissions: str) -> Callable[[Requests], Requests]:
    def register(requests: Requests) -> Requests:
        SCRIPTS.append(AccessScript(api, permissions, requests))
        return requests

    return register


def existing(user: User) -> Topics:
    """A guarded topic and an open one. The users of a round share them."""
    return [(name, user.topic_id(name)) for name in (f"guarded-{user.name}", f"open-{user.name}")]


def topic_lists(user: User) -> Iterator[tuple[str, Topics]]:
    both = existing(user)
    yield "existing topic", both[:1]
    yield "missing topic", [(MISSING, UNKNOWN_ID)]
    yield "invalid topic", [(INVALID, UNKNOWN_ID)]
    yield "mixed topics", [*both, ("open-missing", UNKNOWN_ID)]


def ours(user: User, items: str, key: str) -> Callable[[Any], None]:
    """Drops the resources of other rounds and scripts from a list."""
    return lambda answer: answer.update({items: [one for one in answer[items] if f"{user.name}-" in f"{one[key]}-"]})


def wait_for_groups(user: User) -> None:
    call = user.admin.connection.call
    wait_for("a coordinator", lambda: not call("FindCoordinator", 0, Key=user.name)["ErrorCode"])
    wait_for("all offsets", lambda: not call("ListGroups", 0)["ErrorCode"])
    wait_for("its offsets", lambda: not call("OffsetFetch", 2, GroupId=user.guarded)["ErrorCode"])


def groups(user: User) -> dict[str, str]:
    """Gives the user's guarded and open group offsets of both topics. Returns a group for each step."""
    wait_for_groups(user)
    topics = [dict(Name=name, Partitions=[dict(CommittedOffset=0)]) for name, _ in existing(user)]
    for group in (user.guarded, user.open):
        answer = user.admin.connection.call("OffsetCommit", 7, GroupId=group, Topics=topics)
        assert not any(one["Partitions"][0]["ErrorCode"] for one in answer["Topics"]), answer
    return {"existing group": user.guarded, "missing group": f"{user.guarded}-missing", "group without a name": ""}


def producer(user: User, name: str = "") -> dict[str, Any]:
    """Registers a transactional id, by default the user's guarded one."""
    name, call = name or user.guarded, user.admin.connection.call
    wait_for("a coordinator", lambda: not call("FindCoordinator", 1, Key=name, KeyType=1)["ErrorCode"])

    def register() -> Any:
        answer = call("InitProducerId", 4, TransactionalId=name, TransactionTimeoutMs=900_000)
        return not answer["ErrorCode"] and answer

    answer = wait_for("a producer id", register)
    return dict(TransactionalId=name, ProducerId=answer["ProducerId"], ProducerEpoch=answer["ProducerEpoch"])


def below_version_4(**body: Any) -> dict[str, Any]:
    return {f"V3AndBelow{name}": value for name, value in body.items()}


def open_transaction(user: User, name: str = "") -> dict[str, Any]:
    sender, topics = producer(user, name), [dict(Name=topic, Partitions=[0]) for topic, _ in existing(user)]
    user.admin.ask("AddPartitionsToTxn", None, **below_version_4(**sender, Topics=topics))
    return sender


def with_names(user: User, items: str) -> Callable[[Any], None]:
    """Gives names to topics that an answer has only by id, because the order of a list is not compared."""
    names = {id: name for name, id in existing(user)}

    def adjust(answer: Any) -> None:
        for owner in answer.get("Groups", [answer]):
            for topic in owner[items]:
                if "TopicId" in topic:
                    topic["Name"] = names.get(topic.pop("TopicId"), "unknown")

    return adjust


# Records


@needs("Produce", "Write topic", "Write id")
def produce(user: User) -> None:
    def send(step: str, topics: Topics, records: bytes, **fields: Any) -> None:
        partitions = [dict(Index=index, Records=records) for index in PARTITIONS]
        data = [dict(Name=name, TopicId=id, PartitionData=partitions) for name, id in topics]
        user.send(step, with_names(user, "Responses"), **dict(Acks=-1, TimeoutMs=30_000, TopicData=data) | fields)

    sender = open_transaction(user)
    for step, topics in topic_lists(user):
        send(step, topics, batch())
    send("invalid acks", topics, batch(), Acks=2)
    send("plain batch and an id", topics, batch(), TransactionalId=user.guarded)
    records = batch(producer=sender["ProducerId"], epoch=sender["ProducerEpoch"], sequence=0, attributes=TRANSACTIONAL)
    send("transaction", topics, records, TransactionalId=user.guarded)
    send("transaction and no id", topics, records)


@needs("Fetch", "Read topic")
def fetch(user: User) -> None:
    def by_partition(answer: Any) -> None:
        """Kafka lists a topic a second time for its failed partitions."""
        with_names(user, "Responses")(answer)
        named = [(topic.get("Topic") or topic["Name"], one) for topic in answer["Responses"] for one in topic["Partitions"]]
        answer["Responses"] = {f"[{name} {one['PartitionIndex']}]": one for name, one in named}

    partitions = [dict(Partition=index, PartitionMaxBytes=1000) for index in PARTITIONS]
    for step, topics in topic_lists(user):
        wanted = [dict(Topic=name, TopicId=id, Partitions=partitions) for name, id in topics]
        user.send(step, by_partition, Topics=wanted)
    user.send("replica 0", by_partition, Topics=wanted[:1], ReplicaId=0, ReplicaState=dict(ReplicaId=0))


@needs("ListOffsets", "Describe topic")
def list_offsets(user: User) -> None:
    partitions = [dict(PartitionIndex=index, Timestamp=-1) for index in PARTITIONS]
    for step, topics in [*topic_lists(user), ("internal topic", [(OFFSETS, UNKNOWN_ID)])]:
        user.send(step, ReplicaId=-1, Topics=[dict(Name=name, Partitions=partitions) for name, _ in topics])


@needs("OffsetForLeaderEpoch", "Describe topic")
def epoch_ends(user: User) -> None:
    partitions = [dict(Partition=index, LeaderEpoch=-1) for index in PARTITIONS]
    for step, topics in topic_lists(user):
        user.send(step, ReplicaId=-1, Topics=[dict(Topic=name, Partitions=partitions) for name, _ in topics])


@needs("DeleteRecords", "Delete topic")
def delete_records(user: User) -> None:
    partitions = [dict(PartitionIndex=index) for index in PARTITIONS]
    for step, topics in topic_lists(user):
        user.send(step, TimeoutMs=30_000, Topics=[dict(Name=name, Partitions=partitions) for name, _ in topics])


@needs("DescribeProducers", "Read topic")
def describe_producers(user: User) -> None:
    for step, topics in topic_lists(user):
        user.send(step, Topics=[dict(Name=name, PartitionIndexes=PARTITIONS) for name, _ in topics])


# Topics and settings


@needs("Metadata", "Describe topic", "Create topic", "Describe cluster")
def metadata(user: User) -> None:
    options = dict(AllowAutoTopicCreation=False, IncludeTopicAuthorizedOperations=True, IncludeClusterAuthorizedOperations=True)
    for step, topics in topic_lists(user):
        # Earlier versions always create a missing topic.
        if user.version >= 4 or step in ("existing topic", "invalid topic"):
            user.send(step, Topics=[dict(Name=name) for name, _ in topics], **options)
    for step, (_, id) in zip(("guarded id", "open id", "unknown id"), topics if user.version >= 12 else []):
        user.send(step, Topics=[dict(Name=None, TopicId=id)], **options)
    user.send("auto-creation", Topics=[dict(Name=f"guarded-new-{user.guarded}")], AllowAutoTopicCreation=True)
    if user.version == 12:
        names = [name for name, _ in existing(user)]
        listed = user.ask("Metadata", None, Topics=None)["Topics"]
        user.record("Metadata", "all topics", {"Topics": [one for one in listed if one["Name"] in names]})


@needs("DescribeTopicPartitions", "Describe topic")
def describe_partitions(user: User) -> None:
    for step, topics in topic_lists(user):
        user.send(step, Topics=[dict(Name=name) for name, _ in topics])
    user.send("all topics", ours(user, "Topics", "Name"))


@needs("CreateTopics", "Create topic", "DescribeConfigs topic")
def create_topics(user: User) -> None:
    def without_settings(answer: Any) -> None:
        answer["Topics"].sort(key=lambda topic: topic["Name"])
        for topic in answer["Topics"]:
            topic["Configs"] = topic.get("Configs") and "some"

    def send(step: str, *names: str, validate: bool = False, **fields: Any) -> None:
        topics = [dict(Name=name, NumPartitions=1, ReplicationFactor=1) | fields for name in names]
        user.send(step, without_settings, Topics=topics, validateOnly=validate)

    send("new topic", user.guarded)
    send("mixed topics", MISSING, "open-missing", *(name for name, _ in existing(user)), validate=True)
    send("invalid topic", INVALID)
    send("one topic twice", MISSING, MISSING)
    send("no partitions", MISSING, NumPartitions=0)
    send("counts and an assignment", MISSING, Assignments=[dict(BrokerIds=[1])])
    send("null setting", MISSING, Configs=[dict(Name="retention.ms", Value=None)])


@needs("CreatePartitions", "Alter topic")
def create_partitions(user: User) -> None:
    for step, topics in [*topic_lists(user), ("one topic twice", existing(user)[:1] * 2)]:
        wanted = [dict(Name=name, Count=2, Assignments=None) for name, _ in topics]
        user.send(step, Topics=wanted, TimeoutMs=30_000, ValidateOnly=True)


@needs("DeleteTopics", "Delete topic", "Describe topic")
def delete_topics(user: User) -> None:
    def by_name(answer: Any) -> None:
        answer["Responses"].sort(key=lambda topic: topic["Name"])

    def send(step: str, *names: str) -> None:
        user.send(step, by_name, TopicNames=names, Topics=[dict(Name=name) for name in names], TimeoutMs=30_000)

    user.topic_id(user.guarded)
    send("one topic twice", user.guarded, user.guarded)
    send("mixed topics", user.guarded, MISSING, INVALID, "open-missing")
    if user.version >= 6:
        for step, id in {"guarded id": user.topic_id(f"{user.guarded}-id"), "unknown id": UNKNOWN_ID}.items():
            user.send(step, Topics=[dict(Name=None, TopicId=id)], TimeoutMs=30_000)


def config_resources(user: User) -> Iterator[tuple[str, list[dict[str, Any]]]]:
    for step, topics in topic_lists(user):
        yield step, [dict(ResourceType=TOPIC, ResourceName=name) for name, _ in topics]
    others = {"this broker": (BROKER, "1"), "all brokers": (BROKER, ""), "loggers": (LOGGER, "1")}
    for step, (kind, name) in (others | {"client metrics": (CLIENT_METRICS, "m"), "group": (GROUP, user.guarded)}).items():
        yield step, [dict(ResourceType=kind, ResourceName=name)]


@needs("DescribeConfigs", "DescribeConfigs topic", "DescribeConfigs group", "DescribeConfigs cluster")
def describe_configs(user: User) -> None:
    for step, resources in config_resources(user):
        user.send(step, Resources=[one | dict(ConfigurationKeys=["cleanup.policy"]) for one in resources])


@needs("AlterConfigs", "AlterConfigs topic", "AlterConfigs group", "AlterConfigs cluster")
@needs("IncrementalAlterConfigs", "AlterConfigs topic", "AlterConfigs group", "AlterConfigs cluster")
def alter_configs(user: User) -> None:
    for step, resources in config_resources(user):
        user.send(step, Resources=resources, ValidateOnly=True)
    topic = dict(ResourceType=TOPIC, ResourceName=existing(user)[0][0])
    user.send("unknown setting", Resources=[topic | dict(Configs=[dict(Name="unknown", Value="1")])], ValidateOnly=True)


@needs("ListConfigResources", "DescribeConfigs cluster", "Describe topic")
def list_config_resources(user: User) -> None:
    names = [name for name, _ in existing(user)]
    answer = user.ask(user.api, None, ResourceTypes=[TOPIC])
    answer["ConfigResources"] = [one for one in answer["ConfigResources"] if one["ResourceName"] in names]
    user.record(user.api, "topics", answer)


# Groups


@needs("FindCoordinator", "Describe group", "Describe id")
def find_coordinator(user: User) -> None:
    wait_for_groups(user)
    producer(user)
    for kind, step in enumerate(("group", "transactional id")):
        user.send(step, KeyType=kind, Key=user.guarded, CoordinatorKeys=[user.guarded, user.open])
        user.send(f"{step} without a name", KeyType=kind, CoordinatorKeys=[""])


@needs("JoinGroup", "Read group")
def join_group(user: User) -> None:
    topic = existing(user)[0][0].encode()
    protocols = [dict(Name="range", Metadata=struct.pack(">hih", 0, 1, len(topic)) + topic + struct.pack(">i", -1))]
    body = dict(SessionTimeoutMs=600_000, RebalanceTimeoutMs=600_000, ProtocolType="consumer", Protocols=protocols)
    for step, group in groups(user).items():
        user.send(step, GroupId=group, **body)
    user.send("unknown member", GroupId=user.guarded, MemberId="nobody", **body)
    user.send("no session", GroupId=user.guarded, **body | dict(SessionTimeoutMs=0))
    user.send("no protocols", GroupId=user.guarded, **body | dict(Protocols=[]))


@needs("SyncGroup", "Read group")
@needs("Heartbeat", "Read group")
@needs("LeaveGroup", "Read group")
def member_requests(user: User) -> None:
    fields: dict[str, Any] = {"SyncGroup": dict(ProtocolType="consumer", ProtocolName="range"), "Heartbeat": {}}
    fields["LeaveGroup"] = dict(Members=[dict(MemberId="nobody")])
    for step, group in groups(user).items():
        user.send(step, GroupId=group, MemberId="nobody", **fields[user.api])


@needs("OffsetCommit", "Read group", "Read topic")
def commit_offsets(user: User) -> None:
    groups(user)
    partitions = [dict(PartitionIndex=index) for index in PARTITIONS]
    for step, topics in topic_lists(user):
        wanted = [dict(Name=name, TopicId=id, Partitions=partitions) for name, id in topics]
        user.send(step, with_names(user, "Topics"), GroupId=user.guarded, Topics=wanted)
    user.send("missing group", with_names(user, "Topics"), GroupId=f"{user.guarded}-missing", Topics=wanted)
    member = dict(MemberId="nobody", GenerationIdOrMemberEpoch=1)
    user.send("unknown member", with_names(user, "Topics"), GroupId=user.guarded, Topics=wanted, **member)


@needs("OffsetFetch", "Describe group", "Describe topic")
def fetch_offsets(user: User) -> None:
    def send(step: str, group: str, topics: Topics | None) -> None:
        by_name = None if topics is None else [dict(Name=name, PartitionIndexes=PARTITIONS) for name, _ in topics]
        by_id = None if topics is None else [dict(Name=name, TopicId=id, PartitionIndexes=PARTITIONS) for name, id in topics]
        both = [dict(GroupId=one, Topics=by_id) for one in (group, user.open)]
        user.send(step, with_names(user, "Topics"), GroupId=group, Topics=by_name, Groups=both)

    for step, group in groups(user).items():
        send(step, group, None if user.version >= 2 else existing(user))
    for step, topics in topic_lists(user):
        send(step, user.guarded, topics)


@needs("OffsetDelete", "Delete group", "Read topic")
def delete_offsets(user: User) -> None:
    partitions = [dict(PartitionIndex=index) for index in PARTITIONS]
    for step, topics in topic_lists(user):
        for which, group in groups(user).items():
            user.send(f"{step} of {which}", GroupId=group, Topics=[dict(Name=name, Partitions=partitions) for name, _ in topics])


@needs("DescribeGroups", "Describe group")
def describe_groups(user: User) -> None:
    user.send("mixed groups", Groups=[*groups(user).values(), user.open], IncludeAuthorizedOperations=True)


@needs("DeleteGroups", "Delete group", "Read topic")
def delete_groups(user: User) -> None:
    user.send("mixed groups", GroupsNames=[*groups(user).values(), user.open])


@needs("ListGroups", "Describe group", "Describe cluster")
def list_groups(user: User) -> None:
    groups(user)
    user.send("all groups", ours(user, "Groups", "GroupId"))


def joining(group: str, topics: Topics) -> dict[str, Any]:
    names = [name for name, _ in topics]
    return dict(GroupId=group, MemberId="a", RebalanceTimeoutMs=60_000, TopicPartitions=[], SubscribedTopicNames=names)


@needs("ConsumerGroupHeartbeat", "Read group", "Describe topic")
def consumer_heartbeat(user: User) -> None:
    def summarize(answer: Any) -> None:
        answer.update({name: min(answer[name], 1) for name in ("MemberEpoch", "HeartbeatIntervalMs")})
        answer["Assignment"] = answer["Assignment"] and len(answer["Assignment"]["TopicPartitions"])

    for step, group in groups(user).items():
        user.send(step, summarize, **joining(group, existing(user)))
    for number, (step, topics) in enumerate(topic_lists(user)):
        user.send(step, summarize, **joining(f"{user.guarded}-{number}", topics))
    user.send("unknown assignor", ServerAssignor="unknown", **joining(user.guarded, topics))
    user.send("no timeout", **joining(user.guarded, topics) | dict(RebalanceTimeoutMs=-1))
    user.send("leave", GroupId=user.guarded, MemberId="a", MemberEpoch=-1)


@needs("ConsumerGroupDescribe", "Describe group", "Describe topic")
def consumer_describe(user: User) -> None:
    def summarize(answer: Any) -> None:
        for group in answer["Groups"]:
            group.update(GroupEpoch=None, AssignmentEpoch=None, Members=len(group["Members"]))

    def send(step: str, *names: str) -> None:
        user.send(step, summarize, GroupIds=names, IncludeAuthorizedOperations=True)

    send("classic groups", *groups(user).values(), user.open)
    user.admin.ask("ConsumerGroupHeartbeat", None, **joining(user.guarded, existing(user)))
    send("assigned topic", user.guarded)
    user.admin.ask("ConsumerGroupHeartbeat", None, **joining(user.open, [existing(user)[1], (MISSING, UNKNOWN_ID)]))
    send("topics that are not assigned", user.open)


# Share groups


def share_group(user: User, *, is_empty: bool = False) -> str:
    """Makes the user's guarded group a share group with start offsets in both topics."""
    wait_for_groups(user)
    names = [name for name, _ in existing(user)]
    topics = [dict(TopicName=name, Partitions=[dict(PartitionIndex=0, StartOffset=0)]) for name in names]
    user.admin.ask("AlterShareGroupOffsets", None, GroupId=user.guarded, Topics=topics)
    if not is_empty:
        join_until_assigned(user.admin, user.guarded, names)
    return user.guarded


@needs("ShareGroupHeartbeat", "Read group", "Describe topic")
def share_heartbeat(user: User) -> None:
    wait_for_groups(user)
    for number, (step, topics) in enumerate(topic_lists(user)):
        body = dict(GroupId=f"{user.guarded}-{number}", MemberId="a", SubscribedTopicNames=[name for name, _ in topics])
        user.send(step, lambda answer: answer.update(without_counters(answer), Assignment=None), **body)


@needs("ShareGroupDescribe", "Describe group", "Describe topic")
def share_describe(user: User) -> None:
    def summarize(answer: Any) -> None:
        for group in answer["Groups"]:
            group.update(without_counters(group), Members=len(group["Members"]))

    user.send("mixed groups", summarize, GroupIds=[share_group(user), user.open], IncludeAuthorizedOperations=True)


@needs("ShareFetch", "Read group", "Read topic")
@needs("ShareAcknowledge", "Read group", "Read topic")
def share_session(user: User) -> None:
    def summarize(answer: Any) -> None:
        answer.update(without_counters(answer))
        with_names(user, "Responses")(answer)

    session = dict(GroupId=share_group(user), MemberId="a")
    ids = [id for _, id in existing(user)]
    topics = [dict(TopicId=id, Partitions=[dict(PartitionIndex=0)]) for id in ids]
    user.ask("ShareFetch", None, **session, MaxWaitMs=300, MinBytes=1, MaxRecords=1, BatchSize=1, Topics=topics)
    batches = [dict(FirstOffset=0, LastOffset=0, AcknowledgeTypes=[ACCEPT])]
    topics = [dict(TopicId=id, Partitions=[dict(PartitionIndex=0, AcknowledgementBatches=batches)]) for id in ids]
    limits = dict(MaxRecords=1, BatchSize=1) if user.api == "ShareFetch" else {}
    user.send("mixed topics", summarize, **session, **limits, ShareSessionEpoch=1, Topics=topics)


@needs("DescribeShareGroupOffsets", "Describe group", "Describe topic")
def describe_share_offsets(user: User) -> None:
    group = share_group(user, is_empty=True)
    for step, topics in topic_lists(user):
        user.send(step, Groups=[dict(GroupId=group, Topics=[dict(TopicName=name, Partitions=[0]) for name, _ in topics])])
    user.send("all topics", Groups=[dict(GroupId=group, Topics=None)])


@needs("AlterShareGroupOffsets", "Read group", "Read topic")
@needs("DeleteShareGroupOffsets", "Delete group", "Read topic")
def change_share_offsets(user: User) -> None:
    fields = dict(Partitions=[dict(PartitionIndex=0, StartOffset=0)]) if user.api.startswith("Alter") else {}
    for step, topics in topic_lists(user):
        user.send(step, GroupId=share_group(user, is_empty=True), Topics=[dict(TopicName=name, **fields) for name, _ in topics])


# Transactions


@needs("InitProducerId", "Write id", "IdempotentWrite cluster")
def init_producer(user: User) -> None:
    producer(user)
    for step, name in {"idempotent": None, "existing id": user.guarded, "new id": f"{user.guarded}-new", "empty id": ""}.items():
        user.send(step, TransactionalId=name, TransactionTimeoutMs=60_000)
    user.send("no timeout", TransactionalId=user.guarded)
    user.send("no epoch", TransactionalId=user.guarded, TransactionTimeoutMs=60_000, ProducerId=5)


@needs("AddPartitionsToTxn", "Write id", "Write topic")
def add_partitions(user: User) -> None:
    sender = producer(user)
    for step, topics in topic_lists(user):
        wanted = [dict(Name=name, Partitions=[0]) for name, _ in topics]
        user.send(step, **below_version_4(**sender, Topics=wanted))
    for step, name in {"missing id": MISSING, "empty id": ""}.items():
        user.send(step, **below_version_4(TransactionalId=name, Topics=wanted[:2]))


def senders(user: User) -> dict[str, dict[str, Any]]:
    wait_for_groups(user)
    return {"existing id": open_transaction(user), "missing id": dict(TransactionalId=MISSING), "empty id": {}}


@needs("AddOffsetsToTxn", "Write id", "Read group")
def add_offsets(user: User) -> None:
    for step, sender in senders(user).items():
        user.send(step, GroupId=user.guarded, **sender)


@needs("EndTxn", "Write id")
def end_transaction(user: User) -> None:
    for step, sender in senders(user).items():
        user.send(step, Committed=True, **sender)


@needs("TxnOffsetCommit", "Write id", "Read group", "Read topic")
def commit_in_transaction(user: User) -> None:
    by_step, partitions = senders(user), [dict(PartitionIndex=index) for index in PARTITIONS]
    sender = by_step.pop("existing id")
    user.admin.ask("AddOffsetsToTxn", None, GroupId=user.guarded, **sender)
    for step, topics in topic_lists(user):
        wanted = [dict(Name=name, TopicId=id, Partitions=partitions) for name, id in topics]
        user.send(step, with_names(user, "Topics"), GroupId=user.guarded, Topics=wanted, **sender)
    for step, sender in by_step.items():
        user.send(step, with_names(user, "Topics"), GroupId=user.guarded, Topics=wanted, **sender)


@needs("DescribeTransactions", "Describe id", "Describe topic")
def describe_transactions(user: User) -> None:
    def without_times(answer: Any) -> None:
        for state in answer["TransactionStates"]:
            state["TransactionStartTimeMs"] = min(state["TransactionStartTimeMs"], 1)

    names = [open_transaction(user, name)["TransactionalId"] for name in (user.guarded, user.open)]
    user.send("mixed ids", without_times, TransactionalIds=[*names, MISSING, ""])


@needs("ListTransactions", "Describe id")
def list_transactions(user: User) -> None:
    ids = [producer(user, name)["ProducerId"] for name in (user.guarded, user.open)]
    user.send("mixed ids", lambda answer: answer["TransactionStates"].sort(key=str), ProducerIdFilters=ids)


@needs("WriteTxnMarkers", "Alter cluster")
def write_markers(user: User) -> None:
    for step, topics in topic_lists(user):
        user.send(step, Markers=[dict(ProducerId=5, Topics=[dict(Name=name, PartitionIndexes=PARTITIONS) for name, _ in topics])])


# The cluster


@needs("DescribeCluster", "Describe cluster", "Create cluster")
def describe_cluster(user: User) -> None:
    user.send("operations", IncludeClusterAuthorizedOperations=True)


@needs("DescribeQuorum", "Describe cluster")
def describe_quorum(user: User) -> None:
    def summarize(answer: Any) -> None:
        answer.update(Topics=len(answer["Topics"]), Nodes=len(answer.get("Nodes", [])))

    for step, name in {"existing log": "__cluster_metadata", "missing log": MISSING}.items():
        user.send(step, summarize, Topics=[dict(TopicName=name, Partitions=[{}])])


@needs("DescribeLogDirs", "Describe cluster", "Describe topic")
def describe_log_dirs(user: User) -> None:
    def without_sizes(answer: Any) -> None:
        for result in answer["Results"]:
            result["Topics"] = [dict(Name=topic["Name"]) for topic in result["Topics"]]

    topics = dict(topic_lists(user))["mixed topics"]
    user.send("mixed topics", without_sizes, Topics=[dict(Topic=name, Partitions=PARTITIONS) for name, _ in topics])


@needs("ElectLeaders", "Alter cluster")
def elect_leaders(user: User) -> None:
    for step, topics in topic_lists(user):
        user.send(step, TopicPartitions=[dict(Topic=name, Partitions=PARTITIONS) for name, _ in topics])
    user.send("all topics", lambda answer: answer.pop("ReplicaElectionResults"), TopicPartitions=None)


@needs("AlterPartitionReassignments", "Alter cluster")
def reassign(user: User) -> None:
    partitions = [dict(PartitionIndex=index, Replicas=[1]) for index in PARTITIONS]
    for step, topics in topic_lists(user):
        user.send(step, Topics=[dict(Name=name, Partitions=partitions) for name, _ in topics])


@needs("ListPartitionReassignments", "Describe cluster")
def list_reassignments(user: User) -> None:
    for step, topics in topic_lists(user):
        user.send(step, Topics=[dict(Name=name, PartitionIndexes=PARTITIONS) for name, _ in topics])
    user.send("all topics", Topics=None)


@needs("CreateAcls", "Alter cluster")
def create_acls(user: User) -> None:
    user.send("valid and invalid", Creations=[entry(user.guarded, ALLOW, "Read topic", name) for name in ("t", "")])


@needs("DescribeAcls", "Describe cluster")
@needs("DeleteAcls", "Alter cluster")
def select_acls(user: User) -> None:
    user.admin.ask("CreateAcls", None, Creations=[entry(user.guarded, ALLOW, "Read topic", "t")])
    user.admin.settle()
    for step, name in {"existing entry": user.guarded, "missing entry": MISSING}.items():
        chosen: dict[str, Any] = dict.fromkeys(["ResourceTypeFilter", "PatternTypeFilter", "Operation", "PermissionType"], ANY)
        chosen |= dict(ResourceNameFilter=None, HostFilter=None, PrincipalFilter=f"User:{name}")
        user.send(step, **dict(Filters=[chosen]) if user.api == "DeleteAcls" else chosen)


@needs("DescribeClientQuotas", "DescribeConfigs cluster")
def describe_quotas(user: User) -> None:
    for kind in ("user", "unknown"):
        user.send(f"type {kind}", Components=[dict(EntityType=kind, Match=MISSING)])


@needs("AlterClientQuotas", "AlterConfigs cluster")
def alter_quotas(user: User) -> None:
    for key in ("producer_byte_rate", "unknown"):
        change = dict(Entity=[dict(EntityType="user", EntityName=MISSING)], Ops=[dict(Key=key, Value=1e6)])
        user.send(f"key {key}", Entries=[change], ValidateOnly=True)


@needs("DescribeUserScramCredentials", "Describe cluster")
def describe_credentials(user: User) -> None:
    for step, name in {"existing user": f"{user.api}-0", "missing user": MISSING}.items():
        user.send(step, Users=[dict(Name=name)])


@needs("AlterUserScramCredentials", "Alter cluster")
def alter_credentials(user: User) -> None:
    upsertions = [upsertion(user.guarded), upsertion(user.open, Iterations=1)]
    user.send("mixed users", Upsertions=upsertions, Deletions=[dict(Name=MISSING, Mechanism=1)])


@needs("ApiVersions")
def api_versions(user: User) -> None:
    answer = user.ask(user.api, None, ClientSoftwareName="oracle", ClientSoftwareVersion="1")
    user.record(user.api, "after a login", {"ErrorCode": answer["ErrorCode"]})


@needs("SaslHandshake")
@needs("SaslAuthenticate")
def second_login(user: User) -> None:
    if (user.api, user.version) == ("SaslHandshake", 1):  # this version starts a new login
        user.send("after a login", lambda answer: answer.pop("Mechanisms"), Mechanism="SCRAM-SHA-256")
    else:
        user.send("after a login")
