"""Descriptions of partitions, producers and the metadata quorum, and the records of `__consumer_offsets`."""
import struct
from collections.abc import Iterator
from typing import Any

from harness.processes import wait_for

from ..batches import TIME, batch, split
from ..codec import Reader
from ..dialogue import Dialogue
from .groups import Group
from .records import new_log

OFFSETS = "__consumer_offsets"


def topic_partitions(talk: Dialogue) -> None:
    def describe(step: str, *names: str, limit: int = 2000, cursor: tuple[str, int] | None = None) -> None:
        start = cursor and dict(TopicName=cursor[0], PartitionIndex=cursor[1])
        topics = [dict(Name=name) for name in names]
        talk.ask("DescribeTopicPartitions", step, Topics=topics, ResponsePartitionLimit=limit, Cursor=start)

    first, missing, second = (f"{talk.name}-{letter}" for letter in "abc")
    talk.create(first, 3)
    talk.create(second, 2)
    describe("two topics", second, first, second)
    describe("inside a topic", second, first, limit=2)
    describe("between topics", second, first, limit=3)
    describe("exact limit", second, first, limit=5)
    describe("from a cursor", second, first, limit=2, cursor=(first, 2))
    describe("from the second topic", second, first, cursor=(second, 1))
    describe("cursor beyond the end", second, first, cursor=(first, 9))
    describe("cursor of another topic", second, cursor=(first, 0))
    describe("negative cursor", first, cursor=(first, -1))
    describe("limit 0", first, limit=0)
    describe("negative limit", first, limit=-1)
    describe("unknown topic", first, missing, second)
    describe("cursor at an unknown topic", first, missing, second, limit=3)
    describe("invalid name", "no spaces")
    describe("all topics", limit=2, cursor=(first, 0))
    describe("all topics from an unknown one", limit=1, cursor=(missing, 1))


def producers(talk: Dialogue) -> None:
    def describe(step: str, *partitions: int, name: str = talk.name) -> None:
        answer = talk.ask("DescribeProducers", None, Topics=[dict(Name=name, PartitionIndexes=partitions)])
        for partition in (one for topic in answer["Topics"] for one in topic["Partitions"]):
            partition["ActiveProducers"].sort(key=lambda producer: producer["ProducerId"])
            for producer in partition["ActiveProducers"]:
                producer["LastTimestamp"] = "append time" if producer["LastTimestamp"] > TIME + 1 else "record time"
        talk.record("DescribeProducers", step, answer)

    log = new_log(talk)
    describe("no producers", 0, 1)
    wait_for("producer ids", lambda: not talk.ask("InitProducerId", None, TransactionalId=None)["ErrorCode"])
    first, second = (talk.ask("InitProducerId", None, TransactionalId=None)["ProducerId"] for _ in range(2))
    for producer, epoch, sequence in [(first, 0, 0), (first, 0, 2), (second, 0, 0), (second, 1, 0), (-1, -1, -1)]:
        talk.connection.call("Produce", 9, **log.request(batch([0, 1], producer=producer, epoch=epoch, sequence=sequence)))
    describe("two producers", 0)
    describe("unknown partition", 2, -1)
    describe("unknown topic", 0, name="unknown")
    describe("invalid name", 0, name="no spaces")
    describe("no partitions")
    describe("one partition twice", 1, 1)


def quorum(talk: Dialogue) -> None:
    def describe(step: str, *partitions: int, name: str = "__cluster_metadata") -> None:
        topics = [dict(TopicName=name, Partitions=[dict(PartitionIndex=index) for index in partitions])]
        talk.record("DescribeQuorum", step, without_numbers(talk.ask("DescribeQuorum", None, Topics=topics)))

    describe("metadata log", 0)
    describe("other partition", 1)
    describe("two partitions", 0, 1)
    describe("other topic", 0, name="unknown")


def without_numbers(value: Any, name: str = "") -> Any:
    """The two metadata logs have other lengths, terms and times."""
    if isinstance(value, dict):
        return {key.replace("LeaderEpoch", "Term"): without_numbers(one, key) for key, one in value.items()}
    if isinstance(value, list):
        return [without_numbers(one) for one in value]
    if name.endswith(("Offset", "Watermark", "Timestamp", "Epoch")) and value > 0:
        return "positive"
    return "set" if name == "ReplicaDirectoryId" and any(value) else value


def offsets_topic(talk: Dialogue) -> None:
    def read(step: str) -> None:
        """Records the last value of each key of the group."""
        (topic,) = talk.connection.call("Metadata", 7, Topics=[dict(Name=OFFSETS)])["Topics"]
        partitions = [dict(Partition=one["PartitionIndex"], PartitionMaxBytes=1 << 24) for one in topic["Partitions"]]
        latest = {}
        for partition in partitions:
            offset = 0
            while batches := fetch(partition | dict(FetchOffset=offset)):
                for key, value in (record for one in batches for record in records(one["Bytes"])):
                    if key.startswith(struct.pack(">h", len(talk.name)) + talk.name.encode(), 2):
                        latest[{1: "Commit", 2: "Group"}[key[1]]] = value and decode(key, value)
                offset = batches[-1]["BaseOffset"] + int.from_bytes(batches[-1]["Bytes"][7:11], "big") + 1
        talk.record("Fetch", step, latest)

    def fetch(partition: dict[str, int]) -> list[Any]:
        answer = talk.connection.call("Fetch", 11, Topics=[dict(Topic=OFFSETS, Partitions=[partition])])
        return list(split(answer["Responses"][0]["Partitions"][0]["Records"] or b""))

    if talk.versions["Fetch"] > 4:  # the records are the same in every version
        return
    group = Group(talk)
    joined = group.enter("only member")()
    member, generation = joined["MemberId"], joined["GenerationId"]
    group.sync(None, member, generation, [member])
    group.commit(None, member, generation, PartitionIndex=1, CommittedMetadata="größe")
    read("offsets topic with a member")
    group.leave(None, member)
    read("offsets topic without members")
    group.delete(None)
    read("offsets topic after a deletion")


def records(data: bytes) -> Iterator[tuple[bytes, bytes | None]]:
    """The keys and values of an uncompressed batch, given from its magic byte on."""
    reader = Reader(data[41:])

    def signed() -> int:
        number: int = reader.varint()
        return number >> 1 ^ -(number & 1)

    for _ in range(reader.fixed(">i")):
        _length, _attributes, _time, _offset = signed(), reader.take(1), signed(), signed()
        key, length = reader.take(signed()), signed()
        yield key, None if length < 0 else reader.take(length)
        assert signed() == 0, "the record has headers"


def decode(key: bytes, value: bytes) -> dict[str, Any]:
    """Reads the values of version 3, and the flexible ones of version 4 without their tagged fields."""
    reader = Reader(value)
    version = reader.fixed(">h")

    def length(form: str) -> int:
        return int(reader.varint() - 1 if version >= 4 else reader.fixed(form))

    def text() -> str | None:
        return None if (count := length(">h")) < 0 else reader.take(count).decode()

    def member() -> dict[str, Any]:
        fields: dict[str, Any] = dict(MemberId=text(), Instance=text(), Client=text(), Host=text())
        fields |= dict(RebalanceTimeout=reader.fixed(">i"), SessionTimeout=reader.fixed(">i"))
        return fields | dict(Subscription=reader.take(length(">i")), Assignment=reader.take(length(">i")))

    fields: dict[str, Any] = dict(Key=key, ValueVersion=version)
    if key[1] == 1:
        fields |= dict(Offset=reader.fixed(">q"), Epoch=reader.fixed(">i"), Metadata=text())
        return fields | dict(HasTime=reader.fixed(">q") > TIME)
    fields |= dict(ProtocolType=text(), Generation=reader.fixed(">i"), Protocol=text(), Leader=text())
    return fields | dict(HasTime=reader.fixed(">q") > TIME, Members=[member() for _ in range(length(">i"))])


SCRIPTS = [topic_partitions, producers, quorum, offsets_topic]
