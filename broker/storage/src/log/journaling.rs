//! Decides whether a sync goes to the broker's journal or to the log's own segments.
//!
//! ```text
//!   checkpoint       synced end           durable end          end
//!   ├────────────────────┼─────────────────────┼────────────────┤
//!   │ synced in segments │ only in the journal │ written        │
//! ```
//! Journaled frames are all in the active segment, or in the one that was just sealed. Whatever relies on the segments themselves waits
//! for their sync: a checkpoint, a truncation, a close.

use quire_protocol::frame::FrameHeader;
use quire_protocol::ids::Offset;

use super::Log;
use super::schedule::state::DueJob;
use crate::error::ReadError;
use crate::journal::{FrameMark, FramePlace, JournalWork, Lease, StagedFrames};

/// A sync of at least so many bytes goes to the segment, so that bulk loads write each byte once.
const ENTRY_BYTES_MAX: u64 = 128 * 1024;
/// A log syncs its segment after it has journaled so many bytes, because its next acknowledgement waits for all of them.
const JOURNALED_BYTES_MAX: u64 = 1024 * 1024;

#[derive(Debug, Default)]
pub(super) struct Journaling {
    pub(super) lease: Option<Lease>,
    journaled: Option<Journaled>,
    /// The journal has not taken the last frames that it was offered.
    pub(super) was_refused: bool,
    /// The last frame that was appended since the log was opened.
    last_frame: Option<FrameMark>,
    /// `last_frame` when the latest sync was handed out. The frames of the next sync follow it.
    last_covered_frame: Option<FrameMark>,
    /// A copy of the frames that were appended since then.
    staged: Option<StagedFrames>,
    /// Some frames of the next sync have no copy, so that sync goes to the segment.
    has_unstaged_frames: bool,
}

/// The frames that are durable only in the journal.
#[derive(Debug, Clone, Copy)]
struct Journaled {
    first_offset: Offset,
    bytes: u64,
    /// The journal's position at which the segments must be synced.
    deadline: u64,
    /// A reader has found one of these frames damaged in its segment.
    is_lost: bool,
}

impl Journaling {
    pub(super) fn new(lease: Option<Lease>) -> Journaling {
        Journaling { lease, ..Journaling::default() }
    }

    pub(super) fn on_appended(&mut self, last: &FrameHeader) {
        self.last_frame = Some(FrameMark::of(last));
    }

    /// Records that a sync covers the log up to its end, or only a part of it.
    pub(super) fn on_sync_started(&mut self, is_whole: bool) {
        self.last_covered_frame = self.last_frame.filter(|_| is_whole);
        self.staged = None;
        self.has_unstaged_frames = !is_whole;
    }

    /// Returns the copy's memory to the budget, because the log has failed and will not journal these frames.
    pub(super) fn discard_staged(&mut self) {
        self.has_unstaged_frames |= self.staged.take().is_some();
    }

    /// Removes the copy of the last `len` bytes, because their write has failed.
    pub(super) fn unstage(&mut self, len: usize) {
        if let Some(staged) = &mut self.staged {
            staged.remove_last(len);
        }
        self.staged.take_if(|staged| staged.len() == 0);
    }

    /// Sends the next sync to the segment.
    pub(super) fn bypass(&mut self) {
        self.staged = None;
        self.has_unstaged_frames = true;
    }

    pub(super) fn on_journaled(&mut self, first_offset: Offset, bytes: u64, deadline: u64) {
        self.journaled.get_or_insert(Journaled { first_offset, bytes: 0, deadline, is_lost: false }).bytes +=
            bytes;
    }

    pub(super) fn on_refused(&mut self) {
        self.was_refused = true;
    }

    pub(super) fn on_segments_synced(&mut self) {
        self.was_refused = false;
        if let (Some(_), Some(lease)) = (self.journaled.take(), &self.lease) {
            lease.release();
        }
    }

    /// Handles a truncation, which has synced the segments, or a reset, which has replaced them.
    pub(super) fn on_cut(&mut self, is_reset: bool) {
        self.on_segments_synced();
        if let Some(lease) = self.lease.as_ref().filter(|_| is_reset) {
            lease.release();
        }
        *self = Journaling::new(self.lease.take());
    }

    /// Whether the segments have lost a frame that the journal still has.
    pub(super) fn has_lost_frames(&self) -> bool {
        self.journaled.is_some_and(|journaled| journaled.is_lost)
    }

    pub(super) fn journaled_bytes(&self) -> u64 {
        self.journaled.map_or(0, |journaled| journaled.bytes)
    }
}

impl Log {
    /// If some frames are durable only in the journal: the [`crate::Journal::position`] from which [`Log::next_job`] returns their sync.
    pub fn journal_deadline(&self) -> Option<u64> {
        self.journaling.journaled.map(|journaled| journaled.deadline)
    }

    /// Handles a reader's error as a failed write-back, if the journal has the damaged frame. Returns whether it has.
    ///
    /// The next sync then poisons the log, and the next open restores the frame from the journal.
    pub fn report_lost_write(&mut self, error: &ReadError) -> bool {
        let (Some(journaled), ReadError::Corrupt { offset, .. }) = (&mut self.journaling.journaled, error)
        else {
            return false;
        };
        let is_journaled = *offset >= journaled.first_offset;
        journaled.is_lost |= is_journaled;
        is_journaled
    }

    /// Returns the last `len` bytes of the log, if they are in memory. Small appends are, until their sync starts.
    pub fn last_appended(&self, len: u64) -> Option<&[u8]> {
        let staged = self.journaling.staged.as_ref()?;
        let start = staged.len().checked_sub(len)?;
        Some(&staged.as_bytes()[start as usize..])
    }

    /// The offset up to which the segments themselves are synced.
    pub(super) fn synced_end(&self) -> Offset {
        self.journaling.journaled.map_or(self.durable.next_offset, |journaled| journaled.first_offset)
    }

    /// Whether small syncs of this log go to the journal.
    pub(super) fn uses_journal(&self) -> bool {
        self.journaling.lease.as_ref().is_some_and(|lease| lease.journal.accepts_frames())
    }

    /// Whether a checkpoint may be written. Recovery rewrites no frame before a checkpoint, so the segments must hold all of those.
    pub(super) fn may_checkpoint(&self) -> bool {
        #[cfg(feature = "mutants")]
        if crate::mutant::checkpoints_journaled_frames() {
            return true;
        }
        self.journaling.journaled.is_none()
    }

    /// Whether the segments must be synced even if no acknowledgement waits.
    pub(super) fn is_segment_sync_due(&self) -> bool {
        let (Some(journaled), Some(lease)) = (self.journaling.journaled, &self.journaling.lease) else {
            return false;
        };
        (self.is_checkpoint_due() && !self.may_checkpoint())
            || journaled.bytes >= JOURNALED_BYTES_MAX
            // Only a log without journaled frames can sync a backlog in pieces, so the log leaves the journal before the backlog is large.
            || (!self.options.is_synced && self.flush.unsynced_bytes >= ENTRY_BYTES_MAX)
            || !self.flush.sealed.is_empty()
            || self.is_corrupt()
            || journaled.is_lost
            || lease.journal.position() >= journaled.deadline
    }

    fn is_checkpoint_due(&self) -> bool {
        self.maintenance.due.contains(DueJob::Checkpoint) || self.maintenance.due.contains(DueJob::MarkBehind)
    }

    /// Lets `copy` add the `len` bytes of the frames that are written next, as long as the journal may take all frames of the next sync.
    /// Returns the copied bytes, which the kernel writes faster than their many parts.
    pub(super) fn stage_for_journal(&mut self, len: usize, copy: impl FnOnce(&mut Vec<u8>)) -> Option<&[u8]> {
        if self.journaling.has_unstaged_frames {
            return None;
        }
        let earlier = self.journaling.staged.take();
        let fits = earlier.as_ref().map_or(0, StagedFrames::len) + (len as u64) < ENTRY_BYTES_MAX;

        let start = || self.journaling.lease.as_ref()?.journal.start_staging(self.options.is_synced);
        if fits
            && let Some(mut staged) = earlier.or_else(start)
            && staged.try_extend(len, copy)
        {
            self.journaling.staged = Some(staged);
        } else {
            self.journaling.has_unstaged_frames = true;
        }
        self.last_appended(len as u64)
    }

    /// Returns the work that journals all unsynced frames, unless the segments should be synced instead.
    pub(super) fn next_journal_work(&mut self) -> Option<JournalWork> {
        let bytes = self.flush.unsynced_bytes;
        let lease = self.journaling.lease.as_ref()?;
        let is_wanted = !self.flush.is_running
            && self.journaling.staged.as_ref().is_some_and(|staged| staged.len() == bytes)
            && self.flush.sealed.is_empty()
            && !self.journaling.was_refused
            // The ring grows during its first lap.
            && !self.is_floor_reached()
            && !self.is_checkpoint_due()
            && !self.is_segment_sync_due()
            && lease.journal.accepts_frames();
        if !is_wanted {
            return None;
        }

        let active = self.active.as_ref()?;
        let position = active.segment.position() - bytes;
        let previous = self.journaling.last_covered_frame.filter(|_| position > 0);
        let work = JournalWork {
            journal: lease.journal.clone(),
            partition: lease.partition,
            place: FramePlace { segment: active.segment.name(), position, previous },
            frames: self.journaling.staged.take()?,
        };
        self.flush.is_running = true;
        self.flush.written_back = None;
        self.journaling.on_sync_started(true);
        Some(work)
    }
}
