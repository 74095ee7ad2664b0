//! Splits a large sync into pieces if no acknowledgement waits for it.
//!
//! One `fdatasync` queues all dirty pages, and every other sync on the disk waits behind it. That stalls the
//! acknowledgements of other topics, and this log's appends when it needs a new segment. Each piece is a job,
//! so that a busy disk is not mistaken for a hung one.
//!
//! Once started, the pieces continue unprompted until an ordinary sync covers the log end.

use std::sync::Arc;

use crate::jobs::{Job, SyncWork};
use crate::log::Log;

/// The smallest piece, and so the most that another sync waits behind while the disk keeps up (bytes).
const SYNC_CHUNK_BYTES_MIN: u64 = 4 * 1024 * 1024;
/// Each piece costs a flush. Pieces grow with the backlog, so that a disk with slow flushes still reaches its full bandwidth.
const SYNC_CHUNKS_MAX: u64 = 64;

impl Log {
    /// The next piece of the oldest unsynced segment, or the sync that completes a sealed one. `None` if an ordinary sync does the rest.
    pub(super) fn next_partial_sync(&mut self) -> Option<Job> {
        if self.options.is_synced
            || self.flush.is_running
            || self.journal_deadline().is_some()
            || self.flush.unsynced_bytes <= SYNC_CHUNK_BYTES_MIN
        {
            return None;
        }
        let (file, end) = match self.flush.sealed.first() {
            Some(sealed) => (Arc::clone(&sealed.file), sealed.end),
            None => (self.active.as_ref()?.file.clone()?, self.tail),
        };
        let start = if self.durable.segment_serial == end.segment_serial { self.durable.position } else { 0 };
        let from = start + self.flush.written_back.unwrap_or(0);
        let to = from + SYNC_CHUNK_BYTES_MIN.max(self.flush.unsynced_bytes / SYNC_CHUNKS_MAX);
        let (job, written_back) = if to < end.position {
            (Job::write_back(self.job_context(), file, from..to), to - start)
        } else if end.next_offset < self.tail.next_offset {
            let shared = Arc::clone(&self.shared);
            (
                Job::sync(SyncWork {
                    shared,
                    direct: None,
                    files: vec![file],
                    point: end,
                    bytes: end.position - start,
                    journaled_bytes: 0,
                }),
                0,
            )
        } else {
            return None;
        };
        self.flush.is_running = true;
        self.flush.written_back = Some(written_back);
        self.journaling.on_sync_started(false);
        Some(job)
    }
}
