"""Two instances of a Kafka Streams program with `exactly_once_v2` count flights by destination, under faults.

The program has no cache, so each flight writes one count: a destination's committed counts must be 1, 2, 3 and so on.
The input is the sample of config/samples, or the whole year if QUIRE_TEST_DATA names its folder.
"""
import collections
import contextlib
import functools
import gzip
import json
import os
import signal
from collections.abc import Callable
from pathlib import Path

from harness.installs import ROOT
from harness.processes import kill
from harness.quire import Cluster, Quire

from ..running import Running
from .common import RECOVERY_SECONDS_MAX, as_cluster, assert_once, feeding, grows, producing, read

PARTITIONS = 4
GROUP = "flight-counter"
CHANGELOG = f"{GROUP}-arrivals-changelog"
SETTINGS = {
    "application.id": GROUP,
    "processing.guarantee": "exactly_once_v2",
    "replication.factor": 3,
    "statestore.cache.max.bytes": 0,
    "session.timeout.ms": 10_000,
    "heartbeat.interval.ms": 500,
    # A restarted instance gets its tasks back at once.
    "acceptable.recovery.lag": 1_000_000,
    "topic.segment.ms": 1000,
    "topic.min.cleanable.dirty.ratio": 0.01,
}
# The first has Streams' default, so faults meet its commits. The second nearly always has records in an open transaction.
COMMIT_INTERVALS_MS = {"quick": 100, "slow": 2000}


def count_flights(quire: Quire, command: list[object]) -> None:
    cluster, flights = as_cluster(quire), load_flights()
    cluster.create("flights", PARTITIONS)
    cluster.create("counts", PARTITIONS)
    with contextlib.ExitStack() as stack:
        instances = Instances(cluster, command, stack)

        def kill_broker_and_instance() -> None:
            cluster.kill(3)
            instances.restart("slow")

        faults: list[Callable[[], object]] = [
            functools.partial(cluster.kill, 1),
            functools.partial(instances.restart, "slow"),
            functools.partial(cluster.kill, 2),
            functools.partial(instances.restart, "quick"),
            functools.partial(instances.pause, "slow"),
            kill_broker_and_instance,
        ]
        # One more part follows the last restore.
        ends = [len(flights) * number // (len(faults) + 1) for number in range(len(faults) + 2)]
        for fault, start, end in zip(faults, ends, ends[1:]):
            instances.wait_until_running()
            is_counting = grows(cluster, "counts", (end - start) // 4)
            with producing(cluster, "flights", "--input", "ndjson") as pipe, feeding(pipe, flights[start:end]):
                instances.wait("the first counts", is_counting)
                fault()
            instances.wait(f"{end} counts", lambda: len(read(cluster, "counts")) >= end)
            cluster.heal()

        instances.wait("the changelog to shrink", lambda: is_compacted(cluster))
        for name in COMMIT_INTERVALS_MS:
            instances.restart(name, state=f"empty-{name}")
        with producing(cluster, "flights", "--input", "ndjson") as pipe:
            pipe.writelines(flight + b"\n" for flight in flights[ends[-2] :])
        instances.wait("all counts", lambda: len(read(cluster, "counts")) >= len(flights))
        instances.wait("the group to reach its end", lambda: has_read_all(cluster))
        assert_once(cluster, "counts", running_counts(flights), "%k %s")
        instances.wait("the changelog to shrink again", lambda: is_compacted(cluster))
        print(f"{CHANGELOG}: {len(read(cluster, CHANGELOG, template='%o'))} records in {size(cluster, CHANGELOG)} bytes")


def load_flights() -> list[bytes]:
    folder = Path(os.environ.get("QUIRE_TEST_DATA") or ROOT / "config/samples")
    return gzip.decompress((folder / "flights.ndjson.gz").read_bytes()).splitlines()


def running_counts(flights: list[bytes]) -> list[bytes]:
    totals = collections.Counter(json.loads(flight)["value"]["dest"] for flight in flights)
    return [f"{destination} {count}".encode() for destination, total in totals.items() for count in range(1, total + 1)]


def has_read_all(cluster: Cluster) -> bool:
    """No committed record follows the group's offsets, so no further count can appear."""
    for one in cluster.group(GROUP)["partitions"]:
        if read(cluster, one["topic"], "--partition", str(one["partition"]), "--from", str(one["committed"]), template="%o"):
            return False
    return True


def size(cluster: Cluster, topic: str) -> int:
    return sum(partition["size_bytes"] for partition in cluster.topic(topic)["partitions"])


def is_compacted(cluster: Cluster) -> bool:
    """The changelog has received a record for each one of `counts`, which is not compacted."""
    keys = read(cluster, CHANGELOG, "--uncommitted", template="%k")
    assert len(keys) < 3 * len(set(keys)), f"{len(keys)} records are kept for {len(set(keys))} keys"
    kept, whole = size(cluster, CHANGELOG), size(cluster, "counts")
    assert kept < whole / 2, f"{kept} of about {whole} bytes are kept"
    return True


class Instances:
    """An instance that ends by itself fails the check."""

    def __init__(self, cluster: Cluster, command: list[object], stack: contextlib.ExitStack) -> None:
        self.cluster, self.command, self.stack = cluster, command, stack
        self.running: dict[str, Running] = {}
        self.starts = 0
        for name in COMMIT_INTERVALS_MS:
            self.restart(name)

    def restart(self, name: str, state: str | None = None) -> None:
        if name in self.running:
            kill(self.running[name].process)
        own = {"group.instance.id": name, "commit.interval.ms": COMMIT_INTERVALS_MS[name], "state.dir": f"data-{state or name}"}
        settings = SETTINGS | own | {"bootstrap.servers": self.cluster.address}
        self.starts += 1
        command = [*self.command, *(f"{setting}={value}" for setting, value in settings.items())]
        self.running[name] = self.stack.enter_context(Running(command, self.cluster.folder / f"{name}-{self.starts}.log"))

    def pause(self, name: str) -> None:
        """The instance continues its transaction after the other has taken over its tasks."""
        self.running[name].process.send_signal(signal.SIGSTOP)
        self.wait("the paused instance's session to end", lambda: len(self.cluster.group(GROUP)["members"]) == 1)
        self.wait("the other instance to take over", lambda: has_read_all(self.cluster))
        self.running[name].process.send_signal(signal.SIGCONT)

    def wait_until_running(self) -> None:
        def is_running(one: Running) -> bool:
            return one.output().rpartition("state: ")[2].startswith("RUNNING")

        self.wait("both members", lambda: len(self.cluster.group(GROUP)["members"]) == len(self.running))
        self.wait("both instances to run", lambda: all(map(is_running, self.running.values())))

    def wait(self, what: str, condition: Callable[[], object]) -> None:
        first, second = self.running.values()
        first.wait(what, lambda: second.process.poll() is not None or condition(), RECOVERY_SECONDS_MAX)
        second.wait(what, lambda: True)
