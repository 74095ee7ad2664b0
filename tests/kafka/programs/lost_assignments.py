"""librdkafka's members of the consumer protocol must finish a rebalance in which responses with assignments are lost."""
import functools
import socket
import struct
from contextlib import closing
from typing import Any

from harness.processes import assert_equal, wait_for
from harness.produce_faults import frames
from harness.quire import Cluster, Quire
from harness.relay import Forwarder, Relay
from moving.side import library

CONSUMER_GROUP_HEARTBEAT = 68
TOPIC = "orders"


class AssignmentRelay(Relay):
    """Drops the first response with each assignment that changes within a member's epoch. The client's request then times out."""

    def __init__(self) -> None:
        super().__init__()
        self.epochs: dict[bytes, int] = {}
        self.assignments: dict[bytes, bytes] = {}
        self.members_with_loss: set[bytes] = set()

    def forwarders(self) -> tuple[Forwarder, Forwarder]:
        heartbeats: set[bytes] = set()
        return functools.partial(self.forward_requests, heartbeats), functools.partial(self.forward_answers, heartbeats)

    def forward_requests(self, heartbeats: set[bytes], client: socket.socket, broker: socket.socket) -> None:
        for frame in frames(client):
            key, _, correlation = struct.unpack_from(">hh4s", frame, 4)
            if key == CONSUMER_GROUP_HEARTBEAT:
                heartbeats.add(correlation)
            broker.sendall(frame)

    def forward_answers(self, heartbeats: set[bytes], broker: socket.socket, client: socket.socket) -> None:
        for frame in frames(broker):
            if frame[4:8] not in heartbeats or not self.drops(frame):
                client.sendall(frame)

    def drops(self, frame: bytes) -> bool:
        # The header and the throttle time take 13 bytes. A response without an error has no message.
        error, _, member_length = struct.unpack_from(">hBB", frame, 13)
        if error:
            return False
        member, rest = frame[17 : 16 + member_length], frame[16 + member_length :]
        epoch, _, has_assignment = struct.unpack_from(">iib", rest)

        is_same_epoch: bool = self.epochs.get(member) == epoch
        self.epochs[member] = epoch
        if has_assignment != 1 or self.assignments.get(member) == rest[8:]:
            return False
        self.assignments[member] = rest[8:]
        if is_same_epoch:
            self.members_with_loss.add(member)
        return is_same_epoch


class LossyCluster(Cluster):
    def start(self) -> None:
        self.lossy_relay = AssignmentRelay()
        super().start()

    def listeners(self) -> dict[str, dict[str, str]]:
        options = super().listeners()
        options["advertise"]["direct"] = self.lossy_relay.add(options["listen"]["direct"])
        return options


def rebalance(quire: Quire, _command: list[object]) -> None:
    """The first member misses its revocation, and the second one misses the partition that the first one releases."""
    assert isinstance(quire, LossyCluster)
    quire.create(TOPIC, 2)

    with closing(join(quire)) as first:
        wait_for("the first member's partitions", lambda: partition_counts(first) == [2])
        with closing(join(quire)) as second:
            wait_for("one partition for each member", lambda: partition_counts(first, second) == [1, 1])
            assert_equal(len(quire.lossy_relay.members_with_loss), 2)


def join(quire: Quire) -> Any:
    consumer = library().Consumer({"bootstrap.servers": quire.address, "group.id": TOPIC, "group.protocol": "consumer"})
    consumer.subscribe([TOPIC])
    return consumer


def partition_counts(*consumers: Any) -> list[int]:
    for consumer in consumers:
        consumer.poll(0.1)
    return [len(consumer.assignment()) for consumer in consumers]
