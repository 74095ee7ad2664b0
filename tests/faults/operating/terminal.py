"""Runs the operator's commands, through `quire` and through Kafka's admin client.

Brokers fail over at any time on a loaded machine, so a command is repeated after an error that it calls temporary.
"""
import json
import re
import shlex
import signal
import subprocess
import time
from collections import defaultdict
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from harness.quire import Quire, binary
from moving.side import library

from .ledger import Stored
from .positions import Log
from .transcript import REFUSALS_MAX, Transcript

# This deadline only ends a run that hangs. It outlasts several sessions of a group's member.
PATIENCE_SECONDS = 180
SLOW_SECONDS = 10
UNREACHABLE = 3
INTERRUPTED = (130, -signal.SIGINT)
TEMPORARY = re.compile(r"(?<!not )retriable|outcome unknown|timed out|TIMED_OUT|no leader|no response|did not respond|try again")
ADVICE = re.compile(r"\bquire ((?:topic|group|cluster|archive|replay|consume) .*?)(?=$|  | \(|, |[;'`])", re.MULTILINE)
PLACEHOLDER = re.compile(r"…|\b[A-Z]{2,}\b")


@dataclass
class Result:
    command: str
    code: int
    output: str
    messages: str
    transcript: Transcript
    # An earlier attempt may have taken effect.
    is_retry: bool = False

    def __str__(self) -> str:
        return f"`{self.command}` exits with {self.code}: {' '.join((self.messages or self.output).split())[-500:]}"

    @property
    def text(self) -> str:
        return self.output + self.messages

    @property
    def rows(self) -> list[Any]:
        return [json.loads(line) for line in self.output.splitlines()]

    @property
    def is_temporary(self) -> bool:
        return self.code == UNREACHABLE or (self.code != 0 and bool(TEMPORARY.search(self.messages)))

    @property
    def advice(self) -> list[list[str]]:
        """The complete commands that it printed, without the word `quire`."""
        return [shlex.split(command) for command in dict.fromkeys(ADVICE.findall(self.text)) if not PLACEHOLDER.search(command)]


Attempt = Callable[[], Result]


def settle(attempt: Attempt) -> Result:
    """Repeats a command until it succeeds or is refused."""
    began = failed_at = time.monotonic()
    while (result := attempt()).is_temporary:
        failed_at = time.monotonic()
        assert failed_at < began + PATIENCE_SECONDS, f"for {PATIENCE_SECONDS} s, {result}"
        time.sleep(1)
    result.is_retry = failed_at > began
    result.transcript.count_retries(result.command, 0, failed_at - began)
    return result


def insist(attempt: Attempt, has_happened: Callable[[], object] = lambda: False) -> Result:
    """Repeats a command that must succeed. After an error, `has_happened` checks whether an attempt took effect anyway."""
    began = failed_at = time.monotonic()
    refusals = 0
    while (result := attempt()).code != 0:
        failed_at = time.monotonic()
        time.sleep(1)
        if has_happened():
            break
        refusals += not result.is_temporary
        assert refusals <= REFUSALS_MAX and failed_at < began + PATIENCE_SECONDS, str(result)
    result.is_retry = failed_at > began
    result.transcript.count_retries(result.command, refusals, failed_at - began)
    return result


class Terminal:
    def __init__(self, quire: Quire, transcript: Transcript, prompt: str = "") -> None:
        self.prompt = prompt
        self.quire = quire
        self.transcript = transcript

    def run(self, *words: object, input: str = "", interrupt_if: Callable[[], object] | None = None) -> Result:
        """Runs a command once, and enters it in the transcript."""
        began = time.monotonic()
        return self.enter(self.execute(*words, input=input, interrupt_if=interrupt_if), began)

    def must(self, *words: object, has_happened: Callable[[], object] = lambda: False) -> Result:
        return insist(lambda: self.run(*words), has_happened)

    def may(self, *words: object) -> Result:
        return settle(lambda: self.run(*words))

    def interrupt(self, seconds: float, *words: object) -> Result:
        """Presses Ctrl-C if the command takes longer."""
        end = time.monotonic() + seconds
        return self.run(*words, interrupt_if=lambda: time.monotonic() > end)

    def kafka(self, method: str, resource: object, label: str) -> Result:
        """Calls librdkafka's admin client once. Each call has a new client, as a tool has."""
        began = time.monotonic()
        client = library().admin.AdminClient({"bootstrap.servers": self.quire.address, "log_level": 0})
        (future,) = getattr(client, method)([resource]).values()
        error = future.exception(PATIENCE_SECONDS)
        is_unreachable = error and re.search("_TRANSPORT|_WAIT_COORD|NOT_(CONTROLLER|COORDINATOR|LEADER|AVAILABLE)", str(error))
        code = UNREACHABLE if is_unreachable else int(error is not None)
        return self.enter(Result(f"AdminClient.{method} {label}", code, "", str(error or ""), self.transcript), began)

    def query(self, *words: object) -> list[Any]:
        """The rows of a command that changes nothing. The transcript has it only if it fails or is slow."""

        def attempt() -> Result:
            began = time.monotonic()
            result = self.execute(*words, "--json")
            return self.enter(result, began) if result.code != 0 or time.monotonic() > began + SLOW_SECONDS else result

        return insist(attempt).rows

    def read(self, topic: str) -> list[Stored]:
        return sorted(map(Stored.of, self.query("consume", topic, "--no-follow")))

    def read_logs(self, topic: str) -> defaultdict[int, Log]:
        """The logs by partition. Those of empty partitions have no records."""
        rows = self.query("consume", topic, "--no-follow")
        read_at = time.time() * 1000
        records = defaultdict(list)
        for row in rows:
            records[row["partition"]].append((row["offset"], row["timestamp"]))
        return defaultdict(lambda: Log([], read_at), {partition: Log(log, read_at) for partition, log in records.items()})

    def topic_ids(self) -> dict[str, str]:
        return {row["name"]: row["id"] for row in self.query("topic", "list") if not row["name"].startswith("__")}

    def deleted_ids(self, topic: str) -> list[str]:
        """The oldest comes first."""
        rows = sorted(self.query("topic", "list", "--deleted"), key=lambda row: row["deleted_at"])
        return [row["id"] for row in rows if row["name"] == topic]

    def describe(self, topic: str) -> Any:
        return self.query("topic", "describe", topic)[0]

    def execute(self, *words: object, input: str = "", interrupt_if: Callable[[], object] | None = None) -> Result:
        arguments = [str(word) for word in words]
        command = shlex.join(["quire", *arguments])
        deadline = time.monotonic() + PATIENCE_SECONDS
        pipe = subprocess.PIPE
        process = subprocess.Popen([binary(), *arguments], stdin=pipe, stdout=pipe, stderr=pipe, env=self.quire.env)
        unsent: bytes | None = input.encode()

        try:
            while time.monotonic() < deadline:
                try:
                    output, messages = process.communicate(unsent, 0.05 if interrupt_if else PATIENCE_SECONDS)
                    return Result(command, process.returncode, output.decode(), messages.decode(), self.transcript)
                except subprocess.TimeoutExpired:
                    unsent = None
                if interrupt_if and interrupt_if():
                    process.send_signal(signal.SIGINT)
                    interrupt_if = None
        finally:
            process.kill()
        raise AssertionError(f"`{command}` hangs: {process.communicate()[1].decode()[-500:]}")

    def enter(self, result: Result, began: float) -> Result:
        outcome = "Ctrl-C" if result.code in INTERRUPTED else f"exit {result.code}"
        details = "\n".join(line[:400] for line in result.text.splitlines())
        self.transcript.note(f"{self.prompt}{result.command}   # {outcome} after {time.monotonic() - began:.1f} s", details)
        return result
