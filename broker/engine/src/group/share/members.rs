//! The members of share groups.
//!
//! Members can share a partition, so none waits for another to revoke it: a member's target is its assignment, and its epoch is the
//! group's generation. A change of the members, the topics or the coordinator starts a generation. A member that sends an earlier
//! one gets its assignment.

use quire_protocol::{Timestamp, limits};

use crate::group::description::GroupDescription;
use crate::group::heartbeat::HeartbeatResult;
use crate::group::records::{CommittedOffset, Generation, HoldPhase, Protocol};
use crate::group::request::{Heartbeat, HeartbeatResponse, Response};
use crate::group::state::Group;
use crate::group::{CoordinatorError, GroupUpdate, Groups};

impl Groups {
    /// Handles a join, or the heartbeat of a member that stays.
    pub(in crate::group) fn share_heartbeat(
        &mut self,
        now: Timestamp,
        request: &Heartbeat,
    ) -> HeartbeatResult {
        let Heartbeat { group, member, .. } = request;
        let record = if request.epoch == Generation::JOIN_EPOCH {
            let record = self.joining_member(request)?;
            self.check_join(request, &record.topics)?;
            record
        } else {
            let (known, _) = self.member(group, member)?;
            self.check_principal(group, member, &request.principal)?;
            let have = self.existing_group(group)?.generation();
            if request.epoch > have {
                return Err(CoordinatorError::FencedMemberEpoch {
                    member: member.clone(),
                    have,
                    given: request.epoch,
                });
            }
            known.updated_by(request).unwrap_or_else(|| known.clone())
        };
        let before = self.member(group, member).ok().map(|(known, _)| known.clone());
        let mut change = GroupUpdate::of(self, group, now);
        if before.as_ref() != Some(&record) {
            change.groups.check_partitions(group, member, &record.topics)?;
            change.groups.check_growth_quota(group, member, &record)?;
            change.create_group_record_of(Protocol::Share);
            change.put_member(member, before, record.clone());
            change.start_generation();
        }
        let epoch = change.state().generation();
        // A client repeats its topics after an error, and then expects its assignment.
        let needs_assignment = request.epoch != epoch || request.topics.is_some();
        let interval = change.groups.heartbeat_interval(request, record.session);
        let is_moving = change.state().hold.as_ref().is_some_and(|hold| hold.phase != HoldPhase::Paused);
        let response = HeartbeatResponse {
            member: member.clone(),
            epoch,
            revision: 0,
            assignment: needs_assignment.then(|| change.state().target_assignment(member).clone()),
            revoke_within: None,
            session: record.session,
            interval: if is_moving { interval.min(limits::GROUP_HEARTBEAT_INTERVAL_MIN) } else { interval },
            with_pattern: None,
        };
        Ok((change.finish(), Response::Heartbeat(response)))
    }
}

impl Group {
    /// Adds a share group's states, and its members' epochs and assignments, which have no records of their own.
    pub(in crate::group) fn describe_share(&self, description: &mut GroupDescription) {
        for member in &mut description.members {
            member.epoch = self.generation();
            member.assigned = member.target.clone();
        }
        let starts =
            self.shares.iter().map(|(id, it)| (*id, CommittedOffset::at(it.state.start, it.written_at)));
        description.offsets = starts.collect();
        description.offsets_retention = None;
        description.shares = Vec::from_iter(self.shares.clone());
    }
}
