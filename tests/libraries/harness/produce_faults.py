"""Loses or withholds the answers to Produce requests that pass a relay."""
import collections
import functools
import random
import socket
import struct
from collections.abc import Iterator

from .relay import Forwarder, Relay, shut_down

PRODUCE = 0


class Faults:
    """The faults for one client, and their counts."""

    def __init__(self) -> None:
        # A lost answer closes its connection.
        self.loss = 0.0
        self.lost = 0
        self.random = random.Random(1)
        # A withheld answer leaves its connection open and silent.
        self.is_withholding = False
        self.withheld = 0
        self.silent: list[socket.socket] = []

    def withhold(self) -> None:
        self.withheld = 0
        self.is_withholding = True

    def release(self) -> None:
        """Closes the silent connections, so that the client retries."""
        self.is_withholding = False
        while self.silent:
            shut_down(self.silent.pop())


# The unanswered Produce requests of one connection, by correlation id.
Produces = dict[bytes, Faults]


class ProduceRelay(Relay):
    def __init__(self) -> None:
        super().__init__()
        self.faults: dict[str, Faults] = collections.defaultdict(Faults)  # by client id

    def forwarders(self) -> tuple[Forwarder, Forwarder]:
        produces: Produces = {}
        return functools.partial(self.forward_requests, produces), functools.partial(self.forward_answers, produces)

    def forward_requests(self, produces: Produces, client: socket.socket, broker: socket.socket) -> None:
        for frame in frames(client):
            key, _, correlation, length = struct.unpack_from(">hh4sh", frame, 4)
            if key == PRODUCE:
                produces[correlation] = self.faults[frame[14 : 14 + length].decode()]
            broker.sendall(frame)

    def forward_answers(self, produces: Produces, broker: socket.socket, client: socket.socket) -> None:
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


def frames(connection: socket.socket) -> Iterator[bytes]:
    with connection.makefile("rb") as stream:
        while len(head := stream.read(4)) == 4:
            length = int.from_bytes(head, "big")
            if len(body := stream.read(length)) < length:
                return
            yield head + body
