"""Apache's command-line tools. The native client verifies what they print and change."""
import json
import re

from card.consumer_protocol import native_member
from harness import processes
from harness.installs import jars, java
from harness.processes import assert_equal, wait_for
from harness.records import Record, contents, numbered

PACKAGE = "org.apache.kafka.tools"


def tool(quire, main, *common):
    def call(*words, **options):
        printed = processes.run(*java(main), "--bootstrap-server", quire.address, *common, *words, **options)
        assert not re.search("Error|Exception", printed), printed  # some tools exit with 0 after a failure
        return printed

    return call


def assert_shows(printed, *patterns):
    for pattern in patterns:
        assert re.search(pattern, printed, re.MULTILINE), f"no {pattern!r} in:\n{printed}"


def console(quire, topic):
    lines = "".join(f"key {number}\tvalue {number}\n" for number in range(20))
    tool(quire, f"{PACKAGE}.ConsoleProducer")("--topic", topic, "--reader-property", "parse.key=true", input=lines)
    assert_equal(contents(quire.consume(topic)), contents(numbered(0, 20)))
    consumer = tool(quire, f"{PACKAGE}.consumer.ConsoleConsumer", "--topic", topic, "--formatter-property", "print.key=true")
    assert_equal(consumer("--from-beginning", "--max-messages", 20), lines)


def topics(quire, topic):
    call = tool(quire, f"{PACKAGE}.TopicCommand", "--topic", topic)
    call("--create", "--partitions", 2, "--replication-factor", quire.replicas, "--config", "retention.ms=3600000")
    call("--alter", "--partitions", 3)
    assert_equal(call("--list").split(), [topic])
    partitions = [
        rf"Partition: {one['partition']}\s+Leader: {one['leader']}\s+Replicas: {','.join(map(str, one['replicas']))}\s"
        for one in quire.topic(topic)["partitions"]
    ]
    assert_shows(call("--describe"), "PartitionCount: 3", "retention.ms=3600000", *partitions)
    call("--delete")
    wait_for("the deletion", lambda: topic not in quire.names("topic"))


def configs(quire, topic):
    quire("topic", "create", topic, "--config", "retention.bytes=5000000")
    call = tool(quire, f"{PACKAGE}.ConfigCommand")
    named = ("--entity-type", "topics", "--entity-name", topic)
    call(*named, "--alter", "--add-config", "retention.ms=3600000,flush.ms=500", "--delete-config", "retention.bytes")
    assert_shows(call(*named, "--describe"), "^ +retention.ms=3600000 ", "^ +flush.ms=500 ")
    overrides = quire.topic(topic)["overrides"]
    assert_equal([overrides.get("retention.ms"), overrides.get("retention.bytes")], ["3600000", None])
    assert_shows(call("--entity-type", "brokers", "--entity-name", 1, "--describe", "--all"), "^ +num.partitions=1 ")


def consumer_groups(quire, topic):
    quire.create(topic)
    quire.produce(topic, numbered(0, 10))
    tool(quire, f"{PACKAGE}.consumer.ConsoleConsumer")("--topic", topic, "--group", topic, "--from-beginning", "--max-messages", 7)
    call = tool(quire, f"{PACKAGE}.consumer.group.ConsumerGroupCommand")
    assert_shows(call("--list", "--state"), rf"^{topic} +Empty")
    assert_shows(call("--describe", "--group", topic), rf"^{topic} +{topic} +0 +7 +10 +3 ")
    call("--reset-offsets", "--group", topic, "--topic", topic, "--shift-by", -5, "--execute")
    assert_equal(quire.committed(topic), [2])
    call("--delete-offsets", "--group", topic, "--topic", topic)
    assert_equal(contents(quire.consume(topic, "--group", topic, "-n", 1)), contents(numbered(0, 1)))
    call("--delete", "--group", topic)
    assert topic not in quire.names("group"), "the group is still there"


def consumer_protocol(quire, topic):
    """A console consumer with `group.protocol=consumer` and a native one share a group."""
    quire.create(topic, 2)
    options = ("--topic", topic, "--group", topic, "--command-property", "group.protocol=consumer")
    command = [*java(f"{PACKAGE}.consumer.ConsoleConsumer"), "--bootstrap-server", quire.address, *options]
    call = tool(quire, f"{PACKAGE}.consumer.group.ConsumerGroupCommand")
    consumer = processes.start(command, quire.folder / "console-consumer.log")
    try:
        with native_member(quire, topic):
            wait_for("a partition each", lambda: [len(one["assigned"]) for one in quire.group(topic)["members"]] == [1, 1])
            assert_shows(call("--list", "--state", "--type", "consumer"), rf"^{topic} +Consumer +Stable")
            assert_shows(call("--describe", "--group", topic, "--state"), r" uniform +Stable +2")
            members = [rf"^{topic} +{re.escape(one['id'])} .* {topic}:\d .* {topic}:\d" for one in quire.group(topic)["members"]]
            assert_shows(call("--describe", "--group", topic, "--members", "--verbose"), *members)
            assert_shows(quire("group", "describe", topic), "protocol mixed", r"^ *\d +\S+ +consumer ", r"^ *\d +\S+ +native ")
    finally:
        processes.kill(consumer)


def get_offsets(quire, topic):
    quire.create(topic)
    time = 1_357_000_000_000
    quire.produce(topic, [Record(b"k", b"v", timestamp=time + after) for after in (0, 10, 30, 20)])
    for asked, offset in [("latest", 4), ("max-timestamp", 2), (time + 5, 1)]:
        assert_equal(tool(quire, f"{PACKAGE}.GetOffsetShell")("--topic", topic, "--time", asked), f"{topic}:0:{offset}\n")


def log_dirs(quire, topic):
    quire.create(topic)
    quire.produce(topic, numbered(0, 100))
    printed = tool(quire, f"{PACKAGE}.LogDirsCommand")("--describe", "--topic-list", topic)
    brokers = json.loads(printed.splitlines()[-1])["brokers"]
    sizes = {broker["broker"]: broker["logDirs"][0]["partitions"][0]["size"] for broker in brokers}
    assert_equal(sizes, {log["broker"]: log["size_bytes"] for log in quire.topic(topic)["partitions"][0]["logs"]})


def producer_perf_test(quire, topic):
    quire.create(topic, 3)
    load = ("--topic", topic, "--num-records", 5000, "--record-size", 1024, "--throughput", -1)
    assert_shows(tool(quire, f"{PACKAGE}.ProducerPerformance")(*load), "^5000 records sent")
    assert_equal(sum(one["high_watermark"] for one in quire.topic(topic)["partitions"]), 5000)


def run(setup, folder, report):
    jars()
    with setup(folder / "tools") as quire:
        for check in (console, topics, configs, consumer_groups, consumer_protocol, get_offsets, log_dirs, producer_perf_test):
            name = check.__name__.replace("_", "-")
            with report.catching(f"tools: {name}"):
                check(quire, name)
