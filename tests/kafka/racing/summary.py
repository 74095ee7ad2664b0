"""The figures that the manual shows, in the order of its table and chart, and that table."""
from typing import NamedTuple

from .results import Results, format_markdown, format_number, format_ratio, measured_sides
from .rows import LATENCY_RATE, RECORD_BYTES, all_rows

ROWS = {row.name: row for row in all_rows(1, 1)}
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
        if row.waiting_seconds:
            found.append(Line(name, "produce_per_second", "64 services that wait for each record", "produce"))
            found.append(Line(name, "p99_ms", "their wait, p99", is_drawn=False))
        elif row.rate:
            found.append(Line(name, "p50_ms", f"latency at {LATENCY_RATE:,} records/s, median", "latency"))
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


def format_summary(results: Results) -> str:
    sides = measured_sides(results)
    table = [["brokers", "client", "load", *(COLUMNS[side] for side in sides), "ratio", "µs a record", "MiB"]]
    for line in lines(results):
        row, values, unit = ROWS[line.row], medians(results, line.row, line.figure), " ms" if line.is_time() else "/s"
        cpu = [value * RECORD_BYTES / 1e3 for value in medians(results, row.name, f"{line.usage}_cpu_seconds_per_gb").values()]
        cpu += medians(results, row.name, f"{line.usage}_cpu_us_per_record").values()
        memory = medians(results, row.name, f"{line.usage}_memory_mib").values()
        cells = [format_number(values[side]) + unit if side in values else "" for side in sides]
        usage = ["; ".join(map(format_number, numbers)) for numbers in (cpu, memory)]
        table.append([CLUSTERS[row.replicas], row.client, line.label, *cells, format_ratio(list(values.values())), *usage])
    return format_markdown(table)
