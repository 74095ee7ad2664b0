"""Runs `tests/faults/run unconfigured`. It needs a process of its own, because it enters a network namespace."""
import sys

from card.clients import unconfigured_commands
from harness import installs
from harness.processes import run
from harness.quire import Quire

RUN_SECONDS_MAX = 2400


class NoBrokers(Quire):
    """Gives the run its folder. The run starts its own cluster."""

    name = "cluster"

    def start(self) -> None:
        pass


def install() -> list[object]:
    installs.need("unshare", "ip", "nft", "strace")
    unconfigured_commands()
    return [sys.executable, installs.FAULTS / "run", "unconfigured"]


def keep_records(quire: Quire, command: list[object]) -> None:
    print(run(*command, "--out", quire.folder / "hosts", timeout=RUN_SECONDS_MAX), end="", flush=True)
