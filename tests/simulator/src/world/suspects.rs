//! Checks that no intact replica is made suspect.
//!
//! A partition may end a run offline when all its complete replicas are suspect. Without this check, a defect that reports
//! intact replicas would excuse itself.

use std::collections::BTreeSet;

use quire_engine::controller::Image;
use quire_protocol::{BrokerId, TopicPartition};
use quire_shard::Task;
use quire_storage::JobKind;

use super::super::invariants::Violation;
use super::World;

type ReplicaSet = BTreeSet<(BrokerId, TopicPartition)>;

/// Causes for a replica to be suspect other than harm to its disk.
#[derive(Debug, Default)]
pub(super) struct SuspectCauses {
    /// The log was reset, and still has the reset marker.
    reset: ReplicaSet,
    /// The replica was suspect while not electable. The marker in its log briefly outlasts its catch-up.
    listed: ReplicaSet,
    /// A leader responded that the logs diverge.
    diverged: ReplicaSet,
    /// It reported itself with a cause. The report may arrive at any time later.
    reported: ReplicaSet,
}

impl SuspectCauses {
    pub(super) fn record_divergence(&mut self, id: BrokerId, partition: TopicPartition) {
        self.diverged.insert((id, partition));
    }

    pub(super) fn is_reset(&self, id: BrokerId, partition: TopicPartition) -> bool {
        self.reset.contains(&(id, partition))
    }
}

impl World {
    /// Checks that each electable replica that became suspect has a cause.
    pub(super) fn check_new_suspects(&mut self, before: &Image) -> Result<(), Violation> {
        let fragile = self.fragile_partition();
        for partition in self.partitions().into_iter().filter(|id| Some(*id) != fragile) {
            let after = self.metadata.0.image().partition(partition);
            let Some((before, after)) = before.partition(partition).zip(after) else { continue };
            let was_complete = |id: &BrokerId| before.in_sync.contains(id) || before.eligible.contains(id);
            for broker in after.suspects.clone() {
                if !was_complete(&broker) {
                    self.suspicions.listed.insert((broker, partition));
                } else if !self.may_be_suspect(broker, partition) {
                    return Err(Violation::SuspectWithoutCause { broker, partition });
                }
            }
        }
        Ok(())
    }

    /// Records a task that writes or removes the reset marker.
    pub(super) fn record_reset_task(&mut self, id: BrokerId, partition: TopicPartition, task: &Task) {
        let Task::Job(job) = task else { return };
        let is_trusted = || self.running_broker(id).is_some_and(|running| !running.is_suspect(partition));
        if job.is_reset() {
            self.suspicions.reset.insert((id, partition));
        } else if job.kind() == JobKind::UpdateSuspicion && is_trusted() {
            self.suspicions.reset.remove(&(id, partition));
        }
    }

    /// Notes that a replica reports itself. A follower that shares no record with its leader does so before it resets its log.
    pub(super) fn record_suspect_report(&mut self, id: BrokerId, partition: TopicPartition) {
        let shares_nothing = self.suspicions.diverged.contains(&(id, partition))
            && self
                .partition_handle(id, partition)
                .is_some_and(|handle| handle.reader().high_watermark() == handle.reader().log_start());
        if shares_nothing
            || self.suspicions.is_reset(id, partition)
            || self.is_compacted_beyond_truncation(id, partition)
        {
            self.suspicions.reported.insert((id, partition));
        }
    }

    fn may_be_suspect(&mut self, id: BrokerId, partition: TopicPartition) -> bool {
        let (is_synced, replica) = (self.invariants.syncs_before_ack(partition), (id, partition));
        let may_be_damaged = self.may_be_damaged(id);
        let SuspectCauses { reset, listed, reported, .. } = &self.suspicions;
        let broker = self.brokers.get_mut(&id).expect("it has a replica");
        broker.has_lost_data()
            || may_be_damaged
            || broker.has_crashed && (!is_synced || listed.contains(&replica))
            || reset.contains(&replica)
            || reported.contains(&replica)
    }
}
