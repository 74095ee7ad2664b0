//! A restore point of the archive, until the heads have reached its ends.

use std::collections::{BTreeMap, BTreeSet};

use quire_protocol::cut::{Cut, PartitionCut};
use quire_protocol::{CollectBTree, LeaderEpoch, Offset, TopicId, TopicPartition};

use super::{Leaderships, PointError, leaderships};
use crate::controller::Image;
use crate::controller::image::Topic;

/// A point whose records are still being uploaded.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct PendingPoint {
    pub(super) cut: Cut,
    /// The partitions whose heads have not reached the point, and the leader epochs in which their ends were noted.
    awaited: BTreeMap<TopicPartition, LeaderEpoch>,
}

impl PendingPoint {
    /// Takes a set of topics from the checked notes, whose groups have only offsets for these topics.
    pub(super) fn new(
        image: &Image,
        topics: &BTreeSet<TopicId>,
        mut cut: Cut,
    ) -> Result<PendingPoint, PointError> {
        let awaited = uploading_leaders(image, topics)?.into_values().flatten().collect_map();
        // A topic whose uploads are turned off ends with its archive, and so do the groups that read it.
        let stopped = topics.iter().filter_map(|id| image.topic(*id)).filter(|it| !is_copying(image, it));
        for id in stopped.flat_map(|topic| topic.partition_ids()) {
            cut.partitions.insert(id, PartitionCut { end: archived_end(image, id), open: Vec::new() });
        }
        for (id, committed) in cut.groups.values_mut().flat_map(|group| &mut group.offsets) {
            if !awaited.contains_key(id) {
                committed.offset = committed.offset.min(archived_end(image, *id));
            }
        }
        cut.retain(|_, _| true);
        Ok(PendingPoint { cut, awaited })
    }

    /// Describes a partition whose head has not reached the point; `None` once it is wholly uploaded. Fails if such a partition has a
    /// new leader epoch, or is no longer uploaded.
    pub(super) fn check(&mut self, image: &Image) -> Result<Option<String>, PointError> {
        let is_unchanged = |(id, epoch): (&TopicPartition, &LeaderEpoch)| {
            image.partition(*id).is_some_and(|partition| partition.leader_epoch == *epoch)
                && image.topic(id.topic).is_some_and(|topic| is_copying(image, topic))
        };
        let is_rewound = |(id, cut): (&TopicPartition, &PartitionCut)| {
            image.truncation_by_return(*id).is_some()
                && !self.awaited.contains_key(id)
                && archived_end(image, *id) < cut.end
        };
        if !self.awaited.iter().all(is_unchanged) || self.cut.partitions.iter().any(is_rewound) {
            return Err(PointError::Changed);
        }
        self.awaited.retain(|id, _| archived_end(image, *id) < self.cut.partitions[id].end);
        Ok(self.awaited.keys().next().map(|id| describe_wait(image, *id, &self.cut.partitions[id])))
    }
}

/// Removes the partitions whose archives were deleted after the point. One that a return has rewound stays, with its earlier head.
pub fn carry_forward(cut: &mut Cut, image: &Image) {
    cut.retain(|id, partition| {
        let dropped_to =
            image.truncation_by_return(id).map_or(Offset::ZERO, |truncation| truncation.offsets.end);
        image.topic(id.topic).is_some_and(|topic| image.archive_policy(topic).is_some())
            && partition.end <= archived_end(image, id).max(dropped_to)
    });
}

/// Whether records that a group had yet to read at the point were deleted between two images.
pub fn is_overtaken(cut: &Cut, before: &Image, after: &Image) -> bool {
    let committed = cut.groups.values().flat_map(|group| &group.offsets).map(|(id, it)| (id, it.offset));
    // A group may have made its first commit after the point. The point has no log starts, so this covers only a partition's first trim.
    committed.chain(cut.partitions.keys().map(|id| (id, Offset::ZERO))).any(|(id, next)| {
        cut.partitions.get(id).is_some_and(|partition| next < partition.end)
            && (archived_start(before, *id)..archived_start(after, *id)).contains(&next)
    })
}

/// Returns the start of a partition's head; 0 without one.
pub fn archived_start(image: &Image, id: TopicPartition) -> Offset {
    image.archive_head(id).map_or(Offset::ZERO, |head| head.start)
}

/// Returns the leaders of those topics that are being uploaded.
pub(super) fn uploading_leaders(
    image: &Image,
    topics: &BTreeSet<TopicId>,
) -> Result<Leaderships, PointError> {
    let topics = topics.iter().filter_map(|id| image.topic(*id)).filter(|topic| is_copying(image, topic));
    leaderships(image, topics.map(|topic| &**topic))
}

fn describe_wait(image: &Image, id: TopicPartition, cut: &PartitionCut) -> String {
    let archived = archived_end(image, id);
    let cause = match cut.open.iter().find(|open| open.first_offset == archived) {
        Some(open) => {
            format!("a transaction of producer {} was open there, and must end first", open.producer.id)
        }
        None => "the archive's status shows the uploads".to_owned(),
    };
    format!("{} is archived up to offset {archived} of {}; {cause}", image.partition_name(id), cut.end)
}

pub(super) fn is_copying(image: &Image, topic: &Topic) -> bool {
    image.archive_policy(topic).is_some_and(|policy| policy.is_copying)
}

fn archived_end(image: &Image, id: TopicPartition) -> Offset {
    image.archive_head(id).map_or(Offset::ZERO, |head| head.end)
}
