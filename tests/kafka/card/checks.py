"""The rows of the card that need no fault. The first line of a docstring is the row's title.

Each check has a topic of its own, and a group of the same name. The client reads records that it has produced itself,
and the native client verifies the results.
"""
import random
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

from harness.processes import assert_equal, wait_for
from harness.quire import Quire
from harness.records import Record, by_partition, contents, numbered

from .driver import Job, Session

Check = Callable[[Quire, Session, str], None]
CHECKS: list[Check] = []
TIME = 1_357_000_000_000


def check(function: Check) -> Check:
    CHECKS.append(function)
    return function


def both_ways(quire: Quire, client: Session, topic: str, records: list[Record]) -> list[Record]:
    """Each client writes the records, and each reads both copies."""
    quire.create(topic)
    acknowledged = client.produce(records, idempotent=True)
    assert_equal([record.offset for record in acknowledged], list(range(len(records))))
    quire.produce(topic, records)
    stored = quire.consume(topic)
    assert_equal(contents(stored), contents(records * 2))
    assert_equal(client.consume(len(stored)), stored)
    return stored


def compressed(quire: Quire, client: Session, topic: str, codecs: list[str]) -> None:
    quire.create(topic)
    value = b"again " * 10_000
    records = [Record(b"%d" % number, value) for number in range(3)]
    for codec in codecs:
        client.produce(records, codec=codec)
        quire.produce(topic, records, "--compression", codec)
    size = quire.topic(topic)["partitions"][0]["size_bytes"]
    assert size < len(value), f"{size} bytes are stored: a batch is not compressed"
    stored = quire.consume(topic)
    assert_equal(contents(stored), contents(records * 2 * len(codecs)))
    assert_equal(client.consume(len(stored)), stored)


def wait_for_halves(first: Job, second: Job) -> None:
    second.wait("two partitions each", lambda: len(first.owned) == 2 and second.owned == {0, 1, 2, 3} - first.owned)


def assert_resets(quire: Quire, client: Session, topic: str, remaining: list[Record]) -> None:
    """The group's offset is out of range. A member reads from the start of the log, and commits its end, which is 10."""
    with client.member() as member:
        assert_equal(contents(member.read(len(remaining))), contents(remaining))
    assert_equal(quire.committed(topic), [10])


@check
def acks(quire: Quire, client: Session, topic: str) -> None:
    """acks 0, 1 and all"""
    quire.create(topic)
    sent: list[Record] = []
    for level in (-1, 1, 0):
        with client.producer(acks=level) as producer:
            for record in numbered(len(sent), len(sent) + 3):
                producer.send([record])
                producer.acknowledged()
            sent += producer.sent
            stored = quire.consume(topic, "--follow", "-n", len(sent))
    assert_equal(sorted(contents(stored)), contents(sent))


@check
def gzip(quire: Quire, client: Session, topic: str) -> None:
    """gzip"""
    compressed(quire, client, topic, ["gzip"])


@check
def codecs(quire: Quire, client: Session, topic: str) -> None:
    """snappy, lz4, zstd"""
    compressed(quire, client, topic, ["snappy", "lz4", "zstd"])


@check
def values(quire: Quire, client: Session, topic: str) -> None:
    """keys and values: binary, empty, null, large"""
    binary, large = bytes(range(256)), random.Random(1).randbytes(300_000)
    pairs = [(binary, binary[::-1]), (None, b"no key"), (b"empty", b""), (b"tombstone", None), (b"large", large)]
    both_ways(quire, client, topic, [Record(*pair) for pair in pairs])


@check
def headers(quire: Quire, client: Session, topic: str) -> None:
    """headers: order and duplicate keys"""
    given = (("trace", b"\xff\xfe\x01"), ("hop", b"2"), ("hop", b"1"), ("größe", b"XL"), ("empty", b""))
    both_ways(quire, client, topic, [Record(b"k", b"with", given), Record(b"k", b"without")])


@check
def timestamps(quire: Quire, client: Session, topic: str) -> None:
    """timestamps set by the producer"""
    times = [TIME, TIME + 1, TIME - 86_400_000, TIME + 7]
    stored = both_ways(quire, client, topic, [Record(b"k", b"v", timestamp=time) for time in times])
    assert_equal([record.timestamp for record in stored], times * 2)


@check
def partitioner(quire: Quire, client: Session, topic: str) -> None:
    """the native client's partition for a key"""
    quire.create(topic, 5)
    records = [Record(random.Random(length).randbytes(length), b"v", partition=None) for length in range(1, 41)]
    quire.produce(topic, records)
    native = {record.key: record.partition for record in quire.consume(topic)}
    assert_equal({record.key: record.partition for record in client.produce(records)}, native)


@check
def auto_create(quire: Quire, client: Session, topic: str) -> None:
    """a topic created by its first record"""
    client.produce(numbered(0, 1))
    assert_equal(contents(wait_for("the topic", lambda: quire.consume(topic))), contents(numbered(0, 1)))


@check
def follow(quire: Quire, client: Session, topic: str) -> None:
    """consume without a group"""
    quire.create(topic, 3)
    client.produce(by_partition(numbered(0, 100, 3)))
    with client.start("consume", partitions=3) as consumer:
        consumer.read(100)
        client.produce(by_partition(numbered(100, 150, 3)))
        quire.produce(topic, numbered(150, 200), "--partitioner", "murmur2")
        assert_equal(consumer.read(200), quire.consume(topic))


@check
def seek(quire: Quire, client: Session, topic: str) -> None:
    """seek by time"""
    quire.create(topic)
    records = [Record(b"k", b"v", timestamp=TIME + 10 * number) for number in range(10)]
    client.produce(records[:5])
    client.produce(records[5:])
    times = [record.timestamp or 0 for record in quire.consume(topic)]  # kcat chooses its own
    for time in (times[0] - 5, times[3], times[3] + 1):
        assert_equal(client.call("offset_at", time=time), next(offset for offset, at in enumerate(times) if at >= time))


def join_and_leave(quire: Quire, client: Session, topic: str, *, cooperative: bool) -> None:
    quire.create(topic, 4)
    with client.member(cooperative=cooperative) as first:
        first.wait("all partitions", lambda: len(first.owned) == 4)
        with client.member(cooperative=cooperative) as second:
            wait_for_halves(first, second)
            revoked = {partition for some in first.events["revoked"] for partition in some or ()}
            assert_equal(revoked, second.owned if cooperative else {0, 1, 2, 3})
            assert_equal(len(quire.group(topic)["members"]), 2)
            client.produce(by_partition(numbered(0, 40, 4)))
            stored = quire.consume(topic)
            for member in (first, second):
                share = [record for record in stored if record.partition in member.owned]
                assert_equal(member.read(len(share)), share)
        first.wait("all partitions again", lambda: len(first.owned) == 4)
        client.produce(by_partition(numbered(40, 80, 4)))
        everything = set(quire.consume(topic))
        first.wait("the later records", lambda: set(first.records + second.records) == everything)
        assert not set(first.records) & set(second.records), "committed records were delivered again"


@check
def rebalance(quire: Quire, client: Session, topic: str) -> None:
    """a group that rebalances"""
    join_and_leave(quire, client, topic, cooperative=False)


@check
def cooperative(quire: Quire, client: Session, topic: str) -> None:
    """cooperative rebalancing"""
    join_and_leave(quire, client, topic, cooperative=True)


@check
def static(quire: Quire, client: Session, topic: str) -> None:
    """a static member returns without a rebalance"""
    quire.create(topic, 4)
    with client.member(instance="first") as first:
        first.wait("all partitions", lambda: len(first.owned) == 4)
        with client.member(instance="second") as second:
            wait_for_halves(first, second)
            before = (second.owned, quire.group(topic)["generation"])
        with client.member(instance="second") as second:
            wait_for_halves(first, second)
            assert_equal((second.owned, quire.group(topic)["generation"]), before)


@check
def rewind(quire: Quire, client: Session, topic: str) -> None:
    """commit and rewind"""
    quire.create(topic)
    client.produce(numbered(0, 10))
    for start, commit in ((0, 7), (7, 3), (3, 10)):
        with client.member(commit=commit) as member:
            assert_equal(contents(member.read(10 - start)), contents(numbered(start, 10)))
        assert_equal(quire.committed(topic), [commit])


@check
def before_start(quire: Quire, client: Session, topic: str) -> None:
    """recover from an offset whose records were deleted"""
    quire.create(topic)
    client.produce(numbered(0, 3))
    with client.member() as member:
        member.read(3)
    assert_equal(quire.committed(topic), [3])
    client.produce(numbered(3, 6))
    quire("topic", "trim", topic, "--before", "end", "--yes")
    client.produce(numbered(6, 10))
    assert_resets(quire, client, topic, numbered(6, 10))


@check
def beyond_end(quire: Quire, client: Session, topic: str) -> None:
    """recover from an offset beyond the end"""
    quire.create(topic)
    client.produce(numbered(0, 10))
    with client.member(commit=1000) as member:
        member.read(10)
    assert_equal(quire.committed(topic), [1000])
    assert_resets(quire, client, topic, numbered(0, 10))


@check
def pattern(quire: Quire, client: Session, topic: str) -> None:
    """subscribe by pattern"""
    for number, name in enumerate(["out", "in-a", "in-b"]):
        quire.create(f"{topic}-{name}")
        client.produce(numbered(number, number + 1), topic=f"{topic}-{name}")
    with client.member(pattern=f"^{topic}-in-.*") as member:
        member.read(2)
    assert_equal(sorted(contents(member.records)), contents(numbered(1, 3)))


@check
def pattern_later(quire: Quire, client: Session, topic: str) -> None:
    """a pattern finds a topic that is created later"""
    quire.create(f"{topic}-in-a")
    client.produce(numbered(0, 1), topic=f"{topic}-in-a")
    with client.member(pattern=f"^{topic}-in-.*") as member:
        member.read(1)
        quire.create(f"{topic}-in-b")
        client.produce(numbered(1, 2), topic=f"{topic}-in-b")
        member.wait("the new topic's record", lambda: set(contents(member.records)) == set(contents(numbered(0, 2))))


@check
def mixed(quire: Quire, client: Session, topic: str) -> None:
    """a group used in turn with the native client"""
    quire.create(topic)
    client.produce(numbered(0, 10))
    quire.consume(topic, "--group", topic, "-n", 4)
    with client.member() as member:
        assert_equal(contents(member.read(6)), contents(numbered(4, 10)))
    wait_for("an empty group", lambda: not quire.group(topic)["members"])
    quire.produce(topic, numbered(10, 12))
    assert_equal(contents(quire.consume(topic, "--group", topic, "-n", 2)), contents(numbered(10, 12)))


@check
def beside_native(quire: Quire, client: Session, topic: str) -> None:
    """a classic group that a native member joins and leaves"""
    quire.create(topic, 4)
    with client.member() as member, ThreadPoolExecutor(1) as pool:
        member.wait("all partitions", lambda: len(member.owned) == 4)
        native = pool.submit(quire.consume, topic, "--group", topic, "-n", 20)
        wait_for("two partitions each", lambda: [len(one["assigned"]) for one in quire.group(topic)["members"]] == [2, 2])
        client.produce(by_partition(numbered(0, 40, 4)))
        read = native.result()
        wait_for("a classic group", lambda: quire.group(topic)["protocol"] == "classic" and len(member.owned) == 4)
        client.produce(by_partition(numbered(40, 80, 4)))
        expected = set(quire.consume(topic)) - set(read)
        member.wait("all other records", lambda: set(member.records) >= expected)
        assert_equal((len(read), set(member.records)), (20, expected))


@check
def list_topics(quire: Quire, client: Session, topic: str) -> None:
    """list all topics"""
    names = {topic, f"{topic}-other"}
    for name in names:
        quire.create(name)
    # Other checks create and delete topics meanwhile, and a broker may receive new metadata a moment later.
    for _ in range(10):
        if names <= (listed := set(client.call("topics"))):
            return
    raise AssertionError(f"{names - listed} are not listed")


@check
def topics(quire: Quire, client: Session, topic: str) -> None:
    """create, grow and delete topics"""
    client.call("create_topic", partitions=2, replicas=quire.replicas, settings={})
    wait_for("two partitions", lambda: len(quire.topic(topic)["partitions"]) == 2)
    client.call("grow_topic", partitions=3)
    wait_for("three partitions", lambda: len(quire.topic(topic)["partitions"]) == 3)
    assert_equal(quire.topic(topic)["replicas"], quire.replicas)
    client.call("delete_topic")
    wait_for("the deletion", lambda: topic not in quire.names("topic"))


@check
def settings(quire: Quire, client: Session, topic: str) -> None:
    """settings round trip"""
    given = {"retention.ms": "3600000", "cleanup.policy": "compact", "flush.ms": "500"}
    client.call("create_topic", partitions=1, replicas=quire.replicas, settings=given)
    described = wait_for("the settings", lambda: client.call("settings"))
    assert_equal({name: described.get(name) for name in given}, given)
    changed = described | {"retention.ms": "7200000"}
    client.call("set_settings", settings=changed)
    wait_for("the change", lambda: client.call("settings") == changed)
    wait_for("the change, natively", lambda: quire.topic(topic)["config"]["retention.ms"] == "7200000")


@check
def groups(quire: Quire, client: Session, topic: str) -> None:
    """list and describe groups"""
    quire.create(topic)
    with client.member() as member:
        member.wait("the partition", lambda: member.owned)
        assert topic in client.call("groups"), "the group is not listed"
        assert_equal(client.call("members"), 1)


@check
def delete_group(quire: Quire, client: Session, topic: str) -> None:
    """delete groups"""
    quire.create(topic)
    client.produce(numbered(0, 1))
    quire.consume(topic, "--group", topic, "-n", 1)
    assert topic in client.call("groups"), "the native group is not listed"
    client.call("delete_group")
    assert topic not in quire.names("group"), "the group is still there"
