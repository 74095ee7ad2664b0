//! The broker's limits for its replicas, and the options of a log that follow from them.

use std::time::Duration;

use quire_protocol::limits;
use quire_protocol::topic_config::{Sync, TopicConfig};
use quire_storage::{LogOptions, MergeSettings};

use crate::assignment::Assignment;

/// The default for [`Limits::linger_max`].
pub(crate) const LINGER_MAX: Duration = Duration::from_millis(10);

/// Limits for replication and for logs.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    /// A follower that lags by more than this leaves the ISR.
    pub replica_lag: Duration,
    /// When small old segments are merged.
    pub merging: MergeSettings,
    /// The entries that a key index keeps in memory. The sizes of its files and steps scale with it.
    pub key_index_run_entries: usize,
    /// A follower's appends of at least this size bypass the page cache (bytes).
    pub direct_bytes_min: u64,
    /// How long local retention keeps the archived batches that a producer may send again.
    pub producer_hold: Duration,
    /// How long after a replicated write small batches may wait for its commit.
    pub linger_max: Duration,
    /// The shortest time between the checkpoints of two idle logs of a shard.
    pub idle_checkpoint_pause: Duration,
    /// Idle logs close their files while more of a shard's logs than this have one open.
    pub open_logs_max: usize,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits {
            replica_lag: limits::REPLICA_LAG_DEFAULT,
            merging: MergeSettings::default(),
            key_index_run_entries: limits::KEY_INDEX_RUN_ENTRIES,
            direct_bytes_min: limits::DIRECT_WRITE_BYTES_MIN,
            producer_hold: limits::PRODUCER_IDLE_TIME,
            linger_max: LINGER_MAX,
            idle_checkpoint_pause: Duration::ZERO,
            open_logs_max: 0,
        }
    }
}

pub(crate) fn log_options(config: &TopicConfig, assignment: &Assignment, limits: &Limits) -> LogOptions {
    // Only whole segments are deleted, so one must not span much more than the local retention.
    let policy =
        assignment.archive.as_ref().map(|archive| &archive.policy).filter(|policy| !policy.is_whole_on_disk);
    let local_age = policy.and_then(|policy| policy.local_retention).unwrap_or(Duration::MAX);
    let segment_age = config.segment_age.min(local_age.max(limits::PRODUCER_IDLE_TIME));
    LogOptions {
        segment_bytes: config.full_segment_bytes(),
        segment_age_ms: u64::try_from(segment_age.as_millis()).unwrap_or(u64::MAX),
        is_synced: config.sync == Sync::Always,
        direct_bytes_min: limits.direct_bytes_min,
        has_key_index: config.has_key_index,
        key_index_run_entries: limits.key_index_run_entries,
        repairs_holes: assignment.repairs_holes,
        ..LogOptions::default()
    }
}
