//! Consumer groups: their members, assignments and committed offsets.
//!
//! A group is stored as keyed records in one partition of `__consumer_offsets`, whose leader is the group's
//! coordinator. There are two ways to assign partitions:
//!
//! - Native members send heartbeats, and the coordinator assigns partitions, as in KIP-848. A partition moves
//!   to another member after its previous owner has revoked it. Other partitions are consumed meanwhile.
//!   Kafka's clients with `group.protocol=consumer` are such members too; `consumer` has their own rules.
//! - [`classic`] members, which are Kafka's clients, assign partitions among themselves. While their group has other
//!   members too, the coordinator assigns for all.
//!
//! The members of a share group can share partitions, and it stores delivery states in place of offsets; see `share`.
//!
//! [`Groups`] is the replicated state. Membership is in `heartbeat`, offsets in `offsets`, those of open transactions in `pending`.
//! [`assignment`] computes target assignments, and `member` reconciles towards them. [`coordinator`] adds the timers.
//! `hold` pauses and moves running groups. `starts` decides where a group without an offset begins, and `losses` stores the records
//! that it has passed.
//!
//! Requests change the state at once, and responses wait for the commit, so there is no separate pending
//! state. If an append fails or the leadership ends, the state is reloaded from the log.

pub mod assignment;
mod capacity;
pub mod classic;
mod consumer;
pub mod coordinator;
mod copied;
mod deleted_offsets;
pub mod description;
mod error;
mod expiry;
mod first_offsets;
mod heartbeat;
mod hold;
mod hold_timers;
mod log_report;
mod losses;
mod markers;
mod member;
mod member_ref;
mod noted_offsets;
mod offsets;
mod pending;
mod quota;
pub mod readers;
pub mod records;
mod recreated;
mod refresh;
pub mod request;
mod restored;
mod sessions;
mod share;
mod stale_commits;
mod starts;
mod state;
mod subscribed;
mod subscriber;
mod subscription;
pub mod topics;
mod undeleted;
mod undo;
mod used_topics;

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use quire_protocol::{Timestamp, TopicId, limits};

use crate::Random;
use crate::machine::{Decision, ReplicatedMachine};
pub use assignment::Assignor;
pub use error::CoordinatorError;
pub use log_report::{LogBounds, LogReport};
pub use losses::{GroupLosses, Reader, ReadingGroup};
pub use pending::UnstableOffset;
pub use quota::EvictedGroup;
use quota::Quotas;
pub use records::{Generation, GivenUp, Record, ShareRecord, ShareToken};
pub use request::{Heartbeat, Request, Response};
pub use share::request::{ShareRequest, ShareResponse};
pub use starts::{AssignedPositions, StoredPosition};
use state::Group;
use topics::TopicChanges;
pub use topics::{AddedPartitions, Partitions, Topics};
use used_topics::UsedTopics;

/// The broker's settings for groups.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupSettings {
    /// How long an offset is kept after its commit and after the group's last member left; `None`: as long as its topic.
    pub offsets_retention: Option<Duration>,
    /// The default session timeout.
    pub session: Duration,
    /// The default rebalance timeout: how long a member may take to revoke partitions.
    pub rebalance: Duration,
    /// The time between two heartbeats.
    pub heartbeat_interval: Duration,
    /// How long an empty group waits for more members after its first classic member has joined.
    pub first_rebalance_delay: Duration,
    /// The maximum number of members in a group.
    pub members_max: usize,
    /// The memory quota for one user's groups, see [`limits::GROUPS_BYTES_MAX`].
    pub bytes_max: usize,
    /// Most appends in flight. More than one needs a log that accepts none after a rejected or lost append.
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
pub enum RemovalReason {
    /// The member's session timed out.
    Silent,
    /// The member's connection closed, and the member did not reconnect within its grace.
    Disconnected,
    /// The member did not revoke partitions within its rebalance timeout.
    Revoking,
    /// A classic member did not rejoin in time, or did not fetch its assignment.
    Late,
}

/// The replicated state of all groups in one partition of the internal topic.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Groups {
    settings: GroupSettings,
    topics: Arc<Topics>,
    groups: BTreeMap<Arc<str>, Group>,
    quotas: Quotas,
    used_topics: UsedTopics,
}

impl Groups {
    /// Creates a state without groups.
    pub fn new(settings: GroupSettings, topics: Arc<Topics>) -> Groups {
        Groups { settings, topics, ..Groups::default() }
    }

    /// Returns the ids of all groups.
    pub fn ids(&self) -> impl Iterator<Item = &Arc<str>> {
        self.groups.keys()
    }

    /// Replaces the topics. Every group may need a new generation, see [`Groups::on_topics_changed`].
    fn set_topics(&mut self, topics: Arc<Topics>) {
        self.topics = topics;
    }

    /// Updates a group after a change of topics: starts a new generation if partitions were added or removed,
    /// stores starts for recently added partitions, and removes the offsets of deleted topics. Also
    /// repairs inconsistent records. Returns no records if the group is up to date.
    fn on_topics_changed(&mut self, now: Timestamp, group: &Arc<str>, changes: &TopicChanges) -> Vec<Record> {
        if let Some(state) = self.groups.get_mut(group) {
            state.resolve_subscriptions(&self.topics);
        }
        let mut change = GroupUpdate::of(self, group, now);
        change.remove_deleted_topics(&changes.after);
        change.remove_pending_of_deleted_topics(&changes.after);
        change.start_added_partitions(&changes.added);
        if change.drop_other_protocol() {
            return change.finish();
        }
        change.drop_orphans();
        let is_repaired = change.drop_conflicting_members();
        if is_repaired || !change.state().has_current_targets(&change.groups.topics) {
            change.start_generation();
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
        let mut change = GroupUpdate::of(self, group, now);
        for member in members {
            if change.state().native().members.contains_key(member) {
                change.remove_member(member);
            }
        }
        if !change.records.is_empty() {
            change.start_generation();
        }
        change.finish()
    }

    /// Returns how many partitions of a group are unassigned because all members are at their read limit.
    pub fn unassigned_count(&self, group: &str) -> usize {
        self.groups.get(group).map_or(0, |state| state.unassigned_partitions(&self.topics).len())
    }

    /// Removes the expired offsets of a group, and then the group if it is empty.
    pub fn expire_offsets(&mut self, now: Timestamp, group: &Arc<str>) -> Vec<Record> {
        let mut change = GroupUpdate::of(self, group, now);
        change.remove_expired_offsets();
        change.finish()
    }

    /// Returns whether every member has reached its target assignment. True for an unknown group.
    pub fn is_stable(&self, group: &str) -> bool {
        self.groups.get(group).is_none_or(Group::is_stable)
    }

    /// `unfetched` has the group's partitions that a live reset has moved, and whose new offsets no member has fetched.
    fn decide_request(
        &mut self,
        now: Timestamp,
        random: &mut dyn Random,
        request: Request,
        unfetched: &Partitions,
    ) -> Result<Decision<Record, Response>, CoordinatorError> {
        self.check_request_type(&request)?;
        let (records, response) = match request {
            Request::Share(request) => self.decide_share(now, random, request)?,
            Request::Heartbeat(request) => self.decide_heartbeat(now, random, request)?,
            // Only the timers of `GroupMachine` depend on connections.
            Request::Disconnected(_) => (Vec::new(), Response::Done),
            Request::Rematch(request) => (self.rematch(now, &request)?, Response::Done),
            Request::CheckMember { group, sender } => {
                self.check_offset_fetcher(&group, &sender)?;
                (Vec::new(), Response::Done)
            }
            Request::Classic(_) => {
                unreachable!("`GroupMachine` handles classic requests, because they may be parked")
            }
            Request::Commit(request) => self.commit(now, request, None, unfetched)?,
            Request::CommitInTransaction(request) => self.commit_in_transaction(now, request, unfetched)?,
            Request::WriteMarker { group, marker } => {
                (self.write_marker(now, &group, marker), Response::Done)
            }
            Request::FetchOffsets(request) => (Vec::new(), Response::Offsets(self.fetch_offsets(&request))),
            Request::FetchStableOffsets(request) => (Vec::new(), self.fetch_stable_offsets(&request)),
            Request::Describe { group } => {
                let state = self.existing_group(&group)?;
                let mut description = state.describe(&group, &self.topics);
                description.offsets_retention = self.offsets_retention_of(&group);
                description.unassigned = state.unassigned_partitions(&self.topics);
                if state.is_share() {
                    state.describe_share(&mut description);
                }
                (Vec::new(), Response::Description(Box::new(description)))
            }
            Request::List => {
                let summaries = self.groups.iter().map(|(id, state)| state.summary(id));
                (Vec::new(), Response::Groups(summaries.collect()))
            }
            Request::ResetOffsets(request) => (self.reset_offsets(now, request)?, Response::Done),
            Request::Hold(request) => {
                (self.decide_hold(now, request, hold::Initiator::Client)?, Response::Done)
            }
            Request::CopyOffsets(request) => self.copy_offsets(now, request)?,
            Request::RestoreOffsets { group, cut } => self.restore_offsets(now, &group, cut)?,
            Request::DeleteOffsets(request) => self.delete_offsets(now, &request)?,
            Request::Report { group, report } => (self.on_log_report(now, &group, report)?, Response::Done),
            Request::DismissLosses { group, partitions, until } => {
                (self.dismiss_losses(now, &group, &partitions, until)?, Response::Done)
            }
            Request::DeleteGroup { group } => (self.delete_group(now, &group)?, Response::Done),
        };
        Ok(Decision { records, response })
    }

    fn group(&self, id: &str) -> Option<&Group> {
        self.groups.get(id)
    }

    fn existing_group(&self, id: &str) -> Result<&Group, CoordinatorError> {
        self.groups.get(id).ok_or_else(|| CoordinatorError::UnknownGroup { group: id.into() })
    }

    fn existing_empty_group(&self, id: &str) -> Result<&Group, CoordinatorError> {
        let state = self.existing_group(id)?;
        if state.member_count() > 0 {
            return Err(CoordinatorError::GroupNotEmpty { group: id.into(), members: state.member_count() });
        }
        Ok(state)
    }

    fn apply_record(&mut self, record: &Record) {
        let id = record.group();
        let group = self.groups.entry(id.clone()).or_default();
        self.quotas.remove(id, group);
        self.used_topics.apply(group, record);
        group.apply(record, &self.topics);
        self.quotas.add(id, group);
        if group.has_no_records() {
            self.groups.remove(id);
        }
    }
}

impl ReplicatedMachine for Groups {
    type Request = Request;
    type Response = Response;
    type Record = Record;
    type Refusal = CoordinatorError;
    type Conflict = Infallible;

    /// Decides a request and changes the state at once. The response must wait for the records to commit.
    fn decide(
        &mut self,
        now: Timestamp,
        random: &mut dyn Random,
        request: Request,
    ) -> Result<Decision<Record, Response>, CoordinatorError> {
        self.decide_request(now, random, request, &Partitions::new())
    }

    /// Applies a record of the log. Idempotent, because only the last record of a key counts.
    fn apply(&mut self, record: &Record) -> Result<(), Infallible> {
        self.apply_record(record);
        Ok(())
    }

    /// Discards all groups. They must be reloaded from the log.
    fn discard_pending(&mut self) {
        let (settings, topics) = (self.settings.clone(), self.topics.clone());
        *self = Groups::new(settings, topics);
    }
}

/// Collects the records of one group's update, and applies each as it is added.
struct GroupUpdate<'a> {
    groups: &'a mut Groups,
    id: Arc<str>,
    now: Timestamp,
    records: Vec<Record>,
    /// Topics that were created while a member ran, and to which the update subscribes that member.
    created_topics: BTreeSet<TopicId>,
    /// Whether the update commits an offset in a partition that had none.
    has_first_commit: bool,
    /// Since when the group had been without members before the update.
    was_empty_since: Option<Timestamp>,
}

impl<'a> GroupUpdate<'a> {
    fn of(groups: &'a mut Groups, id: &Arc<str>, now: Timestamp) -> GroupUpdate<'a> {
        GroupUpdate {
            was_empty_since: groups.group(id).and_then(|state| state.record.as_ref()?.empty_since),
            groups,
            id: id.clone(),
            now,
            records: Vec::new(),
            created_topics: BTreeSet::new(),
            has_first_commit: false,
        }
    }

    fn state(&self) -> &Group {
        self.groups.groups.get(&self.id).unwrap_or(&state::EMPTY_GROUP)
    }

    fn add(&mut self, record: Record) {
        self.created_topics.extend(self.topics_created_for(&record));
        if let Record::Offset { partition, value: Some(offset), .. } = &record {
            let had_commit = self.state().offsets.get(partition).is_some_and(|known| known.is_own_position());
            self.has_first_commit |= !had_commit && offset.is_own_position();
        }
        self.groups.apply_record(&record);
        self.records.push(record);
    }

    /// Adds the changes of starts that follow from the other records, and returns all records.
    fn finish(mut self) -> Vec<Record> {
        let created = self.created_topics.iter().filter_map(|id| self.groups.topics.topic(*id));
        let created = Vec::from_iter(created.flat_map(|topic| topic.partitions()));
        if !created.is_empty() {
            self.start_new_partitions(created);
        }
        if self.has_first_commit {
            self.settle_starts();
        }
        if self.records.iter().any(|record| matches!(record, Record::Group { .. } | Record::Current { .. })) {
            self.release_unread_starts();
        }

        for record in &self.records {
            if let Record::Current { member, .. } = record {
                self.state().assert_valid_assignment(member);
            }
        }
        self.records
    }
}
