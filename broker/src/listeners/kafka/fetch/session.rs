//! Fetch sessions (KIP-227): the broker remembers a consumer's partitions, so requests and responses list only changes.
//!
//! ```text
//! request ─► open: adds the partitions that it omits ─► the read ─► finish: drops the unchanged ones ─► response
//! ```
//! A connection has at most one session, which ends with it. No session is ever needed: without memory for one, the
//! response has the session id 0, and the client keeps sending full requests.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::{FetchRequest, TopicName};
use quire_base::budget::{Account, Reservation};
use quire_protocol::limits;
use uuid::Uuid;

use super::part::PartitionRead;
use crate::listeners::kafka::errors;
use crate::listeners::kafka::metadata::str_bytes;

const FETCH_SESSION_ID_NOT_FOUND: i16 = 70;
const INVALID_FETCH_SESSION_EPOCH: i16 = 71;
const FETCH_SESSION_TOPIC_ID_ERROR: i16 = 106;
/// The session id of a request or a response without a session.
pub(super) const NO_SESSION: i32 = 0;
/// The epoch of a full request that asks for a new session.
const INITIAL_EPOCH: i32 = 0;
/// The memory of a partition, in its session and while it is read (bytes). The length of its topic's name is added.
const PARTITION_BYTES: usize = 384;

/// The session of one connection, if it has one.
pub(in crate::listeners::kafka) struct SessionSlot {
    account: Account,
    session: Option<Session>,
}

/// The role of a request in the connection's session.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FetchKind {
    Sessionless,
    /// The first request of a session. Its response lists every partition.
    Full,
    Incremental,
}

struct Session {
    id: i32,
    /// The epoch of the next request.
    epoch: i32,
    uses_topic_ids: bool,
    /// In the order of reading. A partition that returns records moves to the end, so that none starves.
    partitions: Vec<SessionPartition>,
    /// The reserved memory, and its size (bytes).
    memory: Option<(Reservation, usize)>,
}

#[derive(Clone)]
struct SessionPartition {
    /// The topic's name or its id, as the request gave it. Permissions are checked for each request.
    topic: Arc<(TopicName, Uuid)>,
    index: i32,
    fetch_offset: i64,
    leader_epoch: i32,
    bytes_max: i32,
    /// The log start, last stable offset and high watermark that the client has; `None` before the first response and after an
    /// error.
    reported: Option<(i64, i64, i64)>,
}

impl SessionSlot {
    pub(in crate::listeners::kafka) fn new(account: Account) -> SessionSlot {
        SessionSlot { account, session: None }
    }

    /// Starts, continues or closes the session. Afterwards `request` lists all partitions to read. Fails with Kafka's error code.
    pub(super) fn open(
        &mut self,
        request: &mut FetchRequest,
        uses_topic_ids: bool,
        new_id: impl FnOnce() -> i32,
    ) -> Result<FetchKind, i16> {
        if request.session_id != NO_SESSION && request.session_epoch > INITIAL_EPOCH {
            return self.resume(request, uses_topic_ids);
        }
        self.session
            .take_if(|session| session.id == request.session_id || request.session_epoch == INITIAL_EPOCH);
        if request.session_epoch != INITIAL_EPOCH {
            return Ok(FetchKind::Sessionless);
        }
        let mut session =
            Session { id: new_id(), epoch: 1, uses_topic_ids, partitions: Vec::new(), memory: None };
        session.update(&request.topics);
        // A request that names a partition twice gets no session, because its response does so too.
        let count: usize = request.topics.iter().map(|topic| topic.partitions.len()).sum();
        if count == 0 || count != session.partitions.len() || !session.reserve(&self.account) {
            return Ok(FetchKind::Sessionless);
        }
        self.session = Some(session);
        Ok(FetchKind::Full)
    }

    fn resume(&mut self, request: &mut FetchRequest, uses_topic_ids: bool) -> Result<FetchKind, i16> {
        let session = self.session.as_mut().filter(|session| session.id == request.session_id);
        let session = session.ok_or(FETCH_SESSION_ID_NOT_FOUND)?;
        if session.epoch != request.session_epoch {
            return Err(INVALID_FETCH_SESSION_EPOCH);
        }
        if session.uses_topic_ids != uses_topic_ids {
            return Err(FETCH_SESSION_TOPIC_ID_ERROR);
        }
        session.epoch = session.epoch.checked_add(1).unwrap_or(1);
        session.update(&request.topics);
        let forgotten = request.forgotten_topics_data.iter().flat_map(|topic| {
            topic.partitions.iter().map(move |index| (*index, &topic.topic, topic.topic_id))
        });
        let forgotten: BTreeSet<_> = forgotten.collect();
        session.partitions.retain(|partition| !forgotten.contains(&partition.key()));
        if !session.reserve(&self.account) {
            self.session = None;
            return Err(FETCH_SESSION_ID_NOT_FOUND);
        }
        request.topics = session.requested_topics();
        let closed = self.session.take_if(|session| session.partitions.is_empty());
        Ok(if closed.is_some() { FetchKind::Sessionless } else { FetchKind::Incremental })
    }

    /// Stores the reported offsets, and drops unchanged partitions from an incremental response. Returns its session id.
    pub(super) fn finish(
        &mut self,
        kind: FetchKind,
        topics: &mut Vec<FetchTopic>,
        parts: &mut Vec<Vec<PartitionRead<'_>>>,
    ) -> i32 {
        let Some(session) = self.session.as_mut().filter(|_| kind != FetchKind::Sessionless) else {
            return NO_SESSION;
        };
        let mut known = std::mem::take(&mut session.partitions).into_iter();
        let mut served = Vec::new();
        session.partitions.reserve_exact(known.len());
        for parts in parts.iter_mut() {
            parts.retain(|part| {
                let mut partition =
                    known.next().expect("the request lists the session's partitions in order");
                let offsets = (part.error == errors::NONE).then_some((
                    part.log_start,
                    part.last_stable_offset,
                    part.high_watermark,
                ));
                let is_unchanged = offsets.is_some() && offsets == partition.reported;
                partition.reported = offsets;
                (if part.len > 0 { &mut served } else { &mut session.partitions }).push(partition);
                !is_unchanged || part.len > 0 || part.preferred.is_some()
            });
        }
        session.partitions.extend(served);
        if kind == FetchKind::Incremental {
            let mut has_changed = parts.iter().map(|parts| !parts.is_empty());
            topics.retain(|_| has_changed.next() == Some(true));
            parts.retain(|parts| !parts.is_empty());
        }
        session.id
    }
}

impl Session {
    /// Changes the listed partitions, and appends the new ones in their order. The last mention of a partition counts.
    fn update(&mut self, topics: &[FetchTopic]) {
        let mut listed = Vec::new();
        for topic in topics.iter().filter(|topic| !topic.partitions.is_empty()) {
            // The name is copied, because it is a slice of the whole request.
            let shared = Arc::new((TopicName(str_bytes(&topic.topic)), topic.topic_id));
            listed.extend(topic.partitions.iter().map(|request| SessionPartition {
                topic: Arc::clone(&shared),
                index: request.partition,
                fetch_offset: request.fetch_offset,
                leader_epoch: request.current_leader_epoch,
                bytes_max: request.partition_max_bytes,
                reported: None,
            }));
        }
        let positions: BTreeMap<_, _> = listed.iter().map(SessionPartition::key).zip(0..).collect();
        let mut is_new = vec![false; listed.len()];
        positions.values().for_each(|position: &usize| is_new[*position] = true);
        for partition in &mut self.partitions {
            if let Some(position) = positions.get(&partition.key()).copied() {
                is_new[position] = false;
                *partition = SessionPartition { reported: partition.reported, ..listed[position].clone() };
            }
        }
        self.partitions.extend(
            listed.into_iter().zip(is_new).filter_map(|(partition, is_new)| is_new.then_some(partition)),
        );
    }

    /// Adjusts the reservation to the partitions. Returns `false` if they do not fit.
    fn reserve(&mut self, account: &Account) -> bool {
        let needed = self.partitions.iter().map(|partition| PARTITION_BYTES + partition.topic.0.len()).sum();
        if self.memory.as_ref().is_none_or(|(_, reserved)| *reserved != needed) {
            // The old reservation must not count against the new one.
            self.memory = None;
            let memory = (needed <= limits::RPC_BYTES_MAX).then(|| account.try_reserve(needed)).flatten();
            self.memory = memory.map(|memory| (memory, needed));
        }
        self.memory.is_some()
    }

    /// Returns the partitions as a full request would list them.
    fn requested_topics(&self) -> Vec<FetchTopic> {
        let topics = self.partitions.chunk_by(|a, b| a.topic == b.topic).map(|run| {
            let partitions = run.iter().map(|partition| {
                FetchPartition::default()
                    .with_partition(partition.index)
                    .with_fetch_offset(partition.fetch_offset)
                    .with_current_leader_epoch(partition.leader_epoch)
                    .with_partition_max_bytes(partition.bytes_max)
            });
            let (name, id) = (*run[0].topic).clone();
            FetchTopic::default().with_topic(name).with_topic_id(id).with_partitions(partitions.collect())
        });
        topics.collect()
    }
}

impl SessionPartition {
    /// The index comes first, because it is the cheapest field to compare.
    fn key(&self) -> (i32, &TopicName, Uuid) {
        (self.index, &self.topic.0, self.topic.1)
    }
}
