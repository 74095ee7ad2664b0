//! Consumer groups: their members, their partitions and their committed offsets.
//!
//! The state of a group is keyed records in one partition of an internal topic. The leader of that partition coordinates the
//! group. A group has members of one of two protocols:
//!
//! - Native members send heartbeats, and the coordinator assigns partitions, as in KIP-848. A partition goes to another member after the
//!   previous one has given it up. Other partitions are read on meanwhile.
//! - [`classic`] members, those of Kafka's clients, assign partitions among themselves.
//!
//! - [`Groups`] is the replicated state machine. `heartbeat` decides about members, and `offsets` about offsets. [`assignment`]
//!   computes the target of each member, and `member` the steps towards it.
//! - [`coordinator`] runs it on its partition: reads the log, appends the decisions, and answers after they are committed.
//!
//! Decisions change the state at once, but every answer waits until they are committed, also of refusals and reads. Applied and
//! pending changes are therefore one state. If an append fails, or the leadership ends, the state is dropped and read from the
//! log again.

mod asker;
pub mod assignment;
mod capacity;
pub mod classic;
pub mod coordinator;
pub mod description;
mod heartbeat;
mod member;
mod offsets;
pub mod records;
mod refusal;
pub mod request;
mod room;
mod sessions;
mod state;
mod subscriber;
pub mod topics;

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use quire_protocol::{Timestamp, limits};

use crate::Random;
use crate::machine::{Decision, Replicated};
pub use assignment::Assignor;
pub use records::{Generation, Record};
pub use refusal::GroupRefusal;
pub use request::{Heartbeat, Request, Response};
pub use room::Forgotten;
use room::Room;
use state::Group;
pub use topics::{Additions, Partitions, Topics};

/// The settings of groups.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupSettings {
    /// How long an offset is kept after its commit and after the group's last member left; `None`: as long as its topic.
    pub offsets_retention: Option<Duration>,
    /// The session of members that do not ask for another one.
    pub session: Duration,
    /// Most time to give up partitions, for members that do not ask for another one.
    pub rebalance: Duration,
    /// The time between two heartbeats.
    pub heartbeat_interval: Duration,
    /// How long a group without members waits for more after its first classic member joined.
    pub first_rebalance_delay: Duration,
    /// Most members of one group.
    pub members_max: usize,
    /// Most memory for the groups of one user, see [`limits::GROUPS_BYTES_MAX`].
    pub bytes_max: usize,
    /// Appends under way at once. More than one requires a log that accepts no further append after one was refused or lost.
    pub appends_max: usize,
}

impl Default for GroupSettings {
    fn default() -> GroupSettings {
        GroupSettings {
            offsets_retention: None,
            session: limits::GROUP_SESSION_DEFAULT,
            rebalance: limits::GROUP_REBALANCE_DEFAULT,
            heartbeat_interval: limits::GROUP_HEARTBEAT_INTERVAL,
            first_rebalance_delay: limits::GROUP_FIRST_REBALANCE_DELAY_DEFAULT,
            members_max: limits::GROUP_MEMBERS_MAX,
            bytes_max: limits::GROUPS_BYTES_MAX,
            appends_max: limits::GROUP_APPENDS_MAX,
        }
    }
}

/// Why a member was removed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Overdue {
    /// No heartbeat arrived for a whole session.
    Silent,
    /// It did not give up partitions in time.
    Revoking,
    /// A classic member did not rejoin in time, or did not fetch its assignment.
    Late,
}

/// The state machine: all groups of one partition of the internal topic.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Groups {
    settings: GroupSettings,
    topics: Arc<Topics>,
    groups: BTreeMap<Arc<str>, Group>,
    room: Room,
}

impl Groups {
    /// Without groups, and with these topics.
    pub fn new(settings: GroupSettings, topics: Arc<Topics>) -> Groups {
        Groups { settings, topics, ..Groups::default() }
    }

    /// Every group's id.
    pub fn ids(&self) -> impl Iterator<Item = &Arc<str>> {
        self.groups.keys()
    }

    /// Replaces the topics. Every group may need a new generation, see [`Groups::refresh`].
    pub fn set_topics(&mut self, topics: Arc<Topics>) {
        self.topics = topics;
    }

    /// Brings a group in line with the topics: starts a new generation if partitions were added or removed, commits offset 0 of
    /// partitions that were added recently, and removes the offsets of deleted topics. Returns no records if it is in line.
    pub fn refresh(&mut self, now: Timestamp, group: &Arc<str>, added: &Additions) -> Vec<Record> {
        let mut change = Change::of(self, group, now);
        change.forget_deleted();
        change.begin_added(added);
        if change.drop_others() {
            return change.finish();
        }
        change.drop_orphans();
        let is_repaired = change.drop_contradicted();
        if is_repaired || !change.state().has_current_targets(&change.groups.topics) {
            change.begin_generation();
        }
        change.finish()
    }

    /// Removes these members, in one generation. Ignores those that do not exist.
    pub fn remove_overdue<'a>(
        &mut self,
        now: Timestamp,
        group: &Arc<str>,
        members: impl IntoIterator<Item = &'a Arc<str>>,
    ) -> Vec<Record> {
        let mut change = Change::of(self, group, now);
        for member in members {
            if change.state().native().members.contains_key(member) {
                change.remove_member(member);
            }
        }
        if !change.records.is_empty() {
            change.begin_generation();
        }
        change.finish()
    }

    /// How many partitions of a group are unassigned, because its members can read no more.
    pub fn unassigned(&self, group: &str) -> usize {
        self.groups.get(group).map_or(0, |state| state.unassigned(&self.topics).len())
    }

    /// Removes old offsets of a group that has been without members for too long, and then the group.
    pub fn expire_offsets(&mut self, now: Timestamp, group: &Arc<str>) -> Vec<Record> {
        let mut change = Change::of(self, group, now);
        change.expire();
        change.finish()
    }

    /// Whether every member of a group has reached its target. True for a group that does not exist.
    pub fn is_stable(&self, group: &str) -> bool {
        let is_settled = |group: &Group| group.native().members.keys().all(|member| group.is_settled(member));
        self.groups.get(group).is_none_or(is_settled)
    }

    fn group(&self, id: &str) -> Option<&Group> {
        self.groups.get(id)
    }

    fn state(&self, id: &str) -> Result<&Group, GroupRefusal> {
        self.groups.get(id).ok_or_else(|| GroupRefusal::UnknownGroup { group: id.into() })
    }

    fn empty(&self, id: &str) -> Result<&Group, GroupRefusal> {
        let state = self.state(id)?;
        if state.member_count() > 0 {
            return Err(GroupRefusal::GroupNotEmpty { group: id.into(), members: state.member_count() });
        }
        Ok(state)
    }

    fn put(&mut self, record: &Record) {
        let id = record.group();
        let group = self.groups.entry(id.clone()).or_default();
        self.room.remove(id, group);
        group.apply(record);
        self.room.add(id, group);
        if group.is_gone() {
            self.groups.remove(id);
        }
    }
}

impl Replicated for Groups {
    type Request = Request;
    type Response = Response;
    type Record = Record;
    type Refusal = GroupRefusal;
    type Conflict = Infallible;

    /// Decides a request, and changes the state at once. No answer may leave before the records are committed.
    fn decide(
        &mut self,
        now: Timestamp,
        random: &mut dyn Random,
        request: Request,
    ) -> Result<Decision<Record, Response>, GroupRefusal> {
        let (records, response) = match request {
            Request::Heartbeat(request) => self.heartbeat(now, random, request)?,
            Request::Classic(_) => {
                unreachable!("the coordinator answers classic members, some of them later")
            }
            Request::Commit(request) => self.commit(now, request)?,
            Request::FetchOffsets(request) => (Vec::new(), self.fetch_offsets(&request)),
            Request::Describe { group } => {
                let mut description = self.state(&group)?.describe(&group, &self.topics);
                description.offsets_retention = self.settings.offsets_retention;
                description.unassigned = self.state(&group)?.unassigned(&self.topics);
                (Vec::new(), Response::Description(Box::new(description)))
            }
            Request::List => {
                let summaries = self.groups.iter().map(|(id, state)| state.summary(id));
                (Vec::new(), Response::Groups(summaries.collect()))
            }
            Request::ResetOffsets(request) => (self.reset_offsets(now, request)?, Response::Done),
            Request::DeleteOffsets(request) => self.delete_offsets(now, &request)?,
            Request::DeleteGroup { group } => (self.delete_group(now, &group)?, Response::Done),
        };
        Ok(Decision { records, response })
    }

    /// Applies a record of the log. Applying one again has no effect, because only the last record of a key counts.
    fn apply(&mut self, record: &Record) -> Result<(), Infallible> {
        self.put(record);
        Ok(())
    }

    /// Drops the state, which has to be read from the log.
    fn discard_pending(&mut self) {
        let (settings, topics) = (self.settings.clone(), self.topics.clone());
        *self = Groups::new(settings, topics);
    }
}

/// A change of one group: its records, each of which is applied as soon as it is added.
struct Change<'a> {
    groups: &'a mut Groups,
    id: Arc<str>,
    now: Timestamp,
    records: Vec<Record>,
}

impl<'a> Change<'a> {
    fn of(groups: &'a mut Groups, id: &Arc<str>, now: Timestamp) -> Change<'a> {
        Change { groups, id: id.clone(), now, records: Vec::new() }
    }

    fn state(&self) -> &Group {
        self.groups.groups.get(&self.id).unwrap_or(&state::NO_GROUP)
    }

    fn add(&mut self, record: Record) {
        self.groups.put(&record);
        self.records.push(record);
    }

    fn finish(self) -> Vec<Record> {
        let changes_hands = |record: &Record| matches!(record, Record::Current { .. });
        if self.records.iter().any(changes_hands) {
            self.state().check();
        }
        self.records
    }
}
