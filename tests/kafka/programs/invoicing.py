"""The job of the services: read `orders` in the group `billing`, and write an invoice for each order to `invoices`.

The program creates `invoices` itself. It runs twice, and the second run must continue at the committed offsets. In
partition 0 that offset is out of range, because records were deleted in between.
"""
import re

from harness.processes import assert_equal
from harness.quire import Quire
from harness.records import Record

from .running import Running

ORDERS = 30


def run_once(quire: Quire, command: list[object], run: int, *arguments: object) -> str:
    """Returns the program's output."""
    if run == 2:
        quire("produce", "orders", "deleted", "--partition", 0)
        quire("topic", "trim", "orders", "--before", "end", "--partition", 0, "--yes")
    numbers = range(ORDERS * run)
    quire.produce("orders", [Record(b"customer-%d" % n, b"order %d" % n) for n in numbers[-ORDERS:]])
    ends = [partition["high_watermark"] for partition in quire.topic("orders")["partitions"]]
    with Running([*command, quire.address, quire.replicas, *arguments], quire.folder / f"run-{run}.log") as program:
        program.wait_until_equal("the commits", lambda: quire.committed("billing"), ends)
        program.wait("the invoices", lambda: len(quire.consume("invoices")) >= len(numbers))
        program.stop()
    invoices = [Record(b"customer-%d" % n, b"invoice for order %d" % n) for n in numbers]
    assert_equal(sorted(one[:2] for one in quire.consume("invoices")), sorted(one[:2] for one in invoices))
    return program.output()


def invoice(quire: Quire, command: list[object]) -> None:
    """The program also lists all topics."""
    quire.create("orders", 3)
    run_once(quire, command, 1)
    (listed,) = re.findall(r"^topics: (.*)", run_once(quire, command, 2), re.MULTILINE)
    assert_equal(sorted(name for name in listed.split() if not name.startswith("__")), ["invoices", "orders"])


def invoice_and_declare(quire: Quire, command: list[object]) -> None:
    """Spring's KafkaAdmin alters each declared setting whose text differs from the broker's.

    The second run declares more partitions and another retention.ms, so it must alter that setting and no other.
    """
    quire.create("orders", 3)
    for run, partitions, retention, altered in ((1, 2, "3600000", []), (2, 3, "7200000", ["retention.ms"])):
        output = run_once(quire, command, run, partitions, retention)
        assert_equal(sorted(re.findall(r"^altered: (.*)", output, re.MULTILINE)), altered)
        topic = quire.topic("invoices")
        assert_equal((len(topic["partitions"]), topic["config"]["retention.ms"]), (partitions, retention))
