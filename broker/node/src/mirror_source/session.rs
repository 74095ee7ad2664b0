//! The client's side of a fetch session (KIP-227): after one full request, requests and responses list only changes.
//!
//! A broker fills a response in the order of the partitions, and only the first with records may exceed the limits. In a session it
//! moves served partitions to the end. A full request is ordered in the same way, so no partition starves without a session.

use std::collections::BTreeMap;

use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic, ForgottenTopic};
use kafka_protocol::messages::{FetchRequest, FetchResponse, TopicName};
use quire_protocol::{CollectBTree, Offset};
use uuid::Uuid;

use super::{FetchResult, Fetched, NO_VALID_RESULT, ResponseError, SourcePartition, check_code, wire_name};

const NO_SESSION: i32 = 0;
/// The epochs of a full request that asks for a new session, and of one that does not. Both close the session that they name.
const INITIAL_EPOCH: i32 = 0;
const FINAL_EPOCH: i32 = -1;

#[derive(Debug, Default)]
pub(super) struct FetchSession {
    id: i32,
    /// The epoch of the next request. It is the initial one while a response is outstanding.
    epoch: i32,
    options: SessionOptions,
    /// The partitions of the last request, in the caller's order.
    entries: Vec<SessionEntry>,
    positions: BTreeMap<PartitionKey, usize>,
    /// Counts the results with records.
    served: u64,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct SessionOptions {
    pub(super) is_enabled: bool,
    pub(super) uses_topic_ids: bool,
    pub(super) partition_bytes_max: i32,
}

/// A partition as the wire names it: the topic's id is nil, or its name is empty.
type PartitionKey = (Uuid, TopicName, i32);

#[derive(Debug)]
struct SessionEntry {
    partition: SourcePartition,
    key: PartitionKey,
    /// The offset and the size limit that the source has.
    sent: Option<(Offset, i32)>,
    /// The session's count when the partition was added or last had records.
    served: u64,
}

impl FetchSession {
    /// Returns a request with the session's fields and the partitions.
    pub(super) fn next_request(
        &mut self,
        wanted: &[(SourcePartition, Offset)],
        options: SessionOptions,
    ) -> FetchRequest {
        if options.uses_topic_ids != self.options.uses_topic_ids {
            *self = FetchSession { id: self.id, ..FetchSession::default() };
        }
        self.options = options;
        let next_epoch = std::mem::replace(&mut self.epoch, INITIAL_EPOCH);
        let epoch = if options.is_enabled { next_epoch } else { FINAL_EPOCH };
        let is_full = epoch <= INITIAL_EPOCH;
        let removed = self.replace_entries(wanted);
        let mut listed = Vec::new();
        for (entry, (_, offset)) in self.entries.iter_mut().zip(wanted) {
            let state = (*offset, options.partition_bytes_max);
            if entry.sent.replace(state) != Some(state) || is_full {
                listed.push((&*entry, *offset));
            }
        }
        listed.sort_by_key(|(entry, _)| entry.served);
        let topics = listed.chunk_by(|a, b| is_same_topic(&a.0.key, &b.0.key)).map(|run| {
            let partitions = run.iter().map(|(entry, offset)| {
                FetchPartition::default()
                    .with_partition(entry.key.2)
                    .with_current_leader_epoch(entry.partition.leader_epoch)
                    .with_fetch_offset(offset.0 as i64)
                    .with_partition_max_bytes(options.partition_bytes_max)
            });
            let (id, name, _) = run[0].0.key.clone();
            FetchTopic::default().with_topic(name).with_topic_id(id).with_partitions(partitions.collect())
        });
        let forgotten = removed.chunk_by(is_same_topic).filter(|_| !is_full).map(|run| {
            let (id, name, _) = run[0].clone();
            ForgottenTopic::default()
                .with_topic(name)
                .with_topic_id(id)
                .with_partitions(run.iter().map(|key| key.2).collect())
        });
        FetchRequest::default()
            .with_session_id(self.id)
            .with_session_epoch(epoch)
            .with_topics(topics.collect())
            .with_forgotten_topics_data(forgotten.collect())
    }

    /// After an error, the next request is a full one.
    pub(super) fn on_response(
        &mut self,
        request: &FetchRequest,
        response: FetchResponse,
    ) -> Result<FetchResult, ResponseError> {
        if response.error_code == ResponseError::FetchSessionIdNotFound.code() {
            self.id = NO_SESSION;
        }
        check_code(response.error_code)?;
        let is_throttled = response.throttle_time_ms > 0;
        let (mut results, mut is_consistent) = (BTreeMap::new(), true);
        for topic in response.responses {
            for data in topic.partitions {
                let Some(&position) =
                    self.positions.get(&(topic.topic_id, topic.topic.clone(), data.partition_index))
                else {
                    is_consistent = false;
                    continue;
                };
                if data.records.as_ref().is_some_and(|records| !records.is_empty()) {
                    self.served += 1;
                    self.entries[position].served = self.served;
                }
                let result = results.entry(position).and_modify(|first| *first = Err(NO_VALID_RESULT));
                is_consistent &= *result.or_insert_with(|| Fetched::parse(data)) != Err(NO_VALID_RESULT);
            }
        }
        if request.session_epoch <= INITIAL_EPOCH && results.len() < self.entries.len() {
            is_consistent = false;
            for position in (0..self.entries.len()).filter(|_| !is_throttled) {
                results.entry(position).or_insert(Err(NO_VALID_RESULT));
            }
        }
        self.id = response.session_id;
        if self.id != NO_SESSION && is_consistent {
            self.epoch = request.session_epoch.checked_add(1).unwrap_or(1);
        }
        Ok(FetchResult { is_throttled, partitions: results.into_iter().collect() })
    }

    /// Gives each wanted partition an entry, and returns the keys of the others. It allocates nothing if the partitions are unchanged.
    fn replace_entries(&mut self, wanted: &[(SourcePartition, Offset)]) -> Vec<PartitionKey> {
        let partitions = wanted.iter().map(|(partition, _)| partition);
        if partitions.clone().eq(self.entries.iter().map(|entry| &entry.partition)) {
            return Vec::new();
        }
        let entries = partitions.map(|partition| {
            let key = match partition.topic_id.filter(|_| self.options.uses_topic_ids) {
                Some(id) => (Uuid::from_bytes(id.0), TopicName::default(), partition.index as i32),
                None => (Uuid::nil(), wire_name(&partition.topic), partition.index as i32),
            };
            let old = self.positions.remove(&key).map(|position| &self.entries[position]);
            let sent = old.filter(|old| old.partition == *partition).and_then(|old| old.sent);
            SessionEntry {
                partition: partition.clone(),
                key,
                sent,
                served: old.map_or(self.served, |old| old.served),
            }
        });
        self.entries = entries.collect();
        let positions = self.entries.iter().map(|entry| entry.key.clone()).zip(0..).collect_map();
        std::mem::replace(&mut self.positions, positions).into_keys().collect()
    }
}

fn is_same_topic(a: &PartitionKey, b: &PartitionKey) -> bool {
    a.0 == b.0 && a.1 == b.1
}
