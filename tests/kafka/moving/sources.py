"""Apache Kafka as the source of a mirror.

The mirror logs in with SCRAM over TLS, and has only the permissions that a check grants. The checks' own clients use a plain
listener, as a super user.
"""
from pathlib import Path

from harness import installs
from harness.apache import START_SECONDS_MAX, ApacheKafka, majority
from harness.installs import installed, java
from harness.processes import connect, run, start, wait_for
from harness.relay import Relay

from .side import Settings, Side

USER = "mirror"
PASSWORD = "only-for-this-test"
MECHANISM = "SCRAM-SHA-512"
READ_TOPICS = "allow read topic literal *"
READ_SETTINGS = "allow describe_configs topic literal *"
READ_OFFSETS = "allow describe group literal *"
LEAST_PERMISSIONS = (READ_TOPICS, READ_SETTINGS, READ_OFFSETS)

SOURCE = """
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
offsets.topic.num.partitions={replicas}
transaction.state.log.num.partitions={replicas}
transaction.abort.timed.out.transaction.cleanup.interval.ms=500
log.initial.task.delay.ms=0
log.cleaner.backoff.ms=200
log.cleaner.dedupe.buffer.size=4000000
log.retention.check.interval.ms=500
"""
WITH_KRAFT = """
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


class Kafka(ApacheKafka):
    """With a `link`, the mirror reaches the brokers through it."""

    format_options = ("--add-scram", f"{MECHANISM}=[name={USER},password={PASSWORD}]")

    def __init__(self, folder: Path, replicas: int = 1, link: Relay | None = None) -> None:
        properties = SOURCE.format(folder=folder, password=PASSWORD, replicas=replicas, majority=majority(replicas))
        super().__init__(folder, replicas, security="SASL_SSL", properties=properties)
        self.advertised = {number: link.add(address) if link else address for number, address in self.secured.items()}
        create_certificates(folder)
        (folder / "password").write_text(PASSWORD + "\n")

    def section(self) -> Settings:
        """The settings of this source in Quire's configuration."""
        login = {"sasl_mechanism": MECHANISM, "user": USER, "password_file": str(self.folder / "password")}
        return {"bootstrap": [self.advertised[number] for number in self.voters], "ca_file": str(self.folder / "ca.pem"), **login}

    def configuration(self, number: int) -> str:
        advertised = f"advertised.listeners=PLAINTEXT://{self.plain[number]},SASL_SSL://{self.advertised[number]}\n"
        return super().configuration(number) + advertised

    def membership(self, number: int, listeners: str) -> str:
        return super().membership(number, listeners) + WITH_KRAFT

    def ready(self) -> Side:
        """Waits until the running brokers are registered, and all their replicas are in sync."""
        self.wait_until_listening()
        running = self.running()
        side = Side(self.address, self.replicas, self.folder)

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
        address = self.voters[1]
        file = self.folder / "zookeeper.properties"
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
