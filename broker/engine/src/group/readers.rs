//! How far groups have read some partitions, for the deletion of finished dead letters and retries.

use std::sync::Arc;

use quire_protocol::{CollectBTree, Offset, TopicPartition};

use super::Groups;

/// The first record of a partition that a group has not finished.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReaderPosition {
    pub group: Arc<str>,
    pub partition: TopicPartition,
    /// 0 for a group that subscribes to the topic and has no offset yet.
    pub offset: Offset,
}

impl Groups {
    /// Returns the positions of all groups that have an offset in one of these partitions, or subscribe to its topic.
    pub fn reader_positions(&self, partitions: &[TopicPartition]) -> Vec<ReaderPosition> {
        let mut found = Vec::new();
        for (name, group) in self.groups.iter() {
            let subscribed = self.topics.ids(&group.subscribed_names()).collect_set();
            for id in partitions {
                let committed = group.offsets.get(id).map(|stored| stored.position().unwrap_or(Offset::ZERO));
                let stored = committed.or_else(|| group.shares.get(id).map(|share| share.state.start));
                if let Some(offset) = stored.or(subscribed.contains(&id.topic).then_some(Offset::ZERO)) {
                    found.push(ReaderPosition { group: name.clone(), partition: *id, offset });
                }
            }
        }
        found
    }
}

/// Returns the offset below which the group `owner` has finished a partition's records, and no other group needs them.
pub fn finished_end(readers: &[ReaderPosition], partition: TopicPartition, owner: &str) -> Offset {
    let of_partition = || readers.iter().filter(|reader| reader.partition == partition);
    match of_partition().any(|reader| *reader.group == *owner) {
        true => of_partition().map(|reader| reader.offset).min().expect("the owner is a reader"),
        false => Offset::ZERO,
    }
}

#[cfg(test)]
mod tests {
    use quire_protocol::{PartitionIndex, TopicId};

    use super::*;

    #[test]
    fn records_are_finished_once_their_owner_and_all_other_readers_have_passed_them() {
        let id = |index| TopicPartition { topic: TopicId([1; 16]), partition: PartitionIndex(index) };
        let readers =
            [("owner", 0, 9), ("alerts", 0, 4), ("owner", 1, 2), ("alerts", 1, 7), ("alerts", 2, 5)].map(
                |(group, index, offset)| ReaderPosition {
                    group: group.into(),
                    partition: id(index),
                    offset: Offset(offset),
                },
            );
        assert_eq!([0, 1, 2].map(|index| finished_end(&readers, id(index), "owner").0), [4, 2, 0]);
    }
}
