"""Input that arrives during faults, and the check of a program's output."""
import contextlib
import subprocess
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import IO

from harness.processes import SECONDS_MAX, assert_equal, kill, start
from harness.quire import Cluster, Quire, binary

# A program may wait for a session and a transaction to time out, and then restore its state.
RECOVERY_SECONDS_MAX = 3 * SECONDS_MAX
FEED_SECONDS, FEED_WRITES = 6, 120


def as_cluster(quire: Quire) -> Cluster:
    assert isinstance(quire, Cluster), "the check kills brokers"
    return quire


def numbered_lines(start: int, end: int) -> list[bytes]:
    return [b"line %d" % number for number in range(start, end)]


@contextlib.contextmanager
def producing(quire: Quire, topic: str, *options: str) -> Iterator[IO[bytes]]:
    """Yields the input of `quire produce`. Every line is acknowledged when the block ends."""
    log = quire.folder / "produce.log"
    process = start([binary(), "produce", topic, *options], log, env=quire.env, stdout=subprocess.DEVNULL)
    assert process.stdin
    try:
        yield process.stdin
        process.stdin.close()
        assert process.wait(SECONDS_MAX) == 0, log.read_text()[-2000:]
    finally:
        kill(process)


@contextlib.contextmanager
def feeding(file: IO[bytes], lines: Sequence[bytes]) -> Iterator[None]:
    """Writes the lines at an even rate while the block runs, so that a fault in the block meets open transactions."""

    def feed() -> None:
        for number in range(FEED_WRITES):
            part = lines[len(lines) * number // FEED_WRITES : len(lines) * (number + 1) // FEED_WRITES]
            file.write(b"".join(line + b"\n" for line in part))
            file.flush()
            time.sleep(FEED_SECONDS / FEED_WRITES)

    with ThreadPoolExecutor(1) as pool:
        fed = pool.submit(feed)
        yield
        fed.result()


def end_of(quire: Quire, topic: str) -> int:
    """Grows with every record and marker, also with those of open transactions."""
    return sum(partition["high_watermark"] for partition in quire.topic(topic)["partitions"])


def grows(quire: Quire, topic: str, by: int = 1) -> Callable[[], bool]:
    """A condition that holds once the topic has this many more offsets than now."""
    before = end_of(quire, topic)
    return lambda: end_of(quire, topic) >= before + by


def read(quire: Quire, topic: str, *options: str, template: str = "%s") -> list[bytes]:
    """Committed records, or all with `--uncommitted`."""
    return quire("consume", topic, "--no-follow", "--format", template + r"\n", *options).encode().splitlines()


def assert_once(quire: Quire, topic: str, expected: Sequence[bytes], template: str = "%s") -> None:
    """The committed records are the expected ones, and only transactions made it so: the log has more."""
    assert_equal(sorted(read(quire, topic, template=template)), sorted(expected))
    aborted = len(read(quire, topic, "--uncommitted", template=template)) - len(expected)
    assert aborted > 0, f"no fault aborted a record of {topic}, so the run proves nothing"
    print(f"{topic}: {len(expected)} records committed, {aborted} aborted", flush=True)
