"""Groups with many members, partitions, topics and patterns, and many groups."""
import contextlib
from collections.abc import Callable

from harness.processes import connect

from . import bystander, requests
from .meter import CONSTANT, LINEAR, NUMBER, Meter
from .requests import TIMEOUT_MS, Topics, heartbeat, join
from .wire import Request, receive

MEMBERS = 1000
SUBSCRIBED_TOPICS = 4096
# A user may have 16,384 on each of 16 partitions, over which the names do not spread exactly evenly.
GROUPS = 250_000


def many_subscribed_partitions(meter: Meter, topics: Topics) -> None:
    measure_joins(meter, "all", "all partitions", lambda group, member: join(group, member, topics))


def many_subscribed_topics(meter: Meter, names: list[str]) -> None:
    names = names[:meter.scaled(SUBSCRIBED_TOPICS)]
    measure_joins(meter, "names", f"{len(names):,} topics", lambda group, member: join(group, member, names))
    tens = [name[-5:-1] for name in names[9::10]]
    pattern = f"orders-({'|'.join(tens)})."
    measure_joins(meter, "pattern", "a pattern of as many", lambda group, member: join(group, member, pattern=pattern))
    meter.measure("create a topic beside these groups", CONSTANT, (requests.create_topics([f"new-{at}"]) for at in range(15)))


def measure_joins(meter: Meter, group: str, title: str, join_as: Callable[[str, str], Request]) -> None:
    for number in range(4):
        epoch = meter.call(join_as(f"{group}-{number}", "first"))["MemberEpoch"]
    meter.measure(f"{title}: a second member joins", LINEAR, (join_as(f"{group}-{number}", "second") for number in range(3)))
    meter.measure(f"{title}: heartbeat", CONSTANT, [heartbeat(f"{group}-3", "first", epoch)] * 15)


def many_members(meter: Meter) -> None:
    count = meter.scaled(MEMBERS)
    names = [f"orders-{number}" for number in range(count + 1)]
    with meter.measuring(f"**{count:,} members**: create 6 partitions for each", LINEAR):
        meter.call(requests.create_topics(["orders"], 3 * count))
        meter.call(requests.create_topics(names, 3))
    measure_members(meter, "one topic", lambda group, at: join(group, f"member-{at}", ["orders"]))
    measure_members(meter, "a chain of topics", lambda group, at: join(group, f"member-{at}", names[at:at + 2]))
    measure_members(meter, "a pattern each", lambda group, at: join(group, f"member-{at}", pattern=f"orders(-{at})?"))
    measure_classic_members(meter, count)


def measure_members(meter: Meter, group: str, join_as: Callable[[str, int], Request]) -> None:
    count = meter.scaled(MEMBERS)
    for at in range(count - 5):
        meter.call(join_as(group, at))
    # A join or a leave assigns all partitions again.
    epoch = meter.measure(f"{group}: join", LINEAR, (join_as(group, at) for at in range(count - 5, count)))["MemberEpoch"]
    meter.measure(f"{group}: heartbeat", CONSTANT, [heartbeat(group, f"member-{count - 1}", epoch)] * 15)
    described = meter.measure(f"{group}: describe", LINEAR, [Request("ConsumerGroupDescribe", 0, GroupIds=[group])] * 3)
    assert len(described["Groups"][0]["Members"]) == count, "sessions expired while the members joined"
    meter.measure(f"{group}: leave", LINEAR, (heartbeat(group, f"member-{at}", -1) for at in range(5)))


def measure_classic_members(meter: Meter, count: int) -> None:
    protocols = [dict(Name="range", Metadata=b"\0\0\0\0\0\1\0\6orders\xff\xff\xff\xff")]
    timeouts = dict(SessionTimeoutMs=TIMEOUT_MS, RebalanceTimeoutMs=TIMEOUT_MS)
    request = Request("JoinGroup", 3, GroupId="classic", ProtocolType="consumer", Protocols=protocols, **timeouts)
    with contextlib.ExitStack() as stack:
        connections = [stack.enter_context(connect(meter.quire.address)) for _ in range(count)]
        with meter.measuring("classic: all join and sync", LINEAR):
            for connection in connections:
                connection.sendall(request.frame)
            joined = [request.decode(receive(connection)) for connection in connections]
            for connection, response in zip(connections, joined):
                member = dict(GroupId="classic", GenerationId=response["GenerationId"], MemberId=response["MemberId"])
                assignments = [dict(MemberId=other["MemberId"]) for other in response["Members"]]
                connection.sendall((request := Request("SyncGroup", 2, Assignments=assignments, **member)).frame)
            for connection in connections:
                request.decode(receive(connection))
        meter.measure("classic: heartbeat", CONSTANT, [Request("Heartbeat", 2, **member)] * 15)


def many_groups(meter: Meter) -> None:
    count, topics, extra = meter.scaled(GROUPS), {bystander.NAME: 1}, [f"extra-{number}" for number in range(15)]
    with meter.measuring(f"**{count:,} groups**: create them", LINEAR):
        meter.fill(requests.commit(f"group-{NUMBER}", topics), count)
    meter.measure("create one", CONSTANT, (requests.commit(name, topics) for name in extra))
    meter.measure("delete one", CONSTANT, (Request("DeleteGroups", 2, GroupsNames=[name]) for name in extra))
    meter.measure("join one", CONSTANT, (join(name, "member", topics) for name in extra))
    meter.measure("create a topic", CONSTANT, (requests.create_topics([name]) for name in extra))
    deletions = (Request("DeleteTopics", 4, TopicNames=[name], TimeoutMs=TIMEOUT_MS) for name in extra)
    meter.measure("delete a topic", CONSTANT, deletions)
    assert len(meter.measure("ListGroups", LINEAR, [Request("ListGroups", 4)] * 3)["Groups"]) > count
