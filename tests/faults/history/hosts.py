"""Brokers as hosts: each has a network namespace, and a bridge with an MTU of 1500 joins them to the clients' namespace."""
import contextlib
import os
import subprocess
import sys
from pathlib import Path
from typing import Any

from harness.installs import need
from harness.processes import kill, run, wait_for
from harness.quire import Quire

HOSTS = [1, 2, 3]
CLIENTS = 100
IS_INSIDE = "HISTORY_NAMESPACE"


def address(host: int) -> str:
    return f"10.77.0.{host}"


def enter_network() -> None:
    """Runs this program again in namespaces of its own, which vanish with it."""
    if IS_INSIDE not in os.environ:
        need("unshare", "ip", "nft")
        command = ["unshare", "--map-root-user", "--net", "--mount", sys.executable, *sys.argv]
        os.execvpe("unshare", command, os.environ | {IS_INSIDE: "1"})

    # `ip netns` keeps its names under /run.
    run("mount", "--no-mtab", "-t", "tmpfs", "tmpfs", "/run")
    commands = ["link set lo up", "link add hub up mtu 1500 type bridge", f"addr add {address(CLIENTS)}/24 dev hub"]
    for host in HOSTS:
        commands += [
            f"netns add host{host}",
            f"link add to{host} mtu 1500 type veth peer eth0 mtu 1500 netns host{host}",
            f"link set to{host} master hub up",
            f"-n host{host} addr add {address(host)}/24 dev eth0",
            f"-n host{host} link set eth0 up",
            f"-n host{host} link set lo up",
        ]
    for words in commands:
        run("ip", *words.split())


class Hosts(Quire):
    name = "hosts"
    replicas = 3

    def start(self) -> None:
        self.address = ",".join(f"{address(host)}:9092" for host in HOSTS)
        secret = self.folder / "secret"
        secret.touch(0o600)
        secret.write_text(os.urandom(24).hex())
        for host in HOSTS:
            self.launch(host)
        for host in HOSTS:
            self.import_profile(str(self.data(host).relative_to(self.folder)))

        wait_for("a whole cluster", self.is_ready)
        self("cluster", "profile")
        self.grant()
        (status,) = wait_for("the status", lambda: self.json("cluster", "status"))
        self.ids = {int(broker["host"].rpartition(".")[2]): broker["broker"] for broker in status["brokers"]}

    def command_prefix(self, number: int) -> list[str]:
        return ["ip", "netns", "exec", f"host{number}"]

    def data(self, host: int) -> Path:
        return self.folder / f"data-{host}"

    def settings(self, host: int) -> dict[str, str]:
        """Shorter than the defaults, so that this work meets the faults."""
        return {
            "QUIRE_CLUSTER_LEADER_RETURN_MS": "10000",
            "QUIRE_BROKER_DELETION_GRACE_MS": "2000",
            "QUIRE_BROKER_SCRUB_INTERVAL_MS": "60000",
        }

    def cluster_options(self, host: int) -> list[str]:
        members = ",".join(f"{address(member)}:9440" for member in HOSTS)
        return ["--peer-listen", f"{address(host)}:9441", "--members", members, "--secret-file", "secret"]

    def launch(self, host: int) -> None:
        here = address(host)
        listeners = {
            "QUIRE_NETWORK_ADVERTISE": f"{here}:9440",
            "QUIRE_KAFKA_LISTEN": f"lan={here}:9092",
            "QUIRE_KAFKA_SECURITY": "lan=plaintext",
        }
        options = ("--data", self.data(host), "--listen", f"{here}:9440", *self.cluster_options(host))
        self.start_broker(host, *options, variables=listeners | self.settings(host))

    def stop(self, hosts: list[int], signal: int) -> None:
        for host in hosts:
            self.processes[host].send_signal(signal)
        for host in hosts:
            with contextlib.suppress(subprocess.TimeoutExpired):
                self.processes[host].wait(30)
            kill(self.processes.pop(host))

    def drop_packets(self, host: int, match: str, chain: str = "input") -> None:
        rules = f"table inet faults {{ chain {chain} {{ type filter hook {chain} priority 0; {match} drop; }}; }}\n"
        run(*self.command_prefix(host), "nft", "-f", "-", input=rules)

    def repair_network(self) -> None:
        for host in HOSTS:
            run(*self.command_prefix(host), "nft", "flush", "ruleset")

    def succeeds(self, *words: object, timeout: float = 20) -> bool:
        with contextlib.suppress(AssertionError, subprocess.TimeoutExpired):
            self(*words, timeout=timeout)
            return True
        return False

    def is_ready(self) -> bool:
        return self.succeeds("cluster", "ready", "--wait", "1m", timeout=90)

    def reassign(self, topic: str, partition: int, hosts: list[int]) -> bool:
        return self.succeeds("topic", "reassign", topic, partition, "--replicas", ",".join(str(self.ids[host]) for host in hosts))

    def partitions(self, topic: str) -> Any:
        return wait_for(f"the partitions of {topic}", lambda: self.topic(topic)["partitions"])
