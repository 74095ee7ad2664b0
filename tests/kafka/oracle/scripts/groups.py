"""Classic groups and their offsets."""
import struct
from typing import Any

from harness.processes import wait_for

from ..dialogue import Dialogue

REBALANCE_IN_PROGRESS, MEMBER_ID_REQUIRED = 27, 79


class Group:
    """Requests for a group that reads the topic of its name."""

    def __init__(self, talk, settings={}):
        self.talk, self.name = talk, talk.name
        self.ids = {self.name: talk.create(self.name, 2, settings), "unknown": b"an unknown topic"}
        self.topics = struct.pack(">hih", 0, 1, len(self.name)) + self.name.encode()
        call = talk.connection.call
        wait_for("a coordinator", lambda: not call("FindCoordinator", 0, Key=self.name)["ErrorCode"])
        wait_for("its offsets", lambda: not call("OffsetFetch", 2, GroupId=self.name)["ErrorCode"])

    def ask(self, api, step, **body):
        return self.talk.ask(api, step, GroupId=self.name, **body)

    def join(self, step, member="", protocol="range", **fields):
        """Returns a function that waits for the answer."""
        protocols = [dict(Name=protocol, Metadata=self.topics + struct.pack(">i", -1))]
        body = dict(GroupId=self.name, SessionTimeoutMs=60_000, RebalanceTimeoutMs=60_000, ProtocolType="consumer")
        return self.talk.ask_aside("JoinGroup", step, MemberId=member, Protocols=protocols, **body | fields)

    def enter(self, step):
        return self.join(step, self.join(f"{step} without id")()["MemberId"] if self.talk.versions["JoinGroup"] >= 4 else "")

    def sync(self, step, member, generation, owners=(), **fields):
        shares = [dict(MemberId=one, Assignment=self.topics + struct.pack(">iii", 1, n, -1)) for n, one in enumerate(owners)]
        fields = dict(ProtocolType="consumer", ProtocolName="range") | fields
        self.ask("SyncGroup", step, MemberId=member, GenerationId=generation, Assignments=shares, **fields)

    def heartbeat(self, step, member, generation, **fields):
        return self.ask("Heartbeat", step, MemberId=member, GenerationId=generation, **fields)["ErrorCode"]

    def leave(self, step, member, **fields):
        self.ask("LeaveGroup", step, MemberId=member, Members=[dict(MemberId=member, **fields)])

    def topic(self, name, **fields):
        return dict(Name=name or self.name, TopicId=self.ids[name or self.name], **fields)

    def commit(self, step, member="", generation=-1, topic=None, **fields):
        topics = [self.topic(topic, Partitions=[dict(CommittedOffset=5) | fields])]
        self.ask("OffsetCommit", step, MemberId=member, GenerationIdOrMemberEpoch=generation, Topics=topics)

    def committed(self, step, topic=None, everything=False):
        topics = None if everything else [self.topic(topic, PartitionIndexes=[0, 1])]
        by_name = None if everything else [dict(Name=topic or self.name, PartitionIndexes=[0, 1])]
        self.ask("OffsetFetch", step, Topics=by_name, Groups=[dict(GroupId=self.name, Topics=topics)])

    def forget(self, step, topic=None):
        self.ask("OffsetDelete", step, Topics=[dict(Name=topic or self.name, Partitions=[dict(PartitionIndex=0)])])

    def delete(self, step):
        self.talk.ask("DeleteGroups", step, GroupsNames=[self.name])

    def describe(self, step, **options):
        self.talk.ask("DescribeGroups", step, Groups=[self.name], **options)

    def listed(self, step, **filters):
        answer = self.talk.ask("ListGroups", None, **filters)
        ours = [one for one in answer["Groups"] if one["GroupId"] == self.name]
        self.talk.record("ListGroups", step, answer | {"Groups": ours})


def commits(talk):
    group = Group(talk)
    talk.ask("FindCoordinator", "group", Key=group.name, CoordinatorKeys=[group.name, "other"])
    group.committed("unknown group")
    group.commit("member of an unknown group", "nobody", 1)
    group.commit("without a member", CommittedLeaderEpoch=0, CommittedMetadata="note")
    group.committed("committed")
    group.commit("backwards", CommittedOffset=2, CommittedMetadata=None)
    group.commit("large metadata", CommittedMetadata="x" * 4097)
    group.commit("unknown partition", PartitionIndex=2)
    group.commit("unknown topic", topic="unknown")
    group.committed("rewound")
    group.committed("unknown topic", "unknown")
    if talk.versions["OffsetFetch"] >= 2:
        group.committed("all topics", everything=True)


def recreated_topic(talk: Dialogue) -> None:
    if talk.versions["OffsetCommit"] < 10:
        return
    group = Group(talk)
    talk.connection.call("DeleteTopics", 5, TopicNames=[group.name], TimeoutMs=30_000)
    talk.settle()
    new = talk.create(group.name, 2)
    for step, id in [("deleted topic", group.ids[group.name]), ("nil topic id", bytes(16)), ("topic created again", new)]:
        group.ids[group.name] = id
        group.committed(step)
        group.commit(step)


def membership(talk):
    group = Group(talk)
    group.heartbeat("unknown group", "nobody", 1)
    group.join("no group name", GroupId="")()
    first = group.enter("first")()["MemberId"]
    group.heartbeat("while syncing", first, 1)
    group.commit("while syncing", first, 1)
    group.sync("leader", first, 1, [first])
    for step, member, generation in [("stable", first, 1), ("wrong generation", first, 7), ("unknown member", "nobody", 1)]:
        for request in (group.heartbeat, group.commit, group.sync):
            request(step, member, generation)
    group.sync("other protocol", first, 1, ProtocolName="other")
    group.commit("outsider")
    group.join("unknown member", "nobody")()
    group.join("other type", ProtocolType="connect")()

    joining = group.enter("second")
    wait_for("the rebalance", lambda: group.heartbeat(None, first, 1) == REBALANCE_IN_PROGRESS)
    group.commit("while joining", first, 1)
    group.sync("while joining", first, 1)
    group.join("leader of two", first)()
    second = joining()["MemberId"]
    group.sync("leader of two", first, 2, [first, second])
    group.sync("follower", second, 2)
    group.join("follower again", second)()
    group.leave("unknown member", "nobody")
    group.leave("leader", first)
    group.heartbeat("after the leader left", second, 2)
    group.join("new leader", second)()
    given = group.join("other protocol", protocol="other")()["MemberId"]
    talk.record("JoinGroup", "other protocol again", {"ErrorCode": group.join(None, given, "other")()["ErrorCode"]})
    group.leave("last member", second)
    group.join("short session", GroupId=f"{group.name}-short", SessionTimeoutMs=1)()


def static_members(talk):
    if talk.versions["JoinGroup"] < 5:
        return
    group, instance = Group(talk), dict(GroupInstanceId="instance")
    old = group.join("static", **instance)()["MemberId"]
    group.sync("static", old, 1, [old], **instance)
    new = group.join("static again", **instance)()["MemberId"]
    group.sync("static again", new, 1, **instance)
    group.heartbeat("fenced", old, 1, **instance)
    group.join("fenced", old, **instance)()
    group.leave("fenced", old, **instance)
    group.leave("by instance", "", **instance)


def absent_members(talk: Dialogue) -> None:
    """Each absence takes a rebalance timeout, so only the newest version is used."""
    if talk.versions["JoinGroup"] < 9:
        return
    group, quick = Group(talk), dict(RebalanceTimeoutMs=3000)
    one, two = dict(GroupInstanceId="one"), dict(GroupInstanceId="two")
    first = group.join("static leader", **one, **quick)()["MemberId"]
    group.sync(None, first, 1, [first], **one)
    second = group.join("the static leader is absent", **two, **quick)()["MemberId"]
    group.sync("for the absent member too", second, 2, [first, second], **two)
    group.heartbeat("after its absence", first, 1, **one)
    group.join("after its absence", first, **one, **quick)()
    group.sync("after its absence", first, 2, **one)

    group.join("a static follower is absent", second, **two, **quick)()
    group.sync(None, second, 3, [first, second], **two)
    first = group.join("restarted after its absence", **one, **quick)()["MemberId"]
    group.sync("restarted after its absence", first, 3, **one)

    # The leader of a new generation never assigns.
    joining = group.join(None, second, **two, **quick)
    wait_for("the rebalance", lambda: group.heartbeat(None, first, 3, **one) == REBALANCE_IN_PROGRESS)
    group.join(None, first, **one, **quick)()
    joining()
    group.sync("the leader does not assign", first, 4, **one)
    group.heartbeat("leader that did not assign", second, 4, **two)


def odd_members(talk: Dialogue) -> None:
    group = Group(talk)

    def join(step: str, **fields: Any) -> None:
        """Joins a group of its own, with the member id that the broker asks for."""
        protocols = [dict(Name="range", Metadata=b"")]
        body = dict(GroupId=f"{group.name} {step}", SessionTimeoutMs=6000, ProtocolType="other", Protocols=protocols) | fields
        answer = talk.ask("JoinGroup", None, **body)
        if answer["ErrorCode"] == MEMBER_ID_REQUIRED:
            answer = talk.ask("JoinGroup", None, **body | dict(MemberId=answer["MemberId"]))
        talk.record("JoinGroup", step, {"ErrorCode": answer["ErrorCode"]})

    join("longest session", SessionTimeoutMs=1_800_000)
    join("too long a session", SessionTimeoutMs=1_800_001)
    join("negative session", SessionTimeoutMs=-1)
    join("no rebalance timeout", RebalanceTimeoutMs=0)
    join("negative rebalance timeout", RebalanceTimeoutMs=-5)
    join("longest rebalance timeout", RebalanceTimeoutMs=2**31 - 1)
    join("no protocols", Protocols=[])
    join("no protocol type", ProtocolType="")
    join("protocol without a name", Protocols=[dict(Name="", Metadata=b"")])
    join("33 protocols", Protocols=[dict(Name=str(number), Metadata=b"") for number in range(33)])
    join("not a subscription", ProtocolType="consumer")
    join("long group name", GroupId=group.name.ljust(256, "x"))
    join("tab in the group name", GroupId=f"{group.name}\t")
    join("long member id", MemberId="x" * 200)
    join("long reason", Reason="x" * 1000)
    if talk.versions["JoinGroup"] >= 5:
        join("empty instance id", GroupInstanceId="")
        join("longest instance id of Java", GroupInstanceId="x" * 249)
        join("long instance id", GroupInstanceId="x" * 256)
        join("unknown static member", GroupInstanceId="instance", MemberId="nobody")
    for step, name in [("no group name", ""), ("group that never was", f"{group.name}-never")]:
        talk.ask("Heartbeat", step, GroupId=name, MemberId="nobody")
        talk.ask("SyncGroup", step, GroupId=name, MemberId="nobody", ProtocolType="consumer", ProtocolName="range")
        talk.ask("LeaveGroup", step, GroupId=name, MemberId="nobody", Members=[dict(MemberId="nobody")])
    member = group.enter("only member")()["MemberId"]
    group.sync("assignment of a stranger", member, 1, ["nobody"])
    group.sync("again with an assignment", member, 1, [member])
    if talk.versions["LeaveGroup"] >= 3:
        group.ask("LeaveGroup", "no members", Members=[])
        group.ask("LeaveGroup", "named twice", Members=[dict(MemberId=member)] * 2)


def administration(talk):
    group = Group(talk)
    for request in (group.describe, group.delete, group.forget):
        request("unknown group")
    group.commit(None, PartitionIndex=1)
    for request in (group.describe, group.listed):
        request("only offsets")
    member = group.enter("after a commit")()["MemberId"]
    group.describe("while syncing")
    group.sync(None, member, 1, [member])
    group.commit(None, member, 1)
    for request in (group.describe, group.listed, group.delete, group.forget):
        request("stable")
    group.describe("permissions", IncludeAuthorizedOperations=True)
    group.listed("other state", StatesFilter=["Empty"])
    group.listed("other type", TypesFilter=["share"])
    group.leave(None, member)
    for request in (group.describe, group.listed, group.forget):
        request("empty")
    group.forget("unknown topic", "unknown")
    group.committed("one offset deleted")
    group.delete("empty")
    group.committed("group deleted")


SCRIPTS = [commits, recreated_topic, membership, static_members, absent_members, odd_members, administration]
