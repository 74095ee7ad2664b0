//! The session and revocation timers of native members, and of the classic members of mixed groups.
//!
//! They are not in the log. After a load, every member gets full session and rebalance timeouts.
//!
//! A member whose last heartbeat had a [`Grace`] is *watched*, and becomes a *suspect* before it is removed:
//!
//! ```text
//!            its connection closes: the grace starts
//!  watched ──────────────────────────────────────────────► suspect ── the time ends ──► removed
//!     ▲      silent for 3/4 of its session: 1/4 is left       │
//!     └────────────────────── a heartbeat ────────────────────┘
//! ```
//! A suspect's time counts from when the coordinator has noticed, so a stall of the broker removes no live member. The other members
//! send their next heartbeat when that time ends, and get the suspect's partitions with it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use quire_protocol::CollectBTree;

use super::RemovalReason;
use super::records::Record;
use super::request::{ConnectionId, Grace};
use super::state::{EMPTY_GROUP, Group};
use crate::Time;
use crate::coordination::AppendSerial;
use crate::transaction::request::TransactionalProducer;

/// The shortest heartbeat interval while a member is a suspect.
const INTERVAL_MIN: Duration = Duration::from_millis(50);

/// The members of one group that have timed out, with the reason.
pub(super) type OverdueMembers = BTreeMap<Arc<str>, RemovalReason>;

#[derive(Debug, Default)]
pub(super) struct Sessions {
    groups: BTreeMap<Arc<str>, GroupSessions>,
    /// Each member's next deadline, with its group id and member id.
    due: BTreeSet<(Time, Arc<str>, Arc<str>)>,
    /// Each watched member's connection, with its group id and member id.
    watched: BTreeSet<(ConnectionId, Arc<str>, Arc<str>)>,
}

#[derive(Debug, Default)]
struct GroupSessions {
    members: BTreeMap<Arc<str>, Session>,
    /// Classic members that must rejoin once another member has released a partition.
    waiting: BTreeSet<Arc<str>>,
    /// The suspects, by the time of their removal.
    suspects: BTreeSet<(Time, Arc<str>)>,
    rebalancing_since: Option<Time>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Session {
    last_seen: Time,
    session: Duration,
    /// A classic member has the same time to rejoin, whether or not it has partitions to revoke.
    revoking: Option<PendingRevocation>,
    is_classic: bool,
    is_static: bool,
    watch: Option<Watch>,
    /// When a suspect is removed, and why.
    removal: Option<(Time, RemovalReason)>,
    /// The last transaction in which a watched member has committed offsets.
    transaction: Option<TransactionalProducer>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Watch {
    grace: Grace,
    /// The response to the last heartbeat waits for the commit of this append.
    responds_after: AppendSerial,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct PendingRevocation {
    /// The revision of the member's assignment. A new revision is a new revocation.
    revision: u32,
    since: Time,
    until: Time,
}

impl Session {
    fn new(now: Time, session: Duration, is_classic: bool) -> Session {
        Session {
            last_seen: now,
            session,
            revoking: None,
            is_classic,
            is_static: false,
            watch: None,
            removal: None,
            transaction: None,
        }
    }

    fn deadline(&self) -> Time {
        let (silent, _) = self.silence_deadline();
        self.revoking.map_or(silent, |revoking| revoking.until.min(silent))
    }

    /// Returns when a member without a further heartbeat is removed, or a watched one becomes a suspect.
    fn silence_deadline(&self) -> (Time, RemovalReason) {
        let silence = if self.watch.is_some() { self.session - self.last_quarter() } else { self.session };
        self.removal.unwrap_or((self.last_seen + silence, RemovalReason::Silent))
    }

    fn last_quarter(&self) -> Duration {
        self.session / 4
    }

    /// Gives a watched member a whole session if its timer is so late that this broker must have stalled. The member may have closed
    /// the connection for that reason. Returns whether it has restarted the session.
    fn restart_after_stall(&mut self, now: Time) -> bool {
        let has_stalled = self.removal.is_none() && self.last_seen + self.session <= now;
        if has_stalled {
            (self.last_seen, self.watch) = (now, None);
        }
        has_stalled
    }

    fn removal_reason(&self, now: Time) -> RemovalReason {
        match self.silence_deadline() {
            (at, why) if at <= now => why,
            _ if self.is_classic => RemovalReason::Late,
            _ => RemovalReason::Revoking,
        }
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
        members.append(&mut self.groups.entry(id.clone()).or_default().waiting);
        let mut waiting = BTreeSet::new();
        for member in &members {
            let known = self.take(id, member);
            let Some(record) = group.native().members.get(member) else { continue };
            let is_classic = group.classic().contains_key(member);
            let mut session = known.unwrap_or_else(|| Session::new(now, record.session, is_classic));
            (session.session, session.is_static) = (record.session, record.instance.is_some());

            let current = group.current_assignment(member);
            let (revision, since, until) = (current.revision, now, now + record.rebalance);
            let known = session.revoking.filter(|revoking| revoking.revision == revision);
            session.revoking = (!current.revoking.is_empty() || group.must_rejoin(member))
                .then(|| known.unwrap_or(PendingRevocation { revision, since, until }));
            if is_classic && session.revoking.is_none() && !group.has_reached_target(member) {
                waiting.insert(member.clone());
            }
            self.put(id, member, session);
        }

        let sessions = self.groups.get_mut(id).expect("it was added above");
        sessions.waiting = waiting;
        sessions.rebalancing_since = (!group.is_stable()).then(|| sessions.rebalancing_since.unwrap_or(now));
        if sessions.members.is_empty() {
            self.groups.remove(id);
        }
    }

    pub(super) fn keep_alive(&mut self, now: Time, group: &Arc<str>, member: &Arc<str>) {
        self.change(group, member, |session| (session.last_seen, session.removal) = (now, None));
    }

    /// Applies the grace of a heartbeat whose response waits for the append `responds_after`.
    pub(super) fn watch(
        &mut self,
        group: &Arc<str>,
        member: &Arc<str>,
        grace: Option<Grace>,
        responds_after: AppendSerial,
    ) {
        self.change(group, member, |session| {
            // A static member keeps its partitions through a restart.
            let grace = if session.is_static { None } else { grace };
            session.watch = grace.map(|grace| Watch { grace, responds_after });
        });
    }

    pub(super) fn on_transaction(
        &mut self,
        group: &Arc<str>,
        member: &Arc<str>,
        transaction: TransactionalProducer,
    ) {
        self.change(group, member, |session| session.transaction = session.watch.and(Some(transaction)));
    }

    /// Starts the grace of the members whose last heartbeat came over this connection. A repeated report does not extend it.
    pub(super) fn on_disconnected(&mut self, now: Time, connection: ConnectionId) {
        let from = self.watched.range((connection, Arc::from(""), Arc::from(""))..);
        for (_, group, member) in Vec::from_iter(from.take_while(|(id, ..)| *id == connection).cloned()) {
            self.change(&group, &member, |session| {
                if session.restart_after_stall(now) {
                    return;
                }
                let watch = session.watch.expect("the member is watched");
                let at = now + watch.grace.duration.clamp(session.last_quarter(), session.session);
                session.removal.get_or_insert((at, RemovalReason::Disconnected));
            });
        }
    }

    /// Makes suspects of the watched members that have been silent. It must precede [`Sessions::overdue_members`].
    pub(super) fn suspect_silent_members(&mut self, now: Time, is_committed: impl Fn(AppendSerial) -> bool) {
        let is_silent = |(_, group, member): &&(Time, Arc<str>, Arc<str>)| {
            let session = self.session(group, member).expect("a deadline belongs to a session");
            session.watch.is_some() && session.removal.is_none() && session.silence_deadline().0 <= now
        };
        let due = self.due.iter().take_while(|(at, ..)| *at <= now);
        for (_, group, member) in Vec::from_iter(due.filter(is_silent).cloned()) {
            self.change(&group, &member, |session| {
                if session.restart_after_stall(now) {
                    return;
                }
                // A member sends no heartbeat while it waits for a response, so a slow log is not its silence.
                if session.watch.is_some_and(|watch| is_committed(watch.responds_after)) {
                    session.removal = Some((now + session.last_quarter(), RemovalReason::Silent));
                } else {
                    session.last_seen = now;
                }
            });
        }
    }

    /// Shortens a heartbeat interval, so that the next heartbeat follows the removal of a suspect at once.
    pub(super) fn heartbeat_interval(&self, now: Time, group: &str, usual: Duration) -> Duration {
        let removal = self.groups.get(group).and_then(|sessions| sessions.suspects.first());
        removal.map_or(usual, |(at, _)| at.since(now).max(INTERVAL_MIN).min(usual))
    }

    /// Returns the last transactions of those members that are removed as dead.
    pub(super) fn abandoned_transactions(
        &self,
        group: &str,
        members: &OverdueMembers,
    ) -> Vec<TransactionalProducer> {
        let dead = members
            .iter()
            .filter(|(_, why)| matches!(why, RemovalReason::Silent | RemovalReason::Disconnected));
        dead.filter_map(|(member, _)| self.session(group, member)?.transaction.clone()).collect()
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
        let overdue =
            |(member, session): (&Arc<str>, &Session)| (member.clone(), session.removal_reason(now));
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

    /// Changes a session, if it exists, and keeps the indexes in step.
    fn change(&mut self, group: &Arc<str>, member: &Arc<str>, apply: impl FnOnce(&mut Session)) {
        if let Some(mut session) = self.take(group, member) {
            apply(&mut session);
            self.put(group, member, session);
        }
    }

    fn take(&mut self, group: &Arc<str>, member: &Arc<str>) -> Option<Session> {
        let sessions = self.groups.get_mut(group)?;
        let session = sessions.members.remove(member)?;
        let was_due = self.due.remove(&(session.deadline(), group.clone(), member.clone()));
        assert!(was_due, "every session has a deadline");
        if let Some(watch) = session.watch {
            self.watched.remove(&(watch.grace.connection, group.clone(), member.clone()));
        }
        if let Some((at, _)) = session.removal {
            sessions.suspects.remove(&(at, member.clone()));
        }
        Some(session)
    }

    fn put(&mut self, group: &Arc<str>, member: &Arc<str>, session: Session) {
        let sessions =
            self.groups.get_mut(group).expect("a group's entry outlasts the changes of its sessions");
        self.due.insert((session.deadline(), group.clone(), member.clone()));
        if let Some(watch) = session.watch {
            self.watched.insert((watch.grace.connection, group.clone(), member.clone()));
        }
        if let Some((at, _)) = session.removal {
            sessions.suspects.insert((at, member.clone()));
        }
        sessions.members.insert(member.clone(), session);
    }
}
