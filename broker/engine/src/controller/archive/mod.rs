//! The requests that change the archive's metadata.

mod decide;
mod policy;
mod rewinding;
mod wire;

use quire_protocol::archive::ArchiveHead;
use quire_protocol::{LeaderEpoch, TopicPartition};

pub(super) use decide::{announce_local_start, commit_heads, confirm_removal, enable, store_catalog, trim};
pub(super) use policy::{alter, check_settings};
pub(super) use rewinding::rewind;

/// A leader's proposal of a partition's next head.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HeadProposal {
    pub partition: TopicPartition,
    /// The epoch in which the proposer leads.
    pub leader_epoch: LeaderEpoch,
    /// The next generation. Neither its start nor its end may be lower than the current one.
    pub head: ArchiveHead,
    /// Ends `Image::must_adopt`. The head is then of any later generation, or the current head, or the default if there is none.
    pub is_adopted: bool,
}
