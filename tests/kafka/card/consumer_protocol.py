"""The rows of the card for `group.protocol=consumer`. Each checks the protocol, because franz-go can fall back to classic."""
import contextlib
import json
import signal
import threading
from collections.abc import Iterator

from harness.processes import SECONDS_MAX, assert_equal, kill, start, wait_for
from harness.quire import Quire, binary
from harness.records import Record, by_partition, contents, numbered

from .checks import Check, wait_for_halves
from .driver import Session


def protocols(quire: Quire, group: str) -> list[str]:
    return sorted(member["protocol"] for member in quire.group(group)["members"])


@contextlib.contextmanager
def native_member(quire: Quire, topic: str) -> Iterator[list[Record]]:
    """Runs `quire consume` in the topic's group. The list has its records once the block has ended."""
    records: list[Record] = []
    printed = quire.folder / f"{topic}.ndjson"
    with printed.open("wb") as output:
        command = [binary(), "consume", topic, "--group", topic, "--follow", "--json"]
        process = start(command, quire.folder / f"{topic}.log", env=quire.env, stdout=output)
    try:
        yield records
        process.send_signal(signal.SIGINT)
        process.wait(SECONDS_MAX)
    finally:
        kill(process)
    records += [Record.from_native(json.loads(line)) for line in printed.read_text().splitlines()]


@contextlib.contextmanager
def steady_producer(client: Session) -> Iterator[None]:
    """Writes to four partitions until the block ends."""
    has_ended = threading.Event()
    with client.producer() as producer:

        def produce() -> None:
            while not has_ended.wait(0.05):
                producer.send(numbered(len(producer.sent), len(producer.sent) + 4, 4))

        thread = threading.Thread(target=produce)
        thread.start()
        try:
            yield
        finally:
            has_ended.set()
            thread.join()
        producer.acknowledged()


def consumer_rebalance(quire: Quire, client: Session, topic: str) -> None:
    """group.protocol=consumer: a group that rebalances"""
    quire.create(topic, 4)
    with client.member(protocol="consumer") as first:
        first.wait("all partitions", lambda: len(first.owned) == 4)
        with client.member(protocol="consumer") as second:
            wait_for_halves(first, second)
            assert_equal({partition for some in first.events["revoked"] for partition in some or ()}, second.owned)
            assert_equal((protocols(quire, topic), client.call("members")), (["consumer"] * 2, 2))
            client.produce(by_partition(numbered(0, 40, 4)))
            for member in (first, second):
                member.read(20)
        client.produce(by_partition(numbered(40, 80, 4)))
        first.read(60)
    assert_equal(by_partition(sorted(first.records + second.records, key=lambda record: record.offset or 0)), quire.consume(topic))
    assert_equal(quire.committed(topic), [20] * 4)


def consumer_pattern(quire: Quire, client: Session, topic: str) -> None:
    """group.protocol=consumer: the broker matches a pattern, also with later topics"""
    for number, name in enumerate(["out", "in-a"]):
        quire.create(f"{topic}-{name}")
        client.produce(numbered(number, number + 1), topic=f"{topic}-{name}")
    with client.member(protocol="consumer", pattern=f"^{topic}-in-.*") as member:
        member.read(1)
        quire.create(f"{topic}-in-b")
        client.produce(numbered(2, 3), topic=f"{topic}-in-b")
        member.read(2)
        (described,) = quire.group(topic)["members"]
        assert f"{topic}-in-" in described["pattern"], described
    assert_equal(contents(member.records), contents(numbered(1, 3)))


def consumer_static(quire: Quire, client: Session, topic: str) -> None:
    """group.protocol=consumer: a static member returns without a rebalance"""
    quire.create(topic, 4)
    with client.member(protocol="consumer", instance="first") as first:
        first.wait("all partitions", lambda: len(first.owned) == 4)
        with client.member(protocol="consumer", instance="second") as second:
            wait_for_halves(first, second)
            before = (second.owned, quire.group(topic)["generation"], ["consumer"] * 2)
        wait_for("a member that is away", lambda: any(member["away"] for member in quire.group(topic)["members"]))
        with client.member(protocol="consumer", instance="second") as second:
            wait_for_halves(first, second)
            assert_equal((second.owned, quire.group(topic)["generation"], protocols(quire, topic)), before)


def consumer_mixed(quire: Quire, client: Session, topic: str) -> None:
    """group.protocol=consumer: one group with a native member, each record once"""

    def wait_for_commits(what: str) -> None:
        ends = [partition["end"] for partition in quire.group(topic)["partitions"]]
        wait_for(what, lambda: all((offset or 0) > end for offset, end in zip(quire.committed(topic), ends)))

    quire.create(topic, 4)
    with client.member(protocol="consumer") as member:
        with steady_producer(client):
            member.read(4)
            with native_member(quire, topic) as native:
                member.wait("half of the partitions", lambda: member.events["revoked"] and len(member.owned) == 2)
                wait_for_commits("commits of both members")
                assert_equal(protocols(quire, topic), ["consumer", "native"])
            member.wait("all partitions again", lambda: len(member.owned) == 4)
        stored = quire.consume(topic)
        member.read(len(stored) - len(native))
    assert native, "the native member read nothing"
    places = [sorted((record.partition, record.offset) for record in records) for records in (member.records + native, stored)]
    assert_equal(*places)


CHECKS: list[Check] = [consumer_rebalance, consumer_pattern, consumer_static, consumer_mixed]
