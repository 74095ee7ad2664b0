//! Requests about permissions. The fields are those of Kafka's own message definitions.

use kafka_protocol::messages::create_acls_request::AclCreation;
use kafka_protocol::messages::delete_acls_request::DeleteAclsFilter;
use quire_kafka::schema::{Field, Kind, Schema, int8, list, text};

const FILTER: &[Field] = &[
    int8("resource_type_filter"),
    text("resource_name_filter").nullable_from(0),
    int8("pattern_type_filter"),
    text("principal_filter").nullable_from(0),
    text("host_filter").nullable_from(0),
    int8("operation"),
    int8("permission_type"),
];
/// The fields of Kafka's DescribeAcls request, versions 1-3.
pub(crate) static DESCRIBE_ACLS: Schema = Schema { flexible_from: 2, fields: FILTER };

static CREATION: &[Field] = &[
    int8("resource_type"),
    text("resource_name"),
    int8("resource_pattern_type"),
    text("principal"),
    text("host"),
    int8("operation"),
    int8("permission_type"),
];
/// The fields of Kafka's CreateAcls request, versions 1-3.
pub(crate) static CREATE_ACLS: Schema =
    Schema { flexible_from: 2, fields: &[list::<AclCreation>("creations", &Kind::Struct(CREATION))] };

/// The fields of Kafka's DeleteAcls request, versions 1-3.
pub(crate) static DELETE_ACLS: Schema =
    Schema { flexible_from: 2, fields: &[list::<DeleteAclsFilter>("filters", &Kind::Struct(FILTER))] };
