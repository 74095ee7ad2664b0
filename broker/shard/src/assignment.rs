//! The metadata that a broker needs about a partition that it replicates.

use std::ops::Range;
use std::sync::Arc;

use quire_engine::controller::Image;
use quire_engine::controller::image::mirrors::{MirrorState, Truncation};
use quire_engine::controller::image::undeletion::Undeletion;
use quire_engine::controller::image::{BrokerState, Partition, Topic};
use quire_engine::replication::{ArchiveAssignment, Membership, Replica};
use quire_protocol::{BrokerId, CollectBTree, LeaderEpoch, Offset, PartitionIndex, TopicPartition};

/// A partition's metadata, from the view of one replica.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Assignment {
    /// The leader; `None` if there is none, or if `is_current` is false.
    pub leader: Option<BrokerId>,
    pub leader_epoch: LeaderEpoch,
    /// This broker's epoch in the metadata.
    pub broker_epoch: u64,
    /// Whether `broker_epoch` is the epoch of this process's registration.
    pub is_current: bool,
    /// The replicas and the ISR.
    pub membership: Membership,
    /// Whether the controller counts on this replica: it is in sync, eligible to lead, or a witness.
    pub is_counted: bool,
    /// The last leader epoch that started with an unclean election.
    pub unclean_epoch: Option<LeaderEpoch>,
    /// The leader epochs of which the leader may lack committed records, because it may run on an older copy.
    pub doubtful_epochs: Range<LeaderEpoch>,
    /// How the leader was elected.
    pub election: Election,
    /// The witnesses that this replica waits for, if all of them are down.
    pub absent_witnesses: Vec<BrokerId>,
    /// This replica's share of the brokers' throttle rates while it catches up (bytes per second).
    pub throttle: Option<u64>,
    /// Whether the partition has other replicas, which serve the frames for holes.
    pub repairs_holes: bool,
    /// A follower may offer to lead if the leader's log ends here or later. `None` unless the leader is alone in the ISR.
    pub offers_from: Option<Offset>,
    /// The state of the topic's mirror; writable if it has none.
    pub mirror: MirrorState,
    /// Where a standby's restore point stops committed readers, trims and compaction, if the log has transactions.
    pub stable_limit: Option<Offset>,
    /// During a promotion, the first offset of the transactions that are open at the restore point. The promotion aborts them.
    pub aborted_from: Option<Offset>,
    /// The committed offsets that a promotion or a return has dropped.
    pub truncation: Option<Truncation>,
    /// Earlier truncations that began at lower offsets, oldest first.
    pub earlier_truncations: Vec<Truncation>,
    /// The partition's archive, if the topic has one.
    pub archive: Option<Arc<ArchiveAssignment>>,
    /// Whether the topic is soft-deleted. No record expires then, because no group can read it.
    pub is_deleted: bool,
    /// The topic's last undeletion.
    pub undeletion: Option<Arc<Undeletion>>,
}

/// How a partition's leader was elected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Election {
    /// The leader had every committed record.
    Clean,
    /// An earlier leader epoch started with an unclean election, and no replica has followed since.
    Recovering,
    /// The leader was elected uncleanly, in this leader epoch.
    Unclean,
}

impl Election {
    fn of(partition: &Partition) -> Election {
        match partition.unclean_epoch == Some(partition.leader_epoch) {
            true => Election::Unclean,
            false if partition.is_recovering => Election::Recovering,
            false => Election::Clean,
        }
    }
}

impl Assignment {
    /// Adds the partition's limits from the topic's mirror, archive and deletion.
    #[must_use]
    pub fn in_topic(mut self, image: &Image, topic: &Topic, partition: PartitionIndex) -> Assignment {
        (self.is_deleted, self.undeletion) = (topic.soft_deletion.is_some(), topic.undeletion.clone());
        let archive = ArchiveAssignment::of(image, TopicPartition { topic: topic.id, partition });
        let Some(mirror) = &topic.mirror else { return Assignment { archive, ..self } };
        let stored = mirror.partition(partition);
        let point = mirror.point.as_ref().map(|point| point.partition(partition)).unwrap_or_default();
        Assignment {
            // Up to the promotion offset, a follower's further records can be copies that the promotion gave up.
            offers_from: self.offers_from.and(stored.promotion_offset).map(|at| Offset(at.0 + 1)),
            mirror: mirror.state,
            stable_limit: mirror.stable_limit(partition),
            aborted_from: (mirror.state == MirrorState::Promoting && point.stable_end < point.end)
                .then_some(point.stable_end),
            truncation: stored.truncation.clone(),
            earlier_truncations: stored.earlier_truncations.clone(),
            archive,
            ..self
        }
    }

    /// Creates the assignment of a partition with this broker as its only replica.
    pub fn alone(broker: BrokerId, leader_epoch: LeaderEpoch) -> Assignment {
        Assignment {
            leader: Some(broker),
            leader_epoch,
            broker_epoch: 1,
            is_current: true,
            membership: Membership::single_replica(broker, 1),
            is_counted: true,
            unclean_epoch: None,
            doubtful_epochs: Range::default(),
            election: Election::Clean,
            absent_witnesses: Vec::new(),
            repairs_holes: false,
            offers_from: None,
            throttle: None,
            mirror: MirrorState::Writable,
            stable_limit: None,
            aborted_from: None,
            truncation: None,
            earlier_truncations: Vec::new(),
            archive: None,
            is_deleted: false,
            undeletion: None,
        }
    }

    /// A restarted broker neither leads nor follows until the image has its new `registration`. The throttle is
    /// not set, because it depends on all partitions. Nor are the mirror's state and the archive, which need the topic.
    pub fn of(
        image: &Image,
        partition: &Partition,
        broker: BrokerId,
        registration: Option<u64>,
    ) -> Assignment {
        let replica = |id: &BrokerId| {
            let known = image.broker(*id)?;
            let is_eligible = known.state != BrokerState::Fenced && !partition.awaits_witness(*id);
            // A reassignment ends only once all its targets are in sync, so slow ones join when the others have.
            let is_ready =
                |id| partition.in_sync.contains(&id) || image.broker(id).is_some_and(|it| it.is_slow);
            let is_slow =
                known.is_slow && !(partition.is_reassigning() && partition.target_replicas().all(is_ready));
            Some((*id, Replica { broker_epoch: known.epoch, is_eligible, is_slow }))
        };
        let replicas = partition.replicas.iter().filter_map(replica).collect_map();
        let own = replicas.get(&broker).map(|replica| replica.broker_epoch);
        let is_current = own.is_some() && own == registration;
        let is_stuck = partition.awaits_witness(broker) && partition.lacks_witness(image);
        Assignment {
            leader: partition.leader.filter(|_| is_current),
            leader_epoch: partition.leader_epoch,
            broker_epoch: own.unwrap_or_default(),
            is_current,
            membership: Membership {
                partition_epoch: partition.partition_epoch,
                replicas,
                in_sync: partition.in_sync.iter().copied().collect_set(),
            },
            is_counted: partition.relies_on_replica(broker),
            unclean_epoch: partition.unclean_epoch,
            doubtful_epochs: partition.doubtful.in_sync.clone(),
            election: Election::of(partition),
            absent_witnesses: partition.awaited_witnesses().filter(|_| is_stuck).collect(),
            repairs_holes: partition.replicas.len() > 1,
            offers_from: (partition.in_sync.len() == 1).then_some(Offset::ZERO),
            throttle: None,
            mirror: MirrorState::Writable,
            stable_limit: None,
            aborted_from: None,
            truncation: None,
            earlier_truncations: Vec::new(),
            archive: None,
            is_deleted: false,
            undeletion: None,
        }
    }

    /// Returns the archived offsets, if the topic is whole on disk. A salvage must leave no gap in them.
    pub(crate) fn refillable_offsets(&self) -> Range<Offset> {
        let whole = self.archive.as_ref().filter(|archive| archive.policy.is_whole_on_disk);
        whole.map_or(Offset::ZERO..Offset::ZERO, |archive| archive.start()..archive.end())
    }
}
