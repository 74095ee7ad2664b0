"""MirrorMaker 2 copies topics from Apache Kafka to Quire and back: records, settings and a group's offsets."""
import contextlib
from typing import Any

from card.clients import CLIENTS
from card.driver import Driver, Session
from harness.apache import standalone_kafka
from harness.quire import Quire
from harness.records import Record, by_partition, numbered

from .running import Running

# MirrorMaker starts a Connect worker and three connectors for each direction.
START_SECONDS_MAX = 300
PARTITIONS = 2
PROPERTIES = """
clusters = kafka, quire
kafka.bootstrap.servers = {kafka}
quire.bootstrap.servers = {quire.address}
kafka->quire.enabled = true
kafka->quire.topics = orders, profiles
kafka->quire.replication.factor = {quire.replicas}
kafka->quire.sync.group.offsets.enabled = true
quire->kafka.enabled = true
quire->kafka.topics = payments
quire->kafka.replication.factor = 1
offset.lag.max = 0
plugin.discovery = service_load
"""
PROPERTIES += "".join(f"{name}.topic.replication.factor = 1\n" for name in ("checkpoints", "heartbeats", "offset-syncs"))
PROPERTIES += "".join(f"{name}.storage.replication.factor = 1\n" for name in ("config", "offset", "status"))
PROPERTIES += "".join(f"{name}.storage.partitions = 1\n" for name in ("offset", "status"))
# MirrorMaker does not wait for the topics that it creates, and updates their settings only after a refresh has found them.
PERIODIC_TASKS = ("refresh.topics", "sync.topic.configs", "refresh.groups", "emit.checkpoints", "sync.group.offsets")
PROPERTIES += "".join(f"{task}.interval.seconds = 2\n" for task in PERIODIC_TASKS)

# Each topic's cluster of origin, and its settings there.
TOPICS = {
    "orders": ("kafka", {"retention.ms": "2592000000", "max.message.bytes": "2000000", "cleanup.policy": "delete,compact"}),
    # Quire's segments last at least a second.
    "profiles": ("kafka", {"cleanup.policy": "compact", "segment.ms": "100", "min.cleanable.dirty.ratio": "0.01"}),
    "payments": ("quire", {"cleanup.policy": "compact", "retention.ms": "-1", "delete.retention.ms": "3600000"}),
}
# Apache Kafka refuses a topic with this setting.
ONLY_IN_QUIRE = {"sync": "interval"}


def mirror(quire: Quire, command: list[object]) -> None:
    """The same client writes to both clusters and reads from both."""
    (client,) = (one for one in CLIENTS if one.name == "confluent-kafka")
    with contextlib.ExitStack() as stack:
        driver = stack.enter_context(Driver(client.command(), quire.folder / "client.log"))
        kafka = stack.enter_context(standalone_kafka(quire.folder / "kafka")).address
        addresses = {"kafka": kafka, "quire": quire.address}
        pairs: dict[str, tuple[Session, Session]] = {}
        for topic, (origin, settings) in TOPICS.items():
            (target,) = set(addresses) - {origin}
            source = Session(client, driver, addresses[origin], topic)
            pairs[topic] = source, Session(client, driver, addresses[target], f"{origin}.{topic}")
            replicas, own = (quire.replicas, ONLY_IN_QUIRE) if origin == "quire" else (1, {})
            source.call("create_topic", partitions=PARTITIONS, replicas=replicas, settings=settings | own)
            source.produce(records(0, 20), idempotent=True)
        with pairs["orders"][0].member() as member:
            member.read(20)

        properties = quire.folder / "mirror.properties"
        properties.write_text(PROPERTIES.format(kafka=kafka, quire=quire))
        program = stack.enter_context(Running([*command, properties], quire.folder / "mirror.log"))
        for topic, (source, copy) in pairs.items():
            program.wait(f"the copy of {topic}", lambda: copy.common["topic"] in copy.call("topics"), START_SECONDS_MAX)
            compare(program, source, copy, TOPICS[topic][1], 20)
        program.wait_until_equal("the group's offsets in Quire", lambda: quire.committed("orders"), [10, 10])

        for topic, (source, copy) in pairs.items():
            change = {"retention.bytes": "5000000000"}
            source.call("set_settings", settings=change)
            source.produce(records(20, 40), idempotent=True)
            compare(program, source, copy, TOPICS[topic][1] | change, 40)
        assert quire.topic("payments")["config"]["sync"] == "interval", "the topic has lost its own setting"


def records(start: int, end: int) -> list[Record]:
    """The keys are distinct, so compaction removes nothing."""
    return by_partition(one._replace(headers=(("trace", b"\xff\x01"),)) for one in numbered(start, end, PARTITIONS))


def compare(program: Running, source: Session, copy: Session, settings: dict[str, str], count: int) -> None:
    def copied_settings() -> dict[str, Any]:
        described = copy.call("settings")
        return {name: described[name] for name in settings}

    name = copy.common["topic"]
    program.wait_until_equal(f"the settings of {name}", copied_settings, settings)
    program.wait_until_equal(f"the records of {name}", lambda: copy.consume(count, PARTITIONS), source.consume(count, PARTITIONS))
