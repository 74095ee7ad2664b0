//! Handles `SyncGroup`, `Heartbeat` and `LeaveGroup`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use quire_protocol::{CollectBTree, limits};

use super::request::{ClassicHeartbeat, ClassicResponse, LeaveGroup, LeavingMember, SyncGroup, SyncResponse};
use super::{GroupTransition, copy_bytes, subscription};
use crate::coordination::RequestId;
use crate::group::error::Result;
use crate::group::records::{ClassicMember, ClassicProtocol, Phase};
use crate::group::starts::Departure;
use crate::group::{CoordinatorError, heartbeat};

impl GroupTransition<'_> {
    /// Handles a sync. Returns `None` if the response must wait for the leader's assignment.
    pub(super) fn sync(&mut self, id: RequestId, request: SyncGroup) -> Result<Option<ClassicResponse>> {
        let member = &request.sender.member;
        self.check_sender(&request.sender)?;
        let protocol = self.protocol().ok_or_else(|| self.unknown_member_error(member))?.clone();
        let is_other = |given: &Option<Arc<str>>, have| given.as_ref().is_some_and(|given| given != have);
        if is_other(&request.protocol_type, &protocol.protocol_type)
            || is_other(&request.protocol, &protocol.protocol)
        {
            let have = format!("{} {}", protocol.protocol_type, protocol.protocol).into();
            return Err(CoordinatorError::OtherProtocol { group: request.group, have });
        }
        match protocol.phase {
            Phase::Joining => return Err(self.rebalancing_error()),
            Phase::Stable => {
                self.timers.record_sync(member);
                return Ok(Some(self.sync_response(member)));
            }
            Phase::Syncing => {}
        }
        if *member == protocol.leader {
            self.store_assignment(&protocol, request.assignments)?;
            self.timers.record_sync(member);
            return Ok(Some(self.sync_response(member)));
        }
        self.timers.record_sync(member);
        if let Some(earlier) = self.timers.park_sync(self.now.time, member, id) {
            let error = self.rebalancing_error();
            self.respond(earlier, Err(error));
        }
        Ok(None)
    }

    /// Stores the leader's assignment, and responds to the parked syncs.
    fn store_assignment(
        &mut self,
        protocol: &ClassicProtocol,
        assignments: Vec<(Arc<str>, Bytes)>,
    ) -> Result<()> {
        let (what, max) = ("assignment of a member", limits::GROUP_METADATA_BYTES_MAX);
        if let Some(given) = assignments.iter().map(|(_, bytes)| bytes.len()).find(|given| *given > max) {
            return Err(CoordinatorError::TooLong { what, given, max });
        }
        let mut assignments: BTreeMap<Arc<str>, Bytes> = assignments.into_iter().collect_map();
        let assigned: Vec<(Arc<str>, ClassicMember)> = self
            .members()
            .iter()
            .map(|(id, member)| {
                let assignment = Some(self.without_withheld(&assignments.remove(id).unwrap_or_default()));
                (id.clone(), ClassicMember { assignment, ..member.clone() })
            })
            .collect();
        let before: usize = self.members().values().map(ClassicMember::stored_bytes).sum();
        let after: usize = assigned.iter().map(|(_, member)| member.stored_bytes()).sum();
        let principal = self.members().get(&protocol.leader).map_or("", |leader| &leader.principal);
        self.change.groups.check_quota(&self.change.id, principal, after.saturating_sub(before))?;
        for (id, member) in assigned {
            self.put_member(&id, Some(member));
        }
        self.put_group(self.generation(), ClassicProtocol { phase: Phase::Stable, ..protocol.clone() });
        for (member, id) in self.timers.take_syncs() {
            self.timers.keep_alive(self.now.time, &member);
            let response = self.sync_response(&member);
            self.respond(id, Ok(response));
        }
        Ok(())
    }

    /// Copies a member's assignment, without the partitions that a hold withholds.
    fn without_withheld(&self, assignment: &Bytes) -> Bytes {
        let (state, topics) = (self.change.state(), &self.change.groups.topics);
        if !state.is_withholding() {
            return copy_bytes(assignment);
        }
        subscription::filter_assignment(assignment, topics, |id| !state.withholds(id)).unwrap_or_default()
    }

    fn sync_response(&mut self, member: &Arc<str>) -> ClassicResponse {
        self.outcome.synced.push(member.clone());
        let ClassicProtocol { protocol_type, protocol, .. } =
            self.protocol().expect("a group with classic members is a classic one").clone();
        let assignment = self.members().get(member).and_then(|member| member.assignment.clone());
        ClassicResponse::Synced(SyncResponse {
            protocol_type,
            protocol,
            assignment: assignment.unwrap_or_default(),
        })
    }

    pub(super) fn on_heartbeat(&mut self, request: &ClassicHeartbeat) -> Result<ClassicResponse> {
        self.check_sender(&request.sender)?;
        self.outcome.heartbeat = Some(request.sender.member.clone());
        match self.phase() {
            Phase::Joining => Err(self.rebalancing_error()),
            Phase::Syncing | Phase::Stable => Ok(ClassicResponse::Alive),
        }
    }

    /// Removes members. Any principal that may join the group may do so, since operators do it too.
    pub(super) fn leave(&mut self, request: &LeaveGroup) -> Result<ClassicResponse> {
        if request.members.len() > limits::GROUP_MEMBERS_MAX {
            let (what, given) = ("members that leave", request.members.len());
            return Err(heartbeat::too_many_error(what, given, limits::GROUP_MEMBERS_MAX));
        }
        let mut gone = BTreeSet::new();
        let outcomes = request.members.iter().map(|leaver| {
            let member = self.resolve_leaving_member(leaver)?;
            match member.is_some_and(|member| !gone.insert(member)) {
                true => Err(self.unknown_member_error(&leaver.member)),
                false => Ok(()),
            }
        });
        let outcomes = outcomes.collect();
        gone.iter().for_each(|member| self.change.release_starts_of(member, Departure::Leave));
        match gone.is_empty() {
            true => {}
            false if self.is_mixed() => self.remove_mixed_members(&gone),
            false => self.remove_members(&gone),
        }
        Ok(ClassicResponse::Left(outcomes))
    }

    /// Returns whether `LeaveGroup` can remove a member. Operators remove members of the consumer protocol with it too, but not native
    /// members, which may process their partitions until their session ends.
    pub(super) fn can_remove(&self, member: &str) -> bool {
        self.members().contains_key(member) || self.change.groups.is_consumer(&self.change.id, member)
    }

    /// Resolves a leaving member to its id; `None` if it was issued an id but has not joined yet.
    fn resolve_leaving_member(&mut self, leaver: &LeavingMember) -> Result<Option<Arc<str>>> {
        let LeavingMember { member, instance } = leaver;
        if let Some(instance) = instance {
            let holder = self.change.state().instances.get(instance);
            let holder = holder.filter(|holder| self.can_remove(holder)).cloned();
            return match holder {
                Some(holder) if member.is_empty() || holder == *member => Ok(Some(holder)),
                Some(holder) => {
                    Err(CoordinatorError::InstanceInUse { instance: instance.clone(), member: holder })
                }
                None => Err(self.unknown_member_error(member)),
            };
        }
        if self.ids.remove_if_valid(self.now.time, member) {
            return Ok(None);
        }
        match self.can_remove(member) {
            true => Ok(Some(member.clone())),
            false => Err(self.unknown_member_error(member)),
        }
    }
}
