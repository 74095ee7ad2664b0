//! Requests that describe partitions, their producers and the metadata quorum. The fields are those of Kafka's own message definitions.

use kafka_protocol::messages::{
    describe_producers_request as producers, describe_quorum_request as quorum,
    describe_topic_partitions_request as partitions,
};
use quire_kafka::schema::{Field, Kind, Schema, int32, int32_list, list, structure, text};

static QUORUM_PARTITION: &[Field] = &[int32("partition_index")];
static QUORUM_TOPIC: &[Field] =
    &[text("topic_name"), list::<quorum::PartitionData>("partitions", &Kind::Struct(QUORUM_PARTITION))];
/// The fields of Kafka's DescribeQuorum request, versions 0-2.
pub(crate) static DESCRIBE_QUORUM: Schema =
    Schema { flexible_from: 0, fields: &[list::<quorum::TopicData>("topics", &Kind::Struct(QUORUM_TOPIC))] };

static PRODUCERS_TOPIC: &[Field] = &[text("name"), int32_list("partition_indexes")];
/// The fields of Kafka's DescribeProducers request, version 0.
pub(crate) static DESCRIBE_PRODUCERS: Schema = Schema {
    flexible_from: 0,
    fields: &[list::<producers::TopicRequest>("topics", &Kind::Struct(PRODUCERS_TOPIC))],
};

static DESCRIBED_TOPIC: &[Field] = &[text("name")];
static CURSOR: &[Field] = &[text("topic_name"), int32("partition_index")];
/// The fields of Kafka's DescribeTopicPartitions request, version 0.
pub(crate) static DESCRIBE_TOPIC_PARTITIONS: Schema = Schema {
    flexible_from: 0,
    fields: &[
        list::<partitions::TopicRequest>("topics", &Kind::Struct(DESCRIBED_TOPIC)),
        int32("response_partition_limit"),
        structure("cursor", CURSOR).nullable_from(0),
    ],
};
