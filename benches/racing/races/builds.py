"""Measures the brokers of other builds of Quire beside this build's, in turns, with three replicas and the same clients.

It reports the processor time of all three brokers, and of their journal's and control threads.
"""
import argparse
import collections
import contextlib
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from harness import installs
from harness.processes import run
from harness.quire import binary
from harness.scratch import scratch
from racing import same_client
from racing.bench import bench
from racing.brokers import warm_memory
from racing.namespace import enter_namespace
from racing.options import add_option, at_least, names_of
from racing.quire_side import QuireSide
from racing.rounds import Rounds
from racing.rows import RECORD_BYTES, Figures, all_rows

from .quiet import record_line

ROWS = {row.name: row for row in all_rows(records=1_200_000, seconds=5)}
BULK = ROWS["franz-replicated"]
# Java's default batch size. In this many partitions, nearly all syncs are small enough for the journal.
BATCH_BYTES = 16384
BATCH_PARTITIONS = 100
BATCH_RECORDS = 200_000
IDLE_SECONDS = 10
COUNT_SECONDS = 2


def main(parser: argparse.ArgumentParser, arguments: list[str]) -> None:
    loads: dict[str, Callable[[QuireSide], Figures]] = {
        "waiting": lambda side: waiting(side, 6, counts_calls=options.counts),
        "waiting-300": lambda side: waiting(side, 300, counts_calls=options.counts),
        "batches": batches,
        "bulk": bulk,
        "partitions": partitions,
        "idle": idle,
    }
    parser.add_argument("others", type=Path, nargs="+", metavar="QUIRE", help="the binary of another build")
    add_option(parser, "--rows", names_of(loads), ",".join(loads), "the rows to measure")
    add_option(parser, "--rounds", at_least(1), 5, "rounds that count")
    parser.add_argument("--counts", action="store_true", help="also count system calls in the waiting rows; needs perf and root")
    options = parser.parse_args(arguments)
    programs = {"this build": Path(binary())} | {str(other): other.resolve() for other in options.others}
    if options.counts:
        installs.need("perf")
    installs.jars()
    same_client.program(BULK)
    enter_namespace(1500)

    rounds = Rounds()
    with scratch(installs.TARGET / "kafka") as folder, contextlib.ExitStack() as stack:
        sides = {
            name: QuireSide(folder / f"quire-{number}", BULK.setup(), stack, program)
            for number, (name, program) in enumerate(programs.items())
        }
        for side in sides.values():
            side.warm_up(BULK)

        def take_rounds(row: str) -> None:
            for _ in range(options.rounds):
                rounds.take(row, sides, lambda name: loads[row](sides[name]))

        for row in options.rows:
            take_rounds(row)
    rounds.print_tables()


def thread_totals(side: QuireSide) -> collections.Counter[str]:
    """Returns the brokers' processor time (ns) by thread name and as `all`, their context switches, and the journals' bytes."""
    totals: collections.Counter[str] = collections.Counter()
    for process in side.brokers.processes:
        for thread in Path(f"/proc/{process.pid}/task").iterdir():
            # The threads for blocking work end when they are idle.
            with contextlib.suppress(FileNotFoundError, ProcessLookupError):
                name = (thread / "comm").read_text().strip()
                nanoseconds, _, switches = map(int, (thread / "schedstat").read_text().split())
                totals.update({name: nanoseconds, "all": nanoseconds, "context switches": switches})
                if name == "journal":
                    totals["journal bytes"] += int((thread / "io").read_text().partition("wchar:")[2].split()[0])
    return totals


def waiting(side: QuireSide, partitions: int, *, counts_calls: bool) -> Figures:
    """An untimed second first writes to every partition."""
    row = ROWS["waiting-replicated"]._replace(partitions=partitions)
    with side.brokers.topic(row) as topic, ThreadPoolExecutor(1) as pool:
        same_client.load(side.brokers, row._replace(waiting_seconds=1), "wait", topic)
        calls = pool.submit(system_calls_per_second, side) if counts_calls else None
        before = thread_totals(side)
        usage = same_client.load(side.brokers, row, "wait", topic)
        used = thread_totals(side) - before
    records, seconds, p50, p99 = map(float, usage.output.split())
    figures = {
        "records/s": records / seconds,
        "p50_ms": p50 * 1e3,
        "p99_ms": p99 * 1e3,
        "brokers, µs a record": used["all"] / 1e3 / records,
        "context switches a record": used["context switches"] / records,
        "memory_mib": usage.memory_mib,
    }
    return figures | ({"system calls a record": calls.result() * seconds / records} if calls else {})


def system_calls_per_second(side: QuireSide) -> float:
    """Counts in the middle of a load that has just started."""
    time.sleep(COUNT_SECONDS / 2)
    brokers = ",".join(str(process.pid) for process in side.brokers.processes)
    event = "raw_syscalls:sys_enter"
    report = run("perf", "stat", "--pid", brokers, "-x,", "--log-fd", 1, "--event", event, "sleep", COUNT_SECONDS)
    return int(report.split(",")[0]) / COUNT_SECONDS


def batches(side: QuireSide) -> Figures:
    topic = ("--replicas", BULK.replicas, "--partitions", BATCH_PARTITIONS)
    load = ("--batch-bytes", BATCH_BYTES, "--count", BATCH_RECORDS, "--no-page-cache-warm-up")
    with warm_memory(BULK._replace(records=BATCH_RECORDS).memory_bytes()):
        before = thread_totals(side)
        measured = bench(side.quire, "produce", *topic, *load)
        used = thread_totals(side) - before
    side.brokers.wait_for_deletions()
    return {
        "records/s": measured["produced"]["records_per_second"],
        "journal's thread, s a GB": used["journal"] / used["journal bytes"],
        "journaled, % of the records' bytes": 100 * used["journal bytes"] / (BATCH_RECORDS * RECORD_BYTES * BULK.replicas),
    }


def bulk(side: QuireSide) -> Figures:
    with side.brokers.topic(BULK) as topic:
        before = thread_totals(side)
        usage = same_client.load(side.brokers, BULK, "produce", topic)
        used = thread_totals(side) - before
    return {
        "records/s": BULK.records / float(usage.output),
        "brokers, µs a record": usage.cpu_seconds * 1e6 / BULK.records,
        "control thread, %": 100 * used["control"] / used["all"],
    }


def partitions(side: QuireSide) -> Figures:
    before = thread_totals(side)
    figures = side.measure("quire", ROWS["many-partitions"])
    used = thread_totals(side) - before
    return {
        "p50_ms": figures["p50_ms"],
        "brokers, µs a record": figures["produce_cpu_us_per_record"],
        "control thread, %": 100 * used["control"] / used["all"],
    }


def idle(side: QuireSide) -> Figures:
    """The partitions' last records are still in the journal."""
    row = ROWS["many-partitions"]
    with side.brokers.topic(row) as topic:
        lines = "".join(map(record_line, range(row.partitions)))
        side.quire("produce", topic, "--input", "ndjson", "--keep-partitions", input=lines)
        time.sleep(IDLE_SECONDS)
        before = thread_totals(side)
        time.sleep(IDLE_SECONDS)
        used = thread_totals(side) - before
    return {"brokers, ms a second": used["all"] / 1e6 / IDLE_SECONDS}
