//! Every copy says the same: at rest, a committed read of every replica gives the same last value for each key, and the same outcome for
//! each transaction.
//!
//! Replicas compact independently, so they are compared by what a consumer makes of them, not by their bytes.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quire_protocol::Offset;
use quire_protocol::batch::{BatchHeader, Marker, RecordView, Records};
use quire_protocol::frame::{FrameHeader, HEADER_LEN};
use quire_protocol::transaction::{AbortedTransaction, TransactionOutcome};
use quire_storage::{LogReader, ReadError, Residency, Slice};

use super::invariants::concat_bytes;

const READ_BYTES: usize = 1024 * 1024;

/// The result of a committed read of one replica.
#[derive(Debug, Default)]
pub struct CommittedView {
    /// Where the read ends: at the first transaction without an outcome.
    stable_offset: Offset,
    /// The records that the consumer delivers.
    pub records: Vec<RecordView>,
    /// The last value of each key that is not deleted.
    values: BTreeMap<Bytes, Bytes>,
    /// The outcome of each transactional batch that still has records, by its base offset.
    outcomes: BTreeMap<Offset, TransactionOutcome>,
}

impl CommittedView {
    /// Reads a log from `from` to its last stable offset.
    pub fn read(reader: &LogReader, mut from: Offset) -> Result<CommittedView, ReadError> {
        // A standby without its first restore point stops each replica at its own log start, which may lie before `from`.
        let stable_offset = reader.last_stable_offset().max(from);
        let mut view = CommittedView { stable_offset, ..CommittedView::default() };
        while from < view.stable_offset {
            let (slice, aborted) =
                reader.read_committed(from, READ_BYTES, view.stable_offset, Residency::Any)?;
            assert!(slice.next_offset > from, "a log has frames up to its end");
            from = slice.next_offset;
            view.apply_fetch(concat_bytes(slice.frames), &aborted);
        }
        Ok(view)
    }

    /// Applies a committed read of the archive, in which aborted batches are empty.
    pub fn of_archive(slice: &Slice) -> CommittedView {
        let mut view = CommittedView::default();
        slice.frames.iter().for_each(|frames| view.apply_fetch(frames.clone(), &[]));
        view
    }

    /// Describes the first difference. A batch that compaction has removed from one replica is none.
    pub fn difference(&self, other: &CommittedView) -> Option<String> {
        if self.stable_offset != other.stable_offset {
            return Some(format!("they are stable to {} and {}", self.stable_offset, other.stable_offset));
        }
        for (offset, ours) in &self.outcomes {
            if let Some(theirs) = other.outcomes.get(offset).filter(|theirs| *theirs != ours) {
                return Some(format!("the transaction at {offset} has the outcomes {ours:?} and {theirs:?}"));
            }
        }
        let mut keys = self.values.keys().chain(other.values.keys());
        let key = keys.find(|key| self.values.get(*key) != other.values.get(*key))?;
        Some(format!(
            "the key {key:?} has the values {:?} and {:?}",
            self.values.get(key),
            other.values.get(key)
        ))
    }

    /// As Kafka's consumer does, skips a producer's records from the first offset of an aborted transaction to its next abort marker.
    fn apply_fetch(&mut self, mut frames: Bytes, aborted: &[AbortedTransaction]) {
        let (mut ranges, mut skipped) = (aborted.iter().peekable(), BTreeSet::new());
        while !frames.is_empty() {
            let frame = FrameHeader::parse(&frames).expect("a reader serves frames that it has checked");
            let batch = frames.split_to(frame.frame_len()).split_off(HEADER_LEN);
            let header = BatchHeader::parse(&batch).expect("it was checked when it was appended");
            while let Some(range) = ranges.next_if(|range| range.first_offset < frame.next_offset()) {
                skipped.insert(range.producer.0 as i64);
            }
            if Marker::parse(&header, &batch).is_some_and(|it| it.outcome == TransactionOutcome::Abort) {
                skipped.remove(&header.producer_id);
            }
            if header.is_control || header.record_count == 0 {
                continue;
            }
            if header.is_transactional && skipped.contains(&header.producer_id) {
                self.outcomes.insert(frame.base_offset, TransactionOutcome::Abort);
                continue;
            }
            if header.is_transactional {
                self.outcomes.insert(frame.base_offset, TransactionOutcome::Commit);
            }
            self.apply_records(&header, &batch);
        }
    }

    /// The malformed batches of `world/damage.rs` have no records to read.
    fn apply_records(&mut self, header: &BatchHeader, batch: &Bytes) {
        let Ok(records) = Records::open(header, batch) else { return };
        for record in records.map_while(Result::ok) {
            self.records.push(record.clone());
            match (record.key, record.value) {
                (Some(key), Some(value)) => drop(self.values.insert(key, value)),
                (Some(key), None) => drop(self.values.remove(&key)),
                (None, _) => {}
            }
        }
    }
}
