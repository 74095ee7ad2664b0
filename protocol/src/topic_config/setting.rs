//! The columns of the [table of topic settings](super::SETTINGS).

use super::values::Values;
use super::{Key, SETTINGS, TopicConfig};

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

    pub(super) const fn as_key(&self) -> Option<Key> {
        match self.storage {
            Storage::Parsed { set, show } => Some(Key { name: self.name, doc: self.doc, set, show }),
            Storage::Noted { .. } => None,
        }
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

    pub(super) const fn clamped(self, min: i64, max: i64) -> Setting {
        Setting { clamp: Some((min, max)), ..self }
    }

    pub(super) const fn not_mirrored(self) -> Setting {
        Setting { is_mirrored: false, ..self }
    }
}

/// Derives a constant slice from the rows of the table, by a `const fn` that returns an option for each row.
macro_rules! select_settings {
    ($select:path) => {{
        const COUNT: usize = {
            let (mut row, mut count) = (0, 0);
            while row < SETTINGS.len() {
                count += $select(&SETTINGS[row]).is_some() as usize;
                row += 1;
            }
            count
        };
        &{
            let mut row = 0;
            while $select(&SETTINGS[row]).is_none() {
                row += 1;
            }
            let mut selected = [$select(&SETTINGS[row]).expect("the row was just found"); COUNT];
            let mut count = 0;
            while count < COUNT {
                if let Some(item) = $select(&SETTINGS[row]) {
                    selected[count] = item;
                    count += 1;
                }
                row += 1;
            }
            selected
        }
    }};
}
pub(super) use select_settings;

#[cfg(test)]
mod tests {
    use super::*;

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
