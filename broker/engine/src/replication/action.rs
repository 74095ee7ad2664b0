//! The outputs of the leader and the follower. Their owner must run them in order.

use std::fmt;

use quire_protocol::{BrokerId, ErrorCode, LeaderEpoch, Offset};

use super::epochs::EpochEnd;
use super::progress::Progress;

/// An output of the leader.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LeaderAction {
    /// Publish the high watermark to readers, then send the acknowledgements that wait for it.
    AdvanceHighWatermark {
        /// The first offset not yet committed.
        to: Offset,
    },
    /// Respond to the follow request that was just handled.
    Respond(FollowResponse),
    /// Ask the controller to change the ISR, and feed the outcome back.
    Propose(IsrProposal),
    /// End this follower's request, and pass on no more of its reports. It then follows again.
    DropFollower(BrokerId),
    /// Append and acknowledge nothing more in this leader epoch.
    Resign {
        /// Why the leader resigns.
        why: ResignReason,
    },
}

/// The response to a follow request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FollowResponse {
    /// The leader sends frames from `from` on. A follower whose log ends elsewhere must reset it to `from`.
    Accepted {
        /// The first offset sent.
        from: Offset,
    },
    /// The logs diverge. The follower truncates and asks again.
    Diverging(EpochEnd),
    /// The request is rejected for now.
    Refused(FollowRejection),
}

/// Why a follow request is rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FollowRejection {
    /// The leader has resigned.
    NotLeader,
    /// The follower has an older leader epoch.
    OlderEpoch,
    /// The follower has a newer leader epoch.
    NewerEpoch,
    /// The follower's broker has registered again since.
    OlderBrokerEpoch,
    /// The leader's metadata does not have the follower's broker epoch yet.
    NewerBrokerEpoch,
    /// The broker is not a replica of the partition.
    NoReplica,
    /// The follower must keep its longer log, because it may lead next.
    LongerLog,
}

impl FollowRejection {
    /// Returns the error code for the follower.
    pub fn code(self) -> ErrorCode {
        match self {
            FollowRejection::NotLeader | FollowRejection::NewerEpoch => ErrorCode::NotLeader,
            FollowRejection::OlderEpoch => ErrorCode::FencedLeaderEpoch,
            FollowRejection::OlderBrokerEpoch => ErrorCode::FencedBrokerEpoch,
            FollowRejection::NewerBrokerEpoch | FollowRejection::NoReplica | FollowRejection::LongerLog => {
                ErrorCode::Unavailable
            }
        }
    }
}

/// A leader's request to change the ISR: a compare-and-set on the partition epoch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IsrProposal {
    /// Distinguishes the proposal from the leader's other proposals.
    pub number: u64,
    pub leader_epoch: LeaderEpoch,
    /// The partition epoch that the proposal expects.
    pub partition_epoch: u32,
    /// The new ISR, sorted by id, each with the broker epoch in which it caught up.
    pub in_sync: Vec<(BrokerId, u64)>,
    /// The member that should lead instead.
    pub handover: Option<Handover>,
}

/// A restarted leader's request to be replaced by a follower that holds its whole log and more.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Handover {
    /// The follower.
    pub successor: BrokerId,
    /// The leader's log end offset.
    pub log_end: Offset,
}

/// Why a leader resigns.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ResignReason {
    /// A write or sync of the leader's log failed.
    SyncFailed,
    /// Records of the leader's own log are damaged.
    Damaged,
}

impl fmt::Display for ResignReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            ResignReason::SyncFailed => "a write or sync of its log failed",
            ResignReason::Damaged => "its log is damaged",
        })
    }
}

/// An output of the follower.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FollowerAction {
    /// Send a follow request. Responses to earlier ones must be dropped.
    Follow {
        /// The leader epoch to follow.
        leader_epoch: LeaderEpoch,
        /// The last leader epoch in the log; `None` if the log is empty or will be reset.
        last_epoch: Option<LeaderEpoch>,
        /// The log end offset.
        end: Offset,
    },
    /// Send a follow request that offers to lead. Responses to earlier ones must be dropped.
    Offer {
        /// The leader epoch to follow.
        leader_epoch: LeaderEpoch,
        /// The part of the log that the leader may have too.
        shared: EpochEnd,
        log_start: Offset,
    },
    /// Truncate the log, and all state derived from it, at this offset or at the frame boundary before it.
    Truncate {
        /// The first offset to remove.
        to: Offset,
        /// Committed records are removed, after an unclean election or a bug. Must be logged and counted.
        is_committed: bool,
    },
    /// Drop the whole log and continue at this offset, the leader's log start.
    Reset {
        /// The new log start, log end and high watermark.
        at: Offset,
        /// Committed records are removed, which the leader still has.
        is_committed: bool,
    },
    /// Publish the high watermark to readers.
    AdvanceHighWatermark {
        /// The first offset not yet committed.
        to: Offset,
    },
    /// Delete the records that the leader has deleted.
    AdvanceLogStart {
        /// The first offset to keep.
        to: Offset,
    },
    /// Report progress to the leader.
    Report(Progress),
    /// Report to the controller that this replica may lack committed records.
    ReportSuspect,
    /// Report the leader to the controller as suspect, because it lacks committed records.
    LeaderLacks {
        /// The offset up to which the leader's log and this replica's log agree.
        from: Offset,
    },
    /// Store an event about records that must be dropped, and may have been acknowledged. Repeated until
    /// [`DropReported`](super::FollowerInput::DropReported) arrives.
    ReportDrop {
        /// The first of those records.
        from: Offset,
        /// The offset after the last one.
        end: Offset,
    },
    /// Cancel the follow request.
    Unfollow,
}
