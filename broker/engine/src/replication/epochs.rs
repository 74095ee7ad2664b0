//! Finds where two logs diverge, by comparing the end offsets of leader epochs.
//!
//! A leader epoch and an offset identify a record forever. So two logs that contain the same epoch are
//! identical up to the lower of its two end offsets.

use quire_protocol::{BrokerId, LeaderEpoch, Offset};

/// A broker's request to follow.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FollowRequest {
    pub follower: BrokerId,
    /// The follower's broker epoch.
    pub broker_epoch: u64,
    /// The leader epoch in the follower's metadata.
    pub leader_epoch: LeaderEpoch,
    /// The last leader epoch in its log; `None` if the log is empty.
    pub last_epoch: Option<LeaderEpoch>,
    /// The follower's log end offset.
    pub end: Offset,
    /// The leader's largest epoch that is not after `last_epoch`, and its end offset.
    pub known: Option<EpochEnd>,
}

/// The end offset of a leader epoch in a log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EpochEnd {
    pub epoch: LeaderEpoch,
    /// The offset after the leader epoch's last record.
    pub end: Offset,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum LogComparison {
    /// The follower's log is a prefix of the leader's log.
    Prefix,
    /// The follower's and the leader's logs diverge, at this offset at the latest.
    Diverging(EpochEnd),
    /// They cannot be compared. The follower must reset its log to the leader's log start.
    Unrelated,
}

/// Compares the follower's log end with the end of its last epoch in the leader's log. Runs on the leader.
pub(super) fn compare_logs(follow: &FollowRequest, log_start: Offset, log_end: Offset) -> LogComparison {
    if follow.end < log_start {
        return LogComparison::Unrelated;
    }
    match (follow.last_epoch, follow.known) {
        // The follower has no records that could differ.
        (None, _) if follow.end <= log_end => LogComparison::Prefix,
        (Some(last), Some(known)) if known.epoch == last && follow.end <= known.end => LogComparison::Prefix,
        (Some(_), Some(known)) if known.end < log_start => LogComparison::Unrelated,
        (Some(_), Some(known)) => LogComparison::Diverging(known),
        (None, _) | (Some(_), None) => LogComparison::Unrelated,
    }
}

/// Returns, on the follower, the end of the longest prefix that it may share with the leader, or `None` if it
/// shares nothing. `own` is its largest epoch that is not after `leader`'s.
///
/// If `own` is an earlier epoch, the next request asks about that one.
pub(super) fn truncation_point(leader: EpochEnd, own: Option<EpochEnd>) -> Option<Offset> {
    own.map(|own| own.end.min(leader.end))
}
