//! Stores the offsets that a mirror has read at its source.
//!
//! A copied offset replaces only another copied one, or none, so a group that has moved here keeps its position. It may be lower than
//! the one before, because the group may have been reset at the source.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quire_protocol::{Timestamp, TopicPartition, group_name, limits};

use super::error::Result;
use super::records::{CommittedOffset, Record};
use super::request::{CopyOffsets, NotCopied, Response, SourceOffset};
use super::{GroupUpdate, Groups};

impl Groups {
    /// Returns each group's copied offsets, for the topics that are still being copied.
    pub fn copied_offsets(&self) -> Vec<(Arc<str>, BTreeMap<TopicPartition, SourceOffset>)> {
        let groups = self.groups.iter().map(|(id, state)| {
            let topics = state.committed_topics().filter(|topic| self.topics.is_copying(*topic));
            let copied = topics.flat_map(|topic| state.topic_offsets(topic)).filter(|(_, it)| it.is_copied);
            (id.clone(), BTreeMap::from_iter(copied.map(|(id, it)| (*id, SourceOffset::of(it)))))
        });
        groups.filter(|(_, offsets)| !offsets.is_empty()).collect()
    }

    pub(super) fn follows_source(&self, partition: &TopicPartition, offset: &CommittedOffset) -> bool {
        offset.is_copied && self.topics.is_copying(partition.topic)
    }

    pub(super) fn copy_offsets(
        &mut self,
        now: Timestamp,
        request: CopyOffsets,
    ) -> Result<(Vec<Record>, Response)> {
        group_name::check_len(&request.group)?;
        let names = self.group(&request.group).map(|state| state.subscribed_names()).unwrap_or_default();
        let subscribed: BTreeSet<_> = self.topics.ids(&names).collect();
        let mut change = GroupUpdate::of(self, &request.group, now);
        let refused = request.offsets.into_iter().filter_map(|(partition, offset)| {
            Some((
                partition,
                change.copy_offset(partition, offset, subscribed.contains(&partition.topic)).err()?,
            ))
        });
        let response = Response::OffsetsCopied { refused: refused.collect() };
        let state = change.state();
        let is_unused = state.offsets.is_empty() && state.unused_since().is_some() && state.owner().is_none();
        if is_unused && !change.records.is_empty() {
            change.remove_group_record();
        }
        Ok((change.finish(), response))
    }
}

impl GroupUpdate<'_> {
    /// Renews the commit time of old offsets that still follow the source, so that they expire neither before nor just after a promotion.
    pub(super) fn renew_copied_offsets(&mut self, is_old: impl Fn(Timestamp) -> bool) {
        let old = self
            .state()
            .offsets
            .iter()
            .filter(|(id, it)| self.groups.follows_source(id, it) && is_old(it.committed_at));
        for (partition, offset) in Vec::from_iter(old.map(|(id, it)| (*id, it.clone()))) {
            self.store_offset(partition, CommittedOffset { committed_at: self.now, ..offset });
        }
    }

    fn copy_offset(
        &mut self,
        partition: TopicPartition,
        offset: Option<SourceOffset>,
        is_subscribed: bool,
    ) -> std::result::Result<(), NotCopied> {
        let (state, topics) = (self.state(), &self.groups.topics);
        if !topics.is_copying(partition.topic) || !topics.has_partition(partition) {
            return Err(NotCopied::NotCopying);
        }
        let known = state.offsets.get(&partition);
        if known.filter(|it| it.negative.is_none()).map(SourceOffset::of) == offset {
            return Ok(());
        }
        let has_own = known.is_some_and(|known| !known.is_copied) || state.pending.has_partition(partition);
        let offset = match offset {
            None if has_own || is_subscribed => return Ok(()),
            None => {
                self.remove_offset(partition);
                return Ok(());
            }
            Some(_) if has_own => return Err(NotCopied::CommittedHere),
            // After a rebalance, the members would skip the records up to the new offset.
            Some(_) if is_subscribed => return Err(NotCopied::ConsumedHere),
            Some(it) if it.metadata.len() > limits::COMMIT_METADATA_BYTES_MAX => {
                return Err(NotCopied::MetadataTooLong);
            }
            Some(offset) => offset,
        };
        let value = CommittedOffset {
            offset: offset.offset,
            negative: None,
            // The source's leader epochs mean nothing here.
            leader_epoch: None,
            metadata: offset.metadata,
            committed_at: self.now,
            is_by_kafka_client: false,
            is_copied: true,
        };
        let more = value.stored_bytes().saturating_sub(known.map_or(0, CommittedOffset::stored_bytes));
        if !state.has_room_for(partition) || !self.groups.copy_fits_quota(&self.id, more) {
            return Err(NotCopied::TooMany);
        }
        self.store_offset(partition, value);
        Ok(())
    }
}

impl SourceOffset {
    fn of(committed: &CommittedOffset) -> SourceOffset {
        SourceOffset { offset: committed.offset, metadata: committed.metadata.clone() }
    }
}
