//! A partition's state in every role: its log, its health, its running jobs, and the values it publishes.

mod archived;
mod going_back;
pub(crate) mod limits;
pub(crate) mod outbound;

use std::sync::Arc;
use std::time::Duration;

use quire_base::RESOLVED_TARGET;
use quire_engine::Time;
use quire_engine::controller::image::mirrors::MirrorState;
use quire_engine::controller::image::undeletion::Undeletion;
use quire_engine::mutant::{self, Mutant};
use quire_engine::producer::{ProducerStates, TruncationOutcome};
use quire_engine::replication::{
    ArchiveAssignment, ArchiveCheck, Completeness, CopyOrigin, ElectionKind, Health, Progress,
};
use quire_host::clock::Now;
use quire_protocol::limits::PRODUCER_IDLE_TIME;
use quire_protocol::topic_config::{Sync, TopicConfig};
use quire_protocol::{BrokerId, LeaderEpoch, Offset, command};
use quire_storage::{
    AgeLimit, AppendErrorKind, CompactionSettings, DeletedRange, Job, JobDone, JobEffects, JobKind,
    JobOptions, Log, ReadError, ResourceShortage, RetentionClocks, SizeLimit, SplitSettings,
};

use crate::assignment::{Assignment, Election};
use crate::error::RequestError;
use crate::handle::{PartitionState, SharedPartition, damaged_replica_error, is_damage};
use crate::maintenance::idle::IdleLogs;
use crate::metrics::ShardMetrics;
use crate::replica::limits::{Limits, log_options};
use crate::replica::outbound::Outbound;
use crate::task::Task;
use crate::task::producers::{self, LoadedProducers};

/// Partitions with `sync=interval` sync at so many evenly spaced times in an interval.
const SYNC_TIMES_PER_INTERVAL: u32 = 8;
/// A partition that waits longer than this for the metadata is reported in the log.
const OUTDATED_WARNING_AFTER: Duration = Duration::from_secs(10);
/// Maximum bytes in one append, unless a single batch is larger.
const APPEND_BYTES_MAX: usize = 8 * 1024 * 1024;

/// A partition's log and the state around it that does not depend on the role.
#[derive(Debug)]
pub(crate) struct PartitionCore {
    pub(crate) broker: BrokerId,
    pub(crate) limits: Limits,
    pub(crate) shared: Arc<SharedPartition>,
    pub(crate) config: Arc<TopicConfig>,
    pub(crate) mirror: MirrorState,
    pub(crate) undeletion: Option<Arc<Undeletion>>,
    pub(crate) archive: Option<Arc<ArchiveAssignment>>,
    pub(crate) log: Log,
    /// Idempotent producer state, kept in step with the log.
    pub(crate) producers: ProducerStates,
    /// The damage that left `producers` incomplete when they were loaded, until the partition has handled it.
    pub(crate) replay_damage: Option<ReadError>,
    /// Whether a read error ended the replay that loaded `producers`. A later repair of the frames does not complete them.
    pub(crate) has_partial_producers: bool,
    pub(crate) metrics: Arc<ShardMetrics>,
    pub(crate) health: Health<RequestError, ResourceShortage>,
    /// The leader epoch of the current role. The assignment is ahead of it while the next role waits for a truncation.
    pub(crate) role_epoch: LeaderEpoch,
    /// Whether the replica has been in sync with another since its log was opened. Until then the log may be an older copy.
    pub(crate) is_confirmed: bool,
    /// Where the log's records came from, across leaders.
    pub(crate) origin: CopyOrigin,
    /// Messages for other brokers and the controller, sent at the end of each round.
    pub(crate) outbound: Vec<Outbound>,
    /// The log start offset or the high watermark changed since they were last published.
    pub(crate) offsets_changed: bool,
    /// A salvage has stopped at a gap that the archive can fill, and continues after the download.
    pub(crate) has_unfinished_salvage: bool,
    /// An earlier time, and the high watermark at that time.
    earlier_end: Option<(Time, Offset)>,
    /// Running log jobs and lookups by key.
    jobs_under_way: u32,
    key_lookups_started: u64,
    /// When the next sync is due with `sync = interval`; `None` if a sync covers every append.
    sync_due: Option<Time>,
    /// Since when writes wait for the metadata to reach the log's leader epoch, unless a warning has reported that.
    pub(crate) outdated_since: Option<Time>,
    /// Whether records were appended since the last retention check, and in the interval before it.
    is_used: bool,
    was_used: bool,
    /// The last retention check that found new records.
    used_at: Time,
}

/// Returns the clocks by which retention measures the age of records.
pub(crate) fn retention_clocks(now: Now) -> RetentionClocks {
    let uptime = now.time.since(Time::ZERO);
    RetentionClocks { wall: now.timestamp, uptime: (!mutant::is_on(Mutant::TrustedClock)).then_some(uptime) }
}

fn compaction_settings(config: &TopicConfig) -> CompactionSettings {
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

impl PartitionCore {
    pub(crate) fn new(
        broker: BrokerId,
        limits: Limits,
        shared: Arc<SharedPartition>,
        config: Arc<TopicConfig>,
        log: Log,
        health: Health<RequestError, ResourceShortage>,
        metrics: Arc<ShardMetrics>,
    ) -> PartitionCore {
        PartitionCore {
            broker,
            limits,
            mirror: shared.assignment().mirror,
            undeletion: shared.assignment().undeletion.clone(),
            archive: shared.assignment().archive.clone(),
            shared,
            config,
            earlier_end: None,
            has_unfinished_salvage: false,
            log,
            producers: ProducerStates::default(),
            replay_damage: None,
            has_partial_producers: false,
            metrics,
            health,
            role_epoch: LeaderEpoch::default(),
            is_confirmed: false,
            origin: CopyOrigin::default(),
            outbound: Vec::new(),
            offsets_changed: true,
            jobs_under_way: 0,
            key_lookups_started: 0,
            sync_due: None,
            outdated_since: None,
            is_used: true,
            was_used: false,
            used_at: Time::ZERO,
        }
    }

    pub(crate) fn end_offsets(&self) -> Progress {
        Progress { log_end: self.log.end_offset(), durable_end: self.log.durable_end() }
    }

    /// Returns whether compaction or the key index may start a job when a replica's end or the high watermark moves.
    pub(crate) fn has_work_behind_commits(&self) -> bool {
        self.config.cleanup.compacts() || self.config.has_key_index
    }

    pub(crate) fn may_lead(&self, assignment: &Assignment) -> bool {
        let is_alone = assignment.membership.replicas.len() == 1;
        self.health.may_lead(is_alone) && (is_alone || assignment.leader_epoch >= self.log.leader_epoch())
    }

    /// Returns whether this follower could take the partition over with its log as it is.
    pub(crate) fn may_offer_to_lead(&self) -> bool {
        let is_whole = self.is_intact() && self.log.holes().is_empty() && !self.log.has_records_aside();
        is_whole && self.health.may_lead(false)
    }

    /// Returns whether the log is neither damaged nor failed.
    pub(crate) fn is_intact(&self) -> bool {
        !self.log.is_corrupt() && !self.log.is_poisoned()
    }

    /// Returns whether the log is marked as damaged, which only a reset or a salvage clears.
    pub(crate) fn is_beyond_repair(&self) -> bool {
        self.log.is_corrupt() && !self.log.awaits_repair()
    }

    /// Reports this replica as suspect. The epoch is taken now, because an election may arrive before the report is sent.
    pub(crate) fn report_suspect(&mut self) {
        self.outbound.push(Outbound::ReportSuspect { found_in: self.role_epoch });
    }

    /// Handles the replica's election, unless the log has a later leader epoch.
    pub(crate) fn on_elected(&mut self, assignment: &Assignment) {
        if assignment.leader_epoch < self.log.leader_epoch() {
            return;
        }
        let is_whole = self.is_intact() && self.log.holes().is_empty();
        let may_lose_records = self.shared.accept_election(assignment);
        let has_new_fault = self.shared.last_survey.take_missed_fault() && !is_whole;
        let mandate = match assignment.election {
            // The election was planned with an intact log. The replica keeps its records, and reports itself again.
            _ if may_lose_records && has_new_fault => ElectionKind::Clean,
            _ if may_lose_records => ElectionKind::Unclean,
            Election::Clean if assignment.membership.replicas.len() != 1 => ElectionKind::Clean,
            _ => ElectionKind::OnlyCopy,
        };
        let awaits_download = self.has_unfinished_salvage && self.check_archive() == ArchiveCheck::Refill;
        self.health.on_elected(mandate, is_whole, self.log.has_records_aside() && !awaits_download);
    }

    pub(crate) fn on_metadata(&mut self, assignment: &Assignment) {
        if assignment.is_current && !assignment.is_counted {
            self.health.on_excluded();
        }
        let in_sync = &assignment.membership.in_sync;
        self.is_confirmed |= assignment.is_current && in_sync.len() > 1 && in_sync.contains(&self.broker);
    }

    pub(crate) fn on_progress(&mut self) {
        self.health.on_progress(self.end_offsets().safe_end(self.config.sync));
    }

    /// Handles current metadata that has the replica in the ISR: clears the suspicion, first in memory and then on disk.
    pub(crate) fn on_in_sync(&mut self) {
        if !self.is_intact() {
            return;
        }
        self.log.finish_catch_up();
        if self.health.on_in_sync() {
            self.shared.clear_suspect();
            if self.shared.is_replicated() {
                tracing::info!(target: RESOLVED_TARGET, partition = %self.shared, "this replica has caught up and is no longer suspect");
            }
        }
        if self.health.completeness() == Completeness::Trusted && self.log.suspicion().is_suspect() {
            self.log.clear_suspicion();
        }
    }

    /// Returns whether the replica may follow. Its log may be damaged, and may have failed once.
    pub(crate) fn may_follow(&self, assignment: &Assignment) -> bool {
        let is_lost = self.log.is_poisoned() && !self.may_reset();
        !is_lost && assignment.leader_epoch >= self.log.leader_epoch()
    }

    /// Returns whether a failed log may be reset and refetched into new files.
    pub(crate) fn may_reset(&self) -> bool {
        let is_worthwhile = self.health.may_reset_after_failure() && self.log.poisoning_shortage().is_none();
        self.shared.is_replicated() && is_worthwhile && self.log.can_reset()
    }

    /// Applies and publishes new topic settings and a new assignment.
    pub(crate) fn configure(&mut self, now: Now, assignment: &Arc<Assignment>, config: Arc<TopicConfig>) {
        self.log.set_options(log_options(&config, assignment, &self.limits));
        self.offsets_changed |= self.log.limit_stable_offset(assignment.stable_limit);
        let is_returning = assignment.mirror == MirrorState::Returning;
        if is_returning || (self.config.cleanup.compacts() && !config.cleanup.compacts()) {
            self.log.cancel_compaction();
        }
        self.shared.configure(Arc::clone(assignment), config.clone());
        self.config = config;
        self.mirror = assignment.mirror;
        self.undeletion.clone_from(&assignment.undeletion);
        self.offsets_changed |= self.archive != assignment.archive;
        self.archive.clone_from(&assignment.archive);
        if self.config.sync == Sync::Interval
            && self.log.unsynced_bytes() > 0
            && self.health.write_error().is_none()
        {
            self.schedule_sync(now);
        }
    }

    /// Resumes writes that waited for the metadata to reach the log's epoch. Returns whether they resumed.
    pub(crate) fn resume_if_epoch_reached(&mut self, assignment: &Assignment) -> bool {
        if assignment.leader_epoch < self.log.leader_epoch() || !self.health.on_metadata_caught_up() {
            return false;
        }
        self.outdated_since = None;
        tracing::info!(partition = %self.shared, "the metadata has reached the leader epoch of the log");
        self.shared.publish_state(PartitionState::Online);
        true
    }

    /// Warns once if the metadata stays behind the log. A short wait is normal after a restart.
    pub(crate) fn warn_if_still_outdated(&mut self, now: Now, metadata_epoch: LeaderEpoch) {
        let is_due =
            self.outdated_since.take_if(|since| now.time.since(*since) >= OUTDATED_WARNING_AFTER).is_some();
        if !is_due || !self.health.is_metadata_behind() {
            return;
        }
        // Only the partition's error advises a restore, because it ends with the wait, and a log line stays.
        tracing::warn!(
            partition = %self.shared, log_epoch = %self.log.leader_epoch(), %metadata_epoch,
            "the partition accepts no records until the metadata has caught up with its log; \
             if the quorum is running, this broker's metadata directory is outdated"
        );
    }

    /// Handles a log that cannot derive its state across its holes. Returns whether the role must end.
    pub(crate) fn on_blocked_by_holes(&mut self) -> bool {
        let Some(damage) = self.log.corruption().filter(|_| self.log.awaits_repair()) else { return false };
        let state = PartitionState::Repairing { what: damage.to_string() };
        let is_first = state.error().is_some_and(|error| self.health.on_blocked_by_holes(error));
        if is_first {
            self.shared.publish_state(state);
        }
        is_first
    }

    /// Marks the log as damaged beyond repair. Returns whether the role must react.
    pub(crate) fn on_damage(&mut self, what: String) -> bool {
        // Every reader that hits the damage reports it, so the log may be marked already.
        if self.is_beyond_repair() {
            return false;
        }
        self.log.mark_corrupt();
        self.publish_damage(what)
    }

    /// Rejects writes to a log that was just marked as damaged, and publishes its state. Returns whether the role must react.
    pub(crate) fn publish_damage(&mut self, what: String) -> bool {
        match self.shared.is_replicated() {
            true => tracing::error!(
                partition = %self.shared, what,
                "the log is damaged: this replica does not lead, and is fetched again from the leader"
            ),
            false => tracing::error!(
                partition = %self.shared, what,
                "the log is damaged: intact records can be read, and nothing is appended. Restore it from a backup, or give up \
                 the damaged records: {}", command!("topic elect {} --unclean {}", self.shared.topic_name(), self.shared.id.partition)),
        }
        self.shared.last_survey.on_fault();
        let is_first = self.health.on_damage(match self.shared.is_replicated() {
            true => damaged_replica_error(),
            false => RequestError::corrupt_log(&what),
        });
        if is_first {
            self.shared.publish_state(PartitionState::Corrupt { what, reaches_end: false });
        }
        is_first
    }

    /// Handles the end of a reset of the log.
    pub(crate) fn on_reset_done(&mut self) {
        self.shared.mark_suspect();
        if self.health.on_reset_done() {
            tracing::info!(partition = %self.shared, "the log was reset and is fetched again from the leader");
            self.shared.publish_state(PartitionState::Online);
        }
    }

    /// Handles a poisoned log. Returns the error that rejects writes from now on.
    pub(crate) fn on_write_failure(&mut self, why: &str) -> RequestError {
        let what = self.log.poison_reason().map_or_else(|| why.to_owned(), ToString::to_string);
        let lack = self.log.poisoning_shortage();
        // Logged once, however often reopening the log fails.
        let is_reported = lack.is_some() && matches!(*self.shared.state(), PartitionState::Failed { .. });
        match self.may_reset() {
            _ if is_reported => {}
            _ if lack.is_some() => tracing::error!(
                partition = %self.shared, %what,
                "a disk operation failed for a lack of space or resources: the log takes no records until there are some again"
            ),
            true => tracing::error!(
                partition = %self.shared, %what,
                "a disk operation failed: this replica does not lead, and is fetched again from the leader"
            ),
            false => tracing::error!(
                partition = %self.shared, %what,
                "a disk operation failed: the partition takes no records. Check the disk, then restart the broker"
            ),
        }
        let error = RequestError::storage_failed(&what);
        self.health.on_failure(error.clone(), lack);
        self.shared.last_survey.on_fault();
        self.shared.publish_state(PartitionState::Failed { what: what.into() });
        self.sync_due = None;
        error
    }

    pub(crate) fn reject_writes(&mut self, refusal: RequestError) {
        // Unsynced records are synced when the log is closed, or never.
        self.sync_due = None;
        self.log.cancel_compaction();
        self.log.stop_key_indexing();
        self.log.stop_repairs();
        self.health.on_stop(refusal);
    }

    /// Applies the result of a log job. `rebuilt` is the producer state that was loaded for a truncation.
    pub(crate) fn on_job_done(&mut self, done: JobDone, rebuilt: Option<LoadedProducers>) -> JobEffects {
        self.jobs_under_way -= 1;
        // A span formats the partition's name, which costs more than applying a sync.
        let span = if done.is_successful_sync() { tracing::Span::none() } else { self.shared.span() };
        let mut completed = span.in_scope(|| self.log.complete(done));
        // A download or a leader can supply all records that were set aside. The next salvage is then a first one.
        self.has_unfinished_salvage = self.has_unfinished_salvage && self.log.has_records_aside();
        if let Some(DeletedRange { from, to, reason }) = completed.retained {
            let what = if self.log_start() < to { "local copies of archived records" } else { "records" };
            tracing::info!(partition = %self.shared, from = from.0, to = to.0, %reason, "{what} were deleted");
        }
        self.offsets_changed |= completed.log_start.is_some() || completed.cut.is_some();
        if completed.cut.is_some() {
            self.truncate_producers(completed.is_reset, rebuilt);
            completed.poisoned = self.log.poison_reason().cloned();
        }
        completed
    }

    /// Updates producer state after a truncation or reset, so that removed batches are not duplicates when
    /// they are resent. Runs in every role, because the state is stored when the log is closed.
    fn truncate_producers(&mut self, is_reset: bool, rebuilt: Option<LoadedProducers>) {
        if is_reset && self.log.start_offset() == self.log.end_offset() {
            self.set_producers(LoadedProducers { states: ProducerStates::default(), error: None });
        } else if is_reset || self.producers.truncate(self.log.end_offset()) == TruncationOutcome::Rebuild {
            // The task lacks the state only if the requested offset, or the start of a reset log, was inside a frame.
            let loaded =
                rebuilt.unwrap_or_else(|| self.shared.span().in_scope(|| producers::load(&self.log)));
            self.set_producers(loaded);
        }
    }

    /// Replaces the producer state. A read error stops the appends, because retries of the unread batches would be duplicated.
    pub(crate) fn set_producers(&mut self, loaded: LoadedProducers) {
        self.producers = loaded.states;
        self.has_partial_producers = loaded.error.is_some() && !mutant::is_on(Mutant::NoStateAcrossHole);
        match loaded.error {
            Some(_) if mutant::is_on(Mutant::NoStateAcrossHole) => {}
            Some(error) if is_damage(&error, self.shared.is_replicated()) => self.replay_damage = Some(error),
            Some(error) => self.log.poison_after_read("loading the state of its producers", &error),
            None => {}
        }
    }

    /// Applies retention. Nothing is deleted by age while the wall clock may be wrong.
    pub(crate) fn apply_retention(&mut self, now: Now) {
        let is_trusted = now.is_trusted || mutant::is_on(Mutant::TrustedClock);
        if is_trusted {
            self.producers.expire(now.timestamp);
        }
        if self.delete_archived(now) {
            return;
        }
        let retention = if is_trusted { self.retention_at(now) } else { None };
        // A mirror follows its source's log start instead.
        match self.config.cleanup.deletes() && self.mirror == MirrorState::Writable {
            true => self.log.retain(retention_clocks(now), retention, self.config.retention_bytes),
            false => self.roll_if_old(now),
        }
    }

    /// Returns the age from which records expire. The time for which a topic is deleted does not count.
    fn retention_at(&self, now: Now) -> Option<Duration> {
        let retention = self.config.retention?;
        match &self.undeletion {
            _ if self.shared.assignment().is_deleted => None,
            Some(undeletion) => Some(undeletion.extend_retention(retention, now.timestamp)),
            None => Some(retention),
        }
    }

    /// Returns the retention that the log's segments must fit. Every replica keeps its own segments fit, because it can lead next, and
    /// because its disk must not keep records that the leader has deleted.
    pub(crate) fn split_settings(&self, now: Now) -> SplitSettings {
        let retention = if now.is_trusted { self.retention_at(now) } else { None };
        let age = retention.zip(self.config.segment_deletion_span());
        let size = self.config.retention_bytes.zip(self.config.segment_deletion_bytes());
        SplitSettings {
            age: age.map(|(retention, span)| AgeLimit::new(now.timestamp, retention, span)),
            size: size.map(|(retention_bytes, segment_bytes)| SizeLimit { retention_bytes, segment_bytes }),
        }
    }

    /// Starts a split of the oldest segment if retention needs one, and returns whether it has.
    pub(crate) fn split(&mut self, now: Now) -> bool {
        let settings = self.split_settings(now);
        self.may_rewrite() && self.log.split(now.timestamp, &settings)
    }

    fn may_rewrite(&self) -> bool {
        // A returning log is about to be truncated, which is not possible inside its compacted range.
        let is_suspended = self.mirror == MirrorState::Returning || self.shared.assignment().is_deleted;
        self.health.write_error().is_none() && !is_suspended
    }

    /// Whether `delete.retention.ms` has not passed since an undeletion. The deadlines in the batches ran on while no group could read.
    pub(crate) fn keeps_tombstones(&self, now: Now) -> bool {
        self.undeletion.as_ref().is_some_and(|undeletion| {
            let elapsed_ms = now.timestamp.0.saturating_sub(undeletion.at.0).max(0);
            Duration::from_millis(elapsed_ms as u64) < self.config.delete_retention
        })
    }

    /// Expires idle producers on a non-leader. Their batches must also have been here for a while: a leader
    /// with a wrong clock stamps new batches as old, and producers resend them to its successor.
    pub(crate) fn expire_follower_producers(&mut self, now: Now) {
        let (then, end) = *self.earlier_end.get_or_insert((now.time, self.log.high_watermark()));
        if now.is_trusted && now.time.since(then) >= PRODUCER_IDLE_TIME {
            self.producers.expire_before(now.timestamp, end);
            self.earlier_end = None;
        }
    }

    /// Rolls an old active segment, because only sealed segments are compacted or deleted below the leader's log start.
    pub(crate) fn roll_if_old(&mut self, now: Now) {
        self.log.record_segment_growth(retention_clocks(now));
        self.log.retain(now.timestamp, None, None);
    }

    /// Starts a compaction or merge if one is due, and returns whether one is pending. None starts while the
    /// wall clock may be wrong, because tombstones and the records they delete must stay for a minimum time.
    pub(crate) fn compact(&mut self, now: Now) -> bool {
        if self.may_rewrite() && now.is_trusted {
            let config = &self.config;
            let merging = self.limits.merging;
            if config.cleanup.compacts() {
                // Compaction fills its segments itself.
                let end = self
                    .archive
                    .as_ref()
                    .and_then(|archive| archive.compactable_end())
                    .unwrap_or(Offset::MAX);
                // The log obeys a mirror's restore point only once it has a transaction, which a lagging copy gets late.
                let end = end.min(self.shared.assignment().stable_limit.unwrap_or(Offset::MAX));
                self.log.compact(now.timestamp, &CompactionSettings { end, ..compaction_settings(config) });
            } else if config.retention.is_some() || config.retention_bytes.is_some() || self.archive.is_some()
            {
                self.log.merge(now.timestamp, &merging.adjust_for_retention());
            } else {
                self.log.merge(now.timestamp, &merging);
            }
        }
        self.log.is_compacting()
    }

    /// Frees the resources of a log to which nothing was appended since the last call. `idle` decides whether that is worth a checkpoint.
    pub(crate) fn check_use(&mut self, now: Now, idle: &mut IdleLogs) {
        self.was_used = std::mem::take(&mut self.is_used);
        if self.was_used {
            self.used_at = now.time;
            return;
        }

        if self.log.is_checkpointed() {
            idle.count_closing(&self.log);
            return self.log.close_idle_files();
        }
        if idle.should_checkpoint(&self.log, now.time.since(self.used_at)) {
            idle.count_closing(&self.log);
            if idle.checkpoints.request(now.time, self.shared.id) {
                return self.log.close_idle_files();
            }
        }
        self.log.release_caches();
    }

    /// Whether the last [`PartitionCore::check_use`] has found the log idle, and left its last batch unprotected against damage.
    pub(crate) fn needs_synced_marker(&self) -> bool {
        !self.was_used && self.log.needs_synced_marker()
    }

    /// Returns whether the log is still unused.
    pub(crate) fn close_files_if_unused(&mut self) -> bool {
        let is_unused = !self.is_used && !self.was_used;
        if is_unused {
            self.log.close_idle_files();
        }
        is_unused
    }

    pub(crate) fn on_appended(&mut self, now: Now) {
        self.publish_writable();
        self.is_used = true;
        if self.config.sync == Sync::Interval {
            self.schedule_sync(now);
        }
    }

    /// Marks the partition as full or exhausted after an append failed for lack of space, segments, file
    /// descriptors or memory. The mark stays until one of the log's allocations succeeds.
    pub(crate) fn on_shortage(&mut self, what: &AppendErrorKind) {
        let (shortage, state) = match what {
            AppendErrorKind::Exhausted(what) => {
                (Some(ResourceShortage::Resources), PartitionState::Exhausted { what: what.clone() })
            }
            // The broker's other partitions are not affected, and another replica would be as full.
            AppendErrorKind::TooManySegments => (None, PartitionState::Exhausted { what: what.to_string() }),
            _ => (Some(ResourceShortage::Space), PartitionState::DiskFull),
        };
        self.health.on_shortage(shortage);
        if *self.shared.state() != state {
            tracing::error!(partition = %self.shared, error = %what, "cannot append records for now");
            self.shared.publish_state(state);
        }
    }

    /// Publishes the partition as online if it was blocked by a shortage.
    fn publish_writable(&self) {
        if matches!(*self.shared.state(), PartitionState::DiskFull | PartitionState::Exhausted { .. }) {
            tracing::info!(target: RESOLVED_TARGET, partition = %self.shared, "records can be appended again");
            self.shared.publish_state(PartitionState::Online);
        }
    }

    /// Checks whether a shortage has ended. No append finds that out if another broker leads by now.
    pub(crate) fn check_shortage_ended(&mut self) {
        if self.health.is_blocked_by_shortage() {
            self.log.request_allocation();
            self.on_allocation_done();
        }
    }

    /// Handles the end of an attempt to allocate space.
    pub(crate) fn on_allocation_done(&mut self) {
        if !self.health.is_blocked_by_shortage() {
            return;
        }
        if self.log.has_allocated_space() {
            self.health.on_shortage(None);
            self.publish_writable();
        } else if !self.log.has_allocation_failed() {
            self.log.request_allocation();
        }
    }

    pub(crate) fn append_bytes_max(&self) -> usize {
        APPEND_BYTES_MAX.min(usize::try_from(self.config.full_segment_bytes()).unwrap_or(usize::MAX))
    }

    pub(crate) fn next_jobs(&mut self, now: Now, sync: bool, tasks: &mut Vec<Task>) {
        if self.log.wants_producer_snapshot() {
            self.log.set_producer_snapshot(self.producers.encode().into());
        }
        while let Some(job) = self.log.next_job(JobOptions { sync }) {
            if job.kind() == JobKind::Sync {
                self.sync_due = None;
            }
            self.jobs_under_way += 1;
            tasks.push(self.task_for(job));
        }
        // A running sync does not cover later appends. Check again when it ends, or after another interval.
        if self.sync_due.is_some_and(|due| due <= now.time) {
            self.sync_due = None;
            self.schedule_sync(now);
        }
    }

    /// Adds a rebuild of the producer state to a truncation that needs one, because it may read the whole log.
    fn task_for(&self, job: Job) -> Task {
        match self.log.pending_truncation().filter(|_| job.kind() == JobKind::Cut) {
            Some(to) if self.producers.clone().truncate(to) == TruncationOutcome::Rebuild => {
                Task::RebuildAndTruncate { job, reader: self.log.reader(), to }
            }
            _ => Task::Job(job),
        }
    }

    /// Counts a lookup by key as a running job, so that the log stays open for it. Returns the lookup's number.
    pub(crate) fn start_key_lookup(&mut self) -> u64 {
        self.jobs_under_way += 1;
        self.key_lookups_started += 1;
        self.key_lookups_started
    }

    pub(crate) fn on_key_lookup_done(&mut self) {
        self.jobs_under_way -= 1;
    }

    pub(crate) fn wants_sync(&self, now: Now) -> bool {
        match self.config.sync {
            Sync::Always => true,
            Sync::Interval => self.sync_due.is_some_and(|due| due <= now.time),
        }
    }

    /// Schedules a sync within the topic's interval, at a time that other partitions choose too. They then share a journal commit.
    pub(crate) fn schedule_sync(&mut self, now: Now) {
        let interval = self.config.sync_interval;
        self.sync_due
            .get_or_insert_with(|| (now.time + interval).round_down(interval / SYNC_TIMES_PER_INTERVAL));
    }

    pub(crate) fn sync_due(&self) -> Option<Time> {
        self.sync_due
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.jobs_under_way == 0
    }

    /// Returns the log for closing, with the current producer state.
    pub(crate) fn into_log(mut self) -> Log {
        self.log.set_producer_snapshot(self.producers.encode().into());
        self.log
    }

    /// Publishes the log start offset and the high watermark if they changed.
    pub(crate) fn publish_offsets(&mut self) {
        if std::mem::take(&mut self.offsets_changed) {
            self.producers.on_committed(self.log.high_watermark());
            self.shared.publish_watermarks(self.log.start_offset(), self.log.high_watermark());
        }
    }
}
