//! The supported APIs. The ApiVersions response, the dispatch and the request checks all derive from this.

use std::pin::pin;

use bytes::{BufMut, Bytes, BytesMut};
use kafka_protocol::messages::InitProducerIdRequest;
use kafka_protocol::protocol::{Decodable, Encodable};
use quire_base::budget::Reservation;
use quire_base::offload::offload;
use quire_handlers::reading::ColdRead;
use quire_kafka::Call;
use quire_kafka::schema::{self, Schema};
use quire_kafka::standby::StandbyMessage;
use quire_protocol::limits;
use tokio::time::timeout;

use super::client::Client;
use super::frames::{CloseReason, Request};
use super::outcomes::{ErrorCodes, HasErrors};
use super::{
    acls, classic_group, client_quotas, configs, consumer_group, delete_records, elections, epochs, fetch,
    group_admin, groups, isolation, markers, offset_commit, offsets, producers, quorum, reassignments,
    replicas, sasl, schemas, share, standby, topic_partitions, topics, transactions, txn_offset_commit,
    users, versions,
};

#[derive(Debug)]
pub(super) struct Api {
    pub(super) key: i16,
    pub(super) name: &'static str,
    /// The lowest advertised version. Some clients infer features from it, and then use a later version.
    pub(super) advertised_from: i16,
    /// The supported versions, inclusive.
    pub(super) since: i16,
    pub(super) until: i16,
    pub(super) schema: &'static Schema,
}

pub(super) const PRODUCE: i16 = 0;
pub(super) const FETCH: i16 = 1;
const LIST_OFFSETS: i16 = 2;
pub(super) const METADATA: i16 = 3;
const OFFSET_COMMIT: i16 = 8;
const OFFSET_FETCH: i16 = 9;
const FIND_COORDINATOR: i16 = 10;
const JOIN_GROUP: i16 = 11;
const HEARTBEAT: i16 = 12;
const LEAVE_GROUP: i16 = 13;
const SYNC_GROUP: i16 = 14;
const DESCRIBE_GROUPS: i16 = 15;
const LIST_GROUPS: i16 = 16;
pub(super) const SASL_HANDSHAKE: i16 = 17;
pub(super) const API_VERSIONS: i16 = 18;
const CREATE_TOPICS: i16 = 19;
const DELETE_TOPICS: i16 = 20;
const DELETE_RECORDS: i16 = 21;
pub(super) const INIT_PRODUCER_ID: i16 = 22;
const OFFSET_FOR_LEADER_EPOCH: i16 = 23;
const ADD_PARTITIONS_TO_TXN: i16 = 24;
pub(super) const ADD_OFFSETS_TO_TXN: i16 = 25;
pub(super) const END_TXN: i16 = 26;
const WRITE_TXN_MARKERS: i16 = 27;
pub(super) const TXN_OFFSET_COMMIT: i16 = 28;
const DESCRIBE_ACLS: i16 = 29;
const CREATE_ACLS: i16 = 30;
const DELETE_ACLS: i16 = 31;
const DESCRIBE_CONFIGS: i16 = 32;
const ALTER_CONFIGS: i16 = 33;
const DESCRIBE_LOG_DIRS: i16 = 35;
pub(super) const SASL_AUTHENTICATE: i16 = 36;
const CREATE_PARTITIONS: i16 = 37;
const DELETE_GROUPS: i16 = 42;
const ELECT_LEADERS: i16 = 43;
const INCREMENTAL_ALTER_CONFIGS: i16 = 44;
const ALTER_PARTITION_REASSIGNMENTS: i16 = 45;
const LIST_PARTITION_REASSIGNMENTS: i16 = 46;
const OFFSET_DELETE: i16 = 47;
const DESCRIBE_CLIENT_QUOTAS: i16 = 48;
const ALTER_CLIENT_QUOTAS: i16 = 49;
const DESCRIBE_USER_SCRAM_CREDENTIALS: i16 = 50;
const ALTER_USER_SCRAM_CREDENTIALS: i16 = 51;
const DESCRIBE_QUORUM: i16 = 55;
const DESCRIBE_CLUSTER: i16 = 60;
const DESCRIBE_PRODUCERS: i16 = 61;
const DESCRIBE_TRANSACTIONS: i16 = 65;
const LIST_TRANSACTIONS: i16 = 66;
const CONSUMER_GROUP_HEARTBEAT: i16 = 68;
const CONSUMER_GROUP_DESCRIBE: i16 = 69;
const LIST_CONFIG_RESOURCES: i16 = 74;
const DESCRIBE_TOPIC_PARTITIONS: i16 = 75;
const SHARE_GROUP_HEARTBEAT: i16 = 76;
const SHARE_GROUP_DESCRIBE: i16 = 77;
pub(super) const SHARE_FETCH: i16 = 78;
const SHARE_ACKNOWLEDGE: i16 = 79;
const DESCRIBE_SHARE_GROUP_OFFSETS: i16 = 90;
const ALTER_SHARE_GROUP_OFFSETS: i16 = 91;
const DELETE_SHARE_GROUP_OFFSETS: i16 = 92;
const QUIRE_STANDBY: i16 = <StandbyMessage as kafka_protocol::protocol::Request>::KEY;

const fn api(key: i16, name: &'static str, since: i16, until: i16, schema: &'static Schema) -> Api {
    Api { key, name, advertised_from: since, since, until, schema }
}

/// All supported APIs, sorted by key.
pub(super) static APIS: &[Api] = &[
    // librdkafka before 2.8 stops compressing where version 0 is missing.
    Api { advertised_from: 0, ..api(PRODUCE, "Produce", 3, 13, &schemas::PRODUCE) },
    api(FETCH, "Fetch", 4, 17, &schemas::FETCH),
    api(LIST_OFFSETS, "ListOffsets", 1, 10, &schemas::LIST_OFFSETS),
    api(METADATA, "Metadata", 0, 13, &schemas::METADATA),
    api(OFFSET_COMMIT, "OffsetCommit", 1, 10, &schemas::OFFSET_COMMIT),
    api(OFFSET_FETCH, "OffsetFetch", 1, 10, &schemas::OFFSET_FETCH),
    api(FIND_COORDINATOR, "FindCoordinator", 0, 6, &schemas::FIND_COORDINATOR),
    api(JOIN_GROUP, "JoinGroup", 0, 9, &schemas::JOIN_GROUP),
    api(HEARTBEAT, "Heartbeat", 0, 4, &schemas::HEARTBEAT),
    api(LEAVE_GROUP, "LeaveGroup", 0, 5, &schemas::LEAVE_GROUP),
    api(SYNC_GROUP, "SyncGroup", 0, 5, &schemas::SYNC_GROUP),
    api(DESCRIBE_GROUPS, "DescribeGroups", 0, 6, &schemas::DESCRIBE_GROUPS),
    api(LIST_GROUPS, "ListGroups", 0, 5, &schemas::LIST_GROUPS),
    api(SASL_HANDSHAKE, "SaslHandshake", 0, 1, &schemas::SASL_HANDSHAKE),
    api(API_VERSIONS, "ApiVersions", 0, 4, &schemas::API_VERSIONS),
    api(CREATE_TOPICS, "CreateTopics", 2, 7, &schemas::CREATE_TOPICS),
    api(DELETE_TOPICS, "DeleteTopics", 1, 6, &schemas::DELETE_TOPICS),
    api(DELETE_RECORDS, "DeleteRecords", 0, 2, &schemas::DELETE_RECORDS),
    api(INIT_PRODUCER_ID, "InitProducerId", 0, 5, &schemas::INIT_PRODUCER_ID),
    api(OFFSET_FOR_LEADER_EPOCH, "OffsetForLeaderEpoch", 2, 4, &schemas::OFFSET_FOR_LEADER_EPOCH),
    api(ADD_PARTITIONS_TO_TXN, "AddPartitionsToTxn", 0, 3, &schemas::ADD_PARTITIONS_TO_TXN),
    api(ADD_OFFSETS_TO_TXN, "AddOffsetsToTxn", 0, 4, &schemas::ADD_OFFSETS_TO_TXN),
    api(END_TXN, "EndTxn", 0, 5, &schemas::END_TXN),
    api(WRITE_TXN_MARKERS, "WriteTxnMarkers", 1, 1, &schemas::WRITE_TXN_MARKERS),
    api(TXN_OFFSET_COMMIT, "TxnOffsetCommit", 0, 6, &schemas::TXN_OFFSET_COMMIT),
    api(DESCRIBE_ACLS, "DescribeAcls", 1, 3, &schemas::DESCRIBE_ACLS),
    api(CREATE_ACLS, "CreateAcls", 1, 3, &schemas::CREATE_ACLS),
    api(DELETE_ACLS, "DeleteAcls", 1, 3, &schemas::DELETE_ACLS),
    api(DESCRIBE_CONFIGS, "DescribeConfigs", 1, 4, &schemas::DESCRIBE_CONFIGS),
    api(ALTER_CONFIGS, "AlterConfigs", 0, 2, &schemas::ALTER_CONFIGS),
    api(DESCRIBE_LOG_DIRS, "DescribeLogDirs", 1, 4, &schemas::DESCRIBE_LOG_DIRS),
    api(SASL_AUTHENTICATE, "SaslAuthenticate", 0, 2, &schemas::SASL_AUTHENTICATE),
    api(CREATE_PARTITIONS, "CreatePartitions", 0, 3, &schemas::CREATE_PARTITIONS),
    api(DELETE_GROUPS, "DeleteGroups", 0, 2, &schemas::DELETE_GROUPS),
    api(ELECT_LEADERS, "ElectLeaders", 0, 2, &schemas::ELECT_LEADERS),
    api(INCREMENTAL_ALTER_CONFIGS, "IncrementalAlterConfigs", 0, 1, &schemas::INCREMENTAL_ALTER_CONFIGS),
    api(
        ALTER_PARTITION_REASSIGNMENTS,
        "AlterPartitionReassignments",
        0,
        1,
        &schemas::ALTER_PARTITION_REASSIGNMENTS,
    ),
    api(
        LIST_PARTITION_REASSIGNMENTS,
        "ListPartitionReassignments",
        0,
        0,
        &schemas::LIST_PARTITION_REASSIGNMENTS,
    ),
    api(OFFSET_DELETE, "OffsetDelete", 0, 0, &schemas::OFFSET_DELETE),
    api(DESCRIBE_CLIENT_QUOTAS, "DescribeClientQuotas", 0, 1, &schemas::DESCRIBE_CLIENT_QUOTAS),
    api(ALTER_CLIENT_QUOTAS, "AlterClientQuotas", 0, 1, &schemas::ALTER_CLIENT_QUOTAS),
    api(
        DESCRIBE_USER_SCRAM_CREDENTIALS,
        "DescribeUserScramCredentials",
        0,
        0,
        &schemas::DESCRIBE_USER_SCRAM_CREDENTIALS,
    ),
    api(
        ALTER_USER_SCRAM_CREDENTIALS,
        "AlterUserScramCredentials",
        0,
        0,
        &schemas::ALTER_USER_SCRAM_CREDENTIALS,
    ),
    api(DESCRIBE_QUORUM, "DescribeQuorum", 0, 2, &schemas::DESCRIBE_QUORUM),
    api(DESCRIBE_CLUSTER, "DescribeCluster", 0, 2, &schemas::DESCRIBE_CLUSTER),
    api(DESCRIBE_PRODUCERS, "DescribeProducers", 0, 0, &schemas::DESCRIBE_PRODUCERS),
    api(DESCRIBE_TRANSACTIONS, "DescribeTransactions", 0, 0, &schemas::DESCRIBE_TRANSACTIONS),
    api(LIST_TRANSACTIONS, "ListTransactions", 0, 2, &schemas::LIST_TRANSACTIONS),
    api(CONSUMER_GROUP_HEARTBEAT, "ConsumerGroupHeartbeat", 0, 1, &schemas::CONSUMER_GROUP_HEARTBEAT),
    api(CONSUMER_GROUP_DESCRIBE, "ConsumerGroupDescribe", 0, 1, &schemas::CONSUMER_GROUP_DESCRIBE),
    api(LIST_CONFIG_RESOURCES, "ListConfigResources", 0, 1, &schemas::LIST_CONFIG_RESOURCES),
    api(DESCRIBE_TOPIC_PARTITIONS, "DescribeTopicPartitions", 0, 0, &schemas::DESCRIBE_TOPIC_PARTITIONS),
    api(SHARE_GROUP_HEARTBEAT, "ShareGroupHeartbeat", 1, 1, &schemas::SHARE_GROUP_HEARTBEAT),
    api(SHARE_GROUP_DESCRIBE, "ShareGroupDescribe", 1, 1, &schemas::SHARE_GROUP_DESCRIBE),
    api(SHARE_FETCH, "ShareFetch", 1, 2, &schemas::SHARE_FETCH),
    api(SHARE_ACKNOWLEDGE, "ShareAcknowledge", 1, 2, &schemas::SHARE_ACKNOWLEDGE),
    api(
        DESCRIBE_SHARE_GROUP_OFFSETS,
        "DescribeShareGroupOffsets",
        0,
        1,
        &schemas::DESCRIBE_SHARE_GROUP_OFFSETS,
    ),
    api(ALTER_SHARE_GROUP_OFFSETS, "AlterShareGroupOffsets", 0, 0, &schemas::ALTER_SHARE_GROUP_OFFSETS),
    api(DELETE_SHARE_GROUP_OFFSETS, "DeleteShareGroupOffsets", 0, 0, &schemas::DELETE_SHARE_GROUP_OFFSETS),
];

/// Only Quire's own client finds this one in the list of versions.
pub(super) static STANDBY: Api =
    api(QUIRE_STANDBY, StandbyMessage::NAME, 0, 0, &quire_kafka::standby::SCHEMA);

pub(super) fn served_apis() -> impl Iterator<Item = &'static Api> {
    APIS.iter().chain([&STANDBY])
}

pub(super) fn find_api(key: i16) -> Option<&'static Api> {
    served_apis().find(|api| api.key == key)
}

impl Api {
    pub(super) fn supports_version(&self, version: i16) -> bool {
        (self.since..=self.until).contains(&version)
    }

    /// Returns the length of the longest request (bytes).
    pub(super) fn request_bytes_max(&self) -> usize {
        match self.key {
            PRODUCE => limits::KAFKA_PRODUCE_BYTES_MAX,
            // These can name each partition of a broker in a topic of its own. The limit is half of the smallest budget.
            FETCH
            | LIST_OFFSETS
            | METADATA
            | OFFSET_FETCH
            | OFFSET_FOR_LEADER_EPOCH
            | DESCRIBE_CONFIGS
            | DESCRIBE_LOG_DIRS
            | DESCRIBE_PRODUCERS
            | DESCRIBE_TOPIC_PARTITIONS => limits::RPC_CONNECTION_BYTES,
            // A change must fit into one batch of a coordinator, or one message to the controller.
            _ => limits::RPC_BYTES_MAX,
        }
    }

    fn is_flexible(&self, version: i16) -> bool {
        version >= self.schema.flexible_from
    }
}

/// The header fields of a request that are needed to encode its response.
#[derive(Debug, Clone, Copy)]
pub(super) struct RequestHeader {
    pub(super) api: &'static Api,
    pub(super) version: i16,
    pub(super) correlation: i32,
}

impl RequestHeader {
    pub(super) fn of(request: &Request) -> RequestHeader {
        RequestHeader { api: request.api, version: request.version, correlation: request.correlation }
    }

    pub(super) fn is_flexible(self) -> bool {
        self.api.is_flexible(self.version)
    }

    /// Starts a response; the first four bytes are reserved for its length.
    pub(super) fn start_response(self, body_len: usize) -> BytesMut {
        let mut bytes = BytesMut::with_capacity(9 + body_len);
        bytes.put_i32(0);
        bytes.put_i32(self.correlation);
        // ApiVersions responses never have a flexible header: clients parse it before they know the versions.
        if self.is_flexible() && self.api.key != API_VERSIONS {
            bytes.put_u8(0);
        }
        bytes
    }

    pub(super) fn encode(
        self,
        response: &(impl Encodable + HasErrors),
    ) -> Result<EncodedResponse<'static>, CloseReason> {
        self.encode_as_version(self.version, response)
    }

    /// Encodes a response in a version other than the request's.
    pub(super) fn encode_as_version(
        self,
        version: i16,
        response: &(impl Encodable + HasErrors),
    ) -> Result<EncodedResponse<'static>, CloseReason> {
        let encoding_failed =
            |error| CloseReason::rejected(format!("cannot answer {}: {error}", self.api.name));
        let mut bytes = self.start_response(response.compute_size(version).map_err(encoding_failed)?);
        response.encode(&mut bytes, version).map_err(encoding_failed)?;
        Ok(EncodedResponse { errors: response.errors(), ..EncodedResponse::of(bytes) })
    }
}

/// An encoded response: buffers to write in order, and the memory that they hold until then.
pub(super) struct EncodedResponse<'a> {
    pub(super) pieces: Vec<Bytes>,
    pub(super) errors: ErrorCodes,
    pub(super) cold_read: Option<ColdRead<'a>>,
    pub(super) control: Option<Reservation>,
}

impl EncodedResponse<'_> {
    /// Writes the length into the first four bytes.
    pub(super) fn of(mut bytes: BytesMut) -> Self {
        set_response_length(&mut bytes);
        EncodedResponse {
            pieces: vec![bytes.freeze()],
            errors: ErrorCodes::default(),
            cold_read: None,
            control: None,
        }
    }
}

/// Fills the field that [`RequestHeader::start_response`] has reserved.
pub(super) fn set_response_length(response: &mut [u8]) {
    let length = (response.len() - 4) as i32;
    response[..4].copy_from_slice(&length.to_be_bytes());
}

pub(super) fn validated_body(request: &mut Request) -> Result<BytesMut, CloseReason> {
    let name = request.api.name;
    let version = request.version;
    schema::check(request.api.schema, version, std::mem::take(&mut request.body)).map_err(|error| {
        CloseReason::rejected(format!("malformed {name} request, version {version}: {error}"))
    })
}

/// Checks a request against its schema, then decodes it.
pub(super) fn decode<Q: Decodable>(request: &mut Request) -> Result<Q, CloseReason> {
    let name = request.api.name;
    let version = request.version;
    Q::decode(&mut validated_body(request)?.freeze(), version).map_err(|error| {
        CloseReason::rejected(format!("malformed {name} request, version {version}: {error}"))
    })
}

/// Like [`decode`], for a version that `kafka-protocol` lacks.
fn decode_with<Q>(request: &mut Request, decoder: impl FnOnce(Bytes) -> Option<Q>) -> Result<Q, CloseReason> {
    let name = request.api.name;
    let version = request.version;
    decoder(validated_body(request)?.freeze())
        .ok_or_else(|| CloseReason::rejected(format!("malformed {name} request, version {version}")))
}

/// Handles every request except Produce, which `produce/` handles.
pub(super) async fn respond(
    client: &Client,
    mut request: Request,
) -> Result<EncodedResponse<'_>, CloseReason> {
    let threads = may_compute_long(&request).then_some(&client.caller.request_threads);
    let response = offload(threads, pin!(dispatch(client, &mut request))).await?;
    // Release the request's memory before acquiring the response's.
    let is_fetch = matches!(request.api.key, FETCH | SHARE_FETCH);
    // A list of transactional ids has no limit of its own, so it counts up to the most that one account may hold.
    let counted_max = if request.api.key == LIST_TRANSACTIONS { usize::MAX } else { limits::RPC_BYTES_MAX };
    drop(request);

    let len = response.pieces.iter().map(Bytes::len).sum::<usize>().min(counted_max);
    // Short responses need no budget, and fetched records are slices of the log.
    if is_fetch || len <= limits::HELLO_BYTES_MAX {
        return Ok(response);
    }
    // The response is already in memory, so it counts against a second budget while it waits for slow readers
    // to release theirs.
    let is_full = || CloseReason::rejected("too many long answers wait for their clients");
    let _waiting = client.waiting_responses.try_reserve(len).ok_or_else(is_full)?;
    let memory = timeout(limits::KAFKA_RESPONSE_WAIT_MAX, client.responses.reserve(len))
        .await
        .map_err(|_| is_full())?;
    Ok(EncodedResponse { control: Some(memory), ..response })
}

/// The exceptions are short requests that running producers and consumers send all the time. Any other can list much of the cluster.
fn may_compute_long(request: &Request) -> bool {
    const FREQUENT: &[i16] = &[
        FETCH,
        LIST_OFFSETS,
        OFFSET_COMMIT,
        FIND_COORDINATOR,
        HEARTBEAT,
        API_VERSIONS,
        INIT_PRODUCER_ID,
        ADD_PARTITIONS_TO_TXN,
        ADD_OFFSETS_TO_TXN,
        END_TXN,
        TXN_OFFSET_COMMIT,
        CONSUMER_GROUP_HEARTBEAT,
        SHARE_GROUP_HEARTBEAT,
        SHARE_FETCH,
        SHARE_ACKNOWLEDGE,
    ];
    request.body.len() > limits::REQUEST_INLINE_BYTES_MAX || !FREQUENT.contains(&request.api.key)
}

async fn dispatch<'a>(client: &'a Client, request: &mut Request) -> Result<EncodedResponse<'a>, CloseReason> {
    let head = RequestHeader::of(request);
    match head.api.key {
        API_VERSIONS => versions::respond_with_features(client, request),
        _ if !head.api.supports_version(head.version) => {
            Err(CloseReason::rejected(format!("{} version {} is not served", head.api.name, head.version)))
        }
        SASL_HANDSHAKE | SASL_AUTHENTICATE => sasl::illegal_state_response(request),
        DESCRIBE_USER_SCRAM_CREDENTIALS => {
            head.encode(&users::describe_credentials(client, decode(request)?))
        }
        ALTER_USER_SCRAM_CREDENTIALS => {
            head.encode(&users::alter_credentials(client, decode(request)?).await)
        }
        QUIRE_STANDBY => head.encode(&standby::respond(client, decode(request)?).await),
        DESCRIBE_CLIENT_QUOTAS => head.encode(&client_quotas::describe(client, decode(request)?)),
        ALTER_CLIENT_QUOTAS => head.encode(&client_quotas::alter(client, decode(request)?).await),
        METADATA => head.encode(&isolation::metadata(client, decode(request)?, head.version).await),
        DESCRIBE_CLUSTER => head.encode(&isolation::describe_cluster(client, &decode(request)?)),
        DESCRIBE_QUORUM => head.encode(&quorum::describe(client, decode(request)?, head.version).await),
        DESCRIBE_PRODUCERS => head.encode(&producers::describe(client, decode(request)?).await),
        WRITE_TXN_MARKERS => head.encode(&markers::write(client, decode(request)?).await),
        DESCRIBE_TOPIC_PARTITIONS => head.encode(&topic_partitions::describe(client, &decode(request)?)),
        CREATE_TOPICS => head.encode(&topics::create(client, decode(request)?).await),
        DELETE_TOPICS => head.encode(&topics::delete(client, decode(request)?, head.version).await),
        DELETE_RECORDS => head.encode(&delete_records::delete(client, decode(request)?).await),
        LIST_OFFSETS => {
            let client_id = request.client_id.clone();
            head.encode(&offsets::list(client, &client_id, decode(request)?, head.version).await)
        }
        FIND_COORDINATOR => {
            head.encode(&groups::find_coordinators(client, decode(request)?, head.version).await)
        }
        JOIN_GROUP => {
            // A join may wait minutes for other members, which need this memory to join. The coordinator
            // limits the memory of members.
            request.memory = None;
            let client_id = std::mem::take(&mut request.client_id);
            head.encode(&classic_group::join(client, &client_id, decode(request)?, head.version).await)
        }
        SYNC_GROUP => {
            // A sync waits for the group's leader, which needs this memory to send the assignment.
            request.memory = None;
            head.encode(&classic_group::sync_group(client, decode(request)?, head.version).await)
        }
        HEARTBEAT => head.encode(&classic_group::heartbeat(client, decode(request)?).await),
        LEAVE_GROUP => head.encode(&classic_group::leave(client, decode(request)?, head.version).await),
        CONSUMER_GROUP_HEARTBEAT => {
            let client_id = std::mem::take(&mut request.client_id);
            head.encode(&consumer_group::heartbeat(client, &client_id, decode(request)?, head.version).await)
        }
        CONSUMER_GROUP_DESCRIBE => head.encode(&consumer_group::describe(client, decode(request)?).await),
        SHARE_GROUP_HEARTBEAT => {
            let client_id = std::mem::take(&mut request.client_id);
            head.encode(&share::members::heartbeat(client, &client_id, decode(request)?).await)
        }
        SHARE_GROUP_DESCRIBE => head.encode(&share::members::describe(client, decode(request)?).await),
        OFFSET_COMMIT => {
            let client_id = std::mem::take(&mut request.client_id);
            let request = match head.version {
                1 => decode_with(request, offset_commit::decode_v1)?,
                _ => decode(request)?,
            };
            // The response of version 1 is that of version 2.
            head.encode_as_version(
                head.version.max(2),
                &offset_commit::commit(client, &client_id, request, head.version).await,
            )
        }
        TXN_OFFSET_COMMIT => {
            head.encode(&txn_offset_commit::commit(client, decode(request)?, head.version).await)
        }
        OFFSET_FETCH => {
            let client_id = std::mem::take(&mut request.client_id);
            let request = decode(request)?;
            head.encode(&offset_commit::fetch(client, &client_id, request, head.version).await)
        }
        INIT_PRODUCER_ID => {
            let request: InitProducerIdRequest = decode(request)?;
            head.encode(&match request.transactional_id.as_ref().filter(|id| !id.is_empty()) {
                Some(id) => transactions::init(client, id, &request, head.version).await,
                None => producers::init_producer_id(client).await,
            })
        }
        ADD_PARTITIONS_TO_TXN => {
            head.encode(&transactions::add_partitions(client, decode(request)?, head.version).await)
        }
        ADD_OFFSETS_TO_TXN => {
            head.encode(&transactions::add_offsets(client, &decode(request)?, head.version).await)
        }
        END_TXN => head.encode(&transactions::end(client, &decode(request)?, head.version).await),
        DESCRIBE_TRANSACTIONS => head.encode(&transactions::admin::describe(client, decode(request)?).await),
        LIST_TRANSACTIONS => head.encode(&transactions::admin::list(client, decode(request)?).await),
        DESCRIBE_GROUPS => head.encode(&group_admin::describe(client, decode(request)?, head.version).await),
        LIST_GROUPS => head.encode(&group_admin::list(client, &decode(request)?, head.version).await),
        OFFSET_FOR_LEADER_EPOCH => head.encode(&epochs::epoch_end_offsets(client, decode(request)?).await),
        DESCRIBE_ACLS => head.encode(&acls::describe(client, decode(request)?)),
        CREATE_ACLS => head.encode(&acls::create(client, decode(request)?).await),
        DELETE_ACLS => head.encode(&acls::delete(client, decode(request)?).await),
        DESCRIBE_CONFIGS => head.encode(&configs::describe(client, decode(request)?)),
        ALTER_CONFIGS => head.encode(&configs::alter_configs(client, decode(request)?).await),
        DESCRIBE_LOG_DIRS => head.encode(&replicas::describe_log_dirs(client, decode(request)?).await),
        CREATE_PARTITIONS => head.encode(&topics::create_partitions(client, decode(request)?).await),
        DELETE_GROUPS => head.encode(&group_admin::delete(client, decode(request)?).await),
        INCREMENTAL_ALTER_CONFIGS => {
            head.encode(&configs::alter_incrementally(client, decode(request)?).await)
        }
        ELECT_LEADERS => head.encode(&elections::elect_leaders(client, decode(request)?, head.version).await),
        ALTER_PARTITION_REASSIGNMENTS => head.encode(&reassignments::alter(client, decode(request)?).await),
        LIST_CONFIG_RESOURCES => {
            head.encode(&configs::list_resources(client, &decode(request)?, head.version))
        }
        LIST_PARTITION_REASSIGNMENTS => head.encode(&replicas::list_reassignments(client, decode(request)?)),
        OFFSET_DELETE => head.encode(&group_admin::delete_offsets(client, decode(request)?).await),
        DESCRIBE_SHARE_GROUP_OFFSETS => {
            head.encode(&share::offsets::describe(client, decode(request)?).await)
        }
        ALTER_SHARE_GROUP_OFFSETS => head.encode(&share::offsets::alter(client, decode(request)?).await),
        DELETE_SHARE_GROUP_OFFSETS => head.encode(&share::offsets::delete(client, decode(request)?).await),
        SHARE_FETCH => {
            let (session, options) = share::codec::parse_fetch(&client.caller.image(), decode(request)?);
            let outcome = share::fetch::respond(client, &request.client_id, session, options).await;
            Ok(share::codec::encode_session_response(client, head, outcome))
        }
        SHARE_ACKNOWLEDGE => {
            let request = share::codec::parse_acknowledge(&client.caller.image(), decode(request)?);
            let outcome = share::acknowledge::respond(client, request).await;
            Ok(share::codec::encode_session_response(client, head, outcome))
        }
        FETCH => {
            let client_id = std::mem::take(&mut request.client_id);
            Ok(fetch::respond(client, head, &client_id, decode(request)?).await)
        }
        _ => Err(CloseReason::rejected(format!("{} is not served", head.api.name))),
    }
}
