//! The steps of one cut. [`super::schedule`] decides which topics it has.
//!
//! ```text
//!  CutPlan ── each CutStep on all brokers ──► a PendingCut for each set of topics ── the heads reach its ends ──► Cut
//! ```
//! A step begins only after every broker has finished the one before. No commit marker is written from the end of the first step until
//! the release, so each transaction is committed everywhere or nowhere. Offsets are noted before ends, so the records that a group has
//! consumed, and those that it produced before its commit, lie below the ends.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quire_protocol::cut::{Cut, PartitionCut, TransactionLinks};
use quire_protocol::{
    BrokerId, LeaderEpoch, OFFSETS_TOPIC, Offset, TRANSACTIONS_TOPIC, TopicId, TopicPartition,
};

use crate::controller::image::Topic;
use crate::controller::{Feature, Image};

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
    pub(super) topics: BTreeSet<TopicId>,
    is_by_set: bool,
}

/// A cut whose records are still being uploaded.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct PendingCut {
    pub(super) cut: Cut,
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
    /// Holds the partition's name.
    #[error("the leader of {0} is not ready")]
    NotReady(String),
    /// Holds the topic's name.
    #[error(
        "a committed transaction still lacks markers for topic \"{0}\"; 'quire transaction list' shows it"
    )]
    Unsettled(String),
    /// A restore would lack records that a group had yet to read.
    #[error("a trim or retention deleted unread records during the cut")]
    Overtaken,
}

impl CutStep {
    /// The steps in their order.
    pub const ALL: [CutStep; 5] =
        [CutStep::Hold, CutStep::NoteOffsets, CutStep::NoteEnds, CutStep::Release, CutStep::Collect];
}

impl CutPlan {
    /// Plans a cut of these archived topics. Fails if one of their partitions, or a coordinator's, has no leader.
    pub(super) fn new(image: &Image, topics: BTreeSet<TopicId>) -> Result<CutPlan, CutError> {
        Ok(CutPlan {
            transactions: coordinators(image, TRANSACTIONS_TOPIC)?,
            groups: coordinators(image, OFFSETS_TOPIC)?,
            partitions: uploading_leaders(image, &topics)?,
            topics,
            is_by_set: image.supports(Feature::TopicSets),
        })
    }

    /// Whether the coordinators report their links. Otherwise all topics form one set.
    pub fn is_by_set(&self) -> bool {
        self.is_by_set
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
                let brokers =
                    self.groups.keys().chain(self.partitions.keys()).chain(self.transactions.keys());
                brokers.map(|id| (*id, Vec::new())).collect()
            }
        }
    }

    /// Fails if a coordinator's notes may be those of a deposed leader, or are incomplete.
    pub(super) fn check_coordinators(
        &self,
        image: &Image,
        reports: &[TransactionLinks],
    ) -> Result<(), CutError> {
        // The topics of those offsets are unknown.
        if reports.iter().any(|report| !report.unsettled.groups.is_empty()) {
            return Err(CutError::Unsettled(OFFSETS_TOPIC.to_owned()));
        }
        let is_unchanged = coordinators(image, TRANSACTIONS_TOPIC)? == self.transactions
            && coordinators(image, OFFSETS_TOPIC)? == self.groups
            && (!self.is_by_set || reports.len() == self.transactions.values().map(Vec::len).sum::<usize>());
        is_unchanged.then_some(()).ok_or(CutError::Changed)
    }

    /// Returns the leader epochs in which the ends were noted.
    pub(super) fn leader_epochs(&self) -> BTreeMap<TopicPartition, LeaderEpoch> {
        self.partitions.values().flatten().copied().collect()
    }
}

impl PendingCut {
    /// Takes a set of topics from the notes, whose groups have only offsets for these topics. `image` must have every change from before
    /// the release.
    pub(super) fn new(
        image: &Image,
        topics: &BTreeSet<TopicId>,
        mut cut: Cut,
        noted_in: &BTreeMap<TopicPartition, LeaderEpoch>,
    ) -> Result<PendingCut, CutError> {
        let awaited = BTreeMap::from_iter(uploading_leaders(image, topics)?.into_values().flatten());
        for (id, epoch) in &awaited {
            if noted_in.get(id) != Some(epoch) {
                return Err(CutError::Changed);
            }
            if !cut.partitions.contains_key(id) {
                return Err(CutError::NotReady(image.partition_name(*id)));
            }
        }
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
        Ok(PendingCut { cut, awaited })
    }

    /// Describes a partition whose head has not reached the cut; `None` once the cut is wholly uploaded. Fails if such a partition has a
    /// new leader epoch, or is no longer uploaded.
    pub(super) fn check(&mut self, image: &Image) -> Result<Option<String>, CutError> {
        let is_unchanged = |(id, epoch): (&TopicPartition, &LeaderEpoch)| {
            image.partition(*id).is_some_and(|partition| partition.leader_epoch == *epoch)
                && image.topic(id.topic).is_some_and(|topic| is_copying(image, topic))
        };
        if !self.awaited.iter().all(is_unchanged) {
            return Err(CutError::Changed);
        }
        self.awaited.retain(|id, _| archived_end(image, *id) < self.cut.partitions[id].end);
        Ok(self.awaited.keys().next().map(|id| describe_wait(image, *id, &self.cut.partitions[id])))
    }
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

/// Returns the leaders of those topics that are being uploaded.
pub(super) fn uploading_leaders(image: &Image, topics: &BTreeSet<TopicId>) -> Result<Leaderships, CutError> {
    let topics = topics.iter().filter_map(|id| image.topic(*id)).filter(|topic| is_copying(image, topic));
    leaderships(image, topics.map(|topic| &**topic))
}

fn coordinators(image: &Image, topic: &str) -> Result<Leaderships, CutError> {
    leaderships(image, image.topic_named(topic).into_iter().map(|topic| &**topic))
}

fn describe_wait(image: &Image, id: TopicPartition, cut: &PartitionCut) -> String {
    let archived = archived_end(image, id);
    let cause = match cut.open.iter().find(|open| open.first_offset == archived) {
        Some(open) => {
            format!("a transaction of producer {} was open there, and must end first", open.producer.id)
        }
        None => "'quire archive status' shows the uploads".to_owned(),
    };
    format!("{} is archived up to offset {archived} of {}; {cause}", image.partition_name(id), cut.end)
}

pub(super) fn is_copying(image: &Image, topic: &Topic) -> bool {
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
