//! Creates a share group's dead-letter topic for its first letter, and adds the origins of later letters.

use std::collections::BTreeMap;

use quire_protocol::dead_letter::{ORIGINS_SETTING, TOPIC_SETTING};
use quire_protocol::{CollectBTree, Timestamp, limits};

use super::settings::SettingsBuilder;
use crate::Random;
use crate::controller::features::raise_level;
use crate::controller::image::Image;
use crate::controller::image::features::Feature;
use crate::controller::image::group_configs::OWNER;
use crate::controller::image::records::Record;
use crate::controller::refusal::Result;
use crate::controller::{CreateTopic, Refusal};

/// The most bytes of the names of one topic's origins.
const ORIGINS_BYTES_MAX: usize = 64 * 1024;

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
    if origins.len() > ORIGINS_BYTES_MAX {
        return Err(Refusal::TooMany {
            what: "bytes in the names of a dead-letter topic's origins",
            max: ORIGINS_BYTES_MAX,
        });
    }
    let mut config = BTreeMap::from([(ORIGINS_SETTING.to_owned(), origins)]);

    let mut records = raise_level(image, Feature::DeadLetterOrigins.level())?;
    if let Some(topic) = existing {
        let mut settings = SettingsBuilder::of(topic);
        settings.set(config)?;
        let (config, notes) = settings.finish()?;
        records.extend(super::change_settings(image, topic, config, notes)?);
        return Ok(records);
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
    records.extend(super::create(image, now, random, topic, None)?.1);
    Ok(records)
}
