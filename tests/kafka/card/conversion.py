"""The rows in which a group changes its protocol under load, one member at a time."""
import collections
import contextlib

from harness.processes import assert_equal, wait_for
from harness.quire import Quire

from .checks import Check
from .consumer_protocol import steady_producer
from .driver import Job, Session

MEMBERS, PARTITIONS = 3, 4


def wait_for_shares(members: list[Job]) -> None:
    """Waits until the members share the partitions, and each has read more."""
    def is_shared() -> bool:
        owned = sorted(partition for member in members for partition in member.owned)
        return owned == list(range(PARTITIONS)) and all(member.owned for member in members)

    members[-1].wait("a share for each member", is_shared)
    before = [len(member.records) for member in members]
    members[-1].wait("more records", lambda: all(len(one.records) > count for one, count in zip(members, before, strict=True)))


def roll(quire: Quire, client: Session, topic: str, *, cooperative: bool) -> None:
    quire.create(topic, PARTITIONS)
    with contextlib.ExitStack() as stack:
        ends: collections.deque[contextlib.ExitStack] = collections.deque()
        members: list[Job] = []

        def start(protocol: str) -> None:
            ends.append(stack.enter_context(contextlib.ExitStack()))
            is_classic = protocol == "classic"
            member = client.member(protocol=protocol, cooperative=cooperative and is_classic, commit_revoked=is_classic)
            members.append(ends[-1].enter_context(member))

        for _ in range(MEMBERS):
            start("classic")
        with steady_producer(client):
            wait_for_shares(members)
            for protocol in ("consumer", "classic"):
                for replaced in range(1, MEMBERS + 1):
                    # A consumer that closes during a rebalance cannot commit.
                    wait_for("a stable group", lambda: quire.group(topic)["state"] == "stable")
                    ends.popleft().close()
                    start(protocol)
                    wait_for_shares(members[-MEMBERS:])
                    assert_equal(quire.group(topic)["protocol"], protocol if replaced == MEMBERS else "mixed")
        written = {(record.partition, record.offset) for record in quire.consume(topic)}

        def read() -> collections.Counter[tuple[int | None, int | None]]:
            return collections.Counter((record.partition, record.offset) for member in members for record in member.records)

        wait_for("every record", lambda: set(read()) == written)
        wait_for("every commit", lambda: quire.committed(topic) == [len(written) // PARTITIONS] * PARTITIONS)
    assert_equal([place for place, count in read().items() if count > 1], [])


def consumer_convert(quire: Quire, client: Session, topic: str) -> None:
    """group.protocol=consumer: a rolling change from eager members and back, each record once"""
    roll(quire, client, topic, cooperative=False)


def consumer_convert_cooperative(quire: Quire, client: Session, topic: str) -> None:
    """group.protocol=consumer: the same with cooperative members"""
    roll(quire, client, topic, cooperative=True)


CHECKS: list[Check] = [consumer_convert, consumer_convert_cooperative]
