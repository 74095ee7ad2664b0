"""Runs tests of one suite against new brokers, and prints the outcomes as JSON.

The tests dial fixed addresses, so this program must run in a network namespace of its own.
"""
import json
import re
import socket
import struct
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from harness.processes import connect, reserve_address, run, wait_for
from harness.quire import Cluster, Quire

from . import apache, librdkafka

TEST_SECONDS_MAX = 150


def create_user(quire: Quire, user: str, password: str) -> None:
    (quire.folder / "password").write_text(password)
    quire("user", "create", user, "--may", "administer", "--password-file", quire.folder / "password")


def init_transactions(address: str) -> bool:
    """Sends FindCoordinator 1 and InitProducerId 0, and returns whether both succeed. The oracle's encoder would need Java."""
    name = struct.pack(">h", 5) + b"first"
    with connect(address) as connection, connection.makefile("rb") as answers:

        def succeeds(api: int, version: int, body: bytes) -> bool:
            request = struct.pack(">hhih", api, version, 0, -1) + body
            connection.sendall(struct.pack(">i", len(request)) + request)
            _correlation, _throttle, error = struct.unpack_from(">iih", answers.read(int.from_bytes(answers.read(4), "big")))
            return not error

        return succeeds(10, 1, name + b"\1") and succeeds(22, 0, name + struct.pack(">i", 60_000))


class ClusterWithLogins(Cluster):
    """The cluster for franz-go, whose tests read addresses and a password from variables."""

    USER, PASSWORD = "tester", "only-for-this-test"

    def listeners(self) -> dict[str, dict[str, str]]:
        options, self.sasl = super().listeners(), reserve_address()
        options["listen"]["sasl"] = self.sasl
        return options | {"security": {"direct": "plaintext", "relayed": "plaintext", "sasl": "sasl_plaintext"}}

    def grant(self) -> None:
        super().grant()
        create_user(self, self.USER, self.PASSWORD)

    def variables(self) -> dict[str, str]:
        logins = {"KGO_TEST_SCRAM_SEEDS": self.sasl, "KGO_TEST_SCRAM": f"{self.USER}:{self.PASSWORD}"}
        return logins | {"KGO_SEEDS": self.address, "KGO_TEST_RECORDS": "3000", "KGO_TEST_MAX_TOPIC_PARTS": "7"}


class OneBroker(Quire):
    """The broker of kafka-go's docker-compose.yml, with the users and the topic that its tests expect."""

    name, replicas, address = "one broker", 1, "localhost:9092"
    USERS = {"adminplain": "admin-secret", "adminscram256": "admin-secret-256", "adminscram512": "admin-secret-512"}
    CONFIG = """
        broker = { data_dir = "data", shards = 1 }
        network = { listen = "127.0.0.1:0" }
        admin = { enabled = false }
        [kafka]
        listen = ["open=127.0.0.1:9092", "sasl=127.0.0.1:9093"]
        advertise = ["open=localhost:9092", "sasl=localhost:9093"]
        security = ["open=plaintext", "sasl=sasl_plaintext"]
    """

    def start(self) -> None:
        (self.folder / "1.toml").write_text(self.CONFIG)
        self.start_broker(1, "--config", "1.toml")
        self.import_profile("data")
        self.grant()
        for user, password in self.USERS.items():
            create_user(self, user, password)
        self.create("test-writer-0", 3)
        # Some tests do not retry while the first group or transactional id of a broker creates its internal topic.
        self("consume", "test-writer-0", "--group", "first", "--no-follow")
        wait_for("a transactional id", lambda: init_transactions(self.address))

    def variables(self) -> dict[str, str]:
        """kafka-go's own CI also skips nettest, which fails against Apache Kafka."""
        return {"KAFKA_VERSION": "4.0.0", "KAFKA_SKIP_NETTEST": "1"}


def run_test(program: Path, test: str, env: dict[str, str], folder: Path) -> dict[str, str]:
    """Returns PASS, FAIL or SKIP for the test and its subtests. Each test has a process, because a panic ends the process."""
    output = folder / f"{test}.log"
    options = ["-test.v=test2json", f"-test.run=^{test}$", f"-test.timeout={TEST_SECONDS_MAX}s", "-test.parallel=4"]
    with open(output, "wb") as stdout, open(folder / f"{test}.stderr.log", "wb") as stderr:
        done = subprocess.run([program, *options], cwd=program.parent, env=env, stdout=stdout, stderr=stderr)
    text = output.read_text(errors="replace")
    outcomes = dict.fromkeys(re.findall(r"\x16=== RUN +(\S+)", text), "FAIL")
    outcomes |= {name: outcome for outcome, name in re.findall(r"\x16 *--- (PASS|FAIL|SKIP): (\S+)", text)}
    return outcomes | ({test: "FAIL"} if done.returncode else {})


def main() -> None:
    job = json.load(sys.stdin)
    assert [name for _, name in socket.if_nameindex()] == ["lo"], "this network has more interfaces than loopback"
    run("ip", "link", "set", "lo", "up")
    folder = Path(job["folder"])
    if job["client"] in apache.CLASSES:
        json.dump(apache.run_tests(job["tests"], folder), sys.stdout)
        return

    quire = ClusterWithLogins(folder) if job["on_cluster"] else OneBroker(folder)

    def run_one(test: str) -> dict[str, str]:
        program = Path(job["tests"][test])
        if job["client"] == "librdkafka-share":
            return librdkafka.run_test(program, test, quire.address, folder)
        return run_test(program, test, quire.variables(), folder)

    with quire, ThreadPoolExecutor(job["at_once"]) as pool:
        if job["client"] == "librdkafka-share":
            # The tests' default scenario has this value. A producer's records would fail if it recreated its topic with fewer.
            quire("cluster", "defaults", "--set", "partitions=4")
        results = pool.map(run_one, job["tests"])
        outcomes = {name: outcome for result in results for name, outcome in result.items()}
    json.dump(outcomes, sys.stdout)


if __name__ == "__main__":
    main()
