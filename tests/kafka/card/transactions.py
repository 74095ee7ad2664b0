"""The rows of the card about transactions."""
from harness.processes import assert_equal, wait_for
from harness.quire import Quire
from harness.records import Record, by_partition, contents, numbered

from .checks import Check
from .driver import Job, Session


def begin_with(producer: Job, records: list[Record]) -> None:
    """Leaves a transaction open whose records are in the log."""
    producer.step("begin")
    producer.send(records)
    producer.acknowledged()


def begin_with_offset(producer: Job, offset: int) -> None:
    """Leaves a transaction open with this offset, and with one record of that number."""
    begin_with(producer, numbered(offset, offset + 1))
    producer.step("offset", offset=offset)


def transactions(quire: Quire, client: Session, topic: str) -> None:
    """transactions: a commit is read whole, an abort not at all"""
    quire.create(topic, 2)
    first, aborted, last = (numbered(start, start + 4, 2) for start in (0, 4, 8))
    expected = contents(by_partition(first + last))
    with client.transactional_producer() as producer, client.start("consume", partitions=2, committed=True) as reader:
        begin_with(producer, first)
        assert_equal(quire.consume(topic), [])
        producer.step("commit")
        reader.read(len(first))
        begin_with(producer, aborted)
        producer.step("abort")
        begin_with(producer, last)
        assert_equal(contents(quire.consume(topic)), contents(by_partition(first)))
        assert_equal(len(reader.records), len(first))
        producer.step("commit")
        assert_equal(contents(reader.read(len(expected))), expected)
    assert_equal(contents(client.consume(len(expected), partitions=2, committed=True)), expected)
    wait_for("the native consumer", lambda: contents(quire.consume(topic)) == expected)


def transaction_offsets(quire: Quire, client: Session, topic: str) -> None:
    """transactions: a group's offsets are committed with the records"""
    source = f"{topic}-source"
    quire.create(topic)
    quire.create(source)
    quire.produce(source, numbered(0, 6))
    with client.transactional_producer(source=source) as producer:
        begin_with_offset(producer, 2)
        producer.step("commit")
        wait_for("offset 2", lambda: quire.committed(source) == [2])
        begin_with_offset(producer, 4)
        producer.step("abort")
        # A transaction starts only after the markers of the previous one, so the abort has taken effect.
        begin_with_offset(producer, 6)
        assert_equal(quire.committed(source), [2])
        producer.step("commit")
        wait_for("offset 6", lambda: quire.committed(source) == [6])
    expected = contents(numbered(2, 3) + numbered(6, 7))
    wait_for("the records", lambda: contents(quire.consume(topic)) == expected)


def transaction_fencing(quire: Quire, client: Session, topic: str) -> None:
    """transactions: a second producer aborts and fences the first"""
    quire.create(topic)
    old = client.transactional_producer()
    begin_with(old, numbered(0, 2))
    with client.transactional_producer() as new:
        begin_with(new, numbered(2, 4))
        error = old.failing_step("commit")
        assert any(word in error.lower() for word in ("fence", "epoch")), error
        new.step("commit")
    assert_equal(contents(client.consume(2, committed=True)), contents(numbered(2, 4)))


CHECKS: list[Check] = [transactions, transaction_offsets, transaction_fencing]
