//! One partition on the shard that owns it: its log, and this broker's role in it.
//!
//! ```text
//!              ┌── Leading:   batches in, replies out          (leader/)
//!   Partition ─┼── Following: frames in, progress out          (follower/)
//!      │       ├── Resuming:  elected, and behind the archive  (leader/resuming.rs)
//!      │       └── Idle:      no leader, or none known
//!      └── Core: the log, its health, its running jobs         (replica/)
//! ```
//! A role lasts for one leader epoch. The next role waits while the log is being truncated.

mod maintenance;
mod repair;
mod roles;

use std::sync::Arc;

use quire_engine::Time;
use quire_engine::replication::{Completeness, Health, WriteStatus};
use quire_host::clock::Now;
use quire_protocol::replicate::{Follow, LeaderMessage, Progress};
use quire_protocol::{BrokerId, ErrorCode, LeaderEpoch, Offset};
use quire_storage::{JobDone, JobEffects, Log, PoisonReason, ReadError, ResourceShortage};

use crate::assignment::Assignment;
use crate::error::RequestError;
use crate::event::{FetchedFrames, HandoverGuard, Outcome, SlotProgress};
use crate::follower::FollowerRole;
use crate::follower::credit::CreditWindow;
use crate::handle::repair::RepairFrames;
use crate::handle::{
    PartitionRole, PartitionState, SharedPartition, is_damage, not_leader_error, repairing_error,
};
use crate::leader::LeaderRole;
use crate::leader::admission::await_producer_retry;
use crate::leader::linger::{CommitGroup, Lingers};
use crate::leader::resuming::ResumingRole;
use crate::link::Downlink;
use crate::metrics::ShardMetrics;
use crate::partition::repair::{Repair, RepairProgress};
use crate::replica::PartitionCore;
use crate::replica::limits::{Limits, log_options};
use crate::replica::outbound::Outbound;
use crate::request::{CopyReply, CopyRequest, ProduceRequest};
use crate::task::key_lookup::KeyLookupDone;
use crate::task::producers::LoadedProducers;
use crate::task::{SalvageEnd, Task};

/// A partition whose log is open.
#[derive(Debug)]
pub(crate) struct Partition {
    core: PartitionCore,
    role: Role,
    repair: Repair,
    /// The assignment of `role`, or of the next role while the log is being truncated.
    assignment: Arc<Assignment>,
    /// `role` does not match `assignment` yet.
    is_role_pending: bool,
    /// The replica is idle until its log has gone back to the assignment's truncation.
    is_going_back: bool,
    /// When the controller last announced a change of leader.
    handover_announced_at: Option<Time>,
    /// The last leader epoch whose end was announced, and the time of that announcement.
    ending_epoch: Option<(LeaderEpoch, Time)>,
    /// The log has refused the truncation of this leader epoch.
    refused_truncation: Option<LeaderEpoch>,
    /// The role changed since the shard last checked.
    has_new_role: bool,
    #[cfg(feature = "mutants")]
    earlier: Option<quire_engine::replication::Leader>,
    /// The shard will process the partition at the end of this round.
    pub(crate) is_touched: bool,
    /// The partition's entry in the shard's deadlines.
    pub(crate) scheduled: Option<Time>,
    /// The partition's entries in the shard's other tables. Comparing with a copy saves each round the lookups.
    pub(crate) listed_journal_deadline: Option<u64>,
    pub(crate) listed_backlog_bytes: u64,
    /// The role that the partition has last published.
    published_role: Option<PartitionRole>,
    /// The memory of the producer state, as the shard has last counted it.
    producer_bytes: usize,
}

/// A log that was just opened.
#[derive(Debug)]
pub(crate) struct OpenedPartition {
    pub(crate) log: Log,
    pub(crate) producers: LoadedProducers,
    pub(crate) trust: Completeness,
    /// The shortage that failed the log before it was reopened. It counts against the broker until it ends.
    pub(crate) shortage: Option<ResourceShortage>,
    pub(crate) salvage: Option<SalvageEnd>,
}

#[derive(Debug)]
enum Role {
    Leading(Box<LeaderRole>),
    Following(Box<FollowerRole>),
    Resuming(Box<ResumingRole>),
    /// No leader is known, or the replica can neither lead nor follow. Committed records can still be read.
    Idle,
}

impl Partition {
    /// Creates the partition for a log that was just opened, and starts its assigned role.
    pub(crate) fn open(
        now: Now,
        broker: BrokerId,
        limits: Limits,
        shared: Arc<SharedPartition>,
        opened: OpenedPartition,
        metrics: Arc<ShardMetrics>,
    ) -> Partition {
        let OpenedPartition { mut log, producers, trust, shortage, salvage } = opened;
        let config = shared.config();
        let assignment = shared.assignment();
        // The settings may have changed while the log was being opened.
        log.set_options(log_options(&config, &assignment, &limits));
        log.limit_stable_offset(assignment.stable_limit);
        // Recovery reads only the log's tail, so it misses damage that a reader found before the last stop.
        let marked = || log.is_corrupt().then(|| "the damage was found before the broker started".to_owned());
        let damage = log.corruption().map(ToString::to_string).or_else(marked);
        let outdated = roles::stale_metadata_reason(assignment.leader_epoch, log.leader_epoch());
        let (writes, state) = match (damage, outdated) {
            (Some(what), _) if log.awaits_repair() => {
                (WriteStatus::Repairing(repairing_error(&what)), PartitionState::Repairing { what })
            }
            (Some(what), _) => {
                let reaches_end = log.corruption().is_some_and(|damage| damage.reaches_end);
                (
                    WriteStatus::Damaged(RequestError::corrupt_log(&what)),
                    PartitionState::Corrupt { what, reaches_end },
                )
            }
            (None, Some(what)) => (
                WriteStatus::Outdated(RequestError::storage_failed(&what)),
                PartitionState::Outdated { what: what.into() },
            ),
            (None, None) => (WriteStatus::Accepted, PartitionState::Online),
        };
        let health = Health::new(trust, writes, shortage);
        let reader = log.reader();
        let mut partition = Partition {
            core: PartitionCore::new(broker, limits, shared, config, log, health, metrics),
            role: Role::Idle,
            repair: Repair::default(),
            assignment,
            is_role_pending: true,
            is_going_back: false,
            handover_announced_at: None,
            ending_epoch: None,
            refused_truncation: None,
            has_new_role: false,
            #[cfg(feature = "mutants")]
            earlier: None,
            is_touched: false,
            scheduled: None,
            listed_journal_deadline: None,
            listed_backlog_bytes: 0,
            published_role: None,
            producer_bytes: 0,
        };
        partition.core.has_unfinished_salvage = salvage == Some(SalvageEnd::AtArchivedGap);
        partition.core.set_producers(producers);
        partition.apply_role(now);
        partition.core.publish_offsets();
        partition.core.shared.publish_reader(reader);
        if let Some(reason) = partition.core.log.poison_reason().cloned() {
            partition.enter_read_only(now, reason);
            return partition;
        }
        if matches!(state, PartitionState::Outdated { .. }) {
            partition.core.outdated_since = Some(now.time);
        }
        partition.core.shared.publish_state(state);
        // The log opened, so there is some room. Confirm that it is enough to end the shortage.
        partition.core.check_shortage_ended();
        partition
    }

    /// Handles a log that was poisoned while it was opened, and can only be read.
    fn enter_read_only(&mut self, now: Now, reason: PoisonReason) {
        let failed = JobEffects { poisoned: Some(reason), ..JobEffects::default() };
        match &mut self.role {
            Role::Leading(leading) => leading.on_job_done(&mut self.core, now, failed),
            Role::Following(following) => following.on_job_done(&mut self.core, now, failed),
            Role::Resuming(_) | Role::Idle => {
                drop(self.core.on_write_failure("the log could not be written"))
            }
        }
    }

    pub(crate) fn end_offsets(&self) -> quire_engine::replication::Progress {
        self.core.end_offsets()
    }

    pub(crate) fn shared(&self) -> &Arc<SharedPartition> {
        &self.core.shared
    }

    pub(crate) fn shortage(&self) -> Option<ResourceShortage> {
        self.core.health.shortage()
    }

    pub(crate) fn awaits_salvage(&self) -> bool {
        self.core.health.completeness() == Completeness::Salvaging
    }

    /// The offsets whose gaps a salvage leaves to the archive. The second salvage leaves none, so that the two cannot alternate forever.
    pub(crate) fn offsets_left_to_archive(&self) -> std::ops::Range<Offset> {
        if self.core.has_unfinished_salvage {
            Offset::ZERO..Offset::ZERO
        } else {
            self.assignment.refillable_offsets()
        }
    }

    /// Returns the high watermark, if this broker leads the partition with the in-sync replicas of `group`.
    pub(crate) fn leader_high_watermark(&self, group: CommitGroup) -> Option<Offset> {
        match &self.role {
            Role::Leading(leading) if CommitGroup::of(&leading.leader) == Some(group) => {
                Some(leading.leader.high_watermark())
            }
            _ => None,
        }
    }

    pub(crate) fn followed_leader(&self) -> Option<BrokerId> {
        match &self.role {
            Role::Following(following) => Some(following.leader()),
            Role::Leading(_) | Role::Resuming(_) | Role::Idle => None,
        }
    }

    /// Returns whether the role changed since the last call.
    pub(crate) fn take_role_change(&mut self) -> bool {
        std::mem::take(&mut self.has_new_role)
    }

    /// Queues a batch, which is appended at the end of the round.
    pub(crate) fn produce(&mut self, request: ProduceRequest) {
        match &mut self.role {
            #[cfg(feature = "mutants")]
            Role::Leading(_) if self.core.awaits_upload() => {}
            Role::Leading(leading) => leading.produce(&mut self.core, request),
            Role::Following(_) | Role::Resuming(_) | Role::Idle => {
                // This broker may lead again before the producer's next batch arrives.
                let refusal = not_leader_error(self.assignment.leader);
                await_producer_retry(&mut self.core.producers, &request.header, &refusal);
                request.reply.refuse(refusal);
            }
        }
    }

    /// Queues a mirror's request, which is appended at the end of the round.
    pub(crate) fn copy(&mut self, now: Now, request: CopyRequest, reply: CopyReply) {
        match &mut self.role {
            Role::Leading(leading) => leading.copies.push(&self.core, now, request, reply),
            Role::Following(_) | Role::Resuming(_) | Role::Idle => {
                drop(reply.send(Err(not_leader_error(self.assignment.leader))))
            }
        }
    }

    /// Handles another broker's request to follow.
    pub(crate) fn on_follow(&mut self, now: Now, link: &Arc<Downlink>, follow: &Follow) {
        match &mut self.role {
            Role::Leading(leading) => leading.on_follow(&mut self.core, now, link, follow),
            Role::Following(_) | Role::Resuming(_) | Role::Idle => link.refuse(follow, ErrorCode::NotLeader),
        }
    }

    /// Handles a follower's request to stop.
    pub(crate) fn on_unfollow(&mut self, link: &Arc<Downlink>, slot: u32) {
        if let Role::Leading(leading) = &mut self.role {
            leading.on_unfollow(link, slot);
        }
    }

    /// Handles a follower's progress report.
    /// Returns whether the partition has work at the end of the round.
    pub(crate) fn on_progress(&mut self, now: Now, link: &Arc<Downlink>, progress: SlotProgress) -> bool {
        let Role::Leading(leading) = &mut self.role else { return false };
        leading.on_progress(&mut self.core, now, link, progress)
    }

    /// Handles a follower's report of how far it has compacted.
    pub(crate) fn on_follower_compacted(&mut self, link: &Arc<Downlink>, slot: u32, end: Offset) {
        if let Role::Leading(leading) = &mut self.role {
            leading.on_follower_compacted(link, slot, end);
        }
    }

    pub(crate) fn on_isr_change_result(
        &mut self,
        now: Now,
        leader_epoch: LeaderEpoch,
        number: u64,
        outcome: Outcome,
    ) {
        if let Role::Leading(leading) = &mut self.role {
            leading.on_isr_change_result(&mut self.core, now, leader_epoch, number, outcome);
        }
    }

    /// Handles the stream to the leader going up or down.
    pub(crate) fn on_link_change(&mut self, now: Now, is_up: bool) {
        if let Role::Following(following) = &mut self.role {
            following.on_link_change(&mut self.core, now, is_up);
        }
    }

    pub(crate) fn on_drop_reported(&mut self, now: Now, leader_epoch: LeaderEpoch) {
        if let Role::Following(following) = &mut self.role {
            following.on_drop_reported(&mut self.core, now, leader_epoch);
        }
    }

    /// Records the slot of the follow request that is being sent. Returns the request's initial credit.
    pub(crate) fn on_follow_request(&mut self, slot: u32, window: CreditWindow) -> u32 {
        match &mut self.role {
            Role::Following(following) => following.on_follow_request(slot, window),
            Role::Leading(_) | Role::Resuming(_) | Role::Idle => window.size(),
        }
    }

    /// Returns whether the partition has work at the end of the round.
    pub(crate) fn on_leader_message(
        &mut self,
        now: Now,
        message: LeaderMessage,
        frames: FetchedFrames,
    ) -> bool {
        let Role::Following(following) = &mut self.role else { return false };
        if !self.is_touched && following.try_apply_commit(&mut self.core, now, &message) {
            self.core.publish_offsets();
            return false;
        }
        following.on_leader_message(&mut self.core, now, message, frames);
        true
    }

    /// Takes the progress report for the leader, if one is due.
    pub(crate) fn take_progress(&mut self) -> Option<Progress> {
        match &mut self.role {
            Role::Following(following) => following.take_progress(self.core.health.shortage().is_some()),
            Role::Leading(_) | Role::Resuming(_) | Role::Idle => None,
        }
    }

    pub(crate) fn take_outbound(&mut self) -> Vec<Outbound> {
        std::mem::take(&mut self.core.outbound)
    }

    /// Handles damage that a read has found: the replica keeps its role and repairs it, if the partition has other replicas.
    pub(crate) fn on_read_error(&mut self, now: Now, found_by: &str, error: &ReadError) {
        // A failed sync can lose pages that the journal still has. The next open restores them, and readers find real damage again.
        if self.core.log.is_poisoned() && self.journal_deadline().is_some() {
            return;
        }
        // A read can find a lost write before a sync reports the loss. A replicated partition gets the frame from another replica instead.
        if !self.core.shared.is_replicated() && self.core.log.report_lost_write(error) {
            return;
        }
        if !self.core.log.report_damage(error) {
            self.on_damage(now, format!("found by {found_by}: {error}"));
        }
    }

    /// Handles the response to a request for the frames of a hole.
    pub(crate) fn on_repair_response(&mut self, request: (BrokerId, Offset), response: Option<RepairFrames>) {
        self.repair.on_response(&mut self.core, &self.assignment, request, response);
    }

    /// Continues the repair of the log's holes, after [`Partition::write`]. Returns whether it failed, which may change the role.
    pub(crate) fn repair(&mut self, now: Now, tasks: &mut Vec<Task>) -> bool {
        loop {
            match self.repair.advance(&mut self.core, now, &self.assignment) {
                RepairProgress::Waiting => return false,
                RepairProgress::Continues => self.core.next_jobs(now, false, tasks),
                RepairProgress::Failed(what) => {
                    self.on_damage(now, what);
                    self.core.next_jobs(now, false, tasks);
                    return true;
                }
            }
        }
    }

    /// Returns whether holes were found since the last call.
    pub(crate) fn take_new_holes(&mut self) -> bool {
        std::mem::take(&mut self.repair.has_new_holes)
    }

    /// Returns whether the holes that blocked the log are filled, and it has no running job.
    pub(crate) fn is_repaired(&self) -> bool {
        self.repair.needs_reopen(&self.core) && self.core.is_idle()
    }

    /// Handles damage beyond repair. New batches are rejected, appended ones get replies, and intact records stay readable.
    pub(crate) fn on_damage(&mut self, now: Now, what: String) {
        let was_blocked = self.core.log.awaits_repair();
        if !self.core.on_damage(what) {
            return;
        }
        if was_blocked {
            // The replica may follow again, to fetch the whole log.
            self.apply_role(now);
        }
        match &mut self.role {
            Role::Leading(leading) => leading.on_damage(&mut self.core, now),
            Role::Following(following) => following.on_damage(&mut self.core, now),
            Role::Resuming(_) | Role::Idle => self.report_suspect(),
        }
    }

    /// Reports a replica that neither leads nor follows, so that the next leader is another.
    fn report_suspect(&mut self) {
        if self.assignment.membership.replicas.len() > 1 {
            self.core.report_suspect();
        }
    }

    /// Clears the suspicion if the replica is in the ISR. Only metadata of the current broker epoch names a
    /// leader, and the controller had the suspect report by then, so the replica has every committed record.
    fn clear_suspicion_if_in_sync(&mut self) {
        let is_current = self.assignment.leader.is_some() && !self.is_role_pending;
        if is_current && self.assignment.membership.in_sync.contains(&self.core.broker) {
            self.core.on_in_sync();
        }
    }

    /// Applies the result of a log job.
    pub(crate) fn on_job_done(&mut self, now: Now, done: JobDone, rebuilt: Option<LoadedProducers>) {
        let was_beyond_repair = self.core.is_beyond_repair();
        let completed = self.core.on_job_done(done, rebuilt);
        if completed.space {
            self.core.on_allocation_done();
        }

        // A truncation marks the log if damage hides its transactions. The health must show that before the next role starts.
        let mut has_new_damage = false;
        if !was_beyond_repair && self.core.is_beyond_repair() {
            let what = "found by loading the state of its transactions after a truncation";
            has_new_damage = self.core.publish_damage(what.to_owned()) && completed.poisoned.is_none();
        }
        if has_new_damage && matches!(self.role, Role::Resuming(_) | Role::Idle) {
            self.report_suspect();
        }

        match &mut self.role {
            Role::Leading(leading) => leading.on_job_done(&mut self.core, now, completed),
            Role::Following(following) => {
                following.on_job_done(&mut self.core, now, completed);
                if has_new_damage {
                    following.on_damage(&mut self.core, now);
                }
                if self.is_role_pending {
                    self.apply_role(now);
                }
            }
            Role::Resuming(resuming) => {
                resuming.on_job_done(&completed);
                if completed.poisoned.is_some() {
                    self.core.on_write_failure("a write or sync of its log failed");
                }
                if self.is_role_pending {
                    self.apply_role(now);
                }
            }
            Role::Idle => {
                if completed.poisoned.is_some() {
                    self.core.on_write_failure("a write or sync of its log failed");
                    self.report_suspect();
                }
                if self.is_going_back {
                    self.refused_truncation =
                        completed.is_cut_refused.then_some(self.assignment.leader_epoch);
                    self.is_going_back = completed.poisoned.is_none();
                    self.apply_role(now);
                }
            }
        }
        if let Some(error) = self.core.log.take_compaction_error() {
            self.on_compaction_error(now, &error);
        }
        self.check_producers_complete(now);
    }

    /// Ends the role if damage has left the state of the producers or the transactions incomplete: with that state a leader would append
    /// duplicates, also after retention has deleted the damaged frame.
    pub(crate) fn check_producers_complete(&mut self, now: Now) {
        if let Some(error) = self.core.replay_damage.take()
            && !self.core.log.suspend_for_repair(&error)
        {
            self.on_damage(now, format!("found by loading the state of its producers: {error}"));
        }
        if self.core.on_blocked_by_holes() {
            self.is_role_pending = true;
            self.apply_role(now);
        }
    }

    /// Applies the result of a lookup by key. Damage counts as if a reader had found it.
    pub(crate) fn on_key_lookup_done(&mut self, now: Now, done: KeyLookupDone) {
        self.core.on_key_lookup_done();
        if let Role::Leading(leading) = &mut self.role
            && let Some(damage) = leading.on_key_lookup_done(&self.core, done)
        {
            self.on_read_error(now, "looking up a key", &damage);
        }
    }

    /// Handles a read error of a compaction or of the key index. Damage counts as if a reader had found it.
    fn on_compaction_error(&mut self, now: Now, error: &ReadError) {
        if is_damage(error, self.core.shared.is_replicated()) {
            self.on_read_error(now, "compacting or indexing it", error);
        } else {
            tracing::error!(partition = %self.core.shared, %error, "cannot read the log to compact or index it");
        }
    }

    /// Prepares for a planned change of leader, which ends the leader epoch `ending` if that is given. Returns whether producers
    /// wait for replies.
    pub(crate) fn announce_handover(
        &mut self,
        now: Now,
        ending: Option<LeaderEpoch>,
        guard: &HandoverGuard,
    ) -> bool {
        self.handover_announced_at = Some(now.time);
        self.ending_epoch = ending.map(|epoch| (epoch, now.time)).or(self.ending_epoch);

        let Role::Leading(leading) = &mut self.role else { return false };
        if let Some(epoch) = ending {
            leading.hold_batches(epoch, now.time);
        }
        leading.announce_handover(now, guard.clone())
    }

    /// Appends queued batches and collects the jobs that are due.
    pub(crate) fn write(&mut self, now: Now, lingers: &mut Lingers, tasks: &mut Vec<Task>) {
        if let Role::Resuming(resuming) = &mut self.role
            && resuming.advance(&mut self.core, now)
        {
            self.apply_role(now);
        }
        self.clear_suspicion_if_in_sync();
        if self.core.config.cleanup.compacts() {
            match &mut self.role {
                Role::Leading(leading) => {
                    leading.refuse_followers_below_removals(&self.core);
                    leading.release_tombstones(&mut self.core, now);
                    leading.release_markers(&mut self.core);
                }
                Role::Following(following) => {
                    self.core.log.follow_tombstone_removal(following.tombstone_drop_limit());
                    following.report_compaction(&mut self.core);
                }
                Role::Resuming(_) | Role::Idle => self.core.log.allow_tombstone_removal(Offset::ZERO),
            }
        }
        match &mut self.role {
            Role::Leading(leading) => leading.write(&mut self.core, now, lingers, tasks),
            Role::Following(following) => following.write(&mut self.core, now, tasks),
            Role::Resuming(_) => self.core.next_jobs(now, true, tasks),
            Role::Idle => self.core.next_jobs(now, self.core.wants_sync(now), tasks),
        }
    }

    /// Publishes the high watermark and wakes readers before it replies, so that an acked record is readable.
    pub(crate) fn send_replies(&mut self) {
        self.core.publish_offsets();
        self.publish_role();
        if let Role::Leading(leading) = &mut self.role {
            leading.send_replies(&self.core);
        }
    }

    /// Returns when `write` must next be called, even if no event arrives.
    pub(crate) fn deadline(&self) -> Option<Time> {
        let role = match &self.role {
            Role::Leading(leading) => leading.deadline(),
            Role::Following(following) => following.deadline(),
            Role::Resuming(resuming) => resuming.deadline(),
            Role::Idle => None,
        };
        Time::earliest([self.core.sync_due(), role, self.repair.deadline()])
    }

    /// Returns whether the log failed because of a shortage and has no running job.
    pub(crate) fn needs_reopen(&self) -> bool {
        self.core.log.poisoning_shortage().is_some() && self.core.is_idle()
    }

    /// Rejects new and queued batches. Appended ones still get their replies.
    pub(crate) fn reject_writes(&mut self, refusal: RequestError) {
        if let Role::Leading(leading) = &mut self.role {
            leading.reject_writes(&mut self.core, &refusal);
        } else {
            self.end_role(false);
        }
        self.core.reject_writes(refusal);
    }

    pub(crate) fn fail_pending(&mut self, error: &RequestError) {
        if let Role::Leading(leading) = &mut self.role {
            leading.fail_pending(error);
        }
    }

    /// Collects the jobs that must run before the log is closed.
    pub(crate) fn collect_closing_jobs(&mut self, now: Now, tasks: &mut Vec<Task>) {
        self.core.next_jobs(now, true, tasks);
    }

    /// Returns whether no job is running.
    pub(crate) fn is_idle(&self) -> bool {
        self.core.is_idle()
    }

    pub(crate) fn into_log(self) -> Log {
        self.core.into_log()
    }
}
