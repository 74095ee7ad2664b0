//! The consume-transform-produce loop: each transaction holds the output of some records and the offsets after them.

use std::pin::{Pin, pin};
use std::task::Poll;

use futures_util::FutureExt;

use crate::consumer::{ConsumeError, ConsumedRecord};
use crate::group::{GroupConsumer, GroupConsumerBuilder, Revocation, TransformEvent};

use super::error::is_transient;
use super::{Transaction, TransactionError, TransactionalProducer};

/// Why [`TransactionalProducer::transform`] ended. Records whose transaction did not commit are processed again at the next start.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TransformError<E> {
    /// The handler returned this error, and its transaction was aborted.
    #[error("the handler failed: {0}")]
    Handler(E),
    /// The consumer cannot continue.
    #[error(transparent)]
    Consume(#[from] ConsumeError),
    /// The producer is fenced, a broker rejects the output permanently, or the last commit failed.
    #[error(transparent)]
    Transaction(#[from] TransactionError),
}

/// Why the loop ends a transaction.
enum Boundary {
    CommitDue,
    Revoking(Revocation),
    Stop,
}

impl TransactionalProducer {
    /// Passes each record of the group to `handler`, and commits the handler's output together with the record's offset, until `stop`
    /// resolves. Committed readers of the output see each record's output **exactly once**.
    ///
    /// The loop commits at the consumer's [`commit_interval`](GroupConsumerBuilder::commit_interval), before it gives partitions
    /// up, and when it stops. After an abort or a lost partition it goes back to the committed offsets, so the handler may get a
    /// record again: only its output in the transaction is undone. Errors after which the consumer continues are logged.
    ///
    /// End the loop with `stop`. Dropping the future instead aborts the open transaction, or leaves a commit in doubt, as
    /// cancelling [`Transaction::commit`] does. Neither loses or repeats output.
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
        input: GroupConsumerBuilder,
        stop: impl Future<Output = ()>,
        mut handler: impl AsyncFnMut(ConsumedRecord, &Transaction<'_>) -> Result<(), E>,
    ) -> Result<(), TransformError<E>> {
        self.check_input(&input)?;
        let mut consumer = input.start().await?;
        consumer.commit_by_transactions();
        let ended = self.run_transactions(&mut consumer, pin!(stop), &mut handler).await;
        // The next owner of the partitions waits for an open transaction.
        let aborted = if ended.is_err() { self.finish_abort().await } else { Ok(()) };
        if let Err(error) = consumer.leave().await {
            tracing::warn!(%error, "the group has not confirmed the leaving, and waits for the session to end");
        }
        match aborted {
            Err(fenced @ TransactionError::Fenced { .. }) => Err(fenced.into()),
            _ => ended,
        }
    }

    fn check_input(&self, input: &GroupConsumerBuilder) -> Result<(), ConsumeError> {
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
        consumer: &mut GroupConsumer,
        mut stop: Pin<&mut impl Future<Output = ()>>,
        handler: &mut impl AsyncFnMut(ConsumedRecord, &Transaction<'_>) -> Result<(), E>,
    ) -> Result<(), TransformError<E>> {
        loop {
            let mut transaction = self.transaction().await?;
            let boundary = process_records(&transaction, consumer, stop.as_mut(), handler).await?;
            // The commit reports a failure of the offsets.
            let _ = transaction.commit_offsets(consumer).await;
            let mut committed = transaction.commit().await;
            if matches!(boundary, Boundary::Stop) {
                return Ok(committed?);
            }
            while let Err(TransactionError::OutcomeUnknown(cause)) = &committed
                && cause.is_retriable()
            {
                tracing::warn!(transactional_id = self.transactional_id(), %cause, "repeating a commit");
                if stop.as_mut().now_or_never().is_some() {
                    return Ok(committed?);
                }
                committed = self.retry_commit().await;
            }
            if let Boundary::Revoking(revocation) = boundary {
                consumer.complete_revocation(revocation);
            }
            let Err(mut error) = committed else { continue };
            loop {
                if !error.is_retriable() {
                    return Err(error.into());
                }
                tracing::warn!(transactional_id = self.transactional_id(), %error, "going back to the committed offsets");
                match self.go_back(consumer).await {
                    Ok(()) => break,
                    Err(next) if stop.as_mut().now_or_never().is_some() => return Err(next.into()),
                    Err(next) => error = next,
                }
            }
        }
    }

    async fn go_back(&mut self, consumer: &mut GroupConsumer) -> Result<(), TransactionError> {
        self.finish_abort().await?;
        consumer.seek_to_committed().await.map_err(TransactionError::Coordinator)
    }
}

/// Passes records to the handler until the transaction must end.
async fn process_records<E>(
    transaction: &Transaction<'_>,
    consumer: &mut GroupConsumer,
    mut stop: Pin<&mut impl Future<Output = ()>>,
    handler: &mut impl AsyncFnMut(ConsumedRecord, &Transaction<'_>) -> Result<(), E>,
) -> Result<Boundary, TransformError<E>> {
    loop {
        let event = std::future::poll_fn(|context| match stop.as_mut().poll(context) {
            Poll::Ready(()) => Poll::Ready(None),
            Poll::Pending => consumer.poll_transform_event(context).map(Some),
        });
        let record = match event.await {
            None => return Ok(Boundary::Stop),
            Some(TransformEvent::CommitDue) => return Ok(Boundary::CommitDue),
            Some(TransformEvent::Revoking(revocation)) => return Ok(Boundary::Revoking(revocation)),
            Some(TransformEvent::Error(error)) if error.is_fatal() => return Err(error.into()),
            Some(TransformEvent::Error(error)) => {
                tracing::warn!(group = consumer.group(), %error, "reading continues after an error");
                continue;
            }
            Some(TransformEvent::Record(record)) => record,
        };
        if let Err(error) = handler(record, transaction).await {
            // A handler passes on the error of its send. The commit then aborts, and the records are processed again.
            return match transaction.first_failure() {
                Some(failure) if is_transient(&failure) => Ok(Boundary::CommitDue),
                _ => Err(TransformError::Handler(error)),
            };
        }
    }
}
