//! One setting, as Kafka's clients are shown it.

use quire_engine::controller::image::Topic;
use quire_protocol::topic_config::inert::{self, Values};
use quire_protocol::topic_config::{self, TopicConfig};

use crate::listeners::kafka::errors::{self, Failure};

/// Kinds of resource.
pub(super) const TOPIC: i8 = 2;
pub(super) const BROKER: i8 = 4;
/// Where a value comes from. Tools that compare a topic with a plan look only at the topic's own.
pub(super) const SOURCE_TOPIC: i8 = 1;
pub(super) const SOURCE_CLUSTER: i8 = 3;
pub(super) const SOURCE_FILE: i8 = 4;
pub(super) const SOURCE_DEFAULT: i8 = 5;

pub(in crate::listeners::kafka) struct Entry {
    pub name: &'static str,
    pub value: String,
    pub source: i8,
    pub(super) kind: Kind,
    pub(super) doc: &'static str,
    /// The built-in default, if the value was set.
    pub(super) overridden: Option<String>,
}

/// Kafka's numbers for the types of values.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Flag = 1,
    Text = 2,
    Int = 3,
    Long = 5,
    Fraction = 6,
    List = 7,
}

/// Every setting of a topic, by name.
pub(in crate::listeners::kafka) fn of_topic(topic: &Topic) -> Vec<Entry> {
    let is_own = |name: &str| topic.overrides.contains_key(name) && !topic.notes.inherited.contains(name);
    let mut entries = in_effect(&topic.config, SOURCE_TOPIC, is_own);
    entries.extend(inert::KEYS.iter().map(|key| {
        let set = topic.notes.inert.get(key.name);
        Entry {
            name: key.name,
            value: set.map_or(key.default, String::as_str).to_owned(),
            source: if set.is_some() { SOURCE_TOPIC } else { SOURCE_DEFAULT },
            kind: match key.values {
                Values::Int(_) => Kind::Int,
                Values::Long(_) => Kind::Long,
                Values::Flag => Kind::Flag,
                Values::OneOf(_) | Values::Text => Kind::Text,
                Values::List => Kind::List,
            },
            doc: "Kept and shown; it has no effect.",
            overridden: set.map(|_| key.default.to_owned()),
        }
    }));
    entries.sort_by_key(|entry| entry.name);
    entries
}

/// The settings that have an effect; those that were set come from `source`.
pub(super) fn in_effect(config: &TopicConfig, source: i8, is_set: impl Fn(&str) -> bool) -> Vec<Entry> {
    let built_in = TopicConfig::default();
    let all = topic_config::KEYS.iter().zip(config.entries()).zip(built_in.entries());
    let entries = all.map(|((key, (name, value)), (_, default))| Entry {
        name,
        value,
        source: if is_set(name) { source } else { SOURCE_DEFAULT },
        kind: match name {
            "cleanup.policy" => Kind::List,
            "max.message.bytes" | "min.insync.replicas" | "segment.bytes" => Kind::Int,
            _ if default.parse::<i64>().is_ok() => Kind::Long,
            _ if default.parse::<f64>().is_ok() => Kind::Fraction,
            _ if default.parse::<bool>().is_ok() => Kind::Flag,
            _ => Kind::Text,
        },
        doc: key.doc,
        overridden: is_set(name).then_some(default),
    });
    entries.collect()
}

pub(super) fn no_topic() -> Failure {
    Failure::new(errors::UNKNOWN_TOPIC_OR_PARTITION, "no topic has this name")
}

pub(super) fn no_settings() -> Failure {
    Failure::new(errors::INVALID_REQUEST, "only topics and brokers have settings")
}
