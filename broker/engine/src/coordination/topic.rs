//! The settings of the coordinators' topics.

use std::collections::BTreeMap;

use quire_protocol::{CollectBTree, limits};

/// Each failover reads the whole log. If only the dirty ratio triggered compaction, an old log would keep
/// more and more obsolete records.
const COMPACTION_LAG_MS_MAX: u64 = 7 * 24 * 3600 * 1000;

/// Returns the settings that the topics of groups and of transactions are created with.
pub fn offsets_topic_config() -> BTreeMap<String, String> {
    let config = [
        ("cleanup.policy", "compact".to_owned()),
        ("segment.bytes", limits::OFFSETS_SEGMENT_BYTES.to_string()),
        ("max.message.bytes", limits::BATCH_BYTES_MAX.to_string()),
        ("max.compaction.lag.ms", COMPACTION_LAG_MS_MAX.to_string()),
    ];
    config.into_iter().map(|(key, value)| (key.to_owned(), value)).collect_map()
}
