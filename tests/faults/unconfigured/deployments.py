"""Services with their libraries' defaults are deployed on quiet partitions and new topics. Their groups must skip no record."""
import contextlib
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

from card.driver import Driver, Job
from harness.processes import wait_for
from history.hosts import Hosts

PARTITIONS = 3
RECORDS_PER_PARTITION = 5
# A library finds a new topic or partition at its next refresh of the metadata: librdkafka after five minutes, and sarama after ten.
# sarama's group checks its partition counts on a second timer. If that check precedes the refresh, it takes another ten minutes.
DISCOVERY_SECONDS_MAX = 1300
# A consumer that waits for its topic is no member, so the brokers cannot show that it has started.
START_SECONDS = 15


class Service:
    def __init__(self, cluster: Hosts, driver: Driver, topic: str) -> None:
        self.cluster, self.driver, self.topic = cluster, driver, topic

    @contextlib.contextmanager
    def running(self, changed: dict[str, object] | None = None) -> Iterator[Job]:
        arguments = {"do": "join", "brokers": self.cluster.address, "topic": self.topic, "unconfigured": True}
        with Job(self.driver, arguments | ({"changed": changed} if changed else {})) as member:
            yield member

    def wait_until_read(self, member: Job) -> None:
        """Writes to partition 0 until the member has received a record."""

        def has_read() -> bool:
            self.produce(0, ["probe"])
            return bool(member.records)

        wait_for(f"a record of {self.topic}", has_read)

    def produce(self, partition: int, values: list[str]) -> None:
        self.cluster("produce", self.topic, "--partition", partition, input="".join(f"{value}\n" for value in values))

    def fill(self) -> set[bytes]:
        """Writes to every partition, and returns the values."""
        values = [[f"{partition}-{n}" for n in range(RECORDS_PER_PARTITION)] for partition in range(PARTITIONS)]
        for partition, some in enumerate(values):
            self.produce(partition, some)
        return {value.encode() for some in values for value in some}

    def skipped(self, member: Job, expected: set[bytes]) -> list[str]:
        def missing() -> set[bytes]:
            return expected - {record.value for record in list(member.records)}

        with contextlib.suppress(AssertionError):
            wait_for(f"the records of {self.topic}", lambda: not missing() or member.events["failed"], DISCOVERY_SECONDS_MAX)
        print(f"{self.topic}: {len(expected)} sent, {len(missing())} skipped", flush=True)
        return [f"{self.topic} skipped {sorted(missing())}"] if missing() else []


def restart_on_quiet_partitions(service: Service) -> list[str]:
    """Only one partition has had a record when the service stops. All get records before it starts again."""
    service.cluster("topic", "create", service.topic, "--partitions", PARTITIONS)
    with service.running() as member:
        service.wait_until_read(member)

    expected = service.fill()
    with service.running() as member:
        return service.skipped(member, expected)


def start_before_the_topic(service: Service) -> list[str]:
    """The topic and its first records arrive before the service has noticed the topic."""
    with service.running() as member:
        time.sleep(START_SECONDS)
        # Some libraries have created the topic, with one partition.
        if not service.cluster.succeeds("topic", "create", service.topic, "--partitions", PARTITIONS):
            service.cluster("topic", "alter", service.topic, "--partitions", PARTITIONS, "--yes")
        return service.skipped(member, service.fill())


def restart_at_earliest_before_a_commit(service: Service) -> list[str]:
    """A start that the brokers store must not move a consumer with `earliest` past the records that it has not committed."""
    service.cluster("topic", "create", service.topic, "--partitions", PARTITIONS)
    expected = service.fill()
    problems = []
    for _ in range(2):
        with service.running({"auto.offset.reset": "earliest", "enable.auto.commit": False}) as member:
            problems += service.skipped(member, expected)
    return problems


def restart_without_commits(service: Service) -> list[str]:
    """A cache that follows its topic from the end must get no backlog."""
    service.cluster("topic", "create", service.topic, "--partitions", 1)
    for restarts in range(3):
        with service.running({"enable.auto.commit": False}) as member:
            service.wait_until_read(member)
            if any(record.value == b"backlog" for record in list(member.records)):
                return [f"{service.topic} got a backlog after {restarts} restarts"]
        service.produce(0, ["backlog"])
    print(f"{service.topic}: no backlog", flush=True)
    return []


def run(cluster: Hosts, drivers: dict[str, Driver]) -> None:
    deployments = [(name, deploy) for name in drivers for deploy in [restart_on_quiet_partitions, start_before_the_topic]]
    deployments += [("confluent-kafka", deploy) for deploy in [restart_at_earliest_before_a_commit, restart_without_commits]]
    with ThreadPoolExecutor(len(deployments)) as pool:
        runs = [pool.submit(deploy, Service(cluster, drivers[name], f"{name}-{deploy.__name__}")) for name, deploy in deployments]
        problems = [problem for one in runs for problem in one.result()]
    assert not problems, "\n".join(problems)
