"""Runs Apache Kafka's integration tests in one JVM, and starts and stops the brokers that they ask for.

The JVM writes one request in each line, as a JSON list, and waits for the answer. seam/Runner.java is the other side.
"""
import contextlib
import functools
import json
import re
import shutil
import subprocess
from collections.abc import Iterator
from fnmatch import fnmatchcase
from pathlib import Path
from typing import Any

from harness.installs import KAFKA, LIGHT_JVM, compile_java, download_jars, installed, java
from harness.processes import SECONDS_MAX, Process, kill, reserve_address, run, start, wait_for
from harness.quire import Quire, binary

LEFT_OUT_HEADING = "### Tests that are left out"
# Read a class before you add it: its tests must use only loopback addresses.
CLASSES = {
    "apache-tools": {
        "org.apache.kafka.tools": """
            BrokerApiVersionsCommandTest ClusterToolTest ConfigCommandIntegrationTest ConnectInternalTopicsTest
            DeleteRecordsCommandTest GetOffsetShellTest LeaderElectionCommandTest LogDirsCommandTest TopicCommandTest
            UserScramCredentialsCommandTest
        """,
        "org.apache.kafka.tools.consumer.group": """
            DeleteConsumerGroupsTest DeleteOffsetsConsumerGroupCommandIntegrationTest DescribeConsumerGroupTest
            ListConsumerGroupTest ResetConsumerGroupOffsetTest
        """,
        "org.apache.kafka.tools.reassign": "ReassignPartitionsCommandTest",
    },
    "apache-transactions": {"org.apache.kafka.tiered.storage.integration": "TransactionsTest"},
    "apache-groups": {
        "kafka.server": """
            ConsumerGroupDescribeRequestTest ConsumerGroupHeartbeatRequestTest DeleteGroupsRequestTest DescribeGroupsRequestTest
            HeartbeatRequestTest JoinGroupRequestTest LeaveGroupRequestTest ListGroupsRequestTest OffsetCommitRequestTest
            OffsetDeleteRequestTest OffsetFetchRequestTest SyncGroupRequestTest TxnOffsetCommitRequestTest
        """,
    },
}
# The settings of a test's brokers that have an equivalent. The others have no effect.
VARIABLES = {
    "auto.create.topics.enable": "QUIRE_KAFKA_AUTO_CREATE_TOPICS",
    "broker.rack": "QUIRE_BROKER_RACK",
    "group.initial.rebalance.delay.ms": "QUIRE_KAFKA_GROUP_DELAY_MS",
    "num.partitions": "QUIRE_KAFKA_DEFAULT_PARTITIONS",
}


@functools.cache
def address_of(_listener: str, _broker: int) -> str:
    """Each cluster takes over the addresses of the one before, because a reservation holds a file descriptor."""
    return reserve_address()


class Brokers(Quire):
    """The cluster of one test."""

    name = "the test's cluster"
    CONFIG = """
        broker = {{ data_dir = "data-{number}", shards = 1, drain_ms = 3000 }}
        network = {{ listen = "{native}", peer_listen = "{peer}" }}
        admin = {{ enabled = false }}
        cluster = {{ session_ms = 3000, leader_return_ms = 0 }}
        kafka = {{ listen = ["open=127.0.0.1:{kafka}"], advertise = ["open=localhost:{kafka}"], security = ["open=plaintext"] }}
    """

    def __init__(self, folder: Path, settings: list[dict[str, str]]) -> None:
        super().__init__(folder)
        self.settings = dict(enumerate(settings, 1))
        self.kafka_ports = [int(address_of("kafka", number).rpartition(":")[2]) for number in self.settings]

    def start(self) -> None:
        for number, port in enumerate(self.kafka_ports, 1):
            addresses = {listener: address_of(listener, number) for listener in ("native", "peer")}
            (self.folder / f"{number}.toml").write_text(self.CONFIG.format(number=number, kafka=port, **addresses))
            if number == 1:
                self.launch(number, "--init")
            else:
                self.launch(number, "--join", address_of("native", 1), "--token", self("cluster", "token").strip())
            self.import_profile(f"data-{number}")
        self.grant()

    def __exit__(self, *_: object) -> None:
        """Kills the brokers, because the test may have stopped the quorum that a clean stop needs."""
        ended = [number for number, process in self.processes.items() if process.poll() is not None]
        super().__exit__(True)
        for data in self.folder.glob("data-*"):
            shutil.rmtree(data)
        assert not ended, f"brokers {ended} ended by themselves: {self.folder}"

    def launch(self, number: int, *options: str) -> None:
        variables = {VARIABLES[name]: value for name, value in self.settings[number].items() if name in VARIABLES}
        self.start_broker(number, "--config", f"{number}.toml", *options, variables=variables)

    def stop(self, number: int) -> None:
        # Kafka's controllers outlive the brokers. Here a learner must first replace a voter that has stopped.
        if len(self.processes) >= 3:
            wait_for("three running voters", lambda: len(self.processes.keys() & self.status()["voters"]) == 3)
        self.processes[number].terminate()
        self.processes[number].wait(SECONDS_MAX)
        del self.processes[number]

    def status(self) -> Any:
        """Ignores the exit code, which is 1 while a broker is down."""
        command = [binary(), "cluster", "status", "--json"]
        done = subprocess.run(command, env=self.env, capture_output=True, timeout=SECONDS_MAX)
        assert done.stdout, done.stderr
        return json.loads(done.stdout)


@installed("suites/seam/pom.xml")
def seam_jars(folder: Path) -> None:
    download_jars("suites/seam/pom.xml", folder)


@installed("suites/seam/pom.xml", "suites/seam/*.java")
def seam_classes(folder: Path) -> None:
    compile_java(seam_jars(), folder, "suites/seam/*.java")


def tests(suite: str) -> dict[str, str]:
    """Returns the package of each test that asks for a cluster. A test's name is `Class.method`."""
    packages = {name: package for package, names in CLASSES[suite].items() for name in names.split()}
    found = sorted(run(*runner(), "list", *(f"{package}.{name}" for name, package in packages.items())).split())
    patterns = [f"{name}.*" for name in packages] + [pattern for pattern in left_out() if pattern.partition(".")[0] in packages]
    for pattern in patterns:
        assert any(fnmatchcase(test, pattern) for test in found), f"no test matches {pattern}"
    return {test: packages[test.partition(".")[0]] for test in found}


def run_tests(packages: dict[str, str], folder: Path) -> dict[str, str]:
    """Returns SKIP for a test that is left out, and the outcome of each configuration of the others: `Class.method/1`."""
    folder.mkdir()
    outcomes = {test: "SKIP" for pattern in left_out() for test in packages if fnmatchcase(test, pattern)}
    wanted = [f"{package}.{test}" for test, package in packages.items() if test not in outcomes]

    command = runner(f"-Djava.io.tmpdir={folder}", "-Dorg.slf4j.simpleLogger.logFile=clients.log")
    jvm = start([*command, "run", *wanted], folder / "jvm.log", stdout=subprocess.PIPE, cwd=folder)
    try:
        outcomes |= serve(jvm, folder)
        assert jvm.wait(SECONDS_MAX) == 0, f"the JVM has failed: {folder / 'jvm.log'}"
    finally:
        kill(jvm)

    missing = packages.keys() - {name.partition("/")[0] for name in outcomes}
    assert not missing, f"these tests did not run: {sorted(missing)}"
    return outcomes


def serve(jvm: Process, folder: Path) -> Iterator[tuple[str, str]]:
    """Answers the JVM's requests until it exits, and yields the tests' outcomes."""
    assert jvm.stdin and jvm.stdout
    with contextlib.ExitStack() as running:
        for line in jvm.stdout:
            answer = None
            match json.loads(line):
                case ["create", test, settings]:
                    brokers = running.enter_context(Brokers(folder / test.replace("/", "-"), settings))
                    answer = {"id": brokers.status()["cluster_id"], "ports": brokers.kafka_ports}
                case ["start", number]:
                    brokers.launch(number)
                case ["stop", number]:
                    brokers.stop(number)
                case ["finished", test, outcome, details]:
                    running.close()
                    with open(folder / f"{test.partition('/')[0]}.log", "a") as log:
                        print(test, outcome, details, file=log)
                    yield test, outcome
                case request:
                    raise AssertionError(f"unknown request: {request}")
            jvm.stdin.write(json.dumps(answer).encode() + b"\n")
            jvm.stdin.flush()


def left_out() -> list[str]:
    table = (KAFKA / "DIFFERENCES.md").read_text("utf-8").split(LEFT_OUT_HEADING)[1]
    rows = [line.split("|") for line in table.splitlines() if line.startswith("|")]
    return [pattern for row in rows for pattern in re.findall("`(.+?)`", row[1])]


def runner(*options: str) -> list[object]:
    # Without this agent, Mockito tries to attach to its own JVM, which fails here with Java 25.
    (mockito,) = seam_jars().glob("mockito-core-*.jar")
    jvm = [*LIGHT_JVM, f"-javaagent:{mockito}", "-XX:-UsePerfData", "--add-opens=java.base/java.lang=ALL-UNNAMED", *options]
    return java("Runner", jvm=jvm, jars=seam_jars, more=[seam_classes()])
