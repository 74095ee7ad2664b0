//! Converts a classic group of consumers to one whose coordinator assigns, and back, while its members keep their partitions.
//!
//! ```text
//!              a native or KIP-848 member joins
//!  classic ─────────────────────────────────────► mixed
//!     ▲                                             │
//!     └─────────────────────────────────────────────┘
//!       only classic members remain, and all have joined the current generation
//! ```
//! The records of a large group exceed one append. A conversion therefore writes the new protocol's records first, then the group
//! record, which selects the protocol, and tombstones last. After a load, the coordinator removes the other protocol's leftovers.
//!
//! The way back waits for the members to reach one generation, because a classic group rejects the commits of any other.

use std::collections::BTreeSet;
use std::sync::Arc;

use quire_protocol::{CollectBTree, limits};

use super::GroupTransition;
use super::join::select_protocol;
use super::subscription::{self, CONSUMER_PROTOCOL_TYPE, FAUST_ASSIGNOR, STREAMS_ASSIGNOR, Subscription};
use crate::group::error::Result;
use crate::group::heartbeat::{check_text, too_many_error, validate_heartbeat};
use crate::group::records::{
    ClassicMember, ClassicProtocol, CurrentAssignment, GroupRecord, MemberKind, MemberRecord, Phase,
    Protocol, Record,
};
use crate::group::{CoordinatorError, Heartbeat, Partitions, Topics};
use crate::mutant::{self, Mutant};

/// The assignors of Kafka's clients. Some put user data into assignments, but only to keep partitions with their owners.
const STANDARD_ASSIGNORS: [&str; 4] = ["range", "roundrobin", "sticky", "cooperative-sticky"];

/// A classic member's records in the converted group.
struct ConvertedMember {
    id: Arc<str>,
    record: MemberRecord,
    current: CurrentAssignment,
}

impl GroupTransition<'_> {
    /// Converts a classic group for the member that joins with `request`. An error leaves the group as it is.
    pub(super) fn convert(&mut self, request: &Heartbeat) -> Result<()> {
        let Some(protocol) = self.protocol().cloned() else { return Ok(()) };
        validate_heartbeat(request)?;
        let joining = self.change.groups.joining_member(request)?;
        self.check_joining_identity(request)?;
        let members = self.converted_members(&protocol)?;
        self.check_conversion_fits(&joining, &members)?;
        let joins = self.timers.take_joins();
        let (group, generation) = (self.change.id.clone(), self.generation());
        for ConvertedMember { id: member, record, current } in members {
            let (group, target) = (group.clone(), current.assigned.clone());
            self.change.add(Record::Member {
                group: group.clone(),
                member: member.clone(),
                value: Some(record),
            });
            self.change.add(Record::Target {
                group: group.clone(),
                member: member.clone(),
                value: Some(target),
            });
            self.change.add(Record::Current { group, member, value: Some(current) });
        }
        // The new generation makes the members rejoin, so the group converts back if the join is lost in a failover.
        let converted =
            |known| GroupRecord { generation: generation.next(), protocol: Protocol::Native, ..known };
        let value = self.change.state().record.clone().map(converted);
        self.change.add(Record::Group { group, value });
        self.change.drop_other_protocol();
        // Some clients drop their partitions without a commit if a join fails. After this response they sync and then rejoin.
        let error = self.rebalancing_error();
        for (member, id) in joins {
            let response = self.mixed_join_response(&member).ok_or_else(|| error.clone());
            self.respond(id, response);
        }
        for id in self.timers.take_parked() {
            self.respond(id, Err(error.clone()));
        }
        Ok(())
    }

    /// Returns the members that have had an assignment, with the partitions that they may still be processing. The others own
    /// nothing and may not have received their ids, so they rejoin as new members.
    fn converted_members(&self, protocol: &ClassicProtocol) -> Result<Vec<ConvertedMember>> {
        let refuse = |why: String| CoordinatorError::NotConvertible { group: self.change.id.clone(), why };
        if *protocol.protocol_type != *CONSUMER_PROTOCOL_TYPE {
            return Err(refuse(format!("their protocol type is \"{}\"", protocol.protocol_type)));
        }
        let topics = &self.change.groups.topics;
        let (mut members, mut taken) = (Vec::new(), Partitions::new());
        for (id, member) in self.members() {
            let subscription = member.read_subscription(&protocol.protocol, topics).map_err(refuse)?;
            let Some(assignment) = &member.assignment else { continue };
            let assignment = subscription::decode_assignment(assignment, topics)
                .ok_or_else(|| refuse(format!("the assignment of \"{id}\" is not a consumer's")))?;
            if assignment.has_user_data && !STANDARD_ASSIGNORS.contains(&&*protocol.protocol) {
                return Err(refuse(format!(
                    "their assignor \"{}\" sends data of its own",
                    protocol.protocol
                )));
            }
            let mut assigned = assignment.partitions;
            // Assignments overlap if a failover left a new one half written. No member has received it, so either owner will do.
            assigned
                .retain(|partition| !mutant::is_on(Mutant::ConvertWithOwners) && taken.insert(*partition));
            let epoch = self.generation();
            let current = CurrentAssignment { epoch, previous: epoch, assigned, ..Default::default() };
            let record = member.to_member_record(&subscription);
            members.push((ConvertedMember { id: id.clone(), record, current }, subscription.owned));
        }
        // A cooperative member keeps a partition that its assignment lacks until it rejoins without it.
        let with_revoking = |(mut member, mut owned): (ConvertedMember, Partitions)| {
            owned.retain(|partition| taken.insert(*partition));
            member.current.revoking = owned;
            member
        };
        Ok(members.into_iter().map(with_revoking).collect())
    }

    /// Checks that the joining member does not take a classic member's id.
    fn check_joining_identity(&self, request: &Heartbeat) -> Result<()> {
        if self.members().contains_key(&request.member) {
            return Err(CoordinatorError::OtherProtocol {
                group: request.group.clone(),
                have: "classic".into(),
            });
        }
        Ok(())
    }

    /// Checks the limits of the converted group, with the joining member.
    fn check_conversion_fits(&self, joining: &MemberRecord, members: &[ConvertedMember]) -> Result<()> {
        let groups = &self.change.groups;
        let is_replaced = |member: &&ConvertedMember| {
            joining.instance.is_some() && member.record.instance == joining.instance
        };
        let count = members.len() + usize::from(!members.iter().any(|member| is_replaced(&member)));
        if count > groups.settings.members_max {
            return Err(too_many_error("members", count, groups.settings.members_max));
        }
        let distinct = members.iter().map(|member| &member.record.topics).collect_set();
        let names = distinct.into_iter().flat_map(|names| names.iter());
        let names: BTreeSet<&Arc<str>> = names.chain(joining.topics.iter()).collect_set();
        let subscribed = names.into_iter().filter_map(|name| groups.topics.by_name(name));
        let subscribed: usize = subscribed.map(|topic| topic.partitions as usize).sum();
        let held = members.iter().map(|member| member.current.held_partitions().count()).sum();
        let (count, max) = (subscribed.max(held), limits::GROUP_PARTITIONS_MAX);
        if count > max {
            return Err(too_many_error("partitions of one group", count, max));
        }
        let bytes =
            |member: &ConvertedMember| member.record.stored_bytes() + 2 * member.current.stored_bytes();
        let more = joining.stored_bytes() + members.iter().map(bytes).sum::<usize>();
        groups.check_quota(&self.change.id, joining.principal.as_deref().unwrap_or_default(), more)
    }

    /// Converts a mixed group back if only classic members remain, all in its generation. They then rebalance, to get a leader.
    pub(super) fn convert_back_if_ready(&mut self) {
        let state = self.change.state();
        let is_ready = |member: &Arc<str>| {
            state.classic().contains_key(member)
                && state.current_assignment(member).epoch == state.generation()
        };
        if !self.is_mixed()
            || state.classic().len() < state.member_count()
            || !state.native().members.keys().all(is_ready)
        {
            return;
        }
        let Some(protocol) = select_protocol(self.members().values()) else { return };
        let assigned = |(id, member): (&Arc<str>, &ClassicMember)| {
            let assignment =
                member.encode_assignment(&state.current_assignment(id).assigned, &self.change.groups.topics);
            (id.clone(), ClassicMember { assignment: Some(assignment), ..member.clone() })
        };
        let members: Vec<_> = self.members().iter().map(assigned).collect();
        // A classic group cannot store a larger assignment, so this group stays as it is.
        let mut assignments = members.iter().flat_map(|(_, member)| &member.assignment);
        if assignments.any(|assignment| assignment.len() > limits::GROUP_METADATA_BYTES_MAX) {
            return;
        }
        for (id, member) in members {
            self.put_member(&id, Some(member));
        }
        let protocol_type = CONSUMER_PROTOCOL_TYPE.into();
        let protocol =
            ClassicProtocol { protocol_type, phase: Phase::Joining, protocol, leader: Arc::default() };
        self.put_group(self.generation(), protocol);
        self.change.drop_other_protocol();
        self.restart_timers();
    }
}

impl ClassicMember {
    /// Decodes the member's subscription for a protocol, or else for its preferred one. The error says why the coordinator cannot
    /// assign partitions to this member.
    pub(super) fn read_subscription(&self, protocol: &str, topics: &Topics) -> Result<Subscription, String> {
        if self.metadata(FAUST_ASSIGNOR).is_some() {
            return Err("Faust needs its own assignor".to_owned());
        }
        if self.metadata(STREAMS_ASSIGNOR).is_some() {
            return Err("Kafka Streams needs its own assignor".to_owned());
        }
        let metadata = self.metadata(protocol).or(self.protocols.first().map(|first| &first.metadata));
        let is_name =
            |name: &Arc<str>| check_text("topic's name", name, limits::TOPIC_NAME_BYTES_MAX).is_ok();
        let subscription = metadata
            .and_then(|metadata| subscription::decode_subscription(metadata, topics))
            .filter(|subscription| subscription.topics.iter().all(is_name))
            .ok_or_else(|| format!("the subscription of client \"{}\" is not a consumer's", self.client))?;
        let (count, max) = (subscription.topics.len(), limits::GROUP_CONSUMER_TOPICS_MAX);
        if count > max {
            return Err(format!("client \"{}\" subscribes to {count} topics, more than {max}", self.client));
        }
        Ok(subscription)
    }

    /// Returns the record with which the member takes part in the coordinator's assignment.
    pub(super) fn to_member_record(&self, subscription: &Subscription) -> MemberRecord {
        let is_rack = |rack: &Arc<str>| {
            !rack.is_empty() && check_text("rack", rack, limits::GROUP_TEXT_BYTES_MAX).is_ok()
        };
        MemberRecord {
            instance: self.instance.clone(),
            rack: subscription.rack.clone().filter(is_rack),
            client: self.client.clone(),
            host: self.host.clone(),
            topics: Arc::new(subscription.topics.clone()),
            assignor: None,
            session: self.session,
            rebalance: self.rebalance.max(self.session),
            principal: Some(self.principal.clone()),
            // The classic record already marks the member as classic.
            kind: MemberKind::Native,
            pattern: None,
            running_since: self.running_since,
        }
    }
}
