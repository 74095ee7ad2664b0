"""Measures what quiet and empty partitions cost: syncs and device bytes for a record, the syncs of a start, and a neighbour's rate.

strace counts the syncs, and the kernel counts the bytes of the whole device under --data.
The row `neighbour` needs a network namespace and /dev/net/tun.
"""
import argparse
import json
import os
import random
import subprocess
import time
from pathlib import Path
from subprocess import DEVNULL, PIPE

from harness import installs
from harness.processes import SECONDS_MAX, kill, reserve_address, wait_for
from harness.quire import Quire, binary
from harness.scratch import scratch
from racing.bench import bench
from racing.namespace import enter_namespace
from racing.options import add_option, at_least, names_of
from racing.packet_link import NEAR, Link, connected
from racing.rounds import Rounds, log
from racing.rows import RECORD_BYTES, Figures

from .link import FarQuire

ROWS = ["records", "starts", "neighbour"]
TOPIC = "events"
QUIET_PARTITIONS = 1000
BUSY_PARTITIONS = 6
EMPTY_PARTITIONS = 3000
RECORDS_PER_SECOND = 20
VALUE = "x" * 500
# A broker checks every 10 s which logs are idle.
WARM_UP_SECONDS = 30
SETTLE_SECONDS = 3
SECTOR_BYTES = 512
# The distance, and not the machine, should bound the rate.
LINK = Link(round_trip_ms=100, mb_per_second=12.5, queue_ms=100)


def main(parser: argparse.ArgumentParser, arguments: list[str]) -> None:
    add_option(parser, "--rows", names_of(ROWS), ",".join(ROWS), "the rows to measure")
    add_option(parser, "--rounds", at_least(1), 1, "rounds that count")
    add_option(parser, "--seconds", at_least(1), 100, "the length of a measurement in the row `records`")
    add_option(parser, "--data", Path, installs.TARGET / "kafka", "a folder on the disk to measure")
    options = parser.parse_args(arguments)
    installs.need("strace")
    if "neighbour" in options.rows:
        enter_namespace()
    log(f"measuring {binary()}")

    rounds = Rounds()
    sizes = {f"{count:,} partitions": count for count in (QUIET_PARTITIONS, BUSY_PARTITIONS)}
    for _ in range(options.rounds):
        if "records" in options.rows:
            rounds.take(f"{RECORDS_PER_SECOND} records/s", sizes, lambda side: measure_records(sizes[side], options))
        if "starts" in options.rows:
            measure_starts(rounds, options.data)
        if "neighbour" in options.rows:
            measure_neighbour(rounds, options.data)
    rounds.print_tables()


class Traced(Quire):
    """A standalone broker whose syncs strace writes to a file. The broker itself stays the child process."""

    name = "traced"
    replicas = 1

    def command_prefix(self, number: int) -> list[str]:
        return ["strace", "-DfqqA", "--seccomp-bpf", "--trace=fsync,fdatasync,syncfs", f"--output={self.folder / 'syncs'}"]

    def start(self) -> None:
        # A restarted broker must keep the address that is in the profile.
        self.native = reserve_address()
        self.launch()
        self.import_profile("data")

    def launch(self) -> None:
        self.process = self.start_broker(1, "--data", self.folder / "data", "--listen", self.native, "--no-admin")

    def syncs(self) -> int:
        calls = (self.folder / "syncs").read_text()
        return calls.count("sync(") + calls.count("syncfs(")

    def settled_syncs(self) -> int:
        """Returns the count once it has stopped rising."""
        before = None
        while before != (before := self.syncs()):
            time.sleep(SETTLE_SECONDS)
        return before

    def write_to_each(self, partitions: int) -> None:
        self("produce", TOPIC, "--input", "ndjson", "--keep-partitions", input="".join(map(record_line, range(partitions))))

    def syncs_of_restart(self, is_clean: bool) -> int:
        if is_clean:
            self.process.terminate()
            assert self.process.wait(SECONDS_MAX) == 0, "the broker did not stop cleanly"
        else:
            kill(self.process)
        before = self.settled_syncs()
        self.launch()
        wait_for("the broker", lambda: self.topic(TOPIC))
        return self.settled_syncs() - before


def record_line(partition: int) -> str:
    return json.dumps({"partition": partition, "value": VALUE}) + "\n"


def measure_records(partitions: int, options: argparse.Namespace) -> Figures:
    with scratch(options.data) as folder, Traced(folder / "quire") as quire:
        quire.create(TOPIC, partitions)
        # A partition's first record also creates its files.
        quire.write_to_each(partitions)
        choices = random.Random(partitions)
        trickle(quire, choices.choices(range(partitions), k=WARM_UP_SECONDS * RECORDS_PER_SECOND))

        bytes_before = device_bytes(folder)
        syncs_before = quire.syncs()
        records = options.seconds * RECORDS_PER_SECOND
        trickle(quire, choices.choices(range(partitions), k=records))
        return {
            "syncs a record": (quire.syncs() - syncs_before) / records,
            "device KiB a record": (device_bytes(folder) - bytes_before) / records / 1024,
        }


def trickle(quire: Traced, partitions: list[int]) -> None:
    """Sends one record to each listed partition, at the steady rate."""
    command = [binary(), "produce", TOPIC, "--input", "ndjson", "--keep-partitions"]
    with subprocess.Popen(command, stdin=PIPE, stdout=DEVNULL, stderr=PIPE, text=True, bufsize=1, env=quire.env) as producer:
        assert producer.stdin
        began = time.monotonic()
        for number, partition in enumerate(partitions, 1):
            producer.stdin.write(record_line(partition))
            time.sleep(max(0, began + number / RECORDS_PER_SECOND - time.monotonic()))
        _, errors = producer.communicate()
        assert producer.returncode == 0, errors


def device_bytes(folder: Path) -> int:
    """Returns the bytes written to the folder's device, after its dirty pages."""
    subprocess.run(["sync", "--file-system", folder], check=True)
    device = folder.stat().st_dev
    counters = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/stat").read_text().split()
    return int(counters[6]) * SECTOR_BYTES


def measure_starts(rounds: Rounds, data: Path) -> None:
    with scratch(data) as folder, Traced(folder / "quire") as quire:
        quire.create(TOPIC, QUIET_PARTITIONS)
        quire.write_to_each(QUIET_PARTITIONS)
        clean = quire.syncs_of_restart(is_clean=True)
        unwritten = quire.syncs_of_restart(is_clean=False)
        quire.write_to_each(QUIET_PARTITIONS)
        written = quire.syncs_of_restart(is_clean=False)

    for row, killed in (("a start without new records", unwritten), ("a start with new records", written)):
        sides = {"after a kill": killed, "after a clean stop": clean}
        rounds.add(row, {side: {"syncs a partition": syncs / QUIET_PARTITIONS} for side, syncs in sides.items()})


def measure_neighbour(rounds: Rounds, data: Path) -> None:
    with connected(LINK), scratch(data) as folder:
        quire = FarQuire(folder / "quire")
        quire.replicas = 2
        quire.env |= {"QUIRE_CLUSTER_ROUND_TRIP_MS_MAX": "250", "QUIRE_CLUSTER_SESSION_MS": "5000"}
        # With two shards, each of two brokers follows all empty partitions on one shard, and the busy one may be on the other.
        quire.env["QUIRE_BROKER_SHARDS"] = "1"
        with quire:
            quire.launch(2, "--join", f"{NEAR}:{quire.ports[1]}", "--token", quire("cluster", "token").strip())
            wait_for("the second broker", lambda: quire.json("topic", "create", "first", "--replicas", 2))
            alone = replicated_rate(quire)
            quire.create("empty", EMPTY_PARTITIONS)
            # New replicas count as in sync before they are open, and a later topic would start to follow before them.
            replicas = quire.replicas * EMPTY_PARTITIONS
            wait_for("the empty replicas", lambda: len(list(quire.folder.glob("data-*/topics/*/*/unwritten-*"))) >= replicas, 300)
            time.sleep(SETTLE_SECONDS)
            beside = replicated_rate(quire)
    rounds.add(f"one partition, {LINK.name()}", {f"beside {EMPTY_PARTITIONS:,} empty ones": beside, "alone": alone})


def replicated_rate(quire: FarQuire) -> Figures:
    wait_for("all replicas", lambda: not quire.json("cluster", "status")[0]["under_replicated"])
    topic = ("--replicas", quire.replicas, "--partitions", 1, "--config", f"min.insync.replicas={quire.replicas}")
    # A leader may exceed its credit by one batch, so large batches would hide a small credit. This is Java's default size.
    load = ("--batch-bytes", 16384, "--in-flight", 3000, "--duration", "15s", "--warm-up", "5s")
    measured = bench(quire, "produce", *topic, *load, "--no-page-cache-warm-up")
    return {"MB/s": measured["produced"]["records_per_second"] * RECORD_BYTES / 1e6}
