"""Kafka's clients read both sides of a move, and must get the same."""
import struct
from collections.abc import Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from harness import installs
from harness.installs import installed
from harness.processes import SECONDS_MAX, assert_equal, run
from oracle.batches import split
from oracle.connection import Connection

from .history import YESTERDAY, varied
from .side import Side, library, wait_until_equal

COPIED_SETTINGS = ("cleanup.policy", "retention.ms", "delete.retention.ms", "min.compaction.lag.ms", "message.timestamp.type")


@installed("moving/*.java", "clients/java/pom.xml")
def reader_classes(folder: Path) -> None:
    installs.compile_java(installs.jars(), folder, "moving/*.java")


def reader() -> list[object]:
    """Installs what every check of a move needs, and returns the command of Reader.java."""
    installs.need("openssl")
    library()
    return installs.java("Reader", more=[reader_classes()])


def assert_same_records(source: Side, copy: Side, *topics: str) -> None:
    for isolation in ("read_committed", "read_uncommitted"):
        assert_equal(copy.read(*topics, isolation=isolation), source.read(*topics, isolation=isolation))


def wait_for_copy(source: Side, copy: Side, *topics: str) -> None:
    for topic in topics:
        bounds = source.starts(topic), source.ends(topic)
        wait_until_equal(f"the starts and ends of {topic}", lambda: (copy.starts(topic), copy.ends(topic)), bounds)
    assert_same_records(source, copy, *topics)


def assert_moved(source: Side, copy: Side, *topics: str) -> None:
    """After a planned promotion, nothing needs more time."""

    def outline(side: Side, topic: str) -> list[object]:
        settings = side.settings(topic)
        return [topic, side.starts(topic), side.ends(topic), *(settings[name] for name in COPIED_SETTINGS)]

    assert_equal(*([outline(side, topic) for topic in topics] for side in (copy, source)))
    assert_same_records(source, copy, *topics)
    with ThreadPoolExecutor() as pool:
        got, expected = pool.map(lambda side: sorted(run(*reader(), side.address, *topics).splitlines()), (copy, source))
    assert expected, "Java's consumer read nothing"
    assert_equal(got, expected)


def assert_same_batches(source: Side, copy: Side, *topics: str) -> None:
    """Batches keep their bytes, and so their codecs and producer ids."""
    for topic in topics:
        assert_equal(list(batches(copy, topic)), list(batches(source, topic)))


def batches(side: Side, topic: str) -> Iterator[tuple[str, int, int, bytes]]:
    """Leaves out leader epochs, and batches without records, with which a mirror bridges gaps."""
    brokers, partitions = side.brokers(), side.topics()[topic]
    for index, (offset, end) in enumerate(zip(side.starts(topic), side.ends(topic))):
        with Connection(brokers[partitions[index].leader]) as connection:
            while offset < end:
                place = {"Partition": index, "FetchOffset": offset, "PartitionMaxBytes": 1 << 20}
                answer = connection.call("Fetch", 10, Topics=[{"Topic": topic, "Partitions": [place]}])
                (fetched,) = answer["Responses"][0]["Partitions"]
                assert fetched["Records"], f"{topic} at {offset}: {fetched}"
                for batch in split(fetched["Records"]):
                    last_offset_delta, records = struct.unpack_from(">7xi30xi", batch["Bytes"])
                    offset = batch["BaseOffset"] + last_offset_delta + 1
                    if records:
                        yield topic, index, batch["BaseOffset"], without_delete_horizon(batch["Bytes"])


def without_delete_horizon(batch: bytes) -> bytes:
    """Each of Kafka's replicas stamps its own horizon, from which the records' timestamps count. Other header fields agree."""
    has_horizon = batch[6] & 0x40
    return batch[5:11] + batch[19:45] if has_horizon else batch


def assert_same_seeks(source: Side, copy: Side, *topics: str) -> None:
    """No marker precedes the records with these times: Kafka's search stops at markers too, and Quire's only at records."""
    specs = {ms: library().admin.OffsetSpec.for_timestamp(YESTERDAY + ms) for ms in (0, 45, 95)}
    assert_equal(*([(topic, ms, side.offsets(topic, specs[ms])) for topic in topics for ms in specs] for side in (copy, source)))


def assert_groups_resume(side: Side, groups: dict[str, dict[str, list[int]]]) -> None:
    """A member of each group reads exactly the records from these offsets on."""

    def check(group: str, offsets: dict[str, list[int]]) -> None:
        assert_equal({topic: side.committed(group, topic) for topic in offsets}, offsets)
        unread = [one for one in side.read(*offsets) if one.offset >= offsets[one.topic][one.partition]]
        assert unread, f"{group} has nothing to read"
        assert_equal(side.resume(group, *offsets), unread)

    with ThreadPoolExecutor() as pool:
        list(pool.map(check, groups, groups.values()))


def assert_writable(source: Side, copy: Side, topics: Iterable[str]) -> None:
    """A new transaction continues each partition at the source's end, and committed readers get it."""
    producer, ends = copy.producer({"transactional.id": "pay-none"}), {topic: source.ends(topic) for topic in sorted(topics)}
    producer.client.begin_transaction()
    for topic, offsets in ends.items():
        producer.send(topic, [one._replace(value=b"moved") for one in varied(1000, 1000 + len(offsets), len(offsets))])
    producer.end(commit=True)
    expected = [(topic, *place) for topic, offsets in ends.items() for place in enumerate(offsets)]
    wait_until_equal("the new records", lambda: [one[:3] for one in copy.read(*ends) if one.value == b"moved"], expected)


def assert_read_only(side: Side, topic: str) -> None:
    """The error is final, so the producer does not retry until its timeout."""
    errors = []
    producer = side.producer({"enable.idempotence": False}).client
    producer.produce(topic, b"too early", b"key", on_delivery=lambda error, _: errors.append(error))
    assert producer.flush(SECONDS_MAX) == 0 and errors[0], f"the mirror of {topic} did not refuse a record"
