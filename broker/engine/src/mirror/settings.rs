//! Compares the settings that decide which records a topic keeps.

use std::collections::BTreeMap;

use quire_protocol::advice::Sentence;
use quire_protocol::frame;
use quire_protocol::topic_config::TopicConfig;
use quire_protocol::{command, sentence};

use super::promotion::LocalCopy;
use crate::controller::image::Topic;

/// The name of the setting that turns retention and compaction on.
pub const CLEANUP_POLICY: &str = "cleanup.policy";
/// A larger value of each of these limits keeps more records.
const RETENTION_LIMITS: [&str; 2] = ["retention.ms", "retention.bytes"];
const COMPACTION_LIMITS: [&str; 3] =
    ["delete.retention.ms", "min.compaction.lag.ms", "max.compaction.lag.ms"];

/// A setting by which a mirror keeps other records than its source.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SettingDifference {
    /// The setting's name.
    pub name: &'static str,
    /// Its value at the source.
    pub source: String,
    /// Its value here.
    pub local: String,
    /// Whether the mirror can delete records that the source keeps.
    pub keeps_less: bool,
}

impl SettingDifference {
    /// Describes the difference and its remedy for operators.
    pub fn describe(&self, topic: &str) -> Sentence {
        let SettingDifference { name, source, local, keeps_less } = self;
        let values = format!("{name} is {source} at the source and {local} here");
        if !keeps_less {
            sentence!("{values}, so the topic keeps records that the source deletes")
        } else if *name == CLEANUP_POLICY {
            sentence!(
                "{values}, so the topic can lose records that the source keeps. Set the same policy on both sides, or delete the \
                 topic here and mirror it again"
            )
        } else {
            sentence!(
                "{values}, so the topic can lose records that the source keeps: {}",
                command!("topic alter {} --config {}={}", topic, name, source)
            )
        }
    }
}

/// Compares a mirror's settings with the source's, which must be spelled as Quire describes them.
pub fn find_differences(local: &TopicConfig, source: &BTreeMap<String, String>) -> Vec<SettingDifference> {
    let differences = local.entries().filter_map(|(name, value)| {
        let theirs = source.get(name).filter(|theirs| **theirs != value)?;
        let keeps_less = if name == CLEANUP_POLICY {
            value.split(',').any(|policy| !has_policy(theirs, policy))
        } else if local.cleanup.deletes() && RETENTION_LIMITS.contains(&name)
            || local.cleanup.compacts() && COMPACTION_LIMITS.contains(&name)
        {
            parse_limit(&value) < parse_limit(theirs)
        } else {
            return None;
        };
        Some(SettingDifference { name, source: theirs.clone(), local: value, keeps_less })
    });
    differences.collect()
}

/// Whether these settings turn compaction on.
pub fn compacts(settings: &BTreeMap<String, String>) -> bool {
    settings.get(CLEANUP_POLICY).is_some_and(|policies| has_policy(policies, "compact"))
}

/// Says why `retention.bytes` would delete records of these partitions right after the promotion.
pub fn find_size_excess<'a>(topic: &Topic, copies: impl Iterator<Item = &'a LocalCopy>) -> Option<Sentence> {
    let limit = topic.config.retention_bytes.filter(|_| topic.config.cleanup.deletes())?;
    // Retention deletes a segment only if the others still reach the limit.
    let exceeding = copies.filter(|copy| copy.size_bytes > limit && copy.bytes_after_first_segment >= limit);
    let largest = exceeding.map(|copy| copy.size_bytes).max()?;
    Some(sentence!(
        "retention.bytes={limit} would delete the oldest records after the promotion: a partition takes {largest} bytes here, \
         where each batch has {} more than in Kafka. To keep them: {}",
        frame::HEADER_LEN,
        command!("topic alter {} --config retention.bytes={}", topic.name, largest)
    ))
}

fn has_policy(policies: &str, policy: &str) -> bool {
    policies.split(',').any(|it| it.trim() == policy)
}

/// A negative value means no limit.
fn parse_limit(value: &str) -> u64 {
    value.parse().unwrap_or(u64::MAX)
}
