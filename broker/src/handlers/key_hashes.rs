//! Counts how many of a partition's newest keys each known partitioner would put there. No key leaves the broker.

use bytes::Bytes;
use quire_protocol::Offset;
use quire_protocol::batch::Records;
use quire_protocol::key_hash::KeyHashCounts;
use quire_protocol::transaction::IsolationLevel;
use quire_shard::PartitionHandle;
use quire_storage::{LogReader, ReadError, Residency, Slice};
use tokio::time::timeout;

use super::caller::Caller;
use super::offsets::{OPTIONAL_LOOKUP_TIME_MAX, look_up};
use super::reading::frames::split_frames;
use super::reading::{VisibleLog, archived};

/// So many distinct keys decide between the hashes, even in a topic with two partitions.
const KEYS_MAX: usize = 16;
/// The keys come from so many of the newest offsets.
const OFFSETS_MAX: u64 = 256;
/// If those have no key, the search goes back this far, and finally to the log start.
const SAMPLE_DISTANCES: [u64; 3] = [OFFSETS_MAX, 4096, u64::MAX];
/// These two limit the work for one sample, beyond its first batch.
const READ_BYTES_MAX: usize = 256 * 1024;
const RECORDS_MAX: usize = 4096;

/// Returns `None` if the log cannot be read.
pub(super) async fn count(caller: &Caller, partition: &PartitionHandle) -> Option<KeyHashCounts> {
    let id = partition.id();
    let partitions = caller.image().topic(id.topic)?.partitions.len() as u32;
    let count = move |keys: Vec<Bytes>| KeyHashCounts::of(&keys, id.partition, partitions);

    if partition.reader().log_start() < partition.reader().end_offset() {
        let read = move |log: &VisibleLog| newest_keys(&log.reader).map(count);
        return look_up(caller, partition, IsolationLevel::ReadUncommitted, read).await.ok();
    }
    let Some(log) = archived::open(caller, partition) else { return Some(KeyHashCounts::default()) };
    let newest = Box::pin(log.find_block(Offset(log.end.0 - 1), None));
    let (block, held) = timeout(OPTIONAL_LOOKUP_TIME_MAX, newest).await.ok()?.ok()??;
    let counted = quire_base::tasks::blocking(move || {
        let _held = held;
        let offsets = block.offsets();
        let from = Offset(offsets.end.0.saturating_sub(OFFSETS_MAX)).max(offsets.start);
        count(distinct_keys(&block.read(from..offsets.end, READ_BYTES_MAX, IsolationLevel::ReadUncommitted)))
    });
    Some(counted.await)
}

/// Includes uncommitted records, because a new leader's high watermark may be far behind.
fn newest_keys(reader: &LogReader) -> Result<Vec<Bytes>, ReadError> {
    let (start, end) = (reader.log_start(), reader.end_offset());
    let mut samples =
        Vec::from_iter(SAMPLE_DISTANCES.map(|distance| Offset(end.0.saturating_sub(distance)).max(start)));
    samples.dedup();
    for from in samples {
        let keys = distinct_keys(&reader.read(from, READ_BYTES_MAX, end, Residency::Any)?);
        if !keys.is_empty() {
            return Ok(keys);
        }
    }
    Ok(Vec::new())
}

fn distinct_keys(slice: &Slice) -> Vec<Bytes> {
    let frames = split_frames(slice).filter(|frame| !frame.batch_header.is_control);
    let records =
        frames.filter_map(|frame| Records::open(&frame.batch_header, &frame.batch()).ok()).flatten();

    let mut keys = Vec::new();
    for key in records.take(RECORDS_MAX).filter_map(|record| record.ok()?.key) {
        // librdkafka gives an empty key any partition.
        if !key.is_empty() && !keys.contains(&key) {
            keys.push(key);
        }
        if keys.len() == KEYS_MAX {
            break;
        }
    }
    keys
}
