"""Runs clients against three brokers under faults of hosts and networks, and judges their history. See README.md."""
import argparse
import contextlib
import random
import sys
from pathlib import Path

import checker
from harness import installs
from harness.scratch import scratch
from operations import format_history

from . import events, selftest
from .faults import KINDS
from .hosts import Hosts, enter_network
from .model import PROCESSES
from .summary import print_summary
from .trial import Plan, Trial, history_classes


def parse(parser: argparse.ArgumentParser, arguments: list[str]) -> argparse.Namespace:
    parser.add_argument("--seed", type=int, default=random.randrange(10**8), help="[default: a new one]")
    parser.add_argument("--seconds", type=float, default=120, help="how long faults are dealt [default: 120]")
    parser.add_argument("--faults", nargs="+", choices=KINDS, default=KINDS, metavar="KIND", help=", ".join(KINDS))
    parser.add_argument("--hold", type=float, nargs="+", default=[2, 4, 7, 13], help="a fault lasts one of these times, in seconds")
    parser.add_argument("--rest", type=float, nargs="+", default=[1, 3, 6], help="the same for the time between faults")
    parser.add_argument("--config", action="append", default=[], metavar="NAME=VALUE", help="a setting for all topics")
    parser.add_argument("--out", type=Path, metavar="FOLDER", help="keep the history, the logs and the data in this new folder")
    parser.add_argument("--check", type=Path, metavar="FOLDER", help="only judge the history of an earlier run")
    parser.add_argument("--selftest", action="store_true", help="also spoil the history in many ways, which the checker must find")
    return parser.parse_args(arguments)


def judge(folder: Path, *, with_selftest: bool) -> None:
    operations = events.load(folder)
    history = format_history(operations)
    (folder / "history.txt").write_text(history)
    print_summary(operations)

    found = checker.violations(history)
    found["process died"] = [note.action for note in events.notes(operations, "died")]
    found["not recovered"] = [note.action for note in events.notes(operations, "stuck")]
    found["unfinished"] = [] if " poll final " in history else ["the history has no final read"]
    if failures := [f"FAILED {kind}: {'; '.join(examples[:3])}" for kind, examples in found.items() if examples]:
        sys.exit("\n".join([*failures, f"processes: {', '.join(f'{number} {name}' for name, number in PROCESSES.items())}"]))
    if with_selftest and (missed := list(selftest.missed_violations(history))):
        sys.exit(f"FAILED: the checker misses {', '.join(missed)}")
    print("passed")


def main(parser: argparse.ArgumentParser, arguments: list[str]) -> None:
    options = parse(parser, arguments)
    if options.check:
        judge(options.check, with_selftest=options.selftest)
        return

    checker.rust_binary()
    # The namespace reaches no registry.
    installs.python()
    history_classes()
    enter_network()

    print(f"seed {options.seed}", flush=True)
    settings = dict(setting.split("=", 1) for setting in options.config)
    plan = Plan(options.seed, options.seconds, options.faults, options.hold, options.rest, settings)
    with contextlib.ExitStack() as stack:
        folder = options.out.absolute() if options.out else stack.enter_context(scratch()) / "hosts"
        with Hosts(folder) as cluster:
            Trial(plan, cluster).run()
        judge(folder, with_selftest=options.selftest)
