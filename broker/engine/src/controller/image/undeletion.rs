//! A topic's last undeletion, and its effect on retention.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use quire_protocol::rpc::metadata as stored;
use quire_protocol::{CollectBTree, LeaderEpoch, Offset, PartitionIndex, Timestamp, TopicId};

use super::Topic;
use super::codec::{Codec, Decoded, message_codec};

/// The offsets of those partitions whose leaders reported them.
pub type LogOffsets = BTreeMap<PartitionIndex, Range<Offset>>;

/// A topic's last undeletion.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Undeletion {
    /// The time of the undeletion.
    pub at: Timestamp,
    /// The time for which the topic was deleted, including earlier deletions that still delayed its retention.
    pub retention_delay: Duration,
    /// The first leader epoch of each partition after the undeletion. Empty if the topic was renamed.
    pub first_epochs: Vec<LeaderEpoch>,
    /// The newcomer that this undeletion renamed.
    pub set_aside: Option<TopicId>,
    /// The offsets of the logs at the undeletion.
    pub offsets: LogOffsets,
    /// The replica count at the deletion.
    pub replicas: u32,
}

impl Undeletion {
    /// Whether another topic may have had the name meanwhile. The clients' positions and sequence numbers then belong to that topic.
    pub fn may_have_had_newcomer(&self) -> bool {
        !self.first_epochs.is_empty()
    }

    /// Extends a retention by the time in which no group could read. That ends when the records from before the deletion are all due.
    pub fn extend_retention(&self, retention: Duration, now: Timestamp) -> Duration {
        if elapsed(self.at, now) < retention {
            retention.saturating_add(self.retention_delay)
        } else {
            retention
        }
    }
}

impl Topic {
    /// The age from which records expire at this time.
    pub fn retention_at(&self, now: Timestamp) -> Option<Duration> {
        let retention = self.config.retention?;
        Some(
            self.undeletion
                .as_ref()
                .map_or(retention, |undeletion| undeletion.extend_retention(retention, now)),
        )
    }
}

pub(crate) fn elapsed(since: Timestamp, now: Timestamp) -> Duration {
    Duration::from_millis(now.0.saturating_sub(since.0).max(0) as u64)
}

message_codec! {
    Undeletion { at, retention_delay, first_epochs, set_aside, offsets, replicas }
        <=> stored::Undeletion { at, retention_delay_ms: retention_delay, first_epochs, set_aside, offsets, replicas },
}

impl Codec<BTreeMap<u32, stored::LogOffsets>> for LogOffsets {
    fn to_proto(&self) -> BTreeMap<u32, stored::LogOffsets> {
        let encode = |log: &Range<Offset>| stored::LogOffsets { start: log.start.0, end: log.end.0 };
        self.iter().map(|(index, log)| (index.0, encode(log))).collect_map()
    }

    fn from_proto(offsets: BTreeMap<u32, stored::LogOffsets>) -> Decoded<LogOffsets> {
        let decode = |log: stored::LogOffsets| Offset(log.start)..Offset(log.end);
        Ok(offsets.into_iter().map(|(index, log)| (PartitionIndex(index), decode(log))).collect_map())
    }
}
