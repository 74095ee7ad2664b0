//! Mirrored topics: their source, their state, and the facts about each partition that must survive its leader.
//!
//! ```text
//! start ──► Copying ── promote ──► Promoting ── every leader has reported its promotion offset ──► Writable
//!              ▲
//!              └── the records that only this cluster has are saved ── Returning ◄── a topic whose mirror was promoted elsewhere
//! ```
//!
//! A record holds a change and never a whole mirror, so its size does not depend on the halts and gaps that are stored.

mod copied_topics;
mod selection;
mod stored_point;
mod wire;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use quire_protocol::{LeaderEpoch, Offset, PartitionIndex, ProducerId, Timestamp, TopicId, limits};

use super::Topic;
use crate::shared_map::SharedMap;
pub use copied_topics::{CopiedTopic, CopyNote};
pub use selection::Selection;
pub use stored_point::{MirrorPoint, PointEnd};

/// The most truncations that are kept besides the last. A replica that has missed more can keep dropped records.
const EARLIER_TRUNCATIONS_MAX: usize = 8;

/// The source and the state of a mirrored topic. It stays after the promotion.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct TopicMirror {
    /// The name of the source's section in the brokers' configuration.
    pub source: Arc<str>,
    /// The source's cluster id.
    pub cluster_id: Arc<str>,
    /// The topic's id at the source, if the source has topic ids.
    pub topic_id: Option<TopicId>,
    /// How far the topic is on its way to being writable.
    pub state: MirrorState,
    /// Whether the promotion was made without the source.
    pub is_forced: bool,
    /// When the topic was created here, or began to copy after its return.
    pub started_at: Timestamp,
    /// The partitions about which something is stored.
    pub partitions: SharedMap<PartitionIndex, Arc<PartitionMirror>>,
    /// `None` if the mirror was stored below feature level 4, and has not been started again.
    pub tracking: Option<Arc<SourceTracking>>,
    /// `None` if the source serves no restore points, or the promotion did not go back to one.
    pub point: Option<Arc<MirrorPoint>>,
    /// Whether the topic was here before its mirror. Offsets that were committed before `started_at` then give way to the source's.
    pub has_returned: bool,
}

/// The state of a mirrored topic. It only moves forwards, until a return replaces the mirror.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub enum MirrorState {
    /// The topic refuses producers, and waits to become the mirror of its former standby. Its open transactions still get their markers.
    Returning,
    /// Leaders copy from the source, and refuse producers.
    #[default]
    Copying,
    /// Copying is fenced. Leaders complete their logs, and report their promotion offsets.
    Promoting,
    /// The topic is like any other.
    Writable,
}

/// The stored facts about one mirrored partition.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct PartitionMirror {
    /// Why copying has stopped.
    pub halt: Option<Halt>,
    /// The offset of a halt that an operator has accepted, until the leader reports its gap.
    pub accepted_at: Option<Offset>,
    /// The accepted gaps, oldest first. Beyond [`limits::MIRROR_GAPS_MAX`], the two oldest are joined.
    pub gaps: Vec<Gap>,
    /// The last reported time at which the copy was complete.
    pub caught_up_at: Option<Timestamp>,
    /// The source's last known end. In a planned promotion it is exact, and the leader bridges to it.
    pub source_end: Option<Offset>,
    /// The first offset of the records that are produced here.
    pub promotion_offset: Option<Offset>,
    /// The producers and first offsets of the transactions that the promotion aborted; at most [`limits::MIRROR_ABORTED_MAX`].
    pub aborted: Vec<(ProducerId, Offset)>,
    /// The last truncation, by a promotion or a return. It stays, because a replica may come back at any time.
    pub truncation: Option<Truncation>,
    /// Earlier truncations that began at lower offsets, oldest first. A replica may have missed those too.
    pub earlier_truncations: Vec<Truncation>,
}

/// Committed offsets that every replica drops before it leads or follows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Truncation {
    /// Frames of this leader epoch and later ones were written afterwards, and stay.
    pub leader_epoch: LeaderEpoch,
    /// The offsets, up to the leader's log end.
    pub offsets: Range<Offset>,
    /// Whether this mirror's promotion made it.
    pub is_by_promotion: bool,
}

/// Why a partition cannot be copied exactly.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Halt {
    /// The cause.
    pub kind: HaltKind,
    /// The first offset that was not copied.
    pub offset: Offset,
    /// The sentence for operators.
    pub message: String,
}

/// Offsets in which the copy may lack records.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Gap {
    /// The cause.
    pub kind: HaltKind,
    pub offsets: Range<Offset>,
}

/// The cause of a halt. The numbers are stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum HaltKind {
    /// The source deleted records before they were copied.
    Trimmed = 1,
    /// The source may have removed tombstones or markers before they were copied.
    Compacted = 2,
    /// The source has another history than the one that was copied.
    Diverged = 3,
    /// The source's topic was deleted and created again.
    TopicReplaced = 4,
    /// The source no longer has the topic.
    TopicDeleted = 5,
    /// The source's address leads to another cluster.
    OtherCluster = 6,
    /// A batch is damaged, too large, or in an old format.
    InvalidBatch = 7,
    /// The source no longer compacts the topic, so it keeps records that the mirror removes.
    CompactionEnded = 8,
    /// The mirror was deleted with the source's topic. The halt's offset is that of its last restore point.
    DeletionFollowed = 9,
}

/// A fact about a mirrored partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MirrorEvent {
    /// Copying has stopped. A partition keeps its first halt.
    Halted(Halt),
    /// Copying continues after an accepted gap.
    Gap(Gap),
    /// The copy was complete at this time.
    CaughtUp(Timestamp),
    /// The source's log ended here.
    SourceEnd(Offset),
    /// The leader is about to abort these transactions. The first report counts, because a later leader finds only the rest.
    Aborting(Vec<(ProducerId, Offset)>),
    /// The log goes back. The controller then begins the truncation's leader epoch.
    Truncated(Truncation),
    /// The log is committed up to this promotion offset.
    Promoted(Offset),
}

/// A committed change of one topic's mirror.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MirrorChange {
    /// The topic is a mirror. It was created in the same decision, or its return begins or is cancelled.
    Started(TopicMirror),
    /// The halts of these partitions have ended. Those that leave a gap were accepted.
    Resumed(Vec<PartitionIndex>),
    /// These facts are stored.
    Reported(Vec<(PartitionIndex, MirrorEvent)>),
    /// The promotion has begun.
    Promoting {
        /// Whether the source was not asked.
        is_forced: bool,
    },
    /// The promotion is complete.
    Writable,
    /// The source's settings or the prefix have changed.
    Tracked(Arc<SourceTracking>),
    /// The restore point was replaced or removed.
    Point(Option<Arc<MirrorPoint>>),
    /// The returning topic began to copy at this time.
    Returned(Timestamp),
}

impl Topic {
    /// The state of the topic's mirror. A topic without one is writable.
    pub fn mirror_state(&self) -> MirrorState {
        self.mirror.as_ref().map_or(MirrorState::Writable, |mirror| mirror.state)
    }

    /// The topic's mirror, until the topic is writable.
    pub fn active_mirror(&self) -> Option<&Arc<TopicMirror>> {
        self.mirror.as_ref().filter(|mirror| mirror.state != MirrorState::Writable)
    }
}

impl TopicMirror {
    /// The stored facts about a partition.
    pub fn partition(&self, index: PartitionIndex) -> &PartitionMirror {
        static NOTHING: PartitionMirror = PartitionMirror {
            halt: None,
            accepted_at: None,
            gaps: Vec::new(),
            caught_up_at: None,
            source_end: None,
            promotion_offset: None,
            aborted: Vec::new(),
            truncation: None,
            earlier_truncations: Vec::new(),
        };
        self.partitions.get(&index).map_or(&NOTHING, |partition| partition)
    }

    /// The halted partitions, in order.
    pub fn halts(&self) -> impl Iterator<Item = (PartitionIndex, &Halt)> {
        self.partitions.iter().filter_map(|(index, partition)| Some((*index, partition.halt.as_ref()?)))
    }

    pub(crate) fn has_promotion_offsets(&self, topic: &Topic) -> bool {
        topic.partitions.iter().all(|it| self.partition(it.index).promotion_offset.is_some())
    }

    pub(crate) fn apply(&mut self, change: &MirrorChange) {
        match change {
            MirrorChange::Started(mirror) => self.clone_from(mirror),
            MirrorChange::Resumed(indexes) => {
                for index in indexes {
                    self.change_partition(*index, PartitionMirror::resume);
                }
            }
            MirrorChange::Reported(events) => {
                for (index, event) in events {
                    self.change_partition(*index, |partition| partition.store(event.clone()));
                }
            }
            MirrorChange::Promoting { is_forced } => {
                (self.state, self.is_forced) = (MirrorState::Promoting, *is_forced)
            }
            MirrorChange::Writable => self.state = MirrorState::Writable,
            MirrorChange::Tracked(tracking) => self.tracking = Some(tracking.clone()),
            MirrorChange::Point(point) => self.point.clone_from(point),
            MirrorChange::Returned(at) => {
                (self.state, self.started_at, self.has_returned) = (MirrorState::Copying, *at, true)
            }
        }
    }

    pub(crate) fn change_partition(
        &mut self,
        index: PartitionIndex,
        change: impl FnOnce(&mut PartitionMirror),
    ) {
        let mut partition = self.partition(index).clone();
        change(&mut partition);
        self.partitions.insert(index, Arc::new(partition));
    }
}

impl PartitionMirror {
    /// After the promotion, returns an offset before which the log is a copy. It is the first other one, unless too many transactions were
    /// aborted to list them.
    pub fn copied_end(&self) -> Option<Offset> {
        let promoted_at = self.promotion_offset?;
        Some(match self.aborted.first().filter(|_| self.aborted.len() >= limits::MIRROR_ABORTED_MAX) {
            Some((_, oldest)) => *oldest,
            // Their markers follow the copied records.
            None => Offset(promoted_at.0.saturating_sub(self.aborted.len() as u64)),
        })
    }

    fn resume(&mut self) {
        if let Some(halt) = self.halt.take().filter(|halt| halt.kind.leaves_gap()) {
            self.accepted_at = Some(halt.offset);
        }
    }

    pub(crate) fn store(&mut self, event: MirrorEvent) {
        match event {
            MirrorEvent::Halted(halt) => self.halt = Some(halt),
            MirrorEvent::Gap(gap) => self.store_gap(gap),
            MirrorEvent::CaughtUp(at) => self.caught_up_at = Some(at),
            MirrorEvent::SourceEnd(end) => self.source_end = Some(end),
            MirrorEvent::Aborting(transactions) => self.aborted = transactions,
            MirrorEvent::Truncated(truncation) => self.store_truncation(truncation),
            MirrorEvent::Promoted(offset) => self.promotion_offset = Some(offset),
        }
    }

    fn store_truncation(&mut self, truncation: Truncation) {
        let start = truncation.offsets.start;
        self.earlier_truncations.extend(self.truncation.replace(truncation));
        // The new truncation also drops the frames of those that began at or after its start.
        self.earlier_truncations.retain(|earlier| earlier.offsets.start < start);
        if self.earlier_truncations.len() > EARLIER_TRUNCATIONS_MAX {
            self.earlier_truncations.remove(0);
        }
    }

    fn store_gap(&mut self, gap: Gap) {
        self.accepted_at = None;
        if !self.gaps.contains(&gap) {
            self.gaps.push(gap);
        }
        if self.gaps.len() > limits::MIRROR_GAPS_MAX {
            let (oldest, next) = (self.gaps.remove(0).offsets, &mut self.gaps[0].offsets);
            *next = oldest.start.min(next.start)..oldest.end.max(next.end);
        }
    }
}

impl MirrorEvent {
    /// Cuts the event to the size that is sent and stored.
    pub(crate) fn bounded(mut self) -> MirrorEvent {
        match &mut self {
            MirrorEvent::Halted(Halt { message, .. }) => {
                message.truncate(message.floor_char_boundary(limits::ERROR_TEXT_BYTES_MAX));
            }
            MirrorEvent::Aborting(transactions) => transactions.truncate(limits::MIRROR_ABORTED_MAX),
            _ => {}
        }
        self
    }
}

impl HaltKind {
    /// Every kind.
    pub const ALL: [HaltKind; 9] = [
        HaltKind::Trimmed,
        HaltKind::Compacted,
        HaltKind::Diverged,
        HaltKind::TopicReplaced,
        HaltKind::TopicDeleted,
        HaltKind::OtherCluster,
        HaltKind::InvalidBatch,
        HaltKind::CompactionEnded,
        HaltKind::DeletionFollowed,
    ];

    /// The name that clients receive.
    pub fn name(self) -> &'static str {
        match self {
            HaltKind::Trimmed => "trimmed",
            HaltKind::Compacted => "compacted",
            HaltKind::Diverged => "diverged",
            HaltKind::TopicReplaced => "topic_replaced",
            HaltKind::TopicDeleted | HaltKind::DeletionFollowed => "topic_deleted",
            HaltKind::OtherCluster => "other_cluster",
            HaltKind::InvalidBatch => "invalid_batch",
            HaltKind::CompactionEnded => "compaction_ended",
        }
    }

    /// Whether the source has deleted the copied topic.
    pub fn is_deletion(self) -> bool {
        matches!(self, HaltKind::TopicDeleted | HaltKind::TopicReplaced | HaltKind::DeletionFollowed)
    }

    /// Whether copying continues only once an operator accepts the loss.
    pub fn leaves_gap(self) -> bool {
        matches!(self, HaltKind::Trimmed | HaltKind::Compacted)
    }

    /// Whether a repeated start ends a halt of this kind.
    pub fn can_resume(self, accepts_gaps: bool) -> bool {
        !matches!(self, HaltKind::Diverged | HaltKind::TopicReplaced) && (accepts_gaps || !self.leaves_gap())
    }
}

/// The facts by which a mirror notices changes at its source.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct SourceTracking {
    /// The shortest prefix by which a start selected the topic. It is empty for all topics.
    pub prefix: Option<String>,
    /// The source's settings when they were last read, as a mirror copies them.
    pub settings: BTreeMap<String, String>,
    /// Those of the settings that the source's topic has as defaults.
    pub inherited: BTreeSet<String>,
}

impl Topic {
    /// The prefix by which a start or a return selected the topic, until it is writable.
    pub fn started_prefix(&self) -> Option<&str> {
        self.active_mirror()?.tracking.as_ref()?.prefix.as_deref()
    }
}
