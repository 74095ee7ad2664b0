"""The parts of the manual that come from a race's results: a chart and two tables."""
import re
from pathlib import Path

from harness.installs import ROOT

from . import chart
from .results import Results
from .summary import format_summary

DOCS = ROOT / "docs"
RESULTS = DOCS / "speed.json"


def files(results: Results) -> dict[Path, str]:
    page, table = DOCS / "performance.md", format_summary(results) + "\n"
    text, count = re.subn(r"\| brokers \| client \|.*\n(\n?\|.*\n)+", lambda _: table, page.read_text(encoding="utf-8"))
    assert count == 1, f"{page} needs one run of tables whose columns start with brokers and client"
    return {page: text, RESULTS.with_suffix(".svg"): chart.draw(results)}
