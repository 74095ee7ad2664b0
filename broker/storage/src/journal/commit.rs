//! Writes to the ring: one write and one sync for the frames of many logs.

use std::io;
use std::sync::{Arc, MutexGuard};

use quire_protocol::ids::TopicPartition;
use quire_protocol::sync::lock;

use super::entry::{self, Entry, EntryKind, FramePlace};
use super::erasure::RingContents;
use super::ring::{BLOCK_BYTES, COMMIT_BYTES_MAX, CommitBuffer, Ring, RingName};
use super::{Journal, StagedFrames, Status, marker};
use crate::disk::OpenMode;
use crate::small_file;

/// Frames leave this part of the ring free, for the commits that only move the tail or void entries.
const RESERVED_PART: u64 = 16;

/// Frames that are written in a segment, and wait for the journal.
#[derive(Debug)]
pub(crate) struct JournalWork {
    pub(crate) journal: Journal,
    pub(crate) partition: TopicPartition,
    pub(crate) place: FramePlace,
    pub(crate) frames: StagedFrames,
}

/// The right to write to the ring.
type Writer<'a> = MutexGuard<'a, ()>;

impl Journal {
    /// Makes the frames durable. Returns, for each log, the journal's position at which it must sync its segments. `None` means that the
    /// journal has not taken the frames, and the log must do so at once.
    pub(crate) fn commit(&self, works: &[&JournalWork]) -> Vec<Option<u64>> {
        let writer = lock(&self.0.writer);
        let committed = self.ring_for_frames(&writer).and_then(|ring| match ring {
            Some(ring) => self.commit_to(&writer, &ring, works),
            None => Ok(vec![None; works.len()]),
        });
        committed.unwrap_or_else(|error| {
            self.fail(&error);
            vec![None; works.len()]
        })
    }

    fn commit_to(
        &self,
        writer: &Writer<'_>,
        ring: &Ring,
        works: &[&JournalWork],
    ) -> io::Result<Vec<Option<u64>>> {
        let capacity = ring.name.capacity;
        let (position, free) = self.state().free_space(capacity);
        let room = free.saturating_sub(capacity / RESERVED_PART).min(COMMIT_BYTES_MAX);
        let entry_len = |work: &JournalWork| entry::HEADER_LEN as u64 + work.frames.len();
        let entries_len: u64 = works.iter().map(|work| entry_len(work)).sum();
        let mut commit = CommitBuffer::with_capacity(ring.name, position, entries_len.min(room));

        let mut locations = Vec::with_capacity(works.len());
        for work in works {
            let len = commit.padded_len_with(entry_len(work));
            if len > room {
                locations.push(None);
                continue;
            }
            let mut state = self.state();
            // A commit that fails can still reach the disk.
            let log = state.index.log(work.partition);
            log.last_commit = Some(position);
            let is_first = !log.has_live_entries();
            state.contents.add(work.partition.topic, position + len);
            drop(state);
            let kind = if is_first { EntryKind::First } else { EntryKind::Next };
            let frames = work.frames.as_bytes();
            locations.push(Some(commit.push(&Entry {
                kind,
                partition: work.partition,
                place: work.place,
                frames,
            })));
        }

        self.write(writer, ring, commit)?;
        if position == 0 {
            // No record is acknowledged before a start would miss the ring.
            self.store_marker()?;
        }

        let mut state = self.state();
        // With `locations` first, the result reuses its memory.
        let due = locations.into_iter().zip(works).map(|(location, work)| {
            let first_commit = state.index.add(work.partition, position, location?);
            Some(first_commit + lifetime(work.partition, capacity))
        });
        Ok(due.collect())
    }

    /// Makes sure that no recovery replays the log's entries. A log needs this before it uses a segment's name or position again.
    pub(super) fn void(&self, partition: TopicPartition) -> io::Result<()> {
        if !self.state().may_replay(partition) {
            self.state().index.void(partition);
            return Ok(());
        }
        let writer = lock(&self.0.writer);
        let mut state = self.state();
        state.index.release(partition);
        state.index.log(partition).needs_void = true;
        if state.status != Status::Open && state.index.tail().is_none() {
            drop(state);
            return self.remove_ring(&writer);
        }
        let Some(ring) = state.ring.clone() else { return Ok(()) };
        let (position, free) = state.free_space(ring.name.capacity);
        // The last block is for the commit that moves the tail.
        if matches!(state.status, Status::Failed | Status::Retrying) || free < 2 * BLOCK_BYTES {
            let oldest = state.index.partitions().next().unwrap_or(partition);
            return Err(io::Error::other(format!("it waits for the log of {oldest} to sync its segments")));
        }
        drop(state);
        let mut commit = CommitBuffer::new(ring.name, position);
        commit.push(&Entry::void(partition));
        self.write(&writer, &ring, commit).inspect_err(|error| self.fail(error))?;
        self.state().index.void(partition);
        Ok(())
    }

    /// Writes a commit, unless it would say nothing new.
    fn write(&self, _: &Writer<'_>, ring: &Ring, mut commit: CommitBuffer) -> io::Result<()> {
        let state = self.state();
        let position = state.head;
        let tail = state.index.tail().unwrap_or(position);
        #[cfg(feature = "mutants")]
        let tail = if crate::mutant::drops_live_entries() { position } else { tail };
        if commit.is_empty() && tail == state.stored_tail {
            return Ok(());
        }
        let end = position + commit.padded_len_with(0);
        assert!(state.stored_tail <= tail, "the tail never moves back");
        assert!(
            end - state.stored_tail <= ring.name.capacity,
            "a commit overwrites nothing that a recovery reads"
        );
        drop(state);

        commit.pad_to_block();
        ring.write(position, &commit.finish(tail))?;

        let mut state = self.state();
        assert_eq!(state.head, position, "only the writer moves the head");
        state.set_positions(tail..end);
        Ok(())
    }

    /// Returns the ring if it accepts frames. Replaces one that does not, once no log needs it.
    fn ring_for_frames(&self, writer: &Writer<'_>) -> io::Result<Option<Arc<Ring>>> {
        let state = self.state();
        if state.status == Status::Open {
            return Ok(state.ring.clone());
        }
        if !state.accepts_frames(self.0.options.capacity) {
            return Ok(None);
        }
        drop(state);
        self.remove_ring(writer)?;
        let (disk, dir) = (&*self.0.options.disk, &self.0.options.data_dir);
        let name = RingName::generate(disk, self.0.options.capacity);
        let ring = Arc::new(Ring::open(disk, dir, name, OpenMode::CreateNew)?);
        self.state().ring = Some(Arc::clone(&ring));
        disk.sync_dir(dir)?;
        self.state().status = Status::Open;
        Ok(Some(ring))
    }

    /// Durably removes a ring that has no live entries.
    pub(super) fn remove_ring(&self, _: &Writer<'_>) -> io::Result<()> {
        let Some(ring) = self.state().ring.clone() else { return Ok(()) };
        assert!(self.state().index.tail().is_none(), "no log needs a ring that is removed");

        // The marker goes first, because a marker without its ring means a loss.
        let _marking = lock(&self.0.marking);
        marker::remove_all(&*self.0.options.disk, &self.0.options.data_dir)?;
        small_file::remove(&*self.0.options.disk, &self.0.options.data_dir, &ring.name.file_name())?;
        let mut state = self.state();
        state.ring = None;
        state.set_positions(0..0);
        state.marked_head = 0;
        state.contents = RingContents::default();
        state.index.forget_before(u64::MAX);
        Ok(())
    }

    /// Stops writing to the ring. No record is lost, because every frame is also in its segment, which its log syncs now.
    pub(super) fn fail(&self, error: &io::Error) {
        let before = std::mem::replace(&mut self.state().status, Status::Failed);
        if !matches!(before, Status::Failed | Status::Retrying) {
            tracing::warn!(%error, "the journal cannot be written: each partition syncs its own file meanwhile");
        }
    }
}

/// Returns how far the ring may advance before a log syncs its segments: between a quarter and three quarters of a lap (bytes). Logs that
/// became busy together would otherwise all sync at once, and the journal would wait behind them.
fn lifetime(partition: TopicPartition, capacity: u64) -> u64 {
    let start = u32::from_le_bytes(*partition.topic.0.first_chunk().expect("an id has 16 bytes"));
    // Multiples of the golden ratio spread any number of partitions evenly.
    let fraction = start.wrapping_add(partition.partition.0.wrapping_mul(0x9e37_79b9));
    capacity / 4 + ((u128::from(capacity / 2) * u128::from(fraction)) >> 32) as u64
}
