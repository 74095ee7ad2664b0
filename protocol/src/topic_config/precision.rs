//! How closely retention follows its limits.
//!
//! Retention deletes whole segments, and whole objects of the archive. So the oldest of those may span only a tenth of a limit.

use std::time::Duration;

use super::TopicConfig;
use crate::limits;

/// Retention exceeds a limit by at most this fraction of it, or by the two floors below.
const PRECISION: u32 = 10;
const DELAY_FLOOR: Duration = Duration::from_secs(60);
/// Smaller segments would slow the appends down, because each new segment costs several syncs.
const BYTES_FLOOR: u64 = 1024 * 1024;
/// The part of the delay that is left for a seal, a split and a deletion. Each waits for a check of retention, which runs every 10 s.
const CHECKS_TIME: Duration = Duration::from_secs(40);

/// Returns the span of append times that may be deleted together under this `retention.ms`.
pub fn deletion_span(retention: Duration) -> Duration {
    (retention / PRECISION).max(DELAY_FLOOR).saturating_sub(CHECKS_TIME)
}

/// Returns how many bytes may be deleted together under this `retention.bytes`.
pub fn deletion_bytes(retention_bytes: u64) -> u64 {
    (retention_bytes / u64::from(PRECISION)).max(BYTES_FLOOR)
}

impl TopicConfig {
    /// The [`deletion_span`] of the topic's segments. `None` if they are not deleted by age, or the topic has chosen a `segment.ms`.
    pub fn segment_deletion_span(&self) -> Option<Duration> {
        let is_derived = self.cleanup.deletes() && self.segment_age == limits::SEGMENT_AGE_DEFAULT;
        if is_derived { self.retention.map(deletion_span) } else { None }
    }

    /// The [`deletion_bytes`] of the topic's segments. `None` if they are not deleted by size, or the topic has chosen a `segment.bytes`.
    pub fn segment_deletion_bytes(&self) -> Option<u64> {
        // The largest size is Kafka's default, which a topic that has moved from Kafka keeps without having chosen it.
        let is_default =
            [limits::SEGMENT_BYTES_DEFAULT, limits::SEGMENT_BYTES_MAX].contains(&self.segment_bytes);
        if self.cleanup.deletes() && is_default { self.retention_bytes.map(deletion_bytes) } else { None }
    }

    /// The size at which the topic's segments are sealed (bytes).
    pub fn full_segment_bytes(&self) -> u64 {
        self.segment_deletion_bytes().map_or(self.segment_bytes, |bytes| bytes.min(self.segment_bytes))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::CollectBTree;

    #[test]
    fn segments_follow_the_retention_unless_the_topic_has_chosen_their_limits() {
        const MIB: u64 = 1 << 20;
        for (settings, span_seconds, bytes) in [
            ("retention.ms=3600000 retention.bytes=104857600", Some(320), 10 * MIB),
            ("retention.ms=0 retention.bytes=0 cleanup.policy=compact,delete", Some(20), MIB),
            ("retention.ms=-1 retention.bytes=107374182400", None, 128 * MIB),
            ("retention.ms=0 retention.bytes=0 cleanup.policy=compact", None, 128 * MIB),
            ("retention.ms=0 retention.bytes=0 segment.ms=3600000", None, MIB),
            ("retention.ms=0 retention.bytes=0 segment.bytes=16777216", Some(20), 16 * MIB),
            ("retention.ms=0 retention.bytes=0 segment.ms=604800000 segment.bytes=1073741824", Some(20), MIB),
        ] {
            let pairs = settings.split(' ').filter_map(|pair| pair.split_once('='));
            let overrides = pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect_map();
            let config = TopicConfig::with_overrides(&overrides).expect("they are valid");
            let span = config.segment_deletion_span().map(|span| span.as_secs());
            assert_eq!((span, config.full_segment_bytes()), (span_seconds, bytes), "{settings}");
        }
    }
}
