"""A relay between clients and brokers that loses or withholds answers to Produce requests."""
import collections
import contextlib
import random
import socket
import struct
import threading

from .processes import connect

PRODUCE = 0


class Faults:
    """The faults for one client, and their counts."""

    def __init__(self):
        self.loss, self.lost = 0, 0  # a lost answer closes its connection
        self.is_withholding, self.withheld = False, 0  # a withheld answer leaves it open and silent
        self.silent, self.random = [], random.Random(1)

    def withhold(self):
        self.is_withholding, self.withheld = True, 0

    def release(self):
        """Closes the silent connections, so that the client retries."""
        self.is_withholding = False
        while self.silent:
            cut(self.silent.pop())


class Relay:
    def __init__(self):
        self.faults = collections.defaultdict(Faults)  # by client id

    def add(self, broker):
        """Returns a new address that leads to `broker`."""
        listener = socket.create_server(("127.0.0.1", 0))
        spawn(self.accept, listener, broker)
        return "%s:%d" % listener.getsockname()

    def accept(self, listener, broker):
        while True:
            spawn(self.serve, listener.accept()[0], broker)

    def serve(self, client, address):
        with client, contextlib.suppress(OSError), connect_or_reset(address, client) as broker:
            broker.settimeout(None)
            client.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            produces = {}
            spawn(self.pass_requests, client, broker, produces)
            try:
                self.pass_answers(client, broker, produces)
            finally:
                cut(client)

    def pass_requests(self, client, broker, produces):
        with contextlib.suppress(OSError):
            for frame in frames(client):
                key, _, correlation, length = struct.unpack_from(">hh4sh", frame, 4)
                if key == PRODUCE:
                    produces[correlation] = self.faults[frame[14 : 14 + length].decode()]
                broker.sendall(frame)
        cut(broker)

    def pass_answers(self, client, broker, produces):
        is_silent = False
        for frame in frames(broker):
            faults = produces.pop(frame[4:8], None)
            if faults and faults.is_withholding:
                is_silent = True
                faults.silent.append(client)
                faults.withheld += 1
                if not faults.is_withholding:  # released meanwhile
                    return
            elif faults and faults.loss and faults.random.random() < faults.loss:
                faults.lost += 1
                return
            elif not is_silent:
                client.sendall(frame)


def connect_or_reset(broker: str, client: socket.socket) -> socket.socket:
    """If the broker is down, closing `client` resets it. franz-go treats an orderly close as a wrong TLS setting, and gives up."""
    try:
        return connect(broker)
    except OSError:
        client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        raise


def frames(connection):
    with connection.makefile("rb") as stream:
        while len(head := stream.read(4)) == 4:
            length = int.from_bytes(head, "big")
            if len(body := stream.read(length)) < length:
                return
            yield head + body


def cut(connection):
    with contextlib.suppress(OSError):
        connection.shutdown(socket.SHUT_RDWR)


def spawn(function, *arguments):
    threading.Thread(target=function, args=arguments, daemon=True).start()
