"""Runs clients against three brokers under faults of hosts and networks, and judges their history. See history/README.md."""
import argparse
import contextlib
import random
import sys
from pathlib import Path

from harness import installs
from harness.scratch import scratch

from . import checks, events, selftest
from .faults import KINDS
from .hosts import Hosts, enter_network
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
    parser.add_argument("--selftest", action="store_true", help="also spoil the history in many ways, which the checks must find")
    return parser.parse_args(arguments)


def judge(folder: Path, *, with_selftest: bool) -> None:
    recorded = events.load(folder)
    history = events.History(recorded)
    print_summary(history)
    if found := checks.anomalies(history):
        sys.exit("\n".join(f"FAILED {kind}: {len(examples)}, such as {examples[:3]}" for kind, examples in found.items()))
    if with_selftest and (missed := list(selftest.missed_anomalies(recorded))):
        sys.exit(f"FAILED: the checks miss {', '.join(missed)}")
    print("passed")


def main(parser: argparse.ArgumentParser, arguments: list[str]) -> None:
    options = parse(parser, arguments)
    if options.check:
        judge(options.check, with_selftest=options.selftest)
        return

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
