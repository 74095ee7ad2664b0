//! The inputs of the leader and the follower. End offsets are exclusive.

use quire_protocol::topic_config::Sync;
use quire_protocol::{BrokerId, LeaderEpoch, Offset};

use super::epochs::{EpochEnd, FollowRequest};
use super::membership::Membership;
use super::progress::Progress;

/// An input to the leader.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LeaderInput {
    /// Batches were appended to the leader's log.
    Appended {
        /// The log end offset.
        end: Offset,
    },
    /// A sync of the leader's log succeeded.
    LocalDurable {
        /// The offset up to which the log is now on disk.
        end: Offset,
    },
    /// A write or sync of the leader's log failed, so its contents on disk are unknown.
    SyncFailed,
    /// Records in the leader's log are damaged.
    Damaged,
    /// Old segments were deleted.
    Trimmed {
        /// The log start offset.
        start: Offset,
    },
    /// A broker asks to follow.
    Follow(FollowRequest),
    /// A follower whose log continues after the request's end offers to lead.
    Offer {
        /// The part of the follower's log that this leader may have too.
        follow: FollowRequest,
        /// The follower's log start offset.
        log_start: Offset,
        /// Whether this replica has been in sync with another since its log was opened. If so, it is no older copy.
        is_confirmed: bool,
    },
    /// A follower reports its progress.
    Progress {
        follower: BrokerId,
        /// The broker epoch of its follow request.
        broker_epoch: u64,
        /// The follower's log end and durable end.
        ends: Progress,
    },
    /// An ISR change that was proposed to the controller finished or timed out.
    ProposalAnswered {
        /// The proposal's number.
        number: u64,
        outcome: ProposalOutcome,
    },
    /// The metadata or the topic's settings changed.
    Reconfigured {
        /// The replicas and the ISR. Ignored if its partition epoch is older than the known one.
        membership: Membership,
        /// The topic's sync policy, which decides if a batch must be on disk to count as replicated.
        sync: Sync,
        /// The minimum ISR size for committing.
        min_insync_replicas: u32,
    },
    /// The deadline that this state machine asked for has passed.
    TimePassed,
}

/// The outcome of a request to change the ISR.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ProposalOutcome {
    /// The controller accepted the ISR change. Holds the resulting replicas and ISR.
    Accepted(Membership),
    /// The ISR change was rejected, and will never be applied.
    Refused,
    /// The ISR change may have been applied, or may still be.
    Unknown,
}

/// An input to the follower. Messages from the leader refer to the last [`super::FollowerAction::Follow`];
/// the owner drops responses to earlier ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FollowerInput {
    /// The leader became reachable.
    LinkUp,
    /// The leader became unreachable. Requests in flight get no response.
    LinkDown,
    /// The leader accepted the request.
    Accepted {
        /// The first offset that it sends: the follower's log end, or the offset to reset the log to.
        from: Offset,
        /// The leader's high watermark.
        high_watermark: Offset,
        /// The leader's log start offset.
        log_start: Offset,
    },
    /// Like [`FollowerInput::Accepted`], while the leader is alone in the ISR and this replica could lead.
    AcceptedByLoneLeader {
        /// The first offset that it sends: the follower's log end, or the offset to reset the log to.
        from: Offset,
        /// The leader's high watermark.
        high_watermark: Offset,
        /// The leader's log start offset.
        log_start: Offset,
    },
    /// The leader accepted the request at the log end, but may have removed tombstones or markers that the log's records need.
    NeedsRemovedRecords,
    /// The two logs diverge.
    Diverging {
        /// The leader's largest epoch that is not after the follower's last, and its end offset.
        leader: EpochEnd,
        /// The follower's largest epoch that is not after that one, and its end offset.
        own: Option<EpochEnd>,
    },
    /// Like [`FollowerInput::Diverging`], while the leader is alone in the ISR and this replica could lead.
    DivergingFromLoneLeader {
        /// The leader's largest epoch that is not after the follower's last, and its end offset.
        leader: EpochEnd,
        /// The follower's largest epoch that is not after that one, and its end offset.
        own: EpochEnd,
    },
    /// The leader rejected the request for now.
    Refused,
    /// The leader's high watermark and log start offset.
    Watermarks {
        /// The first offset not yet committed.
        high_watermark: Offset,
        /// The first offset kept.
        log_start: Offset,
    },
    /// Frames of the leader were appended.
    Appended {
        /// The log end offset.
        end: Offset,
        /// The leader epoch of the last frame.
        last_epoch: LeaderEpoch,
    },
    /// The leader's frames do not continue the log.
    FramesMismatch,
    /// The log is empty, and the leader's first frame begins before its start. The log is reset with that frame, and
    /// [`FollowerInput::Truncated`] reports its new end.
    StartsInsideFrame,
    /// A sync succeeded.
    LocalDurable {
        /// The offset up to which the log is now on disk.
        end: Offset,
    },
    /// The requested truncation is done.
    Truncated {
        /// The new log end and durable end.
        ends: Progress,
        /// The new last leader epoch.
        last_epoch: Option<LeaderEpoch>,
    },
    /// The requested reset is done.
    ResetDone {
        /// The new log start, log end and durable end.
        at: Offset,
    },
    /// Records before this offset were deleted.
    Trimmed {
        /// The log start offset.
        start: Offset,
    },
    /// A write or sync failed, so the log's contents on disk are unknown.
    Failed,
    /// The log could not be truncated, and must be reset.
    TruncationFailed,
    /// Records in the log are damaged.
    Damaged,
    /// The metadata have the event of [`ReportDrop`](super::FollowerAction::ReportDrop).
    DropReported,
    /// The metadata or the topic's settings changed.
    Reconfigured {
        /// The topic's sync policy, which decides if a batch must be on disk to count as replicated.
        sync: Sync,
        /// Whether the controller counts on this replica: it is in sync, eligible to lead, or a witness.
        is_counted: bool,
        /// Committed records before this epoch may be dropped if the uncleanly elected leader lacks them.
        discardable_before: LeaderEpoch,
    },
    /// The deadline that this state machine asked for has passed.
    TimePassed,
}
