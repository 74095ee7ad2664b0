//! Decides the cuts that the active controller takes.
//!
//! ```text
//!  CutPlan ── each CutStep on all brokers ──► PendingCut ── the heads reach its ends ──► Cut
//! ```
//! A step begins only after every broker has finished the one before. No commit marker is written from the end of the first step until
//! the release, so each transaction is committed everywhere or nowhere. Offsets are noted before ends, so the records that a group has
//! consumed, and those that it produced before its commit, lie below the ends.

use std::collections::BTreeMap;
use std::time::Duration;

use quire_protocol::cut::{Cut, PartitionCut};
use quire_protocol::{
    BrokerId, LeaderEpoch, OFFSETS_TOPIC, Offset, TRANSACTIONS_TOPIC, Timestamp, TopicPartition,
};

use crate::controller::Image;
use crate::controller::image::Topic;

/// Longest time from the hold to the release, if it delays no commit.
pub const CUT_TIME_MAX: Duration = Duration::from_secs(5);

/// Identifies one attempt at a cut. It is random.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CutId(pub u64);

/// The steps of a cut, with their numbers on the wire.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CutStep {
    /// Transaction coordinators finish the commits that have begun their markers, and hold back the others.
    Hold = 1,
    /// Every broker begins its notes, with the offsets of its group coordinators.
    NoteOffsets = 2,
    /// Leaders note their high watermarks and open transactions.
    NoteEnds = 3,
    /// Commits go on. It fails if a hold has lapsed, and is also sent after a step has failed.
    Release = 4,
    /// Brokers send their notes, and upload up to the ends. This comes last, so that no commit waits for large notes.
    Collect = 5,
}

/// The partitions that each broker leads, and their leader epochs.
pub type Leaderships = BTreeMap<BrokerId, Vec<(TopicPartition, LeaderEpoch)>>;

/// The leaders that take part in a cut.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CutPlan {
    transactions: Leaderships,
    groups: Leaderships,
    partitions: Leaderships,
}

/// A cut whose records are still being uploaded.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PendingCut {
    cut: Cut,
    /// The partitions whose heads have not reached the cut, and the leader epochs in which their ends were noted.
    awaited: BTreeMap<TopicPartition, LeaderEpoch>,
}

/// Why a cut is given up.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CutError {
    /// Holds the partition's name.
    #[error("partition {0} has no leader")]
    NoLeader(String),
    /// The notes may be those of a deposed leader, or a new leader may have other records below the end.
    #[error("a leader or an archived topic changed during the cut")]
    Changed,
}

impl CutStep {
    /// The steps in their order.
    pub const ALL: [CutStep; 5] =
        [CutStep::Hold, CutStep::NoteOffsets, CutStep::NoteEnds, CutStep::Release, CutStep::Collect];
}

impl CutPlan {
    /// Plans a cut of the topics that are being uploaded.
    ///
    /// # Errors
    /// If one of their partitions, or a coordinator's, has no leader.
    pub fn new(image: &Image) -> Result<CutPlan, CutError> {
        let internal = |name| leaderships(image, image.topic_named(name).into_iter().map(|topic| &**topic));
        Ok(CutPlan {
            transactions: internal(TRANSACTIONS_TOPIC)?,
            groups: internal(OFFSETS_TOPIC)?,
            partitions: leaderships(image, archived(image).filter(|topic| is_copying(image, topic)))?,
        })
    }

    /// Returns the brokers that get a step, and the partitions that it concerns.
    pub fn requests(&self, step: CutStep) -> Leaderships {
        match step {
            CutStep::Hold | CutStep::Release => self.transactions.clone(),
            CutStep::NoteOffsets => {
                self.requests(CutStep::Collect).into_iter().chain(self.groups.clone()).collect()
            }
            CutStep::NoteEnds => self.partitions.clone(),
            CutStep::Collect => {
                self.groups.keys().chain(self.partitions.keys()).map(|id| (*id, Vec::new())).collect()
            }
        }
    }

    /// Merges the brokers' notes of a cut that began at `time`. `image` must have every change from before the release.
    ///
    /// # Errors
    /// If the plan no longer fits the image, or the notes lack a partition.
    pub fn finish(self, image: &Image, time: Timestamp, notes: Vec<Cut>) -> Result<PendingCut, CutError> {
        if CutPlan::new(image)? != self {
            return Err(CutError::Changed);
        }
        let mut cut = Cut { time, ..Cut::default() };
        for note in notes {
            cut.partitions.extend(note.partitions);
            cut.groups.extend(note.groups);
        }
        let awaited: BTreeMap<_, _> = self.partitions.into_values().flatten().collect();
        if !awaited.keys().eq(cut.partitions.keys()) {
            return Err(CutError::Changed);
        }
        // A topic whose uploads are turned off ends with its archive, and so do the groups that read it.
        for topic in archived(image).filter(|topic| !is_copying(image, topic)) {
            for partition in topic.partitions.iter() {
                let id = TopicPartition { topic: topic.id, partition: partition.index };
                cut.partitions.insert(id, PartitionCut { end: archived_end(image, id), open: Vec::new() });
            }
        }
        for (id, committed) in cut.groups.values_mut().flat_map(|group| &mut group.offsets) {
            if !awaited.contains_key(id) {
                committed.offset = committed.offset.min(archived_end(image, *id));
            }
        }
        Ok(PendingCut { cut, awaited })
    }
}

impl PendingCut {
    /// Returns a partition whose head has not reached the cut, or `None` once the cut is wholly uploaded.
    ///
    /// # Errors
    /// If such a partition has a new leader epoch, or is no longer uploaded.
    pub fn check(&mut self, image: &Image) -> Result<Option<(TopicPartition, &PartitionCut)>, CutError> {
        let is_unchanged = |(id, epoch): (&TopicPartition, &LeaderEpoch)| {
            image.partition(*id).is_some_and(|partition| partition.leader_epoch == *epoch)
                && image.topic(id.topic).is_some_and(|topic| is_copying(image, topic))
        };
        if !self.awaited.iter().all(is_unchanged) {
            return Err(CutError::Changed);
        }
        self.awaited.retain(|id, _| archived_end(image, *id) < self.cut.partitions[id].end);
        Ok(self.awaited.keys().next().map(|id| (*id, &self.cut.partitions[id])))
    }

    /// Returns the cut, without the groups' offsets for other partitions.
    pub fn into_cut(mut self) -> Cut {
        self.cut.retain(|_, _| true);
        self.cut
    }
}

/// Returns the time between two cuts: the shortest interval of an archived topic. `None` without such a topic.
pub fn cut_interval(image: &Image) -> Option<Duration> {
    archived(image).filter_map(|topic| Some(image.archive_policy(topic)?.interval)).min()
}

/// Removes the partitions whose archives were deleted after the cut.
pub fn carry_forward(cut: &mut Cut, image: &Image) {
    cut.retain(|id, partition| {
        image.topic(id.topic).is_some_and(|topic| image.archive_policy(topic).is_some())
            && partition.end <= archived_end(image, id)
    });
}

/// Whether records that a group had yet to read at the cut were deleted between two images.
pub fn is_overtaken(cut: &Cut, before: &Image, after: &Image) -> bool {
    let committed = cut.groups.values().flat_map(|group| &group.offsets).map(|(id, it)| (id, it.offset));
    // A group may have made its first commit after the cut. The cut has no log starts, so this covers only a partition's first trim.
    committed.chain(cut.partitions.keys().map(|id| (id, Offset::ZERO))).any(|(id, next)| {
        cut.partitions.get(id).is_some_and(|partition| next < partition.end)
            && (archived_start(before, *id)..archived_start(after, *id)).contains(&next)
    })
}

/// Returns the start of a partition's head; 0 without one.
pub fn archived_start(image: &Image, id: TopicPartition) -> Offset {
    image.archive_head(id).map_or(Offset::ZERO, |head| head.start)
}

fn archived(image: &Image) -> impl Iterator<Item = &Topic> {
    image.archived_topics().map(|topic| &**topic)
}

fn is_copying(image: &Image, topic: &Topic) -> bool {
    image.archive_policy(topic).is_some_and(|policy| policy.is_copying)
}

fn archived_end(image: &Image, id: TopicPartition) -> Offset {
    image.archive_head(id).map_or(Offset::ZERO, |head| head.end)
}

fn leaderships<'a>(image: &Image, topics: impl Iterator<Item = &'a Topic>) -> Result<Leaderships, CutError> {
    let mut all = Leaderships::new();
    for topic in topics {
        for partition in topic.partitions.iter() {
            let id = TopicPartition { topic: topic.id, partition: partition.index };
            let leader = partition.leader.ok_or_else(|| CutError::NoLeader(image.partition_name(id)))?;
            all.entry(leader).or_default().push((id, partition.leader_epoch));
        }
    }
    Ok(all)
}
