"""The card's rows for OAuth tokens, and for users that Apache's tool manages."""
import re
import time
from collections.abc import Callable
from typing import Any

from harness import issuer
from harness.installs import java
from harness.processes import assert_equal, run, wait_for
from harness.quire import Quire
from harness.records import contents, numbered

from .clients import CLIENTS
from .driver import Driver, Session
from .security import PASSWORD, SecuredCluster, access

SERVICE, AUDIENCE, TOPIC = "invoicer", "quire", "invoices"
LEEWAY_SECONDS = 3

# Adds the settings for a token with some audience to those for TLS.
Access = Callable[["OAuthCluster", str], Any]


class OAuthCluster(SecuredCluster):
    """Accepts the tokens of an issuer of its own, and logs all that it can."""

    def start(self) -> None:
        self.issuer = issuer.Issuer(self.folder / "issuer")
        self.env |= {
            "QUIRE_OAUTH_ISSUER": issuer.NAME,
            "QUIRE_OAUTH_AUDIENCES": AUDIENCE,
            "QUIRE_OAUTH_JWKS": self.issuer.jwks_url,
            "QUIRE_OAUTH_AUTHORITIES": str(self.issuer.authority),
            "QUIRE_OAUTH_PRINCIPAL_CLAIM": "azp",
            "QUIRE_OAUTH_LEEWAY_MS": f"{LEEWAY_SECONDS}s",
            "RUST_LOG": "info,quire_kafka_listener=trace,quire_node::oauth=trace,quire_services::metrics=debug",
        }
        super().start()

    def __exit__(self, has_failed: object, *more: object) -> None:
        with self.issuer:
            super().__exit__(has_failed, *more)

    def logged(self) -> str:
        return "".join(log.read_text() for log in self.folder.glob("broker*.log"))


def java_access(cluster: OAuthCluster, audience: str) -> str:
    package = "org.apache.kafka.common.security.oauthbearer"
    return f"""{cluster.client_config("java", "tls")}
        bootstrap.servers={cluster.at["sasl_tls"]}
        security.protocol=SASL_SSL
        sasl.mechanism=OAUTHBEARER
        sasl.jaas.config={package}.OAuthBearerLoginModule required extension_team="billing";
        sasl.login.callback.handler.class={package}.OAuthBearerLoginCallbackHandler
        sasl.oauthbearer.token.endpoint.url={cluster.issuer.token_url}
        sasl.oauthbearer.client.credentials.client.id={SERVICE}
        sasl.oauthbearer.client.credentials.client.secret={issuer.SECRET}
        sasl.oauthbearer.scope={audience}
        sasl.login.refresh.window.factor=0.6
        sasl.login.refresh.min.period.seconds=0
        sasl.login.refresh.buffer.seconds=0
    """


def librdkafka_access(cluster: OAuthCluster, audience: str) -> dict[str, str]:
    return {
        **access(cluster, "python", "tls", ""),
        "bootstrap.servers": cluster.at["sasl_tls"],
        "security.protocol": "SASL_SSL",
        "sasl.mechanism": "OAUTHBEARER",
        "sasl.oauthbearer.method": "oidc",
        "sasl.oauthbearer.token.endpoint.url": cluster.issuer.token_url,
        "sasl.oauthbearer.client.id": SERVICE,
        "sasl.oauthbearer.client.secret": issuer.SECRET,
        "sasl.oauthbearer.scope": audience,
        "sasl.oauthbearer.extensions": "team=billing",
    }


def with_java(quire: Quire, command: list[object]) -> None:
    assert isinstance(quire, OAuthCluster)
    allowed = f"-Dorg.apache.kafka.sasl.oauthbearer.allowed.urls={quire.issuer.token_url}"
    outlast_tokens(quire, "java", [command[0], allowed, *command[1:]], java_access)


def with_librdkafka(quire: Quire, command: list[object]) -> None:
    assert isinstance(quire, OAuthCluster)
    outlast_tokens(quire, "confluent-kafka", command, librdkafka_access)


def outlast_tokens(cluster: OAuthCluster, name: str, command: list[object], settings: Access) -> None:
    cluster.create(TOPIC)
    for operation, option in (("produce", "--prefix"), ("consume", "--prefix"), ("join", "--group")):
        cluster("acl", "add", SERVICE, operation, option, TOPIC)
    with Driver(command, cluster.folder / "driver.log") as driver:
        client = Session(next(one for one in CLIENTS if one.name == name), driver, cluster.at["sasl_tls"], TOPIC)
        valid = settings(cluster, AUDIENCE)
        with client.producer(idempotent=True, access=valid) as producer, client.member(access=valid) as member:

            def pass_record() -> None:
                producer.send(numbered(len(producer.sent), 1))
                member.read(len(producer.sent))

            pass_record()
            cluster.issuer.rotate()
            old_tokens_end = time.monotonic() + issuer.TOKEN_SECONDS + LEEWAY_SECONDS
            while time.monotonic() < old_tokens_end:
                pass_record()
                time.sleep(0.2)
            pass_record()
            assert_equal(contents(member.records), contents(producer.acknowledged()))
        renewed = set(re.findall(r"re-authenticated.*address=(\S+)", cluster.logged()))
        assert len(renewed) >= 2, f"the producer and the consumer did not both renew a session: {renewed}"

        client.producer(access=settings(cluster, "another-service")).send(numbered(0, 1))
        wait_for("the refusal of another audience", lambda: "oauth.audiences" in cluster.logged())
    logged = cluster.logged()
    assert not any(part in logged for token in cluster.issuer.tokens for part in token.split(".")), "a token was logged"


def config_command() -> list[object]:
    return java("org.apache.kafka.tools.ConfigCommand")


def manage_user(quire: Quire, command: list[object]) -> None:
    assert isinstance(quire, SecuredCluster)
    quire("acl", "add", "billing", "administer")
    settings = quire.folder / "admin.properties"
    settings.write_text(quire.client_config("java", "sasl_tls"))
    common = ("--bootstrap-server", quire.at["sasl_tls"], "--command-config", settings, "--entity-type", "users")
    named = (*command, *common, "--entity-name", SERVICE)

    def log_in() -> str:
        return quire("kafka", "check", quire.at["sasl_tls"], "--user", SERVICE, "--password-file", quire.folder / "password")

    run(*named, "--alter", "--add-config", f"SCRAM-SHA-512=[iterations=5000,password={PASSWORD}]")
    wait_for("the login", lambda: log_in() is not None)
    described = dict(re.findall(r"user-principal '(.*)' are (.*)", run(*command, *common, "--describe")))
    assert_equal(described[SERVICE], "SCRAM-SHA-512=iterations=5000")
    assert_equal(sorted(described["billing"].split(", ")), ["SCRAM-SHA-256=iterations=8192", "SCRAM-SHA-512=iterations=8192"])
    assert SERVICE in quire.names("user"), "quire does not list the user"
    run(*named, "--alter", "--delete-config", "SCRAM-SHA-512")
    wait_for("the removal", lambda: SERVICE not in quire.names("user"))
