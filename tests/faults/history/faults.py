"""The faults. Each is a generator: it does its damage, yields a description, and then undoes the damage."""
import shutil
import signal
import subprocess
import time
from collections.abc import Iterator, Sequence
from random import Random

from harness.processes import Process, kill, start, wait_for

from .hosts import CLIENTS, HOSTS, Hosts, address
from .model import INTERNAL_TOPICS, PARTITIONS

# After these, Quire promises nothing about another fault until all replicas are in sync.
REPLICA_LOSSES = ["wipe", "old_copy", "move"]
KINDS = [
    *("kill", "kill_two", "kill_all", "restart", "pause", "pause_client", "drain", "flap"),
    *("isolate", "partition", "bridge", "deaf", "mute", "lost_replies", "lossy"),
    *REPLICA_LOSSES,
]

Fault = Iterator[str]


class Faults:
    def __init__(self, cluster: Hosts, random: Random, clients: dict[str, Process]) -> None:
        self.cluster = cluster
        self.random = random
        self.clients = clients

    def kill(self) -> Fault:
        return self.down(self.shuffled_hosts()[:1])

    def kill_two(self) -> Fault:
        return self.down(self.shuffled_hosts()[:2])

    def kill_all(self) -> Fault:
        return self.down(self.shuffled_hosts())

    def restart(self) -> Fault:
        return self.down(self.shuffled_hosts()[:1], signal.SIGTERM)

    def pause(self) -> Fault:
        host = self.random.choice(HOSTS)
        return suspend(self.cluster.processes[host], f"host {host}")

    def pause_client(self) -> Fault:
        name = self.random.choice([name for name in self.clients if name.startswith(("classic", "consumer", "txn", "java"))])
        return suspend(self.clients[name], name)

    def drain(self) -> Fault:
        id = self.cluster.ids[self.random.choice(HOSTS)]
        self.cluster.succeeds("cluster", "drain", id)
        yield f"broker {id}"
        wait_for("the end of the drain", lambda: self.cluster.succeeds("cluster", "drain", id, "--undo"))

    def flap(self) -> Fault:
        """Short faults in a row, so that each meets the recovery from the last."""
        for _ in range(5):
            for _description in self.random.choice([self.kill, self.pause, self.partition, self.lost_replies])():
                time.sleep(self.random.uniform(0.8, 2.5))
            time.sleep(self.random.uniform(0, 0.7))
        yield from ()

    def isolate(self) -> Fault:
        host, *others = self.shuffled_hosts()
        return self.disconnect(host, senders=[*others, CLIENTS], receivers=others)

    def partition(self) -> Fault:
        """Clients still reach the broker."""
        host, *others = self.shuffled_hosts()
        return self.disconnect(host, senders=others, receivers=others)

    def bridge(self) -> Fault:
        host, other, _ = self.shuffled_hosts()
        return self.disconnect(host, senders=[other], receivers=[other])

    def deaf(self) -> Fault:
        host, *others = self.shuffled_hosts()
        return self.disconnect(host, senders=others[: self.random.randint(1, 2)])

    def mute(self) -> Fault:
        host, *others = self.shuffled_hosts()
        return self.disconnect(host, receivers=others[: self.random.randint(1, 2)])

    def lost_replies(self) -> Fault:
        return self.drop_packets(f"ip daddr {address(CLIENTS)}", "output")

    def lossy(self) -> Fault:
        return self.drop_packets("numgen random mod 100 < 25", "input")

    def wipe(self) -> Fault:
        host = self.random.choice(HOSTS)
        if not self.cluster.is_ready():
            return
        for description in self.down([host]):
            shutil.rmtree(self.cluster.data(host))
            yield description

    def old_copy(self) -> Fault:
        """One broker comes back from a copy that was made file by file while it ran."""
        host = self.random.choice(HOSTS)
        if not self.cluster.is_ready():
            return
        data = self.cluster.data(host)
        copy = data.with_suffix(".copy")
        # Files vanish during the copy, so `cp` may fail.
        subprocess.run(["cp", "-a", data, copy], stderr=subprocess.DEVNULL)
        time.sleep(3)

        for description in self.down([host]):
            shutil.rmtree(data)
            copy.rename(data)
            yield description

    def move(self) -> Fault:
        """Takes some replicas from a broker and gives them back. Another broker crashes while they are copied."""
        host, *others = self.shuffled_hosts()
        counts = PARTITIONS | dict.fromkeys(INTERNAL_TOPICS, 4)
        chosen = [(topic, self.random.randrange(count)) for topic, count in counts.items()]
        for topic, partition in chosen:
            self.cluster.reassign(topic, partition, others)
        time.sleep(4)

        for topic, partition in chosen:
            self.cluster.reassign(topic, partition, [host, *others])
        yield from self.down(others[:1])

    def shuffled_hosts(self) -> list[int]:
        return self.random.sample(HOSTS, len(HOSTS))

    def down(self, hosts: list[int], signal_number: int = signal.SIGKILL) -> Fault:
        self.cluster.stop(hosts, signal_number)
        yield f"hosts {hosts}"
        for host in hosts:
            self.cluster.launch(host)

    def disconnect(self, host: int, *, senders: Sequence[int] = (), receivers: Sequence[int] = ()) -> Fault:
        """Packets are dropped at their receiver, so that the sender gets no error."""
        for sender in senders:
            self.cluster.drop_packets(host, f"ip saddr {address(sender)}")
        for receiver in receivers:
            self.cluster.drop_packets(receiver, f"ip saddr {address(host)}")
        yield f"host {host}, from {list(senders)} and to {list(receivers)}"
        self.cluster.repair_network()

    def drop_packets(self, match: str, chain: str) -> Fault:
        host = self.random.choice(HOSTS)
        self.cluster.drop_packets(host, match, chain)
        yield f"host {host}"
        self.cluster.repair_network()


def hang_disk(cluster: Hosts, host: int) -> Fault:
    """Blocks the broker's syncs and its writes to logs, as a frozen file system does."""
    calls = "fdatasync,fsync,pwritev,pwritev2"
    command = ["strace", "-fqq", "-o", "/dev/null", "-e", f"trace={calls}", "-e", f"inject={calls}:delay_enter=600s"]
    tracer = start([*command, "-p", cluster.processes[host].pid], cluster.folder / "strace.log")
    try:
        yield f"host {host}"
        assert tracer.poll() is None, "strace cannot trace the broker"
    finally:
        kill(tracer)


def suspend(process: Process, name: str) -> Fault:
    process.send_signal(signal.SIGSTOP)
    yield name
    process.send_signal(signal.SIGCONT)
