//! A leader's batches that have a condition, from their arrival until they are decided.
//!
//! ```text
//!   arrived ─► a group ─► KeyLookup ─► decided one by one ─┬─► appended, like any batch
//!                 └─── no key or id to look up ───┘        └─► conflicts ─► replies, once final
//! ```
//! A lookup's result holds only while nothing else is appended, so ordinary batches pause from the start of a lookup until its group
//! is decided. The group's own appends update the result. [`quire_engine::condition`] has the rules.
//!
//! Users take turns at the places in a group, so that a batch does not wait for the lookups of another user's whole backlog.
//!
//! Appends pause only if the last lookup succeeded. Otherwise the index may still be building, and retries of conditional batches would
//! slow down every producer. A lookup without a pause is repeated if the log grew meanwhile.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use quire_engine::condition::{ConditionCheck, ConditionChecker, LogBounds, PendingConflict};
use quire_engine::mutant::{self, Mutant};
use quire_engine::producer::ProducerOwner;
use quire_engine::replication::Leader;
use quire_protocol::batch::{Compression, Numbering};
use quire_protocol::condition::{AppendCondition, ConditionalAttempt, Conflict};
use quire_protocol::{CollectBTree, Offset, limits};
use quire_storage::{KeyLookupError, NewBatch, ReadError};

use crate::error::RequestError;
use crate::fair_queue::FairQueue;
use crate::handle::is_damage;
use crate::leader::waiters::PendingReply;
use crate::replica::PartitionCore;
use crate::task::Task;
use crate::task::key_lookup::{IdOffsets, KeyLookup, KeyLookupDone, KeyOffsets, WaitingBatch, Written};

/// Maximum batches in one group. It bounds how long ordinary batches pause.
pub(crate) const GROUP_BATCHES_MAX: usize = 64;

/// One partition's conditional batches in one leader epoch.
#[derive(Debug, Default)]
pub(crate) struct ConditionalQueue {
    /// The batches that have not had their turn. A stream belongs to one user, so its batches keep their order.
    arrived: FairQueue<ProducerOwner, ConditionalBatch>,
    /// Undecided batches that have had their turn, in order. The current group is at the front.
    waiting: VecDeque<ConditionalBatch>,
    group: Group,
    /// The last lookup succeeded.
    is_index_ready: bool,
    checker: ConditionChecker,
    /// Conflicts that are not final yet.
    conflicts: Vec<HeldConflict>,
}

#[derive(Debug)]
struct HeldConflict {
    pending: PendingReply,
    conflict: PendingConflict,
    id_conflicts: Option<Box<[Conflict]>>,
}

/// A batch with its condition.
#[derive(Debug)]
pub(crate) struct ConditionalBatch {
    pub(crate) batch: NewBatch,
    pub(crate) numbering: Numbering,
    pub(crate) attempt: Box<ConditionalAttempt>,
    pub(crate) pending: PendingReply,
}

#[derive(Debug, Default)]
enum Group {
    #[default]
    None,
    /// The task has the bytes of the group's batches.
    LookingUp { number: u64, log_end: Offset },
    /// `written` has an entry for each batch that is left of the group, and is not empty.
    Deciding {
        offsets: Result<KeyOffsets, RequestError>,
        id_offsets: Box<IdOffsets>,
        written: VecDeque<Written>,
    },
}

impl ConditionalBatch {
    fn key(&self) -> Option<&Bytes> {
        match &self.attempt.condition {
            AppendCondition::EndOffset(_) | AppendCondition::NewIds => None,
            AppendCondition::KeyOffset { key, .. } => Some(key),
        }
    }

    fn needs_new_ids(&self) -> bool {
        self.attempt.condition == AppendCondition::NewIds
    }
}

impl ConditionalQueue {
    /// Returns whether any batch is undecided.
    pub(crate) fn has_batches(&self) -> bool {
        !self.waiting.is_empty() || !self.arrived.is_empty()
    }

    pub(crate) fn push(&mut self, batch: ConditionalBatch) {
        self.arrived.push(batch.pending.permit.owner, batch);
    }

    /// Returns whether ordinary batches must wait.
    pub(crate) fn pauses_appends(&self) -> bool {
        match self.group {
            Group::None => false,
            Group::LookingUp { .. } => self.is_index_ready && !mutant::is_on(Mutant::LookupAtLogEnd),
            Group::Deciding { .. } => true,
        }
    }

    /// Forms the next group and starts its lookup. Returns `false` if there is a group already, or no batch.
    pub(crate) fn start_group(&mut self, core: &mut PartitionCore, tasks: &mut Vec<Task>) -> bool {
        if !matches!(self.group, Group::None) || !self.has_batches() {
            return false;
        }
        let count = self.fill_group(core.append_bytes_max());
        let keys: BTreeSet<Bytes> =
            self.waiting.range(..count).filter_map(ConditionalBatch::key).cloned().collect_set();
        if keys.is_empty() && !self.waiting.range(..count).any(ConditionalBatch::needs_new_ids) {
            let written = vec![Written::default(); count].into();
            self.group = Group::Deciding {
                offsets: Ok(KeyOffsets::new()),
                id_offsets: Box::new(Ok(BTreeMap::new())),
                written,
            };
            return true;
        }
        let take = |next: &mut ConditionalBatch| WaitingBatch {
            header: next.batch.header,
            needs_new_ids: next.needs_new_ids(),
            bytes: std::mem::take(&mut next.batch.bytes),
        };
        let batches = self.waiting.range_mut(..count).map(take).collect();
        let number = core.start_key_lookup();
        let log = log_bounds(core);
        self.group = Group::LookingUp { number, log_end: log.end };
        let reader = core.log.reader();
        let below = log.checked_end();
        tasks.push(Task::LookUpKeys(Box::new(KeyLookup { number, reader, below, keys, batches })));
        true
    }

    /// Adds arrived batches to the waiting ones, and returns how many of those form a group: at least one. A compressed batch ends its
    /// group, so that the lookup need not decompress it.
    fn fill_group(&mut self, bytes_max: usize) -> usize {
        let (mut bytes, mut ids) = (0, 0);
        for count in 0..GROUP_BATCHES_MAX {
            if count == self.waiting.len() {
                self.waiting.extend(self.arrived.pop());
            }
            let Some(next) = self.waiting.get(count) else { return count };

            bytes += next.batch.bytes.len();
            if next.needs_new_ids() {
                ids += next.batch.header.record_count as usize;
            }
            if bytes > bytes_max || ids > limits::NEW_IDS_RECORDS_MAX {
                return count.max(1);
            }
            if next.batch.header.compression != Compression::None {
                return count + 1;
            }
        }
        GROUP_BATCHES_MAX
    }

    /// Handles a lookup's result, and returns the damage that it found. The result of an abandoned lookup is ignored, even damage:
    /// the log may have been truncated while it was read.
    pub(crate) fn on_lookup_done(&mut self, core: &PartitionCore, done: KeyLookupDone) -> Option<ReadError> {
        let Group::LookingUp { number, log_end } = self.group else { return None };
        if number != done.number {
            return None;
        }
        let mut written = VecDeque::new();
        for (waiting, (bytes, keys)) in self.waiting.iter_mut().zip(done.batches) {
            waiting.batch.bytes = bytes;
            written.push_back(keys);
        }
        self.is_index_ready = done.offsets.is_ok();
        let has_grown = log_end != core.log.end_offset() && !mutant::is_on(Mutant::LookupAtLogEnd);
        let (offsets, damage) = match done.offsets {
            Err(KeyLookupError::Read(error)) if is_damage(&error, core.shared.is_replicated()) => {
                (Err(core.shared.damage_error(&error)), Some(error))
            }
            offsets => (offsets.map_err(lookup_error), None),
        };
        self.group = match offsets {
            Ok(_) if has_grown => Group::None,
            offsets => Group::Deciding { offsets, id_offsets: Box::new(done.id_offsets), written },
        };
        damage
    }

    /// Takes the group's next batch, if it can be decided. The caller then calls [`Self::put_back`] or [`Self::finish_batch`].
    pub(crate) fn decide_next(
        &mut self,
        core: &mut PartitionCore,
    ) -> Option<(ConditionalBatch, ConditionCheck<RequestError>)> {
        let Group::Deciding { offsets, id_offsets, written } = &self.group else { return None };
        let next = self.waiting.pop_front().expect("a group has a batch");
        let log = log_bounds(core);
        let key_offset = match offsets {
            Ok(_) if next.needs_new_ids() => {
                written[0].stored_ids(id_offsets, log.start).map(|stored| stored.into_iter().flatten().max())
            }
            Ok(offsets) => next.key().map_or(Ok(None), |key| offsets[key].clone()),
            Err(error) => Err(error.clone()),
        };
        let check = self.checker.check(&mut core.producers, &next.numbering, &next.attempt, log, key_offset);
        Some((next, check))
    }

    /// Returns a batch that the log did not accept. It is decided again.
    pub(crate) fn put_back(&mut self, batch: ConditionalBatch) {
        self.waiting.push_front(batch);
    }

    /// Moves on to the group's next batch. `base_offset` is the offset at which the last one was appended, if it was.
    pub(crate) fn finish_batch(&mut self, base_offset: Option<Offset>) {
        let Group::Deciding { offsets, id_offsets, written } = &mut self.group else { return };
        if let (Some(Written { keys, ids }), Some(base), Ok(offsets)) =
            (written.pop_front(), base_offset, offsets)
        {
            let placed = |(key, delta)| (key, Ok(Some(Offset(base.0 + delta))));
            offsets.extend(keys.into_iter().map(placed));
            if let Ok(id_offsets) = &mut **id_offsets
                && !written.is_empty()
            {
                // The new record replaces an earlier one of its id, which retention may have deleted since the lookup.
                id_offsets.extend(ids.into_iter().map(|(id, delta)| (id, Offset(base.0 + delta))));
            }
        }
        if written.is_empty() {
            self.group = Group::None;
        }
    }

    /// Holds a conflict until it is final. Only a limited number release their memory, which bounds the rest.
    pub(crate) fn hold_conflict(
        &mut self,
        core: &PartitionCore,
        batch: ConditionalBatch,
        conflict: PendingConflict,
    ) {
        let id_conflicts = match &self.group {
            Group::Deciding { id_offsets, written, .. } if batch.needs_new_ids() => {
                let stored = written[0]
                    .stored_ids(id_offsets, core.log.start_offset())
                    .expect("the ids have conflicted");
                Some(stored.into_iter().map(|current| Conflict { current }).collect())
            }
            _ => None,
        };

        let mut pending = batch.pending;
        if self.conflicts.len() < limits::REPLICATING_BATCHES_MAX {
            drop(std::mem::take(&mut pending.permit));
        }
        self.conflicts.push(HeldConflict { pending, conflict, id_conflicts });
    }

    /// Reports the conflicts that are final.
    pub(crate) fn send_conflicts(&mut self, core: &PartitionCore, leader: &Leader) {
        for held in self.conflicts.extract_if(.., |held| held.conflict.is_final(leader)) {
            core.metrics.append_conflicts.increment(1);
            let error = RequestError { id_conflicts: held.id_conflicts, ..held.conflict.conflict.into() };
            held.pending.reply.send(Err(error));
        }
    }

    /// Sends `error` instead of the conflicts that are not final.
    pub(crate) fn fail_conflicts(&mut self, error: &RequestError) {
        for held in self.conflicts.drain(..) {
            held.pending.reply.send(Err(error.clone()));
        }
    }

    /// Takes the replies of all undecided batches, and abandons the lookup.
    pub(crate) fn take_undecided(&mut self) -> Vec<PendingReply> {
        self.group = Group::None;
        let arrived = std::iter::from_fn(|| self.arrived.pop());
        self.waiting.drain(..).chain(arrived).map(|batch| batch.pending).collect()
    }
}

fn log_bounds(core: &PartitionCore) -> LogBounds {
    let log = &core.log;
    LogBounds { start: log.start_offset(), high_watermark: log.high_watermark(), end: log.end_offset() }
}

/// Returns the reply to a batch whose key could not be looked up. The batch is not appended.
fn lookup_error(error: KeyLookupError) -> RequestError {
    match error {
        KeyLookupError::Read(ReadError::Io { .. } | ReadError::OutOfRange { .. }) => {
            RequestError::unavailable(&format!("cannot look up the key of the condition: {error}"))
        }
        error => error.into(),
    }
}
