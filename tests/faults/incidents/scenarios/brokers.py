"""Brokers that are down, slow or out of service."""
from history.hosts import address

from ..operator import Operator
from ..scenario import provokes
from ..site import Site


@provokes("broker-down", "partitions-offline", "partitions-below-minimum", "single-replica")
def one_broker_down(site: Site, operator: Operator) -> None:
    site.found_cluster()
    site("topic", "create", "single", "--partitions", 1, "--replicas", 1)
    site("topic", "create", "strict", "--partitions", 1, "--config", "min.insync.replicas=3")
    (host,) = site.replica_hosts("single")

    site.crash(host)
    for check in ("broker-down", "partitions-offline", "partitions-below-minimum"):
        operator.sees(check)
    site.boot(host)
    operator.pastes(operator.sees("single-replica"), "quire topic alter")


@provokes("no-quorum")
def two_brokers_down(site: Site, operator: Operator) -> None:
    site.found_cluster()
    site.crash(2, 3)
    operator.sees("no-quorum", alert="QuireNoController")
    site.boot(2, 3)


@provokes("rebuild-blocked", "rebuild-stalled", minutes=2)
def lost_broker(site: Site, operator: Operator) -> None:
    site.found_cluster(QUIRE_CLUSTER_REBUILD_AFTER_MS="8000")
    site("topic", "create", "large", "--partitions", 1, "--replicas", 2, "--config", "max.message.bytes=5000000")
    # At the throttle below, one record takes a minute, which counts as a stall.
    site("produce", "large", input=("x" * 4_000_000 + "\n") * 3)
    site("topic", "alter", "large", "--config", "catch.up.bytes.per.second=65536")
    _, host = site.replica_hosts("large")

    site.crash(host)
    assert "catch.up.bytes.per.second" in operator.sees("rebuild-stalled")
    operator.sees("rebuild-blocked")
    site("topic", "alter", "large", "--config", "catch.up.bytes.per.second=-1")
    site.boot(host)


@provokes("replicas-stalled", minutes=3)
def forgotten_throttle(site: Site, operator: Operator) -> None:
    site.found_cluster()
    site("topic", "create", "large", "--partitions", 1, "--replicas", 3, "--config", "max.message.bytes=16000000")
    site("topic", "alter", "large", "--config", "catch.up.bytes.per.second=65536")
    site.halt(2)
    # At this throttle, the second record follows the first after three minutes.
    site("produce", "large", input=("x" * 12_000_000 + "\n") * 2)

    site.boot(2)
    assert "large-0" in operator.sees("replicas-stalled", 120)
    site("topic", "alter", "large", "--config", "catch.up.bytes.per.second=-1")


@provokes("broker-absent", minutes=4)
def long_maintenance(site: Site, operator: Operator) -> None:
    site.found_cluster()
    site.halt(2)
    assert "start broker" in operator.sees("broker-absent", 240, alert="QuireBrokerDown")
    site.boot(2)


@provokes("broker-slow", minutes=2)
def slow_broker(site: Site, operator: Operator) -> None:
    site.found_cluster()
    site.slow_switch(2).touch()
    assert "check its disk" in operator.sees("broker-slow")
    site.slow_switch(2).unlink()


@provokes("clock-wrong")
def wrong_clock(site: Site, operator: Operator) -> None:
    site.variables[2] |= site.fake_clock("host", 0)
    site.found_cluster()
    site.fake_clock("host", -600)
    operator.sees("clock-wrong")
    site.fake_clock("host", 0)


@provokes("broker-out-of-service")
def forgotten_drain(site: Site, operator: Operator) -> None:
    site.found_cluster()
    site("cluster", "drain", site.ids[2], "--keep")
    operator.pastes(operator.sees("broker-out-of-service"), "quire cluster drain")


@provokes("traces-failing")
def missing_collector(site: Site, operator: Operator) -> None:
    site.found_standalone(OTEL_EXPORTER_OTLP_ENDPOINT=f"http://{address(2)}:4318", NO_PROXY=address(2))
    site.create("orders")
    site("produce", "orders", "paid", "--header", f"traceparent=00-{'1' * 32}-{'2' * 16}-01")
    operator.sees("traces-failing")
    site.restart(1, OTEL_EXPORTER_OTLP_ENDPOINT="")
