//! Turns a topic into the mirror of the cluster that had mirrored and promoted it.
//!
//! The topic first becomes read-only, so that an operator can save the records that the other cluster lacks. Only then are they dropped.

use std::ops::Range;
use std::sync::Arc;

use quire_protocol::topic_config::Sync;
use quire_protocol::{LeaderEpoch, Offset, Timestamp, command, sentence};

use super::decide::{refusal, skip_to_distant_producer_ids};
use super::{StartMirror, selection, tracking};
use crate::Random;
use crate::controller::Record;
use crate::controller::archive::{self, HeadProposal};
use crate::controller::image::mirrors::{
    MirrorChange, MirrorEvent, MirrorState, PartitionMirror, SourceTracking, TopicMirror, Truncation,
};
use crate::controller::image::{Image, Topic};
use crate::controller::partitions::leadership::raise_leader_epochs;
use crate::controller::refusal::Result;

pub(super) fn begin(
    image: &Image,
    now: Timestamp,
    random: &mut dyn Random,
    start: StartMirror,
) -> Result<Vec<Record>> {
    let topic = find_topic(image, &start)?;
    match topic.mirror_state() {
        MirrorState::Writable => {}
        MirrorState::Returning => {
            check_source(topic, &start)?;
            let change = MirrorChange::Tracked(widened_tracking(topic, &start));
            return Ok(vec![Record::MirrorChanged { id: topic.id, change }]);
        }
        MirrorState::Copying | MirrorState::Promoting => {
            return Err(refusal(&topic.name, "is a mirror already"));
        }
    }
    topic.check_trim()?;
    let name = &topic.name;
    if topic.config.sync != Sync::Always {
        return Err(refusal(
            name,
            sentence!("needs sync=always as a mirror: {}", command!("topic alter {} -c sync=always", name)),
        ));
    }
    let earlier = topic.mirror.iter().flat_map(|mirror| mirror.partitions.iter());
    let truncations = earlier.filter_map(|(index, it)| {
        let truncation = Some(Truncation { is_by_promotion: false, ..it.truncation.clone()? });
        let earlier_truncations = it.earlier_truncations.clone();
        Some((
            *index,
            Arc::new(PartitionMirror { truncation, earlier_truncations, ..PartitionMirror::default() }),
        ))
    });
    let mirror = TopicMirror {
        tracking: Some(widened_tracking(topic, &start)),
        source: start.source,
        cluster_id: start.cluster_id,
        topic_id: start.topic_id,
        state: MirrorState::Returning,
        started_at: now,
        partitions: truncations.collect(),
        ..TopicMirror::default()
    };
    let mut records = vec![Record::MirrorChanged { id: topic.id, change: MirrorChange::Started(mirror) }];
    // A leader of the new epoch has refused every later batch.
    records.extend(raise_leader_epochs(topic, topic.partitions.iter().map(|it| it.index)));
    records.extend(skip_to_distant_producer_ids(image, random));
    Ok(records)
}

pub(super) fn finish(
    image: &Image,
    now: Timestamp,
    start: &StartMirror,
    dropped: Vec<Range<Offset>>,
    heads: Vec<HeadProposal>,
) -> Result<Vec<Record>> {
    let topic = find_topic(image, start)?;
    check_source(topic, start)?;
    let (id, name) = (topic.id, &topic.name);
    if topic.mirror_state() == MirrorState::Copying {
        return Ok(Vec::new());
    }
    if topic.mirror_state() != MirrorState::Returning || dropped.len() != topic.partitions.len() {
        return Err(refusal(name, "is not returning"));
    }
    let Some(mut records) = archive::rewind(image, topic, &dropped, heads)? else { return Ok(Vec::new()) };

    let events = topic.partitions.iter().zip(dropped).map(|(partition, offsets)| {
        let leader_epoch = LeaderEpoch(partition.leader_epoch.0 + 1);
        (
            partition.index,
            MirrorEvent::Truncated(Truncation { leader_epoch, offsets, is_by_promotion: false }),
        )
    });
    let changes = [
        MirrorChange::Reported(events.collect()),
        MirrorChange::Returned(now),
        MirrorChange::Tracked(widened_tracking(topic, start)),
    ];
    records.extend(changes.map(|change| Record::MirrorChanged { id, change }));
    records.extend(raise_leader_epochs(topic, topic.partitions.iter().map(|it| it.index)));
    records.extend(selection::forget_promotion(image, start));
    let after = image.with_records(&records);
    records.extend(tracking::start(&after, after.topic(id).expect("it has not been deleted"), start)?);
    Ok(records)
}

/// Makes a returning topic writable again. It has copied nothing, so its open transactions continue, and no other cluster can return to it.
pub(super) fn cancel(topic: &Topic, mirror: &TopicMirror) -> Vec<Record> {
    let partitions = topic.partitions.iter().map(|it| {
        let partition =
            PartitionMirror { promotion_offset: Some(Offset::ZERO), ..mirror.partition(it.index).clone() };
        (it.index, Arc::new(partition))
    });
    let (state, partitions) = (MirrorState::Writable, partitions.collect());
    let mirror = TopicMirror { state, partitions, topic_id: None, is_forced: true, ..mirror.clone() };
    let mut records = vec![Record::MirrorChanged { id: topic.id, change: MirrorChange::Started(mirror) }];
    records.extend(raise_leader_epochs(topic, topic.partitions.iter().map(|it| it.index)));
    records
}

/// Keeps the shortest prefix of the return's steps, because the last one selects by name. Without stored settings, all of the source's
/// count as changed.
fn widened_tracking(topic: &Topic, start: &StartMirror) -> Arc<SourceTracking> {
    let prefixes = topic.started_prefix().into_iter().chain(start.prefix.as_deref());
    let prefix = prefixes.min_by_key(|prefix| prefix.len()).map(str::to_owned);
    Arc::new(SourceTracking { prefix, ..SourceTracking::default() })
}

fn find_topic<'a>(image: &'a Image, start: &StartMirror) -> Result<&'a Topic> {
    let name = &start.topic.name;
    image.topic_named(name).map(|topic| &**topic).ok_or_else(|| refusal(name, "does not exist here"))
}

fn check_source(topic: &Topic, start: &StartMirror) -> Result<()> {
    match topic.active_mirror().is_some_and(|it| it.source == start.source && it.topic_id == start.topic_id) {
        true => Ok(()),
        false => Err(refusal(&topic.name, format!("is not returning to this topic of \"{}\"", start.source))),
    }
}
