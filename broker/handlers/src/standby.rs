//! Serves another Quire cluster that mirrors this one. It gets only the topics that it may read, and the groups that it may describe.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;
use std::time::Duration;

use quire_engine::controller::image::mirrors::{CopyNote, HaltKind, MirrorState};
use quire_engine::controller::image::{Acl, Topic};
use quire_engine::controller::mirrors::MirrorRequest;
use quire_engine::controller::{Image, Request};
use quire_protocol::cut::SourcePoint;
use quire_protocol::rpc::catalog::{GrownTopic, PromotedPartition, Promotion, ReportedCopy, TopicReport};
use quire_protocol::{CollectBTree, Offset, TopicId, TopicPartition, is_internal_topic, limits};
use quire_shard::error::{RequestError, Result};
use tokio::time::timeout;

use super::access::{self, Operation, Resource};
use super::caller::Caller;
use super::{audit, users};

const NOTE_TIME_MAX: Duration = Duration::from_secs(2);

/// A restore point for one caller.
pub struct ServedPoint {
    pub point: SourcePoint,
    /// Whether it lacks groups that the caller may not describe.
    pub has_hidden_groups: bool,
    /// The public ids of the topics in its links that were not requested.
    pub linked_topics: BTreeMap<String, TopicId>,
}

/// Returns a restore point of these topics.
pub async fn restore_point(caller: &Caller, topics: BTreeSet<TopicId>) -> Result<ServedPoint> {
    let image = caller.image();
    let (readable, others): (BTreeSet<_>, _) = topics
        .into_iter()
        .map(|id| image.translate_id(id))
        .partition(|id| image.topic(*id).is_some_and(|topic| may_read(caller, topic)));
    let (mirrors, readable): (_, BTreeSet<_>) = readable
        .into_iter()
        .partition(|id| image.topic(*id).is_some_and(|topic| topic.active_mirror().is_some()));
    let mut point = match readable.is_empty() {
        true => SourcePoint::default(),
        false => caller.context.features.restore_points.source_point(&readable).await?,
    };
    let linked_topics = name_linked_topics(caller, &readable, &mut point)?;
    let group_count = point.notes.cut.groups.len();
    point.retain_groups(|group| {
        access::is_allowed(&image, caller.requester(), Operation::Describe, Resource::Group(group))
    });
    let has_hidden_groups = point.notes.cut.groups.len() < group_count;
    let why = "the source has no such topic, or its user may not read it";
    point.missing.extend(others.into_iter().map(|id| (id, why.to_owned())));
    let point = with_public_ids(&image, SourcePoint { mirrors, ..point });
    Ok(ServedPoint { point, has_hidden_groups, linked_topics })
}

/// Notes that a standby copies these topics.
pub async fn note_copies(caller: &Caller, standby_id: &str, mut topics: BTreeSet<TopicId>) {
    let image = caller.image();
    topics.retain(|id| image.topic(image.translate_id(*id)).is_some_and(|topic| may_read(caller, topic)));
    let client = format!("{} at {}", caller.principal, caller.host);
    let note = CopyNote { standby_id: standby_id.to_owned(), client, topics };
    if let Some(note) = note.new_part(&image) {
        let request = Request::Mirror(MirrorRequest::NoteCopies(note));
        // The standby's next round repeats the note.
        let _ = timeout(NOTE_TIME_MAX, audit::propose(caller, request)).await;
    }
}

/// Reports which of a standby's topics were deleted, and what became of the topics that were copied from that cluster.
pub fn topic_report(caller: &Caller, standby_id: &str, copied: &BTreeSet<TopicId>) -> TopicReport {
    let image = caller.image();
    let is_readable =
        |name: &str| access::is_allowed(&image, caller.requester(), Operation::Read, Resource::Topic(name));
    let deleted =
        copied.iter().filter(|id| image.name_of_deleted(**id).is_some_and(|name| is_readable(name)));

    let copies = image.replicated_topics().filter_map(|topic| {
        let mirror = topic.mirror.as_ref().filter(|mirror| *mirror.cluster_id == *standby_id)?;
        is_readable(&topic.name).then_some(ReportedCopy {
            topic_id: topic.public_id().0.to_vec(),
            source_topic_id: mirror.topic_id?.0.to_vec(),
            started_at: mirror.started_at.0,
            is_writable: mirror.state == MirrorState::Writable,
            is_deleted: topic.soft_deletion.is_some(),
        })
    });
    let former_copies = image.former_names().filter_map(|(name, former)| {
        let mirror =
            former.mirror.as_ref().filter(|mirror| *mirror.cluster_id == *standby_id && is_readable(name))?;
        Some(ReportedCopy {
            topic_id: mirror.id.0.to_vec(),
            source_topic_id: mirror.source_id.0.to_vec(),
            started_at: mirror.started_at.0,
            is_writable: mirror.was_promoted,
            is_deleted: true,
        })
    });
    let promoted = image
        .selections()
        .iter()
        .filter(|selection| selection.is_promoted && *selection.cluster_id == *standby_id);
    let grown = copied.iter().filter_map(|id| {
        let topic = image.topic(image.translate_id(*id)).filter(|topic| is_readable(&topic.name))?;
        let earlier_counts = topic.earlier_counts().to_vec();
        (!earlier_counts.is_empty()).then(|| GrownTopic { topic_id: id.0.to_vec(), earlier_counts })
    });
    TopicReport {
        grown: grown.collect(),
        cluster_id: image.cluster_id().unwrap_or_default().to_owned(),
        deleted_ids: deleted.map(|id| id.0.to_vec()).collect(),
        copies: copies.chain(former_copies).collect(),
        has_hidden_topics: image.topics().any(|topic| {
            !is_internal_topic(&topic.name) && !access::may_describe(&image, caller.requester(), &topic.name)
        }),
        promoted_prefixes: promoted.map(|selection| selection.prefix.to_string()).collect(),
    }
}

/// Describes how far these topics were copied, if they are or were mirrors.
pub fn promotions(caller: &Caller, topics: BTreeSet<TopicId>) -> Vec<Promotion> {
    let image = caller.image();
    let readable = topics
        .into_iter()
        .filter_map(|id| image.topic(image.translate_id(id)))
        .filter(|topic| may_read(caller, topic));
    readable.filter_map(|topic| describe_promotion(topic)).collect()
}

/// Returns the user who has a group's records copied into dead letters, and the names of the group's automatic settings.
pub fn group_notes(caller: &Caller, group: &str) -> Result<(String, Vec<String>)> {
    access::authorize(caller, Operation::DescribeConfigs, Resource::Group(group))?;
    let image = caller.image();
    let automatic = image.automatic_settings(group).map(str::to_owned).collect();
    Ok((image.copy_user(group).unwrap_or_default().to_owned(), automatic))
}

/// Returns whether each user of a page is revoked, and the start of the next page.
pub fn list_users(caller: &Caller, first: &str) -> Result<(BTreeMap<String, bool>, Option<String>)> {
    let logins = users::list(caller)?;
    let mut rest = logins.users_from(first).filter(|user| *user.name != *Acl::ADMINISTRATOR);
    let page = rest
        .by_ref()
        .take(limits::ACCESS_ITEMS_AT_ONCE)
        .map(|user| (user.name.to_string(), user.is_revoked()))
        .collect_map();
    Ok((page, rest.next().map(|user| user.name.to_string())))
}

/// Returns the other topics in a point's links, and removes those that the caller cannot get points of.
fn name_linked_topics(
    caller: &Caller,
    requested: &BTreeSet<TopicId>,
    point: &mut SourcePoint,
) -> Result<BTreeMap<String, TopicId>> {
    let image = caller.image();
    let mut named = BTreeMap::new();
    for link in point.notes.links.iter_mut().flat_map(|report| &mut report.committed) {
        for id in &link.topics - requested {
            // The controller has found the topic, so this broker's metadata may be behind.
            let topic =
                image.topic(id).ok_or_else(|| RequestError::unavailable("the topics are changing"))?;
            // A topic that the metadata hides never gets a mirror, so no point may wait for it.
            let is_visible =
                may_read(caller, topic) && access::may_describe(&image, caller.requester(), &topic.name);
            if is_visible && topic.active_mirror().is_none() && !is_internal_topic(&topic.name) {
                named.insert(topic.name.to_string(), topic.public_id());
            } else {
                link.topics.remove(&id);
            }
        }
    }
    Ok(named)
}

/// A standby has its source's topic ids from Kafka's protocol.
fn with_public_ids(image: &Image, mut point: SourcePoint) -> SourcePoint {
    let of_topic = |id| image.translate_id(id);
    let of_partition = |id: TopicPartition| TopicPartition { topic: of_topic(id.topic), ..id };
    let cut = &mut point.notes.cut;
    map_keys(&mut point.missing, of_topic);
    map_keys(&mut cut.later, of_topic);
    map_keys(&mut cut.partitions, of_partition);
    cut.groups.values_mut().for_each(|group| map_keys(&mut group.offsets, of_partition));

    let participants = point
        .notes
        .links
        .iter_mut()
        .flat_map(|links| links.committed.iter_mut().chain([&mut links.unsettled]));
    let linked = participants.map(|participants| &mut participants.topics).chain(&mut cut.links);
    for topics in linked.chain([&mut point.mirrors, &mut point.notes.transactional]) {
        *topics = take(topics).into_iter().map(of_topic).collect_set();
    }
    point
}

fn map_keys<K: Ord, V>(map: &mut BTreeMap<K, V>, change: impl Fn(K) -> K) {
    *map = take(map).into_iter().map(|(key, value)| (change(key), value)).collect_map();
}

fn describe_promotion(topic: &Topic) -> Option<Promotion> {
    let mirror = topic.mirror.as_ref()?;
    let partitions =
        topic.partitions.iter().map(|it| mirror.partition(it.index)).map(|it| PromotedPartition {
            // A partition that was added after the promotion has no copied records.
            copied_end: it.copied_end().unwrap_or(Offset::ZERO).0,
            aborted: it.aborted.iter().map(|(producer, first)| (producer.0, first.0)).collect_map(),
        });
    Some(Promotion {
        topic_id: topic.public_id().0.to_vec(),
        source_topic_id: mirror.topic_id?.0.to_vec(),
        started_at: mirror.started_at.0,
        is_writable: mirror.state == MirrorState::Writable,
        has_diverged: mirror.halts().any(|(_, halt)| halt.kind == HaltKind::Diverged),
        partitions: partitions.collect(),
    })
}

fn may_read(caller: &Caller, topic: &Topic) -> bool {
    access::is_allowed(&caller.image(), caller.requester(), Operation::Read, Resource::Topic(&topic.name))
}
