"""A long link for TCP and UDP, with delay, random loss and a bottleneck. It needs a network namespace of its own, but not netem.

A server that listens on NEAR is reached over the link at FAR, and sees such clients at CLIENTS.
The link carries IP packets. The harness's relay cannot replace it, because that relay ends each TCP connection, and so hides
the delay from the sender's congestion control.
"""
import contextlib
import fcntl
import json
import math
import multiprocessing
import os
import random
import socket
import struct
import time
from collections import deque
from collections.abc import Iterator
from typing import NamedTuple

from harness.processes import run

# FAR and CLIENTS have the same 16-bit words, so exchanging them keeps every checksum valid.
NEAR = "198.18.0.1"
FAR = "198.18.198.19"
CLIENTS = "198.19.198.18"
TUNSETIFF = 0x400454CA
IFF_TUN = 0x1
IFF_NO_PI = 0x1000


class Link(NamedTuple):
    """Loss, rate and queue apply to each direction."""

    round_trip_ms: float
    loss_percent: float = 0
    mb_per_second: float = float("inf")
    queue_ms: float = 0

    def name(self) -> str:
        name = f"{self.round_trip_ms:g} ms, {self.loss_percent:g} % loss"
        if math.isfinite(self.mb_per_second):
            name += f", {self.mb_per_second:g} MB/s, a queue of {self.queue_ms:g} ms"
        return name


@contextlib.contextmanager
def connected(link: Link) -> Iterator[None]:
    with open("/dev/net/tun", "r+b", buffering=0) as device:
        fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH22x", b"far", IFF_TUN | IFF_NO_PI))
        run("ip", "address", "replace", f"{NEAR}/32", "dev", "lo")
        run("ip", "link", "set", "far", "up", "txqueuelen", 20_000)
        # Most Linux systems default to CUBIC. A namespace inherits the host's choice.
        for address in (FAR, CLIENTS):
            run("ip", "route", "add", address, "dev", "far", "src", NEAR, "congctl", "cubic")
        reflector = multiprocessing.get_context("fork").Process(target=reflect, args=(device.fileno(), link), daemon=True)
        reflector.start()
        try:
            yield
        finally:
            reflector.kill()
            reflector.join()


def lost_share() -> float:
    """The share of all bytes that the link has dropped, at random or at its queue."""
    counts = json.loads(run("ip", "-json", "-stats", "link", "show", "far"))[0]["stats64"]
    return float(1 - counts["rx"]["bytes"] / counts["tx"]["bytes"])


def reflect(device: int, link: Link) -> None:
    near, far, clients = map(socket.inet_aton, (NEAR, FAR, CLIENTS))
    reflected = {near + far: clients + near, near + clients: far + near}
    in_flight: dict[bytes, deque[tuple[float, bytes]]] = {direction: deque() for direction in reflected}
    busy_until = dict.fromkeys(reflected, 0.0)
    delay = link.round_trip_ms / 2e3
    loss = link.loss_percent / 100
    rate = link.mb_per_second * 1e6
    queue = link.queue_ms / 1e3
    os.set_blocking(device, False)
    with contextlib.suppress(PermissionError):
        os.nice(-15)
    while True:
        try:
            for _ in range(64):
                packet = os.read(device, 2048)
                now = time.monotonic()
                direction = packet[12:20]
                if direction in reflected and busy_until[direction] <= now + queue and random.random() >= loss:
                    sent = busy_until[direction] = max(busy_until[direction], now) + len(packet) / rate
                    in_flight[direction].append((sent + delay, packet[:12] + reflected[direction] + packet[20:]))
        except BlockingIOError:
            time.sleep(0.0002)
        now = time.monotonic()
        for packets in in_flight.values():
            while packets and packets[0][0] <= now:
                os.write(device, packets.popleft()[1])
