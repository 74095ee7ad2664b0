//! A shard rereads its logs one by one at a limited rate, to find damage while other replicas are intact.
//!
//! One thread runs all shards' steps in turn, so scrubbing never delays other disk work. Results are events.

use std::time::Duration;

use quire_engine::Time;
use quire_protocol::{PartitionIndex, TopicId, TopicPartition};
use quire_storage::{LogReader, Scrub};

use crate::task::ScrubStep;

/// Sorts before every other partition.
const LOWEST_PARTITION: TopicPartition =
    TopicPartition { topic: TopicId([0; 16]), partition: PartitionIndex(0) };
/// Minimum time between steps, because even a step that reads little has a cost.
const STEP_PAUSE_MIN: Duration = Duration::from_millis(5);

/// Settings of the background check of logs for damage (scrubbing).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ScrubOptions {
    /// The read rate; 0 disables scrubbing.
    pub bytes_per_second: u64,
    /// Minimum time between the starts of two passes over all logs.
    pub interval: Duration,
}

#[derive(Debug)]
pub(crate) struct ScrubSchedule {
    options: ScrubOptions,
    /// When the current pass started.
    began: Time,
    /// The position of the next step; `None` at the start of a pass.
    at: Option<(TopicPartition, Scrub)>,
    /// When the next step is due; `None` while one is running.
    due: Option<Time>,
}

impl ScrubSchedule {
    /// Starts the first pass, unless scrubbing is disabled.
    pub(crate) fn start(now: Time, options: ScrubOptions) -> Option<ScrubSchedule> {
        let is_wanted = options.bytes_per_second > 0;
        is_wanted.then_some(ScrubSchedule { options, began: now, at: None, due: Some(now) })
    }

    pub(crate) fn next_step_time(&self) -> Option<Time> {
        self.due
    }

    /// Returns the lowest partition that the current pass has not finished. The shard need not have it.
    pub(crate) fn next_partition(&self) -> TopicPartition {
        self.at.map_or(LOWEST_PARTITION, |(partition, _)| partition)
    }

    /// Returns the next step in this log. No other step is due until its result arrives.
    pub(crate) fn start_step(&mut self, partition: TopicPartition, reader: LogReader) -> ScrubStep {
        let begun = self.at.filter(|(id, _)| *id == partition).map(|(_, scrub)| scrub);
        self.due = None;
        ScrubStep { partition, reader, scrub: begun.unwrap_or_default() }
    }

    pub(crate) fn stop(&mut self) {
        self.due = None;
    }

    /// Schedules the next step after one that read `bytes`. `rest` is where that partition continues.
    pub(crate) fn on_step_done(
        &mut self,
        now: Time,
        partition: TopicPartition,
        bytes: u64,
        rest: Option<Scrub>,
    ) {
        let nanos = u128::from(bytes) * 1_000_000_000 / u128::from(self.options.bytes_per_second);
        let pause = Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX)).max(STEP_PAUSE_MIN);
        self.due = Some(now + pause);
        // If nothing of this log is left to check, continue with the next partition.
        self.at = Some(rest.map_or((next_partition_id(partition), Scrub::new()), |rest| (partition, rest)));
    }

    pub(crate) fn on_pass_done(&mut self, now: Time) {
        let due = (self.began + self.options.interval).max(now + STEP_PAUSE_MIN);
        self.due = Some(due);
        self.began = due;
        self.at = None;
    }
}

fn next_partition_id(id: TopicPartition) -> TopicPartition {
    let mut next = id;
    match id.partition.0.checked_add(1) {
        Some(partition) => next.partition.0 = partition,
        None => {
            next.topic.0 = (u128::from_be_bytes(id.topic.0).wrapping_add(1)).to_be_bytes();
            next.partition.0 = 0;
        }
    }
    next
}
