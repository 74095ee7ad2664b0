"""Measures the Rust client beside franz-go, in turns on one cluster of Quire, with 300 busy partitions."""
import argparse
import contextlib
import resource
import statistics
import time
from concurrent.futures import ThreadPoolExecutor

from harness import installs
from harness.processes import run
from harness.scratch import scratch
from racing import same_client
from racing.namespace import enter_namespace
from racing.options import add_option, at_least
from racing.quire_side import QuireSide
from racing.results import format_table
from racing.rounds import Rounds
from racing.rows import STEADY_RATE, STEADY_WARM_UP_SECONDS, Figures, Row, all_rows

CLIENT_NAMES = {"own": "Rust client", "franz-go": "franz-go"}
LOAD_SECONDS = 10
# By then both loads have their topic and have warmed up.
COUNT_AFTER_SECONDS = 7
COUNT_SECONDS = 4
EVENTS = {"raw_syscalls:sys_enter": "system calls", "sched:sched_wakeup": "wake-ups", "context-switches": "context switches"}


def main(parser: argparse.ArgumentParser, arguments: list[str]) -> None:
    add_option(parser, "--rounds", at_least(1), 9, "rounds that count")
    add_option(parser, "--rate", at_least(1), STEADY_RATE, "records a second")
    parser.add_argument("--counts", action="store_true", help="also count events for each record; needs perf and root")
    options = parser.parse_args(arguments)
    rows: dict[str, Row] = {row.client: row for row in all_rows(1, LOAD_SECONDS, options.rate) if row.is_steady}
    if options.counts:
        installs.need("perf")
    installs.jars()
    same_client.program(rows["franz-go"])
    enter_namespace(1500)

    rounds = Rounds()
    medians: dict[str, list[float]] = {client: [] for client in rows}
    with scratch(installs.TARGET / "kafka") as folder, contextlib.ExitStack() as stack:
        quire = QuireSide(folder / "quire", rows["own"].setup(), stack)
        quire.warm_up(rows["franz-go"])

        def measure(client: str) -> Figures:
            figures = measure_row(quire, rows[client], options.counts)
            medians[client].append(figures["p50_ms"])
            return figures

        for _ in range(options.rounds):
            rounds.take("300 partitions", list(CLIENT_NAMES), measure)

    print(format_table(rounds.table, CLIENT_NAMES))
    ratios = sorted(own / franz for own, franz in zip(medians["own"], medians["franz-go"], strict=True))
    print(f"ratio of p50, by round: median {statistics.median(ratios):.2f}, {ratios[0]:.2f} to {ratios[-1]:.2f}")


def measure_row(quire: QuireSide, row: Row, counts_events: bool) -> Figures:
    quire.brokers.wait_for_deletions()
    client_seconds_before = ended_children_seconds()
    with ThreadPoolExecutor(1) as pool:
        counting = pool.submit(count_events, row.steady_rate) if counts_events else None
        figures = quire.measure("quire", row)
    client_seconds = ended_children_seconds() - client_seconds_before

    records = (STEADY_WARM_UP_SECONDS + LOAD_SECONDS) * row.steady_rate
    usage = {"brokers, µs a record": figures["produce_cpu_us_per_record"], "clients, µs a record": client_seconds * 1e6 / records}
    return {name: figures[name] for name in ("p50_ms", "p99_ms")} | usage | (counting.result() if counting else {})


def ended_children_seconds() -> float:
    """The processor time of the loads. The brokers still run, so they do not count."""
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


def count_events(rate: int) -> Figures:
    time.sleep(COUNT_AFTER_SECONDS)
    report = run("perf", "stat", "--all-cpus", "-x,", "--log-fd", 1, "--event", ",".join(EVENTS), "sleep", COUNT_SECONDS)
    lines = (line.split(",") for line in report.splitlines())
    return {f"{EVENTS[event]} a record": int(count) / (COUNT_SECONDS * rate) for count, _, event, *_ in lines}
