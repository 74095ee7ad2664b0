"""Sources that cannot be followed. `check` names the cause, or the partition halts and keeps what it has copied."""
import re
import shutil
import subprocess
import time

from card.logins import config_command
from harness.processes import assert_equal, reserve_address, run, wait_for
from harness.quire import Quire, binary
from harness.records import Record
from harness.relay import Relay

from .history import COMPACTING, noise, varied
from .judging import wait_for_copy
from .mirrors import MirrorCluster, as_mirror, sections
from .side import Side, wait_until_equal
from .sources import LEAST_PERMISSIONS, PASSWORD, READ_OFFSETS, READ_SETTINGS, READ_TOPICS, USER, Kafka, create_certificates

OTHER_CLUSTER_ID = "YW5vdGhlci1jbHVzdGVyIQ"


def halt(quire: Quire, _: list[object]) -> None:
    cluster, link = as_mirror(quire), Relay()
    with Kafka(quire.folder / "kafka", link=link) as kafka:
        kafka.launch()
        cluster.add_sources(kafka=kafka.section(), itself={"bootstrap": cluster.direct, "tls": False})
        faults = Faults(kafka, link, cluster)
        faults.missing_permissions()
        faults.follow("healthy")
        scenes = (faults.wrong_settings, faults.own_cluster, faults.large_batches, faults.outage, faults.unclean_elections)
        for scene in scenes:
            scene()
            faults.source.produce("healthy", varied(0, 10))
            wait_for_copy(faults.source, cluster.side, "healthy")
        faults.late_writer()
        faults.quota()
        faults.other_cluster()
        # The gap that was accepted after the outage is still reported.
        assert_equal([(gap["from"], gap["to"]) for gap in cluster.status("trimmed")["partitions"][0]["gaps"]], [(10, 25)])


class Faults:
    def __init__(self, kafka: Kafka, link: Relay, cluster: MirrorCluster) -> None:
        self.kafka, self.link, self.cluster = kafka, link, cluster
        self.source: Side = kafka.ready()

    def follow(self, *topics: str) -> None:
        """Writes ten records to each topic, and copies them."""
        for topic in topics:
            self.source.produce(topic, varied(0, 10))
        self.cluster.mirror("start", "kafka", *topics)
        wait_for_copy(self.source, self.cluster.side, *topics)

    def assert_holds(self, topic: str, records: list[Record]) -> None:
        assert_equal([(topic, one.value) for one in self.cluster.side.read(topic)], [(topic, one.value) for one in records])

    def missing_permissions(self) -> None:
        self.source.create("healthy")
        self.source.commit("billing", "healthy", [0])
        for missing, entry in (
            (r"\b(Describe|Read)\b", "allow describe topic literal *"),
            (r"\bDescribeConfigs\b", READ_SETTINGS),
            (r"\bRead\b", READ_TOPICS),
        ):
            self.cluster.mirror("check", "kafka", "healthy", code=1, saying=f"(?-i:{missing})")
            self.source.add_acls(USER, entry)
        # Kafka hides the groups that a user may not describe, so their offsets would silently stay behind.
        done = self.cluster.attempt("check", "kafka", "healthy")
        assert re.search(r"Describe\b.*group|group.*Describe\b", done.stdout + done.stderr), done.stdout
        self.source.add_acls(USER, READ_OFFSETS)
        self.cluster.mirror("check", "kafka", "healthy")
        self.cluster.mirror("check", "kafka", "absent", code=1, saying="absent")

    def wrong_settings(self) -> None:
        folder, closed = self.cluster.folder / "wrong", reserve_address()
        folder.mkdir()
        create_certificates(folder)
        (folder / "password").write_text(f"not-{PASSWORD}")

        def check(saying: str, **changes: object) -> None:
            (folder / "quire.toml").write_text(sections({"kafka": {**self.kafka.section(), **changes}}))
            self.cluster.mirror("check", "kafka", "--config", folder / "quire.toml", code=1, saying=saying)

        check(f"{closed}.*refused", bootstrap=[closed])
        check("TLS", bootstrap=[self.kafka.plain[1]])
        check("certificate", ca_file=str(folder / "ca.pem"))
        check("password|credentials", password_file=str(folder / "password"))
        check("password|credentials", user="nobody")
        check("SCRAM-SHA-512", sasl_mechanism="SCRAM-SHA-256")
        self.link.cut()
        check(self.kafka.advertised[1], bootstrap=[self.kafka.secured[1]])
        self.link.restore()
        for log in self.cluster.folder.glob("*.log"):
            assert PASSWORD not in log.read_text(), f"{log} has the password"

    def own_cluster(self) -> None:
        self.cluster.create("local")
        self.cluster.mirror("start", "itself", "local", code=1, saying="this cluster|own cluster")
        self.source.create("local")
        self.cluster.mirror("start", "kafka", "local", code=1, saying="exists")

    def large_batches(self) -> None:
        """The topic's other partition continues."""
        self.source.create("large", 2, {"max.message.bytes": 20 << 20})
        fitting, other = noise(15 << 20), noise(100, partition=1)
        self.source.produce("large", [fitting, noise(17 << 20), noise(10)])
        self.cluster.mirror("start", "kafka", "large")
        self.cluster.expect_halt("large", "invalid_batch", 1)
        self.source.produce("large", [other])
        wait_until_equal("the other partition", lambda: self.cluster.side.ends("large"), [1, 1])
        self.assert_holds("large", [fitting, other])

    def outage(self) -> None:
        """While the link is down, the source deletes records, a tombstone and topics."""
        source, cluster = self.source, self.cluster
        halts = {"trimmed": "trimmed", "expired": "trimmed", "compacted": "compacted"}
        halts |= {"replaced": "topic_replaced", "deleted": "topic_deleted"}
        forgetful = COMPACTING | {"delete.retention.ms": 15_000, "segment.ms": 1000}
        for topic in (*halts, "idle"):
            source.create(topic, 1, forgetful if topic in ("compacted", "idle") else {})
        self.follow(*halts, "idle")

        self.link.cut()
        for topic in ("replaced", "deleted"):
            source.delete(topic)
        source.create("replaced")
        for topic in ("trimmed", "expired", "replaced"):
            source.produce(topic, varied(10, 40), {"batch.num.messages": 10})
        source.trim("trimmed", 25)
        source.configure("expired", {"retention.ms": 3_600_000})
        wait_until_equal("Kafka's retention", lambda: source.starts("expired"), [40])
        source.produce("compacted", [Record(b"key 3", None)])

        def has_dropped_tombstone() -> bool:
            source.produce("compacted", [Record(b"clock", b"%f" % time.time())])
            return all(one.key != b"key 3" for one in source.read("compacted"))

        wait_for("Kafka's cleaner", has_dropped_tombstone)
        cluster.mirror("status", "healthy", saying=self.kafka.advertised[1])
        self.link.restore()

        for topic, kind in halts.items():
            cluster.expect_halt(topic, kind, 10)
            self.assert_holds(topic, varied(0, 10))
        health = subprocess.run([binary(), "cluster", "status"], env=cluster.env, capture_output=True, text=True).stdout
        assert "halted" in health, health
        cluster.mirror("start", "kafka", "trimmed", "expired", "compacted", "--accept-gap")
        wait_for_copy(source, cluster.side, "trimmed", "expired")
        cluster.catch_up("compacted", "idle")
        cluster.mirror("compare", "compacted", code=1, saying="differs at offset 3:")

    def unclean_elections(self) -> None:
        """Broker 3 takes over without the last ten records. The new logs are shorter or longer, and `whole` has lost nothing."""
        kafka, source, cluster = self.kafka, self.source, self.cluster
        diverging = ("shorter", "longer", "unwatched")
        kafka.launch(2, 3)
        kafka.ready()
        for topic in (*diverging, "whole"):
            source.create(topic, 1, {"unclean.leader.election.enable": "true"}, on=[2, 3])
        self.follow(*diverging, "whole")
        kafka.kill(3)
        kafka.ready()
        for topic in diverging:
            source.produce(topic, varied(10, 20))
        wait_for_copy(source, cluster.side, *diverging)

        self.link.cut()
        kafka.kill(2)
        kafka.launch(3)
        kafka.ready()
        for topic in ("longer", "unwatched", "whole"):
            for start in (100, 110):
                source.produce(topic, varied(start, start + 10))
        # A new leader in Quire does not know the source's earlier leader epoch.
        cluster.make_leader(cluster.side.topics()["unwatched"][0].leader % 3 + 1, "unwatched")
        self.link.restore()
        for topic in diverging:
            cluster.expect_halt(topic, "diverged")
            cluster.attempt("start", "kafka", topic, "--accept-gap")
            cluster.expect_halt(topic, "diverged")
            self.assert_holds(topic, varied(0, 20))
        cluster.mirror("compare", "longer", code=1, saying=r"\b10\b")
        wait_for_copy(source, cluster.side, "whole")

    def late_writer(self) -> None:
        """An open transaction holds up a promotion, and `compare` finds records that the source accepts after it."""
        self.source.create("late")
        self.follow("late")
        producer = self.source.producer({"transactional.id": "late", "transaction.timeout.ms": 300_000})
        producer.begin("late", varied(10, 20))
        self.cluster.mirror("promote", "late", "--timeout", "15s", code=1, saying="transaction")
        self.assert_holds("late", varied(0, 10))
        producer.end(commit=True)
        self.cluster.mirror("promote", "late")
        self.source.produce("late", varied(20, 25))
        self.cluster.mirror("compare", "late", code=1, saying="promot")
        self.assert_holds("late", varied(0, 20))

    def quota(self) -> None:
        """Kafka answers a throttled fetch without records, and a full fetch is larger than this quota allows."""
        user = ("--entity-type", "users", "--entity-name", USER, "--add-config", "consumer_byte_rate=100000")
        run(*config_command(), "--bootstrap-server", self.source.address, "--alter", *user)
        self.source.create("throttled", 3)
        self.source.produce("throttled", [noise(50_000 + n, n % 3) for n in range(60)], {"batch.num.messages": 1})
        self.cluster.mirror("start", "kafka", "throttled")
        self.cluster.catch_up("throttled")
        wait_for_copy(self.source, self.cluster.side, "throttled")

    def other_cluster(self) -> None:
        copied = self.cluster.side.read("healthy")
        self.kafka.kill(1, 3)
        shutil.rmtree(self.kafka.folder / "data-1")
        self.kafka.cluster_id = OTHER_CLUSTER_ID
        self.kafka.launch()
        self.source = self.kafka.ready()
        self.source.add_acls(USER, *LEAST_PERMISSIONS)
        self.source.create("healthy")
        self.source.produce("healthy", varied(0, 200))
        self.cluster.expect_halt("healthy", "other_cluster")
        assert_equal(self.cluster.side.read("healthy"), copied)
