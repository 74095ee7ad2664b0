//! Creates a share group's dead-letter topic for its first letter, and adds the origins of later letters.

use quire_protocol::dead_letter::{ORIGINS_SETTING, TOPIC_SETTING};
use quire_protocol::topic_config::TopicConfigError;
use quire_protocol::topic_config::values::items;
use quire_protocol::{CollectBTree, Timestamp, limits};

use super::settings::SettingsBuilder;
use crate::Random;
use crate::controller::CreateTopic;
use crate::controller::image::group_configs::OWNER;
use crate::controller::image::records::Record;
use crate::controller::image::settings::{ConfigNotes, RETENTION_KEYS, UNLIMITED};
use crate::controller::image::{Image, Topic};
use crate::controller::refusal::Result;

/// Makes the group's dead-letter topic ready for copies of the records of `origin`. The controller adds the origin, because two
/// leaders that each rewrote the list could drop one.
pub(in crate::controller) fn prepare(
    image: &Image,
    now: Timestamp,
    random: &mut dyn Random,
    group: &str,
    origin: &str,
) -> Result<Vec<Record>> {
    let Some(name) = image.group_config(group).share.dead_letter_topic else { return Ok(Vec::new()) };
    let existing = image.topic_named(&name);

    // Letters of letters have the records of the first topic.
    let inherited =
        image.topic_named(origin).into_iter().chain(existing).flat_map(|topic| topic.letter_origins());
    let origins = Vec::from_iter(inherited.chain([origin]).collect_set()).join(",");
    let mut config = [(ORIGINS_SETTING.to_owned(), origins)].into_iter().collect_map();

    if let Some(topic) = existing {
        // A user has made the topic in advance. Its letters expire only by a retention that the user has chosen.
        if topic.letter_origins().next().is_none() {
            let inherited = RETENTION_KEYS.into_iter().filter(|name| !topic.has_own_value(name));
            config.extend(inherited.map(|name| (name.to_owned(), UNLIMITED.to_owned())));
        }
        let mut settings = SettingsBuilder::of(topic);
        settings.set(config)?;
        let (config, notes) = settings.finish()?;
        return super::change_settings(image, topic, config, notes, false);
    }

    let bytes_max = limits::BATCH_BYTES_MAX.to_string();
    let keeping_all = [
        (TOPIC_SETTING, "true"),
        ("cleanup.policy", "delete"),
        ("retention.ms", "-1"),
        ("retention.bytes", "-1"),
        // A record of a compressed batch can be larger than the limit of its own topic.
        ("max.message.bytes", &bytes_max),
    ];
    config.extend(keeping_all.map(|(name, value)| (name.to_owned(), value.to_owned())));
    let creator = image.group_overrides(group).get(OWNER).map(|owner| owner.as_str().into());
    let topic = CreateTopic {
        name: name.to_string(),
        partitions: 1,
        config,
        creator,
        is_automatic: true,
        ..CreateTopic::default()
    };
    Ok(super::create(image, now, random, topic, None)?.1)
}

/// Refuses settings that drop an origin, because the topic may still have that origin's records.
pub(super) fn check_origins_kept(topic: &Topic, notes: &ConfigNotes) -> Result<()> {
    let value = notes.inert.get(ORIGINS_SETTING).map_or("", String::as_str);
    let kept = items(value).collect_set();
    if topic.letter_origins().all(|origin| kept.contains(origin)) {
        return Ok(());
    }
    let expected = "a list that keeps every present origin; to admit a reader, grant it the permission to consume the origins".to_owned();
    Err(TopicConfigError::Value { key: ORIGINS_SETTING, value: value.chars().take(64).collect(), expected }
        .into())
}
