"""Requests that are encoded before a measurement, and whose responses are decoded after it."""
import socket
import struct
from collections.abc import Iterator
from typing import Any

from oracle.codec import Reader, encode
from oracle.schema import layout, messages


class Request:
    def __init__(self, api: str, version: int, /, **body: object) -> None:
        self.api, self.version, fields = api, version, layout(f"{api}Request", version)
        header = struct.pack(">hhih5s", messages()[fields.name]["apiKey"], version, 0, 5, b"scale")
        message = header + b"\0" * fields.is_flexible + encode(fields, body)
        self.frame: bytes = struct.pack(">i", len(message)) + message

    def exchange(self, connection: socket.socket) -> bytes:
        connection.sendall(self.frame)
        return receive(connection)

    def decode(self, data: bytes) -> Any:
        """Fails on any error code, because a refusal costs less than the job."""
        fields = layout(f"{self.api}Response", self.version)
        response = Reader(data[4 + fields.is_flexible:]).whole(fields)
        assert not (error := next(errors(response), None)), f"{self.api} failed: {error!r:.400}"
        return response


def receive(connection: socket.socket) -> bytes:
    return read(connection, int.from_bytes(read(connection, 4), "big"))


def read(connection: socket.socket, length: int) -> bytes:
    data = bytearray()
    while len(data) < length:
        assert (piece := connection.recv(min(length - len(data), 1 << 20))), "the broker closed the connection"
        data += piece
    return bytes(data)


def errors(value: object) -> Iterator[object]:
    if isinstance(value, dict):
        if value.get("ErrorCode") or value.get("PartitionErrorCode"):
            yield value
        value = list(value.values())
    if isinstance(value, list):
        for element in value:
            if isinstance(element, dict | list):
                yield from errors(element)
