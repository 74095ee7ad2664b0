//! Keeps a standby's restore point before the transactions of a topic that it does not copy yet.
//!
//! A new topic gets its mirror in the next round, and its points after that. A failover in between loses the topic, so it must drop the
//! other parts of its transactions too.

use std::collections::BTreeMap;

use quire_protocol::cut::SourcePoint;
use quire_protocol::{CollectBTree, TopicId};

use super::follows_points;
use crate::controller::Image;

/// Removes the topics from a point that share transactions with a new one. `image` has the mirrors for which the point was requested,
/// and `linked` has the source's ids of the other topics in its links.
pub fn wait_for_new_topics(
    image: &Image,
    source: &str,
    linked: &BTreeMap<String, TopicId>,
    point: &mut SourcePoint,
) {
    let unannounced = image.mirrored_topics().filter_map(|topic| {
        let mirror = topic.mirror.as_deref().filter(|mirror| *mirror.source == *source)?;
        let is_new = follows_points(mirror) && mirror.point.is_none() && mirror.halts().next().is_none();
        is_new.then_some((mirror.topic_id?, &*topic.name))
    });
    let coming = linked.iter().filter(|(name, id)| gets_mirror(image, source, name, **id));
    let awaited = coming.map(|(name, id)| (*id, name.as_str())).chain(unannounced).collect_map();

    for link in point.notes.links.iter().flat_map(|report| &report.committed) {
        if let Some(name) = link.topics.iter().find_map(|id| awaited.get(id)) {
            let why = format!("it shares transactions with \"{name}\", which is not copied yet");
            point.missing.extend(link.topics.iter().map(|id| (*id, why.clone())));
        }
    }
    point.notes.cut.retain(|id, _| !point.missing.contains_key(&id.topic));
}

/// Whether the standby mirrors this topic of the source without an operator.
fn gets_mirror(image: &Image, source: &str, name: &str, id: TopicId) -> bool {
    let is_followed = image
        .followed_selections()
        .any(|selection| *selection.source == *source && name.starts_with(&*selection.prefix));
    // The mirror of a replaced topic halts if it cannot be deleted.
    let is_name_available = image.topic_named(name).is_none_or(|topic| {
        image.followed_mirror(topic).is_some_and(|mirror| {
            *mirror.source == *source && mirror.topic_id != Some(id) && mirror.halts().next().is_none()
        })
    });
    is_followed && is_name_available && !image.was_promoted(id)
}
