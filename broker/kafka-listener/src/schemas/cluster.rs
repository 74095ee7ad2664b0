//! Requests about the cluster and its topics. The fields are those of Kafka's own message definitions.

use kafka_protocol::messages::{
    create_topics_request::{CreatableReplicaAssignment, CreatableTopic, CreatableTopicConfig},
    delete_topics_request::DeleteTopicState,
    metadata_request::MetadataRequestTopic,
};
use quire_kafka::schema::{
    Field, Kind, Schema, bytes, int8, int16, int32, int32_list, list, text, text_list, uuid,
};

/// The fields of Kafka's ApiVersions request, versions 0-4.
pub(crate) static API_VERSIONS: Schema = Schema {
    flexible_from: 3,
    fields: &[text("client_software_name").since(3), text("client_software_version").since(3)],
};

/// The fields of Kafka's SaslHandshake request, versions 0-1.
pub(crate) static SASL_HANDSHAKE: Schema = Schema { flexible_from: i16::MAX, fields: &[text("mechanism")] };

/// The fields of Kafka's SaslAuthenticate request, versions 0-2.
pub(crate) static SASL_AUTHENTICATE: Schema = Schema { flexible_from: 2, fields: &[bytes("auth_bytes")] };

static METADATA_REQUEST_TOPIC: &[Field] = &[uuid("topic_id").since(10), text("name").nullable_from(10)];
/// The fields of Kafka's Metadata request, versions 0-13.
pub(crate) static METADATA: Schema = Schema {
    flexible_from: 9,
    fields: &[
        list::<MetadataRequestTopic>("topics", &Kind::Struct(METADATA_REQUEST_TOPIC)).nullable_from(1),
        int8("allow_auto_topic_creation").since(4),
        int8("include_cluster_authorized_operations").since(8).until(10),
        int8("include_topic_authorized_operations").since(8),
    ],
};

/// The fields of Kafka's DescribeCluster request, versions 0-2.
pub(crate) static DESCRIBE_CLUSTER: Schema = Schema {
    flexible_from: 0,
    fields: &[
        int8("include_cluster_authorized_operations"),
        int8("endpoint_type").since(1),
        int8("include_fenced_brokers").since(2),
    ],
};

static CREATABLE_REPLICA_ASSIGNMENT: &[Field] = &[int32("partition_index"), int32_list("broker_ids")];
static CREATABLE_TOPIC_CONFIG: &[Field] = &[text("name"), text("value").nullable_from(0)];
static CREATABLE_TOPIC: &[Field] = &[
    text("name"),
    int32("num_partitions"),
    int16("replication_factor"),
    list::<CreatableReplicaAssignment>("assignments", &Kind::Struct(CREATABLE_REPLICA_ASSIGNMENT)),
    list::<CreatableTopicConfig>("configs", &Kind::Struct(CREATABLE_TOPIC_CONFIG)),
];
/// The fields of Kafka's CreateTopics request, versions 2-7.
pub(crate) static CREATE_TOPICS: Schema = Schema {
    flexible_from: 5,
    fields: &[
        list::<CreatableTopic>("topics", &Kind::Struct(CREATABLE_TOPIC)),
        int32("timeout_ms"),
        int8("validate_only"),
    ],
};

static DELETE_TOPIC_STATE: &[Field] = &[text("name").since(6).nullable_from(6), uuid("topic_id").since(6)];
/// The fields of Kafka's DeleteTopics request, versions 1-6.
pub(crate) static DELETE_TOPICS: Schema = Schema {
    flexible_from: 4,
    fields: &[
        list::<DeleteTopicState>("topics", &Kind::Struct(DELETE_TOPIC_STATE)).since(6),
        text_list("topic_names").until(5),
        int32("timeout_ms"),
    ],
};
