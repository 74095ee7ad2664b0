//! The timers and parked requests of one classic group. They are not in the log.
//!
//! A member with a parked request counts as alive, because it sends no heartbeats meanwhile.
//!
//! A dynamic member that misses a rebalance is removed. A static one stays until its session ends, and the
//! next generation starts without its join: the leader assigns to it by its last metadata.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quire_protocol::{CollectBTree, limits};

use crate::Time;
use crate::coordination::RequestId;
use crate::group::RemovalReason;
use crate::group::records::{ClassicMember, Phase};
use crate::group::state::ClassicMembers;

/// A request whose response waits for a later event.
#[derive(Debug, Clone, Copy)]
pub(super) struct ParkedRequest {
    pub(super) id: RequestId,
    since: Time,
}

#[derive(Debug)]
pub(super) struct MemberTimers {
    pub(super) last_seen: Time,
    join: Option<ParkedRequest>,
    sync: Option<ParkedRequest>,
    /// Whether the member has never got a response. Its client may have given up unnoticed.
    is_new: bool,
    /// Since when the coordinator has been waiting for the member's `SyncGroup`.
    syncs_since: Option<Time>,
}

impl MemberTimers {
    pub(super) fn last_alive_at(&self, now: Time) -> Time {
        if self.join.is_some() || self.sync.is_some() { now } else { self.last_seen }
    }

    fn of(now: Time) -> MemberTimers {
        MemberTimers { last_seen: now, join: None, sync: None, is_new: false, syncs_since: None }
    }

    pub(super) fn take_parked(&mut self) -> impl Iterator<Item = ParkedRequest> + use<> {
        self.join.take().into_iter().chain(self.sync.take())
    }
}

#[derive(Debug, Default)]
pub(super) struct GroupTimers {
    pub(super) members: BTreeMap<Arc<str>, MemberTimers>,
    /// When the rebalance or the generation started.
    pub(super) since: Time,
    /// When the current wait for joins started. A wait in which no member joins is repeated.
    pub(super) joins_since: Time,
    /// The earliest start of the next generation: the end of the initial rebalance delay.
    pub(super) joins_until: Time,
    /// This group's entry in the coordinator's table of deadlines.
    pub(super) due: Option<Time>,
}

impl GroupTimers {
    /// Creates a group's timers, with a full session timeout for each member.
    pub(super) fn of<'a>(
        now: Time,
        members: impl Iterator<Item = &'a Arc<str>>,
        phase: Phase,
    ) -> GroupTimers {
        let syncs_since = (phase == Phase::Syncing).then_some(now);
        let timers = || MemberTimers { syncs_since, ..MemberTimers::of(now) };
        let members = members.map(|member| (member.clone(), timers())).collect_map();
        GroupTimers { members, since: now, joins_since: now, joins_until: now, due: None }
    }

    pub(super) fn keep_alive(&mut self, now: Time, member: &str) {
        if let Some(timers) = self.members.get_mut(member) {
            timers.last_seen = now;
        }
    }

    /// Parks a join. Returns the member's earlier one, if it is still parked.
    pub(super) fn park_join(&mut self, now: Time, member: &Arc<str>, id: RequestId) -> Option<RequestId> {
        let new = MemberTimers { is_new: true, ..MemberTimers::of(now) };
        let timers = self.members.entry(member.clone()).or_insert(new);
        timers.last_seen = now;
        // Repeating the join does not restart a new member's timeout.
        let since = timers.join.map_or(now, |parked| parked.since);
        Some(timers.join.replace(ParkedRequest { id, since })?.id)
    }

    /// Parks a sync. Returns the member's earlier one, if it is still parked.
    pub(super) fn park_sync(&mut self, now: Time, member: &str, id: RequestId) -> Option<RequestId> {
        let timers = self.members.get_mut(member)?;
        Some(timers.sync.replace(ParkedRequest { id, since: now })?.id)
    }

    pub(super) fn record_sync(&mut self, member: &str) {
        if let Some(timers) = self.members.get_mut(member) {
            timers.syncs_since = None;
        }
    }

    /// Records that the member has joined a generation, and starts waiting for its `SyncGroup`.
    pub(super) fn record_join(&mut self, now: Time, member: &Arc<str>) {
        let timers = self.members.entry(member.clone()).or_insert_with(|| MemberTimers::of(now));
        (timers.last_seen, timers.is_new, timers.syncs_since) = (now, false, Some(now));
    }

    /// Lowers the group's next deadline to the earliest time at which this joining member could time out.
    pub(super) fn cover_join(&mut self, now: Time, member: &ClassicMember) {
        let earliest = now + member.session.min(member.rebalance).min(limits::GROUP_NEW_MEMBER_TIME_MAX);
        self.due = Some(self.due.map_or(earliest, |due| due.min(earliest)));
    }

    pub(super) fn have_all_joined(&self) -> bool {
        self.members.values().all(|timers| timers.join.is_some())
    }

    /// Returns whether the coordinator waits for this member's `JoinGroup` or `SyncGroup` in this phase.
    pub(super) fn awaits(&self, member: &str, phase: Phase) -> bool {
        match phase {
            Phase::Joining => !self.has_joined(member),
            Phase::Syncing | Phase::Stable => {
                self.members.get(member).is_some_and(|it| it.syncs_since.is_some())
            }
        }
    }

    pub(super) fn has_joined(&self, member: &str) -> bool {
        self.members.get(member).is_some_and(|timers| timers.join.is_some())
    }

    /// Returns when the next generation starts at the latest, provided that any member has joined.
    pub(super) fn joins_deadline(&self, members: &ClassicMembers) -> Time {
        (self.joins_since + max_rebalance_timeout(members)).max(self.joins_until)
    }

    /// Takes the parked joins for a new generation. Members without one are not expected to sync.
    pub(super) fn take_joins(&mut self) -> Vec<(Arc<str>, RequestId)> {
        self.members.values_mut().for_each(|timers| timers.syncs_since = None);
        let take =
            |(member, timers): (&Arc<str>, &mut MemberTimers)| Some((member.clone(), timers.join.take()?.id));
        self.members.iter_mut().filter_map(take).collect()
    }

    pub(super) fn take_syncs(&mut self) -> Vec<(Arc<str>, RequestId)> {
        let take =
            |(member, timers): (&Arc<str>, &mut MemberTimers)| Some((member.clone(), timers.sync.take()?.id));
        self.members.iter_mut().filter_map(take).collect()
    }

    pub(super) fn take_parked(&mut self) -> Vec<RequestId> {
        self.members.values_mut().flat_map(MemberTimers::take_parked).map(|parked| parked.id).collect()
    }

    pub(super) fn overdue_members(
        &self,
        now: Time,
        members: &ClassicMembers,
        phase: Phase,
    ) -> BTreeMap<Arc<str>, RemovalReason> {
        let longest = max_rebalance_timeout(members);
        let overdue = |(member, timers): (&Arc<str>, &MemberTimers)| {
            let (due, why) =
                timers.removal_deadline(members.get(member)?, phase, self.joins_since, longest)?;
            (due <= now).then(|| (member.clone(), why))
        };
        self.members.iter().filter_map(overdue).collect_map()
    }

    pub(super) fn next_deadline(&self, now: Time, members: &ClassicMembers, phase: Phase) -> Option<Time> {
        let longest = max_rebalance_timeout(members);
        let of_members = self.members.iter().filter_map(|(member, timers)| {
            timers
                .removal_deadline(members.get(member)?, phase, self.joins_since, longest)
                .map(|(due, _)| due)
        });
        let begins = (phase == Phase::Joining)
            .then(|| if now < self.joins_until { self.joins_until } else { self.joins_deadline(members) });
        of_members.chain(begins).min()
    }
}

impl MemberTimers {
    /// Returns when the member is removed if it sends nothing, and why. The rebalance started at `since`, and
    /// times out after `longest`.
    fn removal_deadline(
        &self,
        member: &ClassicMember,
        phase: Phase,
        since: Time,
        longest: Duration,
    ) -> Option<(Time, RemovalReason)> {
        if let Some(join) = self.join {
            return self
                .is_new
                .then(|| (join.since + limits::GROUP_NEW_MEMBER_TIME_MAX, RemovalReason::Late));
        }
        if self.sync.is_some() {
            return None;
        }
        let silent = (self.last_seen + member.session, RemovalReason::Silent);
        let awaited_since = match phase {
            Phase::Joining => member.instance.is_none().then_some(since),
            Phase::Syncing | Phase::Stable => self.syncs_since,
        };
        Some(awaited_since.map_or(silent, |since| silent.min((since + longest, RemovalReason::Late))))
    }
}

/// Returns the longest rebalance timeout. A client waits for others at least as long as it may take itself.
fn max_rebalance_timeout(members: &ClassicMembers) -> Duration {
    members.values().map(|member| member.rebalance).max().unwrap_or_default()
}
