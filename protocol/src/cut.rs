//! A cut: the end of every archived partition, and the groups' offsets, at one moment.
//!
//! A transaction has either all of its commit markers below the ends and its offsets in the groups, or none.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::batch::ProducerIdentity;
use crate::ids::{Offset, PartitionIndex, ProducerEpoch, ProducerId, Timestamp, TopicId, TopicPartition};
use crate::rpc::catalog as stored;
use crate::transaction::OpenTransaction;

/// The moment to which a cluster is restored.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Cut {
    /// When the cut began. It has every record that was committed before.
    pub time: Timestamp,
    /// The partitions that were archived at that time.
    pub partitions: BTreeMap<TopicPartition, PartitionCut>,
    /// The groups with offsets for those partitions.
    pub groups: BTreeMap<Arc<str>, GroupCut>,
}

/// One partition at a cut.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct PartitionCut {
    /// The high watermark.
    pub end: Offset,
    /// The transactions with records, but no marker, below `end`; oldest first.
    pub open: Vec<OpenTransaction>,
}

/// One group at a cut.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct GroupCut {
    /// The user whose quota the group counts against.
    pub owner: Option<Arc<str>>,
    /// Whether it is a share group.
    pub is_share: bool,
    /// The committed offsets, or a share group's start offsets.
    pub offsets: BTreeMap<TopicPartition, CutOffset>,
}

/// A committed offset. It has no time, so that a consumer which repeats its commit does not change the cut.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct CutOffset {
    /// The next record to be processed; 0 if `negative` is set.
    pub offset: Offset,
    /// The negative number that a Kafka client committed in place of an offset.
    pub negative: Option<i64>,
    /// The client's metadata string.
    pub metadata: Arc<str>,
}

impl Cut {
    /// Keeps only the selected partitions, and the groups' offsets for them.
    pub fn retain(&mut self, keep: impl Fn(TopicPartition, &PartitionCut) -> bool) {
        self.partitions.retain(|id, partition| keep(*id, partition));
        self.groups.retain(|_, group| {
            group.offsets.retain(|id, _| self.partitions.contains_key(id));
            !group.offsets.is_empty()
        });
    }

    /// Returns the message that is stored and sent.
    pub fn to_stored(&self) -> stored::Cut {
        let open = |it: &OpenTransaction| stored::OpenTransaction {
            producer_id: it.producer.id.0,
            producer_epoch: it.producer.epoch.0.into(),
            first_offset: it.first_offset.0,
            started_at: it.started_at.0,
        };
        let partitions = self.partitions.iter().map(|(id, it)| stored::PartitionCut {
            topic_id: id.topic.0.to_vec(),
            partition: id.partition.0,
            end: it.end.0,
            open: it.open.iter().map(open).collect(),
        });
        let offset = |(id, it): (&TopicPartition, &CutOffset)| stored::GroupOffset {
            topic_id: id.topic.0.to_vec(),
            partition: id.partition.0,
            offset: it.offset.0,
            negative: it.negative,
            metadata: it.metadata.to_string(),
        };
        let groups = self.groups.iter().map(|(group, it)| stored::GroupCut {
            group: group.to_string(),
            owner: it.owner.as_deref().map(str::to_owned),
            is_share: it.is_share,
            offsets: it.offsets.iter().map(offset).collect(),
        });
        stored::Cut { time: self.time.0, partitions: partitions.collect(), groups: groups.collect() }
    }

    /// Reads the result of [`Cut::to_stored`]; `None` if a field is out of range.
    pub fn from_stored(cut: stored::Cut) -> Option<Cut> {
        let id = |topic: &[u8], index| {
            Some(TopicPartition { topic: TopicId::from_slice(topic)?, partition: PartitionIndex(index) })
        };
        let checked = |offset| Offset::ZERO.checked_add(offset);
        let open = |it: stored::OpenTransaction| {
            let epoch = ProducerEpoch(it.producer_epoch.try_into().ok()?);
            let is_valid = epoch <= ProducerEpoch::MAX && i64::try_from(it.producer_id).is_ok();
            is_valid.then_some(OpenTransaction {
                producer: ProducerIdentity { id: ProducerId(it.producer_id), epoch },
                first_offset: checked(it.first_offset)?,
                started_at: Timestamp(it.started_at),
            })
        };
        let partitions = cut.partitions.into_iter().map(|it| {
            let open = it.open.into_iter().map(open).collect::<Option<_>>()?;
            Some((id(&it.topic_id, it.partition)?, PartitionCut { end: checked(it.end)?, open }))
        });
        let offset = |it: stored::GroupOffset| {
            let value = CutOffset {
                offset: checked(it.offset)?,
                negative: it.negative,
                metadata: it.metadata.into(),
            };
            Some((id(&it.topic_id, it.partition)?, value))
        };
        let groups = cut.groups.into_iter().map(|it| {
            let offsets = it.offsets.into_iter().map(offset).collect::<Option<_>>()?;
            let group = GroupCut { owner: it.owner.map(Arc::from), is_share: it.is_share, offsets };
            Some((Arc::from(it.group), group))
        });
        Some(Cut {
            time: Timestamp(cut.time),
            partitions: partitions.collect::<Option<_>>()?,
            groups: groups.collect::<Option<_>>()?,
        })
    }
}

impl PartitionCut {
    /// Returns the last stable offset at the cut. A restore changes the outcome of no record below it.
    pub fn stable_end(&self) -> Offset {
        self.open.iter().map(|open| open.first_offset).fold(self.end, Offset::min)
    }
}
