//! Frames that belong to a segment and are not in its file yet. The log's next sync writes them ([`crate::log`]'s `direct.rs`).

use std::io::{self, IoSlice};
use std::ops::Range;

use bytes::{Bytes, BytesMut};
use quire_protocol::ids::Offset;

use crate::disk::DiskFile;

/// The last frames of the active segment.
#[derive(Debug)]
pub(crate) struct DeferredFrames {
    /// The position of the first frame in the segment.
    pub(crate) position: u64,
    /// The end offset of the frames that the file has.
    pub(crate) offset: Offset,
    pub(crate) frames: Vec<Bytes>,
}

impl DeferredFrames {
    pub(crate) fn write_to(&self, file: &dyn DiskFile) -> io::Result<()> {
        let slices = Vec::from_iter(self.frames.iter().map(|frame| IoSlice::new(frame)));
        file.write_uncached(self.position, &slices)
    }

    /// Appends the part of the frames that lies in this range of the segment.
    pub(crate) fn copy_to(&self, range: &Range<u64>, output: &mut BytesMut) {
        let mut start = self.position;
        for frame in &self.frames {
            let end = start + frame.len() as u64;
            let [from, to] = [range.start, range.end].map(|position| position.clamp(start, end) - start);
            output.extend_from_slice(&frame[from as usize..to as usize]);
            start = end;
        }
    }

    /// Returns a copy that does not hold the memory in which the frames were received.
    pub(crate) fn detached(&self) -> DeferredFrames {
        DeferredFrames { frames: vec![self.frames.concat().into()], ..*self }
    }
}
