"""Child processes, and waiting for conditions."""
import socket
import subprocess
import time

# Deadlines only end a run that hangs, so they are generous enough for a loaded machine.
SECONDS_MAX = 90


def run(*command, timeout=SECONDS_MAX, input="", **options):
    """Returns the standard output of a command, or fails with its last messages."""
    words = [str(word) for word in command]
    done = subprocess.run(words, capture_output=True, encoding="utf-8", timeout=timeout, input=input, **options)
    assert done.returncode == 0, f"{' '.join(words)} ended with {done.returncode}:\n{(done.stdout + done.stderr)[-3000:]}"
    return done.stdout


def start(command, log, **options):
    """Starts a process whose output is appended to the file `log`."""
    with open(log, "ab") as file:
        streams = {"stdin": subprocess.PIPE, "stdout": file, "stderr": file}
        return subprocess.Popen([str(word) for word in command], **streams | options)


def kill(process):
    process.kill()
    process.wait()


def wait_for(what, condition, seconds=SECONDS_MAX):
    """Returns the first true value of `condition`. A failed command or connection counts as false."""
    deadline, pause, last = time.monotonic() + seconds, 0.02, None
    while time.monotonic() < deadline:
        try:
            if last := condition():
                return last
        except (AssertionError, OSError) as error:
            last = error
        time.sleep(pause)
        pause = min(pause * 1.5, 1)
    raise AssertionError(f"timed out waiting for {what}: {last}")


def assert_equal(got, expected):
    """Fails with the first difference."""
    if isinstance(got, list) and isinstance(expected, list):
        for index, (one, other) in enumerate(zip(got, expected)):
            assert one == other, f"item {index}: got {one!r:.600}, expected {other!r:.600}"
        assert len(got) == len(expected), f"got {len(got)} items, expected {len(expected)}"
    assert got == expected, f"got {got!r:.600}, expected {expected!r:.600}"


_reserved = []


def tcp_address():
    """A free address on loopback. A bound socket that never listens reserves it, also while its server restarts."""
    holder = socket.socket()
    holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    holder.bind(("127.0.0.1", 0))
    _reserved.append(holder)
    return "%s:%d" % holder.getsockname()


def udp_address():
    with socket.socket(type=socket.SOCK_DGRAM) as probe:
        probe.bind(("127.0.0.1", 0))
        return "%s:%d" % probe.getsockname()


def connect(address):
    host, port = address.split(":")
    connection = socket.create_connection((host, int(port)), SECONDS_MAX)
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return connection
