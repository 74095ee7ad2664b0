//! Decides how many records are in flight, and when the open batches leave.
//!
//! The open batches leave after each half of the window, so that the run never waits for a linger with all its records in flight. Keyed
//! records spread that half over all partitions, and a broker's cost follows the number of batches. So the window grows for a topic with
//! many partitions.

use std::time::Duration;

use quire_protocol::limits;

/// The records that each partition should get in one window.
const RECORDS_PER_PARTITION: usize = 256;
/// A larger window holds only the records that the brokers acknowledge in this time, so that none times out on a slow network.
const QUEUE_TIME_MAX: Duration = Duration::from_secs(2);
/// A producer without free memory sends small batches, so a larger window leaves some of it free.
const BYTES_MAX: usize = limits::PRODUCER_MEMORY_BYTES_DEFAULT / 4 * 3;
/// The producer's memory for a record beyond its key, value and headers, rounded up.
const RECORD_OVERHEAD_BYTES: usize = 32;

pub(super) struct Window {
    partitions: usize,
    records_max: usize,
    /// The records since the open batches last left.
    unsent_records: usize,
    unsent_bytes: usize,
}

impl Window {
    pub(super) fn new(partitions: usize) -> Window {
        Window {
            partitions,
            records_max: limits::PRODUCE_OUTSTANDING_RECORDS,
            unsent_records: 0,
            unsent_bytes: 0,
        }
    }

    pub(super) fn has_room(&self, outstanding: usize) -> bool {
        outstanding < self.records_max
    }

    /// Counts an enqueued record, and returns whether the open batches must leave.
    pub(super) fn add(&mut self, record_bytes: usize) -> bool {
        self.unsent_records += 1;
        self.unsent_bytes += record_bytes + RECORD_OVERHEAD_BYTES;
        self.unsent_records >= self.records_max / 2
    }

    /// Sizes the window again, after the open batches have left. The arguments describe the whole run.
    pub(super) fn on_sent(&mut self, acknowledged: u64, elapsed: Duration) {
        let in_time = u128::from(acknowledged) * QUEUE_TIME_MAX.as_millis() / elapsed.as_millis().max(1);
        let in_memory = BYTES_MAX / (self.unsent_bytes / self.unsent_records);
        let wanted = (self.partitions * RECORDS_PER_PARTITION).min(in_time as usize).min(in_memory);
        self.records_max = wanted.max(limits::PRODUCE_OUTSTANDING_RECORDS);
        (self.unsent_records, self.unsent_bytes) = (0, 0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn window_grows_only_for_many_partitions_small_records_and_a_quick_cluster() {
        let second_half = |partitions, record_bytes, per_second| {
            let mut window = Window::new(partitions);
            while !window.add(record_bytes) {}
            window.on_sent(per_second, Duration::from_secs(1));
            (1..).find(|_| window.add(record_bytes))
        };
        assert_eq!(second_half(1000, 100, 500_000), Some(128_000));
        assert_eq!(second_half(8, 100, 500_000), Some(32_768));
        assert_eq!(second_half(1000, 480, 500_000), Some(49_152));
        assert_eq!(second_half(1000, 100, 3000), Some(32_768));
    }
}
