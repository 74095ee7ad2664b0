"""The two kinds of scenario: one provokes checks, and the other deals a fault."""
import time
from collections.abc import Callable, Iterator
from typing import NamedTuple

from .operator import LINGERING, Operator
from .prometheus import LASTING_SECONDS
from .site import Site

# Longer than the 30 s for which `/healthz` and librdkafka's requests wait.
FAULT_SECONDS = 50
# Clients work if their records are at most this old.
DELAY_SECONDS_MAX = 10

Steps = Callable[[Site, Operator], None]


class Scenario(NamedTuple):
    run: Callable[[Site], None]
    checks: tuple[str, ...] = ()
    minutes: float = 1.5


def provokes(*checks: str, minutes: float = 1) -> Callable[[Steps], Scenario]:
    """The steps must see these checks, and apply the remedy. The scenario then waits until all is well."""

    def decorate(steps: Steps) -> Scenario:
        def run(site: Site) -> None:
            operator = Operator(site)
            steps(site, operator)
            assert operator.seen == set(checks), f"the scenario has seen {operator.seen}"
            operator.sees_recovery()

        return Scenario(run, checks, minutes)

    return decorate


def deals(fault: Callable[[Site], Iterator[str]], *, may_lack_alert: bool = False) -> Scenario:
    """While the fault lasts, clients must work, or else the status must fail and an alert must fire."""

    def run(site: Site) -> None:
        site.found_cluster()
        operator = Operator(site)
        operator.sees_recovery()
        assert site.traffic

        for description in fault(site):
            time.sleep(FAULT_SECONDS)
            is_working = site.traffic.has_flowed_since(time.monotonic() - DELAY_SECONDS_MAX)
            alerts = sorted(site.prometheus.alerts(LASTING_SECONDS) - LINGERING)
            is_well = site.succeeds("cluster", "status", timeout=60)
            clients, status = "work" if is_working else "stall", "passes" if is_well else "fails"
            print(f"  {description}: clients {clients}, the status {status}, alerts: {', '.join(alerts) or 'none'}")
            assert is_working or not is_well, "the status says that all is well, but clients cannot work"
            assert is_working or alerts or may_lack_alert, "clients cannot work, and no alert fires"

        # A service manager restarts a broker that has ended itself.
        for host in [host for host, process in site.processes.items() if process.poll() is not None]:
            site.launch(host)
        operator.sees_recovery()

    return Scenario(run)
