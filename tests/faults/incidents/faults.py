"""The faults of ../history, and other ordinary ones. Each does its damage, yields a description, and undoes the damage."""
import resource
import shutil
import signal
import threading
from collections.abc import Callable

from harness.processes import run
from history.faults import KINDS, Fault, Faults
from history.hosts import HOSTS

from .scenario import Scenario, deals
from .site import Site

HostFault = Callable[[Site, int], Fault]


def slow_disk(site: Site, host: int) -> Fault:
    site.slow_switch(host).touch()
    yield f"host {host}"
    site.slow_switch(host).unlink()


def hanging_disk(site: Site, host: int) -> Fault:
    with site.spoiled_syncs(host, "delay_enter=600s"):
        yield f"host {host}"


def failing_disk(site: Site, host: int) -> Fault:
    with site.spoiled_syncs(host, "error=EIO"):
        yield f"host {host}"
    # After a failed sync, only a start knows what the disk holds.
    site.restart(host)


def full_disk(site: Site, host: int) -> Fault:
    site.leave_free(host, 0)
    yield f"host {host}"
    (site.disk(host) / "ballast").unlink()


def deleted_logs(site: Site, host: int) -> Fault:
    """A clean-up script deletes the logs of a running broker."""
    shutil.rmtree(site.data(host) / "topics", ignore_errors=True)
    yield f"host {host}"
    site.restart(host)


def no_descriptors(site: Site, host: int) -> Fault:
    process = site.processes[host]
    limits = resource.prlimit(process.pid, resource.RLIMIT_NOFILE)
    resource.prlimit(process.pid, resource.RLIMIT_NOFILE, (16, limits[1]))
    yield f"host {host}"
    if process.poll() is None:
        resource.prlimit(process.pid, resource.RLIMIT_NOFILE, limits)


def stutter(site: Site, host: int) -> Fault:
    """The host swaps, or has used up its share of the processor."""
    has_ended = threading.Event()

    def interrupt() -> None:
        while not has_ended.wait(0.5):
            site.processes[host].send_signal(signal.SIGSTOP)
            has_ended.wait(1.5)
            site.processes[host].send_signal(signal.SIGCONT)

    thread = threading.Thread(target=interrupt, daemon=True)
    thread.start()
    yield f"host {host}"
    has_ended.set()
    thread.join()


def clock_jump(site: Site, host: int) -> Fault:
    site.restart(host, **site.fake_clock("host", 0))
    assert site.is_ready()
    site.fake_clock("host", 3600)
    yield f"host {host}"
    site.fake_clock("host", 0)


def narrow_link(site: Site, host: int) -> Fault:
    queue = [*site.command_prefix(host), "tc", "qdisc"]
    run(*queue, "add", "dev", "eth0", "root", "tbf", "rate", "64kbit", "burst", "4k", "latency", "2s")
    yield f"host {host}"
    run(*queue, "delete", "dev", "eth0", "root")


def firewall(match: str) -> HostFault:
    def fault(site: Site, host: int) -> Fault:
        site.drop_packets(host, match)
        yield f"host {host}"
        site.repair_network()

    return fault


def on_any_host(fault: HostFault, *, may_lack_alert: bool = False) -> Scenario:
    return deals(lambda site: fault(site, site.random.choice(HOSTS)), may_lack_alert=may_lack_alert)


def from_disrupt(kind: str) -> Scenario:
    return deals(lambda site: getattr(Faults(site, site.random, {}), kind)())


HOST_FAULTS = [slow_disk, hanging_disk, failing_disk, full_disk, deleted_logs, no_descriptors, stutter, clock_jump, narrow_link]
FAULTS = {
    # A paused client is no fault of a broker or its host.
    **{kind: from_disrupt(kind) for kind in KINDS if kind != "pause_client"},
    **{fault.__name__: on_any_host(fault) for fault in HOST_FAULTS},
    "small_mtu": on_any_host(firewall("meta length > 1300")),
    "no_udp": on_any_host(firewall("meta l4proto udp")),
    "no_tcp": on_any_host(firewall("meta l4proto tcp")),
    "closed_peer_port": on_any_host(firewall("udp dport 9441")),
    # No broker can see this fault. docs/monitoring.md says so, under address-unreachable.
    "closed_kafka_port": on_any_host(firewall("tcp dport 9092"), may_lack_alert=True),
}
