//! The leader's part in compaction: it decides when the replicas may remove tombstones and markers.

use quire_engine::mutant::{self, Mutant};
use quire_host::clock::Now;
use quire_protocol::replicate::LeaderMessage;
use quire_protocol::{ErrorCode, Offset};

use crate::leader::LeaderRole;
use crate::link::SlotMessage;
use crate::replica::PartitionCore;

impl LeaderRole {
    /// Lets the log drop the tombstones that every replica has and the in-sync ones have compacted, and followers
    /// drop those that the log has dropped.
    pub(crate) fn release_tombstones(&mut self, core: &mut PartitionCore, now: Now) {
        let (everywhere, gone) = (self.leader.min_durable_end(), core.log.tombstones_removed_to());
        core.log.allow_tombstone_removal(everywhere);
        let others = self.leader.membership().in_sync.iter().filter(|id| **id != core.broker);
        let ends = others.map(|id| self.followers.get(id).map_or(Offset::ZERO, |sent| sent.compacted_to));
        let is_held =
            core.shared.assignment().repairs_holes && !mutant::is_on(Mutant::TombstonesAwaitCompaction);
        let held_from =
            if core.keeps_tombstones(now) { Some(Offset::ZERO) } else { ends.min().filter(|_| is_held) };
        core.log.hold_tombstones_from(held_from);
        let end = if gone <= everywhere { gone } else { Offset::ZERO };
        let (partition, leader_epoch) = (core.shared.id, self.leader.leader_epoch());
        for sent in self.followers.values_mut() {
            if std::mem::replace(&mut sent.tombstones_to, end) != end {
                let message = LeaderMessage::Tombstones { slot: sent.slot, end };
                sent.link.send(SlotMessage { partition, leader_epoch, message });
            }
        }
    }

    /// A repair can bring in another replica's removals, or frames that are compacted less. Followers that have not copied that far must
    /// join again, to get the new offsets.
    pub(crate) fn refuse_followers_below_removals(&mut self, core: &PartitionCore) {
        let (partition, leader_epoch, removed_to) =
            (core.shared.id, self.leader.leader_epoch(), core.log.removed_to());
        self.followers.retain(|id, sent| {
            let copied_to =
                self.leader.progress_of(*id).map_or(Offset::ZERO, |progress| progress.durable_end);
            let is_informed = removed_to <= sent.removed_to.max(copied_to)
                && (sent.leader_compacted_to <= copied_to
                    || sent.leader_compacted_to <= core.log.compacted_to_for_followers());
            if !is_informed {
                let message = LeaderMessage::Refused { slot: sent.slot, code: ErrorCode::Unavailable };
                sent.link.send(SlotMessage { partition, leader_epoch, message });
            }
            is_informed
        });
    }

    /// Lets every replica drop the markers whose records all replicas have compacted.
    pub(crate) fn release_markers(&mut self, core: &mut PartitionCore) {
        let others = self.leader.membership().replicas.keys().filter(|id| **id != core.broker);
        let ends = others.map(|id| self.followers.get(id).map_or(Offset::ZERO, |sent| sent.compacted_to));
        let end = ends.fold(core.log.compaction_to_report(), Offset::min);
        core.log.allow_marker_removal(end);
        let (partition, leader_epoch) = (core.shared.id, self.leader.leader_epoch());
        for sent in self.followers.values_mut().filter(|sent| sent.compacted_to > Offset::ZERO) {
            if std::mem::replace(&mut sent.markers_to, end) != end {
                let message = LeaderMessage::Markers { slot: sent.slot, end };
                sent.link.send(SlotMessage { partition, leader_epoch, message });
            }
        }
    }
}
