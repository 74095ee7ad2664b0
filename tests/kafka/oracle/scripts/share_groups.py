"""Share groups (KIP-932): members, sessions, acknowledgements and start offsets."""
import collections
from typing import Any

from harness.processes import wait_for

from ..batches import batch
from ..dialogue import Dialogue
from .consumer_groups import ConsumerGroup

HEARTBEAT, FETCH, ACKNOWLEDGE = "ShareGroupHeartbeat", "ShareFetch", "ShareAcknowledge"
GAP, ACCEPT, RELEASE, REJECT, RENEW = range(5)
GROUP = 32
NO_LIMITS = dict(MaxWaitMs=0, MinBytes=0, MaxBytes=0, MaxRecords=0, BatchSize=0)
# A first and a last offset, and then their acknowledge types.
Acknowledged = tuple[int, ...]


def without_counters(value: Any, name: str = "") -> Any:
    """Kafka needs several epochs for a first assignment, so epochs are recorded only as positive. A leader becomes one value."""
    if name == "CurrentLeader":
        return f"{value['LeaderId']}/{value['LeaderEpoch']}"
    if isinstance(value, dict):
        return {key: without_counters(one, key) for key, one in value.items()}
    if isinstance(value, list):
        return sorted(value) if value and isinstance(value[0], int) else [without_counters(one) for one in value]
    if name == "LeaderEpoch":
        return value
    return "positive" if name.endswith(("Epoch", "IntervalMs")) and value > 0 else value


def join_until_assigned(talk: Dialogue, group: str, topics: list[str], member: str = "a") -> Any:
    """Returns the heartbeat's answer that assigns all these topics."""
    epoch = 0

    def assigned() -> Any:
        nonlocal epoch
        answer = talk.ask(HEARTBEAT, None, GroupId=group, MemberId=member, MemberEpoch=epoch, SubscribedTopicNames=topics)
        assert not answer["ErrorCode"], answer
        epoch = answer["MemberEpoch"]
        return answer["Assignment"] and len(answer["Assignment"]["TopicPartitions"]) == len(topics) and answer

    return wait_for("an assignment", assigned)


class ShareGroup(ConsumerGroup):
    """Its topic's first partition has three batches of three records."""

    def __init__(self, talk: Dialogue, settings: dict[str, str] | None = None) -> None:
        settings = {"share.auto.offset.reset": "earliest"} | (settings or {})
        configs = [dict(Name=key, Value=value) for key, value in settings.items()]
        talk.ask("IncrementalAlterConfigs", None, Resources=[dict(ResourceType=GROUP, ResourceName=talk.name, Configs=configs)])
        super().__init__(talk)
        self.epochs: collections.Counter[str] = collections.Counter()
        data = [self.topic(None, PartitionData=[dict(Index=0, Records=batch((0, 1, 2)))])]
        for _ in range(3):
            talk.ask("Produce", None, Acks=-1, TimeoutMs=30_000, TopicData=data)

    def send(self, api: str, step: str | None, **fields: Any) -> Any:
        answer = self.talk.ask(api, None, **fields)
        self.talk.record(api, step, without_counters(answer))
        return answer

    def member(self, step: str | None, member: str, epoch: int, **fields: Any) -> Any:
        return self.send(HEARTBEAT, step, **dict(GroupId=self.name, MemberId=member, MemberEpoch=epoch) | fields)

    def assign(self, step: str | None = None, member: str = "a") -> int:
        answer = join_until_assigned(self.talk, self.name, [self.name], member)
        self.talk.record(HEARTBEAT, step, without_counters(answer))
        return int(answer["MemberEpoch"])

    def partition(self, *acknowledged: Acknowledged, topic: str | None = None, index: int = 0) -> list[Any]:
        batches = [dict(FirstOffset=first, LastOffset=last, AcknowledgeTypes=types) for first, last, *types in acknowledged]
        return [dict(TopicId=self.ids[topic or self.name], Partitions=[dict(PartitionIndex=index, AcknowledgementBatches=batches)])]

    def in_session(self, api: str, step: str | None, member: str, **fields: Any) -> Any:
        body: dict[str, Any] = dict(GroupId=self.name, MemberId=member, ShareSessionEpoch=self.epochs[member]) | fields
        if not (answer := self.send(api, step, **body))["ErrorCode"]:
            self.epochs[member] = body["ShareSessionEpoch"] + 1
        return answer

    def fetch(self, step: str | None, member: str, *acknowledged: Acknowledged, **fields: Any) -> Any:
        body = dict(MaxWaitMs=100, MinBytes=1, MaxRecords=3, BatchSize=500, Topics=self.partition(*acknowledged))
        return self.in_session(FETCH, step, member, **body | fields)

    def acquire(self, step: str | None, member: str, *acknowledged: Acknowledged, **fields: Any) -> None:
        """Fetches until there are records or an error, because Kafka can answer with neither after it has loaded a partition."""

        def attempt() -> Any:
            nonlocal acknowledged
            answer, acknowledged = self.fetch(None, member, *acknowledged, MaxWaitMs=2000, **fields), ()
            partitions = [one for topic in answer["Responses"] for one in topic["Partitions"]]
            return any(one["AcquiredRecords"] or one["ErrorCode"] for one in partitions) and answer

        self.talk.record(FETCH, step, without_counters(wait_for("records", attempt)))

    def acknowledge(self, step: str | None, member: str, *acknowledged: Acknowledged, **fields: Any) -> None:
        self.in_session(ACKNOWLEDGE, step, member, **dict(Topics=self.partition(*acknowledged)) | fields)

    def offsets(self, step: str, topic: str | None = None, partitions: tuple[int, ...] = (0, 1)) -> None:
        topics = topic and [dict(TopicName=topic, Partitions=partitions)]
        self.send("DescribeShareGroupOffsets", step, Groups=[dict(GroupId=self.name, Topics=topics)])

    def reset(self, step: str, offset: int, topic: str | None = None, index: int = 0) -> None:
        topics = [dict(TopicName=topic or self.name, Partitions=[dict(PartitionIndex=index, StartOffset=offset)])]
        self.ask("AlterShareGroupOffsets", step, Topics=topics)

    def delete_offsets(self, step: str, topic: str | None = None) -> None:
        self.ask("DeleteShareGroupOffsets", step, Topics=[dict(TopicName=topic or self.name)])

    def members(self, step: str, **fields: Any) -> None:
        self.send("ShareGroupDescribe", step, GroupIds=[self.name], **fields)


def share_members(talk: Dialogue) -> None:
    group = ShareGroup(talk)
    group.members("unknown group")
    group.member("unknown group", "a", 1)
    group.member("no topics", "a", 0)
    group.member("empty topics", "a", 0, SubscribedTopicNames=[])
    for step, fields in {"no member id": dict(MemberId=""), "no group id": dict(GroupId=""), "empty rack": dict(RackId="")}.items():
        group.member(step, "a", 0, SubscribedTopicNames=[group.name], **fields)
    epoch = group.assign("first member")
    group.member("nothing new", "a", epoch)
    group.member("future epoch", "a", epoch + 5)
    group.member("epoch -2", "a", -2)
    group.member("unknown member", "z", epoch)
    group.members("one member", IncludeAuthorizedOperations=True)
    group.listed("share group")
    group.delete("share group")
    group.heartbeat("share group", "a", epoch)
    group.sync("share group", "a", epoch)
    group.leave("share group", "a")
    group.member("leave", "a", -1)
    group.member("leave again", "a", -1)
    group.members("empty")
    for request in (group.describe, group.inspect, group.commit, group.committed, group.forget):
        request("share group")
    group.add("share group", "c")
    group.join("share group")()
    group.delete("empty share group")
    group.commit(None)
    group.member("classic group", "a", 0, SubscribedTopicNames=[group.name])
    group.members("classic group")
    group.offsets("classic group")
    group.reset("classic group", 0)
    group.delete_offsets("classic group")


def share_sessions(talk: Dialogue) -> None:
    group = ShareGroup(talk)
    group.assign()
    group.acquire("opening", "a", MaxRecords=9)
    for request in (group.fetch, group.acknowledge):
        request("acknowledgement at epoch 0", "a", (0, 0, ACCEPT), ShareSessionEpoch=0)
        request("wrong epoch", "a", ShareSessionEpoch=99)
        request("epoch -2", "a", ShareSessionEpoch=-2)
        request("no session", "z", ShareSessionEpoch=1)
        request("closing no session", "z", ShareSessionEpoch=-1)
        request("null group id", "a", GroupId=None)
        request("null member id", "a", MemberId=None)
        request("empty member id", "a", MemberId="")
        request("no topics", "a", Topics=[])
        request("nothing to acknowledge", "a")
    group.fetch("opening again", "a", ShareSessionEpoch=0)
    group.acknowledge("after opening again", "a", (0, 0, ACCEPT))
    group.fetch("forgetting", "a", (1, 1, RELEASE), ForgottenTopicsData=[dict(TopicId=group.ids[group.name], Partitions=[0])])
    group.acknowledge("forgotten partition", "a", (2, 2, ACCEPT))
    group.acquire("added again", "a")
    group.fetch("closing", "a", (1, 1, ACCEPT), ShareSessionEpoch=-1)
    group.acquire("after a closed session", "b", MaxRecords=9)
    group.acknowledge("closing", "b", (3, 8, ACCEPT), ShareSessionEpoch=-1)
    for step, topic, index in (("unknown topic", "unknown", 0), ("unknown partition", None, 7)):
        group.fetch(step, step, Topics=group.partition(topic=topic, index=index))
        group.acknowledge(step, step, ShareSessionEpoch=1, Topics=group.partition((0, 0, ACCEPT), topic=topic, index=index))
    group.fetch("long member id", "m" * 37)
    group.acquire("unknown group", "c", GroupId=f"{group.name}-unknown")


def share_acknowledgements(talk: Dialogue) -> None:
    group = ShareGroup(talk, {"share.delivery.count.limit": "2"})
    group.assign()
    group.acquire("part of a batch", "a", MaxRecords=1)
    group.acquire("one byte", "b", MaxRecords=9, MaxBytes=1)
    group.fetch("no records wanted", "b", MaxRecords=0)
    group.fetch("no bytes wanted", "b", MaxBytes=0)
    odd: dict[str, list[Acknowledged]] = {
        "another's record": [(3, 3, ACCEPT)],
        "partly another's": [(0, 3, ACCEPT)],
        "not delivered": [(7, 7, ACCEPT)],
        "backwards": [(1, 0, ACCEPT)],
        "descending": [(2, 2, ACCEPT), (0, 0, ACCEPT)],
        "no types": [(0, 0)],
        "too few types": [(0, 2, ACCEPT, ACCEPT)],
        "type 5": [(0, 0, 5)],
        "renewal without its flag": [(0, 0, RENEW)],
    }
    for step, acknowledged in odd.items():
        group.acknowledge(step, "a", *acknowledged)
    group.acknowledge("a type for each", "a", (0, 2, ACCEPT, RELEASE, REJECT))
    group.acknowledge("below the start", "a", (0, 0, ACCEPT))
    group.acknowledge("twice", "a", (2, 2, REJECT))
    group.acquire("second delivery", "a", MaxRecords=1)
    group.acknowledge("at the limit", "a", (1, 1, RELEASE))
    group.acknowledge("gap", "b", (3, 3, GAP))
    group.acquire("exact limit", "b", (4, 4, ACCEPT), MaxRecords=2, ShareAcquireMode=1)
    group.acknowledge("renewal", "b", (5, 5, RENEW), IsRenewAck=True)
    group.fetch("renewal", "b", (5, 5, RENEW), IsRenewAck=True, **NO_LIMITS)
    group.fetch("renewal with limits", "b", (5, 5, RENEW), IsRenewAck=True)


def share_offsets(talk: Dialogue) -> None:
    group = ShareGroup(talk)
    group.offsets("unknown group")
    group.offsets("topic of an unknown group", group.name)
    group.delete_offsets("unknown group")
    group.reset("unknown group", 3)
    group.offsets("after a reset")
    group.assign()
    group.acquire("after a reset", "a")
    group.acknowledge(None, "a", (4, 4, ACCEPT))
    group.offsets("in flight", group.name)
    group.offsets("unknown topic", "unknown")
    group.offsets("unknown partition", group.name, (7,))
    group.reset("with a member", 0)
    group.delete_offsets("with a member")
    group.acknowledge(None, "a", (3, 3, ACCEPT), (5, 5, ACCEPT), ShareSessionEpoch=-1)
    group.member(None, "a", -1)
    group.reset("unknown topic", 0, "unknown")
    group.reset("unknown partition", 0, index=7)
    group.reset("empty group", 1)
    group.delete_offsets("unknown topic", "unknown")
    group.delete_offsets("empty group")
    group.delete_offsets("twice")
    group.offsets("deleted")


SCRIPTS = [share_members, share_sessions, share_acknowledgements, share_offsets]
