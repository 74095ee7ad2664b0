//! Handles `JoinGroup`, and starts a generation when all members have joined.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use quire_protocol::{CollectBTree, Timestamp, group_name, limits};

use super::request::{ClassicResponse, JoinGroup, JoinResponse, JoinedMember};
use super::subscription::{self, CONSUMER_PROTOCOL_TYPE, FAUST_ASSIGNOR, STREAMS_ASSIGNOR};
use super::{GroupTransition, copy_bytes};
use crate::Random;
use crate::coordination::RequestId;
use crate::group::CoordinatorError;
use crate::group::error::Result;
use crate::group::heartbeat::{check_text, too_many_error, whole_millis};
use crate::group::records::{ClassicMember, ClassicProtocol, MemberProtocol, Phase};
use crate::group::starts::{Departure, earlier_by};
use crate::mutant::{self, Mutant};

/// The length of a member id's random suffix, with its hyphen.
const MEMBER_ID_SUFFIX_LEN: usize = 33;

pub(super) struct JoiningMember {
    pub(super) member: Arc<str>,
    /// The member that had the instance id before.
    pub(super) replaces: Option<Arc<str>>,
}

impl GroupTransition<'_> {
    /// Handles a join. Returns `None` if the response must wait for the next generation.
    pub(super) fn join(
        &mut self,
        random: &mut dyn Random,
        id: RequestId,
        request: JoinGroup,
    ) -> Result<Option<ClassicResponse>> {
        validate_join(&request)?;
        self.check_group(&request)?;
        let JoiningMember { member, replaces } = self.resolve_member_id(random, &request)?;
        let before = self.members().get(replaces.as_ref().unwrap_or(&member)).cloned();
        self.check_protocols(replaces.as_ref().unwrap_or(&member), &request)?;
        let assignment = before.as_ref().and_then(|before| before.assignment.clone());
        let running_since = self.running_since(&member, &request);
        let record = ClassicMember { assignment, running_since, ..member_record(&request) };
        self.check_member_fits(before.as_ref(), &record)?;
        self.timers.cover_join(self.now.time, &record);
        let phase = self.phase();
        let is_current = before.is_some_and(|before| match (phase, &replaces) {
            (Phase::Stable, Some(_)) => self.can_keep_assignment(&before, &record),
            // The leader rejoins to trigger a new assignment.
            (Phase::Stable, None) => before.protocols == record.protocols && !self.is_leader(&member),
            // A member that repeats an unchanged join has lost the response, so no rebalance is needed.
            (Phase::Syncing, None) => before.protocols == record.protocols,
            (Phase::Syncing, Some(_)) | (Phase::Joining, _) => false,
        });
        if !is_current && phase != Phase::Joining {
            self.start_rebalance(&request.protocol_type);
        }
        let was_leader = replaces.as_ref().is_some_and(|before| self.is_leader(before));
        match &replaces {
            Some(before) => self.replace_static_member(before, &member, record),
            None => self.put_member(&member, Some(record)),
        }
        if is_current {
            self.timers.record_join(self.now.time, &member);
            let mut joined = self.join_response(&member);
            if was_leader {
                // The current assignment stays, so the replacement must skip computing one, or else not learn that it leads.
                joined.skip_assignment = request.can_skip_assignment;
                if !joined.skip_assignment {
                    joined.leader = replaces.unwrap_or_default();
                    joined.members = Vec::new();
                }
            }
            return Ok(Some(ClassicResponse::Joined(joined)));
        }
        if let Some(earlier) = self.timers.park_join(self.now.time, &member, id) {
            let error = self.rebalancing_error();
            self.respond(earlier, Err(error));
        }
        self.end_joining_if_complete();
        Ok(None)
    }

    fn check_group(&self, request: &JoinGroup) -> Result<()> {
        let state = self.change.state();
        let group = &request.group;
        // These members would fail on an assignment that the coordinator has changed. They repeat the join until the hold ends.
        let checks_assignment = request
            .protocols
            .iter()
            .any(|protocol| matches!(&*protocol.name, STREAMS_ASSIGNOR | FAUST_ASSIGNOR));
        if state.is_withholding() && (checks_assignment || *request.protocol_type != *CONSUMER_PROTOCOL_TYPE)
        {
            return Err(CoordinatorError::Loading);
        }
        let Some(protocol) = self.protocol() else {
            return match state.has_no_records() {
                true => self.change.groups.check_can_create_group(&request.principal),
                false => Ok(()),
            };
        };
        if !state.classic().is_empty() && protocol.protocol_type != request.protocol_type {
            let have = protocol.protocol_type.clone();
            return Err(CoordinatorError::OtherProtocol { group: group.clone(), have });
        }
        Ok(())
    }

    /// Returns since when a member that joins has been running.
    pub(super) fn running_since(&self, member: &str, request: &JoinGroup) -> Option<Timestamp> {
        let known = self.members().get(member).and_then(|known| known.running_since);
        known.or(Some(earlier_by(self.now.wall, request.connected_for)))
    }

    pub(super) fn resolve_member_id(
        &mut self,
        random: &mut dyn Random,
        request: &JoinGroup,
    ) -> Result<JoiningMember> {
        let JoinGroup { member, instance, .. } = request;
        let holder =
            instance.as_ref().and_then(|instance| self.change.state().instances.get(instance)).cloned();
        if member.is_empty() {
            let name = instance.as_ref().unwrap_or(&request.client);
            let name =
                &name[..name.floor_char_boundary(limits::GROUP_MEMBER_ID_BYTES_MAX - MEMBER_ID_SUFFIX_LEN)];
            let member: Arc<str> = format!("{name}-{:032x}", u128::from_be_bytes(random.next_id())).into();
            if instance.is_none() && request.needs_id {
                if self.protocol().is_some() {
                    self.check_protocols(&member, request)?;
                }
                let until = self.now.time + session_timeout(request);
                self.ids.insert(self.now.time, member.clone(), until);
                return Err(CoordinatorError::MemberIdRequired { member });
            }
            return Ok(JoiningMember { member, replaces: holder });
        }
        if let (Some(instance), Some(holder)) = (instance, &holder)
            && holder != member
        {
            return Err(CoordinatorError::InstanceInUse {
                instance: instance.clone(),
                member: holder.clone(),
            });
        }
        match self.members().get(member).map(|known| known.principal == request.principal) {
            Some(false) => {
                Err(CoordinatorError::WrongPrincipal { group: request.group.clone(), member: member.clone() })
            }
            None if instance.is_some()
                || self.change.state().native().members.contains_key(member)
                || !self.ids.remove_if_valid(self.now.time, member) =>
            {
                Err(self.unknown_member_error(member))
            }
            _ => Ok(JoiningMember { member: member.clone(), replaces: None }),
        }
    }

    /// Checks that the member supports a protocol that all others support.
    pub(super) fn check_protocols(&self, member: &str, request: &JoinGroup) -> Result<()> {
        let others =
            || self.members().iter().filter(|(other, _)| ***other != *member).map(|(_, other)| other);
        let is_common = |name: &str| others().all(|other| other.metadata(name).is_some());
        if request.protocols.iter().any(|protocol| is_common(&protocol.name)) {
            return Ok(());
        }
        let theirs = others().flat_map(|other| &other.protocols).map(|protocol| &*protocol.name);
        let theirs: BTreeSet<&str> = theirs.collect_set();
        let have = theirs.into_iter().take(limits::GROUP_PROTOCOLS_MAX).collect::<Vec<_>>().join(", ").into();
        Err(CoordinatorError::OtherProtocol { group: request.group.clone(), have })
    }

    fn check_member_fits(&self, before: Option<&ClassicMember>, record: &ClassicMember) -> Result<()> {
        let (count, max) = (self.members().len(), self.change.groups.settings.members_max);
        if before.is_none() && count >= max {
            return Err(too_many_error("members", count + 1, max));
        }
        let known = before.map_or(0, ClassicMember::stored_bytes);
        self.change.groups.check_quota(
            &self.change.id,
            &record.principal,
            record.stored_bytes().saturating_sub(known),
        )
    }

    fn is_leader(&self, member: &str) -> bool {
        self.protocol().is_some_and(|protocol| *protocol.leader == *member)
    }

    /// Returns whether a static member's assignment also suits its replacement. It does not if the selected
    /// protocol or a consumer's subscription changes, or if the group awaits its next join.
    fn can_keep_assignment(&self, before: &ClassicMember, after: &ClassicMember) -> bool {
        let Some(protocol) = self.protocol() else { return false };
        let others = self.members().values().filter(|member| *member != before);
        select_protocol(others.chain([after])) == Some(protocol.protocol.clone())
            && (*protocol.protocol_type != *CONSUMER_PROTOCOL_TYPE || {
                let topics = |member: &ClassicMember| {
                    member
                        .metadata(&protocol.protocol)
                        .and_then(|metadata| subscription::decode_topics(metadata))
                };
                topics(before) == topics(after) && !self.is_revoking(before, &protocol.protocol)
            })
    }

    /// Returns whether a consumer owned a partition that the leader has left unassigned. A cooperative member releases it and rejoins,
    /// but a new process does not know that, so the partition would never be consumed.
    fn is_revoking(&self, member: &ClassicMember, protocol: &str) -> bool {
        let topics = &self.change.groups.topics;
        let subscription =
            member.metadata(protocol).and_then(|it| subscription::decode_subscription(it, topics));
        let mut unassigned = subscription.map(|it| it.owned).unwrap_or_default();
        for assignment in [member].into_iter().chain(self.members().values()).flat_map(|it| &it.assignment) {
            if unassigned.is_empty() {
                break;
            }
            for partition in
                subscription::decode_assignment(assignment, topics).iter().flat_map(|it| &it.partitions)
            {
                unassigned.remove(partition);
            }
        }
        !unassigned.is_empty()
    }

    /// Replaces a static member by a new process with the same instance id.
    fn replace_static_member(&mut self, before: &Arc<str>, after: &Arc<str>, record: ClassicMember) {
        let instance = record.instance.clone().unwrap_or_default();
        let error = CoordinatorError::InstanceInUse { instance, member: after.clone() };
        self.reject_parked(before, &error);
        let silence = self.timers.members.get(before).map(|timers| self.now.time.since(timers.last_seen));
        self.change.release_starts_of(before, silence.map_or(Departure::Silent, Departure::Replaced));
        self.put_member(after, Some(record));
        if let Some(protocol) = self.protocol().filter(|protocol| protocol.leader == *before).cloned() {
            self.put_group(self.generation(), ClassicProtocol { leader: after.clone(), ..protocol });
        }
        self.put_member(before, None);
    }

    /// Starts the next generation once all members have joined, or all but static ones after the timeout.
    pub(super) fn end_joining_if_complete(&mut self) {
        let Some(protocol) = self.protocol().filter(|protocol| protocol.phase == Phase::Joining).cloned()
        else {
            return;
        };
        let is_over = self.now.time >= self.timers.joins_deadline(self.members());
        let is_awaited = |(id, member): (&Arc<str>, &ClassicMember)| {
            !(self.timers.has_joined(id) || (is_over && member.instance.is_some()))
        };
        let may_end = self.now.time >= self.timers.joins_until && (is_over || self.timers.have_all_joined());
        if !may_end || self.members().iter().any(is_awaited) {
            return;
        }
        let Some(first) = self.members().keys().find(|member| self.timers.has_joined(member)).cloned() else {
            self.timers.joins_since = self.now.time;
            return;
        };
        let is_back =
            self.members().contains_key(&protocol.leader) && self.timers.has_joined(&protocol.leader);
        let leader = if is_back { protocol.leader } else { first };
        let selected = select_protocol(self.members().values());
        let selected = selected.expect("a member joins only with a protocol that all others support");
        let generation = self.generation().next();
        let begun = ClassicProtocol { phase: Phase::Syncing, protocol: selected, leader, ..protocol };
        self.put_group(generation, begun);
        if mutant::is_on(Mutant::StoreGeneration) {
            self.change.records.pop();
        }
        self.timers.since = self.now.time;
        for (member, id) in self.timers.take_joins() {
            self.timers.record_join(self.now.time, &member);
            let joined = self.join_response(&member);
            self.respond(id, Ok(ClassicResponse::Joined(joined)));
        }
    }

    fn join_response(&self, member: &Arc<str>) -> JoinResponse {
        let ClassicProtocol { protocol_type, protocol, leader, .. } =
            self.protocol().expect("a group with classic members is a classic one").clone();
        let seen = |(id, member): (&Arc<str>, &ClassicMember)| JoinedMember {
            member: id.clone(),
            instance: member.instance.clone(),
            metadata: member.metadata(&protocol).cloned().unwrap_or_default(),
        };
        let members = match leader == *member {
            true => self.members().iter().map(seen).collect(),
            false => Vec::new(),
        };
        JoinResponse {
            member: member.clone(),
            generation: self.generation(),
            protocol_type,
            protocol,
            leader,
            skip_assignment: false,
            members,
        }
    }
}

/// Selects the protocol: each member votes for its favourite among those that all support.
pub(super) fn select_protocol<'a>(members: impl Iterator<Item = &'a ClassicMember>) -> Option<Arc<str>> {
    let members: Vec<&ClassicMember> = members.collect();
    let is_common = |name: &str| members.iter().all(|member| member.metadata(name).is_some());
    let names = |member: &'a ClassicMember| member.protocols.iter().map(|protocol| &protocol.name);
    let common = names(members.first().copied()?).filter(|name| is_common(name)).collect_set();
    let votes =
        Vec::from_iter(members.iter().filter_map(|&member| names(member).find(|name| common.contains(name))));
    let mut counts = BTreeMap::<_, usize>::new();
    votes.iter().for_each(|name| *counts.entry(*name).or_default() += 1);
    // In a tie, the earliest member's vote wins.
    votes.into_iter().rev().max_by_key(|name| counts[name]).cloned()
}

fn session_timeout(request: &JoinGroup) -> Duration {
    whole_millis(request.session.clamp(limits::GROUP_SESSION_MIN, limits::GROUP_SESSION_MAX))
}

pub(super) fn member_record(request: &JoinGroup) -> ClassicMember {
    let protocols = request.protocols.iter();
    let protocols = protocols.map(|protocol| MemberProtocol {
        name: protocol.name.clone(),
        metadata: copy_bytes(&protocol.metadata),
    });
    let rebalance = request.rebalance.clamp(limits::GROUP_SESSION_MIN, limits::GROUP_REBALANCE_MAX);
    ClassicMember {
        instance: request.instance.clone(),
        client: request.client.clone(),
        host: request.host.clone(),
        principal: request.principal.clone(),
        session: session_timeout(request),
        rebalance: whole_millis(rebalance),
        protocols: protocols.collect(),
        assignment: None,
        running_since: None,
    }
}

pub(super) fn validate_join(request: &JoinGroup) -> Result<()> {
    if request.group.is_empty() {
        return Err(group_name::GroupNameError::Empty.into());
    }
    group_name::check_len(&request.group)?;
    check_text("instance id", request.instance.as_deref().unwrap_or_default(), limits::GROUP_TEXT_BYTES_MAX)?;
    check_text("client name", &request.client, limits::GROUP_TEXT_BYTES_MAX)?;
    check_text("host", &request.host, limits::GROUP_TEXT_BYTES_MAX)?;
    check_text("principal", &request.principal, limits::PRINCIPAL_BYTES_MAX)?;
    check_text("protocol type", &request.protocol_type, limits::GROUP_TEXT_BYTES_MAX)?;
    let protocols = &request.protocols;
    if request.protocol_type.is_empty() || protocols.is_empty() {
        return Err(CoordinatorError::Invalid("a member that joins names a protocol type and its protocols"));
    }
    if protocols.len() > limits::GROUP_PROTOCOLS_MAX {
        return Err(too_many_error("protocols of a member", protocols.len(), limits::GROUP_PROTOCOLS_MAX));
    }
    for protocol in protocols {
        check_text("protocol's name", &protocol.name, limits::GROUP_TEXT_BYTES_MAX)?;
    }
    let given = protocols.iter().map(|protocol| protocol.metadata.len()).sum();
    if given > limits::GROUP_METADATA_BYTES_MAX {
        let (what, max) = ("metadata of a member", limits::GROUP_METADATA_BYTES_MAX);
        return Err(CoordinatorError::TooLong { what, given, max });
    }
    Ok(())
}
