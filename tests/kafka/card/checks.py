"""The rows of the card that need no fault. The first line of a docstring is the row's title.

Each check has a topic of its own, and a group of the same name. The native client verifies the results.
"""
import random

from harness.processes import assert_equal, wait_for
from harness.records import Record, contents, numbered

CHECKS = []
TIME = 1_357_000_000_000


def check(function):
    CHECKS.append(function)
    return function


def both_ways(quire, client, topic, records):
    """Each client writes the records, and each reads both copies."""
    quire.create(topic)
    acknowledged = client.produce(records, idempotent=True)
    assert_equal([record.offset for record in acknowledged], list(range(len(records))))
    quire.produce(topic, records)
    stored = quire.consume(topic)
    assert_equal(contents(stored), contents(records * 2))
    assert_equal(client.consume(len(stored)), stored)
    return stored


def compressed(quire, client, topic, codecs):
    quire.create(topic)
    records = [Record(b"%d" % number, b"again " * 10_000) for number in range(3)]
    for codec in codecs:
        client.produce(records, codec=codec)
        quire.produce(topic, records, "--compression", codec)
    size = quire.topic(topic)["partitions"][0]["size_bytes"]
    assert size < len(records[0].value), f"{size} bytes are stored: a batch is not compressed"
    stored = quire.consume(topic)
    assert_equal(contents(stored), contents(records * 2 * len(codecs)))
    assert_equal(client.consume(len(stored)), stored)


def wait_for_halves(first, second):
    second.wait("two partitions each", lambda: len(first.owned) == 2 and second.owned == {0, 1, 2, 3} - first.owned)


@check
def acks(quire, client, topic):
    """acks 0, 1 and all"""
    quire.create(topic)
    sent = []
    for level in (-1, 1, 0):
        with client.producer(acks=level) as producer:
            for record in numbered(len(sent), len(sent) + 3):
                producer.send([record])
                producer.acknowledged()
            sent += producer.sent
            stored = quire.consume(topic, "--follow", "-n", len(sent))
    assert_equal(sorted(contents(stored)), contents(sent))


@check
def gzip(quire, client, topic):
    """gzip"""
    compressed(quire, client, topic, ["gzip"])


@check
def codecs(quire, client, topic):
    """snappy, lz4, zstd"""
    compressed(quire, client, topic, ["snappy", "lz4", "zstd"])


@check
def values(quire, client, topic):
    """keys and values: binary, empty, null, large"""
    binary, large = bytes(range(256)), random.Random(1).randbytes(300_000)
    pairs = [(binary, binary[::-1]), (None, b"no key"), (b"empty", b""), (b"tombstone", None), (b"large", large)]
    both_ways(quire, client, topic, [Record(*pair) for pair in pairs])


@check
def headers(quire, client, topic):
    """headers: order and duplicate keys"""
    given = (("trace", b"\xff\xfe\x01"), ("hop", b"2"), ("hop", b"1"), ("größe", b"XL"), ("empty", b""))
    both_ways(quire, client, topic, [Record(b"k", b"with", given), Record(b"k", b"without")])


@check
def timestamps(quire, client, topic):
    """timestamps set by the producer"""
    times = [TIME, TIME + 1, TIME - 86_400_000, TIME + 7]
    stored = both_ways(quire, client, topic, [Record(b"k", b"v", timestamp=time) for time in times])
    assert_equal([record.timestamp for record in stored], times * 2)


@check
def partitioner(quire, client, topic):
    """the native client's partition for a key"""
    quire.create(topic, 5)
    records = [Record(random.Random(length).randbytes(length), b"v", partition=None) for length in range(1, 41)]
    quire.produce(topic, records)
    native = {record.key: record.partition for record in quire.consume(topic)}
    assert_equal({record.key: record.partition for record in client.produce(records)}, native)


@check
def auto_create(quire, client, topic):
    """a topic created by its first record"""
    client.produce(numbered(0, 1))
    assert_equal(contents(wait_for("the topic", lambda: quire.consume(topic))), contents(numbered(0, 1)))


@check
def follow(quire, client, topic):
    """consume without a group"""
    quire.create(topic, 3)
    quire.produce(topic, numbered(0, 100))
    with client.start("consume", partitions=3) as consumer:
        consumer.read(100)
        quire.produce(topic, numbered(100, 200))
        assert_equal(consumer.read(200), quire.consume(topic))


@check
def seek(quire, client, topic):
    """seek by time"""
    quire.create(topic)
    quire.produce(topic, [Record(b"k", b"v", timestamp=TIME + 10 * number) for number in range(10)])
    assert_equal([client.call("offset_at", time=TIME + after) for after in (-5, 30, 31)], [0, 3, 4])


@check
def rebalance(quire, client, topic, cooperative=False):
    """a group that rebalances"""
    quire.create(topic, 4)
    with client.member(cooperative) as first:
        first.wait("all partitions", lambda: len(first.owned) == 4)
        with client.member(cooperative) as second:
            wait_for_halves(first, second)
            revoked = {partition for some in first.events["revoked"] for partition in some or ()}
            assert_equal(revoked, second.owned if cooperative else {0, 1, 2, 3})
            assert_equal(len(quire.group(topic)["members"]), 2)
            quire.produce(topic, numbered(0, 40))
            stored = quire.consume(topic)
            for member in (first, second):
                share = [record for record in stored if record.partition in member.owned]
                assert_equal(member.read(len(share)), share)
        first.wait("all partitions again", lambda: len(first.owned) == 4)
        quire.produce(topic, numbered(40, 80))
        stored = set(quire.consume(topic))
        first.wait("the later records", lambda: set(first.records + second.records) == stored)
        assert not set(first.records) & set(second.records), "committed records were delivered again"


@check
def cooperative(quire, client, topic):
    """cooperative rebalancing"""
    rebalance(quire, client, topic, cooperative=True)


@check
def static(quire, client, topic):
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
def rewind(quire, client, topic):
    """commit and rewind"""
    quire.create(topic)
    quire.produce(topic, numbered(0, 10))
    for start, commit in ((0, 7), (7, 3), (3, 10)):
        with client.member(commit=commit) as member:
            assert_equal(contents(member.read(10 - start)), contents(numbered(start, 10)))
        assert_equal(quire.committed(topic), [commit])


@check
def mixed(quire, client, topic):
    """a group used in turn with the native client"""
    quire.create(topic)
    quire.produce(topic, numbered(0, 10))
    quire.consume(topic, "--group", topic, "-n", 4)
    with client.member() as member:
        assert_equal(contents(member.read(6)), contents(numbered(4, 10)))
    wait_for("an empty group", lambda: not quire.group(topic)["members"])
    quire.produce(topic, numbered(10, 12))
    assert_equal(contents(quire.consume(topic, "--group", topic, "-n", 2)), contents(numbered(10, 12)))


@check
def topics(quire, client, topic):
    """create, grow and delete topics"""
    client.call("create_topic", partitions=2, replicas=quire.replicas, settings={})
    wait_for("two partitions", lambda: len(quire.topic(topic)["partitions"]) == 2)
    client.call("grow_topic", partitions=3)
    wait_for("three partitions", lambda: len(quire.topic(topic)["partitions"]) == 3)
    assert_equal(quire.topic(topic)["replicas"], quire.replicas)
    client.call("delete_topic")
    wait_for("the deletion", lambda: topic not in quire.names("topic"))


@check
def settings(quire, client, topic):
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
def groups(quire, client, topic):
    """list and describe groups"""
    quire.create(topic)
    with client.member() as member:
        member.wait("the partition", lambda: member.owned)
        assert topic in client.call("groups"), "the group is not listed"
        assert_equal(client.call("members"), 1)


@check
def delete_group(quire, client, topic):
    """delete groups"""
    quire.create(topic)
    quire.produce(topic, numbered(0, 1))
    quire.consume(topic, "--group", topic, "-n", 1)
    assert topic in client.call("groups"), "the native group is not listed"
    client.call("delete_group")
    assert topic not in quire.names("group"), "the group is still there"
