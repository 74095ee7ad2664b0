"""The operator, who reads the status and the alerts, and pastes advice."""
import json
import re
from typing import Any

from harness.processes import SECONDS_MAX, run, wait_for
from harness.quire import binary

from .manual import CHECKS
from .prometheus import LASTING_SECONDS
from .site import Site

# The status describes these checks in its verdict, and not in its list of findings.
VERDICTS = {
    "broker-down": r"broker \d (does not answer|is fenced)",
    "partitions-offline": r"ha(s|ve) no leader",
    "cannot-write": r"cannot write records",
    "clock-wrong": r"the clock of broker \d is wrong",
    "replicas-suspect": r"replicas? may lack acknowledged records",
}
# These alerts describe a trend or the last minutes, so they outlast their cause.
LINGERING = {"QuireBrokerRestarting", "QuireDiskFilling", "QuireGroupStalled", "QuireRetentionOvertakingGroup"}


class Operator:
    def __init__(self, site: Site) -> None:
        self.site = site
        self.seen: set[str] = set()

    def status(self) -> Any:
        printed = self.site.unchecked("cluster", "status", "--json")
        assert printed.startswith("{"), printed
        return json.loads(printed.partition("\n")[0])

    def sees(self, check: str, seconds: float = SECONDS_MAX, *, alert: str | None = None) -> str:
        """Waits for the check in the status, the metric and its alert. Returns the status as a person reads it.

        `alert` is a further alert that must fire.
        """
        promised, prometheus = CHECKS[check], self.site.prometheus

        def shown() -> Any:
            status = self.status()
            assert check in checks_in(status), f"{status['verdict']}; {status['findings']}"
            return status

        status = wait_for(f"{check} in the status", shown, seconds)
        assert not (promised.severity in ("event", "error") and status["is_well"]), f"{check} does not fail the status"
        if promised.has_metric:
            wait_for(f"{check} in the metrics", lambda: prometheus.query(f'quire_findings{{check="{check}"}} > 0'))
        for name in filter(None, [promised.alert, alert]):
            wait_for(f"the alert {name}", lambda: name in prometheus.alerts(LASTING_SECONDS))
        self.seen.add(check)
        return self.site.unchecked("cluster", "status")

    def pastes(self, printed: str, start: str, more: str = "", **placeholders: object) -> str:
        """Runs the advised command that begins with `start` in a shell, with the words `more` after it."""
        found = re.search(rf"{re.escape(start)}.*?(?='|;| \(|   |$)", printed, re.MULTILINE)
        assert found, f"no advice '{start}' in:\n{printed}"
        line = found[0]
        for name, value in placeholders.items():
            assert name in line, line
            line = line.replace(name, str(value))
        script = f'quire() {{ "$0" "$@"; }}; {line} {more} 2>&1'
        return run("sh", "-c", script, binary(), env=self.site.env, cwd=self.site.folder)

    def dismisses_events(self) -> None:
        for advice in re.findall(r"quire cluster dismiss \d+", printed := self.site.unchecked("cluster", "status")):
            self.pastes(printed, advice)

    def sees_recovery(self, seconds: float = 2 * SECONDS_MAX) -> None:
        """Waits until the findings and the alerts have ended, and the clients work. Only the events need a command."""

        def has_recovered() -> bool:
            self.dismisses_events()
            status = self.status()
            assert status["is_well"] and not self.seen & checks_in(status), f"{status['verdict']}; {status['findings']}"
            assert not (alerts := self.site.prometheus.alerts() - LINGERING), alerts
            return True

        wait_for("the end of the incident", has_recovered, seconds)
        self.site.wait_for_traffic()


def checks_in(status: Any) -> set[str]:
    listed = {finding["check"] for finding in status["findings"]}
    return listed | {check for check, pattern in VERDICTS.items() if re.search(pattern, status["verdict"])}
