"""Takes the rounds of a race and their medians. Progress goes to stderr, and tables go to stdout."""
import collections
import statistics
import sys
import time
from collections.abc import Callable, Iterable

from .results import Table, format_number, format_table
from .rows import Figures

STARTED = time.monotonic()


class Rounds:
    def __init__(self) -> None:
        self.table: Table = {}
        # Both by row.
        self.counts: collections.Counter[str] = collections.Counter()
        self.sides: dict[str, tuple[str, ...]] = {}

    def take(self, row: str, sides: Iterable[str], measure: Callable[[str], Figures]) -> None:
        """Measures each side once. Every second round reverses their order, so that no side always runs first."""
        names = list(sides)
        order = reversed(names) if self.counts[row] % 2 else names
        measured = {side: measure(side) for side in order}
        self.add(row, {side: measured[side] for side in names})

    def add(self, row: str, measured: dict[str, Figures]) -> None:
        """Records one round, given by side."""
        self.counts[row] += 1
        self.sides[row] = tuple(measured)
        for side, figures in measured.items():
            log_figures(f"{row}, round {self.counts[row]}, {side}", figures)
            for name, value in figures.items():
                by_side = self.table.setdefault(row, {}).setdefault(name, {})
                values = [*by_side[side]["rounds"], value] if side in by_side else [value]
                by_side[side] = {"median": statistics.median(values), "rounds": values}

    def print_tables(self) -> None:
        """Rows with the same sides share a table."""
        for sides in dict.fromkeys(self.sides.values()):
            table = {row: figures for row, figures in self.table.items() if self.sides[row] == sides}
            print(format_table(table, {side: side for side in sides}), end="\n\n", flush=True)


def log_figures(title: str, figures: Figures) -> None:
    log(f"{title}: {'; '.join(f'{name} {format_number(value)}' for name, value in figures.items())}")


def log(line: str) -> None:
    print(f"{time.monotonic() - STARTED:4.0f} s  {line}", file=sys.stderr)
