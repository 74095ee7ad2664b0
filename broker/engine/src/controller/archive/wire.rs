//! The stored and sent forms of the archive's metadata.

use quire_protocol::archive::ArchiveHead;
use quire_protocol::rpc::controller as sent;
use quire_protocol::rpc::metadata::{self as stored, archive_changed::Change};
use quire_protocol::{LeaderEpoch, Offset, PartitionIndex, TopicPartition};

use super::{ArchiveChange, HeadProposal};
use crate::controller::records::{DecodeError, decode_topic_id};

type Result<T> = std::result::Result<T, DecodeError>;

impl ArchiveChange {
    pub(in crate::controller) fn to_stored(&self) -> stored::ArchiveChanged {
        let change = match self {
            ArchiveChange::Enabled => Change::Enabled(true),
            ArchiveChange::Heads(heads) => Change::Heads(stored::ArchiveHeads {
                heads: heads.iter().map(|(id, head)| encode_head(*id, Some(head))).collect(),
            }),
            ArchiveChange::CatalogStored { index, cuts } => {
                Change::CatalogStored(encode_catalog(*index, cuts))
            }
            ArchiveChange::Dropped(topic) => Change::Dropped(topic.0.to_vec()),
            ArchiveChange::Removed(topic) => Change::Removed(topic.0.to_vec()),
            ArchiveChange::Recovered(ids) => Change::Recovered(stored::ArchiveHeads {
                heads: ids.iter().map(|id| encode_head(*id, None)).collect(),
            }),
        };
        stored::ArchiveChanged { change: Some(change) }
    }

    pub(in crate::controller) fn from_stored(stored: stored::ArchiveChanged) -> Result<ArchiveChange> {
        Ok(match stored.change.ok_or(DecodeError::Unknown)? {
            Change::Enabled(_) => ArchiveChange::Enabled,
            Change::Heads(list) => {
                ArchiveChange::Heads(list.heads.into_iter().map(decode_head).collect::<Result<_>>()?)
            }
            Change::CatalogStored(it) => {
                ArchiveChange::CatalogStored { index: it.index, cuts: decode_cuts(&it.cuts)? }
            }
            Change::Dropped(topic) => ArchiveChange::Dropped(decode_topic_id(&topic)?),
            Change::Removed(topic) => ArchiveChange::Removed(decode_topic_id(&topic)?),
            Change::Recovered(list) => ArchiveChange::Recovered(
                list.heads.iter().map(|it| decode_id(&it.topic_id, it.partition)).collect::<Result<_>>()?,
            ),
        })
    }
}

impl HeadProposal {
    pub(in crate::controller) fn to_wire(&self) -> sent::HeadProposal {
        let head = Some(encode_head(self.partition, Some(&self.head)));
        sent::HeadProposal { head, leader_epoch: self.leader_epoch.0, is_adopted: self.is_adopted }
    }

    pub(in crate::controller) fn from_wire(sent: sent::HeadProposal) -> Result<HeadProposal> {
        let (partition, head) = decode_head(sent.head.unwrap_or_default())?;
        Ok(HeadProposal {
            partition,
            leader_epoch: LeaderEpoch(sent.leader_epoch),
            head,
            is_adopted: sent.is_adopted,
        })
    }
}

pub(in crate::controller) fn encode_catalog(
    index: u64,
    cuts: &[(TopicPartition, Offset)],
) -> stored::CatalogStored {
    let cuts = cuts.iter().map(|(id, end)| stored::StoredCut {
        topic_id: id.topic.0.to_vec(),
        partition: id.partition.0,
        end: end.0,
    });
    stored::CatalogStored { index, cuts: cuts.collect() }
}

pub(in crate::controller) fn decode_cuts(
    cuts: &[stored::StoredCut],
) -> Result<Vec<(TopicPartition, Offset)>> {
    cuts.iter().map(|cut| Ok((decode_id(&cut.topic_id, cut.partition)?, Offset(cut.end)))).collect()
}

fn encode_head(id: TopicPartition, head: Option<&ArchiveHead>) -> stored::PartitionHead {
    stored::PartitionHead {
        topic_id: id.topic.0.to_vec(),
        partition: id.partition.0,
        head: head.map(ArchiveHead::to_stored),
    }
}

fn decode_head(stored: stored::PartitionHead) -> Result<(TopicPartition, ArchiveHead)> {
    let head = stored.head.and_then(ArchiveHead::from_stored).ok_or(DecodeError::Field("archive head"))?;
    Ok((decode_id(&stored.topic_id, stored.partition)?, head))
}

fn decode_id(topic: &[u8], partition: u32) -> Result<TopicPartition> {
    Ok(TopicPartition { topic: decode_topic_id(topic)?, partition: PartitionIndex(partition) })
}
