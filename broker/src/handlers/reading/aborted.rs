//! Relates the frames of one read to its aborted transactions.

use bytes::Bytes;
use quire_protocol::aborted::AbortedTransactions;
use quire_protocol::batch::{BatchHeader, replace_records};
use quire_protocol::frame::{self, FrameHeader, FrameSeed};
use quire_storage::Slice;

/// A frame that was read from a log.
pub(super) struct StoredFrame {
    pub(super) header: FrameHeader,
    pub(super) batch_header: BatchHeader,
    /// The whole frame.
    bytes: Bytes,
}

impl StoredFrame {
    pub(super) fn batch(&self) -> Bytes {
        self.bytes.slice(frame::HEADER_LEN..)
    }
}

/// Returns the frames of a read one by one.
pub(super) fn split_frames(slice: &Slice) -> impl Iterator<Item = StoredFrame> {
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

/// Replaces each aborted batch with one that has no records, as compaction would. This serves clients that cannot skip them.
pub(crate) fn remove_aborted_records(slice: &mut Slice, aborted: &AbortedTransactions, seed: FrameSeed) {
    if aborted.is_empty() {
        return;
    }
    let frames = split_frames(slice).map(|frame| {
        if frame.batch_header.is_control || aborted.find(&frame.batch_header).is_none() {
            return frame.bytes;
        }
        let empty = replace_records(&frame.batch_header, &frame.batch(), []);
        let header = BatchHeader::parse(&empty).expect("it was just built");
        [&frame.header.compacted(seed, &header, &empty).encode()[..], &empty].concat().into()
    });
    let frames: Vec<Bytes> = frames.collect();
    slice.bytes = frames.iter().map(Bytes::len).sum();
    slice.frames = frames;
}
