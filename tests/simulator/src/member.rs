//! The client-side state of a group member.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use quire_engine::Time;
use quire_engine::group::classic::request::{ClassicRequest, ClassicResponse};
use quire_engine::group::request::HeartbeatResponse;
use quire_engine::group::{Generation, Heartbeat, Partitions, Topics};

use super::classic_member::{ClassicConfig, ClassicState, Stage};

/// The node number of the first member.
pub const FIRST_MEMBER_NODE: u32 = 401;
pub const TIMEOUT: Duration = Duration::from_millis(700);

/// A consumer process, across its restarts.
#[derive(Debug)]
pub struct Member {
    pub number: u32,
    pub group: Arc<str>,
    pub topics: Vec<Arc<str>>,
    is_static: bool,
    session: Duration,
    /// Counts restarts; each one has a new member id.
    pub incarnation: u32,
    pub starts_at: Time,
    pub paused_until: Time,
    pub membership: Option<Membership>,
    /// The heartbeat in flight, and when it was sent.
    pub pending_heartbeat: Option<(u64, Time)>,
    pub beats_at: Time,
    pub commits_at: Time,
    /// Whether the next heartbeat carries the full state.
    pub sends_full_state: bool,
    /// The offset fetch in flight, and when it was sent.
    pub fetching: Option<(u64, Time)>,
    /// The state of a process that uses the classic protocol.
    pub classic: Option<ClassicState>,
    /// How often it may still be restarted in order to convert its group.
    pub conversions_left: u32,
}

/// A member's view of its membership.
#[derive(Debug)]
pub struct Membership {
    pub epoch: Generation,
    pub revision: u32,
    /// The last assignment that the member received.
    pub assigned: Partitions,
    /// The assignment, plus the partitions that it has not revoked yet.
    pub owned: Partitions,
    /// When the member's session ends, by the member's own clock.
    session_ends: Time,
    revoke_by: Option<Time>,
    /// When the member finishes revoking.
    revokes_at: Option<Time>,
}

impl Member {
    pub fn new(number: u32, group: Arc<str>, topics: Vec<Arc<str>>) -> Member {
        let starts_at = Time::after_origin(Duration::from_millis(400 + 250 * u64::from(number)));
        Member {
            number,
            group,
            topics,
            is_static: number % 3 == 2,
            session: Duration::from_millis(1000 + 400 * u64::from(number % 3)),
            incarnation: 0,
            starts_at,
            paused_until: Time::ZERO,
            membership: None,
            pending_heartbeat: None,
            beats_at: Time::ZERO,
            commits_at: Time::ZERO,
            sends_full_state: true,
            fetching: None,
            classic: None,
            conversions_left: 2,
        }
    }

    /// The member id of the current process.
    pub fn id(&self) -> Arc<str> {
        match &self.classic {
            Some(classic) => classic.id.clone(),
            None => format!("m{}-{}", self.number, self.incarnation).into(),
        }
    }

    pub fn is_running(&self, now: Time) -> bool {
        self.starts_at <= now && self.paused_until <= now
    }

    /// The partitions that it may process now. This holds for a paused member too.
    pub fn owned_partitions(&self, now: Time) -> Option<&Partitions> {
        let member = self.membership.as_ref()?;
        let is_in_time = now < member.session_ends && member.revoke_by.is_none_or(|by| now < by);
        is_in_time.then_some(&member.owned)
    }

    /// Handles timeouts and due revocations. Returns the revoked partitions.
    pub fn handle_timeouts(&mut self, now: Time) -> Partitions {
        let mut given_up = Partitions::new();
        if self.membership.is_some() && self.owned_partitions(now).is_none() {
            given_up = self.drop_membership();
        }
        if let Some(member) = &mut self.membership
            && member.revokes_at.is_some_and(|at| at <= now)
        {
            member.revokes_at = None;
            given_up = &member.owned - &member.assigned;
            member.owned = &member.owned & &member.assigned;
            self.beats_at = now;
        }
        let deadline = |sent| self.classic.as_ref().map_or(sent + TIMEOUT, |it| it.deadline(sent, TIMEOUT));
        if self.pending_heartbeat.is_some_and(|(_, sent)| now >= deadline(sent)) {
            self.pending_heartbeat = None;
            self.sends_full_state = true;
            self.beats_at = now;
        }
        if self.fetching.is_some_and(|(_, sent)| now.since(sent) >= TIMEOUT) {
            self.fetching = None;
        }
        given_up
    }

    /// Drops its membership, to rejoin. Returns the partitions that it owned.
    pub fn drop_membership(&mut self) -> Partitions {
        self.pending_heartbeat = None;
        self.fetching = None;
        self.sends_full_state = true;
        if let Some(classic) = &mut self.classic {
            classic.stage = Stage::Joins;
        }
        self.membership.take().map(|member| member.owned).unwrap_or_default()
    }

    /// Restarts the process at `at`. Returns the partitions that it owned.
    pub fn restart(&mut self, at: Time) -> Partitions {
        let owned = self.drop_membership();
        self.incarnation += 1;
        self.starts_at = at;
        self.beats_at = at;
        owned
    }

    /// Builds the next heartbeat.
    pub fn heartbeat(&self) -> Heartbeat {
        let member = self.membership.as_ref();
        let has_other = |member: &&Membership| {
            member.owned != member.assigned
                || self.sends_full_state
                || member.revoke_by.is_some()
                || self.number % 2 == 1
        };
        Heartbeat {
            group: self.group.clone(),
            member: self.id(),
            epoch: member.map_or(Generation::JOIN_EPOCH, |member| member.epoch),
            instance: self.is_static.then(|| format!("i{}", self.number).into()),
            session: Some(self.session),
            rebalance: Some(self.session * 2),
            topics: (member.is_none() || self.sends_full_state).then(|| self.topics.clone()),
            owned: member.filter(has_other).map(|member| member.owned.clone()),
            seen: member.map(|member| member.revision),
            ..Heartbeat::default()
        }
    }

    /// Builds a classic process's next request, and revokes partitions before a join. Returns the revoked ones too.
    pub fn classic_request(&mut self, known: &Topics) -> Option<(ClassicRequest, Partitions)> {
        let instance = self.heartbeat().instance;
        let config =
            ClassicConfig { group: &self.group, topics: &self.topics, instance, session: self.session };
        let classic = self.classic.as_mut()?;
        classic.watch_topics(&config, known);
        let mut revoked = Partitions::new();
        if let Some(member) = self.membership.as_mut().filter(|_| classic.stage == Stage::Joins) {
            revoked =
                if classic.is_cooperative { &member.owned - &classic.assigned } else { member.owned.clone() };
            member.owned = &member.owned - &revoked;
        }
        let owned = self.membership.as_ref().map(|member| member.owned.clone()).unwrap_or_default();
        Some((classic.request(&config, &owned, known), revoked))
    }

    /// Handles a response to a classic process. Returns the added partitions.
    pub fn on_classic_response(
        &mut self,
        now: Time,
        sent: Time,
        response: &ClassicResponse,
        known: &Topics,
    ) -> Partitions {
        let instance = self.heartbeat().instance;
        let config =
            ClassicConfig { group: &self.group, topics: &self.topics, instance, session: self.session };
        let classic = self.classic.as_mut().expect("only classic processes get these responses");
        let owned = self.membership.as_ref().map(|member| member.owned.clone()).unwrap_or_default();
        classic.on_response(response, &config, &owned, known);
        let (epoch, assigned) = (classic.generation, classic.assigned.clone());
        if *response != ClassicResponse::Alive {
            self.membership.iter_mut().for_each(|member| member.epoch = epoch);
            return Partitions::new();
        }
        let (session, interval) = (self.session, self.session / 4);
        let (member, assignment) = (self.id(), Some(assigned));
        let lease = HeartbeatResponse {
            with_pattern: None,
            member,
            epoch,
            revision: 0,
            assignment,
            revoke_within: None,
            session,
            interval,
        };
        self.on_heartbeat(now, sent, &lease, Duration::ZERO)
    }

    /// The epoch of its leave request; a static member may leave temporarily.
    pub fn leave_epoch(&self, is_back: bool) -> Generation {
        if self.is_static && is_back { Generation::STATIC_LEAVE_EPOCH } else { Generation::LEAVE_EPOCH }
    }

    /// Handles a heartbeat response. Returns the added partitions. Revoking takes `slowness`.
    pub fn on_heartbeat(
        &mut self,
        now: Time,
        sent: Time,
        answer: &HeartbeatResponse,
        slowness: Duration,
    ) -> Partitions {
        let session_ends = sent + answer.session;
        let before = self.membership.take();
        let (assigned, owned) =
            before.map_or_else(Default::default, |before| (before.assigned, before.owned));
        let assigned = answer.assignment.clone().unwrap_or(assigned);
        let added = &assigned - &owned;
        let owned: BTreeSet<_> = &owned | &assigned;
        self.beats_at = now + answer.interval;
        self.sends_full_state = false;
        let revokes_at = (owned != assigned).then_some(now + slowness);
        self.membership = Some(Membership {
            epoch: answer.epoch,
            revision: answer.revision,
            session_ends,
            revoke_by: answer.revoke_within.map(|within| sent + within),
            revokes_at,
            assigned,
            owned,
        });
        added
    }
}
