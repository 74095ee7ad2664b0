//! A commit of offsets that stalls in its handler until the group coordinator has loaded its log again.
//!
//! The transaction was confirmed before the stall, and usually ends during it. The load discards the coordinator's recent markers, so only
//! the age of the confirmation shows that the commit may be late.

use std::time::Duration;

use quire_protocol::transaction::TransactionNumber;
use quire_protocol::{BrokerId, TopicPartition};

use super::super::super::invariants::Violation;
use super::super::super::transactions::LOOP_GROUP;
use super::super::Process;
use super::calls::{Operation, WaitingHandler};
use super::{TransactionEvent, World};

/// Long enough for the producer to repeat its request and end the transaction.
const RELOAD_DELAY: Duration = Duration::from_millis(400);
/// How long another broker coordinates the group.
const RETURN_DELAY: Duration = Duration::from_millis(50);

impl World {
    /// Continues a write that the coordinator has confirmed.
    pub(super) fn continue_or_stall_write(
        &mut self,
        handler: WaitingHandler,
        number: TransactionNumber,
    ) -> Result<(), Violation> {
        let may_stall = self.options.transactions.as_ref().is_some_and(|it| it.has_stalled_commits)
            && self.disturbs_transactions()
            && matches!(self.transactions.calls[&handler.call].operation, Operation::CommitOffsets(_));
        if !may_stall || !self.transactions.rng.chance(300) {
            return self.continue_write(handler, Some(number));
        }
        self.log(format_args!("call {}: stalls", handler.call));
        self.transactions.stalled_commits.push((handler, number));
        self.schedule_transaction_event(RELOAD_DELAY, TransactionEvent::ReloadGroups(handler.process.0));
        Ok(())
    }

    /// Makes this broker load the loop's group. If it is the coordinator, another broker takes over first.
    pub(super) fn reload_groups(&mut self, broker: BrokerId) {
        let partition = self.offsets_partition(LOOP_GROUP).expect("it had a commit");
        let known = self.image().partition(partition).expect("it is internal").clone();
        if known.is_reassigning() || !known.in_sync.contains(&broker) {
            return;
        }
        if known.leader != Some(broker) {
            self.elect_leader(partition, &known.replicas, broker);
        } else if let Some(other) = known.in_sync.iter().find(|id| **id != broker) {
            self.elect_leader(partition, &known.replicas, *other);
            if self.disturbs_transactions() {
                self.schedule_transaction_event(RETURN_DELAY, TransactionEvent::ReloadGroups(broker));
            }
        }
    }

    /// Continues the stalled commits of a process that has loaded the groups of `partition`.
    pub(in super::super) fn resume_stalled_commits(
        &mut self,
        process: Process,
        partition: TopicPartition,
    ) -> Result<(), Violation> {
        if self.offsets_partition(LOOP_GROUP) != Some(partition) {
            return Ok(());
        }
        let stalled = self.transactions.stalled_commits.extract_if(.., |(it, _)| it.process == process);
        for (handler, number) in Vec::from_iter(stalled) {
            self.coverage.commits_stalled_over_load += 1;
            self.continue_write(handler, Some(number))?;
        }
        Ok(())
    }
}
