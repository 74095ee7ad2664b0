"""Runs five libraries with their defaults through deployments and eight faults. See README.md."""
import argparse
import contextlib
import random
from pathlib import Path

from card.clients import unconfigured_commands
from harness.scratch import scratch
from history.hosts import enter_network

from . import applications


def main(parser: argparse.ArgumentParser, arguments: list[str]) -> None:
    parser.add_argument("--seed", type=int, default=random.randrange(10**8), help="chooses the faulty hosts [default: a new one]")
    parser.add_argument("--out", type=Path, metavar="FOLDER", help="keep the logs and the data in this new folder")
    options = parser.parse_args(arguments)

    # The namespace reaches no registry.
    unconfigured_commands()
    enter_network()

    print(f"seed {options.seed}", flush=True)
    with contextlib.ExitStack() as stack:
        folder = options.out.absolute() if options.out else stack.enter_context(scratch()) / "hosts"
        with applications.DefaultHosts(folder) as cluster:
            applications.run(cluster, random.Random(options.seed))
    print("passed")
