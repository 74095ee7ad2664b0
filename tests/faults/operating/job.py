"""Runs an exactly-once job, which writes each transfer to two topics, and checks its output."""
import contextlib
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

from harness import installs
from harness.processes import Process, kill, start, wait_for

from .terminal import PATIENCE_SECONDS, Terminal

GROUP = "bank"
INPUT = "transfers"
OUTPUTS = ["debits", "credits"]
TOPICS = [INPUT, *OUTPUTS]


@contextlib.contextmanager
def running(terminal: Terminal) -> Iterator[Process]:
    script = installs.FAULTS / "operating/services/job.py"
    command = installs.python_command(installs.python(), script, terminal.quire.address, GROUP, *TOPICS)
    process = start(command, log_file(terminal))
    try:
        yield process
    finally:
        kill(process)


def log_file(terminal: Terminal) -> Path:
    return terminal.quire.folder / "job.log"


def check_first_transaction(terminal: Terminal) -> None:
    """Whatever a failover has left open, the job's first transaction commits. No chore has begun yet."""
    wait_for_commit(terminal)
    for line in log_file(terminal).read_text(errors="replace").splitlines():
        if line.startswith("the first transaction fails"):
            terminal.transcript.find(f"{terminal.prompt}{line}")


def stop(process: Process) -> None:
    process.communicate(timeout=PATIENCE_SECONDS)
    assert process.returncode == 0, f"the job exits with {process.returncode}"


def committed_offsets(terminal: Terminal) -> dict[int, int]:
    return {row["partition"]: row["committed"] or 0 for row in terminal.query("group", "describe", GROUP)[0]["partitions"]}


def wait_for_commit(terminal: Terminal) -> None:
    before = terminal.read(OUTPUTS[0])
    wait_for("a commit of the job", lambda: len(terminal.read(OUTPUTS[0])) > len(before), PATIENCE_SECONDS)


def inexact_output(terminal: Terminal) -> str | None:
    """While the job is stopped, each output has exactly the input before the committed offsets."""
    committed = committed_offsets(terminal)
    taken = Counter(record.value for record in terminal.read(INPUT) if record.offset < committed.get(record.partition, 0))
    for name in OUTPUTS:
        written = Counter(record.value for record in terminal.read(name))
        if written != taken:
            return f"{name} lacks {(taken - written).total()} of the job's records, and has {(written - taken).total()} too many"
    return None
