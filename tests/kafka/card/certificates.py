"""Certificates from the usual recipes, presented to Apache Kafka and to Quire.

Quire must admit each one that Kafka admits, under the same principal, or its log must name the cause.
"""
import time
from pathlib import Path

from harness.apache import standalone_kafka
from harness.company import AUTHORITY, CLIENT, P256, SERVER, STORE_PASSWORD, Company, for_driver, tls_settings
from harness.processes import assert_equal, reserve_address, wait_for
from harness.quire import Quire
from oracle.connection import Connection

from .clients import CLIENTS
from .driver import Driver, Job, Session

TOPIC = "ledger"
RULES = "RULE:^CN=(.*?),OU=(prod|test),.*$/$1.$2/L, RULE:^CN=(.*?),CN=Users,.*$/$1/, DEFAULT"
# librdkafka repeats a refused handshake until its request times out.
REFUSAL_SECONDS = 40
# The words in Quire's log for each certificate that it refuses. It admits the others.
REFUSED = {
    "version-1": "version 3",
    "critical-policy": "critical extension",
    "marked-authority": "CA:FALSE",
    "sha-1": "SHA-256",
    "rsa-1024": "2048 bits",
    "server-only": "clientAuth",
    "expired": "has expired",
    "lone-leaf": "intermediate",
    "stranger": "not trusted",
}
KAFKA = """
ssl.client.auth=required
ssl.keystore.type=PKCS12
ssl.keystore.location={folder}/broker.p12
ssl.keystore.password={password}
ssl.truststore.type=PEM
ssl.truststore.location={folder}/trusted.pem
ssl.principal.mapping.rules={rules}
authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer
super.users=User:ANONYMOUS
"""


def issue_all(company: Company) -> list[str]:
    """Returns the certificates' names. Each subject has its name."""
    company.create_root("root")
    company.create_root("other-root")
    company.issue("broker", "/CN=localhost", extensions=SERVER)
    company.issue("issuing", "/CN=issuing", extensions=AUTHORITY)

    company.issue("openssl", "/C=DE/O=Shop/OU=prod/CN=OpenSSL")
    company.issue("namesake", "/C=DE/O=Shop/OU=test/CN=namesake")
    company.issue("escaped", "/C=DE/ST=Köln/O=Shop, Inc./CN=escaped+UID=7/emailAddress=ops@shop.example")
    company.issue("p-256", "/CN=p-256", key=P256)
    company.issue("p-521", "/CN=p-521", key=P256.replace("256", "521"), options="-sha512")
    company.issue("ed25519", "/CN=ed25519", key="ed25519")
    company.issue("pss", "/CN=pss", options="-sigopt rsa_padding_mode:pss -sigopt rsa_pss_saltlen:digest")
    company.issue("version-1", "/CN=version-1", extensions="")
    company.issue("critical-policy", "/CN=critical-policy", extensions="certificatePolicies=critical,2.5.29.32.0")
    company.issue("marked-authority", "/CN=marked-authority", extensions="basicConstraints=critical,CA:TRUE")
    company.issue("sha-1", "/CN=sha-1", options="-sha1")
    company.issue("rsa-1024", "/CN=rsa-1024", key="rsa:1024")
    company.issue("server-only", "/CN=server-only", extensions="extendedKeyUsage=serverAuth")
    company.issue("expired", "/CN=expired", options="-days 0")
    company.issue("stranger", "/CN=stranger", issuer="other-root")
    company.issue("lone-leaf", "/CN=lone-leaf", issuer="issuing")
    company.openssl("x509 -in lone-leaf.pem -out lone-leaf.pem")
    company.export("lone-leaf")

    # cert-manager's layout has a key in PKCS #1, and the intermediate in the certificate's file.
    usages = "keyUsage=critical,digitalSignature,keyEncipherment\nbasicConstraints=critical,CA:FALSE\nsubjectAltName=DNS:a.shop.svc"
    company.issue("cert-manager", "/CN=cert-manager", issuer="issuing", extensions=usages)
    company.openssl("rsa -in cert-manager.key -traditional -out cert-manager.key")

    # Windows adds the extension of its template, and exports with 3DES.
    template = f"{CLIENT}\n1.3.6.1.4.1.311.20.2=ASN1:BMPSTRING:User\nsubjectAltName=otherName:msUPN;UTF8:windows@corp.example"
    company.issue("windows", "/DC=example/DC=corp/CN=Users/CN=windows", extensions=template)
    company.export("windows", "-keypbe PBE-SHA1-3DES -certpbe PBE-SHA1-3DES -macalg sha1")
    company.file("windows.key").unlink()

    # keytool's two recipes: a request that the authority signs, and a self-signed certificate that the brokers trust.
    for name in ("keytool", "self-signed"):
        store = f"-keystore {name}.jks -storetype JKS -alias client -keypass {STORE_PASSWORD}"
        company.keytool(f"-genkeypair -keyalg RSA -validity 90 {store}", "-dname", f"CN={name}, OU=Unknown, O=Unknown, C=Unknown")
    company.keytool("-certreq -keystore keytool.jks -alias client -file keytool.csr")
    company.sign("keytool", "root", CLIENT)
    company.keytool("-importcert -keystore keytool.jks -alias root -file root.pem")
    company.keytool("-importcert -keystore keytool.jks -alias client -file keytool.pem")
    company.keytool("-exportcert -rfc -keystore self-signed.jks -alias client -file self-signed.pem")
    for name in ("keytool", "self-signed"):
        company.keytool(f"-importkeystore -srckeystore {name}.jks -srcstorepass {STORE_PASSWORD} -destkeystore {name}.p12")

    company.file("trusted.pem").write_text(company.join("root.pem", "self-signed.pem"))
    company.file("chain.pem").write_text(company.join("broker.pem", "root.pem"))
    return sorted({store.stem for store in company.folder.glob("*.p12")} - {"broker", "issuing"})


class CompanyBroker(Quire):
    """A standalone broker that trusts the company's authority, and logs every refusal."""

    name = "dev"
    replicas = 1

    def start(self) -> None:
        self.company = Company(self.folder / "company")
        self.certificates = issue_all(self.company)
        self.address = reserve_address()
        variables = {
            "QUIRE_KAFKA_LISTEN": f"m={self.address}",
            "QUIRE_KAFKA_SECURITY": "m=mtls",
            "QUIRE_TLS_CERTIFICATE": str(self.company.file("chain.pem")),
            "QUIRE_TLS_KEY": str(self.company.file("broker.key")),
            "QUIRE_TLS_CLIENT_AUTHORITIES": str(self.company.file("trusted.pem")),
            "QUIRE_TLS_PRINCIPAL_MAPPING_RULES": RULES,
            "QUIRE_AUDIT_ENABLED": "true",
            "RUST_LOG": "info,quire_services::metrics=debug",
        }
        self.start_broker(1, "--data", self.folder / "data", "--listen", "127.0.0.1:0", "--no-admin", variables=variables)
        self.import_profile("data")

    def logins(self, result: str) -> list[dict[str, str]]:
        return [record for record in self.json("audit", "--action", "login", "--result", result) if record["protocol"] == "kafka"]


def store_of(company: Company, library: str, name: str) -> Path:
    if library == "java":
        return next(store for kind in ("jks", "p12") if (store := company.file(f"{name}.{kind}")).exists())
    return company.file(f"{name}.pem" if company.file(f"{name}.key").exists() else f"{name}.p12")


def list_topics(quire: CompanyBroker, client: str, command: list[object], address: str) -> dict[str, list[str]]:
    """Returns the topics that each admitted certificate sees."""
    library = "java" if client == "java" else "librdkafka"
    with Driver(command, quire.folder / "driver.log") as driver:
        session = Session(next(one for one in CLIENTS if one.name == client), driver, address, TOPIC)
        jobs: dict[str, Job] = {}
        for name in quire.certificates:
            settings = tls_settings(library, quire.company.file("root.pem"), store_of(quire.company, library, name))
            jobs[name] = session.start("topics", access=for_driver(library, settings))

        def have_ended(names: list[str]) -> bool:
            return all(jobs[name].events["done"] or jobs[name].events["failed"] for name in names)

        wait_for("the usual certificates", lambda: have_ended([name for name in jobs if name not in REFUSED]))
        deadline = time.monotonic() + REFUSAL_SECONDS
        wait_for("the others", lambda: have_ended(list(jobs)) or time.monotonic() > deadline)
        return {name: job.events["done"][0] for name, job in jobs.items() if job.events["done"]}


def allow_in_kafka(address: str, principals: set[str]) -> None:
    topic = {"ResourceType": 2, "ResourceName": TOPIC, "ResourcePatternType": 3}
    describe = topic | {"Host": "*", "Operation": 8, "PermissionType": 3}
    with Connection(address) as connection:
        connection.call("CreateTopics", 5, Topics=[{"Name": TOPIC, "NumPartitions": 1, "ReplicationFactor": 1}], timeoutMs=60_000)
        created = connection.call("CreateAcls", 2, Creations=[describe | {"Principal": f"User:{name}"} for name in principals])
    assert_equal({result["ErrorCode"] for result in created["Results"]}, {0})


def compare(quire: Quire, client: str, command: list[object]) -> None:
    assert isinstance(quire, CompanyBroker)
    admitted = list_topics(quire, client, command, quire.address).keys()
    # A newer OpenSSL writes version 3 in any case.
    assert_equal(admitted - {"version-1"}, set(quire.certificates) - REFUSED.keys())
    principals = {login["principal"] for login in quire.logins("ok")}
    assert_equal(len(principals), len(admitted))

    properties = KAFKA.format(folder=quire.company.folder, password=STORE_PASSWORD, rules=RULES)
    with standalone_kafka(quire.folder / "kafka", security="SSL", properties=properties) as kafka:
        allow_in_kafka(kafka.address, principals)
        in_kafka = list_topics(quire, client, command, kafka.secured[1])

    # Kafka shows the topic only to the principals that Quire has found.
    assert_equal({name: in_kafka.get(name) for name in admitted}, dict.fromkeys(admitted, [TOPIC]))
    lines = (quire.folder / "broker-1.log").read_text().splitlines()
    audited = {login["resource"]: login["error"] for login in quire.logins("refused")}
    for name in in_kafka.keys() - admitted:
        assert any(f"CN={name}," in line and REFUSED[name] in line for line in lines), f"the log does not explain {name}"
        assert REFUSED[name] in audited[f"CN={name}"], f"the audit log does not explain {name}"
    print(f"certificates: both admit {len(admitted)}; only Kafka admits {', '.join(sorted(in_kafka.keys() - admitted))}")


def with_java(quire: Quire, command: list[object]) -> None:
    compare(quire, "java", command)


def with_librdkafka(quire: Quire, command: list[object]) -> None:
    compare(quire, "confluent-kafka", command)
