//! Kafka's ranges for the settings that have an effect, and the clamping of values outside Quire's range.
//!
//! A request sends such a value under the setting's name plus [`REQUESTED`]. The topic stores it under that
//! name, beside the value in effect.

use super::values::Values;
use super::{InKafka, TopicConfigError};

/// `segment.ms.requested=100` sets `segment.ms` to the nearest value in its range.
pub const REQUESTED: &str = ".requested";

/// The smallest `segment.bytes` of Kafka 4. Kafka 3 accepts smaller ones.
const SEGMENT_BYTES_MIN_OF_KAFKA_4: i32 = 1024 * 1024;

/// The values that Kafka 3 or Kafka 4 accepts for a setting; `None` if neither has the setting.
pub fn values(name: &str) -> Option<Values> {
    super::find(name).filter(|setting| setting.kafka != InKafka::Absent)?.values
}

/// Returns the value as Kafka normalizes it.
///
/// # Errors
/// If Kafka rejects the setting or the value.
pub fn read(name: &str, value: &str) -> Result<String, TopicConfigError> {
    let Some((key, values)) = super::find_parsed(name).zip(values(name)) else {
        return Err(TopicConfigError::UnknownKey { key: name.chars().take(64).collect(), nearest: None });
    };
    values.read(value).ok_or_else(|| TopicConfigError::Value {
        key: key.name,
        value: value.chars().take(64).collect(),
        expected: values.describe_valid(),
    })
}

/// Maps a value from [`read`] to the one in Quire's range with the nearest effect for this many replicas.
pub fn nearest_effect(name: &str, value: &str, replicas: u32) -> String {
    let (min, max) = match (name, value) {
        // The controller also turns retention off.
        ("cleanup.policy", "") => return "delete".to_owned(),
        // No ratio is above NaN, and none is above 1.
        ("min.cleanable.dirty.ratio", "NaN") => return "1".to_owned(),
        ("min.insync.replicas", _) => (1, replicas.max(1).into()),
        _ => match super::find(name).and_then(|setting| setting.clamp) {
            Some(range) => range,
            None => return value.to_owned(),
        },
    };
    value.parse().map_or_else(|_| value.to_owned(), |number: i64| number.clamp(min, max).to_string())
}

/// Translates a Kafka client's setting for the controller, which also validates values that Kafka rejects.
pub fn to_request(name: String, value: String, replicas: u32) -> (String, String) {
    match values(&name).and_then(|values| values.read(&value)) {
        Some(value) if nearest_effect(&name, &value, replicas) != value => (name + REQUESTED, value),
        read => (name, read.unwrap_or(value)),
    }
}

/// A stored value as Kafka describes it.
pub fn describe(name: &str, value: &str) -> String {
    match (name, value) {
        ("max.compaction.lag.ms", "-1") => i64::MAX.to_string(),
        _ => values(name).and_then(|values| values.read(value)).unwrap_or_else(|| value.to_owned()),
    }
}

/// Whether Kafka 4 accepts the setting with this value.
pub fn is_portable(name: &str, value: &str) -> bool {
    let values = match name {
        "segment.bytes" => Some(Values::Int(SEGMENT_BYTES_MIN_OF_KAFKA_4, i32::MAX)),
        _ if super::find(name).is_some_and(|setting| setting.kafka == InKafka::BeforeVersion4) => None,
        _ => values(name),
    };
    values.is_some_and(|values| values.read(value).is_some())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::super::{TopicConfig, parsed_settings};
    use super::*;

    /// Released brokers and clients parse what is stored with these ranges.
    #[test]
    fn every_value_that_kafka_accepts_has_an_effect_in_range() {
        let numbers = [i64::MIN, -2, -1, 0, 1, 14, 17, i32::MAX.into(), i64::MAX].map(|n| n.to_string());
        let words = ["", "NaN", "1e-9", "-0.0", "TRUE", " CreateTime", "delete,compact,delete"];
        for key in parsed_settings().filter(|key| values(key.name).is_some()) {
            let all = numbers.iter().map(String::as_str).chain(words);
            let accepted: Vec<_> = all.filter_map(|value| read(key.name, value).ok()).collect();
            assert!(!accepted.is_empty(), "{}", key.name);
            for value in accepted {
                let effect = BTreeMap::from([(key.name.to_owned(), nearest_effect(key.name, &value, 3))]);
                assert!(TopicConfig::with_overrides(&effect).is_ok(), "{value:?}: {effect:?}");
            }
        }
    }

    #[test]
    fn only_values_outside_the_range_need_a_controller_that_knows_requested_values() {
        for (name, value, sent) in [
            ("segment.ms", " +1000", "segment.ms=1000"),
            ("segment.ms", "100", "segment.ms.requested=100"),
            ("segment.ms", "7d", "segment.ms=7d"),
            ("min.insync.replicas", "3", "min.insync.replicas=3"),
            ("min.insync.replicas", "4", "min.insync.replicas.requested=4"),
            ("preallocate", "TRUE", "preallocate=true"),
        ] {
            let (name, value) = to_request(name.to_owned(), value.to_owned(), 3);
            assert_eq!(format!("{name}={value}"), sent);
        }
    }
}
