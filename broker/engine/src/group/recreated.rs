//! Moves running groups to the start of a topic that has taken a deleted topic's name.
//!
//! A Kafka member that still has the deleted topic's partitions would continue at their offsets, and commit those by name. So the
//! coordinator starts a live reset, as after an [undeletion](super::undeleted).

use std::sync::Arc;

use quire_protocol::{CollectBTree, Offset};

use super::records::Positions;
use super::{AddedPartitions, Groups, Partitions};
use crate::controller::image::origin::Origin;

impl Groups {
    /// Returns the start of each successor topic in which a member may have an old position.
    /// Call it before the group gets its first offsets.
    pub(super) fn recreated_starts(&self, group: &Arc<str>, added: &AddedPartitions) -> Positions {
        let Some(state) = self.group(group) else { return Positions::new() };
        if added.is_empty() || state.is_share() {
            return Positions::new();
        }

        // A new coordinator sees all recent topics as added. A group that is younger than a topic cannot have read its predecessor.
        let Some(created_at) = state.record.as_ref().map(|record| record.created_at) else {
            return Positions::new();
        };
        let mut new = Vec::from_iter(self.topics.ids(&state.subscribed_names()));
        new.retain(|id| {
            self.topics.topic(*id).is_some_and(|topic| topic.origin == Origin::Successor)
                && added.get(id).is_some_and(|growth| growth.partitions.start == 0 && created_at <= growth.at)
                && state.topic_offsets(*id).next().is_none()
                && !state.has_start_in(*id)
                && !self.topics.is_copying(*id)
        });
        if new.is_empty() {
            return Positions::new();
        }

        // A classic assignment has names, which now lead to the new topic. The others have the deleted topic's id, without its name.
        // The partitions that a classic member reports as owned have names in any group.
        let consumers = state.native().members.keys().filter(|member| self.is_consumer(group, member));
        let mut stale = Partitions::new();
        for member in state.classic().keys().chain(consumers) {
            let is_assigned_by_id =
                |id: &_| !state.is_classic() && state.current_assignment(member).is_owner_of(id);
            let held = state.held_partitions(member, &self.topics).into_iter();
            stale.extend(held.filter(|id| self.topics.topic(id.topic).is_none() || !is_assigned_by_id(id)));
        }
        new.retain(|topic| {
            stale.iter().any(|id| id.topic == *topic || self.topics.topic(id.topic).is_none())
        });

        let partitions =
            new.into_iter().filter_map(|id| self.topics.topic(id)).flat_map(|topic| topic.partitions());
        partitions.map(|id| (id, Some(Offset::ZERO))).collect_map()
    }
}
