//! An operator deletes data that transactions use: records by a trim, or a whole topic.

use std::collections::BTreeMap;
use std::time::Duration;

use quire_engine::controller::Request;
use quire_engine::transaction::record::TransactionRecord;
use quire_engine::transaction::request::Participant;
use quire_protocol::Offset;
use quire_shard::Event;

use super::super::super::broker::Effect;
use super::super::super::invariants::Violation;
use super::super::super::transactions::batches::read_stored;
use super::{TransactionEvent, World};

/// One partition that is repeatedly created and deleted.
const TEMPORARY_TOPIC: &str = "receipts";
/// Short, because a transaction is being ended only briefly.
const DELETION_POLL_INTERVAL: Duration = Duration::from_millis(10);

impl World {
    /// Asks a leader to trim its log at a committed offset, also inside a batch, as the handler of DeleteRecords does.
    ///
    /// The handler also limits the offset to the last stable offset. This model does not, because the log must enforce that itself.
    pub(super) fn trim_at_random(&mut self) -> Result<(), Violation> {
        if !self.disturbs_transactions() {
            return Ok(());
        }
        let delay = self.transactions.draw_millis(10, 120);
        self.schedule_transaction_event(delay, TransactionEvent::Trim);
        let partition = self.transactions.rng.pick(&self.transactions.partitions).copied();
        let replica = partition.filter(|id| !self.is_compacted(*id)).and_then(|id| self.pick_replica(id));
        let Some((broker, handle)) = replica.filter(|(_, handle)| handle.role().is_leading) else {
            return Ok(());
        };
        let (partition, reader) = (handle.id(), handle.reader());
        let batches = read_stored(reader, reader.log_start(), reader.high_watermark()).unwrap_or_default();
        let batch = if self.transactions.rng.chance(500) {
            batches.last()
        } else {
            self.transactions.rng.pick(&batches)
        };
        let Some(frame) = batch.map(|batch| batch.frame) else { return Ok(()) };
        let to = Offset(self.transactions.rng.between(frame.base_offset.0 + 1, frame.next_offset().0));
        self.coverage.trims_inside_batch += u64::from(to < frame.next_offset());
        self.log(format_args!("broker {broker}: trims {partition} before {to}"));
        self.coverage.trims_beyond_stable_offset += u64::from(to > reader.last_stable_offset());
        self.invariants.on_trim(partition, to);
        self.trim_archive(&handle, to);
        self.with_broker(broker, |running, effects| {
            running.events.push(Event::Trim { partition, to });
            effects.push(Effect::Round);
        })
    }

    /// Creates the temporary topic, or deletes it while it takes part in a transaction.
    pub(super) fn change_temporary_topic(&mut self) {
        if !self.disturbs_transactions() {
            return;
        }
        let mut delay = self.transactions.draw_millis(50, 400);
        let (open, ending) = self.count_temporary_transactions();
        let deletion_per_mille = if ending > 0 { 200 } else { 10 * open };
        if self.transactions.temporary.is_none() && !self.transactions.partitions.is_empty() {
            self.create_transaction_topic(TEMPORARY_TOPIC, 1, BTreeMap::new());
        } else if self.transactions.rng.chance(deletion_per_mille) {
            self.submit(Request::DeleteTopic { name: TEMPORARY_TOPIC.to_owned() });
        } else {
            delay = DELETION_POLL_INTERVAL;
        }
        self.schedule_transaction_event(delay, TransactionEvent::ChangeTemporaryTopic);
    }

    /// Follows the temporary topic in the committed metadata. The checks of a deleted partition end, because it needs no markers.
    pub(in super::super) fn track_temporary_topic(&mut self) {
        let current = self.image().topic_named(TEMPORARY_TOPIC).map(|topic| World::partition_id(topic.id, 0));
        if current == self.transactions.temporary {
            return;
        }
        let (open, ending) = self.count_temporary_transactions();
        self.coverage.open_at_topic_deletion += open;
        self.coverage.ending_at_topic_deletion += ending;
        let transactions = &mut self.transactions;
        if let Some(deleted) = std::mem::replace(&mut transactions.temporary, current) {
            transactions.partitions.retain(|id| *id != deleted);
            transactions.ledger.on_partition_deleted(deleted);
        }
        if let Some(created) = current {
            transactions.partitions.insert(1, created);
        }
    }

    /// Counts the open and the ending transactions in which the temporary topic takes part.
    fn count_temporary_transactions(&self) -> (u64, u64) {
        let Some(participant) = self.transactions.temporary.map(Participant::Partition) else {
            return (0, 0);
        };
        let records = self.transactions.ledger.unfinished().map(|(_, record)| record);
        let (ending, open): (Vec<&TransactionRecord>, Vec<_>) =
            records.filter(|it| it.participants.contains(&participant)).partition(|it| it.is_ending());
        (open.len() as u64, ending.len() as u64)
    }
}
