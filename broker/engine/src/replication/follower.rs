//! One partition's follower.
//!
//! ```text
//!            link up            accepted, at its end
//!   Unlinked ───────► Asking ────────────────────────► Fetching
//!      ▲               │  ▲ ▲                              │
//!      │     diverging │  │ │ accepted elsewhere           │ frames do not fit
//!      │               ▼  │ └───── Resetting ◄─────────────┘
//!   link down     Truncating
//! ```
//! Only `Fetching` appends or publishes, so the follower always truncates first in a new leader epoch.
//!
//! A leader that lacks committed records is not followed: the follower reports it and asks again later. A damaged replica makes the same
//! check, in the phase `Comparing`, before it resets its log.
//!
//! The last records of a log can be committed without the follower knowing it. So before it drops them for a leader that is alone in
//! the ISR, it offers to lead, in the phase `Offering` or `OfferingWholeLog`. It drops them only if the leader declines.
//!
//! A leader that may run on an older copy can lack acknowledged records of some [epochs](crate::controller::image::doubtful_epochs).
//! The follower drops records of those epochs only after an event is stored, so that no crash hides the loss.

use std::ops::Range;

use quire_protocol::topic_config::Sync;
use quire_protocol::{LeaderEpoch, Offset, limits};

use super::action::FollowerAction;
use super::epochs::{EpochEnd, truncation_point};
use super::log_start::LogStartWait;
use super::message::FollowerInput;
use super::progress::Progress;
use crate::Time;
use crate::machine::EventMachine;
use crate::mutant::{self, Mutant};

/// The initial state of a [`Follower`].
#[derive(Debug, Clone)]
pub struct FollowerStart {
    /// The leader epoch to follow.
    pub leader_epoch: LeaderEpoch,
    /// The last leader epoch in the log.
    pub last_epoch: Option<LeaderEpoch>,
    /// The topic's sync policy, which decides whether a batch must be on disk to count as replicated.
    pub sync: Sync,
    pub log_start: Offset,
    /// The last known high watermark.
    pub high_watermark: Offset,
    /// The log end and the durable end.
    pub ends: Progress,
    /// Whether the controller counts on this replica: it is in sync, eligible to lead, or a witness.
    pub is_counted: bool,
    /// Whether the log is damaged or failed. It is reset once the controller no longer counts on the replica.
    pub is_damaged: bool,
    /// An unclean election allows discarding committed records from before this epoch that the leader lacks.
    pub discardable_before: LeaderEpoch,
    /// This log's records of the leader's doubtful epochs.
    pub doubtful: Range<Offset>,
}

/// The state machine that keeps a replica identical to its leader's.
///
/// Invariants: log start ≤ high watermark ≤ log end, and durable end ≤ log end. The high watermark goes back
/// only when the log is reset or truncated after an unclean election.
#[derive(Debug, Clone)]
pub struct Follower {
    leader_epoch: LeaderEpoch,
    last_epoch: Option<LeaderEpoch>,
    sync: Sync,
    log_start: Offset,
    high_watermark: Offset,
    ends: Progress,
    is_counted: bool,
    reset: ResetState,
    /// Whether the controller was sent a report that this replica may lack committed records.
    is_reported: bool,
    phase: Phase,
    is_linked: bool,
    /// Only for a mutant: where to truncate after the leader's high watermark was published.
    cut_later: Option<Offset>,
    /// The progress last reported to the leader.
    reported: Option<Progress>,
    /// When to repeat the follow request.
    retry_at: Option<Time>,
    has_failed: bool,
    /// The leader's log start offset when it last accepted this replica.
    leader_start: Option<Offset>,
    start_wait: LogStartWait,
    /// Where the log was last reset.
    reset_at: Option<Offset>,
    discardable_before: LeaderEpoch,
    /// The records that need a report before they are dropped. Empty after that report, and once the leader has accepted the log.
    doubtful: Range<Offset>,
}

/// Whether the log must be dropped and fetched whole.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ResetState {
    NotNeeded,
    /// Only after the leader has shown that it has the log's committed records. Holds the leader epoch and the end to compare next.
    AfterComparison(Option<LeaderEpoch>, Offset),
    /// As soon as the controller no longer counts on the replica.
    Due,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// The leader is unreachable, or rejected the request.
    Waiting,
    /// The request was sent and has no response yet.
    Asking,
    /// The request has the end of a damaged log, only to check that the leader has its committed records.
    Comparing,
    /// An offer to lead was sent. The log is truncated at this offset if the leader declines.
    Offering(Offset),
    /// An offer to lead was sent to a leader that has none of this log's epochs. If it declines, the log is reset at this offset.
    OfferingWholeLog(Offset),
    /// The log is being truncated. A new request follows.
    Truncating,
    /// The log is being reset. A new request follows.
    Resetting,
    /// Incoming frames are appended.
    Fetching,
}

impl Follower {
    /// Starts following. The request is sent once the leader is reachable.
    ///
    /// # Panics
    /// If the offsets violate the invariants.
    pub fn start(start: FollowerStart, actions: &mut Vec<FollowerAction>) -> Follower {
        let mut follower = Follower {
            leader_epoch: start.leader_epoch,
            last_epoch: start.last_epoch,
            sync: start.sync,
            log_start: start.log_start,
            high_watermark: start.high_watermark,
            ends: start.ends,
            is_counted: start.is_counted,
            reset: ResetState::NotNeeded,
            is_reported: false,
            phase: Phase::Waiting,
            is_linked: false,
            cut_later: None,
            reported: None,
            retry_at: None,
            has_failed: false,
            leader_start: None,
            start_wait: LogStartWait::default(),
            reset_at: None,
            discardable_before: start.discardable_before,
            doubtful: start.doubtful,
        };
        follower.assert_invariants();
        if start.is_damaged {
            follower.reset_after_comparison();
            follower.report_suspect(actions);
        }
        follower
    }

    /// Returns the leader epoch that is followed.
    pub fn leader_epoch(&self) -> LeaderEpoch {
        self.leader_epoch
    }

    /// Returns the log end and the durable end.
    pub fn ends(&self) -> Progress {
        self.ends
    }

    /// Returns whether the leader's frames are appended.
    pub fn is_fetching(&self) -> bool {
        self.phase == Phase::Fetching
    }

    /// Returns whether progress reports must wait if the replica is not in sync, because it has records that the leader has deleted.
    pub fn awaits_log_start(&self) -> bool {
        self.start_wait.holds_report(self.ends.log_end)
    }

    /// Returns whether the log is being truncated or reset. Nothing else may be done to it meanwhile.
    pub fn is_truncating(&self) -> bool {
        matches!(self.phase, Phase::Truncating | Phase::Resetting)
    }

    /// Whether the leader's chain may differ without divergence. That happens if this log ends where the
    /// leader's starts: a leader that copied an empty log has never seen the chain, and starts a new one.
    pub fn may_see_new_checksum_chain(&self) -> bool {
        let end = Some(self.ends.log_end);
        self.leader_start == end && self.reset_at != end && !mutant::is_on(Mutant::ResetForNewChain)
    }

    fn send_follow_request(&mut self, actions: &mut Vec<FollowerAction>) {
        if !self.is_linked || self.has_failed {
            self.phase = Phase::Waiting;
            return;
        }
        self.retry_at = None;
        let (last_epoch, end);
        (self.phase, (last_epoch, end)) = match self.reset {
            ResetState::AfterComparison(epoch, end) if !self.is_counted => (Phase::Comparing, (epoch, end)),
            ResetState::AfterComparison(..) | ResetState::Due => (Phase::Asking, (None, Offset::ZERO)),
            ResetState::NotNeeded => (Phase::Asking, (self.last_epoch, self.ends.log_end)),
        };
        actions.push(FollowerAction::Follow { leader_epoch: self.leader_epoch, last_epoch, end });
    }

    /// Schedules the reset of a damaged log. It is compared with the leader's first, unless this leader has
    /// already accepted it or it has no committed records.
    fn reset_after_comparison(&mut self) {
        self.reset = match self.leader_start.is_none() && self.has_commits_after(self.log_start) {
            true => ResetState::AfterComparison(self.last_epoch, self.ends.log_end),
            false => ResetState::Due,
        };
    }

    fn needs_reset(&self) -> bool {
        self.reset != ResetState::NotNeeded
    }

    fn schedule_reset(&mut self, actions: &mut Vec<FollowerAction>) {
        if !self.needs_reset() {
            self.reset = ResetState::Due;
        }
        self.report_suspect(actions);
        self.send_follow_request(actions);
    }

    /// Reports the replica as suspect, so that the controller does not count on it until it has caught up.
    fn report_suspect(&mut self, actions: &mut Vec<FollowerAction>) {
        if self.is_counted && !self.is_reported {
            self.is_reported = true;
            actions.push(FollowerAction::ReportSuspect);
        }
    }

    /// Returns whether this log has committed records after `shared`, the end of its common prefix with the
    /// leader, that may not be discarded.
    fn has_commits_after(&self, shared: Offset) -> bool {
        shared < self.high_watermark && !self.is_discardable() && !mutant::is_on(Mutant::KeepCommitted)
    }

    /// Returns whether an unclean election has given up the records that the leader lacks.
    fn is_discardable(&self) -> bool {
        self.last_epoch.is_none_or(|last| last < self.discardable_before)
    }

    /// Keeps the log unchanged, and reports the leader that lacks its committed records.
    fn refuse_truncation(&mut self, now: Time, shared: Offset, actions: &mut Vec<FollowerAction>) {
        self.phase = Phase::Waiting;
        self.retry_at = Some(now + limits::LACKING_LEADER_RETRY_INTERVAL);
        actions.push(FollowerAction::Unfollow);
        actions.push(FollowerAction::LeaderLacks { from: shared });
    }

    /// Keeps the log unchanged if it has doubtful records after `shared`, and requests their report. Returns whether it does.
    fn report_before_drop(&mut self, now: Time, shared: Offset, actions: &mut Vec<FollowerAction>) -> bool {
        let from = self.doubtful.start.max(shared).max(self.log_start);
        let end = self.doubtful.end.min(self.ends.log_end);
        if from >= end {
            return false;
        }

        self.phase = Phase::Waiting;
        self.retry_at = Some(now + limits::LACKING_LEADER_RETRY_INTERVAL);
        actions.push(FollowerAction::Unfollow);
        actions.push(FollowerAction::ReportDrop { from, end });
        true
    }

    fn on_follow_accepted(
        &mut self,
        now: Time,
        from: Offset,
        high_watermark: Offset,
        log_start: Offset,
        actions: &mut Vec<FollowerAction>,
    ) {
        if !matches!(self.phase, Phase::Asking | Phase::Comparing) {
            return;
        }
        if self.needs_reset() && self.is_counted {
            // Nothing is dropped while the controller counts on the replica. The request from offset 0 has
            // cleared its progress on the leader, which would otherwise add it to the ISR again at once.
            self.phase = Phase::Waiting;
            actions.push(FollowerAction::Unfollow);
            self.report_suspect(actions);
            return;
        }
        if let ResetState::AfterComparison(_, end) = self.reset {
            if self.phase == Phase::Comparing {
                if from != end && self.has_commits_after(from) {
                    self.refuse_truncation(now, from, actions);
                    return;
                }
                if from != end && self.report_before_drop(now, from, actions) {
                    return;
                }
                self.reset = ResetState::Due;
            }
            self.send_follow_request(actions);
            return;
        }
        if let Some(to) = self.cut_later.take() {
            self.phase = Phase::Fetching;
            self.advance_offsets(now, high_watermark, log_start, actions);
            self.phase = Phase::Truncating;
            actions.push(FollowerAction::Truncate { to, is_committed: true });
            return;
        }
        if !self.needs_reset() && from != self.ends.log_end && self.has_commits_after(from) {
            self.refuse_truncation(now, from, actions);
            return;
        }
        if !self.needs_reset() && self.report_before_drop(now, from, actions) {
            return;
        }
        // A log that ends at the leader's log start cannot be compared. It is reset unless all its records are known to be committed.
        let is_dubious = from == log_start && self.high_watermark < from;
        if self.needs_reset() || from != self.ends.log_end || is_dubious {
            self.reset_log_at(from, actions);
            return;
        }
        self.phase = Phase::Fetching;
        self.leader_start = Some(log_start);
        self.doubtful = Range::default();
        self.reported = None;
        self.report_progress(actions);
        self.advance_offsets(now, high_watermark, log_start, actions);
    }

    fn on_diverging_epoch(
        &mut self,
        now: Time,
        leader: EpochEnd,
        own: Option<EpochEnd>,
        actions: &mut Vec<FollowerAction>,
    ) {
        if let Phase::Offering(shared) | Phase::OfferingWholeLog(shared) = self.phase
            && self.report_before_drop(now, shared, actions)
        {
            return;
        }
        if let Phase::Offering(to) = self.phase {
            self.phase = Phase::Truncating;
            actions.push(FollowerAction::Truncate { to, is_committed: false });
            return;
        }
        if let Phase::OfferingWholeLog(at) = self.phase {
            self.reset_log_at(at, actions);
            return;
        }
        if !matches!(self.phase, Phase::Asking | Phase::Comparing) {
            return;
        }
        let shared = truncation_point(leader, own).filter(|to| *to >= self.log_start);
        // Without a common leader epoch, the leader has no record of this log. The deleted records before it were committed too.
        let shared_end = shared.unwrap_or(self.log_start.min(leader.end));
        if self.has_commits_after(shared_end) {
            self.refuse_truncation(now, shared_end, actions);
            return;
        }
        if self.report_before_drop(now, shared_end, actions) {
            return;
        }
        match shared {
            _ if self.phase == Phase::Comparing => {
                self.reset = shared
                    .map_or(ResetState::Due, |to| ResetState::AfterComparison(own.map(|own| own.epoch), to));
                self.send_follow_request(actions);
            }
            Some(to) if mutant::is_on(Mutant::TruncateBeforeHighWatermark) => {
                self.cut_later = Some(to);
                let last_epoch = own.map(|own| own.epoch);
                actions.push(FollowerAction::Follow { leader_epoch: self.leader_epoch, last_epoch, end: to });
            }
            Some(to) => {
                self.phase = Phase::Truncating;
                actions.push(FollowerAction::Truncate { to, is_committed: to < self.high_watermark });
            }
            // The logs share nothing, so fetch the leader's whole log.
            None => self.schedule_reset(actions),
        }
    }

    /// Offers to lead instead of truncating records that may be committed. A follower that knows them to be committed reports the leader
    /// instead: it may have fallen behind itself, and only the controller knows a complete replica.
    fn on_diverging_from_lone_leader(
        &mut self,
        now: Time,
        leader: EpochEnd,
        own: EpochEnd,
        actions: &mut Vec<FollowerAction>,
    ) {
        let shared = EpochEnd { epoch: own.epoch, end: leader.end };
        if own.end < shared.end || !self.may_offer_from(shared.end) {
            self.on_diverging_epoch(now, leader, Some(own), actions);
        } else if self.ends.safe_end(self.sync) < shared.end {
            // A successor must have the leader's records as safely as an in-sync replica.
            self.phase = Phase::Waiting;
            self.retry_at = Some(now + limits::FOLLOW_RETRY_INTERVAL);
        } else {
            self.phase = Phase::Offering(shared.end);
            actions.push(FollowerAction::Offer {
                leader_epoch: self.leader_epoch,
                shared,
                log_start: self.log_start,
            });
        }
    }

    /// Offers to lead instead of resetting the log. A leader whose log is empty has no epoch in which the two could diverge, so it
    /// accepts every follower at its log start.
    fn on_accepted_by_lone_leader(
        &mut self,
        now: Time,
        from: Offset,
        high_watermark: Offset,
        log_start: Offset,
        actions: &mut Vec<FollowerAction>,
    ) {
        let may_offer = from == self.log_start && from == high_watermark && self.may_offer_from(from);
        if !may_offer {
            return self.on_follow_accepted(now, from, high_watermark, log_start, actions);
        }

        let epoch = self.last_epoch.expect("a log without an epoch is discardable");
        self.phase = Phase::OfferingWholeLog(from);
        actions.push(FollowerAction::Unfollow);
        actions.push(FollowerAction::Offer {
            leader_epoch: self.leader_epoch,
            shared: EpochEnd { epoch, end: from },
            log_start: self.log_start,
        });
    }

    /// Returns whether this log has records from `shared` on that are neither known to be committed nor given up.
    fn may_offer_from(&self, shared: Offset) -> bool {
        let has_more = (self.high_watermark..self.ends.log_end).contains(&shared);
        has_more && self.phase == Phase::Asking && !self.needs_reset() && !self.is_discardable()
    }

    fn reset_log_at(&mut self, at: Offset, actions: &mut Vec<FollowerAction>) {
        self.phase = Phase::Resetting;
        // Records before the leader's log start are deleted everywhere.
        let is_committed = self.high_watermark > at;
        actions.push(FollowerAction::Reset { at, is_committed });
    }

    fn advance_offsets(
        &mut self,
        now: Time,
        high_watermark: Offset,
        log_start: Offset,
        actions: &mut Vec<FollowerAction>,
    ) {
        if self.phase != Phase::Fetching {
            return;
        }
        let to = high_watermark.min(self.ends.log_end);
        if to > self.high_watermark {
            self.high_watermark = to;
            actions.push(FollowerAction::AdvanceHighWatermark { to });
        }
        let to = log_start.min(self.high_watermark);
        if to > self.log_start {
            self.start_wait.on_watermarks(now, high_watermark, to);
            actions.push(FollowerAction::AdvanceLogStart { to });
        }
    }

    /// Reports progress to the leader if the safe end has advanced.
    fn report_progress(&mut self, actions: &mut Vec<FollowerAction>) {
        if self.phase != Phase::Fetching {
            return;
        }
        let has_changed = |reported: Progress| reported.safe_end(self.sync) < self.ends.safe_end(self.sync);
        if self.reported.is_none_or(has_changed) {
            self.reported = Some(self.ends);
            actions.push(FollowerAction::Report(self.ends));
        }
    }

    fn on_truncated(
        &mut self,
        ends: Progress,
        last_epoch: Option<LeaderEpoch>,
        actions: &mut Vec<FollowerAction>,
    ) {
        self.ends = ends;
        self.last_epoch = last_epoch;
        // A truncation after an unclean election removes committed records.
        self.high_watermark = self.high_watermark.min(ends.log_end);
        self.send_follow_request(actions);
    }

    fn assert_invariants(&self) {
        assert!(
            self.log_start <= self.high_watermark && self.high_watermark <= self.ends.log_end,
            "log start {} ≤ high watermark {} ≤ log end {}",
            self.log_start,
            self.high_watermark,
            self.ends.log_end
        );
        assert!(self.ends.durable_end <= self.ends.log_end, "only what was appended is durable");
    }
}

impl EventMachine for Follower {
    type Input = FollowerInput;
    type Action = FollowerAction;

    fn handle(&mut self, now: Time, input: FollowerInput, actions: &mut Vec<FollowerAction>) {
        match input {
            FollowerInput::LinkUp => {
                self.is_linked = true;
                if !self.is_truncating() {
                    self.send_follow_request(actions);
                }
            }
            FollowerInput::LinkDown => {
                self.is_linked = false;
                self.retry_at = None;
                if !self.is_truncating() {
                    self.phase = Phase::Waiting;
                }
            }
            FollowerInput::Accepted { from, high_watermark, log_start } => {
                self.on_follow_accepted(now, from, high_watermark, log_start, actions);
            }
            FollowerInput::AcceptedByLoneLeader { from, high_watermark, log_start } => {
                self.on_accepted_by_lone_leader(now, from, high_watermark, log_start, actions);
            }
            FollowerInput::NeedsRemovedRecords => {
                if matches!(self.phase, Phase::Asking | Phase::Comparing) {
                    // The leader has accepted the whole log, so it has its committed records.
                    self.reset = ResetState::Due;
                    self.schedule_reset(actions);
                }
            }
            FollowerInput::Diverging { leader, own } => self.on_diverging_epoch(now, leader, own, actions),
            FollowerInput::DivergingFromLoneLeader { leader, own } => {
                self.on_diverging_from_lone_leader(now, leader, own, actions);
            }
            FollowerInput::Refused => {
                if matches!(
                    self.phase,
                    Phase::Asking
                        | Phase::Comparing
                        | Phase::Offering(_)
                        | Phase::OfferingWholeLog(_)
                        | Phase::Fetching
                ) {
                    self.phase = Phase::Waiting;
                    self.retry_at = Some(now + limits::FOLLOW_RETRY_INTERVAL);
                }
            }
            FollowerInput::Watermarks { high_watermark, log_start } => {
                self.advance_offsets(now, high_watermark, log_start, actions);
            }
            FollowerInput::Appended { end, last_epoch } => {
                assert!(self.is_fetching() && end >= self.ends.log_end, "only what is fetched is appended");
                assert!(
                    self.last_epoch.is_none_or(|known| known <= last_epoch),
                    "leader epochs never decrease"
                );
                self.ends.log_end = end;
                self.last_epoch = Some(last_epoch);
                self.report_progress(actions);
            }
            FollowerInput::FramesMismatch if !self.is_fetching() => {}
            FollowerInput::FramesMismatch if self.may_see_new_checksum_chain() => {
                self.reset_log_at(self.ends.log_end, actions)
            }
            FollowerInput::FramesMismatch => self.schedule_reset(actions),
            FollowerInput::StartsInsideFrame => {
                assert!(self.is_fetching(), "only what is fetched is stored");
                (self.log_start, self.high_watermark) = (self.ends.log_end, self.ends.log_end);
                self.reset_log_at(self.log_start, actions);
            }
            FollowerInput::LocalDurable { end } => {
                self.ends.durable_end = self.ends.durable_end.max(end.min(self.ends.log_end));
                self.report_progress(actions);
            }
            FollowerInput::Truncated { ends, last_epoch } => self.on_truncated(ends, last_epoch, actions),
            FollowerInput::ResetDone { at } => {
                self.reset = ResetState::NotNeeded;
                self.reset_at = Some(at);
                self.doubtful = Range::default();
                self.log_start = at;
                self.high_watermark = at;
                self.on_truncated(Progress { log_end: at, durable_end: at }, None, actions);
            }
            FollowerInput::Trimmed { start } => {
                assert!(start >= self.log_start, "the log start goes back only with a restart");
                self.log_start = start;
            }
            FollowerInput::Failed => {
                if !self.has_failed {
                    self.has_failed = true;
                    self.retry_at = None;
                    self.phase = Phase::Waiting;
                    self.report_suspect(actions);
                    actions.push(FollowerAction::Unfollow);
                }
            }
            FollowerInput::TruncationFailed => {
                self.phase = Phase::Waiting;
                actions.push(FollowerAction::Unfollow);
                self.schedule_reset(actions);
            }
            FollowerInput::Damaged => {
                if !self.is_truncating() {
                    if !self.needs_reset() {
                        self.reset_after_comparison();
                    }
                    actions.push(FollowerAction::Unfollow);
                    self.schedule_reset(actions);
                }
            }
            FollowerInput::DropReported => {
                self.doubtful = Range::default();
                if self.phase == Phase::Waiting {
                    self.send_follow_request(actions);
                }
            }
            FollowerInput::Reconfigured { sync, is_counted, discardable_before } => {
                self.sync = sync;
                self.discardable_before = discardable_before;
                self.is_counted = is_counted;
                // The replica may have left and rejoined the ISR unnoticed, so it may need another report.
                self.is_reported = false;
                if self.needs_reset() && self.phase == Phase::Waiting {
                    self.report_suspect(actions);
                    self.send_follow_request(actions);
                }
                self.report_progress(actions);
            }
            FollowerInput::TimePassed => {
                if self.retry_at.is_some_and(|at| at <= now) {
                    self.send_follow_request(actions);
                }
            }
        }
        self.start_wait.update(now, self.log_start);
        self.assert_invariants();
    }

    fn deadline(&self) -> Option<Time> {
        self.retry_at.into_iter().chain(self.start_wait.deadline()).min()
    }
}
