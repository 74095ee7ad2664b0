//! A simulated native member.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quire_engine::Time;
use quire_engine::group::request::{ConnectionId, Grace, HeartbeatResponse};
use quire_engine::group::{Generation, Heartbeat, Partitions};
use quire_protocol::TopicPartition;

use crate::groups::rig::GROUP;

/// A member's own view of its membership.
#[derive(Debug, Clone)]
pub struct Membership {
    pub epoch: Generation,
    pub revision: u32,
    /// The assignment from the last response.
    pub assigned: Partitions,
    /// The partitions that it processes: the assignment, and those that it is still revoking.
    pub owned: Partitions,
    /// The end of the session, by the member's own clock.
    pub session_ends: Time,
    /// A member with a grace processes nothing after this time, but keeps its partitions until `session_ends`.
    pub lease_ends: Time,
    pub revoke_by: Option<Time>,
    /// When the member will have finished revoking.
    pub revokes_at: Option<Time>,
}

/// A consumer process, across restarts.
pub struct Client {
    pub number: usize,
    pub is_static: bool,
    pub topics: Vec<Arc<str>>,
    /// Counts restarts. Each one has a new member id.
    pub life: u32,
    pub is_alive: bool,
    pub starts_at: Time,
    pub paused_until: Time,
    pub membership: Option<Membership>,
    /// The heartbeat in flight, and when the member was sent.
    pub beating: Option<(u64, Time)>,
    pub beats_at: Time,
    /// Whether the next heartbeat carries the full state.
    pub sends_full_state: bool,
    pub node: usize,
    pub reads_max: Option<u32>,
    pub grace: Option<Grace>,
    /// Its position in each owned partition, once it has fetched the committed offset.
    pub positions: BTreeMap<TopicPartition, u64>,
}

/// How long a member with a grace waits for its coordinator after its session has ended.
const PATIENCE: Duration = Duration::from_secs(20);
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);

impl Client {
    pub fn new(number: usize, topics: Vec<Arc<str>>, reads_max: Option<u32>) -> Client {
        Client {
            number,
            is_static: number % 3 == 2,
            topics,
            life: 0,
            is_alive: true,
            starts_at: Time::after_origin(Duration::from_millis(700 * number as u64)),
            paused_until: Time::ZERO,
            membership: None,
            beating: None,
            beats_at: Time::ZERO,
            sends_full_state: true,
            node: 0,
            reads_max,
            grace: None,
            positions: BTreeMap::new(),
        }
    }

    pub fn member_id(&self) -> Arc<str> {
        format!("c{}-{}", self.number, self.life).into()
    }

    pub fn owned_partitions(&self, now: Time) -> Option<&Partitions> {
        let member = self.membership.as_ref()?;
        let is_in_time = now < member.session_ends && member.revoke_by.is_none_or(|by| now < by);
        (self.is_alive && is_in_time).then_some(&member.owned)
    }

    /// Returns the partitions that the member may be processing.
    pub fn processed_partitions(&self, now: Time) -> Option<&Partitions> {
        let has_lease = self.membership.as_ref().is_some_and(|member| now < member.lease_ends);
        if has_lease { self.owned_partitions(now) } else { None }
    }

    /// Uses a new connection from now on, and returns the old one. The member does not notice that it has closed.
    pub fn replace_connection(&mut self) -> Option<ConnectionId> {
        let connection = &mut self.grace.as_mut()?.connection;
        Some(std::mem::replace(connection, ConnectionId(connection.0 + 1)))
    }

    /// Fires the member's timers: session, revocation and request timeout.
    pub fn fire_timers(&mut self, now: Time) {
        if self.membership.is_some() && self.owned_partitions(now).is_none() {
            self.drop_membership();
        }
        if let Some(member) = &mut self.membership
            && member.revokes_at.is_some_and(|at| at <= now)
        {
            member.revokes_at = None;
            member.owned = &member.owned & &member.assigned;
            self.positions.retain(|partition, _| member.owned.contains(partition));
            self.beats_at = now;
        }
        if self.beating.is_some_and(|(_, sent)| now.since(sent) >= REQUEST_TIMEOUT) {
            self.beating = None;
            self.sends_full_state = true;
            self.beats_at = now;
        }
    }

    pub fn drop_membership(&mut self) {
        self.membership = None;
        self.positions.clear();
        self.beating = None;
        self.sends_full_state = true;
    }

    /// Restarts the process with a new member id.
    pub fn restart(&mut self, at: Time) {
        self.drop_membership();
        self.life += 1;
        self.is_alive = true;
        self.starts_at = at;
        self.beats_at = at;
    }

    pub fn heartbeat(&self) -> Heartbeat {
        let member = self.membership.as_ref();
        let joins = member.is_none();
        let has_other = member.is_some_and(|member| member.owned != member.assigned || self.sends_full_state);
        Heartbeat {
            group: GROUP.into(),
            member: self.member_id(),
            epoch: member.map_or(Generation::JOIN_EPOCH, |member| member.epoch),
            instance: self.is_static.then(|| format!("i{}", self.number).into()),
            session: Some(Duration::from_secs(4 + 2 * (self.number as u64 % 3))),
            rebalance: Some(Duration::from_secs(10)),
            topics: (joins || self.sends_full_state).then(|| self.topics.clone()),
            // After a revocation it reports its partitions until the coordinator confirms that. Odd-numbered
            // clients always report them.
            owned: member
                .filter(|member| has_other || member.revoke_by.is_some() || self.number % 2 == 1)
                .map(|member| member.owned.clone()),
            seen: member.map(|member| member.revision),
            reads_max: self.reads_max,
            grace: self.grace,
            ..Heartbeat::default()
        }
    }

    /// Applies the response to the heartbeat that was sent at `sent`. Returns the partitions that it starts or resumes to process.
    pub fn on_heartbeat_response(
        &mut self,
        now: Time,
        sent: Time,
        response: &HeartbeatResponse,
        slowness: Duration,
    ) -> Partitions {
        let (lease_ends, session_ends) = match self.grace {
            Some(grace) => (sent + grace.duration.min(response.session), sent + response.session + PATIENCE),
            None => (sent + response.session, sent + response.session),
        };
        if session_ends <= now {
            self.drop_membership();
            return Partitions::new();
        }
        let processed = self.processed_partitions(now).cloned().unwrap_or_default();
        let before = self.membership.take();
        let (assigned, owned) =
            before.map_or_else(Default::default, |before| (before.assigned, before.owned));
        let assigned = response.assignment.clone().unwrap_or(assigned);
        let owned = &owned | &assigned;
        let added = if now < lease_ends { &owned - &processed } else { Partitions::new() };
        self.beats_at = now + response.interval;
        self.sends_full_state = false;
        let mut member = Membership {
            epoch: response.epoch,
            revision: response.revision,
            session_ends,
            lease_ends,
            revoke_by: response.revoke_within.map(|within| sent + within),
            revokes_at: None,
            assigned,
            owned,
        };
        if member.owned != member.assigned {
            member.revokes_at = Some(now + slowness);
        }
        self.membership = Some(member);
        added
    }
}
