//! Limits reading to the records that a drain can finish in time.
//!
//! A drain may have to finish every unfinished record. It takes at most as long as the longest queue of one key, plus the time in which
//! the workers finish all records together. Each of the two gets a third of the drain timeout.

use std::time::Duration;

use super::unfinished::KeyQueue;

/// The longest queue of a key until the handler has finished any record of the partition.
const KEY_RECORDS_FIRST: u32 = 16;
/// The longest queue of a key until the handler has finished one of that queue, because the key may be much slower than the others.
const KEY_RECORDS_UNMEASURED: usize = 128;

/// The limits of one partition.
#[derive(Debug, Clone, Copy)]
pub(super) struct ReadAhead {
    budget: Duration,
    record_time: Duration,
}

impl ReadAhead {
    /// `record_time` is the handler's average time for the partition's records, if it is known.
    pub(super) fn new(drain_timeout: Duration, record_time: Option<Duration>) -> ReadAhead {
        let budget = drain_timeout / 3;
        ReadAhead { budget, record_time: record_time.unwrap_or(budget / KEY_RECORDS_FIRST) }
    }

    /// Returns the most unfinished records of a partition that shares the workers with others. Every worker can have a record.
    pub(super) fn records_max(&self, workers: usize, partitions: usize) -> usize {
        let per_worker = self.budget.as_nanos() / self.record_time.as_nanos().max(1);
        let records = per_worker.saturating_mul(workers as u128) / partitions as u128;
        usize::try_from(records).unwrap_or(usize::MAX).max(workers)
    }

    /// Returns whether reading must wait for this key. One record never stops it, so that slow handlers still run concurrently.
    #[inline]
    pub(super) fn is_key_full(&self, queue: &KeyQueue) -> bool {
        let time = queue.record_time.map_or(self.record_time, |time| time.max(self.record_time));
        queue.records > 1 && time.as_nanos() * queue.records as u128 >= self.budget.as_nanos()
            || queue.record_time.is_none() && queue.records >= KEY_RECORDS_UNMEASURED
    }
}
