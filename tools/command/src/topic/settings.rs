//! Reads a topic's settings, and describes them.

use quire_client::TopicDescription;
use quire_protocol::topic_config::kafka::REQUESTED;
use quire_protocol::topic_config::{KEY_INDEX, inert};

/// The setting that selects retention, compaction or both.
pub const CLEANUP_POLICY_KEY: &str = "cleanup.policy";
/// The setting for the smallest number of in-sync replicas that commits records.
pub const MIN_IN_SYNC: &str = "min.insync.replicas";

/// Returns the effective value of a setting, or `-` if the broker does not have it.
pub fn setting_of<'a>(topic: &'a TopicDescription, key: &str) -> &'a str {
    topic.config.get(key).map_or("-", String::as_str)
}

/// Whether compaction removes records of the topic.
pub fn is_compacted(topic: &TopicDescription) -> bool {
    setting_of(topic, CLEANUP_POLICY_KEY).contains("compact")
}

/// Says where a setting's value comes from, or why it has no effect. The note is empty for a default.
pub fn setting_note(topic: &TopicDescription, key: &str) -> &'static str {
    if topic.overrides.contains_key(key) {
        "set for this topic"
    } else if key.ends_with(REQUESTED) {
        "the nearest possible value is in effect"
    } else if inert::find(key).is_some() {
        "has no effect"
    } else {
        ""
    }
}

/// Returns the warning for setting `key` to `value`, if that turns on the key index of several partitions.
pub fn key_index_warning(topic: &TopicDescription, key: &str, value: &str) -> Option<&'static str> {
    (key == KEY_INDEX && value == "true" && topic.partitions.len() > 1).then_some(
        "a key is looked up in one partition: its records from before partitions were added may not be found",
    )
}
