//! The settings that are stored as text among a topic's notes ([`Storage::Noted`]). `Setting::effect` says which have an effect.

use super::setting::select_settings;
use super::values::Values;
use super::{SETTINGS, Setting, Storage, TopicConfigError, archive};
use crate::quantity::Unit;

/// Longest value (bytes).
pub const VALUE_BYTES_MAX: usize = 1024;
/// Longest list of throttled replicas (bytes): the longest text in Kafka's protocol.
const REPLICA_LIST_BYTES_MAX: usize = i16::MAX as usize;

/// Kafka has this setting for tests, and describes it only where it is set.
pub const INTERNAL_SEGMENT_BYTES: &str = "internal.segment.bytes";

/// The replicas whose broker's leader throttle applies while they lead.
pub const THROTTLED_LEADERS: &str = "leader.replication.throttled.replicas";
/// The replicas whose broker's follower throttle applies while they catch up.
pub const THROTTLED_FOLLOWERS: &str = "follower.replication.throttled.replicas";

/// A setting that is stored among a topic's notes.
#[derive(Debug, Clone, Copy)]
pub struct InertKey {
    /// The setting's name.
    pub name: &'static str,
    /// The setting's default in Kafka.
    pub default: &'static str,
    /// The values that the setting takes.
    pub values: Values,
}

/// The settings that are stored among a topic's notes, in alphabetical order.
pub const KEYS: &[InertKey] = select_settings!(as_key);

const fn as_key(setting: &Setting) -> Option<InertKey> {
    match (setting.storage, setting.values) {
        (Storage::Noted { default }, Some(values)) => Some(InertKey { name: setting.name, default, values }),
        _ => None,
    }
}

/// Looks up a noted setting by name.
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
