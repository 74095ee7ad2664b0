//! The follower role: appends the leader's frames with one write and one sync per round, and reports progress.
//!
//! ```text
//!   frames ─► queued ─► append to the log ──► progress
//!                ▲           │                   ▲
//!                │ space     ▼ jobs              │ synced
//!                └────── completed ──► Follower ─┘
//! ```

pub(crate) mod credit;
pub(crate) mod throttle;

use std::collections::VecDeque;
use std::ops::Range;

use quire_engine::Time;
use quire_engine::controller::image::mirrors::MirrorState;
use quire_engine::machine::EventMachine;
use quire_engine::mutant::{self, Mutant};
use quire_engine::replication::{EpochEnd, Follower, FollowerAction, FollowerInput, FollowerStart, Join};
use quire_host::clock::Now;
use quire_protocol::frame::Chain;
use quire_protocol::replicate::{LeaderMessage, Progress};
use quire_protocol::{BrokerId, LeaderEpoch, Offset, command};
use quire_storage::{AppendErrorKind, AppendFramesErrorKind, CheckedFrame, JobEffects, Residency};

use crate::assignment::Assignment;
use crate::event::FetchedFrames;
use crate::follower::credit::CreditWindow;
use crate::follower::throttle::TokenBucket;
use crate::replica::PartitionCore;
use crate::replica::outbound::Outbound;
use crate::task::Task;

/// A partition that another broker leads.
#[derive(Debug)]
pub(crate) struct FollowerRole {
    leader: BrokerId,
    broker_epoch: u64,
    follower: Follower,
    /// The state machine's pending actions; empty between events.
    actions: Vec<FollowerAction>,
    /// The number that identifies the current follow request on the replication stream.
    slot: Option<u32>,
    /// The flow control window of the current follow request.
    window: Option<CreditWindow>,
    /// The lower of the topic's catch-up rate and `throttle`. Applies only while the controller does not count on this replica.
    pace: Option<TokenBucket>,
    throttle: Option<u64>,
    is_counted: bool,
    is_in_sync: bool,
    offers_from: Option<Offset>,
    /// Frames not yet in the log, in order.
    queued: VecDeque<CheckedFrame>,
    /// The log is allocating space for the first queued frame.
    awaits_space: bool,
    /// The leader's latest high watermark and log start offset, until they are applied.
    watermarks: Option<(Offset, Offset)>,
    /// The last high watermark that the leader has sent. It can be beyond the end of this log.
    leader_high_watermark: Offset,
    /// The offset before which the leader allows tombstones to be dropped.
    tombstones_to: Offset,
    /// The end of the compacted segments, as last reported for the current request.
    compacted_to: Offset,
    /// The offsets to which the leader has removed tombstones and compacted.
    removals: (Offset, Offset),
    /// Progress to report to the leader.
    report: Option<quire_engine::replication::Progress>,
    /// The new start offset while the log is being reset, and whether the archive has all records that it drops.
    resets_at: Option<(Offset, bool)>,
    /// The leader's log start, as far as it is committed here.
    leader_start: Offset,
    /// Whether a log message has reported that the leader lacks committed records.
    has_logged_lack: bool,
    /// Whether a log message has named the doubtful records that this replica drops.
    has_logged_drop: bool,
    /// It was logged that the replica waits for witnesses that are down.
    has_logged_wait: bool,
}

impl FollowerRole {
    /// Starts following. The request is sent once the leader is reachable.
    pub(crate) fn start(core: &mut PartitionCore, leader: BrokerId, assignment: &Assignment) -> FollowerRole {
        let mut actions = Vec::new();
        let start = FollowerStart {
            leader_epoch: assignment.leader_epoch,
            last_epoch: last_epoch(core),
            sync: core.config.sync,
            log_start: core.log.start_offset(),
            high_watermark: core.log.high_watermark(),
            ends: core.end_offsets(),
            is_counted: assignment.is_counted,
            is_damaged: !core.is_intact(),
            discardable_before: discardable_epoch_limit(core, assignment),
            doubtful: doubtful_offsets(core, assignment),
        };
        let mut following = FollowerRole {
            leader,
            broker_epoch: assignment.broker_epoch,
            follower: Follower::start(start, &mut actions),
            actions,
            slot: None,
            window: None,
            pace: None,
            throttle: assignment.throttle,
            is_counted: assignment.is_counted,
            is_in_sync: assignment.membership.in_sync.contains(&core.broker),
            offers_from: assignment.offers_from,
            queued: VecDeque::new(),
            awaits_space: false,
            watermarks: None,
            leader_high_watermark: Offset::ZERO,
            tombstones_to: Offset::ZERO,
            compacted_to: Offset::ZERO,
            removals: (Offset::ZERO, Offset::ZERO),
            report: None,
            resets_at: None,
            leader_start: Offset::ZERO,
            has_logged_lack: false,
            has_logged_drop: false,
            has_logged_wait: false,
        };
        following.log_wait(core, assignment);
        following.run_actions(core);
        following
    }

    pub(crate) fn end(self, core: &mut PartitionCore) {
        if let Some(slot) = self.slot {
            core.outbound.push(Outbound::Unfollow { leader: self.leader, slot });
        }
    }

    pub(crate) fn leader(&self) -> BrokerId {
        self.leader
    }

    pub(crate) fn tombstone_drop_limit(&self) -> Offset {
        self.tombstones_to
    }

    /// Reports how far the log is compacted, if that has changed.
    pub(crate) fn report_compaction(&mut self, core: &mut PartitionCore) {
        let Some(slot) = self.slot.filter(|_| self.follower.is_fetching()) else { return };
        let end = core.log.compaction_to_report();
        if std::mem::replace(&mut self.compacted_to, end) != end {
            core.outbound.push(Outbound::Compacted { leader: self.leader, slot, end });
        }
    }

    /// Returns whether the log is being truncated or reset.
    pub(crate) fn is_truncating(&self) -> bool {
        self.follower.is_truncating()
    }

    /// Applies a change of the metadata.
    pub(crate) fn configure(&mut self, core: &mut PartitionCore, now: Now, assignment: &Assignment) {
        let sync = core.config.sync;
        let is_counted = assignment.is_counted;
        self.is_counted = is_counted;
        self.is_in_sync = assignment.membership.in_sync.contains(&core.broker);
        self.offers_from = assignment.offers_from;
        self.throttle = assignment.throttle;
        self.log_wait(core, assignment);
        if is_counted && core.health.is_incomplete() {
            // The replica was added to the ISR by a leader that did not know yet that it is incomplete.
            core.report_suspect();
        }
        let discardable_before = discardable_epoch_limit(core, assignment);
        self.handle_input(core, now, FollowerInput::Reconfigured { sync, is_counted, discardable_before });
    }

    /// Deletes what the leader has deleted. The leader may know a newer head, and until this broker does, its readers need the records.
    pub(crate) fn follow_log_start(&self, core: &mut PartitionCore) {
        if self.follower.is_fetching() {
            core.log.advance_log_start(self.leader_start.min(core.deletable_end().unwrap_or(Offset::MAX)));
        }
    }

    pub(crate) fn on_link_change(&mut self, core: &mut PartitionCore, now: Now, is_up: bool) {
        self.forget_request();
        self.handle_input(core, now, if is_up { FollowerInput::LinkUp } else { FollowerInput::LinkDown });
    }

    pub(crate) fn on_drop_reported(&mut self, core: &mut PartitionCore, now: Now, leader_epoch: LeaderEpoch) {
        if leader_epoch == self.follower.leader_epoch() {
            self.handle_input(core, now, FollowerInput::DropReported);
        }
    }

    /// Records the slot of the outgoing follow request. Returns how much of the window is granted at once.
    pub(crate) fn on_follow_request(&mut self, slot: u32, window: CreditWindow) -> u32 {
        self.forget_request();
        self.slot = Some(slot);
        self.window = Some(window);
        self.grant_credit()
    }

    /// Gives up a large window that other partitions need. A leader forgets credit only with its request, so the follower sends a new one.
    pub(crate) fn return_unused_credit(&mut self, core: &mut PartitionCore, now: Now) {
        let Some(window) = &mut self.window else { return };
        window.refresh_claim(now.time);
        let is_unused = window.should_be_returned(now.time);
        // A replica that catches up may only be waiting for its turn on the link, and a new request would discard its frames in flight.
        let is_caught_up = self.pace.is_none()
            && self.queued.is_empty()
            && self.leader_high_watermark <= core.log.end_offset();
        if is_unused && is_caught_up && self.follower.is_fetching() {
            // The state machine asks again as it does on a new connection.
            self.on_link_change(core, now, true);
        }
    }

    fn forget_request(&mut self) {
        self.slot = None;
        self.queued.clear();
        self.awaits_space = false;
        self.watermarks = None;
        self.tombstones_to = Offset::ZERO;
        self.compacted_to = Offset::ZERO;
        self.removals = (Offset::ZERO, Offset::ZERO);
        self.leader_start = Offset::ZERO;
        self.report = None;
        self.window = None;
    }

    /// Applies a message that only commits records of an in-sync replica. Returns `false` if the message needs the usual handling.
    ///
    /// In a topic with many partitions, such a message follows nearly every batch, and causes no write, job or report.
    pub(crate) fn try_apply_commit(
        &mut self,
        core: &mut PartitionCore,
        now: Now,
        message: &LeaderMessage,
    ) -> bool {
        let LeaderMessage::Watermarks { slot, high_watermark, log_start } = *message else { return false };
        let is_steady = self.slot == Some(slot)
            && self.is_in_sync
            && self.follower.is_fetching()
            && !self.follower.awaits_log_start();
        let has_backlog = !self.queued.is_empty() || self.watermarks.is_some();
        if !is_steady || has_backlog || log_start != core.log.start_offset() || core.has_work_behind_commits()
        {
            return false;
        }

        self.leader_high_watermark = high_watermark;
        self.handle_input(core, now, FollowerInput::Watermarks { high_watermark, log_start });
        self.report.is_none() && core.outbound.is_empty()
    }

    /// Handles a message from the leader, unless it is for an earlier request.
    pub(crate) fn on_leader_message(
        &mut self,
        core: &mut PartitionCore,
        now: Now,
        message: LeaderMessage,
        frames: FetchedFrames,
    ) {
        if self.slot != Some(message.slot()) {
            return;
        }
        match message {
            LeaderMessage::Accepted { from, high_watermark, log_start, .. } => {
                self.on_accepted(core, now, from, (high_watermark, log_start));
            }
            LeaderMessage::Removals { removed_to, compacted_to, .. } => {
                self.removals = (removed_to, compacted_to);
            }
            LeaderMessage::Diverging { epoch, end, .. } => {
                let own = core.log.epochs().end_offset_for(epoch, core.log.end_offset());
                let own = own.map(|(epoch, end)| EpochEnd { epoch, end });
                let leader = EpochEnd { epoch, end };
                let input = match own.filter(|_| self.may_offer(core, end)) {
                    Some(own) => FollowerInput::DivergingFromLoneLeader { leader, own },
                    None => FollowerInput::Diverging { leader, own },
                };
                self.handle_input(core, now, input);
            }
            LeaderMessage::Frames { high_watermark, log_start, lowest_timestamp, .. } => {
                if self.follower.is_fetching() {
                    if !self.is_in_sync {
                        core.shared.set_leader_high_watermark(high_watermark);
                    }
                    let FetchedFrames(mut frames) = frames;
                    frames.iter_mut().for_each(|frame| frame.set_lowest_timestamp(lowest_timestamp));
                    match self.queued.is_empty() {
                        // The queue takes over the vector, so no frame is copied.
                        true => self.queued = frames.into(),
                        false => self.queued.extend(frames),
                    }
                    self.watermarks = Some((high_watermark, log_start));
                }
            }
            LeaderMessage::Watermarks { high_watermark, log_start, .. } => {
                self.watermarks = Some((high_watermark, log_start));
            }
            LeaderMessage::Chain { end, chain, .. } => self.compare_chain_hash(core, now, end, chain),
            LeaderMessage::Tombstones { end, .. } => self.tombstones_to = end,
            LeaderMessage::Markers { end, .. } => core.log.allow_marker_removal(end),
            // A follower that resets its log sends another request afterwards.
            LeaderMessage::Deleted { times, .. } if self.follower.is_fetching() => {
                core.log.inherit_deleted_times(times)
            }
            LeaderMessage::Deleted { .. } => {}
            LeaderMessage::Refused { code, .. } => {
                tracing::debug!(partition = %core.shared, leader = %self.leader, %code, "not followed for now");
                self.forget_request();
                self.handle_input(core, now, FollowerInput::Refused);
            }
        }
    }

    /// Returns whether this replica could take over from a leader whose log ends at `leader_end`.
    fn may_offer(&self, core: &PartitionCore, leader_end: Offset) -> bool {
        self.offers_from.is_some_and(|from| leader_end >= from) && core.may_offer_to_lead()
    }

    fn on_accepted(
        &mut self,
        core: &mut PartitionCore,
        now: Now,
        from: Offset,
        watermarks: (Offset, Offset),
    ) {
        let (high_watermark, log_start) = watermarks;
        core.health.on_leader_high_watermark(high_watermark);
        let (removed_to, compacted_to) = self.removals;
        let join = Join {
            log_start: core.log.start_offset(),
            log_end: core.log.end_offset(),
            has_open_transaction: !core.log.reader().open_transactions().is_empty(),
            leader_epoch: self.follower.leader_epoch(),
            leader_start: log_start,
            removed_to,
            compacted_to,
        };
        if from == join.log_end && !core.origin.allows(&join) {
            tracing::info!(
                partition = %core.shared, leader = %self.leader, end = %from, %removed_to,
                "the leader has removed tombstones or markers beyond the end of this log, which is therefore fetched again"
            );
            return self.handle_input(core, now, FollowerInput::NeedsRemovedRecords);
        }
        let input = match self.may_offer(core, from) {
            true => FollowerInput::AcceptedByLoneLeader { from, high_watermark, log_start },
            false => FollowerInput::Accepted { from, high_watermark, log_start },
        };
        self.handle_input(core, now, input);
        if self.follower.is_fetching() {
            core.origin.on_joined(&join);
            core.log.inherit_compaction(compacted_to);
            if !mutant::is_on(Mutant::RemovalsInherited) {
                core.log.inherit_removals(removed_to);
            }
            core.on_progress();
        }
    }

    /// Compares the leader's chain hash at `end` with this log's. Skips the check if the log is shorter or
    /// the frame is not cached; the leader sends another later.
    fn compare_chain_hash(&mut self, core: &mut PartitionCore, now: Now, end: Offset, chain: Chain) {
        if !self.follower.is_fetching() || core.log.is_corrupt() {
            return;
        }
        let own = match end == core.log.end_offset() {
            true => core.log.known_chain().map(|chain| (end, chain)),
            false => core.log.reader().chain_at(end, Residency::Resident).ok().flatten(),
        };
        // Frames are identical on all replicas, so a different frame boundary is a divergence too.
        let Some((own_end, own)) = own else { return };
        core.metrics.chains_compared.increment(1);
        if (own_end, own) == (end, chain) {
            return;
        }
        core.metrics.chains_different.increment(1);
        let leader = self.leader;
        if core.on_damage(format!(
            "its history up to offset {end} is not that of its leader, broker {leader}: the chain there is {own} and not \
             {chain}"
        )) {
            self.on_damage(core, now);
        }
    }

    /// Takes the progress report for the leader, if one is due. A replica that cannot write and is not
    /// counted on reports nothing: it would rejoin the ISR and stall commits.
    pub(crate) fn take_progress(&mut self, cannot_write: bool) -> Option<Progress> {
        if cannot_write && !self.is_counted || self.follower.awaits_log_start() && !self.is_in_sync {
            return None;
        }
        let slot = self.slot?;
        let window = self.window.as_ref()?;
        // Return credit once half of the window is used, so that the leader does not stall.
        let is_credit_due = match self.pace {
            None => window.owed() > window.size() / 2,
            Some(pace) => window.owed() > 0 && pace.affords(credit_step(window, pace, window.owed())),
        };
        let ends = match self.report.take() {
            Some(ends) => ends,
            None if is_credit_due && self.follower.is_fetching() => self.follower.ends(),
            None => return None,
        };
        Some(Progress {
            slot,
            credit: self.grant_credit(),
            log_end: ends.log_end,
            durable_end: ends.durable_end,
        })
    }

    /// Takes the credit for the next message to the leader: all that is owed, as far as the rate limit allows.
    fn grant_credit(&mut self) -> u32 {
        let window = self.window.as_mut().expect("every follow request has a window");
        let credit = match &mut self.pace {
            None => window.owed(),
            Some(pace) => pace.spend(window.owed()),
        };
        window.on_granted(credit);
        credit
    }

    fn throttle_catch_up(&mut self, core: &PartitionCore, now: Now) {
        let rates = core.config.catch_up_bytes_per_second.into_iter().chain(self.throttle);
        let wanted = rates.min().filter(|_| !self.is_counted).map(|rate| rate.max(1));
        match (&mut self.pace, wanted) {
            (Some(pace), Some(wanted)) if pace.bytes_per_second() == wanted => pace.refill(now.time),
            (pace, wanted) => *pace = wanted.map(|wanted| TokenBucket::new(wanted, now.time)),
        }
    }

    /// Returns when the rate limit allows more credit, beyond the credit sent at the end of this round.
    fn throttled_until(&self) -> Option<Time> {
        let mut pace = self.pace?;
        let window = self.window.as_ref()?;
        let mut owed = window.owed();
        if owed > 0 && pace.affords(credit_step(window, pace, owed)) {
            owed -= pace.spend(owed);
        }
        let waits = owed > 0 && self.follower.is_fetching();
        waits.then(|| pace.affords_at(credit_step(window, pace, owed)))
    }

    /// Handles damage in the log, which is reset once the controller no longer counts on the replica.
    pub(crate) fn on_damage(&mut self, core: &mut PartitionCore, now: Now) {
        self.queued.clear();
        self.handle_input(core, now, FollowerInput::Damaged);
    }

    pub(crate) fn on_job_done(&mut self, core: &mut PartitionCore, now: Now, completed: JobEffects) {
        if completed.space {
            self.awaits_space = false;
        }
        if completed.poisoned.is_some() {
            self.fail(core, now);
            return;
        }
        if let Some(end) = completed.durable_end {
            core.on_progress();
            self.handle_input(core, now, FollowerInput::LocalDurable { end });
        }
        if let Some(start) = completed.log_start.filter(|_| !self.is_truncating()) {
            self.handle_input(core, now, FollowerInput::Trimmed { start });
        }
        if completed.cut.is_some() {
            self.on_truncated(core, now);
        }
        if completed.is_cut_refused {
            tracing::info!(partition = %core.shared, "the log cannot be truncated there, and is fetched again from the leader");
            self.handle_input(core, now, FollowerInput::TruncationFailed);
        }
    }

    fn on_truncated(&mut self, core: &mut PartitionCore, now: Now) {
        let (reset_at, is_archived) = self.resets_at.take().unzip();
        if is_archived == Some(false) {
            core.on_reset_done();
        }
        // A log that was reset with its first frame is not empty.
        match reset_at.filter(|at| *at == core.log.end_offset()) {
            Some(at) => self.handle_input(core, now, FollowerInput::ResetDone { at }),
            None => {
                let ends = core.end_offsets();
                let last_epoch = last_epoch(core);
                self.handle_input(core, now, FollowerInput::Truncated { ends, last_epoch });
            }
        }
        if is_archived == Some(true) && !core.is_intact() {
            // Such a reset does not clear damage that was found while it ran.
            self.on_damage(core, now);
        }
    }

    /// Appends queued frames and collects the jobs that are due.
    pub(crate) fn write(&mut self, core: &mut PartitionCore, now: Now, tasks: &mut Vec<Task>) {
        if self.follower.deadline().is_some_and(|due| due <= now.time) {
            self.handle_input(core, now, FollowerInput::TimePassed);
        }
        while !self.queued.is_empty() && !self.awaits_space && self.follower.is_fetching() {
            self.append_group(core, now);
        }
        if self.queued.is_empty()
            && let Some((high_watermark, log_start)) = self.watermarks.take()
        {
            self.leader_high_watermark = high_watermark;
            self.handle_input(core, now, FollowerInput::Watermarks { high_watermark, log_start });
        }
        self.throttle_catch_up(core, now);
        let sync = core.wants_sync(now);
        core.next_jobs(now, sync, tasks);
    }

    pub(crate) fn deadline(&self) -> Option<Time> {
        [self.follower.deadline(), self.throttled_until()].into_iter().flatten().min()
    }

    fn append_group(&mut self, core: &mut PartitionCore, now: Now) {
        if let Some(first) = self.queued.pop_front_if(|frame| core.log.starts_inside(frame)) {
            self.cancel_follow(core);
            self.handle_input(core, now, FollowerInput::StartsInsideFrame);
            match self.resets_at {
                Some((at, true)) => core.log.restart_for_archive(at, Some(first.into_bytes())),
                _ => core.log.restart_with(first.into_bytes()),
            }
            return;
        }
        let is_recovery =
            core.log.is_limited_by_floor() && self.is_awaited_by_new_leader(core, &self.queued[0]);
        let bytes_max = core.append_bytes_max();
        let mut bytes = 0;
        let mut count = 0;
        for frame in &self.queued {
            let ends_recovery = is_recovery && !self.is_awaited_by_new_leader(core, frame);
            if count > 0 && (bytes + frame.len() > bytes_max || ends_recovery) {
                break;
            }
            bytes += frame.len();
            count += 1;
        }

        // A commit waits for an in-sync replica, so such a replica receives records that were just appended.
        let committed =
            self.watermarks.map_or(self.leader_high_watermark, |(high_watermark, _)| high_watermark);
        let is_catching_up = committed > core.log.end_offset() || !core.shared.is_in_sync(core.broker);
        match core.log.append_checked_frames(&self.queued.make_contiguous()[..count]) {
            Ok(_) => {
                if is_catching_up {
                    core.log.age_by_append_times();
                }
                for frame in self.queued.range(..count) {
                    core.producers.replay(frame.header(), frame.batch());
                }
                self.queued.drain(..count);
                if let Some(window) = &mut self.window {
                    window.on_appended(now.time, bytes);
                }
                core.metrics.fetched_bytes.increment(bytes as u64);
                core.on_progress();
                let end = core.log.end_offset();
                let last_epoch = core.log.leader_epoch();
                self.handle_input(core, now, FollowerInput::Appended { end, last_epoch });
                core.on_appended(now);
            }
            Err(error) => {
                if is_recovery {
                    core.log.allocate_from_floor();
                }
                self.on_append_error(core, now, &error);
            }
        }
    }

    /// Whether the frame is an uncommitted one of an earlier leader epoch. Until the leader has committed those, it reports no
    /// end offset and refuses a trim, so a full cluster could not free its disks.
    fn is_awaited_by_new_leader(&self, core: &PartitionCore, frame: &CheckedFrame) -> bool {
        self.watermarks.is_some_and(|(high_watermark, _)| high_watermark <= core.log.end_offset())
            && frame.header().leader_epoch < self.follower.leader_epoch()
    }

    fn on_append_error(&mut self, core: &mut PartitionCore, now: Now, kind: &AppendFramesErrorKind) {
        match kind {
            AppendFramesErrorKind::Append(AppendErrorKind::NoSpaceYet) => self.awaits_space = true,
            // The leader continues without this replica. The log's next job retries the allocation.
            AppendFramesErrorKind::Append(
                lacking @ (AppendErrorKind::DiskFull
                | AppendErrorKind::Exhausted(_)
                | AppendErrorKind::TooManySegments),
            ) => {
                core.on_shortage(lacking);
                self.handle_input(core, now, FollowerInput::Refused);
                self.cancel_follow(core);
            }
            AppendFramesErrorKind::Append(AppendErrorKind::Poisoned(_)) => self.fail(core, now),
            AppendFramesErrorKind::Append(AppendErrorKind::Corrupt) => self.on_damage(core, now),
            AppendFramesErrorKind::Unfitting { .. } if self.follower.may_see_new_checksum_chain() => {
                self.cancel_follow(core);
                self.handle_input(core, now, FollowerInput::FramesMismatch);
            }
            AppendFramesErrorKind::Append(AppendErrorKind::OffsetsExhausted)
            | AppendFramesErrorKind::Frame(_)
            | AppendFramesErrorKind::Unfitting { .. } => {
                tracing::error!(
                    partition = %core.shared, leader = %self.leader, error = %kind,
                    "the leader's frames do not continue this log: the two logs have diverged"
                );
                self.cancel_follow(core);
                self.handle_input(core, now, FollowerInput::FramesMismatch);
            }
        }
    }

    fn cancel_follow(&mut self, core: &mut PartitionCore) {
        if let Some(slot) = self.slot {
            core.outbound.push(Outbound::Unfollow { leader: self.leader, slot });
        }
        self.forget_request();
    }

    fn fail(&mut self, core: &mut PartitionCore, now: Now) {
        self.queued.clear();
        // If the reset itself failed, the state of the files is unknown.
        let resets = core.may_reset() && self.resets_at.is_none();
        core.on_write_failure("a write or sync of its log failed");
        let input = match resets {
            true if self.is_truncating() => FollowerInput::TruncationFailed,
            true => FollowerInput::Damaged,
            false => FollowerInput::Failed,
        };
        self.handle_input(core, now, input);
    }

    /// Feeds an input to the state machine and runs its actions.
    fn handle_input(&mut self, core: &mut PartitionCore, now: Now, input: FollowerInput) {
        self.follower.handle(now.time, input, &mut self.actions);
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

    fn run_action(&mut self, core: &mut PartitionCore, action: FollowerAction) {
        match action {
            FollowerAction::Follow { leader_epoch, last_epoch, end } => {
                let leader = self.leader;
                let broker_epoch = self.broker_epoch;
                core.outbound.push(Outbound::Follow {
                    leader,
                    leader_epoch,
                    broker_epoch,
                    last_epoch,
                    end,
                    offer: None,
                });
            }
            FollowerAction::Offer { leader_epoch, shared, log_start } => {
                core.outbound.push(Outbound::Follow {
                    leader: self.leader,
                    leader_epoch,
                    broker_epoch: self.broker_epoch,
                    last_epoch: Some(shared.epoch),
                    end: shared.end,
                    offer: Some(log_start),
                })
            }
            FollowerAction::Truncate { to, is_committed } => self.truncate(core, to, is_committed),
            FollowerAction::Reset { at, is_committed } => self.restart_log_at(core, at, is_committed),
            FollowerAction::AdvanceHighWatermark { to } => {
                core.log.set_high_watermark(to);
                core.offsets_changed = true;
            }
            FollowerAction::AdvanceLogStart { to } => {
                self.leader_start = to;
                self.follow_log_start(core);
            }
            FollowerAction::Report(ends) => self.report = Some(ends),
            FollowerAction::ReportSuspect => core.report_suspect(),
            FollowerAction::LeaderLacks { from } => self.on_leader_missing_records(core, from),
            FollowerAction::ReportDrop { from, end } => self.report_drop(core, from, end),
            FollowerAction::Unfollow => {
                self.cancel_follow(core);
            }
        }
    }

    fn log_wait(&mut self, core: &PartitionCore, assignment: &Assignment) {
        if assignment.absent_witnesses.is_empty() || std::mem::replace(&mut self.has_logged_wait, true) {
            return;
        }
        let topic = &*core.shared.topic_name();
        let partition = core.shared.id.partition;
        let brokers = Vec::from_iter(assignment.absent_witnesses.iter().map(|id| id.0));
        tracing::error!(
            topic, %partition, leader = %self.leader, ?brokers,
            "this replica cannot be in sync until one of these brokers confirms that the leader has all committed records. Start \
             one of them, or accept the leader's log: {}", command!("topic elect {} --unclean {}", topic, partition));
    }

    fn on_leader_missing_records(&mut self, core: &mut PartitionCore, from: Offset) {
        core.outbound.push(Outbound::ReportSuspectLeader {
            leader: self.leader,
            leader_epoch: self.follower.leader_epoch(),
        });
        if std::mem::replace(&mut self.has_logged_lack, true) {
            return;
        }
        core.metrics.lacking_leaders.increment(1);
        let topic = &*core.shared.topic_name();
        let partition = core.shared.id.partition;
        tracing::error!(
            topic, %partition, leader = %self.leader, %from, high_watermark = %core.log.high_watermark(),
            "the leader lacks committed records, from this offset on: this replica keeps them and does not follow it. The \
             controller elects another replica that has them. If there is none, start the brokers that are down, or give these \
             records up: {}", command!("topic elect {} --unclean {}", topic, partition));
    }

    fn report_drop(&mut self, core: &mut PartitionCore, from: Offset, end: Offset) {
        core.outbound.push(Outbound::ReportDrop { leader_epoch: self.follower.leader_epoch() });
        if !std::mem::replace(&mut self.has_logged_drop, true) {
            tracing::error!(
                partition = %core.shared, leader = %self.leader, %from, %end,
                "this replica drops records that a restarted leader lacked; they may have been acknowledged"
            );
        }
    }

    fn truncate(&mut self, core: &mut PartitionCore, to: Offset, is_committed: bool) {
        let end = core.log.end_offset();
        let high_watermark = core.log.high_watermark();
        self.queued.clear();
        if is_committed {
            core.metrics.committed_truncated.increment(high_watermark.since(to));
            tracing::error!(
                partition = %core.shared, %to, %end, %high_watermark,
                "truncating committed records that the leader does not have"
            );
        } else if to < end {
            tracing::info!(
                partition = %core.shared, %to, %end, leader = %self.leader,
                "truncating uncommitted records that the leader does not have"
            );
        }
        core.log.truncate(to);
    }

    fn restart_log_at(&mut self, core: &mut PartitionCore, at: Offset, is_committed: bool) {
        let end = core.log.end_offset();
        self.queued.clear();
        let is_archived =
            core.archive_head().is_some_and(|head| end <= at && at <= head.end) && core.is_intact();
        self.resets_at = Some((at, is_archived));
        if is_archived {
            tracing::info!(partition = %core.shared, %at, "the log continues at the leader's log start: earlier records are archived");
            return core.log.restart_for_archive(at, None);
        }
        if core.log.start_offset() == end {
            tracing::info!(
                partition = %core.shared, %at, leader = %self.leader,
                "the empty log continues at the leader's log start offset"
            );
        } else {
            tracing::warn!(
                partition = %core.shared, %at, %end, is_committed, leader = %self.leader,
                "resetting the log: it is fetched again from the leader, and its segments are kept until the copy has passed them"
            );
        }
        core.health.on_reset_started(core.log.is_poisoned());
        core.log.restart_at(at);
    }
}

/// Returns the smallest part of `owed` that is worth a credit message.
fn credit_step(window: &CreditWindow, pace: TokenBucket, owed: u32) -> u32 {
    pace.credit_step(owed.min(window.size() / 2).max(1))
}

/// Returns the leader epoch before which committed records may be discarded.
fn discardable_epoch_limit(core: &PartitionCore, assignment: &Assignment) -> LeaderEpoch {
    match core.config.is_unclean_election_enabled {
        true => LeaderEpoch(u32::MAX),
        // A log that could not be truncated is fetched again.
        false => assignment
            .unclean_epoch
            .max(core.due_truncation(assignment).map(|it| it.leader_epoch))
            .unwrap_or_default(),
    }
}

/// Returns this log's records of the leader's doubtful epochs.
fn doubtful_offsets(core: &PartitionCore, assignment: &Assignment) -> Range<Offset> {
    // A mirror copies its records again.
    if assignment.mirror != MirrorState::Writable {
        return Range::default();
    }

    // Unclean elections and promotions report what they give up.
    let given_up_before =
        assignment.unclean_epoch.max(assignment.truncation.as_ref().map(|it| it.leader_epoch));
    let first = assignment.doubtful_epochs.start.max(given_up_before.unwrap_or_default());
    let start_of = |epoch: LeaderEpoch| match epoch.0.checked_sub(1) {
        Some(previous) => core.log.epochs().start_after(LeaderEpoch(previous)),
        None => Offset::ZERO,
    };
    start_of(first)..start_of(assignment.doubtful_epochs.end)
}

fn last_epoch(core: &PartitionCore) -> Option<LeaderEpoch> {
    core.log.epochs().latest().map(|latest| latest.epoch)
}
