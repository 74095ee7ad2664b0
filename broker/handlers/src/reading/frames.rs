//! Splits a read into its frames.

use std::ops::Range;

use bytes::Bytes;
use quire_protocol::Offset;
use quire_protocol::batch::{BatchHeader, Records};
use quire_protocol::frame::{self, FrameHeader};
use quire_storage::Slice;

/// A frame that was read from a log.
pub(crate) struct StoredFrame {
    pub(crate) header: FrameHeader,
    pub(crate) batch_header: BatchHeader,
    /// The whole frame.
    bytes: Bytes,
}

impl StoredFrame {
    pub(crate) fn offsets(&self) -> Range<Offset> {
        self.header.base_offset..self.header.next_offset()
    }

    /// Returns the offsets that have a record, in ascending order. All offsets of a malformed batch count.
    pub(crate) fn record_spans(&self) -> Vec<Range<Offset>> {
        let of_records = || {
            let records = Records::open(&self.batch_header, &self.batch()).ok()?;
            records
                .map(|record| record.ok().map(|record| record.offset..Offset(record.offset.0 + 1)))
                .collect()
        };
        let compacted = if self.batch_header.is_whole() { None } else { of_records() };
        compacted.unwrap_or_else(|| vec![self.offsets()])
    }

    pub(crate) fn batch(&self) -> Bytes {
        self.bytes.slice(frame::HEADER_LEN..)
    }
}

/// Returns the frames of a read one by one.
pub(crate) fn split_frames(slice: &Slice) -> impl Iterator<Item = StoredFrame> {
    slice.frames.iter().cloned().flat_map(|mut rest| {
        std::iter::from_fn(move || {
            (!rest.is_empty()).then(|| {
                let header = FrameHeader::parse(&rest).expect("it was checked when it was read");
                let bytes = rest.split_to(header.frame_len());
                let batch_header =
                    BatchHeader::parse(&bytes[frame::HEADER_LEN..]).expect("it was checked when it was read");
                StoredFrame { header, batch_header, bytes }
            })
        })
    })
}
