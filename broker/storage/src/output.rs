//! Writes replacement segments that no manifest lists yet, for compaction and recovery after a failed sync.

use std::io::IoSlice;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use quire_protocol::frame::{self, FrameHeader};
use quire_protocol::ids::{Offset, Timestamp};

use crate::disk::{Disk, DiskFile, create_fresh};
use crate::index::SegmentIndex;
use crate::jobs::Failure;
use crate::manifest::{SealedBounds, SegmentEntry, SegmentFile, SegmentName};
use crate::recovery;

const WRITE_BUFFER_BYTES: u64 = 1024 * 1024;
/// Bytes between two syncs, so that the disk never has to flush a whole segment at once.
const SYNC_INTERVAL_BYTES: u64 = 16 * 1024 * 1024;

#[derive(Debug)]
pub(crate) struct OutputOptions {
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) dir: PathBuf,
    /// The size limit of a segment, unless a single frame is larger.
    pub(crate) segment_bytes: u64,
    /// The longest span of append times in a segment (ms).
    pub(crate) span_ms_max: u64,
    pub(crate) index_interval: u64,
}

#[derive(Debug)]
pub(crate) struct SegmentWriter {
    options: OutputOptions,
    /// The serial for the next segment.
    pub(crate) spare_serial: Option<u32>,
    /// The offset after the last frame written: where the next segment begins.
    pub(crate) next: Offset,
    current: Option<OutputSegment>,
    /// The finished segments, durable with their indexes.
    pub(crate) done: Vec<SegmentEntry>,
    /// The append time of each finished segment's first frame.
    pub(crate) first_append_times: Vec<Timestamp>,
}

#[derive(Debug)]
struct OutputSegment {
    name: SegmentName,
    file: Arc<dyn DiskFile>,
    /// Bytes that are in the file.
    written: u64,
    unsynced: u64,
    /// Buffered bytes that are not written to the file yet.
    waiting: Vec<Bytes>,
    waiting_bytes: u64,
    index: SegmentIndex,
    /// The append time of the segment's first frame; `None` before the first frame.
    first_append_time: Option<Timestamp>,
    last_append_time: Timestamp,
    /// Whether the offset map covered all the segment's records.
    is_compacted: bool,
}

impl SegmentWriter {
    pub(crate) fn new(options: OutputOptions) -> SegmentWriter {
        SegmentWriter {
            options,
            spare_serial: None,
            next: Offset::ZERO,
            current: None,
            done: Vec::new(),
            first_append_times: Vec::new(),
        }
    }

    pub(crate) fn start_at(&mut self, base_offset: Offset) {
        self.next = base_offset;
    }

    /// Returns the first append time and the length (bytes) of the unfinished segment, if it has a frame.
    pub(crate) fn current_part(&self) -> Option<(Timestamp, u64)> {
        let current = self.current.as_ref()?;
        Some((current.first_append_time?, current.position()))
    }

    /// Ensures that the current segment has space for the frame. Returns `false` if that needs a new serial.
    pub(crate) fn ensure_segment(
        &mut self,
        frame: &FrameHeader,
        is_compacted: bool,
    ) -> Result<bool, Failure> {
        let is_taken = self.current.as_ref().is_some_and(|current| {
            let relative = frame.next_offset().since(current.name.base_offset);
            current.position() + frame.frame_len() as u64 <= self.options.segment_bytes
                && relative <= u64::from(u32::MAX)
                && current.span_ms(frame) <= self.options.span_ms_max
                && current.is_compacted == is_compacted
        });
        if is_taken {
            return Ok(true);
        }
        self.finish_segment()?;
        let Some(serial) = self.spare_serial.take() else { return Ok(false) };
        let name = SegmentName { base_offset: self.next, serial };
        self.current = Some(self.create(name, is_compacted)?);
        Ok(true)
    }

    /// Writes a frame. `bytes` are its header and its batch, or the whole frame and nothing.
    pub(crate) fn push(&mut self, frame: &FrameHeader, bytes: [Bytes; 2]) -> Result<(), Failure> {
        let batch = if bytes[1].is_empty() { &bytes[0][frame::HEADER_LEN..] } else { &bytes[1][..] };
        let current = self.current.as_mut().expect("a segment is open");
        current.index.add_frame(frame, batch, current.position(), self.options.index_interval);
        current.first_append_time.get_or_insert(frame.append_time);
        current.last_append_time = frame.append_time;
        current.waiting_bytes += frame.frame_len() as u64;
        current.waiting.extend(bytes);
        self.next = frame.next_offset();
        if current.waiting_bytes >= WRITE_BUFFER_BYTES { current.flush() } else { Ok(()) }
    }

    /// Writes the buffered frames, to release their memory.
    pub(crate) fn flush(&mut self) -> Result<(), Failure> {
        self.current.as_mut().map_or(Ok(()), OutputSegment::flush)
    }

    /// Finishes the last segment and syncs the directory.
    pub(crate) fn finish_all(&mut self) -> Result<(), Failure> {
        self.finish_segment()?;
        let synced = self.options.disk.sync_dir(&self.options.dir);
        synced.map_err(Failure::of_sync("syncing the log's directory"))
    }

    pub(crate) fn discard(&mut self) {
        let current = self.current.take().map(|current| current.name);
        for name in self.done.drain(..).map(|entry| entry.name).chain(current) {
            recovery::remove_segment(&*self.options.disk, &self.options.dir, name);
        }
    }

    fn create(&self, name: SegmentName, is_compacted: bool) -> Result<OutputSegment, Failure> {
        let (disk, path) = (&self.options.disk, self.options.dir.join(name.file(SegmentFile::Log)));
        let file = create_fresh(&**disk, &path).map_err(Failure::of("creating a new segment"))?;
        Ok(OutputSegment {
            name,
            file,
            written: 0,
            unsynced: 0,
            waiting: Vec::new(),
            waiting_bytes: 0,
            index: SegmentIndex::new(name.base_offset),
            first_append_time: None,
            last_append_time: Timestamp(i64::MIN),
            is_compacted,
        })
    }

    /// Finishes the current segment, so that the next frame starts a new one.
    pub(crate) fn finish_segment(&mut self) -> Result<(), Failure> {
        let Some(current) = &mut self.current else { return Ok(()) };
        current.flush()?;
        current.sync()?;
        let sealed = SealedBounds {
            end_offset: self.next,
            len: current.written,
            last_append_time: current.last_append_time,
            max_timestamp: current.index.max_timestamp().unwrap_or(Timestamp(i64::MIN)),
        };
        let (disk, dir) = (&*self.options.disk, self.options.dir.as_path());
        let (name, is_compacted) = (current.name, current.is_compacted);
        current.index.store(disk, dir, name, &sealed).map_err(Failure::of("writing an index"))?;
        self.first_append_times.push(current.first_append_time.unwrap_or(sealed.last_append_time));
        self.done.push(SegmentEntry { name, sealed: Some(sealed), is_compacted });
        self.current = None;
        Ok(())
    }
}

impl OutputSegment {
    fn position(&self) -> u64 {
        self.written + self.waiting_bytes
    }

    /// How long after its first frame this one was appended (ms).
    fn span_ms(&self, frame: &FrameHeader) -> u64 {
        let first = self.first_append_time.unwrap_or(frame.append_time);
        u64::try_from(frame.append_time.0.saturating_sub(first.0)).unwrap_or(0)
    }

    fn flush(&mut self) -> Result<(), Failure> {
        if self.waiting_bytes == 0 {
            return Ok(());
        }
        let slices: Vec<_> = self.waiting.iter().map(|bytes| IoSlice::new(bytes)).collect();
        self.file.write_at(self.written, &slices).map_err(Failure::of("writing a new segment"))?;
        self.written += self.waiting_bytes;
        self.unsynced += self.waiting_bytes;
        self.waiting_bytes = 0;
        self.waiting.clear();
        if self.unsynced >= SYNC_INTERVAL_BYTES { self.sync() } else { Ok(()) }
    }

    fn sync(&mut self) -> Result<(), Failure> {
        self.unsynced = 0;
        self.file.sync_data().map_err(Failure::of_sync("syncing a new segment"))
    }
}
