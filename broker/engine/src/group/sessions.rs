//! The session and revocation timers of native members, and of the classic members of mixed groups.
//!
//! They are not in the log. After a load, every member gets full session and rebalance timeouts.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use quire_protocol::CollectBTree;

use super::RemovalReason;
use super::records::Record;
use super::state::{EMPTY_GROUP, Group};
use crate::Time;

/// The members of one group that have timed out, with the reason.
pub(super) type OverdueMembers = BTreeMap<Arc<str>, RemovalReason>;

#[derive(Debug, Default)]
pub(super) struct Sessions {
    groups: BTreeMap<Arc<str>, GroupSessions>,
    /// Each member's next deadline, with its group id and member id.
    due: BTreeSet<(Time, Arc<str>, Arc<str>)>,
}

#[derive(Debug, Default)]
struct GroupSessions {
    members: BTreeMap<Arc<str>, Session>,
    /// Classic members that must rejoin once another member has released a partition.
    waiting: BTreeSet<Arc<str>>,
    rebalancing_since: Option<Time>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Session {
    last_seen: Time,
    session: Duration,
    /// A classic member has the same time to rejoin, whether or not it has partitions to revoke.
    revoking: Option<PendingRevocation>,
    is_classic: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct PendingRevocation {
    /// The revision of the member's assignment. A new revision is a new revocation.
    revision: u32,
    since: Time,
    until: Time,
}

impl Session {
    fn deadline(&self) -> Time {
        let silent = self.last_seen + self.session;
        self.revoking.map_or(silent, |revoking| revoking.until.min(silent))
    }
}

impl Sessions {
    pub(super) fn start(&mut self, now: Time, id: &Arc<str>, group: &Group) {
        self.update_members(now, id, group, group.native().members.keys().cloned().collect_set());
    }

    /// Updates the timers that these applied records affect: starts those of new members, and drops those of removed ones.
    pub(super) fn update(&mut self, now: Time, id: &Arc<str>, group: Option<&Group>, records: &[Record]) {
        let (group, mut members) = (group.unwrap_or(&EMPTY_GROUP), BTreeSet::new());
        for record in records {
            match record {
                Record::Member { member, .. }
                | Record::Target { member, .. }
                | Record::Current { member, .. }
                | Record::Classic { member, .. } => _ = members.insert(member.clone()),
                Record::Group { .. } if !group.is_classic() => {
                    members.extend(group.classic().keys().cloned())
                }
                _ => {}
            }
        }
        self.update_members(now, id, group, members);
    }

    fn update_members(&mut self, now: Time, id: &Arc<str>, group: &Group, mut members: BTreeSet<Arc<str>>) {
        let mut sessions = self.groups.remove(id).unwrap_or_default();
        members.append(&mut sessions.waiting);
        for member in &members {
            if let Some(session) = sessions.members.get(member) {
                self.due.remove(&(session.deadline(), id.clone(), member.clone()));
            }
            let Some(record) = group.native().members.get(member) else {
                sessions.members.remove(member);
                continue;
            };
            let is_classic = group.classic().contains_key(member);
            let fresh = Session { last_seen: now, session: record.session, revoking: None, is_classic };
            let session = sessions.members.entry(member.clone()).or_insert(fresh);
            session.session = record.session;
            let current = group.current_assignment(member);
            let (revision, since, until) = (current.revision, now, now + record.rebalance);
            let known = session.revoking.filter(|revoking| revoking.revision == revision);
            session.revoking = (!current.revoking.is_empty() || group.must_rejoin(member))
                .then(|| known.unwrap_or(PendingRevocation { revision, since, until }));
            self.due.insert((session.deadline(), id.clone(), member.clone()));
            if is_classic && session.revoking.is_none() && !group.has_reached_target(member) {
                sessions.waiting.insert(member.clone());
            }
        }
        sessions.rebalancing_since = (!group.is_stable()).then(|| sessions.rebalancing_since.unwrap_or(now));
        if !sessions.members.is_empty() {
            self.groups.insert(id.clone(), sessions);
        }
    }

    pub(super) fn keep_alive(&mut self, now: Time, group: &Arc<str>, member: &Arc<str>) {
        let sessions = self.groups.get_mut(group).and_then(|sessions| sessions.members.get_mut(member));
        let Some(session) = sessions else { return };
        self.due.remove(&(session.deadline(), group.clone(), member.clone()));
        session.last_seen = now;
        self.due.insert((session.deadline(), group.clone(), member.clone()));
    }

    pub(super) fn clear(&mut self) {
        *self = Sessions::default();
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        self.due.first().map(|(due, _, _)| *due)
    }

    /// Returns the group with the earliest passed deadline, and all its members that have timed out.
    pub(super) fn overdue_members(&self, now: Time) -> Option<(Arc<str>, OverdueMembers)> {
        let (_, group, _) = self.due.first().filter(|(due, _, _)| *due <= now)?;
        let overdue = |(member, session): (&Arc<str>, &Session)| {
            let is_silent = session.last_seen + session.session <= now;
            let slow = if session.is_classic { RemovalReason::Late } else { RemovalReason::Revoking };
            (member.clone(), if is_silent { RemovalReason::Silent } else { slow })
        };
        let members = self.groups.get(group)?.members.iter().filter(|(_, session)| session.deadline() <= now);
        Some((group.clone(), members.map(overdue).collect_map()))
    }

    pub(super) fn revocation_time_left(&self, now: Time, group: &str, member: &str) -> Option<Duration> {
        Some(self.session(group, member)?.revoking?.until.since(now))
    }

    pub(super) fn revocation_age(&self, now: Time, group: &str, member: &str) -> Option<Duration> {
        Some(now.since(self.session(group, member)?.revoking?.since))
    }

    pub(super) fn time_since_heartbeat(&self, now: Time, group: &str, member: &str) -> Option<Duration> {
        Some(now.since(self.session(group, member)?.last_seen))
    }

    pub(super) fn rebalance_age(&self, now: Time, group: &str) -> Option<Duration> {
        Some(now.since(self.groups.get(group)?.rebalancing_since?))
    }

    fn session(&self, group: &str, member: &str) -> Option<&Session> {
        self.groups.get(group)?.members.get(member)
    }
}
