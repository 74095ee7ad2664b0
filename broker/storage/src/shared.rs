//! The state that a log shares with its readers: the segment list, swapped whole, and the read bounds.

use std::collections::VecDeque;
use std::io;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use arc_swap::{ArcSwap, ArcSwapOption};
use quire_protocol::archive::DeletedTimes;
use quire_protocol::frame::FrameSeed;
use quire_protocol::ids::{Offset, Timestamp};
use quire_protocol::limits;
use quire_protocol::sync::lock;

use crate::disk::{Disk, DiskFile, OpenMode};
use crate::epochs::EpochCache;
use crate::key_index::KeyIndex;
use crate::open_segments::OpenSegments;
use crate::recency::WriteRecency;
use crate::removals::CompactionBounds;
use crate::retention::DeletionGate;
use crate::segment::Segment;
use crate::transactions::{SharedTransactions, Transactions};

/// Old segments per log that keep their map and their index: enough for two sequential readers, each reading one segment ahead.
const OPEN_SEGMENTS_MAX: usize = 4;

/// The state shared by a log and its readers. The owner publishes changes without blocking them.
#[derive(Debug)]
pub(crate) struct SharedLog {
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) dir: PathBuf,
    pub(crate) seed: FrameSeed,
    /// The log's segments in offset order. All but the last are sealed.
    segments: ArcSwap<Vec<Arc<Segment>>>,
    log_start: AtomicU64,
    high_watermark: AtomicU64,
    /// The last stable offset of a log with transactions is at most this.
    stable_limit: AtomicU64,
    end: AtomicU64,
    unsynced_from: AtomicU64,
    size_bytes: AtomicU64,
    /// The leader epochs in the log, each with its first offset.
    epochs: ArcSwap<EpochCache>,
    /// Bytes written since the log was opened.
    written: AtomicU64,
    /// `written` at the last read of records; `u64::MAX` before the first.
    written_at_read: AtomicU64,
    recency: WriteRecency,
    /// Sealed segments that a reader opened, oldest first.
    opened: Mutex<VecDeque<Arc<Segment>>>,
    /// The broker's limit on the descriptors that readers use.
    descriptors: OpenSegments,
    /// The last read that has failed with an I/O error.
    pub(crate) failed_read: Mutex<Option<FailedRead>>,
    /// How often segments were replaced by compacted or merged copies.
    swap_count: AtomicU64,
    compaction: Mutex<CompactionBounds>,
    deleted_times: Mutex<Option<DeletedTimes>>,
    key_index: ArcSwapOption<KeyIndex>,
    key_index_files: Mutex<()>,
    pub(crate) transactions: SharedTransactions,
    pub(crate) deletion_gate: DeletionGate,
}

impl SharedLog {
    pub(crate) fn new(
        disk: Arc<dyn Disk>,
        dir: PathBuf,
        seed: FrameSeed,
        segments: Vec<Arc<Segment>>,
        bounds: Bounds,
        descriptors: Option<OpenSegments>,
    ) -> SharedLog {
        let size_bytes = segments.iter().map(|segment| segment.position()).sum();
        SharedLog {
            disk,
            dir,
            seed,
            segments: ArcSwap::from_pointee(segments),
            log_start: AtomicU64::new(bounds.log_start.0),
            high_watermark: AtomicU64::new(bounds.high_watermark.0),
            stable_limit: AtomicU64::new(u64::MAX),
            end: AtomicU64::new(bounds.end.0),
            unsynced_from: AtomicU64::new(bounds.end.0),
            size_bytes: AtomicU64::new(size_bytes),
            epochs: ArcSwap::default(),
            deletion_gate: DeletionGate::default(),
            written: AtomicU64::new(0),
            written_at_read: AtomicU64::new(u64::MAX),
            recency: WriteRecency::default(),
            opened: Mutex::default(),
            descriptors: descriptors.unwrap_or_else(|| OpenSegments::new(usize::MAX)),
            failed_read: Mutex::default(),
            swap_count: AtomicU64::new(0),
            compaction: Mutex::default(),
            deleted_times: Mutex::default(),
            key_index: ArcSwapOption::empty(),
            key_index_files: Mutex::default(),
            transactions: SharedTransactions::default(),
        }
    }

    pub(crate) fn segments(&self) -> Arc<Vec<Arc<Segment>>> {
        self.segments.load_full()
    }

    pub(crate) fn log_start(&self) -> Offset {
        Offset(self.log_start.load(Ordering::Acquire))
    }

    pub(crate) fn high_watermark(&self) -> Offset {
        Offset(self.high_watermark.load(Ordering::Acquire))
    }

    pub(crate) fn last_stable_offset(&self) -> Offset {
        let decided_end = self.decided_end();
        match self.transactions.is_used() {
            true => Offset(self.stable_limit.load(Ordering::Acquire)).max(self.log_start()).min(decided_end),
            false => decided_end,
        }
    }

    /// Returns whether the limit has changed.
    pub(crate) fn publish_stable_limit(&self, limit: Offset) -> bool {
        self.stable_limit.swap(limit.0, Ordering::AcqRel) != limit.0
    }

    pub(crate) fn decided_end(&self) -> Offset {
        // The high watermark is loaded first, because a transaction is published before the high watermark enters it.
        let high_watermark = self.high_watermark();
        self.transactions.unstable_from().max(self.log_start()).min(high_watermark)
    }

    pub(crate) fn end(&self) -> Offset {
        Offset(self.end.load(Ordering::Acquire))
    }

    pub(crate) fn unsynced_from(&self) -> Offset {
        Offset(self.unsynced_from.load(Ordering::Acquire))
    }

    pub(crate) fn publish_unsynced_from(&self, offset: Offset) {
        self.unsynced_from.store(offset.0, Ordering::Release);
    }

    pub(crate) fn size_bytes(&self) -> u64 {
        self.size_bytes.load(Ordering::Acquire)
    }

    pub(crate) fn epochs(&self) -> Arc<EpochCache> {
        self.epochs.load_full()
    }

    pub(crate) fn swap_count(&self) -> u64 {
        self.swap_count.load(Ordering::Acquire)
    }

    pub(crate) fn compaction_bounds(&self) -> CompactionBounds {
        let bounds = *lock(&self.compaction);
        CompactionBounds { compacted_to: bounds.compacted_to.min(self.end()), ..bounds }
    }

    pub(crate) fn publish_compaction_bounds(&self, bounds: CompactionBounds) {
        *lock(&self.compaction) = bounds;
    }

    /// Returns a bound on the timestamps before the first segment. `None` unless this replica has deleted those records, or has received
    /// the bound from a leader. A leader's bound can also cover the first records of the segment.
    pub(crate) fn deleted_times(&self) -> Option<DeletedTimes> {
        let first = self.segments.load().first().map_or(self.log_start(), |first| first.base_offset());
        lock(&self.deleted_times).filter(|deleted| deleted.end >= first)
    }

    pub(crate) fn set_deleted_times(&self, deleted: Option<DeletedTimes>) {
        *lock(&self.deleted_times) = deleted;
    }

    /// Extends the bound to the frames that are about to leave the front of the log.
    pub(crate) fn add_deleted_times(&self, dropped: DeletedTimes) {
        let earlier = self.deleted_times().unwrap_or(dropped);
        let (end, highest) = (earlier.end.max(dropped.end), earlier.highest.max(dropped.highest));
        self.set_deleted_times(Some(DeletedTimes { end, highest }));
    }

    pub(crate) fn key_index(&self) -> Option<Arc<KeyIndex>> {
        self.key_index.load_full()
    }

    pub(crate) fn publish_key_index(&self, index: Option<Arc<KeyIndex>>) {
        self.key_index.store(index);
    }

    /// Locks the files of the key index for one step. Once a retired index has released the lock, it changes no file again. The
    /// log's owner never takes it.
    pub(crate) fn lock_key_index_files(&self) -> std::sync::MutexGuard<'_, ()> {
        lock(&self.key_index_files)
    }

    pub(crate) fn publish_epochs(&self, epochs: &EpochCache) {
        self.epochs.store(Arc::new(epochs.clone()));
    }

    pub(crate) fn bytes_written(&self) -> u64 {
        self.written.load(Ordering::Acquire)
    }

    /// Returns the point, in bytes written since the log opened, from which data is likely in page cache.
    pub(crate) fn recent_from(&self) -> u64 {
        self.recency.recent_from(self.bytes_written())
    }

    pub(crate) fn on_read(&self) {
        self.written_at_read.store(self.bytes_written(), Ordering::Relaxed);
    }

    /// Returns `None` if the log was not read since it was opened.
    pub(crate) fn bytes_written_since_read(&self) -> Option<u64> {
        self.bytes_written().checked_sub(self.written_at_read.load(Ordering::Relaxed))
    }

    pub(crate) fn raise_high_watermark(&self, high_watermark: Offset) {
        self.high_watermark.fetch_max(high_watermark.0, Ordering::AcqRel);
    }

    /// Publishes a new log start, which must be durable already.
    pub(crate) fn raise_log_start(&self, log_start: Offset) {
        self.log_start.fetch_max(log_start.0, Ordering::AcqRel);
    }

    /// Publishes the new log end, after `bytes` of frames were published in their segment.
    pub(crate) fn publish_end(&self, end: Offset, bytes: u64) {
        self.recency.record_write(self.bytes_written(), bytes);
        self.written.fetch_add(bytes, Ordering::AcqRel);
        self.size_bytes.fetch_add(bytes, Ordering::AcqRel);
        self.end.store(end.0, Ordering::Release);
    }

    pub(crate) fn push_segment(&self, segment: Arc<Segment>) {
        let mut segments = self.segments().to_vec();
        if let Some(sealed) = segments.last()
            && let Some(file) = sealed.file()
        {
            sealed.keep_file(file, &self.descriptors);
        }
        segments.push(segment);
        self.segments.store(Arc::new(segments));
        self.close_old_segments();
    }

    /// Removes the first `count` segments, which all lie before `log_start`.
    pub(crate) fn drop_segments(&self, count: usize, log_start: Offset) {
        self.raise_log_start(log_start);
        let segments = self.segments();
        if let Some(first) = segments.get(count)
            && let Some(highest) =
                segments[..count].iter().map(|segment| highest_plausible_timestamp(segment)).max()
        {
            self.add_deleted_times(DeletedTimes { end: first.base_offset(), highest });
        }

        let bytes = segments[..count].iter().map(|segment| segment.position()).sum();
        self.segments.store(Arc::new(segments[count..].to_vec()));
        self.size_bytes.fetch_sub(bytes, Ordering::AcqRel);
        self.lock_open_segments().retain(|segment| segment.base_offset() >= log_start);
    }

    /// Replaces segments with their compacted or merged copies. Running reads keep the old ones.
    pub(crate) fn swap_segments(&self, replaced: Range<usize>, new: Vec<Arc<Segment>>) {
        // Counted first, so that a reader of the new segments sees the count.
        self.swap_count.fetch_add(1, Ordering::AcqRel);
        let mut segments = self.segments().to_vec();
        let size = |segments: &[Arc<Segment>]| segments.iter().map(|segment| segment.position()).sum::<u64>();
        let before = size(&segments[replaced.clone()]);
        let after = size(&new);
        let old: Vec<_> = segments.splice(replaced, new).collect();
        self.segments.store(Arc::new(segments));
        self.size_bytes.fetch_add(after, Ordering::AcqRel);
        self.size_bytes.fetch_sub(before, Ordering::AcqRel);
        self.lock_open_segments().retain(|opened| !old.iter().any(|old| Arc::ptr_eq(old, opened)));
    }

    /// Publishes the segments, bounds and transactions after a cut. Running reads keep the old segments.
    pub(crate) fn publish_truncation(
        &self,
        segments: Vec<Arc<Segment>>,
        bounds: Range<Offset>,
        transactions: Option<Transactions>,
    ) {
        self.transactions.replace(transactions, || {
            self.replace_segments(segments, bounds.start, bounds.end);
            self.high_watermark()
        });
    }

    fn replace_segments(&self, segments: Vec<Arc<Segment>>, log_start: Offset, end: Offset) {
        let bytes = segments.iter().map(|segment| segment.position()).sum();
        // Lower the end first, so that a concurrent reader sees too little and never too much.
        self.end.store(end.0, Ordering::Release);
        let high_watermark = self.high_watermark().min(end).max(log_start);
        self.high_watermark.store(high_watermark.0, Ordering::Release);
        self.log_start.store(log_start.0, Ordering::Release);
        // Other records may take the offsets that the bound covers.
        lock(&self.deleted_times).take_if(|deleted| deleted.end > log_start);
        self.segments.store(Arc::new(segments));
        self.size_bytes.store(bytes, Ordering::Release);
        self.lock_open_segments().clear();
    }

    /// Takes the contents of `other` after a reopen. The high watermark goes back only with the log end.
    pub(crate) fn replace_with(&self, other: &SharedLog) {
        self.key_index().iter().for_each(|index| index.retire());
        self.recency.clear_marks();
        self.publish_unsynced_from(other.unsynced_from());
        self.written.store(other.bytes_written(), Ordering::Release);
        let transactions = other.transactions.is_used().then(|| other.transactions.lock().clone());
        self.transactions.replace(transactions, || {
            self.replace_segments(other.segments().to_vec(), other.log_start(), other.end());
            self.raise_high_watermark(other.high_watermark());
            self.high_watermark()
        });
        self.epochs.store(other.epochs());
        self.set_deleted_times(other.deleted_times());
        self.publish_compaction_bounds(other.compaction_bounds());
        self.publish_key_index(other.key_index());
    }

    /// Returns a segment's file, and opens it for reading if necessary.
    pub(crate) fn open_file(&self, segment: &Arc<Segment>) -> io::Result<Arc<dyn DiskFile>> {
        if let Some(file) = segment.file() {
            return Ok(file);
        }
        let file = self.disk.open(&self.dir.join(segment.file_name()), OpenMode::Read)?;
        segment.keep_file(Arc::clone(&file), &self.descriptors);
        Ok(file)
    }

    /// Opens a segment for a reader. The one opened longest ago is closed if that makes too many.
    pub(crate) fn open_old_segment(&self, segment: &Arc<Segment>) -> io::Result<Arc<dyn DiskFile>> {
        let was_open = segment.is_open();
        let file = self.open_file(segment)?;
        if !was_open {
            let mut opened = self.lock_open_segments();
            opened.retain(|other| !Arc::ptr_eq(other, segment));
            opened.push_back(Arc::clone(segment));
            if opened.len() > OPEN_SEGMENTS_MAX
                && let Some(oldest) = opened.pop_front()
            {
                oldest.release_file();
            }
        }
        Ok(file)
    }

    pub(crate) fn release_files_except(&self, kept: Option<&Arc<Segment>>) {
        self.transactions.lock().aborted.clear_cache();
        self.recency.clear_marks();
        self.lock_open_segments().clear();
        for segment in self.segments().iter() {
            if kept.is_none_or(|kept| !Arc::ptr_eq(kept, segment)) {
                segment.release_file();
            }
        }
    }

    /// Closes the files of segments that are no longer recent or being read.
    fn close_old_segments(&self) {
        let recent_from = self.recent_from();
        let segments = self.segments();
        let opened = self.lock_open_segments();
        for segment in segments.iter().rev().skip(1) {
            let is_in_use = segment.recent_position(recent_from) < segment.position()
                || opened.iter().any(|other| Arc::ptr_eq(other, segment));
            if !is_in_use && !segment.release_file() {
                // It was already closed, and so are all earlier ones.
                break;
            }
        }
    }

    fn lock_open_segments(&self) -> std::sync::MutexGuard<'_, VecDeque<Arc<Segment>>> {
        lock(&self.opened)
    }
}

/// One deleted timestamp in the far future would otherwise make every later range incomplete.
pub(crate) fn highest_plausible_timestamp(segment: &Segment) -> Timestamp {
    let lead_ms = limits::DELETED_TIMESTAMP_LEAD_MAX.as_millis() as i64;
    segment.timestamp_bound().min(Timestamp(segment.last_append_time().0.saturating_add(lead_ms)))
}

/// The arguments of a read, so that it can be repeated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct FailedRead {
    pub(crate) from: Offset,
    pub(crate) max_bytes: usize,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Bounds {
    pub(crate) log_start: Offset,
    pub(crate) high_watermark: Offset,
    pub(crate) end: Offset,
}
