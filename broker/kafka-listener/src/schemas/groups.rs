//! Requests of the members of groups. The fields are those of Kafka's own message definitions.

use kafka_protocol::messages::{
    consumer_group_heartbeat_request::TopicPartitions,
    join_group_request::JoinGroupRequestProtocol,
    leave_group_request::MemberIdentity,
    offset_commit_request::{OffsetCommitRequestPartition, OffsetCommitRequestTopic},
    offset_fetch_request::{OffsetFetchRequestGroup, OffsetFetchRequestTopic, OffsetFetchRequestTopics},
    sync_group_request::SyncGroupRequestAssignment,
    txn_offset_commit_request::{TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic},
};
use quire_kafka::schema::{
    Field, Kind, Schema, bytes, int8, int16, int32, int32_list, int64, list, text, text_list, uuid,
};

/// The fields of Kafka's FindCoordinator request, versions 0-6.
pub(crate) static FIND_COORDINATOR: Schema = Schema {
    flexible_from: 3,
    fields: &[text("key").until(3), int8("key_type").since(1), text_list("coordinator_keys").since(4)],
};

static JOIN_GROUP_REQUEST_PROTOCOL: &[Field] = &[text("name"), bytes("metadata")];
/// The fields of Kafka's JoinGroup request, versions 0-9.
pub(crate) static JOIN_GROUP: Schema = Schema {
    flexible_from: 6,
    fields: &[
        text("group_id"),
        int32("session_timeout_ms"),
        int32("rebalance_timeout_ms").since(1),
        text("member_id"),
        text("group_instance_id").since(5).nullable_from(5),
        text("protocol_type"),
        list::<JoinGroupRequestProtocol>("protocols", &Kind::Struct(JOIN_GROUP_REQUEST_PROTOCOL)),
        text("reason").since(8).nullable_from(8),
    ],
};

static SYNC_GROUP_REQUEST_ASSIGNMENT: &[Field] = &[text("member_id"), bytes("assignment")];
/// The fields of Kafka's SyncGroup request, versions 0-5.
pub(crate) static SYNC_GROUP: Schema = Schema {
    flexible_from: 4,
    fields: &[
        text("group_id"),
        int32("generation_id"),
        text("member_id"),
        text("group_instance_id").since(3).nullable_from(3),
        text("protocol_type").since(5).nullable_from(5),
        text("protocol_name").since(5).nullable_from(5),
        list::<SyncGroupRequestAssignment>("assignments", &Kind::Struct(SYNC_GROUP_REQUEST_ASSIGNMENT)),
    ],
};

/// The fields of Kafka's Heartbeat request, versions 0-4.
pub(crate) static HEARTBEAT: Schema = Schema {
    flexible_from: 4,
    fields: &[
        text("group_id"),
        int32("generation_id"),
        text("member_id"),
        text("group_instance_id").since(3).nullable_from(3),
    ],
};

static MEMBER_IDENTITY: &[Field] = &[
    text("member_id").since(3),
    text("group_instance_id").since(3).nullable_from(3),
    text("reason").since(5).nullable_from(5),
];
/// The fields of Kafka's LeaveGroup request, versions 0-5.
pub(crate) static LEAVE_GROUP: Schema = Schema {
    flexible_from: 4,
    fields: &[
        text("group_id"),
        text("member_id").until(2),
        list::<MemberIdentity>("members", &Kind::Struct(MEMBER_IDENTITY)).since(3),
    ],
};

static OWNED_TOPIC_PARTITIONS: &[Field] = &[uuid("topic_id"), int32_list("partitions")];
/// The fields of Kafka's ConsumerGroupHeartbeat request, versions 0-1.
pub(crate) static CONSUMER_GROUP_HEARTBEAT: Schema = Schema {
    flexible_from: 0,
    fields: &[
        text("group_id"),
        text("member_id"),
        int32("member_epoch"),
        text("instance_id").nullable_from(0),
        text("rack_id").nullable_from(0),
        int32("rebalance_timeout_ms"),
        text_list("subscribed_topic_names").nullable_from(0),
        text("subscribed_topic_regex").since(1).nullable_from(1),
        text("server_assignor").nullable_from(0),
        list::<TopicPartitions>("topic_partitions", &Kind::Struct(OWNED_TOPIC_PARTITIONS)).nullable_from(0),
    ],
};

/// The fields of Kafka's ConsumerGroupDescribe request, versions 0-1.
pub(crate) static CONSUMER_GROUP_DESCRIBE: Schema =
    Schema { flexible_from: 0, fields: &[text_list("group_ids"), int8("include_authorized_operations")] };

static OFFSET_COMMIT_REQUEST_PARTITION: &[Field] = &[
    int32("partition_index"),
    int64("committed_offset"),
    int32("committed_leader_epoch").since(6),
    int64("commit_time").until(1),
    text("committed_metadata").nullable_from(0),
];
static OFFSET_COMMIT_REQUEST_TOPIC: &[Field] = &[
    text("name").until(9),
    uuid("topic_id").since(10),
    list::<OffsetCommitRequestPartition>("partitions", &Kind::Struct(OFFSET_COMMIT_REQUEST_PARTITION)),
];
/// The fields of Kafka's OffsetCommit request, versions 1-10.
pub(crate) static OFFSET_COMMIT: Schema = Schema {
    flexible_from: 8,
    fields: &[
        text("group_id"),
        int32("generation_id_or_member_epoch"),
        text("member_id"),
        text("group_instance_id").since(7).nullable_from(7),
        int64("retention_time_ms").since(2).until(4),
        list::<OffsetCommitRequestTopic>("topics", &Kind::Struct(OFFSET_COMMIT_REQUEST_TOPIC)),
    ],
};

static TXN_OFFSET_COMMIT_REQUEST_PARTITION: &[Field] = &[
    int32("partition_index"),
    int64("committed_offset"),
    int32("committed_leader_epoch").since(2),
    text("committed_metadata").nullable_from(0),
];
static TXN_OFFSET_COMMIT_REQUEST_TOPIC: &[Field] = &[
    text("name").until(5),
    uuid("topic_id").since(6),
    list::<TxnOffsetCommitRequestPartition>("partitions", &Kind::Struct(TXN_OFFSET_COMMIT_REQUEST_PARTITION)),
];
/// The fields of Kafka's TxnOffsetCommit request, versions 0-6.
pub(crate) static TXN_OFFSET_COMMIT: Schema = Schema {
    flexible_from: 3,
    fields: &[
        text("transactional_id"),
        text("group_id"),
        int64("producer_id"),
        int16("producer_epoch"),
        int32("generation_id").since(3),
        text("member_id").since(3),
        text("group_instance_id").since(3).nullable_from(3),
        list::<TxnOffsetCommitRequestTopic>("topics", &Kind::Struct(TXN_OFFSET_COMMIT_REQUEST_TOPIC)),
    ],
};

static OFFSET_FETCH_REQUEST_TOPIC: &[Field] =
    &[text("name").until(7), int32_list("partition_indexes").until(7)];
static OFFSET_FETCH_REQUEST_TOPICS: &[Field] =
    &[text("name").since(8).until(9), uuid("topic_id").since(10), int32_list("partition_indexes").since(8)];
static OFFSET_FETCH_REQUEST_GROUP: &[Field] = &[
    text("group_id").since(8),
    text("member_id").since(9).nullable_from(9),
    int32("member_epoch").since(9),
    list::<OffsetFetchRequestTopics>("topics", &Kind::Struct(OFFSET_FETCH_REQUEST_TOPICS))
        .since(8)
        .nullable_from(8),
];
/// The fields of Kafka's OffsetFetch request, versions 1-10.
pub(crate) static OFFSET_FETCH: Schema = Schema {
    flexible_from: 6,
    fields: &[
        text("group_id").until(7),
        list::<OffsetFetchRequestTopic>("topics", &Kind::Struct(OFFSET_FETCH_REQUEST_TOPIC))
            .until(7)
            .nullable_from(2),
        list::<OffsetFetchRequestGroup>("groups", &Kind::Struct(OFFSET_FETCH_REQUEST_GROUP)).since(8),
        int8("require_stable").since(7),
    ],
};
