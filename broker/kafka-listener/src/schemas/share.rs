//! Requests about share groups. The fields are those of Kafka's own message definitions.

use kafka_protocol::messages::{
    alter_share_group_offsets_request::{
        AlterShareGroupOffsetsRequestPartition, AlterShareGroupOffsetsRequestTopic,
    },
    delete_share_group_offsets_request::DeleteShareGroupOffsetsRequestTopic,
    describe_share_group_offsets_request::{
        DescribeShareGroupOffsetsRequestGroup, DescribeShareGroupOffsetsRequestTopic,
    },
    share_acknowledge_request::{AcknowledgePartition, AcknowledgeTopic, AcknowledgementBatch},
    share_fetch_request::ForgottenTopic,
};
use quire_kafka::schema::{
    Field, Kind, Schema, bytes, int8, int32, int32_list, int64, list, text, text_list, uuid,
};

/// The fields of Kafka's ShareGroupHeartbeat request, version 1.
pub(crate) static SHARE_GROUP_HEARTBEAT: Schema = Schema {
    flexible_from: 0,
    fields: &[
        text("group_id"),
        text("member_id"),
        int32("member_epoch"),
        text("rack_id").nullable_from(0),
        text_list("subscribed_topic_names").nullable_from(0),
    ],
};

/// The fields of Kafka's ShareGroupDescribe request, version 1.
pub(crate) static SHARE_GROUP_DESCRIBE: Schema =
    Schema { flexible_from: 0, fields: &[text_list("group_ids"), int8("include_authorized_operations")] };

/// The types are a list of one byte for each record. As bytes, they do not count against the limit on a request's elements.
static ACKNOWLEDGEMENT_BATCH: &[Field] =
    &[int64("first_offset"), int64("last_offset"), bytes("acknowledge_types")];
static ACKNOWLEDGE_PARTITION: &[Field] = &[
    int32("partition_index"),
    list::<AcknowledgementBatch>("acknowledgement_batches", &Kind::Struct(ACKNOWLEDGEMENT_BATCH)),
];
static ACKNOWLEDGE_TOPIC: &[Field] =
    &[uuid("topic_id"), list::<AcknowledgePartition>("partitions", &Kind::Struct(ACKNOWLEDGE_PARTITION))];
static FORGOTTEN_TOPIC: &[Field] = &[uuid("topic_id"), int32_list("partitions")];
/// The fields of Kafka's ShareFetch request, versions 1-2.
pub(crate) static SHARE_FETCH: Schema = Schema {
    flexible_from: 0,
    fields: &[
        text("group_id").nullable_from(0),
        text("member_id").nullable_from(0),
        int32("share_session_epoch"),
        int32("max_wait_ms"),
        int32("min_bytes"),
        int32("max_bytes"),
        int32("max_records"),
        int32("batch_size"),
        int8("share_acquire_mode").since(2),
        int8("is_renew_ack").since(2),
        list::<AcknowledgeTopic>("topics", &Kind::Struct(ACKNOWLEDGE_TOPIC)),
        list::<ForgottenTopic>("forgotten_topics_data", &Kind::Struct(FORGOTTEN_TOPIC)),
    ],
};

/// The fields of Kafka's ShareAcknowledge request, versions 1-2.
pub(crate) static SHARE_ACKNOWLEDGE: Schema = Schema {
    flexible_from: 0,
    fields: &[
        text("group_id").nullable_from(0),
        text("member_id").nullable_from(0),
        int32("share_session_epoch"),
        int8("is_renew_ack").since(2),
        list::<AcknowledgeTopic>("topics", &Kind::Struct(ACKNOWLEDGE_TOPIC)),
    ],
};

static DESCRIBED_TOPIC: &[Field] = &[text("topic_name"), int32_list("partitions")];
static DESCRIBED_GROUP: &[Field] = &[
    text("group_id"),
    list::<DescribeShareGroupOffsetsRequestTopic>("topics", &Kind::Struct(DESCRIBED_TOPIC)).nullable_from(0),
];
/// The fields of Kafka's DescribeShareGroupOffsets request, versions 0-1.
pub(crate) static DESCRIBE_SHARE_GROUP_OFFSETS: Schema = Schema {
    flexible_from: 0,
    fields: &[list::<DescribeShareGroupOffsetsRequestGroup>("groups", &Kind::Struct(DESCRIBED_GROUP))],
};

static ALTERED_PARTITION: &[Field] = &[int32("partition_index"), int64("start_offset")];
static ALTERED_TOPIC: &[Field] = &[
    text("topic_name"),
    list::<AlterShareGroupOffsetsRequestPartition>("partitions", &Kind::Struct(ALTERED_PARTITION)),
];
/// The fields of Kafka's AlterShareGroupOffsets request, version 0.
pub(crate) static ALTER_SHARE_GROUP_OFFSETS: Schema = Schema {
    flexible_from: 0,
    fields: &[
        text("group_id"),
        list::<AlterShareGroupOffsetsRequestTopic>("topics", &Kind::Struct(ALTERED_TOPIC)),
    ],
};

static DELETED_TOPIC: &[Field] = &[text("topic_name")];
/// The fields of Kafka's DeleteShareGroupOffsets request, version 0.
pub(crate) static DELETE_SHARE_GROUP_OFFSETS: Schema = Schema {
    flexible_from: 0,
    fields: &[
        text("group_id"),
        list::<DeleteShareGroupOffsetsRequestTopic>("topics", &Kind::Struct(DELETED_TOPIC)),
    ],
};
