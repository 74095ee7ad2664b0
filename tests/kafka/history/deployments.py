"""Services with their libraries' defaults are deployed on quiet partitions and new topics. Their groups must skip no record."""
import contextlib
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

from card.driver import Driver, Job
from harness.processes import wait_for

from .hosts import Hosts

PARTITIONS = 3
RECORDS_PER_PARTITION = 5
# librdkafka finds a new topic at its next refresh of the metadata, which is due after five minutes.
DISCOVERY_SECONDS_MAX = 400
# A consumer that waits for its topic is no member, so the brokers cannot show that it has started.
START_SECONDS = 15


class Service:
    def __init__(self, cluster: Hosts, driver: Driver, topic: str) -> None:
        self.cluster, self.driver, self.topic = cluster, driver, topic

    @contextlib.contextmanager
    def running(self) -> Iterator[Job]:
        with Job(self.driver, {"do": "join", "brokers": self.cluster.address, "topic": self.topic, "unconfigured": True}) as member:
            yield member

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

        def has_read() -> bool:
            service.produce(0, ["first"])
            return bool(member.records)

        wait_for(f"the first record of {service.topic}", has_read)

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


def run(cluster: Hosts, drivers: dict[str, Driver]) -> None:
    deployments = {"quiet": restart_on_quiet_partitions, "new": start_before_the_topic}
    with ThreadPoolExecutor(len(drivers) * len(deployments)) as pool:
        runs = [
            pool.submit(deploy, Service(cluster, driver, f"{name}-{kind}"))
            for name, driver in drivers.items()
            for kind, deploy in deployments.items()
        ]
        problems = [problem for one in runs for problem in one.result()]
    assert not problems, "\n".join(problems)
