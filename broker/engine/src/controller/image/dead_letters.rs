//! The permissions that the readers of a dead-letter topic need.
//!
//! Letters hold copies of other topics' records. A topic that the brokers have set up lists those topics as its *origins*, and its
//! readers need the permission to read each origin too. Such a topic is *guarded*.

use quire_protocol::acl::Operation;
use quire_protocol::dead_letter::ORIGINS_SETTING;
use quire_protocol::topic_config::values::items;

use super::acls::{Requester, Resource};
use super::{Image, Topic};
use crate::group_config::keys;

impl Topic {
    /// Returns the topics whose records this topic's dead letters can have. Only a guarded topic has any.
    pub fn letter_origins(&self) -> impl Iterator<Item = &str> {
        items(self.notes.inert.get(ORIGINS_SETTING).map_or("", String::as_str))
    }
}

impl Image {
    /// Whether the group's dead-letter topic is guarded, or will be before it gets the group's first letter.
    ///
    /// A topic that a user has made, and has named in the group's settings, stays as it is, because that user has chosen its readers.
    pub fn has_guarded_letters(&self, group: &str) -> bool {
        let Some(name) = self.group_config(group).share.dead_letter_topic else { return false };
        self.topic_named(&name).is_none_or(|topic| topic.letter_origins().next().is_some())
            || self
                .automatic_settings(group)
                .any(|setting| [keys::DEAD_LETTER_TOPIC, keys::COPY_RECORD].contains(&setting))
    }

    /// If the operation reads a guarded topic, returns an origin that the requester may not read.
    pub fn origin_barring(
        &self,
        requester: Requester,
        operation: Operation,
        resource: Resource,
    ) -> Option<&str> {
        let (Operation::Read, Resource::Topic(name)) = (operation, resource) else { return None };
        let mut origins = self.topic_named(name)?.letter_origins();
        origins
            .find(|origin| !self.acls().authorize(requester, operation, Resource::Topic(origin)).is_allowed())
    }

    /// Whether a topic that `before` had too has other origins now, so that its open streams must be authorized again.
    pub fn has_new_letter_origins(&self, before: &Image) -> bool {
        let mut changed = self.topic_changes(before).filter_map(|change| change.before.zip(change.after));
        changed.any(|(before, after)| !before.letter_origins().eq(after.letter_origins()))
    }
}
