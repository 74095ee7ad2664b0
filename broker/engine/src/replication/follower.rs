//! One partition's follower.
//!
//! ```text
//!            link up            accepted, at its end
//!   Unlinked ───────► Asking ────────────────────────► Fetching
//!      ▲               │  ▲ ▲                              │
//!      │     diverging │  │ │ accepted elsewhere           │ frames do not fit
//!      │               ▼  │ └──── Restarting ◄─────────────┘
//!   link down     Truncating
//! ```
//! A leader that lacks what was committed is not followed: it is reported, and asked again later. A damaged replica checks that too,
//! in the phase `Comparing`, before it resets its log.
//! It truncates before it appends or publishes anything in a new leadership: only `Fetching` does either.

use quire_protocol::topic_config::Sync;
use quire_protocol::{LeaderEpoch, Offset, limits};

use super::action::FollowerAction;
use super::epochs::{EpochEnd, truncation_point};
use super::message::FollowerInput;
use super::progress::Progress;
use crate::Time;
use crate::machine::Reactive;
use crate::mutant::{self, Mutant};

/// What following starts with.
#[derive(Debug, Clone, Copy)]
pub struct FollowerStart {
    /// The leadership that is followed.
    pub leader_epoch: LeaderEpoch,
    /// The last leadership that the log knows.
    pub last_epoch: Option<LeaderEpoch>,
    /// When a batch counts as safe.
    pub sync: Sync,
    /// The log start offset.
    pub log_start: Offset,
    /// The high watermark as far as it was known before.
    pub high_watermark: Offset,
    /// How far the log is.
    pub ends: Progress,
    /// Whether the metadata counts on this replica: it is in sync, eligible to lead, or a witness.
    pub is_counted: bool,
    /// Whether what is in the log can not be trusted: it begins anew, once nobody counts on it.
    pub is_damaged: bool,
    /// What was committed before this leadership is void where the leader lacks it: that one was elected all the same.
    pub void_before: LeaderEpoch,
}

/// The reactive machine that makes a replica the same as its leader's.
///
/// Holds at all times: log start ≤ high watermark ≤ log end, durable end ≤ log end. The high watermark never goes back
/// but by a restart of the log.
#[derive(Debug, Clone)]
pub struct Follower {
    leader_epoch: LeaderEpoch,
    last_epoch: Option<LeaderEpoch>,
    sync: Sync,
    log_start: Offset,
    high_watermark: Offset,
    ends: Progress,
    is_counted: bool,
    reset: Reset,
    /// The controller was told that nobody is to count on this replica.
    is_distrusted: bool,
    phase: Phase,
    is_linked: bool,
    /// With a rule left out: where to cut once the leader's high watermark was published.
    cut_later: Option<Offset>,
    /// As last told to the leader.
    reported: Option<Progress>,
    /// Asks again then.
    retry_at: Option<Time>,
    has_failed: bool,
    /// Where the leader's log started when it last accepted this replica.
    leader_start: Option<Offset>,
    /// Where the log was last reset.
    reset_at: Option<Offset>,
    void_before: LeaderEpoch,
}

/// Whether the log must be dropped and fetched whole.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Reset {
    NotNeeded,
    /// Only after the leader has shown that it has the log's committed records. Holds the leader epoch and the end to compare next.
    AfterComparison(Option<LeaderEpoch>, Offset),
    /// As soon as the controller no longer counts on the replica.
    Due,
}

/// What it does at the moment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// The leader can not be reached, or refused.
    Waiting,
    /// It asked to follow and has no answer.
    Asking,
    /// It asked with the end of a damaged log, only to learn whether the leader has all that is committed in it.
    Comparing,
    /// The log is being cut; then it asks again.
    Truncating,
    /// The log is being dropped; then it asks again.
    Restarting,
    /// What comes is appended.
    Fetching,
}

impl Follower {
    /// Begins to follow, as soon as the leader can be reached.
    ///
    /// # Panics
    /// If its positions contradict each other.
    pub fn start(start: FollowerStart, actions: &mut Vec<FollowerAction>) -> Follower {
        let mut follower = Follower {
            leader_epoch: start.leader_epoch,
            last_epoch: start.last_epoch,
            sync: start.sync,
            log_start: start.log_start,
            high_watermark: start.high_watermark,
            ends: start.ends,
            is_counted: start.is_counted,
            reset: Reset::NotNeeded,
            is_distrusted: false,
            phase: Phase::Waiting,
            is_linked: false,
            cut_later: None,
            reported: None,
            retry_at: None,
            has_failed: false,
            leader_start: None,
            reset_at: None,
            void_before: start.void_before,
        };
        follower.check();
        if start.is_damaged {
            follower.require_comparison();
            follower.distrust(actions);
        }
        follower
    }

    /// The leadership that is followed.
    pub fn leader_epoch(&self) -> LeaderEpoch {
        self.leader_epoch
    }

    /// The first offset not yet committed, as far as is known here.
    pub fn high_watermark(&self) -> Offset {
        self.high_watermark
    }

    /// How far the log is.
    pub fn ends(&self) -> Progress {
        self.ends
    }

    /// Whether frames that the leader sends are appended.
    pub fn is_fetching(&self) -> bool {
        self.phase == Phase::Fetching
    }

    /// Whether the log is being cut or dropped: nothing else may be done to it.
    pub fn is_cutting(&self) -> bool {
        matches!(self.phase, Phase::Truncating | Phase::Restarting)
    }

    /// Whether the leader's frames may have another chain although the logs have not diverged: all of this log lies before the
    /// leader's. A leader that copied an empty log has never seen the chain, and starts a new one.
    pub fn may_meet_new_chain(&self) -> bool {
        let end = Some(self.ends.log_end);
        self.leader_start == end && self.reset_at != end && !mutant::is_on(Mutant::ResetForNewChain)
    }

    fn ask(&mut self, actions: &mut Vec<FollowerAction>) {
        if !self.is_linked || self.has_failed {
            self.phase = Phase::Waiting;
            return;
        }
        self.retry_at = None;
        let (last_epoch, end);
        (self.phase, (last_epoch, end)) = match self.reset {
            Reset::AfterComparison(epoch, end) if !self.is_counted => (Phase::Comparing, (epoch, end)),
            Reset::AfterComparison(..) | Reset::Due => (Phase::Asking, (None, Offset::ZERO)),
            Reset::NotNeeded => (Phase::Asking, (self.last_epoch, self.ends.log_end)),
        };
        actions.push(FollowerAction::Follow { leader_epoch: self.leader_epoch, last_epoch, end });
    }

    /// Requires a comparison with the leader before a damaged log is reset, unless this leader has accepted it already or nothing in it is committed.
    fn require_comparison(&mut self) {
        self.reset = match self.leader_start.is_none() && self.is_to_keep(self.log_start) {
            true => Reset::AfterComparison(self.last_epoch, self.ends.log_end),
            false => Reset::Due,
        };
    }

    fn needs_reset(&self) -> bool {
        self.reset != Reset::NotNeeded
    }

    fn begin_anew(&mut self, actions: &mut Vec<FollowerAction>) {
        if !self.needs_reset() {
            self.reset = Reset::Due;
        }
        self.distrust(actions);
        self.ask(actions);
    }

    /// Has the controller no longer count on this replica, until it caught up again.
    fn distrust(&mut self, actions: &mut Vec<FollowerAction>) {
        if self.is_counted && !self.is_distrusted {
            self.is_distrusted = true;
            actions.push(FollowerAction::Distrust);
        }
    }

    /// Whether committed records of this log lie behind the end of what the leader shares with it, and nobody decided to do
    /// without them.
    fn is_to_keep(&self, shared: Offset) -> bool {
        let is_void = self.last_epoch.is_none_or(|last| last < self.void_before);
        shared < self.high_watermark && !is_void && !mutant::is_on(Mutant::KeepCommitted)
    }

    /// Keeps the log as it is, and follows no leader that lacks what is in it.
    fn keep(&mut self, now: Time, shared: Offset, actions: &mut Vec<FollowerAction>) {
        self.phase = Phase::Waiting;
        self.retry_at = Some(now + limits::LACKING_LEADER_RETRY_INTERVAL);
        actions.push(FollowerAction::Unfollow);
        actions.push(FollowerAction::LeaderLacks { from: shared });
    }

    fn accepted(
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
            // While somebody counts on what it has, nothing of it is dropped. By having asked with nothing it has its
            // leader know, which would have it taken in again at once for what it said before.
            self.phase = Phase::Waiting;
            actions.push(FollowerAction::Unfollow);
            self.distrust(actions);
            return;
        }
        if let Reset::AfterComparison(_, end) = self.reset {
            if self.phase == Phase::Comparing {
                if from != end && self.is_to_keep(from) {
                    self.keep(now, from, actions);
                    return;
                }
                self.reset = Reset::Due;
            }
            self.ask(actions);
            return;
        }
        if let Some(to) = self.cut_later.take() {
            self.phase = Phase::Fetching;
            self.publish(high_watermark, log_start, actions);
            self.phase = Phase::Truncating;
            actions.push(FollowerAction::Truncate { to, is_committed: true });
            return;
        }
        if !self.needs_reset() && from != self.ends.log_end && self.is_to_keep(from) {
            self.keep(now, from, actions);
            return;
        }
        // All of it lies before the leader's log, and what was not known to be committed never may have been.
        let is_dubious = from == log_start && self.high_watermark < from;
        if self.needs_reset() || from != self.ends.log_end || is_dubious {
            self.restart(from, actions);
            return;
        }
        self.phase = Phase::Fetching;
        self.leader_start = Some(log_start);
        self.reported = None;
        self.report(actions);
        self.publish(high_watermark, log_start, actions);
    }

    fn diverging(
        &mut self,
        now: Time,
        leader: EpochEnd,
        own: Option<EpochEnd>,
        actions: &mut Vec<FollowerAction>,
    ) {
        if !matches!(self.phase, Phase::Asking | Phase::Comparing) {
            return;
        }
        let shared = truncation_point(leader, own).filter(|to| *to >= self.log_start);
        // Without a shared leadership the leader has no record of this log.
        let shared_end = shared.unwrap_or(self.log_start);
        if self.is_to_keep(shared_end) {
            self.keep(now, shared_end, actions);
            return;
        }
        match shared {
            _ if self.phase == Phase::Comparing => {
                self.reset =
                    shared.map_or(Reset::Due, |to| Reset::AfterComparison(own.map(|own| own.epoch), to));
                self.ask(actions);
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
            // They share nothing: the leader's whole log is asked for.
            None => self.begin_anew(actions),
        }
    }

    fn restart(&mut self, at: Offset, actions: &mut Vec<FollowerAction>) {
        self.phase = Phase::Restarting;
        // What lies before the leader's log start is gone everywhere.
        let is_committed = self.high_watermark > at;
        actions.push(FollowerAction::Restart { at, is_committed });
    }

    fn publish(&mut self, high_watermark: Offset, log_start: Offset, actions: &mut Vec<FollowerAction>) {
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
            actions.push(FollowerAction::AdvanceLogStart { to });
        }
    }

    /// Tells the leader what it did not know, once that counts for what is committed.
    fn report(&mut self, actions: &mut Vec<FollowerAction>) {
        if self.phase != Phase::Fetching {
            return;
        }
        let is_news = |reported: Progress| reported.safe_end(self.sync) < self.ends.safe_end(self.sync);
        if self.reported.is_none_or(is_news) {
            self.reported = Some(self.ends);
            actions.push(FollowerAction::Report(self.ends));
        }
    }

    fn cut(&mut self, ends: Progress, last_epoch: Option<LeaderEpoch>, actions: &mut Vec<FollowerAction>) {
        self.ends = ends;
        self.last_epoch = last_epoch;
        // An unclean cut takes what was committed with it.
        self.high_watermark = self.high_watermark.min(ends.log_end);
        self.ask(actions);
    }

    fn check(&self) {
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

impl Reactive for Follower {
    type Input = FollowerInput;
    type Action = FollowerAction;

    fn handle(&mut self, now: Time, input: FollowerInput, actions: &mut Vec<FollowerAction>) {
        match input {
            FollowerInput::LinkUp => {
                self.is_linked = true;
                if !self.is_cutting() {
                    self.ask(actions);
                }
            }
            FollowerInput::LinkDown => {
                self.is_linked = false;
                self.retry_at = None;
                if !self.is_cutting() {
                    self.phase = Phase::Waiting;
                }
            }
            FollowerInput::Accepted { from, high_watermark, log_start } => {
                self.accepted(now, from, high_watermark, log_start, actions);
            }
            FollowerInput::Diverging { leader, own } => self.diverging(now, leader, own, actions),
            FollowerInput::Refused => {
                if matches!(self.phase, Phase::Asking | Phase::Comparing | Phase::Fetching) {
                    self.phase = Phase::Waiting;
                    self.retry_at = Some(now + limits::FOLLOW_RETRY_INTERVAL);
                }
            }
            FollowerInput::Watermarks { high_watermark, log_start } => {
                self.publish(high_watermark, log_start, actions);
            }
            FollowerInput::Appended { end, last_epoch } => {
                assert!(self.is_fetching() && end >= self.ends.log_end, "only what is fetched is appended");
                assert!(
                    self.last_epoch.is_none_or(|known| known <= last_epoch),
                    "leader epochs never decrease"
                );
                self.ends.log_end = end;
                self.last_epoch = Some(last_epoch);
                self.report(actions);
            }
            FollowerInput::Unfitting if !self.is_fetching() => {}
            FollowerInput::Unfitting if self.may_meet_new_chain() => self.restart(self.ends.log_end, actions),
            FollowerInput::Unfitting => self.begin_anew(actions),
            FollowerInput::LocalDurable { end } => {
                self.ends.durable_end = self.ends.durable_end.max(end.min(self.ends.log_end));
                self.report(actions);
            }
            FollowerInput::Truncated { ends, last_epoch } => self.cut(ends, last_epoch, actions),
            FollowerInput::Restarted { at } => {
                self.reset = Reset::NotNeeded;
                self.reset_at = Some(at);
                self.log_start = at;
                self.high_watermark = at;
                self.cut(Progress { log_end: at, durable_end: at }, None, actions);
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
                    self.distrust(actions);
                    actions.push(FollowerAction::Unfollow);
                }
            }
            FollowerInput::CutFailed => {
                self.phase = Phase::Waiting;
                actions.push(FollowerAction::Unfollow);
                self.begin_anew(actions);
            }
            FollowerInput::Damaged => {
                if !self.is_cutting() {
                    if !self.needs_reset() {
                        self.require_comparison();
                    }
                    actions.push(FollowerAction::Unfollow);
                    self.begin_anew(actions);
                }
            }
            FollowerInput::Reconfigured { sync, is_counted, void_before } => {
                self.sync = sync;
                self.void_before = void_before;
                self.is_counted = is_counted;
                // Whoever counts on it by now may do so again: what was between is not always seen.
                self.is_distrusted = false;
                if self.needs_reset() && self.phase == Phase::Waiting {
                    self.distrust(actions);
                    self.ask(actions);
                }
                self.report(actions);
            }
            FollowerInput::TimePassed => {
                if self.retry_at.is_some_and(|at| at <= now) {
                    self.ask(actions);
                }
            }
        }
        self.check();
    }

    fn deadline(&self) -> Option<Time> {
        self.retry_at
    }
}
