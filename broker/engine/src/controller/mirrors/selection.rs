//! The topics that a standby creates, deletes and undeletes as its source does.
//!
//! Each such change is checked against the stored selection, which ends in the same decision as the promotion of its last mirror. So a
//! source that comes back after a failover changes nothing here.

use std::time::Duration;

use quire_protocol::topic_config::DELETION_PROTECTION;
use quire_protocol::{Timestamp, TopicId, command};

use super::decide::{self, refusal};
use super::{StartMirror, tracking};
use crate::Random;
use crate::controller::Record;
use crate::controller::image::Image;
use crate::controller::image::mirrors::{
    Halt, HaltKind, MirrorChange, MirrorEvent, MirrorState, Selection, SourceTracking,
};
use crate::controller::image::soft_deletion::TopicSize;
use crate::controller::image::undeletion::LogOffsets;
use crate::controller::partitions::leadership::raise_leader_epochs;
use crate::controller::refusal::{Result, check_count};
use crate::controller::topics::soft_deletion;
use crate::controller::topics::undeletion::{self, Undelete};

const SELECTIONS_MAX: usize = 64;
/// For each selection. It bounds the size of their record.
const PROMOTED_TOPICS_MAX: usize = 10_000;

pub(super) fn follow(image: &Image, selection: Selection) -> Result<Vec<Record>> {
    let mut all = image.selections.clone();
    match all.iter_mut().find(|other| other.source == selection.source && other.prefix == selection.prefix) {
        Some(earlier) => {
            *earlier = Selection {
                replicas: selection.replicas.or(earlier.replicas),
                promoted_topics: std::mem::take(&mut earlier.promoted_topics),
                ..selection
            }
        }
        None => all.push(selection),
    }
    check_count(all.len(), "prefixes that mirrors follow or have followed", SELECTIONS_MAX)?;
    all.iter_mut().for_each(|selection| note_promoted_topics(image, selection));

    Ok(Vec::from_iter(replace(image, all)))
}

pub(super) fn unfollow(image: &Image, source: &str, prefix: &str) -> Result<Vec<Record>> {
    let mut all = image.selections.clone();
    all.retain(|selection| *selection.source != *source || !selection.prefix.starts_with(prefix));
    let is_wider = |other: &Selection| {
        !other.is_promoted && *other.source == *source && prefix.starts_with(&*other.prefix)
    };
    if all.iter().any(is_wider) {
        return Err(refusal(
            &format!("{prefix}*"),
            "is part of a wider selection, which can only be turned off as a whole",
        ));
    }
    Ok(Vec::from_iter(replace(image, all)))
}

/// Ends the selections whose last mirror was promoted between the images, and all those of a source whose last mirror was.
pub(super) fn end_promoted(before: &Image, after: &Image) -> Option<Record> {
    let mut all = after.selections.clone();
    for selection in &mut all {
        let has_ended = |prefix: &str| {
            has_unpromoted(before, &selection.source, prefix)
                && !has_unpromoted(after, &selection.source, prefix)
        };
        selection.is_promoted |= has_ended(&selection.prefix) || has_ended("");
        note_promoted_topics(after, selection);
    }
    replace(after, all)
}

/// Follows a promoted topic again, because an operator starts its mirror or its return.
pub(super) fn forget_promotion(image: &Image, start: &StartMirror) -> Option<Record> {
    let id = start.topic_id.filter(|id| image.was_promoted(*id))?;
    let mut all = image.selections.clone();
    for selection in &mut all {
        selection.promoted_topics.remove(&id);
    }
    replace(image, all)
}

pub(super) fn create(
    image: &Image,
    now: Timestamp,
    random: &mut dyn Random,
    mut start: StartMirror,
) -> Result<Vec<Record>> {
    let name = &start.topic.name;
    let (Some(selection), None) =
        (image.selection_of(&start.source, &start.cluster_id, name), image.topic_named(name))
    else {
        return Ok(Vec::new());
    };
    if start.topic_id.is_some_and(|id| image.was_promoted(id)) {
        return Ok(Vec::new());
    }
    start.topic.replicas = selection.replicas;
    start.prefix = Some(selection.prefix.to_string());
    let decided =
        soft_deletion::make_room_for(image, |image| Ok(((), decide::start(image, now, random, &start)?)));
    decided.map(|((), records)| records)
}

/// Soft-deletes a mirror. Its halts distinguish it from one that an operator has deleted to get a new copy.
pub(super) fn delete(
    image: &Image,
    now: Timestamp,
    id: TopicId,
    keep_for: Duration,
    size: Option<TopicSize>,
) -> Result<Vec<Record>> {
    let Some(topic) = image.topic(id) else { return Ok(Vec::new()) };
    let Some(mirror) = image.followed_mirror(topic) else { return Ok(Vec::new()) };
    if keep_for.is_zero() {
        return Err(refusal(&topic.name, "could not be undeleted, because broker.undelete_ms is 0"));
    }

    // The source has lifted its protection, maybe too briefly for the mirror to notice. One that was set here stays.
    let SourceTracking { mut settings, inherited, .. } =
        mirror.tracking.as_deref().cloned().unwrap_or_default();
    settings.remove(DELETION_PROTECTION);
    let mut records = tracking::follow(image, topic, mirror, settings, inherited)?;

    let indexes = Vec::from_iter(topic.partitions.iter().map(|partition| partition.index));
    let intact = indexes
        .into_iter()
        .filter(|index| mirror.partition(*index).halt.as_ref().is_none_or(|halt| halt.kind.is_deletion()));
    if intact.clone().next().is_none() {
        return Err(refusal(
            &topic.name,
            "has halted in every partition, and may have records that the source lost",
        ));
    }

    let halts = intact.map(|index| {
        let offset = mirror.point.as_ref().map(|point| point.partition(index).end).unwrap_or_default();
        let message = format!(
            "the source's topic was deleted. To keep this copy: {}",
            command!("mirror promote TOPIC --force")
        );
        (index, MirrorEvent::Halted(Halt { kind: HaltKind::DeletionFollowed, offset, message }))
    });
    let changes = [MirrorChange::Reported(halts.collect()), MirrorChange::Point(None)];
    records.extend(changes.map(|change| Record::MirrorChanged { id, change }));

    let (_, deletion) = soft_deletion::soft_delete(
        &image.with_records(&records),
        now,
        &topic.name,
        Some(id),
        keep_for,
        size,
    )?;
    records.extend(deletion);
    Ok(records)
}

/// Resumes a mirror whose topic the source has undeleted, and undeletes it if necessary.
pub(super) fn undelete(
    image: &Image,
    now: Timestamp,
    random: &mut dyn Random,
    id: TopicId,
) -> Result<Vec<Record>> {
    let Some(topic) = image.replicated_topic(id) else { return Ok(Vec::new()) };
    let Some(mirror) = image.followed_mirror(topic) else { return Ok(Vec::new()) };
    let resumed =
        Vec::from_iter(mirror.halts().filter(|(_, halt)| halt.kind.is_deletion()).map(|(index, _)| index));
    let Some(fence) = raise_leader_epochs(topic, resumed.iter().copied()) else { return Ok(Vec::new()) };
    let mut records = vec![Record::MirrorChanged { id, change: MirrorChange::Resumed(resumed) }, fence];

    let request = Undelete { id, name: topic.name.to_string(), set_aside: None, offsets: LogOffsets::new() };
    records.extend(undeletion::undelete(&image.with_records(&records), now, random, request)?);
    Ok(records)
}

fn note_promoted_topics(image: &Image, selection: &mut Selection) {
    if selection.is_promoted {
        selection.promoted_topics.clear();
        return;
    }

    // The live topics come last, because one may be a new copy of a deleted one.
    for topic in image.soft_deleted_topics().chain(image.topics()) {
        if let Some(mirror) = &topic.mirror
            && let Some(id) = mirror.topic_id
            && selection.is_of(&mirror.source, &mirror.cluster_id)
            && topic.name.starts_with(&*selection.prefix)
        {
            if mirror.state > MirrorState::Copying && selection.promoted_topics.len() < PROMOTED_TOPICS_MAX {
                selection.promoted_topics.insert(id);
            } else if mirror.state <= MirrorState::Copying && topic.soft_deletion.is_none() {
                selection.promoted_topics.remove(&id);
            }
        }
    }
}

fn has_unpromoted(image: &Image, source: &str, prefix: &str) -> bool {
    let topics = image.mirrored_topics().filter(|topic| topic.name.starts_with(prefix));
    topics
        .flat_map(|topic| &topic.mirror)
        .any(|mirror| *mirror.source == *source && mirror.state <= MirrorState::Copying)
}

fn replace(image: &Image, all: Vec<Selection>) -> Option<Record> {
    (all != image.selections).then_some(Record::SelectionsChanged(all))
}
