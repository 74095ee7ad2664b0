//! The requests that the client sends, and the schemas of their responses. The fields are those of Kafka's own message definitions.
//!
//! Each range of versions includes one that Kafka 2.1 serves, if it has the request, and one that Kafka 4 serves. A schema is right
//! only within its range.

use std::ops::RangeInclusive;

use kafka_protocol::messages::{
    self,
    api_versions_response::ApiVersion,
    consumer_group_describe_response::{DescribedGroup as ConsumerGroup, Member, TopicPartitions},
    create_topics_response::CreatableTopicResult,
    delete_records_response::{DeleteRecordsPartitionResult, DeleteRecordsTopicResult},
    delete_topics_response::DeletableTopicResult,
    describe_acls_response::{AclDescription, DescribeAclsResource},
    describe_client_quotas_response::{EntityData, EntryData, ValueData},
    describe_cluster_response::DescribeClusterBroker,
    describe_configs_response::{
        DescribeConfigsResourceResult, DescribeConfigsResult, DescribeConfigsSynonym,
    },
    describe_groups_response::{DescribedGroup, DescribedGroupMember},
    describe_log_dirs_response::{DescribeLogDirsPartition, DescribeLogDirsResult, DescribeLogDirsTopic},
    describe_share_group_offsets_response::{
        DescribeShareGroupOffsetsResponseGroup, DescribeShareGroupOffsetsResponsePartition,
        DescribeShareGroupOffsetsResponseTopic,
    },
    describe_user_scram_credentials_response::{CredentialInfo, DescribeUserScramCredentialsResult},
    fetch_response::{AbortedTransaction, FetchableTopicResponse, PartitionData},
    list_groups_response::ListedGroup,
    list_offsets_response::{ListOffsetsPartitionResponse, ListOffsetsTopicResponse},
    metadata_response::{MetadataResponseBroker, MetadataResponsePartition, MetadataResponseTopic},
    offset_fetch_response::{
        OffsetFetchResponseGroup, OffsetFetchResponsePartitions, OffsetFetchResponseTopics,
    },
    offset_for_leader_epoch_response::{EpochEndOffset, OffsetForLeaderTopicResult},
    produce_response::{PartitionProduceResponse, TopicProduceResponse},
};
use kafka_protocol::protocol::Request;

use super::schema::{
    Field, Kind, Schema, bytes, int8, int16, int32, int32_list, int64, list, structure, text, text_list, uuid,
};

/// A request that the client can send.
pub trait Call: Request<Response: Send> + Send + Sync {
    const NAME: &'static str;
    const SENT_VERSIONS: RangeInclusive<i16>;
    const RESPONSE: &'static Schema;

    fn throttle_time_ms(_response: &Self::Response) -> i32 {
        0
    }
}

macro_rules! calls {
    ($($request:ident, $name:literal, $versions:expr, $schema:ident $(, $throttle:ident)?;)*) => {
        $(impl Call for messages::$request {
            const NAME: &'static str = $name;
            const SENT_VERSIONS: RangeInclusive<i16> = $versions;
            const RESPONSE: &'static Schema = &$schema;

            $(fn throttle_time_ms(response: &Self::Response) -> i32 {
                response.$throttle
            })?
        })*
    };
}

calls! {
    ApiVersionsRequest, "ApiVersions", 0..=0, API_VERSIONS;
    SaslHandshakeRequest, "SaslHandshake", 1..=1, SASL_HANDSHAKE;
    SaslAuthenticateRequest, "SaslAuthenticate", 0..=1, SASL_AUTHENTICATE;
    MetadataRequest, "Metadata", 4..=12, METADATA, throttle_time_ms;
    FetchRequest, "Fetch", 10..=13, FETCH, throttle_time_ms;
    ListOffsetsRequest, "ListOffsets", 4..=5, LIST_OFFSETS, throttle_time_ms;
    OffsetForLeaderEpochRequest, "OffsetForLeaderEpoch", 2..=4, OFFSET_FOR_LEADER_EPOCH, throttle_time_ms;
    OffsetFetchRequest, "OffsetFetch", 5..=8, OFFSET_FETCH, throttle_time_ms;
    ListGroupsRequest, "ListGroups", 2..=5, LIST_GROUPS, throttle_time_ms;
    DescribeGroupsRequest, "DescribeGroups", 2..=5, DESCRIBE_GROUPS, throttle_time_ms;
    ConsumerGroupDescribeRequest, "ConsumerGroupDescribe", 0..=0, CONSUMER_GROUP_DESCRIBE, throttle_time_ms;
    DescribeShareGroupOffsetsRequest, "DescribeShareGroupOffsets", 0..=0, DESCRIBE_SHARE_GROUP_OFFSETS, throttle_time_ms;
    DescribeConfigsRequest, "DescribeConfigs", 1..=2, DESCRIBE_CONFIGS, throttle_time_ms;
    DescribeAclsRequest, "DescribeAcls", 1..=3, DESCRIBE_ACLS, throttle_time_ms;
    DescribeUserScramCredentialsRequest, "DescribeUserScramCredentials", 0..=0, DESCRIBE_USER_SCRAM_CREDENTIALS, throttle_time_ms;
    DescribeClientQuotasRequest, "DescribeClientQuotas", 0..=1, DESCRIBE_CLIENT_QUOTAS, throttle_time_ms;
    ProduceRequest, "Produce", 7..=7, PRODUCE, throttle_time_ms;
    InitProducerIdRequest, "InitProducerId", 1..=1, INIT_PRODUCER_ID, throttle_time_ms;
    CreateTopicsRequest, "CreateTopics", 3..=3, CREATE_TOPICS, throttle_time_ms;
    DeleteTopicsRequest, "DeleteTopics", 3..=3, DELETE_TOPICS, throttle_time_ms;
    DeleteRecordsRequest, "DeleteRecords", 1..=1, DELETE_RECORDS, throttle_time_ms;
    DescribeLogDirsRequest, "DescribeLogDirs", 4..=4, DESCRIBE_LOG_DIRS, throttle_time_ms;
    DescribeClusterRequest, "DescribeCluster", 2..=2, DESCRIBE_CLUSTER, throttle_time_ms;
}

static API_VERSION: &[Field] = &[int16("api_key"), int16("min_version"), int16("max_version")];
static API_VERSIONS: Schema = Schema {
    flexible_from: 3,
    fields: &[int16("error_code"), list::<ApiVersion>("api_keys", &Kind::Struct(API_VERSION))],
};

static SASL_HANDSHAKE: Schema =
    Schema { flexible_from: i16::MAX, fields: &[int16("error_code"), text_list("mechanisms")] };

static SASL_AUTHENTICATE: Schema = Schema {
    flexible_from: 2,
    fields: &[
        int16("error_code"),
        text("error_message").nullable_from(0),
        bytes("auth_bytes"),
        int64("session_lifetime_ms").since(1),
    ],
};

static METADATA_BROKER: &[Field] =
    &[int32("node_id"), text("host"), int32("port"), text("rack").nullable_from(0)];
static METADATA_PARTITION: &[Field] = &[
    int16("error_code"),
    int32("partition_index"),
    int32("leader_id"),
    int32("leader_epoch").since(7),
    int32_list("replica_nodes"),
    int32_list("isr_nodes"),
    int32_list("offline_replicas").since(5),
];
static METADATA_TOPIC: &[Field] = &[
    int16("error_code"),
    text("name").nullable_from(12),
    uuid("topic_id").since(10),
    int8("is_internal"),
    list::<MetadataResponsePartition>("partitions", &Kind::Struct(METADATA_PARTITION)),
    int32("topic_authorized_operations").since(8),
];
static METADATA: Schema = Schema {
    flexible_from: 9,
    fields: &[
        int32("throttle_time_ms"),
        list::<MetadataResponseBroker>("brokers", &Kind::Struct(METADATA_BROKER)),
        text("cluster_id").nullable_from(0),
        int32("controller_id"),
        list::<MetadataResponseTopic>("topics", &Kind::Struct(METADATA_TOPIC)),
        int32("cluster_authorized_operations").since(8).until(10),
    ],
};

static DESCRIBE_CLUSTER_BROKER: &[Field] =
    &[int32("broker_id"), text("host"), int32("port"), text("rack").nullable_from(0), int8("is_fenced")];
/// Only version 2, from Kafka 4.0, lists fenced brokers. Metadata has all that the earlier versions have.
static DESCRIBE_CLUSTER: Schema = Schema {
    flexible_from: 0,
    fields: &[
        int32("throttle_time_ms"),
        int16("error_code"),
        text("error_message").nullable_from(0),
        int8("endpoint_type"),
        text("cluster_id"),
        int32("controller_id"),
        list::<DescribeClusterBroker>("brokers", &Kind::Struct(DESCRIBE_CLUSTER_BROKER)),
        int32("cluster_authorized_operations"),
    ],
};

static DIVERGING_EPOCH: &[Field] = &[int32("epoch"), int64("end_offset")];
static CURRENT_LEADER: &[Field] = &[int32("leader_id"), int32("leader_epoch")];
static SNAPSHOT_ID: &[Field] = &[int64("end_offset"), int32("epoch")];
static ABORTED_TRANSACTION: &[Field] = &[int64("producer_id"), int64("first_offset")];
static PARTITION_DATA: &[Field] = &[
    int32("partition_index"),
    int16("error_code"),
    int64("high_watermark"),
    int64("last_stable_offset"),
    int64("log_start_offset"),
    structure("diverging_epoch", DIVERGING_EPOCH).since(12).tagged(0),
    structure("current_leader", CURRENT_LEADER).since(12).tagged(1),
    structure("snapshot_id", SNAPSHOT_ID).since(12).tagged(2),
    list::<AbortedTransaction>("aborted_transactions", &Kind::Struct(ABORTED_TRANSACTION)).nullable_from(0),
    int32("preferred_read_replica").since(11),
    bytes("records").nullable_from(0),
];
static FETCHABLE_TOPIC: &[Field] = &[
    text("topic").until(12),
    uuid("topic_id").since(13),
    list::<PartitionData>("partitions", &Kind::Struct(PARTITION_DATA)),
];
static FETCH: Schema = Schema {
    flexible_from: 12,
    fields: &[
        int32("throttle_time_ms"),
        int16("error_code"),
        int32("session_id"),
        list::<FetchableTopicResponse>("responses", &Kind::Struct(FETCHABLE_TOPIC)),
    ],
};

static LIST_OFFSETS_PARTITION: &[Field] = &[
    int32("partition_index"),
    int16("error_code"),
    int64("timestamp"),
    int64("offset"),
    int32("leader_epoch"),
];
static LIST_OFFSETS_TOPIC: &[Field] = &[
    text("name"),
    list::<ListOffsetsPartitionResponse>("partitions", &Kind::Struct(LIST_OFFSETS_PARTITION)),
];
static LIST_OFFSETS: Schema = Schema {
    flexible_from: 6,
    fields: &[
        int32("throttle_time_ms"),
        list::<ListOffsetsTopicResponse>("topics", &Kind::Struct(LIST_OFFSETS_TOPIC)),
    ],
};

static EPOCH_END_OFFSET: &[Field] =
    &[int16("error_code"), int32("partition"), int32("leader_epoch"), int64("end_offset")];
static OFFSET_FOR_LEADER_TOPIC_RESULT: &[Field] =
    &[text("topic"), list::<EpochEndOffset>("partitions", &Kind::Struct(EPOCH_END_OFFSET))];
static OFFSET_FOR_LEADER_EPOCH: Schema = Schema {
    flexible_from: 4,
    fields: &[
        int32("throttle_time_ms"),
        list::<OffsetForLeaderTopicResult>("topics", &Kind::Struct(OFFSET_FOR_LEADER_TOPIC_RESULT)),
    ],
};

static OFFSET_FETCH_PARTITIONS: &[Field] = &[
    int32("partition_index"),
    int64("committed_offset"),
    int32("committed_leader_epoch"),
    text("metadata").nullable_from(0),
    int16("error_code"),
];
static OFFSET_FETCH_TOPICS: &[Field] = &[
    text("name"),
    list::<OffsetFetchResponsePartitions>("partitions", &Kind::Struct(OFFSET_FETCH_PARTITIONS)),
];
static OFFSET_FETCH_GROUP: &[Field] = &[
    text("group_id"),
    list::<OffsetFetchResponseTopics>("topics", &Kind::Struct(OFFSET_FETCH_TOPICS)),
    int16("error_code"),
];
static OFFSET_FETCH: Schema = Schema {
    flexible_from: 6,
    fields: &[
        int32("throttle_time_ms"),
        list::<OffsetFetchResponseTopics>("topics", &Kind::Struct(OFFSET_FETCH_TOPICS)).until(7),
        int16("error_code").until(7),
        list::<OffsetFetchResponseGroup>("groups", &Kind::Struct(OFFSET_FETCH_GROUP)).since(8),
    ],
};

static LISTED_GROUP: &[Field] =
    &[text("group_id"), text("protocol_type"), text("group_state").since(4), text("group_type").since(5)];
static LIST_GROUPS: Schema = Schema {
    flexible_from: 3,
    fields: &[
        int32("throttle_time_ms"),
        int16("error_code"),
        list::<ListedGroup>("groups", &Kind::Struct(LISTED_GROUP)),
    ],
};

static DESCRIBED_GROUP_MEMBER: &[Field] = &[
    text("member_id"),
    text("group_instance_id").since(4).nullable_from(0),
    text("client_id"),
    text("client_host"),
    bytes("member_metadata"),
    bytes("member_assignment"),
];
static DESCRIBED_GROUP: &[Field] = &[
    int16("error_code"),
    text("group_id"),
    text("group_state"),
    text("protocol_type"),
    text("protocol_data"),
    list::<DescribedGroupMember>("members", &Kind::Struct(DESCRIBED_GROUP_MEMBER)),
    int32("authorized_operations").since(3),
];
static DESCRIBE_GROUPS: Schema = Schema {
    flexible_from: 5,
    fields: &[int32("throttle_time_ms"), list::<DescribedGroup>("groups", &Kind::Struct(DESCRIBED_GROUP))],
};

static TOPIC_PARTITIONS: &[Field] = &[uuid("topic_id"), text("topic_name"), int32_list("partitions")];
static ASSIGNMENT: &[Field] = &[list::<TopicPartitions>("topic_partitions", &Kind::Struct(TOPIC_PARTITIONS))];
static MEMBER: &[Field] = &[
    text("member_id"),
    text("instance_id").nullable_from(0),
    text("rack_id").nullable_from(0),
    int32("member_epoch"),
    text("client_id"),
    text("client_host"),
    text_list("subscribed_topic_names"),
    text("subscribed_topic_regex").nullable_from(0),
    structure("assignment", ASSIGNMENT),
    structure("target_assignment", ASSIGNMENT),
];
static CONSUMER_GROUP: &[Field] = &[
    int16("error_code"),
    text("error_message").nullable_from(0),
    text("group_id"),
    text("group_state"),
    int32("group_epoch"),
    int32("assignment_epoch"),
    text("assignor_name"),
    list::<Member>("members", &Kind::Struct(MEMBER)),
    int32("authorized_operations"),
];
static CONSUMER_GROUP_DESCRIBE: Schema = Schema {
    flexible_from: 0,
    fields: &[int32("throttle_time_ms"), list::<ConsumerGroup>("groups", &Kind::Struct(CONSUMER_GROUP))],
};

static DESCRIBE_CONFIGS_SYNONYM: &[Field] = &[text("name"), text("value").nullable_from(0), int8("source")];
static DESCRIBE_CONFIGS_RESOURCE_RESULT: &[Field] = &[
    text("name"),
    text("value").nullable_from(0),
    int8("read_only"),
    int8("config_source"),
    int8("is_sensitive"),
    list::<DescribeConfigsSynonym>("synonyms", &Kind::Struct(DESCRIBE_CONFIGS_SYNONYM)),
];
static DESCRIBE_CONFIGS_RESULT: &[Field] = &[
    int16("error_code"),
    text("error_message").nullable_from(0),
    int8("resource_type"),
    text("resource_name"),
    list::<DescribeConfigsResourceResult>("configs", &Kind::Struct(DESCRIBE_CONFIGS_RESOURCE_RESULT)),
];
static DESCRIBE_CONFIGS: Schema = Schema {
    flexible_from: 4,
    fields: &[
        int32("throttle_time_ms"),
        list::<DescribeConfigsResult>("results", &Kind::Struct(DESCRIBE_CONFIGS_RESULT)),
    ],
};

static SHARE_OFFSETS_PARTITION: &[Field] = &[
    int32("partition_index"),
    int64("start_offset"),
    int32("leader_epoch"),
    int16("error_code"),
    text("error_message").nullable_from(0),
];
static SHARE_OFFSETS_TOPIC: &[Field] = &[
    text("topic_name"),
    uuid("topic_id"),
    list::<DescribeShareGroupOffsetsResponsePartition>("partitions", &Kind::Struct(SHARE_OFFSETS_PARTITION)),
];
static SHARE_OFFSETS_GROUP: &[Field] = &[
    text("group_id"),
    list::<DescribeShareGroupOffsetsResponseTopic>("topics", &Kind::Struct(SHARE_OFFSETS_TOPIC)),
    int16("error_code"),
    text("error_message").nullable_from(0),
];
static DESCRIBE_SHARE_GROUP_OFFSETS: Schema = Schema {
    flexible_from: 0,
    fields: &[
        int32("throttle_time_ms"),
        list::<DescribeShareGroupOffsetsResponseGroup>("groups", &Kind::Struct(SHARE_OFFSETS_GROUP)),
    ],
};

static ACL_DESCRIPTION: &[Field] =
    &[text("principal"), text("host"), int8("operation"), int8("permission_type")];
static DESCRIBE_ACLS_RESOURCE: &[Field] = &[
    int8("resource_type"),
    text("resource_name"),
    int8("pattern_type"),
    list::<AclDescription>("acls", &Kind::Struct(ACL_DESCRIPTION)),
];
static DESCRIBE_ACLS: Schema = Schema {
    flexible_from: 2,
    fields: &[
        int32("throttle_time_ms"),
        int16("error_code"),
        text("error_message").nullable_from(0),
        list::<DescribeAclsResource>("resources", &Kind::Struct(DESCRIBE_ACLS_RESOURCE)),
    ],
};

static CREDENTIAL_INFO: &[Field] = &[int8("mechanism"), int32("iterations")];
static DESCRIBE_USER_SCRAM_CREDENTIALS_RESULT: &[Field] = &[
    text("user"),
    int16("error_code"),
    text("error_message").nullable_from(0),
    list::<CredentialInfo>("credential_infos", &Kind::Struct(CREDENTIAL_INFO)),
];
static DESCRIBE_USER_SCRAM_CREDENTIALS: Schema = Schema {
    flexible_from: 0,
    fields: &[
        int32("throttle_time_ms"),
        int16("error_code"),
        text("error_message").nullable_from(0),
        list::<DescribeUserScramCredentialsResult>(
            "results",
            &Kind::Struct(DESCRIBE_USER_SCRAM_CREDENTIALS_RESULT),
        ),
    ],
};

static ENTITY_DATA: &[Field] = &[text("entity_type"), text("entity_name").nullable_from(0)];
static VALUE_DATA: &[Field] = &[text("key"), int64("value")];
static ENTRY_DATA: &[Field] = &[
    list::<EntityData>("entity", &Kind::Struct(ENTITY_DATA)),
    list::<ValueData>("values", &Kind::Struct(VALUE_DATA)),
];
static DESCRIBE_CLIENT_QUOTAS: Schema = Schema {
    flexible_from: 1,
    fields: &[
        int32("throttle_time_ms"),
        int16("error_code"),
        text("error_message").nullable_from(0),
        list::<EntryData>("entries", &Kind::Struct(ENTRY_DATA)).nullable_from(0),
    ],
};

static PRODUCE_PARTITION: &[Field] = &[
    int32("index"),
    int16("error_code"),
    int64("base_offset"),
    int64("log_append_time_ms"),
    int64("log_start_offset"),
];
static PRODUCE_TOPIC: &[Field] = &[
    text("name"),
    list::<PartitionProduceResponse>("partition_responses", &Kind::Struct(PRODUCE_PARTITION)),
];
static PRODUCE: Schema = Schema {
    flexible_from: 9,
    fields: &[
        list::<TopicProduceResponse>("responses", &Kind::Struct(PRODUCE_TOPIC)),
        int32("throttle_time_ms"),
    ],
};

static INIT_PRODUCER_ID: Schema = Schema {
    flexible_from: 2,
    fields: &[int32("throttle_time_ms"), int16("error_code"), int64("producer_id"), int16("producer_epoch")],
};

static CREATED_TOPIC: &[Field] = &[text("name"), int16("error_code"), text("error_message").nullable_from(0)];
static CREATE_TOPICS: Schema = Schema {
    flexible_from: 5,
    fields: &[
        int32("throttle_time_ms"),
        list::<CreatableTopicResult>("topics", &Kind::Struct(CREATED_TOPIC)),
    ],
};

static DELETED_TOPIC: &[Field] = &[text("name"), int16("error_code")];
static DELETE_TOPICS: Schema = Schema {
    flexible_from: 4,
    fields: &[
        int32("throttle_time_ms"),
        list::<DeletableTopicResult>("responses", &Kind::Struct(DELETED_TOPIC)),
    ],
};

static TRIMMED_PARTITION: &[Field] = &[int32("partition_index"), int64("low_watermark"), int16("error_code")];
static TRIMMED_TOPIC: &[Field] =
    &[text("name"), list::<DeleteRecordsPartitionResult>("partitions", &Kind::Struct(TRIMMED_PARTITION))];
static DELETE_RECORDS: Schema = Schema {
    flexible_from: 2,
    fields: &[
        int32("throttle_time_ms"),
        list::<DeleteRecordsTopicResult>("topics", &Kind::Struct(TRIMMED_TOPIC)),
    ],
};

static LOG_DIR_PARTITION: &[Field] =
    &[int32("partition_index"), int64("partition_size"), int64("offset_lag"), int8("is_future_key")];
static LOG_DIR_TOPIC: &[Field] =
    &[text("name"), list::<DescribeLogDirsPartition>("partitions", &Kind::Struct(LOG_DIR_PARTITION))];
static LOG_DIR: &[Field] = &[
    int16("error_code"),
    text("log_dir"),
    list::<DescribeLogDirsTopic>("topics", &Kind::Struct(LOG_DIR_TOPIC)),
    int64("total_bytes"),
    int64("usable_bytes"),
];
static DESCRIBE_LOG_DIRS: Schema = Schema {
    flexible_from: 2,
    fields: &[
        int32("throttle_time_ms"),
        int16("error_code"),
        list::<DescribeLogDirsResult>("results", &Kind::Struct(LOG_DIR)),
    ],
};
