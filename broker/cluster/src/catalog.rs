//! Reads a stopped broker's metadata log, for tools to map log directories to topics and find missing ones.

use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use quire_engine::controller::{Image, Record};
use quire_node::identity::{BrokerIdentity, Membership};
use quire_protocol::batch::{BatchHeader, Records};
use quire_protocol::{BrokerId, Offset, PartitionIndex, TopicId, TopicPartition};
use quire_storage::disk::Disk;
use quire_storage::inspect::{InspectError, each_batch};

use crate::raft::offline::{self, OfflineError};

/// The partition id of the metadata log.
pub const METADATA: TopicPartition =
    TopicPartition { topic: TopicId::METADATA, partition: PartitionIndex(0) };

/// The topics found in the readable part of the metadata log.
#[derive(Debug, Default)]
pub struct Catalog {
    image: Arc<Image>,
    /// The broker that owns the directory, if the identity file names it.
    broker: Option<BrokerId>,
    /// Whether the whole log was read. Otherwise a missing topic proves nothing.
    is_whole: bool,
}

impl Catalog {
    /// Reads the metadata in `dir`, including that of a standalone broker of an earlier version.
    ///
    /// # Errors
    /// If the directory or a file cannot be read. Damage is not an error: the records before it are used.
    pub fn read(disk: &dyn Disk, dir: &Path) -> Result<Catalog, InspectError> {
        // An interrupted conversion leaves Raft files beside the standalone log, which stays authoritative.
        let identity = dir.parent().and_then(|data| BrokerIdentity::peek(disk, data));
        let is_converted = identity.is_none_or(|found| found.membership == Membership::Cluster);
        if is_converted && offline::is_node_directory(disk, dir) {
            return Catalog::read_raft_node(disk, dir);
        }
        let mut image = Image::default();
        let mut is_understood = true;
        let is_read = each_batch(disk, dir, METADATA, |batch| {
            is_understood = is_understood && apply_batch(&mut image, &batch).is_some();
        })?;
        Ok(Catalog { image: Arc::new(image), broker: None, is_whole: is_read && is_understood })
    }

    fn read_raft_node(disk: &dyn Disk, dir: &Path) -> Result<Catalog, InspectError> {
        let broker = dir.parent().and_then(|data| BrokerIdentity::peek(disk, data)).map(|found| found.broker);
        match offline::read(disk, dir) {
            Ok(node) => Ok(Catalog { image: node.image, broker, is_whole: node.is_whole }),
            Err(OfflineError::Log(error)) => Err(error),
            Err(OfflineError::File(_)) => Ok(Catalog { broker, ..Catalog::default() }),
        }
    }

    /// Returns the metadata after the last readable record.
    pub fn image(&self) -> &Image {
        &self.image
    }

    /// Returns the topic's partition count, or 0 if it was deleted.
    pub fn partitions(&self, id: TopicId) -> u32 {
        self.image.replicated_topic(id).map_or(0, |topic| topic.partitions.len() as u32)
    }

    /// Returns the id of the topic that currently has this name.
    pub fn topic_named(&self, name: &str) -> Option<TopicId> {
        self.image.topic_named(name).map(|topic| topic.id)
    }

    /// Returns the topic name closest to a mistyped one, if any is close.
    pub fn nearest_name(&self, name: &str) -> Option<String> {
        self.image.closest_topic_name(name).map(|name| name.to_string())
    }

    /// Returns the name of a topic, even one that is being deleted.
    pub fn topic(&self, id: TopicId) -> Option<&str> {
        let deleted = || self.image.deleted_topic(id).map(|topic| &*topic.name);
        self.image.replicated_topic(id).map(|topic| &*topic.name).or_else(deleted)
    }

    /// Returns the partition's archived offsets, if it has an archive.
    pub fn archived_offsets(&self, id: TopicPartition) -> Option<Range<Offset>> {
        self.image.archive_head(id).map(|head| head.start..head.end)
    }

    /// Returns whether this partition's directory belongs to no topic.
    pub fn is_orphan(&self, id: TopicPartition) -> bool {
        let is_deleted = self.image.deleted_topic(id.topic).is_some();
        self.is_whole && !is_deleted && self.image.partition(id).is_none()
    }

    /// Returns whether the metadata records that this broker has the partition's log on disk.
    pub fn is_held(&self, id: TopicPartition) -> bool {
        self.held().any(|held| held == id)
    }

    /// Returns the partitions whose logs must be on disk.
    pub fn held(&self) -> impl Iterator<Item = TopicPartition> + '_ {
        let broker = self.broker();
        self.image.replicated_topics().flat_map(move |topic| {
            let is_ours = move |index| broker.is_some_and(|broker| topic.expects_log_on_disk(index, broker));
            topic
                .partitions
                .iter()
                .filter(move |partition| {
                    is_ours(partition.index) && broker.is_some_and(|b| partition.replicas.contains(&b))
                })
                .map(|partition| TopicPartition { topic: topic.id, partition: partition.index })
        })
    }

    /// Returns the broker that owns the directory. The metadata identifies it only if it lists one broker.
    fn broker(&self) -> Option<BrokerId> {
        if self.broker.is_some() {
            return self.broker;
        }
        let mut brokers = self.image.brokers();
        brokers.next().filter(|_| brokers.next().is_none()).map(|broker| broker.id)
    }
}

/// Applies the records of one batch; `None` if this version does not understand them.
fn apply_batch(image: &mut Image, batch: &Bytes) -> Option<()> {
    let header = BatchHeader::parse(batch).ok()?;
    for record in Records::open(&header, batch).ok()? {
        let record = Record::decode(&record.ok()?.value.unwrap_or_default()).ok()?;
        image.apply(&record).ok()?;
    }
    Some(())
}
