//! The members of one classic group, as far as the log does not contain them: their parked requests, and when each was alive last.
//!
//! A member with a parked request is alive: it sends nothing else meanwhile.
//!
//! A dynamic member that misses a rebalance is removed. A static one stays until its session ends, and the next generation begins
//! without its join: the leader assigns to it by the metadata that it sent last.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quire_protocol::limits;

use crate::Time;
use crate::coordination::RequestId;
use crate::group::Overdue;
use crate::group::records::{ClassicMember, Phase};
use crate::group::state::ClassicMembers;

/// A request that a later event answers.
#[derive(Debug, Clone, Copy)]
pub(super) struct Parked {
    pub(super) id: RequestId,
    since: Time,
}

/// A member, as far as the log does not contain it.
#[derive(Debug)]
pub(super) struct Presence {
    pub(super) heard: Time,
    join: Option<Parked>,
    sync: Option<Parked>,
    /// Whether the member never got an answer: it may have given up, and nobody would notice.
    is_new: bool,
    /// Since when it could have asked for its assignment, and has not.
    syncs_since: Option<Time>,
}

impl Presence {
    /// When the member was alive last.
    pub(super) fn alive_at(&self, now: Time) -> Time {
        if self.join.is_some() || self.sync.is_some() { now } else { self.heard }
    }

    fn of(now: Time) -> Presence {
        Presence { heard: now, join: None, sync: None, is_new: false, syncs_since: None }
    }

    pub(super) fn take_parked(&mut self) -> impl Iterator<Item = Parked> + use<> {
        self.join.take().into_iter().chain(self.sync.take())
    }
}

/// The current rebalance or generation of a group.
#[derive(Debug, Default)]
pub(super) struct Round {
    pub(super) members: BTreeMap<Arc<str>, Presence>,
    /// When the rebalance or the generation began.
    pub(super) since: Time,
    /// When the current wait for joins began. A wait in which no member joins is repeated.
    pub(super) joins_since: Time,
    /// No generation begins before.
    pub(super) joins_until: Time,
    /// What the table of all groups has as the next deadline of this one.
    pub(super) due: Option<Time>,
}

impl Round {
    /// Members that are taken to be alive now.
    pub(super) fn of<'a>(now: Time, members: impl Iterator<Item = &'a Arc<str>>, phase: Phase) -> Round {
        let syncs_since = (phase == Phase::Syncing).then_some(now);
        let presence = || Presence { syncs_since, ..Presence::of(now) };
        let members = members.map(|member| (member.clone(), presence())).collect();
        Round { members, since: now, joins_since: now, joins_until: now, due: None }
    }

    pub(super) fn hear(&mut self, now: Time, member: &str) {
        if let Some(presence) = self.members.get_mut(member) {
            presence.heard = now;
        }
    }

    /// Parks a join. Returns the member's earlier one, if it is still parked.
    pub(super) fn park_join(&mut self, now: Time, member: &Arc<str>, id: RequestId) -> Option<RequestId> {
        let new = Presence { is_new: true, ..Presence::of(now) };
        let presence = self.members.entry(member.clone()).or_insert(new);
        presence.heard = now;
        // One that asks again and again is as new as it was.
        let since = presence.join.map_or(now, |parked| parked.since);
        Some(presence.join.replace(Parked { id, since })?.id)
    }

    /// Parks a request for an assignment. Returns the member's earlier one, if it is still parked.
    pub(super) fn park_sync(&mut self, now: Time, member: &str, id: RequestId) -> Option<RequestId> {
        let presence = self.members.get_mut(member)?;
        Some(presence.sync.replace(Parked { id, since: now })?.id)
    }

    /// The member asks for its assignment.
    pub(super) fn note_sync(&mut self, member: &str) {
        if let Some(presence) = self.members.get_mut(member) {
            presence.syncs_since = None;
        }
    }

    /// The member is part of a generation, and has not asked for its assignment yet.
    pub(super) fn note_joined(&mut self, now: Time, member: &Arc<str>) {
        let presence = self.members.entry(member.clone()).or_insert_with(|| Presence::of(now));
        (presence.heard, presence.is_new, presence.syncs_since) = (now, false, Some(now));
    }

    pub(super) fn has_joined(&self, member: &str) -> bool {
        self.members.get(member).is_some_and(|presence| presence.join.is_some())
    }

    /// When the next generation begins at the latest, if any member has joined.
    pub(super) fn joins_deadline(&self, members: &ClassicMembers) -> Time {
        (self.joins_since + longest(members)).max(self.joins_until)
    }

    /// Takes the parked joins for a new generation. Members without one are not expected to ask for an assignment.
    pub(super) fn take_joins(&mut self) -> Vec<(Arc<str>, RequestId)> {
        self.members.values_mut().for_each(|presence| presence.syncs_since = None);
        let take =
            |(member, presence): (&Arc<str>, &mut Presence)| Some((member.clone(), presence.join.take()?.id));
        self.members.iter_mut().filter_map(take).collect()
    }

    pub(super) fn take_syncs(&mut self) -> Vec<(Arc<str>, RequestId)> {
        let take =
            |(member, presence): (&Arc<str>, &mut Presence)| Some((member.clone(), presence.sync.take()?.id));
        self.members.iter_mut().filter_map(take).collect()
    }

    pub(super) fn take_parked(&mut self) -> Vec<RequestId> {
        self.members.values_mut().flat_map(Presence::take_parked).map(|parked| parked.id).collect()
    }

    /// The members that have missed a deadline.
    pub(super) fn overdue(
        &self,
        now: Time,
        members: &ClassicMembers,
        phase: Phase,
    ) -> BTreeMap<Arc<str>, Overdue> {
        let longest = longest(members);
        let overdue = |(member, presence): (&Arc<str>, &Presence)| {
            let (due, why) = presence.due(members.get(member)?, phase, self.joins_since, longest)?;
            (due <= now).then(|| (member.clone(), why))
        };
        self.members.iter().filter_map(overdue).collect()
    }

    /// When to look at the group next.
    pub(super) fn next_due(&self, now: Time, members: &ClassicMembers, phase: Phase) -> Option<Time> {
        let longest = longest(members);
        let of_members = self.members.iter().filter_map(|(member, presence)| {
            presence.due(members.get(member)?, phase, self.joins_since, longest).map(|(due, _)| due)
        });
        let begins = (phase == Phase::Joining)
            .then(|| if now < self.joins_until { self.joins_until } else { self.joins_deadline(members) });
        of_members.chain(begins).min()
    }
}

impl Presence {
    /// When the member is removed if it sends nothing, and why. A rebalance has begun at `since`, and takes `longest`.
    fn due(
        &self,
        member: &ClassicMember,
        phase: Phase,
        since: Time,
        longest: Duration,
    ) -> Option<(Time, Overdue)> {
        if let Some(join) = self.join {
            return self.is_new.then(|| (join.since + limits::GROUP_NEW_MEMBER_TIME_MAX, Overdue::Late));
        }
        if self.sync.is_some() {
            return None;
        }
        let silent = (self.heard + member.session, Overdue::Silent);
        let awaited_since = match phase {
            Phase::Joining => member.instance.is_none().then_some(since),
            Phase::Syncing | Phase::Stable => self.syncs_since,
        };
        Some(awaited_since.map_or(silent, |since| silent.min((since + longest, Overdue::Late))))
    }
}

/// The longest rebalance timeout: clients wait for others at least as long as they may take themselves.
fn longest(members: &ClassicMembers) -> Duration {
    members.values().map(|member| member.rebalance).max().unwrap_or_default()
}
