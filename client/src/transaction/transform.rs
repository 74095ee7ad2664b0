//! The consume-transform-produce loop: each transaction holds the output of some records and the offsets after them.

use std::ops::ControlFlow;
use std::pin::pin;
use std::task::Poll;
use std::time::{Duration, Instant};

use crate::consumer::{ConsumeError, ConsumedRecord, RecordPosition};
use crate::error::Error;
use crate::group::{GroupConsumer, GroupConsumerBuilder, Revocation, TransformEvent};

use super::error::is_transient;
use super::pace::{AbortedRecords, Pace};
use super::stop::{STOP_TIME_MAX, Stop};
use super::{State, Transaction, TransactionError, TransactionalProducer};

/// The pause before a failed start is repeated. The start itself has retried for the delivery timeout.
const START_RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// Why [`TransactionalProducer::transform`] ended. Records whose transaction did not commit are processed again at the next start.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TransformError<E> {
    /// The handler returned this error, and its transaction was aborted. [`TransactionalProducer::failed_record`] returns the position
    /// of its record.
    #[error("the handler failed: {0}")]
    Handler(E),
    /// The consumer cannot continue.
    #[error(transparent)]
    Consume(#[from] ConsumeError),
    /// The producer is fenced, a broker rejects the output permanently, or the last commit failed.
    #[error(transparent)]
    Transaction(#[from] TransactionError),
    /// One record has taken too long twice, the second time in a transaction of its own.
    #[error("the record at {record} took {took:.1?}, but may take only {limit:?}: raise {setting}")]
    #[non_exhaustive]
    RecordTooSlow {
        /// The record.
        record: RecordPosition,
        /// The handler's time for it.
        took: Duration,
        /// The time that the setting allows.
        limit: Duration,
        /// The setting that it exceeds, in words.
        setting: &'static str,
    },
    /// The loop has run until it was stopped, but it has skipped deleted or unreadable records. This is the first such error.
    #[error("the transform has skipped records: {0}")]
    Skipped(ConsumeError),
}

/// Why the loop ends a transaction.
enum Boundary {
    CommitDue,
    Revoking(Revocation),
    /// This record needs a transaction of its own.
    BeforeRecord(ConsumedRecord),
    Stop,
}

/// The input of a running transform.
struct TransformInput<'a, S> {
    consumer: GroupConsumer,
    stop: Stop<'a, S>,
    pace: Pace,
    /// The first error after which the loop continued without some records.
    skipped: Option<ConsumeError>,
}

/// The records that the handler has received in one transaction.
#[derive(Default)]
struct HandledRecords {
    count: u64,
    started_at: Option<Instant>,
    last: Option<RecordPosition>,
}

impl TransactionalProducer {
    /// Passes each record of the group to `handler`, and commits the handler's output together with the record's offset, until `stop`
    /// resolves or the input's [range](crate::ConsumerBuilder::group) is processed. Committed readers of the output see each record's
    /// output **exactly once**.
    ///
    /// The loop commits at the consumer's [`commit_interval`](GroupConsumerBuilder::commit_interval), before it gives partitions
    /// up, and when it stops. After an abort or a lost partition it goes back to the committed offsets, so the handler may get a
    /// record again: only its output in the transaction is undone. Errors after which the consumer continues are logged.
    /// If one of them has skipped records, the loop returns [`TransformError::Skipped`] when it is stopped.
    ///
    /// If a transaction outlasts its timeout or the group's poll interval, the loop repeats its records in smaller transactions, and the
    /// last of them alone. It waits while the cluster is down, also at its start.
    ///
    /// End the loop with `stop`. It then finishes the current record, and waits for brokers for at most 25 s. Dropping the future instead
    /// aborts the open transaction, or cancels its [`Transaction::commit`]. Neither loses or repeats output.
    ///
    /// Inside `tokio::spawn`, write the handler as `async move |record, transaction|`. The compiler cannot prove that a handler which
    /// borrows is `Send`, and reports "implementation of `Send` is not general enough".
    ///
    /// ```no_run
    /// # async fn run(client: quire_client::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// # use quire_client::Record;
    /// let mut producer = client.producer().transactional("upper-1").start().await?;
    /// let input = client.consumer().group("upper").topics(["words"]);
    /// producer
    ///     .transform(input, std::future::pending(), async |record, transaction| {
    ///         let word = record.value.unwrap_or_default().to_ascii_uppercase();
    ///         transaction.enqueue("loud-words", Record::from_value(word)).await
    ///     })
    ///     .await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// See [`TransformError`]. The consumer must not have manual or acknowledged commits, and its commit interval must be shorter than
    /// the transaction timeout.
    pub async fn transform<E>(
        &mut self,
        mut input: GroupConsumerBuilder,
        stop: impl Future<Output = ()>,
        mut handler: impl AsyncFnMut(ConsumedRecord, &Transaction<'_>) -> Result<(), E>,
    ) -> Result<(), TransformError<E>> {
        self.check_input(&input)?;
        self.failed_record = None;
        let stop = pin!(stop);
        let mut stop = Stop::new(stop);
        let Some(started) = stop.cancel(Box::pin(self.wait_for_cluster(&mut input))).await else {
            return Ok(());
        };
        started?;

        let pace = Pace::new(self.timeout, input.configured_poll_interval());
        let mut input = TransformInput { consumer: input.build()?, stop, pace, skipped: None };
        input.consumer.commit_by_transactions();
        let ended = self.run_transactions(&mut input, &mut handler).await;

        // The next owner of the partitions waits for an open transaction.
        let aborted = if ended.is_err() { input.stop.limit(self.finish_abort()).await } else { None };
        if let Err(error) = input.consumer.leave().await {
            tracing::warn!(%error, "the group has not confirmed the leaving, and waits for the session to end");
        }
        match aborted {
            Some(Err(fenced @ TransactionError::Fenced { .. })) => Err(fenced.into()),
            _ => ended.and(input.skipped.map(TransformError::Skipped).map_or(Ok(()), Err)),
        }
    }

    /// Returns the record for which the handler failed, if the last [`transform`](TransactionalProducer::transform) has ended with
    /// [`TransformError::Handler`]. The log names that record too.
    pub fn failed_record(&self) -> Option<&RecordPosition> {
        self.failed_record.as_ref()
    }

    /// Checks the topics, and makes the producer ready for a transaction. Waits for as long as the cluster is down.
    async fn wait_for_cluster<E>(
        &mut self,
        input: &mut GroupConsumerBuilder,
    ) -> Result<(), TransformError<E>> {
        input.check_topics(Duration::MAX).await?;
        input.resolve_range(Duration::MAX).await?;
        loop {
            match self.prepare_transaction().await {
                Err(error) if error.is_retriable() || self.waits_for_cancelled_commit(&error) => {
                    tracing::warn!(transactional_id = self.transactional_id(), %error, "the transform cannot start yet");
                }
                prepared => return Ok(prepared?),
            }
            tokio::time::sleep(START_RETRY_INTERVAL).await;
        }
    }

    /// Returns whether `error` is from an outage that keeps a cancelled commit from completing.
    fn waits_for_cancelled_commit(&self, error: &TransactionError) -> bool {
        matches!(self.state, State::Committing(_))
            && matches!(error, TransactionError::OutcomeUnknown(cause) if cause.is_retriable())
    }

    fn check_input(&self, input: &GroupConsumerBuilder) -> Result<(), ConsumeError> {
        input.check_own_loop_settings()?;
        let why = match input.configured_commit_interval() {
            Some(interval) if interval >= self.timeout => format!(
                "the commit interval of {interval:?} must be shorter than the transaction timeout of {:?}",
                self.timeout
            ),
            _ if input.has_custom_commits() => {
                "transform commits the offsets: remove commit_manually and commit_acknowledged".to_owned()
            }
            _ if input.has_start_offsets() => {
                "transform starts at the offsets of its transactions: remove start_offsets".to_owned()
            }
            _ => return Ok(()),
        };
        Err(ConsumeError::InvalidSettings(why))
    }

    async fn run_transactions<E>(
        &mut self,
        input: &mut TransformInput<'_, impl Future<Output = ()>>,
        handler: &mut impl AsyncFnMut(ConsumedRecord, &Transaction<'_>) -> Result<(), E>,
    ) -> Result<(), TransformError<E>> {
        let mut first_record = None;
        loop {
            let mut transaction = self.transaction().await?;
            let mut handled = HandledRecords::default();
            let boundary =
                match input.process_records(&transaction, first_record.take(), &mut handled, handler).await {
                    Ok(boundary) => boundary,
                    Err(error) => {
                        drop(transaction);
                        if let (TransformError::Handler(_), Some(record)) = (&error, handled.last) {
                            tracing::error!(
                                transactional_id = self.transactional_id(),
                                "the handler failed at {record}"
                            );
                            self.failed_record = Some(record);
                        }
                        return Err(error);
                    }
                };
            let handler_time = handled.elapsed();

            let TransformInput { consumer, stop, pace, .. } = input;
            consumer.exclude_current_record(matches!(boundary, Boundary::BeforeRecord(_)));
            let commit = async {
                // The commit reports a failure of the offsets.
                let _ = transaction.commit_offsets(consumer).await;
                transaction.commit().await
            };
            let committed = match stop.limit(commit).await {
                Some(committed) => stop.limit(self.repeat_unknown_commit(committed)).await,
                None => None,
            };
            let committed = committed.unwrap_or_else(|| Err(self.stop_timeout_error()));
            if stop.is_requested() || matches!(boundary, Boundary::Stop) {
                return Ok(committed?);
            }

            match boundary {
                Boundary::Revoking(revocation) => consumer.complete_revocation(revocation),
                Boundary::BeforeRecord(record) if committed.is_ok() => first_record = Some(record),
                _ => {}
            }
            let Err(error) = committed else {
                pace.on_commit(handled.count, handled.last.as_ref());
                continue;
            };
            if error.is_retriable() {
                handled.report_abort(pace, handler_time, &error)?;
            }
            match stop.cancel(self.go_back(consumer, error.clone())).await {
                Some(result) => result?,
                None => return Err(error.into()),
            }
        }
    }

    async fn repeat_unknown_commit(
        &mut self,
        mut committed: Result<(), TransactionError>,
    ) -> Result<(), TransactionError> {
        while let Err(TransactionError::OutcomeUnknown(cause)) = &committed
            && cause.is_retriable()
        {
            tracing::warn!(transactional_id = self.transactional_id(), %cause, "repeating a commit");
            committed = self.retry_commit().await;
        }
        committed
    }

    /// Returns the error for a commit that the stop has cancelled.
    fn stop_timeout_error(&self) -> TransactionError {
        let cause =
            Error::TimedOut { address: "the cluster".into(), what: "the last commit", after: STOP_TIME_MAX };
        match self.state {
            State::Committing(_) | State::InDoubt(_) => TransactionError::OutcomeUnknown(cause),
            _ => TransactionError::Aborted(cause.into()),
        }
    }

    /// Moves the consumer to the committed offsets after a transaction has failed with `error`, unless that is permanent.
    async fn go_back(
        &mut self,
        consumer: &mut GroupConsumer,
        mut error: TransactionError,
    ) -> Result<(), TransactionError> {
        while error.is_retriable() {
            tracing::warn!(transactional_id = self.transactional_id(), %error, "going back to the committed offsets");
            let moved = match self.finish_abort().await {
                Ok(()) => consumer.seek_to_committed().await.map_err(TransactionError::Coordinator),
                failed => failed,
            };
            let Err(next) = moved else { return Ok(()) };
            error = next;
        }
        Err(error)
    }
}

impl<S: Future<Output = ()>> TransformInput<'_, S> {
    /// Passes records to the handler until the transaction must end. `first` was read for the previous transaction.
    async fn process_records<E>(
        &mut self,
        transaction: &Transaction<'_>,
        mut first: Option<ConsumedRecord>,
        handled: &mut HandledRecords,
        handler: &mut impl AsyncFnMut(ConsumedRecord, &Transaction<'_>) -> Result<(), E>,
    ) -> Result<Boundary, TransformError<E>> {
        loop {
            let record = match first.take() {
                Some(record) => record,
                None => match self.next_record().await? {
                    ControlFlow::Continue(record) => record,
                    ControlFlow::Break(boundary) => return Ok(boundary),
                },
            };
            let is_alone = self.pace.needs_own_transaction(&record);
            if is_alone && handled.count > 0 {
                return Ok(Boundary::BeforeRecord(record));
            }

            handled.add(&record);
            if let Err(error) = handler(record, transaction).await {
                // A handler passes on the error of its send. The commit then aborts, and the records are processed again.
                return match transaction.first_failure() {
                    Some(failure) if is_transient(&failure) => Ok(Boundary::CommitDue),
                    _ => Err(TransformError::Handler(error)),
                };
            }
            if is_alone || self.pace.is_full(handled.count) {
                return Ok(Boundary::CommitDue);
            }
        }
    }

    /// Returns the next record, or the reason to end the transaction before it.
    async fn next_record(&mut self) -> Result<ControlFlow<Boundary, ConsumedRecord>, ConsumeError> {
        loop {
            let event = std::future::poll_fn(|context| match self.stop.poll(context) {
                Poll::Ready(_) => Poll::Ready(None),
                Poll::Pending => self.consumer.poll_transform_event(context).map(Some),
            });
            return Ok(match event.await {
                None | Some(TransformEvent::Error(ConsumeError::EndOfRange)) => {
                    ControlFlow::Break(Boundary::Stop)
                }
                Some(TransformEvent::CommitDue) => ControlFlow::Break(Boundary::CommitDue),
                Some(TransformEvent::Revoking(revocation)) => {
                    ControlFlow::Break(Boundary::Revoking(revocation))
                }
                Some(TransformEvent::Error(error)) if error.is_fatal() => return Err(error),
                Some(TransformEvent::Error(error)) => {
                    tracing::warn!(group = self.consumer.group(), %error, "reading continues after an error");
                    if error.skips_records() {
                        self.skipped.get_or_insert(error);
                    }
                    continue;
                }
                Some(TransformEvent::Record(record)) => ControlFlow::Continue(record),
            });
        }
    }
}

impl HandledRecords {
    fn add(&mut self, record: &ConsumedRecord) {
        self.count += 1;
        self.started_at.get_or_insert_with(Instant::now);
        self.last = Some(record.position());
    }

    fn elapsed(&self) -> Duration {
        self.started_at.map_or(Duration::ZERO, |at| at.elapsed())
    }

    /// Fails if one record is too slow for any transaction.
    fn report_abort<E>(
        self,
        pace: &mut Pace,
        handler_time: Duration,
        error: &TransactionError,
    ) -> Result<(), TransformError<E>> {
        let total_time = self.elapsed();
        let Some(last) = self.last else { return Ok(()) };
        let is_by_outage = !matches!(error, TransactionError::Aborted(cause) if !cause.is_retriable());
        let aborted = AbortedRecords { count: self.count, last, handler_time, total_time, is_by_outage };
        pace.on_abort(&aborted).map_err(|exceeded| TransformError::RecordTooSlow {
            record: aborted.last,
            took: handler_time,
            limit: exceeded.limit,
            setting: exceeded.name,
        })
    }
}
