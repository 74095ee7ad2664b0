//! The requests and reports that change mirrors. [`super::image::mirrors`] has their states.

mod copied_topics;
mod decide;
mod returning;
mod selection;
mod stored_point;
mod tracking;
mod wire;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use quire_protocol::{LeaderEpoch, Offset, PartitionIndex, TopicId, TopicPartition};

use super::CreateTopic;
use super::archive::HeadProposal;
use super::image::mirrors::{CopyNote, MirrorEvent, MirrorPoint, Selection};
use super::image::soft_deletion::TopicSize;
pub(super) use decide::{check_alteration, decide, report};

/// Producer ids continue at a random point of this range once a cluster has a mirror, because its source also counts from 0.
/// The range ends where JavaScript's numbers are still exact.
///
/// Producers that got an id earlier keep it, and may share it with copied batches. That is safe: copied batches are not part of the
/// producer state, and every copied transaction has ended before the topic becomes writable.
pub const DISTANT_PRODUCER_IDS: Range<u64> = 1 << 48..1 << 52;

/// A leader's report about a mirrored partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MirrorReport {
    pub partition: TopicPartition,
    /// The local leader epoch. The report is ignored in any other.
    pub leader_epoch: LeaderEpoch,
    /// The reported fact.
    pub event: MirrorEvent,
}

/// A change that an operator or the source causes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MirrorRequest {
    /// Creates a mirrored topic, or resumes the halted partitions of an existing one.
    Start(StartMirror),
    /// Follows the source's partition count.
    AddPartitions {
        /// The local topic.
        id: TopicId,
        /// The partition count afterwards.
        partitions: u32,
    },
    /// Applies the settings that the source has changed.
    FollowSettings {
        /// The local topic.
        id: TopicId,
        /// All settings of the source's topic that a mirror copies.
        settings: BTreeMap<String, String>,
        /// The settings that the source's topic has as defaults.
        inherited: BTreeSet<String>,
    },
    /// Begins to promote topics with at most [`quire_protocol::limits::TOPIC_PARTITIONS_MAX`] partitions in all.
    Promote {
        /// Each local topic, with the source's end of each partition. Only a forced promotion may lack ends.
        topics: Vec<(TopicId, Vec<(PartitionIndex, Offset)>)>,
        /// Whether the source was not asked.
        is_forced: bool,
        /// Whether a forced promotion keeps the records after the restore points. A planned one always does.
        keeps_all: bool,
    },
    /// Replaces or removes restore points; all of them, or none. Each must have the next serial of its topic.
    StorePoints(Vec<(TopicId, Option<Arc<MirrorPoint>>)>),
    /// The groups have the offsets of these promoting topics' restore points.
    OffsetsSet(Vec<TopicId>),
    /// Makes an existing topic read-only, so that it can become a mirror.
    BeginReturn(StartMirror),
    /// Makes a returning topic a mirror.
    FinishReturn {
        /// The source and its settings.
        start: StartMirror,
        /// The offsets that each partition drops.
        dropped: Vec<Range<Offset>>,
        /// The next heads of the partitions whose archives have such offsets. If one is outdated or missing, nothing changes.
        heads: Vec<HeadProposal>,
    },
    /// Stores a selection.
    Follow(Selection),
    /// Removes the selections within a prefix.
    Unfollow {
        /// The name of the source's section.
        source: String,
        /// Empty for all.
        prefix: String,
    },
    /// Creates a mirror, if a selection has its name and that name is free.
    FollowCreation(StartMirror),
    /// Soft-deletes a selected mirror, because the source reports its topic as deleted.
    FollowDeletion {
        /// The local topic.
        id: TopicId,
        /// How long it can be undeleted.
        keep_for: Duration,
        /// The size that its leaders have reported.
        size: Option<TopicSize>,
    },
    /// Continues a selected mirror, because the source has its topic again.
    FollowUndeletion(TopicId),
    /// At a source, notes the topics that a standby copies.
    NoteCopies(CopyNote),
    /// Gives a share group its source's settings.
    CopyGroupSettings {
        group: String,
        /// All its settings at the source, normalized.
        settings: BTreeMap<String, String>,
        /// The source's user that has its records copied into dead letters, or empty.
        principal: String,
        /// The settings that the group got at its creation at the source, and that no user has changed there.
        automatic: BTreeSet<String>,
    },
}

/// A request to mirror one topic.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct StartMirror {
    /// The local topic, with the source's settings. A mirror that exists keeps its partitions, and takes only changed settings.
    pub topic: CreateTopic,
    /// The name of the source's section.
    pub source: Arc<str>,
    /// The source's cluster id.
    pub cluster_id: Arc<str>,
    /// The topic's id at the source.
    pub topic_id: Option<TopicId>,
    /// Whether partitions continue after records that the source has removed.
    pub accepts_gaps: bool,
    /// The prefix by which the topic was selected.
    pub prefix: Option<String>,
    /// The settings that the source's topic has as defaults. The mirror inherits their values.
    pub inherited: BTreeSet<String>,
}
