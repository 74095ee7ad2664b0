"""The rows of the card for rewinding, pausing and skipping a group while its members run."""
from collections import Counter
from contextlib import AbstractContextManager
from typing import Any

from harness.processes import assert_equal, wait_for
from harness.quire import Quire
from harness.records import numbered

from .checks import Check, wait_for_halves
from .consumer_protocol import steady_producer
from .driver import Job, Session

PARTITIONS = 4
REWOUND_TO = 5

Deliveries = Counter[tuple[int | None, int | None]]


class RunningGroup:
    """Two members, and a topic with the group's name."""

    def __init__(self, quire: Quire, topic: str, members: list[Job]) -> None:
        self.quire, self.topic, self.members = quire, topic, members

    def ends(self) -> list[int]:
        """A description omits the end of a partition whose leader takes more than a second."""

        def measured() -> list[int]:
            ends = [partition["end"] for partition in self.quire.group(self.topic)["partitions"]]
            return [] if None in ends else ends

        return wait_for("every partition's end", measured)

    def produce(self) -> set[tuple[int, int]]:
        """Returns the partitions and offsets of the new records."""
        before = self.ends()
        # The steady producer names its partitions, so the keys in the log may fit no hash.
        self.quire.produce(self.topic, numbered(0, 200), "--partitioner", "murmur2")
        return {(index, offset) for index, (start, end) in enumerate(zip(before, self.ends())) for offset in range(start, end)}

    def deliveries(self) -> Deliveries:
        for member in self.members:
            assert not member.events["failed"], member.events["failed"][0]
        return Counter((record.partition, record.offset) for member in self.members for record in list(member.records))

    def wait_until_read(self, what: str, places: set[tuple[int, int]], since: Deliveries | None = None) -> None:
        wait_for(what, lambda: places <= (self.deliveries() - (since or Counter())).keys())
        wait_for(f"the commits after {what}", lambda: self.quire.committed(self.topic) == self.ends())

    def change(self, command: str, *options: object) -> None:
        self.quire("group", command, self.topic, *options, "--timeout", "60s", "--yes")


def move_running_group(quire: Quire, client: Session, topic: str, *, is_static: bool = False, **options: Any) -> None:
    quire.create(topic, PARTITIONS)
    with client.member(instance="first" if is_static else None, **options) as first:
        first.wait("all partitions", lambda: len(first.owned) == PARTITIONS)
        with client.member(instance="second" if is_static else None, **options) as second:
            wait_for_halves(first, second)
            group = RunningGroup(quire, topic, [first, second])
            members = {member["id"] for member in quire.group(topic)["members"]}
            rewind(group, steady_producer(client))
            skip_during_pause(group)
            assert_equal({member["id"] for member in quire.group(topic)["members"]}, members)


def rewind(group: RunningGroup, traffic: AbstractContextManager[object]) -> None:
    """The members receive and commit records during the reset."""
    history = group.produce()
    group.wait_until_read("the history", history)
    # A client may have read records twice already: franz-go aborts its first transaction after a rebalance.
    before = group.deliveries()
    with traffic:
        group.change("reset", "--to", REWOUND_TO, "--live")
    replayed = {place for place in history if place[1] >= REWOUND_TO}
    group.wait_until_read("the replay", replayed, since=before)
    assert_equal((history - replayed) & (group.deliveries() - before).keys(), set())
    assert_equal(len(group.deliveries()), sum(group.ends()))


def skip_during_pause(group: RunningGroup) -> None:
    group.change("pause")
    skipped = group.produce()
    group.change("reset", "--to", "end", "--live")
    later = group.produce()
    group.change("resume")
    group.wait_until_read("the records after the pause", later)
    assert_equal(skipped & group.deliveries().keys(), set())
    group.change("reset", "--undo", "--live")
    group.wait_until_read("the skipped records", skipped)


def live(quire: Quire, client: Session, topic: str) -> None:
    """rewind, pause, skip and undo while the group runs"""
    move_running_group(quire, client, topic)


def live_cooperative(quire: Quire, client: Session, topic: str) -> None:
    """the same with cooperative members"""
    move_running_group(quire, client, topic, cooperative=True, commit_revoked=True)


def live_static(quire: Quire, client: Session, topic: str) -> None:
    """the same with static members"""
    move_running_group(quire, client, topic, is_static=True)


def live_manual(quire: Quire, client: Session, topic: str) -> None:
    """the same with manual commits"""
    move_running_group(quire, client, topic, commits="manual")


def live_transactional(quire: Quire, client: Session, topic: str) -> None:
    """the same with commits in transactions"""
    move_running_group(quire, client, topic, commits="transactional")


def consumer_live(quire: Quire, client: Session, topic: str) -> None:
    """group.protocol=consumer: rewind, pause, skip and undo while the group runs"""
    move_running_group(quire, client, topic, protocol="consumer")


def consumer_live_static(quire: Quire, client: Session, topic: str) -> None:
    """group.protocol=consumer: the same with static members and manual commits"""
    move_running_group(quire, client, topic, protocol="consumer", is_static=True, commits="manual")


def consumer_live_transactional(quire: Quire, client: Session, topic: str) -> None:
    """group.protocol=consumer: the same with commits in transactions"""
    move_running_group(quire, client, topic, protocol="consumer", commits="transactional")


CHECKS: list[Check] = [live, live_cooperative, live_static, live_manual, live_transactional]
CHECKS += [consumer_live, consumer_live_static, consumer_live_transactional]
