//! Iterates over frames from an offset on, for callers that rebuild state from the log.

use std::collections::VecDeque;

use bytes::Bytes;
use quire_protocol::frame::FrameHeader;
use quire_protocol::ids::Offset;
use quire_protocol::limits;

use super::{LogReader, Residency};
use crate::error::ReadError;
use crate::producers::ProducerSnapshot;

/// An iterator over checked frames, up to the current log end. Blocks on the disk, and ends after an error.
#[derive(Debug)]
pub struct Frames {
    reader: LogReader,
    next: Offset,
    /// Frames that were read and not returned yet.
    ahead: VecDeque<(FrameHeader, Bytes)>,
    has_failed: bool,
}

impl LogReader {
    /// Iterates from the frame that holds `from`, or from the log start if that is later.
    pub fn frames_since(&self, from: Offset) -> Frames {
        let next = from.max(self.log_start());
        Frames { reader: self.clone(), next, ahead: VecDeque::new(), has_failed: false }
    }

    /// Loads the stored producer snapshot, unless it is ahead of the log. Replay [`Self::frames_since`] its
    /// offset to bring it up to date. Blocks on the disk.
    ///
    /// # Errors
    /// If the file exists and cannot be read.
    pub fn producers(&self) -> std::io::Result<Option<ProducerSnapshot>> {
        let stored = ProducerSnapshot::load(&*self.shared.disk, &self.shared.dir)?;
        Ok(stored.filter(|stored| stored.covers <= self.end_offset()))
    }
}

impl Frames {
    fn fill_buffer(&mut self) -> Result<(), ReadError> {
        let end = self.reader.end_offset();
        if self.next >= end {
            return Ok(());
        }
        let slice = self.reader.read(self.next, limits::READ_BYTES_MAX, end, Residency::Any)?;
        for mut bytes in slice.frames {
            while !bytes.is_empty() {
                let header = FrameHeader::parse(&bytes).expect("it was checked when it was read");
                self.ahead.push_back((header, bytes.split_to(header.frame_len())));
            }
        }
        self.next = slice.next_offset;
        Ok(())
    }
}

impl Iterator for Frames {
    type Item = Result<(FrameHeader, Bytes), ReadError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.ahead.is_empty()
            && !self.has_failed
            && let Err(error) = self.fill_buffer()
        {
            self.has_failed = true;
            return Some(Err(error));
        }
        self.ahead.pop_front().map(Ok)
    }
}
