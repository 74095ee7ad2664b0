"""Child processes, and waiting for conditions."""
import os
import random
import socket
import subprocess
import time
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any

# Deadlines only end a run that hangs, so they are generous enough for a loaded machine.
SECONDS_MAX = 90

Process = subprocess.Popen[bytes]


def run(*command: object, timeout: float = SECONDS_MAX, input: str = "", **options: Any) -> str:
    """Returns the standard output of a command, or fails with its last messages."""
    words = [str(word) for word in command]
    done = subprocess.run(words, capture_output=True, encoding="utf-8", timeout=timeout, input=input, **options)
    assert done.returncode == 0, f"{' '.join(words)} ended with {done.returncode}:\n{(done.stdout + done.stderr)[-3000:]}"
    return str(done.stdout)


def start(command: Iterable[object], log: Path, **options: Any) -> Process:
    """Starts a process whose output is appended to the file `log`."""
    with open(log, "ab") as file:
        streams: dict[str, Any] = {"stdin": subprocess.PIPE, "stdout": file, "stderr": file}
        return subprocess.Popen([str(word) for word in command], **streams | options)


def kill(process: Process) -> None:
    process.kill()
    process.wait()


def processor_seconds(process: Process) -> float:
    user, system = Path(f"/proc/{process.pid}/stat").read_text().rpartition(")")[2].split()[11:13]
    return (int(user) + int(system)) / os.sysconf("SC_CLK_TCK")


def memory_mib(process: Process) -> float:
    """Without mapped files: they are the page cache, which every broker uses."""
    return int(Path(f"/proc/{process.pid}/status").read_text().partition("RssAnon:")[2].split()[0]) / 1024


def wait_for[T](what: str, condition: Callable[[], T | None], seconds: float = SECONDS_MAX) -> T:
    """Returns the first true value of `condition`. A failed command or connection counts as false."""
    deadline, pause = time.monotonic() + seconds, 0.02
    last: object = None
    while time.monotonic() < deadline:
        try:
            if value := condition():
                return value
            last = value
        except (AssertionError, OSError) as error:
            last = error
        time.sleep(pause)
        pause = min(pause * 1.5, 1)
    raise AssertionError(f"timed out waiting for {what}: {last}")


def assert_equal(got: object, expected: object) -> None:
    """Fails with the first difference."""
    if isinstance(got, list) and isinstance(expected, list):
        for index, (one, other) in enumerate(zip(got, expected)):
            assert one == other, f"item {index}: got {one!r:.600}, expected {other!r:.600}"
        assert len(got) == len(expected), f"got {len(got)} items, expected {len(expected)}"
    assert got == expected, f"got {got!r:.600}, expected {expected!r:.600}"


_reserved: list[socket.socket] = []


def reserve_address() -> str:
    """An address on loopback for UDP and TCP, reserved until this program ends. tools/drill/src/ports.rs explains the lock."""
    for lock_port in random.sample(range(20_000, 30_000, 2), 5_000):
        lock, address = socket.socket(type=socket.SOCK_DGRAM), ("127.0.0.1", lock_port + 1)
        try:
            lock.bind(("127.0.0.1", lock_port))
            with socket.socket(type=socket.SOCK_DGRAM) as udp, socket.create_server(address):
                udp.bind(address)
        except OSError:
            lock.close()
            continue
        _reserved.append(lock)
        return "%s:%d" % address
    raise AssertionError("no port is free")


def connect(address: str) -> socket.socket:
    host, port = address.split(":")
    connection = socket.create_connection((host, int(port)), SECONDS_MAX)
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return connection
