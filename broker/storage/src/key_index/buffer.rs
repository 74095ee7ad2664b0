//! Collects the entries of consecutive frames in memory, until they are written as a run.

use std::ops::{ControlFlow, Range};

use quire_protocol::batch::{self, BatchHeader};
use quire_protocol::frame::{self, Chain, FrameHeader};
use quire_protocol::ids::Offset;
use quire_protocol::limits;

use super::HashSeed;
use super::run::Entry;
use crate::error::ReadError;
use crate::reader::{LogReader, Residency};

#[derive(Debug, Clone)]
pub(super) struct EntryBuffer {
    pub(super) offsets: Range<Offset>,
    /// In offset order. A scan of a full buffer takes microseconds, so it needs no other order.
    pub(super) entries: Vec<Entry>,
    /// The uncompressed bytes of log that were read.
    pub(super) log_bytes: u64,
    pub(super) last_frame: Option<(Offset, Chain)>,
    /// The end of the last gap or compacted frame that was read; 0 if there was none.
    pub(super) incomplete_end: Offset,
    /// The log's `CompactedPrefix::generation` before the first entry was read, or an earlier one.
    pub(super) compaction_generation: u32,
}

/// Where [`EntryBuffer::extend_from_log`] stops. The last frame may exceed the two maximums.
#[derive(Debug, Clone, Copy)]
pub(super) struct ReadLimits {
    /// The offset at which reading stops. It must be a frame boundary.
    pub(super) below: Offset,
    /// The most entries that the whole buffer may hold.
    pub(super) entries_max: usize,
    /// The most uncompressed bytes that this call reads.
    pub(super) bytes_max: u64,
}

impl EntryBuffer {
    pub(super) fn new(start: Offset, compaction_generation: u32) -> EntryBuffer {
        EntryBuffer {
            offsets: start..start,
            entries: Vec::new(),
            log_bytes: 0,
            last_frame: None,
            incomplete_end: Offset::ZERO,
            compaction_generation,
        }
    }

    /// Adds the frames that follow the buffer's end. It restarts at the log start if retention has passed it.
    pub(super) fn extend_from_log(
        &mut self,
        log: &LogReader,
        seed: &HashSeed,
        read: ReadLimits,
    ) -> Result<(), ReadError> {
        let mut bytes_left = read.bytes_max;
        while self.offsets.end < read.below && self.entries.len() < read.entries_max && bytes_left > 0 {
            let (from, chunk_bytes) = (self.offsets.end, bytes_left.min(limits::READ_BYTES_MAX as u64));
            let slice = match log.read(from, chunk_bytes as usize, read.below, Residency::Any) {
                Err(ReadError::OutOfRange { log_start, .. }) if from < log_start => {
                    *self = EntryBuffer::new(log_start, self.compaction_generation);
                    continue;
                }
                // A run that was written after a trim can start inside a frame, and a restore can bring back the records before it.
                Ok(slice) if slice.next_offset <= from => {
                    log.read(from, 1, log.end_offset(), Residency::Any)?
                }
                slice => slice?,
            };
            if slice.next_offset <= from {
                // The log was truncated meanwhile.
                return Err(ReadError::OutOfRange { log_start: log.log_start(), end: log.end_offset() });
            }
            for mut frames in slice.frames.iter().map(|frames| &frames[..]) {
                while !frames.is_empty() {
                    if self.entries.len() >= read.entries_max || bytes_left == 0 {
                        return Ok(());
                    }
                    let (header, batch_header, batch) = split_frame(frames);
                    bytes_left =
                        bytes_left.saturating_sub(self.add_frame(seed, &header, &batch_header, batch));
                    frames = &frames[header.frame_len()..];
                }
            }
            if self.offsets.end < slice.next_offset {
                self.incomplete_end = slice.next_offset;
            }
            self.offsets.end = slice.next_offset;
        }
        Ok(())
    }

    /// Drops the entries that an earlier copy of this buffer has, and frees their memory.
    pub(super) fn remove_prefix(&mut self, written_end: Offset, written_log_bytes: u64) {
        let count = self.entries.partition_point(|entry| entry.offset < written_end);
        self.entries = self.entries[count..].to_vec();
        self.offsets.start = self.offsets.start.max(written_end);
        self.log_bytes = self.log_bytes.saturating_sub(written_log_bytes);
        self.last_frame.take_if(|(end, _)| *end <= written_end);
    }

    /// Adds a frame's entries, and returns its uncompressed length.
    fn add_frame(&mut self, seed: &HashSeed, frame: &FrameHeader, header: &BatchHeader, batch: &[u8]) -> u64 {
        let scanned = batch::scan_indexed_records(header, batch, |record| {
            // The log start may lie inside the first frame.
            if record.offset >= self.offsets.end {
                let hashes = [record.key.map(|key| seed.hash_key(key)), record.id.map(|id| seed.hash_id(id))];
                self.entries
                    .extend(hashes.into_iter().flatten().map(|hash| Entry { hash, offset: record.offset }));
            }
            ControlFlow::Continue(())
        });
        let bytes = scanned.max(frame.frame_len()) as u64;
        if frame.is_compacted || frame.base_offset > self.offsets.end {
            self.incomplete_end = frame.next_offset();
        }
        self.offsets.end = frame.next_offset();
        self.last_frame = Some((frame.next_offset(), frame.chain));
        self.log_bytes += bytes;
        bytes
    }
}

/// Returns the two headers and the batch of the first of the frames that a read returned.
pub(super) fn split_frame(frames: &[u8]) -> (FrameHeader, BatchHeader, &[u8]) {
    let header = FrameHeader::parse(frames).expect("the read checked the frame");
    let batch = &frames[frame::HEADER_LEN..header.frame_len()];
    (header, BatchHeader::parse(batch).expect("the frame's check parsed it"), batch)
}
