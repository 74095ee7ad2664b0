//! Requests of operators' tools. The fields are those of Kafka's own message definitions.

use kafka_protocol::messages::{
    alter_configs_request as whole,
    create_partitions_request::{CreatePartitionsAssignment, CreatePartitionsTopic},
    describe_configs_request::DescribeConfigsResource,
    describe_log_dirs_request::DescribableLogDirTopic,
    incremental_alter_configs_request as incremental,
    list_partition_reassignments_request::ListPartitionReassignmentsTopics,
    offset_delete_request::{OffsetDeleteRequestPartition, OffsetDeleteRequestTopic},
};
use kafka_protocol::protocol::StrBytes;

use super::super::schema::{Field, Kind, Schema, int8, int32, list, text};

/// Versions 0-6.
pub(in crate::listeners::kafka) static DESCRIBE_GROUPS: Schema = Schema {
    flexible_from: 5,
    fields: &[
        list("groups", &Kind::Text, size_of::<StrBytes>()),
        int8("include_authorized_operations").since(3),
    ],
};

/// Versions 0-5.
pub(in crate::listeners::kafka) static LIST_GROUPS: Schema = Schema {
    flexible_from: 3,
    fields: &[
        list("states_filter", &Kind::Text, size_of::<StrBytes>()).since(4),
        list("types_filter", &Kind::Text, size_of::<StrBytes>()).since(5),
    ],
};

/// Versions 0-2.
pub(in crate::listeners::kafka) static DELETE_GROUPS: Schema =
    Schema { flexible_from: 2, fields: &[list("groups_names", &Kind::Text, size_of::<StrBytes>())] };

static OFFSET_DELETE_PARTITION: &[Field] = &[int32("partition_index")];
static OFFSET_DELETE_TOPIC: &[Field] = &[
    text("name"),
    list("partitions", &Kind::Struct(OFFSET_DELETE_PARTITION), size_of::<OffsetDeleteRequestPartition>()),
];
/// Version 0.
pub(in crate::listeners::kafka) static OFFSET_DELETE: Schema = Schema {
    flexible_from: i16::MAX,
    fields: &[
        text("group_id"),
        list("topics", &Kind::Struct(OFFSET_DELETE_TOPIC), size_of::<OffsetDeleteRequestTopic>()),
    ],
};

static NEW_ASSIGNMENT: &[Field] = &[list("broker_ids", &Kind::Fixed(4), size_of::<i32>())];
static GROWING_TOPIC: &[Field] = &[
    text("name"),
    int32("count"),
    list("assignments", &Kind::Struct(NEW_ASSIGNMENT), size_of::<CreatePartitionsAssignment>())
        .nullable_from(0),
];
/// Versions 0-3.
pub(in crate::listeners::kafka) static CREATE_PARTITIONS: Schema = Schema {
    flexible_from: 2,
    fields: &[
        list("topics", &Kind::Struct(GROWING_TOPIC), size_of::<CreatePartitionsTopic>()),
        int32("timeout_ms"),
        int8("validate_only"),
    ],
};

static DESCRIBED_RESOURCE: &[Field] = &[
    int8("resource_type"),
    text("resource_name"),
    list("configuration_keys", &Kind::Text, size_of::<StrBytes>()).nullable_from(0),
];
/// Versions 1-4.
pub(in crate::listeners::kafka) static DESCRIBE_CONFIGS: Schema = Schema {
    flexible_from: 4,
    fields: &[
        list("resources", &Kind::Struct(DESCRIBED_RESOURCE), size_of::<DescribeConfigsResource>()),
        int8("include_synonyms"),
        int8("include_documentation").since(3),
    ],
};

static WHOLE_CONFIG: &[Field] = &[text("name"), text("value").nullable_from(0)];
static WHOLE_RESOURCE: &[Field] = &[
    int8("resource_type"),
    text("resource_name"),
    list("configs", &Kind::Struct(WHOLE_CONFIG), size_of::<whole::AlterableConfig>()),
];
/// Versions 0-2.
pub(in crate::listeners::kafka) static ALTER_CONFIGS: Schema = Schema {
    flexible_from: 2,
    fields: &[
        list("resources", &Kind::Struct(WHOLE_RESOURCE), size_of::<whole::AlterConfigsResource>()),
        int8("validate_only"),
    ],
};

static INCREMENTAL_CONFIG: &[Field] =
    &[text("name"), int8("config_operation"), text("value").nullable_from(0)];
static INCREMENTAL_RESOURCE: &[Field] = &[
    int8("resource_type"),
    text("resource_name"),
    list("configs", &Kind::Struct(INCREMENTAL_CONFIG), size_of::<incremental::AlterableConfig>()),
];
/// Versions 0-1.
pub(in crate::listeners::kafka) static INCREMENTAL_ALTER_CONFIGS: Schema = Schema {
    flexible_from: 1,
    fields: &[
        list(
            "resources",
            &Kind::Struct(INCREMENTAL_RESOURCE),
            size_of::<incremental::AlterConfigsResource>(),
        ),
        int8("validate_only"),
    ],
};

static LOG_DIR_TOPIC: &[Field] = &[text("topic"), list("partitions", &Kind::Fixed(4), size_of::<i32>())];
/// Versions 1-4.
pub(in crate::listeners::kafka) static DESCRIBE_LOG_DIRS: Schema = Schema {
    flexible_from: 2,
    fields: &[
        list("topics", &Kind::Struct(LOG_DIR_TOPIC), size_of::<DescribableLogDirTopic>()).nullable_from(0)
    ],
};

static REASSIGNED_TOPIC: &[Field] =
    &[text("name"), list("partition_indexes", &Kind::Fixed(4), size_of::<i32>())];
/// Version 0.
pub(in crate::listeners::kafka) static LIST_PARTITION_REASSIGNMENTS: Schema = Schema {
    flexible_from: 0,
    fields: &[
        int32("timeout_ms"),
        list("topics", &Kind::Struct(REASSIGNED_TOPIC), size_of::<ListPartitionReassignmentsTopics>())
            .nullable_from(0),
    ],
};
