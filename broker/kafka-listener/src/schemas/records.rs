//! Requests about records and offsets. The fields are those of Kafka's own message definitions.

use kafka_protocol::messages::{
    delete_records_request::{DeleteRecordsPartition, DeleteRecordsTopic},
    fetch_request::{FetchPartition, FetchTopic, ForgottenTopic},
    list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic},
    offset_for_leader_epoch_request::{OffsetForLeaderPartition, OffsetForLeaderTopic},
    produce_request::{PartitionProduceData, TopicProduceData},
};
use quire_kafka::schema::{
    Field, Kind, Schema, bytes, int8, int16, int32, int32_list, int64, list, structure, text, uuid,
};

static PARTITION_PRODUCE_DATA: &[Field] = &[int32("index"), bytes("records").nullable_from(0)];
static TOPIC_PRODUCE_DATA: &[Field] = &[
    text("name").until(12),
    uuid("topic_id").since(13),
    list::<PartitionProduceData>("partition_data", &Kind::Struct(PARTITION_PRODUCE_DATA)),
];
/// The fields of Kafka's Produce request, versions 3-13.
pub(crate) static PRODUCE: Schema = Schema {
    flexible_from: 9,
    fields: &[
        text("transactional_id").nullable_from(3),
        int16("acks"),
        int32("timeout_ms"),
        list::<TopicProduceData>("topic_data", &Kind::Struct(TOPIC_PRODUCE_DATA)),
    ],
};

static REPLICA_STATE: &[Field] = &[int32("replica_id").since(15), int64("replica_epoch").since(15)];
static FETCH_PARTITION: &[Field] = &[
    int32("partition"),
    int32("current_leader_epoch").since(9),
    int64("fetch_offset"),
    int32("last_fetched_epoch").since(12),
    int64("log_start_offset").since(5),
    int32("partition_max_bytes"),
    uuid("replica_directory_id").since(17).tagged(0),
    int64("high_watermark").since(18).tagged(1),
];
static FETCH_TOPIC: &[Field] = &[
    text("topic").until(12),
    uuid("topic_id").since(13),
    list::<FetchPartition>("partitions", &Kind::Struct(FETCH_PARTITION)),
];
static FORGOTTEN_TOPIC: &[Field] =
    &[text("topic").since(7).until(12), uuid("topic_id").since(13), int32_list("partitions").since(7)];
/// The fields of Kafka's Fetch request, versions 4-18.
pub(crate) static FETCH: Schema = Schema {
    flexible_from: 12,
    fields: &[
        text("cluster_id").since(12).nullable_from(12).tagged(0),
        int32("replica_id").until(14),
        structure("replica_state", REPLICA_STATE).since(15).tagged(1),
        int32("max_wait_ms"),
        int32("min_bytes"),
        int32("max_bytes"),
        int8("isolation_level"),
        int32("session_id").since(7),
        int32("session_epoch").since(7),
        list::<FetchTopic>("topics", &Kind::Struct(FETCH_TOPIC)),
        list::<ForgottenTopic>("forgotten_topics_data", &Kind::Struct(FORGOTTEN_TOPIC)).since(7),
        text("rack_id").since(11),
    ],
};

static LIST_OFFSETS_PARTITION: &[Field] =
    &[int32("partition_index"), int32("current_leader_epoch").since(4), int64("timestamp")];
static LIST_OFFSETS_TOPIC: &[Field] =
    &[text("name"), list::<ListOffsetsPartition>("partitions", &Kind::Struct(LIST_OFFSETS_PARTITION))];
/// The fields of Kafka's ListOffsets request, versions 1-10.
pub(crate) static LIST_OFFSETS: Schema = Schema {
    flexible_from: 6,
    fields: &[
        int32("replica_id"),
        int8("isolation_level").since(2),
        list::<ListOffsetsTopic>("topics", &Kind::Struct(LIST_OFFSETS_TOPIC)),
        int32("timeout_ms").since(10),
    ],
};

static DELETE_RECORDS_PARTITION: &[Field] = &[int32("partition_index"), int64("offset")];
static DELETE_RECORDS_TOPIC: &[Field] =
    &[text("name"), list::<DeleteRecordsPartition>("partitions", &Kind::Struct(DELETE_RECORDS_PARTITION))];
/// The fields of Kafka's DeleteRecords request, versions 0-2.
pub(crate) static DELETE_RECORDS: Schema = Schema {
    flexible_from: 2,
    fields: &[list::<DeleteRecordsTopic>("topics", &Kind::Struct(DELETE_RECORDS_TOPIC)), int32("timeout_ms")],
};

/// The fields of Kafka's InitProducerId request, versions 0-6.
pub(crate) static INIT_PRODUCER_ID: Schema = Schema {
    flexible_from: 2,
    fields: &[
        text("transactional_id").nullable_from(0),
        int32("transaction_timeout_ms"),
        int64("producer_id").since(3),
        int16("producer_epoch").since(3),
        int8("enable2_pc").since(6),
        int8("keep_prepared_txn").since(6),
    ],
};

static EPOCH_PARTITION: &[Field] =
    &[int32("partition"), int32("current_leader_epoch"), int32("leader_epoch")];
static EPOCH_TOPIC: &[Field] =
    &[text("topic"), list::<OffsetForLeaderPartition>("partitions", &Kind::Struct(EPOCH_PARTITION))];
/// The fields of Kafka's OffsetForLeaderEpoch request, versions 2-4.
pub(crate) static OFFSET_FOR_LEADER_EPOCH: Schema = Schema {
    flexible_from: 4,
    fields: &[
        int32("replica_id").since(3),
        list::<OffsetForLeaderTopic>("topics", &Kind::Struct(EPOCH_TOPIC)),
    ],
};
