//! Drops the committed frames that a forced promotion or a return has given up.
//!
//! Every replica does that by itself, before it leads or follows. So the truncation needs no acknowledgement, and a replica that was
//! down cannot bring the frames back.

use quire_engine::controller::image::mirrors::Truncation;
use quire_protocol::Offset;

use crate::assignment::Assignment;
use crate::replica::PartitionCore;

impl PartitionCore {
    /// Returns the oldest of the assignment's truncations whose frames the log still has. The later ones begin at higher offsets.
    pub(crate) fn due_truncation<'a>(&self, assignment: &'a Assignment) -> Option<&'a Truncation> {
        // A log with a later epoch has followed or led since. The epoch at the offset proves nothing, because compaction removes frames.
        let latest = self.log.epochs().latest()?.epoch;
        let mut truncations = assignment.earlier_truncations.iter().chain(&assignment.truncation);
        truncations.find(|it| latest < it.leader_epoch && it.offsets.start < self.log.end_offset())
    }

    /// Starts the truncation, and returns whether that was possible.
    pub(crate) fn start_truncation(&mut self, truncation: &Truncation) -> bool {
        let (to, end) = (truncation.offsets.start, self.log.end_offset());
        let keeps_frames = self.log.start_offset() < to;
        // Compaction must not have counted records as committed that the truncation drops, or that the promotion then aborts.
        let decided_to = to.min(self.shared.assignment().aborted_from.unwrap_or(Offset::MAX));
        if !self.is_intact()
            || self.log.awaits_repair()
            || (keeps_frames && decided_to < self.log.compacted_to())
        {
            return false;
        }
        tracing::info!(partition = %self.shared, %to, %end, "truncating the records that the mirror has given up");
        self.log.cancel_compaction();
        match keeps_frames {
            true => self.log.truncate_committed(to),
            false => self.log.restart_for_archive(to, None),
        }
        true
    }
}
