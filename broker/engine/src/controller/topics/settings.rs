//! Decides a topic's settings, and changes the cluster's defaults.

use std::collections::BTreeMap;

use quire_protocol::topic_config::kafka::{self, REQUESTED};
use quire_protocol::topic_config::{
    self, Effect, KEY_INDEX, TIMESTAMP_LIMITS, TopicConfig, TopicConfigError, find_noted,
};
use quire_protocol::{CollectBTree, is_internal_topic, limits};

use crate::controller::image::records::Record;
use crate::controller::image::settings::{
    ConfigNotes, MIN_ISR_KEY, RETENTION_KEYS, TopicDefaults, UNLIMITED, is_count_setting, is_noted_default,
    requested_value_key,
};
use crate::controller::image::{Image, Topic};
use crate::controller::{Feature, Refusal, features};

/// The most overrides that a topic may have; more than there are keys.
const OVERRIDES_MAX: usize = 64;
const CLEANUP_POLICY: &str = "cleanup.policy";

#[derive(Debug)]
pub(crate) struct SettingsBuilder {
    config: BTreeMap<String, String>,
    notes: ConfigNotes,
    replicas: u32,
    is_new: bool,
    /// The retention limits that become unlimited, unless this change sets them.
    lifted: Vec<&'static str>,
}

impl SettingsBuilder {
    pub(crate) fn of_new_topic(image: &Image, name: &str, replicas: u32) -> SettingsBuilder {
        let config = defaults_for(image, name).of_new_topic(replicas);
        let inert = defaults_for(image, name).noted_settings();
        let notes = ConfigNotes {
            inherited: config.keys().chain(inert.keys()).cloned().collect_set(),
            inert,
            is_auto_created: false,
        };
        let mut settings = SettingsBuilder { config, notes, replicas, is_new: true, lifted: Vec::new() };
        settings.note_capped_default(defaults_for(image, name));
        settings
    }

    pub(crate) fn of(topic: &Topic) -> SettingsBuilder {
        let mut notes = ConfigNotes {
            inert: topic.ineffective_settings().collect_map(),
            inherited: topic.notes.inherited.clone(),
            is_auto_created: topic.notes.is_auto_created,
        };
        notes.set_uncapped_replicas(topic.notes.uncapped_replicas());
        let mut settings = SettingsBuilder {
            config: topic.overrides.clone(),
            notes,
            replicas: topic.replicas,
            is_new: false,
            lifted: Vec::new(),
        };
        // `finish` turns retention off again if the cleanup policy is still empty.
        for name in RETENTION_KEYS {
            if let Some(value) = topic.requested_value(name) {
                settings.note_requested_value(name, value.to_owned());
            }
        }
        settings
    }

    pub(crate) fn set(&mut self, set: BTreeMap<String, String>) -> Result<(), Refusal> {
        for (name, value) in topic_config::in_plain_numbers(set) {
            if let Some(key) = find_noted(&name) {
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

    /// Marks the values of these settings as inherited, so that Kafka's clients see them as defaults.
    pub(crate) fn mark_inherited(&mut self, names: impl IntoIterator<Item = String>) {
        let is_stored = |name: &String| self.config.contains_key(name) || self.notes.inert.contains_key(name);
        self.notes.inherited.extend(Vec::from_iter(names.into_iter().filter(is_stored)));
    }

    /// Notes the cluster's `min.insync.replicas` as requested, if the topic has too few replicas for it.
    fn note_capped_default(&mut self, defaults: &TopicDefaults) {
        if let Some(default) = defaults.0.get(MIN_ISR_KEY) {
            self.note_requested_value(MIN_ISR_KEY, default.clone());
        }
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
    pub(crate) fn finish(mut self) -> Result<(BTreeMap<String, String>, ConfigNotes), Refusal> {
        let mut effective = parse_topic_config(&self.config, self.replicas)?;
        // Retention would delete the start of a key's history, and a reader of the key would not notice that.
        if self.is_new && effective.has_key_index {
            self.lifted.extend(RETENTION_KEYS);
        }
        if !self.lifted.is_empty() {
            self.lift_inherited_retention(&effective);
            effective = parse_topic_config(&self.config, self.replicas)?;
        }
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

    fn lift_inherited_retention(&mut self, effective: &TopicConfig) {
        for (name, value) in effective.entries().filter(|(name, _)| self.lifted.contains(name)) {
            let is_own = self.config.contains_key(name) && !self.notes.inherited.contains(name);
            if !is_own && value != UNLIMITED {
                self.config.insert(name.to_owned(), UNLIMITED.to_owned());
                self.notes.inherited.insert(name.to_owned());
                self.notes.inert.remove(&requested_value_key(name));
            }
        }
    }

    /// Resets settings to the cluster's defaults, or else to the built-in ones.
    ///
    /// A reset never shortens the history of a topic with a key index: an own retention becomes unlimited, and an inherited one stays.
    pub(crate) fn unset(&mut self, image: &Image, topic: &Topic, names: &[String]) -> Result<(), Refusal> {
        let defaults = defaults_for(image, &topic.name).topic_settings(topic.replicas);
        for name in names {
            if topic.config.has_key_index
                && let Some(limit) = RETENTION_KEYS.into_iter().find(|limit| limit == name)
            {
                if !topic.has_own_value(limit) {
                    continue;
                }
                self.lifted.push(limit);
            }
            self.notes.inert.remove(&requested_value_key(name));
            self.notes.inert.remove(name);
            if find_noted(name).is_some() {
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
                if name == MIN_ISR_KEY {
                    self.note_capped_default(defaults_for(image, &topic.name));
                }
            } else {
                check_setting_name(name)?;
                self.config.remove(name);
                self.notes.inherited.remove(name);
            }
        }
        Ok(())
    }
}

/// Returns the record that requests the default `min.insync.replicas` for a topic's new replica count, unless the topic has its own value.
///
/// The value takes effect after the reassignments, because appends would otherwise wait for replicas that are still copying.
pub(crate) fn follow_replica_count(image: &Image, topic: &Topic, has_grown: bool) -> Option<Record> {
    if topic.has_own_value(MIN_ISR_KEY) || is_internal_topic(&topic.name) {
        return None;
    }

    let (mut config, mut notes) = (topic.overrides.clone(), topic.notes.clone());
    let current = topic.config.min_insync_replicas;
    // With fewer replicas, a higher minimum could leave none to spare for a restart.
    let may_rise = has_grown || topic.requested_value(MIN_ISR_KEY).is_some();
    let default = image.topic_defaults().min_in_sync(topic.replicas).filter(|_| may_rise);
    notes.inert.remove(&requested_value_key(MIN_ISR_KEY));
    if let Some(default) = default.filter(|default| default.parse().is_ok_and(|min: u32| min > current)) {
        config.insert(MIN_ISR_KEY.to_owned(), current.to_string());
        notes.inert.insert(requested_value_key(MIN_ISR_KEY), default.to_owned());
        notes.inherited.insert(MIN_ISR_KEY.to_owned());
    }
    (notes != topic.notes).then_some(Record::TopicConfigChanged { id: topic.id, config, notes })
}

pub(crate) fn change_defaults(
    image: &Image,
    set: BTreeMap<String, String>,
    unset: &[String],
) -> Result<Vec<Record>, Refusal> {
    let mut defaults = image.topic_defaults().clone();
    for name in unset {
        if !is_count_setting(name) && !is_noted_default(name) {
            check_setting_name(name)?;
        }
        defaults.0.remove(name);
    }
    defaults.0.extend(topic_config::in_plain_numbers(set));
    for key in topic_config::SETTINGS.iter().filter(|key| is_noted_default(key.name)) {
        let Some(value) = defaults.0.get_mut(key.name) else { continue };
        if key.effect == Effect::Archive && image.archive().is_none() {
            return Err(Refusal::ArchiveDefault { key: key.name });
        }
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

    let mut records = raise_level_for(image, &defaults)?;
    records.extend(defaults_record(image, defaults));
    Ok(records)
}

/// Returns the records that must precede these defaults.
pub(super) fn raise_level_for(image: &Image, defaults: &TopicDefaults) -> Result<Vec<Record>, Refusal> {
    if !TIMESTAMP_LIMITS.iter().any(|name| defaults.0.contains_key(*name)) {
        return Ok(Vec::new());
    }
    features::raise_level(image, Feature::TimestampDefaults.level())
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

fn defaults_record(image: &Image, defaults: TopicDefaults) -> Option<Record> {
    Some(Record::TopicDefaultsChanged { cluster_id: image.cluster_id.clone()?, defaults })
}

/// Returns a topic's defaults. Internal topics get none: `sync` or `replicas` could weaken committed offsets.
pub(crate) fn defaults_for<'a>(image: &'a Image, topic: &str) -> &'a TopicDefaults {
    static NONE: TopicDefaults = TopicDefaults(BTreeMap::new());
    if is_internal_topic(topic) { &NONE } else { image.topic_defaults() }
}

fn check_setting_name(name: &str) -> Result<(), TopicConfigError> {
    if topic_config::find_parsed(name).is_some() {
        return Ok(());
    }
    TopicConfig::with_overrides(&[(name.to_owned(), String::new())].collect_map()).map(drop)
}
