"""A network path between two clusters, which has a delay and can be cut."""
import contextlib
import queue
import socket
import threading
import time

from harness.processes import connect
from harness.relay import cut, spawn


class Link:
    """Delays the bytes of each direction by `delay` seconds."""

    def __init__(self, delay: float = 0) -> None:
        self.delay, self.is_up = delay, True
        self.clients: set[socket.socket] = set()
        self.lock = threading.Lock()

    def add(self, broker: str) -> str:
        """Returns a new address that leads to `broker`."""
        listener = socket.create_server(("127.0.0.1", 0))
        spawn(self.accept, listener, broker)
        return "%s:%d" % listener.getsockname()

    def cut(self) -> None:
        with self.lock:
            self.is_up = False
            while self.clients:
                cut(self.clients.pop())

    def restore(self) -> None:
        self.is_up = True

    def accept(self, listener: socket.socket, broker: str) -> None:
        while True:
            spawn(self.serve, listener.accept()[0], broker)

    def serve(self, client: socket.socket, address: str) -> None:
        with client, contextlib.suppress(OSError), connect(address) as broker:
            with self.lock:
                if not self.is_up:
                    return
                self.clients.add(client)
            broker.settimeout(None)
            client.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            spawn(self.carry, client, broker)
            self.carry(broker, client)

    def carry(self, sender: socket.socket, receiver: socket.socket) -> None:
        in_flight: queue.SimpleQueue[tuple[float, bytes] | None] = queue.SimpleQueue()

        def receive() -> None:
            with contextlib.suppress(OSError):
                while data := sender.recv(1 << 18):
                    in_flight.put((time.monotonic() + self.delay, data))
            in_flight.put(None)

        spawn(receive)
        with contextlib.suppress(OSError):
            for due, data in iter(in_flight.get, None):
                time.sleep(max(0, due - time.monotonic()))
                receiver.sendall(data)
        cut(receiver)
