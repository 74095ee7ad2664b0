//! The topic metadata that a group coordinator needs.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use quire_protocol::{BrokerId, CollectBTree, PartitionIndex, Timestamp, TopicId, TopicPartition};

use crate::controller::image::mirrors::MirrorState;
use crate::controller::image::origin::Origin;
use crate::controller::image::undeletion::Undeletion;
use crate::controller::{Feature, Image, Level, image};
use crate::shared_map::SharedMap;

/// Partitions of any topics.
pub type Partitions = BTreeSet<TopicPartition>;

/// The names of subscribed topics. Clones share them.
pub type TopicNames = Arc<BTreeSet<Arc<str>>>;

/// One topic.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Topic {
    pub id: TopicId,
    /// The topic's name.
    pub name: Arc<str>,
    /// How many partitions the topic has.
    pub partitions: u32,
    /// The racks of each partition's replicas, by partition index; empty if no broker has a rack.
    pub racks: Vec<BTreeSet<Arc<str>>>,
    /// The preferred leader of each partition, by partition index; empty if one broker leads all of them.
    pub leaders: Vec<BrokerId>,
    /// Whether the topic is a mirror whose promotion has not begun.
    pub is_copying: bool,
    /// Whether a promotion is setting the offsets of the topic's restore point.
    pub awaits_offsets: bool,
    /// When the topic became the mirror of its former standby. Earlier offsets refer to records that may have been dropped.
    pub returned_at: Option<Timestamp>,
    /// How the topic came to its name.
    pub origin: Origin,
    /// When the topic was created.
    pub created_at: Timestamp,
    /// The topic's last undeletion.
    pub undeletion: Option<Arc<Undeletion>>,
}

/// Partitions that were added to topics, and partitions of new topics.
pub type AddedPartitions = BTreeMap<TopicId, TopicGrowth>;

/// Partitions that were added to a topic, or all of a new topic.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TopicGrowth {
    /// The partition indexes.
    pub partitions: Range<u32>,
    /// When this broker received the metadata that contains these partitions.
    pub at: Timestamp,
}

/// The topics of the cluster, from one metadata image.
///
/// A missing topic may be newer than the image. Deleted topics are listed explicitly.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Topics {
    topics: SharedMap<TopicId, Arc<Topic>>,
    names: SharedMap<Arc<str>, TopicId>,
    deleted: SharedMap<TopicId, ()>,
    /// Groups treat these topics as unknown, and keep their offsets. Each has its former name.
    soft_deleted: SharedMap<TopicId, Arc<str>>,
    /// The cluster's feature level.
    level: Level,
}

/// The topics that were created, changed or deleted between two versions of [`Topics`].
#[derive(Debug, Default)]
pub(super) struct TopicChanges {
    pub(super) ids: BTreeSet<TopicId>,
    pub(super) names: BTreeSet<Arc<str>>,
    pub(super) added: AddedPartitions,
    pub(super) undeleted: Vec<TopicId>,
    /// The later version. It lists the deleted topics, which the next one may have dropped.
    pub(super) after: Topics,
}

impl Topics {
    /// Creates the metadata from the existing topics and the ids of deleted ones.
    pub fn new(
        topics: impl IntoIterator<Item = Topic>,
        deleted: impl IntoIterator<Item = TopicId>,
    ) -> Topics {
        let topics: SharedMap<_, _> = topics.into_iter().map(|topic| (topic.id, Arc::new(topic))).collect();
        let names = topics.values().map(|topic| (topic.name.clone(), topic.id)).collect();
        let deleted = deleted.into_iter().map(|id| (id, ())).collect();
        Topics { topics, names, deleted, ..Topics::default() }
    }

    /// Sets the cluster's feature level.
    #[must_use]
    pub fn with_level(self, level: Level) -> Topics {
        Topics { level, ..self }
    }

    /// Extracts the topics from a metadata image.
    pub fn from_image(image: &Image) -> Topics {
        let racks = broker_racks(image);
        let topics = image.topics().map(|topic| Topic::from_image(topic, &racks));
        let soft_deleted = image.soft_deleted_topics().map(|topic| (topic.id, topic.name.clone())).collect();
        let deleted = image.deleted_topics().map(|topic| topic.id);
        Topics { soft_deleted, level: image.level(), ..Topics::new(topics, deleted) }
    }

    /// Turns the topics of `earlier` into those of `image`, at the cost of the difference.
    pub fn update(&mut self, earlier: &Image, image: &Image) {
        let racks = broker_racks(image);
        if racks != broker_racks(earlier) {
            *self = Topics::from_image(image);
            return;
        }
        for change in image.topic_changes(earlier) {
            match change.after.filter(|topic| topic.soft_deletion.is_some()) {
                Some(topic) => self.soft_deleted.insert(*change.key, topic.name.clone()),
                None => self.soft_deleted.remove(change.key),
            };
            match change.after.filter(|topic| topic.soft_deletion.is_none()) {
                Some(topic) => self.topics.insert(topic.id, Arc::new(Topic::from_image(topic, &racks))),
                None => self.topics.remove(change.key),
            };
        }
        self.names = image.topic_names().clone();
        self.level = image.level();
        for change in image.deletion_changes(earlier) {
            match change.after {
                Some(_) => self.deleted.insert(*change.key, ()),
                None => self.deleted.remove(change.key),
            };
        }
    }

    pub(super) fn changes_since(&self, before: &Topics, at: Timestamp) -> TopicChanges {
        let mut changes = TopicChanges { after: self.clone(), ..TopicChanges::default() };
        for change in before.topics.diff(&self.topics) {
            changes.ids.insert(*change.key);
            changes
                .names
                .extend(change.before.into_iter().chain(change.after).map(|topic| topic.name.clone()));
            let [earlier, latest] =
                [change.before, change.after].map(|topic| topic.and_then(|it| it.undeletion.as_ref()));
            if latest.is_some() && latest != earlier {
                changes.undeleted.push(*change.key);
            }
            let [had, has] = [change.before, change.after].map(|topic| topic.map_or(0, |it| it.partitions));
            let is_back = before.is_soft_deleted(*change.key)
                || latest.is_some()
                || change.after.is_some_and(|topic| !topic.was_created_empty());
            if had < has && !(had == 0 && is_back) {
                changes.added.insert(*change.key, TopicGrowth { partitions: had..has, at });
            }
        }
        if !changes.added.is_empty() {
            let is_replaced =
                |id: &&TopicId| self.successor_of(**id).is_some_and(|id| changes.added.contains_key(&id));
            let replaced = Vec::from_iter(self.soft_deleted.keys().filter(is_replaced).copied());
            changes.ids.extend(replaced);
        }
        changes.ids.extend(before.deleted.diff(&self.deleted).filter_map(|it| it.after.and(Some(*it.key))));
        changes
    }

    /// Returns whether every coordinator can read the records of starts and losses.
    pub(super) fn stores_losses(&self) -> bool {
        self.level >= Feature::GroupLosses.level()
    }

    /// Returns the ids of those topics that exist.
    pub(super) fn ids(&self, names: &BTreeSet<Arc<str>>) -> impl Iterator<Item = TopicId> {
        names.iter().filter_map(|name| self.names.get(name).copied())
    }

    /// Returns a topic by id.
    pub fn topic(&self, id: TopicId) -> Option<&Topic> {
        self.topics.get(&id).map(Arc::as_ref)
    }

    /// Returns a topic by name.
    pub fn by_name(&self, name: &str) -> Option<&Topic> {
        self.topic(*self.names.get(name)?)
    }

    /// Returns a topic's number of partitions; 0 if it is unknown.
    pub(super) fn partition_count(&self, id: TopicId) -> usize {
        self.topic(id).map_or(0, |topic| topic.partitions as usize)
    }

    pub(super) fn leader(&self, partition: TopicPartition) -> Option<BrokerId> {
        self.topic(partition.topic)?.leaders.get(partition.partition.0 as usize).copied()
    }

    /// Returns whether the partition exists.
    pub fn has_partition(&self, partition: TopicPartition) -> bool {
        self.topic(partition.topic).is_some_and(|topic| partition.partition.0 < topic.partitions)
    }

    pub(super) fn is_copying(&self, id: TopicId) -> bool {
        self.topic(id).is_some_and(|topic| topic.is_copying)
    }

    /// Whether an offset of this time is from before the topic's return.
    pub(super) fn is_before_return(&self, id: TopicId, time: Timestamp) -> bool {
        self.topic(id).is_some_and(|topic| Some(time) < topic.returned_at)
    }

    /// Returns whether a topic is known to be deleted.
    pub fn is_deleted(&self, id: TopicId) -> bool {
        self.deleted.contains_key(&id)
    }

    pub(super) fn is_soft_deleted(&self, id: TopicId) -> bool {
        self.soft_deleted.contains_key(&id)
    }

    /// Returns the topic that has taken the name of this soft-deleted topic.
    pub(super) fn successor_of(&self, id: TopicId) -> Option<TopicId> {
        self.names.get(self.soft_deleted.get(&id)?).copied()
    }

    /// Whether a topic neither exists nor can be undeleted.
    pub(super) fn is_unknown(&self, id: TopicId) -> bool {
        self.topic(id).is_none() && !self.is_soft_deleted(id)
    }

    /// Returns the racks of a partition's replicas.
    pub fn racks(&self, partition: TopicPartition) -> Option<&BTreeSet<Arc<str>>> {
        self.topic(partition.topic)?.racks.get(partition.partition.0 as usize)
    }
}

impl Topic {
    /// Returns all the topic's partitions.
    pub fn partitions(&self) -> impl Iterator<Item = TopicPartition> + use<> {
        let topic = self.id;
        (0..self.partitions).map(move |index| TopicPartition { topic, partition: PartitionIndex(index) })
    }

    /// Returns whether the topic had no records when it got its name.
    pub(super) fn was_created_empty(&self) -> bool {
        matches!(self.origin, Origin::New | Origin::Successor) && self.undeletion.is_none()
    }

    fn from_image(topic: &image::Topic, racks: &BTreeMap<BrokerId, Arc<str>>) -> Topic {
        let replicas = || topic.partitions.iter().map(|partition| &partition.replicas);
        let with_racks = replicas().filter(|_| !racks.is_empty());
        Topic {
            id: topic.id,
            name: topic.name.clone(),
            partitions: topic.partitions.len() as u32,
            racks: with_racks
                .map(|all| all.iter().filter_map(|broker| racks.get(broker).cloned()).collect_set())
                .collect(),
            leaders: replicas().filter_map(|all| all.first().copied()).collect(),
            is_copying: topic.mirror_state() == MirrorState::Copying,
            awaits_offsets: topic.active_mirror().is_some_and(|mirror| mirror.awaits_offsets()),
            returned_at: topic.active_mirror().filter(|it| it.has_returned).map(|mirror| mirror.started_at),
            origin: topic.origin(),
            created_at: topic.created_at,
            undeletion: topic.undeletion.clone(),
        }
    }
}

fn broker_racks(image: &Image) -> BTreeMap<BrokerId, Arc<str>> {
    let with_racks = image.brokers().filter(|broker| !broker.rack.is_empty());
    with_racks.map(|broker| (broker.id, broker.rack.as_str().into())).collect_map()
}
