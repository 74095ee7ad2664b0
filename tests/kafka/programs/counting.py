"""The job of the stream processors: count the records of `views` by page, and write the counts to `counts`.

A view's key is the visitor, so the program repartitions by page. It runs twice, each time with an empty folder for its state:
the second run must restore the counts from the changelog topic.
"""
import collections
from collections.abc import Callable

from harness.quire import Quire
from harness.records import Record

from .running import Running

PARTITIONS = 2
PAGES = 7
# Streams' repartition topic has segments of 1 MiB. Each run passes several of them to each partition.
VIEWS, VIEW_BYTES = 400, 20_000


def count(quire: Quire, command: list[object], after_run: Callable[[Running], None] = lambda _: None) -> None:
    quire.create("views", PARTITIONS)
    quire.create("counts", PARTITIONS)
    expected: collections.Counter[bytes] = collections.Counter()
    for run in (1, 2):
        pages = [b"page-%d" % (number * run % PAGES) for number in range(VIEWS)]
        expected.update(pages)
        quire.produce("views", [Record(b"visitor-%d" % n, page.ljust(VIEW_BYTES)) for n, page in enumerate(pages)])
        with Running([*command, quire.address, quire.replicas, f"state-{run}"], quire.folder / f"run-{run}.log") as program:
            program.wait_until_equal("the counts", lambda: last_counts(quire), dict(expected))
            # The group reads each view twice: from `views` and from the repartition topic.
            program.wait_until_equal("the commits", lambda: sum(filter(None, quire.committed("counter"))), 2 * VIEWS * run)
            after_run(program)
            program.stop()


def last_counts(quire: Quire) -> dict[bytes | None, int]:
    return {record.key: int(record.value or 0) for record in quire.consume("counts")}


def count_and_purge(quire: Quire, command: list[object]) -> None:
    """Streams deletes the records of its repartition topic when it has processed them."""

    def is_purged() -> bool:
        partitions = quire.topic("counter-pages-repartition")["partitions"]
        kept = sum(one["high_watermark"] - one["log_start"] for one in partitions)
        assert not kept, f"{kept} records are kept"
        size = sum(one["size_bytes"] for one in partitions)
        assert size < VIEWS * VIEW_BYTES / 2, f"{size} bytes are stored"
        return True

    count(quire, command, lambda program: program.wait("the repartition topic to shrink", is_purged))
