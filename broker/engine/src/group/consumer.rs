//! The rules that only members of Kafka's consumer protocol (KIP-848) have. In all else they are native members.

use std::sync::Arc;

use quire_protocol::CollectBTree;

use super::error::Result;
use super::heartbeat::validate_heartbeat;
use super::records::{CurrentAssignment, Generation, MemberKind};
use super::request::{Commit, Heartbeat, MemberRef, OffsetToCommit};
use super::{CoordinatorError, GroupUpdate, Groups};

impl Groups {
    /// Fences a static member whose instance id another member has taken over.
    pub(super) fn check_instance(&self, request: &Heartbeat) -> Result<()> {
        let applies = request.kind == MemberKind::Consumer && request.epoch != Generation::JOIN_EPOCH;
        let Some(instance) = request.instance.as_ref().filter(|_| applies) else { return Ok(()) };
        match self.group(&request.group).and_then(|state| state.instances.get(instance)) {
            Some(holder) if *holder == request.member => Ok(()),
            Some(holder) => {
                Err(CoordinatorError::InstanceInUse { instance: instance.clone(), member: holder.clone() })
            }
            None => Err(CoordinatorError::UnknownMember {
                group: request.group.clone(),
                member: request.member.clone(),
            }),
        }
    }

    /// Returns whether a member exists and uses this protocol.
    pub(super) fn is_consumer(&self, group: &str, member: &str) -> bool {
        self.group(group).is_some_and(|state| {
            let record = state.native().members.get(member);
            record.is_some_and(|record| record.kind == MemberKind::Consumer)
                && !state.classic().contains_key(member)
        })
    }

    pub(super) fn check_consumer_commit(&self, request: &Commit, sender: &MemberRef) -> Result<()> {
        let current = self.sender_assignment(&request.group, sender)?;
        if sender.epoch == Generation::STATIC_LEAVE_EPOCH {
            let (group, member) = (request.group.clone(), sender.member.clone());
            return Err(CoordinatorError::UnknownMember { group, member });
        }
        if current.has_held_since(sender.epoch, &request.offsets) {
            Ok(())
        } else {
            check_current_epoch(sender, current)
        }
    }

    /// Checks a member that fetches offsets. As in Kafka, a classic, share or unknown group accepts any member.
    /// Classic members are not checked.
    pub(super) fn check_offset_fetcher(&self, group: &Arc<str>, sender: &MemberRef) -> Result<()> {
        let has_epochs = self.group(group).is_some_and(|state| {
            state.classic_protocol().is_none()
                && !state.is_share()
                && state.generation() != Generation::JOIN_EPOCH
                && !state.classic().contains_key(&sender.member)
        });
        if has_epochs { check_current_epoch(sender, self.sender_assignment(group, sender)?) } else { Ok(()) }
    }

    fn sender_assignment(&self, group: &Arc<str>, sender: &MemberRef) -> Result<&CurrentAssignment> {
        let (_, current) = self.member(group, &sender.member)?;
        self.check_principal(group, &sender.member, &sender.principal)?;
        Ok(current)
    }
}

impl GroupUpdate<'_> {
    /// Ends a revocation at once if the member reports none of its partitions, as Kafka does. Such a member has not applied the
    /// assignment that added them, so it would see no change and acknowledge nothing.
    pub(super) fn skip_needless_revocation(&mut self, request: &Heartbeat) {
        let current = self.state().current_assignment(&request.member);
        if !current.revoking.is_empty() && current.is_revocation_acknowledged(request.owned.as_ref(), None) {
            self.reconcile(&request.member, true);
        }
    }

    /// Stores and returns whether a member has confirmed its assignment. `revision` is the assignment's before this heartbeat.
    ///
    /// Every response repeats an unconfirmed assignment, because a response can be lost: librdkafka waits only for one heartbeat
    /// interval, and then sends the same request again. The member would otherwise never revoke or read the changed partitions.
    pub(super) fn update_confirmation(&mut self, request: &Heartbeat, revision: u32) -> bool {
        let state = self.state();
        let current = state.current_assignment(&request.member);
        // A new epoch needs no confirmation. A member that has missed the response sends its earlier epoch, and then gets the
        // assignment again or is fenced.
        let is_confirmed = request.epoch != current.epoch
            || request.owned.as_ref() == Some(&current.assigned)
            || (current.revision == revision && state.has_confirmed_assignment(&request.member));
        self.set_confirmed_assignment(&request.member, is_confirmed);
        is_confirmed
    }

    pub(super) fn set_confirmed_assignment(&mut self, member: &Arc<str>, is_confirmed: bool) {
        let group = self.groups.groups.get_mut(&self.id).expect("it has a member");
        group.set_confirmed_assignment(member, is_confirmed);
    }
}

impl CurrentAssignment {
    /// Returns whether `epoch` is an earlier one, since which the member has held the partitions of these offsets. Such a commit is
    /// valid, because no other member can have processed them meanwhile (KIP-1251).
    pub(super) fn has_held_since(&self, epoch: Generation, offsets: &[OffsetToCommit]) -> bool {
        Generation::JOIN_EPOCH < epoch
            && epoch < self.epoch
            && offsets.iter().all(|offset| self.assignment_epoch(&offset.partition) <= epoch)
    }
}

impl Heartbeat {
    /// Makes the checks of a join that do not depend on the group.
    ///
    /// # Errors
    /// If a field is invalid, or the names and the matches together are too many topics.
    pub fn validate_join(&self) -> Result<()> {
        validate_heartbeat(self)?;
        let matches = self.pattern.iter().flat_map(|pattern| pattern.topics.iter());
        self.kind.check_topic_count(self.topics.iter().flatten().chain(matches).collect_set().len())
    }

    /// Returns whether a Kafka client repeats all its fields. It does so after an error, and expects its assignment.
    pub(super) fn is_full_consumer_state(&self) -> bool {
        self.kind == MemberKind::Consumer
            && self.rebalance.is_some()
            && (self.topics.is_some() || self.pattern.is_some())
            && self.owned.is_some()
    }
}

fn check_current_epoch(sender: &MemberRef, current: &CurrentAssignment) -> Result<()> {
    if sender.epoch == current.epoch {
        return Ok(());
    }
    let (member, have, given) = (sender.member.clone(), current.epoch, sender.epoch);
    Err(CoordinatorError::StaleConsumerEpoch { member, have, given })
}
