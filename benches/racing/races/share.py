"""Measures a share group on one partition, with the same Java client against Quire and Apache Kafka in turn.

With --rust-worker it measures the Rust and the Java client on Quire instead.
"""
import argparse
import contextlib
import functools
import itertools
import os
import subprocess
import time
from pathlib import Path
from typing import NamedTuple

from harness import installs
from harness.processes import assert_equal, kill, processor_seconds, start
from harness.quire import binary
from harness.scratch import scratch
from moving.side import Settings, Side
from racing.brokers import Brokers
from racing.kafka_side import JVM, KafkaSide, compiler_seconds, race_classes
from racing.options import add_option, at_least
from racing.quire_side import QuireSide
from racing.rounds import Rounds, log, log_figures
from racing.rows import Figures, Row, Setup
from sharing.queues import FROM_THE_START, configure

RECORD_BYTES = 200
# Kafka's members learn their assignment with a later heartbeat.
HEARTBEAT_MS = 1000
# On a backlog, Kafka's cost for a fetch grows with fetch.max.bytes, so that is set to about the size of a poll.
POLLS: dict[str, Settings] = {
    "default": {},
    "large": {"fetch.max.bytes": 128 * 1024},
    "small": {"fetch.max.bytes": 32 * 1024, "max.poll.records": 10, "share.acquire.mode": "record_limit"},
}
GROUPS = (f"workers-{number}" for number in itertools.count(1))


class Case(NamedTuple):
    polls: str
    workers: int

    def name(self) -> str:
        return f"{self.polls} polls, {self.workers} worker{'s' * (self.workers > 1)}"


class RustWorker(NamedTuple):
    program: Path
    # It has the home folder with the profile.
    env: dict[str, str]


def main(parser: argparse.ArgumentParser, arguments: list[str]) -> None:
    add_options(parser)
    options = parser.parse_args(arguments)
    log(f"measuring {binary()}")
    row = Row("share", "own", options.brokers, 1, options.records)
    setup = Setup(options.brokers, kafka_replicates_with_tls=False, kafka_syncs_every_log=False)
    cases = [Case(polls, workers) for workers in options.workers for polls in options.polls]
    rounds = Rounds()
    with scratch() as folder, contextlib.ExitStack() as stack:
        load = Load(folder, stack)
        quire = QuireSide(folder / "quire", setup, stack)
        backlogs = {"Quire": Backlog(quire.brokers, row, load)}
        if not options.quire_only and not options.rust_worker:
            backlogs["Kafka"] = Backlog(KafkaSide(folder / "kafka", setup, stack).brokers, row, load)
        for side, backlog in backlogs.items():
            backlog.warm_up(side, cases, options)
        for _ in range(options.rounds):
            for case in cases:
                if options.rust_worker:
                    rust = RustWorker(options.rust_worker, quire.quire.env)
                    clients = functools.partial(backlogs["Quire"].measure_client, rust, case, options.seconds)
                    rounds.take(case.name(), ["Rust", "Java"], clients)
                else:
                    rounds.take(case.name(), backlogs, lambda side: backlogs[side].measure(case, options.seconds))
        rounds.print_tables()


def add_options(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--workers", type=at_least(1), nargs="+", default=[1, 8, 64], help="sizes of the group [default: 1 8 64]")
    polls = "a poll has about 500 records, and a small one has 10 [default: large small]"
    parser.add_argument("--polls", nargs="+", choices=POLLS, default=["large", "small"], help=polls)
    parser.add_argument("--brokers", type=int, choices=(1, 3), default=1, help="brokers and replicas [default: 1]")
    add_option(parser, "--records", at_least(1), 3_000_000, "records in the topic; a measurement ends before they do")
    add_option(parser, "--rounds", at_least(1), 3, "rounds that count")
    add_option(parser, "--seconds", float, 2, "the length of a measurement")
    add_option(parser, "--warm-up", float, 75, "seconds for Kafka; Quire gets a sixth, for the client's JVM")
    parser.add_argument("--quire-only", action="store_true", help="leave Kafka out, as for profiling")
    rust = "compare this build of benches/benches/share_worker.rs with Java's client, both on Quire"
    parser.add_argument("--rust-worker", type=Path, metavar="PATH", help=rust)


class Load:
    """The JVM of ShareLoad.java."""

    def __init__(self, folder: Path, stack: contextlib.ExitStack) -> None:
        self.log = folder / "share-load.log"
        self.process = start(installs.java("ShareLoad", jvm=JVM, more=[race_classes()]), self.log, stdout=subprocess.PIPE)
        stack.callback(kill, self.process)

    def send(self, command: str, settings: Settings) -> None:
        assert self.process.stdin
        self.process.stdin.write(f"{command} {' '.join(f'{key}={value}' for key, value in settings.items())}\n".encode())
        self.process.stdin.flush()

    def receive(self) -> list[bytes]:
        assert self.process.stdout
        words = self.process.stdout.readline().split()
        assert words, f"the clients have ended:\n{self.log.read_text()[-3000:]}"
        return words


class Backlog:
    """A filled topic. Each measurement reads it from the start, with a new group."""

    def __init__(self, brokers: Brokers, row: Row, load: Load) -> None:
        self.processes = brokers.processes
        self.load = load
        self.address = ",".join(brokers.addresses)
        topic = brokers.create_topic(row)
        self.settings = {"bootstrap.servers": self.address, "topic": topic, "records": row.records}
        # Every batch is full, so both sides store the same ones.
        load.send("fill", {**self.settings, "bytes": RECORD_BYTES, "linger.ms": 1000})
        load.receive()
        assert_equal(Side(self.address, row.replicas, brokers.folder).ends(topic), [row.records])

    def totals(self) -> list[float]:
        reported = map(int, self.load.receive())
        return [*reported, sum(map(processor_seconds, self.processes)), sum(map(compiler_seconds, self.processes))]

    def measure(self, case: Case, seconds: float) -> Figures:
        os.sync()
        configure(self.address, group := next(GROUPS), {**FROM_THE_START, "share.heartbeat.interval.ms": HEARTBEAT_MS})
        work = {"group.id": group, "workers": case.workers, "ms": int(seconds * 1000)}
        self.load.send("work", {**self.settings, **POLLS[case.polls], **work})
        nanoseconds, accepted, failed, processor, compiling = (end - begin for begin, end in zip(self.totals(), self.totals()))
        self.load.receive()
        assert accepted and not failed, f"{accepted} acknowledgements succeeded, and {failed} failed"
        return {
            "accepted records/s": accepted / nanoseconds * 1e9,
            "brokers' processor, µs a record": (processor - compiling) / accepted * 1e6,
            "JVM compilers, % of the brokers' time": 100 * compiling / processor if processor else 0,
        }

    def measure_client(self, rust: RustWorker, case: Case, seconds: float, client: str) -> Figures:
        """Java has a consumer for each worker, and Rust has one member with all workers."""
        if client == "Java":
            return {"accepted records/s": self.measure(case, seconds)["accepted records/s"]}
        os.sync()
        configure(self.address, group := next(GROUPS), FROM_THE_START)
        arguments = [rust.program, group, self.settings["topic"], self.settings["records"], case.workers, int(seconds * 1000)]
        return {"accepted records/s": float(subprocess.check_output(list(map(str, arguments)), env=rust.env))}

    def warm_up(self, side: str, cases: list[Case], options: argparse.Namespace) -> None:
        end = time.monotonic() + options.warm_up / (1 if side == "Kafka" else 6)
        turns = itertools.cycle(cases)
        while time.monotonic() < end:
            case = next(turns)
            log_figures(f"{case.name()}, warm-up, {side}", self.measure(case, 2 * options.seconds))
