"""The figures that the manual shows, in the order of its tables and chart, and those tables."""
from typing import NamedTuple

from .results import SIDE_NAMES, Results, format_markdown, format_number, format_ratio, measured_sides
from .rows import LATENCY_RATE, RECORD_BYTES, STEADY_RATE, all_rows

ROWS = {row.name: row for row in all_rows(1, 1)}
# With the cores this busy, a side's figures show how it shares them, and not what it can do with enough.
SATURATED_PERCENT = 85
CLUSTERS = {3: "three replicas", 1: "one broker"}
COLUMNS = {
    "quire": "Quire, synced", "quire-tcp": "Quire, TCP", "quire-quic": "Quire, QUIC",
    "kafka": "Kafka, not synced", "kafka-synced": "Kafka, synced",
}


class Line(NamedTuple):
    row: str
    figure: str
    label: str
    # The prefix of the figures that have the brokers' processor time and memory.
    usage: str = ""
    is_drawn: bool = True

    def is_time(self) -> bool:
        return self.figure.endswith("_ms")


def lines(results: Results) -> list[Line]:
    found = []
    for name, row in ROWS.items():
        if row.is_steady:
            load = f"{row.partitions} partitions at {STEADY_RATE:,} records/s"
            found.append(Line(name, "p50_ms", f"{load}, median", "produce"))
            found.append(Line(name, "p99_ms", f"{load}, p99"))
        elif row.kills_broker:
            found.append(Line(name, "longest_ms", "the longest wait after a broker is killed", is_drawn=False))
        elif row.waiting_seconds:
            found.append(Line(name, "produce_per_second", "64 services that wait for each record", "produce"))
            found.append(Line(name, "p99_ms", "their wait, p99", is_drawn=False))
        elif row.rate:
            found.append(Line(name, "p50_ms", f"latency at {LATENCY_RATE:,} records/s, median", "produce"))
            found.append(Line(name, "p99_ms", f"latency at {LATENCY_RATE:,} records/s, p99"))
        elif row.transacts:
            found.append(Line(name, "p50_ms", "a small transaction, median"))
            found.append(Line(name, "p99_ms", "a small transaction, p99"))
            found.append(Line(name, "idempotent_per_second", "produce without transactions"))
            found.append(Line(name, "transactional_per_second", "produce, a commit every 100 ms"))
        else:
            found += [Line(name, f"{action}_per_second", action, action) for action in ("produce", "consume")]
    return [line for line in found if medians(results, line.row, line.figure)]


def medians(results: Results, row: str, figure: str) -> dict[str, float]:
    """By side. It is empty if the figure was not measured."""
    by_side = results["figures"].get(row, {}).get(figure, {})
    return {side: by_side[side]["median"] for side in measured_sides(results) if side in by_side}


def row_notes(results: Results) -> list[str]:
    """Says which rows come from another run, and where a side ran out of processor time."""
    notes = []
    for name in results["figures"]:
        parts = []
        if origin := results["settings"]["rows"][name].get("measured_with"):
            parts.append(f"measured apart, with Quire {origin['quire'].split()[0]} on {origin['cpu']}")
        busy = medians(results, name, "machine_busy_percent")
        saturated = [f"{SIDE_NAMES[side]} ({busy[side]:.0f} % busy)" for side in busy if busy[side] >= SATURATED_PERCENT]
        if saturated:
            parts.append(f"the cores limit {' and '.join(saturated)}")
        if parts:
            label = next(line.label for line in lines(results) if line.row == name).removesuffix(", median")
            if ROWS[name].consumes:
                label += f" and consume with {'own clients' if ROWS[name].client == 'own' else ROWS[name].client}"
            notes.append(f"{label.capitalize()}, {CLUSTERS[ROWS[name].replicas]}: {'; '.join(parts)}.")
    return notes


def format_summary(results: Results) -> str:
    return f"{format_speed(results)}\n\n{format_usage(results)}"


def format_speed(results: Results) -> str:
    sides = measured_sides(results)
    first, *others = sides
    ratios = ["ratio"] if len(others) == 1 else [f"ratio to {COLUMNS[side]}" for side in others]
    table = [["brokers", "client", "load", *(COLUMNS[side] for side in sides), *ratios]]
    for line in lines(results):
        row = ROWS[line.row]
        values = medians(results, line.row, line.figure)
        cells = format_cells(values, sides, " ms" if line.is_time() else "/s")
        cells += [format_ratio([values[name] for name in (first, side) if name in values]) for side in others]
        table.append([CLUSTERS[row.replicas], row.client, line.label, *cells])
    return format_markdown(table)


def format_usage(results: Results) -> str:
    """The brokers' processor time and memory."""
    sides = measured_sides(results)
    columns = [f"{SIDE_NAMES[side]}, {figure}" for figure in ("time a record", "memory") for side in sides]
    table = [["brokers", "client", "load", *columns]]
    for line in lines(results):
        row = ROWS[line.row]
        per_gb = medians(results, row.name, f"{line.usage}_cpu_seconds_per_gb")
        cpu = {side: seconds * RECORD_BYTES / 1e3 for side, seconds in per_gb.items()}
        cpu |= medians(results, row.name, f"{line.usage}_cpu_us_per_record")
        memory = medians(results, row.name, f"{line.usage}_memory_mib")
        if cpu or memory:
            cells = format_cells(cpu, sides, " µs") + format_cells(memory, sides, " MiB")
            table.append([CLUSTERS[row.replicas], row.client, line.label.removesuffix(", median"), *cells])
    return format_markdown(table)


def format_cells(values: dict[str, float], sides: list[str], unit: str) -> list[str]:
    return [format_number(values[side]) + unit if side in values else "" for side in sides]
