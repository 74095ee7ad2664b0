"""The run of one seed: a new cluster, its services, the operator's chores, and the final audit."""
import contextlib
import threading
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from random import Random

from harness.processes import wait_for
from moving.standby import link

from . import audit, job, schedule
from .chores.brokers import until_success
from .chores.topics import dismiss_trimmed_losses, restore
from .cluster import DefaultCluster, LinkedCluster
from .disks import SmallDiskCluster
from .ledger import Progress
from .service import Member, Service
from .standby import Pair, Site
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
    # Empty without a standby.
    failovers: list[str]

    def run(self, folder: Path) -> Transcript:
        transcript = Transcript(self.seed, folder / "transcript.txt")
        run = self.run_two_clusters if self.failovers else self.run_one_cluster
        with transcript.catching():
            run(folder, transcript, Random(self.seed))
        return transcript

    def run_one_cluster(self, folder: Path, transcript: Transcript, random: Random) -> None:
        cluster = SmallDiskCluster(folder, self.file_system) if self.file_system else DefaultCluster(folder)
        transcript.note(f"seed {self.seed}: {', '.join(self.kinds)}")

        with cluster, self.topics(cluster, prepare(cluster, transcript), random) as topics, traffic(topics):
            in_parallel(start_services, topics)
            schedule.work(schedule.draw_chores(self.kinds, self.chores, topics, random), topics, random)
            finish_all(topics)

    def run_two_clusters(self, folder: Path, transcript: Transcript, random: Random) -> None:
        with LinkedCluster(folder) as first, LinkedCluster(folder / "second") as second:
            transcript.note(f"seed {self.seed}: {', '.join(self.failovers + self.kinds)}")
            active = Site("first", first, prepare(first, transcript, "first$ "))
            standby = Site("second", second, prepare(second, transcript, "second$ "))
            link(first, second)

            with self.topics(first, active.terminal, random) as topics:
                pair = Pair(active, standby, topics, Random(f"standby {self.seed}"))
                pair.set_up()
                self.alternate(pair, random)

    def alternate(self, pair: Pair, random: Random) -> None:
        """Chores run before each failover, and before and after each return."""
        topics = pair.topics
        chores = schedule.draw_chores(self.kinds, self.chores, topics, random)
        periods = iter(schedule.spread(chores, 2 * len(self.failovers) + 1, random))

        for turn, failover in enumerate([*self.failovers, None]):
            with job.running(pair.active.terminal) as running_job, traffic(topics):
                in_parallel(start_services, topics)
                job.check_first_transaction(pair.active.terminal)
                if turn > 0:
                    schedule.work(next(periods), topics, random)
                    pair.bring_back()
                schedule.work(next(periods), topics, random)
                job.wait_for_commit(pair.active.terminal)

                # This cluster has returned, so its archive may have held lost records.
                if turn > 1:
                    with topics[0].transcript.catching():
                        list(restore(topics[0], random))

                if failover == "planned":
                    pair.fail_over_as_planned(running_job)
                elif failover == "forced":
                    pair.fail_over_by_force(running_job)
                else:
                    finish_all(topics)
                    pair.finish(running_job)

    @contextlib.contextmanager
    def topics(self, cluster: DefaultCluster, terminal: Terminal, random: Random) -> Iterator[list[Topic]]:
        transcript = terminal.transcript
        with contextlib.ExitStack() as stack:
            services = []
            for library, command in self.service_commands.items():
                services.append(Service(library, command, cluster, transcript))
                stack.callback(services[-1].kill)

            topics = [Topic(name, cluster, terminal, transcript, services, random.sample(services, 2)) for name in GROUPS_OF_TOPIC]
            for topic in topics:
                create(topic, random)
            yield topics


def prepare(cluster: DefaultCluster, transcript: Transcript, prompt: str = "") -> Terminal:
    terminal = Terminal(cluster, transcript, prompt)
    terminal.must("cluster", "profile")
    terminal.must("archive", "enable", "--per-topic", "--yes")
    return terminal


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


def finish_all(topics: list[Topic]) -> None:
    in_parallel(finish, topics)
    until_success(topics[0], "cluster", "status")


def finish(topic: Topic) -> None:
    for check in (audit.check_services_continue, audit.check_replicas, dismiss_trimmed_losses):
        with topic.transcript.catching():
            check(topic)
