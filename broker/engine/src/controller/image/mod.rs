//! The metadata image: the state of the cluster after the records applied so far.
//!
//! Clones share their unchanged topics and partitions, so a change and a comparison cost as much as the difference.

pub mod acls;
pub(super) mod apply;
pub mod archive;
pub(super) mod codec;
pub mod dead_letters;
pub mod doubtful_epochs;
pub mod events;
pub(super) mod features;
pub(super) mod group_configs;
pub mod keys;
mod legacy;
pub mod logins;
pub mod marks;
pub mod mirrors;
pub mod origin;
mod partition_list;
pub mod quotas;
pub mod records;
pub(super) mod settings;
pub mod snapshot;
pub mod soft_deletion;
pub mod throttles;
pub mod tokens;
mod topics;
pub mod undeletion;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quire_protocol::topic_config::{TopicConfig, TopicConfigError};
use quire_protocol::{
    BrokerId, CollectBTree, LeaderEpoch, PartitionIndex, Timestamp, TopicId, TopicPartition,
};

use crate::shared_map::{Difference, SharedMap};
use acls::Acls;
pub use acls::{Acl, Role};
use archive::ArchiveState;
use events::Events;
use features::Level;
use group_configs::StoredGroupConfig;
use keys::TopicKeys;
use logins::Logins;
use marks::BrokerMarks;
use mirrors::{CopiedTopic, Selection, TopicMirror};
use origin::{FormerNames, Origin};
pub use partition_list::PartitionList;
use quotas::Quotas;
use records::Record;
use settings::{ConfigNotes, TopicDefaults};
use soft_deletion::SoftDeletion;
use throttles::Rates;
pub use tokens::Token;
pub use topics::BrokerTotals;
use topics::TopicTable;
use undeletion::Undeletion;

/// The cluster's committed metadata.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Image {
    pub(super) cluster_id: Option<Arc<str>>,
    pub(super) brokers: BTreeMap<BrokerId, Broker>,
    pub(super) removed_brokers: BTreeSet<BrokerId>,
    pub(super) next_broker: BrokerId,
    pub(super) topics: TopicTable,
    pub(super) deleted: SharedMap<TopicId, DeletedTopic>,
    pub(super) next_producer_id: u64,
    pub(super) acls: Arc<Acls>,
    pub(super) quotas: Arc<Quotas>,
    pub(super) group_configs: SharedMap<Arc<str>, Arc<StoredGroupConfig>>,
    pub(super) tokens: BTreeMap<[u8; 32], Token>,
    pub(super) authority: Option<Arc<[u8]>>,
    pub(super) logins: Arc<Logins>,
    pub(super) revoked: BTreeSet<Arc<[u8]>>,
    pub(super) topic_defaults: TopicDefaults,
    /// By broker; `None` has the defaults for all. No entry is empty.
    pub(super) throttles: BTreeMap<Option<BrokerId>, Rates>,
    pub(super) level: Level,
    pub(super) archive: ArchiveState,
    pub(super) selections: Vec<Selection>,
    /// By public id.
    pub(super) copied_topics: SharedMap<TopicId, Arc<CopiedTopic>>,
    pub(super) events: Arc<Events>,
    pub(super) marks: BrokerMarks,
    pub(super) former_names: FormerNames,
}

/// A registered broker.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Broker {
    pub id: BrokerId,
    /// The broker epoch, which each registration increments. Replication under an older epoch is fenced.
    pub epoch: u64,
    /// A random id of the broker's process; zeros in registrations that predate the field.
    pub incarnation: [u8; 16],
    /// A random id of its data directory; zeros in registrations that predate the field.
    pub directory: [u8; 16],
    /// The host advertised to clients.
    pub host: String,
    /// The port advertised to clients.
    pub port: u16,
    /// The host advertised to other brokers; empty for a standalone broker.
    pub peer_host: String,
    /// The port advertised to other brokers.
    pub peer_port: u16,
    /// The broker's failure domain; empty if none is configured.
    pub rack: String,
    /// Whether the broker can lead and be in sync.
    pub state: BrokerState,
    /// Whether it is much slower than the others, and in sync only where `min.insync.replicas` needs it. This is no state, because it
    /// lasts while an operator drains the broker.
    pub is_slow: bool,
    /// Its Raft node id in the metadata quorum; 0 if it has none.
    pub node: u64,
    /// Whether the broker stores this epoch in its data directory.
    pub is_remembered: bool,
    /// The last epoch that the broker stored on disk and was unfenced in; 0 if there is none.
    pub served_epoch: u64,
    /// The advertised addresses of the broker's Kafka listeners.
    pub kafka: Vec<KafkaAddress>,
    /// The highest feature level that it can read; 0 in the registrations of early releases.
    pub level: Level,
}

/// The advertised address of a Kafka listener.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KafkaAddress {
    /// The listener's name, which is the same on all brokers.
    pub listener: String,
    /// A host name or an address.
    pub host: String,
    /// The TCP port.
    pub port: u16,
}

/// Whether a broker may lead and be in the ISR.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum BrokerState {
    /// It sends heartbeats and has caught up with the metadata, so it may lead and be in sync.
    Unfenced,
    /// It is slow, it cannot write records or be reached, or its wall clock is wrong. It is treated as draining until that ends.
    Relieved,
    /// It is about to stop or be removed. It stays in sync, but leads only where no other broker can.
    Draining,
    /// Its session has expired, or it has not caught up with the metadata. It leads nothing and is in no ISR.
    Fenced,
}

/// A topic's metadata.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Topic {
    /// The random topic id.
    pub id: TopicId,
    /// The topic's name.
    pub name: Arc<str>,
    /// The replication factor, once ongoing reassignments are complete.
    pub replicas: u32,
    /// The topic's partitions.
    pub partitions: PartitionList,
    /// The parsed settings that were set for the topic or inherited.
    pub overrides: BTreeMap<String, String>,
    /// The other settings, and which values are inherited.
    pub notes: ConfigNotes,
    /// The effective value of every setting.
    pub config: Arc<TopicConfig>,
    /// When the topic was created.
    pub created_at: Timestamp,
    /// The user whose quota the partitions count against. Internal topics have none, nor have those stored below feature level 2.
    pub creator: Option<Arc<str>>,
    /// The partition logs that each broker has reported on its disk.
    pub held: BTreeMap<BrokerId, LogsOnDisk>,
    /// Set if the topic is or was copied from another cluster.
    pub mirror: Option<Arc<TopicMirror>>,
    /// Set while the topic is deleted and can be undeleted.
    pub soft_deletion: Option<SoftDeletion>,
    /// The topic's id in Kafka's protocol, if it was renamed. See [`Topic::public_id`].
    pub renamed_id: Option<TopicId>,
    /// The names that the topic had before, each with the time until which it was in use. Its dead letters still list those names.
    pub earlier_names: BTreeMap<String, Timestamp>,
    /// The topic's last undeletion.
    pub undeletion: Option<Arc<Undeletion>>,
    /// `None` if the topic was stored below feature level 6. See [`Topic::origin`].
    pub stored_origin: Option<Origin>,
    /// `None` while the leaders do not check the topic's keys. See [`Topic::key_layout`].
    pub keys: Option<Arc<TopicKeys>>,
}

/// The partition logs of a topic that a broker has, or once had, on disk.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct LogsOnDisk {
    /// Covers the broker's replicas among the partitions below this index.
    pub partitions: u32,
    /// Partitions below `partitions` whose logs the broker has never reported.
    pub missing: BTreeSet<PartitionIndex>,
}

/// One partition of a topic.
///
/// `in_sync` and `eligible` are disjoint subsets of `replicas`, in the same order. The partition has a leader
/// exactly if the ISR is not empty, and the leader is in it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Partition {
    pub index: PartitionIndex,
    /// The replicas, preferred leader first. In a reassignment, the targets precede those being removed.
    pub replicas: Vec<BrokerId>,
    /// The leader; `None` while no replica with every committed record is available.
    pub leader: Option<BrokerId>,
    /// Increases with each change of `leader` (also to `None`), and when replicas are removed.
    pub leader_epoch: LeaderEpoch,
    /// Increases with every change of the partition.
    pub partition_epoch: u32,
    /// The ISR. It contains no fenced broker.
    pub in_sync: Vec<BrokerId>,
    /// The eligible leader replicas (KIP-966): they left the ISR while it was below `min.insync.replicas`, so
    /// nothing was committed without them. Empty while the ISR is large enough.
    pub eligible: Vec<BrokerId>,
    /// Replicas that a reassignment adds.
    pub adding: Vec<BrokerId>,
    /// Replicas that a reassignment removes once all others are in sync.
    pub removing: Vec<BrokerId>,
    /// The replicas before a reassignment, in their order, which a cancellation restores. Empty if none is under way, or if the
    /// partition was stored below feature level 3.
    pub original: Vec<BrokerId>,
    /// Whether the leader was elected uncleanly, and no follower has caught up with it yet.
    pub is_recovering: bool,
    /// Replicas that are damaged or may lack committed records, until they catch up; latest report last.
    pub suspects: Vec<BrokerId>,
    /// The leader epoch of the last unclean election. Committed records that its leader lacked are lost.
    pub unclean_epoch: Option<LeaderEpoch>,
    /// The replicas that had an intact log when an eligible replica restarted. That replica may run on an
    /// older copy of its data directory, which only they can detect. Empty once enough replicas are in sync.
    pub witnesses: Vec<BrokerId>,
    /// The leader epochs of which the leader or an eligible replica may lack committed records.
    pub doubtful: doubtful_epochs::DoubtfulEpochs,
}

/// A topic that was deleted and that some broker may still hold.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeletedTopic {
    /// The deleted topic's id.
    pub id: TopicId,
    /// The name the deleted topic had.
    pub name: Arc<str>,
    /// When the topic was deleted.
    pub deleted_at: Timestamp,
    /// How many partitions the deleted topic had.
    pub partitions: u32,
    /// The brokers that have not yet confirmed that they removed it.
    pub unconfirmed: BTreeSet<BrokerId>,
}

/// A committed record that contradicts the image. It indicates a bug, or the log of another cluster.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Conflict {
    /// A record names a different cluster id than the metadata image has.
    #[error("the cluster is {have} and cannot become {given}")]
    Cluster {
        /// The id in the image.
        have: Arc<str>,
        /// The id in the record.
        given: Arc<str>,
    },
    /// A registration whose broker epoch does not increase.
    #[error("broker {broker} registered with epoch {given} after epoch {have}")]
    BrokerEpoch {
        broker: BrokerId,
        /// The epoch in the image.
        have: u64,
        /// The epoch in the record.
        given: u64,
    },
    /// A name or an id that exists already.
    #[error("topic \"{0}\" is created twice")]
    TopicExists(Arc<str>),
    /// A change of a topic that does not exist.
    #[error("topic {0} is changed but does not exist")]
    NoSuchTopic(TopicId),
    /// A new partition whose index is not the next one.
    #[error("topic {topic} gets partition {given} where {expected} comes next")]
    PartitionNumber {
        topic: TopicId,
        /// The index in the record.
        given: PartitionIndex,
        /// The next index.
        expected: u32,
    },
    /// A partition change whose epochs do not follow the current ones.
    #[error("partition {partition} changes from partition epoch {have} to {given}")]
    PartitionEpoch {
        partition: TopicPartition,
        /// The epoch in the image; 0 if the partition does not exist.
        have: u32,
        /// The epoch in the record.
        given: u32,
    },
    /// A change of a broker that is not registered with that epoch.
    #[error("broker {broker} changes in epoch {given}, which it is not registered with")]
    NoSuchBroker {
        broker: BrokerId,
        /// The epoch in the record.
        given: u64,
    },
    /// Producer ids that were already allocated.
    #[error("producer ids up to {given} are given after those up to {have}")]
    ProducerIds {
        /// The first unallocated id in the image.
        have: u64,
        /// The first unallocated id in the record.
        given: u64,
    },
    /// Settings that this version does not know or accept.
    #[error(transparent)]
    Config(#[from] TopicConfigError),
}

impl Broker {
    /// Whether the broker is not fenced. Draining and relieved brokers are active.
    pub fn is_active(&self) -> bool {
        self.state != BrokerState::Fenced
    }
}

impl Partition {
    /// Returns the replicas that remain once an ongoing reassignment completes.
    pub fn target_replicas(&self) -> impl Iterator<Item = BrokerId> + '_ {
        self.replicas.iter().copied().filter(|id| !self.removing.contains(id))
    }

    /// Whether the metadata relies on this replica's log: it is in sync, eligible to lead, or a witness.
    pub fn relies_on_replica(&self, broker: BrokerId) -> bool {
        self.in_sync.contains(&broker) || self.eligible.contains(&broker) || self.witnesses.contains(&broker)
    }

    /// Whether this replica may join the ISR only after a witness has.
    pub fn awaits_witness(&self, broker: BrokerId) -> bool {
        !self.relies_on_replica(broker) && self.awaited_witnesses().next().is_some()
    }

    /// Returns the witnesses, one of which must confirm the leader by joining the ISR. Empty once one has.
    pub fn awaited_witnesses(&self) -> impl Iterator<Item = BrokerId> + '_ {
        self.witnesses.iter().copied().filter(|id| self.in_sync.len() == 1 && self.leader != Some(*id))
    }

    /// Whether witnesses are awaited, and each of them is down or cannot write.
    pub fn lacks_witness(&self, image: &Image) -> bool {
        let is_able = |id| {
            image
                .broker(id)
                .is_some_and(|it| it.is_active() && (it.state != BrokerState::Relieved || it.is_slow))
        };
        self.awaited_witnesses().next().is_some() && !self.awaited_witnesses().any(is_able)
    }

    /// Whether a reassignment is under way.
    pub fn is_reassigning(&self) -> bool {
        !self.adding.is_empty() || !self.removing.is_empty()
    }

    /// Whether the leader was elected uncleanly, and has followers of which none has caught up with it yet. New replicas do not count.
    pub fn awaits_first_follower(&self) -> bool {
        self.is_recovering && self.replicas.iter().filter(|id| !self.adding.contains(id)).count() > 1
    }

    /// Whether a target replica is missing from the ISR.
    pub fn is_under_replicated(&self) -> bool {
        self.target_replicas().any(|id| !self.in_sync.contains(&id))
    }
}

impl Topic {
    /// The topic's id in Kafka's protocol. It changes with the name, because Kafka's requests carry only the id. The stored id cannot
    /// change: it seeds the CRCs of the frames.
    pub fn public_id(&self) -> TopicId {
        self.renamed_id.unwrap_or(self.id)
    }

    /// One of the topic's partitions.
    pub fn partition(&self, index: PartitionIndex) -> Option<&Arc<Partition>> {
        self.partitions.get(usize::try_from(index.0).ok()?)
    }

    /// The ids of the topic's partitions, in order.
    pub fn partition_ids(&self) -> impl Iterator<Item = TopicPartition> {
        self.partitions.iter().map(|it| TopicPartition { topic: self.id, partition: it.index })
    }

    /// Whether this replica's log must exist on the broker's disk: the broker has reported it before, and the
    /// replica is in sync, eligible or the only one.
    pub fn expects_log_on_disk(&self, index: PartitionIndex, broker: BrokerId) -> bool {
        let is_counted = |partition: &Arc<Partition>| {
            partition.replicas.len() == 1
                || partition.in_sync.contains(&broker)
                || partition.eligible.contains(&broker)
        };
        self.has_reported_log(index, broker) && self.partition(index).is_some_and(is_counted)
    }

    fn has_reported_log(&self, index: PartitionIndex, broker: BrokerId) -> bool {
        self.held.get(&broker).is_some_and(|held| held.has_partition(index))
    }

    /// Whether the broker has reported the logs of all its replicas of this topic.
    pub fn has_all_logs(&self, broker: BrokerId) -> bool {
        let is_replica = |index: &PartitionIndex| {
            self.partition(*index).is_some_and(|partition| partition.replicas.contains(&broker))
        };
        self.held.get(&broker).is_some_and(|held| {
            held.partitions as usize >= self.partitions.len() && !held.missing.iter().any(is_replica)
        })
    }
}

impl LogsOnDisk {
    fn has_partition(&self, index: PartitionIndex) -> bool {
        index.0 < self.partitions && !self.missing.contains(&index)
    }

    /// Merges a broker's report. A log reported once stays recorded, even if a later report lacks it.
    pub(super) fn merge_report(&self, partitions: u32, missing: &BTreeSet<PartitionIndex>) -> LogsOnDisk {
        let reported = missing.iter().filter(|index| index.0 < partitions && !self.has_partition(**index));
        let not_covered = self.missing.iter().filter(|index| index.0 >= partitions);
        LogsOnDisk {
            partitions: self.partitions.max(partitions),
            missing: reported.chain(not_covered).copied().collect_set(),
        }
    }
}

impl Image {
    /// The cluster's id, once it was created.
    pub fn cluster_id(&self) -> Option<&str> {
        self.cluster_id.as_deref()
    }

    /// The users, and the rotation of the certificate authority.
    pub fn logins(&self) -> &Arc<Logins> {
        &self.logins
    }

    /// A registered broker.
    pub fn broker(&self, id: BrokerId) -> Option<&Broker> {
        self.brokers.get(&id)
    }

    /// The registered brokers, ordered by id.
    pub fn brokers(&self) -> impl ExactSizeIterator<Item = &Broker> {
        self.brokers.values()
    }

    /// The defaults for new topics.
    pub fn topic_defaults(&self) -> &TopicDefaults {
        &self.topic_defaults
    }

    /// One partition, if topic and partition exist. The topic may be soft-deleted.
    pub fn partition(&self, id: TopicPartition) -> Option<&Arc<Partition>> {
        self.replicated_topic(id.topic)?.partition(id.partition)
    }

    /// The deleted topics whose removal some broker has not confirmed.
    pub fn deleted_topics(&self) -> impl ExactSizeIterator<Item = &DeletedTopic> {
        self.deleted.values()
    }

    /// The changes of [`Image::deleted_topics`] since `earlier`.
    pub fn deletion_changes<'a>(
        &'a self,
        earlier: &'a Image,
    ) -> impl Iterator<Item = Difference<'a, TopicId, DeletedTopic>> {
        earlier.deleted.diff(&self.deleted)
    }

    /// A deleted topic whose removal some broker has not confirmed.
    pub fn deleted_topic(&self, id: TopicId) -> Option<&DeletedTopic> {
        self.deleted.get(&id)
    }

    /// Returns a partition's display name, such as `orders-0`. Uses the topic id if the topic is unknown.
    pub fn partition_name(&self, id: TopicPartition) -> String {
        match self.replicated_topic(id.topic) {
            Some(topic) => format!("{}-{}", topic.name, id.partition),
            None => id.to_string(),
        }
    }

    /// The first unallocated producer id. Id 0 is never allocated.
    pub fn next_producer_id(&self) -> u64 {
        self.next_producer_id.max(1)
    }

    /// Whether a broker is registered and not fenced.
    pub fn is_active(&self, id: BrokerId) -> bool {
        self.brokers.get(&id).is_some_and(Broker::is_active)
    }

    /// Whether a broker is registered and neither fenced nor draining.
    pub fn is_fully_active(&self, id: BrokerId) -> bool {
        self.brokers.get(&id).is_some_and(|broker| broker.state == BrokerState::Unfenced)
    }

    /// Whether a broker of this id was removed from the cluster.
    pub fn is_broker_removed(&self, id: BrokerId) -> bool {
        self.removed_brokers.contains(&id)
    }

    /// The permissions.
    pub fn acls(&self) -> &Arc<Acls> {
        &self.acls
    }

    /// The client quotas. Records that change other metadata keep this `Arc`.
    pub fn quotas(&self) -> &Arc<Quotas> {
        &self.quotas
    }

    /// The join tokens, by the hash of their secret. Expired ones stay until the next token is issued.
    pub fn tokens(&self) -> impl ExactSizeIterator<Item = (&[u8; 32], &Token)> {
        self.tokens.iter()
    }

    /// The cluster's certificate authority, encrypted.
    pub fn authority(&self) -> Option<&Arc<[u8]>> {
        self.authority.as_ref()
    }

    /// Whether the certificate of this serial number was revoked.
    pub fn is_revoked(&self, serial: &[u8]) -> bool {
        self.revoked.contains(serial)
    }

    /// The serial numbers of revoked certificates.
    pub fn revoked_serials(&self) -> impl ExactSizeIterator<Item = &Arc<[u8]>> {
        self.revoked.iter()
    }

    /// Returns a copy with these records applied. They must have been decided on this image.
    pub(super) fn with_records(&self, records: &[Record]) -> Image {
        let mut after = self.clone();
        for record in records {
            after.apply(record).expect("a record decided on an image fits that image");
        }
        after
    }
}
