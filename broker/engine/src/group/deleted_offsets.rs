//! Stores that a member has fetched a partition whose offset a live reset has deleted.
//!
//! A new coordinator takes moved partitions away once more, and discards commits until the next fetch. Without an offset, a member that
//! starts at the end would then skip records. So its first fetch stores a *fetch mark*, and a new coordinator leaves that partition alone.
//! The mark is the offset −1, which means "no offset" to every client. The first commit replaces the mark, and the end of the hold
//! removes it.

use std::sync::Arc;

use quire_protocol::{Offset, Timestamp, TopicPartition};

use super::records::{CommittedOffset, Record};
use super::state::Group;
use super::{GroupUpdate, Groups};

const NO_OFFSET: i64 = -1;

impl Groups {
    /// Marks those of the moved partitions that have no offset. Their member has just fetched them.
    pub(super) fn mark_fetched(
        &mut self,
        now: Timestamp,
        group: &Arc<str>,
        fetched: &[TopicPartition],
    ) -> Vec<Record> {
        let mut change = GroupUpdate::of(self, group, now);
        for &partition in fetched {
            if !change.state().offsets.contains_key(&partition) && change.state().has_room_for(partition) {
                let mark =
                    CommittedOffset { negative: Some(NO_OFFSET), ..CommittedOffset::at(Offset::ZERO, now) };
                change.store_offset(partition, mark);
            }
        }
        change.finish()
    }
}

impl Group {
    pub(super) fn has_fetch_mark(&self, partition: &TopicPartition) -> bool {
        self.offsets.get(partition).is_some_and(is_fetch_mark)
    }

    /// Returns whether a member may be reading the partition from a position that it has chosen for lack of an offset.
    pub(super) fn may_have_fetched_no_offset(&self, partition: &TopicPartition) -> bool {
        let unmarked = self.hold.as_ref().filter(|hold| hold.lacks_fetch_marks);
        let position = unmarked.and_then(|hold| hold.reset.as_ref()?.positions.get(partition));
        self.has_fetch_mark(partition) || position == Some(&None)
    }
}

impl GroupUpdate<'_> {
    /// Removes the marks. Keeps the offsets that open transactions have committed for the marked partitions.
    pub(super) fn remove_fetch_marks(&mut self) {
        let marked = self.state().offsets.iter().filter(|(_, offset)| is_fetch_mark(offset));
        for partition in Vec::from_iter(marked.map(|(partition, _)| *partition)) {
            self.add(Record::Offset { group: self.id.clone(), partition, value: None });
        }
    }
}

fn is_fetch_mark(offset: &CommittedOffset) -> bool {
    offset.negative == Some(NO_OFFSET) && !offset.is_by_kafka_client && !offset.is_copied
}
