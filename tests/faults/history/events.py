"""Each client appends its operations to a file of its own, before and after each call. Together the files are the history."""
import time
from pathlib import Path

from operations import Operation

from .model import PROCESSES


class Recorder:
    def __init__(self, folder: Path, name: str) -> None:
        self.name = name
        self.file = open(folder / f"{name}.operations", "a", buffering=1)

    def __call__(self, kind: str, *words: object, by: str | None = None) -> None:
        action = " ".join(" ".join(map(str, words)).split())
        self.file.write(f"{Operation(time.monotonic_ns() // 1000, PROCESSES[by or self.name], kind, action)}\n")

    def note(self, *words: object) -> None:
        self("info", "note", *words)


def load(folder: Path) -> list[Operation]:
    """A killed client can leave half a line."""
    lines = (line for path in folder.glob("*.operations") for line in path.read_text().split("\n")[:-1])
    return sorted(map(Operation.parse, lines), key=lambda operation: operation.microseconds)


def notes(history: list[Operation], subject: str) -> list[Operation]:
    """The notes that start with this word, each with the rest of its text as its action."""
    start = f"note {subject} "
    return [note._replace(action=note.action.removeprefix(start)) for note in history if note.action.startswith(start)]
