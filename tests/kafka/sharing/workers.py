"""Processes of Workers.java, and the events that they report."""
import contextlib
import os
from collections import defaultdict
from collections.abc import Callable
from typing import NamedTuple

from harness import installs
from harness.processes import Process, kill, start, wait_for
from programs.exactly_once.common import RECOVERY_SECONDS_MAX

from .queues import Queue, share_classes


def install() -> list[object]:
    """Java's consumer spins while a heartbeat is overdue (KAFKA-21031). On one core, twenty of them cannot starve the brokers."""
    installs.python()
    installs.need("taskset")
    return ["taskset", "--cpu-list", max(os.sched_getaffinity(0)), *installs.java("Workers", more=[share_classes()])]


class Event(NamedTuple):
    worker: str
    # Of the monotonic clock. For a delivery, the record reached the client after this time.
    nanoseconds: int
    offset: int
    deliveries: int
    text: str


class Workers(contextlib.ExitStack):
    def __init__(self, queue: Queue, command: list[object]) -> None:
        super().__init__()
        self.command, self.log = [*command, queue.side.address, queue.name], queue.side.folder / f"{queue.name}.log"
        path = self.log.with_suffix(".events")
        self.output, self.input = self.enter_context(open(path, "ab")), self.enter_context(open(path))
        self.running: list[Process] = []
        self.by_kind: dict[str, list[Event]] = defaultdict(list)
        self.partial_line = ""

    def start(self, count: int, on_poison: str = "accept") -> Process:
        self.running.append(process := start([*self.command, count, on_poison], self.log, stdout=self.output))
        self.callback(kill, process)
        return process

    def kill(self, process: Process) -> None:
        self.running.remove(process)
        kill(process)

    def kill_while_holding(self) -> None:
        """Kills the oldest process, once it has a record that it will not acknowledge."""
        process = self.running[0]
        assert process.stdin
        process.stdin.write(b"\n")
        process.stdin.flush()
        self.wait("a held record", lambda: any(one.worker.startswith(f"{process.pid}-") for one in self.events("held")))
        self.kill(process)

    def events(self, kind: str) -> list[Event]:
        """A record is `delivered`, and then `held` or its acknowledgement is `sent`, which is `confirmed` or has `failed`."""
        *lines, self.partial_line = (self.partial_line + self.input.read()).split("\n")
        for line in lines:
            name, worker, time, offset, deliveries, text = line.split("\t")
            self.by_kind[name].append(Event(worker, int(time), int(offset), int(deliveries), text))
        return self.by_kind[kind]

    def offsets(self, kind: str) -> set[int]:
        return {event.offset for event in self.events(kind)}

    def wait(self, what: str, condition: Callable[[], object]) -> None:
        """Fails at once if a process ends."""

        def has_ended() -> bool:
            return any(process.poll() is not None for process in self.running)

        wait_for(what, lambda: has_ended() or condition(), RECOVERY_SECONDS_MAX)
        assert not has_ended(), f"a worker has ended:\n{self.log.read_text()[-2000:]}"
