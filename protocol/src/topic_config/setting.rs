//! The columns of the [table of topic settings](super::SETTINGS).

use super::values::{Values, items};
use super::{SETTINGS, TopicConfig, TopicConfigError};
use crate::CollectBTree;
use crate::dead_letter::ORIGINS_SETTING;
use crate::limits;
use crate::quantity::Unit;

/// The longest value of a noted setting (bytes).
pub const NOTED_VALUE_BYTES_MAX: usize = 1024;
/// The longest list of throttled replicas or of origins (bytes): the longest text in Kafka's protocol.
const LIST_BYTES_MAX: usize = i16::MAX as usize;

/// One topic setting.
#[derive(Debug, Clone, Copy)]
pub struct Setting {
    /// The setting's name.
    pub name: &'static str,
    /// The setting's effect and its cost, for users.
    pub doc: &'static str,
    /// The effect of this setting.
    pub effect: Effect,
    /// Where a topic's metadata keep the value.
    pub storage: Storage,
    /// Whether Kafka has the setting.
    pub kafka: InKafka,
    /// The values that Kafka accepts. A noted setting accepts the same values, also if Kafka lacks it.
    pub values: Option<Values>,
    /// The broker setting by which Kafka's clients read and change the cluster's default.
    pub kafka_default_name: Option<&'static str>,
    /// The range into which a number is moved that only Kafka accepts.
    pub clamp: Option<(i64, i64)>,
    /// Whether a mirror copies the setting. The other settings describe the source's own brokers.
    pub is_mirrored: bool,
}

/// The effect of a setting.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Effect {
    /// It applies to every topic.
    Always,
    /// It limits retention. A lower value deletes records, if the cleanup policy has `delete`.
    RetentionLimit,
    /// It delays compaction. A lower value deletes records, if the cleanup policy has `compact`.
    CompactionDelay,
    /// It applies once the cluster's archive is enabled.
    Archive,
    /// It applies while a broker has a throttle rate.
    Throttle,
    /// It is checked, stored and described, because Kafka's programs set it and read it back.
    None,
}

/// Where a topic's metadata keep a value.
#[derive(Debug, Clone, Copy)]
pub enum Storage {
    /// Among the overrides, from which [`TopicConfig`] is parsed. Released brokers and clients reject an unknown key there, so a new
    /// setting of this kind needs a feature level.
    Parsed {
        /// Sets the value, or describes the valid ones.
        set: fn(&mut TopicConfig, &str) -> Result<(), String>,
        /// Returns the value as it is stored.
        show: fn(&TopicConfig) -> String,
    },
    /// As text among the topic's notes, in which released versions keep unknown keys.
    Noted {
        /// The value of a topic that lacks the setting.
        default: &'static str,
    },
}

/// Whether Apache Kafka has a setting.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum InKafka {
    /// Kafka 4 has it.
    Present,
    /// Kafka has it, and describes it only where it is set.
    Hidden,
    /// Kafka 4 has removed it.
    BeforeVersion4,
    /// The setting is Quire's own.
    Absent,
}

/// Looks up a topic setting by name.
pub fn find(name: &str) -> Option<&'static Setting> {
    SETTINGS.iter().find(|setting| setting.name == name)
}

/// Looks up a setting that is stored among a topic's notes.
pub fn find_noted(name: &str) -> Option<&'static Setting> {
    find(name).filter(|setting| setting.is_noted())
}

/// Looks up a setting that is parsed into [`TopicConfig`].
pub fn find_parsed(name: &str) -> Option<&'static Setting> {
    find(name).filter(|setting| !setting.is_noted())
}

/// Returns the settings that are parsed into [`TopicConfig`], in alphabetical order.
pub fn parsed_settings() -> impl Iterator<Item = &'static Setting> + Clone {
    SETTINGS.iter().filter(|setting| !setting.is_noted())
}

/// Starts the row of a setting that is parsed into [`TopicConfig`], and that Kafka lacks.
pub(super) const fn parsed(
    name: &'static str,
    set: fn(&mut TopicConfig, &str) -> Result<(), String>,
    show: fn(&TopicConfig) -> String,
) -> Setting {
    Setting {
        name,
        doc: "",
        effect: Effect::Always,
        storage: Storage::Parsed { set, show },
        kafka: InKafka::Absent,
        values: None,
        kafka_default_name: None,
        clamp: None,
        is_mirrored: true,
    }
}

/// Starts the row of one of Kafka's settings that has no effect.
pub(super) const fn noted(name: &'static str, default: &'static str, values: Values) -> Setting {
    Setting {
        name,
        doc: "Kept and shown; it has no effect.",
        effect: Effect::None,
        storage: Storage::Noted { default },
        kafka: InKafka::Present,
        values: Some(values),
        kafka_default_name: None,
        clamp: None,
        is_mirrored: true,
    }
}

impl Setting {
    /// Whether the value is stored among the topic's notes.
    pub const fn is_noted(&self) -> bool {
        matches!(self.storage, Storage::Noted { .. })
    }

    /// Returns the value of a topic that lacks the setting.
    pub fn default_value(&self) -> String {
        match self.storage {
            Storage::Parsed { show, .. } => show(&TopicConfig::default()),
            Storage::Noted { default } => default.to_owned(),
        }
    }

    /// Checks a value, and returns it as a broker describes it. The archive's times and sizes may have a unit.
    ///
    /// # Errors
    /// If the value is not of the setting's type, out of its range, or too long.
    pub fn read(&self, value: &str) -> Result<String, TopicConfigError> {
        if let Storage::Parsed { show, .. } = self.storage {
            let overrides = [(self.name.to_owned(), value.to_owned())].collect_map();
            return Ok(show(&TopicConfig::with_overrides(&overrides)?));
        }

        let values = self.values.expect("a noted setting has values");
        let invalid = |expected| TopicConfigError::Value {
            key: self.name,
            value: value.chars().take(64).collect(),
            expected,
        };
        let has_topic_names = self.name == ORIGINS_SETTING;
        if has_topic_names && items(value).any(|name| name.len() > limits::TOPIC_NAME_BYTES_MAX) {
            return Err(invalid("a list of topics".to_owned()));
        }
        let max = if values == Values::Replicas || has_topic_names {
            LIST_BYTES_MAX
        } else {
            NOTED_VALUE_BYTES_MAX
        };
        if value.len() > max {
            return Err(invalid(format!("at most {max} bytes")));
        }

        let with_unit = || match self.effect {
            Effect::Archive => values.read(&Unit::of(self.name)?.count(value)?.to_string()),
            _ => None,
        };
        values.read(value).or_else(with_unit).ok_or_else(|| invalid(values.describe_valid()))
    }

    pub(super) const fn doc(self, doc: &'static str) -> Setting {
        Setting { doc, ..self }
    }

    pub(super) const fn effect(self, effect: Effect) -> Setting {
        Setting { effect, ..self }
    }

    pub(super) const fn kafka(self, kafka: InKafka) -> Setting {
        Setting { kafka, ..self }
    }

    pub(super) const fn in_kafka(self, values: Values, default_name: &'static str) -> Setting {
        Setting {
            kafka: InKafka::Present,
            values: Some(values),
            kafka_default_name: Some(default_name),
            ..self
        }
    }

    pub(super) const fn kafka_default(self, name: &'static str) -> Setting {
        Setting { kafka_default_name: Some(name), ..self }
    }

    pub(super) const fn clamped(self, min: i64, max: i64) -> Setting {
        Setting { clamp: Some((min, max)), ..self }
    }

    pub(super) const fn not_mirrored(self) -> Setting {
        Setting { is_mirrored: false, ..self }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_accept_their_defaults_and_reject_malformed_values() {
        for setting in SETTINGS {
            assert_eq!(setting.read(&setting.default_value()), Ok(setting.default_value()));
            assert!(setting.read("two\nlines").is_err(), "{}", setting.name);
            assert!(!setting.is_noted() || setting.read(&"0".repeat(2000)).is_err(), "{}", setting.name);
        }
    }

    #[test]
    fn the_table_is_sorted_and_describes_each_setting_once() {
        assert!(SETTINGS.is_sorted_by(|one, next| one.name < next.name));
        for setting in SETTINGS {
            assert!(setting.doc.ends_with('.'), "{}", setting.name);
            assert_eq!(
                setting.doc.contains("has no effect"),
                setting.effect == Effect::None,
                "{}",
                setting.name
            );
        }
    }
}
