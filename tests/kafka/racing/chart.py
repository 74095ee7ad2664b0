"""Draws a race's medians as an SVG image: horizontal bars from zero, with one scale for each panel.

The README shows the image, and an image cannot run the script that draws the console's charts.
"""
from html import escape
from typing import NamedTuple

from .results import SIDE_NAMES, Results, format_number

WIDTH, MARGIN = 720, 20
BARS_LEFT, BAR_WIDTH_MAX, BAR_HEIGHT, BAR_STEP, GROUP_GAP, LINE_STEP = 200, 370, 15, 19, 11, 17
# The image has a background of its own, because a page's theme need not be the system's.
STYLE = """
text { font: 13px system-ui, -apple-system, "Segoe UI", Helvetica, Arial, sans-serif; fill: #1f2328 }
.heading { font-weight: 600; font-size: 14px } .note { font-weight: 400; font-size: 12px; fill: #59636e }
.card { fill: #fff; stroke: #d1d9e0 } .kafka { fill: #9aa4af }
.quire { fill: #1f6feb } .quire-tcp { fill: #1a9c8b } .quire-quic { fill: #a371f7 }
@media (prefers-color-scheme: dark) {
  text { fill: #e6edf3 } .note { fill: #9ea7b3 }
  .card { fill: #0d1117; stroke: #3d444d } .kafka { fill: #6e7681 } .quire { fill: #4493f8 }
}
"""


class Group(NamedTuple):
    row: str
    figure: str
    label: str


class Panel(NamedTuple):
    heading: str
    note: str
    unit: str
    groups: list[Group]


def draw(results: Results) -> str:
    shapes: list[str] = []
    top = MARGIN
    for panel in panels(results):
        if groups := [group for group in panel.groups if group.row in results["figures"]]:
            top = draw_panel(results, panel._replace(groups=groups), top, shapes)
    for line in conditions(results):
        shapes.append(f'<text class="note" x="{MARGIN}" y="{top + 12}">{escape(line)}</text>')
        top += LINE_STEP
    height = top + MARGIN - 4
    size = f'width="{WIDTH}" height="{height}" viewBox="0 0 {WIDTH} {height}"'
    opening = f'<svg xmlns="http://www.w3.org/2000/svg" {size} role="img">'
    title = f"<title>Speed: {' beside '.join(SIDE_NAMES[side] for side in results['settings']['sides'])}</title>"
    card = f'<rect class="card" x="0.5" y="0.5" width="{WIDTH - 1}" height="{height - 1}" rx="6"/>'
    return "\n".join([opening, title, f"<style>{STYLE}</style>", card, *shapes, "</svg>\n"])


def panels(results: Results) -> list[Panel]:
    throughput = [
        Group("standalone", "produce_per_second", "Produce, one broker"),
        Group("standalone", "consume_per_second", "Consume, one broker"),
        Group("replicated", "produce_per_second", "Produce, three replicas"),
    ]
    latency = [Group("latency", "p50_ms", "Median"), Group("latency", "p99_ms", "99th percentile")]
    rate = results["settings"]["rows"].get("latency", {}).get("rate", 0)
    return [
        Panel("Records a second", "more is better", "", throughput),
        Panel("From producer to consumer", f"at {rate:,} records a second, three replicas; less is better", " ms", latency),
    ]


def draw_panel(results: Results, panel: Panel, top: int, shapes: list[str]) -> int:
    """Adds to `shapes`, and returns the top of the space below the panel."""
    note = f'<tspan class="note" dx="8">{panel.note}</tspan>'
    shapes.append(f'<text class="heading" x="{MARGIN}" y="{top + 12}">{panel.heading}{note}</text>')
    top += 26
    sides = results["settings"]["sides"]
    medians = [[results["figures"][group.row][group.figure][side]["median"] for side in sides] for group in panel.groups]
    largest = max(map(max, medians))
    for group, values in zip(panel.groups, medians):
        shapes.append(f'<text x="{MARGIN}" y="{top + 12 + (len(sides) - 1) * BAR_STEP // 2}">{group.label}</text>')
        for side, value in zip(sides, values):
            width = max(round(BAR_WIDTH_MAX * value / largest), 1)
            label = f'{format_number(value)}{panel.unit}<tspan class="note" dx="6">{SIDE_NAMES[side]}</tspan>'
            shapes.append(f'<rect class="{side}" x="{BARS_LEFT}" y="{top}" width="{width}" height="{BAR_HEIGHT}" rx="2"/>')
            shapes.append(f'<text x="{BARS_LEFT + width + 6}" y="{top + 12}">{label}</text>')
            top += BAR_STEP
        top += GROUP_GAP
    return top + 4


def conditions(results: Results) -> list[str]:
    settings, versions = results["settings"], results["versions"]
    sides = []
    if results["transports"]:
        transports = " and ".join(sorted({name.upper() for names in results["transports"].values() for name in names}))
        sides.append(f"Quire over {transports} syncs every record before it acknowledges it.")
    if "kafka" in settings["sides"]:
        sides.append(f"Apache Kafka {versions['kafka']} does not sync.")
    rounds = f"Medians of {settings['rounds']} rounds" if settings["rounds"] > 1 else "One round"
    partitions = {name: row["partitions"] for name, row in settings["rows"].items()}
    replicated = f" Producing to three replicas uses {partitions['replicated']} partitions." if "replicated" in partitions else ""
    return [
        " ".join(sides),
        f"Records of {settings['record_bytes']:,} bytes, one producer, acks=all, TLS on every connection.{replicated}",
        f"{rounds} on loopback with an MTU of {settings['mtu']:,}. Clients and brokers share {results['machine']['cores']} cores.",
    ]
