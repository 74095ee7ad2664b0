//! One segment, shared by the log and its readers: its written length, its index, and its open file.
//!
//! Only the owner writes, and it publishes frames through atomics after writing or deferring them. A segment that left the
//! log stays readable for readers that still hold it.

use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, RwLock};

use arc_swap::ArcSwapOption;
use quire_protocol::batch::lowest_timestamp_if_cheap;
use quire_protocol::frame::{self, FrameHeader};
use quire_protocol::ids::{Offset, Timestamp};
use quire_protocol::limits;
use quire_protocol::sync::{lock, read_lock, write_lock};

use crate::deferred::DeferredFrames;
use crate::disk::{Disk, DiskFile, OpenMode};
use crate::index::{SegmentIndex, max_record_timestamp};
use crate::manifest::{SealedBounds, SegmentEntry, SegmentFile, SegmentName};
use crate::mmap::Mapping;
use crate::open_segments::{Entry, OpenSegments};
use crate::timestamps::{self, Spans};

#[derive(Debug)]
pub(crate) struct Segment {
    name: SegmentName,
    /// Appends stop before this size (bytes); a single append to an empty segment may exceed it.
    size_limit: u64,
    index_interval: u64,
    /// Bytes of whole frames.
    position: AtomicU64,
    /// The offset after the last frame.
    end: AtomicU64,
    /// The first offset and the position of the latest append, where followers and live consumers read next.
    last_append: Mutex<Option<(Offset, u64)>>,
    max_timestamp: AtomicI64,
    /// The timestamps that lookups by time have read, while no batch has a max timestamp.
    searched: Mutex<Option<TimeSearchProgress>>,
    spans: Mutex<Spans>,
    /// The append time of the first frame; `i64::MIN` if unknown.
    first_append_time: AtomicI64,
    last_append_time: AtomicI64,
    /// The written length at the last age check.
    aged_position: AtomicU64,
    /// The owner's uptime (ms) at the age check before the last append; `u64::MAX` if unknown.
    aged_from_ms: AtomicU64,
    /// The append time (ms) that corresponds to the owner's start, by the clock that was furthest behind while the segment grew;
    /// `i64::MAX` if unknown.
    clock_base_ms: AtomicI64,
    /// The part written since the log was opened, which may still be in the page cache.
    recent: RecentWrites,
    /// The end of the last frames that bypassed the page cache.
    uncached_to: AtomicU64,
    /// The published frames that the file lacks.
    deferred: ArcSwapOption<DeferredFrames>,
    /// `None` until a read needs it, for a segment that was sealed when the log was opened.
    index: RwLock<Option<SegmentIndex>>,
    /// Whether the index files match `index`.
    is_index_stored: AtomicBool,
    /// The bytes of the segment that its index files covered after a recovery.
    pub(crate) recovered_index_len: Option<u64>,
    file: ArcSwapOption<OpenFile>,
    map: ArcSwapOption<Mapping>,
}

/// The part of a segment that a lookup by time has read.
#[derive(Debug, Clone, Copy)]
pub(crate) struct TimeSearchProgress {
    /// Where the first unread frame begins.
    pub(crate) position: u64,
    /// The largest record timestamp before that position.
    pub(crate) latest: Timestamp,
}

/// Relates a segment's positions to the count of bytes written since the log was opened.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RecentWrites {
    /// The first position written since the log was opened.
    pub(crate) from: u64,
    /// The log's count of written bytes when `from` was written.
    pub(crate) written_before: u64,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Extent {
    pub(crate) position: u64,
    pub(crate) end: Offset,
    pub(crate) max_timestamp: Timestamp,
    pub(crate) last_append_time: Timestamp,
}

#[derive(Debug)]
struct OpenFile {
    file: Arc<dyn DiskFile>,
    /// `None` while the log appends to the file.
    entry: Option<Entry>,
}

impl Extent {
    pub(crate) fn of(sealed: &SealedBounds) -> Extent {
        Extent {
            position: sealed.len,
            end: sealed.end_offset,
            max_timestamp: sealed.max_timestamp,
            last_append_time: sealed.last_append_time,
        }
    }
}

impl Segment {
    /// Stands for the largest timestamp of a segment that was not read yet, which may hold any.
    pub(crate) const TIMESTAMP_UNKNOWN: Timestamp = Timestamp(i64::MAX);
    /// Stands for the largest timestamp of a segment with frames that cannot be read.
    pub(crate) const TIMESTAMP_DAMAGED: Timestamp = Timestamp(i64::MAX - 1);

    pub(crate) fn new(name: SegmentName, size_limit: u64, index_interval: u64, written: u64) -> Segment {
        let extent = Extent {
            position: 0,
            end: name.base_offset,
            max_timestamp: Timestamp(i64::MIN),
            last_append_time: Timestamp(i64::MIN),
        };
        let recent = RecentWrites { from: 0, written_before: written };
        let index = Some(SegmentIndex::new(name.base_offset));
        Segment::from_parts(name, size_limit, index_interval, extent, recent, index)
    }

    /// Creates a segment for an existing file. Without `index`, the index files are loaded on demand.
    pub(crate) fn for_existing_file(
        name: SegmentName,
        size_limit: u64,
        index_interval: u64,
        extent: Extent,
        index: Option<SegmentIndex>,
    ) -> Segment {
        let recent = RecentWrites { from: extent.position, written_before: 0 };
        Segment::from_parts(name, size_limit, index_interval, extent, recent, index)
    }

    fn from_parts(
        name: SegmentName,
        size_limit: u64,
        index_interval: u64,
        extent: Extent,
        recent: RecentWrites,
        index: Option<SegmentIndex>,
    ) -> Segment {
        Segment {
            name,
            size_limit,
            index_interval,
            position: AtomicU64::new(extent.position),
            end: AtomicU64::new(extent.end.0),
            max_timestamp: AtomicI64::new(extent.max_timestamp.0),
            last_append: Mutex::new(None),
            searched: Mutex::new(None),
            spans: Mutex::new(Spans::whole(
                name.base_offset..extent.end,
                extent.position,
                timestamps::UNKNOWN,
            )),
            first_append_time: AtomicI64::new(i64::MIN),
            last_append_time: AtomicI64::new(extent.last_append_time.0),
            aged_position: AtomicU64::new(extent.position),
            aged_from_ms: AtomicU64::new(u64::MAX),
            clock_base_ms: AtomicI64::new(i64::MAX),
            recent,
            uncached_to: AtomicU64::new(0),
            deferred: ArcSwapOption::empty(),
            is_index_stored: AtomicBool::new(index.is_none()),
            recovered_index_len: None,
            index: RwLock::new(index),
            file: ArcSwapOption::empty(),
            map: ArcSwapOption::empty(),
        }
    }

    pub(crate) fn name(&self) -> SegmentName {
        self.name
    }

    pub(crate) fn index_interval(&self) -> u64 {
        self.index_interval
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.position() == 0
    }

    pub(crate) fn file_name(&self) -> String {
        self.name.file(SegmentFile::Log)
    }

    pub(crate) fn base_offset(&self) -> Offset {
        self.name.base_offset
    }

    /// The readable length: bytes of whole frames.
    pub(crate) fn position(&self) -> u64 {
        self.position.load(Ordering::Acquire)
    }

    /// The offset after the last frame.
    pub(crate) fn end(&self) -> Offset {
        Offset(self.end.load(Ordering::Acquire))
    }

    pub(crate) fn max_timestamp(&self) -> Timestamp {
        Timestamp(self.max_timestamp.load(Ordering::Acquire))
    }

    /// Returns an upper bound on record timestamps. If no batch has a max timestamp, the bound comes from
    /// append times until the records are read; otherwise one lookup would read the whole log.
    pub(crate) fn timestamp_bound(&self) -> Timestamp {
        let max_timestamp = self.max_timestamp();
        if max_timestamp != Timestamp::NONE {
            return max_timestamp;
        }
        let lead_ms = limits::UNSET_TIMESTAMP_LEAD_MAX.as_millis() as i64;
        match self.time_search_progress() {
            Some(searched) if searched.position >= self.position() => searched.latest,
            _ => Timestamp(self.last_append_time().0.saturating_add(lead_ms)),
        }
    }

    /// Locks the lowest timestamps of the segment's parts. Never hold the lock during I/O.
    pub(crate) fn spans(&self) -> MutexGuard<'_, Spans> {
        lock(&self.spans)
    }

    /// Takes the lowest timestamps from the segments that this one replaces. It must have no record that they lack.
    pub(crate) fn inherit_spans(&self, sources: &[Arc<Segment>]) {
        let mut spans = self.spans();
        sources.iter().for_each(|source| spans.overlay(&source.spans()));
        spans.coarsen();
    }

    pub(crate) fn time_search_progress(&self) -> Option<TimeSearchProgress> {
        *lock(&self.searched)
    }

    /// Keeps the result of a lookup that found nothing, if no batch has a max timestamp. Other segments have their index.
    pub(crate) fn record_time_search(&self, searched: TimeSearchProgress) {
        if self.max_timestamp() == Timestamp::NONE {
            *lock(&self.searched) = Some(searched);
        }
    }

    pub(crate) fn first_append_time(&self) -> Option<Timestamp> {
        let time = Timestamp(self.first_append_time.load(Ordering::Acquire));
        Some(time).filter(|time| *time != Timestamp(i64::MIN))
    }

    pub(crate) fn set_first_append_time(&self, time: Timestamp) {
        self.first_append_time.store(time.0, Ordering::Release);
    }

    /// Reads the first frame's append time, unless it is known. It blocks. Damage is ignored here and left to readers.
    pub(crate) fn load_first_append_time(&self, disk: &dyn Disk, dir: &Path) {
        let mut header = [0; frame::HEADER_LEN];
        if self.first_append_time().is_none()
            && !self.is_empty()
            && let Ok(file) = disk.open(&dir.join(self.file_name()), OpenMode::Read)
            && file.read_exact_at(0, &mut header).is_ok()
            && let Ok(header) = FrameHeader::parse(&header)
        {
            self.set_first_append_time(header.append_time);
        }
    }

    pub(crate) fn last_append_time(&self) -> Timestamp {
        Timestamp(self.last_append_time.load(Ordering::Acquire))
    }

    /// Corrects a last append time that came from a clock that was behind.
    pub(crate) fn set_last_append_time(&self, time: Timestamp) {
        self.last_append_time.store(time.0, Ordering::Release);
    }

    /// Returns whether frames were appended since the last age check. If so, they age from that check's
    /// uptime (ms), or by their append times alone if it is `None`.
    pub(crate) fn check_growth(&self, checked_at_ms: Option<u64>) -> bool {
        let position = self.position();
        let before = self.aged_position.swap(position, Ordering::Relaxed);
        if before == position {
            return false;
        }

        self.aged_from_ms.store(checked_at_ms.unwrap_or(u64::MAX), Ordering::Relaxed);
        let new_append_time =
            if before == 0 { self.first_append_time() } else { Some(self.last_append_time()) };
        if let Some((time, checked_at_ms)) = new_append_time.zip(checked_at_ms) {
            self.clock_base_ms.fetch_min(time.0.saturating_sub_unsigned(checked_at_ms), Ordering::Relaxed);
        }
        true
    }

    /// Returns an upper bound on the last frame's age (ms), by the monotonic clock. `None` if the frame was
    /// replicated while catching up, or predates the open.
    pub(crate) fn age_ms_max(&self, uptime_ms: u64) -> Option<u64> {
        let from_ms = self.aged_from_ms.load(Ordering::Relaxed);
        (from_ms != u64::MAX).then(|| uptime_ms.saturating_sub(from_ms))
    }

    /// Returns how long (ms) this process has known of a segment whose last append time is in the future. The
    /// first call may start the count.
    pub(crate) fn observed_for_ms(&self, uptime_ms: u64) -> u64 {
        let from_ms = self.aged_from_ms.fetch_min(uptime_ms, Ordering::Relaxed);
        uptime_ms.saturating_sub(from_ms)
    }

    /// Gives a merged segment the age of its youngest source.
    pub(crate) fn inherit_age(&self, sources: &[Arc<Segment>]) {
        let known = sources.iter().map(|source| source.aged_from_ms.load(Ordering::Relaxed));
        let youngest = known.filter(|from_ms| *from_ms != u64::MAX).max();
        self.aged_from_ms.store(youngest.unwrap_or(u64::MAX), Ordering::Relaxed);
    }

    /// Gives a part of a split segment its age by the monotonic clock, so that a jump of the wall clock does not make it older.
    pub(crate) fn inherit_age_as_part(&self, source: &Segment) {
        let clock_base_ms = source.clock_base_ms.load(Ordering::Relaxed);
        self.clock_base_ms.store(clock_base_ms, Ordering::Relaxed);

        // A part from before the owner's start ages by its append times alone.
        if let Ok(uptime_ms) = u64::try_from(self.last_append_time().0.saturating_sub(clock_base_ms)) {
            self.aged_from_ms
                .store(uptime_ms.min(source.aged_from_ms.load(Ordering::Relaxed)), Ordering::Relaxed);
        }
    }

    /// The size limit for appends and preallocation (bytes).
    pub(crate) fn size_limit(&self) -> u64 {
        self.size_limit
    }

    /// Whether `bytes` and `records` more, starting at `next_offset`, fit into this segment.
    pub(crate) fn fits(&self, bytes: u64, records: u64, next_offset: Offset) -> bool {
        let relative = next_offset.since(self.name.base_offset) + records;
        self.position() + bytes <= self.size_limit && relative <= u64::from(u32::MAX)
    }

    /// Returns the segment's bounds as if it were sealed now.
    pub(crate) fn sealed_bounds(&self) -> SealedBounds {
        SealedBounds {
            end_offset: self.end(),
            len: self.position(),
            last_append_time: self.last_append_time(),
            max_timestamp: self.max_timestamp(),
        }
    }

    pub(crate) fn sealed_entry(&self) -> SegmentEntry {
        SegmentEntry { name: self.name, sealed: Some(self.sealed_bounds()), is_compacted: false }
    }

    /// Publishes the frames of one append, which were written at the end. Only the owner calls this. Each batch comes with a lower
    /// bound on the timestamps of its records, if one is known.
    pub(crate) fn push<'a>(
        &self,
        frames: &[FrameHeader],
        batches: impl Iterator<Item = (&'a [u8], Option<Timestamp>)> + Clone,
    ) {
        let (Some(first), Some(last)) = (frames.first(), frames.last()) else { return };
        let mut position = self.position.load(Ordering::Relaxed);
        *lock(&self.last_append) = Some((first.base_offset, position));
        if position == 0 {
            self.set_first_append_time(first.append_time);
        }

        let mut spans = self.spans();
        for (frame, (batch, lowest)) in frames.iter().zip(batches.clone()) {
            let lowest = lowest.or_else(|| lowest_timestamp_if_cheap(batch)).unwrap_or(timestamps::UNKNOWN);
            spans.push(frame.next_offset(), frame.frame_len() as u64, lowest);
        }
        drop(spans);

        // The index stays locked until the position is published, so that no reader finds an entry beyond that position.
        let mut index = write_lock(&self.index);
        let mut max_timestamp = Timestamp(i64::MIN);
        for (frame, (batch, _)) in frames.iter().zip(batches) {
            if let Some(index) = index.as_mut() {
                index.add_frame(frame, batch, position, self.index_interval);
            }
            max_timestamp = max_timestamp.max(max_record_timestamp(frame, batch));
            position += frame.frame_len() as u64;
        }
        self.is_index_stored.store(false, Ordering::Relaxed);
        self.max_timestamp.fetch_max(max_timestamp.0, Ordering::Release);
        self.last_append_time.store(last.append_time.0, Ordering::Release);
        self.end.store(last.next_offset().0, Ordering::Release);
        self.position.store(position, Ordering::Release);
    }

    /// Keeps frames in memory that are pushed next, instead of being written first.
    pub(crate) fn defer(&self, deferred: DeferredFrames) {
        let len: usize = deferred.frames.iter().map(|frame| frame.len()).sum();
        self.uncached_to.store(deferred.position + len as u64, Ordering::Release);
        self.deferred.store(Some(Arc::new(deferred)));
    }

    /// Returns the frames that the file lacks. Load the segment's position first.
    pub(crate) fn deferred(&self) -> Option<Arc<DeferredFrames>> {
        self.deferred.load_full()
    }

    /// Replaces the deferred frames with a copy, unless they were written meanwhile.
    pub(crate) fn replace_deferred(&self, deferred: &Arc<DeferredFrames>, copy: DeferredFrames) {
        self.deferred.compare_and_swap(deferred, Some(Arc::new(copy)));
    }

    /// Writes the deferred frames. It blocks. After an error, readers still get them from memory.
    pub(crate) fn write_deferred(&self, file: &dyn DiskFile) -> io::Result<()> {
        self.deferred().expect("one sync writes them").write_to(file)?;
        self.deferred.store(None);
        Ok(())
    }

    /// The position of the latest append, if it starts at `offset`.
    pub(crate) fn find_last_append(&self, offset: Offset) -> Option<u64> {
        lock(&self.last_append).filter(|(first, _)| *first == offset).map(|(_, position)| position)
    }

    /// Where to start looking for `offset`; `None` if the index is not loaded.
    pub(crate) fn find_offset(&self, offset: Offset) -> Option<u64> {
        let index = read_lock(&self.index);
        index.as_ref().map(|index| index.find_offset(offset).position)
    }

    /// The offset of a frame that begins at or shortly before `position`; `None` if the index is not loaded.
    pub(crate) fn offset_near(&self, position: u64) -> Option<Offset> {
        let index = read_lock(&self.index);
        index.as_ref().map(|index| index.find_position(position).offset)
    }

    /// Where to start looking for the first record at or after `timestamp`; `None` if the index is not loaded.
    pub(crate) fn find_timestamp(&self, timestamp: Timestamp) -> Option<u64> {
        let index = read_lock(&self.index);
        let find = |timestamp| index.as_ref().map(|index| index.find_timestamp(timestamp).position);
        // If all batches before that position have a negative max timestamp, some may have none: the search includes those.
        let found = find(timestamp);
        if found == find(Timestamp(0)) { find(timestamp.min(Timestamp::NONE)) } else { found }
    }

    pub(crate) fn has_index(&self) -> bool {
        read_lock(&self.index).is_some()
    }

    /// Returns the index below `position`, if it is in memory and newer than its files.
    pub(crate) fn unstored_index(&self, position: u64) -> Option<SegmentIndex> {
        if self.is_index_stored.load(Ordering::Relaxed) {
            return None;
        }
        let index = read_lock(&self.index);
        index.as_ref().map(|index| index.prefix_below(position))
    }

    /// Installs a loaded or rebuilt index, unless the segment has one already.
    pub(crate) fn set_index_if_absent(&self, index: SegmentIndex, is_stored: bool) {
        let mut current = write_lock(&self.index);
        if current.is_none() {
            *current = Some(index);
            self.is_index_stored.store(is_stored, Ordering::Relaxed);
        }
    }

    /// Installs the index that later appends extend, and takes the largest timestamp from it.
    pub(crate) fn set_active_index(&self, index: SegmentIndex) {
        let max_timestamp = index.max_timestamp().unwrap_or(Timestamp(i64::MIN));
        *write_lock(&self.index) = Some(index);
        self.is_index_stored.store(false, Ordering::Relaxed);
        self.max_timestamp.store(max_timestamp.0, Ordering::Release);
    }

    /// Records that this sealed segment's index files are on disk.
    pub(crate) fn mark_index_stored(&self) {
        self.is_index_stored.store(true, Ordering::Relaxed);
    }

    /// Returns the file, if its descriptor is open.
    pub(crate) fn file(&self) -> Option<Arc<dyn DiskFile>> {
        self.file.load().as_ref().map(|open| Arc::clone(&open.file))
    }

    /// Whether the segment has a descriptor or a map, so that a read need not open its file.
    pub(crate) fn is_open(&self) -> bool {
        self.file.load().is_some() || self.map.load().is_some()
    }

    /// Shares the owner's open file with readers.
    pub(crate) fn set_file(&self, file: &Arc<dyn DiskFile>) {
        self.map.store(None);
        self.file.store(Some(Arc::new(OpenFile { file: Arc::clone(file), entry: None })));
    }

    /// Keeps a descriptor for readers, until `set` evicts it. Does nothing if the segment has another descriptor.
    pub(crate) fn keep_file(self: &Arc<Self>, file: Arc<dyn DiskFile>, set: &OpenSegments) {
        let current = self.file.load_full();
        if current.as_ref().is_some_and(|open| open.entry.is_some() || !Arc::ptr_eq(&open.file, &file)) {
            return;
        }
        set.insert(self, |entry| {
            let kept = Some(Arc::new(OpenFile { file, entry: Some(entry) }));
            (self.file.compare_and_swap(&current, kept.clone()), kept)
        });
    }

    /// Closes the descriptor that has this number in [`OpenSegments`], if the segment still has it.
    pub(crate) fn close_descriptor(&self, number: u64) {
        let current = self.file.load();
        if current.as_ref().and_then(|open| open.entry.as_ref()).is_some_and(|entry| entry.number == number) {
            self.file.compare_and_swap(&*current, None);
        }
    }

    /// Drops the descriptor, the map, and the index if it is stored. Running reads keep their handles.
    /// Returns whether there was any.
    pub(crate) fn release_file(&self) -> bool {
        let had_file = self.file.swap(None).is_some();
        let had_map = self.map.swap(None).is_some();
        self.spans().coarsen();
        let mut had_index = false;
        if self.is_index_stored.load(Ordering::Relaxed) {
            had_index = write_lock(&self.index).take().is_some();
        }
        had_file || had_map || had_index
    }

    /// The map of the segment, long enough for `end`; `None` where files are not mapped. A new map needs the file from `open`.
    pub(crate) fn map(
        &self,
        end: u64,
        open: impl FnOnce() -> io::Result<Arc<dyn DiskFile>>,
    ) -> io::Result<Option<Mapping>> {
        if let Some(map) = self.map.load().as_ref().filter(|map| map.len() >= end) {
            return Ok(Some(Mapping::clone(map)));
        }
        let map = open()?.map(end.max(self.size_limit))?;
        self.map.store(map.clone().map(Arc::new));
        Ok(map)
    }

    /// Returns the position from which this segment has the bytes that went into the page cache after the log had `written` so many.
    pub(crate) fn recent_position(&self, written: u64) -> u64 {
        let position = self.recent.from + written.saturating_sub(self.recent.written_before);
        position.max(self.uncached_to.load(Ordering::Acquire))
    }
}
