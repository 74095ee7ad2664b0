//! Commits an offset for partitions that have none, before a [hold](super::hold) takes them away.
//!
//! A member that gets such a partition back applies `auto.offset.reset` again, and by default skips the records that arrived meanwhile.
//! The coordinator has neither that setting nor the member's position, so it uses the first record: a group may repeat, and never skips.

use quire_protocol::{Offset, Timestamp, TopicPartition};

use super::GroupUpdate;
use super::records::CommittedOffset;

impl GroupUpdate<'_> {
    /// The offsets that a pause has stored have its time. They follow the log start, because a member would skip to the end from an
    /// offset that retention has removed.
    pub(super) fn store_first_offsets(
        &mut self,
        starts: &[(TopicPartition, Offset)],
        paused_at: Option<Timestamp>,
    ) {
        if self.state().is_share() {
            return;
        }
        for &(partition, start) in starts {
            let state = self.state();
            let topics = &self.groups.topics;
            let is_wanted = match state.offsets.get(&partition) {
                Some(known) if known.position().is_none() => true,
                Some(known) => Some(known.committed_at) == paused_at && known.offset < start,
                None => topics.has_partition(partition) && state.has_room_for(partition),
            };

            let value = CommittedOffset::start(start, self.now, topics.is_copying(partition.topic));
            if is_wanted && self.groups.additions_fit_quota(&self.id, value.stored_bytes()) {
                self.store_offset(partition, value);
            }
        }
    }
}
