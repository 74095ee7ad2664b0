//! The table of supported APIs. The ApiVersions response, the dispatch and the request checks all derive from
//! it.

use bytes::{BufMut, Bytes, BytesMut};
use kafka_protocol::protocol::{Decodable, Encodable};
use quire_protocol::limits;
use tokio::time::timeout;

use super::client::Client;
use super::frames::{Close, Request};
use super::outcomes::{Errors, HasErrors};
use super::shape::{self, Shape};
use super::{
    commits, configs, cut_off, delete_records, epochs, fetch, group_admin, groups, members, offsets,
    producers, replicas, sasl, shapes, topics, versions,
};
use crate::budget::Held;
use crate::handlers::reading::ColdRead;

/// One Kafka API.
#[derive(Debug)]
pub(super) struct Api {
    pub(super) key: i16,
    pub(super) name: &'static str,
    /// The lowest version that ApiVersions advertises. Some clients infer features from it, and then use a
    /// later version.
    pub(super) offered_from: i16,
    /// The supported versions, inclusive.
    pub(super) since: i16,
    pub(super) until: i16,
    pub(super) shape: &'static Shape,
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
const INIT_PRODUCER_ID: i16 = 22;
const OFFSET_FOR_LEADER_EPOCH: i16 = 23;
const DESCRIBE_CONFIGS: i16 = 32;
const ALTER_CONFIGS: i16 = 33;
const DESCRIBE_LOG_DIRS: i16 = 35;
pub(super) const SASL_AUTHENTICATE: i16 = 36;
const CREATE_PARTITIONS: i16 = 37;
const DELETE_GROUPS: i16 = 42;
const INCREMENTAL_ALTER_CONFIGS: i16 = 44;
const LIST_PARTITION_REASSIGNMENTS: i16 = 46;
const OFFSET_DELETE: i16 = 47;
const DESCRIBE_CLUSTER: i16 = 60;

const fn api(key: i16, name: &'static str, since: i16, until: i16, shape: &'static Shape) -> Api {
    Api { key, name, offered_from: since, since, until, shape }
}

/// All supported APIs, sorted by key.
pub(super) static APIS: &[Api] = &[
    // librdkafka before 2.8 stops compressing where version 0 is missing.
    Api { offered_from: 0, ..api(PRODUCE, "Produce", 3, 13, &shapes::PRODUCE) },
    api(FETCH, "Fetch", 4, 17, &shapes::FETCH),
    api(LIST_OFFSETS, "ListOffsets", 1, 10, &shapes::LIST_OFFSETS),
    api(METADATA, "Metadata", 0, 13, &shapes::METADATA),
    api(OFFSET_COMMIT, "OffsetCommit", 1, 9, &shapes::OFFSET_COMMIT),
    api(OFFSET_FETCH, "OffsetFetch", 1, 9, &shapes::OFFSET_FETCH),
    api(FIND_COORDINATOR, "FindCoordinator", 0, 6, &shapes::FIND_COORDINATOR),
    api(JOIN_GROUP, "JoinGroup", 0, 9, &shapes::JOIN_GROUP),
    api(HEARTBEAT, "Heartbeat", 0, 4, &shapes::HEARTBEAT),
    api(LEAVE_GROUP, "LeaveGroup", 0, 5, &shapes::LEAVE_GROUP),
    api(SYNC_GROUP, "SyncGroup", 0, 5, &shapes::SYNC_GROUP),
    api(DESCRIBE_GROUPS, "DescribeGroups", 0, 6, &shapes::DESCRIBE_GROUPS),
    api(LIST_GROUPS, "ListGroups", 0, 5, &shapes::LIST_GROUPS),
    api(SASL_HANDSHAKE, "SaslHandshake", 0, 1, &shapes::SASL_HANDSHAKE),
    api(API_VERSIONS, "ApiVersions", 0, 4, &shapes::API_VERSIONS),
    api(CREATE_TOPICS, "CreateTopics", 2, 7, &shapes::CREATE_TOPICS),
    api(DELETE_TOPICS, "DeleteTopics", 1, 6, &shapes::DELETE_TOPICS),
    api(DELETE_RECORDS, "DeleteRecords", 0, 2, &shapes::DELETE_RECORDS),
    api(INIT_PRODUCER_ID, "InitProducerId", 0, 5, &shapes::INIT_PRODUCER_ID),
    api(OFFSET_FOR_LEADER_EPOCH, "OffsetForLeaderEpoch", 2, 4, &shapes::OFFSET_FOR_LEADER_EPOCH),
    api(DESCRIBE_CONFIGS, "DescribeConfigs", 1, 4, &shapes::DESCRIBE_CONFIGS),
    api(ALTER_CONFIGS, "AlterConfigs", 0, 2, &shapes::ALTER_CONFIGS),
    api(DESCRIBE_LOG_DIRS, "DescribeLogDirs", 1, 4, &shapes::DESCRIBE_LOG_DIRS),
    api(SASL_AUTHENTICATE, "SaslAuthenticate", 0, 2, &shapes::SASL_AUTHENTICATE),
    api(CREATE_PARTITIONS, "CreatePartitions", 0, 3, &shapes::CREATE_PARTITIONS),
    api(DELETE_GROUPS, "DeleteGroups", 0, 2, &shapes::DELETE_GROUPS),
    api(INCREMENTAL_ALTER_CONFIGS, "IncrementalAlterConfigs", 0, 1, &shapes::INCREMENTAL_ALTER_CONFIGS),
    api(
        LIST_PARTITION_REASSIGNMENTS,
        "ListPartitionReassignments",
        0,
        0,
        &shapes::LIST_PARTITION_REASSIGNMENTS,
    ),
    api(OFFSET_DELETE, "OffsetDelete", 0, 0, &shapes::OFFSET_DELETE),
    api(DESCRIBE_CLUSTER, "DescribeCluster", 0, 2, &shapes::DESCRIBE_CLUSTER),
];

pub(super) fn find(key: i16) -> Option<&'static Api> {
    APIS.iter().find(|api| api.key == key)
}

impl Api {
    pub(super) fn is_served(&self, version: i16) -> bool {
        (self.since..=self.until).contains(&version)
    }

    fn is_flexible(&self, version: i16) -> bool {
        version >= self.shape.flexible_from
    }
}

/// The header fields of a request that are needed to encode its response.
#[derive(Debug, Clone, Copy)]
pub(super) struct Head {
    pub(super) api: &'static Api,
    pub(super) version: i16,
    pub(super) correlation: i32,
}

impl Head {
    pub(super) fn of(request: &Request) -> Head {
        Head { api: request.api, version: request.version, correlation: request.correlation }
    }

    pub(super) fn is_flexible(self) -> bool {
        self.api.is_flexible(self.version)
    }

    /// Starts a response; the first four bytes are reserved for its length.
    pub(super) fn begin(self, body_len: usize) -> BytesMut {
        let mut bytes = BytesMut::with_capacity(9 + body_len);
        bytes.put_i32(0);
        bytes.put_i32(self.correlation);
        // The ApiVersions response never has a flexible header: clients parse it before they know the
        // broker's versions.
        if self.is_flexible() && self.api.key != API_VERSIONS {
            bytes.put_u8(0);
        }
        bytes
    }

    /// Encodes a complete response.
    pub(super) fn encode(self, answer: &(impl Encodable + HasErrors)) -> Result<Answer<'static>, Close> {
        self.encode_as(self.version, answer)
    }

    /// Encodes a response in a version other than the request's.
    pub(super) fn encode_as(
        self,
        version: i16,
        answer: &(impl Encodable + HasErrors),
    ) -> Result<Answer<'static>, Close> {
        let unanswerable = |error| Close::refused(format!("cannot answer {}: {error}", self.api.name));
        let mut bytes = self.begin(answer.compute_size(version).map_err(unanswerable)?);
        answer.encode(&mut bytes, version).map_err(unanswerable)?;
        Ok(Answer { errors: answer.errors(), ..Answer::of(bytes) })
    }
}

/// An encoded response: buffers to write in order, and the memory that they hold until then.
pub(super) struct Answer<'a> {
    pub(super) pieces: Vec<Bytes>,
    pub(super) errors: Errors,
    pub(super) cold_read: Option<ColdRead<'a>>,
    pub(super) control: Option<Held>,
}

impl Answer<'_> {
    /// Writes the length into the first four bytes.
    pub(super) fn of(mut bytes: BytesMut) -> Self {
        let length = (bytes.len() - 4) as i32;
        bytes[..4].copy_from_slice(&length.to_be_bytes());
        Answer { pieces: vec![bytes.freeze()], errors: Errors::default(), cold_read: None, control: None }
    }
}

/// Checks the request's body against its schema, and returns it.
pub(super) fn checked(request: &mut Request) -> Result<BytesMut, Close> {
    let (name, version) = (request.api.name, request.version);
    shape::check(request.api.shape, version, std::mem::take(&mut request.body))
        .map_err(|error| Close::refused(format!("malformed {name} request, version {version}: {error}")))
}

/// Checks a request against its schema, then decodes it.
pub(super) fn decode<Q: Decodable>(request: &mut Request) -> Result<Q, Close> {
    let (name, version) = (request.api.name, request.version);
    Q::decode(&mut checked(request)?.freeze(), version)
        .map_err(|error| Close::refused(format!("malformed {name} request, version {version}: {error}")))
}

/// Handles every request except Produce, which `produce/` handles.
pub(super) async fn answer(client: &Client, mut request: Request) -> Result<Answer<'_>, Close> {
    let answer = serve(client, &mut request).await?;
    // Release the request's memory before acquiring the response's.
    let is_fetch = request.api.key == FETCH;
    drop(request);
    let len = answer.pieces.iter().map(Bytes::len).sum::<usize>().min(limits::RPC_BYTES_MAX);
    // Short responses need no budget, and fetched records are slices of the log.
    if is_fetch || len <= limits::HELLO_BYTES_MAX {
        return Ok(answer);
    }
    // The response is already in memory, so it counts against a second budget while it waits for slow readers
    // to release theirs.
    let is_full = || Close::refused("too many long answers wait for their clients");
    let _waiting = client.waiting_answers.try_take(len).ok_or_else(is_full)?;
    let memory =
        timeout(limits::KAFKA_ANSWER_WAIT_MAX, client.answers.take(len)).await.map_err(|_| is_full())?;
    Ok(Answer { control: Some(memory), ..answer })
}

async fn serve<'a>(client: &'a Client, asked: &mut Request) -> Result<Answer<'a>, Close> {
    let head = Head::of(asked);
    match head.api.key {
        API_VERSIONS => versions::answer(asked),
        _ if !head.api.is_served(head.version) => {
            Err(Close::refused(format!("{} version {} is not served", head.api.name, head.version)))
        }
        SASL_HANDSHAKE | SASL_AUTHENTICATE => sasl::out_of_place(asked),
        METADATA => head.encode(&cut_off::metadata(client, decode(asked)?, head.version).await),
        DESCRIBE_CLUSTER => head.encode(&cut_off::describe_cluster(client, &decode(asked)?)),
        CREATE_TOPICS => head.encode(&topics::create(client, decode(asked)?).await),
        DELETE_TOPICS => head.encode(&topics::delete(client, decode(asked)?, head.version).await),
        DELETE_RECORDS => head.encode(&delete_records::delete(client, decode(asked)?).await),
        LIST_OFFSETS => head.encode(&offsets::list(client, decode(asked)?, head.version).await),
        FIND_COORDINATOR => head.encode(&groups::find(client, decode(asked)?, head.version).await),
        JOIN_GROUP => {
            // A join may wait minutes for other members, which need this memory to join. The coordinator
            // limits the memory of members.
            asked.memory = None;
            let client_id = std::mem::take(&mut asked.client_id);
            head.encode(&members::join(client, &client_id, decode(asked)?, head.version).await)
        }
        SYNC_GROUP => {
            // A sync waits for the group's leader, which needs this memory to send the assignment.
            asked.memory = None;
            head.encode(&members::sync(client, decode(asked)?, head.version).await)
        }
        HEARTBEAT => head.encode(&members::beat(client, decode(asked)?).await),
        LEAVE_GROUP => head.encode(&members::leave(client, decode(asked)?, head.version).await),
        OFFSET_COMMIT if head.version == 1 => {
            let asked = commits::decode_first(checked(asked)?.freeze());
            let asked = asked.ok_or_else(|| Close::refused("malformed OffsetCommit request, version 1"))?;
            // The response is the same in version 2.
            head.encode_as(2, &commits::commit(client, asked).await)
        }
        OFFSET_COMMIT => head.encode(&commits::commit(client, decode(asked)?).await),
        OFFSET_FETCH => head.encode(&commits::fetch(client, decode(asked)?, head.version).await),
        INIT_PRODUCER_ID => head.encode(&producers::init(client, &decode(asked)?).await),
        DESCRIBE_GROUPS => head.encode(&group_admin::describe(client, decode(asked)?, head.version).await),
        LIST_GROUPS => head.encode(&group_admin::list(client, &decode(asked)?).await),
        OFFSET_FOR_LEADER_EPOCH => head.encode(&epochs::ends(client, decode(asked)?)),
        DESCRIBE_CONFIGS => head.encode(&configs::describe(client, decode(asked)?)),
        ALTER_CONFIGS => head.encode(&configs::replace(client, decode(asked)?).await),
        DESCRIBE_LOG_DIRS => head.encode(&replicas::log_dirs(client, decode(asked)?).await),
        CREATE_PARTITIONS => head.encode(&topics::grow(client, decode(asked)?).await),
        DELETE_GROUPS => head.encode(&group_admin::delete(client, decode(asked)?).await),
        INCREMENTAL_ALTER_CONFIGS => head.encode(&configs::change(client, decode(asked)?).await),
        LIST_PARTITION_REASSIGNMENTS => head.encode(&replicas::reassignments(client, decode(asked)?)),
        OFFSET_DELETE => head.encode(&group_admin::delete_offsets(client, decode(asked)?).await),
        FETCH => Ok(fetch::answer(client, head, decode(asked)?).await),
        _ => Err(Close::refused(format!("{} is not served", head.api.name))),
    }
}
