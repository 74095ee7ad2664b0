//! The stored settings of groups, and their changes. As in Kafka, deleting a group leaves the settings that users gave it.
//!
//! Notes about users are stored among a group's overrides, under names that are not settings.

use std::sync::Arc;

use quire_protocol::acl::Operation;
use quire_protocol::topic_config::values::items;

use super::Image;
use super::acls::{Requester, Resource};
use crate::group_config::{GroupConfig, Overrides};

/// The note with the user that gave the group its first setting. The group counts for that user.
pub(crate) const OWNER: &str = "quire.owner";
/// The notes with the user that last chose the dead-letter topic or turned on copies, and with that user's address.
pub(crate) const COPY_USER: &str = "quire.copy.user";
pub(crate) const COPY_HOST: &str = "quire.copy.host";
/// The note that all settings are those of a mirror's source. Setting one here removes it.
pub(crate) const MIRRORED: &str = "quire.mirrored";
/// The note with the names of the settings that the group got when it was created, and that no user has changed since.
pub(crate) const AUTOMATIC: &str = "quire.automatic";

/// A group's overrides, which are never empty, and the same values parsed.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct StoredGroupConfig {
    pub(crate) overrides: Overrides,
    config: GroupConfig,
}

impl Image {
    /// Returns the effective settings of a group, without allocating.
    pub fn group_config(&self, group: &str) -> GroupConfig {
        self.group_configs.get(group).map(|stored| stored.config.clone()).unwrap_or_default()
    }

    /// Returns the settings that were set for a group, with the notes about their users.
    pub fn group_overrides(&self, group: &str) -> &Overrides {
        static NONE: Overrides = Overrides::new();
        self.group_configs.get(group).map_or(&NONE, |stored| &stored.overrides)
    }

    /// The groups that have overrides, sorted by name.
    pub fn configured_groups(&self) -> impl Iterator<Item = (&str, &Overrides)> {
        self.group_configs.iter().map(|(group, stored)| (&**group, &stored.overrides))
    }

    /// Returns the names of the settings that the group got when it was created, and that no user has changed since.
    pub fn automatic_settings(&self, group: &str) -> impl Iterator<Item = &str> {
        let overrides = self.group_overrides(group);
        // Release 0.1.6 left a removed setting in the note.
        items(overrides.get(AUTOMATIC).map_or("", String::as_str))
            .filter(|name| overrides.contains_key(*name))
    }

    /// Returns the user that had the group's records copied into dead letters.
    pub fn copy_user(&self, group: &str) -> Option<&str> {
        self.group_overrides(group).get(COPY_USER).map(String::as_str)
    }

    /// Returns the user that had the group's records copied into dead letters, if that user may not read `topic`. Brokers copy
    /// with their own authority, so the user could otherwise read any topic of the group through a dead-letter topic.
    pub fn user_barring_copies(&self, group: &str, topic: &str) -> Option<&str> {
        let requester = self.copy_requester(group)?;
        let found = self.acls().authorize(requester, Operation::Read, Resource::Topic(topic));
        (!found.is_allowed()).then_some(requester.principal)
    }

    /// Returns the user on whose permissions the copies in the group's dead letters depend, with the address of that user's request.
    pub fn copy_requester(&self, group: &str) -> Option<Requester<'_>> {
        if self.has_guarded_letters(group) {
            return None;
        }
        let overrides = self.group_overrides(group);
        let host = overrides.get(COPY_HOST).and_then(|host| host.parse().ok());
        Some(Requester { principal: overrides.get(COPY_USER)?, host })
    }

    /// Returns the names of a group's settings that `source` lacks.
    pub fn group_settings_beyond(&self, group: &str, source: &Overrides) -> Vec<String> {
        let names = self.group_overrides(group).keys();
        names.filter(|name| !is_note(name) && !source.contains_key(*name)).cloned().collect()
    }

    /// Whether all of a group's settings were copied from a mirror's source, so that they are also removed with the source's.
    pub fn has_only_copied_settings(&self, group: &str) -> bool {
        let overrides = self.group_overrides(group);
        overrides.is_empty() || overrides.contains_key(MIRRORED)
    }

    pub(crate) fn replace_group_config(&mut self, group: &str, overrides: Overrides) {
        if overrides.is_empty() {
            self.group_configs.remove(group);
        } else {
            let config = GroupConfig::from_overrides(&overrides);
            self.group_configs.insert(group.into(), Arc::new(StoredGroupConfig { overrides, config }));
        }
    }
}

pub(crate) fn is_note(name: &str) -> bool {
    [OWNER, COPY_USER, COPY_HOST, MIRRORED, AUTOMATIC].contains(&name)
}
