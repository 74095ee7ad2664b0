"""kafka-transactions, beside a Java producer that leaves its transactions open."""
from card.clients import CLIENTS
from card.driver import Driver, Session
from card.transactions import begin_with
from harness.processes import assert_equal, wait_for
from harness.quire import Quire
from harness.records import contents, numbered

from .commands import PACKAGE, assert_shows, tool

TOPIC = "transfers"


def manage(quire: Quire, command: list[object]) -> None:
    call = tool(quire, f"{PACKAGE}.TransactionsCommand")
    partition = ("--topic", TOPIC, "--partition", 0)
    quire.create(TOPIC)
    assert_equal(call("list").splitlines()[1:], [])
    with Driver(command, quire.folder / "driver.log") as driver:
        client = Session(next(one for one in CLIENTS if one.name == "java"), driver, quire.address, TOPIC)
        producer = client.transactional_producer()
        begin_with(producer, numbered(0, 2))
        quire.produce(TOPIC, numbered(2, 3))
        assert_shows(call("list", "--transactional-id-pattern", "trans.*"), rf"^{TOPIC}\s+\d+\s+\d+\s+Ongoing\s*$")
        printed = call("describe", "--transactional-id", TOPIC)
        assert_shows(printed, rf"{TOPIC}\s+\d+\s+0\s+Ongoing\s+60000\s+\d{{13}}\s+\d+\s+{TOPIC}-0")
        assert_shows(call("describe-producers", *partition), r"^\d+\s+0\s+-?\d+\s+1\s+\d{13}\s+0\s*$")
        # The coordinator knows the transaction, so it does not hang.
        assert_equal(call("find-hanging", *partition, "--max-transaction-timeout", 0).splitlines()[1:], [])
        assert_equal(quire.consume(TOPIC), [])
        call("forceTerminateTransaction", "--transactionalId", TOPIC)
        wait_for("the plain record", lambda: contents(quire.consume(TOPIC)) == contents(numbered(2, 3)))
        assert "Fenced" in producer.failing_step("commit")

        producer = client.transactional_producer()
        producer.step("begin")
        producer.send(numbered(3, 4))
        (first,) = producer.acknowledged()
        quire.produce(TOPIC, numbered(4, 5))
        call("abort", *partition, "--start-offset", first.offset)
        assert_equal(contents(quire.consume(TOPIC)), contents(numbered(2, 3) + numbered(4, 5)))
