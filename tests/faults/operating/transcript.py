"""The commands and findings of one seed, in the order of time."""
import contextlib
import textwrap
import time
import traceback
from collections.abc import Iterator
from pathlib import Path

# A broker with outdated metadata can refuse a valid command, but only for a moment.
REFUSALS_MAX = 5
# A failover takes seconds, and the session of a killed member 45.
FAILING_SECONDS_MAX = 90


class Transcript:
    def __init__(self, seed: int, path: Path) -> None:
        self.seed = seed
        self.path = path
        self.began = time.monotonic()
        self.lines: list[str] = []
        self.findings: list[str] = []
        self.refusals = 0
        self.longest_failure_seconds = 0.0

    def note(self, text: str, details: str = "") -> None:
        """Only the file gets the details."""
        line = f"{time.monotonic() - self.began:6.1f}  {text}"
        self.lines.append(line)
        with open(self.path, "a", encoding="utf-8") as file:
            file.write(f"{line}\n{textwrap.indent(details, ' ' * 12)}".rstrip() + "\n")

    def find(self, text: str) -> None:
        if text not in self.findings:
            self.findings.append(text)
            self.note(f"FINDING {text}")
            print(f"FAILED seed {self.seed}: {text}\n", end="", flush=True)

    def count_retries(self, command: str, refusals: int, failing_seconds: float) -> None:
        """Counts the failed attempts of a command that has succeeded in the end."""
        self.refusals += refusals
        self.longest_failure_seconds = max(self.longest_failure_seconds, failing_seconds)
        if refusals and self.refusals > REFUSALS_MAX:
            self.find(f"valid commands were refused {self.refusals} times, last `{command}`")
        if failing_seconds > FAILING_SECONDS_MAX:
            self.find(f"`{command}` failed for {failing_seconds:.0f} s")

    @contextlib.contextmanager
    def catching(self) -> Iterator[None]:
        """Turns a failure into a finding, so that the run continues."""
        try:
            yield
        except AssertionError as error:
            self.find(str(error))
        except Exception:
            self.find(traceback.format_exc())
