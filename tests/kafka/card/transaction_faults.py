"""The row of the card about transactions under kills. faults.py explains how such a row runs."""
import collections
import contextlib
import itertools
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor

from harness.processes import assert_equal, wait_for
from harness.quire import Cluster
from harness.records import Record, by_partition, contents

from .driver import Job, Session
from .transactions import begin_with

PARTITIONS = 3
ABORT_EVERY = 3
PAUSE_SECONDS = 0.1


def records_of(transaction: int) -> list[Record]:
    return [Record(b"%d" % transaction, b"%d" % partition, partition=partition) for partition in range(PARTITIONS)]


class Writer(contextlib.AbstractContextManager["Writer"]):
    """Runs one transaction after another in a thread. After an error it starts a new producer, as an application does."""

    def __init__(self, client: Session) -> None:
        self.client, self.numbers, self.stopping = client, itertools.count(), threading.Event()
        self.attempted: set[int] = set()  # the client was asked to commit these
        self.committed: list[int] = []  # it reported success for these
        self.errors: list[str] = []
        self.pool = ThreadPoolExecutor(1)
        self.writing: Future[None] = self.pool.submit(self.write)

    def __exit__(self, has_failed: object, *_: object) -> None:
        self.stopping.set()
        self.pool.shutdown(wait=False)
        if not has_failed:
            self.writing.result()

    def write(self) -> None:
        """Ends with a commit, so no transaction stays open."""
        while True:
            producer = self.client.start("transact", acks=-1, codec="none", idempotent=True, source=None)
            try:
                with producer:
                    producer.wait("a producer id", lambda: producer.events["stepped"])
                    while not (self.transact(producer) and self.stopping.is_set()):
                        self.stopping.wait(PAUSE_SECONDS)
                return
            except AssertionError:
                if not producer.events["failed"] or self.stopping.is_set():
                    raise
                self.errors.append(producer.events["failed"][0])
                self.stopping.wait(1)

    def transact(self, producer: Job) -> bool:
        """Returns whether it committed."""
        number = next(self.numbers)
        begin_with(producer, records_of(number))
        if number % ABORT_EVERY == 0:
            producer.step("abort")
            return False
        self.attempted.add(number)
        producer.step("commit")
        self.committed.append(number)
        return True

    def wait_for_commits(self) -> None:
        count = len(self.committed) + ABORT_EVERY

        def has_committed() -> bool:
            assert len(self.committed) >= count or self.writing.done(), f"the last errors: {self.errors[-3:]}"
            return True

        wait_for("further commits", has_committed)
        if self.writing.done():
            self.writing.result()

    def check(self, records: list[Record]) -> None:
        read = collections.defaultdict(list)
        for record in by_partition(records):
            read[int(record.key or b"")].append(record)
        torn = [number for number, own in read.items() if contents(own) != contents(records_of(number))]
        assert not torn, f"transactions {torn} are read in part or twice; the errors: {self.errors}"
        assert not (aborted := read.keys() - self.attempted), f"transactions {aborted} are read, but were not committed"
        assert not (lost := set(self.committed) - read.keys()), f"transactions {lost} were committed, but are not read"


def transactions_killed(cluster: Cluster, client: Session, topic: str) -> Iterator[Callable[[], None]]:
    """transactions: leaders and coordinator killed"""
    # One producer writes all the time, so kills meet every step. Another holds a transaction open across each kill.
    held_topic = f"{topic}-held"
    cluster.create(topic, PARTITIONS)
    cluster.create(held_topic, PARTITIONS)
    with client.start("consume", partitions=PARTITIONS, committed=True) as reader:
        with Writer(client) as writer:
            writer.wait_for_commits()
            reader.read(1)
            # Leaders stay where they are, so each partition and each coordinator loses its broker at least once.
            for number in cluster.BROKERS:
                yield cluster.wait_until_whole
                with client.transactional_producer(topic=held_topic) as holder:
                    begin_with(holder, records_of(number))
                    yield lambda: cluster.kill(number)
                    writer.wait_for_commits()
                    holder.step("commit")
                yield cluster.heal
            writer.wait_for_commits()
        last = set(contents(records_of(writer.committed[-1])))
        wait_for("the last commit", lambda: last <= set(contents(cluster.consume(topic))))
        stored = cluster.consume(topic)
        writer.check(stored)
        assert_equal(reader.read(len(stored)), stored)
    held = by_partition(record for number in cluster.BROKERS for record in records_of(number))
    wait_for("the held transactions", lambda: contents(cluster.consume(held_topic)) == contents(held))
    # The same check must fail for a reader that ignores transactions.
    uncommitted = cluster.consume(topic, "--no-follow", "--uncommitted")
    with contextlib.suppress(AssertionError):
        writer.check(uncommitted)
        raise RuntimeError("the log has no aborted records, so the run proves nothing")
