"""Reads the promises of docs/findings.md: each check's severity and alert. A Rust test compares the page with the table."""
import re
from typing import NamedTuple

from harness.installs import HERE

SEVERITIES = {"Events": "event", "Errors": "error", "Warnings": "warning", "Information": "info"}


class Check(NamedTuple):
    severity: str
    # As `Prometheus.alerts` names it. `None` if the manual promises no alert.
    alert: str | None
    has_metric: bool


def read_checks() -> dict[str, Check]:
    checks = {}
    for section in (HERE.parent.parent / "docs/findings.md").read_text().split("\n## ")[1:]:
        title, *entries = section.split("\n### ")
        severity = SEVERITIES[title.strip()]
        for entry in entries:
            name = entry.split()[0]
            has_metric = "No metric shows" not in entry
            general = {"event": f"QuireRecordsMayBeLost {name}", "error": f"QuireNeedsAction {name}"}.get(severity)
            own = re.search(r"Alert: \[(\w+)\]", entry)
            checks[name] = Check(severity, own[1] if own else general if has_metric else None, has_metric)
    return checks


CHECKS = read_checks()
