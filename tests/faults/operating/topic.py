"""A topic name with the services that write and read it."""
import math
import re
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from typing import Any

from harness.processes import wait_for

from .cluster import DefaultCluster
from .ledger import Ledger, Progress
from .service import Member, Service
from .terminal import PATIENCE_SECONDS, TEMPORARY, Terminal, settle
from .transcript import Transcript

# kafka-go's loop ends if it meets a failover of its coordinator or of a leader, also with Kafka. After three failed attempts to
# reach a leader it returns the error of the next attempt, which a rebalance may have cancelled.
FAILOVER = re.compile(
    r"\[(5|6|7|14|15|16)\]|EOF|broken pipe|connection re(set|fused)|closed network connection|i/o timeout"
    r"|failed to dial.*operation was canceled"
)
# kafka-go's loop ends at a commit to a deleted topic, and the Rust crate's does not start without its topic.
DELETED_TOPIC = re.compile(r"\[3\]|cannot start.*UNKNOWN_TOPIC")


@dataclass
class Group:
    name: str
    library: str
    members: list[Member]
    progress: Progress
    # A classic group's leader assigns the partitions, and notices new ones after up to five minutes. kafka-go needs a rebalance.
    unnoticed_partitions: set[int] = field(default_factory=set)

    @property
    def is_classic(self) -> bool:
        return self.members[0].subscription[2] == "classic"

    @property
    def is_consuming(self) -> bool:
        return self.members[0].should_run and not self.progress.is_paused


@dataclass
class Topic:
    name: str
    cluster: DefaultCluster
    terminal: Terminal
    transcript: Transcript
    producers: list[Service]
    # These two take turns. The other producers are idle between bursts.
    busy_producers: list[Service]
    groups: list[Group] = field(default_factory=list)
    ledger: Ledger = field(default_factory=Ledger)
    last_deleted_at: float = -math.inf
    names_used: int = 0
    # The terminal of the cluster that follows this one now.
    standby: Terminal | None = None

    def new_name(self, purpose: str) -> str:
        self.names_used += 1
        return f"{purpose}-{self.name}-{self.names_used}"

    def add_partition(self, partition: int) -> None:
        for group in self.groups:
            if group.is_classic:
                group.unnoticed_partitions.add(partition)

    def trickle(self) -> None:
        """One key leaves most partitions quiet. The traffic waits for a group that catches up, so that it fits a slow machine."""
        if not self.ledger.has_late_deliveries(since=time.monotonic() - 1):
            self.busy_producers.reverse()
            self.busy_producers[0].send(self.name, self.ledger, "regular")

    def burst(self) -> None:
        """Writes many keys from every library. A deleted topic may acknowledge nothing, so the wait is short."""
        self.transcript.note(f"every producer sends a burst to {self.name}")
        values = [service.send(self.name, self.ledger, f"key-{key}") for key, service in enumerate(self.producers * 3)]
        deadline = time.monotonic() + 3
        while time.monotonic() < deadline and not all(value in self.ledger.acknowledged for value in values):
            time.sleep(0.1)

    def supervise(self) -> None:
        """Restarts the members that have exited."""
        for group in self.groups:
            for member in group.members:
                if (error := member.restart_if_exited()) is None:
                    continue
                report = self.transcript.note if self.is_documented_exit(group.library, error) else self.transcript.find
                report(f"the service {member.name} exits: {error}")

    def is_documented_exit(self, library: str, error: str) -> bool:
        if library == "kafka-go" and FAILOVER.search(error):
            return True
        if library == "rust" and error.startswith("cannot start") and TEMPORARY.search(error):
            return True
        was_deleted = self.ledger.is_deleted or time.monotonic() < self.last_deleted_at + PATIENCE_SECONDS
        return library in ("kafka-go", "rust") and was_deleted and bool(DELETED_TOPIC.search(error))

    def start(self, group: Group) -> None:
        self.transcript.note(f"the members of {group.name} start")
        group.unnoticed_partitions.clear()
        for member in group.members:
            member.start()

    def stop(self, group: Group) -> None:
        self.transcript.note(f"the members of {group.name} stop")
        for member in group.members:
            member.stop()
        wait_for(f"{group.name} to stop", lambda: not any(member.is_running for member in group.members), PATIENCE_SECONDS)

    def restart(self, group: Group) -> None:
        if group.members[0].should_run:
            self.stop(group)
            self.start(group)

    def describe(self, group: Group) -> Any:
        """Lists only this topic's partitions. A group that does not exist has none."""
        result = settle(lambda: self.terminal.execute("group", "describe", group.name, "--json"))
        assert result.rows or "UNKNOWN_GROUP" in result.messages, str(result)
        description: Any = result.rows[0] if result.rows else {"members": [], "partitions": [], "paused": None}
        return description | {"partitions": [row for row in description["partitions"] if row["topic"] == self.name]}

    def for_each(self, groups: Sequence[Group], action: Callable[[Group], object]) -> None:
        """Acts on the groups at the same time. A finding about one does not stop the others."""

        def act(group: Group) -> None:
            with self.transcript.catching():
                action(group)

        in_parallel(act, groups)


def in_parallel[Item, Outcome](function: Callable[[Item], Outcome], items: Sequence[Item]) -> list[Outcome]:
    with ThreadPoolExecutor(len(items) or 1) as pool:
        return list(pool.map(function, items))
