"""A program that runs until its check stops it."""
import contextlib
from collections.abc import Callable, Iterable
from pathlib import Path

from harness.processes import SECONDS_MAX, kill, start, wait_for


class Running(contextlib.AbstractContextManager["Running"]):
    """Leaving the `with` block kills the program, unless `stop` has ended it."""

    def __init__(self, command: Iterable[object], log: Path) -> None:
        self.log, self.process = log, start(command, log, cwd=log.parent)

    def __exit__(self, *_: object) -> None:
        kill(self.process)

    def wait(self, what: str, condition: Callable[[], object], seconds: float = SECONDS_MAX) -> None:
        """Fails at once if the program ends."""
        wait_for(what, lambda: self.process.poll() is not None or condition(), seconds)
        assert self.process.poll() is None, f"the program ended with {self.process.returncode}:\n{self.output()[-2000:]}"

    def wait_until_equal(self, what: str, read: Callable[[], object], expected: object) -> None:
        def is_equal() -> bool:
            got = read()
            assert got == expected, f"got {got!r:.600}, expected {expected!r:.600}"
            return True

        self.wait(what, is_equal)

    def stop(self) -> None:
        self.process.terminate()
        # A JVM reports the signal in its exit code, also after an orderly shutdown.
        assert self.process.wait(SECONDS_MAX) in (0, 143), f"the program did not stop cleanly:\n{self.output()[-2000:]}"

    def output(self) -> str:
        return self.log.read_text(errors="replace")
