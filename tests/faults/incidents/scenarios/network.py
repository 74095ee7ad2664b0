"""Firewalls, names, distances and wrong addresses."""
import contextlib
import selectors
import socket
import threading
import time
from collections import deque
from collections.abc import Iterator

from history.hosts import CLIENTS, HOSTS, address

from ..operator import Operator
from ..scenario import provokes
from ..site import Site

Address = tuple[str, int]


@provokes("broker-unreachable")
def firewall_before_peer_port(site: Site, operator: Operator) -> None:
    site.found_cluster()
    site.drop_packets(site.random.choice(HOSTS), "udp dport 9441")
    operator.sees("broker-unreachable")
    site.wait_for_traffic()
    site.repair_network()


@provokes("link-broken")
def firewall_between_two_brokers(site: Site, operator: Operator) -> None:
    site.found_cluster()
    _, one, other = site.controller_first()
    site.drop_packets(one, f"ip saddr {address(other)}")
    assert "firewalls" in operator.sees("link-broken")
    site.repair_network()


@provokes("peer-name-unresolved")
def missing_name(site: Site, operator: Operator) -> None:
    for host in HOSTS:
        site.variables[host]["QUIRE_NETWORK_PEER_ADVERTISE"] = f"host{host}.test:9441"
    site.found_cluster()
    _, one, other = site.controller_first()
    names = site.names_file(one).read_text()

    site.names_file(one).write_text(names.replace(f"host{other}.test", "renamed.test"))
    site.restart(one)
    assert f"host{other}.test is not resolved" in operator.sees("peer-name-unresolved")
    site.names_file(one).write_text(names)


@provokes("duplicate-address", "kafka-listener-missing", "address-unreachable", minutes=2)
def wrong_addresses(site: Site, operator: Operator) -> None:
    site.found_cluster()
    site.restart(3, QUIRE_KAFKA_ADVERTISE=f"lan={address(1)}:9092")
    operator.sees("duplicate-address")
    site.restart(3, QUIRE_KAFKA_ADVERTISE=f"lan={address(3)}:9093")
    operator.sees("address-unreachable")
    site.restart(3, QUIRE_KAFKA_ADVERTISE="", QUIRE_KAFKA_LISTEN="", QUIRE_KAFKA_SECURITY="")
    operator.sees("kafka-listener-missing")
    site.variables[3].clear()
    site.restart(3)


@provokes("round-trips-slow", minutes=2)
def distant_brokers(site: Site, operator: Operator) -> None:
    for host in HOSTS:
        port = site.mounts.enter_context(delaying_relay((address(host), 9441), seconds=0.045))
        site.variables[host]["QUIRE_NETWORK_PEER_ADVERTISE"] = f"{address(CLIENTS)}:{port}"
    site.found_cluster()
    assert "cluster.round_trip_ms_max" in operator.sees("round-trips-slow", alert="QuireRoundTripsTooSlow")
    site.restart(*HOSTS, QUIRE_CLUSTER_ROUND_TRIP_MS_MAX="150")


@contextlib.contextmanager
def delaying_relay(target: Address, seconds: float) -> Iterator[int]:
    """Yields a UDP port that delays packets in both directions. Not every kernel has netem."""
    selector = selectors.DefaultSelector()
    has_ended = threading.Event()

    def open_socket(client: Address | None) -> socket.socket:
        opened = socket.socket(type=socket.SOCK_DGRAM)
        opened.bind((address(CLIENTS), 0))
        selector.register(opened, selectors.EVENT_READ, (opened, client))
        return opened

    def forward() -> None:
        upstreams: dict[Address, socket.socket] = {}
        waiting: deque[tuple[float, socket.socket, bytes, Address]] = deque()
        while not has_ended.is_set():
            for key, _ in selector.select(max(waiting[0][0] - time.monotonic(), 0) if waiting else 0.1):
                receiver, client = key.data
                packet, sender = receiver.recvfrom(65536)
                if client is None and sender not in upstreams:
                    upstreams[sender] = open_socket(sender)
                waiting.append((time.monotonic() + seconds, front if client else upstreams[sender], packet, client or target))
            while waiting and waiting[0][0] <= time.monotonic():
                _, outlet, packet, destination = waiting.popleft()
                outlet.sendto(packet, destination)

    front = open_socket(None)
    threading.Thread(target=forward, daemon=True).start()
    try:
        yield front.getsockname()[1]
    finally:
        has_ended.set()
