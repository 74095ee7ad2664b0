//! The archive's metadata: whether it is enabled, and the head of each archived partition.
//!
//! Heads are not part of [`super::Partition`], because a change there raises the partition epoch, which would fail the leader's
//! proposals of its ISR.

mod policy;
pub(crate) mod wire;

use std::sync::Arc;

use quire_protocol::archive::ArchiveHead;
use quire_protocol::{Offset, Timestamp, TopicId, TopicPartition};

use super::features::Feature;
use super::{Image, Topic};
use crate::shared_map::{Difference, SharedMap};
pub use policy::ArchivePolicy;

/// The [`ArchiveState::cut_time`] of a cluster whose bucket has a catalog that its metadata never had. Only a recovery changes it again.
pub const OUTDATED_CUT_TIME: Timestamp = Timestamp(i64::MIN);

/// The archive's part of the metadata image.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ArchiveState {
    /// Counts the records of heads, and the dropped topics.
    pub revision: u64,
    /// The revision that the newest stored catalog covers; 0 before the first one.
    pub catalog_index: u64,
    /// The time of that catalog's cut: the moment to which a restore would lead.
    pub cut_time: Option<Timestamp>,
    is_enabled: bool,
    heads: SharedMap<TopicPartition, Arc<ArchiveHead>>,
    cuts: SharedMap<TopicPartition, Offset>,
    /// See [`Image::may_leave_disks`].
    local_starts: SharedMap<TopicPartition, Offset>,
    adopting: SharedMap<TopicPartition, ()>,
    /// The revision of each head's last change.
    revisions: SharedMap<TopicPartition, u64>,
    /// The revision at which each topic was dropped.
    removals: SharedMap<TopicId, u64>,
    purged: SharedMap<TopicId, ()>,
}

/// One committed change of the [`ArchiveState`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ArchiveChange {
    /// The topics' settings for the archive take effect.
    Enabled,
    /// New heads. Each ends its partition's [`Image::must_adopt`]; one of generation 0 does only that.
    Heads(Vec<(TopicPartition, ArchiveHead)>),
    /// New heads without the offsets that a return drops. Their partitions lose their stored cuts.
    Rewound(Vec<(TopicPartition, ArchiveHead)>),
    /// A catalog is in the bucket.
    CatalogStored {
        /// The revision that it covers.
        index: u64,
        /// The partitions of compacted topics whose cut has risen.
        cuts: Vec<(TopicPartition, Offset)>,
        /// The time of its cut.
        cut_time: Option<Timestamp>,
    },
    /// A partition's replicas may delete their copies of the records below this offset.
    LocalStartAnnounced(TopicPartition, Offset),
    /// A topic loses its heads, and its objects must be removed.
    Dropped(TopicId),
    /// A dropped topic's objects must be removed even if a restore point needs them.
    Purged(TopicId),
    /// A topic's objects are removed.
    Removed(TopicId),
}

impl Image {
    /// The state of the archive; `None` until it is enabled.
    pub fn archive(&self) -> Option<&ArchiveState> {
        self.archive.is_enabled.then_some(&self.archive)
    }

    /// Whether the cluster started from copies that are older than its archive, and so must not change the bucket.
    pub fn is_behind_archive(&self) -> bool {
        self.archive.cut_time == Some(OUTDATED_CUT_TIME)
    }

    /// A partition's head; `None` before its first upload or trim.
    pub fn archive_head(&self, id: TopicPartition) -> Option<&Arc<ArchiveHead>> {
        self.archive.heads.get(&id)
    }

    /// The heads that were added, changed or dropped since `earlier`. Unchanged heads cost nothing.
    pub fn archive_head_changes<'a>(
        &'a self,
        earlier: &'a Image,
    ) -> impl Iterator<Item = Difference<'a, TopicPartition, Arc<ArchiveHead>>> {
        earlier.archive.heads.diff(&self.archive.heads)
    }

    /// The partitions whose head, stored cut or [`Image::must_adopt`] changed since `earlier`. One may appear more than once.
    pub fn archive_changes<'a>(&'a self, earlier: &'a Image) -> impl Iterator<Item = TopicPartition> {
        let cuts = earlier.archive.cuts.diff(&self.archive.cuts).map(|it| *it.key);
        let adopting = earlier.archive.adopting.diff(&self.archive.adopting).map(|it| *it.key);
        self.archive_head_changes(earlier).map(|it| *it.key).chain(cuts).chain(adopting)
    }

    /// The topics that have an [`Image::archive_policy`], by name.
    pub fn archived_topics(&self) -> impl Iterator<Item = &Arc<Topic>> {
        self.topics_requesting_archive().take_while(|_| self.archive.is_enabled)
    }

    /// Whether the bucket may have a newer manifest than the head names, because the cluster was recovered from one broker.
    pub fn must_adopt(&self, id: TopicPartition) -> bool {
        self.archive.adopting.contains_key(&id)
    }

    /// Whether the local retention may delete a partition's records below `end`. The leader first announces that to the controller, which
    /// orders it with a change that needs every record on disk. While a broker cannot announce, the controller allows no such change.
    pub fn may_leave_disks(&self, id: TopicPartition, end: Offset) -> bool {
        let announced = self.archive.local_starts.get(&id).copied().unwrap_or_default();
        !self.supports(Feature::LocalStarts) || end <= announced.max(self.archive_start(id))
    }

    /// Whether the local retention may have deleted records that the archive still has, or may do so without another announcement.
    pub(crate) fn may_have_left_disks(&self, id: TopicPartition) -> bool {
        !self.supports(Feature::LocalStarts)
            || self.archive.local_starts.get(&id).is_some_and(|announced| *announced > self.archive_start(id))
    }

    fn archive_start(&self, id: TopicPartition) -> Offset {
        self.archive_head(id).map_or(Offset::ZERO, |head| head.start)
    }

    /// The end of a compacted topic's partition in the newest stored cut.
    pub fn stored_cut(&self, id: TopicPartition) -> Option<Offset> {
        self.archive.cuts.get(&id).copied()
    }

    /// The [`ArchiveState::revision`] of a head's last change; 0 without a head.
    pub fn archive_head_index(&self, id: TopicPartition) -> u64 {
        self.archive.revisions.get(&id).copied().unwrap_or(0)
    }

    /// The topics whose objects must be removed once no catalog needs them: they were deleted, or their archive was turned off.
    pub fn archive_removals(&self) -> impl Iterator<Item = TopicId> {
        self.archive.removals.keys().copied()
    }

    /// Whether one of [`Image::archive_removals`] waits for the restore points that have the topic. A topic that still exists does not,
    /// because it cannot be archived again until then.
    pub fn keeps_for_restore_points(&self, topic: TopicId) -> bool {
        self.replicated_topic(topic).is_none() && !self.archive.purged.contains_key(&topic)
    }

    /// Whether the topic's objects still await their removal, which would also remove new ones.
    pub fn awaits_archive_removal(&self, topic: TopicId) -> bool {
        self.archive.removals.contains_key(&topic)
    }

    pub(crate) fn apply_archive_change(&mut self, change: &ArchiveChange) {
        let state = &mut self.archive;
        match change {
            ArchiveChange::Enabled => state.is_enabled = true,
            ArchiveChange::Heads(heads) => {
                state.revision += 1;
                for (id, head) in heads {
                    state.adopting.remove(id);
                    if head.generation > 0 {
                        state.revisions.insert(*id, state.revision);
                        state.heads.insert(*id, Arc::new(head.clone()));
                    }
                }
            }
            ArchiveChange::Rewound(heads) => {
                for (id, _) in heads {
                    state.cuts.remove(id);
                }
                self.apply_archive_change(&ArchiveChange::Heads(heads.clone()));
            }
            ArchiveChange::CatalogStored { index, cuts, cut_time } => {
                state.cut_time = *cut_time;
                state.catalog_index = *index;
                for (id, end) in cuts {
                    state.cuts.insert(*id, *end);
                }
            }
            ArchiveChange::LocalStartAnnounced(id, start) => _ = state.local_starts.insert(*id, *start),
            ArchiveChange::Dropped(topic) => {
                state.revision += 1;
                state.removals.insert(*topic, state.revision);
                for id in
                    self.replicated_topic(*topic).cloned().iter().flat_map(|topic| topic.partition_ids())
                {
                    self.archive.heads.remove(&id);
                    self.archive.revisions.remove(&id);
                    self.archive.cuts.remove(&id);
                    self.archive.local_starts.remove(&id);
                    self.archive.adopting.remove(&id);
                }
            }
            ArchiveChange::Purged(topic) => _ = state.purged.insert(*topic, ()),
            ArchiveChange::Removed(topic) => {
                state.removals.remove(topic);
                state.purged.remove(topic);
            }
        }
    }

    /// Stops the compaction of a soft-deleted topic, because the next catalogs have no cut for it.
    pub(crate) fn forget_stored_cuts(&mut self, topic: TopicId) {
        for id in self.replicated_topic(topic).cloned().iter().flat_map(|topic| topic.partition_ids()) {
            self.archive.cuts.remove(&id);
        }
    }

    /// Makes all brokers agree with one that was rolled back, whose snapshots lack the announcements.
    pub(crate) fn forget_local_starts(&mut self) {
        self.archive.local_starts = SharedMap::default();
    }

    /// Pauses uploads and deletion, because the lost controllers may have committed later heads and catalogs.
    pub(crate) fn recover_archive(&mut self) {
        let archived = self.replicated_topics().filter(|topic| self.is_archived(topic));
        self.archive.adopting = archived.flat_map(|topic| topic.partition_ids()).map(|id| (id, ())).collect();
        self.archive.catalog_index = 0;
        self.archive.cut_time.take_if(|time| *time == OUTDATED_CUT_TIME);
    }
}
