"""Running brokers of either side: a new topic for each measurement, and the resources that the brokers use."""
import contextlib
import itertools
import os
import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import NamedTuple

from harness.processes import Process, memory_mib, processor_seconds, wait_for
from harness.quire import binary
from oracle.connection import call

from .rows import Row

TOPICS = (f"race-{number}" for number in itertools.count(1))
# Kafka names a topic's folders after its name, and Quire after its id.
TOPIC_FOLDER_NAMES = {"race-"}
# A Kafka follower pauses for replica.fetch.backoff.ms if it fetches a new partition before the leader has it.
FOLLOWER_START_SECONDS = 1
# Linux returns freed memory to a virtual machine's host after two seconds, and the machine's disk can stall meanwhile.
FREE_PAGE_REPORTING_SECONDS = 3


class Usage(NamedTuple):
    output: str
    cpu_seconds: float
    memory_mib: float


class Brokers(NamedTuple):
    folder: Path
    # Kafka's protocol in plain text.
    addresses: list[str]
    processes: list[Process]
    topic_settings: dict[str, str]
    is_warm_up: bool = False

    @contextlib.contextmanager
    def topic(self, row: Row) -> Iterator[str]:
        """No round that counts pays for another's unwritten pages, files or freed memory."""
        name = self.create_topic(row)
        ready_at = time.monotonic() + FOLLOWER_START_SECONDS * (row.replicas > 1)
        self.sync()
        with contextlib.ExitStack() as stack:
            if not self.is_warm_up:
                stack.enter_context(warm_memory(row.memory_bytes()))
                time.sleep(max(ready_at - time.monotonic(), 0))
            yield name
        assert self.has_files(), f"the files of {name} are not where they are expected"
        call(self.addresses[0], "DeleteTopics", 1, TopicNames=[name], TimeoutMs=30_000)
        if not self.is_warm_up:
            self.wait_for_deletions()

    def sync(self) -> None:
        if not self.is_warm_up:
            os.sync()

    def wait_for_deletions(self) -> None:
        wait_for("the topics' files to be removed", lambda: not self.has_files())

    def has_files(self) -> bool:
        return any(part in name for _, folders, _ in os.walk(self.folder) for name in folders for part in TOPIC_FOLDER_NAMES)

    def watch(self, load: Callable[[], str]) -> Usage:
        """Returns the load's output, and the processor time and peak memory of all brokers together."""
        done = threading.Event()

        def peak_memory() -> float:
            peak = sum(map(memory_mib, self.processes))
            while not done.wait(0.1):
                peak = max(peak, sum(map(memory_mib, self.processes)))
            return peak

        before = sum(map(processor_seconds, self.processes))
        with ThreadPoolExecutor(1) as pool:
            memory = pool.submit(peak_memory)
            try:
                output = load()
            finally:
                done.set()
        assert all(process.poll() is None for process in self.processes), "a broker has ended"
        return Usage(output, sum(map(processor_seconds, self.processes)) - before, memory.result())

    def create_topic(self, row: Row) -> str:
        """Returns when every partition has a leader that answers."""
        name, settings = next(TOPICS), {"min.insync.replicas": str(row.replicas // 2 + 1)} | self.topic_settings
        configs = [dict(Name=key, Value=value) for key, value in settings.items()]
        topic = dict(Name=name, NumPartitions=row.partitions, ReplicationFactor=row.replicas, Configs=configs)
        (created,) = call(self.addresses[0], "CreateTopics", 7, Topics=[topic])["Topics"]
        assert created["ErrorCode"] == 0, created
        TOPIC_FOLDER_NAMES.add(created["TopicId"].hex())
        ends = [dict(Name=name, Partitions=[dict(PartitionIndex=index, Timestamp=-1) for index in range(row.partitions)])]

        def is_open() -> bool:
            answers = [call(address, "ListOffsets", 1, ReplicaId=-1, Topics=ends)["Topics"][0] for address in self.addresses]
            led = {one["PartitionIndex"] for answer in answers for one in answer["Partitions"] if not one["ErrorCode"]}
            return len(led) == row.partitions

        wait_for(f"the topic {name}", is_open)
        return name


@contextlib.contextmanager
def warm_memory(size: int) -> Iterator[None]:
    """Runs the helper with which `quire bench` warms up memory for its own brokers.

    With a size of 0, it instead waits until the host has the memory that the last measurement freed.
    """
    if not size:
        time.sleep(FREE_PAGE_REPORTING_SECONDS)
        yield
        return
    command = [str(binary()), "bench", "hold", "--bytes", str(size)]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as helper:
        assert helper.stdout and helper.stdout.readline(), f"cannot warm up {size:,} bytes of memory"
        yield
