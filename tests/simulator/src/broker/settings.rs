//! The settings that a broker gives its replicas. Those of one compacted topic differ, so that its replicas compact at different times.

use std::sync::Arc;
use std::time::Duration;

use quire_engine::controller::image::Topic;
use quire_protocol::topic_config::TopicConfig;
use quire_protocol::{BrokerId, TopicPartition};
use quire_shard::{Assignment, Event};

use super::Replica;

/// Bit `n` of this topic's `max.compaction.lag.ms` stops its compaction on broker `n`.
pub const PROFILES_TOPIC: &str = "profiles";
/// Divides the topic's catch-up rate, whose minimum would copy these short logs at once.
const CATCH_UP_DIVISOR: u64 = 4;

/// Returns the settings of a topic as this broker applies them.
pub(super) fn local_config(broker: BrokerId, topic: &Topic) -> Arc<TopicConfig> {
    if *topic.name != *PROFILES_TOPIC {
        return Arc::clone(&topic.config);
    }
    let mut config = TopicConfig::clone(&topic.config);
    if config.compaction_lag_max.is_some_and(|lag| lag.as_millis() & (1 << broker.0) != 0) {
        config.compaction_lag_min = Duration::from_secs(365 * 24 * 3600);
    }
    config.catch_up_bytes_per_second = config.catch_up_bytes_per_second.map(|rate| rate / CATCH_UP_DIVISOR);
    Arc::new(config)
}

pub(super) fn configure_replica(
    held: &mut Replica,
    partition: TopicPartition,
    assignment: Assignment,
    config: Arc<TopicConfig>,
    events: &mut Vec<Event>,
) {
    if held.configured == assignment && *held.config == *config {
        return;
    }
    held.configured = assignment.clone();
    held.config = Arc::clone(&config);
    events.push(Event::Configure { partition, assignment: Arc::new(assignment), config });
}
