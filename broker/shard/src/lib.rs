//! Shards: threads that own partitions exclusively.
//!
//! In each round a shard applies all ready events, writes each partition's batches with one call, hands
//! blocking disk work to the flushers, and sends the replies that are due. Producers on one partition thus
//! share a write and a sync, and a shard's state needs no lock.
//!
//! - From outside: `partitions` finds a partition's `handle`, which sends a `request` and gets a `reply`.
//! - The loop: `event` lists the inputs, `router` delivers them, `doorbell` wakes the thread, `run` collects
//!   them, [`Shard`] applies them.
//! - One `partition`: `core` has its log and health, `leading` and `following` are its roles, `waiters` its
//!   pending replies. Batches with a condition wait in `conditional` for a `key_lookup`. `producer_memory` bounds the
//!   producer state of all partitions.
//! - Other brokers: `replication` tracks followed leaders, `link` has the mailboxes of the streams, `credit` their flow control.
//! - The disk: the threads of `flush` run each `task`, `scrubbing` looks for damage, `repair` fills the holes, `health` tracks whether
//!   the broker can write, `salvage` rebuilds a log after an unclean election. Small syncs share a commit in the `journal_writer`, and
//!   `journaling` wakes the logs that must sync their segments. `idle` decides on the checkpoints of idle logs, and `recovery_budget`
//!   on those of busy ones.
//! - The archive: `archived` applies its head, and `resuming` is the role of a new leader whose log does not continue it.
//! - `assign` gives each partition its `assignment` from the metadata. `pool` starts and stops everything.
//!
//! The broker gives shards a [`clock`] and the [`metadata_log`], and passes each [`error`] on to its client. The active controller
//! runs the [`catalog_writer`]. The crate is internal to the broker, and any release may change it.
#![forbid(unsafe_code)]

pub mod catalog_writer;
pub mod clock;
pub mod error;
pub mod feed;
pub mod metadata_log;
// This is no feature, because tests that turn one on would compile the broker again.
pub mod testing;

mod admission;
mod archived;
mod assign;
mod assignment;
mod compacting;
mod conditional;
mod copying;
mod core;
mod credit;
mod doorbell;
mod event;
mod fair_queue;
mod flush;
mod following;
mod going_back;
mod handle;
mod handover;
mod health;
mod idle;
mod image_change;
mod journal_writer;
mod journaling;
mod key_lookup;
mod leading;
mod linger;
mod link;
mod metrics;
mod missing;
mod pace;
mod partition;
mod partitions;
mod pool;
mod producer_memory;
mod producers;
mod recovery_budget;
mod refill;
mod removals;
mod repair;
mod replication;
mod reply;
mod request;
mod resuming;
mod router;
mod run;
mod salvage;
mod scrubbing;
mod slots;
mod task;
mod task_queue;
#[cfg(test)]
mod tests;
mod unseen_epochs;
mod waiters;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use quire_engine::Time;
use quire_engine::replication::{Completeness, Progress};
use quire_protocol::advice::Sentence;
use quire_protocol::{BrokerId, ErrorCode, TopicId, TopicPartition, command, sentence};
use quire_storage::disk::Disk;
use quire_storage::{CloseError, JobDone, OpenError, RecoveryReport, ResourceShortage, SpaceFloor};
use tokio::sync::oneshot;

use crate::clock::Now;
pub use crate::core::Limits;
use crate::error::RequestError;
pub use crate::metrics::ShardMetrics;
pub use assign::{may_remove_replica, remove_topic};
pub use assignment::Assignment;
use compacting::CompactionPass;
pub use event::{Closed, Event, FetchedFrames, Outcome, Outgoing, SlotProgress};
pub use handle::not_leader_error;
pub use handle::{PartitionHandle, PartitionRole, PartitionState, SharedPartition, Watermarks};
pub use health::DiskHealth;
pub use health::{SlowDisk, WriteBlocker};
use idle::IdleLogs;
use journaling::JournaledLogs;
pub use link::{Downlink, ForFollower, SlotMessage, Uplink};
use partition::{OpenedPartition, Partition};
pub use partitions::LatePartitions;
pub use partitions::Partitions;
pub use pool::{Shards, ShardsOptions};
use producer_memory::{ProducerBudget, ProducerMemory};
use producers::LoadedProducers;
use recovery_budget::{RecoveryBacklog, RecoveryBudget};
pub use refill::fetch_refill;
pub use repair::{Holes, RepairFrames};
use replication::FollowedLeaders;
pub use reply::{OnceReply, ProduceReply, Reply, ReplyCollector};
pub use request::{CopyContent, CopyReply, CopyRequest, Permit, ProduceRequest};
pub use resuming::{RefillData, RefillRequest};
pub use router::Router;
pub use scrubbing::ScrubOptions;
use scrubbing::ScrubSchedule;
pub use task::{OpenedLog, SalvageEnd, ScrubDone, ScrubStep, Task, TaskDone};

/// The most logs whose retention one round checks, so that requests are served in between.
const RETENTION_ROUND_LOGS: usize = 256;

/// The location of a broker's logs.
#[derive(Debug, Clone)]
pub struct Store {
    /// The file system.
    pub disk: Arc<dyn Disk>,
    /// The directory that holds the logs: `<data>/topics`.
    pub dir: PathBuf,
}

impl Store {
    fn topic_dir(&self, topic: TopicId) -> PathBuf {
        self.dir.join(topic.to_string())
    }

    fn partition_dir(&self, id: TopicPartition) -> PathBuf {
        quire_storage::log_dir(&self.dir, id)
    }
}

/// The state of one shard. It is synchronous and reads no clock.
#[derive(Debug)]
pub struct Shard {
    broker: BrokerId,
    store: Store,
    limits: Limits,
    slots: slots::Slots,
    replication: FollowedLeaders,
    /// Partitions to process at the end of this round.
    touched: Vec<TopicPartition>,
    /// When partitions must be processed even if no event arrives.
    deadlines: BTreeSet<(Time, TopicPartition)>,
    /// The resource that each blocked log is short of. Outlives a reopening of the log.
    shortages: BTreeMap<TopicPartition, ResourceShortage>,
    retention_interval: Duration,
    retention_due: Time,
    /// The logs that the running retention check has yet to visit, the next one last.
    retention_pending: Vec<TopicPartition>,
    scrubbing: Option<ScrubSchedule>,
    /// Whether a log has found new holes since the thread last asked.
    has_new_holes: bool,
    compacting: CompactionPass,
    journaled: JournaledLogs,
    idle: IdleLogs,
    backlog: RecoveryBacklog,
    floor: Option<SpaceFloor>,
    producer_memory: ProducerMemory,
    closing: Option<ShardShutdown>,
    metrics: Arc<ShardMetrics>,
}

#[derive(Debug)]
enum Slot {
    Opening {
        shared: Arc<handle::SharedPartition>,
        end: Option<CloseReason>,
    },
    Open {
        partition: Box<Partition>,
        end: Option<CloseReason>,
    },
    /// A disk I/O thread is closing the partition's log.
    Closing {
        shared: Arc<handle::SharedPartition>,
    },
    /// The partition's log could not be opened.
    Failed {
        shared: Arc<handle::SharedPartition>,
        recovery: OpenRecovery,
    },
}

/// How a log that could not be opened can be recovered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum OpenRecovery {
    /// Open it again later: the operating system failed, for example for lack of space or file descriptors.
    Retry,
    /// Create a new log, which is fetched from the leader or salvaged after an unclean election.
    Replace,
    /// The operator must act: the directory holds another partition's log.
    Manual,
}

/// Why a partition is being closed.
#[derive(Debug)]
enum CloseReason {
    /// It was deleted, moved to other brokers, or both. The senders are notified once no file is in use.
    Remove(Vec<oneshot::Sender<()>>),
    Close,
}

#[derive(Debug)]
struct ShardShutdown {
    done: Option<oneshot::Sender<Closed>>,
    closed: Closed,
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
            slots: slots::Slots::default(),
            replication: FollowedLeaders::new(),
            touched: Vec::new(),
            deadlines: BTreeSet::new(),
            shortages: BTreeMap::new(),
            retention_interval,
            retention_due: now.time + retention_interval,
            retention_pending: Vec::new(),
            scrubbing: None,
            has_new_holes: false,
            compacting: CompactionPass::default(),
            journaled: JournaledLogs::default(),
            idle: IdleLogs::new(limits.idle_checkpoint_pause, limits.open_logs_max),
            backlog: RecoveryBacklog::new(RecoveryBudget::new(1)),
            floor: None,
            producer_memory: ProducerMemory::new(ProducerBudget::new(usize::MAX, 1)),
            closing: None,
            metrics,
        }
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
            Event::Handover { only, guard } => {
                for id in only.map_or_else(|| Vec::from_iter(self.slots.keys().copied()), |id| vec![id]) {
                    // Replies that wait now have a deadline.
                    if let Some(Slot::Open { partition, end: None }) = self.slots.get_mut(&id)
                        && partition.announce_handover(now, &guard)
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
        let mut jobs = Vec::new();
        for at in 0..self.touched.len() {
            let id = self.touched[at];
            let Some(Slot::Open { partition, end }) = self.slots.get_mut(&id) else { continue };
            match end {
                None => partition.write(now, &mut jobs),
                Some(CloseReason::Close) => partition.collect_closing_jobs(now, &mut jobs),
                Some(CloseReason::Remove(_)) => {}
            }
            let has_repair_failed = end.is_none() && partition.repair(now, &mut jobs);
            let (before, after) = partition.recount_producer_bytes();
            self.producer_memory.update(before, after, &self.metrics);
            self.has_new_holes |= partition.take_new_holes();
            // A closing partition's role no longer handles its deadline, which would fire again and again.
            let due = end.is_none().then(|| partition.deadline()).flatten();
            if partition.scheduled != due {
                if let Some(earlier) = std::mem::replace(&mut partition.scheduled, due) {
                    self.deadlines.remove(&(earlier, id));
                }
                self.deadlines.extend(due.map(|due| (due, id)));
            }
            self.journaled.set_deadline(id, partition.journal_deadline());
            self.backlog.set_bytes(id, partition.bytes_since_checkpoint());
            tasks.extend(jobs.drain(..).map(|job| (id, job)));
            match partition.shortage() {
                Some(shortage) => self.shortages.insert(id, shortage),
                None => self.shortages.remove(&id),
            };
            if has_repair_failed {
                self.update_leader_link(now, id);
            }
            self.send_outbound(id);
        }
        self.evict_producers(now);
    }

    /// Second half of ending a round: wakes the replica streams, sends replies, and releases closing partitions that are idle.
    pub fn send_replies(&mut self, tasks: &mut Vec<(TopicPartition, Task)>) {
        self.replication.flush_progress();
        for id in std::mem::take(&mut self.touched) {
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
        self.finish_close();
    }

    /// Returns when the next round is due if no event arrives.
    pub fn deadline(&self) -> Option<Time> {
        let first = self.deadlines.first().map(|(due, _)| *due);
        let scrub = self.scrubbing.as_ref().and_then(ScrubSchedule::next_step_time);
        [first, scrub, self.journaled.next_check(), self.idle.deadline(), Some(self.retention_due)]
            .into_iter()
            .flatten()
            .chain(self.backlog.deadline())
            .min()
    }

    /// Returns why some of the shard's logs cannot write, if any cannot.
    pub fn write_blocker(&self) -> Option<WriteBlocker> {
        self.shortages.values().map(|lack| WriteBlocker::from(*lack)).max()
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

    /// Returns whether the shard has finished closing.
    pub fn is_closed(&self) -> bool {
        self.closing.as_ref().is_some_and(|closing| closing.done.is_none())
    }

    fn span_of(&self, id: TopicPartition) -> tracing::Span {
        match self.slots.get(&id) {
            Some(Slot::Open { partition, .. }) => partition.shared().span(),
            Some(Slot::Opening { shared, .. } | Slot::Closing { shared } | Slot::Failed { shared, .. }) => {
                shared.span()
            }
            None => tracing::Span::none(),
        }
    }

    fn mark_dirty(&mut self, id: TopicPartition) {
        if let Some(Slot::Open { partition, .. }) = self.slots.get_mut(&id)
            && !std::mem::replace(&mut partition.is_touched, true)
        {
            self.touched.push(id);
        }
    }

    /// Returns an open partition, and schedules it for the end of the round.
    fn partition_to_write(&mut self, id: TopicPartition) -> Result<&mut Partition, RequestError> {
        match self.slots.get_mut(&id) {
            Some(Slot::Open { partition, .. }) => {
                if !std::mem::replace(&mut partition.is_touched, true) {
                    self.touched.push(id);
                }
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

    fn open(&mut self, shared: Arc<handle::SharedPartition>, tasks: &mut Vec<(TopicPartition, Task)>) {
        let id = shared.id;
        if self.closing.is_some() {
            shared.publish_state(PartitionState::Closed);
            return;
        }
        tasks.push((id, self.open_task(&shared)));
        let earlier = self.slots.insert(id, Slot::Opening { shared, end: None });
        assert!(earlier.is_none(), "a partition is assigned once");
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
        }
        self.mark_dirty(id);
        self.compact_next(now);
        self.update_leader_link(now, id);
    }

    fn on_log_opened(
        &mut self,
        now: Now,
        id: TopicPartition,
        opened: Result<OpenedLog, OpenError>,
        tasks: &mut Vec<(TopicPartition, Task)>,
    ) {
        let Some(Slot::Opening { shared, end }) = self.slots.remove(&id) else {
            unreachable!("only a partition being opened has its log opened");
        };
        let slot = match opened {
            Ok(OpenedLog { log, report, producers, salvage }) => {
                report_recovery(&shared, &report);
                shared.unseen_epochs.on_opened(log.leader_epoch());
                // A reopened log may have had no room to persist that it is suspect.
                let is_suspect = report.is_suspect || shared.is_marked_suspect();
                if is_suspect {
                    shared.mark_suspect();
                }
                let broker = self.broker;
                let limits = self.limits;
                let metrics = self.metrics.clone();
                let trust = match is_suspect {
                    false => Completeness::Trusted,
                    true if salvage.is_some() || !shared.is_replicated() => Completeness::Suspect,
                    true => Completeness::Unreported(None),
                };
                let shortage = self.shortages.get(&id).copied();
                let opened = OpenedPartition { log, producers, trust, shortage, salvage };
                let mut partition = Box::new(Partition::open(now, broker, limits, shared, opened, metrics));
                partition.check_producers_complete(now);
                if let Some(end) = &end {
                    partition.reject_writes(closing_error(end));
                }
                Slot::Open { partition, end }
            }
            Err(error) => {
                let mut what = Sentence::new(&error);
                let is_missing = matches!(error, OpenError::Missing { .. });
                if is_missing {
                    shared.mark_missing();
                    if !shared.is_replicated() {
                        let topic = shared.topic_name();
                        let partition = id.partition;
                        what = sentence!(
                            "{what}. To accept the loss: {}",
                            command!("topic elect {} --unclean {}", topic, partition)
                        );
                    }
                }
                let (failed, recovery) = match error {
                    OpenError::Io { .. } => (PartitionState::Failed { what }, OpenRecovery::Retry),
                    OpenError::Missing { .. }
                    | OpenError::ManifestMissing { .. }
                    | OpenError::ManifestDamaged { .. } => {
                        (PartitionState::Lost { what }, OpenRecovery::Replace)
                    }
                    OpenError::WrongPartition { .. } => (PartitionState::Lost { what }, OpenRecovery::Manual),
                };
                // Logged once, however often the open is retried.
                if *shared.state() != failed {
                    if !is_missing {
                        tracing::error!(partition = %shared, %error, "cannot open the partition's log");
                    }
                    shared.publish_state(failed);
                }
                match end {
                    None => Slot::Failed { shared, recovery },
                    Some(end) => {
                        self.shortages.remove(&id);
                        confirm_closed(end, &shared);
                        return;
                    }
                }
            }
        };
        self.slots.insert(id, slot);
        // The metadata that allows a recovery may have arrived during the open.
        self.on_open_failure(id, tasks);
        self.mark_dirty(id);
        self.update_leader_link(now, id);
    }

    /// Handles a log that could not be opened. The replica is reported as suspect while the controller counts on it. After that, or once
    /// it is elected uncleanly, a new log replaces it.
    fn on_open_failure(&mut self, id: TopicPartition, tasks: &mut Vec<(TopicPartition, Task)>) {
        let Some(Slot::Failed { shared, recovery }) = self.slots.get(&id) else { return };
        let shared = shared.clone();
        let recovery = *recovery;
        let assignment = shared.assignment();
        let salvages = recovery == OpenRecovery::Replace
            && assignment.leader == Some(self.broker)
            && shared.accept_election(&assignment)
            && assignment.election == assignment::Election::Unclean;
        // The assignment names a leader only once the metadata has the current broker epoch.
        if !salvages && (assignment.leader.is_none() || assignment.membership.replicas.len() < 2) {
            return;
        }
        if assignment.is_counted && !salvages {
            self.replication.report_suspect(id, assignment.leader_epoch);
        } else if recovery == OpenRecovery::Replace {
            if !shared.was_missing() {
                tracing::warn!(
                    partition = %shared,
                    "replacing a log that cannot be opened: its segments are kept until the new log has passed them"
                );
            }
            let disk = self.store.disk.clone();
            let dir = self.store.partition_dir(id);
            let options = self.open_options(&shared);
            let readers = shared.reader();
            let archived = assignment.refillable_offsets();
            tasks
                .push((id, Task::Replace { disk, dir, partition: id, options, readers, salvages, archived }));
            self.slots.insert(id, Slot::Opening { shared, end: None });
        }
    }

    /// Starts closing a partition. The first reason stays: a removal that arrives while the shard is closing
    /// is not confirmed, and the next start performs it.
    fn close_partition(&mut self, id: TopicPartition, ending: CloseReason) {
        match self.slots.get_mut(&id) {
            Some(Slot::Open { end: Some(first), .. } | Slot::Opening { end: Some(first), .. }) => {
                if let (CloseReason::Remove(senders), CloseReason::Remove(more)) = (first, ending) {
                    senders.extend(more);
                }
            }
            Some(Slot::Open { partition, end }) => {
                partition.reject_writes(closing_error(&ending));
                if let CloseReason::Remove(_) = ending {
                    partition.fail_pending(&deleted_error());
                    partition.shared().publish_state(PartitionState::Closed);
                }
                *end = Some(ending);
                self.mark_dirty(id);
                self.detach_from_leader(id);
            }
            Some(Slot::Opening { end, .. }) => *end = Some(ending),
            Some(Slot::Failed { shared, .. }) => {
                confirm_closed(ending, shared);
                self.slots.remove(&id);
                self.shortages.remove(&id);
            }
            Some(Slot::Closing { .. }) => {}
            None => confirm_removal(ending),
        }
    }

    /// Reopens a log after a resource shortage. The failed files get no more appends or syncs: unsynced
    /// records are rewritten to new files. The replica is suspect until it catches up. Reads continue.
    fn reopen(&mut self, id: TopicPartition, tasks: &mut Vec<(TopicPartition, Task)>) {
        let shared = self.take_open(id).shared().clone();
        shared.mark_suspect();
        tasks.push((id, self.open_task(&shared)));
        self.slots.insert(id, Slot::Opening { shared, end: None });
    }

    /// Ends the role of an open partition whose log is about to be replaced, and takes it out of its slot.
    fn take_open(&mut self, id: TopicPartition) -> Box<Partition> {
        if let Some(Slot::Open { partition, .. }) = self.slots.get_mut(&id) {
            partition.end_current_role();
        }
        self.detach_from_leader(id);
        let Some(Slot::Open { partition, .. }) = self.slots.remove(&id) else {
            unreachable!("the partition is open");
        };
        if let Some(scheduled) = partition.scheduled {
            self.deadlines.remove(&(scheduled, id));
        }
        self.journaled.set_deadline(id, None);
        self.backlog.set_bytes(id, 0);
        partition.shared().publish_holes(Holes::default());
        partition
    }

    /// Releases a closing partition that has no running job.
    fn release_if_idle(&mut self, id: TopicPartition, tasks: &mut Vec<(TopicPartition, Task)>) {
        let Some(Slot::Open { mut partition, end: Some(end) }) = self.slots.remove(&id) else {
            unreachable!("only an open partition that is closing is released");
        };
        if let Some(scheduled) = partition.scheduled {
            self.deadlines.remove(&(scheduled, id));
        }
        self.shortages.remove(&id);
        self.backlog.set_bytes(id, 0);
        partition.fail_pending(&closing_error(&end));
        let shared = partition.shared().clone();
        match end {
            CloseReason::Remove(_) => {
                drop(partition);
                self.journaled.on_log_removed(id, tasks);
                confirm_closed(end, &shared);
            }
            CloseReason::Close => {
                self.journaled.set_deadline(id, None);
                tasks.push((id, Task::Close(Box::new(partition.into_log()))));
                self.slots.insert(id, Slot::Closing { shared });
            }
        }
    }

    fn close(&mut self, done: oneshot::Sender<Closed>) {
        let held: Vec<TopicPartition> = self.slots.keys().copied().collect();
        let is_to_close = |slot: &&Slot| match slot {
            Slot::Opening { end, .. } | Slot::Open { end, .. } => end.is_none(),
            Slot::Closing { .. } | Slot::Failed { .. } => false,
        };
        let partitions = self.slots.values().filter(is_to_close).count();
        self.closing = Some(ShardShutdown { done: Some(done), closed: Closed { partitions, clean: 0 } });
        for id in held {
            self.close_partition(id, CloseReason::Close);
        }
    }

    fn on_log_closed(&mut self, id: TopicPartition, result: &Result<(), CloseError>) {
        let closed = match self.slots.remove(&id) {
            Some(Slot::Closing { shared }) => {
                shared.publish_state(PartitionState::Closed);
                shared.to_string()
            }
            _ => id.to_string(),
        };
        match (result, &mut self.closing) {
            (Ok(()), Some(closing)) => closing.closed.clean += 1,
            (Ok(()), None) => {}
            (Err(error), _) => {
                tracing::warn!(partition = closed, %error, "the log was not closed cleanly and is recovered at the next start");
            }
        }
    }

    fn finish_close(&mut self) {
        let Some(closing) = &mut self.closing else { return };
        if !self.slots.is_empty() {
            return;
        }
        if let Some(done) = closing.done.take() {
            // The caller may have stopped waiting.
            let _ = done.send(closing.closed);
        }
    }

    /// Touches partitions whose deadline has passed. Periodically applies retention and retries failed logs.
    fn run_timers(&mut self, now: Now, tasks: &mut Vec<(TopicPartition, Task)>) {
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

    fn open_task(&self, shared: &handle::SharedPartition) -> Task {
        let readers = shared.reader();
        Task::Open {
            disk: self.store.disk.clone(),
            dir: self.store.partition_dir(shared.id),
            partition: shared.id,
            is_held: shared.is_held || readers.is_some(),
            options: self.open_options(shared),
            readers,
        }
    }
}

fn deleted_error() -> RequestError {
    RequestError::new(ErrorCode::UnknownTopic, "the topic was deleted")
}

fn closing_error(end: &CloseReason) -> RequestError {
    match end {
        CloseReason::Remove(_) => deleted_error(),
        CloseReason::Close => RequestError::shutting_down(),
    }
}

fn confirm_closed(end: CloseReason, shared: &handle::SharedPartition) {
    shared.publish_state(PartitionState::Closed);
    confirm_removal(end);
}

fn confirm_removal(end: CloseReason) {
    if let CloseReason::Remove(senders) = end {
        for done in senders {
            // The assigner is waiting, unless the broker is shutting down.
            let _ = done.send(());
        }
    }
}

fn report_recovery(partition: &handle::SharedPartition, report: &RecoveryReport) {
    if let Some(damage) = &report.corruption {
        let damage = damage.to_string();
        match report.suspicion.is_damaged {
            true => {
                tracing::error!(%partition, damage, "the log is damaged: intact records can be read, and nothing is appended")
            }
            false => {
                tracing::warn!(%partition, damage, "the log is damaged: this replica waits for its repair from another one")
            }
        }
    }
    if let Some(torn) = &report.torn_tail {
        tracing::warn!(
            %partition, offset = %torn.offset, bytes = torn.bytes, why = torn.why,
            known_synced_to = %torn.synced_end, suspicion = torn.suspicion,
            "the end of the log is not intact after an unclean stop, and is truncated: the cause is an interrupted write, or \
             damage to acknowledged records"
        );
    }
    if report.is_suspect && partition.is_replicated() {
        let why = report.suspicion;
        tracing::warn!(%partition, %why, "this replica may lack acknowledged records: it is suspect until it has caught up with a leader");
    }
    if !report.was_clean {
        let frames = report.frames_scanned;
        let bytes = report.bytes_scanned;
        tracing::info!(%partition, frames, bytes, "the log was recovered");
    }
}
