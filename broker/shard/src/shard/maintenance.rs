//! Starts the work that the timers and the schedules of [`crate::maintenance`] find due.

use quire_engine::Time;
use quire_engine::producer::{Eviction, plan_evictions};
use quire_host::clock::Now;
use quire_protocol::TopicPartition;
use quire_storage::{ResourceShortage, ScrubStepResult};

use crate::handle::is_damage;
use crate::maintenance::scrubbing::{ScrubOptions, ScrubSchedule};
use crate::shard::Shard;
use crate::shard::opening::OpenRecovery;
use crate::shard::slots::Slot;
use crate::task::{SCRUB_STEP_BYTES, ScrubDone, ScrubStep, Task};

/// The most logs whose retention one round checks, so that requests are served in between.
pub(crate) const RETENTION_ROUND_LOGS: usize = 256;

impl Shard {
    /// Touches partitions whose deadline has passed. Periodically applies retention and retries failed logs.
    pub(super) fn run_timers(&mut self, now: Now, tasks: &mut Vec<(TopicPartition, Task)>) {
        while let Some((due, id)) = self.deadlines.first().copied().filter(|(due, _)| *due <= now.time) {
            self.deadlines.remove(&(due, id));
            if let Some(Slot::Open { partition, .. }) = self.slots.get_mut(&id) {
                partition.scheduled = None;
            }
            self.mark_dirty(id);
        }
        while let Some(id) = self.journaled.take_due(now.time) {
            self.mark_dirty(id);
        }
        self.serve_due_idle_logs(now.time);
        self.request_due_checkpoints(now.time);
        if self.retention_due > now.time {
            return;
        }
        if self.retention_pending.is_empty() {
            self.retention_pending.extend(self.slots.keys().rev());
            self.recount_producer_memory();
            self.start_idle_check();
        }
        let due = self
            .retention_pending
            .split_off(self.retention_pending.len().saturating_sub(RETENTION_ROUND_LOGS));
        for id in due.iter().rev() {
            if matches!(self.slots.get(id), Some(Slot::Open { partition, end: None }) if partition.needs_reopen())
            {
                self.reopen(*id, tasks);
            }
        }
        for id in due.iter().rev() {
            let Some(slot) = self.slots.get_mut(id) else { continue };
            match slot {
                Slot::Open { partition, end: None } => {
                    partition.apply_retention(now, &mut self.idle);
                    if !std::mem::replace(&mut partition.is_touched, true) {
                        self.touched.push(*id);
                    }
                }
                Slot::Failed { shared, recovery: OpenRecovery::Retry } => {
                    let shared = shared.clone();
                    *slot = Slot::Opening { shared: shared.clone(), end: None };
                    tasks.push((*id, self.open_task(&shared)));
                }
                Slot::Open { .. } | Slot::Opening { .. } | Slot::Closing { .. } | Slot::Failed { .. } => {}
            }
        }
        if self.retention_pending.is_empty() {
            self.retention_due = now.time + self.retention_interval;
            self.compacting.start_pass(self.slots.keys().copied());
            self.compact_next(now);
            self.journaled.maintain(tasks);
        }
    }

    /// Starts a retention check: finds out how many logs should give up their descriptors.
    fn start_idle_check(&mut self) {
        let is_open =
            |slot: &&Slot| matches!(slot, Slot::Open { partition, .. } if partition.has_open_file());
        let open_logs = self.slots.values().filter(is_open).count();
        let is_exhausted = self.shortages.values().any(|shortage| *shortage == ResourceShortage::Resources);
        self.idle.start_check(open_logs, is_exhausted);
    }

    /// Closes or marks the waiting logs whose turn has come.
    fn serve_due_idle_logs(&mut self, now: Time) {
        while let Some(id) = self.idle.checkpoints.take_due(now) {
            if let Some(Slot::Open { partition, end: None }) = self.slots.get_mut(&id)
                && partition.close_files_if_unused()
            {
                self.idle.checkpoints.on_turn(now);
                self.mark_dirty(id);
            }
        }
        while let Some(id) = self.idle.markers.take_due(now) {
            if let Some(Slot::Open { partition, end: None }) = self.slots.get_mut(&id) {
                partition.request_synced_marker();
                self.idle.markers.on_turn(now);
                self.mark_dirty(id);
            }
        }
    }

    /// Requests the checkpoints that keep the broker within its budget.
    fn request_due_checkpoints(&mut self, now: Time) {
        while let Some(id) = self.backlog.take_due(now) {
            if let Some(Slot::Open { partition, .. }) = self.slots.get_mut(&id) {
                partition.listed_backlog_bytes = 0;
                partition.request_checkpoint();
                self.mark_dirty(id);
            }
        }
    }

    /// Starts the next compaction that is due, unless one is running.
    pub(super) fn compact_next(&mut self, now: Now) {
        if let Some(current) = self.compacting.current()
            && let Some(Slot::Open { partition, end: None }) = self.slots.get(&current)
            && partition.is_compacting()
        {
            return;
        }

        while let Some(id) = self.compacting.next_log() {
            let Some(Slot::Open { partition, end: None }) = self.slots.get_mut(&id) else { continue };
            let is_split = partition.split(now);
            let is_merge = !is_split && !partition.shared().config().cleanup.compacts();
            let may_start = !is_merge || self.compacting.may_merge();
            if is_split || (may_start && partition.compact(now)) {
                self.compacting.on_started(id, is_merge);
                self.mark_dirty(id);
                return;
            }
        }
    }

    /// Counts the producer state of all partitions again, which drops those that were closed.
    fn recount_producer_memory(&mut self) {
        let mut used = 0;
        for slot in self.slots.values_mut() {
            if let Slot::Open { partition, .. } = slot {
                used += partition.recount_producer_bytes().1;
            }
        }
        self.producer_memory.on_recounted(used, &self.metrics);
    }

    /// Evicts producers if the broker is beyond its budget, and this shard beyond its share.
    pub(super) fn evict_producers(&mut self, now: Now) {
        if !self.producer_memory.should_evict() {
            return;
        }
        self.recount_producer_memory();
        let Some(wanted_bytes) = self.producer_memory.bytes_to_evict() else { return };

        let held = self.slots.iter().filter_map(|(id, slot)| match slot {
            Slot::Open { partition, .. } => Some((*id, partition.evictable_producer_bytes())),
            _ => None,
        });
        let plan = plan_evictions(held, wanted_bytes);
        let mut evicted = 0;
        for Eviction { partition: id, owner, bytes } in plan.iter().copied() {
            if let Some(Slot::Open { partition, .. }) = self.slots.get_mut(&id) {
                evicted += partition.evict_producers(owner, bytes);
            }
        }

        self.recount_producer_memory();
        self.producer_memory.on_evicted();
        self.metrics.producers_evicted.increment(evicted as u64);
        if let Some(largest) = plan.iter().max_by_key(|eviction| eviction.bytes)
            && let Some(Slot::Open { partition, .. }) = self.slots.get(&largest.partition)
            && evicted > 0
        {
            self.producer_memory.warn_of_eviction(now.time, evicted, partition.shared());
        }
    }

    /// Starts scrubbing, which is off until this is called.
    pub fn scrub(&mut self, now: Now, options: ScrubOptions) {
        self.scrubbing = ScrubSchedule::start(now.time, options);
    }

    /// Returns the next piece of a log to check for damage, if a check is due.
    pub fn take_scrub(&mut self, now: Now) -> Option<ScrubStep> {
        let scrubbing = self.scrubbing.as_mut()?;
        if scrubbing.next_step_time()? > now.time {
            return None;
        }
        if self.closing.is_some() {
            scrubbing.stop();
            return None;
        }

        let found = self.slots.iter_from(scrubbing.next_partition()).find_map(|(id, slot)| match slot {
            Slot::Open { partition, end: None } => Some((*id, partition.scrub_reader()?)),
            _ => None,
        });
        let Some((partition, reader)) = found else {
            scrubbing.on_pass_done(now.time);
            return None;
        };
        Some(scrubbing.start_step(partition, reader))
    }

    /// Handles the result of checking one piece of a log for damage.
    pub(super) fn on_scrubbed(&mut self, now: Now, done: ScrubDone) {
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
