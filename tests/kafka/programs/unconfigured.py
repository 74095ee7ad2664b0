"""Runs `disrupt --unconfigured`. It needs a process of its own, because it enters a network namespace."""
import sys

from harness import installs
from harness.processes import run
from harness.quire import Quire
from history import unconfigured

RUN_SECONDS_MAX = 1800


class NoBrokers(Quire):
    """Gives the run its folder. The run starts its own cluster."""

    name = "cluster"

    def start(self) -> None:
        pass


def install() -> list[object]:
    installs.need("unshare", "ip", "nft", "strace")
    unconfigured.install()
    return [sys.executable, installs.HERE / "disrupt", "--unconfigured"]


def keep_records(quire: Quire, command: list[object]) -> None:
    print(run(*command, "--out", quire.folder / "hosts", timeout=RUN_SECONDS_MAX), end="", flush=True)
