"""An operator's commands, drawn from seeds, meet services with default settings. See README.md."""
import argparse
import itertools
import os
import random
import shutil
import signal
import sys
import tempfile
import time
import warnings
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from harness.installs import TARGET
from harness.quire import binary

from . import self_test
from .builds import service_commands
from .day import Day
from .disks import MKFS, enter_mount_namespace
from .schedule import ALL_KINDS, FAILOVERS, FULL_KINDS, KINDS_PER_SEED, draw_failovers, draw_kinds

# The first meets an undeletion with a pause, a reset and a protection. The second has a renaming, a restore and a restart.
GATE_SEEDS = [3945, 19080]


def parse(parser: argparse.ArgumentParser, arguments: list[str]) -> argparse.Namespace:
    seeds = parser.add_mutually_exclusive_group()
    seeds.add_argument("--seeds", type=int, nargs="+", metavar="SEED", help="run these seeds [default: a new one for each job]")
    seeds.add_argument("--minutes", type=float, help="start new seeds for this long")
    seeds.add_argument("--gate", action="store_true", help="run the gate's seeds, with one chore of each kind")
    parser.add_argument("--jobs", type=int, default=1, help="seeds that run at the same time [default: 1]")
    parser.add_argument("--chores", type=int, default=7, help="chores of each seed [default: 7]")
    parser.add_argument("--kinds", nargs="+", choices=ALL_KINDS, metavar="KIND", help="%(choices)s [default: by the seed]")
    clusters = parser.add_mutually_exclusive_group()
    clusters.add_argument("--standby", nargs="*", choices=FAILOVERS, help="fail over between two clusters [default: by the seed]")
    clusters.add_argument("--disks", choices=MKFS, help="start with the chores on full and slow disks; needs root")
    parser.add_argument("--keep", action="store_true", help="keep the logs of seeds that pass, too")
    options = parser.parse_args(arguments)
    if not options.disks and FULL_KINDS.keys() & set(options.kinds or []):
        parser.error("the kinds that fill disks need --disks")
    if options.gate:
        options.seeds = GATE_SEEDS
        options.chores = KINDS_PER_SEED
    return options


def chosen_seeds(options: argparse.Namespace) -> Iterator[int]:
    """Threads share the iterator, so it is no generator."""
    new = itertools.count(random.randrange(10**8))
    if options.minutes:
        end = time.monotonic() + options.minutes * 60
        return itertools.takewhile(lambda _: time.monotonic() < end, new)
    return iter(options.seeds or itertools.islice(new, options.jobs))


def passes(day: Day, options: argparse.Namespace) -> bool:
    folder = Path(tempfile.mkdtemp(prefix=f"operate-{day.seed}-", dir=TARGET / "kafka"))
    transcript = day.run(folder / "logs")
    outcome = f"{len(transcript.findings)} findings" if transcript.findings else "passed"
    seconds = time.monotonic() - transcript.began
    retries = f"{transcript.refusals} refusals, longest failure {transcript.longest_failure_seconds:.0f} s"
    lines = [f"seed {day.seed} ({', '.join(day.failovers + day.kinds)}): {outcome} in {seconds:.0f} s; {retries}"]

    if transcript.findings:
        lines += transcript.lines
        disks = f" --disks {day.file_system}" if day.file_system else ""
        standby = f" --standby {' '.join(day.failovers)}" if day.failovers else ""
        chores = f"--chores {day.chores} --kinds {' '.join(day.kinds)}"
        lines.append(f"again: tests/faults/run operating{disks}{standby} --seeds {day.seed} {chores}")
    if transcript.findings or options.keep:
        lines.append(f"logs are in {folder / 'logs'}")
        for data in [*folder.glob("logs/data*"), *folder.glob("logs/second/data*")]:
            shutil.rmtree(data)
    else:
        shutil.rmtree(folder)
    print("\n".join(lines), flush=True)
    return not transcript.findings


def main(parser: argparse.ArgumentParser, arguments: list[str]) -> None:
    options = parse(parser, arguments)
    # Brokers and services end when their standard input closes.
    signal.signal(signal.SIGINT, lambda *_: os._exit(130))
    warnings.filterwarnings("ignore", "alter_configs has been deprecated")
    self_test.run()
    if options.disks:
        enter_mount_namespace(options.disks)
    commands = service_commands()

    print(f"testing {binary()}", flush=True)
    seeds = chosen_seeds(options)

    def day(seed: int) -> Day:
        kinds = options.kinds or draw_kinds(seed, bool(options.disks))
        failovers = [] if options.standby is None else options.standby or draw_failovers(seed)
        return Day(seed, kinds, options.chores, commands, options.disks, failovers)

    def job(_: int) -> list[tuple[int, bool]]:
        return [(seed, passes(day(seed), options)) for seed in seeds]

    with ThreadPoolExecutor(options.jobs) as pool:
        outcomes = list(itertools.chain(*pool.map(job, range(options.jobs))))
    if failed := [str(seed) for seed, has_passed in outcomes if not has_passed]:
        sys.exit(f"{len(failed)} of {len(outcomes)} seeds failed: {' '.join(failed)}")
    print(f"{len(outcomes)} seeds passed")
