//! Reads frames for another replica's hole, with the facts that it needs to use them where its own were different.

use std::ops::Range;

use bytes::Bytes;
use quire_protocol::aborted::AbortedTransactions;
use quire_protocol::batch::BatchHeader;
use quire_protocol::frame::{self, FrameHeader};
use quire_protocol::ids::{LeaderEpoch, Offset};
use quire_protocol::limits;

use crate::error::ReadError;
use crate::reader::{LogReader, Residency};
use crate::removals::CompactionBounds;

/// The state of the log from which the frames for a hole were read.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SourceState {
    /// The frames below this offset are committed.
    pub high_watermark: Offset,
    /// `aborted` is complete below this offset.
    pub stable_offset: Offset,
    /// The base offsets of the frames that have aborted records, in order.
    pub aborted: Vec<Offset>,
    /// How far the log is compacted.
    pub compaction: CompactionBounds,
    /// The leader epoch of the last compacted offset. It identifies the history of the records that have replaced others.
    pub compacted_epoch: Option<LeaderEpoch>,
}

impl LogReader {
    /// How far this log is compacted.
    pub fn compaction_bounds(&self) -> CompactionBounds {
        self.shared().compaction_bounds()
    }

    /// Reads about [`limits::READ_BYTES_MAX`] of consecutive frames for `offsets`. If compaction has removed the last offsets, the frame
    /// behind them is included, because it shows the gap. Blocks on the disk.
    ///
    /// # Errors
    /// As [`LogReader::read`].
    pub fn read_for_hole(&self, offsets: Range<Offset>) -> Result<(Vec<Bytes>, SourceState), ReadError> {
        let version = || {
            (self.compaction_bounds(), self.shared().swap_count(), self.shared().transactions.generation())
        };
        loop {
            let (before, high_watermark, stable) =
                (version(), self.high_watermark(), self.last_stable_offset());
            let slice =
                self.read(offsets.start, limits::READ_BYTES_MAX, self.end_offset(), Residency::Any)?;
            let frames = split_frames(slice.frames, &offsets);
            let compaction = before.0;
            // Damage may hide the outcomes, but no aborted record is left in the compacted part.
            let (stable_offset, aborted) =
                self.aborted_frames(&frames, stable).map_or((Offset::ZERO, Vec::new()), |it| (stable, it));
            let state = SourceState {
                high_watermark,
                stable_offset: stable_offset.max(compaction.compacted_to),
                aborted,
                compaction,
                compacted_epoch: self.epoch_before(compaction.compacted_to),
            };
            if version() == before {
                return Ok((frames, state));
            }
        }
    }

    /// The leader epoch of the offset before `end`, if that is in the log.
    pub(super) fn epoch_before(&self, end: Offset) -> Option<LeaderEpoch> {
        (end > self.log_start()).then(|| self.epochs().epoch_at(Offset(end.0 - 1)))?
    }

    fn aborted_frames(&self, frames: &[Bytes], below: Offset) -> Result<Vec<Offset>, ReadError> {
        let batches = frames.iter().filter_map(|frame| BatchHeader::parse(&frame[frame::HEADER_LEN..]).ok());
        let batches = Vec::from_iter(batches.filter(|it| needs_outcome(it) && it.base_offset < below));
        let Some((first, last)) = batches.first().zip(batches.last()) else { return Ok(Vec::new()) };
        let span = first.base_offset..Offset(last.last_offset().0 + 1);
        let aborted = AbortedTransactions::from_iter(self.aborted_between(span, Residency::Any)?);
        Ok(batches.iter().filter(|it| aborted.find(it).is_some()).map(|it| it.base_offset).collect())
    }
}

/// Whether the batch has records of a transaction.
pub(super) fn needs_outcome(batch: &BatchHeader) -> bool {
    batch.is_transactional && !batch.is_control && batch.record_count > 0
}

/// Returns the frames up to the first one that reaches the end of `offsets`.
fn split_frames(buffers: Vec<Bytes>, offsets: &Range<Offset>) -> Vec<Bytes> {
    let (mut frames, mut next) = (Vec::new(), offsets.start);
    for mut bytes in buffers {
        while next < offsets.end
            && let Ok(header) = FrameHeader::parse(&bytes)
        {
            next = header.next_offset();
            frames.push(bytes.split_to(header.frame_len()));
        }
    }
    frames
}
