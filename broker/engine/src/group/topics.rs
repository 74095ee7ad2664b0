//! The topic metadata that a group coordinator needs.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use quire_protocol::{BrokerId, PartitionIndex, Timestamp, TopicId, TopicPartition};

use crate::controller::Image;

/// Partitions of any topics.
pub type Partitions = BTreeSet<TopicPartition>;

/// One topic.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Topic {
    /// The topic's id.
    pub id: TopicId,
    /// The topic's name.
    pub name: Arc<str>,
    /// How many partitions the topic has.
    pub partitions: u32,
    /// The racks of each partition's replicas, by partition index; empty if no broker has a rack.
    pub racks: Vec<BTreeSet<Arc<str>>>,
    /// The preferred leader of each partition, by partition index; empty if one broker leads all of them.
    pub leaders: Vec<BrokerId>,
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
    topics: BTreeMap<TopicId, Topic>,
    names: BTreeMap<Arc<str>, TopicId>,
    deleted: BTreeSet<TopicId>,
}

impl Topics {
    /// Creates the metadata from the existing topics and the ids of deleted ones.
    pub fn new(
        topics: impl IntoIterator<Item = Topic>,
        deleted: impl IntoIterator<Item = TopicId>,
    ) -> Topics {
        let topics: BTreeMap<_, _> = topics.into_iter().map(|topic| (topic.id, topic)).collect();
        let names = topics.values().map(|topic| (topic.name.clone(), topic.id)).collect();
        Topics { topics, names, deleted: deleted.into_iter().collect() }
    }

    /// Extracts the topics from a metadata image.
    pub fn from_image(image: &Image) -> Topics {
        let racks: BTreeMap<_, Arc<str>> = image
            .brokers()
            .filter(|broker| !broker.rack.is_empty())
            .map(|broker| (broker.id, broker.rack.as_str().into()))
            .collect();
        let topic = |topic: &Arc<crate::controller::image::Topic>| {
            let racks_of = |partition: &Arc<crate::controller::image::Partition>| {
                partition.replicas.iter().filter_map(|broker| racks.get(broker).cloned()).collect()
            };
            let is_known = !racks.is_empty();
            let leaders: Vec<BrokerId> =
                topic.partitions.iter().filter_map(|partition| partition.replicas.first().copied()).collect();
            Topic {
                id: topic.id,
                name: topic.name.clone(),
                partitions: topic.partitions.len() as u32,
                racks: topic.partitions.iter().filter(|_| is_known).map(racks_of).collect(),
                leaders,
            }
        };
        Topics::new(image.topics().map(topic), image.deleted_topics().map(|topic| topic.id))
    }

    /// Returns the partitions that an earlier image does not contain.
    pub fn added_since(&self, before: &Topics, at: Timestamp) -> AddedPartitions {
        let added = |topic: &Topic| {
            let known = before.topic(topic.id).map_or(0, |before| before.partitions);
            let partitions = known..topic.partitions;
            (!partitions.is_empty()).then_some((topic.id, TopicGrowth { partitions, at }))
        };
        self.topics.values().filter_map(added).collect()
    }

    /// Returns a topic by id.
    pub fn topic(&self, id: TopicId) -> Option<&Topic> {
        self.topics.get(&id)
    }

    /// Returns a topic by name.
    pub fn by_name(&self, name: &str) -> Option<&Topic> {
        self.topics.get(self.names.get(name)?)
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

    /// Returns whether a topic is known to be deleted.
    pub fn is_deleted(&self, id: TopicId) -> bool {
        self.deleted.contains(&id)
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
}
