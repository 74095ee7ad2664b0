//! An operator deletes data that transactions use.

use quire_broker::simulation::Event;

use super::super::super::broker::Effect;
use super::super::super::invariants::Violation;
use super::super::super::transactions::batches::read_stored;
use super::{TransactionEvent, World};

impl World {
    /// Asks a leader to trim its log at a committed batch boundary, as the handler of DeleteRecords does.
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
        let Some(to) = batch.map(|batch| batch.frame.next_offset()) else { return Ok(()) };
        self.log(format_args!("broker {broker}: trims {partition} before {to}"));
        self.coverage.trims_beyond_stable_offset += u64::from(to > reader.last_stable_offset());
        self.invariants.on_trim(partition, to);
        self.with_broker(broker, |running, effects| {
            running.events.push(Event::Trim { partition, to });
            effects.push(Effect::Round);
        })
    }
}
