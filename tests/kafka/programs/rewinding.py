"""Moves running share groups, and undoes a reset of Kafka's tool. The card's rows cover running consumer groups."""
import contextlib
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor

from harness.processes import assert_equal
from harness.quire import Quire
from harness.records import numbered
from moving.side import library, wait_until_equal
from sharing.commands import values
from sharing.queues import Queue
from tools.commands import PACKAGE, tool

from .running import Running

Delivered = Callable[[], list[str]]


def rewind(quire: Quire, command: list[object]) -> None:
    undo_kafkas_reset(quire)
    queue = Queue(quire, "java")
    options = ["--bootstrap-server", quire.address, "--topic", queue.name, "--group", queue.name]
    with Running([*command, *options], quire.folder / "worker.log") as worker:
        move_queue(quire, queue, lambda: [line for line in worker.output().splitlines() if line.startswith("value")])
        worker.stop()
    queue = Queue(quire, "confluent")
    with confluent_worker(quire, queue) as delivered:
        move_queue(quire, queue, delivered)


def undo_kafkas_reset(quire: Quire) -> None:
    quire.create("orders")
    quire.produce("orders", numbered(0, 10))
    groups = tool(quire, f"{PACKAGE}.consumer.group.ConsumerGroupCommand", "--group", "billing", "--topic", "orders")
    for target in (("--to-offset", 4), ("--to-latest",)):
        groups("--reset-offsets", *target, "--execute")
    assert_equal(quire.committed("billing"), [10])
    quire("group", "reset", "billing", "--undo")
    assert_equal(quire.committed("billing"), [4])


def move_queue(quire: Quire, queue: Queue, delivered: Delivered) -> None:
    expected: list[str] = []

    def expect(start: int, end: int) -> None:
        expected.extend(values(start, end))
        wait_until_equal(f"the records {start} to {end}", delivered, expected)
        queue.wait_until_finished()

    queue.side.produce(queue.name, numbered(0, 10))
    expect(0, 10)
    quire("group", "reset", queue.name, "--to", 6, "--live")
    expect(6, 10)
    quire("group", "pause", queue.name)
    queue.side.produce(queue.name, numbered(10, 20))
    quire("group", "reset", queue.name, "--shift", "+3", "--live", "--yes")
    quire("group", "resume", queue.name)
    expect(13, 20)
    quire("group", "reset", queue.name, "--undo", "--live")
    expect(10, 20)


@contextlib.contextmanager
def confluent_worker(quire: Quire, queue: Queue) -> Iterator[Delivered]:
    delivered: list[str] = []
    stop = threading.Event()

    def work() -> None:
        with library().ShareConsumer({"bootstrap.servers": quire.address, "group.id": queue.name, "log_level": 3}) as consumer:
            consumer.subscribe([queue.name])
            while not stop.is_set():
                delivered.extend(message.value().decode() for message in consumer.poll(0.2))

    with ThreadPoolExecutor(1) as pool:
        worker = pool.submit(work)
        try:
            yield lambda: list(delivered)
        finally:
            stop.set()
    worker.result()
