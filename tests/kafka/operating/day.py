"""The run of one seed: a new cluster, its services, the operator's chores, and the final audit."""
import contextlib
import threading
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from random import Random

from harness.processes import kill, wait_for

from . import audit, schedule
from .chores.brokers import until_success
from .cluster import DefaultCluster
from .disks import SmallDiskCluster
from .ledger import Progress
from .service import Member, Service
from .terminal import PATIENCE_SECONDS, Terminal
from .topic import Group, Topic, in_parallel
from .transcript import Transcript

CONSUMERS = [
    ("java", "classic"),
    ("java", "consumer"),
    ("librdkafka", "classic"),
    ("librdkafka", "consumer"),
    ("kafka-go", "classic"),
    ("rust", "native"),
]
GROUPS_OF_TOPIC = {"orders": len(CONSUMERS), "payments": 2}
TRICKLE_SECONDS = 1
SLOW_HANDLER_SECONDS = 0.05


@dataclass
class Day:
    seed: int
    kinds: list[str]
    chores: int
    service_commands: dict[str, list[object]]
    file_system: str | None

    def run(self, folder: Path) -> Transcript:
        cluster = SmallDiskCluster(folder, self.file_system) if self.file_system else DefaultCluster(folder)
        transcript = Transcript(self.seed, folder / "transcript.txt")
        transcript.note(f"seed {self.seed}: {', '.join(self.kinds)}")
        random = Random(self.seed)

        with transcript.catching(), cluster, contextlib.ExitStack() as stack:
            terminal = Terminal(cluster, transcript)
            terminal.must("cluster", "profile")
            terminal.must("archive", "enable", "--yes")

            services = []
            for library, command in self.service_commands.items():
                services.append(Service(library, command, cluster, transcript))
                stack.callback(kill, services[-1].process)
            topics = [Topic(name, cluster, terminal, transcript, services, random.sample(services, 2)) for name in GROUPS_OF_TOPIC]
            for topic in topics:
                create(topic, random)

            with traffic(topics):
                in_parallel(start_services, topics)
                schedule.work(schedule.draw_chores(self.kinds, self.chores, topics, random), topics, random)
                in_parallel(finish, topics)
                until_success(topics[0], "cluster", "status")
        return transcript


def create(topic: Topic, random: Random) -> None:
    settings = random.choice([(), (), ("--config", "remote.storage.enable=true")])
    topic.terminal.must("topic", "create", topic.name, "--partitions", 4, "--if-not-exists", *settings)
    topic.transcript.note(f"{' and '.join(service.library for service in topic.busy_producers)} write to {topic.name} steadily")
    services = {service.library: service for service in topic.producers}

    for library, protocol in random.sample(CONSUMERS, GROUPS_OF_TOPIC[topic.name]):
        name = f"{topic.name}-{library}-{protocol}"
        progress = topic.ledger.groups[name] = Progress()
        # A rebalance between two members can end kafka-go's loop, also with Kafka.
        count = 1 if library == "kafka-go" else random.choice([1, 1, 2])
        members = [Member(f"{name}/{index}", services[library], (name, topic.name, protocol), progress) for index in range(count)]
        topic.groups.append(Group(name, library, members, progress))
    random.choice(topic.groups).members[0].handler_seconds = SLOW_HANDLER_SECONDS


@contextlib.contextmanager
def traffic(topics: list[Topic]) -> Iterator[None]:
    stop = threading.Event()

    def keep_running() -> None:
        while not stop.wait(TRICKLE_SECONDS):
            for topic in topics:
                topic.trickle()
                topic.supervise()

    thread = threading.Thread(target=keep_running, daemon=True)
    thread.start()
    try:
        yield
    finally:
        stop.set()
        thread.join()


def start_services(topic: Topic) -> None:
    topic.for_each(topic.groups, topic.start)
    # The idle producers cache the topic's metadata too.
    in_parallel(lambda service: audit.wait_for_acknowledgement(topic, service), topic.producers)

    audit.wait_for_traffic(topic)
    wait_for(f"the first commits in {topic.name}", lambda: all(audit.all_committed_offsets(topic).values()), PATIENCE_SECONDS)
    audit.audit(topic)


def finish(topic: Topic) -> None:
    for check in (audit.check_services_continue, audit.check_replicas):
        with topic.transcript.catching():
            check(topic)
