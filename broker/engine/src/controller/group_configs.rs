//! The stored settings of groups, and their changes. As in Kafka, deleting a group leaves its settings.

use std::sync::Arc;

use quire_protocol::{group_name, limits};

use super::refusal::Result;
use super::{Feature, Image, Record, Refusal, features};
use crate::group_config::{self, GroupConfig, Overrides, keys};

/// Changes to the settings of one group.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ChangeGroupConfig {
    /// The group, which need not exist.
    pub group: String,
    /// The new values.
    pub set: Overrides,
    /// The settings that return to their defaults. As in Kafka, unknown names are ignored.
    pub unset: Vec<String>,
}

/// A group's overrides, which are never empty, and the same values parsed.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct StoredGroupConfig {
    overrides: Overrides,
    config: GroupConfig,
}

impl Image {
    /// Returns the effective settings of a group, without allocating.
    pub fn group_config(&self, group: &str) -> GroupConfig {
        self.group_configs.get(group).map(|stored| stored.config.clone()).unwrap_or_default()
    }

    /// Returns the settings that were set for a group.
    pub fn group_overrides(&self, group: &str) -> &Overrides {
        static NONE: Overrides = Overrides::new();
        self.group_configs.get(group).map_or(&NONE, |stored| &stored.overrides)
    }

    /// The groups that have overrides, sorted by name.
    pub fn configured_groups(&self) -> impl Iterator<Item = (&str, &Overrides)> {
        self.group_configs.iter().map(|(group, stored)| (&**group, &stored.overrides))
    }

    pub(super) fn replace_group_config(&mut self, group: &str, overrides: Overrides) {
        if overrides.is_empty() {
            self.group_configs.remove(group);
        } else {
            let config = GroupConfig::from_overrides(&overrides);
            self.group_configs.insert(group.into(), Arc::new(StoredGroupConfig { overrides, config }));
        }
    }
}

/// Applies all changes, or none. Only storing a value raises the feature level.
pub(super) fn change(image: &Image, request: ChangeGroupConfig) -> Result<Vec<Record>> {
    let ChangeGroupConfig { group, set, unset } = request;
    let invalid = |why| Refusal::InvalidGroupConfig { why };
    group_name::check_len(&group).map_err(|why| invalid(why.to_string()))?;
    let before = image.group_overrides(&group);
    let mut overrides = before.clone();
    overrides.retain(|name, _| !unset.contains(name));
    for (name, value) in set {
        let value = keys::find(&name).and_then(|key| key.normalize(&value)).map_err(invalid)?;
        if unset.contains(&name) {
            return Err(invalid(format!("{name} is both set and removed: leave one of the two out")));
        }
        overrides.insert(name, value);
    }
    group_config::check_timing(&overrides).map_err(invalid)?;
    if overrides == *before {
        return Ok(Vec::new());
    }
    if before.is_empty() && image.group_configs.len() >= limits::GROUP_CONFIGS_MAX {
        return Err(Refusal::TooMany { what: "groups with settings", max: limits::GROUP_CONFIGS_MAX });
    }
    let mut records = features::raise_level(image, Feature::GroupConfigs.level())?;
    records.push(Record::GroupConfigChanged { group, overrides });
    Ok(records)
}
