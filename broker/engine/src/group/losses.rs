//! Stores the records that a group has passed without processing them, until an operator dismisses the loss.
//!
//! A commit cannot show a loss: a consumer may have fetched records just before their deletion, and commit them afterwards. So a loss is
//! stored when a member fetches an offset in a gap, or reads there. A group that never returns does neither, and gets no loss.

use std::ops::Range;
use std::sync::Arc;

use quire_protocol::{Offset, Timestamp, TopicPartition, limits, sent_letters};

use super::error::Result;
use super::log_report::LogBounds;
use super::records::{CommittedOffset, Loss, LossCause, Losses, MemberKind, Record};
use super::state::{Group, RECORD_OVERHEAD_BYTES};
use super::{GroupUpdate, Groups};

/// The estimated memory of a partition's losses, with one for each cause.
pub(super) const LOSSES_BYTES: usize = RECORD_OVERHEAD_BYTES + 3 * size_of::<Loss>();

/// A client that reads a partition. Reads name no group, so the coordinator compares the reader with its members' joins.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Reader {
    /// The principal that reads.
    pub principal: Arc<str>,
    /// The client's address.
    pub host: Arc<str>,
    /// A Kafka client's id; `None` for a native client.
    pub client: Option<Arc<str>>,
}

/// A group that a reader may belong to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReadingGroup {
    /// The group id.
    pub group: Arc<str>,
    /// The group's committed offset in the partition that is read.
    pub committed: Offset,
    /// False if the group's consumers assign partitions to themselves.
    pub has_members: bool,
}

/// A group's losses that no operator has dismissed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupLosses {
    /// The group id.
    pub group: Arc<str>,
    /// The losses, sorted by partition.
    pub losses: Vec<(TopicPartition, Loss)>,
}

impl Groups {
    /// Returns the groups with an offset in this partition that `reader` may belong to: a member like `reader` has the partition, or the
    /// group has no members and `is_own_consumer` accepts it.
    pub fn groups_reading(
        &self,
        partition: TopicPartition,
        reader: &Reader,
        is_own_consumer: impl Fn(&str) -> bool,
    ) -> Vec<ReadingGroup> {
        let reading = self.groups.iter().filter_map(|(id, state)| {
            let committed = state.offsets.get(&partition)?.position()?;
            let is_reading = match state.member_count() {
                0 => sent_letters::topic_of(id).is_none() && is_own_consumer(id),
                _ => self.has_member_reading(state, partition, reader),
            };
            is_reading.then(|| ReadingGroup {
                group: Arc::clone(id),
                committed,
                has_members: state.member_count() > 0,
            })
        });
        reading.collect()
    }

    /// Returns the open losses of all groups.
    pub fn open_losses(&self) -> Vec<GroupLosses> {
        let all = self
            .groups
            .iter()
            .map(|(id, state)| GroupLosses { group: Arc::clone(id), losses: state.open_losses() });
        all.filter(|group| !group.losses.is_empty()).collect()
    }

    /// Dismisses the losses of these partitions, except those that have grown after `until`: the operator has not seen them.
    pub(super) fn dismiss_losses(
        &mut self,
        now: Timestamp,
        group: &Arc<str>,
        partitions: &[TopicPartition],
        until: Timestamp,
    ) -> Result<Vec<Record>> {
        self.existing_group(group)?;
        let mut change = GroupUpdate::of(self, group, now);
        for partition in partitions {
            change.update_losses(*partition, |losses| losses.open.retain(|loss| loss.at > until));
        }
        Ok(change.finish())
    }

    /// Addresses are not compared, because a proxy can give a client another address at each broker.
    fn has_member_reading(&self, state: &Group, partition: TopicPartition, reader: &Reader) -> bool {
        let is_reader = |id: &Arc<str>| match (state.classic().get(id), state.native().members.get(id)) {
            (Some(member), _) => {
                member.principal == reader.principal && Some(&member.client) == reader.client.as_ref()
            }
            (None, Some(member)) => {
                let client = (member.kind != MemberKind::Native).then_some(&member.client);
                member.principal.as_ref() == Some(&reader.principal) && client == reader.client.as_ref()
            }
            (None, None) => false,
        };
        let mut readers =
            state.classic().keys().chain(state.native().members.keys()).filter(|id| is_reader(id));
        readers.any(|member| state.held_partitions(member, &self.topics).contains(&partition))
    }
}

impl Group {
    pub(super) fn open_losses(&self) -> Vec<(TopicPartition, Loss)> {
        self.losses
            .iter()
            .flat_map(|(id, losses)| losses.open.iter().map(|loss| (*id, loss.clone())))
            .collect()
    }
}

impl GroupUpdate<'_> {
    /// Stores the loss of a member that is about to continue at its committed offset. Moves that offset to the log start if it was
    /// deleted, because the member would otherwise apply `auto.offset.reset`, and skip the records that are left.
    pub(super) fn resume_after_gap(
        &mut self,
        partition: TopicPartition,
        offset: Offset,
        log: LogBounds,
        resumes_at_log_start: bool,
    ) {
        self.on_read(partition, offset, log);
        if offset < log.start && resumes_at_log_start {
            let known = self.state().offsets[&partition].clone();
            self.store_offset(partition, CommittedOffset { offset: log.start, leader_epoch: None, ..known });
        }
    }

    pub(super) fn on_read(&mut self, partition: TopicPartition, from: Offset, log: LogBounds) {
        let state = self.state();
        let Some(committed) = state.offsets.get(&partition) else { return };
        if from < committed.offset {
            // The consumer has gone back by itself, unless the reader is another client with its name.
            if committed.offset >= log.tombstones_to {
                self.accept_removed_tombstones(partition, log.tombstones_to);
            }
            return;
        }
        // A mirror's log can begin after offset 0, and a group that never commits needs no particular record.
        if (committed.is_copied && from == Offset::ZERO) || !state.is_committing() {
            return self.accept_removed_tombstones(partition, log.tombstones_to);
        }

        self.on_deleted(partition, from, log);

        // A consumer that has no record of the log yet has no key to delete.
        match from == Offset::ZERO {
            true => self.accept_removed_tombstones(partition, log.tombstones_to),
            false => self.add_removed_tombstones(partition, from.max(log.start)..log.tombstones_to),
        }
    }

    /// Stores that an operator or a new member has chosen `target` as the position. A group that was already behind removed tombstones
    /// still lacks them, unless it reads the whole log again.
    pub(super) fn on_position_chosen(&mut self, partition: TopicPartition, target: Offset, log: LogBounds) {
        let state = self.state();
        let previous = match state.positions([partition].iter())[&partition] {
            Some(current) if current == target => {
                state.last_reset.as_ref().and_then(|reset| *reset.previous.get(&partition)?)
            }
            current => current,
        };
        if target <= log.start || previous.is_none_or(|previous| previous >= log.tombstones_to) {
            self.accept_removed_tombstones(partition, log.tombstones_to);
        }
    }

    /// Stores that the offsets between `from` and the log start were deleted before the group got them.
    pub(super) fn on_deleted(&mut self, partition: TopicPartition, from: Offset, log: LogBounds) {
        let offsets = from..log.start;
        let records = log.start.since(from);
        // Many consumers commit the offset of a transaction's marker, and never pass it while the partition is idle. The log no longer
        // says whether a single deleted offset was that marker.
        if log.has_transactions && records == 1 {
            return;
        }

        let known =
            self.state().losses.get(&partition).map(|losses| losses.deleted.clone()).unwrap_or_default();
        let repeated = offsets.end.min(known.end).since(offsets.start.max(known.start));
        if records <= repeated {
            return;
        }

        let touches = !known.is_empty() && offsets.start <= known.end && known.start <= offsets.end;
        let reported = if touches { span(&known, &offsets) } else { offsets.clone() };
        let first = if known.contains(&offsets.start) { known.end } else { offsets.start };
        let now = self.now;
        self.update_losses(partition, |losses| {
            losses.deleted = reported;
            losses.add(Loss {
                cause: LossCause::Deleted,
                offsets: first..offsets.end,
                records: records - repeated,
                at: now,
            });
        });
    }

    /// Keeps the deleted offsets after a start until the group commits. A group that never commits needs no particular record.
    pub(super) fn defer_deleted(&mut self, partition: TopicPartition, offsets: Range<Offset>) {
        if !offsets.is_empty() {
            self.update_losses(partition, |losses| {
                losses.deleted = if losses.deleted.end == offsets.start && !losses.deleted.is_empty() {
                    span(&losses.deleted, &offsets)
                } else {
                    offsets
                };
            });
        }
    }

    /// Stores the loss of the offsets that [`Self::defer_deleted`] has kept before this start.
    pub(super) fn add_deferred_deleted(&mut self, partition: TopicPartition, start: Offset) {
        let Some(offsets) = self.state().losses.get(&partition).map(|losses| losses.deleted.clone()) else {
            return;
        };
        if offsets.contains(&start) || offsets.end == start {
            let records = offsets.end.since(offsets.start);
            self.add_loss(partition, LossCause::Deleted, offsets, records);
        }
    }

    /// Stores that compaction has removed tombstones among these offsets. Those that were reported or accepted do not count again.
    pub(super) fn add_removed_tombstones(&mut self, partition: TopicPartition, offsets: Range<Offset>) {
        let now = self.now;
        self.update_losses(partition, |losses| {
            let offsets = offsets.start.max(losses.tombstones_to)..offsets.end;
            if !offsets.is_empty() {
                losses.tombstones_to = offsets.end;
                let records = offsets.end.since(offsets.start);
                losses.add(Loss { cause: LossCause::Tombstones, offsets, records, at: now });
            }
        });
    }

    pub(super) fn accept_removed_tombstones(&mut self, partition: TopicPartition, end: Offset) {
        self.update_losses(partition, |losses| losses.tombstones_to = losses.tombstones_to.max(end));
    }

    pub(super) fn add_loss(
        &mut self,
        partition: TopicPartition,
        cause: LossCause,
        offsets: Range<Offset>,
        records: u64,
    ) {
        if records > 0 {
            let at = self.now;
            self.update_losses(partition, |losses| losses.add(Loss { cause, offsets, records, at }));
        }
    }

    pub(super) fn remove_losses_where(&mut self, which: impl Fn(&TopicPartition) -> bool) {
        for partition in Vec::from_iter(self.state().losses.keys().copied().filter(which)) {
            self.add(Record::Losses { group: self.id.clone(), partition, value: None });
        }
    }

    /// Returns whether the group may get another start, or losses in another partition. It has `count` of that kind.
    pub(super) fn has_room_for_gap(&self, count: usize, bytes: usize) -> bool {
        self.groups.topics.stores_losses()
            && count < limits::GROUP_OFFSETS_MAX
            && self.groups.additions_fit_quota(&self.id, bytes)
    }

    fn update_losses(&mut self, partition: TopicPartition, update: impl FnOnce(&mut Losses)) {
        let all = &self.state().losses;
        let before = all.get(&partition).cloned().unwrap_or_default();
        let mut after = before.clone();
        update(&mut after);

        let has_room =
            || self.groups.topics.has_partition(partition) && self.has_room_for_gap(all.len(), LOSSES_BYTES);
        if after != before && (all.contains_key(&partition) || has_room()) {
            self.add(Record::Losses { group: self.id.clone(), partition, value: Some(after) });
        }
    }
}

impl Losses {
    fn add(&mut self, loss: Loss) {
        assert!(loss.offsets.start < loss.offsets.end, "a loss has offsets: {loss:?}");
        match self.open.binary_search_by_key(&loss.cause, |known| known.cause) {
            Ok(index) => {
                let known = &mut self.open[index];
                known.offsets = span(&known.offsets, &loss.offsets);
                known.records = known.records.saturating_add(loss.records);
                // A dismissal compares the time, so a loss that grows must get a later one.
                known.at = loss.at.max(Timestamp(known.at.0.saturating_add(1)));
            }
            Err(index) => self.open.insert(index, loss),
        }
    }
}

fn span(one: &Range<Offset>, other: &Range<Offset>) -> Range<Offset> {
    one.start.min(other.start)..one.end.max(other.end)
}
