"""Gives a history to the checker of tools/checker, through the binary of rust/."""
import os
from pathlib import Path

from harness.installs import TARGET, Skipped
from harness.processes import run
from operations import with_topic_names

CHECK_SECONDS_MAX = 600


def rust_binary() -> Path:
    path = Path(os.environ.get("QUIRE_FAULTS", TARGET / "debug/quire-faults")).absolute()
    if not path.exists():
        raise Skipped(f"{path} is missing: run `cargo build --workspace --bins`, or set QUIRE_FAULTS")
    return path


def violations(history: str) -> dict[str, list[str]]:
    """The first examples of each property that the history violates."""
    _totals, *lines = with_topic_names(run(rust_binary(), "check", input=history, timeout=CHECK_SECONDS_MAX)).splitlines()
    found: dict[str, list[str]] = {}
    examples: list[str] = []
    for line in lines:
        if line.startswith(" "):
            examples.append(line.strip())
        else:
            examples = found[line.partition(":")[0]] = []
    return found
