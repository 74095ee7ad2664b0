//! Starts the work that is due at the end of a round.

use quire_host::clock::Now;
use quire_protocol::TopicPartition;

use crate::shard::Shard;
use crate::shard::opening::OpenRecovery;
use crate::shard::slots::Slot;
use crate::task::Task;

/// The most logs whose retention one round checks, so that requests are served in between.
pub(crate) const RETENTION_ROUND_LOGS: usize = 256;

impl Shard {
    /// Touches partitions whose deadline has passed. Periodically applies retention and retries failed logs.
    pub(crate) fn run_timers(&mut self, now: Now, tasks: &mut Vec<(TopicPartition, Task)>) {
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
}
