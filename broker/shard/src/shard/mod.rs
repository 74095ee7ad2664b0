//! One shard: its table of partitions, and the rounds in which it applies events to them.
//!
//! A partition does not know its shard. It returns tasks and outbound messages, and the shard passes them on.

mod closing;
pub(crate) mod maintenance;
pub(crate) mod opening;
mod replication;
pub(crate) mod slots;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use quire_engine::Time;
use quire_engine::replication::Progress;
use quire_host::clock::Now;
use quire_protocol::{BrokerId, TopicPartition};
use quire_storage::{JobDone, Journal, OpenSegments, ResourceShortage, SpaceFloor};

use crate::disk_health::WriteBlocker;
use crate::error::RequestError;
use crate::event::Event;
use crate::follower::credit::CreditPool;
use crate::leader::linger::Lingers;
use crate::maintenance::compacting::CompactionPass;
use crate::maintenance::idle::IdleLogs;
use crate::maintenance::journaling::JournaledLogs;
use crate::maintenance::producer_memory::{ProducerBudget, ProducerMemory};
use crate::maintenance::recovery_budget::{RecoveryBacklog, RecoveryBudget};
use crate::maintenance::scrubbing::ScrubSchedule;
use crate::metrics::ShardMetrics;
use crate::partition::Partition;
use crate::replica::limits::Limits;
use crate::shard::closing::{CloseReason, ShardShutdown, deleted_error};
use crate::shard::replication::FollowedLeaders;
use crate::shard::slots::{Slot, Slots};
use crate::store::Store;
use crate::task::producers::LoadedProducers;
use crate::task::{Task, TaskDone};

/// A partition's deadline that is at least this far away is not cancelled or postponed.
const KEPT_DEADLINE_DISTANCE_MIN: Duration = Duration::from_secs(1);

/// The state of one shard. It is synchronous and reads no clock. Outside this module, only the crate's tests use its fields.
#[derive(Debug)]
pub struct Shard {
    broker: BrokerId,
    pub(crate) store: Store,
    pub(crate) limits: Limits,
    pub(crate) slots: Slots,
    pub(crate) replication: FollowedLeaders,
    /// Partitions to process at the end of this round.
    touched: Vec<TopicPartition>,
    /// The tasks of the partition that is being processed. Only the memory outlasts a round.
    jobs: Vec<Task>,
    /// When partitions must be processed even if no event arrives.
    deadlines: BTreeSet<(Time, TopicPartition)>,
    /// The resource that each blocked log is short of. Outlives a reopening of the log.
    shortages: BTreeMap<TopicPartition, ResourceShortage>,
    retention_interval: Duration,
    pub(crate) retention_due: Time,
    /// The logs that the running retention check has yet to visit, the next one last.
    retention_pending: Vec<TopicPartition>,
    pub(crate) scrubbing: Option<ScrubSchedule>,
    /// Whether a log has found new holes since the thread last asked.
    has_new_holes: bool,
    compacting: CompactionPass,
    lingers: Lingers,
    journaled: JournaledLogs,
    pub(crate) idle: IdleLogs,
    backlog: RecoveryBacklog,
    floor: Option<SpaceFloor>,
    open_segments: Option<OpenSegments>,
    pub(crate) producer_memory: ProducerMemory,
    closing: Option<ShardShutdown>,
    pub(crate) metrics: Arc<ShardMetrics>,
}

/// The budgets that all shards of a broker share.
pub(crate) struct Budgets {
    pub(crate) floor: Option<SpaceFloor>,
    pub(crate) producers: Arc<ProducerBudget>,
    pub(crate) recovery: Arc<RecoveryBudget>,
    pub(crate) credit: Arc<CreditPool>,
    pub(crate) open_segments: OpenSegments,
}

impl Shard {
    /// Creates a shard without partitions.
    pub fn new(
        now: Now,
        broker: BrokerId,
        store: Store,
        retention_interval: Duration,
        limits: Limits,
        metrics: Arc<ShardMetrics>,
    ) -> Shard {
        Shard {
            broker,
            store,
            limits,
            slots: Slots::default(),
            replication: FollowedLeaders::new(),
            touched: Vec::new(),
            jobs: Vec::new(),
            deadlines: BTreeSet::new(),
            shortages: BTreeMap::new(),
            retention_interval,
            retention_due: now.time + retention_interval,
            retention_pending: Vec::new(),
            scrubbing: None,
            has_new_holes: false,
            compacting: CompactionPass::default(),
            lingers: Lingers::default(),
            journaled: JournaledLogs::default(),
            idle: IdleLogs::new(limits.idle_checkpoint_pause, limits.open_logs_max),
            backlog: RecoveryBacklog::new(RecoveryBudget::new(1)),
            floor: None,
            open_segments: None,
            producer_memory: ProducerMemory::new(ProducerBudget::new(usize::MAX, 1)),
            closing: None,
            metrics,
        }
    }

    /// Makes the logs that are opened from now on use the broker's journal.
    pub fn use_journal(&mut self, journal: Journal) {
        self.journaled.use_journal(journal);
    }

    /// Makes the shard count against the budgets of its broker. Call it before the first event.
    pub(crate) fn use_budgets(&mut self, budgets: &Budgets) {
        self.floor.clone_from(&budgets.floor);
        self.open_segments = Some(budgets.open_segments.clone());
        self.producer_memory = ProducerMemory::new(Arc::clone(&budgets.producers));
        self.backlog = RecoveryBacklog::new(Arc::clone(&budgets.recovery));
        self.replication.credit_pool = Arc::clone(&budgets.credit);
    }

    /// Applies one event. Appends, jobs and replies follow at the end of the round.
    pub fn apply(&mut self, now: Now, event: Event, tasks: &mut Vec<(TopicPartition, Task)>) {
        match event {
            Event::Produce(id, request) => match self.partition_to_write(id) {
                Ok(partition) => partition.produce(request),
                Err(error) => request.reply.refuse(error),
            },
            Event::Copy(id, request, reply) => match self.partition_to_write(id) {
                Ok(partition) => partition.copy(now, request, reply),
                Err(error) => drop(reply.send(Err(error))),
            },
            Event::Done(id, done) => self.on_task_done(now, id, done, tasks),
            Event::ReadFailed { partition, error } => {
                if let Some(Slot::Open { partition: open, .. }) = self.slots.get_mut(&partition) {
                    open.on_read_error(now, "a reader", &error);
                    self.mark_dirty(partition);
                    self.update_leader_link(now, partition);
                }
            }
            Event::Damaged { partition, what } => {
                if let Some(Slot::Open { partition: open, .. }) = self.slots.get_mut(&partition) {
                    open.on_damage(now, what);
                    self.mark_dirty(partition);
                    self.update_leader_link(now, partition);
                }
            }
            Event::Trim { partition, to } => {
                if let Some(Slot::Open { partition: open, end: None }) = self.slots.get_mut(&partition) {
                    open.trim(to);
                    self.mark_dirty(partition);
                }
            }
            Event::DescribeProducers { partition, only, reply } => {
                if let Some(Slot::Open { partition: open, end: None }) = self.slots.get(&partition)
                    && let Some(producers) = open.producers()
                {
                    // The client may have disconnected.
                    let _ = reply.send(producers.describe(only));
                }
            }
            Event::Handover { only, leaving, guard } => {
                for id in only.map_or_else(|| Vec::from_iter(self.slots.keys().copied()), |id| vec![id]) {
                    // Replies that wait now have a deadline.
                    if let Some(Slot::Open { partition, end: None }) = self.slots.get_mut(&id)
                        && partition.announce_handover(now, leaving.get(&id).copied(), &guard)
                    {
                        self.mark_dirty(id);
                    }
                }
            }
            Event::Ping(reply) => _ = reply.send(()),
            Event::Scrubbed(done) => self.on_scrubbed(now, done),
            Event::Open(shared) => self.open(shared, tasks),
            Event::Configure { partition, assignment, config } => match self.slots.get_mut(&partition) {
                Some(Slot::Open { partition: open, end: None }) => {
                    open.configure(now, assignment, config);
                    self.mark_dirty(partition);
                    self.update_leader_link(now, partition);
                }
                Some(Slot::Open { .. }) | None => {}
                Some(Slot::Failed { shared, .. }) => {
                    shared.withdraw_outdated_role(self.broker, &assignment);
                    shared.configure(assignment, config);
                    self.on_open_failure(partition, tasks);
                }
                Some(Slot::Opening { shared, .. } | Slot::Closing { shared }) => {
                    shared.withdraw_outdated_role(self.broker, &assignment);
                    shared.configure(assignment, config);
                }
            },
            Event::Follow { .. }
            | Event::Unfollow { .. }
            | Event::Progress { .. }
            | Event::Compacted { .. }
            | Event::LinkUp { .. }
            | Event::LinkDown { .. }
            | Event::FromLeader { .. }
            | Event::RepairResponse { .. }
            | Event::Refilled(..)
            | Event::DropReported { .. }
            | Event::ProposalAnswered { .. } => self.on_replication_event(now, event),
            Event::BrokerRemoved(broker) => self.replication.forget_leader(broker),
            Event::Remove { partition, done } => {
                self.close_partition(partition, CloseReason::Remove(vec![done]))
            }
            Event::Close { done } => self.close(done),
        }
    }

    /// First half of ending a round: appends queued batches and collects disk tasks, so that the disk is busy
    /// while replies are sent.
    pub fn write(&mut self, now: Now, tasks: &mut Vec<(TopicPartition, Task)>) {
        self.run_timers(now, tasks);
        self.release_lingering(now);
        let mut jobs = std::mem::take(&mut self.jobs);
        for at in 0..self.touched.len() {
            let id = self.touched[at];
            let Some(Slot::Open { partition, end }) = self.slots.get_mut(&id) else { continue };
            match end {
                None => partition.write(now, &mut self.lingers, &mut jobs),
                Some(CloseReason::Close) => partition.collect_closing_jobs(now, &mut jobs),
                Some(CloseReason::Remove(_)) => {}
            }
            let has_repair_failed = end.is_none() && partition.repair(now, &mut jobs);
            let (before, after) = partition.recount_producer_bytes();
            self.producer_memory.update(before, after, &self.metrics);
            self.has_new_holes |= partition.take_new_holes();
            // A closing partition's role no longer handles its deadline, which would fire again and again.
            let due = end.is_none().then(|| partition.deadline()).flatten();
            // Each write sets a deadline for lagging followers, and its commit clears that. So a distant deadline stays until it
            // fires, which is harmless, unless an earlier one replaces it.
            let is_kept = partition.scheduled.is_some_and(|scheduled| {
                end.is_none()
                    && scheduled >= now.time + KEPT_DEADLINE_DISTANCE_MIN
                    && due.is_none_or(|due| scheduled <= due)
            });
            if partition.scheduled != due && !is_kept {
                if let Some(earlier) = std::mem::replace(&mut partition.scheduled, due) {
                    self.deadlines.remove(&(earlier, id));
                }
                self.deadlines.extend(due.map(|due| (due, id)));
            }
            let journal_deadline = partition.journal_deadline();
            if std::mem::replace(&mut partition.listed_journal_deadline, journal_deadline) != journal_deadline
            {
                self.journaled.set_deadline(id, journal_deadline);
            }
            let backlog_bytes = RecoveryBacklog::round_down(partition.bytes_since_checkpoint());
            if std::mem::replace(&mut partition.listed_backlog_bytes, backlog_bytes) != backlog_bytes {
                self.backlog.set_bytes(id, backlog_bytes);
            }
            tasks.extend(jobs.drain(..).map(|job| (id, job)));
            match partition.shortage() {
                Some(shortage) => self.shortages.insert(id, shortage),
                None => self.shortages.remove(&id),
            };
            if has_repair_failed {
                self.update_leader_link(now, id);
                self.send_outbound(id);
            } else {
                self.replication.send_outbound(id, partition);
            }
        }
        self.jobs = jobs;
        self.evict_producers(now);
    }

    /// Second half of ending a round: wakes the replica streams, sends replies, and releases closing partitions that are idle.
    pub fn send_replies(&mut self, tasks: &mut Vec<(TopicPartition, Task)>) {
        self.replication.flush_progress();
        // Partitions that are touched during this pass stay for the next round.
        let count = self.touched.len();
        for at in 0..count {
            let id = self.touched[at];
            let Some(Slot::Open { partition, end }) = self.slots.get_mut(&id) else { continue };
            partition.is_touched = false;
            partition.send_replies();
            if end.is_some() && partition.is_idle() {
                self.release_if_idle(id, tasks);
            } else if partition.awaits_salvage() && partition.is_idle() {
                self.salvage(id, tasks);
            } else if end.is_none() && partition.is_repaired() {
                self.reopen_repaired(id, tasks);
            }
        }
        self.touched.drain(..count);
        self.finish_close();
    }

    /// Returns when the next round is due if no event arrives.
    pub fn deadline(&self) -> Option<Time> {
        let first = self.deadlines.first().map(|(due, _)| *due);
        let scrub = self.scrubbing.as_ref().and_then(ScrubSchedule::next_step_time);
        Time::earliest([
            first,
            scrub,
            self.journaled.next_check(),
            self.idle.deadline(),
            Some(self.retention_due),
            self.backlog.deadline(),
            self.lingers.deadline(),
        ])
    }

    /// Returns why some of the shard's logs cannot write, if any cannot.
    pub fn write_blocker(&self) -> Option<WriteBlocker> {
        self.shortages.values().map(|lack| WriteBlocker::from(*lack)).max()
    }

    /// Returns whether new holes were found since the last call.
    pub(crate) fn take_new_holes(&mut self) -> bool {
        std::mem::take(&mut self.has_new_holes)
    }

    pub(crate) fn metrics(&self) -> &ShardMetrics {
        &self.metrics
    }

    /// Returns a partition's log end and durable end, if its log is open.
    pub fn ends(&self, id: TopicPartition) -> Option<Progress> {
        match self.slots.get(&id) {
            Some(Slot::Open { partition, .. }) => Some(partition.end_offsets()),
            _ => None,
        }
    }

    /// Returns whether the shard has started to close.
    pub(crate) fn is_closing(&self) -> bool {
        self.closing.is_some()
    }

    /// Returns whether the shard has finished closing.
    pub fn is_closed(&self) -> bool {
        self.closing.as_ref().is_some_and(|closing| closing.done.is_none())
    }

    fn release_lingering(&mut self, now: Now) {
        let high_watermark = |id, group| match self.slots.get(&id) {
            Some(Slot::Open { partition, end: None }) => partition.leader_high_watermark(group),
            _ => None,
        };
        for id in self.lingers.release(now.time, high_watermark) {
            self.mark_dirty(id);
        }
    }

    pub(crate) fn span_of(&self, id: TopicPartition) -> tracing::Span {
        match self.slots.get(&id) {
            Some(Slot::Open { partition, .. }) => partition.shared().span(),
            Some(Slot::Opening { shared, .. } | Slot::Closing { shared } | Slot::Failed { shared, .. }) => {
                shared.span()
            }
            None => tracing::Span::none(),
        }
    }

    fn mark_dirty(&mut self, id: TopicPartition) {
        if let Some(Slot::Open { partition, .. }) = self.slots.get_mut(&id) {
            touch(&mut self.touched, id, partition);
        }
    }

    /// Returns an open partition, and schedules it for the end of the round.
    fn partition_to_write(&mut self, id: TopicPartition) -> Result<&mut Partition, RequestError> {
        match self.slots.get_mut(&id) {
            Some(Slot::Open { partition, .. }) => {
                touch(&mut self.touched, id, partition);
                Ok(partition)
            }
            // The partition was released since the handle was looked up, or is being reopened.
            _ if self.closing.is_some() => Err(RequestError::shutting_down()),
            Some(Slot::Opening { shared, .. } | Slot::Failed { shared, .. }) => Err(shared
                .state()
                .error()
                .unwrap_or_else(|| RequestError::unavailable("the log is being opened"))),
            _ => Err(deleted_error()),
        }
    }

    fn on_task_done(
        &mut self,
        now: Now,
        id: TopicPartition,
        done: TaskDone,
        tasks: &mut Vec<(TopicPartition, Task)>,
    ) {
        match done {
            TaskDone::Job(done) => self.on_job_done(now, id, done, None),
            TaskDone::Truncated(done, producers) => self.on_job_done(now, id, done, Some(*producers)),
            TaskDone::KeysLookedUp(done) => {
                if let Some(Slot::Open { partition, .. }) = self.slots.get_mut(&id) {
                    partition.on_key_lookup_done(now, *done);
                }
                self.mark_dirty(id);
            }
            TaskDone::Opened(opened) => self.on_log_opened(now, id, *opened, tasks),
            TaskDone::WrittenBack => {}
            TaskDone::Closed(result) => self.on_log_closed(id, &result),
        }
    }

    fn on_job_done(&mut self, now: Now, id: TopicPartition, done: JobDone, rebuilt: Option<LoadedProducers>) {
        if let Some(Slot::Open { partition, .. }) = self.slots.get_mut(&id) {
            partition.on_job_done(now, done, rebuilt);
            touch(&mut self.touched, id, partition);
        }
        self.compact_next(now);
        self.update_leader_link(now, id);
    }
}

/// Schedules a partition for the end of the round. The caller has looked the partition up.
fn touch(touched: &mut Vec<TopicPartition>, id: TopicPartition, partition: &mut Partition) {
    if !std::mem::replace(&mut partition.is_touched, true) {
        touched.push(id);
    }
}
