//! Values that the unit tests of several modules share.

use std::sync::Arc;

use quire_protocol::batch::{BatchBuilder, BatchHeader};
use quire_protocol::frame::{Chain, Digest, FrameHeader, FrameSeed, Placement};
use quire_protocol::{LeaderEpoch, Offset, PartitionIndex, Timestamp, TopicId, TopicPartition};

use crate::consumer::{ConsumedRecord, PartitionToRead};
use crate::metadata::TopicMetadata;

pub(crate) fn test_partition(partition: u32) -> TopicPartition {
    TopicPartition { topic: TopicId([7; 16]), partition: PartitionIndex(partition) }
}

/// Returns a record of topic `t` without key, value or headers.
pub(crate) fn test_record(partition: u32, offset: u64) -> ConsumedRecord {
    ConsumedRecord {
        topic: "t".into(),
        partition: PartitionIndex(partition),
        offset: Offset(offset),
        timestamp: Timestamp(0),
        key: None,
        value: None,
        headers: Vec::new(),
    }
}

/// Returns a partition that is resumed at `offset`, with high watermark 9.
pub(crate) fn partition_to_read(topic: &Arc<TopicMetadata>, partition: u32, offset: u64) -> PartitionToRead {
    PartitionToRead {
        topic: Arc::clone(topic),
        partition: PartitionIndex(partition),
        reached: Offset(offset).into(),
        high_watermark: Offset(9),
        is_new: false,
        is_chosen: false,
    }
}

/// Seals a batch as a leader in epoch 0 does. Returns the frame and its chain hash.
pub(crate) fn seal_frame(
    partition: u32,
    offset: u64,
    chain: &Chain,
    builder: BatchBuilder,
) -> (Vec<u8>, Chain) {
    seal_batch(partition, offset, chain, builder.finish().expect("it compresses").to_vec())
}

/// As [`seal_frame`], for a finished batch.
pub(crate) fn seal_batch(partition: u32, offset: u64, chain: &Chain, mut batch: Vec<u8>) -> (Vec<u8>, Chain) {
    let header = BatchHeader::check(&batch).expect("just built");
    let placement = Placement {
        base_offset: Offset(offset),
        leader_epoch: LeaderEpoch(0),
        append_time: Timestamp(1),
        durable_floor: Offset(0),
        digest: Digest::Crc32c,
    };
    let frame =
        FrameHeader::seal(FrameSeed::new(test_partition(partition)), chain, placement, &header, &mut batch);
    ([frame.encode().as_slice(), &batch].concat(), frame.chain)
}
