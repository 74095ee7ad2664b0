//! Follows the transactions of one partition, frame by frame.
//!
//! A producer's first transactional batch opens its transaction, and its next marker ends it. The state depends on the frames alone,
//! so every replica and every tool finds the same.

use std::collections::BTreeMap;

use crate::CollectBTree;
use crate::frame::FrameHeader;
use crate::ids::{Offset, ProducerEpoch, ProducerId};
use crate::transaction::{AbortedTransaction, OpenTransaction, TransactionOutcome};

use super::{BatchHeader, Marker, ProducerIdentity, is_transactional};

/// The transactions that are open after the frames applied so far.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TransactionTracker {
    by_first_offset: BTreeMap<Offset, OpenTransaction>,
    first_offsets: BTreeMap<ProducerId, Offset>,
}

/// A transaction that a marker has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct EndedTransaction {
    /// The transaction before its marker.
    pub open: OpenTransaction,
    /// The offset of the marker.
    pub marker_offset: Offset,
    /// Whether it was committed or aborted.
    pub outcome: TransactionOutcome,
    /// The first offset of the oldest transaction that was open before the marker. No transaction that ends later starts before it.
    pub oldest_open: Offset,
}

impl TransactionTracker {
    /// Applies the next frame of the log, and returns the transaction that it ends.
    ///
    /// A batch without records opens nothing, because compaction may have removed its marker. Nor does a batch to which compaction has
    /// given a delete horizon. It is committed, and a repair can join it with the frames of a replica that has removed it with its marker.
    /// A marker ends its producer's transaction in any epoch, and has no effect if none is open.
    pub fn apply(&mut self, frame: &FrameHeader, batch: &[u8]) -> Option<EndedTransaction> {
        if !is_transactional(batch) {
            return None;
        }
        let header = BatchHeader::parse(batch).ok().filter(|header| header.record_count > 0)?;
        if header.is_control {
            return self.end(Marker::parse(&header, batch)?, frame.base_offset);
        }
        // A copied batch can have its source's horizon, and the promotion of the mirror can still abort it.
        if frame.is_compacted && header.delete_horizon.is_some() {
            return None;
        }

        let producer = ProducerIdentity {
            id: ProducerId(header.producer_id.try_into().ok()?),
            epoch: ProducerEpoch(header.producer_epoch.try_into().ok()?),
        };
        let first_offset = *self.first_offsets.entry(producer.id).or_insert(frame.base_offset);
        let opened = OpenTransaction { producer, first_offset, started_at: frame.append_time };
        self.by_first_offset.entry(first_offset).or_insert(opened).producer = producer;
        None
    }

    /// Returns the open transactions, oldest first.
    pub fn open(&self) -> impl Iterator<Item = OpenTransaction> + '_ {
        self.by_first_offset.values().copied()
    }

    /// Returns the producer's open transaction.
    pub fn get(&self, producer: ProducerId) -> Option<OpenTransaction> {
        self.by_first_offset.get(self.first_offsets.get(&producer)?).copied()
    }

    /// The first offset of the oldest open transaction.
    pub fn first_open_offset(&self) -> Option<Offset> {
        self.by_first_offset.keys().next().copied()
    }

    fn end(&mut self, marker: Marker, marker_offset: Offset) -> Option<EndedTransaction> {
        let oldest_open = self.first_open_offset()?;
        let open = self.by_first_offset.remove(&self.first_offsets.remove(&marker.producer.id)?)?;
        Some(EndedTransaction { open, marker_offset, outcome: marker.outcome, oldest_open })
    }
}

/// Restores a tracker from the transactions that were open at one offset.
impl FromIterator<OpenTransaction> for TransactionTracker {
    fn from_iter<I: IntoIterator<Item = OpenTransaction>>(open: I) -> TransactionTracker {
        let by_first_offset = open.into_iter().map(|open| (open.first_offset, open)).collect_map();
        let first_offsets =
            by_first_offset.values().map(|open| (open.producer.id, open.first_offset)).collect_map();
        TransactionTracker { by_first_offset, first_offsets }
    }
}

impl EndedTransaction {
    /// Returns the transaction's range, if it was aborted.
    pub fn aborted(&self) -> Option<AbortedTransaction> {
        (self.outcome == TransactionOutcome::Abort).then_some(AbortedTransaction {
            producer: self.open.producer.id,
            first_offset: self.open.first_offset,
            marker_offset: self.marker_offset,
        })
    }
}
