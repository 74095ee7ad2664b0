//! One partition on the shard that owns it: its log, and this broker's role in it.
//!
//! ```text
//!              ┌── Leading:   batches in, replies out          (leading.rs)
//!   Partition ─┼── Following: frames in, progress out          (following.rs)
//!      │       ├── Resuming:  elected, and behind the archive  (resuming.rs)
//!      │       └── Idle:      no leader, or none known
//!      └── Core: the log, its health, its running jobs         (core.rs)
//! ```
//! A role lasts for one leader epoch. The next role waits while the log is being truncated.

use std::collections::BTreeMap;
use std::sync::Arc;

use quire_engine::Time;
use quire_engine::controller::image::mirrors::Truncation;
use quire_engine::producer::{ProducerOwner, ProducerStates};
use quire_engine::replication::{ArchiveCheck, Completeness, Health, WriteStatus};
use quire_protocol::replicate::{Follow, LeaderMessage, Progress};
use quire_protocol::topic_config::TopicConfig;
use quire_protocol::{BrokerId, ErrorCode, LeaderEpoch, Offset};
use quire_storage::{JobDone, JobEffects, Log, LogReader, PoisonReason, ReadError, ResourceShortage};

use super::admission::await_producer_retry;
use super::assignment::Assignment;
use super::core::{Limits, Outbound, PartitionCore, log_options};
use super::credit::CreditWindow;
use super::event::{FetchedFrames, Outcome, SlotProgress};
use super::following::FollowerRole;
use super::handle::{
    PartitionRole, PartitionState, SharedPartition, is_damage, not_leader_error, repairing_error,
};
use super::handover::HandoverGuard;
use super::idle::IdleLogs;
use super::key_lookup::KeyLookupDone;
use super::leading::{LeaderRole, PendingReplies};
use super::link::Downlink;
use super::producers::LoadedProducers;
use super::repair::{Repair, RepairFrames, RepairProgress};
use super::request::{CopyReply, CopyRequest, ProduceRequest};
use super::resuming::{RefillData, RefillRequest, ResumingRole};
use super::task::SalvageEnd;
use super::task::Task;
use crate::ShardMetrics;
use crate::clock::Now;
use crate::error::RequestError;

/// A partition whose log is open.
#[derive(Debug)]
pub(super) struct Partition {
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
    /// The log has refused the truncation of this leader epoch.
    refused_truncation: Option<LeaderEpoch>,
    /// The role changed since the shard last checked.
    has_new_role: bool,
    #[cfg(feature = "mutants")]
    earlier: Option<quire_engine::replication::Leader>,
    /// The shard will process the partition at the end of this round.
    pub(super) is_touched: bool,
    /// The partition's entry in the shard's deadlines.
    pub(super) scheduled: Option<Time>,
    /// The memory of the producer state, as the shard has last counted it.
    producer_bytes: usize,
}

/// A log that was just opened.
#[derive(Debug)]
pub(super) struct OpenedPartition {
    pub(super) log: Log,
    pub(super) producers: LoadedProducers,
    pub(super) trust: Completeness,
    /// The shortage that failed the log before it was reopened. It counts against the broker until it ends.
    pub(super) shortage: Option<ResourceShortage>,
    pub(super) salvage: Option<SalvageEnd>,
}

#[derive(Debug)]
enum Role {
    Leading(Box<LeaderRole>),
    Following(Box<FollowerRole>),
    Resuming(Box<ResumingRole>),
    /// No leader is known, or the replica can neither lead nor follow. Committed records can still be read.
    Idle,
}

/// Returns why writes are rejected if the log has a later leader epoch than the metadata. After a crash the
/// local metadata may lag briefly, until the quorum reports its commit index.
fn stale_metadata_reason(led: LeaderEpoch, logged: LeaderEpoch) -> Option<String> {
    (led < logged).then(|| {
        format!(
            "it was written in leader epoch {logged}, but the metadata has only {led}: it waits until the metadata here \
             has caught up; if it does not, the metadata directory is older than the log: restore a newer one"
        )
    })
}

impl Partition {
    /// Creates the partition for a log that was just opened, and starts its assigned role.
    pub(super) fn open(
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
        let outdated = stale_metadata_reason(assignment.leader_epoch, log.leader_epoch());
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
            refused_truncation: None,
            has_new_role: false,
            #[cfg(feature = "mutants")]
            earlier: None,
            is_touched: false,
            scheduled: None,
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

    pub(super) fn end_offsets(&self) -> quire_engine::replication::Progress {
        self.core.end_offsets()
    }

    pub(super) fn shared(&self) -> &Arc<SharedPartition> {
        &self.core.shared
    }

    pub(super) fn shortage(&self) -> Option<ResourceShortage> {
        self.core.health.shortage()
    }

    pub(super) fn awaits_salvage(&self) -> bool {
        self.core.health.completeness() == Completeness::Salvaging
    }

    /// The offsets whose gaps a salvage leaves to the archive. The second salvage leaves none, so that the two cannot alternate forever.
    pub(super) fn offsets_left_to_archive(&self) -> std::ops::Range<Offset> {
        if self.core.has_unfinished_salvage {
            Offset::ZERO..Offset::ZERO
        } else {
            self.assignment.refillable_offsets()
        }
    }

    pub(super) fn followed_leader(&self) -> Option<BrokerId> {
        match &self.role {
            Role::Following(following) => Some(following.leader()),
            Role::Leading(_) | Role::Resuming(_) | Role::Idle => None,
        }
    }

    /// Returns whether the role changed since the last call.
    pub(super) fn take_role_change(&mut self) -> bool {
        std::mem::take(&mut self.has_new_role)
    }

    /// Queues a batch, which is appended at the end of the round.
    pub(super) fn produce(&mut self, request: ProduceRequest) {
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
    pub(super) fn copy(&mut self, now: Now, request: CopyRequest, reply: CopyReply) {
        match &mut self.role {
            Role::Leading(leading) => leading.copies.push(&self.core, now, request, reply),
            Role::Following(_) | Role::Resuming(_) | Role::Idle => {
                drop(reply.send(Err(not_leader_error(self.assignment.leader))))
            }
        }
    }

    /// Applies a change of the metadata.
    pub(super) fn configure(&mut self, now: Now, assignment: Arc<Assignment>, config: Arc<TopicConfig>) {
        let has_new_archive = self.core.archive != assignment.archive;
        self.core.configure(now, &assignment, config);
        self.repair.on_replicas_changed(now);
        self.is_role_pending |= self.core.resume_if_epoch_reached(&assignment);
        if assignment.leader_epoch < self.assignment.leader_epoch {
            return;
        }
        let is_new_role = assignment.leader_epoch > self.assignment.leader_epoch
            || assignment.leader != self.assignment.leader
            || assignment.broker_epoch != self.assignment.broker_epoch;
        self.core.on_metadata(&assignment);
        self.assignment = assignment;
        self.is_role_pending |= is_new_role;
        if has_new_archive {
            self.on_archive_changed(now);
        }
        if self.is_role_pending {
            self.apply_role(now);
            return;
        }
        match &mut self.role {
            Role::Leading(leading) => leading.configure(&mut self.core, now, &self.assignment),
            Role::Following(following) => following.configure(&mut self.core, now, &self.assignment),
            Role::Resuming(_) | Role::Idle => {}
        }
    }

    /// Applies a new head or policy. A leader checks again, because an adopted head can be ahead of its log.
    fn on_archive_changed(&mut self, now: Now) {
        match &mut self.role {
            _ if self.is_role_pending => {}
            Role::Leading(leading) if self.core.check_archive() != ArchiveCheck::Continues => {
                leading.drop_followers(&mut self.core);
                self.is_role_pending = true;
            }
            Role::Leading(_) => {
                self.core.continue_archived_chain();
                self.core.delete_archived(now);
            }
            Role::Following(following) => following.follow_log_start(&mut self.core),
            Role::Resuming(_) => self.is_role_pending = true,
            Role::Idle => {}
        }
    }

    /// Starts the assigned role, unless the log is still being truncated for the previous one.
    fn apply_role(&mut self, now: Now) {
        match &self.role {
            Role::Following(following) if following.is_truncating() => return,
            Role::Resuming(_) if self.core.log.is_truncating() => return,
            Role::Idle if self.is_going_back && self.core.log.is_truncating() => return,
            _ => {}
        }
        self.has_new_role = true;
        let assignment = Arc::clone(&self.assignment);
        let truncation = self.core.due_truncation(&assignment);
        if truncation.is_some_and(|truncation| self.go_back(truncation)) {
            return;
        }
        self.is_role_pending = false;
        let dropped_in =
            assignment.unclean_epoch.max(assignment.truncation.as_ref().map(|it| it.leader_epoch));
        if dropped_in > Some(self.core.role_epoch) {
            self.core.health.on_committed_records_dropped();
        }
        self.core.role_epoch = assignment.leader_epoch;
        self.core.on_metadata(&assignment);
        let is_elected = assignment.leader == Some(self.core.broker);
        if is_elected {
            self.core.on_elected(&assignment);
        }
        let mut leads = is_elected && self.core.may_lead(&assignment) && truncation.is_none();
        if leads && self.core.is_rolled_back(&assignment) {
            tracing::warn!(
                partition = %self.core.shared, end = %self.core.log.end_offset(), archive_end = %self.core.archive_end(),
                "the elected replica lacks archived records: it is reported as suspect, and does not lead"
            );
            leads = false;
        }
        if leads && !self.core.log.awaits_repair() && self.core.check_archive() != ArchiveCheck::Continues {
            return self.resume_archive();
        }
        let pending = self.end_role(leads);
        self.role = match assignment.leader {
            _ if self.awaits_salvage() => {
                self.core.log.cancel_compaction();
                Role::Idle
            }
            _ if self.core.log.awaits_repair() => Role::Idle,
            Some(_) if leads => self.become_leader(now, &assignment, pending),
            Some(leader) if leader != self.core.broker && self.core.may_follow(&assignment) => {
                if assignment.is_counted && self.core.health.is_incomplete() {
                    self.core.report_suspect();
                }
                let following = FollowerRole::start(&mut self.core, leader, &assignment);
                Role::Following(Box::new(following))
            }
            // An elected replica that cannot lead reports itself, so that another is elected. One with
            // outdated metadata just waits.
            Some(leader) if leader == self.core.broker && !self.core.health.is_metadata_behind() => {
                self.core.report_suspect();
                Role::Idle
            }
            Some(_) | None => Role::Idle,
        };
        self.publish_role();
    }

    /// Ends the role and starts the truncation, unless the log cannot make it. The replica then does not lead, and refetches its log.
    fn go_back(&mut self, truncation: &Truncation) -> bool {
        self.end_role(false);
        let may_try = self.refused_truncation != Some(self.assignment.leader_epoch) && !self.awaits_salvage();
        self.is_going_back = may_try && self.core.start_truncation(truncation);
        if self.is_going_back {
            self.is_role_pending = true;
            self.publish_role();
        } else {
            tracing::warn!(
                partition = %self.core.shared, to = %truncation.offsets.start,
                "the log cannot drop the records that the mirror has given up: this replica does not lead until it is fetched again"
            );
        }
        self.is_going_back
    }

    /// Starts to bring the log to the head's end. A download of the same head continues across leader epochs.
    fn resume_archive(&mut self) {
        let head = Arc::clone(self.core.archive_head().expect("only a head fails the check"));
        if !matches!(&self.role, Role::Resuming(resuming) if resuming.head == head) {
            self.end_role(false);
            self.role = Role::Resuming(Box::new(ResumingRole::start(&mut self.core, head)));
        }
        self.publish_role();
    }

    pub(super) fn on_refilled(&mut self, now: Now, request: &RefillRequest, data: Option<RefillData>) {
        if let Role::Resuming(resuming) = &mut self.role {
            resuming.on_refilled(now, request, data);
        }
    }

    fn become_leader(&mut self, now: Now, assignment: &Assignment, pending: PendingReplies) -> Role {
        self.core.continue_archived_chain();
        self.core.shared.unseen_epochs.on_replicating(assignment.leader_epoch);
        let mut leading = LeaderRole::start(&mut self.core, now, assignment, pending);
        // An announcement can overtake the metadata that make this broker the leader.
        if let Some(announced_at) = self.handover_announced_at {
            leading.begin_handover(announced_at);
        }
        #[cfg(feature = "mutants")]
        if let Some(earlier) = &self.earlier {
            leading.keep_progress_of(earlier);
        }
        self.core.delete_archived(now);
        Role::Leading(Box::new(leading))
    }

    /// Ends the role. If this broker leads again, returns the pending replies for the next leader epoch. They
    /// stay valid, because a log is truncated only under another leader.
    fn end_role(&mut self, leads_next: bool) -> PendingReplies {
        self.is_going_back = false;
        match std::mem::replace(&mut self.role, Role::Idle) {
            Role::Leading(leading) => {
                #[cfg(feature = "mutants")]
                if leading.keeps_stale_progress() {
                    self.earlier = Some(leading.state_machine().clone());
                }
                if leads_next && leading.has_same_broker_epoch(&self.assignment) {
                    return leading.end_for_reelection(&mut self.core, self.assignment.leader_epoch);
                }
                leading.end(&mut self.core, &not_leader_error(self.assignment.leader), &leadership_lost());
            }
            Role::Following(following) => following.end(&mut self.core),
            Role::Resuming(_) | Role::Idle => {}
        }
        PendingReplies::default()
    }

    /// Handles another broker's request to follow.
    pub(super) fn on_follow(&mut self, now: Now, link: &Arc<Downlink>, follow: &Follow) {
        match &mut self.role {
            Role::Leading(leading) => leading.on_follow(&mut self.core, now, link, follow),
            Role::Following(_) | Role::Resuming(_) | Role::Idle => link.refuse(follow, ErrorCode::NotLeader),
        }
    }

    /// Handles a follower's request to stop.
    pub(super) fn on_unfollow(&mut self, link: &Arc<Downlink>, slot: u32) {
        if let Role::Leading(leading) = &mut self.role {
            leading.on_unfollow(link, slot);
        }
    }

    /// Handles a follower's progress report.
    pub(super) fn on_progress(&mut self, now: Now, link: &Arc<Downlink>, progress: SlotProgress) {
        if let Role::Leading(leading) = &mut self.role {
            leading.on_progress(&mut self.core, now, link, progress);
        }
    }

    /// Handles a follower's report of how far it has compacted.
    pub(super) fn on_follower_compacted(&mut self, link: &Arc<Downlink>, slot: u32, end: Offset) {
        if let Role::Leading(leading) = &mut self.role {
            leading.on_follower_compacted(link, slot, end);
        }
    }

    pub(super) fn on_isr_change_result(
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
    pub(super) fn on_link_change(&mut self, now: Now, is_up: bool) {
        if let Role::Following(following) = &mut self.role {
            following.on_link_change(&mut self.core, now, is_up);
        }
    }

    /// Records the slot of the follow request that is being sent. Returns the request's initial credit.
    pub(super) fn on_follow_request(&mut self, slot: u32, window: CreditWindow) -> u32 {
        match &mut self.role {
            Role::Following(following) => following.on_follow_request(slot, window),
            Role::Leading(_) | Role::Resuming(_) | Role::Idle => window.size(),
        }
    }

    pub(super) fn on_leader_message(&mut self, now: Now, message: LeaderMessage, frames: FetchedFrames) {
        if let Role::Following(following) = &mut self.role {
            following.on_leader_message(&mut self.core, now, message, frames);
        }
    }

    /// Takes the progress report for the leader, if one is due.
    pub(super) fn take_progress(&mut self) -> Option<Progress> {
        match &mut self.role {
            Role::Following(following) => following.take_progress(self.core.health.shortage().is_some()),
            Role::Leading(_) | Role::Resuming(_) | Role::Idle => None,
        }
    }

    pub(super) fn take_outbound(&mut self) -> Vec<Outbound> {
        std::mem::take(&mut self.core.outbound)
    }

    /// Handles damage that a read has found: the replica keeps its role and repairs it, if the partition has other replicas.
    pub(super) fn on_read_error(&mut self, now: Now, found_by: &str, error: &ReadError) {
        // A failed sync can lose pages that the journal still has. The next open restores them, and readers find real damage again.
        if self.core.log.is_poisoned() && self.journal_deadline().is_some() {
            return;
        }
        if !self.core.log.report_damage(error) {
            self.on_damage(now, format!("found by {found_by}: {error}"));
        }
    }

    /// Handles the response to a request for the frames of a hole.
    pub(super) fn on_repair_response(&mut self, request: (BrokerId, Offset), response: Option<RepairFrames>) {
        self.repair.on_response(&mut self.core, &self.assignment, request, response);
    }

    /// Continues the repair of the log's holes, after [`Partition::write`]. Returns whether it failed, which may change the role.
    pub(super) fn repair(&mut self, now: Now, tasks: &mut Vec<Task>) -> bool {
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
    pub(super) fn take_new_holes(&mut self) -> bool {
        std::mem::take(&mut self.repair.has_new_holes)
    }

    /// Returns whether the holes that blocked the log are filled, and it has no running job.
    pub(super) fn is_repaired(&self) -> bool {
        self.repair.needs_reopen(&self.core) && self.core.is_idle()
    }

    /// Handles damage beyond repair. New batches are rejected, appended ones get replies, and intact records stay readable.
    pub(super) fn on_damage(&mut self, now: Now, what: String) {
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

    /// Returns a reader for scrubbing, unless the log is empty or known to be damaged or failed.
    pub(super) fn scrub_reader(&self) -> Option<LogReader> {
        let log = &self.core.log;
        let is_worthwhile = self.core.is_intact() && log.start_offset() < log.high_watermark();
        is_worthwhile.then(|| log.reader())
    }

    /// Applies the result of a log job.
    pub(super) fn on_job_done(&mut self, now: Now, done: JobDone, rebuilt: Option<LoadedProducers>) {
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
    pub(super) fn check_producers_complete(&mut self, now: Now) {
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
    pub(super) fn on_key_lookup_done(&mut self, now: Now, done: KeyLookupDone) {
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

    /// Prepares for a planned change of leader. Returns whether producers wait for replies.
    pub(super) fn announce_handover(&mut self, now: Now, guard: &HandoverGuard) -> bool {
        self.handover_announced_at = Some(now.time);
        let Role::Leading(leading) = &mut self.role else { return false };
        leading.announce_handover(now, guard.clone())
    }

    /// Deletes committed records before `to`, if this broker leads.
    pub(super) fn trim(&mut self, to: Offset) {
        if let Role::Leading(leading) = &self.role {
            let archive = self.core.archive.as_ref().filter(|archive| archive.deletable_end().is_some());
            let to = archive.map_or(to, |archive| to.min(archive.start()));
            self.core.log.delete_before(to.min(leading.state_machine().high_watermark()));
        }
    }

    pub(super) fn journal_deadline(&self) -> Option<u64> {
        self.core.log.journal_deadline()
    }

    pub(super) fn bytes_since_checkpoint(&self) -> u64 {
        self.core.log.bytes_since_checkpoint()
    }

    pub(super) fn request_checkpoint(&mut self) {
        self.core.log.request_checkpoint();
    }

    pub(super) fn request_synced_marker(&mut self) {
        self.core.log.request_synced_marker();
    }

    /// Applies retention and closes idle files. A follower deletes only what its leader has deleted.
    pub(super) fn apply_retention(&mut self, now: Now, idle: &mut IdleLogs) {
        // A deletion that a full disk has refused is not due again until the leader's next message.
        if let Role::Following(following) = &mut self.role {
            following.follow_log_start(&mut self.core);
            following.return_unused_credit(&mut self.core, now);
        }
        match self.role {
            Role::Leading(_) => self.core.apply_retention(now),
            Role::Following(_) | Role::Resuming(_) | Role::Idle => {
                self.core.expire_follower_producers(now);
                self.core.roll_if_old(now);
            }
        }
        self.core.warn_if_still_outdated(now, self.assignment.leader_epoch);
        self.core.check_use(now, idle);
        let is_only_copy = !self.assignment.repairs_holes;
        if is_only_copy && self.core.needs_synced_marker() && idle.markers.request(now.time, self.shared().id)
        {
            self.request_synced_marker();
        }
        self.core.check_shortage_ended();
    }

    pub(super) fn has_open_file(&self) -> bool {
        self.core.log.has_open_file()
    }

    pub(super) fn close_files_if_unused(&mut self) -> bool {
        self.core.close_files_if_unused()
    }

    /// Starts a due compaction; returns whether one is pending. Each replica compacts its committed records.
    pub(super) fn compact(&mut self, now: Now) -> bool {
        !matches!(self.role, Role::Resuming(_)) && self.core.compact(now)
    }

    /// `None` if damage or a read error has hidden a part of the state, until the log is opened again or reset.
    pub(super) fn producers(&self) -> Option<&ProducerStates> {
        let is_complete = !self.core.has_partial_producers && self.core.log.corruption().is_none();
        is_complete.then_some(&self.core.producers)
    }

    /// Returns the memory of the producer state at the last call, and now.
    pub(super) fn recount_producer_bytes(&mut self) -> (usize, usize) {
        let bytes = self.core.producers.memory_bytes();
        (std::mem::replace(&mut self.producer_bytes, bytes), bytes)
    }

    pub(super) fn evictable_producer_bytes(&self) -> BTreeMap<ProducerOwner, usize> {
        self.core.producers.evictable_bytes(self.core.log.high_watermark())
    }

    /// Frees memory of a user's producers, and returns how many are forgotten.
    pub(super) fn evict_producers(&mut self, owner: ProducerOwner, bytes: usize) -> usize {
        self.core.producers.evict(owner, bytes, self.core.log.high_watermark())
    }

    pub(super) fn is_compacting(&self) -> bool {
        self.core.log.is_compacting()
    }

    /// Appends queued batches and collects the jobs that are due.
    pub(super) fn write(&mut self, now: Now, tasks: &mut Vec<Task>) {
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
            Role::Leading(leading) => leading.write(&mut self.core, now, tasks),
            Role::Following(following) => following.write(&mut self.core, now, tasks),
            Role::Resuming(_) => self.core.next_jobs(now, true, tasks),
            Role::Idle => self.core.next_jobs(now, self.core.wants_sync(now), tasks),
        }
    }

    /// Publishes the high watermark and wakes readers before it replies, so that an acked record is readable.
    pub(super) fn send_replies(&mut self) {
        self.core.publish_offsets();
        self.publish_role();
        if let Role::Leading(leading) = &mut self.role {
            leading.send_replies(&self.core);
        }
    }

    /// Returns when `write` must next be called, even if no event arrives.
    pub(super) fn deadline(&self) -> Option<Time> {
        let role = match &self.role {
            Role::Leading(leading) => leading.deadline(),
            Role::Following(following) => following.deadline(),
            Role::Resuming(resuming) => resuming.deadline(),
            Role::Idle => None,
        };
        [self.core.sync_due(), role, self.repair.deadline()].into_iter().flatten().min()
    }

    /// Returns whether the log failed because of a shortage and has no running job.
    pub(super) fn needs_reopen(&self) -> bool {
        self.core.log.poisoning_shortage().is_some() && self.core.is_idle()
    }

    pub(super) fn end_current_role(&mut self) {
        self.end_role(false);
    }

    /// Rejects new and queued batches. Appended ones still get their replies.
    pub(super) fn reject_writes(&mut self, refusal: RequestError) {
        if let Role::Leading(leading) = &mut self.role {
            leading.reject_writes(&mut self.core, &refusal);
        } else {
            self.end_role(false);
        }
        self.core.reject_writes(refusal);
    }

    pub(super) fn fail_pending(&mut self, error: &RequestError) {
        if let Role::Leading(leading) = &mut self.role {
            leading.fail_pending(error);
        }
    }

    /// Collects the jobs that must run before the log is closed.
    pub(super) fn collect_closing_jobs(&mut self, now: Now, tasks: &mut Vec<Task>) {
        self.core.next_jobs(now, true, tasks);
    }

    /// Returns whether no job is running.
    pub(super) fn is_idle(&self) -> bool {
        self.core.is_idle()
    }

    pub(super) fn into_log(self) -> Log {
        self.core.into_log()
    }

    fn publish_role(&mut self) {
        let role = match &self.role {
            Role::Leading(leading) => leading.role(&self.assignment),
            Role::Following(_) | Role::Resuming(_) | Role::Idle => PartitionRole {
                leader: self.assignment.leader.filter(|leader| *leader != self.core.broker),
                leader_epoch: self.assignment.leader_epoch,
                is_leading: false,
                is_settled: false,
                is_readable: matches!(self.role, Role::Following(_))
                    && self.core.log.end_offset() >= self.core.archive_end()
                    && self.assignment.membership.in_sync.contains(&self.core.broker),
                has_enough_replicas: false,
                is_followed: false,
            },
        };
        self.core.shared.publish_role(role);
    }
}

/// Returns the error for batches that this broker appended but did not commit.
fn leadership_lost() -> RequestError {
    RequestError::new(
        ErrorCode::LeadershipLost,
        "the broker stopped leading the partition before the batch was committed",
    )
}
