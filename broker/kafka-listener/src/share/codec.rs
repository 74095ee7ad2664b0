//! The common form of ShareFetch and ShareAcknowledge. Their responses are encoded here, so that the batches are not copied.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::{BufMut, Bytes};
use kafka_protocol::messages::share_acknowledge_request::AcknowledgementBatch;
use kafka_protocol::messages::{ShareAcknowledgeRequest, ShareFetchRequest};
use kafka_protocol::protocol::StrBytes;
use quire_engine::controller::Image;
use quire_engine::share::Acquired;
use quire_handlers::reading::ColdRead;
use quire_protocol::TopicPartition;

use crate::addresses::NewLeader;
use crate::api::{EncodedResponse, RequestHeader, SHARE_FETCH};
use crate::client::Client;
use crate::errors::{self, Failure};
use crate::metadata::{topic_id, topic_uuid};
use crate::partitions::topic_partition;
use crate::writer::{ResponseWriter, put_endpoints, put_text};

/// The first version of ShareFetch and ShareAcknowledge with lock renewal and exact record limits.
const RENEWAL_VERSION: i16 = 2;
const ACQUIRE_MODE_RECORD_LIMIT: i8 = 1;
/// Errors have no message beyond this length of a response, or a request of short elements would cause a long response.
const MESSAGES_BYTES_MAX: usize = 64 * 1024;

/// The fields that ShareFetch and ShareAcknowledge have in common.
pub(crate) struct SessionRequest {
    pub(super) group: Option<StrBytes>,
    pub(super) member: Option<StrBytes>,
    pub(super) epoch: i32,
    pub(super) is_renewal: bool,
    pub(super) partitions: BTreeMap<TopicPartition, Vec<AcknowledgementBatch>>,
}

/// The other fields of ShareFetch.
pub(crate) struct FetchOptions {
    pub(super) max_wait_ms: i32,
    pub(super) min_bytes: i32,
    pub(super) max_bytes: i32,
    pub(super) max_records: i32,
    pub(super) is_exact: bool,
    pub(super) forgotten: BTreeSet<TopicPartition>,
}

/// The response to ShareFetch or ShareAcknowledge.
#[derive(Default)]
pub(crate) struct SessionResponse<'a> {
    pub(super) throttle_time_ms: i32,
    lock_duration: Duration,
    pub(super) partitions: BTreeMap<TopicPartition, PartitionResult>,
    pub(super) memory: Option<ColdRead<'a>>,
}

#[derive(Default)]
pub(super) struct PartitionResult {
    pub(super) fetch_failure: Option<Failure>,
    pub(super) acknowledge_failure: Option<Failure>,
    pub(super) batches: Vec<Bytes>,
    pub(super) acquired: Vec<Acquired>,
}

impl SessionResponse<'_> {
    pub(super) fn new(lock_duration: Duration) -> Self {
        SessionResponse { lock_duration, ..SessionResponse::default() }
    }
}

impl PartitionResult {
    /// Returns the leader, if an error means that the client must move there.
    pub(super) fn other_leader(&self, client: &Client, id: TopicPartition) -> Option<NewLeader> {
        let leader = client.new_leader_hint(id, self.leader_error()?)?;
        (leader.endpoint.id.0 != client.caller.context.identity.broker.0 as i32).then_some(leader)
    }

    fn leader_error(&self) -> Option<i16> {
        let mut codes =
            self.fetch_failure.iter().chain(&self.acknowledge_failure).map(|failure| failure.error_code);
        codes.find(|code| matches!(*code, errors::NOT_LEADER_OR_FOLLOWER | errors::FENCED_LEADER_EPOCH))
    }
}

pub(crate) fn parse_fetch(image: &Image, request: ShareFetchRequest) -> (SessionRequest, FetchOptions) {
    let mut partitions = BTreeMap::<_, Vec<_>>::new();
    for topic in request.topics {
        for partition in topic.partitions {
            let id = topic_partition(topic_id(image, topic.topic_id), partition.partition_index);
            let batches = partition.acknowledgement_batches.into_iter().map(|batch| {
                AcknowledgementBatch::default()
                    .with_first_offset(batch.first_offset)
                    .with_last_offset(batch.last_offset)
                    .with_acknowledge_types(batch.acknowledge_types)
            });
            partitions.entry(id).or_default().extend(batches);
        }
    }

    let mut forgotten = BTreeSet::new();
    for topic in request.forgotten_topics_data {
        // The session may have got the topic under its id from before a renaming.
        let stored = image.stored_id(topic_id(image, topic.topic_id));
        forgotten.extend(topic.partitions.iter().map(|index| topic_partition(stored, *index)));
    }

    let session = SessionRequest {
        group: request.group_id.map(|group| group.0),
        member: request.member_id,
        epoch: request.share_session_epoch,
        is_renewal: request.is_renew_ack,
        partitions,
    };
    // The batch size only tunes how Kafka stores its locks.
    let ShareFetchRequest { max_wait_ms, min_bytes, max_bytes, max_records, .. } = request;
    let is_exact = request.share_acquire_mode == ACQUIRE_MODE_RECORD_LIMIT;
    (session, FetchOptions { max_wait_ms, min_bytes, max_bytes, max_records, is_exact, forgotten })
}

pub(crate) fn parse_acknowledge(image: &Image, request: ShareAcknowledgeRequest) -> SessionRequest {
    let mut partitions = BTreeMap::<_, Vec<_>>::new();
    for topic in request.topics {
        for partition in topic.partitions {
            let id = topic_partition(topic_id(image, topic.topic_id), partition.partition_index);
            partitions.entry(id).or_default().extend(partition.acknowledgement_batches);
        }
    }

    SessionRequest {
        group: request.group_id.map(|group| group.0),
        member: request.member_id,
        epoch: request.share_session_epoch,
        is_renewal: request.is_renew_ack,
        partitions,
    }
}

pub(crate) fn encode_session_response<'a>(
    client: &Client,
    head: RequestHeader,
    outcome: Result<SessionResponse<'a>, Failure>,
) -> EncodedResponse<'a> {
    let (mut out, is_fetch) = (ResponseWriter::new(head), head.api.key == SHARE_FETCH);
    out.bytes.put_i32(outcome.as_ref().map_or(0, |response| response.throttle_time_ms));
    put_failure(&mut out, outcome.as_ref().err());
    let response = outcome.unwrap_or_default();
    if is_fetch || head.version >= RENEWAL_VERSION {
        out.bytes.put_i32(response.lock_duration.as_millis() as i32);
    }
    let (mut partitions, mut endpoints) = (Vec::from_iter(response.partitions), BTreeMap::new());
    let topics = Vec::from_iter(partitions.chunk_by_mut(|(one, _), (next, _)| one.topic == next.topic));
    out.put_length(topics.len());
    for partitions in topics {
        out.bytes.put_slice(topic_uuid(&client.caller.image(), partitions[0].0.topic).as_bytes());
        out.put_length(partitions.len());
        for (id, result) in partitions {
            let leader = result.other_leader(client, *id);
            out.bytes.put_u32(id.partition.0);
            put_partition(&mut out, std::mem::take(result), leader.as_ref(), is_fetch);
            endpoints.extend(leader.map(|leader| (leader.endpoint.id.0, leader.endpoint)));
        }
        out.put_empty_tags();
    }
    put_endpoints(&mut out.bytes, &endpoints);
    out.put_empty_tags();
    out.finish(response.memory)
}

fn put_partition(
    out: &mut ResponseWriter,
    result: PartitionResult,
    leader: Option<&NewLeader>,
    is_fetch: bool,
) {
    if is_fetch {
        put_failure(out, result.fetch_failure.as_ref());
    }
    put_failure(out, result.acknowledge_failure.as_ref());
    // Clients read the leader only after an error about it. Otherwise Kafka sends zeros.
    let unknown = if result.leader_error().is_some() { -1 } else { 0 };
    out.bytes.put_i32(leader.map_or(unknown, |leader| leader.endpoint.id.0));
    out.bytes.put_i32(leader.map_or(unknown, |leader| leader.epoch));
    out.put_empty_tags();
    if is_fetch {
        out.put_batches(result.batches);
        out.put_length(result.acquired.len());
        for range in result.acquired {
            out.bytes.put_u64(range.first.0);
            out.bytes.put_u64(range.end.0 - 1);
            out.bytes.put_u16(range.deliveries);
            out.put_empty_tags();
        }
    }
    out.put_empty_tags();
}

fn put_failure(out: &mut ResponseWriter, failure: Option<&Failure>) {
    out.put_error(failure.map_or(errors::NONE, |failure| failure.error_code));
    let has_room = out.bytes.len() < MESSAGES_BYTES_MAX;
    put_text(
        &mut out.bytes,
        failure.map(|failure| &*failure.message).filter(|message| has_room && !message.is_empty()),
    );
}
