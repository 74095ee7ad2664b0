"""A service is one library's process, with a producer for each topic and a thread for each member of a group.

    it reads                              it prints
    send TOPIC KEY VALUE                  acknowledged VALUE PARTITION OFFSET, or failed VALUE ERROR
    start MEMBER GROUP TOPIC PROTOCOL     received MEMBER VALUE PARTITION OFFSET, and warning MEMBER ERROR
    handled MEMBER
    stop MEMBER                           ended MEMBER [ERROR], also if the library's loop ends by itself

A member's handler waits for `handled` after each record, so this side decides which handlers are slow or hang.
"""
import contextlib
import itertools
import os
import subprocess
import threading
import time
from dataclasses import dataclass, field

from harness.processes import kill, start
from harness.quire import Quire

from .ledger import Ledger, Progress, Stored
from .transcript import Transcript


class Service:
    def __init__(self, library: str, command: list[object], quire: Quire, transcript: Transcript) -> None:
        self.library = library
        self.command = command
        self.transcript = transcript
        self.members: dict[str, Member] = {}
        self.ledger_of_value: dict[str, Ledger] = {}
        self.numbers = itertools.count()
        self.failures: dict[str, str] = {}

        self.log = quire.folder / f"{library}.log"
        self.launch(quire)

    def launch(self, quire: Quire) -> None:
        self.process = start([*self.command, quire.address], self.log, stdout=subprocess.PIPE, env=quire.env)
        self.reader = threading.Thread(target=self.read, daemon=True)
        self.reader.start()

    def kill(self) -> None:
        kill(self.process)
        self.reader.join()
        for member in self.members.values():
            member.should_run = False
            member.end("")

    def send(self, topic: str, ledger: Ledger, key: str) -> str:
        """Returns the record's value."""
        value = f"{self.library}-{next(self.numbers)}"
        ledger.sent_at[value] = time.monotonic()
        self.ledger_of_value[value] = ledger
        self.write("send", topic, key, value)
        return value

    def write(self, *words: str) -> None:
        assert self.process.stdin
        # The audit reports a process that has ended. A buffer would keep the command, and fail again when it is closed.
        with contextlib.suppress(BrokenPipeError):
            os.write(self.process.stdin.fileno(), f"{' '.join(words)}\n".encode())

    def read(self) -> None:
        assert self.process.stdout
        with open(self.log, "a", buffering=1, encoding="utf-8") as log:
            for line in self.process.stdout:
                log.write(f"{time.monotonic() - self.transcript.began:6.1f}  {line.decode()}")
                with self.transcript.catching():
                    self.apply(line.decode().split())

    def apply(self, words: list[str]) -> None:
        match words:
            case ["acknowledged", value, partition, offset]:
                self.ledger_of_value[value].acknowledge(Stored(int(partition), int(offset), value), time.monotonic())
            case ["failed", value, *error]:
                self.failures[value] = " ".join(error)
            case ["received", member, value, partition, offset]:
                self.members[member].receive(Stored(int(partition), int(offset), value))
            case ["ended", member, *error]:
                self.members[member].end(" ".join(error))


@dataclass
class Member:
    name: str
    service: Service
    subscription: tuple[str, str, str]
    progress: Progress
    handler_seconds: float = 0
    should_run: bool = False
    is_running: bool = False
    should_hang: bool = False
    is_hanging: bool = False
    error: str = ""
    lock: threading.Lock = field(default_factory=threading.Lock)

    def start(self) -> None:
        with self.lock:
            self.should_run = True
            if not self.is_running:
                self.launch()

    def stop(self) -> None:
        with self.lock:
            self.should_run = False
            self.service.write("stop", self.name)
        self.release()

    def restart_if_exited(self) -> str | None:
        """Returns the error that ended the library's loop."""
        with self.lock:
            if self.is_running or not self.should_run:
                return None
            error = self.error
            self.launch()
            return error

    def release(self) -> None:
        with self.lock:
            if self.is_hanging:
                self.service.write("handled", self.name)
            self.should_hang = self.is_hanging = False

    def launch(self) -> None:
        self.is_running = True
        self.service.members[self.name] = self
        self.service.write("start", self.name, *self.subscription)

    def receive(self, record: Stored) -> None:
        self.progress.received_at[record] = time.monotonic()
        with self.lock:
            if self.should_hang:
                self.is_hanging = True
            elif self.handler_seconds:
                threading.Timer(self.handler_seconds, self.service.write, ["handled", self.name]).start()
            else:
                self.service.write("handled", self.name)

    def end(self, error: str) -> None:
        with self.lock:
            self.error = error
            self.is_running = False
