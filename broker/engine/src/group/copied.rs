//! Stores the offsets that a mirror has read at its source.
//!
//! A copied offset replaces only another copied one, or none, so a group that has moved here keeps its position. It may be lower than
//! the one before, because the group may have been reset at the source.

use std::collections::BTreeMap;
use std::sync::Arc;

use quire_protocol::{CollectBTree, Offset, Timestamp, TopicPartition, group_name, limits};

use super::error::Result;
use super::records::{CommittedOffset, Record, ShareRecord};
use super::request::{CopyOffsets, NotCopied, Response, SourceOffset};
use super::share::STATE_BYTES_MIN;
use super::state::Group;
use super::{GroupUpdate, Groups};

impl Groups {
    /// Returns each group's copied offsets, for the topics that are still being copied.
    pub fn copied_offsets(&self) -> Vec<(Arc<str>, BTreeMap<TopicPartition, SourceOffset>)> {
        let groups = self.groups.iter().map(|(id, state)| {
            let topics = state.committed_topics().filter(|topic| self.topics.is_copying(*topic));
            let copied = topics.flat_map(|topic| state.topic_offsets(topic)).filter(|(_, it)| it.is_copied);
            (id.clone(), copied.map(|(id, it)| (*id, SourceOffset::of(it))).collect_map())
        });
        groups.filter(|(_, offsets)| !offsets.is_empty()).collect()
    }

    /// Returns the offsets that groups without members reached before their topics returned, and that the source's have not replaced.
    pub fn offsets_before_return(&self) -> Vec<(Arc<str>, BTreeMap<TopicPartition, SourceOffset>)> {
        let groups =
            self.groups.iter().filter(|(_, state)| state.member_count() == 0).map(|(group, state)| {
                let topics = state.committed_topics().filter(|topic| self.topics.is_copying(*topic));
                let committed = topics
                    .flat_map(|topic| state.topic_offsets(topic))
                    .map(|(id, offset)| (*id, SourceOffset::of(offset)));
                let starts = state.shares.iter().map(|(id, share)| {
                    (*id, SourceOffset { offset: share.state.start, metadata: Arc::default() })
                });
                (
                    group.clone(),
                    committed.chain(starts).filter(|(id, _)| self.is_before_return(state, id)).collect_map(),
                )
            });
        groups.filter(|(_, offsets)| !offsets.is_empty()).collect()
    }

    /// Whether the group has committed this offset, or read this share partition, before the topic returned.
    fn is_before_return(&self, state: &Group, id: &TopicPartition) -> bool {
        let read_at = state.shares.get(id).filter(|share| !is_unread(share)).map(|share| share.written_at);
        let reached_at = state.offsets.get(id).map(|offset| offset.committed_at).or(read_at);
        self.topics.is_copying(id.topic)
            && reached_at.is_some_and(|at| self.topics.is_before_return(id.topic, at))
    }

    /// Like [`Groups::copied_offsets`], for the start offsets of share groups that have not read those partitions here.
    pub fn copied_share_starts(&self) -> Vec<(Arc<str>, BTreeMap<TopicPartition, SourceOffset>)> {
        let groups = self.groups.iter().map(|(id, state)| {
            let unread =
                state.shares.iter().filter(|(id, it)| self.topics.is_copying(id.topic) && is_unread(it));
            let starts = unread
                .map(|(id, it)| (*id, SourceOffset { offset: it.state.start, metadata: Arc::default() }));
            (id.clone(), starts.collect_map())
        });
        groups.filter(|(_, starts)| !starts.is_empty()).collect()
    }

    pub(super) fn follows_source(&self, partition: &TopicPartition, offset: &CommittedOffset) -> bool {
        offset.is_copied && self.topics.is_copying(partition.topic)
    }

    /// Returns whether the source's offset may replace this one: it was copied, or is from before the topic's return.
    pub(super) fn gives_way_to_source(&self, partition: &TopicPartition, offset: &CommittedOffset) -> bool {
        self.topics.is_copying(partition.topic)
            && (offset.is_copied || self.topics.is_before_return(partition.topic, offset.committed_at))
    }

    pub(super) fn copy_offsets(
        &mut self,
        now: Timestamp,
        request: CopyOffsets,
    ) -> Result<(Vec<Record>, Response)> {
        group_name::check_len(&request.group)?;
        let names = self.group(&request.group).map(|state| state.subscribed_names()).unwrap_or_default();
        let subscribed = self.topics.ids(&names).collect_set();
        let has_offsets_before_return = self
            .group(&request.group)
            .is_some_and(|state| request.offsets.iter().any(|(id, _)| self.is_before_return(state, id)));
        let mut change = GroupUpdate::of(self, &request.group, now);
        let refused = request.offsets.into_iter().filter_map(|(partition, offset)| {
            let topics = &change.groups.topics;
            let topic = topics.topic(partition.topic).filter(|_| topics.has_partition(partition));
            let is_due = topic
                .is_some_and(|it| if request.is_for_promotion { it.awaits_offsets } else { it.is_copying });
            let is_subscribed = subscribed.contains(&partition.topic);
            let copied = match (is_due, request.is_share) {
                (false, _) => Err(NotCopied::NotCopying),
                (true, false) => change.copy_offset(partition, offset, is_subscribed),
                (true, true) => change.copy_share_start(partition, offset?.offset, is_subscribed),
            };
            Some((partition, copied.err()?))
        });
        let response = Response::OffsetsCopied { refused: refused.collect() };
        let state = change.state();
        // An owner keeps its group, unless the source has deleted that group since the failover.
        let is_unused = state.offsets.is_empty()
            && state.shares.is_empty()
            && state.unused_since().is_some()
            && (state.owner().is_none() || has_offsets_before_return);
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
        let is_old_share =
            state.shares.contains_key(&partition) && self.groups.is_before_return(state, &partition);
        if is_old_share && offset.is_none() && !is_subscribed {
            self.put_share(partition, None);
            return Ok(());
        }

        let known = state.offsets.get(&partition);
        let is_same = known.filter(|it| it.negative.is_none()).map(SourceOffset::of) == offset;
        let is_before_return =
            known.is_some_and(|known| topics.is_before_return(partition.topic, known.committed_at));
        // An equal offset from before the return is stored again, so that it counts as copied from then on.
        if is_same && (!is_before_return || is_subscribed || state.pending.has_partition(partition)) {
            return Ok(());
        }
        let has_own = known.is_some_and(|known| !known.is_copied && !is_before_return);
        // A transaction with offsets may still abort, so a promotion must wait for it as for a member.
        let is_consumed = is_subscribed || state.pending.has_partition(partition);
        let offset = match offset {
            None if has_own || is_consumed => return Ok(()),
            None => {
                self.remove_offset(partition);
                return Ok(());
            }
            Some(_) if has_own => return Err(NotCopied::CommittedHere),
            // After a rebalance, the members would skip the records up to the new offset.
            Some(_) if is_consumed => return Err(NotCopied::ConsumedHere),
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
            is_start: false,
            is_copied: true,
        };
        let more = value.stored_bytes().saturating_sub(known.map_or(0, CommittedOffset::stored_bytes));
        if !state.has_room_for(partition) || !self.groups.copy_fits_quota(&self.id, more) {
            return Err(NotCopied::TooMany);
        }
        self.store_offset(partition, value);
        Ok(())
    }

    fn copy_share_start(
        &mut self,
        partition: TopicPartition,
        start: Offset,
        is_subscribed: bool,
    ) -> std::result::Result<(), NotCopied> {
        let (state, topics) = (self.state(), &self.groups.topics);
        match state.shares.get(&partition) {
            Some(known) if is_unread(known) && known.state.start == start => return Ok(()),
            Some(known)
                if !is_unread(known) && !topics.is_before_return(partition.topic, known.written_at) =>
            {
                return Err(NotCopied::CommittedHere);
            }
            _ if is_subscribed => return Err(NotCopied::ConsumedHere),
            None if !state.has_room_for(partition)
                || !self.groups.copy_fits_quota(&self.id, STATE_BYTES_MIN) =>
            {
                return Err(NotCopied::TooMany);
            }
            _ => {}
        }
        self.store_share_start(partition, start);
        Ok(())
    }
}

/// Whether no leader has loaded the start offset. A reset and a copy clear both fields.
fn is_unread(share: &ShareRecord) -> bool {
    share.token.is_none() && share.written_in.is_none()
}

impl SourceOffset {
    fn of(committed: &CommittedOffset) -> SourceOffset {
        SourceOffset { offset: committed.offset, metadata: committed.metadata.clone() }
    }
}
