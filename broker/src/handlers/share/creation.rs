//! The settings that a share group gets when it is created, so that it loses no job without any set-up.
//!
//! They are ordinary settings of the group. Mirrors and restores therefore copy them, and groups of earlier releases keep theirs.

use std::iter::once;

use quire_engine::controller::{ChangeGroupConfig, Image, Request};
use quire_engine::group_config::{self, Overrides, keys};
use quire_protocol::dead_letter::{TOPIC_PREFIX, TOPIC_SETTING};
use quire_protocol::topic_config::archive::is_on;
use quire_protocol::{ErrorCode, command, limits, sentence};
use quire_shard::error::{RequestError, Result};

use crate::audit::Protocol;
use crate::handlers::access::{self, Operation, Resource};
use crate::handlers::caller::Caller;
use crate::handlers::topics;

/// The settings that a member can state. It needs no permission to change the group's settings for them.
const STATABLE: [&str; 3] = [keys::OFFSET_RESET, keys::DELIVERY_LIMIT, keys::DEAD_LETTER_TOPIC];

/// Gives a group that is about to be created its settings, except those that a user has set. The caller may join or reset the group.
pub(crate) async fn set_up(caller: &Caller, group: &str, stated: &Overrides) -> Result<()> {
    let image = caller.image();
    if let Some(topic) = stated.get(keys::DEAD_LETTER_TOPIC) {
        check_stated_topic(caller, &image, topic)?;
    }

    let mut wanted = vec![
        (keys::DEAD_LETTER_TOPIC, default_topic(caller, &image, group)),
        (keys::COPY_RECORD, "true".into()),
    ];
    if caller.protocol != Protocol::Kafka {
        wanted.extend([(keys::OFFSET_RESET, "earliest".into()), (keys::ISOLATION, "read_committed".into())]);
    }
    let before = image.group_overrides(group);
    // A user who has made a dead-letter topic, and has named it without copies, has chosen Kafka's letters and their readers.
    if before.contains_key(keys::DEAD_LETTER_TOPIC) && !image.has_guarded_letters(group) {
        wanted.retain(|(name, _)| *name != keys::COPY_RECORD);
    }
    wanted.retain(|(name, _)| !before.contains_key(*name));

    let mut set = Overrides::from_iter(wanted.into_iter().map(|(name, value)| (name.to_owned(), value)));
    let is_undecided = |name: &str| {
        !before.contains_key(name) || image.automatic_settings(group).any(|automatic| automatic == name)
    };
    set.extend(stated.clone().into_iter().filter(|(name, _)| is_undecided(name)));
    change(caller, ChangeGroupConfig { group: group.to_owned(), set, ..ChangeGroupConfig::default() }).await
}

/// Removes the settings that a deleted group got at its creation. They would count against the limit of groups with settings.
pub(crate) async fn tear_down(caller: &Caller, group: &str) -> Result<()> {
    let unset = caller.image().automatic_settings(group).map(str::to_owned).collect();
    change(caller, ChangeGroupConfig { group: group.to_owned(), unset, ..ChangeGroupConfig::default() }).await
}

/// Returns the settings that a member states, with their values as they are stored.
pub(super) fn read_stated(stated: Overrides) -> Result<Overrides> {
    let read = |(name, value): (String, String)| {
        let key = keys::find(&name).ok().filter(|key| STATABLE.contains(&key.name));
        let key = key.ok_or_else(|| {
            invalid_error(format!("a member can state only these settings: {}", STATABLE.join(", ")))
        })?;
        Ok((name, key.normalize(&value).map_err(invalid_error)?))
    };
    stated.into_iter().map(read).collect()
}

/// Fails if the group has other settings than a member states.
pub(super) fn check_stated(image: &Image, group: &str, stated: &Overrides) -> Result<()> {
    for setting in group_config::describe(image.group_overrides(group)) {
        let (name, actual) = (setting.key.name, setting.value);
        let Some(wanted) = stated.get(name).filter(|wanted| **wanted != actual) else { continue };
        let message = sentence!(
            "share group {group:?} has {name}={actual}, but the program states {wanted}; change the program, or the group: {}",
            command!("group config {}", group).flags(&format!("--set {name}={wanted}"))
        );
        return Err(RequestError::new(ErrorCode::InvalidConfig, message));
    }
    Ok(())
}

async fn change(caller: &Caller, change: ChangeGroupConfig) -> Result<()> {
    if change.set.is_empty() && change.unset.is_empty() {
        return Ok(());
    }
    let change = ChangeGroupConfig {
        principal: caller.principal.clone(),
        host: Some(caller.host),
        is_automatic: true,
        ..change
    };
    topics::propose(caller, Request::ChangeGroupConfig(change)).await?;
    Ok(())
}

/// A topic that can take no letters would stop the group's partitions, so the member does not start.
fn check_stated_topic(caller: &Caller, image: &Image, name: &str) -> Result<()> {
    if !name.starts_with(TOPIC_PREFIX) {
        return Err(invalid_error(format!(
            "the name of a share group's dead-letter topic must start with {TOPIC_PREFIX:?}"
        )));
    }
    access::authorize(caller, Operation::Write, Resource::Topic(name))?;
    if image.topic_named(name).is_some_and(|topic| !is_on(&topic.notes.inert, TOPIC_SETTING)) {
        let allow = command!("topic alter {}", name).flags(&format!("--config {TOPIC_SETTING}=true"));
        return Err(RequestError::new(
            ErrorCode::InvalidConfig,
            sentence!("topic {name:?} does not allow dead letters: {}", allow),
        ));
    }
    Ok(())
}

/// Returns `dlq.GROUP`, with a number if that topic has another purpose. Joining a group must not give access to such a topic.
fn default_topic(caller: &Caller, image: &Image, group: &str) -> String {
    const NUMBER_BYTES: usize = 8;
    let allowed = |c: char| if c.is_ascii_alphanumeric() || ".-".contains(c) { c } else { '_' };
    let stem = String::from_iter(
        TOPIC_PREFIX
            .chars()
            .chain(group.chars().map(allowed))
            .take(limits::TOPIC_NAME_BYTES_MAX - NUMBER_BYTES),
    );

    let of_others = image.configured_groups().filter(|(other, _)| *other != group);
    let taken = Vec::from_iter(
        of_others
            .filter_map(|(_, set)| set.get(keys::DEAD_LETTER_TOPIC))
            .filter(|name| name.starts_with(&stem)),
    );
    let is_usable = |name: &String| {
        let (requester, resource) = (caller.requester(), Resource::Topic(name));
        let takes_letters = image.topic_named(name).is_none_or(|topic| {
            // A group that was deleted has left its topic, whose origins the caller may read.
            let is_left_over = topic.letter_origins().next().is_some()
                && image.origin_barring(requester, Operation::Read, resource).is_none();
            is_on(&topic.notes.inert, TOPIC_SETTING)
                && (is_left_over || access::is_allowed(image, requester, Operation::Write, resource))
        });
        takes_letters && !taken.contains(&name)
    };
    let mut names = once(stem.clone()).chain((2..).map(|number| format!("{stem}-{number}")));
    names.find(is_usable).expect("there are more names than topics")
}

fn invalid_error(why: String) -> RequestError {
    RequestError::new(ErrorCode::InvalidConfig, why)
}
