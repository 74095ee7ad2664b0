//! Takes the offsets that a return drops out of the archive. It is the only change that lowers a head.
//!
//! The heads change in the same decision as the logs' truncation, because the archive overrules a shorter log.

use std::ops::Range;

use quire_protocol::archive::ArchiveHead;
use quire_protocol::{CollectBTree, Offset, TopicPartition, limits};

use super::HeadProposal;
use crate::controller::image::archive::ArchiveChange;
use crate::controller::image::mirrors::Truncation;
use crate::controller::image::{Image, Topic};
use crate::controller::refusal::Result;
use crate::controller::{Record, Refusal};

impl Image {
    /// The truncation by the partition's last return.
    pub fn truncation_by_return(&self, id: TopicPartition) -> Option<&Truncation> {
        let stored = self.replicated_topic(id.topic)?.mirror.as_ref()?.partition(id.partition);
        stored.truncation.as_ref().filter(|truncation| !truncation.is_by_promotion)
    }

    /// Whether an earlier head of the partition has records that a return has dropped since.
    pub fn was_rewound(&self, id: TopicPartition, head: &ArchiveHead) -> bool {
        self.truncation_by_return(id).is_some_and(|truncation| {
            head.leader_epoch < truncation.leader_epoch && head.end > truncation.offsets.start
        })
    }
}

/// Returns the records that end each head before its partition's dropped offsets; `None` if the proposals must be made again.
pub(in crate::controller) fn rewind(
    image: &Image,
    topic: &Topic,
    dropped: &[Range<Offset>],
    proposals: Vec<HeadProposal>,
) -> Result<Option<Vec<Record>>> {
    let mut proposals = proposals.into_iter().map(|proposal| (proposal.partition, proposal)).collect_map();
    let mut heads = Vec::new();
    for (id, dropped) in topic.partition_ids().zip(dropped) {
        if image.must_adopt(id) {
            return Err(Refusal::ArchiveNotAdopted { partition: image.partition_name(id) });
        }
        let Some(current) = image.archive_head(id).filter(|head| head.end > dropped.start) else { continue };

        // A later leader may have swept the proposal's objects.
        let is_next = |proposal: &HeadProposal| {
            image.partition(id).is_some_and(|partition| partition.leader_epoch == proposal.leader_epoch)
                && proposal.head.generation == current.generation + 1
                && proposal.head.end <= dropped.start
        };
        let Some(proposal) = proposals.remove(&id).filter(is_next) else { return Ok(None) };
        heads.push((id, proposal.head));
    }

    let parts = heads.chunks(limits::ARCHIVE_HEADS_MAX);
    Ok(Some(parts.map(|heads| Record::Archive(ArchiveChange::Rewound(heads.to_vec()))).collect()))
}
