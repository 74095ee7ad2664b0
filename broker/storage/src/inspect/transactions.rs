//! Finds the outcome of each transaction from a log's frames alone, without its derived files.

use std::collections::BTreeMap;

use quire_protocol::batch::{BatchHeader, TransactionTracker};
use quire_protocol::frame::FrameHeader;
use quire_protocol::ids::{Offset, ProducerId};
use quire_protocol::transaction::{OpenTransaction, TransactionOutcome};

/// The transactions of the frames that were applied, in order.
#[derive(Debug, Default)]
pub struct TransactionOutcomes {
    tracker: TransactionTracker,
    /// The offset after the previous frame.
    next: Option<Offset>,
    /// The exclusive end and the outcome of each transaction that is neither open nor committed, by its producer and first offset.
    uncommitted: BTreeMap<(ProducerId, Offset), (Offset, Option<TransactionOutcome>)>,
    summary: TransactionSummary,
}

/// Counts the transactions that have records in a log.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct TransactionSummary {
    /// Markers, also those that end no records.
    pub markers: u64,
    /// Committed transactions, except those of which compaction has left only batches with a delete horizon.
    pub committed: u64,
    /// Aborted transactions.
    pub aborted: u64,
    /// The transactions without a marker, oldest first.
    pub open: Vec<OpenTransaction>,
}

impl TransactionOutcomes {
    /// Applies the next intact frame. Transactions that are open where frames are missing get no outcome, because their markers may
    /// be among those frames.
    pub fn apply(&mut self, frame: &FrameHeader, batch: &[u8]) {
        if self.next.replace(frame.next_offset()).is_some_and(|next| !frame.follows(next)) {
            for open in std::mem::take(&mut self.tracker).open() {
                self.uncommitted.insert((open.producer.id, open.first_offset), (frame.base_offset, None));
            }
        }
        self.summary.markers += u64::from(BatchHeader::parse(batch).is_ok_and(|header| header.is_control));
        let Some(ended) = self.tracker.apply(frame, batch) else { return };
        match ended.outcome {
            TransactionOutcome::Commit => self.summary.committed += 1,
            TransactionOutcome::Abort => {
                self.summary.aborted += 1;
                let start = (ended.open.producer.id, ended.open.first_offset);
                self.uncommitted.insert(start, (ended.marker_offset, Some(ended.outcome)));
            }
        }
    }

    /// Returns the outcome of an applied batch's records; `None` if the frames do not show it. A batch outside of transactions is
    /// committed.
    pub fn outcome_of(&self, batch: &BatchHeader) -> Option<TransactionOutcome> {
        let producer = u64::try_from(batch.producer_id).ok().filter(|_| batch.is_transactional);
        let (Some(producer), offset) = (producer.map(ProducerId), batch.base_offset) else {
            return Some(TransactionOutcome::Commit);
        };
        if self.tracker.get(producer).is_some_and(|open| open.first_offset <= offset) {
            return None;
        }
        match self.uncommitted.range((producer, Offset::ZERO)..=(producer, offset)).next_back() {
            Some((_, (end, outcome))) if offset < *end => *outcome,
            _ => Some(TransactionOutcome::Commit),
        }
    }

    /// Returns the counts so far.
    pub fn summary(&self) -> TransactionSummary {
        TransactionSummary { open: self.tracker.open().collect(), ..self.summary.clone() }
    }
}
