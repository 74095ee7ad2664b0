//! Decides the requests about the archive. Each can be repeated, and then changes nothing.

use std::collections::BTreeMap;

use quire_protocol::archive::ArchiveHead;
use quire_protocol::{LeaderEpoch, Offset, Timestamp, TopicId, TopicPartition, limits};

use super::HeadProposal;
use crate::controller::image::archive::ArchiveChange;
use crate::controller::refusal::Result;
use crate::controller::{Image, Record, Refusal, topics};
use crate::mutant::{self, Mutant};

pub(in crate::controller) fn enable(image: &Image) -> Vec<Record> {
    Vec::from_iter(record_if(image.archive().is_none(), ArchiveChange::Enabled))
}

pub(in crate::controller) fn commit_heads(
    image: &Image,
    proposals: Vec<HeadProposal>,
) -> Result<Vec<Record>> {
    if proposals.len() > limits::ARCHIVE_HEADS_MAX {
        return Err(Refusal::TooMany {
            what: "archive heads from one request",
            max: limits::ARCHIVE_HEADS_MAX,
        });
    }
    let mut heads = BTreeMap::new();
    for proposal in proposals.into_iter().filter(|proposal| is_next(image, proposal)) {
        heads.entry(proposal.partition).or_insert(proposal.head);
    }
    Ok(record_if(!heads.is_empty(), ArchiveChange::Heads(heads.into_iter().collect())))
}

/// The new generation fences an upload that is under way, which would bring the records back.
pub(in crate::controller) fn trim(
    image: &Image,
    id: TopicPartition,
    given: LeaderEpoch,
    to: Offset,
) -> Result<Vec<Record>> {
    let (topic, partition) = topics::find_partition(image, id)?;
    if partition.leader_epoch != given {
        return Err(Refusal::LeaderEpoch { partition: id, have: partition.leader_epoch, given });
    }
    if image.must_adopt(id) {
        return Err(Refusal::ArchiveNotAdopted { partition: image.partition_name(id) });
    }
    let current = current_head(image, id);
    let head = current.trimmed(to);
    let is_change = image.is_archived(topic) && to > current.start && head.is_valid();
    Ok(record_if(is_change, ArchiveChange::Heads(vec![(id, head)])))
}

pub(in crate::controller) fn announce_local_start(
    image: &Image,
    id: TopicPartition,
    start: Offset,
) -> Vec<Record> {
    let policy = image.replicated_topic(id.topic).and_then(|topic| image.archive_policy(topic));
    let is_allowed =
        policy.is_some_and(|policy| !policy.is_whole_on_disk) && start <= current_head(image, id).end;
    record_if(is_allowed && !image.may_leave_disks(id, start), ArchiveChange::LocalStartAnnounced(id, start))
}

pub(in crate::controller) fn store_catalog(
    image: &Image,
    index: u64,
    mut cuts: Vec<(TopicPartition, Offset)>,
    cut_time: Option<Timestamp>,
) -> Result<Vec<Record>> {
    let Some(state) = image.archive().filter(|state| {
        (state.catalog_index..=state.revision).contains(&index) && !image.is_behind_archive()
    }) else {
        return Ok(Vec::new());
    };
    cuts.retain(|(id, end)| {
        image.topic(id.topic).is_some_and(|topic| image.is_archived(topic) && topic.config.cleanup.compacts())
            && image.partition(*id).is_some()
            && image.stored_cut(*id) < Some(*end)
            && (image.truncation_by_return(*id).is_none() || *end <= current_head(image, *id).end)
    });
    if cuts.len() > limits::ARCHIVE_CUTS_MAX {
        return Err(Refusal::TooMany { what: "cuts from one request", max: limits::ARCHIVE_CUTS_MAX });
    }
    Ok(record_if(
        (state.catalog_index, state.cut_time) != (index, cut_time) || !cuts.is_empty(),
        ArchiveChange::CatalogStored { index, cuts, cut_time },
    ))
}

pub(in crate::controller) fn confirm_removal(image: &Image, topic: TopicId) -> Vec<Record> {
    record_if(image.awaits_archive_removal(topic), ArchiveChange::Removed(topic))
}

/// Whether the proposal comes from the current leader, and continues the current head.
fn is_next(image: &Image, proposal: &HeadProposal) -> bool {
    let HeadProposal { partition: id, leader_epoch, head, is_adopted } = proposal;
    let Ok((topic, partition)) = topics::find_partition(image, *id) else { return false };
    let current = current_head(image, *id);
    let is_leader = partition.leader_epoch == *leader_epoch || mutant::is_on(Mutant::HeadFromLeader);
    let is_next_generation = match is_adopted {
        true => head.generation > current.generation || *head == current,
        false => head.generation == current.generation + 1,
    };
    image.is_archived(topic)
        && is_leader
        && *is_adopted == image.must_adopt(*id)
        && is_next_generation
        && head.is_valid()
        && head.start >= current.start
        && head.end >= current.end
}

fn current_head(image: &Image, id: TopicPartition) -> ArchiveHead {
    image.archive_head(id).map(|head| ArchiveHead::clone(head)).unwrap_or_default()
}

fn record_if(is_change: bool, change: ArchiveChange) -> Vec<Record> {
    Vec::from_iter(is_change.then_some(Record::Archive(change)))
}
