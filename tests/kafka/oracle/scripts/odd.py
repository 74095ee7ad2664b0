"""Requests that no careful client sends. Clients are written against what Kafka accepts, so Quire must accept the same.

Each request has a connection of its own, because a broker may close it. Kafka 4.4 never answers these, so they are left out:
Produce without topics or with null records, JoinGroup with one protocol twice, and AlterConfigs with one topic twice.
"""
import struct
from typing import Any

from harness.processes import wait_for

from ..batches import batch
from ..codec import UNKNOWN_TAGS, Length
from ..dialogue import Dialogue
from ..schema import layout
from .groups import Group
from .records import filled_log
from .topics import TOPIC

Fields = dict[str, Any]
MEMBER_ID_REQUIRED = 79


def is_flexible(talk: Dialogue, api: str) -> bool:
    return bool(layout(f"{api}Request", talk.versions[api]).is_flexible)


def odd_bytes(talk: Dialogue) -> None:
    log = filled_log(talk)
    topics = [dict(Name=talk.name)]
    talk.probe("Metadata", "bytes behind the last field", suffix=b"\0\1\2", Topics=topics)
    talk.probe("Produce", "bytes behind the last field", suffix=b"\xff", **log.request(batch()))
    talk.probe("SaslHandshake", "bytes behind the last field", suffix=b"\0", Mechanism="PLAIN")
    for step, client in {"null": None, "empty": b"", "long": b"c" * 32767, "binary": b"\xff\0\n"}.items():
        talk.probe("Metadata", f"{step} client id", client=client, Topics=topics)
    talk.probe("Metadata", "null name", Topics=[dict(Name=Length(-1))])
    talk.probe("Metadata", "name is not UTF-8", Topics=[dict(Name=b"gr\xf6\xdfe")], AllowAutoTopicCreation=False)
    talk.probe("Metadata", "more elements than bytes", Topics=Length(1000))
    talk.probe("ListOffsets", "null list", ReplicaId=-1, Topics=Length(-1))
    if is_flexible(talk, "Metadata"):
        tags: Fields = {UNKNOWN_TAGS: [(tag, b"?") for tag in [*range(200, 100, -1), 200]]}
        talk.probe("Metadata", "tags out of order", Topics=topics, **tags)
    if not is_flexible(talk, "Produce"):
        talk.probe("Produce", "length below -1", TransactionalId=Length(-7), **log.request(batch()))
    if talk.versions["Metadata"] == 0:
        for api, version in [("Metadata", 99), ("Metadata", -1), ("Produce", 2), ("Fetch", 3), ("ListOffsets", 0)]:
            talk.probe(api, f"version {version}", version=version)
    if talk.versions["ApiVersions"] >= 3:
        answer = talk.probe("ApiVersions", None, ClientSoftwareName="odd name!", ClientSoftwareVersion="")
        talk.record("ApiVersions", "odd software name", {"ErrorCode": answer["ErrorCode"]})


def odd_sizes(talk: Dialogue) -> None:
    """Only whether they are answered."""
    if talk.versions["DescribeLogDirs"] != 4:
        return
    for step, topics in {
        "65,000 elements": [dict(Topic="unknown", Partitions=list(range(65_000)))],
        "70,000 elements": [dict(Topic="unknown", Partitions=list(range(70_000)))],
        "5 MiB": [dict(Topic="u" * 32_000)] * 164,
        "9 MiB": [dict(Topic="u" * 32_000)] * 295,
    }.items():
        answer = talk.probe("DescribeLogDirs", None, Topics=topics)
        talk.record("DescribeLogDirs", step, answer if isinstance(answer, str) else {"ErrorCode": answer["ErrorCode"]})


def odd_metadata(talk: Dialogue) -> None:
    id = talk.create(talk.name)
    for step, topics in {
        "empty name": [dict(Name="")],
        "long name": [dict(Name="n" * 250)],
        "named twice": [dict(Name=talk.name)] * 2,
        "name and id": [dict(Name=talk.name, TopicId=id)],
        "name and another id": [dict(Name=talk.name, TopicId=b"an unknown topic")],
    }.items():
        talk.probe("Metadata", step, Topics=topics)
    talk.probe("Metadata", "invalid name, no creation", Topics=[dict(Name="no spaces")], AllowAutoTopicCreation=False)
    for kind in (0, 3):
        talk.probe("DescribeCluster", f"endpoint type {kind}", EndpointType=kind)


def odd_produce(talk: Dialogue) -> None:
    log = filled_log(talk)
    usual = log.request(batch(), acks=1)
    (topic,) = usual["TopicData"]
    for step, fields in {
        "acks -2": dict(Acks=-2),
        "negative timeout": dict(TimeoutMs=-1),
        "no time for all replicas": dict(Acks=-1, TimeoutMs=0),
        "transactional id": dict(TransactionalId="unused"),
        "empty transactional id": dict(TransactionalId=""),
        "no partitions": dict(TopicData=[topic | dict(PartitionData=[])]),
        "empty name": dict(TopicData=[topic | dict(Name="", TopicId=bytes(16))]),
        "negative partition": log.request(batch(), partition=-1),
        "one partition twice": dict(TopicData=[topic | dict(PartitionData=topic["PartitionData"] * 2)]),
    }.items():
        talk.probe("Produce", step, **usual | fields)
    wait_for("producer ids", lambda: not talk.ask("InitProducerId", None, TransactionalId=None)["ErrorCode"])
    producers: dict[str, Fields] = {
        "empty transactional id": dict(TransactionalId=""),
        "negative timeout": dict(TransactionalId=None, TransactionTimeoutMs=-1),
        "id without epoch": dict(TransactionalId=None, ProducerId=5),
    }
    for step, fields in producers.items():
        answer = talk.probe("InitProducerId", None, **fields)
        talk.record("InitProducerId", step, {"ErrorCode": answer["ErrorCode"]})


def odd_fetch(talk: Dialogue) -> None:
    log = filled_log(talk)

    def fetch(step: str, whole: Fields = {}, times: int = 1, **fields: Any) -> None:
        partitions = [dict(PartitionMaxBytes=1 << 20) | fields] * times
        topics = [dict(Topic=log.name, TopicId=log.id, Partitions=partitions)]
        talk.probe("Fetch", step, **{"Topics": topics, **whole})

    for replica in (-3, -2, 0, 1):
        fetch(f"replica {replica}", dict(ReplicaId=replica, ReplicaState=dict(ReplicaId=replica)))
    fetch("negative wait", dict(MaxWaitMs=-1, MinBytes=1 << 30))
    fetch("negative minimum", dict(MinBytes=-1))
    fetch("negative total limit", dict(MaxBytes=-1))
    fetch("no total limit", dict(MaxBytes=0))
    fetch("negative partition limit", PartitionMaxBytes=-1)
    fetch("no partition limit", PartitionMaxBytes=0)
    fetch("isolation level 2", dict(IsolationLevel=2))
    fetch("close an unknown session", dict(SessionId=7, SessionEpoch=-1))
    fetch("replace an unknown session", dict(SessionId=7, SessionEpoch=0))
    fetch("session epoch without id", dict(SessionEpoch=3))
    fetch("session epoch -2", dict(SessionEpoch=-2))
    fetch("forgotten topics", dict(ForgottenTopicsData=[dict(Topic=log.name, TopicId=log.id, Partitions=[0])]))
    fetch("unknown rack", dict(RackId="far"))
    fetch("another cluster", dict(ClusterId="another"))
    fetch("no topics", dict(Topics=[]))
    fetch("no partitions", times=0)
    fetch("one partition twice", times=2)
    fetch("empty name", dict(Topics=[dict(Partitions=[dict(PartitionMaxBytes=1)])]))
    fetch("negative partition", Partition=-1)
    fetch("leader epoch -2", CurrentLeaderEpoch=-2)
    fetch("leader epoch 0", CurrentLeaderEpoch=0)
    fetch("last fetched epoch", LastFetchedEpoch=talk.first_epoch, FetchOffset=3)
    fetch("log start offset", LogStartOffset=100)


def odd_offsets(talk: Dialogue) -> None:
    def offset(step: str, whole: Fields = {}, times: int = 1, **fields: Any) -> None:
        topics = [dict(Name=talk.name, Partitions=[dict(Timestamp=-1) | fields] * times)]
        talk.probe("ListOffsets", step, **{"ReplicaId": -1, "Topics": topics, "TimeoutMs": 30_000, **whole})

    filled_log(talk)
    for replica in (-2, 0, 1):
        offset(f"replica {replica}", dict(ReplicaId=replica))
        topics = [dict(Topic=talk.name, Partitions=[dict(LeaderEpoch=talk.first_epoch)])]
        talk.probe("OffsetForLeaderEpoch", f"replica {replica}", ReplicaId=replica, Topics=topics)
    offset("isolation level 2", dict(IsolationLevel=2))
    offset("negative timeout", dict(TimeoutMs=-1), Timestamp=0)
    offset("no partitions", times=0)
    offset("one partition twice", times=2)
    offset("leader epoch 0", CurrentLeaderEpoch=0)
    offset("time -100", Timestamp=-100)
    offset("max time in any version", Timestamp=-3)


def odd_group_ids(talk: Dialogue) -> None:
    group = Group(talk)
    ids: dict[str, str | bytes] = {"empty": "", "blank": " ", "long": talk.name + "g" * 300, "control": f"{talk.name}\t\n"}
    ids["binary"] = talk.name.encode() + b"\xe9"
    for kind, id in ids.items():
        step = f"{kind} group id"
        talk.probe("FindCoordinator", step, Key=id, CoordinatorKeys=[id])
        talk.probe("OffsetCommit", step, GroupId=id, Topics=[group.topic(None, Partitions=[dict(CommittedOffset=5)])])
        wanted = [dict(Name=talk.name, PartitionIndexes=[0])]
        with_ids = [group.topic(None, PartitionIndexes=[0])]
        talk.probe("OffsetFetch", step, GroupId=id, Topics=wanted, Groups=[dict(GroupId=id, Topics=with_ids)])
        talk.probe("Heartbeat", step, GroupId=id, MemberId="nobody")
        talk.probe("SyncGroup", step, GroupId=id, MemberId="nobody", ProtocolType="consumer", ProtocolName="range")
        talk.probe("LeaveGroup", step, GroupId=id, MemberId="nobody", Members=[dict(MemberId="nobody")])
        talk.probe("DescribeGroups", step, Groups=[id])
        talk.probe("OffsetDelete", step, GroupId=id)
        talk.probe("DeleteGroups", step, GroupsNames=[id])


def odd_commits(talk: Dialogue) -> None:
    group = Group(talk)

    def commit(step: str, whole: Fields = {}, times: int = 1, **fields: Any) -> None:
        topics = [group.topic(None, Partitions=[dict(CommittedOffset=5) | fields] * times)]
        talk.probe("OffsetCommit", step, **dict(GroupId=group.name, Topics=topics) | whole)

    def committed(step: str, partitions: list[int], times: int = 1, **fields: Any) -> None:
        topics = [dict(Name=talk.name, PartitionIndexes=partitions)]
        groups = [dict(GroupId=group.name, Topics=[group.topic(None, PartitionIndexes=partitions)], **fields)] * times
        talk.probe("OffsetFetch", step, GroupId=group.name, Topics=topics, Groups=groups)

    commit("member id without a generation", dict(MemberId="nobody"))
    commit("instance id without a generation", dict(GroupInstanceId="instance"))
    commit("generation -5", dict(GenerationIdOrMemberEpoch=-5))
    commit("generation 0 without a member", dict(GenerationIdOrMemberEpoch=0))
    commit("negative retention", dict(RetentionTimeMs=-5), PartitionIndex=1)
    commit("no topics", dict(Topics=[]))
    commit("no partitions", times=0)
    commit("one partition twice", times=2)
    commit("negative partition", PartitionIndex=-1)
    commit("largest offset", CommittedOffset=2**63 - 1)
    for offset in (-1, -2, -(2**63)):
        commit(f"offset {offset}", CommittedOffset=offset, CommittedMetadata="note")
        committed(f"offset {offset}", [0])
    commit("future leader epoch", CommittedLeaderEpoch=2**31 - 1)
    committed("future leader epoch", [0])
    commit("wide metadata", CommittedMetadata="é" * 4096)
    commit("binary metadata", CommittedMetadata=b"\0\xff\n")
    committed("binary metadata", [0])
    committed("no partitions", [])
    committed("one partition twice", [0, 0])
    committed("negative partition", [-1])
    committed("one group twice", [0], times=2)
    committed("unknown member", [0], MemberId="nobody", MemberEpoch=3)
    talk.probe("FindCoordinator", "no keys", Key=group.name)
    talk.probe("FindCoordinator", "one key twice", Key=group.name, CoordinatorKeys=[group.name] * 2)
    talk.probe("FindCoordinator", "key type 9", Key=group.name, CoordinatorKeys=[group.name], KeyType=9)
    talk.probe("DescribeGroups", "one group twice", Groups=[group.name] * 2)
    if talk.versions["ListGroups"] >= 4:
        talk.probe("ListGroups", "unknown state", StatesFilter=["asleep"])
    talk.probe("LeaveGroup", "no members", GroupId=group.name)
    talk.probe("DeleteGroups", "one group twice", GroupsNames=[group.name] * 2)


def odd_clients(talk: Dialogue) -> None:
    """Each joins a group of its own. Only the error code is compared."""
    Group(talk)
    subscription = struct.pack(">hii", 0, 0, -1)
    usual: Fields = dict(SessionTimeoutMs=60_000, RebalanceTimeoutMs=60_000, ProtocolType="consumer")
    usual["Protocols"] = [dict(Name="range", Metadata=subscription)]
    cases: dict[str, Fields] = {
        "long client id": dict(client=b"c" * 1000),
        "binary client id": dict(client=b"\xff" * 200 + b"\n"),
        "null client id": dict(client=None),
        "control group id": dict(GroupId=f"{talk.name}\n"),
        "session of 2 s": dict(SessionTimeoutMs=2000),
        "large subscription": dict(Protocols=[dict(Name="range", Metadata=subscription + bytes(1 << 20))]),
    }
    for number, (step, fields) in enumerate(cases.items()):
        body: dict[str, Any] = usual | dict(GroupId=f"{talk.name}-{number}") | fields
        answer = talk.probe("JoinGroup", None, **body)
        if answer["ErrorCode"] == MEMBER_ID_REQUIRED:
            body["MemberId"] = answer["MemberId"]
            answer = talk.probe("JoinGroup", None, **body)
        talk.record("JoinGroup", step, {"ErrorCode": answer["ErrorCode"]})


def odd_tools(talk: Dialogue) -> None:
    talk.create(talk.name)
    talk.probe("CreateTopics", "no topics")
    talk.probe("ListPartitionReassignments", "unknown topic", Topics=[dict(Name="unknown", PartitionIndexes=[0])])
    talk.probe("DescribeLogDirs", "no topics", Topics=[])
    changes: list[tuple[str, str, Fields]] = [
        ("AlterConfigs", "null value", dict(Value=None)),
        ("IncrementalAlterConfigs", "null value", dict(Value=None)),
        ("IncrementalAlterConfigs", "operation 9", dict(Value="1", ConfigOperation=9)),
    ]
    for api, step, fields in changes:
        resource = dict(ResourceType=TOPIC, ResourceName=talk.name, Configs=[dict(Name="retention.ms", **fields)])
        talk.probe(api, step, Resources=[resource])


SCRIPTS = [
    odd_bytes, odd_sizes, odd_metadata, odd_produce, odd_fetch, odd_offsets, odd_group_ids, odd_commits, odd_clients, odd_tools,
]
