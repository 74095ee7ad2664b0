//! Kafka's topic settings that have no effect in Quire. Programs set them routinely and compare what they
//! read back, so they are validated, stored and described.
//!
//! The two lists of throttled replicas are stored with them, and have an effect only while a broker has a throttle rate.
//! So are the settings of the [`archive`], which have an effect only once that is enabled, [`DELETION_PROTECTION`], and
//! [`dead_letter::TOPIC_SETTING`].

use super::values::Values;
use super::{DELETION_PROTECTION, TopicConfigError, archive};
use crate::dead_letter;
use crate::quantity::Unit;

/// Longest value (bytes).
pub const VALUE_BYTES_MAX: usize = 1024;
/// Longest list of throttled replicas (bytes): the longest text in Kafka's protocol.
const REPLICA_LIST_BYTES_MAX: usize = i16::MAX as usize;
const LONG_MAX: &str = "9223372036854775807";

/// Kafka has this setting for tests, and describes it only where it is set.
pub const INTERNAL_SEGMENT_BYTES: &str = "internal.segment.bytes";

/// The replicas whose broker's leader throttle applies while they lead.
pub const THROTTLED_LEADERS: &str = "leader.replication.throttled.replicas";
/// The replicas whose broker's follower throttle applies while they catch up.
pub const THROTTLED_FOLLOWERS: &str = "follower.replication.throttled.replicas";

/// A topic setting without effect.
#[derive(Debug, Clone, Copy)]
pub struct InertKey {
    /// The setting's name.
    pub name: &'static str,
    /// The setting's default in Kafka.
    pub default: &'static str,
    /// The values that the setting takes.
    pub values: Values,
}

const fn inert_key(name: &'static str, default: &'static str, values: Values) -> InertKey {
    InertKey { name, default, values }
}

/// All settings without effect, in alphabetical order.
pub const KEYS: &[InertKey] = &[
    inert_key(archive::INTERVAL_MS, "600000", Values::Long(100)),
    inert_key("compression.gzip.level", "-1", Values::Int(-1, 9)),
    inert_key("compression.lz4.level", "9", Values::Int(1, 17)),
    inert_key(
        "compression.type",
        "producer",
        Values::OneOf(&["producer", "uncompressed", "gzip", "snappy", "lz4", "zstd"]),
    ),
    inert_key("compression.zstd.level", "3", Values::Int(-131_072, 22)),
    inert_key(DELETION_PROTECTION, "false", Values::Flag),
    inert_key(dead_letter::TOPIC_SETTING, "false", Values::Flag),
    inert_key("file.delete.delay.ms", "60000", Values::Long(0)),
    inert_key("flush.messages", LONG_MAX, Values::Long(1)),
    inert_key("flush.ms", LONG_MAX, Values::Long(0)),
    inert_key(THROTTLED_FOLLOWERS, "", Values::Replicas),
    inert_key("index.interval.bytes", "4096", Values::Int(0, i32::MAX)),
    inert_key(INTERNAL_SEGMENT_BYTES, "0", Values::Int(i32::MIN, i32::MAX)),
    inert_key(THROTTLED_LEADERS, "", Values::Replicas),
    inert_key(archive::LOCAL_RETENTION_BYTES, "-2", Values::Long(-2)),
    inert_key(archive::LOCAL_RETENTION_MS, "-2", Values::Long(-2)),
    inert_key("max.decompressed.message.bytes", "2147483639", Values::Int(1, 2_147_483_639)),
    inert_key("message.downconversion.enable", "true", Values::Flag),
    inert_key("message.format.version", "3.0-IV1", Values::Text),
    inert_key("message.timestamp.after.max.ms", LONG_MAX, Values::Long(0)),
    inert_key("message.timestamp.before.max.ms", LONG_MAX, Values::Long(0)),
    inert_key("message.timestamp.difference.max.ms", LONG_MAX, Values::Long(0)),
    inert_key("preallocate", "false", Values::Flag),
    inert_key("remote.copy.lag.bytes", "-1", Values::Long(-1)),
    inert_key("remote.copy.lag.ms", "0", Values::Long(-1)),
    inert_key(archive::COPY_DISABLE, "false", Values::Flag),
    inert_key(archive::DELETE_ON_DISABLE, "false", Values::Flag),
    inert_key(archive::ENABLE, "false", Values::Flag),
    inert_key("segment.index.bytes", "10485760", Values::Int(4, i32::MAX)),
    inert_key("segment.jitter.ms", "0", Values::Long(0)),
];

/// Looks up a setting without effect by name.
pub fn find(name: &str) -> Option<&'static InertKey> {
    KEYS.iter().find(|key| key.name == name)
}

impl InertKey {
    /// Returns the value as Kafka describes it. The archive's times and sizes may have a unit.
    ///
    /// # Errors
    /// If it is not of the setting's type, or too long.
    pub fn read(&self, value: &str) -> Result<String, TopicConfigError> {
        let max = if self.values == Values::Replicas { REPLICA_LIST_BYTES_MAX } else { VALUE_BYTES_MAX };
        let with_unit = || {
            let unit =
                Unit::of(self.name).filter(|_| archive::is_setting(self.name) && value.len() <= max)?;
            self.values.read(&unit.count(value)?.to_string())
        };
        let expected = match self.values.read(value).or_else(with_unit) {
            _ if value.len() > max => format!("at most {max} bytes"),
            Some(read) => return Ok(read),
            None => self.values.describe_valid(),
        };
        Err(TopicConfigError::Value { key: self.name, value: value.chars().take(64).collect(), expected })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn inert_keys_accept_their_defaults_and_shadow_no_real_key() {
        for key in KEYS {
            assert_eq!(key.read(key.default).as_deref(), Ok(key.default));
            assert!(key.read("two\nlines").is_err() && key.read(&"0".repeat(2000)).is_err(), "{}", key.name);
            assert!(super::super::KEYS.iter().all(|other| other.name != key.name));
        }
    }
}
