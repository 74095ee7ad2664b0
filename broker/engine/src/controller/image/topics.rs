//! The image's topics, with the totals and indexes that spare decisions a visit of every topic.
//!
//! They are derived from the topics, and are not stored. [`TopicTable::insert`] and [`TopicTable::remove`] keep them in step.

use std::collections::BTreeMap;
use std::sync::Arc;

use quire_protocol::nearest::nearest;
use quire_protocol::{BrokerId, CollectBTree, TopicId, is_internal_topic};

use super::{Image, Partition, PartitionList, Topic};
use crate::shared_map::{Difference, SharedMap};

/// The most names that a mistyped one is compared with.
const COMPARED_NAMES_MAX: usize = 256;
const INTERNAL_PREFIX: &str = "__";

/// A broker's part of all topics.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct BrokerTotals {
    /// Its replicas, including those that reassignments add or remove, and those of soft-deleted topics.
    pub replicas: u32,
    /// The partitions whose preferred leader it is.
    pub preferred: u32,
    /// The partitions that it leads.
    pub led: u32,
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(in crate::controller) struct TopicTable {
    by_id: SharedMap<TopicId, Arc<Topic>>,
    soft_deleted: SharedMap<TopicId, ()>,
    /// The stored id of each renamed topic, by its public id.
    renamed: SharedMap<TopicId, TopicId>,
    /// This index and the following ones leave out the soft-deleted topics, except for `replicas`.
    by_name: SharedMap<Arc<str>, Arc<Topic>>,
    ids: SharedMap<Arc<str>, TopicId>,
    replicas: Counts<BrokerId>,
    preferred: Counts<BrokerId>,
    led: Counts<BrokerId>,
    /// Partitions, by the user that created their topic.
    created: Counts<Arc<str>>,
    /// Partitions that their preferred leader does not lead, by topic name.
    displaced: Counts<Arc<str>>,
    /// 1 for each topic whose `min.insync.replicas` can rise, by name.
    capped: Counts<Arc<str>>,
    /// 1 for each topic that gets more replicas as brokers join, by name.
    growing: Counts<Arc<str>>,
    /// 1 for each mirrored topic that is not writable yet, by name.
    mirrored: Counts<Arc<str>>,
    /// 1 for each topic with `remote.storage.enable`, by name.
    archived: Counts<Arc<str>>,
}

/// Has no zeros, so that equal topics make equal tables whatever their history.
type Counts<K> = SharedMap<K, u32>;

impl Image {
    /// The topic of this id, unless it is soft-deleted.
    pub fn topic(&self, id: TopicId) -> Option<&Arc<Topic>> {
        self.replicated_topic(id).filter(|topic| topic.soft_deletion.is_none())
    }

    /// The topic of this id, even if it is soft-deleted. This is for the code that keeps its replicas.
    pub fn replicated_topic(&self, id: TopicId) -> Option<&Arc<Topic>> {
        self.topics.by_id.get(&id)
    }

    /// Translates between a stored id and the [`Topic::public_id`], in either direction. It swaps the two ids of a renamed topic. So
    /// a client that sends the id from before the renaming finds no topic, and gets its own id back in the response.
    pub fn translate_id(&self, id: TopicId) -> TopicId {
        if self.topics.renamed.is_empty() {
            return id;
        }
        self.replicated_topic(id).map_or_else(|| self.stored_id(id), |topic| topic.public_id())
    }

    /// Returns the stored id for either id of a topic.
    pub fn stored_id(&self, id: TopicId) -> TopicId {
        self.topics.renamed.get(&id).copied().unwrap_or(id)
    }

    /// Every topic by name, and then the soft-deleted ones.
    pub fn replicated_topics(&self) -> impl Iterator<Item = &Arc<Topic>> {
        self.topics().chain(self.soft_deleted_topics())
    }

    /// The topics that can be undeleted, by id.
    pub fn soft_deleted_topics(&self) -> impl ExactSizeIterator<Item = &Arc<Topic>> {
        self.topics
            .soft_deleted
            .iter()
            .map(|(id, ())| self.replicated_topic(*id).expect("the index is in step"))
    }

    /// Whether the topic is deleted and can be undeleted.
    pub fn is_soft_deleted(&self, id: TopicId) -> bool {
        self.topics.soft_deleted.contains_key(&id)
    }

    /// Whether a topic was soft-deleted since `earlier`.
    pub fn has_new_soft_deletion(&self, earlier: &Image) -> bool {
        earlier.topics.soft_deleted.diff(&self.topics.soft_deleted).any(|it| it.after.is_some())
    }

    /// The topic of this name.
    pub fn topic_named(&self, name: &str) -> Option<&Arc<Topic>> {
        self.topics.by_name.get(name)
    }

    /// The id of each topic name. It changes only when topics are created or deleted, and a clone keeps no topic in memory.
    pub fn topic_names(&self) -> &SharedMap<Arc<str>, TopicId> {
        &self.topics.ids
    }

    /// Every topic that is not soft-deleted, by name.
    pub fn topics(&self) -> impl ExactSizeIterator<Item = &Arc<Topic>> {
        self.topics.by_name.values()
    }

    /// The topics whose names are not before `first`, by name.
    pub fn topics_from<'a>(&'a self, first: &str) -> impl Iterator<Item = &'a Arc<Topic>> + use<'a> {
        self.topics.by_name.iter_from(first).map(|(_, topic)| topic)
    }

    /// The topics that were created, changed or deleted since `earlier`, by id, with the soft-deleted ones. Unchanged topics cost nothing.
    pub fn topic_changes<'a>(
        &'a self,
        earlier: &'a Image,
    ) -> impl Iterator<Item = Difference<'a, TopicId, Arc<Topic>>> {
        earlier.topics.by_id.diff(&self.topics.by_id)
    }

    /// The topics with a partition that has no leader, or another than its preferred one, by name.
    pub fn topics_with_displaced_leaders(&self) -> impl Iterator<Item = &Arc<Topic>> {
        self.topics.displaced.keys().filter_map(|name| self.topic_named(name))
    }

    /// The mirrored topics that are not writable yet, by name.
    pub fn mirrored_topics(&self) -> impl Iterator<Item = &Arc<Topic>> {
        self.topics.mirrored.keys().filter_map(|name| self.topic_named(name))
    }

    /// The topics that have a [`Topic::requested_archive_policy`], by name.
    pub fn topics_requesting_archive(&self) -> impl Iterator<Item = &Arc<Topic>> {
        self.topics.archived.keys().filter_map(|name| self.topic_named(name))
    }

    /// The existing name closest to a mistyped one, if any is close. Among many topics, only names with the same start are compared.
    pub fn closest_topic_name(&self, name: &str) -> Option<Arc<str>> {
        let mut prefixes = name.char_indices().map(|(end, _)| &name[..end]);
        let prefix =
            prefixes.find(|prefix| self.topics_with_prefix(prefix).nth(COMPARED_NAMES_MAX).is_none())?;
        nearest(name, self.topics_with_prefix(prefix).map(|topic| &*topic.name)).map(Arc::from)
    }

    /// A broker's part of all topics.
    pub fn broker_totals(&self, broker: BrokerId) -> BrokerTotals {
        let count = |counts: &Counts<BrokerId>| counts.get(&broker).copied().unwrap_or(0);
        BrokerTotals {
            replicas: count(&self.topics.replicas),
            preferred: count(&self.topics.preferred),
            led: count(&self.topics.led),
        }
    }

    /// How many replicas each registered broker holds.
    pub fn replica_counts(&self) -> BTreeMap<BrokerId, u32> {
        self.brokers.keys().map(|id| (*id, self.broker_totals(*id).replicas)).collect_map()
    }

    /// Counts the partitions of the topics that a user has created.
    pub fn partitions_created_by(&self, user: &str) -> u64 {
        self.topics.created.get(user).copied().unwrap_or(0).into()
    }

    pub(in crate::controller) fn internal_topics(&self) -> impl Iterator<Item = &Arc<Topic>> {
        self.topics_with_prefix(INTERNAL_PREFIX).filter(|topic| is_internal_topic(&topic.name))
    }

    /// The topics that have a [`Topic::pending_min_isr`], by name.
    pub(in crate::controller) fn topics_with_pending_min_isr(&self) -> impl Iterator<Item = &Arc<Topic>> {
        self.topics.capped.keys().filter_map(|name| self.topic_named(name))
    }

    /// The topics that have [`Topic::pending_replicas`], by name.
    pub(in crate::controller) fn topics_with_pending_replicas(&self) -> impl Iterator<Item = &Arc<Topic>> {
        self.topics.growing.keys().filter_map(|name| self.topic_named(name))
    }

    fn topics_with_prefix(&self, prefix: &str) -> impl Iterator<Item = &Arc<Topic>> {
        self.topics_from(prefix).take_while(move |topic| topic.name.starts_with(prefix))
    }
}

impl TopicTable {
    pub fn by_id(&self) -> impl Iterator<Item = &Arc<Topic>> {
        self.by_id.values()
    }

    /// Adds a topic, or replaces the one with its id.
    pub fn insert(&mut self, topic: Topic) {
        let is_same_kind = |before: &&Arc<Topic>| {
            before.name == topic.name && before.soft_deletion.is_some() == topic.soft_deletion.is_some()
        };
        let before = self.by_id.get(&topic.id).filter(is_same_kind).cloned();
        if before.is_none() {
            self.remove(topic.id);
            if let Some(public_id) = topic.renamed_id {
                self.renamed.insert(public_id, topic.id);
            }
            match topic.soft_deletion {
                Some(_) => _ = self.soft_deleted.insert(topic.id, ()),
                None => _ = self.ids.insert(Arc::clone(&topic.name), topic.id),
            }
        }
        let topic = Arc::new(topic);
        self.by_id.insert(topic.id, Arc::clone(&topic));
        if topic.soft_deletion.is_none() {
            self.by_name.insert(Arc::clone(&topic.name), Arc::clone(&topic));
        }
        self.count_topic(&topic, 1);
        match before {
            Some(before) => {
                self.count_topic(&before, -1);
                self.count_changes(&topic, &before.partitions, &topic.partitions);
            }
            None => self.count_changes(&topic, &PartitionList::default(), &topic.partitions),
        }
    }

    pub fn remove(&mut self, id: TopicId) -> Option<Arc<Topic>> {
        let topic = self.by_id.remove(&id)?;
        self.renamed.remove(&topic.public_id());
        // Another topic may have the name of a soft-deleted one.
        if self.soft_deleted.remove(&id).is_none() {
            self.by_name.remove(&topic.name);
            self.ids.remove(&topic.name);
        }
        self.count_topic(&topic, -1);
        self.count_changes(&topic, &topic.partitions, &PartitionList::default());
        Some(topic)
    }

    fn count_topic(&mut self, topic: &Topic, sign: i32) {
        if topic.soft_deletion.is_some() {
            return;
        }
        add(&mut self.created, &topic.creator, sign * topic.partitions.len() as i32);
        add(&mut self.mirrored, topic.active_mirror().map(|_| &topic.name), sign);
        add(&mut self.archived, topic.requests_archive().then_some(&topic.name), sign);
        add(&mut self.capped, topic.pending_min_isr().map(|_| &topic.name), sign);
        add(&mut self.growing, topic.pending_replicas().map(|_| &topic.name), sign);
    }

    fn count_changes(&mut self, topic: &Topic, before: &PartitionList, after: &PartitionList) {
        for change in before.diff(after) {
            for (partition, sign) in [(change.after, 1), (change.before, -1)] {
                if let Some(partition) = partition {
                    self.count_partition(topic, partition, sign);
                }
            }
        }
    }

    fn count_partition(&mut self, topic: &Topic, partition: &Partition, sign: i32) {
        add(&mut self.replicas, &partition.replicas, sign);
        if topic.soft_deletion.is_some() {
            return;
        }
        let (preferred, leader) = (partition.replicas.first(), partition.leader.as_ref());
        add(&mut self.preferred, preferred, sign);
        add(&mut self.led, leader, sign);
        add(&mut self.displaced, (leader != preferred).then_some(&topic.name), sign);
    }
}

fn add<'a, K: Ord + Clone + 'a>(counts: &mut Counts<K>, keys: impl IntoIterator<Item = &'a K>, amount: i32) {
    for key in keys {
        let count = counts.get(key).copied().unwrap_or(0);
        match count.checked_add_signed(amount).expect("only counted partitions are subtracted") {
            0 => counts.remove(key),
            count => counts.insert(key.clone(), count),
        };
    }
}
