//! Keeps a planned change of leader from duplicating the records of producers without idempotence.
//!
//! A batch that is appended and not committed when its leader steps down gets an error, although the successor may have it. The producer
//! sends it again, and only a producer id would identify the retry. So a leader whose end is announced holds such batches back, and the
//! [handover](super::handover) waits until the earlier ones are replicated. Every batch is then acknowledged, or rejected before
//! its append.
//!
//! If the leader still leads after [`limits::HANDOVER_HOLD_MAX`], the change was given up, and the held batches are appended.

use std::collections::VecDeque;

use quire_engine::Time;
use quire_protocol::stream::Acks;
use quire_protocol::{LeaderEpoch, Offset, limits};

use super::{LeaderRole, QueuedBatch};

/// The batches that wait for the end of the leader epoch.
#[derive(Debug)]
pub(super) struct HeldBatches {
    pub(super) until: Time,
    /// The end of the last earlier batch that an error would duplicate.
    pub(super) awaited_end: Offset,
    pub(super) batches: VecDeque<QueuedBatch>,
}

impl HeldBatches {
    /// A batch with a producer id waits only behind others, so that a stream keeps its order. A batch with `acks = none` never waits,
    /// because its producer would not send it again.
    fn must_hold(&self, queued: &QueuedBatch) -> bool {
        queued.pending.is_duplicated_by_retry()
            || queued.pending.acks != Acks::None && !self.batches.is_empty()
    }
}

impl LeaderRole {
    /// Starts to hold batches back, if `ending` is this leader's epoch. A repeated announcement does not prolong the wait of a batch.
    pub(crate) fn hold_batches(&mut self, ending: LeaderEpoch, announced_at: Time) {
        if ending != self.leader.leader_epoch() || self.held_deadline().is_some() {
            return;
        }

        self.held = Some(HeldBatches {
            until: announced_at + limits::HANDOVER_HOLD_MAX,
            awaited_end: self.waiters.end_duplicated_by_retry(),
            batches: VecDeque::new(),
        });
        for queued in std::mem::take(&mut self.queued) {
            self.enqueue(queued);
        }
    }

    /// Queues a batch for the next append, or holds it back.
    #[inline]
    pub(super) fn enqueue(&mut self, queued: QueuedBatch) {
        match &mut self.held {
            Some(held) if held.must_hold(&queued) => held.batches.push_back(queued),
            _ => self.queued.push_back(queued),
        }
    }

    /// Queues the held batches if their time is up.
    pub(super) fn release_overdue_batches(&mut self, now: Time) {
        if let Some(held) = self.held.take_if(|held| held.until <= now) {
            self.queued.extend(held.batches);
        }
    }

    /// Returns when the held batches are released; `None` if there are none.
    pub(super) fn held_deadline(&self) -> Option<Time> {
        self.held.as_ref().filter(|held| !held.batches.is_empty()).map(|held| held.until)
    }
}
