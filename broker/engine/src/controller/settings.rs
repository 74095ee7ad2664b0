//! Topic settings and the cluster's defaults for them.
//!
//! A topic copies the defaults when it is created. So a later change of the defaults shortens no retention,
//! and brokers and clients that predate defaults agree about the topic.
//!
//! Overrides are always in Quire's ranges, because released brokers and clients parse them. A value that only
//! Kafka allows is stored without effect as `NAME.requested`, and the override gets the closest valid one.

use std::collections::{BTreeMap, BTreeSet};

use quire_protocol::topic_config::kafka::{self, REQUESTED};
use quire_protocol::topic_config::{self, KEY_INDEX, TopicConfig, TopicConfigError, archive, inert};
use quire_protocol::{CollectBTree, is_internal_topic, limits};

use super::Refusal;
use super::features::{self, Feature};
use super::image::{Image, Topic};
use super::records::Record;
use super::topics::{MIN_IN_SYNC_DEFAULT, MIN_ISR_KEY, REPLICAS_DEFAULT, REPLICAS_FOR_DEFAULT_MIN_ISR};

/// The most overrides that a topic may have; more than there are keys.
const OVERRIDES_MAX: usize = 64;
const CLEANUP_POLICY: &str = "cleanup.policy";
const RETENTION_KEYS: [&str; 2] = ["retention.bytes", "retention.ms"];
const UNLIMITED: &str = "-1";

/// Information stored beside a topic's effective settings.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ConfigNotes {
    /// Kafka's settings that were set and have no effect, and requested values that differ from those in effect.
    pub inert: BTreeMap<String, String>,
    /// The overrides that the topic got as defaults.
    pub inherited: BTreeSet<String>,
    /// Whether a client's request for metadata created the topic.
    pub is_auto_created: bool,
}

/// The cluster's defaults for new topics: topic settings, partition count and replica count.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct TopicDefaults(pub BTreeMap<String, String>);

impl TopicDefaults {
    /// The name of the partition count among the defaults.
    pub const PARTITIONS: &str = "partitions";
    /// The name of the replica count among the defaults.
    pub const REPLICAS: &str = "replicas";

    /// The partition count, if one was set.
    pub fn partitions(&self) -> Option<u32> {
        self.0.get(Self::PARTITIONS)?.parse().ok()
    }

    /// Returns the default replica count, capped at the number of brokers.
    pub fn replicas(&self, brokers: usize) -> u32 {
        let set = self.0.get(Self::REPLICAS).and_then(|count| count.parse().ok());
        set.unwrap_or(REPLICAS_DEFAULT).min(brokers) as u32
    }

    /// Returns the overrides that a new topic with this replica count starts with.
    pub fn of_new_topic(&self, replicas: u32) -> BTreeMap<String, String> {
        let mut config = self.topic_settings(replicas);
        if replicas >= REPLICAS_FOR_DEFAULT_MIN_ISR {
            config.entry(MIN_ISR_KEY.to_owned()).or_insert_with(|| MIN_IN_SYNC_DEFAULT.to_owned());
        }
        config
    }

    /// Returns the defaults for the archive, which are not stored among a topic's overrides.
    pub fn archive_settings(&self) -> BTreeMap<String, String> {
        self.0.clone().into_iter().filter(|(key, _)| archive::is_setting(key)).collect_map()
    }

    /// Returns the defaults that are topic settings, with `min.insync.replicas` capped at `replicas`.
    fn topic_settings(&self, replicas: u32) -> BTreeMap<String, String> {
        let mut config = self.0.clone();
        config.retain(|key, _| !is_count_setting(key) && !archive::is_setting(key));
        if let Some(min) = config.get_mut(MIN_ISR_KEY)
            && min.parse().is_ok_and(|min: u32| min > replicas)
        {
            *min = replicas.to_string();
        }
        config
    }
}

impl Topic {
    /// The value that was requested for a setting, if another one is in effect.
    pub fn requested_value(&self, name: &str) -> Option<&str> {
        let requested = self.notes.inert.get(&requested_value_key(name))?;
        let effect = self.overrides.get(name)?;
        // An older controller changes an override without removing the requested value, so that value may be stale.
        let is_current = match name {
            MIN_ISR_KEY => requested.parse().is_ok_and(|min: u32| min > self.config.min_insync_replicas),
            _ if RETENTION_KEYS.contains(&name) => effect == UNLIMITED,
            _ => kafka::nearest_effect(name, requested, self.replicas) == *effect,
        };
        is_current.then_some(requested)
    }

    /// The settings without effect, and the requested values as `NAME.requested`.
    pub fn ineffective_settings(&self) -> impl Iterator<Item = (String, String)> {
        let is_current =
            |name: &str| name.strip_suffix(REQUESTED).is_none_or(|name| self.requested_value(name).is_some());
        self.notes.inert.clone().into_iter().filter(move |(name, _)| is_current(name))
    }
}

#[derive(Debug)]
pub(super) struct SettingsBuilder {
    config: BTreeMap<String, String>,
    notes: ConfigNotes,
    replicas: u32,
}

impl SettingsBuilder {
    pub(super) fn of_new_topic(image: &Image, name: &str, replicas: u32) -> SettingsBuilder {
        let config = defaults_for(image, name).of_new_topic(replicas);
        let inert = defaults_for(image, name).archive_settings();
        let notes = ConfigNotes {
            inherited: config.keys().chain(inert.keys()).cloned().collect_set(),
            inert,
            is_auto_created: false,
        };
        SettingsBuilder { config, notes, replicas }
    }

    pub(super) fn of(topic: &Topic) -> SettingsBuilder {
        let notes = ConfigNotes {
            inert: topic.ineffective_settings().collect_map(),
            inherited: topic.notes.inherited.clone(),
            is_auto_created: topic.notes.is_auto_created,
        };
        let mut settings =
            SettingsBuilder { config: topic.overrides.clone(), notes, replicas: topic.replicas };
        // `finish` turns retention off again if the cleanup policy is still empty.
        for name in RETENTION_KEYS {
            if let Some(value) = topic.requested_value(name) {
                settings.note_requested_value(name, value.to_owned());
            }
        }
        settings
    }

    pub(super) fn set(&mut self, set: BTreeMap<String, String>) -> Result<(), Refusal> {
        for (name, value) in topic_config::in_plain_numbers(set) {
            if let Some(key) = inert::find(&name) {
                self.notes.inherited.remove(&name);
                self.notes.inert.insert(name, key.read(&value)?);
            } else if let Some(name) = name.strip_suffix(REQUESTED) {
                self.notes.inherited.remove(name);
                self.note_requested_value(name, kafka::read(name, &value)?);
            } else {
                self.notes.inherited.remove(&name);
                self.notes.inert.remove(&requested_value_key(&name));
                self.config.insert(name, value);
            }
        }
        Ok(())
    }

    fn note_requested_value(&mut self, name: &str, value: String) {
        let effect = kafka::nearest_effect(name, &value, self.replicas);
        match effect == value {
            true => self.notes.inert.remove(&requested_value_key(name)),
            false => self.notes.inert.insert(requested_value_key(name), value),
        };
        self.config.insert(name.to_owned(), effect);
    }

    /// Returns the overrides and the notes to store. An empty cleanup policy keeps every record, so it turns retention off.
    pub(super) fn finish(mut self) -> Result<(BTreeMap<String, String>, ConfigNotes), Refusal> {
        let effective = parse_topic_config(&self.config, self.replicas)?;
        if effective.has_key_index {
            self.notes.inert.remove(KEY_INDEX);
        } else if let Some((name, value)) = self.config.remove_entry(KEY_INDEX) {
            self.notes.inert.insert(name, value);
        }
        if self.notes.inert.contains_key(&requested_value_key(CLEANUP_POLICY)) {
            let limits = effective
                .entries()
                .filter(|(name, value)| RETENTION_KEYS.contains(name) && value != UNLIMITED);
            for (name, value) in limits {
                self.notes.inert.insert(requested_value_key(name), value);
                if self.config.insert(name.to_owned(), UNLIMITED.to_owned()).is_none() {
                    self.notes.inherited.insert(name.to_owned());
                }
            }
        }
        Ok((self.config, self.notes))
    }

    /// Resets settings to the cluster's defaults, or else to the built-in ones.
    pub(super) fn unset(&mut self, image: &Image, topic: &Topic, names: &[String]) -> Result<(), Refusal> {
        let defaults = defaults_for(image, &topic.name).topic_settings(topic.replicas);
        for name in names {
            self.notes.inert.remove(&requested_value_key(name));
            self.notes.inert.remove(name);
            if inert::find(name).is_some() {
                self.notes.inherited.remove(name);
                if let Some(value) = defaults_for(image, &topic.name).0.get(name) {
                    self.notes.inert.insert(name.clone(), value.clone());
                    self.notes.inherited.insert(name.clone());
                }
                continue;
            }
            if let Some(value) = defaults.get(name) {
                self.config.insert(name.clone(), value.clone());
                self.notes.inherited.insert(name.clone());
            } else {
                check_setting_name(name)?;
                self.config.remove(name);
                self.notes.inherited.remove(name);
            }
        }
        Ok(())
    }
}

pub(super) fn change_defaults(
    image: &Image,
    set: BTreeMap<String, String>,
    unset: &[String],
) -> Result<Vec<Record>, Refusal> {
    let mut defaults = image.topic_defaults().clone();
    for name in unset {
        if !is_count_setting(name) && !archive::is_setting(name) {
            check_setting_name(name)?;
        }
        defaults.0.remove(name);
    }
    defaults.0.extend(topic_config::in_plain_numbers(set));
    for key in inert::KEYS.iter().filter(|key| archive::is_setting(key.name)) {
        let Some(value) = defaults.0.get_mut(key.name) else { continue };
        image.archive().ok_or(Refusal::ArchiveDefault { key: key.name })?;
        *value = key.read(value)?;
    }
    for (key, max) in [
        (TopicDefaults::PARTITIONS, limits::TOPIC_PARTITIONS_MAX),
        (TopicDefaults::REPLICAS, limits::REPLICAS_MAX as u32),
    ] {
        let Some(value) = defaults.0.get_mut(key) else { continue };
        let count = value.parse().ok().filter(|count| (1..=max).contains(count));
        let refusal = || TopicConfigError::Value {
            key,
            value: value.chars().take(64).collect(),
            expected: format!("a whole number from 1 to {max}"),
        };
        *value = count.ok_or_else(refusal)?.to_string();
    }
    if !parse_topic_config(&defaults.topic_settings(u32::MAX), defaults.replicas(limits::REPLICAS_MAX))?
        .has_key_index
    {
        defaults.0.remove(KEY_INDEX);
    }
    let mut records = raise_level_for(image, &defaults.0)?;
    records.extend(defaults_record(image, defaults));
    Ok(records)
}

/// Returns the records that must precede these overrides, because older brokers cannot parse `key.index.enable`.
///
/// That setting is an override only while it is on; `false` is stored among the settings without effect. Some Kafka clients send back
/// every default with an alteration, and that must not prevent a rollback.
pub(super) fn raise_level_for(
    image: &Image,
    config: &BTreeMap<String, String>,
) -> Result<Vec<Record>, Refusal> {
    match config.contains_key(KEY_INDEX) {
        true => features::raise_level(image, Feature::KeyIndex.level()),
        false => Ok(Vec::new()),
    }
}

/// Repeats the defaults when a broker registers: it may have skipped that record while it ran at level 0.
pub(super) fn rewrite_defaults_record(image: &Image) -> Option<Record> {
    let defaults = Some(image.topic_defaults()).filter(|defaults| !defaults.0.is_empty())?;
    defaults_record(image, defaults.clone())
}

fn parse_topic_config(config: &BTreeMap<String, String>, replicas: u32) -> Result<TopicConfig, Refusal> {
    if config.len() > OVERRIDES_MAX {
        return Err(Refusal::TooManySettings { given: config.len(), max: OVERRIDES_MAX });
    }
    let effective = TopicConfig::with_overrides(config)?;
    effective.check()?;
    if effective.min_insync_replicas > replicas {
        return Err(Refusal::MinInsyncReplicas { given: effective.min_insync_replicas, replicas });
    }
    Ok(effective)
}

pub(super) fn requested_value_key(name: &str) -> String {
    format!("{name}{REQUESTED}")
}

fn defaults_record(image: &Image, defaults: TopicDefaults) -> Option<Record> {
    Some(Record::TopicDefaultsChanged { cluster_id: image.cluster_id.clone()?, defaults })
}

/// Returns a topic's defaults. Internal topics get none: `sync` or `replicas` could weaken committed offsets.
pub(super) fn defaults_for<'a>(image: &'a Image, topic: &str) -> &'a TopicDefaults {
    static NONE: TopicDefaults = TopicDefaults(BTreeMap::new());
    if is_internal_topic(topic) { &NONE } else { image.topic_defaults() }
}

fn is_count_setting(name: &str) -> bool {
    [TopicDefaults::PARTITIONS, TopicDefaults::REPLICAS].contains(&name)
}

fn check_setting_name(name: &str) -> Result<(), TopicConfigError> {
    if topic_config::KEYS.iter().any(|key| key.name == name) {
        return Ok(());
    }
    TopicConfig::with_overrides(&[(name.to_owned(), String::new())].collect_map()).map(drop)
}
