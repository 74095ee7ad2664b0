//! A topic's configuration: the keys users set, their defaults, their bounds.

pub mod archive;
pub mod kafka;
pub mod precision;
mod setting;
mod table;
pub mod values;

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

use crate::CollectBTree;
use crate::batch::TimestampLimits;
use crate::ids::Timestamp;
use crate::limits;
use crate::nearest::nearest;
use crate::quantity::{self, Unit};
pub use setting::{
    Effect, InKafka, NOTED_VALUE_BYTES_MAX, Setting, Storage, find, find_noted, find_parsed, parsed_settings,
};
pub use table::SETTINGS;

/// The setting that turns the key index on.
pub const KEY_INDEX: &str = "key.index.enable";
/// The setting with which a topic refuses deletion, trims and lower retention. Kafka does not have it.
pub const DELETION_PROTECTION: &str = "deletion.protection.enable";
/// The effect of [`DELETION_PROTECTION`], for users.
pub const DELETION_PROTECTION_DOC: &str =
    "true: the topic refuses deletion, trims, and settings that would delete its records.";
/// The setting that gives Kafka's `acks=1` its meaning in Kafka. Without it, such batches are acknowledged as with `acks=all`.
pub const LEADER_ACKS: &str = "leader.acks.enable";
/// The setting that names the hash by which Quire's producers and commands place a topic's keys.
pub const KEY_PARTITIONER: &str = "key.partitioner";
/// The setting that limits how far a record's timestamp may be ahead of the broker's clock.
pub const TIMESTAMP_AFTER_MAX: &str = "message.timestamp.after.max.ms";
/// The setting that limits how far a record's timestamp may be behind the broker's clock.
pub const TIMESTAMP_BEFORE_MAX: &str = "message.timestamp.before.max.ms";
/// Both limits on timestamps. They are stored among a topic's notes, and a cluster can have defaults for them.
pub const TIMESTAMP_LIMITS: [&str; 2] = [TIMESTAMP_AFTER_MAX, TIMESTAMP_BEFORE_MAX];
/// Kafka 3's limit for both directions. It has no effect here, but a mirror derives the two limits from it.
pub const TIMESTAMP_DIFFERENCE_MAX: &str = "message.timestamp.difference.max.ms";
/// The default of [`TIMESTAMP_AFTER_MAX`], as in Kafka 4.
const TIMESTAMP_AFTER_MS_DEFAULT: i64 = 3_600_000;
/// The replicas whose broker's leader throttle applies while they lead.
pub const THROTTLED_LEADERS: &str = "leader.replication.throttled.replicas";
/// The replicas whose broker's follower throttle applies while they catch up.
pub const THROTTLED_FOLLOWERS: &str = "follower.replication.throttled.replicas";

const MILLION: u32 = 1_000_000;
const MESSAGE_BYTES_MIN: u64 = 1024;
const SEGMENT_MS_MIN: u64 = 1000;
/// The upper bound of settings that have none of their own: the largest number that Kafka's clients can read.
const LONG_MAX: u64 = i64::MAX as u64;

/// When a batch may be acknowledged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Sync {
    /// After the batch is on disk. Survives power loss.
    #[default]
    Always,
    /// After the batch is in the page cache; the disk follows every `sync.interval.ms`. Survives a crash of the
    /// broker, not of the machine.
    Interval,
}

/// The source of record timestamps.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum MessageTimestampType {
    /// The producer's clock.
    #[default]
    CreateTime,
    /// The broker's clock at append.
    LogAppendTime,
}

/// How old records are removed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum CleanupPolicy {
    /// Retention deletes segments by age and size.
    #[default]
    Delete,
    /// Compaction keeps the last record of each key.
    Compact,
    /// Both compaction and retention remove records.
    CompactAndDelete,
}

impl CleanupPolicy {
    /// Whether retention deletes segments by age and size.
    pub fn deletes(self) -> bool {
        self != CleanupPolicy::Compact
    }

    /// Whether compaction keeps only the last record of each key.
    pub fn compacts(self) -> bool {
        self != CleanupPolicy::Delete
    }

    /// Parses a comma-separated list, in any order.
    fn parse(value: &str) -> Option<CleanupPolicy> {
        let mut names: Vec<_> = value.split(',').map(str::trim).collect();
        names.sort_unstable();
        match names[..] {
            ["delete"] => Some(CleanupPolicy::Delete),
            ["compact"] => Some(CleanupPolicy::Compact),
            ["compact", "delete"] => Some(CleanupPolicy::CompactAndDelete),
            _ => None,
        }
    }
}

/// A topic's effective configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TopicConfig {
    /// `sync`
    pub sync: Sync,
    /// `sync.interval.ms`
    pub sync_interval: Duration,
    /// `retention.ms`; `None` keeps records forever.
    pub retention: Option<Duration>,
    /// `retention.bytes` of one partition; `None` is no limit.
    pub retention_bytes: Option<u64>,
    /// `segment.bytes`
    pub segment_bytes: u64,
    /// `segment.ms`: an active segment older than this is sealed so that retention reaches it.
    pub segment_age: Duration,
    /// `max.message.bytes`
    pub message_bytes_max: usize,
    /// `message.timestamp.type`
    pub timestamp_type: MessageTimestampType,
    /// `min.insync.replicas`
    pub min_insync_replicas: u32,
    /// `unclean.leader.election.enable`
    pub is_unclean_election_enabled: bool,
    /// `cleanup.policy`
    pub cleanup: CleanupPolicy,
    /// `delete.retention.ms`
    pub delete_retention: Duration,
    /// `min.cleanable.dirty.ratio`, in millionths.
    pub dirty_millionths_min: u32,
    /// `min.compaction.lag.ms`
    pub compaction_lag_min: Duration,
    /// `max.compaction.lag.ms`; `None` is no limit.
    pub compaction_lag_max: Option<Duration>,
    /// `catch.up.bytes.per.second`; `None` is no limit.
    pub catch_up_bytes_per_second: Option<u64>,
    /// `key.index.enable`
    pub has_key_index: bool,
}

impl Default for TopicConfig {
    fn default() -> TopicConfig {
        TopicConfig {
            sync: Sync::Always,
            sync_interval: Duration::from_millis(1000),
            retention: Some(Duration::from_secs(7 * 24 * 3600)),
            retention_bytes: None,
            segment_bytes: limits::SEGMENT_BYTES_DEFAULT,
            segment_age: limits::SEGMENT_AGE_DEFAULT,
            message_bytes_max: limits::MESSAGE_BYTES_DEFAULT,
            timestamp_type: MessageTimestampType::CreateTime,
            min_insync_replicas: 1,
            is_unclean_election_enabled: false,
            cleanup: CleanupPolicy::Delete,
            delete_retention: Duration::from_secs(24 * 3600),
            dirty_millionths_min: MILLION / 2,
            compaction_lag_min: Duration::ZERO,
            compaction_lag_max: None,
            catch_up_bytes_per_second: None,
            has_key_index: false,
        }
    }
}

/// An invalid topic setting.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TopicConfigError {
    /// No such key.
    #[error("no topic setting \"{key}\"{}", nearest.map(|n| format!("; did you mean \"{n}\"?")).unwrap_or_default())]
    UnknownKey {
        /// The unknown key.
        key: String,
        /// The known key closest to it.
        nearest: Option<&'static str>,
    },
    /// No such key, but one with another unit.
    #[error("no topic setting \"{key}\"; write {instead}")]
    OtherUnit {
        /// The unknown key.
        key: String,
        /// The known key with the value in its unit.
        instead: String,
    },
    /// A value outside the key's range.
    #[error("{key} = \"{value}\": expected {expected}")]
    Value {
        /// The key.
        key: &'static str,
        /// The rejected value.
        value: String,
        /// The valid values.
        expected: String,
    },
    /// The minimum compaction lag exceeds the maximum.
    #[error(
        "min.compaction.lag.ms = {min_ms} is more than max.compaction.lag.ms = {max_ms}: expected at most as much"
    )]
    CompactionLag {
        /// `min.compaction.lag.ms`
        min_ms: u128,
        /// `max.compaction.lag.ms`
        max_ms: u128,
    },
}

/// Converts values to the plain numbers that are stored, which every version reads: `7d` to `604800000`,
/// `1GiB` to `1073741824`. Unparsable values stay, for [`TopicConfig::with_overrides`] to reject.
pub fn in_plain_numbers(settings: BTreeMap<String, String>) -> BTreeMap<String, String> {
    let plain = |(name, value): (String, String)| {
        let number = find_parsed(&name).and_then(|setting| match Unit::of(setting.name) {
            Some(unit) => unit.count(&value).map(|count| count.to_string()),
            None => quantity::number(&value).map(|number| number.to_string()),
        });
        (name, number.unwrap_or(value))
    };
    settings.into_iter().map(plain).collect_map()
}

/// Returns the timestamps that a topic with these noted settings accepts at any of the times `now`.
pub fn timestamp_limits(noted: &BTreeMap<String, String>, now: RangeInclusive<Timestamp>) -> TimestampLimits {
    let millis = |name| noted.get(name).and_then(|value| value.parse::<i64>().ok());
    let after = millis(TIMESTAMP_AFTER_MAX).unwrap_or(TIMESTAMP_AFTER_MS_DEFAULT);
    let before = millis(TIMESTAMP_BEFORE_MAX).filter(|before| *before < i64::MAX);
    TimestampLimits {
        earliest: Timestamp(before.map_or(i64::MIN, |before| now.start().0.saturating_sub(before))),
        latest: Timestamp(now.end().0.saturating_add(after)),
    }
}

impl TopicConfig {
    /// The defaults with `overrides` applied.
    ///
    /// # Errors
    /// At the first unknown key or value out of range.
    pub fn with_overrides(overrides: &BTreeMap<String, String>) -> Result<TopicConfig, TopicConfigError> {
        let mut config = TopicConfig::default();
        for (name, value) in overrides {
            let Some(&Setting { name: key, storage: Storage::Parsed { set, .. }, .. }) = find(name) else {
                return Err(unknown_key_error(name, value));
            };
            set(&mut config, value).map_err(|expected| TopicConfigError::Value {
                key,
                value: value.chars().take(64).collect(),
                expected: match Unit::of(key) {
                    Some(Unit::Milliseconds) => format!("a time such as 7d, or {expected}"),
                    Some(Unit::Bytes) => format!("a size such as 1GiB, or {expected}"),
                    None => expected,
                },
            })?;
        }
        Ok(config)
    }

    /// Cross-checks the settings. [`TopicConfig::with_overrides`] does not, so stored settings always load.
    ///
    /// # Errors
    /// If two of them contradict each other.
    pub fn check(&self) -> Result<(), TopicConfigError> {
        match self.compaction_lag_max {
            Some(max) if max < self.compaction_lag_min => Err(TopicConfigError::CompactionLag {
                min_ms: self.compaction_lag_min.as_millis(),
                max_ms: max.as_millis(),
            }),
            _ => Ok(()),
        }
    }

    /// Every key with its effective value, in alphabetical order.
    pub fn entries(&self) -> impl Iterator<Item = (&'static str, String)> + '_ {
        SETTINGS.iter().filter_map(|setting| match setting.storage {
            Storage::Parsed { show, .. } => Some((setting.name, show(self))),
            Storage::Noted { .. } => None,
        })
    }
}

fn unknown_key_error(name: &str, value: &str) -> TopicConfigError {
    let name: String = name.chars().take(64).collect();
    // Kafka's brokers have some of these settings too, for all topics, with this prefix.
    let normalized = name.strip_prefix("log.").unwrap_or(&name).replace('_', ".");
    let known = || parsed_settings().map(|setting| setting.name).chain(TIMESTAMP_LIMITS);
    if let Some((key, count)) = quantity::in_known_unit(&normalized, value, known()) {
        return TopicConfigError::OtherUnit { key: name, instead: format!("{key}={count}") };
    }
    let unit = Unit::meant_by(&normalized);
    let alike = known().filter(|name| unit.is_none() || Unit::of(name) == unit);
    let switch = known().find(|name| name.strip_suffix(".enable") == Some(&normalized));
    let nearest = switch.or_else(|| nearest(&normalized, alike));
    TopicConfigError::UnknownKey { key: name, nearest }
}

fn parse_in_range(value: &str, min: u64, max: u64) -> Result<u64, String> {
    let parsed = value.parse().ok().filter(|n| (min..=max).contains(n));
    // The nineteen digits of the upper bound would hide the lower one.
    let is_too_large = || value.parse::<f64>().is_ok_and(|n| n >= max as f64);
    parsed.ok_or_else(|| match max == LONG_MAX && !is_too_large() {
        true => format!("a whole number of at least {min}"),
        false => format!("a whole number from {min} to {max}"),
    })
}

fn parse_flag(value: &str) -> Result<bool, String> {
    value.parse().map_err(|_| "true or false".into())
}

fn parse_ratio(value: &str) -> Result<u32, String> {
    let parsed = value.parse::<f64>().ok().filter(|ratio| (0.0..=1.0).contains(ratio));
    parsed
        .map(|ratio| (ratio * f64::from(MILLION)).round() as u32)
        .ok_or_else(|| "a number from 0 to 1".into())
}

fn parse_or_unlimited(value: &str, min: u64, max: u64) -> Result<Option<u64>, String> {
    if value == "-1" {
        return Ok(None);
    }
    parse_in_range(value, min, max).map(Some).map_err(|expected| format!("{expected}, or -1 for no limit"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config_with(key: &str, value: &str) -> Result<TopicConfig, TopicConfigError> {
        TopicConfig::with_overrides(&BTreeMap::from([(key.to_owned(), value.to_owned())]))
    }

    #[test]
    fn shown_defaults_parse_to_the_defaults() {
        let shown = TopicConfig::default().entries().map(|(key, value)| (key.to_owned(), value)).collect();
        assert_eq!(TopicConfig::with_overrides(&shown), Ok(TopicConfig::default()));
    }

    #[test]
    fn a_mistyped_key_suggests_the_nearest() {
        let error = config_with("retention.mss", "5").expect_err("no such key");
        assert_eq!(error.to_string(), "no topic setting \"retention.mss\"; did you mean \"retention.ms\"?");
        let error = config_with("key.index", "true").expect_err("no such key");
        assert!(error.to_string().ends_with("did you mean \"key.index.enable\"?"), "{error}");
        for far in ["colour", "foo"] {
            let error = config_with(far, "1").expect_err("no such key");
            assert_eq!(error.to_string(), format!("no topic setting \"{far}\""));
        }
    }

    #[test]
    fn key_with_wrong_unit_suggests_the_converted_value() {
        let message = |key: &str, value: &str| config_with(key, value).expect_err("no such key").to_string();
        for (key, value) in [("retention.hours", "168"), ("log.retention.hours", "168"), ("retention", "7d")]
        {
            let expected = format!("no topic setting \"{key}\"; write retention.ms=604800000");
            assert_eq!(message(key, value), expected);
        }
        assert_eq!(
            message("retention.gb", "2"),
            "no topic setting \"retention.gb\"; write retention.bytes=2000000000"
        );
        assert_eq!(message("segment", "64MiB"), "no topic setting \"segment\"; write segment.bytes=67108864");
        assert!(!message("retention.hours", "").contains("bytes"));
    }

    #[test]
    fn units_become_plain_numbers_before_a_setting_is_kept() {
        let plain = |key: &str, value: &str| {
            let settings = BTreeMap::from([(key.to_owned(), value.to_owned())]);
            in_plain_numbers(settings).remove(key).expect("it stays")
        };
        assert_eq!(plain("retention.ms", "7d"), "604800000");
        assert_eq!(plain("retention.ms", "1 hour 30 min"), "5400000");
        assert_eq!(plain("retention.bytes", "1GiB"), "1073741824");
        assert_eq!(plain("catch.up.bytes.per.second", "50MB"), "50000000");
        assert_eq!(plain("min.cleanable.dirty.ratio", "0,5"), "0.5");
        for unchanged in ["-1", "3600000", "5M", "1GiB"] {
            assert_eq!(plain("retention.ms", unchanged), unchanged);
        }
        assert_eq!(plain("cleanup.policy", "compact,delete"), "compact,delete");
    }

    #[test]
    fn a_value_out_of_range_is_named_with_its_range() {
        let error = config_with("sync", "never").expect_err("no such value");
        assert_eq!(error.to_string(), "sync = \"never\": expected always or interval");
        assert!(config_with("segment.bytes", "1").is_err());
        assert_eq!(config_with("retention.ms", "-1").map(|c| c.retention), Ok(None));
        let error = config_with("min.cleanable.dirty.ratio", "1.5").expect_err("more than all");
        assert_eq!(error.to_string(), "min.cleanable.dirty.ratio = \"1.5\": expected a number from 0 to 1");
        assert!(config_with("min.cleanable.dirty.ratio", "NaN").is_err());
    }

    #[test]
    fn range_error_names_the_relevant_bound() {
        let refusal = |value| config_with("segment.ms", value).expect_err("out of range").to_string();
        let expected = "segment.ms = \"100\": expected a time such as 7d, or a whole number of at least 1000";
        assert_eq!(refusal("100"), expected);
        assert!(refusal("9223372036854775808").ends_with("from 1000 to 9223372036854775807"));
    }

    #[test]
    fn a_cleanup_policy_is_one_of_two_or_both_in_any_order() {
        let policy = |value| config_with("cleanup.policy", value).map(|c| c.cleanup);
        assert_eq!(policy("compact"), Ok(CleanupPolicy::Compact));
        for both in ["compact,delete", "delete,compact", "delete, compact"] {
            let config = config_with("cleanup.policy", both).expect("both");
            assert!(config.cleanup.compacts() && config.cleanup.deletes());
            assert!(config.entries().any(|entry| entry == ("cleanup.policy", "compact,delete".to_owned())));
        }
        let error = config_with("cleanup.policy", "compact,compact").expect_err("twice");
        let expected = "cleanup.policy = \"compact,compact\": expected delete, compact or compact,delete";
        assert_eq!(error.to_string(), expected);
        assert!(policy("").is_err() && policy("purge").is_err());
    }

    #[test]
    fn min_compaction_lag_must_not_exceed_max() {
        let lags = |min: &str, max: &str| {
            let overrides = [("min.compaction.lag.ms", min), ("max.compaction.lag.ms", max)];
            let overrides = overrides.map(|(key, value)| (key.to_owned(), value.to_owned()));
            TopicConfig::with_overrides(&BTreeMap::from(overrides)).expect("each is in range").check()
        };
        assert_eq!(lags("1000", "1000"), Ok(()));
        assert_eq!(lags("1000", "-1"), Ok(()));
        let message = lags("1000", "10").expect_err("not both can be").to_string();
        let expected =
            "min.compaction.lag.ms = 1000 is more than max.compaction.lag.ms = 10: expected at most as much";
        assert_eq!(message, expected);
    }

    #[test]
    fn a_ratio_is_kept_to_a_millionth() {
        for value in ["0", "1", "0.5", "0.000001", "0.123456"] {
            let config = config_with("min.cleanable.dirty.ratio", value).expect("a ratio");
            assert!(config.entries().any(|entry| entry == ("min.cleanable.dirty.ratio", value.to_owned())));
        }
    }
}
