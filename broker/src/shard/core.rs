//! What a partition has whatever its part: its log, the jobs of it that are under way, and what others are shown.

use std::sync::Arc;
use std::time::Duration;

use quire_engine::Time;
use quire_engine::mutant::{self, Mutant};
use quire_engine::producer::{ProducerStates, Truncated};
use quire_engine::replication::{Health, Mandate, Progress, Proposal, Trust};
use quire_protocol::topic_config::{Sync, TopicConfig};
use quire_protocol::{BrokerId, LeaderEpoch, Offset, limits};
use quire_storage::{
    AppendErrorKind, CompactionSettings, Completed, JobDone, JobKind, Log, LogOptions, MergeSettings,
    Retained, RetentionClocks, Shortage, Want,
};

use super::assignment::{Assignment, Election};
use super::handle::{PartitionState, Shared, damaged_here};
use super::producers;
use super::task::Task;
use crate::clock::Now;
use crate::error::RequestError;
use crate::findings::RESOLVED;
use crate::metrics::ShardMetrics;

/// Most bytes handed to a log at once, unless a single batch has more.
const APPEND_BYTES_MAX: usize = 8 * 1024 * 1024;

/// How replication and logs are bounded.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    /// A follower further behind than this leaves the in-sync replicas.
    pub replica_lag: Duration,
    /// What a shard may have been sent by leaders and not have appended yet (bytes).
    pub fetch_bytes: usize,
    /// When small old segments become large ones.
    pub merging: MergeSettings,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits {
            replica_lag: limits::REPLICA_LAG_DEFAULT,
            fetch_bytes: limits::REPLICA_MEMORY_BYTES,
            merging: MergeSettings::default(),
        }
    }
}

/// A partition's log and everything around it that does not depend on who leads.
#[derive(Debug)]
pub(super) struct Core {
    pub(super) broker: BrokerId,
    pub(super) limits: Limits,
    pub(super) shared: Arc<Shared>,
    pub(super) config: Arc<TopicConfig>,
    pub(super) log: Log,
    /// What the log tells of its producers; changes with it.
    pub(super) producers: ProducerStates,
    pub(super) metrics: Arc<ShardMetrics>,
    pub(super) health: Health<RequestError, Shortage>,
    /// What is wanted of others; taken at the end of each round.
    pub(super) wanted: Vec<Wanted>,
    /// Log start or high watermark moved since it was published.
    pub(super) has_moved: bool,
    /// It was in sync at the last look at how old records are, or had none.
    was_in_sync: bool,
    /// An earlier moment, and the high watermark then.
    earlier_end: Option<(Time, Offset)>,
    jobs_under_way: u32,
    /// When `sync = interval` wants the next sync; `None` if all that was appended is covered by one.
    sync_due: Option<Time>,
    is_used: bool,
}

/// What a partition wants of others than its log.
#[derive(Debug)]
pub(super) enum Wanted {
    /// Ask its leader to send what it has.
    Follow {
        leader: BrokerId,
        leader_epoch: LeaderEpoch,
        broker_epoch: u64,
        last_epoch: Option<LeaderEpoch>,
        end: Offset,
    },
    /// Tell its leader that nothing more is wanted.
    Unfollow { leader: BrokerId, slot: u32 },
    /// Ask the controller for other in-sync replicas.
    Propose(Proposal),
    /// Tell the controller that this replica can not be trusted.
    Distrust,
    /// Tell the controller that the leader's replica can not be trusted.
    DistrustLeader { leader: BrokerId, leader_epoch: LeaderEpoch },
}

/// How a topic's settings say its logs are kept.
pub(super) fn log_options(config: &TopicConfig) -> LogOptions {
    LogOptions {
        segment_bytes: config.segment_bytes,
        segment_age_ms: u64::try_from(config.segment_age.as_millis()).unwrap_or(u64::MAX),
        is_synced: config.sync == Sync::Always,
        ..LogOptions::default()
    }
}

/// What tells how old records are.
fn ages(now: Now) -> RetentionClocks {
    let uptime = now.time.since(Time::ZERO);
    RetentionClocks {
        wall: now.timestamp,
        uptime: Some(uptime).filter(|_| !mutant::is_on(Mutant::TrustedClock)),
    }
}

/// How a topic's settings say its logs are compacted.
fn compaction(config: &TopicConfig) -> CompactionSettings {
    let ms = |duration: Duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
    CompactionSettings {
        dirty_millionths_min: config.dirty_millionths_min,
        lag_ms_min: ms(config.compaction_lag_min),
        lag_ms_max: config.compaction_lag_max.map(ms),
        delete_retention_ms: ms(config.delete_retention),
        span_ms_max: config.retention.filter(|_| config.cleanup.deletes()).map(|_| ms(config.segment_age)),
        ..CompactionSettings::default()
    }
}

impl Core {
    pub(super) fn new(
        broker: BrokerId,
        limits: Limits,
        shared: Arc<Shared>,
        config: Arc<TopicConfig>,
        log: Log,
        health: Health<RequestError, Shortage>,
        metrics: Arc<ShardMetrics>,
    ) -> Core {
        Core {
            broker,
            limits,
            shared,
            config,
            earlier_end: None,
            was_in_sync: log.end_offset() == Offset::ZERO,
            log,
            producers: ProducerStates::default(),
            metrics,
            health,
            wanted: Vec::new(),
            has_moved: true,
            jobs_under_way: 0,
            sync_due: None,
            is_used: true,
        }
    }

    /// How far the log is.
    pub(super) fn ends(&self) -> Progress {
        Progress { log_end: self.log.end_offset(), durable_end: self.log.durable_end() }
    }

    /// Whether the log can be appended to in this part's leadership.
    pub(super) fn is_usable(&self, assignment: &Assignment) -> bool {
        let is_alone = assignment.membership.replicas.len() == 1;
        self.health.may_lead(is_alone) && (is_alone || assignment.leader_epoch >= self.log.leader_epoch())
    }

    /// Returns whether the log is neither damaged nor failed.
    pub(super) fn is_intact(&self) -> bool {
        !self.log.is_corrupt() && !self.log.is_poisoned()
    }

    /// Handles the replica's election, unless the log has a later leader epoch.
    pub(super) fn on_elected(&mut self, assignment: &Assignment) {
        if assignment.leader_epoch < self.log.leader_epoch() {
            return;
        }
        let mandate = match assignment.election {
            _ if self.shared.accept_election(assignment) => Mandate::Unclean,
            Election::Clean if assignment.membership.replicas.len() != 1 => Mandate::Clean,
            _ => Mandate::OnlyCopy,
        };
        self.health.on_elected(mandate, self.is_intact(), self.log.has_records_aside());
    }

    pub(super) fn heard_of(&mut self, assignment: &Assignment) {
        if assignment.is_current && !assignment.is_counted {
            self.health.on_excluded();
        }
    }

    pub(super) fn caught_up(&mut self) {
        self.health.on_progress(self.ends().safe_end(self.config.sync));
    }

    /// Handles current metadata that has the replica in the ISR: clears the suspicion, first in memory and then on disk.
    pub(super) fn trust(&mut self) {
        if !self.is_intact() {
            return;
        }
        if self.health.on_in_sync() {
            self.shared.trust();
            if self.shared.is_replicated() {
                tracing::info!(target: RESOLVED, partition = %self.shared, "this replica has caught up and is no longer suspect");
            }
        }
        if self.health.trust() == Trust::Trusted && self.log.suspicion().is_any() {
            self.log.trust();
        }
    }

    /// Whether the log can be made the same as a leader's: it may be damaged, and have failed once.
    pub(super) fn is_followable(&self, assignment: &Assignment) -> bool {
        let is_lost = self.log.is_poisoned() && !self.may_begin_anew();
        !is_lost && assignment.leader_epoch >= self.log.leader_epoch()
    }

    /// Whether a log that failed is to be fetched anew, into other files. A disk that fails again is left alone until the
    /// broker is started again.
    pub(super) fn may_begin_anew(&self) -> bool {
        let is_worthwhile = self.health.may_reset_after_failure() && self.log.poisoning_shortage().is_none();
        self.shared.is_replicated() && is_worthwhile && self.log.can_reset()
    }

    /// Takes over settings and assignment, and shows them.
    pub(super) fn configure(&mut self, now: Now, assignment: &Arc<Assignment>, config: Arc<TopicConfig>) {
        self.log.set_options(log_options(&config));
        if self.config.cleanup.compacts() && !config.cleanup.compacts() {
            self.log.cancel_compaction();
        }
        self.shared.configure(Arc::clone(assignment), config.clone());
        self.config = config;
        if self.config.sync == Sync::Interval
            && self.log.unsynced_bytes() > 0
            && self.health.write_error().is_none()
        {
            self.schedule_sync(now);
        }
    }

    /// Whether the metadata was behind the log until now: what was refused for that is taken from here on.
    pub(super) fn was_outdated_until(&mut self, assignment: &Assignment) -> bool {
        if assignment.leader_epoch < self.log.leader_epoch() || !self.health.on_epoch_reached() {
            return false;
        }
        tracing::info!(partition = %self.shared, "the metadata has reached the leader epoch of the log");
        self.shared.publish_state(PartitionState::Online);
        true
    }

    /// Takes note of damage; whether that is news.
    pub(super) fn damaged(&mut self, what: String) -> bool {
        // Every reader that comes to the damage tells.
        if self.log.is_corrupt() {
            return false;
        }
        match self.shared.is_replicated() {
            true => tracing::error!(
                partition = %self.shared, what,
                "the log is damaged: this replica does not lead, and is fetched again from the leader"
            ),
            false => tracing::error!(
                partition = %self.shared, what,
                "the log is damaged: intact records can be read, and nothing is appended. Restore it from a backup, or \
                 give up the damaged records: quire topic elect {} --unclean {}",
                self.shared.topic_name(), self.shared.id.partition
            ),
        }
        self.log.mark_corrupt();
        let is_first = self.health.on_damage(match self.shared.is_replicated() {
            true => damaged_here(),
            false => RequestError::corrupt_log(&what),
        });
        if is_first {
            self.shared.publish_state(PartitionState::Corrupt { what });
        }
        is_first
    }

    /// The log begins anew: its damage is gone, and so are its records.
    pub(super) fn restored(&mut self) {
        self.shared.mark_suspect();
        if self.health.on_reset_done() {
            tracing::info!(partition = %self.shared, "the log was reset and is fetched again from the leader");
            self.shared.publish_state(PartitionState::Online);
        }
    }

    /// Nothing is appended any more: the log refuses it.
    pub(super) fn fail(&mut self, why: &str) -> RequestError {
        let what = self.log.poisoned().map_or_else(|| why.to_owned(), ToString::to_string);
        let lack = self.log.poisoning_shortage();
        // Reported once, however often the log is opened in vain.
        let is_reported = lack.is_some() && matches!(*self.shared.state(), PartitionState::Failed { .. });
        match self.may_begin_anew() {
            _ if is_reported => {}
            _ if lack.is_some() => tracing::error!(
                partition = %self.shared, %what,
                "a write or sync failed for a lack of space or resources: the log takes no records until there are some again"
            ),
            true => tracing::error!(
                partition = %self.shared, %what,
                "a write or sync failed: this replica does not lead, and is fetched again from the leader"
            ),
            false => tracing::error!(
                partition = %self.shared, %what,
                "a write or sync failed: the partition takes no records. Check the disk, then restart the broker"
            ),
        }
        let error = RequestError::storage_failed(&what);
        self.health.on_failure(error.clone(), lack);
        self.shared.publish_state(PartitionState::Failed { what });
        self.sync_due = None;
        error
    }

    /// Nothing more is to be appended.
    pub(super) fn stop(&mut self, refusal: RequestError) {
        // What is still to be synced is when the log is closed, or never.
        self.sync_due = None;
        self.log.cancel_compaction();
        self.health.on_stop(refusal);
    }

    /// Takes back a job that was handed out.
    pub(super) fn complete(&mut self, done: JobDone) -> Completed {
        self.jobs_under_way -= 1;
        let completed = self.shared.span().in_scope(|| self.log.complete(done));
        if let Some(Retained { from, to, reason }) = completed.retained {
            tracing::info!(partition = %self.shared, from = from.0, to = to.0, %reason, "records were deleted");
        }
        self.has_moved |= completed.log_start.is_some() || completed.cut.is_some();
        if completed.cut.is_some() {
            self.forget_cut_batches(completed.is_reset);
        }
        completed
    }

    /// The log was cut at its end, or begins anew. Batches that went with that are not duplicates when they are sent again,
    /// whatever role the partition has by now: what is known of the producers is stored with the log when it is closed.
    fn forget_cut_batches(&mut self, begins_anew: bool) {
        if begins_anew {
            self.producers = ProducerStates::default();
        } else if self.producers.truncate(self.log.end_offset()) == Truncated::Rebuild {
            // Many more batches of one producer than it may have unanswered, all uncommitted: rare, and worth the wait.
            self.producers = self.shared.span().in_scope(|| producers::load(&self.log));
        }
    }

    /// Deletes what the topic's settings do not keep; nothing for its age while the clock that tells the age may be wrong.
    pub(super) fn retain(&mut self, now: Now) {
        let is_trusted = now.is_trusted || mutant::is_on(Mutant::TrustedClock);
        if is_trusted {
            self.producers.expire(now.timestamp);
        }
        let retention = self.config.retention.filter(|_| is_trusted);
        match self.config.cleanup.deletes() {
            true => self.log.retain(ages(now), retention, self.config.retention_bytes),
            false => self.seal_old(now),
        }
    }

    /// Forgets idle producers on a replica that does not lead. Their batches must have been here for a while too: a leader with a
    /// wrong clock stamps new ones as old, and those are sent again after it is replaced.
    pub(super) fn expire_copied_producers(&mut self, now: Now) {
        let (then, end) = *self.earlier_end.get_or_insert((now.time, self.log.high_watermark()));
        if now.is_trusted && now.time.since(then) >= limits::PRODUCER_IDLE_TIME {
            self.producers.expire_before(now.timestamp, end);
            self.earlier_end = None;
        }
    }

    /// Seals the active segment once it is old: only sealed ones are compacted, or deleted behind the leader's log start.
    pub(super) fn seal_old(&mut self, now: Now) {
        // What an in-sync replica gets was appended just now; before that it may be given old records.
        let is_in_sync = self.shared.is_in_sync(self.broker);
        let is_new = std::mem::replace(&mut self.was_in_sync, is_in_sync) && is_in_sync;
        self.log.note_growth(ages(now), is_new);
        self.log.retain(now.timestamp, None, None);
    }

    /// Has the log compacted or merged if it is due; whether it is. Tombstones, and what they deleted, stay for a time: it is not due while
    /// the clock may be wrong.
    pub(super) fn compact(&mut self, now: Now) -> bool {
        if self.health.write_error().is_none() && now.is_trusted {
            let (config, merging) = (&self.config, self.limits.merging);
            if config.cleanup.compacts() {
                // Compaction fills its segments itself.
                self.log.compact(now.timestamp, &compaction(config));
            } else if config.retention.is_some() || config.retention_bytes.is_some() {
                self.log.merge(now.timestamp, &merging.under_retention());
            } else {
                self.log.merge(now.timestamp, &merging);
            }
        }
        self.log.is_compacting()
    }

    /// Lets go of files that nobody uses.
    pub(super) fn rest(&mut self) {
        if !std::mem::take(&mut self.is_used) {
            self.log.close_idle_files();
        }
    }

    /// Something was appended.
    pub(super) fn appended(&mut self, now: Now) {
        self.takes_records();
        self.is_used = true;
        if self.config.sync == Sync::Interval {
            self.schedule_sync(now);
        }
    }

    /// Nothing can be appended for lack of space, of descriptors or of memory. The log looks for it again as its next job, so
    /// the append after that finds what there is.
    pub(super) fn lacks(&mut self, what: &AppendErrorKind) {
        let (shortage, state) = match what {
            AppendErrorKind::Exhausted(what) => {
                (Some(Shortage::Resources), PartitionState::Exhausted { what: what.clone() })
            }
            // The broker's other partitions are not affected, and another replica would be as full.
            AppendErrorKind::TooManySegments => (None, PartitionState::Exhausted { what: what.to_string() }),
            _ => (Some(Shortage::Space), PartitionState::DiskFull),
        };
        self.health.on_shortage(shortage);
        if *self.shared.state() != state {
            tracing::error!(partition = %self.shared, error = %what, "cannot append records for now");
            self.shared.publish_state(state);
        }
    }

    /// What was lacking is there again, or was never.
    fn takes_records(&self) {
        if matches!(*self.shared.state(), PartitionState::DiskFull | PartitionState::Exhausted { .. }) {
            tracing::info!(target: RESOLVED, partition = %self.shared, "records can be appended again");
            self.shared.publish_state(PartitionState::Online);
        }
    }

    /// Looks for what an append lacked, which may never be tried again: others may lead by now.
    pub(super) fn look_for_room(&mut self) {
        if self.health.awaits_room() {
            self.log.request_room();
            self.found_room();
        }
    }

    /// An attempt to make room is over.
    pub(super) fn found_room(&mut self) {
        if !self.health.awaits_room() {
            return;
        }
        if self.log.has_room() {
            self.health.on_shortage(None);
            self.takes_records();
        } else if !self.log.has_allocation_failed() {
            self.log.request_room();
        }
    }

    /// Most bytes that go into the log at once.
    pub(super) fn append_bytes_max(&self) -> usize {
        APPEND_BYTES_MAX.min(usize::try_from(self.config.segment_bytes).unwrap_or(usize::MAX))
    }

    pub(super) fn next_jobs(&mut self, now: Now, sync: bool, tasks: &mut Vec<Task>) {
        if self.log.wants_producer_snapshot() {
            self.log.set_producer_snapshot(self.producers.encode().into());
        }
        while let Some(job) = self.log.next_job(Want { sync }) {
            if job.kind() == JobKind::Sync {
                self.sync_due = None;
            }
            self.jobs_under_way += 1;
            tasks.push(Task::Job(job));
        }
        // A sync under way does not cover what came after it: look again when it is done, or after another interval.
        if self.sync_due.is_some_and(|due| due <= now.time) {
            self.sync_due = None;
            self.schedule_sync(now);
        }
    }

    pub(super) fn wants_sync(&self, now: Now) -> bool {
        match self.config.sync {
            Sync::Always => true,
            Sync::Interval => self.sync_due.is_some_and(|due| due <= now.time),
        }
    }

    pub(super) fn schedule_sync(&mut self, now: Now) {
        self.sync_due.get_or_insert(now.time + self.config.sync_interval);
    }

    pub(super) fn sync_due(&self) -> Option<Time> {
        self.sync_due
    }

    pub(super) fn is_idle(&self) -> bool {
        self.jobs_under_way == 0
    }

    /// The log, to be closed.
    pub(super) fn into_log(mut self) -> Log {
        self.log.set_producer_snapshot(self.producers.encode().into());
        self.log
    }

    /// Shows readers how far the log can be read.
    pub(super) fn publish_moves(&mut self) {
        if std::mem::take(&mut self.has_moved) {
            self.shared.publish_watermarks(self.log.start_offset(), self.log.high_watermark());
        }
    }
}
