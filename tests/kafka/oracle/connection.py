"""A connection that sends raw requests."""
import contextlib
import struct
from typing import Any

from harness.processes import connect

from .codec import Reader, encode
from .schema import api_names, layout, messages


class Connection(contextlib.AbstractContextManager):
    def __init__(self, address):
        with connect(address) as socket:
            self.stream, self.correlation = socket.makefile("rwb"), 0

    def __exit__(self, *_):
        with contextlib.suppress(OSError):
            self.stream.close()

    def send(self, api, version, body, drop_last_byte=False, client=b"oracle", suffix=b""):
        request = layout(f"{api}Request", version)
        self.correlation += 1
        header = struct.pack(">hhi", messages()[request.name]["apiKey"], version, self.correlation)
        header += struct.pack(">h", -1) if client is None else struct.pack(">h", len(client)) + client
        frame = header + b"\0" * request.is_flexible + encode(request, body) + suffix
        frame = frame[:-1] if drop_last_byte else frame
        self.stream.write(struct.pack(">i", len(frame)) + frame)
        self.stream.flush()

    def receive(self, api, version):
        if not (head := self.stream.read(4)):
            raise ConnectionError(f"the broker closed the connection on {api} v{version}")
        response, reader = layout(f"{api}Response", version), Reader(self.stream.read(int.from_bytes(head, "big")))
        assert reader.fixed(">i") == self.correlation, "the answer belongs to another request"
        if response.is_flexible and api != "ApiVersions":
            assert reader.varint() == 0, "the header has tagged fields"
        return reader.whole(response)

    def call(self, api, version, /, **body):
        self.send(api, version, body)
        return self.receive(api, version)


def call(address: str, api: str, version: int, **body: object) -> Any:
    """Sends one request on a connection of its own."""
    with Connection(address) as connection:
        return connection.call(api, version, **body)


def offered(address):
    """The versions of each API, by name."""
    with Connection(address) as connection:
        apis = connection.call("ApiVersions", 0)["ApiKeys"]
    return {api_names()[api["ApiKey"]]: set(range(api["MinVersion"], api["MaxVersion"] + 1)) for api in apis}
