//! Delivery results: one [`BatchCompletion`] per batch, shared by the [`Delivery`] of each record.

use std::future::Future;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker};

use quire_protocol::frame::Chain;
use quire_protocol::stream::Ack;
use quire_protocol::sync::lock;
use quire_protocol::topic_config::MessageTimestampType;
use quire_protocol::{LeaderEpoch, Offset, PartitionIndex, Timestamp};
use tracing::Span;

use super::SendError;
use super::caller::Callers;
use crate::telemetry::traces;

/// Where a record was appended, and how safe it is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecordMetadata {
    /// The topic.
    pub topic: Arc<str>,
    /// The partition.
    pub partition: PartitionIndex,
    /// The record's offset; [`Offset::MAX`] under [`Acks::None`](crate::Acks::None).
    pub offset: Offset,
    /// The record's timestamp as consumers will see it.
    pub timestamp: Timestamp,
    /// When the record was appended, by the leader's clock.
    pub append_time: Timestamp,
    /// The leader epoch in which the record was appended.
    pub leader_epoch: LeaderEpoch,
    /// The partition's chain up to and including the record's batch.
    pub chain: Chain,
    /// Replicas that have it on disk; 0 under `sync = interval`.
    pub replicas_on_disk: u32,
}

/// The future result of a record. Dropping it does not cancel the send.
#[derive(Debug)]
#[must_use = "a failure is seen only by awaiting this, or by flush"]
pub struct Delivery {
    completion: Arc<BatchCompletion>,
    index: u32,
    timestamp: Timestamp,
    waker: Option<usize>,
}

impl Delivery {
    /// Returns the delivery of the record that is number `index` of its batch.
    pub(super) fn new(completion: Arc<BatchCompletion>, index: u32, timestamp: Timestamp) -> Delivery {
        Delivery { completion, index, timestamp, waker: None }
    }

    /// Keeps the record's span open until its batch ends, also if this delivery is dropped.
    pub(super) fn attach_span(&self, span: Span) {
        let outcome = match &mut *lock(&self.completion.state) {
            State::Pending { spans, .. } => return spans.push((self.index, span)),
            State::Done(outcome) => outcome.clone(),
        };
        self.completion.record_in_span(&span, self.index, &outcome);
    }

    pub(super) fn into_batch(self) -> Arc<BatchCompletion> {
        self.completion
    }

    /// Returns the partition that the record goes to.
    pub fn partition(&self) -> PartitionIndex {
        self.completion.partition
    }
}

impl Future for Delivery {
    type Output = Result<RecordMetadata, SendError>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let delivery = self.get_mut();
        let outcome = delivery.completion.poll(context, &mut delivery.waker);
        outcome.map(|outcome| {
            outcome.map(|ack| delivery.completion.metadata(&ack, delivery.index, delivery.timestamp))
        })
    }
}

/// How a batch ended: with its acknowledgement, or with one error for all of its records.
pub(super) type BatchOutcome = Result<Ack, SendError>;

#[derive(Debug)]
pub(super) struct BatchCompletion {
    topic: Arc<str>,
    partition: PartitionIndex,
    timestamp_type: MessageTimestampType,
    state: Mutex<State>,
}

#[derive(Debug)]
enum State {
    /// Each span comes with its record's number in the batch.
    Pending {
        wakers: Vec<Waker>,
        spans: Vec<(u32, Span)>,
    },
    Done(BatchOutcome),
}

impl BatchCompletion {
    pub(super) fn new(
        topic: Arc<str>,
        partition: PartitionIndex,
        timestamp_type: MessageTimestampType,
    ) -> BatchCompletion {
        BatchCompletion {
            topic,
            partition,
            timestamp_type,
            state: Mutex::new(State::Pending { wakers: Vec::new(), spans: Vec::new() }),
        }
    }

    pub(super) fn is_done(&self) -> bool {
        matches!(*lock(&self.state), State::Done(_))
    }

    /// Returns whether the batch was delivered; `None` until it has ended.
    pub(super) fn result(&self) -> Option<Result<(), SendError>> {
        match &*lock(&self.state) {
            State::Pending { .. } => None,
            State::Done(outcome) => Some(outcome.clone().map(drop)),
        }
    }

    /// Ends the batch. Only the first outcome counts.
    fn complete(&self, outcome: BatchOutcome) {
        let mut state = lock(&self.state);
        if let State::Pending { wakers, spans } = &mut *state {
            let wakers = std::mem::take(wakers);
            let spans = std::mem::take(spans);
            *state = State::Done(outcome.clone());
            drop(state);
            spans.into_iter().for_each(|(index, span)| self.record_in_span(&span, index, &outcome));
            wakers.into_iter().for_each(Waker::wake);
        }
    }

    fn record_in_span(&self, span: &Span, index: u32, outcome: &BatchOutcome) {
        match outcome {
            Ok(ack) => {
                traces::record_offset(span, self.partition, self.metadata(ack, index, Timestamp::NONE).offset)
            }
            Err(error) => traces::record_error(span, error),
        }
    }

    /// Resolves when the batch has ended.
    pub(super) async fn wait_until_done(&self) {
        let mut waker = None;
        std::future::poll_fn(|context| self.poll(context, &mut waker).map(|_| ())).await;
    }

    /// Polls for the batch's outcome; `slot` identifies this caller's entry in the list of wakers.
    fn poll(&self, context: &mut Context<'_>, slot: &mut Option<usize>) -> Poll<BatchOutcome> {
        match &mut *lock(&self.state) {
            State::Done(outcome) => Poll::Ready(outcome.clone()),
            State::Pending { wakers, .. } => {
                match slot.and_then(|slot| wakers.get_mut(slot)) {
                    Some(waker) => waker.clone_from(context.waker()),
                    None => {
                        *slot = Some(wakers.len());
                        wakers.push(context.waker().clone());
                    }
                }
                Poll::Pending
            }
        }
    }

    pub(super) fn metadata(&self, ack: &Ack, index: u32, timestamp: Timestamp) -> RecordMetadata {
        RecordMetadata {
            topic: Arc::clone(&self.topic),
            partition: self.partition,
            offset: ack.base_offset.checked_add(index.into()).unwrap_or(Offset::MAX),
            timestamp: match self.timestamp_type {
                MessageTimestampType::CreateTime => timestamp,
                MessageTimestampType::LogAppendTime => ack.append_time,
            },
            append_time: ack.append_time,
            leader_epoch: ack.leader_epoch,
            chain: ack.chain,
            replicas_on_disk: ack.replicas_on_disk,
        }
    }
}

/// The only handle that completes a batch. Dropping it, as in a panic, fails the batch with an unknown outcome.
#[derive(Debug)]
pub(super) struct Completer {
    completion: Arc<BatchCompletion>,
    pub callers: Callers,
}

impl Completer {
    pub(super) fn new(completion: BatchCompletion) -> Completer {
        Completer { completion: Arc::new(completion), callers: Callers::default() }
    }

    pub(super) fn completion(&self) -> &Arc<BatchCompletion> {
        &self.completion
    }

    pub(super) fn complete(self, outcome: BatchOutcome) {
        self.completion.complete(outcome);
    }
}

impl Drop for Completer {
    fn drop(&mut self) {
        if !self.completion.is_done() {
            self.completion.complete(Err(SendError::Closed.with_unknown_outcome()));
        }
    }
}

/// Returns the placeholder acknowledgement for `Acks::None`.
pub(super) fn placeholder_ack() -> Ack {
    Ack {
        base_offset: Offset::MAX,
        append_time: Timestamp::NONE,
        leader_epoch: LeaderEpoch(0),
        log_start: Offset::ZERO,
        replicas_on_disk: 0,
        chain: Chain::START,
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    fn test_completion(timestamp_type: MessageTimestampType) -> Arc<BatchCompletion> {
        Arc::new(BatchCompletion::new("t".into(), PartitionIndex(3), timestamp_type))
    }

    fn test_ack() -> Ack {
        Ack { base_offset: Offset(100), append_time: Timestamp(77), replicas_on_disk: 1, ..placeholder_ack() }
    }

    #[test]
    fn records_of_one_batch_share_its_outcome_and_differ_in_their_offset() {
        let shared = test_completion(MessageTimestampType::CreateTime);
        let mut first = Delivery::new(Arc::clone(&shared), 0, Timestamp(5));
        let mut third = Delivery::new(Arc::clone(&shared), 2, Timestamp(6));
        assert!((&mut first).now_or_never().is_none());
        shared.complete(Ok(test_ack()));
        shared.complete(Err(SendError::Closed));
        let first = (&mut first).now_or_never().expect("done").expect("acknowledged");
        let third = (&mut third).now_or_never().expect("done").expect("acknowledged");
        assert_eq!((first.offset, first.timestamp), (Offset(100), Timestamp(5)));
        assert_eq!((third.offset, third.timestamp), (Offset(102), Timestamp(6)));
    }

    #[test]
    fn under_log_append_time_the_brokers_clock_counts() {
        let shared = test_completion(MessageTimestampType::LogAppendTime);
        shared.complete(Ok(test_ack()));
        let metadata = Delivery::new(shared, 0, Timestamp(5)).now_or_never().expect("done").expect("ok");
        assert_eq!(metadata.timestamp, Timestamp(77));
    }

    #[test]
    fn dropped_completer_fails_the_batch() {
        let completer = Completer::new(BatchCompletion::new(
            "t".into(),
            PartitionIndex(0),
            MessageTimestampType::CreateTime,
        ));
        let delivery = Delivery::new(Arc::clone(completer.completion()), 0, Timestamp(0));
        drop(completer);
        assert_eq!(delivery.now_or_never().expect("done"), Err(SendError::Closed.with_unknown_outcome()));
    }

    #[tokio::test]
    async fn every_waiter_is_woken() {
        let shared = test_completion(MessageTimestampType::CreateTime);
        let waiters: Vec<_> = (0..5)
            .map(|index| tokio::spawn(Delivery::new(Arc::clone(&shared), index, Timestamp(0))))
            .collect();
        tokio::task::yield_now().await;
        shared.complete(Ok(test_ack()));
        for (index, waiter) in waiters.into_iter().enumerate() {
            let metadata = waiter.await.expect("no panic").expect("acknowledged");
            assert_eq!(metadata.offset, Offset(100 + index as u64));
        }
    }
}
