//! Writes a leader's queued batches to its log, in groups, and queues their replies.

use std::borrow::{Borrow, BorrowMut};

use quire_engine::condition::ConditionCheck;
use quire_engine::producer::{AppendedBatch, ProducerBatch};
use quire_engine::replication::LeaderInput;
use quire_host::clock::Now;
use quire_protocol::Timestamp;
use quire_protocol::batch::TimestampType;
use quire_protocol::frame::{Chain, FrameHeader};
use quire_protocol::stream::{Ack, Acks};
use quire_protocol::topic_config::MessageTimestampType;
use quire_storage::{AppendContext, AppendErrorKind, NewBatch};

use super::linger::{CommitGroup, Lingers};
use super::{LeaderRole, QueuedBatch, has_stream_failed};
use crate::error::RequestError;
use crate::leader::admission::{self, NotAppended};
use crate::leader::conditional::ConditionalBatch;
use crate::leader::waiters::{PendingReply, Waiters};
use crate::replica::PartitionCore;
use crate::task::Task;

impl LeaderRole {
    /// Returns whether the queued batches wait for a commit of their group.
    pub(super) fn lingers(
        &self,
        core: &PartitionCore,
        now: Now,
        lingers: &mut Lingers,
        group: CommitGroup,
    ) -> bool {
        let can_wait = self.queued.iter().all(|queued| queued.pending.acks == Acks::All)
            && !self.conditional.has_batches();
        let sizes = self.queued.iter().map(|queued| queued.batch.bytes.len());
        can_wait && lingers.hold(now.time, group, core.shared.id, core.limits.linger_max, sizes)
    }

    pub(super) fn can_append(&self) -> bool {
        !self.awaits_space && self.clock_check_at.is_none() && !self.is_lingering
    }

    pub(super) fn append_queued(&mut self, core: &mut PartitionCore, now: Now) {
        while !self.queued.is_empty() && self.can_append() {
            self.append_group(core, now);
        }
    }

    pub(super) fn append_copies(&mut self, core: &mut PartitionCore, now: Now) {
        while self.copies.has_batches() && self.can_append() {
            let at = self.append_context(core, now);
            match self.copies.append_group(core, at) {
                Ok(()) => self.on_appended(core, now),
                Err(kind) => self.on_append_error(core, now, &kind),
            }
        }
        self.copies.release_memory(self.leader.safe_end());
    }

    /// Alternates between ordinary batches and groups of conditional ones, so that neither starves the other.
    pub(super) fn append_in_turns(&mut self, core: &mut PartitionCore, now: Now, tasks: &mut Vec<Task>) {
        loop {
            while self.can_append()
                && let Some((batch, check)) = self.conditional.decide_next(core)
            {
                self.on_condition_checked(core, now, batch, check);
            }
            if self.conditional.pauses_appends() {
                return;
            }
            let before = self.queued.len();
            self.append_queued(core, now);
            let has_had_turn = before == 0 || self.queued.len() < before;
            if !has_had_turn || !self.conditional.start_group(core, tasks) {
                return;
            }
        }
    }

    pub(super) fn on_condition_checked(
        &mut self,
        core: &mut PartitionCore,
        now: Now,
        next: ConditionalBatch,
        check: ConditionCheck<RequestError>,
    ) {
        match check {
            _ if has_stream_failed(&mut self.broken, &next.pending.reply) => {}
            ConditionCheck::Append => return self.append_conditional(core, now, next),
            ConditionCheck::Duplicate(original) => self.acknowledge_duplicate(core, next.pending, original),
            ConditionCheck::Conflict(conflict) => self.conditional.hold_conflict(core, next, conflict),
            ConditionCheck::Rejected(error) => self.refuse(next.pending, error.into()),
            ConditionCheck::LookupFailed(error) => self.refuse(next.pending, error),
        }
        self.conditional.finish_batch(None);
    }

    /// Appends a batch in a write of its own, because the next one is decided by the result.
    pub(super) fn append_conditional(
        &mut self,
        core: &mut PartitionCore,
        now: Now,
        mut next: ConditionalBatch,
    ) {
        let at = self.append_context(core, now);
        match core.log.append_in_place(std::slice::from_mut(&mut next.batch), at) {
            Ok(frames) => {
                self.conditional.finish_batch(Some(frames[0].base_offset));
                on_batch_appended(core, &mut self.waiters, &frames[0], &next.batch, next.pending);
                count_appended(core, &frames);
                self.on_appended(core, now);
            }
            Err(kind) => {
                self.conditional.put_back(next);
                self.on_append_error(core, now, &kind);
            }
        }
    }

    /// Appends as many queued batches as fit in one write, or replies to the first without appending it.
    pub(super) fn append_group(&mut self, core: &mut PartitionCore, now: Now) {
        let count = match self.check_queued(core) {
            Ok(count) => count,
            Err(first) => return self.reply_to_first(core, first),
        };
        let at = self.append_context(core, now);
        match core.log.append_in_place(&mut self.queued.make_contiguous()[..count], at) {
            Ok(frames) => {
                for frame in &frames {
                    let queued = self.queued.pop_front().expect("each frame has its batch");
                    on_batch_appended(core, &mut self.waiters, frame, &queued.batch, queued.pending);
                }
                count_appended(core, &frames);
                self.on_appended(core, now);
            }
            Err(kind) => self.on_append_error(core, now, &kind),
        }
        core.producers.clear_admitted();
    }

    pub(super) fn append_context(&self, core: &PartitionCore, now: Now) -> AppendContext {
        AppendContext {
            leader_epoch: self.leader.leader_epoch(),
            may_set_back: now.is_trusted,
            now: now.timestamp,
            high_watermark: self.leader.high_watermark(),
            timestamp_type: match core.config.timestamp_type {
                MessageTimestampType::CreateTime => TimestampType::CreateTime,
                MessageTimestampType::LogAppendTime => TimestampType::LogAppendTime,
            },
        }
    }

    /// Returns how many queued batches go into the next write, at least one, or why the first must not be
    /// appended. A later batch that must not be appended ends the group, so that replies stay in order.
    pub(super) fn check_queued(&mut self, core: &mut PartitionCore) -> Result<usize, NotAppended> {
        let bytes_max = core.append_bytes_max();
        let (mut bytes, mut count) = (0, 0);
        while let Some(QueuedBatch { batch, enlisted, pending }) = self.queued.get_mut(count) {
            bytes += batch.bytes.len();
            if count > 0 && bytes > bytes_max {
                break;
            }
            let checked = match has_stream_failed(&mut self.broken, &pending.reply) {
                true => Err(NotAppended::Dropped),
                false => admission::admit(core, batch, pending.unknown_producer, *enlisted),
            };
            match checked {
                Ok(()) => count += 1,
                Err(first) if count == 0 => return Err(first),
                Err(_) => break,
            }
        }
        Ok(count)
    }

    /// Replies to the first queued batch without appending it.
    pub(super) fn reply_to_first(&mut self, core: &mut PartitionCore, what: NotAppended) {
        let Some(QueuedBatch { pending, .. }) = self.queued.pop_front() else { return };
        match what {
            NotAppended::Dropped => {}
            NotAppended::Undecided => unreachable!("no batch is admitted before the first"),
            NotAppended::DuplicateMarker => self.acknowledge_at_log_end(core, pending),
            NotAppended::Refused(error) => self.refuse(pending, error),
            NotAppended::Duplicate(original) => self.acknowledge_duplicate(core, pending, original),
        }
    }

    /// Acknowledges a request once all that the log has now is committed.
    pub(super) fn acknowledge_at_log_end(&mut self, core: &PartitionCore, pending: PendingReply) {
        let ack = Ack {
            base_offset: core.log.end_offset(),
            append_time: Timestamp(0),
            leader_epoch: self.leader.leader_epoch(),
            log_start: core.log.start_offset(),
            replicas_on_disk: 0,
            chain: Chain::START,
        };
        self.waiters.queue_ack(pending, ack.base_offset, ack);
    }

    pub(super) fn acknowledge_duplicate(
        &mut self,
        core: &PartitionCore,
        pending: PendingReply,
        original: AppendedBatch,
    ) {
        core.metrics.duplicate_batches.increment(1);
        let ack = Ack {
            base_offset: original.base_offset,
            append_time: original.append_time,
            leader_epoch: original.leader_epoch,
            log_start: core.log.start_offset(),
            replicas_on_disk: 0,
            chain: original.chain,
        };
        self.waiters.queue_ack(pending, original.end(), ack);
    }

    pub(super) fn on_appended(&mut self, core: &mut PartitionCore, now: Now) {
        self.handle_input(core, now, LeaderInput::Appended { end: core.log.end_offset() });
        core.on_appended(now);
    }

    /// Handles a failed append whose batches are still queued.
    pub(super) fn on_append_error(&mut self, core: &mut PartitionCore, now: Now, kind: &AppendErrorKind) {
        match kind {
            AppendErrorKind::NoSpaceYet => self.awaits_space = true,
            AppendErrorKind::DiskFull | AppendErrorKind::Exhausted(_) | AppendErrorKind::TooManySegments => {
                core.on_shortage(kind);
                self.refuse_queued(core, &RequestError::from(kind));
            }
            AppendErrorKind::Poisoned(_) => self.handle_input(core, now, LeaderInput::SyncFailed),
            AppendErrorKind::Corrupt | AppendErrorKind::OffsetsExhausted => {
                self.refuse_queued(core, &RequestError::from(kind));
            }
        }
    }
}

impl Borrow<NewBatch> for QueuedBatch {
    fn borrow(&self) -> &NewBatch {
        &self.batch
    }
}

impl BorrowMut<NewBatch> for QueuedBatch {
    fn borrow_mut(&mut self) -> &mut NewBatch {
        &mut self.batch
    }
}

/// Records an appended batch in the producer state, and queues its acknowledgement.
#[inline]
fn on_batch_appended(
    core: &mut PartitionCore,
    waiters: &mut Waiters,
    frame: &FrameHeader,
    batch: &NewBatch,
    pending: PendingReply,
) {
    if let Some(parsed) = ProducerBatch::parse(&batch.header, &batch.bytes) {
        core.producers.record_for(pending.permit.owner, &parsed, frame);
    }
    let ack = Ack {
        base_offset: frame.base_offset,
        append_time: frame.append_time,
        leader_epoch: frame.leader_epoch,
        log_start: core.log.start_offset(),
        replicas_on_disk: 0,
        chain: frame.chain,
    };
    waiters.queue_ack(pending, frame.next_offset(), ack);
}

fn count_appended(core: &PartitionCore, frames: &[FrameHeader]) {
    core.metrics
        .appended_records
        .increment(frames.iter().map(|frame| u64::from(frame.last_offset_delta) + 1).sum());
    core.metrics.appended_bytes.increment(frames.iter().map(|frame| frame.frame_len() as u64).sum());
}
