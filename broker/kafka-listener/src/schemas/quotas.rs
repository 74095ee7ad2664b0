//! Requests about client quotas. The fields are those of Kafka's own message definitions.

use kafka_protocol::messages::alter_client_quotas_request::{EntityData, EntryData, OpData};
use kafka_protocol::messages::describe_client_quotas_request::ComponentData;
use quire_kafka::schema::{Field, Kind, Schema, int8, int64, list, text};

static COMPONENT_DATA: &[Field] = &[text("entity_type"), int8("match_type"), text("match").nullable_from(0)];
/// The fields of Kafka's DescribeClientQuotas request, versions 0-1.
pub(crate) static DESCRIBE_CLIENT_QUOTAS: Schema = Schema {
    flexible_from: 1,
    fields: &[list::<ComponentData>("components", &Kind::Struct(COMPONENT_DATA)), int8("strict")],
};

static ENTITY_DATA: &[Field] = &[text("entity_type"), text("entity_name").nullable_from(0)];
/// The value is a floating-point number of eight bytes.
static OP_DATA: &[Field] = &[text("key"), int64("value"), int8("remove")];
static ENTRY_DATA: &[Field] = &[
    list::<EntityData>("entity", &Kind::Struct(ENTITY_DATA)),
    list::<OpData>("ops", &Kind::Struct(OP_DATA)),
];
/// The fields of Kafka's AlterClientQuotas request, versions 0-1.
pub(crate) static ALTER_CLIENT_QUOTAS: Schema = Schema {
    flexible_from: 1,
    fields: &[list::<EntryData>("entries", &Kind::Struct(ENTRY_DATA)), int8("validate_only")],
};
