"""The relay of TCP connections on loopback. It delays bytes and can be cut. Subclasses act on single requests of a protocol."""
import contextlib
import queue
import socket
import struct
import threading
import time
from collections.abc import Callable

from .processes import connect

# Moves bytes from the first socket to the second. The connection ends when it returns.
Forwarder = Callable[[socket.socket, socket.socket], None]


class Relay:
    def __init__(self, delay_seconds: float = 0) -> None:
        self.delay_seconds = delay_seconds
        self.is_up = True
        self.clients: set[socket.socket] = set()
        self.lock = threading.Lock()

    def add(self, server: str) -> str:
        """Returns a new address that leads to `server`."""
        listener = socket.create_server(("127.0.0.1", 0), backlog=1024)
        spawn(self.accept, listener, server)
        return "%s:%d" % listener.getsockname()

    def cut(self) -> None:
        """Closes all connections, and each new one until `restore`."""
        with self.lock:
            self.is_up = False
            for client in self.clients:
                shut_down(client)

    def restore(self) -> None:
        self.is_up = True

    def forwarders(self) -> tuple[Forwarder, Forwarder]:
        """The forwarders of a new connection's requests and answers. By default, both directions have the delay."""
        return self.forward_delayed, self.forward_delayed

    def accept(self, listener: socket.socket, server: str) -> None:
        while True:
            spawn(self.serve, listener.accept()[0], server)

    def serve(self, client: socket.socket, address: str) -> None:
        with client, contextlib.suppress(OSError), connect_or_reset(address, client) as server:
            server.settimeout(None)
            client.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            with self.lock:
                if not self.is_up:
                    return
                self.clients.add(client)
            requests, answers = self.forwarders()
            thread = spawn(forward_until_closed, requests, client, server)
            forward_until_closed(answers, server, client)
            # The thread must end before the sockets close, because a new connection may reuse their descriptors.
            shut_down(server)
            thread.join()
            with self.lock:
                self.clients.remove(client)

    def forward_delayed(self, sender: socket.socket, receiver: socket.socket) -> None:
        in_flight: queue.SimpleQueue[tuple[float, bytes] | None] = queue.SimpleQueue()

        def receive() -> None:
            with contextlib.suppress(OSError):
                while data := sender.recv(1 << 18):
                    in_flight.put((time.monotonic() + self.delay_seconds, data))
            in_flight.put(None)

        spawn(receive)
        for due, data in iter(in_flight.get, None):
            time.sleep(max(0, due - time.monotonic()))
            receiver.sendall(data)


def forward_until_closed(forwarder: Forwarder, sender: socket.socket, receiver: socket.socket) -> None:
    try:
        with contextlib.suppress(OSError):
            forwarder(sender, receiver)
    finally:
        shut_down(receiver)


def connect_or_reset(server: str, client: socket.socket) -> socket.socket:
    """If the server is down, closing `client` resets it. franz-go treats an orderly close as a wrong TLS setting, and gives up."""
    try:
        return connect(server)
    except OSError:
        client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        raise


def shut_down(connection: socket.socket) -> None:
    with contextlib.suppress(OSError):
        connection.shutdown(socket.SHUT_RDWR)


def spawn(function: Callable[..., None], *arguments: object) -> threading.Thread:
    thread = threading.Thread(target=function, args=arguments, daemon=True)
    thread.start()
    return thread
