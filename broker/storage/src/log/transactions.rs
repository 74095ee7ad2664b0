//! The owner's part of a log's transactions: it applies appended frames, moves the last stable offset, and stores snapshots.

use quire_protocol::frame::{self, FrameHeader};
use quire_protocol::ids::Offset;
use quire_protocol::{batch, limits};

use super::Log;
use super::schedule::state::{DueJob, SpaceJob};
use crate::error::AppendErrorKind;
use crate::jobs::MaintenanceWork;
use crate::manifest::Manifest;
use crate::transactions::{FIRST_FRAME_POSITION_LIMIT, TransactionSnapshot};

impl Log {
    /// As [`crate::LogReader::last_stable_offset`].
    pub fn last_stable_offset(&self) -> Offset {
        self.shared.last_stable_offset()
    }

    /// Keeps the last stable offset at or before `limit` once the log has transactions, because their outcomes may still be undone.
    /// Returns whether the limit has changed. It is not stored.
    pub fn limit_stable_offset(&mut self, limit: Option<Offset>) -> bool {
        self.shared.publish_stable_limit(limit.unwrap_or(Offset(u64::MAX)))
    }

    /// The log start does not move beyond this offset, so that a replica which starts there sees the whole of every open transaction.
    pub(crate) fn deletable_end(&self) -> Offset {
        #[cfg(feature = "mutants")]
        if crate::mutant::deletes_open_transactions() {
            return self.high_watermark();
        }
        self.last_stable_offset()
    }

    /// Limits a requested log start to the oldest transaction that is not stable yet.
    pub(super) fn limit_log_start(&self, to: Offset) -> Offset {
        let end = self.deletable_end();
        if end < self.high_watermark() { to.min(end) } else { to }
    }

    /// Holds back the first transactional frame until the manifest has the log version that makes an open load the transactions.
    /// The frame also gets a new segment if it would start beyond [`FIRST_FRAME_POSITION_LIMIT`].
    pub(super) fn gate_transactional_frames<'a>(
        &mut self,
        batches: impl Iterator<Item = &'a [u8]> + Clone,
    ) -> Result<(), AppendErrorKind> {
        let frame_len = |batch: &[u8]| (frame::HEADER_LEN + batch.len()) as u64;
        let active = &self.active.as_ref().expect("space was found in it").segment;
        let needs_roll = self.maintenance.segment_at_mark == Some(active.name()) && {
            let before = batches.clone().take_while(|batch| !batch::is_transactional(batch));
            active.position() + before.map(frame_len).sum::<u64>() >= FIRST_FRAME_POSITION_LIMIT
        };
        if self.manifest.is_transactional && !needs_roll {
            return Ok(());
        }
        // The error is returned once; the next append triggers another attempt.
        if let Some(refusal) = self.maintenance.allocation.error.take() {
            return Err(refusal);
        }
        match self.manifest.is_transactional {
            true => self.maintenance.due.space = Some(SpaceJob::Roll { bytes: batches.map(frame_len).sum() }),
            false => self.maintenance.due.insert(DueJob::MarkTransactional),
        }
        Err(AppendErrorKind::NoSpaceYet)
    }

    /// Returns the job that raises the manifest's version. Its snapshot spares the next open a replay of the log's earlier frames.
    pub(super) fn mark_transactional_work(&mut self) -> MaintenanceWork {
        self.maintenance.segment_at_mark = self.active.as_ref().map(|active| active.segment.name());
        let stored = &self.maintenance.checkpoint;
        let snapshot = TransactionSnapshot::empty(stored.offset.min(stored.high_watermark));
        MaintenanceWork::MarkTransactional(
            Manifest { is_transactional: true, ..self.manifest.clone() },
            snapshot,
        )
    }

    /// Applies written frames, before the log end passes them.
    pub(super) fn track_transactions<'a>(
        &mut self,
        frames: &[FrameHeader],
        batches: impl Iterator<Item = &'a [u8]>,
    ) {
        self.maintenance.segment_at_mark = None;
        self.shared.transactions.update(self.high_watermark(), |state| {
            frames.iter().zip(batches).for_each(|(frame, batch)| state.apply(frame, batch));
        });
    }

    /// Moves the last stable offset after the high watermark has moved.
    pub(super) fn settle_transactions(&self) {
        if self.manifest.is_transactional {
            self.shared.transactions.update(self.high_watermark(), |state| state.settle(self.settled_end()));
        }
    }

    /// Drops the ranges of transactions that were aborted before `offset`. Readers must no longer find their records.
    pub(crate) fn forget_aborted_before(&self, offset: Offset) {
        if self.manifest.is_transactional {
            self.shared
                .transactions
                .invalidate(self.high_watermark(), |state| state.aborted.forget_before(offset));
        }
    }

    /// Returns the snapshot for a checkpoint that is written now.
    pub(super) fn transaction_snapshot(&self) -> Option<TransactionSnapshot> {
        // Blocks shrink with very short checkpoint intervals, so that small logs in tests have some.
        let entries = usize::try_from(self.options.checkpoint_interval_bytes / 2048).unwrap_or(usize::MAX);
        let entries = entries.clamp(2, limits::ABORTED_BLOCK_ENTRIES);
        let snapshot = || self.shared.transactions.lock().snapshot(self.settled_end(), entries);
        self.manifest.is_transactional.then(snapshot)
    }

    /// Schedules a checkpoint if the state was computed without a snapshot, so that the whole log is replayed only once.
    pub(super) fn store_rebuilt_transactions(&mut self) {
        if self.manifest.is_transactional && self.shared.transactions.lock().is_rebuilt {
            self.maintenance.due.insert(DueJob::Checkpoint);
        }
    }

    pub(super) fn on_transactions_stored(&mut self, snapshot: &TransactionSnapshot) {
        self.maintenance.checkpoint.stable_offset = snapshot.stable_offset();
        self.shared.transactions.lock().aborted.on_stored(&snapshot.aborted);
    }
}
