"""The results of a race, as its JSON file has them, and their table."""
import json
import os
import platform
import re
import sys
from pathlib import Path
from typing import Any, TypedDict

from harness.processes import run

SIDE_NAMES = {
    "quire": "Quire", "quire-tcp": "Quire, TCP", "quire-quic": "Quire, QUIC", "kafka": "Kafka", "kafka-synced": "Kafka, synced",
}


class Figure(TypedDict):
    median: float
    rounds: list[float]


# By row, figure and side.
Table = dict[str, dict[str, dict[str, Figure]]]


class Results(TypedDict):
    started_at: str
    versions: dict[str, str]
    machine: dict[str, Any]
    settings: dict[str, Any]
    # By side of Quire.
    transports: dict[str, list[str]]
    figures: Table


def read_results(file: Path) -> Results:
    try:
        results: Results = json.loads(file.read_bytes())
    except (OSError, ValueError) as error:
        sys.exit(f"cannot read results from {file}: {error}")
    if not isinstance(results, dict) or not Results.__required_keys__ <= results.keys() or not results["figures"]:
        sys.exit(f"{file} has no results of a race")
    return results


def save_results(results: Results, file: Path) -> None:
    """An interrupted run leaves a whole file."""
    file.parent.mkdir(parents=True, exist_ok=True)
    new = file.with_name(f"{file.name}.new")
    new.write_text(json.dumps(results, indent=2) + "\n")
    new.replace(file)


def measured_sides(results: Results) -> list[str]:
    found = {side for figures in results["figures"].values() for by_side in figures.values() for side in by_side}
    return [side for side in dict.fromkeys([*results["settings"]["sides"], *SIDE_NAMES]) if side in found]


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


def format_table(table: Table, headings: dict[str, str]) -> str:
    """The table gets a column for each side in `headings`."""
    has_ratio = len(headings) > 1
    lines = [["median (range)", *headings.values(), *["ratio"] * has_ratio]]
    for row, figures in table.items():
        for name, by_side in figures.items():
            cells = [format_figure(by_side[side]) if side in by_side else "" for side in headings]
            if has_ratio:
                cells.append(format_ratio([by_side[side]["median"] for side in headings if side in by_side]))
            lines.append([f"{row}, {name}", *cells])
    return format_markdown(lines)


def format_ratio(values: list[float]) -> str:
    """The first side's value to the second's."""
    return f"{values[0] / values[1]:.2f}" if len(values) > 1 and values[1] else ""


def format_markdown(table: list[list[str]]) -> str:
    return "\n".join(f"| {' | '.join(cells)} |" for cells in [table[0], ["---"] * len(table[0]), *table[1:]])


def format_figure(figure: Figure) -> str:
    if len(figure["rounds"]) == 1:
        return format_number(figure["median"])
    return f"{format_number(figure['median'])} ({format_number(min(figure['rounds']))} to {format_number(max(figure['rounds']))})"
