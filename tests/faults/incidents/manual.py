"""Reads the promises of docs/monitoring.md: each check's severity and alert. A Rust test compares the page with the table."""
import re
from typing import NamedTuple

from harness.installs import ROOT

from .prometheus import RULES


class Check(NamedTuple):
    severity: str
    # As `Prometheus.alerts` names it. `None` if the manual promises no alert.
    alert: str | None
    has_metric: bool


def read_checks() -> dict[str, Check]:
    # QuireNeedsAction leaves out these errors, whose own alerts fire sooner.
    with_own_alert = re.findall(r'check!~"(.*?)"', RULES.read_text())[0].split("|")
    checks = {}
    for entry in re.split(r"\n#+ ", (ROOT / "docs/monitoring.md").read_text()):
        heading, *lines = entry.splitlines()
        for line in lines:
            for name, severity in re.findall(r"`([a-z-]+)` \((event|error|warning|info)\)", line):
                has_metric = "No metric shows" not in line
                general = {"event": f"QuireRecordsMayBeLost {name}", "error": f"QuireNeedsAction {name}"}.get(severity)
                checks[name] = Check(severity, heading if name in with_own_alert else general if has_metric else None, has_metric)
    return checks


CHECKS = read_checks()
