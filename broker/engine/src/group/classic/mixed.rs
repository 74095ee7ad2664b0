//! Serves classic members in a *mixed* group, whose coordinator assigns the partitions.
//!
//! Such a member has the records and timers of a native member, and keeps its classic record for the way back.
//!
//! | request | meaning |
//! |---|---|
//! | `JoinGroup` | reports the partitions that the member still owns. Its epoch is returned as the generation, without a leader |
//! | `SyncGroup` | returns its current assignment |
//! | `Heartbeat` | fails with `Rebalancing` while a join would change that assignment |
//!
//! No request is parked, and the records of a request are committed atomically.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::GroupTransition;
use super::join::{JoiningMember, member_record, validate_join};
use super::request::{ClassicRequest, ClassicResponse, JoinGroup, JoinResponse, SyncGroup, SyncResponse};
use super::subscription::CONSUMER_PROTOCOL_TYPE;
use crate::Random;
use crate::group::error::Result;
use crate::group::heartbeat::too_many_error;
use crate::group::member_ref::MemberRef;
use crate::group::records::{ClassicMember, Generation, MemberRecord};
use crate::group::state::Group;
use crate::group::{CoordinatorError, Partitions};

impl GroupTransition<'_> {
    /// Returns whether the group has members, and its coordinator assigns.
    pub(super) fn is_mixed(&self) -> bool {
        self.protocol().is_none() && !self.change.state().native().members.is_empty()
    }

    pub(super) fn decide_mixed(
        &mut self,
        random: &mut dyn Random,
        request: ClassicRequest,
    ) -> Result<ClassicResponse> {
        self.outcome.is_atomic = true;
        match request {
            ClassicRequest::Join(request) => self.join_mixed(random, &request),
            ClassicRequest::Sync(request) => self.sync_mixed(&request),
            ClassicRequest::Heartbeat(request) => {
                self.check_mixed_sender(&request.sender)?;
                self.outcome.heartbeat = Some(request.sender.member.clone());
                match self.change.state().must_rejoin(&request.sender.member) {
                    true => Err(self.rebalancing_error()),
                    false => Ok(ClassicResponse::Alive),
                }
            }
            ClassicRequest::Leave(request) => self.leave(&request),
        }
    }

    fn join_mixed(&mut self, random: &mut dyn Random, request: &JoinGroup) -> Result<ClassicResponse> {
        validate_join(request)?;
        let classic = member_record(request);
        let subscription = classic.read_subscription(&classic.protocols[0].name, &self.change.groups.topics);
        let Some(subscription) =
            subscription.ok().filter(|_| *request.protocol_type == *CONSUMER_PROTOCOL_TYPE)
        else {
            let have = "consumer, with the coordinator's assignor".into();
            return Err(CoordinatorError::OtherProtocol { group: request.group.clone(), have });
        };
        let JoiningMember { member, replaces } = self.resolve_member_id(random, request)?;
        let known = replaces.as_ref().unwrap_or(&member);
        let classic = ClassicMember { running_since: self.running_since(&member, request), ..classic };
        let mut record = classic.to_member_record(&subscription);
        Arc::make_mut(&mut record.topics).retain(|topic| !request.denied_topics.contains(topic));
        // A native member may process its partitions until its session ends, unless it has left.
        if let (Some(holder), Some(instance)) = (&replaces, &request.instance)
            && !self.can_remove(holder)
            && self.change.state().current_assignment(holder).epoch != Generation::STATIC_LEAVE_EPOCH
        {
            return Err(CoordinatorError::InstanceInUse {
                instance: instance.clone(),
                member: holder.clone(),
            });
        }
        self.check_protocols(known, request)?;
        self.check_mixed_member_fits(known, &classic, &record)?;
        let before = match &replaces {
            Some(predecessor) => self.change.replace_member(predecessor, &member),
            None => self.change.state().native().members.get(&member).cloned(),
        };
        let needs_reassignment = before.as_ref().is_none_or(|before| before.needs_reassignment_for(&record));
        self.put_member(&member, Some(classic));
        self.change.put_member(&member, before, record);
        // A replaced member's read limit may have shaped the targets. Classic members have none, so the targets are checked again.
        if needs_reassignment
            || replaces.is_some() && !self.change.state().has_current_targets(&self.change.groups.topics)
        {
            self.change.start_generation();
        }
        self.reconcile_with_owned(&member, &subscription.owned);
        self.outcome.alive = Some(member.clone());
        Ok(self.mixed_join_response(&member).expect("the member has just joined with a protocol"))
    }

    /// Returns the response to a join; `None` if the group has no such classic member.
    pub(super) fn mixed_join_response(&self, member: &Arc<str>) -> Option<ClassicResponse> {
        let protocol = self.members().get(member)?.protocols.first()?.name.clone();
        Some(ClassicResponse::Joined(JoinResponse {
            generation: self.change.state().current_assignment(member).epoch,
            member: member.clone(),
            protocol_type: CONSUMER_PROTOCOL_TYPE.into(),
            protocol,
            leader: Arc::default(),
            skip_assignment: false,
            members: Vec::new(),
        }))
    }

    /// Checks the group's limits for a member that is new, or replaces the records of `known`.
    fn check_mixed_member_fits(
        &self,
        known: &Arc<str>,
        classic: &ClassicMember,
        record: &MemberRecord,
    ) -> Result<()> {
        let (groups, state) = (&self.change.groups, self.change.state());
        let before = state.native().members.get(known);
        if before.is_none() && state.member_count() >= groups.settings.members_max {
            return Err(too_many_error("members", state.member_count() + 1, groups.settings.members_max));
        }
        groups.check_partitions(&self.change.id, known, &record.topics)?;
        let before = before.map_or(0, MemberRecord::stored_bytes)
            + self.members().get(known).map_or(0, ClassicMember::stored_bytes);
        let more = (record.stored_bytes() + classic.stored_bytes()).saturating_sub(before);
        groups.check_quota(&self.change.id, &classic.principal, more)
    }

    /// Takes a member as far towards its target as the partitions that it still owns allow.
    fn reconcile_with_owned(&mut self, member: &Arc<str>, owned: &Partitions) {
        // The first step may start a revocation. An eager member has already completed it, and needs no second join.
        for _ in 0..2 {
            let has_revoked = self.change.state().current_assignment(member).revoking.is_disjoint(owned);
            self.change.reconcile(member, has_revoked);
        }
    }

    fn sync_mixed(&mut self, request: &SyncGroup) -> Result<ClassicResponse> {
        self.check_mixed_sender(&request.sender)?;
        let (state, member) = (self.change.state(), &request.sender.member);
        let (classic, current) = (&self.members()[member], state.current_assignment(member));
        let protocol = request.protocol.as_ref().or(classic.protocols.first().map(|first| &first.name));
        let is_consumer =
            request.protocol_type.as_deref().is_none_or(|given| given == CONSUMER_PROTOCOL_TYPE);
        let Some(protocol) = protocol.filter(|name| is_consumer && classic.metadata(name).is_some()) else {
            let have = CONSUMER_PROTOCOL_TYPE.into();
            return Err(CoordinatorError::OtherProtocol { group: request.group.clone(), have });
        };
        // A revoking member stays in its old epoch. This response lists the partitions that it keeps.
        if current.epoch != state.generation() && current.revoking.is_empty() {
            return Err(self.rebalancing_error());
        }
        let response = SyncResponse {
            protocol_type: CONSUMER_PROTOCOL_TYPE.into(),
            protocol: protocol.clone(),
            assignment: classic.encode_assignment(&current.assigned, &self.change.groups.topics),
        };
        self.outcome.synced.push(member.clone());
        Ok(ClassicResponse::Synced(response))
    }

    /// Checks that a request comes from a classic member, in its epoch.
    fn check_mixed_sender(&mut self, sender: &MemberRef) -> Result<()> {
        self.change.groups.check_classic_member(&self.change.id, sender)?;
        let (have, given) = (self.change.state().classic_generation(&sender.member), sender.epoch);
        if have != given {
            return Err(CoordinatorError::StaleMemberEpoch { member: sender.member.clone(), have, given });
        }
        self.outcome.alive = Some(sender.member.clone());
        Ok(())
    }

    pub(super) fn remove_mixed_members(&mut self, gone: &BTreeSet<Arc<str>>) {
        gone.iter().for_each(|member| self.change.remove_member(member));
        self.change.start_generation();
    }
}

impl Group {
    /// Returns whether a member of a mixed group is classic, and a join would change its epoch or its partitions.
    pub(in crate::group) fn must_rejoin(&self, member: &str) -> bool {
        if !self.classic().contains_key(member) || self.has_reached_target(member) {
            return false;
        }
        let current = self.current_assignment(member);
        let is_free = |partition| !self.native().owners.contains_key(partition);
        current.epoch != self.generation()
            || !current.revoking.is_empty()
            || self.target_assignment(member).iter().any(is_free)
    }
}
