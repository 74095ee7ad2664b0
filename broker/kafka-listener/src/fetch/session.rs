//! Fetch sessions (KIP-227): the broker remembers a consumer's partitions, so requests and responses list only changes.
//!
//! ```text
//! request ─► open ─► the read of the active partitions ─► finish: drops the unchanged ones ─► response
//!                          ▲                                  │ at its end, without records
//!                          └── a change, or a request ── idle ◄┘
//! ```
//! A fetch does not visit idle partitions, so its cost follows the records. All become active when the [`ReadConditions`] change.
//!
//! A connection has at most one session, which ends with it. No session is ever needed: without memory for one, the
//! response has the session id 0, and the client keeps sending full requests.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::{Arc, Weak};

use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::{FetchRequest, TopicName};
use quire_base::budget::{Account, Reservation};
use quire_engine::controller::Image;
use quire_protocol::{TopicPartition, limits};
use rustc_hash::FxHashMap;
use uuid::Uuid;

use super::part::PartitionRead;
use crate::client::Client;
use crate::metadata::str_bytes;
use crate::{errors, partitions};

const FETCH_SESSION_ID_NOT_FOUND: i16 = 70;
const INVALID_FETCH_SESSION_EPOCH: i16 = 71;
const INCONSISTENT_TOPIC_ID: i16 = 103;
const FETCH_SESSION_TOPIC_ID_ERROR: i16 = 106;
/// The session id of a request or a response without a session.
pub(super) const NO_SESSION: i32 = 0;
/// The epoch of a full request that asks for a new session.
const INITIAL_EPOCH: i32 = 0;
/// The memory of a partition in its session (bytes). The length of its topic's name is added.
const PARTITION_BYTES: usize = 384;

/// The session of one connection, if it has one.
pub(crate) struct SessionSlot {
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

/// Everything outside a partition on which its read depends: metadata with permissions, and the request's options.
pub(super) struct ReadConditions {
    /// Only its address is compared, which the weak reference keeps from being reused.
    image: Weak<Image>,
    isolation_level: i8,
    rack_hash: u64,
}

#[derive(Default)]
struct Session {
    id: i32,
    /// The epoch of the next request.
    epoch: i32,
    uses_topic_ids: bool,
    partitions: BTreeMap<PartitionKey, SessionPartition>,
    /// The partitions to read, by their turn.
    active: BTreeMap<u64, PartitionKey>,
    last_turn: u64,
    /// The partitions that have been idle under the current conditions, by the id that their changes carry.
    resolved: FxHashMap<TopicPartition, PartitionKey>,
    conditions: Option<ReadConditions>,
    /// The memory that the partitions need (bytes).
    needed_bytes: usize,
    /// The reserved memory, and its size (bytes).
    memory: Option<(Reservation, usize)>,
}

/// The index comes first, because it is the cheapest field to compare.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct PartitionKey {
    index: i32,
    /// The topic's name or its id, as the request gave it. Permissions are checked for each read.
    topic: Arc<(TopicName, Uuid)>,
}

#[derive(Default)]
struct SessionPartition {
    /// Its place in the order of reading. A partition that returns records moves to the end, so that none starves.
    turn: u64,
    /// Its entry in [`Session::resolved`].
    id: Option<TopicPartition>,
    /// The name of a topic that the request gave by id, from its first read.
    topic_name: Option<Arc<str>>,
    fetch_offset: i64,
    leader_epoch: i32,
    bytes_max: i32,
    /// The log start, last stable offset and high watermark that the client has; `None` before the first response and after an
    /// error.
    reported: Option<(i64, i64, i64)>,
}

impl ReadConditions {
    /// Returns `None` while the broker is out of contact with its cluster, because any partition can then fail without a change.
    pub(super) fn of(client: &Client, request: &FetchRequest) -> Option<ReadConditions> {
        if client.is_isolated() || !*client.caller.context.is_alive.borrow() {
            return None;
        }
        Some(ReadConditions {
            image: Arc::downgrade(&client.caller.image()),
            isolation_level: request.isolation_level,
            rack_hash: BuildHasherDefault::<DefaultHasher>::new().hash_one(request.rack_id.as_bytes()),
        })
    }
}

impl PartialEq for ReadConditions {
    fn eq(&self, other: &ReadConditions) -> bool {
        self.image.ptr_eq(&other.image)
            && self.isolation_level == other.isolation_level
            && self.rack_hash == other.rack_hash
    }
}

impl SessionSlot {
    pub(crate) fn new(account: Account) -> SessionSlot {
        SessionSlot { account, session: None }
    }

    /// Starts, continues or closes the session. Fails with Kafka's error code.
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

        let mut session = Session { id: new_id(), epoch: 1, uses_topic_ids, ..Session::default() };
        session.update(&request.topics);
        // A request that names a partition twice gets no session, because its response must list the partition twice.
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
        session.update(&std::mem::take(&mut request.topics));
        for forgotten in &request.forgotten_topics_data {
            let topic = topic_key(&forgotten.topic, forgotten.topic_id);
            for index in &forgotten.partitions {
                session.forget(&PartitionKey { index: *index, topic: Arc::clone(&topic) });
            }
        }

        if !session.reserve(&self.account) {
            self.session = None;
            return Err(FETCH_SESSION_ID_NOT_FOUND);
        }
        let closed = self.session.take_if(|session| session.partitions.is_empty());
        Ok(if closed.is_some() { FetchKind::Sessionless } else { FetchKind::Incremental })
    }

    pub(super) fn partition_count(&self) -> usize {
        self.session.as_ref().map_or(0, |session| session.partitions.len())
    }

    /// Makes all partitions active, unless the conditions are known and the same as before.
    pub(super) fn set_conditions(&mut self, conditions: Option<ReadConditions>) {
        let Some(session) = &mut self.session else { return };
        if conditions.is_some() && conditions == session.conditions {
            return;
        }

        session.conditions = conditions;
        session.resolved.clear();
        for (key, partition) in &mut session.partitions {
            partition.id = None;
            session.active.insert(partition.turn, key.clone());
        }
    }

    /// Makes the changed partitions active, and returns those that were idle.
    pub(super) fn activate(&mut self, changed: &[TopicPartition]) -> Vec<FetchTopic> {
        let Some(session) = &mut self.session else { return Vec::new() };
        let mut activated = Vec::new();
        for key in changed.iter().filter_map(|id| session.resolved.get(id)) {
            let partition = &session.partitions[key];
            if session.active.insert(partition.turn, key.clone()).is_none() {
                partition.push_request(key, &mut activated);
            }
        }
        activated
    }

    /// Returns the active partitions as a full request would list them.
    pub(super) fn active_topics(&self) -> Vec<FetchTopic> {
        let Some(session) = &self.session else { return Vec::new() };
        let mut topics = Vec::new();
        for key in session.active.values() {
            session.partitions[key].push_request(key, &mut topics);
        }
        topics
    }

    /// Reports a topic id that has vanished during the session as Kafka does, which remembers the topic's name: the partition is
    /// unknown, or its name has another id by now.
    pub(super) fn report_deleted_topics(
        &mut self,
        client: &Client,
        topics: &[FetchTopic],
        parts: &mut [Vec<PartitionRead<'_>>],
    ) {
        let Some(session) = self.session.as_mut().filter(|session| session.uses_topic_ids) else { return };
        let image = client.caller.image();
        for (topic, parts) in topics.iter().zip(parts) {
            let topic = topic_key(&topic.topic, topic.topic_id);
            for part in parts {
                let key = PartitionKey { index: part.index, topic: Arc::clone(&topic) };
                let Some(partition) = session.partitions.get_mut(&key) else { continue };
                match &partition.topic_name {
                    None => {
                        partition.topic_name = part
                            .topic_partition()
                            .and_then(|id| Some(Arc::clone(&image.topic(id.topic)?.name)))
                    }
                    Some(name) if part.error == errors::UNKNOWN_TOPIC_ID => {
                        let found = partitions::authorize_consume(client, &TopicName(str_bytes(name)));
                        part.error = found.err().unwrap_or(INCONSISTENT_TOPIC_ID);
                    }
                    Some(_) => {}
                }
            }
        }
    }

    /// Stores the reported offsets, and drops unchanged partitions from an incremental response. Returns its session id.
    pub(super) fn finish(
        &mut self,
        kind: FetchKind,
        topics: &mut Vec<FetchTopic>,
        parts: &mut Vec<Vec<PartitionRead<'_>>>,
    ) -> i32 {
        let (Some(session), FetchKind::Full | FetchKind::Incremental) = (&mut self.session, kind) else {
            return NO_SESSION;
        };
        assert_eq!(topics.len(), parts.len());
        for (topic, parts) in topics.iter().zip(parts.iter_mut()) {
            let topic = topic_key(&topic.topic, topic.topic_id);
            parts.retain(|part| {
                session.on_read(&PartitionKey { index: part.index, topic: Arc::clone(&topic) }, part)
            });
        }

        if kind == FetchKind::Incremental {
            keep_each_changed_topic_once(topics, parts);
        }
        session.id
    }
}

impl Session {
    /// Changes or adds the listed partitions, and makes them active. The last mention of a partition counts.
    fn update(&mut self, topics: &[FetchTopic]) {
        for listed in topics.iter().filter(|topic| !topic.partitions.is_empty()) {
            let topic = topic_key(&listed.topic, listed.topic_id);
            for request in &listed.partitions {
                let entry = self
                    .partitions
                    .entry(PartitionKey { index: request.partition, topic: Arc::clone(&topic) });
                let key = entry.key().clone();
                let partition = entry.or_insert_with(|| {
                    self.needed_bytes += key.needed_bytes();
                    self.last_turn += 1;
                    SessionPartition { turn: self.last_turn, ..SessionPartition::default() }
                });

                partition.fetch_offset = request.fetch_offset;
                partition.leader_epoch = request.current_leader_epoch;
                partition.bytes_max = request.partition_max_bytes;
                self.active.insert(partition.turn, key);
            }
        }
    }

    fn forget(&mut self, key: &PartitionKey) {
        let Some(partition) = self.partitions.remove(key) else { return };
        self.needed_bytes -= key.needed_bytes();
        self.active.remove(&partition.turn);
        if let Some(id) = partition.id {
            self.resolved.remove(&id);
        }
        self.resolved.shrink_to(2 * self.partitions.len());
    }

    /// Applies the result of a read. Returns whether the response must list the partition.
    fn on_read(&mut self, key: &PartitionKey, part: &PartitionRead<'_>) -> bool {
        let partition = self.partitions.get_mut(key).expect("a fetch reads only its session's partitions");
        let key = self.active.remove(&partition.turn).expect("a fetch reads only active partitions");
        if part.len > 0 {
            self.last_turn += 1;
            partition.turn = self.last_turn;
        }

        // If the metadata changed during the fetch, a key and an id may not match one to one. Such a partition stays active.
        let idle = part.idle_at(partition.fetch_offset);
        if let Some(id) = idle
            && partition.id.is_none()
            && !self.resolved.contains_key(&id)
        {
            partition.id = Some(id);
            self.resolved.insert(id, key.clone());
        }
        if idle.is_none() || idle != partition.id {
            self.active.insert(partition.turn, key);
        }

        let offsets = (part.error == errors::NONE).then_some((
            part.log_start,
            part.last_stable_offset,
            part.high_watermark,
        ));
        let is_unchanged = offsets.is_some() && offsets == partition.reported;
        partition.reported = offsets;
        !is_unchanged || part.len > 0 || part.preferred.is_some()
    }

    /// Adjusts the reservation to the partitions. Returns `false` if they do not fit.
    fn reserve(&mut self, account: &Account) -> bool {
        let needed = self.needed_bytes;
        if self.memory.as_ref().is_none_or(|(_, reserved)| *reserved != needed) {
            // The old reservation must not count against the new one.
            self.memory = None;
            let memory = (needed <= limits::RPC_BYTES_MAX).then(|| account.try_reserve(needed)).flatten();
            self.memory = memory.map(|memory| (memory, needed));
        }
        self.memory.is_some()
    }
}

impl PartitionKey {
    fn needed_bytes(&self) -> usize {
        PARTITION_BYTES + self.topic.0.len()
    }
}

impl SessionPartition {
    fn push_request(&self, key: &PartitionKey, topics: &mut Vec<FetchTopic>) {
        let request = FetchPartition::default()
            .with_partition(key.index)
            .with_fetch_offset(self.fetch_offset)
            .with_current_leader_epoch(self.leader_epoch)
            .with_partition_max_bytes(self.bytes_max);

        let (name, id) = &*key.topic;
        match topics.last_mut() {
            Some(last) if last.topic == *name && last.topic_id == *id => last.partitions.push(request),
            _ => topics.push(
                FetchTopic::default()
                    .with_topic(name.clone())
                    .with_topic_id(*id)
                    .with_partitions(vec![request]),
            ),
        }
    }
}

/// Drops the topics without partitions, and joins those that the order of reading has split. Kafka's responses name a topic once.
fn keep_each_changed_topic_once(topics: &mut Vec<FetchTopic>, parts: &mut Vec<Vec<PartitionRead<'_>>>) {
    let mut positions = BTreeMap::new();
    for (topic, changed) in std::mem::take(topics).into_iter().zip(std::mem::take(parts)) {
        if changed.is_empty() {
            continue;
        }
        let position = *positions.entry((topic.topic.clone(), topic.topic_id)).or_insert(topics.len());
        if position == topics.len() {
            topics.push(topic);
            parts.push(changed);
        } else {
            parts[position].extend(changed);
        }
    }
}

/// The name is copied, because it is a slice of the whole request.
fn topic_key(name: &TopicName, id: Uuid) -> Arc<(TopicName, Uuid)> {
    Arc::new((TopicName(str_bytes(name)), id))
}
