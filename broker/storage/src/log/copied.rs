//! Appends the batches that a mirror has copied from another cluster.
//!
//! Bridges fill the source's gaps, so copied frames are consecutive and chained like all others. Recovery, truncation, repair and
//! the leader epochs need no rule for them, and a missing frame is still damage.

use quire_protocol::batch::TimestampType;
use quire_protocol::frame::FrameHeader;

use super::schedule::state::DueJob;
use super::{AppendContext, Log, NewBatch};
use crate::error::{AppendError, AppendErrorKind};

impl Log {
    /// Like [`Log::append`], but only the leader epoch of each batch changes, and batches may lack records.
    ///
    /// # Errors
    /// As [`Log::append`].
    ///
    /// # Panics
    /// As [`Log::append`], and unless the batches continue the log without a gap. [`quire_protocol::batch::bridges`] fills one.
    pub fn append_copied(
        &mut self,
        mut batches: Vec<NewBatch>,
        at: AppendContext,
    ) -> Result<Vec<FrameHeader>, AppendError> {
        let mut next = self.end_offset().0;
        for batch in &batches {
            assert_eq!(batch.header.base_offset.0, next, "a copied batch keeps its offsets");
            next = batch.header.last_offset().0 + 1;
        }
        let at = AppendContext { timestamp_type: TimestampType::CreateTime, ..at };
        self.append_batches(&mut batches, at, true).map_err(|kind| AppendError { kind, batches })
    }

    /// Holds back the first copied frame until the manifest has the log version that allows its flag.
    pub(super) fn gate_copied_frames(&mut self) -> Result<(), AppendErrorKind> {
        if self.manifest.has_copies {
            return Ok(());
        }
        // The error is returned once; the next append triggers another attempt.
        if let Some(refusal) = self.maintenance.allocation.error.take() {
            return Err(refusal);
        }
        self.maintenance.due.insert(DueJob::MarkCopied);
        Err(AppendErrorKind::NoSpaceYet)
    }

    pub(super) fn flag_as_copied<'a>(
        &self,
        frames: &mut [FrameHeader],
        batches: impl Iterator<Item = &'a [u8]>,
    ) {
        for (frame, batch) in frames.iter_mut().zip(batches) {
            #[cfg(feature = "mutants")]
            if crate::mutant::flags_copies_as_compacted() {
                frame.is_compacted = true;
            }
            *frame = FrameHeader { is_copied: true, ..*frame }.resealed(self.shared.seed, batch);
        }
    }
}
