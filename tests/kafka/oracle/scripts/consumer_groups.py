"""Groups of the consumer protocol (KIP-848)."""
from typing import Any

from harness.processes import wait_for

from ..dialogue import Dialogue
from .groups import Group

HEARTBEAT = "ConsumerGroupHeartbeat"


class ConsumerGroup(Group):
    """Epochs are recorded relative to the first one, and the interval between heartbeats only as positive."""

    def __init__(self, talk: Dialogue) -> None:
        super().__init__(talk)
        self.first_epoch = 0

    def relative(self, value: Any, name: str = "") -> Any:
        if isinstance(value, dict):
            return {key: self.relative(one, key) for key, one in value.items()}
        if isinstance(value, list):
            return sorted(value) if name == "Partitions" else [self.relative(one) for one in value]
        if name.endswith("Epoch") and value > 0:
            self.first_epoch = self.first_epoch or value
            return f"first{value - self.first_epoch:+}"
        return "positive" if name == "HeartbeatIntervalMs" and value > 0 else value

    def beat(self, step: str | None, member: str, epoch: int, owned: list[int] | None = None, **fields: Any) -> Any:
        topics: Any = [dict(TopicId=self.ids[self.name], Partitions=owned)] if owned else owned
        body = dict(GroupId=self.name, MemberId=member, MemberEpoch=epoch, TopicPartitions=topics) | fields
        answer = self.talk.ask(HEARTBEAT, None, **body)
        self.talk.record(HEARTBEAT, step, self.relative(answer))
        return answer

    def add(self, step: str | None, member: str, **fields: Any) -> Any:
        return self.beat(step, member, 0, [], **dict(RebalanceTimeoutMs=60_000, SubscribedTopicNames=[self.name]) | fields)

    def inspect(self, step: str, **options: Any) -> None:
        answer = self.talk.ask("ConsumerGroupDescribe", None, GroupIds=[self.name], **options)
        self.talk.record("ConsumerGroupDescribe", step, self.relative(answer))


def consumer_members(talk: Dialogue) -> None:
    group = ConsumerGroup(talk)
    group.inspect("unknown group")
    group.beat("unknown group", "a", 1)
    group.commit(None)
    group.inspect("only offsets")
    first = group.add("first member", "a", RackId="north", ServerAssignor="range")["MemberEpoch"]
    group.beat("acknowledgement", "a", first, [0, 1])
    group.beat("nothing new", "a", first)
    group.beat("all fields", "a", first, [0, 1], RebalanceTimeoutMs=60_000, SubscribedTopicNames=[group.name])
    group.beat("future epoch", "a", first + 5)
    group.beat("unknown member", "z", first)
    group.inspect("one member", IncludeAuthorizedOperations=True)
    second = group.add("second member", "b")["MemberEpoch"]
    group.inspect("before the revocation")
    group.beat("revocation", "a", first)
    group.beat("not released yet", "b", second)
    group.inspect("during the revocation")
    group.beat("revoked", "a", first, [0])
    group.beat("lost response", "a", first, [0], RebalanceTimeoutMs=60_000, SubscribedTopicNames=[group.name])
    group.beat("previous epoch with a lost partition", "a", first, [0, 1])
    group.beat("released", "b", second)
    group.inspect("two members")
    group.delete("consumer group")
    group.forget("consumer group")
    group.beat("leave", "b", -1)
    group.beat("leave again", "b", -1)
    group.beat("last leave", "a", -1)
    group.inspect("empty")
    group.delete("empty consumer group")


def partitions_never_taken(talk: Dialogue) -> None:
    group = ConsumerGroup(talk)
    first = group.add(None, "a", ServerAssignor="range")["MemberEpoch"]
    second = group.add(None, "b")["MemberEpoch"]
    group.beat("revocation of a partition that was never taken", "a", first, [0])
    group.beat("partition that was never taken", "b", second)
    for member in "ab":
        group.beat(None, member, -1)


def consumer_offsets(talk: Dialogue) -> None:
    """Kafka's members of this protocol commit only with version 9 and later."""
    talk.versions = talk.versions | {api: max(talk.versions[api], 9) for api in ("OffsetCommit", "OffsetFetch")}
    group = ConsumerGroup(talk)

    def fetch(step: str, member: str | None, epoch: int) -> None:
        topics = [group.topic(None, PartitionIndexes=[0])]
        talk.ask("OffsetFetch", step, Groups=[dict(GroupId=group.name, MemberId=member, MemberEpoch=epoch, Topics=topics)])

    fetch("consumer of an unknown group", "a", 1)
    first = group.add(None, "a", ServerAssignor="range")["MemberEpoch"]
    second = group.add(None, "b")["MemberEpoch"]
    if talk.versions["ListGroups"] >= 5:
        group.listed("reconciling", TypesFilter=["Consumer"], StatesFilter=["reconciling"])
        group.listed("not classic", TypesFilter=["classic"])
    group.beat(None, "a", first)
    group.commit("partition being revoked", "a", first, PartitionIndex=1)
    group.beat(None, "a", first, [0])
    group.commit("previous epoch, kept partition", "a", first)
    group.commit("previous epoch, lost partition", "a", first, PartitionIndex=1)
    group.commit("another member's partition", "a", second, PartitionIndex=1)
    group.commit("future epoch", "a", second + 1)
    group.commit("unknown consumer", "z", second)
    group.commit("no consumer")
    for step, member, epoch in [("consumer", "a", second), ("previous epoch", "a", first), ("unknown consumer", "z", second)]:
        fetch(step, member, epoch)
    fetch("no consumer", None, -1)
    group.beat(None, "b", -1)
    group.beat(None, "a", second)
    group.commit("first epoch, kept partition", "a", first)
    group.commit("previous epoch, returned partition", "a", second, PartitionIndex=1)


def static_consumers(talk: Dialogue) -> None:
    group = ConsumerGroup(talk)
    epoch = group.add("static member", "a", InstanceId="i")["MemberEpoch"]
    group.add("instance in use", "b", InstanceId="i")
    group.beat("unknown instance", "a", epoch, InstanceId="other")
    group.beat("temporary leave", "a", -2, InstanceId="i")
    group.inspect("static member away")
    group.add("replacement", "b", InstanceId="i")
    group.beat("replaced member", "a", epoch, InstanceId="i")
    group.beat("replaced member leaves", "a", -2, InstanceId="i")
    group.inspect("static member replaced")
    group.beat("static member leaves for good", "b", -1, InstanceId="i")


def odd_consumers(talk: Dialogue) -> None:
    group = ConsumerGroup(talk)
    group.add("empty group id", "a", GroupId="")
    group.add("empty instance id", "a", InstanceId="")
    group.add("empty rack", "a", RackId="")
    group.add("no rebalance timeout", "a", RebalanceTimeoutMs=-1)
    group.add("no subscription", "a", SubscribedTopicNames=None)
    group.add("null partitions", "a", TopicPartitions=None)
    group.add("unknown assignor", "a", ServerAssignor="fair")
    group.beat("epoch -3", "a", -3)
    group.add("no topics", "a", SubscribedTopicNames=[])
    group.add("no member id", "", SubscribedTopicNames=["absent"])


def consumer_patterns(talk: Dialogue) -> None:
    """Kafka matches in the background, so only the outcome is recorded."""
    talk.versions = talk.versions | {HEARTBEAT: 1}
    group = ConsumerGroup(talk)
    patterns = ["[", "a)|(b", "*", "(?=a)", r"(a)\1", "[b-a]", r"[\w-.]x", r"\Qa(", "a{,2}", r"\pLx", r"\p{Greek}"]
    for number, pattern in enumerate(patterns):
        answer = group.add(None, "p", GroupId=f"{group.name}-{number}", SubscribedTopicNames=None, SubscribedTopicRegex=pattern)
        talk.record(HEARTBEAT, f"pattern {pattern.replace('|', ' or ')}", {"ErrorCode": answer["ErrorCode"]})
    talk.create(f"{group.name}-longer")
    talk.create(f"longer-{group.name}")
    pattern = rf"\Q{group.name}\E"
    epoch = group.add(None, "a", SubscribedTopicNames=None, SubscribedTopicRegex=pattern)["MemberEpoch"]

    def assignment() -> Any:
        nonlocal epoch
        answer = group.beat(None, "a", epoch, [], RebalanceTimeoutMs=60_000, SubscribedTopicRegex=pattern)
        epoch = answer["MemberEpoch"]
        return answer["Assignment"]["TopicPartitions"]

    talk.record(HEARTBEAT, "whole names", group.relative({"TopicPartitions": wait_for("the matches", assignment)}))
    (member,) = talk.ask("ConsumerGroupDescribe", None, GroupIds=[group.name])["Groups"][0]["Members"]
    talk.record("ConsumerGroupDescribe", "pattern", {key: value for key, value in member.items() if key.startswith("Subscribed")})


SCRIPTS = [consumer_members, partitions_never_taken, consumer_offsets, static_consumers, odd_consumers, consumer_patterns]
