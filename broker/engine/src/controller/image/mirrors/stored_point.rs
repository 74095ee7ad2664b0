//! The restore point that a standby has wholly copied, and to which a forced promotion goes back.
//!
//! It is metadata, because every replica must stop its committed readers and its compaction there, and because the topics that share
//! transactions must advance in one decision.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use quire_protocol::{Offset, PartitionIndex, Timestamp, TopicId};

use super::{MirrorState, TopicMirror};
use crate::group::request::SourceOffset;
use crate::mutant::{self, Mutant};

/// The stored size of a point or a group without its lists, and of a partition's end or offset, at most.
const ENTRY_BYTES: usize = 48;
const OFFSET_BYTES: usize = 16;

/// One topic's part of a restore point.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct MirrorPoint {
    /// Counts the topic's stored points, so that a deposed controller cannot store one that it planned on older ones.
    pub serial: u64,
    /// When the point was requested, by the standby's clock; `None` until the first one is copied.
    pub time: Option<Timestamp>,
    /// The lowest id among the topics that share transactions with this one.
    pub set: TopicId,
    /// Whether the topic takes part in transactions, with its records or as their input.
    pub has_transactions: bool,
    /// By partition. A later partition was empty.
    pub ends: Vec<PointEnd>,
    /// The offsets of the groups that commit in transactions, until a promotion has set them.
    pub groups: BTreeMap<Arc<str>, BTreeMap<PartitionIndex, SourceOffset>>,
}

/// One partition at a restore point.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct PointEnd {
    /// The high watermark.
    pub end: Offset,
    /// The last stable offset.
    pub stable_end: Offset,
}

impl MirrorPoint {
    /// Returns a partition's offsets at the point.
    pub fn partition(&self, index: PartitionIndex) -> PointEnd {
        self.ends.get(index.0 as usize).copied().unwrap_or_default()
    }

    /// Estimates the stored size.
    pub fn stored_bytes(&self) -> usize {
        let groups = self.groups.iter().map(|(name, offsets)| {
            ENTRY_BYTES
                + name.len()
                + offsets.values().map(|it| OFFSET_BYTES + it.metadata.len()).sum::<usize>()
        });
        ENTRY_BYTES + self.ends.len() * OFFSET_BYTES + groups.sum::<usize>()
    }
}

impl TopicMirror {
    /// Returns the restore point, once one is wholly copied.
    pub fn copied_point(&self) -> Option<&Arc<MirrorPoint>> {
        self.point.as_ref().filter(|point| point.time.is_some())
    }

    /// Returns the offset from which a forced promotion may drop or abort a partition's records, if its log has transactions.
    pub fn stable_limit(&self, index: PartitionIndex) -> Option<Offset> {
        let point = self.point.as_ref().filter(|_| self.state != MirrorState::Writable)?;
        (!mutant::is_on(Mutant::ReadersStopAtPoint)).then_some(point.partition(index).stable_end)
    }

    /// Returns the copied offsets of a partition that the promotion has dropped.
    pub fn dropped_by_promotion(&self, index: PartitionIndex) -> Option<&Range<Offset>> {
        let truncation = self.partition(index).truncation.as_ref().filter(|it| it.is_by_promotion)?;
        Some(&truncation.offsets)
    }

    /// Whether a promotion still has to set the offsets of groups.
    pub fn awaits_offsets(&self) -> bool {
        self.state == MirrorState::Promoting && self.point.as_ref().is_some_and(|it| !it.groups.is_empty())
    }
}
