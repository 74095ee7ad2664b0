//! The requests for a share group's stored state, and their responses.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quire_protocol::{LeaderEpoch, Offset, TopicId, TopicPartition};

use crate::group::records::{ShareRecord, ShareToken};
use crate::share::{DeletedRecords, ShareState};

/// A request for the stored state of a share group. Partition leaders send the first three.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ShareRequest {
    /// Invalidates a share partition's token. The response is `Loaded`, `NoState`, or `Fenced` if a later leader has loaded it.
    Load {
        /// The group, which must exist.
        group: Arc<str>,
        /// The partition. If it has no state, a member must subscribe to its topic.
        partition: TopicPartition,
        /// The epoch in which the sender leads the partition.
        leader_epoch: LeaderEpoch,
        /// The start offset to store if the partition has no state.
        initial: Option<Offset>,
        /// Compaction may have removed tombstones below this offset.
        tombstones_to: Offset,
    },
    /// Replaces a share partition's state. The response is `Done` or `Fenced`.
    Write {
        group: Arc<str>,
        partition: TopicPartition,
        /// The token of the load.
        token: ShareToken,
        /// At least 1, and higher for each write with this token, so that a late write cannot undo a later one.
        sequence: u64,
        /// The whole state.
        state: ShareState,
        /// How many records have reached the delivery limit since the previous write.
        given_up: u64,
        /// The records that were deleted unfinished since the previous write.
        deleted: Option<DeletedRecords>,
        /// Compaction may have removed tombstones below this offset.
        tombstones_to: Offset,
    },
    /// Checks that a token is still valid. The response is `Done` or `Fenced`.
    Check {
        group: Arc<str>,
        partition: TopicPartition,
        /// The token of the load.
        token: ShareToken,
    },
    /// Stores the start offsets of subscribed partitions that have no state yet. The response is `Done`.
    Start {
        /// The group, which must exist.
        group: Arc<str>,
        /// The start offsets.
        starts: Vec<(TopicPartition, Offset)>,
        /// The leader epochs of the logs that the start offsets refer to, as far as they are known.
        epochs: BTreeMap<TopicPartition, LeaderEpoch>,
    },
    /// Returns all states of a group. The response is `Offsets`; it is empty unless the group is a share group.
    Offsets { group: Arc<str> },
    /// Sets start offsets of a group without members, and discards the states of their records. The response is `Done`.
    Reset {
        /// The group. It is created if it does not exist.
        group: Arc<str>,
        /// The new start offsets, of existing partitions.
        starts: Vec<(TopicPartition, Offset)>,
        /// The leader epochs of the logs that the start offsets refer to, as far as they are known.
        epochs: BTreeMap<TopicPartition, LeaderEpoch>,
        /// The states of these partitions are removed.
        forget: Vec<TopicPartition>,
        /// Whether the reset removes these partitions from the last reset, instead of replacing it.
        is_partial_undo: bool,
        /// The principal that sends the request.
        principal: Arc<str>,
    },
    /// Removes the states of whole topics from a group. The response is `Deleted`.
    DeleteOffsets {
        /// The group, which must exist.
        group: Arc<str>,
        topics: Vec<TopicId>,
        /// Whether the group may have members that subscribe only to other topics. Kafka's request needs an empty group.
        allows_members: bool,
    },
}

/// The response to a [`ShareRequest`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ShareResponse {
    /// The sender is now the only writer of the share partition.
    Loaded {
        /// The stored state. Its waits count from now.
        state: ShareState,
        /// See [`ShareRecord::written_in`].
        written_in: Option<LeaderEpoch>,
        /// The token for writes and checks.
        token: ShareToken,
    },
    /// The partition has no state, and the load had no initial start offset. Nothing has changed.
    NoState,
    /// Another load, a reset or a deletion came first. Nothing has changed, and the sender must discard its state.
    Fenced,
    /// The request was carried out.
    Done,
    /// The states, sorted by partition.
    Offsets(Vec<(TopicPartition, ShareRecord)>),
    /// Those of the requested topics that had states.
    Deleted(BTreeSet<TopicId>),
}

impl ShareRequest {
    /// Returns the group id.
    pub fn group(&self) -> &Arc<str> {
        match self {
            ShareRequest::Load { group, .. }
            | ShareRequest::Write { group, .. }
            | ShareRequest::Check { group, .. }
            | ShareRequest::Start { group, .. }
            | ShareRequest::Offsets { group }
            | ShareRequest::Reset { group, .. }
            | ShareRequest::DeleteOffsets { group, .. } => group,
        }
    }
}
