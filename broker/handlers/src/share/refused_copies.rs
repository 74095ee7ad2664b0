//! Reports the share groups whose dead letters get no copies of records, because the user who turned the copies on may not read a topic.
//!
//! Only a group's coordinator has the group's topics, so each broker reports the groups that it coordinates.

use std::sync::Arc;

use quire_engine::controller::Image;
use quire_engine::group_config::keys;
use quire_node::findings::Finding;
use quire_node::health_checks::Check;
use quire_protocol::{TopicId, command, sentence};

use crate::context::Context;

/// The most groups that one broker names.
const GROUPS_MAX: usize = 20;

/// Names the visible groups that this broker coordinates, each with one visible topic.
pub async fn findings(context: &Context, is_visible: impl Fn(&str, Option<&str>) -> bool) -> Vec<Finding> {
    let image = context.metadata.image();
    let coordinators = &context.features.coordinators;
    let mut copying = Vec::new();
    for (group, _) in image.configured_groups() {
        if copies_for_user(&image, group) && coordinators.is_group_coordinator(group) {
            copying.push(Arc::<str>::from(group));
        }
    }
    if copying.is_empty() {
        return Vec::new();
    }

    let inspected = coordinators.inspect_all(move |groups| {
        let all = copying.iter().map(|group| (Arc::clone(group), groups.share_topics(group)));
        all.filter(|(_, topics)| !topics.is_empty()).collect()
    });
    let found = inspected.await.into_iter().filter_map(|(group, topics)| {
        topics.into_iter().find_map(|topic| check_topic(&image, &group, topic, &is_visible))
    });
    found.take(GROUPS_MAX).collect()
}

fn copies_for_user(image: &Image, group: &str) -> bool {
    let config = image.group_config(group).share;
    config.copies_record && config.dead_letter_topic.is_some() && image.copy_requester(group).is_some()
}

fn check_topic(
    image: &Image,
    group: &str,
    topic: TopicId,
    is_visible: impl Fn(&str, Option<&str>) -> bool,
) -> Option<Finding> {
    let topic = &*image.topic(topic)?.name;
    if !is_visible(topic, Some(group)) {
        return None;
    }
    let user = image.user_barring_copies(group, topic)?;
    let setting = format!("--set {}=true", keys::COPY_RECORD);
    Some(Finding {
        summary: format!("the dead letters of group {group:?} get no copies of the records of {topic}"),
        detail: sentence!(
            "{user:?} set up the copies, and may not read the topic; check the dead-letter topic's readers, then run as a user who \
             may read {topic}: {}",
            command!("group config {}", group).flags(&setting)
        ),
        check: Check::DeadLettersWithoutCopies,
    })
}
