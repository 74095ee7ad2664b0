//! Checks that no intact replica is made suspect.
//!
//! A partition may end a run offline when all its complete replicas are suspect. Without this check, a defect that distrusts
//! intact replicas would excuse itself.

use quire_broker::simulation::Task;
use quire_engine::controller::Image;
use quire_protocol::{BrokerId, TopicPartition};
use quire_storage::JobKind;

use super::super::invariants::Violation;
use super::World;

impl World {
    /// Each replica that could be elected before a change of the metadata, and is suspect after it, has a cause for that.
    pub(super) fn check_new_suspects(&mut self, before: &Image) -> Result<(), Violation> {
        for partition in self.partitions() {
            let after = self.metadata.0.image().partition(partition);
            let Some((before, after)) = before.partition(partition).zip(after) else { continue };
            let was_complete = |id: &BrokerId| before.in_sync.contains(id) || before.eligible.contains(id);
            for broker in after.suspects.clone() {
                if !was_complete(&broker) {
                    self.brokers.get_mut(&broker).expect("it has a replica").was_suspect.insert(partition);
                } else if !self.may_be_suspect(broker, partition) {
                    return Err(Violation::SuspectWithoutCause { broker, partition });
                }
            }
        }
        Ok(())
    }

    /// Notes a task that may make a replica suspect.
    pub(super) fn note_task(&mut self, id: BrokerId, partition: TopicPartition, task: &Task) {
        if matches!(task, Task::Job(job) if job.kind() == JobKind::Cut) {
            self.brokers.get_mut(&id).expect("it runs").may_have_reset.insert(partition);
        }
    }

    /// Notes that a replica reports itself. A follower that shares no record with its leader does so before it resets its log.
    pub(super) fn note_report(&mut self, id: BrokerId, partition: TopicPartition) {
        if let Some(handle) = self.handle(id, partition)
            && handle.reader().high_watermark() == handle.reader().log_start()
        {
            self.brokers.get_mut(&id).expect("it runs").may_have_reset.insert(partition);
        }
    }

    fn may_be_suspect(&mut self, id: BrokerId, partition: TopicPartition) -> bool {
        let is_synced = self.invariants.is_synced(partition);
        let broker = self.brokers.get_mut(&id).expect("it has a replica");
        // The note in a suspect log outlasts its catching up for a moment. Other checks see to it that a cut loses nothing.
        broker.has_lost_data()
            || self.options.damaged == Some(id)
            || broker.has_crashed && (!is_synced || broker.was_suspect.contains(&partition))
            || broker.may_have_reset.contains(&partition)
    }
}
