//! The leader role: appends batches, offers them to followers, and replies to producers.
//!
//! ```text
//!   produce ─► queued ─► Log::append ─► waiters ─► replies
//!                 ▲           │            ▲
//!                 │ space     ▼ jobs       │ high watermark
//!                 └────── completed ─► Leader ◄── progress of followers
//! ```
//! Batches with a condition wait in a [`ConditionalQueue`], which takes turns with `queued`.

pub(crate) mod admission;
mod append;
pub(crate) mod conditional;
pub(crate) mod copying;
pub mod feed;
pub(crate) mod handover;
mod holding;
pub(crate) mod linger;
pub(crate) mod refill;
pub(crate) mod removals;
pub(crate) mod resuming;
pub(crate) mod waiters;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use quire_engine::Time;
use quire_engine::controller::image::mirrors::MirrorState;
use quire_engine::machine::EventMachine;
#[cfg(feature = "mutants")]
use quire_engine::mutant::{self, Mutant};
use quire_engine::replication::{
    CopyOrigin, EpochEnd, FollowRejection, FollowRequest, FollowResponse, Leader, LeaderAction, LeaderInput,
    LeaderStart, ProposalOutcome,
};
use quire_host::clock::Now;
use quire_protocol::replicate::{self, LeaderMessage};
use quire_protocol::stream::Acks;
use quire_protocol::topic_config::Sync;
use quire_protocol::transaction::TransactionNumber;
use quire_protocol::{BrokerId, ErrorCode, LeaderEpoch, Offset, TopicPartition, limits};
use quire_storage::{AppendErrorKind, JobEffects, NewBatch};
use tokio::sync::mpsc;

use crate::assignment::Assignment;
use crate::error::RequestError;
use crate::event::{HandoverGuard, Outcome, SlotProgress};
use crate::handle::PartitionRole;
use crate::leader::admission::{await_producer_retry, producer_sequence};
use crate::leader::conditional::{ConditionalBatch, ConditionalQueue};
use crate::leader::copying::CopyQueue;
use crate::leader::handover::Handover;
use crate::leader::holding::HeldBatches;
use crate::leader::linger::{CommitGroup, Lingers};
use crate::leader::waiters::{PendingReply, SafeOffsets, Waiters};
use crate::link::{Downlink, RecentFrames, SlotMessage};
use crate::replica::PartitionCore;
use crate::replica::outbound::Outbound;
use crate::request::ProduceRequest;
use crate::request::reply::{ProduceReply, Reply};
use crate::task::Task;
use crate::task::key_lookup::KeyLookupDone;

#[derive(Debug)]
pub(crate) struct LeaderRole {
    pub(crate) leader: Leader,
    broker_epoch: u64,
    /// The state machine's pending actions; empty between events.
    actions: Vec<LeaderAction>,
    /// Batches not yet in the log, in order.
    queued: VecDeque<QueuedBatch>,
    conditional: ConditionalQueue,
    pub(crate) copies: CopyQueue,
    /// The log is allocating space for the next batch.
    awaits_space: bool,
    /// When to check again, while queued batches wait for the wall clock to be verified.
    clock_check_at: Option<Time>,
    /// The queued batches wait for a commit.
    is_lingering: bool,
    waiters: Waiters,
    handover: Option<Handover>,
    held: Option<HeldBatches>,
    /// Streams that were sent an error. Their batches still in flight must not be appended.
    broken: Vec<mpsc::WeakSender<ProduceReply>>,
    pub(crate) followers: BTreeMap<BrokerId, FollowerStream>,
    /// The log end, log start and high watermark that followers were last woken for.
    woken_for: (Offset, Offset, Offset),
}

#[derive(Debug)]
struct QueuedBatch {
    batch: NewBatch,
    enlisted: Option<TransactionNumber>,
    pending: PendingReply,
}

/// The state that passes to the next leader epoch if the same broker leads. Appended batches are acknowledged
/// once they are committed, in whichever epoch.
#[derive(Debug, Default)]
pub(crate) struct PendingReplies {
    waiters: Waiters,
    handover: Option<Handover>,
    broken: Vec<mpsc::WeakSender<ProduceReply>>,
}

#[derive(Debug)]
pub(crate) struct FollowerStream {
    pub(crate) link: Arc<Downlink>,
    pub(crate) slot: u32,
    broker_epoch: u64,
    /// The offset before which the follower was allowed to drop tombstones.
    pub(crate) tombstones_to: Offset,
    /// The offset up to which the follower has compacted its log.
    pub(crate) compacted_to: Offset,
    /// The offset before which the follower was allowed to drop markers.
    pub(crate) markers_to: Offset,
    /// The follower knows of this log's removals up to here, or had those records before.
    pub(crate) removed_to: Offset,
    /// The follower relies on this log being compacted up to here; zero if it had those records before.
    pub(crate) leader_compacted_to: Offset,
}

impl LeaderRole {
    /// Starts leading. Records that are already safe on every in-sync replica are committed at once.
    pub(crate) fn start(
        core: &mut PartitionCore,
        now: Now,
        assignment: &Assignment,
        pending: PendingReplies,
    ) -> LeaderRole {
        if assignment.leader_epoch >= core.log.leader_epoch() {
            core.log.start_epoch(assignment.leader_epoch);
        }
        core.origin = CopyOrigin::default();
        let mut actions = Vec::new();
        let leader = Leader::start(
            now.time,
            LeaderStart {
                broker: core.broker,
                leader_epoch: assignment.leader_epoch,
                membership: assignment.membership.clone(),
                config: &core.config,
                replica_lag: core.limits.replica_lag,
                log_start: core.log.start_offset(),
                high_watermark: core.log.high_watermark(),
                local: core.end_offsets(),
            },
            &mut actions,
        );
        let PendingReplies { waiters, handover, broken } = pending;
        let mut leading = LeaderRole {
            leader,
            broker_epoch: assignment.broker_epoch,
            actions,
            queued: VecDeque::new(),
            conditional: ConditionalQueue::default(),
            copies: CopyQueue::default(),
            awaits_space: false,
            clock_check_at: None,
            is_lingering: false,
            waiters,
            handover,
            held: None,
            broken,
            followers: BTreeMap::new(),
            woken_for: (Offset::ZERO, Offset::ZERO, Offset::ZERO),
        };
        leading.run_actions(core);
        leading
    }

    /// Ends the role. Queued batches get `refusal`. Appended ones, whose outcome is unknown, get `lost`.
    pub(crate) fn end(mut self, core: &mut PartitionCore, refusal: &RequestError, lost: &RequestError) {
        self.reject_writes(core, refusal);
        self.waiters.fail(lost);
        self.release_followers(core.shared.id);
    }

    /// Ends the leader epoch when this broker also leads the next. A stream belongs to one epoch, so its
    /// queued batches are rejected, after the replies to its appended ones.
    pub(crate) fn end_for_reelection(
        mut self,
        core: &mut PartitionCore,
        next: LeaderEpoch,
    ) -> PendingReplies {
        self.reject_writes(core, &stale_epoch_error(self.leader.leader_epoch(), next));
        self.release_followers(core.shared.id);
        PendingReplies { waiters: self.waiters, handover: self.handover, broken: self.broken }
    }

    /// Returns whether the assignment has the broker epoch in which this broker leads.
    pub(crate) fn has_same_broker_epoch(&self, assignment: &Assignment) -> bool {
        self.broker_epoch == assignment.broker_epoch
    }

    /// Makes every follower ask again. The stream must not infer that from the published role, because it may read that too early.
    fn release_followers(&mut self, partition: TopicPartition) {
        let leader_epoch = self.leader.leader_epoch();
        for (_, FollowerStream { link, slot, .. }) in std::mem::take(&mut self.followers) {
            let message = LeaderMessage::Refused { slot, code: ErrorCode::NotLeader };
            link.send(SlotMessage { partition, leader_epoch, message });
        }
    }

    /// Makes every follower ask again, before the log is replaced within the leader epoch.
    pub(crate) fn drop_followers(&mut self, core: &mut PartitionCore) {
        self.actions.extend(self.followers.keys().copied().map(LeaderAction::DropFollower));
        self.run_actions(core);
    }

    /// Queues a batch, which is appended at the end of the round.
    pub(crate) fn produce(&mut self, core: &mut PartitionCore, request: ProduceRequest) {
        let ProduceRequest {
            header,
            batch,
            leader_epoch,
            acks,
            unknown_producer,
            condition,
            enlisted,
            permit,
            reply,
        } = request;
        if has_stream_failed(&mut self.broken, &reply) {
            return;
        }
        let pending =
            PendingReply { acks, has_producer_id: header.producer_id != -1, unknown_producer, reply, permit };
        let refusal = admission::mirror_error(core, &header).or_else(|| core.append_error());
        let refusal = refusal.or_else(|| self.produce_error(leader_epoch, acks));
        let refusal =
            refusal.or_else(|| admission::transaction_error(&header, &core.config, condition.is_some()));
        if let Some(refusal) = refusal {
            await_producer_retry(&mut core.producers, &header, &refusal);
            return self.refuse(pending, refusal);
        }
        let batch = NewBatch { header, bytes: batch };
        let Some(attempt) = condition else {
            return self.enqueue(QueuedBatch { batch, enlisted, pending });
        };
        match producer_sequence(&header).filter(|_| acks != Acks::None) {
            Some(numbering) => self.conditional.push(ConditionalBatch { batch, numbering, attempt, pending }),
            None => {
                let message = "a batch with a condition needs a producer id and an acknowledgement";
                self.refuse(pending, RequestError::invalid(message));
            }
        }
    }

    fn produce_error(&self, leader_epoch: LeaderEpoch, acks: Acks) -> Option<RequestError> {
        let current = self.leader.leader_epoch();
        if leader_epoch != current {
            return Some(stale_epoch_error(leader_epoch, current));
        }
        let is_short = acks == Acks::All && !self.leader.has_enough_replicas();
        is_short.then(|| not_enough_replicas(self.leader.in_sync().len()))
    }

    /// Prepares for a planned change of leader. Keeps `guard` until the in-sync replicas have every acknowledged batch. Returns
    /// whether producers wait for replies.
    pub(crate) fn announce_handover(&mut self, now: Now, guard: HandoverGuard) -> bool {
        self.begin_handover(now.time).hold(guard);
        self.update_handover();
        !self.waiters.is_empty() || self.held_deadline().is_some()
    }

    /// Begins a handover, or extends the one that is under way.
    pub(crate) fn begin_handover(&mut self, announced_at: Time) -> &mut Handover {
        let handover = self.handover.get_or_insert_default();
        handover.ends_at = announced_at + limits::HANDOVER_TIME_MAX;
        handover
    }

    /// Returns the end up to which batches with `acks = leader` may be acknowledged.
    fn update_handover(&mut self) -> Offset {
        let Some(handover) = &mut self.handover else { return self.leader.safe_end() };
        let replicated_end = self.leader.replicated_end();
        let awaited_end = self.held.as_ref().map_or(Offset::ZERO, |held| held.awaited_end);
        if replicated_end >= self.waiters.leader_acknowledged_end.max(awaited_end) {
            handover.on_replicated();
        }
        replicated_end.min(self.leader.safe_end())
    }

    /// Applies a change of the metadata.
    pub(crate) fn configure(&mut self, core: &mut PartitionCore, now: Now, assignment: &Assignment) {
        let (sync, min_insync_replicas) = (core.config.sync, core.config.min_insync_replicas);
        let membership = assignment.membership.clone();
        self.handle_input(core, now, LeaderInput::Reconfigured { membership, sync, min_insync_replicas });
    }

    pub(crate) fn on_follow(
        &mut self,
        core: &mut PartitionCore,
        now: Now,
        link: &Arc<Downlink>,
        request: &replicate::Follow,
    ) {
        if core.log.is_removing_from(request.end) {
            return link.refuse(request, ErrorCode::Unavailable);
        }
        let known = request.last_epoch.and_then(|last| {
            let (epoch, end) = core.log.epochs().end_offset_for(last, core.log.end_offset())?;
            Some(EpochEnd { epoch, end })
        });
        let follow = FollowRequest {
            follower: link.follower(),
            broker_epoch: request.broker_epoch,
            leader_epoch: request.leader_epoch,
            last_epoch: request.last_epoch,
            end: request.end,
            known,
        };
        let mut actions = std::mem::take(&mut self.actions);
        let input = match request.offer {
            Some(log_start) => LeaderInput::Offer { follow, log_start, is_confirmed: core.is_confirmed },
            None => LeaderInput::Follow(follow),
        };
        self.leader.handle(now.time, input, &mut actions);
        for action in actions {
            match action {
                LeaderAction::Respond(response) => self.respond_to_follow(core, link, request, response),
                // The successor has this log as it is now, and keeps its own records at the later offsets. An announcement by the
                // controller would come too late for the batches in between.
                LeaderAction::Propose(ref proposal) if proposal.handover.is_some() => {
                    self.begin_handover(now.time);
                    self.run_action(core, action);
                }
                other => self.run_action(core, other),
            }
        }
    }

    fn respond_to_follow(
        &mut self,
        core: &PartitionCore,
        link: &Arc<Downlink>,
        request: &replicate::Follow,
        response: FollowResponse,
    ) {
        let (slot, leader_epoch) = (request.slot, self.leader.leader_epoch());
        let send = |message| link.send(SlotMessage { partition: request.partition, leader_epoch, message });
        let message = match response {
            FollowResponse::Accepted { from } => {
                let (removed_to, compacted_to) =
                    (core.log.removed_to(), core.log.compacted_to_for_followers());
                let sent = FollowerStream {
                    link: Arc::clone(link),
                    slot,
                    broker_epoch: request.broker_epoch,
                    tombstones_to: Offset::ZERO,
                    compacted_to: Offset::ZERO,
                    markers_to: Offset::ZERO,
                    removed_to: removed_to.max(from),
                    leader_compacted_to: if from < compacted_to { compacted_to } else { Offset::ZERO },
                };
                self.followers.insert(link.follower(), sent);
                send(LeaderMessage::Removals { slot, removed_to, compacted_to });
                LeaderMessage::Accepted {
                    slot,
                    from,
                    high_watermark: self.leader.high_watermark(),
                    log_start: core.log.start_offset(),
                }
            }
            FollowResponse::Diverging(EpochEnd { epoch, end }) => {
                LeaderMessage::Diverging { slot, epoch, end }
            }
            FollowResponse::Refused(why) => LeaderMessage::Refused { slot, code: FollowRejection::code(why) },
        };
        send(message);
    }

    pub(crate) fn on_unfollow(&mut self, link: &Arc<Downlink>, slot: u32) {
        self.followers.retain(|_, sent| !(sent.slot == slot && Arc::ptr_eq(&sent.link, link)));
    }

    /// Handles a progress report, unless it is for an earlier follow request. Returns whether the partition has work at the end of the
    /// round.
    pub(crate) fn on_progress(
        &mut self,
        core: &mut PartitionCore,
        now: Now,
        link: &Arc<Downlink>,
        progress: SlotProgress,
    ) -> bool {
        let follower = link.follower();
        let Some(sent) = self.followers.get(&follower) else { return false };
        if sent.slot != progress.slot || !Arc::ptr_eq(&sent.link, link) {
            return false;
        }
        let broker_epoch = sent.broker_epoch;
        if let Some(wait) = self.leader.ack_wait(now.time, follower, progress.ends) {
            link.waits.record(wait);
        }
        let deadline = self.leader.deadline();
        self.leader.handle(
            now.time,
            LeaderInput::Progress { follower, broker_epoch, ends: progress.ends },
            &mut self.actions,
        );
        let is_due_earlier =
            self.leader.deadline().is_some_and(|due| deadline.is_none_or(|before| due < before));
        let has_effects = !self.actions.is_empty() || is_due_earlier;
        self.run_actions(core);

        // Only the last report of a commit moves the high watermark. The others matter only in these special states.
        has_effects
            || self.handover.is_some()
            || core.mirror != MirrorState::Writable
            || core.has_work_behind_commits()
    }

    /// Records how far a follower has compacted, unless the report is for an earlier follow request.
    pub(crate) fn on_follower_compacted(&mut self, link: &Arc<Downlink>, slot: u32, end: Offset) {
        let sent = self.followers.get_mut(&link.follower());
        if let Some(sent) = sent.filter(|sent| sent.slot == slot && Arc::ptr_eq(&sent.link, link)) {
            sent.compacted_to = end;
        }
    }

    pub(crate) fn on_isr_change_result(
        &mut self,
        core: &mut PartitionCore,
        now: Now,
        leader_epoch: LeaderEpoch,
        number: u64,
        outcome: Outcome,
    ) {
        if leader_epoch != self.leader.leader_epoch() {
            return;
        }
        let outcome = match outcome {
            // The membership is from an image with the change, so its broker epochs are at least as recent.
            Outcome::Accepted(membership) => ProposalOutcome::Accepted(membership),
            Outcome::Refused => ProposalOutcome::Refused,
            Outcome::Unknown => ProposalOutcome::Unknown,
        };
        self.handle_input(core, now, LeaderInput::ProposalAnswered { number, outcome });
    }

    /// Handles damage in the log: resigns, unless this is the only replica.
    pub(crate) fn on_damage(&mut self, core: &mut PartitionCore, now: Now) {
        if let Some(refusal) = core.health.write_error().cloned() {
            self.refuse_queued(core, &refusal);
        }
        self.awaits_space = false;
        if self.leader.membership().replicas.len() > 1 {
            self.handle_input(core, now, LeaderInput::Damaged);
        }
    }

    pub(crate) fn on_job_done(&mut self, core: &mut PartitionCore, now: Now, completed: JobEffects) {
        if completed.space {
            self.awaits_space = false;
        }
        if let Some(end) = completed.durable_end {
            self.handle_input(core, now, LeaderInput::LocalDurable { end });
        }
        if let Some(start) = completed.log_start {
            self.handle_input(core, now, LeaderInput::Trimmed { start });
        }
        if completed.poisoned.is_some() {
            self.handle_input(core, now, LeaderInput::SyncFailed);
        }
    }

    /// Handles a completed lookup by key. Returns the damage that it found.
    pub(crate) fn on_key_lookup_done(
        &mut self,
        core: &PartitionCore,
        done: KeyLookupDone,
    ) -> Option<quire_storage::ReadError> {
        self.conditional.on_lookup_done(core, done)
    }

    /// Appends queued batches, offers them to followers, and collects the jobs that are due.
    pub(crate) fn write(
        &mut self,
        core: &mut PartitionCore,
        now: Now,
        lingers: &mut Lingers,
        tasks: &mut Vec<Task>,
    ) {
        if self.leader.deadline().is_some_and(|due| due <= now.time) {
            self.handle_input(core, now, LeaderInput::TimePassed);
        }
        self.handover.take_if(|handover| handover.ends_at <= now.time);
        self.release_overdue_batches(now.time);
        let has_batches =
            !self.queued.is_empty() || self.conditional.has_batches() || self.copies.has_batches();
        self.clock_check_at =
            (now.awaits_verdict && has_batches).then(|| now.time + limits::CLOCK_VERDICT_POLL_INTERVAL);
        let group = if has_batches { CommitGroup::of(&self.leader) } else { None };
        self.is_lingering = group.is_some_and(|group| self.lingers(core, now, lingers, group));

        let end_before = core.log.end_offset();
        let unsynced_before = core.log.unsynced_bytes();
        match self.conditional.has_batches() {
            true => self.append_in_turns(core, now, tasks),
            false => self.append_queued(core, now),
        }
        self.append_copies(core, now);
        if let Some(group) = group
            && core.log.end_offset() > end_before
        {
            lingers.on_appended(now.time, group, core.shared.id, core.log.end_offset());
        }

        self.offer_to_followers(core, end_before, unsynced_before);
        let sync = core.wants_sync(now);
        core.next_jobs(now, sync, tasks);
        if self.awaits_space && core.is_idle() {
            tracing::error!(partition = %core.shared, "an append waits for space, and no job allocates any: this is a defect");
            self.refuse_queued(core, &RequestError::from(&AppendErrorKind::NoSpaceYet));
            self.awaits_space = false;
        }
    }

    /// Offers this round's appends and offsets to the followers. `end_before` and `unsynced_before` are from before the appends.
    fn offer_to_followers(&mut self, core: &PartitionCore, end_before: Offset, unsynced_before: u64) {
        let offsets = (core.log.end_offset(), core.log.start_offset(), self.leader.high_watermark());
        if std::mem::replace(&mut self.woken_for, offsets) == offsets {
            return;
        }
        self.followers.retain(|_, sent| !sent.link.is_closed());

        // Followers that are up to date get the appended bytes, so that their streams need not read and check them again.
        let appended_bytes = core.log.unsynced_bytes() - unsynced_before;
        let has_readers = appended_bytes > 0 && !self.followers.is_empty();
        let bytes = if has_readers { core.log.last_appended(appended_bytes) } else { None };
        let recent = bytes.map(|bytes| RecentFrames {
            offsets: end_before..offsets.0,
            bytes: Bytes::copy_from_slice(bytes),
        });
        for sent in self.followers.values() {
            sent.link.mark_moved(sent.slot, recent.clone());
        }
    }

    pub(crate) fn send_replies(&mut self, core: &PartitionCore) {
        self.followers.values().for_each(|sent| sent.link.flush());
        self.conditional.send_conflicts(core, &self.leader);
        let leader_acks = self.update_handover();
        if self.waiters.is_empty() {
            return;
        }
        let leader = &self.leader;
        let safe = SafeOffsets {
            high_watermark: leader.high_watermark(),
            leader: leader.safe_end(),
            leader_acks,
            log_start: core.log_start(),
        };
        self.waiters.send_due_replies(safe, |end| match leader.sync() {
            Sync::Always => leader.replicas_on_disk(end),
            Sync::Interval => 0,
        });
    }

    pub(crate) fn deadline(&self) -> Option<Time> {
        let handover = if self.waiters.is_empty() { None } else { self.handover.as_ref() };
        Time::earliest([
            self.leader.deadline(),
            self.clock_check_at,
            self.held_deadline(),
            handover.map(|it| it.ends_at),
        ])
    }

    pub(crate) fn role(&self, assignment: &Assignment) -> PartitionRole {
        PartitionRole {
            leader: assignment.leader,
            leader_epoch: self.leader.leader_epoch(),
            is_leading: true,
            is_settled: self.leader.has_committed_epoch_start(),
            is_readable: true,
            has_enough_replicas: self.leader.has_enough_replicas(),
            is_followed: assignment.mirror == MirrorState::Promoting && self.leader.is_followed(),
        }
    }

    /// Rejects queued batches, and those whose conflict is not final. Appended ones still get their replies.
    pub(crate) fn reject_writes(&mut self, core: &mut PartitionCore, refusal: &RequestError) {
        self.refuse_queued(core, refusal);
        self.conditional.fail_conflicts(refusal);
        self.awaits_space = false;
    }

    pub(crate) fn fail_pending(&mut self, error: &RequestError) {
        self.waiters.fail(error);
    }

    pub(crate) fn state_machine(&self) -> &Leader {
        &self.leader
    }

    #[cfg(feature = "mutants")]
    pub(crate) fn keep_progress_of(&mut self, earlier: &Leader) {
        self.leader.keep_progress_of(earlier);
    }

    #[cfg(feature = "mutants")]
    pub(crate) fn keeps_stale_progress(&self) -> bool {
        mutant::is_on(Mutant::ProgressReset) || mutant::is_on(Mutant::FollowedInEpoch)
    }

    /// Feeds an input to the state machine and runs its actions.
    fn handle_input(&mut self, core: &mut PartitionCore, now: Now, input: LeaderInput) {
        self.leader.handle(now.time, input, &mut self.actions);
        self.run_actions(core);
    }

    fn run_actions(&mut self, core: &mut PartitionCore) {
        let mut actions = std::mem::take(&mut self.actions);
        for action in actions.drain(..) {
            self.run_action(core, action);
        }
        // The buffer is kept, because nearly every write has an action.
        debug_assert!(self.actions.is_empty(), "an action runs the actions that it causes");
        self.actions = actions;
    }

    fn run_action(&mut self, core: &mut PartitionCore, action: LeaderAction) {
        match action {
            LeaderAction::AdvanceHighWatermark { to } => {
                core.log.set_high_watermark(to);
                core.offsets_changed = true;
            }
            LeaderAction::Propose(proposal) => core.outbound.push(Outbound::Propose(proposal)),
            LeaderAction::DropFollower(follower) => {
                if let Some(FollowerStream { link, slot, .. }) = self.followers.remove(&follower) {
                    let (partition, leader_epoch) = (core.shared.id, self.leader.leader_epoch());
                    let message = LeaderMessage::Refused { slot, code: ErrorCode::Unavailable };
                    link.send(SlotMessage { partition, leader_epoch, message });
                }
            }
            LeaderAction::Resign { why } => {
                let error = match core.log.is_poisoned() {
                    true => core.on_write_failure(&why.to_string()),
                    false => RequestError::storage_failed(&why.to_string()),
                };
                self.reject_writes(core, &error);
                self.waiters.fail(&error);
                core.report_suspect();
            }
            LeaderAction::Respond(_) => unreachable!("only a follow request gets a response"),
        }
    }

    /// Rejects the queued and held batches, and remembers that their producers may retry them.
    fn refuse_queued(&mut self, core: &mut PartitionCore, error: &RequestError) {
        self.copies.refuse(error);
        let held = self.held.as_mut().map(|held| std::mem::take(&mut held.batches)).unwrap_or_default();
        for queued in std::mem::take(&mut self.queued).into_iter().chain(held) {
            await_producer_retry(&mut core.producers, &queued.batch.header, error);
            self.refuse(queued.pending, error.clone());
        }
        for pending in self.conditional.take_undecided() {
            self.refuse(pending, error.clone());
        }
    }

    fn refuse(&mut self, pending: PendingReply, error: RequestError) {
        let is_first = !has_stream_failed(&mut self.broken, &pending.reply);
        if let (true, Reply::Stream(stream)) = (is_first, &pending.reply) {
            self.broken.push(stream.downgrade());
        }
        // An `acks = none` stream has no window to bound its errors, so it gets only the first.
        if is_first || pending.acks != Acks::None {
            self.waiters.queue_error(pending, error);
        }
    }
}

/// Returns whether the stream was already sent an error.
fn has_stream_failed(broken: &mut Vec<mpsc::WeakSender<ProduceReply>>, reply: &Reply) -> bool {
    let Reply::Stream(stream) = reply else { return false };
    if broken.is_empty() {
        return false;
    }
    let mut is_broken = false;
    broken.retain(|broken| {
        let Some(broken) = broken.upgrade() else { return false };
        is_broken |= broken.same_channel(stream);
        !broken.is_closed()
    });
    is_broken
}

fn stale_epoch_error(opened_in: LeaderEpoch, current: LeaderEpoch) -> RequestError {
    let message = format!("the stream was opened in leader epoch {opened_in}, it is {current} now");
    RequestError::new(ErrorCode::FencedLeaderEpoch, message)
}

/// Returns the error for `acks = all` while the ISR is too small.
fn not_enough_replicas(in_sync: usize) -> RequestError {
    let message = format!("{in_sync} replicas are in sync, fewer than the topic's min.insync.replicas");
    RequestError::new(ErrorCode::NotEnoughReplicas, message)
}
