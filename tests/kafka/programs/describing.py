"""Apache's tools describe partitions, the metadata quorum and producers, and read `__consumer_offsets`."""
import json
import re
from typing import Any

from harness.installs import java
from harness.processes import assert_equal, run
from harness.quire import Cluster, Quire
from tools.commands import PACKAGE, assert_shows, tool

from .running import Running

CONSUMER = f"{PACKAGE}.consumer.ConsoleConsumer"


def command() -> list[object]:
    return java(CONSUMER)


def describe(quire: Quire, consumer: list[object]) -> None:
    quire.create("orders", 1)
    quire.create("pages", 7)
    partitions_in_pages(quire)
    quorum(quire)
    producers(quire)
    offsets_topic(quire, consumer)


def partitions_in_pages(quire: Quire) -> None:
    printed = tool(quire, f"{PACKAGE}.TopicCommand")("--describe", "--partition-size-limit-per-response", 3)
    # The tool prints no eligible replicas but "N/A" if it had to use Metadata.
    shown = re.findall(r"Topic: (\w+)\s+Partition: (\d+)\s+Leader: (\d+)\s.*\sElr:\s+LastKnownElr:", printed)
    expected = [
        (name, str(one["partition"]), str(one["leader"])) for name in ("orders", "pages") for one in quire.topic(name)["partitions"]
    ]
    assert_equal(sorted(one for one in shown if not one[0].startswith("__")), expected)


def quorum(quire: Quire) -> None:
    """The tool chooses the broker that it asks."""
    call = tool(quire, f"{PACKAGE}.MetadataQuorumCommand", "describe")
    printed, (status,) = call("--status"), quire.json("cluster", "status")
    fields = dict(re.findall(r"(?m)^(\w+): +(.*)$", printed))
    assert_equal([fields["ClusterId"], int(fields["LeaderId"])], [status["cluster_id"], status["controller"]])
    assert_equal([voter["id"] for voter in json.loads(fields["CurrentVoters"])], status["voters"])
    assert int(fields["HighWatermark"]) > 0 and int(fields["MaxFollowerLagTimeMs"]) >= 0, printed
    printed = call("--replication", "--human-readable")
    roles = re.findall(r"(?m)^\d+\s+\S{22}\s+\d+\s+\d+\s+\d+ ms ago\s+\d+ ms ago\s+(\w+)", printed)
    assert_equal(roles, ["Leader"] + ["Follower"] * (2 if isinstance(quire, Cluster) else 0))


def producers(quire: Quire) -> None:
    tool(quire, f"{PACKAGE}.ConsoleProducer")("--topic", "orders", input="a\nb\nc\n")
    printed = tool(quire, f"{PACKAGE}.TransactionsCommand")("describe-producers", "--topic", "orders", "--partition", 0)
    assert_shows(printed, r"^ProducerId\s+ProducerEpoch.*\n\d+\s+0\s+-1\s+2\s+\d{13}\s+None\s*\Z")


def offsets_topic(quire: Quire, consumer: list[object]) -> None:
    """Each formatter follows the topic while a group starts, commits, ends and is deleted."""
    consumer = [*consumer, "--bootstrap-server", quire.address]
    # A native member leaves records that have no counterpart.
    quire.consume("orders", "--group", "native", "-n", 2)

    def follow(formatter: str) -> Running:
        options = ["--topic", "__consumer_offsets", "--from-beginning", "--formatter", f"{PACKAGE}.consumer.{formatter}"]
        return Running([*consumer, *options], quire.folder / f"{formatter}.log")

    def latest(reader: Running, group: str) -> Any:
        """The last value of the group's record; formatters print objects without a separator."""
        rest, value = reader.output(), "no record"
        while (start := rest.find('{"key"')) >= 0:
            record, end = json.JSONDecoder().raw_decode(rest, start)
            rest = rest[end:]
            if record["key"]["data"]["group"] == group:
                assert record["key"]["data"].get("topic", "orders") == "orders", record
                value = record["value"] and record["value"]["data"]
        return value

    def field(reader: Running, group: str, name: str) -> Any:
        value = latest(reader, group)
        return value[name] if isinstance(value, dict) else value

    with follow("OffsetsMessageFormatter") as offsets, follow("GroupMetadataMessageFormatter") as groups:
        offsets.wait_until_equal("the native commit", lambda: field(offsets, "native", "offset"), 2)
        options = ["--topic", "orders", "--group", "billing", "--from-beginning", "--command-property", "client.id=till"]
        with Running([*consumer, *options], quire.folder / "member.log") as member:
            offsets.wait_until_equal("the commit", lambda: field(offsets, "billing", "offset"), 3)
            groups.wait_until_equal("the group", lambda: field(groups, "billing", "protocol"), "range")
            group = latest(groups, "billing")
            assert_equal([(one["memberId"], one["clientId"]) for one in group["members"]], [(group["leader"], "till")])
            member.stop()
        groups.wait_until_equal("the empty group", lambda: field(groups, "billing", "members"), [])
        run(*java(f"{PACKAGE}.consumer.group.ConsumerGroupCommand"), *consumer[-2:], "--delete", "--group", "billing")
        for reader in (offsets, groups):
            reader.wait_until_equal("the tombstone", lambda: latest(reader, "billing"), None)
    # Stored keys start with their version, Kafka's with a zero.
    assert_equal({(record.key or b"")[:1] for record in quire.consume("__consumer_offsets")}, {b"\1"})
