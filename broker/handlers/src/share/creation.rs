//! The settings that a share group gets when it is created, and a worker pool's group with its first dead letter, so that they lose no job
//! without any set-up.
//!
//! They are ordinary settings of the group. Mirrors and restores therefore copy them, and groups of earlier releases keep theirs.

use std::time::Duration;

use quire_engine::controller::{ChangeGroupConfig, Feature, Image, Request};
use quire_engine::group_config::{self, Overrides, keys};
use quire_protocol::{ErrorCode, command, dead_letter, sentence};
use quire_services::audit::Protocol;
use quire_shard::error::{RequestError, Result};
use tokio::time::timeout;

use super::letter_topic;
use crate::caller::Caller;
use crate::topics;

/// A member must be able to join without a controller.
const OPTIONAL_CHANGE_TIME_MAX: Duration = Duration::from_secs(1);

/// The settings that a member can state. It needs no permission to change the group's settings for them.
const STATABLE: [&str; 3] = [keys::OFFSET_RESET, keys::DELIVERY_LIMIT, keys::DEAD_LETTER_TOPIC];

/// Gives a group that is about to be created its settings, except those that a user has set. The caller may join or reset the group.
pub(crate) async fn set_up(caller: &Caller, group: &str, stated: &Overrides) -> Result<()> {
    if let Some(topic) = stated.get(keys::DEAD_LETTER_TOPIC) {
        letter_topic::check_stated(caller, &caller.image(), topic, false).await?;
    }

    let native = [(keys::OFFSET_RESET, "earliest"), (keys::ISOLATION, "read_committed")];
    add_settings(caller, group, if caller.protocol == Protocol::Kafka { &[] } else { &native }, stated).await
}

/// Gives a worker pool's group the dead-letter topic that its program states, or else the default. A user's setting stays.
pub(crate) async fn set_up_pool(caller: &Caller, group: &str, topic: Option<&str>) -> Result<()> {
    let image = caller.image();
    let stating = |topic: String| Overrides::from([(keys::DEAD_LETTER_TOPIC.to_owned(), topic)]);
    let Some(topic) = topic else {
        let current = image.group_config(group).share.dead_letter_topic;
        let was_stated = image.automatic_settings(group).any(|name| name == keys::DEAD_LETTER_TOPIC)
            && current.is_some_and(|name| !dead_letter::is_default_topic(group, &name));
        let default = match was_stated {
            true => stating(letter_topic::choose(caller, &image, group).await?),
            false => Overrides::new(),
        };
        return add_settings(caller, group, &[], &default).await;
    };

    let stated = read_stated(stating(topic.to_owned()))?;
    if check_stated(&image, group, &stated).is_err() {
        letter_topic::check_stated(caller, &image, &stated[keys::DEAD_LETTER_TOPIC], true).await?;
    }
    add_settings(caller, group, &[], &stated).await?;
    check_stated(&caller.image(), group, &stated)
}

/// Stores whether a share group's workers read its retry topic, unless a user has decided that. A worker of Kafka's clients turns that
/// off for good, because retries would otherwise wait for a Rust worker that may never return.
///
/// After a failure, the group's retries go where they went before.
pub(super) async fn store_retry_reading(caller: &Caller, group: &str, reads_retries: bool) {
    let image = caller.image();
    let stored = image.group_overrides(group).get(keys::RETRY_TOPIC).map(String::as_str);
    let is_automatic = image.automatic_settings(group).any(|name| name == keys::RETRY_TOPIC);
    let value = match stored {
        None if reads_retries => "true",
        None if caller.protocol == Protocol::Kafka => "false",
        Some("true") if caller.protocol == Protocol::Kafka && is_automatic => "false",
        _ => return,
    };

    if image.supports(Feature::RetryTopics) {
        let set = [(keys::RETRY_TOPIC.to_owned(), value.to_owned())].into();
        let wanted = ChangeGroupConfig { group: group.to_owned(), set, ..ChangeGroupConfig::default() };
        let _ = timeout(OPTIONAL_CHANGE_TIME_MAX, change(caller, wanted)).await;
    }
}

/// Adds the settings for dead letters and these `defaults`, where the group has no value.
async fn add_settings(
    caller: &Caller,
    group: &str,
    defaults: &[(&str, &str)],
    stated: &Overrides,
) -> Result<()> {
    let image = caller.image();
    let mut wanted = Vec::from_iter(defaults.iter().map(|(name, value)| (*name, (*value).to_owned())));
    wanted.push((keys::COPY_RECORD, "true".into()));
    let before = image.group_overrides(group);
    // A user who has made a dead-letter topic, and has named it without copies, has chosen Kafka's letters and their readers.
    if before.contains_key(keys::DEAD_LETTER_TOPIC) && !image.has_guarded_letters(group) {
        wanted.retain(|(name, _)| *name != keys::COPY_RECORD);
    }
    if !before.contains_key(keys::DEAD_LETTER_TOPIC) && !stated.contains_key(keys::DEAD_LETTER_TOPIC) {
        wanted.push((keys::DEAD_LETTER_TOPIC, letter_topic::choose(caller, &image, group).await?));
    }
    wanted.retain(|(name, _)| !before.contains_key(*name));

    let mut set = Overrides::from_iter(wanted.into_iter().map(|(name, value)| (name.to_owned(), value)));
    let is_undecided = |name: &str| {
        !before.contains_key(name) || image.automatic_settings(group).any(|automatic| automatic == name)
    };
    set.extend(
        stated
            .clone()
            .into_iter()
            .filter(|(name, value)| is_undecided(name) && before.get(name) != Some(value)),
    );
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
            "group {group:?} has {name}={actual}, but the program states {wanted}; change the program, or the group: {}",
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

fn invalid_error(why: String) -> RequestError {
    RequestError::new(ErrorCode::InvalidConfig, why)
}
