//! The stored form of the archive's metadata.

use quire_protocol::archive::ArchiveHead;
use quire_protocol::rpc::metadata as stored;
use quire_protocol::rpc::metadata::archive_changed::Change;
use quire_protocol::{CollectBTree, Offset, PartitionIndex, Timestamp, TopicPartition};

use super::{ArchiveChange, ArchiveState};
use crate::controller::image::records::{DecodeError, decode_topic_id};

type Result<T> = std::result::Result<T, DecodeError>;

impl ArchiveChange {
    pub(crate) fn to_stored(&self) -> stored::ArchiveChanged {
        let mut local_start = None;
        let change = match self {
            ArchiveChange::Enabled => Change::Enabled(true),
            ArchiveChange::LocalStartAnnounced(id, start) => {
                local_start = Some(encode_local_start(*id, *start));
                Change::Enabled(true)
            }
            ArchiveChange::Heads(heads) => Change::Heads(stored::ArchiveHeads {
                heads: heads.iter().map(|(id, head)| encode_head(*id, Some(head))).collect(),
            }),
            ArchiveChange::Rewound(heads) => Change::Rewound(stored::ArchiveHeads {
                heads: heads.iter().map(|(id, head)| encode_head(*id, Some(head))).collect(),
            }),
            ArchiveChange::CatalogStored { index, cuts, cut_time } => {
                Change::CatalogStored(encode_catalog(*index, cuts, *cut_time))
            }
            ArchiveChange::Dropped(topic) => Change::Dropped(topic.0.to_vec()),
            ArchiveChange::Purged(topic) => Change::Purged(topic.0.to_vec()),
            ArchiveChange::Removed(topic) => Change::Removed(topic.0.to_vec()),
        };
        stored::ArchiveChanged { change: Some(change), local_start }
    }

    pub(crate) fn from_stored(stored: stored::ArchiveChanged) -> Result<ArchiveChange> {
        if let Some(announced) = &stored.local_start {
            return decode_local_start(announced)
                .map(|(id, start)| ArchiveChange::LocalStartAnnounced(id, start));
        }
        Ok(match stored.change.ok_or(DecodeError::Unknown)? {
            Change::Enabled(_) => ArchiveChange::Enabled,
            Change::Heads(list) => {
                ArchiveChange::Heads(list.heads.into_iter().map(decode_head).collect::<Result<_>>()?)
            }
            Change::Rewound(list) => {
                ArchiveChange::Rewound(list.heads.into_iter().map(decode_head).collect::<Result<_>>()?)
            }
            Change::CatalogStored(it) => ArchiveChange::CatalogStored {
                index: it.index,
                cuts: decode_cuts(&it.cuts)?,
                cut_time: it.cut_time.map(Timestamp),
            },
            Change::Dropped(topic) => ArchiveChange::Dropped(decode_topic_id(&topic)?),
            Change::Purged(topic) => ArchiveChange::Purged(decode_topic_id(&topic)?),
            Change::Removed(topic) => ArchiveChange::Removed(decode_topic_id(&topic)?),
        })
    }
}

impl ArchiveState {
    pub(crate) fn to_stored(&self) -> stored::ArchiveImage {
        let cuts = Vec::from_iter(self.cuts.iter().map(|(id, end)| (*id, *end)));
        let heads = self.heads.iter().zip(self.revisions.values());
        let heads = heads.map(|((id, head), revision)| stored::PartitionHead {
            revision: *revision,
            ..encode_head(*id, Some(head))
        });
        stored::ArchiveImage {
            revision: self.revision,
            catalog: Some(encode_catalog(self.catalog_index, &cuts, self.cut_time)),
            heads: heads.collect(),
            local_starts: self
                .local_starts
                .iter()
                .map(|(id, start)| encode_local_start(*id, *start))
                .collect(),
            adopting: self.adopting.keys().map(|id| encode_head(*id, None)).collect(),
            removals: self.removals.iter().map(|(id, revision)| (*revision, id.0.to_vec())).collect_map(),
            purged: self.purged.keys().map(|id| id.0.to_vec()).collect(),
        }
    }

    pub(crate) fn from_stored(stored: stored::ArchiveImage) -> Result<ArchiveState> {
        let catalog = stored.catalog.unwrap_or_default();
        let mut state = ArchiveState {
            is_enabled: true,
            revision: stored.revision,
            catalog_index: catalog.index,
            cut_time: catalog.cut_time.map(Timestamp),
            cuts: decode_cuts(&catalog.cuts)?.into_iter().collect(),
            local_starts: stored.local_starts.iter().map(decode_local_start).collect::<Result<_>>()?,
            ..ArchiveState::default()
        };
        for entry in stored.heads {
            let (revision, (id, head)) = (entry.revision, decode_head(entry)?);
            state.revisions.insert(id, revision);
            state.heads.insert(id, head.into());
        }
        for entry in stored.adopting {
            state.adopting.insert(decode_id(&entry.topic_id, entry.partition)?, ());
        }
        for (revision, id) in stored.removals {
            state.removals.insert(decode_topic_id(&id)?, revision);
        }
        for id in stored.purged {
            state.purged.insert(decode_topic_id(&id)?, ());
        }
        Ok(state)
    }
}

pub(crate) fn encode_catalog(
    index: u64,
    cuts: &[(TopicPartition, Offset)],
    cut_time: Option<Timestamp>,
) -> stored::CatalogStored {
    let cuts = cuts.iter().map(|(id, end)| stored::StoredCut {
        topic_id: id.topic.0.to_vec(),
        partition: id.partition.0,
        end: end.0,
    });
    stored::CatalogStored { index, cuts: cuts.collect(), cut_time: cut_time.map(|time| time.0) }
}

pub(crate) fn decode_cuts(cuts: &[stored::StoredCut]) -> Result<Vec<(TopicPartition, Offset)>> {
    cuts.iter().map(|cut| Ok((decode_id(&cut.topic_id, cut.partition)?, Offset(cut.end)))).collect()
}

pub(crate) fn encode_local_start(id: TopicPartition, start: Offset) -> stored::LocalStart {
    stored::LocalStart { topic_id: id.topic.0.to_vec(), partition: id.partition.0, offset: start.0 }
}

pub(crate) fn decode_local_start(stored: &stored::LocalStart) -> Result<(TopicPartition, Offset)> {
    Ok((decode_id(&stored.topic_id, stored.partition)?, Offset(stored.offset)))
}

pub(crate) fn encode_head(id: TopicPartition, head: Option<&ArchiveHead>) -> stored::PartitionHead {
    stored::PartitionHead {
        topic_id: id.topic.0.to_vec(),
        partition: id.partition.0,
        head: head.map(ArchiveHead::to_stored),
        revision: 0,
    }
}

pub(crate) fn decode_head(stored: stored::PartitionHead) -> Result<(TopicPartition, ArchiveHead)> {
    let head = stored.head.and_then(ArchiveHead::from_stored).ok_or(DecodeError::Field("archive head"))?;
    Ok((decode_id(&stored.topic_id, stored.partition)?, head))
}

fn decode_id(topic: &[u8], partition: u32) -> Result<TopicPartition> {
    Ok(TopicPartition { topic: decode_topic_id(topic)?, partition: PartitionIndex(partition) })
}
