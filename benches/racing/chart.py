"""Draws a race's medians as an SVG image: a panel for each size of cluster, a column for each client, and bars from zero.

The manual shows the image, and an image cannot run the script that draws the console's charts.
"""
from html import escape

from .results import SIDE_NAMES, Results, format_number, format_ratio, measured_sides
from .summary import CLUSTERS, ROWS, Line, lines, medians, row_notes

MARGIN, COLUMN_WIDTH, COLUMN_GAP = 20, 380, 40
# The space behind the longest bar, for its number and the ratio, and for each letter of the first side's name.
LABEL_WIDTH, LETTER_WIDTH = 135, 7
BAR_HEIGHT, BAR_STEP, GROUP_GAP, LINE_STEP = 14, 17, 10, 18
CLIENTS = {
    "franz-go": ("The same client on both", "franz-go, plain text"),
    "own": ("Each with its own client", "Rust and Java, TLS"),
    "librdkafka": ("The same client on both", "librdkafka, plain text"),
}
# The image has a background of its own, because a page's theme need not be the system's.
STYLE = """
text { font: 13px system-ui, -apple-system, "Segoe UI", Helvetica, Arial, sans-serif; fill: #1f2328 }
.heading { font-weight: 600; font-size: 17px } .strong { font-weight: 600 }
.note { font-weight: 400; font-size: 12px; fill: #59636e }
.card { fill: #fff; stroke: #d1d9e0 } .kafka { fill: #9aa4af } .kafka-synced { fill: #bf8700 }
.quire { fill: #1f6feb } .quire-tcp { fill: #1a9c8b } .quire-quic { fill: #a371f7 }
@media (prefers-color-scheme: dark) {
  text { fill: #e6edf3 } .note { fill: #9ea7b3 }
  .card { fill: #0d1117; stroke: #3d444d } .kafka { fill: #6e7681 } .quire { fill: #4493f8 }
}
"""


def draw(results: Results) -> str:
    drawn = [line for line in lines(results) if line.is_drawn]
    clients = [client for client in CLIENTS if any(ROWS[line.row].client == client for line in drawn)]
    inner = max(len(clients), 2) * (COLUMN_WIDTH + COLUMN_GAP)
    width, step, top = inner - COLUMN_GAP + 2 * MARGIN, inner // max(len(clients), 1), MARGIN
    shapes: list[str] = []
    for replicas, heading in CLUSTERS.items():
        if not (panel := [line for line in drawn if ROWS[line.row].replicas == replicas]):
            continue
        shapes.append(f'<text class="heading" x="{MARGIN}" y="{top + 14}">{heading.capitalize()}</text>')
        bottom = top
        for index, client in enumerate(clients):
            if column := [line for line in panel if ROWS[line.row].client == client]:
                elements, height = draw_column(results, column, step - COLUMN_GAP)
                shapes += [f'<g transform="translate({MARGIN + index * step} {top + 26})">', *elements, "</g>"]
                bottom = max(bottom, top + 26 + height)
        shapes.append(f'<path class="card" d="M{MARGIN} {bottom + 2.5}H{width - MARGIN}"/>')
        top = bottom + 16
    for line in conditions(results):
        shapes.append(f'<text class="note" x="{MARGIN}" y="{top + 12}">{escape(line)}</text>')
        top += LINE_STEP
    height = top + MARGIN - 4
    size = f'width="{width}" height="{height}" viewBox="0 0 {width} {height}"'
    opening = f'<svg xmlns="http://www.w3.org/2000/svg" {size} role="img">'
    title = f"<title>Speed: {' beside '.join(SIDE_NAMES[side] for side in measured_sides(results))}</title>"
    card = f'<rect class="card" x="0.5" y="0.5" width="{width - 1}" height="{height - 1}" rx="6"/>'
    return "\n".join([opening, title, f"<style>{STYLE}</style>", card, *shapes, "</svg>\n"])


def draw_column(results: Results, column: list[Line], width: int) -> tuple[list[str], int]:
    """Returns the shapes and their height."""
    heading, note = CLIENTS[ROWS[column[0].row].client]
    shapes, top = [f'<text class="strong" y="12">{heading}<tspan class="note" dx="8">{note}</tspan></text>'], 24
    for line in column:
        values = medians(results, line.row, line.figure)
        unit, note = (" ms", "less is better") if line.is_time() else ("", "records/s")
        shapes.append(f'<text y="{top + 12}">{line.label.capitalize()}<tspan class="note" dx="8">{note}</tspan></text>')
        top += LINE_STEP
        first = next(iter(values))
        longest = width - LABEL_WIDTH - LETTER_WIDTH * len(SIDE_NAMES[first])
        for side, value in values.items():
            if side != first and (ratio := format_ratio([values[first], value])):
                shapes.append(f'<text class="strong" x="{width}" y="{top + 12}" text-anchor="end">{ratio}&#215;</text>')
            length = max(round(longest * value / max(values.values())), 1)
            label = f'{format_number(value)}{unit}<tspan class="note" dx="6">{SIDE_NAMES[side]}</tspan>'
            shapes.append(f'<rect class="{side}" y="{top}" width="{length}" height="{BAR_HEIGHT}" rx="2"/>')
            shapes.append(f'<text x="{length + 6}" y="{top + 12}">{label}</text>')
            top += BAR_STEP
        top += GROUP_GAP
    return shapes, top


def conditions(results: Results) -> list[str]:
    settings, sides, rows = results["settings"], measured_sides(results), [ROWS[name] for name in results["figures"]]
    syncing = ["Quire syncs every record before it acknowledges it."] * any(side.startswith("quire") for side in sides)
    if "kafka" in sides:
        syncing.append(f"Apache Kafka {results['versions']['kafka']} does not sync{' unless marked' * ('kafka-synced' in sides)}.")
    sizes = ["200 for the services"] * any(row.waiting_seconds and not row.is_steady for row in rows)
    sizes += ["500 with many partitions"] * any(row.is_steady for row in rows)
    small = f" ({', '.join(sizes)})" * bool(sizes)
    load = f"Records of {settings['record_bytes']:,} bytes{small}"
    plain = any(row.client == "franz-go" and row.replicas > 1 for row in rows)
    counts = {len(one["rounds"]) for row in results["figures"].values() for by_side in row.values() for one in by_side.values()}
    rounds = "One round" if counts == {1} else f"Medians of {' or '.join(map(str, sorted(counts)))} rounds"
    return [
        " ".join([*syncing, "Each load has its own scale."]),
        f"{load}, acks=all.",
        "Each ratio is the value of the load's first bar, divided by the value of the bar beside the ratio.",
        *["With franz-go, Quire replicates with TLS and Kafka in plain text."] * plain,
        f"{rounds} on loopback with an MTU of {settings['mtu']:,}. Clients and brokers share {results['machine']['cores']} cores.",
        *row_notes(results),
    ]
