//! Reads a topic's settings, and describes them.

use std::time::Duration;

use quire_client::TopicDescription;
use quire_protocol::CollectBTree;
use quire_protocol::quantity::{self, Unit};
use quire_protocol::topic_config::kafka::REQUESTED;
use quire_protocol::topic_config::{
    self, DELETION_PROTECTION, Effect, KEY_INDEX, TIMESTAMP_LIMITS, TopicConfig, TopicConfigError, archive,
    in_plain_numbers,
};

use crate::failure::Failure;
use crate::{output, time};

/// The setting that selects retention, compaction or both.
pub const CLEANUP_POLICY_KEY: &str = "cleanup.policy";
/// The setting for the smallest number of in-sync replicas that commits records.
pub const MIN_IN_SYNC: &str = "min.insync.replicas";
/// A lower number without a unit was probably meant in days, hours or seconds: a week has 604,800 seconds.
const PLAUSIBLE_MS_MIN: u64 = 60 * 60 * 1000;
const PLAUSIBLE_BYTES_MIN: u64 = 1_000_000;

/// Returns the effective value of a setting, or `-` if the broker does not have it.
pub fn setting_of<'a>(topic: &'a TopicDescription, key: &str) -> &'a str {
    topic.config.get(key).map_or("-", String::as_str)
}

/// Whether compaction removes records of the topic.
pub fn is_compacted(topic: &TopicDescription) -> bool {
    setting_of(topic, CLEANUP_POLICY_KEY).contains("compact")
}

/// Whether the topic has [`KEY_INDEX`].
pub fn has_key_index(topic: &TopicDescription) -> bool {
    setting_of(topic, KEY_INDEX) == "true"
}

fn is_retention_limit(key: &str) -> bool {
    topic_config::find(key).is_some_and(|setting| setting.effect == Effect::RetentionLimit)
}

/// Returns the value that a reset gives in place of the cluster's default, because the topic has a key index. An own retention becomes
/// unlimited, and an inherited one stays.
pub fn default_with_key_index<'a>(topic: &'a TopicDescription, key: &str) -> Option<&'a str> {
    if !has_key_index(topic) || !is_retention_limit(key) {
        return None;
    }
    Some(if topic.overrides.contains_key(key) { "-1" } else { setting_of(topic, key) })
}

/// Says where a setting's value comes from, or why it has no effect. The note is empty for a built-in default.
pub fn setting_note(topic: &TopicDescription, key: &str) -> &'static str {
    match topic_config::find(key).map(|setting| setting.effect) {
        None if key.ends_with(REQUESTED) => "the nearest possible value is in effect",
        Some(Effect::Throttle) => "applies while brokers have a throttle rate",
        Some(Effect::None) => "has no effect",
        _ if topic.overrides.contains_key(key) => "set for this topic",
        _ if is_inherited(topic, key) => "inherited",
        _ => "",
    }
}

/// Whether the topic got another value than the built-in one, from the defaults of this cluster or of a mirror's source.
pub fn is_inherited(topic: &TopicDescription, key: &str) -> bool {
    let (Some(setting), Some(value)) = (topic_config::find(key), topic.config.get(key)) else { return false };
    !topic.overrides.contains_key(key) && *value != setting.default_value()
}

/// Returns the warning for setting `key` to `value`, if that turns on the key index of several partitions.
pub fn key_index_warning(topic: &TopicDescription, key: &str, value: &str) -> Option<&'static str> {
    (key == KEY_INDEX && value == "true" && topic.partitions.len() > 1).then_some(
        "a condition covers one partition: it is refused for a key that has moved since partitions were added",
    )
}

/// Returns the warning for a limit on records that is so low that the user has probably left out its unit. `value` is as typed.
pub fn missing_unit_warning(key: &str, value: &str) -> Option<String> {
    if !matches!(topic_config::find(key)?.effect, Effect::RetentionLimit | Effect::CompactionDelay) {
        return None;
    }
    // 0 is the same in every unit.
    let number = quantity::whole(value).filter(|number| *number > 0)?;
    let (unit, example) = match Unit::of(key)? {
        Unit::Milliseconds if number < PLAUSIBLE_MS_MIN => ("milliseconds", "30d"),
        Unit::Bytes if number < PLAUSIBLE_BYTES_MIN => ("bytes", "30GB"),
        _ => return None,
    };
    Some(format!(
        "{key}={number} has no unit, so it counts {unit}, and the brokers may delete records soon after their append; \
         for another unit, write a value such as {example}"
    ))
}

/// Prints [`missing_unit_warning`] for each of the settings.
pub fn warn_of_missing_units(settings: &[(String, String)]) {
    for warning in settings.iter().filter_map(|(key, value)| missing_unit_warning(key, value)) {
        output::note(&format!("{} {warning}", output::Palette::stderr().warning("warning:")));
    }
}

/// Returns a setting's description from the manual. Settings without effect have none.
pub fn meaning(key: &str) -> Option<&'static str> {
    topic_config::find_parsed(key).map(|setting| setting.doc)
}

/// Formats a time, size or rate for people: `7d`, `128.0 MiB`, `no limit`. Returns `None` for other values.
pub fn format_value(key: &str, value: &str) -> Option<String> {
    if meaning(key).is_none() && !archive::is_setting(key) {
        return None;
    }
    match (key, special_value(key, value), Unit::of(key)) {
        (_, Some(words), _) => Some(words.to_owned()),
        ("catch.up.bytes.per.second", ..) => Some(format!("{}/s", output::bytes(value.parse().ok()?))),
        (.., Some(Unit::Milliseconds)) => {
            Some(time::format_exact(Duration::from_millis(value.parse().ok()?)))
        }
        (.., Some(Unit::Bytes)) => Some(output::bytes(value.parse().ok()?)),
        _ => None,
    }
}

/// Returns the meaning of a number that turns a limit off. Kafka's tools also write the largest 64-bit number for that.
pub fn special_value(key: &str, value: &str) -> Option<&'static str> {
    // In the settings without effect, negative numbers have other meanings.
    meaning(key)?;
    matches!(value.parse(), Ok(-1 | i64::MAX)).then_some(if key == "retention.ms" {
        "forever"
    } else {
        "no limit"
    })
}

/// Checks a new value with the broker's parser, because an alteration has no dry run. Returns the value as it would be stored.
///
/// # Errors
/// If the setting does not exist, or the value is invalid or contradicts another setting.
pub fn check_value(topic: &TopicDescription, key: &str, value: &str) -> Result<String, Failure> {
    let invalid = |error: TopicConfigError| Failure::usage(error.to_string());
    if let Some(setting) = topic_config::find_noted(key) {
        return setting.read(value).map_err(invalid);
    }
    let mut overrides = topic.config.clone();
    overrides.extend(topic.overrides.clone());
    // A newer broker may have settings that this version cannot parse.
    overrides.retain(|other, _| meaning(other).is_some());
    overrides.insert(key.to_owned(), value.to_owned());
    let config = TopicConfig::with_overrides(&in_plain_numbers(overrides)).map_err(invalid)?;
    config.check().map_err(invalid)?;
    if key == MIN_IN_SYNC && config.min_insync_replicas > topic.replicas {
        let replicas = output::counted(topic.replicas.into(), "replica");
        return Err(Failure::usage(format!("{key} = {value} is more than the topic's {replicas}"))
            .hint("add replicas first"));
    }
    Ok(value_in(&config, key).unwrap_or_else(|| value.to_owned()))
}

/// Returns the value that a reset gives: the cluster's default if it has one, or else the built-in one.
pub fn value_after_reset(key: &str, cluster_default: Option<String>, replicas: u32) -> Option<String> {
    if archive::is_setting(key) || TIMESTAMP_LIMITS.contains(&key) {
        return cluster_default;
    }
    let overrides = cluster_default.map(|value| (key.to_owned(), value)).collect_map();
    let mut config = TopicConfig::with_overrides(&overrides).ok()?;
    config.min_insync_replicas = config.min_insync_replicas.min(replicas);
    value_in(&config, key)
}

/// Whether changing a setting from `old` to `new` lets retention or compaction delete records that they keep now. `policy` is the
/// cleanup policy after the change. `None` is an unknown new value or policy.
pub fn may_delete_records(key: &str, old: &str, new: Option<&str>, policy: Option<&str>) -> bool {
    // -1 is no limit.
    let limit = |value: &str| value.parse().unwrap_or(u64::MAX);
    let is_lowered_under = |needed: &str| {
        policy.is_none_or(|policy| policy.contains(needed)) && new.is_none_or(|new| limit(new) < limit(old))
    };
    match (key, topic_config::find(key).map(|setting| setting.effect)) {
        (_, Some(Effect::RetentionLimit)) => is_lowered_under("delete"),
        (_, Some(Effect::CompactionDelay)) => is_lowered_under("compact"),
        (archive::ENABLE, _) => old == "true" && new != Some("true"),
        (CLEANUP_POLICY_KEY, _) => new.is_none_or(|new| new.split(',').any(|policy| !old.contains(policy))),
        _ => false,
    }
}

/// Whether the brokers give the topic's records the time of their append.
pub fn has_append_times(topic: &TopicDescription) -> bool {
    setting_of(topic, "message.timestamp.type") == "LogAppendTime"
}

/// Whether the topic has [`DELETION_PROTECTION`].
pub fn is_protected(topic: &TopicDescription) -> bool {
    archive::is_on(&topic.config, DELETION_PROTECTION)
}

/// Whether the brokers refuse this value because the topic is protected.
pub fn is_refused_by_protection(topic: &TopicDescription, key: &str, new: Option<&str>) -> bool {
    is_protected(topic)
        && may_delete_records(key, setting_of(topic, key), new, Some(setting_of(topic, CLEANUP_POLICY_KEY)))
}

fn value_in(config: &TopicConfig, key: &str) -> Option<String> {
    config.entries().find(|(name, _)| *name == key).map(|(_, value)| value)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use quire_protocol::TopicId;

    use super::*;

    #[test]
    fn times_and_sizes_get_a_unit() {
        for (key, value, expected) in [
            ("retention.ms", "604800000", Some("7d")),
            ("retention.ms", "-1", Some("forever")),
            ("retention.bytes", "-1", Some("no limit")),
            ("segment.bytes", "134217728", Some("128.0 MiB")),
            ("catch.up.bytes.per.second", "65536", Some("64.0 KiB/s")),
            ("min.insync.replicas", "2", None),
            ("compression.gzip.level", "-1", None),
        ] {
            assert_eq!(format_value(key, value).as_deref(), expected, "{key}");
        }
    }

    #[test]
    fn a_value_is_checked_against_the_topics_other_settings() {
        let topic = TopicDescription {
            name: "t".into(),
            id: TopicId([7; 16]),
            replicas: 2,
            partitions: Vec::new(),
            overrides: BTreeMap::from([("max.compaction.lag.ms".into(), "1000".into())]),
            config: BTreeMap::new(),
        };
        let checked = |key, value| check_value(&topic, key, value).ok();
        assert_eq!(checked("retention.ms", "1h").as_deref(), Some("3600000"));
        assert_eq!(checked(MIN_IN_SYNC, "2").as_deref(), Some("2"));
        for (key, value) in [
            (MIN_IN_SYNC, "3"),
            ("min.compaction.lag.ms", "2s"),
            ("sync", "x"),
            ("flush.ms", "x"),
            ("x", "1"),
        ] {
            assert_eq!(checked(key, value), None, "{key}");
        }
    }

    #[test]
    fn a_reset_prefers_the_clusters_default() {
        assert_eq!(value_after_reset("sync", None, 1).as_deref(), Some("always"));
        assert_eq!(value_after_reset(MIN_IN_SYNC, Some("3".into()), 2).as_deref(), Some("2"));
    }

    #[test]
    fn only_tighter_limits_and_added_policies_delete_records() {
        for (key, old, new, expected) in [
            ("retention.ms", "-1", Some("1000"), true),
            ("retention.ms", "1000", Some("-1"), false),
            ("retention.bytes", "1000", Some("999"), true),
            ("retention.bytes", "1000", None, true),
            (CLEANUP_POLICY_KEY, "delete", Some("compact"), true),
            (CLEANUP_POLICY_KEY, "compact,delete", Some("delete"), false),
            ("segment.ms", "2000", Some("1000"), false),
        ] {
            assert_eq!(
                may_delete_records(key, old, new, Some("delete")),
                expected,
                "{key} from {old} to {new:?}"
            );
        }
    }

    #[test]
    fn a_lower_limit_deletes_records_only_under_its_cleanup_policy() {
        let policies = [Some("delete"), Some("compact"), Some("compact,delete"), None];
        let under_each = |key| policies.map(|policy| may_delete_records(key, "1000", Some("10"), policy));
        assert_eq!(under_each("delete.retention.ms"), [false, true, true, true]);
        assert_eq!(under_each("min.compaction.lag.ms"), [false, true, true, true]);
        assert_eq!(under_each("retention.ms"), [true, false, true, true]);
    }

    #[test]
    fn the_largest_number_is_no_limit() {
        assert_eq!(format_value("max.compaction.lag.ms", &i64::MAX.to_string()).as_deref(), Some("no limit"));
    }

    #[test]
    fn a_low_limit_without_a_unit_gets_a_warning() {
        for (key, value, expected) in [
            ("retention.ms", "30", true),
            ("retention.ms", "604800", true),
            ("retention.bytes", "10", true),
            ("delete.retention.ms", "7", true),
            ("retention.ms", "30ms", false),
            ("retention.ms", "3600000", false),
            ("retention.ms", "-1", false),
            ("min.compaction.lag.ms", "0", false),
            ("segment.ms", "1000", false),
        ] {
            assert_eq!(missing_unit_warning(key, value).is_some(), expected, "{key}={value}");
        }
    }
}
