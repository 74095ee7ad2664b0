"""Apache Kafka as the source of a mirror.

The mirror logs in with SCRAM over TLS, and has only the permissions that a check grants. The checks' own clients use a plain
listener, as a super user.
"""
import contextlib
import shutil
from pathlib import Path

from harness import installs
from harness.apache import CLUSTER_ID
from harness.installs import installed, java
from harness.processes import Process, connect, kill, reserve_address, run, start, wait_for

from .link import Link
from .side import Settings, Side

USER, PASSWORD, MECHANISM = "mirror", "only-for-this-test", "SCRAM-SHA-512"
READ_TOPICS = "allow read topic literal *"
READ_SETTINGS = "allow describe_configs topic literal *"
READ_OFFSETS = "allow describe group literal *"
LEAST_PERMISSIONS = (READ_TOPICS, READ_SETTINGS, READ_OFFSETS)
START_SECONDS_MAX = 300

BROKER = """
log.dirs={data}
advertised.listeners=PLAINTEXT://{plain},SASL_SSL://{advertised}
sasl.enabled.mechanisms=SCRAM-SHA-512
listener.name.sasl_ssl.scram-sha-512.sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required;
connections.max.reauth.ms=30000
ssl.keystore.type=PKCS12
ssl.keystore.location={folder}/broker.p12
ssl.keystore.password={password}
super.users=User:ANONYMOUS
auto.create.topics.enable=false
auto.leader.rebalance.enable=false
min.insync.replicas={majority}
offsets.topic.replication.factor={replicas}
offsets.topic.num.partitions={replicas}
transaction.state.log.replication.factor={replicas}
transaction.state.log.min.isr={majority}
transaction.state.log.num.partitions={replicas}
transaction.abort.timed.out.transaction.cleanup.interval.ms=500
group.initial.rebalance.delay.ms=0
log.initial.task.delay.ms=0
log.cleaner.backoff.ms=200
log.cleaner.dedupe.buffer.size=4000000
log.retention.check.interval.ms=500
"""
KRAFT = """
node.id={number}
process.roles={roles}
listeners={listeners}
controller.quorum.voters={voters}
controller.listener.names=CONTROLLER
listener.security.protocol.map=PLAINTEXT:PLAINTEXT,SASL_SSL:SASL_SSL,CONTROLLER:PLAINTEXT
authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer
unclean.leader.election.interval.ms=1000
"""
WITH_ZOOKEEPER = """
broker.id={number}
listeners={listeners}
zookeeper.connect={zookeeper}
zookeeper.session.timeout.ms=60000
authorizer.class.name=kafka.security.auth.SimpleAclAuthorizer
"""


@installed("moving/older/pom.xml")
def older_kafka(folder: Path) -> None:
    installs.download_jars("moving/older/pom.xml", folder)


class Kafka(contextlib.AbstractContextManager["Kafka"]):
    """Brokers 1 to `replicas` are the voters and hold the internal topics. A check can launch further brokers."""

    jars = staticmethod(installs.jars)

    def __init__(self, folder: Path, replicas: int = 1, link: Link | None = None) -> None:
        folder.mkdir()
        self.folder, self.replicas, self.cluster_id = folder, replicas, CLUSTER_ID
        self.voters = {number: reserve_address() for number in range(1, replicas + 1)}
        self.plain, self.secured = ({number: reserve_address() for number in (1, 2, 3)} for _ in range(2))
        self.advertised = {number: link.add(address) if link else address for number, address in self.secured.items()}
        self.processes: dict[int, Process] = {}
        create_certificates(folder)
        (folder / "password").write_text(PASSWORD + "\n")

    def __exit__(self, *_: object) -> None:
        self.kill(*self.processes)
        for data in self.folder.glob("data-*"):
            shutil.rmtree(data)

    def section(self) -> Settings:
        """The settings of this source in Quire's configuration."""
        login = {"sasl_mechanism": MECHANISM, "user": USER, "password_file": str(self.folder / "password")}
        return {"bootstrap": [self.advertised[number] for number in self.voters], "ca_file": str(self.folder / "ca.pem"), **login}

    def launch(self, *numbers: int) -> None:
        """Starts these brokers, or the voters, and does not wait for them."""
        for number in numbers or self.voters:
            file, data = self.folder / f"{number}.properties", self.folder / f"data-{number}"
            shared = {"folder": self.folder, "password": PASSWORD, "replicas": self.replicas, "majority": self.replicas // 2 + 1}
            text = BROKER.format(data=data, plain=self.plain[number], advertised=self.advertised[number], **shared)
            listeners = f"PLAINTEXT://{self.plain[number]},SASL_SSL://{self.secured[number]}"
            file.write_text(text + self.membership(number, listeners))
            if not data.exists():
                self.format(file)
            self.processes[number] = start([*java("kafka.Kafka", jars=self.jars), file], self.folder / f"kafka-{number}.log")

    def membership(self, number: int, listeners: str) -> str:
        voters, roles = ",".join(f"{voter}@{address}" for voter, address in self.voters.items()), "broker"
        if number in self.voters:
            roles, listeners = "broker,controller", f"{listeners},CONTROLLER://{self.voters[number]}"
        return KRAFT.format(number=number, roles=roles, listeners=listeners, voters=voters)

    def format(self, properties: Path) -> None:
        user = f"{MECHANISM}=[name={USER},password={PASSWORD}]"
        run(*java("kafka.tools.StorageTool"), "format", "-t", self.cluster_id, "-c", properties, "--add-scram", user)

    def kill(self, *numbers: int) -> None:
        for number in numbers:
            kill(self.processes.pop(number))

    def ready(self) -> Side:
        """Waits until the running brokers are registered, and all their replicas are in sync."""
        running = self.processes.keys() & self.plain.keys()
        for number in running:
            wait_for(f"Kafka's broker {number}", lambda: connect(self.secured[number]), START_SECONDS_MAX).close()
        side = Side(",".join(self.plain[number] for number in self.voters), self.replicas, self.folder)

        def is_whole() -> bool:
            partitions = [partition for topic in side.topics().values() for partition in topic.values()]
            return all(set(one.isrs) == running & set(one.replicas) for one in partitions) and set(side.brokers()) == running

        wait_for("Kafka's replicas", is_whole, START_SECONDS_MAX)
        return side


class OlderKafka(Kafka):
    """One broker of Kafka 2.1. Its ZooKeeper is process 0."""

    jars = staticmethod(older_kafka)

    def membership(self, number: int, listeners: str) -> str:
        return WITH_ZOOKEEPER.format(number=number, listeners=listeners, zookeeper=self.voters[1])

    def format(self, properties: Path) -> None:
        address, file = self.voters[1], self.folder / "zookeeper.properties"
        host, port = address.split(":")
        file.write_text(f"dataDir={self.folder}/data-0\nclientPortAddress={host}\nclientPort={port}\nadmin.enableServer=false\n")
        server = java("org.apache.zookeeper.server.ZooKeeperServerMain", jars=self.jars)
        self.processes[0] = start([*server, file], self.folder / "zookeeper.log")
        wait_for("ZooKeeper", lambda: connect(address)).close()
        user = ("--entity-type", "users", "--entity-name", USER, "--add-config", f"{MECHANISM}=[password={PASSWORD}]")
        run(*java("kafka.admin.ConfigCommand", jars=self.jars), "--zookeeper", address, "--alter", *user)


def create_certificates(folder: Path) -> None:
    """An authority in ca.pem, and a certificate for all brokers in broker.p12."""
    new = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2"
    extensions = "-addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE"
    for command in (
        f"{new} -subj /CN=authority -keyout ca.key -out ca.pem",
        f"{new} -subj /CN=broker -keyout broker.key -out broker.pem -CA ca.pem -CAkey ca.key {extensions}",
        f"pkcs12 -export -in broker.pem -inkey broker.key -out broker.p12 -passout pass:{PASSWORD}",
    ):
        run("openssl", *command.split(), cwd=folder)
