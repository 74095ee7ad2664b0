"""Transactions by both protocols: their coordinator, their records and their offsets."""
import itertools
import struct
from collections.abc import Callable
from typing import Any

from harness.processes import wait_for

from ..batches import batch, split
from ..dialogue import Dialogue
from .consumer_groups import ConsumerGroup
from .descriptions import OFFSETS, records
from .groups import Group
from .records import Log

# A coordinator that loads or moves, and CONCURRENT_TRANSACTIONS.
RETRIED = {14, 15, 16, 51}
# The first version of each request that follows the second protocol.
SECOND_PROTOCOL = {"Produce": 12, "TxnOffsetCommit": 5, "EndTxn": 5}
TRANSACTIONAL, CONTROL = 0x10, 0x20
COMMITTED = 1


class Producer:
    """A transactional producer that writes to the topic of the script's name, and commits for the group of that name."""

    def __init__(self, group: Group, protocol: int, suffix: str = "") -> None:
        self.talk: Dialogue = group.talk
        self.group, self.protocol, self.name = group, protocol, group.name + suffix
        self.log = Log(self.talk, group.name, group.ids[group.name])
        self.id, self.epoch, self.sequences = -1, -1, [0, 0]
        call = self.talk.connection.call
        wait_for("a coordinator", lambda: not call("FindCoordinator", 1, Key=self.name, KeyType=1)["ErrorCode"])

    def ask(self, api: str, step: str | None, /, **body: Any) -> Any:
        """Uses the version of this round, or the nearest one of the producer's protocol."""
        version = self.talk.versions[api]
        if first := SECOND_PROTOCOL.get(api):
            version = max(version, first) if self.protocol == 2 else min(version, first - 1)

        def attempt() -> Any:
            answer = self.talk.connection.call(api, version, **body)
            return answer.get("ErrorCode") not in RETRIED and answer

        return self.talk.record(api, step, wait_for(api, attempt))

    def identity(self, **fields: Any) -> dict[str, Any]:
        return dict(TransactionalId=self.name, ProducerId=self.id, ProducerEpoch=self.epoch) | fields

    def adopt(self, answer: Any) -> None:
        if not answer["ErrorCode"] and "ProducerId" in answer:
            self.id, self.epoch, self.sequences = answer["ProducerId"], answer["ProducerEpoch"], [0, 0]

    def init(self, step: str | None, **fields: Any) -> Producer:
        self.adopt(self.ask("InitProducerId", step, **dict(TransactionalId=self.name, TransactionTimeoutMs=60_000) | fields))
        return self

    def add(self, step: str | None, *partitions: int, **fields: Any) -> None:
        body = self.identity(Topics=[dict(Name=self.log.name, Partitions=partitions)]) | fields
        self.ask("AddPartitionsToTxn", step, **{f"V3AndBelow{name}": value for name, value in body.items()})

    def produce(self, step: str | None, partition: int = 0, **fields: int) -> None:
        given = dict(producer=self.id, epoch=self.epoch, sequence=self.sequences[partition], attributes=TRANSACTIONAL) | fields
        request = self.log.request(batch([0, 1], **given), partition)
        answer = self.ask("Produce", step, TransactionalId=self.name, **request)
        if not answer["Responses"][0]["PartitionResponses"][0]["ErrorCode"] and not fields:
            self.sequences[partition] += 2

    def send(self, step: str | None, *partitions: int) -> None:
        if self.protocol == 1:
            self.add(step, *partitions)
        for partition in partitions:
            self.produce(step and f"{step} {partition}", partition)

    def add_group(self, step: str | None, **fields: Any) -> None:
        self.ask("AddOffsetsToTxn", step, **self.identity(GroupId=self.group.name) | fields)

    def commit_offset(self, step: str | None, offset: int, partition: dict[str, Any] = {}, **fields: Any) -> None:
        topics = [self.group.topic(None, Partitions=[dict(CommittedOffset=offset) | partition])]
        self.ask("TxnOffsetCommit", step, **self.identity(GroupId=self.group.name, Topics=topics) | fields)

    def send_offset(self, step: str | None, offset: int) -> None:
        if self.protocol == 1:
            self.add_group(step)
        self.commit_offset(step, offset)

    def end(self, step: str | None, commit: bool, **fields: Any) -> None:
        """Returns when the markers are written; Kafka answers earlier."""
        answer = self.ask("EndTxn", step, **self.identity(Committed=commit) | fields)
        if not fields:
            self.adopt(answer)
        wait_for("the markers", lambda: not self.state()["TransactionState"].startswith("Prepare"))

    def state(self, name: str | None = None) -> Any:
        names = [self.name if name is None else name]
        return self.talk.connection.call("DescribeTransactions", 0, TransactionalIds=names)["TransactionStates"][0]

    def describe(self, step: str, name: str | None = None) -> None:
        state = self.state(name)
        state["TransactionStartTimeMs"] = min(state["TransactionStartTimeMs"], 1)
        for topic in state["Topics"]:
            topic["Partitions"] = len(topic["Partitions"]) if topic["Topic"] == OFFSETS else sorted(topic["Partitions"])
        self.talk.record("DescribeTransactions", step, state)

    def fetch(self, step: str, offset: int = 0, partition: int = 0, isolation: int = COMMITTED, size: int = 1 << 20) -> None:
        wanted = [dict(Partition=partition, FetchOffset=offset, PartitionMaxBytes=size)]
        topics = [dict(Topic=self.log.name, TopicId=self.log.id, Partitions=wanted)]
        (answer,) = self.talk.ask("Fetch", None, IsolationLevel=isolation, Topics=topics)["Responses"][0]["Partitions"]
        answer["Records"] = [summary(one) for one in split(answer["Records"] or b"")]
        aborted = sorted(answer["AbortedTransactions"] or [], key=lambda one: one["FirstOffset"])
        self.talk.record("Fetch", step, {"Aborted": aborted} | answer | {"AbortedTransactions": None})

    def offset(self, step: str, time: int, isolation: int = COMMITTED) -> None:
        topics = [dict(Name=self.log.name, Partitions=[dict(Timestamp=time)])]
        self.talk.ask("ListOffsets", step, ReplicaId=-1, IsolationLevel=isolation, TimeoutMs=30_000, Topics=topics)

    def committed(self, step: str, stable: bool, everything: bool = False) -> None:
        by_name = None if everything else [dict(Name=self.log.name, PartitionIndexes=[0, 1])]
        with_ids = None if everything else [self.group.topic(None, PartitionIndexes=[0, 1])]
        groups = [dict(GroupId=self.group.name, Topics=with_ids)]
        self.talk.ask("OffsetFetch", step, GroupId=self.group.name, Topics=by_name, Groups=groups, RequireStable=stable)

    def in_partition(self, step: str | None) -> Any:
        topics = [dict(Name=self.log.name, PartitionIndexes=[0])]
        answer = self.talk.ask("DescribeProducers", None, Topics=topics)["Topics"][0]["Partitions"][0]
        (state,) = (one for one in answer["ActiveProducers"] if one["ProducerId"] == self.id)
        return self.talk.record("DescribeProducers", step, state | dict(LastTimestamp=None))


def new_group(talk: Dialogue) -> Group:
    """Kafka would start a segment for each marker, which is years later than the records, and a fetch ends with its segment."""
    return Group(talk, {"retention.ms": "-1", "segment.ms": str(2**62)})


def summary(fetched: dict[str, Any]) -> dict[str, Any]:
    """A batch without its checksum and times, because each broker chooses the producer ids and the times of markers."""
    attributes, _, _, _, producer, epoch, sequence, count = struct.unpack_from(">hiqqqhii", fetched["Bytes"], 5)
    fields = dict(BaseOffset=fetched["BaseOffset"], Attributes=attributes, ProducerId=producer, ProducerEpoch=epoch)
    keys = [key.hex() for key, _ in records(fetched["Bytes"])] if attributes & CONTROL else count
    return fields | dict(Sequence=sequence, Keys=keys)


def outcomes(talk: Dialogue, protocol: int) -> None:
    producer = Producer(new_group(talk), protocol)
    if talk.versions["FindCoordinator"]:
        talk.ask("FindCoordinator", "transactional id", Key=talk.name, CoordinatorKeys=[talk.name], KeyType=1)
    producer.init("new transactional id").describe("initialized")
    producer.send("first transaction", 0, 1)
    producer.produce("second batch of a transaction")
    producer.describe("open transaction")
    producer.in_partition("open transaction")
    producer.fetch("open transaction")
    producer.fetch("open transaction, uncommitted", isolation=0)
    producer.fetch("inside an open transaction", 2)
    producer.offset("open transaction", -1)
    producer.offset("open transaction, uncommitted", -1, isolation=0)
    producer.offset("time in an open transaction", 0)
    producer.end("commit", True)
    producer.describe("committed transaction")
    producer.in_partition("committed transaction")
    producer.fetch("committed transaction", partition=1)
    producer.offset("committed transaction", -1)
    producer.send("second transaction", 0)
    producer.end("abort", False)
    producer.describe("aborted transaction")
    producer.send(None, 0)
    producer.end(None, True)
    # Offsets 0-3 are committed, 5-6 aborted and 8-9 committed; markers are at 4, 7 and 10.
    for offset in (0, 6, 7, 8, 11):
        producer.fetch(f"three transactions from {offset}", offset)
    producer.fetch("only an aborted batch", 5, size=1)
    producer.fetch("three transactions, uncommitted", isolation=0)


def interleaving(talk: Dialogue, protocol: int) -> None:
    group = new_group(talk)
    first, second = (Producer(group, protocol, suffix).init(None) for suffix in "ab")
    # Producers are named in the order in which answers show them.
    first.describe("first of two producers")
    second.describe("second of two producers")
    first.log.produce(None, batch())
    first.send(None, 0)
    second.send(None, 0)
    first.log.produce("between transactions", batch())
    second.end(None, False)
    first.fetch("behind an older transaction")
    second.send(None, 0)
    first.end(None, False)
    first.fetch("behind a newer transaction")
    second.end(None, True)
    first.fetch("interleaved transactions")


def repeated_ends(talk: Dialogue, protocol: int) -> None:
    producer = Producer(new_group(talk), protocol).init(None)
    producer.end("commit of nothing", True)
    producer.end("abort of nothing", False)
    for name, commit in [("commit", True), ("abort", False)]:
        producer.send(None, 0)
        epoch, sequence = producer.epoch, producer.sequences[0]
        producer.end(None, commit)
        producer.end(f"repeated {name}", commit, ProducerEpoch=epoch)
        producer.end(f"opposite of the {name}", not commit, ProducerEpoch=epoch)
        producer.produce(f"late batch after the {name}", epoch=epoch, sequence=sequence)
    producer.send(None, 0)
    if protocol == 2:
        producer.end("late end", True, ProducerEpoch=epoch)
    producer.describe("after repeated ends")
    producer.end(None, True)
    producer.fetch("after repeated ends")


def fencing(talk: Dialogue, protocol: int) -> None:
    group = new_group(talk)
    old = Producer(group, protocol).init(None)
    old.init("idle transactional id")
    if talk.versions["InitProducerId"] >= 3:
        previous = old.identity()
        old.init("own next epoch", **previous)
        old.init("own next epoch again", **previous)
        old.init("older epoch", **previous | dict(ProducerEpoch=0))
        old.init("other producer id", **old.identity(ProducerId=old.id + 10**6))
    old.send(None, 0)
    old.send_offset(None, 3)
    new = Producer(group, protocol).init(None)
    talk.record("InitProducerId", "open transaction", dict(SameId=new.id == old.id, IsLater=new.epoch > old.epoch))
    old.produce("fenced")
    old.produce("fenced, in another partition", 1)
    old.add("fenced", 1)
    old.add_group("fenced")
    old.commit_offset("fenced", 4)
    old.end("fenced commit", True)
    old.end("fenced abort", False)
    old.committed("after fencing", stable=True)
    old.offset("after fencing", -1)


def offsets(talk: Dialogue, protocol: int) -> None:
    group = new_group(talk)
    producer = Producer(group, protocol).init(None)
    producer.send_offset("first offset", 3)
    producer.describe("with a group")
    producer.committed("pending offset", stable=False)
    producer.committed("pending offset, stable", stable=True)
    producer.end(None, True)
    producer.committed("offset of a committed transaction", stable=True)
    producer.send_offset(None, 7)
    producer.committed("pending over committed", stable=False)
    if talk.versions["OffsetFetch"] >= 2:
        producer.committed("all topics, pending", stable=True, everything=True)
    producer.end(None, False)
    producer.committed("offset of an aborted transaction", stable=True)
    producer.send_offset(None, 9)
    group.commit(None, CommittedOffset=5)
    producer.end(None, True)
    producer.committed("plain commit after a pending one", stable=True)
    producer.send_offset(None, 9)
    producer.commit_offset("backwards", 1, dict(CommittedMetadata="note"))
    producer.commit_offset("large metadata", 2, dict(CommittedMetadata="x" * 4097))
    producer.commit_offset("unknown partition", 2, dict(PartitionIndex=2))
    producer.commit_offset("unknown topic", 2, Topics=[group.topic("unknown", Partitions=[{}])])
    producer.end(None, True)
    producer.committed("rewound in a transaction", stable=True)
    producer.send_offset(None, -2)
    producer.end(None, True)
    producer.committed("offset -2 of a transaction", stable=True)
    member = group.enter("member")()["MemberId"]
    group.sync(None, member, 1, [member])
    producer.send_offset("outside a group with members", 4)
    for step, name, generation in [("member", member, 1), ("wrong generation", member, 7), ("unknown member", "unknown", 1)]:
        producer.commit_offset(step, 6, MemberId=name, GenerationIdOrMemberEpoch=generation)
    producer.end(None, True)
    producer.committed("offset of a member's transaction", stable=True)


def assignment_epochs(talk: Dialogue) -> None:
    """A member keeps partition 0 for three epochs, and gets partition 1 back in the third."""
    if talk.versions["TxnOffsetCommit"] < 5:
        return
    group = ConsumerGroup(talk)
    producer = Producer(group, 2).init(None)
    producer.commit_offset("member of an unknown group", 1, MemberId="a", GenerationIdOrMemberEpoch=1)
    first = group.add(None, "a", ServerAssignor="range")["MemberEpoch"]
    group.add(None, "b")
    group.beat(None, "a", first)
    group.beat(None, "a", first, [0])
    group.beat(None, "b", -1)
    group.beat(None, "a", first + 1)
    for later, partition in itertools.product(range(4), range(2)):
        step, epoch = f"partition {partition} in epoch first+{later}", first + later
        producer.commit_offset(step, 1, dict(PartitionIndex=partition), MemberId="a", GenerationIdOrMemberEpoch=epoch)
    producer.end(None, True)


def verification(talk: Dialogue) -> None:
    producer = Producer(new_group(talk), 1).init(None)
    producer.produce("no transaction")
    producer.commit_offset("no transaction", 1)
    producer.send(None, 0)
    producer.produce("partition outside the transaction", 1)
    producer.commit_offset("group outside the transaction", 1)
    producer.produce("repeated in a transaction", sequence=0)
    producer.produce("gap in a transaction", sequence=9)
    producer.produce("plain batch in a transaction", attributes=0)
    producer.produce("marker from a client", attributes=TRANSACTIONAL | CONTROL)
    producer.add("partition without records", 1)
    producer.end(None, True)
    producer.fetch("marker without records", partition=1)
    request = producer.log.request(batch(producer=producer.id, epoch=0, sequence=2, attributes=TRANSACTIONAL))
    talk.probe("Produce", "transaction without an id", TransactionalId=None, **request)


def odd_transactions(talk: Dialogue) -> None:
    producer = Producer(new_group(talk), 2 if talk.versions["EndTxn"] >= 5 else 1)
    for timeout in (-1, 0, 2**31 - 1):
        producer.init(f"timeout {timeout}", TransactionTimeoutMs=timeout)
    producer.init("long transactional id", TransactionalId=talk.name + "x" * 1000)
    producer.init("transactional id with odd characters", TransactionalId=f"{talk.name} größe\n")
    if talk.versions["InitProducerId"] >= 3:
        producer.init("producer id without epoch", ProducerId=5)
    producer.init(None)
    odd: dict[str, dict[str, Any]] = {
        "unknown transactional id": dict(TransactionalId="unknown"),
        "no transactional id": dict(TransactionalId=""),
        "other producer id": dict(ProducerId=producer.id + 10**6),
        "negative producer id": dict(ProducerId=-1),
        "future epoch": dict(ProducerEpoch=9),
        "negative epoch": dict(ProducerEpoch=-1),
    }
    for step, fields in odd.items():
        producer.add(step, 0, **fields)
        producer.add_group(step, **fields)
        producer.end(step, True, **fields)
    producer.add("unknown partition", 0, 2, -1)
    producer.add("unknown topic", Topics=[dict(Name=name, Partitions=[0]) for name in (talk.name, "unknown")])
    producer.describe("after refusals")
    producer.describe("unknown transactional id", "unknown")
    producer.describe("no transactional id", "")
    producer.add("one partition twice", 0, 0)
    producer.add("no partitions")
    producer.end(None, False)
    # Only Quire assigns a producer id here, which would change the names of later ones.
    producer.init("timeout of an hour", TransactionalId=f"{talk.name}-hour", TransactionTimeoutMs=3_600_000)


def listing(talk: Dialogue) -> None:
    def listed(step: str, **filters: Any) -> None:
        answer = talk.ask("ListTransactions", None, **filters)
        ours = [one for one in answer["TransactionStates"] if one["TransactionalId"][:-1] == talk.name]
        talk.record("ListTransactions", step, answer | {"TransactionStates": sorted(ours, key=lambda one: one["TransactionalId"])})

    group = new_group(talk)
    idle, ongoing, ended = (Producer(group, 1, suffix).init(None) for suffix in "abc")
    ongoing.send(None, 0)
    ended.send(None, 1)
    ended.end(None, True)
    listed("all")
    listed("by state", StateFilters=["Ongoing", "Empty"])
    listed("unknown state", StateFilters=["ongoing"])
    listed("known and unknown states", StateFilters=["Dead", "CompleteCommit", "Other"])
    listed("by producer", ProducerIdFilters=[idle.id, ended.id, -1])
    listed("older than an hour", DurationFilter=3_600_000, StateFilters=["Ongoing"])
    for pattern in (".*[ab]", "b", "", "("):
        listed(f"pattern {pattern}", TransactionalIdPattern=pattern)
    ongoing.end(None, False)


def operator_markers(talk: Dialogue) -> None:
    def write(step: str, partition: int = 0, **fields: Any) -> None:
        topics = [dict(Name=talk.name, PartitionIndexes=[partition])]
        marker = dict(ProducerId=producer.id, ProducerEpoch=producer.epoch, CoordinatorEpoch=epoch, Topics=topics)
        talk.ask("WriteTxnMarkers", step, Markers=[marker | fields])

    producer = Producer(new_group(talk), 1).init(None).init(None)
    producer.send(None, 0)
    producer.end(None, True)
    producer.send(None, 0)
    epoch = producer.in_partition(None)["CoordinatorEpoch"]
    write("unknown partition", 2)
    write("old epoch", ProducerEpoch=0)
    write("abort")
    producer.fetch("aborted by an operator")
    producer.end(None, False)


def timeout(talk: Dialogue) -> None:
    if talk.versions["EndTxn"] < 4:  # each round waits
        return
    producer = Producer(new_group(talk), talk.versions["EndTxn"] - 3).init(None, TransactionTimeoutMs=1500)
    producer.send(None, 0)
    wait_for("the timeout", lambda: producer.state()["TransactionState"] == "CompleteAbort")
    producer.describe("timed out")
    previous = producer.identity()
    producer.end("commit after the timeout", True)
    producer.end("abort after the timeout", False, **previous)
    producer.init("after the timeout", **previous)


def in_protocol(script: Callable[[Dialogue, int], None], protocol: int) -> Callable[[Dialogue], None]:
    def run(talk: Dialogue) -> None:
        script(talk, protocol)

    run.__name__ = f"{script.__name__}_{protocol}"
    return run


IN_BOTH_PROTOCOLS = [outcomes, interleaving, repeated_ends, fencing, offsets]
SCRIPTS = [in_protocol(script, protocol) for script in IN_BOTH_PROTOCOLS for protocol in (1, 2)]
SCRIPTS += [assignment_epochs, verification, odd_transactions, listing, operator_markers, timeout]
