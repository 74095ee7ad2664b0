//! The stored form of the archive's metadata.

use quire_protocol::archive::ArchiveHead;
use quire_protocol::rpc::metadata as stored;
use quire_protocol::rpc::metadata::archive_changed::Change;
use quire_protocol::{CollectBTree, Offset, PartitionIndex, Timestamp, TopicId, TopicPartition};

use super::{ArchiveChange, ArchiveState};
use crate::controller::image::codec::{Codec, Decoded, oneof_codec};
use crate::controller::image::records::DecodeError;

oneof_codec! {
    ArchiveChange <=> Change {
        Heads(heads) <=> Heads(stored::ArchiveHeads { heads }),
        Rewound(heads) <=> Rewound(stored::ArchiveHeads { heads }),
        CatalogStored { index, cuts, cut_time } <=> CatalogStored(stored::CatalogStored { index, cuts, cut_time }),
        Dropped(topic) <=> Dropped(topic),
        Purged(topic) <=> Purged(topic),
        Removed(topic) <=> Removed(topic),
    }
    encode {
        ArchiveChange::Enabled | ArchiveChange::LocalStartAnnounced(..) => Change::Enabled(true),
    }
    decode {
        Change::Enabled(_) => ArchiveChange::Enabled,
    }
}

/// An announced local start has a field beside the `oneof`.
impl Codec<stored::ArchiveChanged> for ArchiveChange {
    fn to_proto(&self) -> stored::ArchiveChanged {
        let local_start = match *self {
            ArchiveChange::LocalStartAnnounced(id, start) => Some(encode_local_start(id, start)),
            _ => None,
        };
        stored::ArchiveChanged { change: self.to_proto(), local_start }
    }

    fn from_proto(stored: stored::ArchiveChanged) -> Decoded<ArchiveChange> {
        match stored.local_start {
            Some(announced) => {
                decode_local_start(announced).map(|(id, start)| ArchiveChange::LocalStartAnnounced(id, start))
            }
            None => ArchiveChange::from_proto(stored.change),
        }
    }
}

impl Codec<stored::ArchiveImage> for ArchiveState {
    fn to_proto(&self) -> stored::ArchiveImage {
        let cuts = self.cuts.iter().map(|(id, end)| (*id, *end).to_proto()).collect();
        let heads = self.heads.iter().zip(self.revisions.values());
        let heads = heads.map(|((id, head), revision)| stored::PartitionHead {
            revision: *revision,
            ..encode_head(*id, Some(head))
        });
        stored::ArchiveImage {
            revision: self.revision,
            catalog: Some(stored::CatalogStored {
                index: self.catalog_index,
                cuts,
                cut_time: self.cut_time.to_proto(),
            }),
            heads: heads.collect(),
            local_starts: self
                .local_starts
                .iter()
                .map(|(id, start)| encode_local_start(*id, *start))
                .collect(),
            adopting: self.adopting.keys().map(|id| encode_head(*id, None)).collect(),
            removals: self.removals.iter().map(|(id, revision)| (*revision, id.to_proto())).collect_map(),
            purged: self.purged.keys().map(TopicId::to_proto).collect(),
        }
    }

    fn from_proto(stored: stored::ArchiveImage) -> Decoded<ArchiveState> {
        let catalog = stored.catalog.unwrap_or_default();
        let mut state = ArchiveState {
            is_enabled: true,
            revision: stored.revision,
            catalog_index: catalog.index,
            cut_time: catalog.cut_time.map(Timestamp),
            cuts: Vec::<(TopicPartition, Offset)>::from_proto(catalog.cuts)?.into_iter().collect(),
            local_starts: stored.local_starts.into_iter().map(decode_local_start).collect::<Decoded<_>>()?,
            ..ArchiveState::default()
        };
        for entry in stored.heads {
            let revision = entry.revision;
            let (id, head): (TopicPartition, ArchiveHead) = Codec::from_proto(entry)?;
            state.revisions.insert(id, revision);
            state.heads.insert(id, head.into());
        }
        for entry in stored.adopting {
            state.adopting.insert(decode_id(entry.topic_id, entry.partition)?, ());
        }
        for (revision, id) in stored.removals {
            state.removals.insert(TopicId::from_proto(id)?, revision);
        }
        for id in stored.purged {
            state.purged.insert(TopicId::from_proto(id)?, ());
        }
        Ok(state)
    }
}

impl Codec<stored::StoredCut> for (TopicPartition, Offset) {
    fn to_proto(&self) -> stored::StoredCut {
        let (id, end) = self;
        stored::StoredCut { topic_id: id.topic.to_proto(), partition: id.partition.0, end: end.0 }
    }

    fn from_proto(cut: stored::StoredCut) -> Decoded<Self> {
        Ok((decode_id(cut.topic_id, cut.partition)?, Offset(cut.end)))
    }
}

impl Codec<stored::PartitionHead> for (TopicPartition, ArchiveHead) {
    fn to_proto(&self) -> stored::PartitionHead {
        encode_head(self.0, Some(&self.1))
    }

    fn from_proto(stored: stored::PartitionHead) -> Decoded<Self> {
        let head =
            stored.head.and_then(ArchiveHead::from_stored).ok_or(DecodeError::Field("archive head"))?;
        Ok((decode_id(stored.topic_id, stored.partition)?, head))
    }
}

pub(crate) fn encode_local_start(id: TopicPartition, start: Offset) -> stored::LocalStart {
    stored::LocalStart { topic_id: id.topic.to_proto(), partition: id.partition.0, offset: start.0 }
}

pub(crate) fn decode_local_start(stored: stored::LocalStart) -> Decoded<(TopicPartition, Offset)> {
    Ok((decode_id(stored.topic_id, stored.partition)?, Offset(stored.offset)))
}

pub(crate) fn encode_head(id: TopicPartition, head: Option<&ArchiveHead>) -> stored::PartitionHead {
    stored::PartitionHead {
        topic_id: id.topic.to_proto(),
        partition: id.partition.0,
        head: head.map(ArchiveHead::to_stored),
        revision: 0,
    }
}

fn decode_id(topic: Vec<u8>, partition: u32) -> Decoded<TopicPartition> {
    Ok(TopicPartition { topic: TopicId::from_proto(topic)?, partition: PartitionIndex(partition) })
}
