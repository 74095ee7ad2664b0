//! Remembers the offsets that a group had before its last reset.

use std::sync::Arc;

use quire_protocol::{CollectBTree, TopicPartition};

use super::records::{CommittedOffset, Generation, LastReset, Positions, Record};
use super::request::{Commit, OffsetChange, OffsetToCommit, Request, ResetOffsets};
use super::state::Group;
use super::{GroupUpdate, Groups, ShareRequest};

impl Groups {
    /// Returns the positions that a request is about to replace, if it resets an existing group without members.
    pub(super) fn positions_before_reset(&self, request: &Request) -> Option<Positions> {
        let state = self.group(request.group()?).filter(|state| state.member_count() == 0)?;
        match request {
            Request::ResetOffsets(reset) => Some(state.positions(reset.positions().keys())),
            Request::Share(ShareRequest::Reset { starts, forget, .. }) => {
                Some(state.positions(starts.iter().map(|(id, _)| id).chain(forget)))
            }
            Request::Commit(Commit { offsets, may_rewind: true, .. })
                if offsets.iter().any(|offset| state.is_reset_by(offset)) =>
            {
                Some(state.positions(offsets.iter().map(|offset| &offset.partition)))
            }
            _ => None,
        }
    }

    /// Stores a reset without members, unless it has moved nothing: a repeated request must not replace the previous offsets.
    pub(super) fn remember_reset(
        &mut self,
        group: &Arc<str>,
        applied: LastReset,
        is_partial_undo: bool,
    ) -> Vec<Record> {
        let mut change = GroupUpdate::of(self, group, applied.at);
        let previous = &applied.previous;
        if is_partial_undo || change.state().positions(previous.keys()) != *previous {
            // A live reset that still waits for a transaction must not replace this later one.
            let mut hold = change.state().hold.as_deref().cloned().unwrap_or_default();
            if let Some(mut reset) = hold.reset.take().filter(|reset| !reset.is_applied) {
                reset.positions.retain(|id, _| !previous.contains_key(id));
                hold.reset = Some(reset).filter(|reset| !reset.positions.is_empty());
                change.put_hold(Some(hold));
            }
            change.put_last_reset(change.state().last_reset_after(applied, is_partial_undo));
        }
        change.finish()
    }
}

impl Group {
    /// Returns the reset that the next undo takes back, after the offsets of `applied` were written.
    pub(super) fn last_reset_after(&self, applied: LastReset, is_partial_undo: bool) -> LastReset {
        let earlier =
            self.last_reset.as_deref().map(|earlier| LastReset { id: applied.id, ..earlier.clone() });
        if is_partial_undo {
            // A partial undo leaves the other partitions to the next undo. It never becomes the last reset, even if it takes back the
            // last partition, because repeating it would then apply the reset again.
            let mut rest = earlier.unwrap_or_else(|| applied.clone());
            rest.previous.retain(|id, _| !applied.previous.contains_key(id));
            return rest;
        }

        match earlier {
            Some(earlier) if self.positions(applied.previous.keys()) == applied.previous => earlier,
            _ => applied,
        }
    }

    pub(super) fn positions<'a>(&self, partitions: impl Iterator<Item = &'a TopicPartition>) -> Positions {
        let position = |id| match self.shares.get(id) {
            Some(share) => Some(share.state.start),
            None => self.offsets.get(id).and_then(CommittedOffset::position),
        };
        partitions.map(|id| (*id, position(id))).collect_map()
    }

    /// Kafka's tools reset with an ordinary commit, as does a consumer that assigns partitions to itself. Such a consumer moves forwards,
    /// and does not replace the offsets of members.
    fn is_reset_by(&self, offset: &OffsetToCommit) -> bool {
        let had_members = self.record.as_ref().filter(|record| record.generation > Generation::JOIN_EPOCH);
        let left_at = had_members.and_then(|record| record.empty_since);
        offset.change == OffsetChange::Reset
            || self
                .offsets
                .get(&offset.partition)
                .is_some_and(|known| offset.offset < known.offset || Some(known.committed_at) <= left_at)
    }
}

impl GroupUpdate<'_> {
    pub(super) fn put_last_reset(&mut self, reset: LastReset) {
        self.add(Record::LastReset { group: self.id.clone(), value: Some(Box::new(reset)) });
    }
}

impl Request {
    pub(super) fn is_partial_undo(&self) -> bool {
        matches!(
            self,
            Request::ResetOffsets(ResetOffsets { is_partial_undo: true, .. })
                | Request::Share(ShareRequest::Reset { is_partial_undo: true, .. })
        )
    }
}

impl ResetOffsets {
    pub(super) fn positions(&self) -> Positions {
        let set = self.offsets.iter().map(|offset| (offset.partition, Some(offset.offset)));
        self.forget.iter().map(|id| (*id, None)).chain(set).collect_map()
    }
}
