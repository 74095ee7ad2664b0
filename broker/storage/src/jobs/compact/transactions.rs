//! Compacts transactions: finds the aborted batches, and decides which markers are still needed.
//!
//! The sources end at or below the last stable offset, so every transaction in them has an outcome. A marker stays while a record of
//! its transaction does. An abort marker and a producer's last marker also stay until every replica has compacted those records, because a
//! replica that has the records without the marker would give them the outcome of the producer's next transaction, or keep their
//! transaction open forever. A repair joins two logs at any offset, so every marker waits like that where replicas repair each other.

use std::collections::HashSet;
use std::ops::Range;

use quire_protocol::aborted::AbortedTransactions;
use quire_protocol::batch::{BatchHeader, Compactable, Marker};
use quire_protocol::frame;
use quire_protocol::ids::{Offset, ProducerId, Timestamp};
use quire_protocol::transaction::TransactionOutcome;

use super::{Compaction, Failure, FailureKind, FrameAction, StepError};
use crate::error::ReadError;
use crate::reader::{LogReader, Residency};

/// The aborted transactions of this many offsets are in memory at once.
const WINDOW_OFFSETS: u64 = 256 * 1024;

/// The transactions around a compaction's position.
#[derive(Debug)]
pub(super) struct Transactions {
    log: LogReader,
    /// The offsets that `aborted` covers.
    window: Range<Offset>,
    aborted: AbortedTransactions,
    /// The producers that have transactional records in the output after their last marker.
    awaiting_marker: HashSet<ProducerId>,
    /// The producers that have transactional records in the sources after their last marker.
    open_in_sources: HashSet<ProducerId>,
}

impl Transactions {
    pub(super) fn new(log: LogReader) -> Transactions {
        let window = Offset::ZERO..Offset::ZERO;
        Transactions {
            log,
            window,
            aborted: AbortedTransactions::default(),
            awaiting_marker: HashSet::new(),
            open_in_sources: HashSet::new(),
        }
    }

    /// Whether the batch has records of an aborted transaction. Blocks on the disk.
    pub(super) fn is_aborted(&mut self, batch: &BatchHeader) -> Result<bool, StepError> {
        if !batch.is_transactional || !has_records(batch) {
            return Ok(false);
        }
        let offset = batch.base_offset;
        if !self.window.contains(&offset) {
            let window = offset..Offset(offset.0 + WINDOW_OFFSETS);
            let aborted = self.log.aborted_between(window.clone(), Residency::Any).map_err(step_error)?;
            self.aborted = aborted.into_iter().collect();
            self.window = window;
        }
        Ok(self.aborted.find(batch).is_some())
    }

    /// Records a batch as it was written to the output.
    pub(super) fn on_written(&mut self, batch: &BatchHeader) {
        track_open(&mut self.awaiting_marker, batch);
    }

    /// Records a batch as it was in the sources.
    pub(super) fn on_read(&mut self, batch: &BatchHeader) {
        track_open(&mut self.open_in_sources, batch);
    }
}

impl Compaction {
    /// Decides what to do with a marker that is not kept for another reason. Sets `horizon` to the time from which it may go.
    pub(super) fn marker_action(
        &mut self,
        header: &BatchHeader,
        batch: &[u8],
        horizon: &mut Option<Timestamp>,
    ) -> FrameAction {
        if header.record_count == 0 {
            return FrameAction::Remove;
        }
        let Some(marker) = Marker::parse(header, batch) else { return FrameAction::Keep };
        if self.transactions.awaiting_marker.contains(&marker.producer.id) {
            return FrameAction::Keep;
        }
        #[cfg(feature = "mutants")]
        if crate::mutant::drops_markers_early() {
            return FrameAction::Remove;
        }
        let end = Offset(header.last_offset().0 + 1);
        let is_last = !self.producers.has_later_marker(marker.producer.id, end);
        if marker.outcome == TransactionOutcome::Commit && !is_last {
            let gone_at = self.records_gone_at(marker.producer.id, end);
            if self.plan.holds_commit_markers && gone_at > self.plan.markers_to {
                self.held.marker_bytes += (frame::HEADER_LEN + batch.len()) as u64;
                return FrameAction::Keep;
            }
            // The records were replaced, so their outcome does not matter, and the later marker ends the transaction.
            if end > self.plan.tombstones_to {
                *horizon = Some(self.plan.now);
                return FrameAction::Keep;
            }
            return self.remove_marker(end, gone_at);
        }
        let Some(due_at) = header.delete_horizon else {
            let new_horizon = self.new_delete_horizon();
            let stamped =
                Compactable::open(header, batch).ok().and_then(|it| it.retain(Some(new_horizon), |_| true));
            *horizon = Some(new_horizon);
            return stamped.map_or(FrameAction::Keep, FrameAction::Changed);
        };
        if due_at > self.plan.now {
            *horizon = Some(due_at);
            return FrameAction::Keep;
        }
        // A last marker also stands for the removed commit markers before it. Later records replaced theirs.
        let records_gone_at = match is_last {
            true if self.plan.holds_commit_markers => self.records_gone_at(marker.producer.id, end),
            true => end.max(self.compacted_end()),
            false => end,
        };
        if records_gone_at > self.plan.markers_to {
            self.has_waiting_markers = true;
            return FrameAction::Keep;
        }
        self.remove_marker(end, records_gone_at)
    }

    /// How far a log must be compacted to have no record of the transaction whose marker ends at `end`. The log can still have tombstones
    /// that have expired here, but those have a delete horizon by then, and need no marker.
    fn records_gone_at(&self, producer: ProducerId, end: Offset) -> Offset {
        let were_gone = end <= self.compacted_end() && !self.transactions.open_in_sources.contains(&producer);
        if were_gone { self.compacted_end() } else { self.mapped_to }
    }

    fn remove_marker(&mut self, end: Offset, records_gone_at: Offset) -> FrameAction {
        let plan = &self.plan;
        self.removed_to = self.removed_to.max(if plan.holds_commit_markers { records_gone_at } else { end });
        let released = self.mapped_to.min(plan.tombstones_to).min(plan.tombstones_held_from);
        self.tombstones_gone_to = self.tombstones_gone_to.max(released);
        FrameAction::Remove
    }

    /// The end of the sources that were compacted before.
    fn compacted_end(&self) -> Offset {
        self.plan.sources[..self.plan.compacted].last().map_or(Offset::ZERO, |last| last.sealed.end_offset)
    }
}

pub(super) fn transactional_producer(batch: &BatchHeader) -> Option<ProducerId> {
    u64::try_from(batch.producer_id).ok().filter(|_| batch.is_transactional).map(ProducerId)
}

fn track_open(producers: &mut HashSet<ProducerId>, batch: &BatchHeader) {
    let Some(producer) = transactional_producer(batch) else { return };
    if batch.is_control {
        producers.remove(&producer);
    } else if has_records(batch) {
        producers.insert(producer);
    }
}

fn has_records(batch: &BatchHeader) -> bool {
    !batch.is_control && batch.record_count > 0
}

fn step_error(error: ReadError) -> StepError {
    match error {
        ReadError::Io { source, .. } if FailureKind::of(&source) != FailureKind::Fatal => {
            StepError::Failed(Failure::of("reading the aborted transactions")(source))
        }
        error => StepError::Unreadable(error),
    }
}
