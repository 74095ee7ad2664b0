"""Every setting of a topic and of a group: the values that are accepted, and how they are read back."""
from typing import Any

from ..dialogue import Dialogue
from .topics import APPEND, BROKER, DELETE, SET, SUBTRACT, TOPIC

INT_MAX, LONG_MAX = 2**31 - 1, 2**63 - 1
# The smallest and the largest value in Kafka 4.
RANGES = {
    "compression.gzip.level": (-1, 9),
    "compression.lz4.level": (1, 17),
    "compression.zstd.level": (-131072, 22),
    "delete.retention.ms": (0, LONG_MAX),
    "file.delete.delay.ms": (0, LONG_MAX),
    "flush.messages": (1, LONG_MAX),
    "flush.ms": (0, LONG_MAX),
    "index.interval.bytes": (0, INT_MAX),
    "internal.segment.bytes": (-INT_MAX - 1, INT_MAX),
    "local.retention.bytes": (-2, LONG_MAX),
    "local.retention.ms": (-2, LONG_MAX),
    "max.compaction.lag.ms": (1, LONG_MAX),
    "max.decompressed.message.bytes": (1, INT_MAX - 8),
    "max.message.bytes": (0, INT_MAX),
    "message.timestamp.after.max.ms": (0, LONG_MAX),
    "message.timestamp.before.max.ms": (0, LONG_MAX),
    "min.compaction.lag.ms": (0, LONG_MAX),
    "min.insync.replicas": (1, INT_MAX),
    "remote.copy.lag.bytes": (-1, LONG_MAX),
    "remote.copy.lag.ms": (-1, LONG_MAX),
    "retention.bytes": (-LONG_MAX - 1, LONG_MAX),
    "retention.ms": (-1, LONG_MAX),
    "segment.bytes": (2**20, INT_MAX),
    "segment.jitter.ms": (0, LONG_MAX),
    "segment.ms": (1, LONG_MAX),
}
NUMBERS = [" 5000 ", "\t5000\n", "+5000", "005000", "-0", "", " ", "5000L", "0x10", "5 000", "5e3", "- 1", "\u0665"]
FLAGS = ["true", "TRUE", " False ", "yes", "1", ""]
REPLICAS = ["", "*", " * ", "0:1", "1:2,0:1", "0:1,0:1", "0:1,", "*,0:1", "0", "a:b", "-1:1"]
DURATIONS = ["", "P1DT2H3M4.5S", "pt1h", "P1DT", "PT", "P1M", "-PT1S", "-PT-1S", "PT1H-1M", "PT0,5S", "1h"]
GROUP_SPELLINGS = {
    "colour": ["red"],
    "consumer.assignor.offload.enable": ["false"],
    "consumer.heartbeat.interval.ms": ["0", "15000", "45000"],
    "consumer.session.timeout.ms": ["0", " +060000 "],
    "errors.deadletterqueue.topic.name": ["", " dlq.a ", "other", "__a", "no spaces"],
    "share.auto.offset.reset": [" earliest ", "EARLIEST", "none", "by_duration", *(f"by_duration:{one}" for one in DURATIONS)],
    "share.delivery.count.limit": ["1", "2", "10", "26"],
    "share.isolation.level": ["read_committed", "READ_COMMITTED"],
    "share.partition.max.record.locks": ["99", "100", "4000", "10001"],
    "share.record.lock.duration.ms": ["999", "15000", "60000", "3600000", "3600001"],
    "share.renew.acknowledge.enable": FLAGS,
    "streams.assignor.name": ["sticky"],
    "streams.num.warmup.replicas": ["1"],
    "streams.rack.aware.assignment.tags": ["a , b", "a,a", "a,"],
}
SPELLINGS = {
    "retention.ms": [*NUMBERS, "-01", " -1"],
    "flush.ms": NUMBERS,
    "segment.ms": ["100"],
    "segment.index.bytes": ["3", "1024"],  # Kafka accepts 4, and then cannot open the log
    "segment.bytes": ["14", "13"],
    "min.insync.replicas": ["2", " +01"],
    "compression.gzip.level": ["0"],
    "min.cleanable.dirty.ratio": [
        *["0", "0.0", "-0.0", "1", "1.", ".5", "+.50", " 0.5 ", "5e-1", "5E-1", "0.5d", "0.5F", "0x1p-1", "0x.8P0d"],
        *["0.001", "0.0001", "0.00012345", "0.123456789012", "1e-400", "1.01", "-0.1", "NaN", "nan", "Infinity", ""],
        *["0.5dd", "0x1"],
    ],
    "cleanup.policy": [
        *["delete", "compact", "compact,delete", "delete,compact", " delete , compact ", "compact,compact"],
        *["delete,compact,delete", "", " ", "compact,", ",", "Compact", "none", "[compact]", "compact delete"],
    ],
    "message.timestamp.type": ["LogAppendTime", " CreateTime ", "createtime", ""],
    "compression.type": ["producer", "uncompressed", "gzip", "snappy", "lz4", " zstd ", "GZIP", "none", ""],
    "unclean.leader.election.enable": FLAGS,
    "preallocate": FLAGS,
    "errors.deadletterqueue.group.enable": ["True"],
    "remote.log.copy.disable": ["True"],
    "remote.log.delete.on.disable": ["True"],
    "remote.storage.enable": ["False", "true"],
    "leader.replication.throttled.replicas": REPLICAS,
    "follower.replication.throttled.replicas": ["*", ",".join(f"{partition}:1" for partition in range(1000))],
    # Kafka 4 removed these.
    "message.downconversion.enable": ["false"],
    "message.format.version": ["2.8-IV1"],
    "message.timestamp.difference.max.ms": ["1000"],
}
CREATE_TOPICS_VERSION = 7  # the values do not depend on the version, so one is enough


def shown(result: dict[str, Any], key: str) -> str:
    """The error, or the value of one setting with its source."""
    if result["ErrorCode"]:
        return f"error {result['ErrorCode']}"
    return next((f"{one['Value']!r} from {one['ConfigSource']}" for one in result["Configs"] if one["Name"] == key), "hidden")


def describe(talk: Dialogue, names: list[str]) -> dict[str, Any]:
    talk.settle()
    resources = [dict(ResourceType=TOPIC, ResourceName=name, ConfigurationKeys=None) for name in names]
    return {one["ResourceName"]: one for one in talk.ask("DescribeConfigs", None, Resources=resources)["Results"]}


def values(talk: Dialogue) -> None:
    if talk.versions["CreateTopics"] != CREATE_TOPICS_VERSION:
        return
    cases = [(key, str(value)) for key, (low, high) in RANGES.items() for value in (low - 1, low, high, high + 1)]
    cases += [(key, value) for key, spellings in SPELLINGS.items() for value in spellings]
    named = {f"{talk.name}-{number}": case for number, case in enumerate(cases)}
    topics = [
        dict(Name=name, NumPartitions=1, ReplicationFactor=1, Configs=[dict(Name=key, Value=value)])
        for name, (key, value) in named.items()
    ]
    created = {one["Name"]: one for one in talk.ask("CreateTopics", None, Topics=topics)["Topics"]}
    described = describe(talk, list(named))
    for name, (key, value) in named.items():
        answers = {"Created": shown(created[name], key), "Described": shown(described[name], key)}
        talk.record("CreateTopics", f"{key}={ascii(value[:30])}", answers)
    talk.ask("DeleteTopics", None, Topics=[dict(Name=name) for name in named], TimeoutMs=30_000)


def changes(talk: Dialogue) -> None:
    """Each case changes a topic of its own, which has the first value at its creation."""
    if talk.versions["CreateTopics"] != CREATE_TOPICS_VERSION:
        return
    policy, replicas = "cleanup.policy", "leader.replication.throttled.replicas"
    cases = [
        (policy, None, APPEND, "compact"),
        (policy, None, SUBTRACT, "delete"),
        (policy, None, SUBTRACT, "compact"),
        (policy, "compact", APPEND, "delete"),
        (policy, "compact", APPEND, "compact"),
        (policy, "compact", APPEND, " delete , compact"),
        (policy, "compact", APPEND, "purge"),
        (policy, "compact", APPEND, None),
        (policy, "", APPEND, "compact"),
        (policy, "", DELETE, None),
        (policy, "", SET, "delete"),
        (policy, "delete,compact", SUBTRACT, "compact,purge"),
        (policy, "delete,compact", SET, "compact,delete"),
        (replicas, "1:1", APPEND, "0:1,2:1"),
        (replicas, "2:1,1:1,0:1", SUBTRACT, "1:1"),
        ("segment.ms", None, SET, " +100"),
        ("segment.ms", "100", SET, "1000"),
        ("segment.ms", "100", SET, "200"),
        ("segment.ms", "100", DELETE, "ignored"),
        ("segment.ms", "100", SET, None),
        ("min.insync.replicas", None, SET, "3"),
        ("min.cleanable.dirty.ratio", "0.5", SET, "1e-4"),
        ("colour", None, DELETE, None),
        ("colour", None, APPEND, "red"),
    ]
    names = [f"{talk.name}-{number}" for number in range(len(cases))]
    for api in ("IncrementalAlterConfigs", "AlterConfigs"):
        is_incremental, errors = api != "AlterConfigs", {}
        for name, (key, first, operation, value) in zip(names, cases):
            if is_incremental or operation == SET:
                talk.create(f"{name}-{api}", 1, {} if first is None else {key: first})
                change = dict(Name=key, Value=value) | (dict(ConfigOperation=operation) if is_incremental else {})
                resource = dict(ResourceType=TOPIC, ResourceName=f"{name}-{api}", Configs=[change])
                step = f"{key}={first!r} operation {operation} {value!r}"
                errors[f"{name}-{api}"] = step, key, talk.ask(api, None, Resources=[resource])["Responses"][0]["ErrorCode"]
        described = describe(talk, list(errors))
        for name, (step, key, error) in errors.items():
            talk.record(api, step, {"ErrorCode": error, "Described": shown(described[name], key)})


def odd_requests(talk: Dialogue) -> None:
    def resource(name: str = talk.name, kind: int = TOPIC, **fields: Any) -> dict[str, Any]:
        return dict(ResourceType=kind, ResourceName=name, **fields)

    def to_describe(name: str = talk.name, kind: int = TOPIC, key: str = "retention.ms") -> dict[str, Any]:
        return resource(name, kind, ConfigurationKeys=[key])

    talk.create(talk.name)
    broker_logger, client_metrics, group = 8, 16, 32
    for step, resources in {
        "no resources": [],
        "named twice": [to_describe(), to_describe(key="segment.ms")],
        "unknown setting": [to_describe(key="colour")],
        "invalid name": [to_describe("no spaces")],
        "empty name": [to_describe("")],
        "all brokers": [to_describe("", BROKER)],
        "other broker": [to_describe("7", BROKER)],
        "broker without a number": [to_describe("one", BROKER)],
        "loggers": [to_describe("1", broker_logger)],
        "client metrics": [to_describe("some", client_metrics)],
        "group": [to_describe("some", group)],
        "unknown type": [to_describe(kind=99)],
    }.items():
        talk.ask("DescribeConfigs", step, Resources=resources)
    lags = [dict(Name="min.compaction.lag.ms", Value="2"), dict(Name="max.compaction.lag.ms", Value="1")]
    hour = dict(Name="retention.ms", Value="3600000")
    for api in ("AlterConfigs", "IncrementalAlterConfigs"):
        for step, resources in {
            "no settings": [resource(Configs=[])],
            "setting twice": [resource(Configs=[hour] * 2)],
            "invalid name": [resource("no spaces", Configs=[hour])],
            "empty name": [resource("", Configs=[hour])],
            "lags that contradict": [resource(Configs=lags)],
            "broker": [resource("1", BROKER, Configs=[dict(Name="log.retention.ms", Value="3600000")])],
            "broker without settings": [resource("1", BROKER, Configs=[])],
        }.items():
            talk.ask(api, step, Resources=resources, ValidateOnly=True)


def group_settings(talk: Dialogue) -> None:
    def resources(name: str, **fields: Any) -> list[dict[str, Any]]:
        return [dict(ResourceType=32, ResourceName=name, **fields)]

    def read(step: str | None, name: str) -> Any:
        return talk.ask("DescribeConfigs", step, Resources=resources(name, ConfigurationKeys=None))["Results"][0]

    read("group's defaults", talk.name)
    read("group without a name", "")
    latest = dict(Name="share.auto.offset.reset", Value="latest")
    for api in ("AlterConfigs", "IncrementalAlterConfigs"):
        talk.ask(api, "group without a name", Resources=resources("", Configs=[latest]))
    cases = [(key, SET, value) for key, spellings in GROUP_SPELLINGS.items() for value in spellings]
    cases += [("colour", DELETE, ""), ("share.isolation.level", APPEND, "a"), ("streams.rack.aware.assignment.tags", APPEND, "a")]
    codes = []
    for number, (key, operation, value) in enumerate(cases):
        changed = resources(f"{talk.name}-{number}", Configs=[dict(Name=key, ConfigOperation=operation, Value=value)])
        codes.append(talk.ask("IncrementalAlterConfigs", None, Resources=changed)["Responses"][0]["ErrorCode"])
    talk.settle()
    for number, ((key, operation, value), code) in enumerate(zip(cases, codes, strict=True)):
        outcome = f"error {code}" if code else shown(read(None, f"{talk.name}-{number}"), key)
        talk.record("IncrementalAlterConfigs", f"group's {key}={value!r} by {operation}", {"Described": outcome})


SCRIPTS = [values, changes, odd_requests, group_settings]
