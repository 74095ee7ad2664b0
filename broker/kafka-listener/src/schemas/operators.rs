//! Requests for elections, reassignments and lists of configurable resources. The fields are those of Kafka's own message definitions.

use kafka_protocol::messages::{
    alter_partition_reassignments_request::{ReassignablePartition, ReassignableTopic},
    elect_leaders_request::TopicPartitions,
};
use quire_kafka::schema::{Field, Kind, Schema, int8, int32, int32_list, list, text};

static ELECTED_TOPIC: &[Field] = &[text("topic"), int32_list("partitions")];
/// The fields of Kafka's ElectLeaders request, versions 0-2.
pub(crate) static ELECT_LEADERS: Schema = Schema {
    flexible_from: 2,
    fields: &[
        int8("election_type").since(1),
        list::<TopicPartitions>("topic_partitions", &Kind::Struct(ELECTED_TOPIC)).nullable_from(0),
        int32("timeout_ms"),
    ],
};

static REASSIGNABLE_PARTITION: &[Field] =
    &[int32("partition_index"), int32_list("replicas").nullable_from(0)];
static REASSIGNABLE_TOPIC: &[Field] =
    &[text("name"), list::<ReassignablePartition>("partitions", &Kind::Struct(REASSIGNABLE_PARTITION))];
/// The fields of Kafka's AlterPartitionReassignments request, versions 0-1.
pub(crate) static ALTER_PARTITION_REASSIGNMENTS: Schema = Schema {
    flexible_from: 0,
    fields: &[
        int32("timeout_ms"),
        int8("allow_replication_factor_change").since(1),
        list::<ReassignableTopic>("topics", &Kind::Struct(REASSIGNABLE_TOPIC)),
    ],
};

/// The fields of Kafka's ListConfigResources request, versions 0-1.
pub(crate) static LIST_CONFIG_RESOURCES: Schema =
    Schema { flexible_from: 0, fields: &[list::<i8>("resource_types", &Kind::Fixed(1)).since(1)] };
