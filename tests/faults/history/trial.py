"""One run: clients start, faults are dealt and healed, and then each replica is read as the leader."""
import contextlib
import os
import signal
import subprocess
import time
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from pathlib import Path
from random import Random

from harness import installs
from harness.processes import SECONDS_MAX, Process, start, wait_for
from harness.quire import binary
from moving.side import library
from operations import place, topic_id

from .events import Recorder
from .faults import REPLICA_LOSSES, Faults
from .hosts import HOSTS, Hosts
from .model import (
    COPYING_GROUPS,
    INTERNAL_TOPICS,
    JAVA_WRITERS,
    KEPT_TOPICS,
    MEMBERS,
    PARTITIONS,
    PLAIN_GROUP,
    PROCESSES,
    READERS,
    REPLICAS,
    TOPICS,
    WRITERS,
)

PLACES = [(topic, partition) for topic, count in PARTITIONS.items() for partition in range(count)]
RECOVERY_SECONDS_MAX = 180


@installs.installed(installs.FAULTS / "history/*.java", "clients/java/pom.xml")
def history_classes(folder: Path) -> None:
    installs.compile_java(installs.jars(), folder, installs.FAULTS / "history/*.java")


@dataclass
class Plan:
    seed: int
    seconds: float
    faults: list[str]
    fault_seconds: list[float]
    rest_seconds: list[float]
    topic_settings: dict[str, str]


class Trial:
    def __init__(self, plan: Plan, cluster: Hosts) -> None:
        self.plan = plan
        self.cluster = cluster
        self.clients: dict[str, Process] = {}
        self.record = Recorder(cluster.folder, "run")

    def run(self) -> None:
        for topic, (partitions, settings) in TOPICS.items():
            options = [f"--config={name}={value}" for name, value in (settings | self.plan.topic_settings).items()]
            self.cluster("topic", "create", topic, "--partitions", partitions, "--replicas", 3, *options)
        self.declare_promises()
        try:
            self.start_clients()
            for topic in INTERNAL_TOPICS:
                wait_for(topic, lambda: self.cluster.succeeds("topic", "alter", topic, "--config", "segment.bytes=65536"))
            self.deal_faults()
            self.let_clients_finish()
        finally:
            self.stop_clients(list(self.clients), seconds=0)

        for host in HOSTS:
            if self.expect(f"host {host} leads", lambda: self.lead_everything(host)):
                self.read_replicas(host)
        self.verify_logs()

    def declare_promises(self) -> None:
        for topic, partition in PLACES:
            self.record("info", "layout", place(topic, partition), "compacted" if topic == "compacted" else "gaps")
            # A native reader's name ends with its only topic.
            readers = [name for name in READERS if topic in KEPT_TOPICS and name.partition(".")[2] in ("", topic)]
            for name in [*readers, PLAIN_GROUP] if topic == "input" else readers:
                self.record("info", "must-read", place(topic, partition), 0, by=name)
        for group in COPYING_GROUPS:
            self.record("info", "must-copy", topic_id("input"), topic_id(f"output-{group}"))

    def start_clients(self) -> None:
        cluster = self.cluster
        commands = {"java": [*installs.java("Transactions", more=[history_classes()]), *map(PROCESSES.get, JAVA_WRITERS)]}
        for name, kind in (WRITERS | MEMBERS | READERS).items():
            commands[name] = installs.python_command(installs.python(), "-m", "history.clients", kind, name, binary())
        for name, command in commands.items():
            words = [*command, self.plan.seed, cluster.address, cluster.folder]
            self.clients[name] = start(words, cluster.folder / f"{name}.log", env=cluster.env, cwd=installs.FAULTS, process_group=0)

    def stop_clients(self, names: Iterable[str], seconds: float = 40) -> None:
        stopping = {name: self.clients.pop(name) for name in names}
        for name, process in stopping.items():
            if process.poll() is not None:
                self.note("died", name, "with the code", process.returncode)
            process.terminate()

        deadline = time.monotonic() + seconds
        for process in stopping.values():
            try:
                process.wait(deadline - time.monotonic())
            except subprocess.TimeoutExpired:
                os.killpg(process.pid, signal.SIGKILL)
                process.wait()

    def deal_faults(self) -> None:
        plan = self.plan
        random = Random(plan.seed)
        faults = Faults(self.cluster, random, self.clients)
        deck: list[str] = []
        end = time.monotonic() + plan.seconds

        while time.monotonic() < end:
            deck = deck or random.sample(plan.faults, len(plan.faults))
            kind = deck.pop()
            self.note("fault", kind)
            for description in getattr(faults, kind)():
                self.note("holding", description)
                time.sleep(random.choice(plan.fault_seconds))
            self.note("healed", kind)

            if kind in REPLICA_LOSSES and not self.expect(f"all replicas in sync after {kind}", self.cluster.is_ready):
                return
            time.sleep(random.choice(plan.rest_seconds))
            for host, process in self.cluster.processes.items():
                if process.poll() is not None:
                    self.note("died", "broker", host, "with the code", process.returncode)
                    self.cluster.launch(host)

    def let_clients_finish(self) -> None:
        cluster = self.cluster
        self.expect("all replicas in sync", cluster.is_ready)
        time.sleep(5)
        self.stop_clients([*WRITERS, "java"])

        no_lag = [0] * PARTITIONS["input"]
        for group in [*COPYING_GROUPS, PLAIN_GROUP]:
            self.expect(f"group {group} at the end", lambda: [row["lag"] for row in cluster.group(group)["partitions"]] == no_lag)
        self.stop_clients(MEMBERS)

        self.expect("no open transaction", lambda: not any(cluster.json("transaction", "list", "--topic", name) for name in TOPICS))
        time.sleep(5)
        self.stop_clients(READERS)

    def lead_everything(self, host: int) -> bool:
        """Returns whether the host leads every partition already, and otherwise asks for that."""
        cluster = self.cluster
        has_all = True
        for topic in TOPICS:
            rows = [row for row in cluster.partitions(topic) if {row["leader"], row["replicas"][0]} != {cluster.ids[host]}]
            for row in rows:
                cluster.reassign(topic, row["partition"], sorted(HOSTS, key=lambda other: other != host))
            if rows:
                cluster.succeeds("topic", "elect", topic)
                has_all = False
        return has_all

    def read_replicas(self, host: int) -> None:
        kafka = library()
        settings = {"enable.auto.commit": False, "enable.partition.eof": True, "check.crcs": True, "auto.offset.reset": "earliest"}
        records: dict[tuple[str, int], list[str]] = {where: [] for where in PLACES}
        stable: dict[tuple[str, int], int] = {}
        deadline = time.monotonic() + SECONDS_MAX

        with kafka.Consumer(settings | {"bootstrap.servers": self.cluster.address, "group.id": "unused"}) as consumer:
            consumer.assign([kafka.TopicPartition(*where, kafka.OFFSET_BEGINNING) for where in PLACES])
            while len(stable) < len(PLACES) and time.monotonic() < deadline:
                for message in consumer.consume(1000, 0.2):
                    where = message.topic(), message.partition()
                    if not message.error():
                        id = message.value() if message.topic() == "indexed" else dict(message.headers())["id"]
                        records[where].append(f"{message.offset()}={id.decode()}")
                    elif message.error().code() == kafka.KafkaError._PARTITION_EOF:
                        stable[where] = message.offset()

        for topic in TOPICS:
            for row in self.cluster.partitions(topic):
                where = topic, row["partition"]
                if stable.get(where) != row["high_watermark"]:
                    self.note("stuck", f"{where} on host {host} is stable at {stable.get(where)} of {row['high_watermark']}")

                start = row["log_start"] if topic == "expiring" else 0
                self.record("info", "must-read", place(*where), start, by=REPLICAS[host])
                self.record("ok", "poll", "final", place(*where), *records[where], by=REPLICAS[host])
                self.record("info", "log-start", place(*where), start)

    def verify_logs(self) -> None:
        self.cluster.stop(HOSTS, signal.SIGTERM)
        for host in HOSTS:
            if not self.cluster.succeeds("log", "verify", self.cluster.data(host), timeout=SECONDS_MAX):
                self.note("stuck", f"log verify of host {host}")

    def expect(self, what: str, condition: Callable[[], bool]) -> bool:
        began = time.monotonic()
        is_met = False
        with contextlib.suppress(AssertionError):
            is_met = wait_for(what, condition, RECOVERY_SECONDS_MAX)
        self.note("recovered" if is_met else "stuck", what, f"after {time.monotonic() - began:.1f} s")
        return is_met

    def note(self, *words: object) -> None:
        self.record.note(*words)
        print(time.strftime("%H:%M:%S"), *words, flush=True)
