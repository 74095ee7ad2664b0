"""The launcher of Apache Kafka. Its brokers listen on loopback."""
import contextlib
import shutil
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Self

from . import installs
from .installs import LIGHT_JVM, java
from .processes import Process, connect, kill, reserve_address, run, start, wait_for

BROKERS = (1, 2, 3)
START_SECONDS_MAX = 300
CLUSTER_ID = "cXVpcmUtdGVzdHMtcGVlcg"
# The heap and the collector of Apache's start script.
KAFKA_JVM = ["-Xms1g", "-Xmx1g", "-XX:+UseG1GC", "-XX:MaxGCPauseMillis=20", "-XX:InitiatingHeapOccupancyPercent=35"]
DELETE_SOON = "log.initial.task.delay.ms=0\nlog.segment.delete.delay.ms=500\n"
# Lets share groups have short locks and heartbeats, and assigns their members at once.
QUICK_SHARE_GROUPS = """
share.coordinator.state.topic.num.partitions=1
group.share.min.heartbeat.interval.ms=500
group.share.min.record.lock.duration.ms=1000
group.share.assignment.interval.ms=0
group.share.assignor.offload.enable=false
"""
QUICK_COORDINATORS = """
transaction.abort.timed.out.transaction.cleanup.interval.ms=500
group.consumer.assignment.interval.ms=0
group.consumer.assignor.offload.enable=false
"""
BROKER = """
log.dirs={data}
offsets.topic.replication.factor={replicas}
offsets.topic.num.partitions=1
transaction.state.log.replication.factor={replicas}
transaction.state.log.min.isr={majority}
transaction.state.log.num.partitions=1
share.coordinator.state.topic.replication.factor={replicas}
share.coordinator.state.topic.min.isr={majority}
group.initial.rebalance.delay.ms=0
"""
KRAFT = """
node.id={number}
process.roles={roles}
listeners={listeners}
controller.quorum.voters={voters}
controller.listener.names=CONTROLLER
listener.security.protocol.map=PLAINTEXT:PLAINTEXT,SSL:SSL,SASL_PLAINTEXT:SASL_PLAINTEXT,SASL_SSL:SASL_SSL,CONTROLLER:{protocol}
inter.broker.listener.name={protocol}
"""


class ApacheKafka:
    """A cluster whose processes end with its `with` block.

    Brokers 1 to `replicas` are the voters and hold the internal topics. A check can launch the other `BROKERS`.
    Each broker listens at its address in `plain`. If `security` names a protocol, it also listens at its address in `secured`.
    The lines of `properties` override the defaults.
    """

    jars = staticmethod(installs.jars)
    format_options: tuple[str, ...] = ()

    def __init__(
        self,
        folder: Path,
        replicas: int = 1,
        *,
        jvm: list[str] = LIGHT_JVM,
        security: str | None = None,
        peer_security: str = "PLAINTEXT",
        properties: str = "",
    ) -> None:
        folder.mkdir(exist_ok=True)
        self.folder = folder
        self.replicas = replicas
        self.jvm = jvm
        self.security = security
        self.peer_security = peer_security
        self.properties = properties
        self.cluster_id = CLUSTER_ID
        self.voters = {number: reserve_address() for number in BROKERS[:replicas]}
        self.plain = {number: reserve_address() for number in BROKERS}
        self.secured = {number: reserve_address() for number in BROKERS if security}
        self.address = ",".join(self.plain[number] for number in self.voters)
        self.processes: dict[int, Process] = {}

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.kill(*self.processes)
        for data in self.folder.glob("data-*"):
            shutil.rmtree(data)

    def launch(self, *numbers: int) -> None:
        """Starts these brokers, or the voters, and does not wait for them."""
        numbers = numbers or tuple(self.voters)
        with ThreadPoolExecutor() as pool:
            files = list(pool.map(self.prepare, numbers))
        command = java("kafka.Kafka", jvm=self.jvm, jars=self.jars)
        for number, file in zip(numbers, files):
            self.processes[number] = start([*command, file], self.folder / f"kafka-{number}.log")

    def kill(self, *numbers: int) -> None:
        for number in numbers:
            kill(self.processes.pop(number))

    def running(self) -> set[int]:
        return self.processes.keys() & BROKERS

    def wait_until_listening(self) -> None:
        for number in self.running():
            for address in self.listeners(number).values():
                wait_for(f"Kafka's broker {number}", lambda: connect(address), START_SECONDS_MAX).close()

    def listeners(self, number: int) -> dict[str, str]:
        """A broker's addresses for clients, by protocol."""
        listeners = {"PLAINTEXT": self.plain[number]}
        if self.security:
            listeners[self.security] = self.secured[number]
        return listeners

    def prepare(self, number: int) -> Path:
        """Returns the file with a broker's configuration. A new broker also gets its data directory."""
        file = self.folder / f"{number}.properties"
        file.write_text(self.configuration(number))
        if not self.data(number).exists():
            self.format(file)
        return file

    def data(self, number: int) -> Path:
        return self.folder / f"data-{number}"

    def configuration(self, number: int) -> str:
        defaults = BROKER.format(data=self.data(number), replicas=self.replicas, majority=majority(self.replicas))
        listeners = ",".join(f"{protocol}://{address}" for protocol, address in self.listeners(number).items())
        return defaults + self.membership(number, listeners) + self.properties

    def membership(self, number: int, listeners: str) -> str:
        voters = ",".join(f"{voter}@{address}" for voter, address in self.voters.items())
        roles = "broker"
        if number in self.voters:
            roles += ",controller"
            listeners += f",CONTROLLER://{self.voters[number]}"
        return KRAFT.format(number=number, roles=roles, listeners=listeners, voters=voters, protocol=self.peer_security)

    def format(self, properties: Path) -> None:
        run(*java("kafka.tools.StorageTool"), "format", "-t", self.cluster_id, "-c", properties, *self.format_options)


@contextlib.contextmanager
def standalone_kafka(
    folder: Path, *, jvm: list[str] = LIGHT_JVM, security: str | None = None, properties: str = ""
) -> Iterator[ApacheKafka]:
    """One running broker, whose coordinators assign members and abort expired transactions without their usual pauses."""
    with ApacheKafka(folder, jvm=jvm, security=security, properties=QUICK_COORDINATORS + QUICK_SHARE_GROUPS + properties) as kafka:
        kafka.launch()
        kafka.wait_until_listening()
        yield kafka


def majority(replicas: int) -> int:
    return replicas // 2 + 1
