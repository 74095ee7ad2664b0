"""Provokes every finding and many faults, and checks the status, the alerts and the advice. See README.md."""
import argparse
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor

from harness import installs
from harness.scratch import scratch
from history.hosts import enter_network

from .catalog import SCENARIOS
from .site import Site


def parse(parser: argparse.ArgumentParser, arguments: list[str]) -> argparse.Namespace:
    parser.add_argument("names", nargs="*", metavar="NAME", help=f"[default: all] {', '.join(SCENARIOS)}")
    parser.add_argument("--seed", type=int, default=int(time.time()), help="chooses the faulty hosts [default: a new one]")
    parser.add_argument("--jobs", type=int, default=3, help="scenarios at once [default: 3]")
    parser.add_argument("--hours", action="store_true", help="also run the scenario that takes two hours")
    parser.add_argument("--one", action="store_true", help=argparse.SUPPRESS)
    options = parser.parse_args(arguments)
    if unknown := set(options.names) - set(SCENARIOS):
        parser.error(f"no such scenario: {', '.join(unknown)}")
    return options


def run_here(name: str, seed: int) -> None:
    enter_network()
    with scratch() as folder, Site(folder / name, seed) as site:
        SCENARIOS[name].run(site)


def run_in_child(name: str, seed: int) -> bool:
    """Each scenario has its own namespaces, and so its own process."""
    began = time.monotonic()
    command = [sys.executable, str(installs.FAULTS / "run"), "incidents", name, f"--seed={seed}", "--one"]
    ended = subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
    verdict = "FAILED" if ended.returncode else "passed"
    print(f"{verdict} {name} in {time.monotonic() - began:.0f} s\n{ended.stdout}", end="", flush=True)
    return ended.returncode == 0


def main(parser: argparse.ArgumentParser, arguments: list[str]) -> None:
    options = parse(parser, arguments)
    if options.one:
        run_here(options.names[0], options.seed)
        return

    # The namespaces reach no registry.
    installs.python()
    installs.need("prometheus", "strace", "openssl", "tc")
    print(f"seed {options.seed}", flush=True)
    names = options.names or [name for name, scenario in SCENARIOS.items() if options.hours or scenario.minutes < 60]
    names.sort(key=lambda name: -SCENARIOS[name].minutes)
    with ThreadPoolExecutor(options.jobs) as pool:
        results = list(pool.map(lambda name: run_in_child(name, options.seed), names))
    if failed := [name for name, has_passed in zip(names, results) if not has_passed]:
        sys.exit(f"FAILED: {' '.join(failed)}")
    print("passed")
