//! How far a copy has come.

use std::time::Duration;

use quire_protocol::advice::Sentence;
use quire_protocol::{LeaderEpoch, Offset};

use crate::Time;

/// A leader's view of one mirrored partition.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct CopyProgress {
    /// The local leader epoch.
    pub leader_epoch: LeaderEpoch,
    /// The source's log start offset, once it has responded to this leader.
    pub source_start: Option<Offset>,
    /// The source's high watermark in its last response.
    pub source_end: Option<Offset>,
    /// Every batch that the source has before this offset is committed here. It passes the log end if the source ends in a gap.
    pub copied_to: Offset,
    /// Since when this leader has passed no record that the source had removed. An earlier restore point may need such a record.
    ///
    /// It is `None` while the leader's metadata lack a restore point, because the leader may then trim and compact beyond any.
    pub unbroken_since: Option<Time>,
    /// Whether the source's current leader is known to have the history that was copied.
    pub is_verified: bool,
    /// Whether the copy has reached an end that the source reported to this leader. Until then `lag` is only a lower bound.
    pub has_caught_up: bool,
    /// The time since the source last had nothing beyond `copied_to`. It also grows while the source does not respond.
    pub lag: Duration,
    /// The estimated time until the copy has caught up; `None` unless it is behind and gaining.
    pub time_left: Option<Duration>,
    /// The error that is being retried.
    pub error: Option<Sentence>,
    /// Why the partition may halt, or does not catch up.
    pub warning: Option<String>,
}
