//! Produce replies that are not due yet, in sending order.
//!
//! A stream's replies are sent in batch order. Its batches share one `acks`, so one queue per `acks` keeps
//! that order. Errors queue too: each means that the client's oldest batch in flight was not appended.

use std::collections::VecDeque;

use quire_engine::producer::UnknownProducerPolicy;
use quire_protocol::stream::{Ack, Acks};
use quire_protocol::{Offset, limits};

use crate::error::RequestError;
use crate::request::Permit;
use crate::request::reply::{ProduceReply, Reply};

/// A batch's reply channel, and the memory that it holds.
#[derive(Debug)]
pub(crate) struct PendingReply {
    pub(crate) acks: Acks,
    pub(crate) has_producer_id: bool,
    pub(crate) unknown_producer: UnknownProducerPolicy,
    pub(crate) reply: Reply,
    pub(crate) permit: Permit,
}

impl PendingReply {
    /// Whether the producer sends the batch again after an error, and no leader would recognize it.
    pub(crate) fn is_duplicated_by_retry(&self) -> bool {
        !self.has_producer_id && self.acks != Acks::None
    }

    fn send(self, reply: ProduceReply) {
        self.reply.send(reply);
    }
}

#[derive(Debug)]
struct Waiter {
    pending: PendingReply,
    outcome: AppendResult,
}

impl Waiter {
    fn is_due(&self, safe_end: Offset) -> bool {
        match self.outcome {
            AppendResult::Appended { end, .. } => end <= safe_end,
            AppendResult::Refused(_) => true,
        }
    }
}

#[derive(Debug)]
enum AppendResult {
    /// An acknowledgement that is sent once all records before `end` meet the producer's `acks`.
    Appended { end: Offset, ack: Ack },
    /// An error that is sent once all earlier replies have been sent.
    Refused(RequestError),
}

/// The offsets that decide which replies are due.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SafeOffsets {
    /// The high watermark, up to which batches with `acks = all` are acknowledged.
    pub(crate) high_watermark: Offset,
    /// The end of what is safe on the leader.
    pub(crate) leader: Offset,
    /// The end up to which batches with `acks = leader` are acknowledged. It is below `leader` only during a handover.
    pub(crate) leader_acks: Offset,
    /// The log start offset, which every acknowledgement carries.
    pub(crate) log_start: Offset,
}

/// One partition's pending replies.
#[derive(Debug, Default)]
pub(crate) struct Waiters {
    all: VecDeque<Waiter>,
    leader: VecDeque<Waiter>,
    /// How many at the front of `all` have released their memory.
    released: usize,
    /// The end of the last batch with `acks = leader`.
    leader_queued_end: Offset,
    /// No batch with `acks = leader` beyond this offset was acknowledged.
    pub(crate) leader_acknowledged_end: Offset,
}

impl Waiters {
    pub(crate) fn is_empty(&self) -> bool {
        self.all.is_empty() && self.leader.is_empty()
    }

    /// Returns the end of the last unacknowledged batch that a retry would duplicate.
    pub(crate) fn end_duplicated_by_retry(&self) -> Offset {
        let ends = self.all.iter().chain(&self.leader).filter_map(|waiter| match waiter.outcome {
            AppendResult::Appended { end, .. } if waiter.pending.is_duplicated_by_retry() => Some(end),
            _ => None,
        });
        ends.max().unwrap_or_default()
    }

    /// Queues the acknowledgement of a batch that ends at `end`. With `acks = none` there is none.
    #[inline]
    pub(crate) fn queue_ack(&mut self, pending: PendingReply, end: Offset, ack: Ack) {
        if pending.acks == Acks::Leader {
            self.leader_queued_end = self.leader_queued_end.max(end);
        }
        if let Some(queue) = self.queue_for_acks(pending.acks) {
            queue.push_back(Waiter { pending, outcome: AppendResult::Appended { end, ack } });
        }
    }

    /// Rejects a batch. The error is queued only if its own stream has pending replies, because those of
    /// other streams may never be due.
    pub(crate) fn queue_error(&mut self, pending: PendingReply, error: RequestError) {
        match self.queue_for_acks(pending.acks) {
            Some(queue)
                if !queue.iter().any(|waiter| waiter.pending.reply.is_same_stream(&pending.reply)) =>
            {
                pending.send(Err(error));
            }
            Some(queue) => queue.push_back(Waiter { pending, outcome: AppendResult::Refused(error) }),
            None => pending.send(Err(error)),
        }
    }

    /// Sends every reply that is due. `replicas_on_disk` counts the replicas that synced up to an offset.
    pub(crate) fn send_due_replies(&mut self, safe: SafeOffsets, replicas_on_disk: impl Fn(Offset) -> u32) {
        let before = self.all.len();
        send_due_replies(&mut self.all, safe.high_watermark, safe.log_start, &replicas_on_disk);
        send_due_replies(&mut self.leader, safe.leader_acks, safe.log_start, &replicas_on_disk);
        self.leader_acknowledged_end =
            self.leader_acknowledged_end.max(self.leader_queued_end.min(safe.leader_acks));
        self.released = self.released.saturating_sub(before - self.all.len());
        self.release_memory(safe.leader);
    }

    /// Releases the memory of batches that are on this broker's disk. Otherwise a partition that waits for
    /// its followers would take the memory of all other partitions.
    fn release_memory(&mut self, safe_end: Offset) {
        while self.released < limits::REPLICATING_BATCHES_MAX
            && let Some(waiter) = self.all.get_mut(self.released).filter(|waiter| waiter.is_due(safe_end))
        {
            drop(std::mem::take(&mut waiter.pending.permit));
            self.released += 1;
        }
    }

    /// Fails all replies: appended batches get `error`, and rejected ones their own.
    pub(crate) fn fail(&mut self, error: &RequestError) {
        self.released = 0;
        for Waiter { pending, outcome } in self.all.drain(..).chain(self.leader.drain(..)) {
            pending.send(Err(match outcome {
                AppendResult::Appended { .. } => error.clone(),
                AppendResult::Refused(error) => error,
            }));
        }
    }

    fn queue_for_acks(&mut self, acks: Acks) -> Option<&mut VecDeque<Waiter>> {
        match acks {
            Acks::All => Some(&mut self.all),
            Acks::Leader => Some(&mut self.leader),
            Acks::None => None,
        }
    }
}

fn send_due_replies(
    queue: &mut VecDeque<Waiter>,
    safe_end: Offset,
    log_start: Offset,
    replicas_on_disk: &impl Fn(Offset) -> u32,
) {
    while let Some(Waiter { pending, outcome }) = queue.pop_front_if(|waiter| waiter.is_due(safe_end)) {
        pending.send(match outcome {
            AppendResult::Appended { end, ack } => {
                Ok(Ack { log_start, replicas_on_disk: replicas_on_disk(end), ..ack })
            }
            AppendResult::Refused(error) => Err(error),
        });
    }
}

#[cfg(test)]
mod tests {
    use quire_base::budget::Budget;
    use quire_protocol::frame::Chain;
    use quire_protocol::{LeaderEpoch, Timestamp};
    use tokio::sync::mpsc;

    use super::*;

    #[test]
    fn batches_that_wait_for_other_replicas_hold_no_memory_up_to_a_limit() {
        let count = limits::REPLICATING_BATCHES_MAX as u64 + 5;
        let budget = Budget::new(1 << 20, 1 << 20);
        let (account, (reply, replies)) = (budget.open_account("a"), mpsc::channel(count as usize));
        let mut waiters = Waiters::default();
        for offset in 0..count {
            let permit = account.try_reserve(1).expect("there is room").into();
            let base_offset = Offset(offset);
            let log_start = Offset::ZERO;
            let ack = Ack {
                base_offset,
                append_time: Timestamp(0),
                log_start,
                replicas_on_disk: 0,
                leader_epoch: LeaderEpoch(1),
                chain: Chain::START,
            };
            waiters.queue_ack(
                PendingReply {
                    acks: Acks::All,
                    has_producer_id: false,
                    unknown_producer: UnknownProducerPolicy::Reject,
                    reply: reply.clone().into(),
                    permit,
                },
                Offset(offset + 1),
                ack,
            );
        }
        let mut at = |high_watermark, leader| {
            let high_watermark = Offset(high_watermark);
            let leader = Offset(leader);
            let safe = SafeOffsets { high_watermark, leader, leader_acks: leader, log_start: Offset::ZERO };
            waiters.send_due_replies(safe, |_| 1);
            (replies.len(), budget.used() as u64)
        };
        assert_eq!([at(0, 10), at(0, count), at(3, count)], [(0, count - 10), (0, 5), (3, 2)]);
    }
}
