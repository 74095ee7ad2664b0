//! Serves another Quire cluster that mirrors this one. It gets only the topics that it may read, and the groups that it may describe.

use std::collections::BTreeSet;

use quire_engine::controller::Feature;
use quire_engine::controller::image::Topic;
use quire_engine::controller::mirrors::{HaltKind, MirrorState};
use quire_protocol::cut::SourcePoint;
use quire_protocol::rpc::catalog::{PromotedPartition, Promotion};
use quire_protocol::{ErrorCode, Offset, TopicId};
use quire_shard::error::{RequestError, Result};

use super::access::{self, Operation, Resource};
use super::caller::Caller;

/// Returns a restore point of these topics.
pub(crate) async fn restore_point(caller: &Caller, topics: BTreeSet<TopicId>) -> Result<SourcePoint> {
    let image = caller.image();
    if !image.supports(Feature::StandbyPoints) {
        return Err(RequestError::new(ErrorCode::UnsupportedVersion, "not every broker has been upgraded"));
    }
    let (readable, others): (BTreeSet<_>, _) =
        topics.into_iter().partition(|id| image.topic(*id).is_some_and(|topic| may_read(caller, topic)));
    let (mirrors, readable): (_, BTreeSet<_>) = readable
        .into_iter()
        .partition(|id| image.topic(*id).is_some_and(|topic| topic.active_mirror().is_some()));
    let mut point = match readable.is_empty() {
        true => SourcePoint::default(),
        false => caller.context.features.cuts.source_point(&readable).await?,
    };
    point.retain_groups(|group| {
        access::is_allowed(&image, caller.requester(), Operation::Describe, Resource::Group(group))
    });
    let why = "the source has no such topic, or its user may not read it";
    point.missing.extend(others.into_iter().map(|id| (id, why.to_owned())));
    Ok(SourcePoint { mirrors, ..point })
}

/// Describes how far these topics were copied, if they are or were mirrors.
pub(crate) fn promotions(caller: &Caller, topics: BTreeSet<TopicId>) -> Vec<Promotion> {
    let image = caller.image();
    let readable =
        topics.into_iter().filter_map(|id| image.topic(id)).filter(|topic| may_read(caller, topic));
    readable.filter_map(|topic| describe_promotion(topic)).collect()
}

/// Returns the user who has a group's records copied into dead letters.
pub(crate) fn copy_user(caller: &Caller, group: &str) -> Result<String> {
    access::authorize(caller, Operation::DescribeConfigs, Resource::Group(group))?;
    Ok(caller.image().copy_user(group).unwrap_or_default().to_owned())
}

fn describe_promotion(topic: &Topic) -> Option<Promotion> {
    let mirror = topic.mirror.as_ref()?;
    let partitions =
        topic.partitions.iter().map(|it| mirror.partition(it.index)).map(|it| PromotedPartition {
            // A partition that was added after the promotion has no copied records.
            copied_end: it.copied_end().unwrap_or(Offset::ZERO).0,
            aborted: it.aborted.iter().map(|(producer, first)| (producer.0, first.0)).collect(),
        });
    Some(Promotion {
        topic_id: topic.id.0.to_vec(),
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
