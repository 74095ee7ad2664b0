"""The results of a race, as its JSON file has them, and their table."""
import os
import platform
import re
import statistics
from pathlib import Path
from typing import Any, TypedDict

from harness.processes import run

from .rows import Figures

SIDE_NAMES = {"quire": "Quire", "quire-tcp": "Quire, TCP", "quire-quic": "Quire, QUIC", "kafka": "Kafka"}


class Figure(TypedDict):
    median: float
    rounds: list[float]


class Results(TypedDict):
    started_at: str
    versions: dict[str, str]
    machine: dict[str, Any]
    settings: dict[str, Any]
    # By side of Quire.
    transports: dict[str, list[str]]
    # By row, figure and side.
    figures: dict[str, dict[str, dict[str, Figure]]]


def add_round(results: Results, row: str, side: str, figures: Figures) -> None:
    for name, value in figures.items():
        sides = results["figures"].setdefault(row, {}).setdefault(name, {})
        rounds = [*sides[side]["rounds"], value] if side in sides else [value]
        sides[side] = {"median": statistics.median(rounds), "rounds": rounds}


def describe_machine(folder: Path) -> dict[str, Any]:
    model = re.search(r"model name\s*: (.*)", Path("/proc/cpuinfo").read_text())
    return {
        "cpu": " ".join(model[1].split()) if model else platform.machine(),
        "cores": len(os.sched_getaffinity(0)),
        "memory_bytes": os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE"),
        "os": f"{platform.system()} {platform.release()}",
        "file_system": run("df", "--output=fstype", folder).split()[-1],
        "load_average_before": os.getloadavg()[0],
    }


def format_number(number: float) -> str:
    """Three significant digits."""
    rounded = float(f"{number:.3g}")
    return f"{rounded:,.{0 if rounded >= 100 else 1 if rounded >= 10 else 2}f}"


def format_table(results: Results) -> str:
    """With two sides, the last column has the ratio of the first to the second."""
    sides = results["settings"]["sides"]
    columns = ["median (range)", *(SIDE_NAMES[side] for side in sides), *["ratio"] * (len(sides) == 2)]
    lines = [columns, ["---"] * len(columns)]
    for row, figures in results["figures"].items():
        for name, by_side in figures.items():
            measured = [by_side[side] for side in sides]
            cells = [f"{row}, {name}", *map(format_figure, measured)]
            if len(sides) == 2:
                cells.append(f"{measured[0]['median'] / measured[1]['median']:.2f}" if measured[1]["median"] else "")
            lines.append(cells)
    return "\n".join(f"| {' | '.join(cells)} |" for cells in lines)


def format_figure(figure: Figure) -> str:
    return f"{format_number(figure['median'])} ({format_number(min(figure['rounds']))} to {format_number(max(figure['rounds']))})"
