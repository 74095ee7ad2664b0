//! The steps of one restore point.
//!
//! ```text
//!  PointPlan ── each PointStep on all brokers ──► their CutNotes ──► the notes of the cluster
//! ```
//! A step begins only after every broker has finished the one before. No commit marker is written from the end of the first step until
//! the release, so each transaction is committed everywhere or nowhere. Offsets are noted before ends, so the records that a group has
//! consumed, and those that it produced before its commit, lie below the ends.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quire_protocol::cut::{Cut, CutNotes};
use quire_protocol::{
    BrokerId, CollectBTree, LeaderEpoch, OFFSETS_TOPIC, TRANSACTIONS_TOPIC, Timestamp, TopicId,
    TopicPartition,
};

use crate::controller::Image;
use crate::controller::image::Topic;

/// Longest time from the hold to the release, if it delays no commit.
pub const POINT_TIME_MAX: Duration = Duration::from_secs(5);

/// Identifies one attempt at a point. It is random.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PointId(pub u64);

/// The steps of a point, with their numbers on the wire.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PointStep {
    /// Transaction coordinators finish the commits that have begun their markers, and hold back the others.
    Hold = 1,
    /// Every broker begins its notes, with the offsets of its group coordinators.
    NoteOffsets = 2,
    /// Leaders note their high watermarks and open transactions.
    NoteEnds = 3,
    /// Commits go on. It fails if a hold has lapsed, and is also sent after a step has failed.
    Release = 4,
    /// Brokers send their notes, and for the archive upload up to the ends. This comes last, so that no commit waits for large notes.
    Collect = 5,
}

/// The partitions that each broker leads, and their leader epochs.
pub type Leaderships = BTreeMap<BrokerId, Vec<(TopicPartition, LeaderEpoch)>>;

/// The leaders that take part in a point.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PointPlan {
    transactions: Leaderships,
    groups: Leaderships,
    partitions: Leaderships,
    pub(super) topics: BTreeSet<TopicId>,
}

/// Why a point is given up.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PointError {
    /// Holds the partition's name.
    #[error("partition {0} has no leader")]
    NoLeader(String),
    /// The notes may be those of a deposed leader, or a new leader may have other records below the end.
    #[error("a leader or a topic changed during the cut")]
    Changed,
    /// Holds the partition's name.
    #[error("the leader of {0} is not ready")]
    NotReady(String),
    /// Holds the topic's name.
    #[error("a committed transaction still lacks markers for topic \"{0}\"")]
    Unsettled(String),
    /// A restore would lack records that a group had yet to read.
    #[error("a trim or retention deleted unread records during the cut")]
    Overtaken,
}

impl PointStep {
    /// The steps in their order.
    pub const ALL: [PointStep; 5] = [
        PointStep::Hold,
        PointStep::NoteOffsets,
        PointStep::NoteEnds,
        PointStep::Release,
        PointStep::Collect,
    ];
}

impl PointPlan {
    /// Plans a point of these topics, in which the leaders of `partitions` note their ends.
    /// Fails if a coordinator's partition has no leader.
    pub(super) fn new(
        image: &Image,
        topics: BTreeSet<TopicId>,
        partitions: Leaderships,
    ) -> Result<PointPlan, PointError> {
        Ok(PointPlan {
            transactions: coordinators(image, TRANSACTIONS_TOPIC)?,
            groups: coordinators(image, OFFSETS_TOPIC)?,
            partitions,
            topics,
        })
    }

    /// Returns the brokers that get a step, and the partitions that it concerns.
    pub fn requests(&self, step: PointStep) -> Leaderships {
        match step {
            PointStep::Hold | PointStep::Release => self.transactions.clone(),
            PointStep::NoteOffsets => {
                self.requests(PointStep::Collect).into_iter().chain(self.groups.clone()).collect_map()
            }
            PointStep::NoteEnds => self.partitions.clone(),
            PointStep::Collect => {
                let brokers =
                    self.groups.keys().chain(self.partitions.keys()).chain(self.transactions.keys());
                brokers.map(|id| (*id, Vec::new())).collect_map()
            }
        }
    }

    /// Joins the brokers' notes of a point that began at `time`. Fails if a coordinator's are incomplete or may be a deposed leader's.
    pub(super) fn join_notes(
        &self,
        image: &Image,
        time: Timestamp,
        notes: Vec<CutNotes>,
    ) -> Result<CutNotes, PointError> {
        let mut all = CutNotes { cut: Cut { time, ..Cut::default() }, ..CutNotes::default() };
        for CutNotes { cut, links, transactional } in notes {
            all.cut.partitions.extend(cut.partitions);
            all.cut.groups.extend(cut.groups);
            all.links.extend(links);
            all.transactional.extend(transactional);
        }
        // The topics of those offsets are unknown.
        if all.links.iter().any(|report| !report.unsettled.groups.is_empty()) {
            return Err(PointError::Unsettled(OFFSETS_TOPIC.to_owned()));
        }
        let is_unchanged = coordinators(image, TRANSACTIONS_TOPIC)? == self.transactions
            && coordinators(image, OFFSETS_TOPIC)? == self.groups
            && all.links.len() == self.transactions.values().map(Vec::len).sum::<usize>();
        is_unchanged.then_some(all).ok_or(PointError::Changed)
    }

    /// Returns the check that a topic's part of the joined notes counts. `image` must have every change from before the release.
    pub(super) fn topic_check<'a>(
        &self,
        image: &'a Image,
        notes: &CutNotes,
    ) -> impl Fn(&Topic) -> Result<(), PointError> + use<'a> {
        let unsettled = notes.links.iter().flat_map(|it| &it.unsettled.topics).copied().collect_set();
        let planned = self.partitions.values().flatten();
        let planned = planned.map(|(id, epoch)| (*id, (*epoch, notes.cut.partitions.contains_key(id))));
        let planned = planned.collect_map();
        move |topic| {
            if unsettled.contains(&topic.id) {
                return Err(PointError::Unsettled(topic.name.to_string()));
            }
            for (id, epoch) in leaderships(image, [topic].into_iter())?.into_values().flatten() {
                match planned.get(&id).filter(|(planned, _)| *planned == epoch) {
                    Some((_, true)) => {}
                    Some((_, false)) => return Err(PointError::NotReady(image.partition_name(id))),
                    None => return Err(PointError::Changed),
                }
            }
            Ok(())
        }
    }
}

fn coordinators(image: &Image, topic: &str) -> Result<Leaderships, PointError> {
    leaderships(image, image.topic_named(topic).into_iter().map(|topic| &**topic))
}

/// Fails if a partition has no leader.
pub(super) fn leaderships<'a>(
    image: &Image,
    topics: impl Iterator<Item = &'a Topic>,
) -> Result<Leaderships, PointError> {
    let mut all = Leaderships::new();
    for topic in topics {
        for partition in topic.partitions.iter() {
            let id = TopicPartition { topic: topic.id, partition: partition.index };
            let leader = partition.leader.ok_or_else(|| PointError::NoLeader(image.partition_name(id)))?;
            all.entry(leader).or_default().push((id, partition.leader_epoch));
        }
    }
    Ok(all)
}
