//! Counts the topics that a coordinator's groups mention, so that a change of any other topic visits no group.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};

use super::classic::subscription::topic_names;
use super::records::Record;
use super::state::Group;
use super::subscribed::{count_down, count_up};
use super::topics::TopicChanges;

/// Bounds the memory, because clients can subscribe to any names. A collision only causes a needless visit.
const BUCKETS: u64 = 1 << 17;

/// The number of stored records that have a topic's name or id, by its hash.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct UsedTopics(BTreeMap<u32, usize>);

impl UsedTopics {
    /// Counts a record, before it is applied to its group.
    pub(super) fn apply(&mut self, group: &Group, record: &Record) {
        match record {
            Record::Member { member, value, .. } => {
                let names =
                    [group.native().members.get(member), value.as_ref()].map(|it| it.map(|it| &it.topics));
                self.replace(names, |names| names.iter());
            }
            Record::Classic { member, value, .. } => {
                let protocols =
                    [group.classic().get(member), value.as_ref()].map(|it| it.map(|it| &it.protocols));
                self.replace(protocols, |all| {
                    all.iter().flat_map(|protocol| topic_names(&protocol.metadata))
                });
            }
            Record::Offset { partition, value, .. } => {
                let exists = [group.offsets.contains_key(partition), value.is_some()];
                self.replace(exists.map(|it| it.then_some(partition.topic)), std::iter::once);
            }
            Record::Share { partition, value, .. } => {
                let exists = [group.shares.contains_key(partition), value.is_some()];
                self.replace(exists.map(|it| it.then_some(partition.topic)), std::iter::once);
            }
            Record::Start { partition, value, .. } => {
                let exists = [group.starts.contains_key(partition), value.is_some()];
                self.replace(exists.map(|it| it.then_some(partition.topic)), std::iter::once);
            }
            Record::Losses { partition, value, .. } => {
                let exists = [group.losses.contains_key(partition), value.is_some()];
                self.replace(exists.map(|it| it.then_some(partition.topic)), std::iter::once);
            }
            Record::Pending { partition, producer, value, .. } => {
                let exists = [group.pending.get(*partition, *producer).is_some(), value.is_some()];
                self.replace(exists.map(|it| it.then_some(partition.topic)), std::iter::once);
            }
            Record::Group { .. }
            | Record::Target { .. }
            | Record::Current { .. }
            | Record::Hold { .. }
            | Record::LastReset { .. } => {}
        }
    }

    pub(super) fn may_include(&self, changes: &TopicChanges) -> bool {
        changes
            .ids
            .iter()
            .map(hash_to_bucket)
            .chain(changes.names.iter().map(hash_to_bucket))
            .any(|it| self.0.contains_key(&it))
    }

    fn replace<V: Eq, I: Iterator<Item: Hash>>(
        &mut self,
        [before, after]: [Option<V>; 2],
        topics: impl Fn(V) -> I,
    ) {
        if before != after {
            after
                .into_iter()
                .flat_map(&topics)
                .for_each(|topic| count_up(&mut self.0, hash_to_bucket(topic)));
            before
                .into_iter()
                .flat_map(&topics)
                .for_each(|topic| count_down(&mut self.0, hash_to_bucket(topic)));
        }
    }
}

fn hash_to_bucket(topic: impl Hash) -> u32 {
    let mut hasher = DefaultHasher::new();
    topic.hash(&mut hasher);
    (hasher.finish() % BUCKETS) as u32
}
