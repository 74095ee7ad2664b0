//! Presents a mirror's frames to native consumers, whose protocol has no copied flag.

use bytes::Bytes;
use quire_protocol::batch::{BatchHeader, narrow_bridge};
use quire_protocol::frame::{FrameHeader, FrameSeed};
use quire_storage::Slice;

use super::frames::split_frames;

/// Returns the bytes of a read without the flag, and with the same length. A frame whose batch no producer could have written is
/// flagged as compacted instead. Consumers verify the chain of all others.
pub fn without_copied_flags(slice: Slice, seed: FrameSeed) -> Vec<Bytes> {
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

#[cfg(test)]
mod tests {
    use quire_protocol::batch::bridges;
    use quire_protocol::frame::{Chain, Digest, HEADER_LEN, Placement};
    use quire_protocol::{LeaderEpoch, Offset, PartitionIndex, Timestamp, TopicId, TopicPartition};
    use quire_shard::testing::test_batch;

    use super::*;

    #[test]
    fn consumers_get_a_gap_for_a_bridge_and_can_verify_the_next_frame() {
        let seed = FrameSeed::new(TopicPartition { topic: TopicId([1; 16]), partition: PartitionIndex(0) });
        let bridge = bridges(Offset::ZERO..Offset(2_000_000)).next().expect("the range is not empty");
        let mut stored = Vec::new();
        let mut chain = Chain::START;
        let mut next_offset = Offset::ZERO;
        for mut batch in [bridge.to_vec(), test_batch("v").to_vec()] {
            let at = Placement {
                base_offset: next_offset,
                leader_epoch: LeaderEpoch(1),
                append_time: Timestamp(1),
                durable_floor: next_offset,
                digest: Digest::Crc32c,
            };
            let frame = FrameHeader::seal(
                seed,
                &chain,
                at,
                &BatchHeader::parse(&batch).expect("it was built"),
                &mut batch,
            );
            stored.extend(FrameHeader { is_copied: true, ..frame }.resealed(seed, &batch).encode());
            stored.extend(batch);
            (chain, next_offset) = (frame.chain, frame.next_offset());
        }
        let bytes = stored.len();
        let sent =
            without_copied_flags(Slice { frames: vec![stored.into()], bytes, next_offset }, seed).concat();
        let first = FrameHeader::check(seed, &sent).expect("it is intact");
        let rest = &sent[first.frame_len()..];
        let second = FrameHeader::check(seed, rest).expect("it is intact");
        let fields =
            [first, second].map(|it| (it.base_offset.0, it.last_offset_delta, it.is_copied, it.is_compacted));
        assert_eq!(fields, [(1_999_999, 0, false, true), (2_000_000, 0, false, false)]);
        assert_eq!((second.chain_after(&first.chain, &rest[HEADER_LEN..]), sent.len()), (chain, bytes));
    }
}
