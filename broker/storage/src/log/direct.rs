//! Writes a follower's large appends past the page cache, which saves the kernel's work for each page.
//!
//! ```text
//!   append ─► deferred: readers copy the frames from memory, and appends wait ─► the sync writes them directly ─► durable
//! ```
//! A direct write blocks until the disk has the bytes, so the sync's thread does it. The frames that arrive meanwhile form the next append.
//! They would have waited for the next sync anyway.

use std::sync::Arc;

use super::Log;
use super::schedule::state::DueJob;
use crate::checked_frame::CheckedFrame;
use crate::deferred::DeferredFrames;
use crate::disk::DiskFile;
use crate::jobs::DirectWrite;

/// A log keeps using the page cache until it has grown by this much since its last read (bytes), because that reader may follow its end.
const UNREAD_BYTES_MIN: u64 = 16 * 1024 * 1024;

impl Log {
    /// Returns whether an append of this size is left to the next sync.
    pub(super) fn may_defer(&self, file: &dyn DiskFile, bytes: u64) -> bool {
        // Without a sync for each append, a record is acknowledged once it is written.
        if !self.options.is_synced || bytes < self.options.direct_bytes_min {
            return false;
        }

        let has_readers = self.options.has_key_index
            || self.shared.bytes_written_since_read().is_some_and(|bytes| bytes < UNREAD_BYTES_MIN);
        // A full disk must refuse the append, because a failed sync poisons the log.
        let may_lack_space = !file.keeps_reservations()
            || self.maintenance.allocation.is_unreserved
            || self.is_limited_by_floor();
        // Only the active segment may have deferred frames, because jobs read the files of sealed segments.
        let may_roll = self.maintenance.due.contains(DueJob::Seal) || self.maintenance.due.space.is_some();
        !(has_readers || may_lack_space || may_roll)
    }

    /// Keeps the frames for the next sync. Call it before they are published.
    pub(super) fn defer(&mut self, frames: &[CheckedFrame]) {
        assert!(self.flush.deferred.is_none(), "appends wait for deferred frames");
        let segment = &self.active.as_ref().expect("space was found in it").segment;
        segment.defer(DeferredFrames {
            position: segment.position(),
            offset: self.tail.next_offset,
            frames: frames.iter().map(|frame| frame.clone().into_bytes()).collect(),
        });
        self.journaling.bypass();
        self.flush.deferred = Some(Deferral::Due);
    }

    /// Returns the write that the next sync starts with.
    pub(super) fn take_direct_write(&mut self) -> Option<DirectWrite> {
        if self.flush.deferred != Some(Deferral::Due) {
            return None;
        }
        self.flush.deferred = Some(Deferral::Running);
        let active = self.active.as_ref().expect("a roll waits for deferred frames");
        let file = active.file.clone().expect("a log with unsynced frames keeps its file");
        Some(DirectWrite { segment: Arc::clone(&active.segment), file })
    }

    /// Handles the end of a sync. Returns whether appends have waited for it.
    pub(super) fn end_direct_write(&mut self) -> bool {
        self.flush.deferred.take_if(|deferral| *deferral == Deferral::Running).is_some()
    }

    /// A poisoned log never writes its deferred frames, and must not hold the broker's memory for replication.
    pub(super) fn detach_deferred_frames(&self) {
        if let Some(active) = &self.active
            && let Some(deferred) = active.segment.deferred()
        {
            active.segment.replace_deferred(&deferred, deferred.detached());
        }
    }
}

/// The state of the sync that writes the deferred frames.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Deferral {
    Due,
    Running,
}
