"""The card's table of real programs. Each has a job with a checked result, and runs against a Quire of its own."""
from collections.abc import Callable
from typing import NamedTuple

from harness.quire import Cluster, Dev, Quire
from moving import afternoon, halts, judging, queues, standby, way_back
from moving.mirrors import MirrorCluster
from programs import (
    builds,
    capturing,
    counting,
    describing,
    following,
    invoicing,
    lost_assignments,
    mirroring,
    permitting,
    quotas,
    rewinding,
    stalling,
    throttling,
    unconfigured,
    undoing,
)
from programs.exactly_once import connect, flink, streams
from programs.schemas import envelope, serializers, team
from sharing import commands, faults, workers
from tools import operators, transactions

from . import certificates, clients, logins, rotation
from .clients import Install
from .security import SecuredCluster


class Program(NamedTuple):
    name: str
    about: str
    job: str
    command: Install
    check: Callable[[Quire, list[object]], None]
    only_on: type[Quire] | None = None  # in place of both setups, for logins, killed brokers or a check of the tools


COUNTS = "counts by a new key, and restores the counts from its changelog"
FOLLOWS = "is rewound and paused under traffic, skipped and moved back, alone and with a second member"
INVOICES = "lists all topics, creates one, copies records to it in a group, and restarts with an offset out of range"
RECIPES = "presents 20 kinds of certificates: Quire gives each the principal that Apache Kafka does, or logs why it refuses"
RESTORES = "holds an archive, from which one topic returns to an earlier restore point, and a killed cluster is restored"
TOKENS = "produces and consumes with client credentials, while tokens expire and the issuer changes its key"

PROGRAMS = [
    Program("streams", "Kafka Streams 4.4.0", f"{COUNTS}; its repartition topic shrinks", builds.streams, counting.count_and_purge),
    Program(
        "exactly-once-streams",
        "Kafka Streams 4.4.0 with `exactly_once_v2`",
        "counts each flight once while brokers and instances are killed and an instance is paused; its changelog shrinks",
        builds.flight_counter,
        streams.count_flights,
        Cluster,
    ),
    Program(
        "exactly-once-connect",
        "Kafka Connect 4.3.1 with exactly-once sources",
        "copies each line of a file once while its worker and brokers are killed",
        connect.install,
        connect.copy_file,
        Cluster,
    ),
    Program(
        "exactly-once-flink",
        "Flink 2.2.1 with its Kafka connector 5.0.0",
        "copies each record once across two restarts from a checkpoint and killed brokers, with both ways to name transactions",
        builds.flink,
        flink.copy_topic,
        Cluster,
    ),
    Program(
        "move",
        "`quire mirror` from three brokers of Kafka 4.4.0, with TLS, SCRAM and ACLs",
        "keeps every offset while brokers of both sides are killed; groups, Streams with `exactly_once_v2` and Debezium continue",
        afternoon.install,
        afternoon.move,
        MirrorCluster,
    ),
    Program(
        "move-small",
        "`quire mirror` from one broker of Kafka 4.4.0",
        "moves compacted, trimmed and transactional topics in five codecs, with live producers, groups and a killed leader",
        judging.reader,
        afternoon.move_briefly,
        MirrorCluster,
    ),
    Program(
        "move-2.1",
        "`quire mirror` from Kafka 2.1.0",
        "does the same; halts at messages from before 0.11, and at a topic that was created again",
        afternoon.install_older,
        afternoon.move_from_older,
        MirrorCluster,
    ),
    Program(
        "move-halts",
        "`quire mirror` from Kafka 4.4.0",
        "names a wrong address, login or permission; halts at lost records, a replaced topic or cluster, and unclean elections",
        judging.reader,
        halts.halt,
        MirrorCluster,
    ),
    Program(
        "move-back",
        "MirrorMaker 2 of Kafka 4.3.1",
        "continues Kafka's old topics from the promotion offsets, with each record once; groups read their next record",
        way_back.install,
        way_back.go_back,
        MirrorCluster,
    ),
    Program(
        "standby",
        "`quire mirror` from Quire, with 50 ms of delay each way",
        "takes over from a lost cluster with `--force`; that cluster saves the lost records, follows, and takes over again",
        judging.reader,
        standby.fail_over,
        MirrorCluster,
    ),
    Program(
        "standby-streams",
        "Kafka Streams 4.4.0 with state and `exactly_once_v2`",
        "has exact totals after a forced failover under load, in which a broker of the standby is killed",
        standby.install_streams,
        standby.fail_over_streams,
        MirrorCluster,
    ),
    Program(
        "move-queue",
        "`quire mirror` from one broker of Kafka 4.4.0",
        "moves a share group with its settings, and its worker continues at Kafka's start offsets",
        judging.reader,
        queues.move_queue,
        MirrorCluster,
    ),
    Program(
        "share-workers",
        "twenty `KafkaShareConsumer` of Kafka 4.4.0",
        "share one partition while they, leaders and coordinators are killed; no record is lost, and no accepted one returns",
        workers.install,
        faults.survive,
        Cluster,
    ),
    Program(
        "share-workers-small",
        "twenty `KafkaShareConsumer` of Kafka 4.4.0",
        "do the same with ten killed workers, and one killed broker that is both leader and coordinator",
        workers.install,
        faults.survive_briefly,
        Cluster,
    ),
    Program(
        "share-poison",
        "`KafkaShareConsumer` of Kafka 4.4.0",
        "crashes on a record until it has a dead letter, and accepts its neighbours; `quire group retry` sends it back",
        workers.install,
        faults.crash_and_replay,
    ),
    Program(
        "share-console",
        "kafka-console-share-consumer of Kafka 4.4.0",
        "accepts, releases up to the delivery limit, and rejects",
        commands.install,
        commands.console,
    ),
    Program(
        "share-groups",
        "kafka-share-groups and kafka-groups of Kafka 4.4.0",
        "list and describe a share group with its members and lag, reset and delete its offsets, and delete it",
        commands.install,
        commands.groups,
    ),
    Program(
        "group-configs",
        "kafka-configs of Kafka 4.4.0",
        "sets, lists and removes settings of groups; a delivery limit and a consumer group's heartbeat take effect",
        commands.install,
        commands.configs,
    ),
    Program(
        "share-verifiable",
        "`VerifiableShareConsumer` of Kafka 4.4.0",
        "accepts, releases, rejects and renews by `--ack-pattern`, with synchronous and asynchronous commits",
        commands.install,
        commands.verifiable,
    ),
    Program(
        "share-confluent",
        "`ShareConsumer` of confluent-kafka 2.16.2, a preview",
        "accepts, releases and rejects records in five codecs, and skips an aborted transaction",
        commands.install,
        commands.confluent,
    ),
    Program("live-kafka-go", "kafka-go 0.4.51", FOLLOWS, following.kafka_go, following.follow),
    Program("live-platformatic", "@platformatic/kafka 2.20.0", FOLLOWS, following.platformatic, following.follow),
    Program(
        "live-tools",
        "the share consumers of Kafka 4.4.0 and confluent-kafka 2.16.2, and kafka-consumer-groups",
        "are rewound, paused and skipped while they run; `quire group reset --undo` takes back the tool's reset",
        commands.install,
        rewinding.rewind,
    ),
    Program(
        "stalled-librdkafka",
        "confluent-kafka 2.16.2 on librdkafka 2.16",
        "continues in a topic that is deleted and created again; `quire group explain` shows the record on which it hangs",
        stalling.install,
        stalling.check,
    ),
    Program(
        "lost-assignments",
        "confluent-kafka 2.16.2 with `group.protocol=consumer`",
        "finishes a rebalance although the responses with a revocation and with an added partition are lost",
        stalling.install,
        lost_assignments.rebalance,
        lost_assignments.LossyCluster,
    ),
    Program("archive-minio", "MinIO of 2025-01-20", RESTORES, list, undoing.restore, undoing.MinioDev),
    Program("archive-seaweedfs", "SeaweedFS 4.18", RESTORES, list, undoing.restore, undoing.SeaweedDev),
    Program(
        "mirror-maker",
        "MirrorMaker 2 of Kafka 4.3.1",
        "copies records and settings from Apache Kafka and back, and a group's offsets from Apache Kafka",
        builds.mirror_maker,
        mirroring.mirror,
    ),
    Program(
        "describing-tools",
        "Apache's tools of Kafka 4.4.0",
        "describe partitions in pages, the metadata quorum and producers; follow `__consumer_offsets` with both formatters",
        describing.command,
        describing.describe,
    ),
    Program(
        "kafka-transactions",
        "kafka-transactions of Kafka 4.4.0",
        "lists and describes an open transaction, finds none hanging, terminates one, and aborts one in its partition",
        clients.java,
        transactions.manage,
    ),
    Program(
        "debezium",
        "Debezium 3.7.1 on PostgreSQL",
        "captures a snapshot and changes, and continues after its worker is killed",
        builds.debezium,
        capturing.capture,
    ),
    Program(
        "schemas",
        "the serializers of confluent-kafka 2.16.2, with Apicurio Registry 2.6.13",
        "write Avro, Protobuf and JSON Schema with references for `quire consume`, and read the records of `quire produce`",
        serializers.install,
        serializers.exchange,
        Dev,
    ),
    Program(
        "debezium-avro",
        "Debezium 3.7.1 with Apicurio's Avro converter and registry 2.6.13",
        "writes keys and envelopes that Quire decodes; Quire encodes the envelopes to the same bytes",
        envelope.install,
        envelope.capture,
        Dev,
    ),
    Program(
        "team-console",
        "Confluent's Avro serializer, Apicurio Registry and Chromium",
        "after `quire apply`, a user who may read one topic signs in to the console and finds a record by a field",
        team.install,
        team.search,
        team.AppliedCluster,
    ),
    Program(
        "spring",
        "Spring Kafka 4.2.0",
        "copies records in a group; with `modify-topic-configs`, a restart alters only the changed setting",
        builds.spring,
        invoicing.invoice_and_declare,
    ),
    Program(
        "kafka-acls",
        "kafka-acls of Kafka 4.4.0",
        "adds, lists and removes entries together with `quire acl`; on the cluster, they let a consumer read but not reset",
        permitting.tool,
        permitting.manage,
    ),
    Program(
        "kafka-quotas",
        "kafka-configs of Kafka 4.4.0",
        "sets, lists and removes client quotas together with `quire quota`",
        quotas.tool,
        quotas.manage,
    ),
    Program(
        "throttled-librdkafka",
        "confluent-kafka 2.16.2 on librdkafka 2.16",
        "produces and consumes at the rate of its quota, and reports the throttling",
        clients.python("throttled.py"),
        throttling.with_librdkafka,
    ),
    Program(
        "throttled-java",
        "kafka-producer-perf-test of Kafka 4.4.0",
        "produces under a quota without an error or a retry, and reports the throttling",
        throttling.performance_tool,
        throttling.with_java,
    ),
    Program("quix", "Quix Streams 3.28.2 on librdkafka 2.15", COUNTS, builds.quix, counting.count),
    Program("faststream", "FastStream 0.7.9 on librdkafka 2.16", INVOICES, builds.faststream, invoicing.invoice),
    Program(
        "confluent-js",
        "Confluent's JavaScript client 1.11.1 on librdkafka 2.16",
        f"{INVOICES}; subscribes by pattern",
        builds.confluent_js,
        invoicing.invoice,
    ),
    Program("kafka-go", "kafka-go 0.4.51", INVOICES, builds.kafka_go, invoicing.invoice),
    Program("kafka-go-0.4.47", "kafka-go 0.4.47, of 2023", INVOICES, builds.older_kafka_go, invoicing.invoice),
    Program(
        "operators",
        "kafka-reassign-partitions, -leader-election, -configs and -features of Kafka 4.4.0",
        "changes defaults and lists features; on a cluster also throttles, cancels and verifies a move, and elects leaders",
        operators.install,
        operators.operate,
    ),
    Program(
        "certificates-java",
        "Apache's kafka-clients 4.4.0",
        RECIPES,
        clients.java,
        certificates.with_java,
        certificates.CompanyBroker,
    ),
    Program(
        "certificates-librdkafka",
        "confluent-kafka 2.16.2 on librdkafka 2.16",
        RECIPES,
        clients.python("drive_confluent.py"),
        certificates.with_librdkafka,
        certificates.CompanyBroker,
    ),
    Program(
        "rotation",
        "Apache's kafka-clients 4.4.0, librdkafka 2.16 and the Rust client",
        "run without a failed login through a change of password and a change of the company's authority",
        clients.java,
        rotation.rotate,
        rotation.CompanyCluster,
    ),
    Program("oauth-java", "Apache's kafka-clients 4.4.0", TOKENS, clients.java, logins.with_java, logins.OAuthCluster),
    Program(
        "oauth-librdkafka",
        "confluent-kafka 2.16.2 on librdkafka 2.16",
        TOKENS,
        clients.python("drive_confluent.py"),
        logins.with_librdkafka,
        logins.OAuthCluster,
    ),
    Program(
        "scram-users",
        "kafka-configs of Kafka 4.4.0",
        "adds, describes and deletes a user, who logs in meanwhile",
        logins.config_command,
        logins.manage_user,
        SecuredCluster,
    ),
    Program(
        "unconfigured",
        "librdkafka 2.16, Apache's kafka-clients 4.4.0, sarama 1.63.0, aiokafka 0.15.0 and the Rust client, with their defaults",
        "lose and skip no acknowledged record through deployments with quiet partitions and new topics, "
        "hung disks, cut links, kills and stops of the whole cluster",
        unconfigured.install,
        unconfigured.keep_records,
        unconfigured.NoBrokers,
    ),
]
