//! A shard rereads its logs one by one at a limited rate, to find damage while other replicas are intact.
//!
//! One thread runs all shards' steps in turn, so scrubbing never delays other disk work. Results are events.

use std::time::Duration;

use quire_engine::Time;
use quire_host::clock::Now;
use quire_protocol::{PartitionIndex, TopicId, TopicPartition};
use quire_storage::{Scrub, ScrubStepResult};

use crate::handle::is_damage;
use crate::shard::Shard;
use crate::shard::slots::Slot;
use crate::task::{SCRUB_STEP_BYTES, ScrubDone, ScrubStep};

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

    /// Schedules the next step after one that read `bytes`. `rest` is where that partition continues.
    fn on_step_done(&mut self, now: Time, partition: TopicPartition, bytes: u64, rest: Option<Scrub>) {
        let nanos = u128::from(bytes) * 1_000_000_000 / u128::from(self.options.bytes_per_second);
        let pause = Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX)).max(STEP_PAUSE_MIN);
        self.due = Some(now + pause);
        // If nothing of this log is left to check, continue with the next partition.
        self.at = Some(rest.map_or((next_partition_id(partition), Scrub::new()), |rest| (partition, rest)));
    }

    fn on_pass_done(&mut self, now: Time) {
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

impl Shard {
    /// Starts scrubbing, which is off until this is called.
    pub fn scrub(&mut self, now: Now, options: ScrubOptions) {
        self.scrubbing = ScrubSchedule::start(now.time, options);
    }

    /// Returns the next piece of a log to check for damage, if a check is due.
    pub fn take_scrub(&mut self, now: Now) -> Option<ScrubStep> {
        let scrubbing = self.scrubbing.as_mut()?;
        scrubbing.due.filter(|due| *due <= now.time)?;
        if self.closing.is_some() {
            scrubbing.due = None;
            return None;
        }
        let from = scrubbing.at.map(|(partition, _)| partition);
        let found =
            self.slots.iter_from(from.unwrap_or(LOWEST_PARTITION)).find_map(|(id, slot)| match slot {
                Slot::Open { partition, end: None } => Some((*id, partition.scrub_reader()?)),
                _ => None,
            });
        let Some((partition, reader)) = found else {
            scrubbing.on_pass_done(now.time);
            return None;
        };
        let begun = scrubbing.at.filter(|(id, _)| *id == partition).map(|(_, scrub)| scrub);
        scrubbing.due = None;
        Some(ScrubStep { partition, reader, scrub: begun.unwrap_or_else(Scrub::new) })
    }

    /// Handles the result of checking one piece of a log for damage.
    pub(crate) fn on_scrubbed(&mut self, now: Now, done: ScrubDone) {
        let ScrubDone { partition: id, result } = done;
        let (bytes, rest) = match &result {
            Ok(ScrubStepResult { bytes, rest }) => (*bytes, *rest),
            Err((_, rest)) => (SCRUB_STEP_BYTES, *rest),
        };
        self.metrics.scrubbed_bytes.increment(if result.is_ok() { bytes } else { 0 });
        if let Some(scrubbing) = &mut self.scrubbing {
            scrubbing.on_step_done(now.time, id, bytes, rest);
        }
        let Err((error, _)) = result else { return };
        let Some(Slot::Open { partition, .. }) = self.slots.get_mut(&id) else { return };
        if !is_damage(&error, partition.shared().is_replicated()) {
            tracing::error!(partition = %partition.shared(), %error, "cannot read the log to check it");
            return;
        }
        self.metrics.scrub_damage.increment(1);
        partition.on_read_error(now, "reading it again", &error);
        self.mark_dirty(id);
    }
}
