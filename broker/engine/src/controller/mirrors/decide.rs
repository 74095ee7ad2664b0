//! Decides requests and reports about mirrors. Each can be repeated, and then changes nothing.

use std::collections::BTreeMap;

use quire_protocol::advice::Sentence;
use quire_protocol::topic_config::{Sync, TopicConfig};
use quire_protocol::{
    BrokerId, CollectBTree, Offset, PartitionIndex, Timestamp, TopicId, command, is_internal_topic, limits,
    sentence,
};

use super::{
    DISTANT_PRODUCER_IDS, MirrorReport, MirrorRequest, StartMirror, copied_topics, returning, selection,
    stored_point, tracking,
};
use crate::Random;
use crate::controller::image::mirrors::{MirrorChange, MirrorEvent, MirrorState, TopicMirror};
use crate::controller::image::{Image, Topic};
use crate::controller::partitions::leadership::raise_leader_epochs;
use crate::controller::refusal::{Result, check_count};
use crate::controller::{Record, Refusal, group_configs, topics};
use crate::mutant::{self, Mutant};

pub(in crate::controller) fn decide(
    image: &Image,
    now: Timestamp,
    random: &mut dyn Random,
    request: MirrorRequest,
) -> Result<Vec<Record>> {
    match request {
        MirrorRequest::Start(request) => start(image, now, random, &request),
        MirrorRequest::Follow(selected) => selection::follow(image, selected),
        MirrorRequest::Unfollow { source, prefix } => selection::unfollow(image, &source, &prefix),
        MirrorRequest::FollowCreation(request) => selection::create(image, now, random, request),
        MirrorRequest::FollowDeletion { id, keep_for, size } => {
            selection::delete(image, now, id, keep_for, size)
        }
        MirrorRequest::FollowUndeletion(id) => selection::undelete(image, now, random, id),
        MirrorRequest::NoteCopies(note) => copied_topics::note(image, note),
        MirrorRequest::CopyGroupSettings { group, settings, principal, automatic } => {
            group_configs::copy(image, group, settings, principal, &automatic)
        }
        MirrorRequest::FollowSettings { id, settings, inherited } => {
            let (topic, mirror) = find_mirror(image, id)?;
            tracking::follow(image, topic, mirror, settings, inherited)
        }
        MirrorRequest::AddPartitions { id, partitions } => {
            let (topic, mirror) = find_mirror(image, id)?;
            if mirror.state != MirrorState::Copying || partitions as usize <= topic.partitions.len() {
                return Ok(Vec::new());
            }
            if topic.config.has_key_index {
                return Err(Refusal::PartitionsWithKeyIndex { topic: topic.name.clone() });
            }
            Ok(vec![topics::add_partitions(image, random, topic, partitions, None)?])
        }
        MirrorRequest::StorePoints(points) => stored_point::store(image, points),
        MirrorRequest::OffsetsSet(topics) => Ok(stored_point::finish_offsets(image, topics)),
        MirrorRequest::BeginReturn(start) => returning::begin(image, now, random, start),
        MirrorRequest::FinishReturn { start, dropped, heads } => {
            returning::finish(image, now, &start, dropped, heads)
        }
        MirrorRequest::Promote { topics, is_forced, keeps_all } => {
            let (mut records, mut partitions) = (Vec::new(), 0);
            for (id, ends) in topics.collect_map() {
                let (topic, mirror) = find_mirror(image, id)?;
                partitions += topic.partitions.len();
                check_count(
                    partitions,
                    "partitions in one promotion",
                    limits::TOPIC_PARTITIONS_MAX as usize,
                )?;
                let goes_back = is_forced && !keeps_all && mirror.copied_point().is_some();
                if mirror.state == MirrorState::Copying && mirror.point.is_some() && !goes_back {
                    records.push(Record::MirrorChanged { id, change: MirrorChange::Point(None) });
                }
                records.extend(promote(topic, mirror, ends.into_iter().collect_map(), is_forced)?);
            }
            records.extend(selection::end_promoted(image, &image.with_records(&records)));
            Ok(records)
        }
    }
}

/// Stores the reports that are new. The last promotion offset makes a topic writable, once its groups have their offsets.
pub(in crate::controller) fn report(image: &Image, reports: Vec<MirrorReport>) -> Result<Vec<Record>> {
    check_count(reports.len(), "reports about mirrors from one request", limits::MIRROR_REPORTS_MAX)?;
    let mut by_topic = BTreeMap::<_, Vec<_>>::new();
    for MirrorReport { partition, leader_epoch, event } in reports {
        if image.partition(partition).is_some_and(|current| current.leader_epoch == leader_epoch) {
            by_topic.entry(partition.topic).or_default().push((partition.partition, event.bounded()));
        }
    }
    let mut records = Vec::new();
    for (id, mut events) in by_topic {
        let Ok((topic, mirror)) = find_mirror(image, id) else { continue };
        let mut mirror = mirror.clone();
        events.retain(|(index, event)| {
            let is_new = is_new(&mirror, *index, event);
            if is_new {
                mirror.change_partition(*index, |partition| partition.store(event.clone()));
            }
            is_new
        });
        if events.is_empty() {
            continue;
        }
        let truncated = events.iter().filter(|(_, event)| matches!(event, MirrorEvent::Truncated(_)));
        let fence = raise_leader_epochs(topic, truncated.map(|(index, _)| *index).collect_set().into_iter());
        records.push(Record::MirrorChanged { id, change: MirrorChange::Reported(events) });
        records.extend(fence);
        let awaits_offsets = mirror.awaits_offsets() && !mutant::is_on(Mutant::PromotionSetsOffsets);
        if mirror.has_promotion_offsets(topic) && !awaits_offsets {
            records.push(Record::MirrorChanged { id, change: MirrorChange::Writable });
        }
    }
    Ok(records)
}

/// Refuses a client's change that would break the copy.
pub(in crate::controller) fn check_alteration(
    topic: &Topic,
    overrides: &BTreeMap<String, String>,
    partitions: Option<u32>,
) -> Result<()> {
    let Some(mirror) = topic.active_mirror() else { return Ok(()) };
    let config = TopicConfig::with_overrides(overrides)?;
    let rule = if partitions.is_some_and(|count| count as usize != topic.partitions.len()) {
        "its partition count follows the source: add the partitions there"
    } else if config.sync != Sync::Always {
        "it needs sync=always, because it may hold transactions"
    } else if config.cleanup.compacts() != topic.config.cleanup.compacts() {
        "compaction cannot be turned on or off here, because the copy would differ from the source"
    } else {
        return Ok(());
    };
    Err(refusal(
        &topic.name,
        sentence!("is a mirror of \"{}\"; until '{}', {rule}", mirror.source, command!("mirror promote")),
    ))
}

pub(super) fn start(
    image: &Image,
    now: Timestamp,
    random: &mut dyn Random,
    request: &StartMirror,
) -> Result<Vec<Record>> {
    let mut records = match image.topic_named(&request.topic.name) {
        Some(topic) => resume(topic, request)?,
        None => create(image, now, random, request.clone())?,
    };
    let after = image.with_records(&records);
    let topic = after.topic_named(&request.topic.name).expect("the topic existed or was created");
    records.extend(tracking::start(&after, topic, request)?);
    records.extend(selection::forget_promotion(image, request));
    Ok(records)
}

fn create(
    image: &Image,
    now: Timestamp,
    random: &mut dyn Random,
    request: StartMirror,
) -> Result<Vec<Record>> {
    let StartMirror { mut topic, source, cluster_id, topic_id, inherited, .. } = request;
    if is_internal_topic(&topic.name) {
        return Err(refusal(&topic.name, "is internal, and each cluster keeps its own"));
    }
    if image.cluster_id() == Some(&cluster_id) {
        return Err(refusal(&topic.name, format!("cannot be mirrored: \"{source}\" is this cluster")));
    }
    topic.config.insert("sync".to_owned(), "always".to_owned());
    let (id, created) = topics::create(image, now, random, topic, None)?;
    let mut records = Vec::from_iter(created.into_iter().map(|mut record| {
        if let Record::TopicCreated { notes, .. } = &mut record {
            notes.inherited.extend(inherited.iter().cloned());
        }
        record
    }));
    let mirror = TopicMirror { source, cluster_id, topic_id, started_at: now, ..TopicMirror::default() };
    records.push(Record::MirrorChanged { id, change: MirrorChange::Started(mirror) });
    records.extend(skip_to_distant_producer_ids(image, random));
    Ok(records)
}

/// The skipped ids are like a block whose response was lost.
pub(super) fn skip_to_distant_producer_ids(image: &Image, random: &mut dyn Random) -> Option<Record> {
    let (first, end) = (DISTANT_PRODUCER_IDS.start, DISTANT_PRODUCER_IDS.end);
    (image.next_producer_id() < first).then(|| Record::ProducerIdsAllocated {
        broker: BrokerId::default(),
        next: first + random.next_u64() % (end - first),
    })
}

/// A resumed partition gets a new leader epoch, so that a late repetition of the report does not halt it again.
fn resume(topic: &Topic, request: &StartMirror) -> Result<Vec<Record>> {
    let refuse = |why: &str| {
        Err(refusal(
            &topic.name,
            sentence!(
                "{why}; a new copy needs it deleted, which loses the records that are only here. If the source was its standby, \
                 use '{}'",
                command!("mirror return")
            ),
        ))
    };
    let Some(mirror) = &topic.mirror else { return refuse("exists here already, and is not a mirror") };
    if mirror.state == MirrorState::Returning {
        return Err(refusal(&topic.name, sentence!("is returning: repeat '{}'", command!("mirror return"))));
    }
    if mirror.state != MirrorState::Copying {
        return refuse("was promoted");
    }
    if (&mirror.source, &mirror.cluster_id) != (&request.source, &request.cluster_id) {
        return refuse(&format!(
            "is a mirror of \"{}\" with the cluster id {:?}",
            mirror.source, mirror.cluster_id
        ));
    }
    if mirror.topic_id.zip(request.topic_id).is_some_and(|(copied, current)| copied != current) {
        return refuse("was deleted and created again at the source");
    }
    let resumed = mirror.halts().filter(|(_, halt)| halt.kind.can_resume(request.accepts_gaps));
    let resumed = Vec::from_iter(resumed.map(|(index, _)| index));
    let Some(fence) = raise_leader_epochs(topic, resumed.iter().copied()) else { return Ok(Vec::new()) };
    Ok(vec![Record::MirrorChanged { id: topic.id, change: MirrorChange::Resumed(resumed) }, fence])
}

/// The new leader epochs fence the fetches that are under way, and the bridges of a planned promotion that becomes a forced one.
fn promote(
    topic: &Topic,
    mirror: &TopicMirror,
    mut ends: BTreeMap<PartitionIndex, Offset>,
    is_forced: bool,
) -> Result<Vec<Record>> {
    match mirror.state {
        MirrorState::Copying => ends.retain(|index, _| topic.partition(*index).is_some()),
        MirrorState::Promoting if is_forced && !mirror.is_forced => ends.clear(),
        MirrorState::Returning if is_forced => return Ok(returning::cancel(topic, mirror)),
        MirrorState::Returning => return Err(refusal(&topic.name, "is returning, and has copied nothing")),
        MirrorState::Promoting | MirrorState::Writable => return Ok(Vec::new()),
    }
    if !is_forced {
        if let Some((index, halt)) = mirror.halts().next() {
            return Err(refusal(
                &topic.name,
                sentence!("has halted in partition {index}: {}", halt.sentence(&mirror.source, &topic.name)),
            ));
        }
        if ends.len() != topic.partitions.len() {
            return Err(refusal(&topic.name, "got more partitions while it was checked: promote it again"));
        }
    }
    let ends = ends.into_iter().map(|(index, end)| (index, MirrorEvent::SourceEnd(end))).collect();
    let changes = [MirrorChange::Reported(ends), MirrorChange::Promoting { is_forced }];
    let mut records = Vec::from(changes.map(|change| Record::MirrorChanged { id: topic.id, change }));
    if !mutant::is_on(Mutant::PromotionRaisesEpoch) {
        records.extend(raise_leader_epochs(topic, topic.partitions.iter().map(|it| it.index)));
    }
    Ok(records)
}

/// Whether the event fits the mirror's state, and is not stored yet.
fn is_new(mirror: &TopicMirror, index: PartitionIndex, event: &MirrorEvent) -> bool {
    let known = mirror.partition(index);
    match (mirror.state, event) {
        (MirrorState::Copying, MirrorEvent::Halted(_)) => known.halt.is_none(),
        (MirrorState::Copying, MirrorEvent::Gap(gap)) => {
            known.accepted_at.is_some() || !known.gaps.contains(gap)
        }
        (MirrorState::Copying, MirrorEvent::CaughtUp(at)) => known.caught_up_at < Some(*at),
        (MirrorState::Copying, MirrorEvent::SourceEnd(end)) => known.source_end < Some(*end),
        (MirrorState::Promoting, MirrorEvent::Aborting(open)) => known.aborted.is_empty() && !open.is_empty(),
        (MirrorState::Promoting, MirrorEvent::Truncated(_)) => {
            mirror.point.is_some() && known.aborted.is_empty() && known.promotion_offset.is_none()
        }
        (MirrorState::Promoting, MirrorEvent::Promoted(_)) => known.promotion_offset.is_none(),
        _ => false,
    }
}

pub(super) fn find_mirror(image: &Image, id: TopicId) -> Result<(&Topic, &TopicMirror)> {
    let topic = image.topic(id).ok_or(Refusal::UnknownTopicId(id))?;
    Ok((topic, topic.mirror.as_deref().ok_or_else(|| refusal(&topic.name, "is not a mirror"))?))
}

pub(super) fn refusal(topic: &str, why: impl Into<Sentence>) -> Refusal {
    Refusal::Mirror { topic: topic.into(), why: why.into() }
}
