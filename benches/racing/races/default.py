"""Measures Quire, which syncs, beside Apache Kafka, which does not: with the same client, and each with its own.

The sides take turns in a network namespace. Results go to a JSON file after each round, and a chart to an SVG file beside it.
"""
import argparse
import contextlib
import datetime
import itertools
import subprocess
import sys
import traceback
from pathlib import Path

from harness import installs
from harness.processes import run
from harness.quire import binary
from harness.scratch import scratch
from racing import chart, kafka_side, manual, same_client
from racing.kafka_side import KafkaSide
from racing.namespace import enter_namespace
from racing.options import add_option, at_least, names_of
from racing.quire_side import QuireSide
from racing.results import SIDE_NAMES, Results, describe_machine, format_table, measured_sides, read_results, save_results
from racing.rounds import Rounds, log, log_figures
from racing.rows import BATCH_BYTES, RECORD_BYTES, Figures, Row, all_rows
from racing.summary import row_notes

# Kafka is warm when its compilers take less of its JVMs' processor time than this.
WARM_COMPILING_PERCENT = 5
WARM_UP_ROUNDS_MIN = 3
WARM_UP_ROUNDS_MAX = 8
# Kafka's rate for services that wait still rises after eight rounds.
WAITING_WARM_UP_ROUNDS_MAX = 24
# The side of `--released`. It is not in SIDE_NAMES, so the chart and the manual's tables omit it.
RELEASED = "released"


def main(parser: argparse.ArgumentParser, arguments: list[str]) -> None:
    options = parse_options(parser, arguments)
    if not options.draw:
        rows = [row for row in all_rows(options.records, options.seconds) if row.name in options.rows]
        install(options, rows)  # downloads, so it precedes the namespace
        if not options.no_namespace:
            enter_namespace(options.mtu)
        with scratch(options.data.resolve()) as folder:
            race(options, rows, folder)
    file = options.draw or options.out
    results = read_results(file)
    file.with_suffix(".svg").write_text(chart.draw(results))
    print(format_table(results["figures"], {side: SIDE_NAMES[side] for side in measured_sides(results)}))
    if options.released:
        print(format_table(results["figures"], {"quire": "Quire", RELEASED: RELEASED}))
    for name, figures in results["figures"].items():
        for side, compiling in figures.get("compiling_percent", {}).items():
            if compiling["median"] >= WARM_COMPILING_PERCENT:
                log(f"warning: in {name}, {side} spent {compiling['median']:.0f} % of its time compiling; raise --warm-up")
    for note in row_notes(results):
        log(note)
    log(f"the results are in {file}, and the chart is {file.with_suffix('.svg')}")
    if options.publish:
        if results["machine"]["file_system"] == "tmpfs":
            sys.exit("cannot publish results from a tmpfs: the manual says that Quire syncs to a disk")
        for path, text in manual.files(results).items():
            path.write_text(text, encoding="utf-8")
        save_results(results, manual.RESULTS)
        log(f"the results, the chart and the table in {manual.DOCS} are replaced")


def parse_options(parser: argparse.ArgumentParser, arguments: list[str]) -> argparse.Namespace:
    rows = [row.name for row in all_rows(1, 1)]
    parser.add_argument("--rows", type=names_of(rows), help=f"some of {', '.join(rows)} [default: all but the last two]")
    add_option(parser, "--sides", names_of(SIDE_NAMES), "quire,kafka", f"some of {', '.join(SIDE_NAMES)}")
    parser.add_argument("--released", type=Path, metavar="QUIRE", help="also run this binary's brokers, under Kafka's clients")
    add_option(parser, "--rounds", at_least(1), 3, "rounds that count")
    until_warm = f"until its code is compiled, at most {WARM_UP_ROUNDS_MAX}, or {WAITING_WARM_UP_ROUNDS_MAX} for services that wait"
    parser.add_argument("--warm-up", type=at_least(0), help=f"rounds on Kafka before them [default: {until_warm}]")
    add_option(parser, "--records", at_least(1), 1_200_000, "records in a round; rows with three replicas or franz-go get a third")
    add_option(parser, "--seconds", at_least(1), 3, "the length of a round of latency or of waiting services")
    add_option(parser, "--mtu", at_least(1280), 1500, "the MTU of the namespace's loopback; Linux's default is 65536")
    parser.add_argument("--no-namespace", action="store_true", help="use the machine's own loopback, and ignore --mtu")
    add_option(parser, "--data", Path, installs.TARGET / "kafka", "the folder in which both sides store their logs")
    add_option(parser, "--out", Path, installs.TARGET / "kafka/race.json", "the file for the results")
    parser.add_argument("--add", action="store_true", help="keep the file's other rows; the chart marks those of another run")
    parser.add_argument("--draw", type=Path, metavar="FILE", help="measure nothing, and draw the results in this file")
    parser.add_argument("--publish", action="store_true", help="also replace the manual's results, chart and table")
    options = parser.parse_args(arguments)
    if options.out.is_dir():
        parser.error(f"--out needs a file, and {options.out} is a folder")
    options.has_kafka = any(side.startswith("kafka") for side in options.sides)
    clients = ["own"] if {"quire-tcp", "quire-quic"} & set(options.sides) else ["own", "franz-go"]
    options.rows = options.rows or [row.name for row in all_rows(1, 1) if row.client in clients]
    return options


def install(options: argparse.Namespace, rows: list[Row]) -> None:
    if options.has_kafka:
        installs.need("java", "keytool")
        kafka_side.race_classes()
    for row in rows:
        if row.client != "own":
            installs.jars()  # they have the field lists of the requests that create topics
            same_client.program(row)


def race(options: argparse.Namespace, rows: list[Row], folder: Path) -> None:
    """A failure ends only the rows that share its brokers."""
    results = empty_results(options, folder)
    measured_with = origin(results)
    unfinished = [row.name for row in rows]
    if options.add:
        results = earlier_results(options.out, results)
    log(f"measuring {binary()}")
    has_failed = False
    for number, (setup, group) in enumerate(itertools.groupby(rows, Row.setup)):
        try:
            with contextlib.ExitStack() as stack:
                quire = QuireSide(folder / f"quire-{number}", setup, stack)
                released = None
                if options.released:
                    released = QuireSide(folder / f"released-{number}", setup, stack, options.released.resolve())
                kafka = KafkaSide(folder / f"kafka-{number}", setup, stack) if options.has_kafka else None
                for row in group:
                    race_row(options, row, quire, released, kafka, results)
                    if measured_with != origin(results):
                        results["settings"]["rows"][row.name]["measured_with"] = measured_with
                        save_results(results, options.out)
                    unfinished.remove(row.name)
        except (AssertionError, OSError, subprocess.TimeoutExpired):
            traceback.print_exc()
            has_failed = True
    if has_failed:
        sys.exit(f"the race failed; unfinished rows: {','.join(unfinished) or 'none'}")


def race_row(
    options: argparse.Namespace, row: Row, quire: QuireSide, released: QuireSide | None, kafka: KafkaSide | None, results: Results,
) -> None:
    sides = row.sides(options.sides)
    warm_up = {side: warm_up_kafka(kafka, side, row, options.warm_up) for side in sides if kafka and side.startswith("kafka")}
    if any(side.startswith("quire") for side in sides):
        quire.warm_up(row)
    # With its own client, Quire's side starts the brokers of the binary that runs the load.
    if released and row.client != "own":
        released.warm_up(row)
        sides = [*sides, RELEASED]
    results["settings"]["rows"][row.name] = row._asdict() | {"warm_up_rounds": warm_up}

    def measure(side: str) -> Figures:
        if released and side == RELEASED:
            return released.measure(side, row)
        return (kafka if kafka and side.startswith("kafka") else quire).measure(side, row)

    rounds = Rounds()
    for _ in range(options.rounds):
        rounds.take(row.name, sides, measure)
        results["figures"] |= rounds.table
        results["transports"] |= quire.transports_used
        save_results(results, options.out)


def warm_up_kafka(kafka: KafkaSide, side: str, row: Row, rounds: int | None) -> int:
    """Returns the number of rounds that it ran."""
    most = WAITING_WARM_UP_ROUNDS_MAX if row.waiting_seconds and not row.is_steady else WARM_UP_ROUNDS_MAX
    number = 0
    for number in range(1, 1 + (most if rounds is None else rounds)):
        figures = kafka.measure(side, row.kafka_warm_up(), is_warm_up=True)
        log_figures(f"{row.name}, warm-up {number}, {side}", figures)
        if rounds is None and number >= WARM_UP_ROUNDS_MIN and figures["compiling_percent"] < WARM_COMPILING_PERCENT:
            break
    kafka.brokers.wait_for_deletions()
    return number


def earlier_results(file: Path, new: Results) -> Results:
    earlier = read_results(file)
    if (mtu := earlier["settings"]["mtu"]) != new["settings"]["mtu"]:
        sys.exit(f"cannot add to {file}: its MTU is {mtu}")
    return earlier


def origin(results: Results) -> dict[str, object]:
    return {**results["versions"], **{name: results["machine"][name] for name in ("cpu", "cores", "file_system")}}


def empty_results(options: argparse.Namespace, folder: Path) -> Results:
    versions = {"quire": run(binary(), "--version").removeprefix("quire").strip()}
    if options.has_kafka:
        versions |= kafka_side.versions()
    settings = {
        "mtu": int(Path("/sys/class/net/lo/mtu").read_text()) if options.no_namespace else options.mtu,
        "sides": options.sides,
        "rounds": options.rounds,
        "kafka_warm_up_rounds": options.warm_up,
        "kafka_jvm": kafka_side.JVM,
        "record_bytes": RECORD_BYTES,
        "batch_bytes": BATCH_BYTES,
        "rows": {},
    }
    now = datetime.datetime.now(datetime.UTC).isoformat(timespec="seconds")
    machine = describe_machine(folder)
    return Results(started_at=now, versions=versions, machine=machine, settings=settings, transports={}, figures={})
