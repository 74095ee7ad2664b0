//! A group consumer whose offsets are committed by transactions.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use quire_protocol::rpc::control::{self, request, response};
use quire_protocol::{ErrorCode, TopicPartition};
use tokio::sync::oneshot;

use crate::client::Client;
use crate::connection::broker_error;
use crate::consumer::{ConsumeError, ConsumedRecord};
use crate::error::Error;
use crate::retry::{Jitter, Retry};
use crate::telemetry::slow_warning::Outage;

use super::batch::OpenBatch;
use super::commits::Offsets;
use super::coordinator::wrong_response_error;
use super::membership::Incarnation;
use super::preparing::fetch_committed;
use super::task::{Command, Event};
use super::{GroupConsumer, encode_offset};

/// The part of a consumer's state that only transactions read.
#[derive(Debug)]
pub(super) struct TransactionalState {
    /// Whether transactions commit the offsets. The consumer then commits no gaps by itself.
    pub is_used: bool,
    /// The incarnation in which the partitions were assigned. A member that rejoins must not commit what it read before.
    pub incarnation: Incarnation,
    /// Whether a partition was taken away or truncated with returned records that no transaction has offsets for.
    has_lost_records: bool,
    /// Whether the last transaction that took offsets has committed. `None` if none has taken any since the last seek.
    is_committed: Option<Arc<AtomicBool>>,
    /// Whether the current record belongs to the next transaction.
    pub excludes_current: bool,
    retry_timeout: Duration,
}

/// The next thing that a consume-transform-produce loop must handle.
#[derive(Debug)]
pub(crate) enum TransformEvent {
    Record(ConsumedRecord),
    Error(ConsumeError),
    /// The commit interval has passed, or a partition with processed records was lost.
    CommitDue,
    /// The group waits for [`GroupConsumer::complete_revocation`].
    Revoking(Revocation),
}

/// Partitions that the member keeps until their transaction has ended.
#[derive(Debug)]
pub(crate) struct Revocation(Incarnation, BTreeSet<TopicPartition>);

impl TransactionalState {
    pub(super) fn new(retry_timeout: Duration) -> TransactionalState {
        TransactionalState {
            is_used: false,
            incarnation: 0,
            has_lost_records: false,
            is_committed: None,
            excludes_current: false,
            retry_timeout,
        }
    }
}

impl GroupConsumer {
    /// Continues at the group's committed offsets, so that the records of an aborted transaction are returned again. Waits while an
    /// open transaction has offsets for one of the partitions.
    ///
    /// # Errors
    /// If the offsets cannot be fetched within the retry timeout. The consumer then stays where it is.
    pub async fn seek_to_committed(&mut self) -> Result<(), Error> {
        let ids: Vec<_> = self.assigned.ids().collect();
        let mut positions = Vec::with_capacity(ids.len());
        let mut deleted = BTreeSet::new();
        // An empty list would fetch the whole group's offsets.
        if !ids.is_empty() {
            let time_max = self.transactional.retry_timeout;
            let committed = fetch_committed(&self.coordinator, time_max, ids.clone()).await?;
            for id in ids {
                let Some(stored) = committed.get(&id) else {
                    if self.is_deleted(id).await? {
                        deleted.insert(id);
                        continue;
                    }
                    let message = format!(
                        "group \"{}\" has no committed offset to go back to in partition {}: start a new consumer",
                        self.group(),
                        id.partition
                    );
                    return Err(Error::broker(ErrorCode::NotPossible, message));
                };
                positions.push((id, stored.reached));
            }
        }
        for (id, reached) in positions {
            self.forget_unfinished(id);
            self.assigned.rewind_to_divergence(id, reached);
        }
        // If the topic is undeleted before the group revokes these partitions, they must start at their committed offsets.
        if !deleted.is_empty() {
            self.revoke(&deleted, false);
            self.send_command(Command::TakeAgain(self.transactional.incarnation, deleted));
        }
        self.open_batch = OpenBatch::default();
        self.current.clear();
        self.processed.clear();
        self.deferred_error = None;
        (self.transactional.has_lost_records, self.transactional.is_committed) = (false, None);
        Ok(())
    }

    /// Returns whether the topic of an assigned partition was deleted. The group reports no offsets of such a topic.
    async fn is_deleted(&mut self, id: TopicPartition) -> Result<bool, Error> {
        let known = self.assigned.topic_of(id).expect("the partition is assigned");
        match self.coordinator.client().metadata().topic_since(&known.name, Instant::now()).await {
            Err(error) if error.code() == Some(ErrorCode::UnknownTopic) => Ok(true),
            current => Ok(current?.id != id.topic),
        }
    }

    /// Leaves all commits to transactions from now on. The commit timer keeps its interval.
    pub(crate) fn commit_by_transactions(&mut self) {
        (self.is_manual, self.transactional.is_used) = (true, true);
    }

    /// Sets whether transactions commit only the records before the current one.
    pub(crate) fn exclude_current_record(&mut self, is_excluded: bool) {
        self.transactional.excludes_current = is_excluded;
    }

    /// Takes the positions after all returned records, and after the gaps that follow them, for the transaction that has this flag.
    pub(crate) fn take_transaction_offsets(
        &mut self,
        is_committed: &Arc<AtomicBool>,
    ) -> Result<Offsets, Error> {
        if !self.is_manual || self.acks.is_some() {
            let why = "a consumer whose offsets a transaction commits needs commit_manually, and no commit_acknowledged";
            return Err(Error::InvalidRequest(why.into()));
        }
        self.transactional.is_used = true;
        let was_aborted =
            |last: &Arc<AtomicBool>| !Arc::ptr_eq(last, is_committed) && !last.load(Ordering::Relaxed);
        // After an abort, newer offsets would skip the aborted records, and a repeat of those records would commit no offsets.
        if self.transactional.is_committed.as_ref().is_some_and(was_aborted) {
            let why = "an earlier transaction has not committed this consumer's offsets: call seek_to_committed after every abort";
            return Err(Error::InvalidRequest(why.into()));
        }
        if self.transactional.has_lost_records {
            return Err(self.lost_records_error());
        }
        if !self.transactional.excludes_current {
            self.mark_processed();
        }
        let mut offsets = self.take_gaps();
        offsets.append(&mut self.processed);
        if !offsets.is_empty() {
            self.transactional.is_committed = Some(Arc::clone(is_committed));
        }
        Ok(offsets)
    }

    /// Adds offsets to a transaction, with the member's current epoch, and retries for the consumer's retry timeout.
    pub(crate) async fn send_transaction_offsets(
        &mut self,
        client: &Client,
        transactional_id: &str,
        producer: control::TransactionProducer,
        offsets: Offsets,
    ) -> Result<(), Error> {
        let started = Instant::now();
        let mut outage = Outage::default();
        let mut retry = Retry::new(client.brokers().config().backoff, Jitter::from_entropy());
        loop {
            let request = control::CommitTransactionOffsetsRequest {
                transactional_id: transactional_id.to_owned(),
                producer: Some(producer),
                group: self.group().to_owned(),
                member: self.member.to_string(),
                member_epoch: self.member_epoch().await?,
                offsets: offsets.iter().map(|(id, reached)| encode_offset(*id, *reached)).collect(),
            };
            let what = "commit offsets in a transaction";
            let sent =
                self.coordinator.send_unless_fenced(what, request::Body::CommitTransactionOffsets(request));
            let error = match sent.await {
                // An offset that goes back fails too: another member has processed these records.
                Ok(response::Body::CommitTransactionOffsets(response)) => {
                    match response.errors.iter().find(|error| error.code != 0) {
                        // The topic was deleted. The member continues with its other topics after the abort.
                        Some(error) if error.error_code() == ErrorCode::UnknownPartition => {
                            self.lost_records_error()
                        }
                        Some(error) => broker_error(error, ""),
                        // A member that rejoins keeps its epoch, and may have looked up its start before these offsets arrived.
                        None => return self.member_epoch().await.map(drop),
                    }
                }
                Ok(_) => wrong_response_error(what),
                Err(error) => error,
            };
            let due = retry.failed(Instant::now());
            if !error.is_retriable() || due.duration_since(started) > self.transactional.retry_timeout {
                return Err(fenced_if_ended(error));
            }
            if outage.on_failure(Instant::now()) {
                tracing::warn!(group = self.group(), %error, "offsets cannot be added to the transaction; retrying");
            }
            tokio::time::sleep_until(due.into()).await;
        }
    }

    /// Like [`GroupConsumer::poll_record`], but reports a revocation before it releases the partitions.
    pub(crate) fn poll_transform_event(&mut self, context: &mut Context<'_>) -> Poll<TransformEvent> {
        self.mark_processed();
        let mut now = Instant::now();
        self.polls.record_poll(now);
        std::task::ready!(self.time_slice.poll_proceed(context, now));

        while let Poll::Ready(event) = self.poll_event(context) {
            match event {
                Event::Release(incarnation, ids) => {
                    return Poll::Ready(TransformEvent::Revoking(Revocation(incarnation, ids)));
                }
                event => self.on_event(event),
            }
            // The application's listeners may have taken long.
            now = Instant::now();
        }
        if let Some(failure) = &self.failure {
            return Poll::Ready(TransformEvent::Error(failure.clone().into()));
        }
        if self.transactional.has_lost_records || self.commit_timer.poll(context) {
            return Poll::Ready(TransformEvent::CommitDue);
        }

        let polled = if self.may_be_fenced(now) { Poll::Pending } else { self.poll_fetched(context) };
        if polled.is_pending() {
            if self.has_read_range()
                && let Poll::Ready(end) = self.poll_range_committed(context)
            {
                return Poll::Ready(TransformEvent::Error(end));
            }
            self.start_waiting(context);
        }
        let polled = polled.map_ok(|fetched| self.deliver(fetched));
        polled.map(|polled| polled.map_or_else(TransformEvent::Error, TransformEvent::Record))
    }

    pub(crate) fn complete_revocation(&mut self, Revocation(incarnation, ids): Revocation) {
        self.release(incarnation, ids);
    }

    /// Notes whether these partitions have returned records whose offsets cannot be committed any more.
    pub(super) fn note_lost_records(&mut self, ids: &BTreeSet<TopicPartition>) {
        self.transactional.has_lost_records |= ids.iter().any(|id| self.processed.contains_key(id));
    }

    async fn member_epoch(&mut self) -> Result<i32, Error> {
        let (reply, replied) = oneshot::channel();
        self.send_command(Command::Epoch(self.transactional.incarnation, reply));
        replied.await.ok().flatten().ok_or_else(|| self.lost_records_error())
    }

    fn lost_records_error(&self) -> Error {
        let message = format!(
            "the transaction has input from a partition that this member of group \"{}\" has lost, or that was truncated or deleted",
            self.group()
        );
        Error::broker(ErrorCode::FencedMemberEpoch, message)
    }
}

/// The group reports an invalid state if a timeout's marker overtakes the offsets. A moment later it would report a fenced epoch, after
/// which the work can be repeated.
fn fenced_if_ended(error: Error) -> Error {
    match error {
        Error::Broker { code: ErrorCode::NotPossible, message, .. } => {
            Error::broker(ErrorCode::FencedProducerEpoch, message)
        }
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use quire_protocol::transaction::TransactionErrorKind;

    use super::*;
    use crate::TransactionError;

    /// KAFKA-20785: a commit that races the timeout must not end the program.
    #[test]
    fn offsets_that_race_the_timeout_abort_retriably() {
        let is_retriable = |code| {
            TransactionError::Aborted(fenced_if_ended(Error::broker(code, "rejected")).into()).is_retriable()
        };
        assert!(is_retriable(TransactionErrorKind::InvalidState.code()));
        assert!(!is_retriable(ErrorCode::NotAuthorized));
    }
}
