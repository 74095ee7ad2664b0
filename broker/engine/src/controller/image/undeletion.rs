//! A topic's last undeletion, and its effect on retention.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use quire_protocol::rpc::metadata as stored;
use quire_protocol::{CollectBTree, LeaderEpoch, Offset, PartitionIndex, Timestamp, TopicId};

use super::Topic;
use super::records::{DecodeError, decode_topic_id};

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

impl Undeletion {
    pub(crate) fn to_stored(&self) -> stored::Undeletion {
        stored::Undeletion {
            at: self.at.0,
            retention_delay_ms: self.retention_delay.as_millis() as u64,
            first_epochs: self.first_epochs.iter().map(|epoch| epoch.0).collect(),
            set_aside: self.set_aside.map(|id| id.0.to_vec()),
            offsets: encode_offsets(&self.offsets),
            replicas: self.replicas,
        }
    }

    pub(crate) fn from_stored(stored: stored::Undeletion) -> Result<Undeletion, DecodeError> {
        Ok(Undeletion {
            at: Timestamp(stored.at),
            retention_delay: Duration::from_millis(stored.retention_delay_ms),
            first_epochs: stored.first_epochs.into_iter().map(LeaderEpoch).collect(),
            set_aside: stored.set_aside.as_deref().map(decode_topic_id).transpose()?,
            offsets: decode_offsets(stored.offsets),
            replicas: stored.replicas,
        })
    }
}

pub(crate) fn encode_offsets(offsets: &LogOffsets) -> BTreeMap<u32, stored::LogOffsets> {
    offsets
        .iter()
        .map(|(index, log)| (index.0, stored::LogOffsets { start: log.start.0, end: log.end.0 }))
        .collect_map()
}

pub(crate) fn decode_offsets(offsets: BTreeMap<u32, stored::LogOffsets>) -> LogOffsets {
    offsets
        .into_iter()
        .map(|(index, log)| (PartitionIndex(index), Offset(log.start)..Offset(log.end)))
        .collect_map()
}
