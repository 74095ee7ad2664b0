//! One partition's leader.

use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::time::Duration;

use quire_protocol::topic_config::{Sync, TopicConfig};
use quire_protocol::{BrokerId, CollectBTree, LeaderEpoch, Offset, limits};

use super::action::{FollowRejection, FollowResponse, Handover, IsrProposal, LeaderAction, ResignReason};
use super::epochs::{EpochEnd, FollowRequest, LogComparison, compare_logs};
use super::followers::Followers;
use super::in_sync::FollowerState;
use super::membership::Membership;
use super::message::{LeaderInput, ProposalOutcome};
use super::progress::{CommitRule, Progress, committed_end};
use crate::Time;
use crate::machine::EventMachine;
use crate::mutant::{self, Mutant};

/// The initial state of a [`Leader`].
#[derive(Debug, Clone)]
pub struct LeaderStart<'a> {
    /// The leader's id.
    pub broker: BrokerId,
    pub leader_epoch: LeaderEpoch,
    /// The replicas and the ISR.
    pub membership: Membership,
    /// The topic's settings.
    pub config: &'a TopicConfig,
    /// A follower that lags by more than this leaves the ISR.
    pub replica_lag: Duration,
    pub log_start: Offset,
    /// The last known high watermark.
    pub high_watermark: Offset,
    /// The ends of the leader's log. The leader epoch starts at its log end.
    pub local: Progress,
}

/// The state machine that advances the high watermark and proposes ISR changes.
///
/// Invariants: log start ≤ high watermark ≤ log end, and durable end ≤ log end. The high watermark and the
/// ends never go back.
///
/// Committed records are safe on the *maximal* ISR: the committed ISR plus the members of every proposal that
/// may have been applied or may still be. So every replica that the controller can elect has them.
#[derive(Debug, Clone)]
pub struct Leader {
    broker: BrokerId,
    leader_epoch: LeaderEpoch,
    epoch_start: Offset,
    rule: CommitRule,
    replica_lag: Duration,
    local: Progress,
    /// The other replicas.
    peers: Followers,
    membership: Membership,
    /// The ISR of `membership`. Every input walks it, and a vector is several times cheaper to walk than a tree.
    in_sync: Vec<BrokerId>,
    /// Whether `membership` has every replica in the ISR, and none of them is slow.
    is_membership_healthy: bool,
    /// The ISR change that was sent to the controller and has no response yet.
    proposal: Option<IsrProposal>,
    /// Members of proposals with an unknown outcome. They may be in the ISR until the partition epoch ends.
    unresolved: BTreeSet<BrokerId>,
    proposals: u64,
    propose_after: Option<Time>,
    log_start: Offset,
    high_watermark: Offset,
    has_resigned: bool,
}

impl Leader {
    /// Starts leading. Records that are already safe on every in-sync replica are committed at once.
    ///
    /// # Panics
    /// If the leader is not in the ISR, or its offsets violate the invariants.
    pub fn start(now: Time, start: LeaderStart<'_>, actions: &mut Vec<LeaderAction>) -> Leader {
        assert!(start.membership.in_sync.contains(&start.broker), "a leader is one of the in-sync replicas");
        let mut leader = Leader {
            broker: start.broker,
            leader_epoch: start.leader_epoch,
            epoch_start: start.local.log_end,
            rule: CommitRule {
                sync: start.config.sync,
                min_insync_replicas: start.config.min_insync_replicas,
            },
            replica_lag: start.replica_lag,
            local: start.local,
            peers: Followers::default(),
            membership: start.membership,
            in_sync: Vec::new(),
            is_membership_healthy: false,
            proposal: None,
            unresolved: BTreeSet::new(),
            proposals: 0,
            propose_after: None,
            log_start: start.log_start,
            high_watermark: start.high_watermark,
            has_resigned: false,
        };
        leader.on_new_membership(now);
        leader.assert_invariants();
        leader.advance_high_watermark(actions);
        leader
    }

    /// Injects a bug for mutants: keeps the followers' progress from an earlier leader epoch.
    #[cfg(feature = "mutants")]
    pub fn keep_progress_of(&mut self, earlier: &Leader) {
        for (id, peer) in self.peers.iter_mut() {
            if let Some(known) = earlier.peers.get(id) {
                peer.progress = known.progress;
            }
        }
    }

    pub fn leader_epoch(&self) -> LeaderEpoch {
        self.leader_epoch
    }

    pub fn high_watermark(&self) -> Offset {
        self.high_watermark
    }

    /// Returns whether the high watermark has reached the leader epoch's start. Until then readers get no end
    /// offset and no out-of-range error beyond it: the previous leader may have exposed a higher one.
    pub fn has_committed_epoch_start(&self) -> bool {
        self.high_watermark >= self.epoch_start
    }

    /// Returns whether the ISR is large enough to commit.
    pub fn has_enough_replicas(&self) -> bool {
        self.membership.in_sync.len() >= self.membership.min_in_sync(self.rule.min_insync_replicas)
    }

    /// Returns the committed ISR.
    pub fn in_sync(&self) -> &BTreeSet<BrokerId> {
        &self.membership.in_sync
    }

    /// Like [`Leader::in_sync`], as an ascending list.
    pub fn in_sync_ids(&self) -> &[BrokerId] {
        &self.in_sync
    }

    /// Returns the latest committed membership known to this leader.
    pub fn membership(&self) -> &Membership {
        &self.membership
    }

    /// Returns the end of what is safe on the leader, which `acks = leader` waits for.
    pub fn safe_end(&self) -> Offset {
        self.local.safe_end(self.rule.sync)
    }

    /// Returns the end of what is safe on every replica that may be in sync, and so on any successor. Unlike the high watermark, it also
    /// advances while the ISR is too small.
    pub fn replicated_end(&self) -> Offset {
        self.safe_end_of_maximal_in_sync().unwrap_or_default().max(self.high_watermark)
    }

    /// Returns whether batches are acknowledged from the disk or from the page cache.
    pub fn sync(&self) -> Sync {
        self.rule.sync
    }

    /// Returns the lowest durable end of all replicas, in sync or not; 0 until all have followed this epoch.
    pub fn min_durable_end(&self) -> Offset {
        let replicas = self.membership.replicas.keys();
        let ends =
            replicas.map(|id| self.progress_of(*id).map_or(Offset::ZERO, |progress| progress.durable_end));
        ends.min().unwrap_or(Offset::ZERO)
    }

    /// Returns how many in-sync replicas have synced everything before `end`.
    pub fn replicas_on_disk(&self, end: Offset) -> u32 {
        let on_disk =
            |id: &&BrokerId| self.progress_of(**id).is_some_and(|progress| progress.durable_end >= end);
        self.in_sync.iter().filter(on_disk).count() as u32
    }

    /// Whether enough replicas are in sync, and each has reported progress in this leader epoch. No replica in the ISR
    /// has records of an earlier leader beyond this log then.
    pub fn is_followed(&self) -> bool {
        let has_reported =
            |id| self.progress_of(id).is_some() && self.peers.get(id).is_none_or(|peer| peer.has_reported);
        self.has_enough_replicas() && self.maximal_in_sync().all(has_reported)
    }

    /// The progress of the leader, or of a follower in this leader epoch with its current broker epoch.
    pub fn progress_of(&self, id: BrokerId) -> Option<Progress> {
        if id == self.broker { Some(self.local) } else { self.peers.progress_of(id) }
    }

    /// Returns the wait that this report of a follower ends, before it is handled. A follower that catches up is not measured.
    pub fn ack_wait(&self, now: Time, follower: BrokerId, ends: Progress) -> Option<Duration> {
        let since = self.peers.get(follower)?.awaited_since(ends.safe_end(self.rule.sync))?;
        (self.in_sync.contains(&follower) || self.is_slow(follower)).then(|| now.since(since))
    }

    fn is_slow(&self, id: BrokerId) -> bool {
        self.membership.replicas.get(&id).is_some_and(|replica| replica.is_slow)
    }

    fn broker_epoch(&self, id: BrokerId) -> Option<u64> {
        self.membership.replicas.get(&id).map(|replica| replica.broker_epoch)
    }

    fn safe_end_of(&self, id: BrokerId) -> Option<Offset> {
        self.progress_of(id).map(|progress| progress.safe_end(self.rule.sync))
    }

    /// Returns the lowest safe end in the maximal ISR, or `None` if one is unknown.
    fn safe_end_of_maximal_in_sync(&self) -> Option<Offset> {
        match self.proposal.is_none() && self.unresolved.is_empty() {
            true => committed_end(self.in_sync.iter().map(|id| self.safe_end_of(*id))),
            false => committed_end(self.maximal_in_sync().map(|id| self.safe_end_of(id))),
        }
    }

    /// Returns every replica that the controller has or may have in the ISR.
    /// A broker may be listed more than once.
    fn maximal_in_sync(&self) -> impl Iterator<Item = BrokerId> {
        let proposed = self.proposal.iter().flat_map(|proposal| &proposal.in_sync).map(|(id, _)| *id);
        let pending = self.unresolved.iter().copied().chain(proposed);
        let pending = if mutant::is_on(Mutant::MaximalIsr) { None } else { Some(pending) };
        self.in_sync.iter().copied().chain(pending.into_iter().flatten())
    }

    fn advance_high_watermark(&mut self, actions: &mut Vec<LeaderAction>) {
        let is_gated = !self.has_enough_replicas() && !mutant::is_on(Mutant::MinIsrGate);
        if self.has_resigned || is_gated {
            return;
        }
        let Some(end) = self.safe_end_of_maximal_in_sync() else { return };
        if end > self.high_watermark {
            self.high_watermark = end;
            actions.push(LeaderAction::AdvanceHighWatermark { to: end });
        }
    }

    fn on_follow_request(&mut self, follow: &FollowRequest) -> FollowResponse {
        if let Some(refusal) = self.check_follow_request(follow) {
            return FollowResponse::Refused(refusal);
        }
        let (from, kept) = match compare_logs(follow, self.log_start, self.local.log_end) {
            LogComparison::Prefix => (follow.end, follow.end),
            // The follower has none of this log until it has reset its own and reports progress.
            LogComparison::Unrelated => (self.log_start, Offset::ZERO),
            LogComparison::Diverging(at) => return FollowResponse::Diverging(at),
        };
        let current = self.broker_epoch(follow.follower);
        let Some(peer) = self.peers.get_mut(follow.follower) else {
            return FollowResponse::Refused(FollowRejection::NoReplica);
        };
        // Wait for a new report of the durable end: the follower may have truncated and appended since.
        let durable_end = match mutant::is_on(Mutant::ProgressReset) {
            true => peer.progress.durable_end.min(kept),
            false => Offset::ZERO,
        };
        peer.progress = Progress { log_end: kept, durable_end };
        peer.followed_as = match mutant::is_on(Mutant::BrokerEpochOnFollow) {
            true => current,
            false => Some(follow.broker_epoch),
        };
        peer.has_reported = false;
        FollowResponse::Accepted { from }
    }

    /// Hands the partition over to a follower that holds this whole log and more. A restarted leader cannot tell records that it never
    /// synced from acknowledged ones that an older copy lacks, and the longer log is safe in both cases.
    ///
    /// The follower repeats its offer, so nothing is kept for one that cannot be proposed yet.
    fn on_offer(
        &mut self,
        now: Time,
        follow: &FollowRequest,
        log_start: Offset,
        is_confirmed: bool,
        actions: &mut Vec<LeaderAction>,
    ) {
        let rejection = self.check_follow_request(follow);
        let log_end = self.local.log_end;
        let is_empty = self.log_start == log_end && follow.known.is_none();
        let has_same_records =
            is_empty || compare_logs(follow, self.log_start, log_end) == LogComparison::Prefix;
        let has_whole_log = follow.end == log_end && has_same_records;
        // A follower that missed a trim would bring deleted records back.
        let is_successor = has_whole_log && log_start >= self.log_start;
        let hands_over = is_successor && !is_confirmed && self.membership.in_sync.len() == 1;
        // A leader whose log has none of the follower's epochs declines too, or the follower would repeat its offer forever.
        let shared = follow.known.or(follow.last_epoch.map(|epoch| EpochEnd { epoch, end: follow.end }));
        let response = match (rejection, shared) {
            (Some(rejection), _) => FollowResponse::Refused(rejection),
            (None, Some(shared)) if !hands_over => FollowResponse::Diverging(shared),
            (None, _) => FollowResponse::Refused(FollowRejection::LongerLog),
        };
        actions.push(LeaderAction::Respond(response));
        let successor = follow.follower;
        let is_eligible = self.membership.replicas.get(&successor).is_some_and(|replica| replica.is_eligible);
        if rejection.is_none() && hands_over && is_eligible && self.may_propose(now) {
            // As a member of the proposal the successor holds commits back, so it lacks none when it is elected.
            if let Some(peer) = self.peers.get_mut(successor) {
                *peer = FollowerState::before_follow(now, log_end);
            }
            self.propose(
                &[self.broker, successor].collect_set(),
                Some(Handover { successor, log_end }),
                actions,
            );
        }
    }

    fn check_follow_request(&self, follow: &FollowRequest) -> Option<FollowRejection> {
        if self.has_resigned {
            return Some(FollowRejection::NotLeader);
        }
        if !mutant::is_on(Mutant::LeaderEpochOnFollow) {
            match follow.leader_epoch.cmp(&self.leader_epoch) {
                Ordering::Less => return Some(FollowRejection::OlderEpoch),
                Ordering::Greater => return Some(FollowRejection::NewerEpoch),
                Ordering::Equal => {}
            }
        }
        let Some(current) = self.broker_epoch(follow.follower) else {
            return Some(FollowRejection::NoReplica);
        };
        match follow.broker_epoch.cmp(&current) {
            _ if mutant::is_on(Mutant::BrokerEpochOnFollow) => None,
            Ordering::Less => Some(FollowRejection::OlderBrokerEpoch),
            Ordering::Greater => Some(FollowRejection::NewerBrokerEpoch),
            Ordering::Equal => None,
        }
    }

    /// Handles a progress report. Progress never goes back within one follow request.
    fn on_progress(&mut self, now: Time, follower: BrokerId, broker_epoch: u64, ends: Progress) {
        let (sync, log_end) = (self.rule.sync, self.local.log_end);
        let Some(peer) = self.peers.get_mut(follower) else { return };
        if peer.followed_as != Some(broker_epoch) && !mutant::is_on(Mutant::BrokerEpochOnFollow) {
            return;
        }
        peer.has_reported = true;
        // No follower has more than its leader.
        peer.progress.log_end = peer.progress.log_end.max(ends.log_end.min(log_end));
        peer.progress.durable_end =
            peer.progress.durable_end.max(ends.durable_end.min(peer.progress.log_end));
        peer.update_lag(now, sync, log_end);
    }

    fn on_proposal_outcome(
        &mut self,
        now: Time,
        number: u64,
        outcome: ProposalOutcome,
        actions: &mut Vec<LeaderAction>,
    ) {
        // Ignore a late response: a newer partition epoch has resolved its proposal.
        let Some(proposal) = self.proposal.take_if(|proposal| proposal.number == number) else { return };
        match outcome {
            ProposalOutcome::Accepted(membership) => {
                if membership.partition_epoch <= proposal.partition_epoch {
                    // Nothing changed, so back off before the next proposal.
                    self.propose_after = Some(now + limits::IN_SYNC_RETRY_INTERVAL);
                }
                self.apply_membership(now, membership, actions);
            }
            // This resolves only this proposal. An earlier one with an unknown outcome may still be applied.
            ProposalOutcome::Refused => self.propose_after = Some(now + limits::IN_SYNC_RETRY_INTERVAL),
            ProposalOutcome::Unknown => {
                self.unresolved.extend(proposal.in_sync.iter().map(|(id, _)| *id));
                self.propose_after = Some(now + limits::IN_SYNC_RETRY_INTERVAL);
            }
        }
    }

    /// Applies new metadata. After a later partition epoch, earlier proposals were applied or never will be.
    fn apply_membership(&mut self, now: Time, membership: Membership, actions: &mut Vec<LeaderAction>) {
        match membership.partition_epoch.cmp(&self.membership.partition_epoch) {
            Ordering::Less => return,
            Ordering::Equal => {}
            Ordering::Greater => {
                self.proposal = None;
                self.unresolved.clear();
                self.propose_after = None;
            }
        }
        let earlier = std::mem::replace(&mut self.membership, membership);
        let log_end = self.local.log_end;
        for (id, replica) in &self.membership.replicas {
            let known = earlier.replicas.get(id).map(|replica| replica.broker_epoch);
            // The follower restarted, so its progress is invalid until it follows again.
            if known.is_some_and(|known| known != replica.broker_epoch)
                && let Some(peer) = self.peers.get_mut(*id)
                && peer.followed_as != Some(replica.broker_epoch)
            {
                *peer = FollowerState::before_follow(now, log_end);
            }
            // No trim waits for a fenced follower, so its last report does not prove that it has the log start.
            let is_back = replica.is_eligible && earlier.replicas.get(id).is_some_and(|it| !it.is_eligible);
            if is_back
                && self.log_start > Offset::ZERO
                && !self.membership.in_sync.contains(id)
                && let Some(peer) = self.peers.get_mut(*id).filter(|peer| peer.followed_as.is_some())
            {
                peer.has_reported = false;
                actions.push(LeaderAction::DropFollower(*id));
            }
        }
        self.on_new_membership(now);
    }

    /// Updates the fields that derive from the membership.
    fn on_new_membership(&mut self, now: Time) {
        let Membership { replicas, in_sync, .. } = &self.membership;
        self.peers.update(now, self.broker, &self.membership, self.local.log_end);
        self.in_sync = in_sync.iter().copied().collect();
        self.is_membership_healthy =
            replicas.keys().eq(in_sync) && replicas.values().all(|replica| !replica.is_slow);
    }

    /// Proposes an ISR change if followers lag or have caught up. One proposal is in flight at a time.
    fn maybe_propose_isr(&mut self, now: Time, actions: &mut Vec<LeaderAction>) {
        if !self.may_propose(now) {
            return;
        }
        self.propose_after = None;
        // Every input gets here, so the usual case builds no set.
        if self.unresolved.is_empty() && self.are_all_replicas_healthy(now) {
            return;
        }

        let wanted = self.wanted_in_sync(now);
        // After a proposal of unknown outcome, even an unchanged ISR is proposed: only a response releases the commits it holds back.
        if wanted == self.membership.in_sync && self.unresolved.is_empty() {
            return;
        }
        self.propose(&wanted, None, actions);
    }

    /// Whether every replica is in the ISR, and none lags or is slow.
    fn are_all_replicas_healthy(&self, now: Time) -> bool {
        self.is_membership_healthy && self.first_lag_deadline().is_none_or(|at| at > now)
    }

    /// Returns when the first follower in the ISR will count as lagging without further progress.
    fn first_lag_deadline(&self) -> Option<Time> {
        let in_sync = self.peers.iter().filter(|(id, _)| self.in_sync.contains(id));
        in_sync.filter_map(|(_, peer)| peer.lag_deadline(self.replica_lag)).min()
    }

    fn is_lagging(&self, now: Time, id: BrokerId) -> bool {
        self.peers.get(id).and_then(|peer| peer.lag_deadline(self.replica_lag)).is_some_and(|at| at <= now)
    }

    fn may_propose(&self, now: Time) -> bool {
        !self.has_resigned && self.proposal.is_none() && self.propose_after.is_none_or(|after| now >= after)
    }

    fn propose(
        &mut self,
        wanted: &BTreeSet<BrokerId>,
        handover: Option<Handover>,
        actions: &mut Vec<LeaderAction>,
    ) {
        self.proposals += 1;
        let epoch_of = |id: &BrokerId| {
            let followed_as = self.peers.get(*id).and_then(|peer| peer.followed_as);
            (*id, followed_as.or(self.broker_epoch(*id)).unwrap_or_default())
        };
        let proposal = IsrProposal {
            number: self.proposals,
            leader_epoch: self.leader_epoch,
            partition_epoch: self.membership.partition_epoch,
            in_sync: wanted.iter().map(epoch_of).collect(),
            handover,
        };
        self.proposal = Some(proposal.clone());
        actions.push(LeaderAction::Propose(proposal));
    }

    fn wanted_in_sync(&self, now: Time) -> BTreeSet<BrokerId> {
        // A lagging follower does not join. While the ISR is too small the high watermark stands still, so
        // even a dead follower may have reached it.
        let is_wanted = |id: &&BrokerId| {
            let is_in_sync = self.membership.in_sync.contains(*id);
            **id == self.broker || !self.is_lagging(now, **id) && (is_in_sync || self.may_join(**id))
        };
        let mut wanted = self.membership.replicas.keys().filter(is_wanted).copied().collect_set();
        // Of two slow followers, the one that is in sync stays.
        while wanted.len() > self.membership.min_in_sync(self.rule.min_insync_replicas)
            && let Some(slow) = (wanted.iter().copied())
                .filter(|id| *id != self.broker && self.is_slow(*id))
                .min_by_key(|id| self.membership.in_sync.contains(id))
        {
            wanted.remove(&slow);
        }
        wanted
    }

    /// Returns whether a follower that is not lagging may join the ISR. Each condition is needed:
    /// - It has followed in this leader epoch.
    /// - Its broker epoch is current, and it is eligible.
    /// - It has reached the high watermark.
    /// - It has reached the start of the leader epoch, because an earlier leader may have committed up to
    ///   there.
    /// - It has reported progress. A follower with committed records that this leader lacks does not, and
    ///   reports the leader instead.
    fn may_join(&self, id: BrokerId) -> bool {
        let Some(safe_end) = self.safe_end_of(id) else { return false };
        let is_eligible = self.membership.replicas.get(&id).is_some_and(|replica| replica.is_eligible);
        let has_reported = self.peers.get(id).is_some_and(|peer| peer.has_reported);
        is_eligible
            && (has_reported || mutant::is_on(Mutant::ReportedBeforeInSync))
            && (safe_end >= self.high_watermark || mutant::is_on(Mutant::CaughtUpToHighWatermark))
            && (safe_end >= self.epoch_start || mutant::is_on(Mutant::CaughtUpToEpochStart))
    }

    fn resign(&mut self, why: ResignReason, actions: &mut Vec<LeaderAction>) {
        if !self.has_resigned {
            self.has_resigned = true;
            actions.push(LeaderAction::Resign { why });
        }
    }

    fn assert_invariants(&self) {
        let local = self.local;
        assert!(
            self.log_start <= self.high_watermark && self.high_watermark <= local.log_end,
            "log start {} ≤ high watermark {} ≤ log end {}",
            self.log_start,
            self.high_watermark,
            local.log_end
        );
        assert!(local.durable_end <= local.log_end, "only what was appended is durable");
        for (id, FollowerState { progress, .. }) in self.peers.iter() {
            assert!(
                progress.durable_end <= progress.log_end,
                "broker {id}: only what was appended is durable"
            );
            assert!(progress.log_end <= local.log_end, "broker {id} has no more than its leader");
        }
        let is_current = |proposal: &IsrProposal| proposal.partition_epoch == self.membership.partition_epoch;
        assert!(self.proposal.as_ref().is_none_or(is_current), "a proposal ends with its partition epoch");
    }
}

impl EventMachine for Leader {
    type Input = LeaderInput;
    type Action = LeaderAction;

    fn handle(&mut self, now: Time, input: LeaderInput, actions: &mut Vec<LeaderAction>) {
        match input {
            LeaderInput::Appended { end } => {
                assert!(end >= self.local.log_end, "a leader's log only grows");
                self.peers.iter_mut().for_each(|(_, peer)| peer.on_log_growth(now, end));
                self.local.log_end = end;
            }
            LeaderInput::LocalDurable { end } => {
                self.local.durable_end = self.local.durable_end.max(end);
            }
            LeaderInput::SyncFailed => self.resign(ResignReason::SyncFailed, actions),
            LeaderInput::Damaged => self.resign(ResignReason::Damaged, actions),
            LeaderInput::Trimmed { start } => {
                assert!(start >= self.log_start, "the log start never goes back");
                self.log_start = start;
            }
            LeaderInput::Follow(follow) => {
                let answer = self.on_follow_request(&follow);
                actions.push(LeaderAction::Respond(answer));
            }
            LeaderInput::Offer { follow, log_start, is_confirmed } => {
                self.on_offer(now, &follow, log_start, is_confirmed, actions);
            }
            LeaderInput::Progress { follower, broker_epoch, ends } => {
                self.on_progress(now, follower, broker_epoch, ends);
            }
            LeaderInput::ProposalAnswered { number, outcome } => {
                self.on_proposal_outcome(now, number, outcome, actions)
            }
            LeaderInput::Reconfigured { membership, sync, min_insync_replicas } => {
                self.rule = CommitRule { sync, min_insync_replicas };
                self.apply_membership(now, membership, actions);
                let log_end = self.local.log_end;
                self.peers.iter_mut().for_each(|(_, peer)| peer.update_lag(now, sync, log_end));
            }
            LeaderInput::TimePassed => {}
        }
        self.advance_high_watermark(actions);
        self.maybe_propose_isr(now, actions);
        self.assert_invariants();
    }

    fn deadline(&self) -> Option<Time> {
        if self.has_resigned || self.proposal.is_some() {
            return None;
        }
        // Lagging and caught-up followers are both reviewed after the backoff.
        self.propose_after.or_else(|| self.first_lag_deadline())
    }
}
