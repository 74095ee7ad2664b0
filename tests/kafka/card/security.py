"""The rows of the card with TLS and SASL. Clients use the settings that `quire kafka client-config` prints."""
import functools
import json
import random

from harness.processes import assert_equal, reserve_address
from harness.quire import Cluster
from harness.records import Record, contents, numbered

USER, PASSWORD = "billing", "only-for-this-test"
PRINTED_MECHANISM = "SCRAM-SHA-512"


class SecuredCluster(Cluster):
    """Has a listener for each kind of security. Only the topics of the TLS row are open to clients without a name."""

    def listeners(self):
        self.at = {kind: reserve_address() for kind in ("tls", "mtls", "sasl_tls", "sasl_plaintext")}
        return {"listen": self.at, "security": {kind: kind for kind in self.at}}

    def grant(self):
        for operation, option in (("produce", "--prefix"), ("consume", "--prefix"), ("join", "--group")):
            self("acl", "add", "anonymous", operation, option, "tls-")
        (self.folder / "password").write_text(PASSWORD)
        may = [word for operation in ("produce", "consume", "join") for word in ("--may", f"{operation}:*")]
        self.profile = self.folder / "user.toml"
        self.profile.touch(0o600)
        self.profile.write_text(self("user", "create", USER, *may, "--password-file", self.folder / "password"))

    @functools.cache
    def client_config(self, library, kind):
        options = ["--for", library, "--security", kind, "--profile", self.profile] + ["--user", USER] * ("sasl" in kind)
        return self("kafka", "client-config", self.at[kind], *options).replace("PASSWORD", PASSWORD)


def access(cluster, library, kind, mechanism):
    """The printed settings, with the mechanism changed as a user would change it."""
    text = cluster.client_config(library, kind)
    text = text.replace(PRINTED_MECHANISM, mechanism).replace(PRINTED_MECHANISM.lower(), mechanism.lower())
    if library == "java":
        return text.replace("scram.ScramLoginModule", "plain.PlainLoginModule") if mechanism == "PLAIN" else text
    return text.strip() if library == "librdkafka" else json.loads(text)


def round_trips(cluster, client, topic, *ways):
    """Each way writes to three partitions and reads them in a group. One record spans many TLS records."""
    cluster.create(topic, 3)
    records, read = [Record(b"large", random.Random(1).randbytes(100_000)), *numbered(0, 3, 3)], []
    for kind, mechanism in ways:
        settings = {"brokers": cluster.at[kind], "access": access(cluster, client.config_for, kind, mechanism)}
        client.produce(records, idempotent=True, **settings)
        with client.member(**settings) as member:
            assert_equal(contents(member.read(len(records))), contents(records))
        read += member.records
    assert_equal(set(read), set(cluster.consume(topic)))


def tls(cluster, client, topic):
    """TLS"""
    round_trips(cluster, client, topic, ("tls", ""))


def mtls(cluster, client, topic):
    """mutual TLS"""
    round_trips(cluster, client, topic, ("mtls", ""))


def plain(cluster, client, topic):
    """SASL PLAIN over TLS"""
    round_trips(cluster, client, topic, ("sasl_tls", "PLAIN"))


def scram(cluster, client, topic):
    """SCRAM-SHA-512 over TLS, SCRAM-SHA-256 without"""
    round_trips(cluster, client, topic, ("sasl_tls", "SCRAM-SHA-512"), ("sasl_plaintext", "SCRAM-SHA-256"))


SECURED = [tls, mtls, plain, scram]
