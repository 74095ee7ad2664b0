//! Wakes the logs whose frames must leave the broker's journal, so that its ring can wrap.
//!
//! A busy log finds that out with its next append. This is for the others.

use std::collections::BTreeSet;
use std::time::Duration;

use quire_engine::Time;
use quire_protocol::TopicPartition;
use quire_storage::{Journal, WriteBack};
use rustc_hash::FxHashMap;

use crate::task::Task;

/// How often an idle shard checks how far other shards have moved the ring.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// A shard's logs that have frames in the journal.
#[derive(Debug, Default)]
pub(crate) struct JournaledLogs {
    journal: Option<Journal>,
    /// The journal's position at which each log syncs its segments.
    deadlines: FxHashMap<TopicPartition, u64>,
    /// The logs that were not woken for their deadline yet.
    waiting: BTreeSet<(u64, TopicPartition)>,
    checked_at: Time,
}

impl JournaledLogs {
    pub(crate) fn use_journal(&mut self, journal: Journal) {
        self.journal = Some(journal);
    }

    pub(crate) fn journal(&self) -> Option<&Journal> {
        self.journal.as_ref()
    }

    pub(crate) fn set_deadline(&mut self, id: TopicPartition, deadline: Option<u64>) {
        let before = match deadline {
            Some(deadline) => self.deadlines.insert(id, deadline),
            None => self.deadlines.remove(&id),
        };
        if before != deadline {
            if let Some(before) = before {
                self.waiting.remove(&(before, id));
            }
            self.waiting.extend(deadline.map(|deadline| (deadline, id)));
        }
    }

    /// Returns the next log whose deadline the ring has reached.
    pub(crate) fn take_due(&mut self, now: Time) -> Option<TopicPartition> {
        self.checked_at = now;
        let (deadline, _) = self.waiting.first()?;
        let is_due = *deadline <= self.journal.as_ref()?.position();
        is_due.then(|| self.waiting.pop_first()).flatten().map(|(_, id)| id)
    }

    pub(crate) fn next_check(&self) -> Option<Time> {
        (!self.waiting.is_empty()).then(|| self.checked_at + CHECK_INTERVAL)
    }

    /// Forgets a log that the shard has released without closing it. A write-back syncs its segments.
    pub(crate) fn on_log_removed(&mut self, id: TopicPartition, tasks: &mut Vec<(TopicPartition, Task)>) {
        self.set_deadline(id, None);
        tasks
            .extend(self.journal.as_ref().and_then(|journal| journal.write_back_of(id)).map(write_back_task));
    }

    /// Collects the write-backs for all logs of the broker that have entries and are not open.
    pub(crate) fn maintain(&self, tasks: &mut Vec<(TopicPartition, Task)>) {
        tasks.extend(self.journal.iter().flat_map(Journal::maintain).map(write_back_task));
    }
}

fn write_back_task(write_back: WriteBack) -> (TopicPartition, Task) {
    (write_back.partition(), Task::WriteBack(write_back))
}
