"""Chores on full and slow disks. The operator knows only the advice of `quire cluster status`."""
import time
from collections.abc import Callable, Iterator
from random import Random
from typing import Any

from harness.processes import wait_for
from moving.side import library

from .. import audit
from ..disks import SmallDiskCluster, take_last_block
from ..terminal import ADVICE, PATIENCE_SECONDS
from ..topic import Topic, in_parallel
from .brokers import broker_id, until_success

PARTITIONS = 100
RECORD = b"x" * 16_000
ENLARGE = "enlarge the disk"


def full(remedy: str) -> Callable[[Topic, Random], Iterator[None]]:
    """Fills all disks and kills all brokers. The way out is the advice that starts with `remedy`."""

    def steps(topic: Topic, random: Random) -> Iterator[None]:
        cluster = topic.cluster
        assert isinstance(cluster, SmallDiskCluster)
        name = topic.new_name("flood")
        topic.terminal.must("topic", "create", name, "--partitions", PARTITIONS, "--if-not-exists")

        try:
            cluster.shrink_disks()
            ends = fill(topic, name, Random(random.random()))
            crash(topic, cluster, random)
            check_reads(topic, name, ends)

            # A start frees preallocated space, which the producer takes too.
            fill(topic, name, Random(random.random()))
            follow_advice(topic, cluster, remedy)
            until_success(topic, "cluster", "status")
            until_success(topic, "cluster", "ready", "--wait", "1m")
            check_writes(topic)
            wait_for("the reserves", lambda: all((disk / "data/reserve").exists() for disk in cluster.disks), PATIENCE_SECONDS)
        finally:
            cluster.enlarge_disks()
            topic.terminal.must("topic", "delete", name, "--purge", "--if-exists", "--yes")
        yield

    return steps


def slow(topic: Topic, random: Random) -> Iterator[None]:
    number = random.choice(topic.cluster.BROKERS)
    summary = f"broker {broker_id(topic, number)} is slow"
    until_success(topic, "cluster", "ready", "--wait", "1m")

    topic.transcript.note(f"the disk of broker {number} becomes slow")
    topic.cluster.slow_switch(number).touch()
    try:
        wait_for(f"the status '{summary}'", lambda: summary in findings(topic), PATIENCE_SECONDS)
        yield
    finally:
        topic.transcript.note(f"the disk of broker {number} is quick again")
        topic.cluster.slow_switch(number).unlink()

    until_success(topic, "cluster", "ready", "--wait", "1m")
    yield


def fill(topic: Topic, name: str, random: Random) -> dict[int, int]:
    """Writes until too few brokers have room for a commit. Returns the acknowledged end of each partition."""
    topic.transcript.note(f"a producer fills the disks through {name}")
    producer = library().Producer({"bootstrap.servers": topic.cluster.address, "log_level": 0, "retry.backoff.ms": 1000})
    ends: dict[int, int] = {}

    def on_delivery(error: object, record: Any) -> None:
        if not error:
            ends[record.partition()] = max(ends.get(record.partition(), 0), record.offset() + 1)

    deadline = time.monotonic() + PATIENCE_SECONDS
    while sum(summary.endswith(" is full") for summary in findings(topic)) < 2:
        assert time.monotonic() < deadline, "the status reports no full disks"
        for _ in range(1000 - len(producer)):
            producer.produce(name, RECORD, partition=random.randrange(PARTITIONS), on_delivery=on_delivery)
        producer.flush(2)

    producer.purge()
    producer.flush(0)
    return ends


def crash(topic: Topic, cluster: SmallDiskCluster, random: Random) -> None:
    topic.transcript.note("all brokers get SIGKILL")
    in_parallel(cluster.kill, cluster.BROKERS)
    for disk in random.sample(cluster.disks, random.choice([0, 2, 3])):
        topic.transcript.note(f"another program takes the last block of {disk.name}")
        take_last_block(disk)

    topic.transcript.note("all brokers start")
    for number in cluster.BROKERS:
        cluster.launch(number)


def check_reads(topic: Topic, name: str, ends: dict[int, int]) -> None:
    """The full cluster serves every acknowledged record, and a new group reads and commits."""

    def serves_all() -> bool:
        rows = topic.terminal.describe(name)["partitions"]
        short = [row for row in rows if row["error"] or (row["high_watermark"] or 0) < ends.get(row["partition"], 0)]
        assert not short, f"{len(short)} partitions do not, such as {short[0]}"
        return True

    wait_for(f"{name} to serve its acknowledged records", serves_all, PATIENCE_SECONDS)
    audit.check_records(topic)

    topic.terminal.must("consume", name, "--group", name, "--from", "beginning", "-n", 3)
    (group,) = topic.terminal.query("group", "describe", name)
    assert any(row["committed"] for row in group["partitions"]), "a group cannot commit on full disks"


def follow_advice(topic: Topic, cluster: SmallDiskCluster, remedy: str) -> None:
    def advice() -> str | None:
        status = topic.terminal.run("cluster", "status")
        return status.text if status.code == 1 and remedy in status.text else None

    text = wait_for(f"the advice '{remedy}'", advice, PATIENCE_SECONDS)
    if remedy == ENLARGE:
        topic.transcript.note("the disks are enlarged")
        cluster.enlarge_disks()
        return

    def advised(start: str) -> str:
        return next(str(command) for command in ADVICE.findall(text) if command.startswith(start))

    largest = max(topic.terminal.query(*advised("topic list").split()), key=lambda row: row["size_bytes"] or 0)["name"]
    words = advised(remedy).replace("MS", "1000").replace("TOPIC", largest).split()
    # Advice is pasted twice. The flag stands for the operator's answer at a terminal.
    topic.terminal.must(*words, "--yes")
    topic.terminal.must(*words, "--yes")


def check_writes(topic: Topic) -> None:
    in_parallel(lambda service: audit.wait_for_acknowledgement(topic, service), topic.producers)


def findings(topic: Topic) -> list[str]:
    statuses = topic.terminal.execute("cluster", "status", "--json").rows
    return [finding["summary"] for status in statuses for finding in status["findings"]]
