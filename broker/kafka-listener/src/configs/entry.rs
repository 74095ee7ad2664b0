//! One setting as DescribeConfigs reports it.

use quire_engine::controller::TopicDefaults;
use quire_engine::controller::image::Topic;
use quire_protocol::topic_config::values::Values;
use quire_protocol::topic_config::{self, InKafka, Setting, Storage, TIMESTAMP_LIMITS, TopicConfig, kafka};

use crate::errors::{self, Failure};

/// Kafka's resource types.
pub(super) const TOPIC: i8 = 2;
pub(super) const BROKER: i8 = 4;
pub(super) const LOGGERS: i8 = 8;
pub(super) const GROUP: i8 = 32;
/// Loggers and client metrics have settings in Kafka, and none here.
pub(super) const RESOURCES_WITHOUT_SETTINGS: [i8; 2] = [LOGGERS, 16];
/// Kafka's config sources. Tools that compare a topic with a plan consider only `SOURCE_TOPIC`.
pub(super) const SOURCE_TOPIC: i8 = 1;
pub(super) const SOURCE_BROKER: i8 = 2;
pub(super) const SOURCE_CLUSTER: i8 = 3;
pub(super) const SOURCE_FILE: i8 = 4;
pub(super) const SOURCE_DEFAULT: i8 = 5;
pub(super) const SOURCE_GROUP: i8 = 8;
pub(super) const NO_EFFECT: &str = "Kept and shown; it has no effect.";

pub(crate) struct ConfigEntry {
    pub name: &'static str,
    pub value: String,
    pub source: i8,
    pub(super) kind: ConfigType,
    pub(super) doc: &'static str,
    /// The values that `value` overrides, each with its source. The built-in default is the first.
    pub(super) overridden: Vec<(String, i8)>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ConfigType {
    Flag = 1,
    Text = 2,
    Int = 3,
    Long = 5,
    Fraction = 6,
    List = 7,
}

impl ConfigEntry {
    /// An override that Kafka 4 would reject is reported as read-only, although it can be changed.
    /// MirrorMaker 2 copies all other overrides, and one rejection would cost the mirrored topic all its
    /// settings. Defaults are not marked, because kafka-python does not send read-only settings.
    pub(crate) fn is_read_only(&self) -> bool {
        self.source != SOURCE_DEFAULT && !kafka::is_portable(self.name, &self.value)
    }

    pub(super) fn override_value(&mut self, value: String, source: i8) {
        self.overridden.push((std::mem::replace(&mut self.value, value), self.source));
        self.source = source;
    }
}

impl ConfigType {
    pub(super) fn of(values: Values) -> ConfigType {
        match values {
            Values::Int(..) => ConfigType::Int,
            Values::Long(_) => ConfigType::Long,
            Values::Ratio => ConfigType::Fraction,
            Values::Flag => ConfigType::Flag,
            Values::OneOf(_) | Values::Text => ConfigType::Text,
            Values::AnyOf(_) | Values::Replicas => ConfigType::List,
        }
    }
}

/// Returns every setting of a topic, sorted by name.
pub(crate) fn topic_entries(topic: &Topic) -> Vec<ConfigEntry> {
    let built_in = TopicDefaults::default().of_new_topic(topic.replicas);
    let mut entries = effective_entries(&TopicConfig::default(), SOURCE_DEFAULT, |_| false);
    for entry in &mut entries {
        let stored = topic.overrides.get(entry.name).or_else(|| topic.notes.inert.get(entry.name));
        let Some(stored) = stored else { continue };
        let value = kafka::describe(entry.name, topic.requested_value(entry.name).unwrap_or(stored));
        match topic.notes.inherited.contains(entry.name) {
            true if value == *built_in.get(entry.name).unwrap_or(&entry.value) => entry.value = value,
            // As with Kafka's defaults for a cluster, MirrorMaker 2 copies these, and tools that compare a plan ignore them.
            true => entry.override_value(value, SOURCE_CLUSTER),
            false => entry.override_value(value, SOURCE_TOPIC),
        }
    }
    for key in topic_config::SETTINGS {
        let Some(mut entry) = noted_default_entry(key) else { continue };
        let is_inherited = topic.notes.inherited.contains(key.name);
        match topic.notes.inert.get(key.name) {
            // Every mirror stores both limits.
            Some(value) if is_inherited && *value == entry.value && TIMESTAMP_LIMITS.contains(&key.name) => {}
            Some(value) if is_inherited => entry.override_value(value.clone(), SOURCE_CLUSTER),
            Some(value) => entry.override_value(kafka::describe(key.name, value), SOURCE_TOPIC),
            // Kafka does not describe these defaults, and tools may send every described setting to a Kafka cluster.
            None if matches!(key.kafka, InKafka::Hidden | InKafka::Absent) => continue,
            None => {}
        }
        entries.push(entry);
    }
    entries.sort_by_key(|entry| entry.name);
    entries
}

/// Returns the built-in default of a setting that is stored among a topic's notes; `None` for another setting.
pub(super) fn noted_default_entry(key: &Setting) -> Option<ConfigEntry> {
    let Storage::Noted { default } = key.storage else { return None };
    Some(ConfigEntry {
        name: key.name,
        value: default.to_owned(),
        source: SOURCE_DEFAULT,
        kind: ConfigType::of(key.values?),
        doc: key.doc,
        overridden: Vec::new(),
    })
}

/// Like [`topic_entries`], but a topic's own value also overrides the cluster's default.
pub(super) fn topic_entries_with_defaults(topic: &Topic, defaults: &TopicDefaults) -> Vec<ConfigEntry> {
    let mut entries = topic_entries(topic);
    for entry in entries.iter_mut().filter(|entry| entry.source == SOURCE_TOPIC) {
        if let Some(default) = defaults.0.get(entry.name) {
            entry.overridden.push((kafka::describe(entry.name, default), SOURCE_CLUSTER));
        }
    }
    entries
}

/// Returns the settings that have an effect; overridden ones get `source`.
pub(super) fn effective_entries(
    config: &TopicConfig,
    source: i8,
    is_set: impl Fn(&str) -> bool,
) -> Vec<ConfigEntry> {
    let built_in = TopicConfig::default();
    let all = topic_config::parsed_settings().zip(config.entries()).zip(built_in.entries());
    let entries = all.map(|((key, (name, value)), (_, default))| ConfigEntry {
        name,
        value: kafka::describe(name, &value),
        source: if is_set(name) { source } else { SOURCE_DEFAULT },
        kind: match kafka::values(name) {
            Some(values) => ConfigType::of(values),
            None if default.parse::<i64>().is_ok() => ConfigType::Long,
            None if default.parse::<bool>().is_ok() => ConfigType::Flag,
            None => ConfigType::Text,
        },
        doc: key.doc,
        overridden: Vec::from_iter(is_set(name).then(|| (kafka::describe(name, &default), SOURCE_DEFAULT))),
    });
    entries.collect()
}

pub(super) fn unknown_topic_error() -> Failure {
    Failure::new(errors::UNKNOWN_TOPIC_OR_PARTITION, "no topic has this name")
}

pub(super) fn invalid_topic_error() -> Failure {
    Failure::new(errors::INVALID_TOPIC, "no topic can have this name")
}

pub(super) fn no_settings_error() -> Failure {
    Failure::new(errors::INVALID_REQUEST, "only topics, brokers and groups have settings")
}
