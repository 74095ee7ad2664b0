//! Requests of operators' tools. The fields are those of Kafka's own message definitions.

use kafka_protocol::messages::{
    alter_configs_request as whole,
    create_partitions_request::{CreatePartitionsAssignment, CreatePartitionsTopic},
    describe_configs_request::DescribeConfigsResource,
    describe_log_dirs_request::DescribableLogDirTopic,
    incremental_alter_configs_request as incremental,
    list_partition_reassignments_request::ListPartitionReassignmentsTopics,
    offset_delete_request::{OffsetDeleteRequestPartition, OffsetDeleteRequestTopic},
    write_txn_markers_request::{WritableTxnMarker, WritableTxnMarkerTopic},
};
use quire_kafka::schema::{
    Field, Kind, Schema, int8, int16, int32, int32_list, int64, list, text, text_list,
};

/// The fields of Kafka's DescribeGroups request, versions 0-6.
pub(crate) static DESCRIBE_GROUPS: Schema = Schema {
    flexible_from: 5,
    fields: &[text_list("groups"), int8("include_authorized_operations").since(3)],
};

/// The fields of Kafka's ListGroups request, versions 0-5.
pub(crate) static LIST_GROUPS: Schema = Schema {
    flexible_from: 3,
    fields: &[text_list("states_filter").since(4), text_list("types_filter").since(5)],
};

/// The fields of Kafka's DeleteGroups request, versions 0-2.
pub(crate) static DELETE_GROUPS: Schema = Schema { flexible_from: 2, fields: &[text_list("groups_names")] };

static OFFSET_DELETE_PARTITION: &[Field] = &[int32("partition_index")];
static OFFSET_DELETE_TOPIC: &[Field] = &[
    text("name"),
    list::<OffsetDeleteRequestPartition>("partitions", &Kind::Struct(OFFSET_DELETE_PARTITION)),
];
/// The fields of Kafka's OffsetDelete request, version 0.
pub(crate) static OFFSET_DELETE: Schema = Schema {
    flexible_from: i16::MAX,
    fields: &[
        text("group_id"),
        list::<OffsetDeleteRequestTopic>("topics", &Kind::Struct(OFFSET_DELETE_TOPIC)),
    ],
};

static NEW_ASSIGNMENT: &[Field] = &[int32_list("broker_ids")];
static CREATE_PARTITIONS_TOPIC: &[Field] = &[
    text("name"),
    int32("count"),
    list::<CreatePartitionsAssignment>("assignments", &Kind::Struct(NEW_ASSIGNMENT)).nullable_from(0),
];
/// The fields of Kafka's CreatePartitions request, versions 0-3.
pub(crate) static CREATE_PARTITIONS: Schema = Schema {
    flexible_from: 2,
    fields: &[
        list::<CreatePartitionsTopic>("topics", &Kind::Struct(CREATE_PARTITIONS_TOPIC)),
        int32("timeout_ms"),
        int8("validate_only"),
    ],
};

static DESCRIBED_RESOURCE: &[Field] =
    &[int8("resource_type"), text("resource_name"), text_list("configuration_keys").nullable_from(0)];
/// The fields of Kafka's DescribeConfigs request, versions 1-4.
pub(crate) static DESCRIBE_CONFIGS: Schema = Schema {
    flexible_from: 4,
    fields: &[
        list::<DescribeConfigsResource>("resources", &Kind::Struct(DESCRIBED_RESOURCE)),
        int8("include_synonyms"),
        int8("include_documentation").since(3),
    ],
};

static ALTER_CONFIGS_ENTRY: &[Field] = &[text("name"), text("value").nullable_from(0)];
static ALTER_CONFIGS_RESOURCE: &[Field] = &[
    int8("resource_type"),
    text("resource_name"),
    list::<whole::AlterableConfig>("configs", &Kind::Struct(ALTER_CONFIGS_ENTRY)),
];
/// The fields of Kafka's AlterConfigs request, versions 0-2.
pub(crate) static ALTER_CONFIGS: Schema = Schema {
    flexible_from: 2,
    fields: &[
        list::<whole::AlterConfigsResource>("resources", &Kind::Struct(ALTER_CONFIGS_RESOURCE)),
        int8("validate_only"),
    ],
};

static INCREMENTAL_CONFIG: &[Field] =
    &[text("name"), int8("config_operation"), text("value").nullable_from(0)];
static INCREMENTAL_RESOURCE: &[Field] = &[
    int8("resource_type"),
    text("resource_name"),
    list::<incremental::AlterableConfig>("configs", &Kind::Struct(INCREMENTAL_CONFIG)),
];
/// The fields of Kafka's IncrementalAlterConfigs request, versions 0-1.
pub(crate) static INCREMENTAL_ALTER_CONFIGS: Schema = Schema {
    flexible_from: 1,
    fields: &[
        list::<incremental::AlterConfigsResource>("resources", &Kind::Struct(INCREMENTAL_RESOURCE)),
        int8("validate_only"),
    ],
};

static LOG_DIR_TOPIC: &[Field] = &[text("topic"), int32_list("partitions")];
/// The fields of Kafka's DescribeLogDirs request, versions 1-4.
pub(crate) static DESCRIBE_LOG_DIRS: Schema = Schema {
    flexible_from: 2,
    fields: &[list::<DescribableLogDirTopic>("topics", &Kind::Struct(LOG_DIR_TOPIC)).nullable_from(0)],
};

static REASSIGNED_TOPIC: &[Field] = &[text("name"), int32_list("partition_indexes")];
/// The fields of Kafka's ListPartitionReassignments request, version 0.
pub(crate) static LIST_PARTITION_REASSIGNMENTS: Schema = Schema {
    flexible_from: 0,
    fields: &[
        int32("timeout_ms"),
        list::<ListPartitionReassignmentsTopics>("topics", &Kind::Struct(REASSIGNED_TOPIC)).nullable_from(0),
    ],
};

static MARKER_TOPIC: &[Field] = &[text("name"), int32_list("partition_indexes")];
static MARKER: &[Field] = &[
    int64("producer_id"),
    int16("producer_epoch"),
    int8("transaction_result"),
    list::<WritableTxnMarkerTopic>("topics", &Kind::Struct(MARKER_TOPIC)),
    int32("coordinator_epoch"),
];
/// The fields of Kafka's WriteTxnMarkers request, version 1.
pub(crate) static WRITE_TXN_MARKERS: Schema =
    Schema { flexible_from: 1, fields: &[list::<WritableTxnMarker>("markers", &Kind::Struct(MARKER))] };
