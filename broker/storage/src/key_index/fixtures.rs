//! Logs for the tests of lookups.

use std::path::Path;
use std::sync::Arc;

use quire_protocol::batch::{BatchBuilder, BatchHeader, Compression, Record, TimestampType};
use quire_protocol::ids::{LeaderEpoch, Offset, PartitionIndex, Timestamp, TopicId, TopicPartition};

use crate::disk::SimDisk;
use crate::{AppendContext, JobOptions, Log, LogOptions, NewBatch};

/// Opens an empty log with a key index.
pub(super) fn open_indexed(options: LogOptions) -> Log {
    open_indexed_on(Arc::new(SimDisk::new(1)), options)
}

pub(super) fn open_indexed_on(disk: Arc<SimDisk>, options: LogOptions) -> Log {
    let partition = TopicPartition { topic: TopicId([1; 16]), partition: PartitionIndex(0) };
    let options = LogOptions { has_key_index: true, ..options };
    Log::open(disk, Path::new("/log"), partition, options).expect("new").0
}

/// Appends the records as one batch.
pub(super) fn append(log: &mut Log, records: impl IntoIterator<Item = Record>) {
    let mut builder = BatchBuilder::new(Compression::None);
    for record in records {
        builder.push(&record, Timestamp(0)).expect("small");
    }
    let bytes = builder.finish().expect("uncompressed");

    let mut batches =
        vec![NewBatch { header: BatchHeader::check(&bytes).expect("built"), bytes: bytes[..].into() }];
    let at = AppendContext {
        leader_epoch: LeaderEpoch(0),
        now: Timestamp(0),
        may_set_back: false,
        high_watermark: Offset::ZERO,
        timestamp_type: TimestampType::CreateTime,
    };
    while let Err(refused) = log.append(batches, at) {
        batches = refused.batches;
        log.run_jobs(JobOptions { sync: false });
    }
}
