//! An open log's share of the journal, and the write-back for logs that are not open.

use std::io;
use std::path::Path;

use quire_protocol::ids::TopicPartition;
use quire_protocol::sync::lock;

use super::index::Owner;
use super::replay::Replay;
use super::{Journal, Status, log_dir};
use crate::disk::OpenMode;
use crate::suspicion::{self, Suspicion};

/// Makes a log responsible for syncing the segments that its entries belong to. A write-back takes over when the lease is dropped.
#[derive(Debug)]
pub(crate) struct Lease {
    pub(crate) journal: Journal,
    pub(crate) partition: TopicPartition,
    number: u64,
}

/// Syncs the segments of a log that is not open, so that the ring can reuse the space of its entries.
#[derive(Debug)]
#[must_use]
pub struct WriteBack {
    journal: Journal,
    partition: TopicPartition,
}

impl Journal {
    /// Takes over the log's entries. Waits for a running write-back.
    pub(crate) fn lease(&self, partition: TopicPartition) -> Lease {
        let _no_write_back = lock(&self.0.writing_back);
        let mut state = self.state();
        state.leases += 1;
        let number = state.leases;
        state.index.log(partition).owner = Owner::Log(number);
        Lease { journal: self.clone(), partition, number }
    }

    /// Returns the write-back of a log that has entries and is not open.
    pub fn write_back_of(&self, partition: TopicPartition) -> Option<WriteBack> {
        let mut state = self.state();
        if state.index.live(partition).is_empty() || state.index.log(partition).owner != Owner::None {
            return None;
        }
        state.index.log(partition).owner = Owner::WriteBack;
        Some(WriteBack { journal: self.clone(), partition })
    }

    /// Returns all write-backs that are due, and lets a failed journal try again. Call it every few seconds.
    pub fn maintain(&self) -> Vec<WriteBack> {
        let mut state = self.state();
        if state.status == Status::Failed {
            state.status = Status::Retrying;
        }
        let tail = state.stored_tail;
        state.index.forget_before(tail);
        let capacity = self.0.options.capacity;
        state.forget_overwritten_topics();
        let is_unused = capacity > 0 && !state.accepts_frames(capacity);
        let blocker =
            state.index.partitions().next().filter(|id| is_unused && state.index.holds_only_copy(*id));
        if std::mem::replace(&mut state.blocker, blocker) != blocker
            && let Some(partition) = blocker
        {
            tracing::warn!(%partition, "the journal keeps the records of a failed log: each partition syncs its own file meanwhile");
        }
        let partitions = Vec::from_iter(state.index.partitions());
        drop(state);
        partitions.into_iter().filter_map(|partition| self.write_back_of(partition)).collect()
    }

    /// Puts the log's frames into its segments as far as the disk allows, because those are about to be set aside for a salvage.
    pub fn complete_segments(&self, partition: TopicPartition, dir: &Path) {
        let written = self.replay(partition, dir).and_then(|replay| replay.write_back(&*self.0.options.disk));
        if let Err(error) = written {
            tracing::warn!(log = %dir.display(), %error, "the segments that are set aside may lack their last records");
        }
    }

    /// Whether the log's segments may lack frames that only the ring has.
    pub(crate) fn holds_only_copy(&self, partition: TopicPartition) -> bool {
        self.state().index.holds_only_copy(partition)
    }

    pub(crate) fn replay(&self, partition: TopicPartition, dir: &Path) -> io::Result<Replay> {
        let state = self.state();
        let Some(ring) = state.ring.clone() else { return Ok(Replay::default()) };
        let entries = state.index.live(partition).to_vec();
        drop(state);
        Replay::load(&*self.0.options.disk, dir, &ring, &entries)
    }
}

impl Lease {
    /// Records that the log's segments are synced, or gone.
    pub(crate) fn release(&self) {
        self.journal.state().index.release(self.partition);
    }

    /// Like [`Lease::release`], and makes sure that no recovery replays the entries. Blocks on the disk.
    pub(crate) fn void(&self) -> io::Result<()> {
        #[cfg(feature = "mutants")]
        if crate::mutant::skips_void_entries() {
            self.release();
            return Ok(());
        }
        self.journal.void(self.partition)
    }

    /// Repeats a [`Lease::void`] that failed in an earlier open of the log.
    pub(crate) fn retry_void(&self) -> io::Result<()> {
        let needs_void = self.journal.state().index.log(self.partition).needs_void;
        if needs_void { self.void() } else { Ok(()) }
    }

    /// Records that a write or sync of the log has failed. The ring keeps the entries until the log is opened again.
    pub(crate) fn mark_failed(&self) {
        self.journal.state().index.log(self.partition).has_failed = true;
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        let mut state = self.journal.state();
        let log = state.index.log(self.partition);
        if log.owner == Owner::Log(self.number) {
            log.owner = Owner::None;
        }
    }
}

impl WriteBack {
    /// The log's partition.
    pub fn partition(&self) -> TopicPartition {
        self.partition
    }

    /// Runs the write-back on the calling thread, which blocks on disk I/O. After a failure [`Journal::maintain`] returns it again.
    pub fn run(self) {
        let _running = lock(&self.journal.0.writing_back);
        if self.journal.state().index.log(self.partition).owner != Owner::WriteBack {
            return;
        }
        let dir = log_dir(&self.journal.0.options.topics_dir(), self.partition);
        let is_done = self.sync_segments(&dir).unwrap_or_else(|error| {
            tracing::warn!(log = %dir.display(), %error, "the journal keeps records that it cannot write to their log");
            false
        });
        let mut state = self.journal.state();
        state.index.log(self.partition).owner = Owner::None;
        if is_done {
            state.index.release(self.partition);
        }
    }

    /// Returns whether the log needs its entries no longer.
    fn sync_segments(&self, dir: &Path) -> io::Result<bool> {
        let disk = &*self.journal.0.options.disk;
        let replay = self.journal.replay(self.partition, dir)?;
        if !replay.has_frames() && !replay.is_incomplete {
            return Ok(true);
        }
        // Only the log's recovery can copy the frames to new files, or report those that are missing.
        let has_failed = self.journal.state().index.log(self.partition).has_failed;
        let has_marker = disk.open(&dir.join(suspicion::fallback_marker_name()), OpenMode::Read).is_ok();
        if replay.is_incomplete || has_failed || has_marker || Suspicion::load(disk, dir)?.has_lost_writes {
            return Ok(disk.list(dir).is_err_and(|error| error.kind() == io::ErrorKind::NotFound));
        }
        replay.write_back(disk).map(|()| true).inspect_err(|error| {
            if crate::shortage_of(error) != Some(crate::ResourceShortage::Resources) {
                self.journal.state().index.log(self.partition).has_failed = true;
                Suspicion::LOST_WRITES.add_if_possible(disk, dir);
            }
        })
    }
}
