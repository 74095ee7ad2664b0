//! Reconciles a native member's current assignment with its target.
//!
//! ```text
//!            target drops a partition                acknowledges the revocation
//!  stable ─────────────────────────────► revoking ─────────────────────────────┐
//!    ▲  ▲                                                                      │
//!    │  └───────── all of the target is free ──────────────────────────────────┤
//!    └─ the rest is free ── waiting ◄── some of the target has another owner ──┘
//! ```
//! A revoking member stays in its epoch, so that it can still commit those partitions. Afterwards it reaches the group's
//! generation. Partitions that others are still revoking are added later, in the same epoch.

use quire_protocol::{CollectBTree, TopicPartition};

use super::records::{CurrentAssignment, Generation};
use super::topics::Partitions;

impl CurrentAssignment {
    /// Returns the partitions that no other member may get: the assigned ones and those being revoked.
    pub(super) fn held_partitions(&self) -> impl Iterator<Item = &TopicPartition> {
        self.assigned.iter().chain(&self.revoking)
    }

    /// Returns whether a partition is assigned to this member or being revoked.
    pub(super) fn is_owner_of(&self, partition: &TopicPartition) -> bool {
        self.assigned.contains(partition) || self.revoking.contains(partition)
    }

    /// Returns the member epoch in which the member got a partition. It is the current one for a partition that it does not hold.
    pub(super) fn assignment_epoch(&self, partition: &TopicPartition) -> Generation {
        self.held_since.get(partition).copied().unwrap_or(self.epoch)
    }

    /// Returns whether a heartbeat acknowledges the pending revocation. A heartbeat from an earlier revision
    /// does not: the member may have received the partition since.
    pub(super) fn is_revocation_acknowledged(&self, owned: Option<&Partitions>, seen: Option<u32>) -> bool {
        let has_seen = seen.is_none_or(|seen| seen == self.revision);
        has_seen && owned.is_some_and(|owned| owned.is_disjoint(&self.revoking))
    }

    /// Returns the next step towards the target. `is_free` returns whether no other member holds a partition.
    pub(super) fn step_towards_target(
        &self,
        target: &Partitions,
        generation: Generation,
        has_revoked: bool,
        is_free: impl Fn(&TopicPartition) -> bool,
    ) -> CurrentAssignment {
        if !self.revoking.is_empty() && !has_revoked {
            return self.clone();
        }
        let (kept, lost): (Partitions, Partitions) =
            self.assigned.iter().partition(|partition| target.contains(partition));
        let mut next = self.clone();
        if lost.is_empty() {
            next.assigned =
                target.iter().filter(|id| kept.contains(id) || is_free(id)).copied().collect_set();
            next.revoking = Partitions::new();
            next.epoch = generation;
        } else {
            next.assigned = kept;
            next.revoking = lost;
        }
        if next.epoch != self.epoch {
            next.previous = self.epoch;
        }
        if next != *self {
            next.revision = self.revision.wrapping_add(1);
            // A step keeps each assigned partition, or starts to revoke it.
            let held = self.assigned.iter().map(|id| (*id, self.assignment_epoch(id)));
            next.held_since = held.filter(|(_, since)| *since < next.epoch).collect_map();
        }
        next
    }
}
