//! Presents a mirror's frames to native consumers, whose protocol has no copied flag.

use bytes::Bytes;
use quire_protocol::batch::{BatchHeader, narrow_bridge};
use quire_protocol::frame::{FrameHeader, FrameSeed};
use quire_storage::Slice;

use super::aborted::split_frames;

/// Returns the bytes of a read without the flag, and with the same length. A frame whose batch no producer could have written is
/// flagged as compacted instead. Consumers verify the chain of all others.
pub(crate) fn without_copied_flags(slice: Slice, seed: FrameSeed) -> Vec<Bytes> {
    if !slice.batches().any(|(frame, _)| frame.is_copied) {
        return slice.frames;
    }
    let pieces = split_frames(&slice).flat_map(|frame| {
        let batch = narrow_bridge(frame.batch());
        let sent = BatchHeader::parse(&batch).expect("it was checked when it was read");
        let header = FrameHeader {
            is_copied: false,
            is_compacted: frame.header.is_compacted || !sent.is_whole() || sent.delete_horizon.is_some(),
            base_offset: sent.base_offset,
            last_offset_delta: sent.last_offset_delta,
            ..frame.header
        };
        [Bytes::copy_from_slice(&header.resealed(seed, &batch).encode()), batch]
    });
    pieces.collect()
}
