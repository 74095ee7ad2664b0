//! The settings of a group, as DescribeConfigs reports them.

use quire_engine::group_config::{DescribedSetting, keys};

use super::entry::{ConfigEntry, ConfigType, NO_EFFECT, SOURCE_DEFAULT, SOURCE_GROUP};

/// Kafka describes these settings only if they are set.
const INTERNAL: [&str; 4] = [
    "streams.acceptable.recovery.lag",
    "streams.assignor.offload.enable",
    "streams.num.warmup.replicas",
    "streams.task.offset.interval.ms",
];

pub(super) fn group_entries(settings: Vec<DescribedSetting>) -> Vec<ConfigEntry> {
    let shown = settings.into_iter().filter(|it| it.is_set || !INTERNAL.contains(&it.key.name));
    let entries = shown.map(|DescribedSetting { key, value, is_set }| ConfigEntry {
        name: key.name,
        value,
        source: if is_set { SOURCE_GROUP } else { SOURCE_DEFAULT },
        kind: if key.name == keys::RACK_TAGS { ConfigType::List } else { ConfigType::of(key.values) },
        doc: key.effect.unwrap_or(NO_EFFECT),
        overridden: Vec::from_iter(is_set.then(|| (key.default.to_owned(), SOURCE_DEFAULT))),
    });
    entries.collect()
}
