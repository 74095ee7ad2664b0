"""Java, librdkafka and Rust services run through a change of password and of the company's authority, as in security.md."""
import contextlib
import shutil
import tomllib
from pathlib import Path

from harness.company import SERVER, Company, for_driver, tls_settings
from harness.processes import SECONDS_MAX, assert_equal, kill, reserve_address, start, wait_for
from harness.quire import Cluster, Quire, binary
from harness.records import Record, contents, numbered

from . import clients
from .driver import Driver, Job, Session

OLD_PASSWORD, NEW_PASSWORD = "the-password-of-2026", "the-password-of-2027"
# A connected Rust client asks once a minute.
PROFILE_SECONDS_MAX = 180
SCRAM_MODULE = "org.apache.kafka.common.security.scram.ScramLoginModule"
LOGIN_FAILURES = ("a client's handshake failed", "another authority", "the login of", "revoked")


class CompanyCluster(Cluster):
    """Presents the company's certificate, and admits passwords and the company's certificates."""

    def start(self) -> None:
        self.company = Company(self.folder / "company")
        for root in ("old", "new"):
            self.company.create_root(root)
            self.company.issue(f"broker-{root}", "/CN=localhost", root, extensions=SERVER)
            self.company.issue(f"reports-{root}", "/CN=reports", root)
        self.install("tls.pem", "broker-old.key", "broker-old.pem", "old.pem")
        self.install("authorities.pem", "old.pem")
        self.env |= {
            "QUIRE_TLS_CERTIFICATE": str(self.folder / "tls.pem"),
            "QUIRE_TLS_KEY": str(self.folder / "tls.pem"),
            "QUIRE_TLS_CLIENT_AUTHORITIES": str(self.folder / "authorities.pem"),
        }
        super().start()

    def install(self, file: str, *parts: str) -> None:
        (self.folder / "next.pem").write_text(self.company.join(*parts))
        (self.folder / "next.pem").replace(self.folder / file)

    def listeners(self) -> dict[str, dict[str, str]]:
        self.at = {kind: reserve_address() for kind in ("mtls", "sasl_tls")}
        return {"listen": self.at, "security": {kind: kind for kind in self.at}}

    def grant(self) -> None:
        may = [word for operation in ("produce", "consume", "join") for word in ("--may", f"{operation}:*")]
        self("user", "create", "billing", *may, "--password-file", "-", "--out", self.folder / "billing.toml", input=OLD_PASSWORD)
        for operation in ("produce", "consume", "join"):
            self("acl", "add", "reports", operation)

    def logins(self, principal: str) -> set[str]:
        """The issuers of the principal's connections, or else their kinds of credentials."""
        return {one["issuer"] or one["credential"] for one in self.json("user", "describe", principal)[0]["connections"]}

    def roots_of(self, number: int) -> str:
        address = tomllib.loads((self.folder / f"{number}.toml").read_text())["network"]["listen"]
        return self("cluster", "authority", "show", "--pem", "--broker", address)

    def count_in_logs(self, words: str) -> int:
        return sum(words in log.read_text() for log in self.folder.glob("broker*.log"))


class KafkaService:
    """A producer and a group's member, which a deployment replaces."""

    def __init__(self, cluster: CompanyCluster, driver: Driver, client: str, listener: str) -> None:
        self.cluster = cluster
        self.library = "java" if client == "java" else "librdkafka"
        self.listener = listener
        topic = f"{self.library}-{listener}"
        cluster.create(topic)
        self.session = Session(next(one for one in clients.CLIENTS if one.name == client), driver, cluster.at[listener], topic)
        self.jobs = contextlib.ExitStack()
        self.producer: Job
        self.member: Job
        self.sent: list[Record] = []

    def deploy(self, password: str, roots: Path, authority: str) -> None:
        self.jobs.close()
        if self.listener == "mtls":
            settings = tls_settings(self.library, roots, self.cluster.company.file(f"reports-{authority}.p12"))
        else:
            settings = tls_settings(self.library, roots) | {"security.protocol": "SASL_SSL", "sasl.mechanism": "SCRAM-SHA-512"}
            if self.library == "java":
                settings["sasl.jaas.config"] = f'{SCRAM_MODULE} required username="billing" password="{password}";'
            else:
                settings |= {"sasl.username": "billing", "sasl.password": password}
        access = for_driver(self.library, settings)
        self.producer = self.jobs.enter_context(self.session.producer(idempotent=True, access=access))
        self.member = self.jobs.enter_context(self.session.member(access=access))

    def pass_record(self) -> None:
        records = numbered(len(self.sent), len(self.sent) + 1)
        self.sent += records
        self.producer.send(records)
        self.producer.acknowledged()
        self.member.wait("the record", lambda: contents(self.member.records[-1:]) == contents(records))


class RustService(contextlib.AbstractContextManager["RustService"]):
    """`quire produce` and `quire consume` with the user's profile. They are never restarted."""

    def __init__(self, cluster: CompanyCluster) -> None:
        cluster.create("rust")
        self.profile = cluster.folder / "billing.toml"
        self.output = cluster.folder / "rust-consumer.log"
        common = ["rust", "--profile", self.profile]
        self.producer = start([binary(), "produce", *common], cluster.folder / "rust-producer.log", env=cluster.env)
        self.consumer = start([binary(), "consume", *common, "--group", "rust"], self.output, env=cluster.env)
        self.sent = 0

    def __exit__(self, has_failed: object, *_: object) -> None:
        try:
            if not has_failed:
                assert self.consumer.poll() is None, "the Rust consumer has ended"
                self.producer.communicate(timeout=SECONDS_MAX)
                assert_equal(self.producer.returncode, 0)
        finally:
            kill(self.producer)
            kill(self.consumer)

    def pass_record(self) -> None:
        self.sent += 1
        line = f"record {self.sent}\n"
        assert self.producer.stdin
        self.producer.stdin.write(line.encode())
        self.producer.stdin.flush()
        wait_for("the Rust consumer's record", lambda: line in self.output.read_text())


def rotate(cluster: Quire, java: list[object]) -> None:
    assert isinstance(cluster, CompanyCluster)
    with contextlib.ExitStack() as stack:
        commands = {"java": java, "confluent-kafka": clients.python("drive_confluent.py")()}
        drivers = {name: stack.enter_context(Driver(command, cluster.folder / f"{name}.log")) for name, command in commands.items()}
        services = [KafkaService(cluster, drivers[name], name, listener) for name in drivers for listener in cluster.at]
        rust = stack.enter_context(RustService(cluster))
        roots = Path(shutil.copy(cluster.company.file("old.pem"), cluster.folder / "old-roots.pem"))

        def pass_records() -> None:
            for service in services:
                service.pass_record()
            rust.pass_record()

        def deploy(password: str, authority: str) -> None:
            for service in services:
                service.deploy(password, roots, authority)
            pass_records()

        def restart_brokers() -> None:
            """Makes every client log in again."""
            for number in cluster.BROKERS:
                process = cluster.processes.pop(number)
                process.terminate()
                assert_equal(process.wait(SECONDS_MAX), 0)
                cluster.heal()
            pass_records()

        deploy(OLD_PASSWORD, "old")
        cluster("user", "password", "billing", "--password-file", "-", "--keep-old-password", "1h", input=NEW_PASSWORD)
        restart_brokers()
        assert_equal(cluster.logins("billing"), {"profile", "old password"})
        deploy(NEW_PASSWORD, "old")
        wait_for("the last old password", lambda: cluster.logins("billing") == {"profile", "password"})
        cluster("user", "password", "billing", "--password-file", "-", input=NEW_PASSWORD)
        pass_records()

        cluster.install("authorities.pem", "old.pem", "new.pem")
        cluster.install("tls.pem", "broker-old.key", "broker-old.pem", "old.pem", "new.pem")
        new_root = cluster.company.join("new.pem")
        wait_for("every broker's reload", lambda: all(new_root in cluster.roots_of(number) for number in cluster.BROKERS))
        wait_for("the service's profile", lambda: new_root in rust.profile.read_text(), PROFILE_SECONDS_MAX)
        roots = cluster.folder / "both-roots.pem"
        roots.write_text(cluster("cluster", "authority", "show", "--pem"))
        assert new_root in roots.read_text()
        deploy(NEW_PASSWORD, "new")
        wait_for("the last old certificate", lambda: cluster.logins("reports") == {"new"})

        cluster.install("tls.pem", "broker-new.key", "broker-new.pem", "new.pem")
        cluster.install("authorities.pem", "new.pem")
        wait_for("the new certificate", lambda: cluster.count_in_logs("loaded a new tls.certificate") == len(cluster.BROKERS))
        restart_brokers()
        for service in services:
            service.jobs.close()
    assert_equal({words: cluster.count_in_logs(words) for words in LOGIN_FAILURES}, dict.fromkeys(LOGIN_FAILURES, 0))
