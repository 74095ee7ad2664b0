"""The way back of docs/coming-from-kafka.md: MirrorMaker 2 appends the records after the promotion offsets to the old topics."""
from collections.abc import Callable
from typing import Any

from harness.installs import java
from harness.processes import assert_equal, run, wait_for
from harness.quire import Quire
from programs import builds
from tools.connect import worker

from . import history, judging
from .history import varied
from .mirrors import MirrorCluster, as_mirror, prepare
from .side import Side, wait_until_equal
from .sources import Kafka

CONNECTOR = {
    "connector.class": "org.apache.kafka.connect.mirror.MirrorSourceConnector",
    "replication.policy.class": "org.apache.kafka.connect.mirror.IdentityReplicationPolicy",
    "key.converter": "org.apache.kafka.connect.converters.ByteArrayConverter",
    "value.converter": "org.apache.kafka.connect.converters.ByteArrayConverter",
    "header.converter": "org.apache.kafka.connect.converters.ByteArrayConverter",
    "source.cluster.alias": "quire",
    "target.cluster.alias": "kafka",
    "source.consumer.isolation.level": "read_committed",
    "producer.override.enable.idempotence": "true",
    "emit.offset-syncs.enabled": "false",
    "sync.topic.acls.enabled": "false",
    "sync.topic.configs.enabled": "false",
}
# `profiles` has had transactions and compaction only before the promotion. `payments` has transactions after it too.
WRITERS = (history.orders, history.emptied, history.profiles, history.payments)
TOPICS = [writer.__name__ for writer in WRITERS]


def install() -> list[object]:
    builds.mirror_jars()
    return judging.reader()


def go_back(quire: Quire, _: list[object]) -> None:
    cluster = as_mirror(quire)
    with Kafka(quire.folder / "kafka") as kafka:
        old, new = prepare(kafka, cluster), cluster.side
        for writer in WRITERS:
            writer(old, writer.__name__)
        old.commit("billing", "orders", [1, 2, 3])
        cluster.mirror("start", "kafka", "--all")
        cluster.mirror("promote", "--all")
        write(new, 1000)
        with worker(old, jars=builds.mirror_jars) as rest:
            start_at_promotion(rest, cluster, old)
            wait_until_equal("the records since the promotion", lambda: without_offsets(old), without_offsets(new))
            write(new, 2000)
            wait_until_equal("the last records", lambda: without_offsets(old), without_offsets(new))

        # Where the ends are equal, so are all offsets, and a group may return with a lag.
        billing = {"orders": [50, 105, 120], "emptied": [47, 3], "profiles": [new.ends("profiles")[0] - 5]}
        for topic, offsets in billing.items():
            new.commit("billing", topic, offsets)
        judging.assert_moved(new, old, *billing)
        exported = quire.folder / "billing.csv"
        exported.write_text(reset_offsets(new, "billing", "--all-topics", "--to-current", "--dry-run", "--export"))
        reset_offsets(old, "billing", "--from-file", exported, "--execute")
        judging.assert_groups_resume(old, {"billing": billing})

        # Markers and aborted records are not copied, so this topic's groups finish on Quire and continue at Kafka's end.
        assert old.ends("payments") != new.ends("payments")
        reset_offsets(old, "ledger", "--topic", "payments", "--to-latest", "--execute")
        later = old.produce("payments", varied(3000, 3005))
        assert_equal([one.value for one in old.resume("ledger", "payments")], [one.value for one in later])


def start_at_promotion(rest: Callable[..., Any], cluster: MirrorCluster, old: Side) -> None:
    """MirrorMaker stores the offset of the last record that it has copied."""
    addresses = {"source.cluster.bootstrap.servers": cluster.address, "target.cluster.bootstrap.servers": old.address}
    config = CONNECTOR | addresses | {"topics": ",".join(TOPICS)}
    wait_for("the connector", lambda: rest("connectors", {"name": "back", "initial_state": "STOPPED", "config": config}, "POST"))
    offsets = [
        {"partition": {"cluster": "quire", "topic": topic, "partition": index}, "offset": {"offset": offset - 1}}
        for topic in TOPICS
        for index, offset in enumerate(cluster.promotion_offsets(topic))
        if offset > 0
    ]
    wait_for("the connector's offsets", lambda: rest("connectors/back/offsets", {"offsets": offsets}, "PATCH"))
    rest("connectors/back/resume", method="PUT")


def write(side: Side, start: int) -> None:
    for topic in ("orders", "emptied", "profiles"):
        records = varied(start, start + 30, len(side.places(topic)))
        side.produce(topic, [*records, records[0]._replace(value=None)])
    producer = side.producer({"transactional.id": "pay-none"})
    for first in (start, start + 10):
        producer.begin("payments", varied(first, first + 10, 2))
        producer.end(commit=first > start)
    side.wait_until_stable("payments")


def without_offsets(side: Side) -> list[object]:
    return [one._replace(offset=0) for one in side.read(*TOPICS)]


def reset_offsets(side: Side, group: str, *options: object) -> str:
    tool = java("org.apache.kafka.tools.consumer.group.ConsumerGroupCommand")
    return run(*tool, "--bootstrap-server", side.address, "--group", group, "--reset-offsets", *options)
