//! Chooses a group's dead-letter topic, or checks the one that a program states. Joining a group must not give access to a topic that
//! has another purpose.

use std::iter::once;

use quire_engine::controller::Image;
use quire_engine::controller::image::Topic;
use quire_engine::group_config::keys;
use quire_protocol::dead_letter::{self, TOPIC_PREFIX, TOPIC_SETTING};
use quire_protocol::topic_config::archive::is_on;
use quire_protocol::{ErrorCode, Offset, command, retry, sentence};
use quire_shard::error::{RequestError, Result};

use crate::access::{self, Operation, Resource};
use crate::caller::Caller;
use crate::group_lag::look_up_backlogs;

/// Returns `dlq.GROUP`, with a number if that topic has another purpose.
pub(super) async fn choose(caller: &Caller, image: &Image, group: &str) -> Result<String> {
    let stem = dead_letter::default_topic(group);
    let of_others = image.configured_groups().filter(|(other, _)| *other != group);
    let taken = Vec::from_iter(
        of_others
            .filter_map(|(_, set)| set.get(keys::DEAD_LETTER_TOPIC))
            .filter(|name| name.starts_with(&stem)),
    );

    for name in once(stem.clone()).chain((2..).map(|number| format!("{stem}-{number}"))) {
        if taken.contains(&&name) || name.ends_with(retry::TOPIC_SUFFIX) {
            continue;
        }
        let Some(topic) = image.topic_named(&name) else { return Ok(name) };
        if is_set_up_for(caller, image, topic) || awaits_letters(caller, topic).await? {
            return Ok(name);
        }
    }
    unreachable!("there are more names than topics")
}

/// Fails if the stated topic can take no letters, because that would stop the group's partitions. Only a pool's topic may have any name.
pub(super) async fn check_stated(caller: &Caller, image: &Image, name: &str, is_pool: bool) -> Result<()> {
    let (resource, has_prefix) = (Resource::Topic(name), name.starts_with(TOPIC_PREFIX));
    if !has_prefix && !is_pool {
        let why = format!("the name of a share group's dead-letter topic must start with {TOPIC_PREFIX:?}");
        return Err(RequestError::new(ErrorCode::InvalidConfig, why));
    }
    access::authorize(caller, Operation::Write, resource)?;
    let Some(topic) = image.topic_named(name) else {
        return if has_prefix { Ok(()) } else { access::authorize(caller, Operation::Create, resource) };
    };

    if topic.config.cleanup.compacts() {
        let why = "it is compacted, so it would keep only one dead letter of each key; set cleanup.policy=delete, or choose another topic";
        return Err(RequestError::new(
            ErrorCode::InvalidConfig,
            format!("topic {name:?} cannot take dead letters: {why}"),
        ));
    }

    // The first letter changes the topic's settings.
    let may_adopt = is_pool
        && !topic.has_own_value(TOPIC_SETTING)
        && access::is_allowed(image, caller.requester(), Operation::AlterConfigs, resource);
    if may_adopt || is_on(&topic.notes.inert, TOPIC_SETTING) || awaits_letters(caller, topic).await? {
        return Ok(());
    }
    let allow = command!("topic alter {}", name).flags(&format!("--config {TOPIC_SETTING}=true"));
    Err(RequestError::new(
        ErrorCode::InvalidConfig,
        sentence!("topic {name:?} does not allow dead letters: {}", allow),
    ))
}

fn is_set_up_for(caller: &Caller, image: &Image, topic: &Topic) -> bool {
    let (requester, resource) = (caller.requester(), Resource::Topic(&topic.name));
    // A group that was deleted has left its topic, whose origins the caller may read.
    let is_left_over = topic.letter_origins().next().is_some()
        && image.origin_barring(requester, Operation::Read, resource).is_none();
    is_on(&topic.notes.inert, TOPIC_SETTING)
        && (is_left_over || access::is_allowed(image, requester, Operation::Write, resource))
}

/// Whether a Kafka client has created the topic by its name alone, as a subscription does, and the topic has never had a record.
pub(crate) async fn awaits_letters(caller: &Caller, topic: &Topic) -> Result<bool> {
    if !topic.notes.is_auto_created || topic.has_own_value(TOPIC_SETTING) || topic.retry_group().is_some() {
        return Ok(false);
    }

    let ends = topic.partition_ids().map(|id| (id, Offset::MAX)).collect();
    let logs = look_up_backlogs(&caller.context, ends, |_| true).await;
    if logs.values().any(|log| log.high_watermark > 0) {
        return Ok(false);
    }
    if logs.len() < topic.partitions.len() {
        return Err(RequestError::unavailable(&format!(
            "a leader of topic {:?} does not respond",
            topic.name
        )));
    }
    Ok(true)
}
