"""A Prometheus with the shipped rules, which scrapes the brokers from the clients' network."""
import json
import time
from datetime import datetime
from http.client import HTTPConnection
from pathlib import Path
from typing import Any
from urllib.parse import urlencode

from harness.installs import ROOT
from harness.processes import kill, reserve_address, start, wait_for

RULES = ROOT / "config/monitoring/rules.yml"
# Most rules wait for minutes before they fire. An alert counts here once its condition has held without a break for this long.
LASTING_SECONDS = 12


class Prometheus:
    def __init__(self, folder: Path, targets: list[str]) -> None:
        config = {
            "global": {"scrape_interval": "3s", "evaluation_interval": "3s"},
            "rule_files": [str(RULES)],
            "scrape_configs": [{"job_name": "quire", "static_configs": [{"targets": targets}]}],
        }
        (folder / "prometheus.yml").write_text(json.dumps(config))
        self.address = reserve_address()
        options = ["--config.file=prometheus.yml", "--storage.tsdb.path=data-series", f"--web.listen-address={self.address}"]
        self.process = start(["prometheus", *options], folder / "prometheus.log", cwd=folder)

    def stop(self) -> None:
        kill(self.process)

    def wait_for_brokers(self, count: int) -> None:
        wait_for("the first scrapes", lambda: len(self.query("quire_ready == 1")) == count)

    def query(self, expression: str) -> Any:
        return self.get(f"query?{urlencode({'query': expression})}")["result"]

    def alerts(self, seconds: float = 0) -> set[str]:
        """The alerts whose conditions have held for `seconds`. One with the label `check` is named `ALERT check`."""
        active = self.get("alerts")["alerts"]
        lasting = [one["labels"] for one in active if time.time() - datetime.fromisoformat(one["activeAt"]).timestamp() >= seconds]
        return {f"{labels['alertname']} {labels.get('check', '')}".strip() for labels in lasting}

    def get(self, path: str) -> Any:
        connection = HTTPConnection(self.address, timeout=20)
        try:
            connection.request("GET", f"/api/v1/{path}")
            response = connection.getresponse()
            assert response.status == 200, f"{path}: {response.read()!r}"
            return json.load(response)["data"]
        finally:
            connection.close()
