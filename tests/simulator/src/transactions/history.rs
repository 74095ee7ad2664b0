//! Everything that was ever committed to one transactional partition, with each record's outcome. Committed reads are compared with it.

use std::collections::BTreeMap;
use std::ops::Range;

use quire_protocol::batch::Marker;
use quire_protocol::transaction::TransactionOutcome;
use quire_protocol::{Offset, ProducerEpoch, ProducerId};

use super::super::invariants::Violation;
use super::batches::Payload;
use super::{AttemptId, TransactionInvariant};

#[derive(Debug, Default)]
pub struct History {
    /// The outcome is `None` until the record's marker is committed.
    records: BTreeMap<Offset, (Payload, Option<TransactionOutcome>)>,
    /// The offset of each record, by its serial.
    offsets: BTreeMap<u64, Offset>,
    /// Each producer's records without a marker.
    open: BTreeMap<ProducerId, Vec<(Offset, AttemptId)>>,
    /// The epoch in each producer's last marker.
    epochs: BTreeMap<ProducerId, ProducerEpoch>,
    /// The last record of each key that is not aborted or open.
    last_of_key: BTreeMap<u8, Offset>,
}

/// The records that a correct read did not return.
#[derive(Debug, Default)]
pub struct SkippedRecords {
    pub aborted: u64,
    pub compacted: u64,
}

impl History {
    pub fn add_record(
        &mut self,
        offset: Offset,
        payload: Payload,
        producer: Option<ProducerId>,
    ) -> Result<(), Violation> {
        if let Some(first) = self.offsets.insert(payload.serial, offset) {
            return TransactionInvariant::CommittedReads
                .fail(format!("{payload:?} is at {first} and {offset}"));
        }
        self.records.insert(offset, (payload, None));
        match producer.zip(payload.attempt) {
            Some((producer, attempt)) => self.open.entry(producer).or_default().push((offset, attempt)),
            None => self.set_outcome(offset, TransactionOutcome::Commit),
        }
        Ok(())
    }

    /// Applies a marker. Returns the transaction of each record that it ends.
    pub fn add_marker(&mut self, marker: Marker) -> Vec<AttemptId> {
        self.epochs.insert(marker.producer.id, marker.producer.epoch);
        let ended = self.open.remove(&marker.producer.id).unwrap_or_default();
        ended.iter().for_each(|(offset, _)| self.set_outcome(*offset, marker.outcome));
        ended.into_iter().map(|(_, attempt)| attempt).collect()
    }

    /// The transaction of each record without a marker.
    pub fn open_attempts(&self) -> impl Iterator<Item = AttemptId> + '_ {
        self.open.values().flatten().map(|(_, attempt)| *attempt)
    }

    pub fn records_from(&self, start: Offset) -> impl Iterator<Item = (Offset, Payload)> + '_ {
        self.records.range(start..).map(|(offset, (payload, _))| (*offset, *payload))
    }

    pub fn marker_epoch(&self, producer: ProducerId) -> Option<ProducerEpoch> {
        self.epochs.get(&producer).copied()
    }

    pub fn offset_of(&self, payload: Payload) -> Option<Offset> {
        self.offsets.get(&payload.serial).copied()
    }

    /// Checks that a read of `span` returned exactly the committed records. A compacted log may lack those that have a later one.
    pub fn check_read(
        &self,
        span: Range<Offset>,
        read: &[(Offset, Payload)],
        is_compacted: bool,
    ) -> Result<SkippedRecords, String> {
        let (mut read, mut skipped) = (read.iter().peekable(), SkippedRecords::default());
        for (offset, (payload, outcome)) in self.records.range(span) {
            let is_read = read.next_if(|record| **record == (*offset, *payload)).is_some();
            let is_replaced = is_compacted && self.last_of_key.get(&payload.key) > Some(offset);
            match (outcome, is_read) {
                (Some(TransactionOutcome::Commit), true) => {}
                (Some(TransactionOutcome::Commit), false) if is_replaced => skipped.compacted += 1,
                (Some(TransactionOutcome::Abort), false) => skipped.aborted += 1,
                _ => {
                    let verb = if is_read { "returns" } else { "skips" };
                    return Err(format!("{verb} {payload:?} at {offset}, whose outcome is {outcome:?}"));
                }
            }
        }
        read.next().map_or(Ok(skipped), |record| Err(format!("returns {record:?} out of place")))
    }

    fn set_outcome(&mut self, offset: Offset, outcome: TransactionOutcome) {
        let (payload, known) = self.records.get_mut(&offset).expect("it was added");
        *known = Some(outcome);
        if outcome == TransactionOutcome::Commit {
            let last = self.last_of_key.entry(payload.key).or_default();
            *last = offset.max(*last);
        }
    }
}
