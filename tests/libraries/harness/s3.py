"""MinIO or SeaweedFS on loopback, behind a relay that delays each request."""
import contextlib
import hashlib
import hmac
import http.client
import json
import os
import re
import socket
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from urllib.parse import quote

from .installs import need
from .processes import SECONDS_MAX, Process, kill, reserve_address, start, wait_for
from .relay import Forwarder, Relay

KEY_ID = "quire-test"
SECRET = "not-a-secret"
BUCKET = "archive"
REGION = "us-east-1"
CHUNK_BYTES = 1 << 20

# Starts a server with its files in a folder, on an address.
Launcher = Callable[[Path, str], Process]


class HttpRelay(Relay):
    """Delays HTTP/1.1 requests that state their length. Bodies stay in the kernel, so that Python does not limit the rate."""

    uploaded_bytes = 0

    def forwarders(self) -> tuple[Forwarder, Forwarder]:
        return self.forward_requests, splice

    def forward_requests(self, client: socket.socket, server: socket.socket) -> None:
        received = b""
        while more := client.recv(4096):
            received += more
            head, is_complete, body = received.partition(b"\r\n\r\n")
            if is_complete:
                length = int(found[1]) if (found := re.search(rb"(?i)\ncontent-length: *(\d+)", head)) else 0
                time.sleep(self.delay_seconds)
                server.sendall(received)
                splice(client, server, length - len(body))
                self.uploaded_bytes += length
                received = b""


def splice(source: socket.socket, target: socket.socket, count: int = sys.maxsize) -> None:
    """Moves `count` bytes, or fewer if the source closes."""
    out, into = os.pipe()
    try:
        while count > 0 and (waiting := os.splice(source.fileno(), into, min(count, CHUNK_BYTES))):
            count -= waiting
            while waiting:
                waiting -= os.splice(out, target.fileno(), waiting)
    finally:
        os.close(out)
        os.close(into)


def minio(folder: Path, address: str) -> Process:
    need("minio")
    options = {"ROOT_USER": KEY_ID, "ROOT_PASSWORD": SECRET, "UPDATE": "off", "BROWSER": "off", "CI_CD": "on"}
    env = {"PATH": os.environ["PATH"], "HOME": str(folder)} | {f"MINIO_{name}": value for name, value in options.items()}
    return start(["minio", "server", "--quiet", "--address", address, folder / "data"], folder / "server.log", env=env)


def seaweedfs(folder: Path, address: str) -> Process:
    need("weed")
    credentials = [{"accessKey": KEY_ID, "secretKey": SECRET}]
    identity = {"name": "quire", "credentials": credentials, "actions": ["Admin", "Read", "Write", "List"]}
    (folder / "s3.json").write_text(json.dumps({"identities": [identity]}))
    ports = [f"{part}.port{kind}" for part in ("master", "volume", "filer", "s3") for kind in ("", ".grpc")]
    options = {name: (address if name == "s3.port" else reserve_address()).split(":")[1] for name in ports}
    options |= {"ip": "127.0.0.1", "dir": "data", "s3.config": "s3.json", "s3.port.iceberg": "0", "master.telemetry": "false"}
    options |= {"master.volumeSizeLimitMB": "64", "volume.max": "32"}
    options |= {"filer.localSocket": "filer.sock", "s3.localSocket": "s3.sock"}
    command = ["weed", "server", "-s3", *(f"-{name}={value}" for name, value in options.items())]
    return start(command, folder / "server.log", env={"PATH": os.environ["PATH"], "HOME": str(folder)}, cwd=folder)


class S3:
    """Runs until `stack` closes. All requests go through the relay."""

    def __init__(self, folder: Path, delay_seconds: float, stack: contextlib.ExitStack, launcher: Launcher = minio) -> None:
        (folder / "data").mkdir(parents=True)
        address = reserve_address()
        self.secret_file = folder / "secret"
        self.secret_file.write_text(SECRET)
        self.process = launcher(folder, address)
        stack.callback(kill, self.process)
        self.relay = HttpRelay(delay_seconds)
        self.address = self.relay.add(address)
        wait_for("the bucket", lambda: self.put("", b""))
        # After its first object, SeaweedFS blocks for 20 s while it creates volumes.
        for _ in range(2):
            wait_for("an object", lambda: self.put("ready", bytes(4096)))

    def put(self, key: str, body: bytes) -> bool:
        with self.request("PUT", key, body=body):
            return True

    def variables(self, prefix: str) -> dict[str, str]:
        """The environment of a broker with its archive below `prefix`."""
        return {
            "QUIRE_ARCHIVE_URL": f"s3://{BUCKET}/{prefix}",
            "QUIRE_ARCHIVE_ENDPOINT": f"http://{self.address}",
            "QUIRE_ARCHIVE_REGION": REGION,
            "QUIRE_ARCHIVE_ACCESS_KEY_ID": KEY_ID,
            "QUIRE_ARCHIVE_SECRET_ACCESS_KEY_FILE": str(self.secret_file),
            "NO_PROXY": "127.0.0.1",
        }

    def keys(self, prefix: str) -> list[str]:
        with self.request("GET", "", f"list-type=2&prefix={quote(prefix, safe='')}") as response:
            listed = response.read().decode()
        assert "<IsTruncated>false" in listed, f"{prefix} has too many objects for one list"
        return re.findall("<Key>(.*?)</Key>", listed)

    def download(self, key: str) -> int:
        """Discards the object, and returns its length."""
        buffer = bytearray(CHUNK_BYTES)
        with self.request("GET", key) as response:
            return sum(iter(lambda: response.readinto(buffer), 0))

    @contextlib.contextmanager
    def request(self, method: str, key: str, query: str = "", body: bytes | None = None) -> Iterator[http.client.HTTPResponse]:
        """Signs with AWS's Signature Version 4. The query must be sorted and encoded."""
        path = f"/{BUCKET}/{key}"
        now = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime())
        headers = {"host": self.address, "x-amz-content-sha256": "UNSIGNED-PAYLOAD", "x-amz-date": now}
        scope = f"{now[:8]}/{REGION}/s3/aws4_request"
        names = ";".join(headers)
        request = "\n".join([method, path, query, *map(":".join, headers.items()), "", names, "UNSIGNED-PAYLOAD"])
        signature = f"AWS4{SECRET}".encode()
        for part in (*scope.split("/"), f"AWS4-HMAC-SHA256\n{now}\n{scope}\n{hashlib.sha256(request.encode()).hexdigest()}"):
            signature = hmac.digest(signature, part.encode(), "sha256")
        headers["authorization"] = f"AWS4-HMAC-SHA256 Credential={KEY_ID}/{scope},SignedHeaders={names},Signature={signature.hex()}"
        with contextlib.closing(http.client.HTTPConnection(self.address, timeout=SECONDS_MAX)) as connection:
            connection.request(method, f"{path}?{query}", body, headers)
            response = connection.getresponse()
            assert response.status == 200, f"{path}: {response.read()!r}"
            yield response
