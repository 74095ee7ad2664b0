//! The topics that hold copies of other topics' records: dead-letter topics and retry topics.
//!
//! A topic that the brokers have set up lists those topics as its *origins*, and its readers need the permission to read each origin too.
//! Such a topic is *guarded*. A retry topic also belongs to its group: the group's members read it without a grant, and its writers
//! must be allowed to reset the group.
//!
//! An origin keeps the name that its letters have in their headers. A renaming therefore changes neither the guard nor its readers.

use std::sync::Arc;

use quire_protocol::acl::Operation;
use quire_protocol::dead_letter::{ORIGINS_SETTING, TOPIC_SETTING};
use quire_protocol::topic_config::values::items;
use quire_protocol::transaction::IsolationLevel;
use quire_protocol::{Timestamp, TopicId, retry};

use super::acls::{Authorization, Requester, Resource};
use super::{Image, Topic};
use crate::group_config::{OffsetReset, ShareConfig, keys};

/// The guarded topics that may have records of a topic which is purged.
#[derive(Debug, Default)]
pub struct PurgedCopies<'a> {
    /// The topics that have no other records, so that the purge erases them too.
    pub erased: Vec<&'a Arc<Topic>>,
    /// The topics that may have other records too, so that the purge is refused.
    pub mixed: Vec<&'a Arc<Topic>>,
}

impl Topic {
    /// Returns the topics whose records this topic's dead letters can have. Only a guarded topic has any.
    pub fn letter_origins(&self) -> impl Iterator<Item = &str> {
        items(self.notes.inert.get(ORIGINS_SETTING).map_or("", String::as_str))
    }

    /// Returns the group whose retry topic this is.
    pub fn retry_group(&self) -> Option<&str> {
        self.notes.inert.get(retry::GROUP_SETTING).map(String::as_str).filter(|group| !group.is_empty())
    }

    /// Returns the end of the time in which clients could use the topic under its present name.
    pub(super) fn in_use_until(&self) -> Timestamp {
        self.soft_deletion.map_or(Timestamp(i64::MAX), |deletion| deletion.deleted_at)
    }

    /// Whether clients could use the topic under this name at this time, or later.
    fn has_used_name_since(&self, name: &str, time: Timestamp) -> bool {
        (*self.name == *name && time <= self.in_use_until())
            || self.earlier_names.get(name).is_some_and(|until| time <= *until)
    }
}

impl Image {
    /// Returns a group's retry topic, if it exists.
    pub fn retry_topic(&self, group: &str) -> Option<&Arc<Topic>> {
        // A setting's value has no spaces at its ends.
        self.topic_named(&retry::topic_of(group)).filter(|topic| topic.retry_group() == Some(group.trim()))
    }

    /// Returns the topics that a reader of copies of this topic's records must be allowed to read. Letters of letters have the records of
    /// the first topic too, and a retry counts as a record of its origin.
    pub fn origins_of_copies<'a>(&'a self, source: &'a str) -> Vec<&'a str> {
        let topic = self.topic_named(source);
        let mut origins = Vec::from_iter(topic.into_iter().flat_map(|topic| topic.letter_origins()));
        if origins.is_empty() || topic.is_some_and(|topic| topic.retry_group().is_none()) {
            origins.push(source);
        }
        origins
    }

    /// Returns how a share group gets the records of a topic. It gets every retry, except those of a run that was aborted.
    pub fn share_config(&self, group: &str, topic: TopicId) -> ShareConfig {
        let config = self.group_config(group).share;
        match self.topic(topic).and_then(|topic| topic.retry_group()) {
            Some(_) => ShareConfig {
                offset_reset: OffsetReset::Earliest,
                isolation: IsolationLevel::ReadCommitted,
                ..config
            },
            None => config,
        }
    }

    /// Whether the operation reads or describes a retry topic on which the requester has no entry, and the requester may do the same
    /// with the topic's group and with all its origins.
    pub fn is_granted_by_group(
        &self,
        requester: Requester,
        operation: Operation,
        resource: Resource,
    ) -> bool {
        let Resource::Topic(name) = resource else { return false };
        let needed = match operation {
            Operation::Read => Operation::Read,
            Operation::Describe | Operation::DescribeConfigs => Operation::Describe,
            _ => return false,
        };
        let Some(topic) = self.topic_named(name) else { return false };
        let Some(group) = topic.retry_group() else { return false };

        let allows = |resource| self.acls().authorize(requester, needed, resource).is_allowed();
        self.acls().authorize(requester, operation, resource) == Authorization::NotGranted
            && allows(Resource::Group(group))
            && topic.letter_origins().all(|origin| allows(Resource::Topic(origin)))
    }

    /// If the operation writes to a retry topic whose group the requester may not reset, returns that group.
    pub fn group_barring(
        &self,
        requester: Requester,
        operation: Operation,
        resource: Resource,
    ) -> Option<&str> {
        let (Operation::Write, Resource::Topic(name)) = (operation, resource) else { return None };
        let group = self.topic_named(name)?.retry_group()?;
        let found = self.acls().authorize(requester, Operation::Alter, Resource::Group(group));
        (!found.is_allowed()).then_some(group)
    }

    /// Finds the copies of the records of these topics, which all have or had this name.
    pub fn find_purged_copies(&self, name: &str, purged: &[TopicId]) -> PurgedCopies<'_> {
        let all = self.topics().chain(self.soft_deleted_topics());
        let (gone, kept): (Vec<_>, Vec<_>) = all.partition(|topic| purged.contains(&topic.id));

        // An origin is a name. If several topics have had that name, only the time shows whose records the letters cannot have.
        let is_shared = |letters: &Topic, origin: &str| {
            kept.iter()
                .any(|topic| *topic.name == *origin || topic.has_used_name_since(origin, letters.created_at))
        };
        let may_be_purged = |letters: &Topic, origin: &str| {
            (origin == name && !is_shared(letters, origin))
                || gone.iter().any(|topic| topic.has_used_name_since(origin, letters.created_at))
        };
        let copies = Vec::from_iter(
            kept.iter()
                .copied()
                .filter(|letters| letters.letter_origins().any(|origin| may_be_purged(letters, origin))),
        );

        let has_only_purged = |letters: &Topic, origin: &str| {
            (may_be_purged(letters, origin) && !is_shared(letters, origin))
                || copies.iter().any(|topic| *topic.name == *origin)
        };
        // A topic that a user has made can have records from before its first origin.
        let has_only_letters = |topic: &Topic| topic.notes.is_auto_created || topic.retry_group().is_some();
        let (erased, mixed) = copies.iter().partition(|letters| {
            has_only_letters(letters)
                && letters.letter_origins().all(|origin| has_only_purged(letters, origin))
        });
        PurgedCopies { erased, mixed }
    }

    /// Whether the group's dead-letter topic is guarded, or will be before it gets the group's first letter.
    ///
    /// A topic that a user has made, and has named in the group's settings, stays as it is, because that user has chosen its readers.
    pub fn has_guarded_letters(&self, group: &str) -> bool {
        let Some(name) = self.group_config(group).share.dead_letter_topic else { return false };
        let is_made_by_user =
            |topic: &Topic| !topic.notes.is_auto_created || topic.has_own_value(TOPIC_SETTING);
        self.topic_named(&name)
            .is_none_or(|topic| topic.letter_origins().next().is_some() || !is_made_by_user(topic))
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
