//! The results of describing and listing groups.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quire_protocol::{CollectBTree, Offset, ProducerId, Timestamp, TopicId, TopicPartition};

use super::Groups;
use super::assignment::Assignor;
use super::classic::subscription::{self, TopicDecoder};
use super::records::{
    ClassicMember, ClassicProtocol, CommittedOffset, Generation, GivenUp, Hold, LastReset, Loss, MemberKind,
    MemberRecord, Pause, PendingOffset, Phase, Protocol, ShareRecord, Start,
};
use super::state::Group;
use super::topics::{Partitions, TopicNames, Topics};
use crate::share::ShareState;

/// The state of a group's assignment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum GroupState {
    /// The group has no members.
    Empty,
    /// At least one member has not reached its target.
    Rebalancing,
    /// Every member has reached its target.
    Stable,
}

/// A group's entry in a list of groups.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupSummary {
    /// The group id.
    pub group: Arc<str>,
    /// The state of the group's assignment.
    pub state: GroupState,
    /// The group's generation.
    pub generation: Generation,
    /// The protocol of the group's members.
    pub protocol: Protocol,
    /// How many members the group has.
    pub members: usize,
    /// The names of the topics that the group's members subscribe to.
    pub topics: BTreeSet<Arc<str>>,
    /// The group's pause, if it has one.
    pub pause: Option<Pause>,
    /// Whether the group has losses that no operator has dismissed.
    pub has_losses: bool,
}

/// A group's committed offsets, for metrics.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupOffsets {
    /// The group id.
    pub group: Arc<str>,
    /// How many members the group has.
    pub members: usize,
    /// The principal that has paused the group.
    pub paused_by: Option<Arc<str>>,
    /// The group's committed offsets, or a share group's start offsets. They omit the topics that its members have left.
    pub offsets: Vec<(TopicPartition, Offset)>,
    /// The partitions of subscribed topics that have no such offset.
    pub uncommitted: Vec<TopicPartition>,
    /// A share group's states, which say which records beyond the start offsets are finished.
    pub shares: BTreeMap<TopicPartition, ShareState>,
    /// The records of a share group that have reached the delivery limit, for each of its topics.
    pub given_up: BTreeMap<TopicId, Option<GivenUp>>,
    /// The latest commit among the offsets that the limit admits.
    pub committed_at: Timestamp,
}

/// The full description of a group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupDescription {
    /// The fields that a list of groups also shows.
    pub summary: GroupSummary,
    /// The principal that created the group; `None` for a group from before owners were stored.
    pub owner: Option<Arc<str>>,
    /// How partitions are assigned to members.
    pub assignor: Assignor,
    /// When the group was created.
    pub created_at: Timestamp,
    /// When its last member left; `None` if it has members.
    pub empty_since: Option<Timestamp>,
    /// How long this coordinator has seen the group rebalancing.
    pub rebalancing_for: Option<Duration>,
    /// The group's members, sorted by id.
    pub members: Vec<MemberDescription>,
    /// How long offsets are kept without members and commits; `None`: as long as their topics.
    pub offsets_retention: Option<Duration>,
    /// Subscribed partitions that are unassigned because all members are at their read limit.
    pub unassigned: Partitions,
    /// The committed offset of each partition, with its time, sorted by partition. A share group has its start offsets here.
    pub offsets: Vec<(TopicPartition, CommittedOffset)>,
    /// The offsets of open transactions, each with its producer.
    pub pending: Vec<(TopicPartition, ProducerId, PendingOffset)>,
    /// A share group's states, sorted by partition.
    pub shares: Vec<(TopicPartition, ShareRecord)>,
    /// The group's pause or live reset.
    pub hold: Option<Box<Hold>>,
    /// The members for which the hold waits.
    pub awaited: Vec<Arc<str>>,
    /// The partitions whose new offsets no member had fetched when the last live reset ended.
    pub unfetched: Partitions,
    /// The ids of the live resets whose offsets this coordinator has written recently.
    pub written_resets: Vec<u64>,
    /// The offsets that the last reset replaced.
    pub last_reset: Option<Box<LastReset>>,
    /// How many partitions were removed from `last_reset`, although a later undo can still take them back.
    pub omitted_reset_partitions: usize,
    /// The starts of the partitions without a committed offset, sorted by partition.
    pub starts: Vec<(TopicPartition, Start)>,
    /// The losses that no operator has dismissed, sorted by partition.
    pub losses: Vec<(TopicPartition, Loss)>,
}

/// The description of a member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberDescription {
    /// The member id.
    pub member: Arc<str>,
    /// The member's metadata and subscription.
    pub record: MemberRecord,
    /// The member epoch: the generation that the member has reached.
    pub epoch: Generation,
    /// The member's current assignment.
    pub assigned: Partitions,
    /// The member's target assignment.
    pub target: Partitions,
    /// The member's progress towards the target.
    pub state: MemberState,
    /// The time since its last heartbeat, or since this coordinator loaded the group.
    pub silent_for: Option<Duration>,
    /// Whether the member's heartbeats say that its program stores its offsets.
    pub has_own_offsets: bool,
    /// The protocol data of a classic member; `None` for a native member.
    pub classic: Option<ClassicDescription>,
}

impl GroupDescription {
    /// Removes these topics, with their offsets and partitions.
    pub fn remove_topics(
        &mut self,
        is_hidden: impl Fn(&str) -> bool,
        is_hidden_id: impl Fn(TopicId) -> bool,
    ) {
        let is_shown = |id: &TopicPartition| !is_hidden_id(id.topic);
        self.summary.topics.retain(|name| !is_hidden(name));
        self.unassigned.retain(is_shown);
        self.unfetched.retain(is_shown);
        self.offsets.retain(|(id, _)| is_shown(id));
        self.pending.retain(|(id, ..)| is_shown(id));
        self.shares.retain(|(id, _)| is_shown(id));
        self.starts.retain(|(id, _)| is_shown(id));
        self.losses.retain(|(id, _)| is_shown(id));
        if let Some(reset) = &mut self.last_reset {
            reset.previous.retain(|id, _| is_shown(id));
        }

        for member in &mut self.members {
            if member.record.topics.iter().any(|name| is_hidden(name)) {
                Arc::make_mut(&mut member.record.topics).retain(|name| !is_hidden(name));
            }
            member.assigned.retain(is_shown);
            member.target.retain(is_shown);
            match &mut member.state {
                MemberState::Revoking { partitions, .. } => partitions.retain(is_shown),
                MemberState::Waiting { partitions } => partitions.retain(|(id, _)| is_shown(id)),
                MemberState::Stable | MemberState::Behind | MemberState::Away => {}
            }
        }
    }

    /// Returns the protocol of all members as users see it, or `mixed`.
    pub fn protocol_name(&self) -> &'static str {
        let mut names = self.members.iter().map(MemberDescription::protocol_name);
        match names.next() {
            None => self.summary.protocol.name(),
            Some(first) if names.all(|name| name == first) => first,
            Some(_) => "mixed",
        }
    }
}

impl MemberDescription {
    /// Returns the member's protocol as users see it.
    pub fn protocol_name(&self) -> &'static str {
        match (&self.classic, self.record.kind) {
            (Some(_), _) => "classic",
            (None, MemberKind::Consumer) => "consumer",
            (None, MemberKind::Native) => "native",
            (None, MemberKind::Share) => "share",
        }
    }
}

/// The opaque protocol data that a classic member and its group leader exchanged.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ClassicDescription {
    /// The member's metadata for the selected protocol.
    pub metadata: Bytes,
    /// The member's assignment.
    pub assignment: Bytes,
}

/// A member's progress towards its target assignment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MemberState {
    /// The member has reached its target.
    Stable,
    /// Its target has changed since its last heartbeat. It receives the change with the next one.
    Behind,
    /// It must revoke partitions, and has not acknowledged that yet.
    Revoking {
        /// The partitions that the member still has to revoke.
        partitions: Partitions,
        /// How long this coordinator has seen the member revoking.
        revoking_for: Option<Duration>,
    },
    /// Other members have not yet revoked partitions of its target.
    Waiting {
        /// The partitions, with their current owners.
        partitions: Vec<(TopicPartition, Arc<str>)>,
    },
    /// This static member has left temporarily.
    Away,
}

impl Groups {
    /// Returns the summary of a group, if it exists.
    pub fn summary(&self, group: &str) -> Option<GroupSummary> {
        self.groups.get_key_value(group).map(|(id, state)| state.summary(id))
    }

    /// Returns the committed offsets of the first groups by id: at most `limit` groups and `limit` offsets.
    pub fn committed_offsets(&self, limit: usize) -> Vec<GroupOffsets> {
        let mut left = limit;
        let positions = self.groups.iter().take(limit).map(|(id, group)| {
            // Without members, the group's subscription is unknown, so every topic counts.
            let names = group.subscribed_names();
            let ids =
                names.iter().filter_map(|name| self.topics.by_name(name)).map(|topic| topic.id).collect_set();
            let is_read = |(id, _): &(TopicPartition, Offset)| names.is_empty() || ids.contains(&id.topic);

            // A standby's groups have their members at the source, and must not raise alerts here.
            let own = group.offsets.iter().filter(|(id, it)| !self.follows_source(id, it));
            let shares = || group.shares.iter().take(left);
            let starts = shares().map(|(id, it)| (*id, it.state.start));
            let states = shares().map(|(id, it)| (*id, it.state.clone())).collect_map();
            let mut given_up = BTreeMap::<TopicId, Option<GivenUp>>::new();
            for (id, share) in shares() {
                let sum = given_up.entry(id.topic).or_default();
                *sum = sum.iter().copied().chain(share.given_up).reduce(GivenUp::plus);
            }
            let offsets: Vec<_> = own
                .filter_map(|(id, it)| Some((*id, it.position()?)))
                .chain(starts)
                .filter(is_read)
                .take(left)
                .collect();
            let commits = group.offsets.iter().take(left).map(|(_, it)| it.committed_at);
            let committed_at =
                commits.chain(shares().map(|(_, it)| it.written_at)).max().unwrap_or(Timestamp::NONE);
            let subscribed = names
                .iter()
                .filter_map(|name| self.topics.by_name(name))
                .flat_map(|topic| topic.partitions());
            let has_offset = |id: &TopicPartition| {
                group.shares.contains_key(id)
                    || group.offsets.get(id).is_some_and(|offset| offset.position().is_some())
            };
            let uncommitted = subscribed.filter(|id| !has_offset(id)).take(left).collect();

            left -= offsets.len();
            GroupOffsets {
                group: Arc::clone(id),
                members: group.member_count(),
                paused_by: group.pause().map(|pause| pause.by.clone()),
                offsets,
                uncommitted,
                shares: states,
                given_up,
                committed_at,
            }
        });
        positions.collect()
    }
}

impl Group {
    pub(super) fn summary(&self, group: &Arc<str>) -> GroupSummary {
        GroupSummary {
            group: group.clone(),
            state: self.group_state(),
            generation: self.generation(),
            protocol: self.record.as_ref().map_or(Protocol::Native, |record| record.protocol.clone()),
            members: self.member_count(),
            topics: self.subscribed_names(),
            pause: self.pause().cloned(),
            has_losses: self.losses.values().any(|losses| !losses.open.is_empty()),
        }
    }

    fn pause(&self) -> Option<&Pause> {
        self.hold.as_ref()?.pause.as_ref()
    }

    pub(super) fn group_state(&self) -> GroupState {
        if self.member_count() == 0 {
            return GroupState::Empty;
        }
        if let Some(protocol) = self.classic_protocol() {
            let is_stable = protocol.phase == Phase::Stable;
            return if is_stable { GroupState::Stable } else { GroupState::Rebalancing };
        }
        if self.is_stable() { GroupState::Stable } else { GroupState::Rebalancing }
    }

    pub(super) fn describe(&self, group: &Arc<str>, topics: &Topics) -> GroupDescription {
        let record = self.record.as_ref();
        let native =
            self.native().members.iter().map(|(id, record)| self.describe_member(id, record, topics));
        let classic = self.classic_protocol().into_iter().flat_map(|protocol| {
            let mut decoder = TopicDecoder::default();
            self.classic().iter().map(move |(id, member)| {
                self.describe_classic(id, member, decoder.topics(member, protocol), protocol, topics)
            })
        });
        GroupDescription {
            summary: self.summary(group),
            owner: self.owner().cloned(),
            assignor: record.map_or_else(Assignor::default, |record| record.assignor),
            created_at: record.map_or(Timestamp::NONE, |record| record.created_at),
            empty_since: record.and_then(|record| record.empty_since),
            rebalancing_for: None,
            offsets_retention: None,
            shares: Vec::new(),
            hold: self.hold.clone(),
            awaited: Vec::new(),
            unfetched: Partitions::new(),
            written_resets: Vec::new(),
            last_reset: self.last_reset.clone(),
            omitted_reset_partitions: 0,
            starts: self
                .starts
                .iter()
                .filter(|(id, _)| !self.offsets.contains_key(id))
                .map(|(id, start)| (*id, *start))
                .collect(),
            losses: self.open_losses(),
            unassigned: Partitions::new(),
            members: native.chain(classic).collect(),
            offsets: self.offsets.iter().map(|(id, committed)| (*id, committed.clone())).collect(),
            pending: self
                .pending
                .iter()
                .map(|(id, producer, pending)| (id, producer, pending.clone()))
                .collect(),
        }
    }

    fn describe_member(
        &self,
        member: &Arc<str>,
        record: &MemberRecord,
        topics: &Topics,
    ) -> MemberDescription {
        let current = self.current_assignment(member);
        let classic = self.classic().get(member).map(|classic| ClassicDescription {
            metadata: classic.protocols.first().map(|first| first.metadata.clone()).unwrap_or_default(),
            assignment: classic.encode_assignment(&current.assigned, topics),
        });
        MemberDescription {
            member: member.clone(),
            record: record.clone(),
            epoch: current.epoch,
            assigned: current.assigned.clone(),
            target: self.target_assignment(member).clone(),
            state: self.member_state(member),
            silent_for: None,
            has_own_offsets: self.has_own_offsets(member),
            classic,
        }
    }

    /// Describes a classic member. Only the assignments of the `consumer` protocol type are decoded.
    fn describe_classic(
        &self,
        id: &Arc<str>,
        member: &ClassicMember,
        subscribed: TopicNames,
        protocol: &ClassicProtocol,
        topics: &Topics,
    ) -> MemberDescription {
        let assignment = member.assignment.clone().unwrap_or_default();
        let is_consumer = *protocol.protocol_type == *subscription::CONSUMER_PROTOCOL_TYPE;
        let assigned = is_consumer.then(|| subscription::decode_partitions(&assignment, topics)).flatten();
        let assigned = assigned.unwrap_or_default();
        let is_stable = protocol.phase == Phase::Stable;
        MemberDescription {
            member: id.clone(),
            record: MemberRecord {
                instance: member.instance.clone(),
                rack: None,
                client: member.client.clone(),
                host: member.host.clone(),
                topics: subscribed,
                assignor: None,
                session: member.session,
                rebalance: member.rebalance,
                principal: Some(member.principal.clone()),
                kind: MemberKind::Consumer,
                pattern: None,
                running_since: member.running_since,
            },
            epoch: self.generation(),
            target: assigned.clone(),
            assigned,
            state: if is_stable { MemberState::Stable } else { MemberState::Behind },
            silent_for: None,
            has_own_offsets: false,
            classic: Some(ClassicDescription {
                metadata: member.metadata(&protocol.protocol).cloned().unwrap_or_default(),
                assignment,
            }),
        }
    }

    fn member_state(&self, member: &Arc<str>) -> MemberState {
        let current = self.current_assignment(member);
        if current.epoch == Generation::STATIC_LEAVE_EPOCH {
            return MemberState::Away;
        }
        if !current.revoking.is_empty() {
            return MemberState::Revoking { partitions: current.revoking.clone(), revoking_for: None };
        }
        if self.has_reached_target(member) {
            return MemberState::Stable;
        }
        let held = |partition: &TopicPartition| {
            let owner = self.native().owners.get(partition).filter(|owner| *owner != member)?;
            Some((*partition, owner.clone()))
        };
        let partitions: Vec<_> = self.target_assignment(member).iter().filter_map(held).collect();
        if partitions.is_empty() { MemberState::Behind } else { MemberState::Waiting { partitions } }
    }
}
