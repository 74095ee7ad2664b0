//! Creates a group's dead-letter topic and its retry topic, and adds the origins of later letters and retries.
//!
//! The controller adds an origin, because two brokers that each rewrote the list could drop one.

use std::collections::BTreeMap;

use quire_protocol::dead_letter::{ORIGINS_SETTING, TOPIC_SETTING};
use quire_protocol::topic_config::TopicConfigError;
use quire_protocol::topic_config::values::items;
use quire_protocol::{CollectBTree, Timestamp, limits, retry};

use super::settings::SettingsBuilder;
use crate::Random;
use crate::controller::image::group_configs::OWNER;
use crate::controller::image::records::Record;
use crate::controller::image::settings::{ConfigNotes, UNLIMITED};
use crate::controller::image::{Image, Topic};
use crate::controller::refusal::Result;
use crate::controller::{CreateTopic, Feature, Refusal, features};

/// The retries that a group is about to get.
pub(in crate::controller) struct Retries<'a> {
    pub group: &'a str,
    pub origins: &'a [String],
    pub creator: &'a str,
}

/// A topic for copies of other topics' records.
struct GuardedTopic<'a> {
    name: &'a str,
    origins: Vec<&'a str>,
    /// The setting that marks the topic's purpose, with its value.
    purpose: (&'a str, &'a str),
    creator: Option<&'a str>,
}

/// Makes the group's dead-letter topic ready for copies of the records of `origin`.
pub(in crate::controller) fn prepare(
    image: &Image,
    now: Timestamp,
    random: &mut dyn Random,
    group: &str,
    origin: &str,
) -> Result<Vec<Record>> {
    let Some(name) = image.group_config(group).share.dead_letter_topic else { return Ok(Vec::new()) };
    let creator = image.group_overrides(group).get(OWNER).map(String::as_str);
    let origins = image.origins_of_copies(origin);
    GuardedTopic { name: &name, origins, purpose: (TOPIC_SETTING, "true"), creator }
        .prepare(image, now, random)
}

impl Retries<'_> {
    /// Makes the group's retry topic ready.
    pub(in crate::controller) fn prepare(
        &self,
        image: &Image,
        now: Timestamp,
        random: &mut dyn Random,
    ) -> Result<Vec<Record>> {
        let name = retry::topic_of(self.group);
        // A Kafka worker's subscription can have created the topic. The broker has checked that it is empty.
        let is_taken =
            |topic: &Topic| !topic.notes.is_auto_created || topic.letter_origins().next().is_some();
        if let Some(other) = image.topic_named(&name)
            && image.retry_topic(self.group).is_none()
            && is_taken(other)
        {
            return Err(Refusal::RetryTopicTaken { topic: other.name.clone(), group: self.group.to_owned() });
        }

        let mut records = features::raise_level(image, Feature::RetryTopics.level())?;
        let topic = GuardedTopic {
            name: &name,
            origins: self.origins.iter().flat_map(|origin| image.origins_of_copies(origin)).collect(),
            purpose: (retry::GROUP_SETTING, self.group),
            creator: Some(self.creator),
        };
        records.extend(topic.prepare(&image.with_records(&records), now, random)?);
        Ok(records)
    }
}

impl GuardedTopic<'_> {
    fn prepare(self, image: &Image, now: Timestamp, random: &mut dyn Random) -> Result<Vec<Record>> {
        let existing = image.topic_named(self.name);
        let listed = Vec::from_iter(existing.into_iter().flat_map(|topic| topic.letter_origins()));
        let origins = Vec::from_iter(listed.iter().chain(&self.origins).copied().collect_set()).join(",");
        let mut config = BTreeMap::new();
        config.insert(ORIGINS_SETTING.to_owned(), origins);

        // A user or a client can have made the topic in advance. It keeps the values that were chosen for it.
        let is_chosen = |name: &str| existing.is_some_and(|topic| topic.has_own_value(name));
        if !is_chosen(self.purpose.0) {
            config.insert(self.purpose.0.to_owned(), self.purpose.1.to_owned());
        }
        if listed.is_empty() {
            let bytes_max = limits::BATCH_BYTES_MAX.to_string();
            let keeping_all = [
                ("cleanup.policy", "delete"),
                ("retention.ms", UNLIMITED),
                ("retention.bytes", UNLIMITED),
                // A record of a compressed batch can be larger than the limit of its own topic.
                ("max.message.bytes", &bytes_max),
            ];
            let unchosen = keeping_all.into_iter().filter(|(name, _)| !is_chosen(name));
            config.extend(unchosen.map(|(name, value)| (name.to_owned(), value.to_owned())));
        }

        if let Some(topic) = existing {
            let mut settings = SettingsBuilder::of(topic);
            settings.set(config)?;
            let (config, notes) = settings.finish()?;
            return super::change_settings(image, topic, config, notes, false);
        }
        let topic = CreateTopic {
            name: self.name.to_owned(),
            partitions: 1,
            config,
            creator: self.creator.map(Into::into),
            is_automatic: true,
            ..CreateTopic::default()
        };
        Ok(super::create(image, now, random, topic, None)?.1)
    }
}

/// Refuses settings that drop an origin, because the topic may still have that origin's records. Also refuses another retry group,
/// because that group would get records which its owners have not written.
pub(super) fn check_guard_kept(topic: &Topic, notes: &ConfigNotes) -> Result<()> {
    let value_of = |key| notes.inert.get(key).map_or("", String::as_str);
    let refuse = |key, expected: &str| {
        let (value, expected) = (value_of(key).chars().take(64).collect(), expected.to_owned());
        Err(TopicConfigError::Value { key, value, expected }.into())
    };

    let kept = items(value_of(ORIGINS_SETTING)).collect_set();
    if !topic.letter_origins().all(|origin| kept.contains(origin)) {
        return refuse(
            ORIGINS_SETTING,
            "a list that keeps every present origin; to admit a reader, grant it the permission to consume the origins",
        );
    }
    if topic.retry_group().unwrap_or_default() != value_of(retry::GROUP_SETTING) {
        return refuse(retry::GROUP_SETTING, "the value that the topic was created with");
    }
    Ok(())
}
