//! Finds and checks frames in one segment, for one read.

use std::fmt::Display;
use std::io;
use std::ops::Range;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use quire_protocol::frame::{self, FrameError, FrameHeader};
use quire_protocol::ids::Offset;

use super::{Residency, Result, Slice};
use crate::deferred::DeferredFrames;
use crate::disk::DiskFile;
use crate::error::ReadError;
use crate::frames::{self, FrameCursor, FrameSource, WalkError};
use crate::mmap::Mapping;
use crate::recovery;
use crate::segment::Segment;
use crate::shared::SharedLog;

/// Bytes read at once to find a frame: about one index interval. This limits map accesses too, because the
/// kernel walks every requested page.
const SEEK_CHUNK_BYTES: u64 = 16 * 1024;

const SHORT_FILE_MESSAGE: &str = "the segment ends before this offset";

pub(super) struct SegmentView<'a> {
    pub(super) shared: &'a SharedLog,
    pub(super) segment: &'a Arc<Segment>,
    pub(super) residency: Residency,
    /// The segment's readable length when the read started.
    pub(super) end: u64,
    /// Bytes from here on were written recently. They are read at once, also if the kernel does not report them in the page cache.
    pub(super) recent_from: u64,
    /// The segment's map, if files can be mapped and this one is open.
    pub(super) map: Option<Mapping>,
    /// The frames that the file lacked when the read started.
    deferred: Option<Arc<DeferredFrames>>,
}

impl FrameSource for SegmentView<'_> {
    type Error = ReadError;

    fn bytes(&self, range: Range<u64>) -> Result<Bytes> {
        let Some(deferred) = self.deferred.as_ref().filter(|deferred| deferred.position < range.end) else {
            return self.file_bytes(range);
        };

        let mut bytes = BytesMut::with_capacity((range.end - range.start) as usize);
        if range.start < deferred.position {
            let written = self.file_bytes(range.start..deferred.position)?;
            // Another process has truncated the file.
            if (written.len() as u64) < deferred.position - range.start {
                return Ok(written);
            }
            bytes.extend_from_slice(&written);
        }
        deferred.copy_to(&range, &mut bytes);
        Ok(bytes.freeze())
    }
}

impl<'a> SegmentView<'a> {
    pub(super) fn new(
        shared: &'a SharedLog,
        segment: &'a Arc<Segment>,
        residency: Residency,
    ) -> Result<SegmentView<'a>> {
        let end = segment.position();
        let recent_from = segment.recent_position(shared.recent_from());
        let deferred = segment.deferred();
        let mut source = SegmentView { shared, segment, residency, end, recent_from, map: None, deferred };
        let is_recent = recent_from < end;
        if residency == Residency::Any && !is_recent {
            shared.open_old_segment(segment).map_err(|error| source.io_error(error))?;
        }
        // An old segment is mapped only after a thread that may block has opened it.
        if is_recent || segment.is_open() {
            let map = segment.map(end, || shared.open_file(segment));
            source.map = map.map_err(|error| source.io_error(error))?;
        }
        if !segment.has_index() {
            if residency == Residency::Resident {
                return Err(ReadError::NotResident);
            }
            recovery::load_index(shared, segment).map_err(|error| source.io_error(error))?;
        }
        Ok(source)
    }

    /// Creates a view that only builds errors, for bytes that were read elsewhere.
    pub(super) fn for_errors(
        shared: &'a SharedLog,
        segment: &'a Arc<Segment>,
        residency: Residency,
    ) -> SegmentView<'a> {
        let end = segment.position();
        SegmentView { shared, segment, residency, end, recent_from: end, map: None, deferred: None }
    }

    /// Reads whole frames, starting with the one that holds `from`.
    pub(super) fn read_from(&self, from: Offset, max_bytes: usize, below: Offset) -> Result<Slice> {
        if let Some(place) = self.segment.find_last_append(from).filter(|place| *place < self.end) {
            return self.read_frames(place, from, max_bytes, below);
        }
        // In the rare case that the index was released since it was loaded, search from the start.
        let start = self.segment.find_offset(from).unwrap_or(0);
        let found =
            self.find_frame(start, from).and_then(|(place, header)| match header.base_offset <= from {
                true => self.read_frames(place, from, max_bytes, below).map(Some),
                // Either a compaction gap, or damage that looks like one.
                false => Ok(None),
            });
        match found {
            // An unchecked, damaged header may have made the search skip an intact frame.
            Ok(None) | Err(ReadError::Corrupt { .. }) => {
                let place = self.find_frame_checked(start, from)?;
                self.read_frames(place, from, max_bytes, below)
            }
            Ok(Some(slice)) => Ok(slice),
            Err(error) => Err(error),
        }
    }

    /// Finds the first frame that reaches `from`, following unchecked headers.
    fn find_frame(&self, start: u64, from: Offset) -> Result<(u64, FrameHeader)> {
        let mut walk = self.cursor_at(start);
        loop {
            match walk.next_header() {
                Ok(Some(found)) if found.1.last_offset() >= from => return Ok(found),
                Ok(Some(_)) => {}
                Ok(None) => return Err(self.corruption_error(from, self.end, SHORT_FILE_MESSAGE)),
                Err(WalkError::Read(error)) => return Err(error),
                Err(WalkError::Frame { position, error }) => {
                    return Err(self.corruption_error(from, position, error));
                }
            }
        }
    }

    /// Finds the frame that holds `from`, or the one after a compaction gap, following only intact frames.
    pub(super) fn find_frame_checked(&self, start: u64, from: Offset) -> Result<u64> {
        let mut walk = self.cursor_at(start);
        let mut damage = None;
        loop {
            match walk.next_frame(self.shared.seed) {
                Ok(Some((_, header, _))) if header.last_offset() < from => damage = None,
                Ok(Some((position, header, _))) if header.base_offset <= from => return Ok(position),
                // Without damage before it, the gap can only come from compaction.
                Ok(Some((position, header, _))) if header.is_compacted && damage.is_none() => {
                    return Ok(position);
                }
                Ok(_) => {
                    return Err(
                        damage.unwrap_or_else(|| self.corruption_error(from, self.end, SHORT_FILE_MESSAGE))
                    );
                }
                Err(WalkError::Read(error)) => return Err(error),
                Err(WalkError::Frame { position, error }) => {
                    let behind =
                        frames::skip_bad_frame(self, self.shared.seed, position..self.end, |_| true)?;
                    let next = frames::find_intact_frame(self, self.shared.seed, behind..self.end)?;
                    walk.seek(next.map_or(self.end, |(intact, _)| intact));
                    damage = Some(self.corruption_error(from, position, error));
                }
            }
        }
    }

    /// Reads whole frames from `start`, the position of the frame that holds `from`.
    fn read_frames(&self, start: u64, from: Offset, max_bytes: usize, below: Offset) -> Result<Slice> {
        let want = max_bytes.max(frame::HEADER_LEN + frame::BATCH_PREFIX_LEN) as u64;
        let mut bytes = self.bytes(start..(start + want).min(self.end))?;
        // An empty slice would mean that no frame exists yet, and the caller would repeat the read forever.
        if bytes.is_empty() {
            return Err(self.corruption_error(from, start, SHORT_FILE_MESSAGE));
        }
        // Read more only if the first frame is incomplete. A complete one is checked once, with the others.
        if FrameHeader::parse(&bytes).is_ok_and(|first| first.frame_len() > bytes.len())
            && let Err(FrameError::Short { need, .. }) = FrameHeader::check(self.shared.seed, &bytes)
            && start + need as u64 <= self.end
        {
            bytes = self.bytes(start..start + need as u64)?;
        }
        let (taken, next_offset) = self.check_frames(&bytes, start, from, below)?;
        bytes.truncate(taken);
        let frames = if taken == 0 { Vec::new() } else { vec![bytes] };
        Ok(Slice { frames, bytes: taken, next_offset })
    }

    /// Starts reading a range into the page cache, without waiting. Skips it if both ends are cached: the
    /// rest most likely is too, and the kernel would only walk the pages.
    pub(super) fn will_need(&self, range: Range<u64>) -> Result<()> {
        let is_resident = |at: u64| self.map.as_ref().is_some_and(|map| map.is_resident(&(at..at + 1)));
        if is_resident(range.start) && is_resident(range.end.saturating_sub(1)) {
            return Ok(());
        }
        let file = self.shared.open_old_segment(self.segment).map_err(|error| self.io_error(error))?;
        file.will_need(range);
        Ok(())
    }

    pub(super) fn io_error(&self, source: io::Error) -> ReadError {
        let log_start = self.shared.log_start();
        // A damaged segment ends at its damage, so it can hold the log start although it ends there.
        let starts_in_later_segment = self.shared.segments().iter().any(|later| {
            self.segment.base_offset() < later.base_offset() && later.base_offset() <= log_start
        });
        match source.kind() {
            // Retention deleted the segment meanwhile.
            _ if self.segment.end() <= log_start && starts_in_later_segment => {
                ReadError::OutOfRange { log_start, end: self.shared.end() }
            }
            io::ErrorKind::NotFound => {
                self.corruption_error(self.segment.base_offset(), 0, "the file is missing")
            }
            // The file was truncated during the read.
            io::ErrorKind::UnexpectedEof => {
                self.corruption_error(self.segment.base_offset(), 0, "the file is too short")
            }
            _ => ReadError::Io { segment: self.segment.file_name(), source },
        }
    }

    /// Returns the length of the leading whole, intact frames below `below`, and the offset after them.
    fn check_frames(&self, bytes: &[u8], start: u64, from: Offset, below: Offset) -> Result<(usize, Offset)> {
        let (mut taken, mut next) = (0, from);
        while taken < bytes.len() {
            let position = start + taken as u64;
            let header = match FrameHeader::check(self.shared.seed, &bytes[taken..]) {
                Ok(header) => header,
                // The frame extends beyond the requested bytes.
                Err(FrameError::Short { .. }) if taken > 0 => break,
                Err(error) if taken == 0 => return Err(self.corruption_error(next, position, error)),
                // Serve the intact frames first; the next read reports the damage.
                Err(_) => break,
            };
            let follows = if taken == 0 {
                header.last_offset() >= from && (header.base_offset <= from || header.is_compacted)
            } else {
                header.follows(next)
            };
            if !follows && taken == 0 {
                return Err(self.corruption_error(next, position, "the frame there holds other offsets"));
            }
            if !follows {
                break;
            }
            if header.next_offset() > below {
                if taken == 0 {
                    // Compaction removed everything before this frame, so the reader can advance to it.
                    next = header.base_offset.min(below).max(from);
                }
                break;
            }
            taken += header.frame_len();
            next = header.next_offset();
        }
        Ok((taken, next))
    }

    pub(super) fn cursor_at(&self, start: u64) -> FrameCursor<'_, Self> {
        FrameCursor::new(self, start..self.end, SEEK_CHUNK_BYTES)
    }

    fn file_bytes(&self, range: Range<u64>) -> Result<Bytes> {
        let map = self.map.as_ref();
        let is_recent = range.start >= self.recent_from;
        // A few recent pages are read whether they are resident or not, so asking would only add a system call.
        let is_small_tail = is_recent && range.end - range.start <= SEEK_CHUNK_BYTES;
        if !is_small_tail && let Some(bytes) = map.and_then(|map| map.resident_slice(range.clone())) {
            return Ok(bytes);
        }
        if !is_recent && self.residency == Residency::Resident {
            return Err(ReadError::NotResident);
        }
        if let Some(bytes) = map.and_then(|map| map.slice(range.clone())) {
            return Ok(bytes);
        }
        self.read(range).map_err(|error| self.io_error(error))
    }

    fn read(&self, range: Range<u64>) -> io::Result<Bytes> {
        let file = self.shared.open_old_segment(self.segment)?;
        match read_all(&*file, range.clone()) {
            // Another process truncated the file. Serve the rest; the cut frame is reported as damaged.
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
                let len = file.len()?;
                read_all(&*file, range.start..range.end.min(len.max(range.start)))
            }
            read => read,
        }
    }

    pub(super) fn corruption_error(&self, offset: Offset, position: u64, what: impl Display) -> ReadError {
        ReadError::Corrupt { offset, segment: self.segment.file_name(), position, what: what.to_string() }
    }
}

fn read_all(file: &dyn DiskFile, range: Range<u64>) -> io::Result<Bytes> {
    let mut bytes = vec![0; (range.end - range.start) as usize];
    file.read_exact_at(range.start, &mut bytes)?;
    Ok(bytes.into())
}
