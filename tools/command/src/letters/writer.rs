//! Writes a run's transactions.
//!
//! The transactional id belongs to the dead-letter topic. So a second run fences the first, whose open transaction is then aborted.

use std::time::Duration;

use quire_client::{
    Client, Compression, Offset, SendError, Transaction, TransactionError, TransactionalProducer,
};
use quire_protocol::{TopicPartition, sent_letters};

use super::chunk::{Step, Write};
use super::tally::{SourcePosition, Tally};
use super::topic::{LetterTopic, SentByPartition};
use crate::failure::Failure;

/// After a run is killed, the readers of its partitions wait this long at most.
const TRANSACTION_TIMEOUT: Duration = Duration::from_secs(15);

pub(super) struct Writer {
    producer: TransactionalProducer,
    pub compression: Compression,
}

/// Why a transaction has not committed.
pub(super) enum WriteError {
    /// A topic has rejected a retry. The transaction has written nothing to the dead-letter topic before it.
    RetryRejected(SendError),
    /// The transaction was aborted for another reason.
    Aborted(SendError),
    /// The run cannot continue.
    Ended(Failure),
}

/// The new offset of a letter that was passed over.
pub(super) type Move = (SourcePosition, Offset);

impl Writer {
    /// Takes over the transactional id.
    ///
    /// # Errors
    /// Also if another run has committed since `topic` was read.
    pub(super) async fn start(
        client: &Client,
        topic: &mut LetterTopic,
        compression: Compression,
    ) -> Result<Writer, Failure> {
        // The first check spares a run that is under way. Only the second is final.
        topic.check_unchanged(client).await?;
        let producer =
            client.producer().compression(compression).transactional(sent_letters::group_of(topic.name()));
        let producer = Box::pin(producer.timeout(TRANSACTION_TIMEOUT).start()).await?;
        topic.check_unchanged(client).await?;
        Ok(Writer { producer, compression })
    }

    /// Takes these steps in one transaction, and commits `progress`. Returns the moves of the letters that the tally names.
    pub(super) async fn write(
        &mut self,
        topic: &LetterTopic,
        steps: &[Step],
        progress: &SentByPartition,
        tally: &Tally,
    ) -> Result<Vec<Move>, WriteError> {
        let ended = |error| WriteError::Ended(explain(topic, error));
        let mut transaction = self.producer.transaction().await.map_err(ended)?;
        let moves = match fill(&mut transaction, topic, steps, progress, tally).await {
            Ok(moves) => moves,
            Err(error) => return Err(transaction.abort().await.map_or_else(ended, |()| error)),
        };

        let mut committed = transaction.commit().await;
        if let Err(TransactionError::OutcomeUnknown(_)) = committed {
            committed = self.producer.retry_commit().await;
        }
        match committed {
            Ok(()) => Ok(moves),
            Err(TransactionError::Aborted(cause)) => Err(WriteError::Aborted(cause)),
            Err(error) => Err(ended(error)),
        }
    }

    /// Ends a transaction that was cancelled, so that its readers need not wait for the timeout.
    pub(super) async fn close(self) {
        let _ = self.producer.close().await;
    }
}

/// Returns whether the same steps may succeed in another transaction.
pub(super) fn is_transient(cause: &SendError) -> bool {
    TransactionError::Aborted(cause.clone()).is_retriable()
}

async fn fill(
    transaction: &mut Transaction<'_>,
    topic: &LetterTopic,
    steps: &[Step],
    progress: &SentByPartition,
    tally: &Tally,
) -> Result<Vec<Move>, WriteError> {
    let rejected = |cause| {
        if is_transient(&cause) { WriteError::Aborted(cause) } else { WriteError::RetryRejected(cause) }
    };
    for step in steps {
        if let Some(Write { topic, partition, record, .. }) = step.retry() {
            transaction.enqueue_to(topic, *partition, record.clone()).await.map_err(rejected)?;
        }
    }
    transaction.flush().await.map_err(rejected)?;

    let mut moves = Vec::new();
    for step in steps {
        if !step.is_passing() {
            continue;
        }
        let (position, letter) =
            (SourcePosition::new(step.partition, step.offset), step.letter.record.clone());
        if tally.names(position) {
            let sent = transaction.send_to(topic.name(), step.partition, letter).await;
            moves.push((position, sent.map_err(WriteError::Aborted)?.offset));
        } else {
            transaction
                .enqueue_to(topic.name(), step.partition, letter)
                .await
                .map_err(WriteError::Aborted)?;
        }
    }

    let offsets = Vec::from_iter(progress.iter().map(|(partition, sent)| {
        (
            TopicPartition { topic: topic.description.id, partition: *partition },
            sent.next_offset(),
            sent.metadata(),
        )
    }));
    let group = sent_letters::group_of(topic.name());
    transaction
        .commit_given_offsets(&group, &offsets)
        .await
        .map_err(|error| WriteError::Aborted(error.into()))?;
    Ok(moves)
}

fn explain(topic: &LetterTopic, error: TransactionError) -> Failure {
    let failure = match error {
        TransactionError::Fenced { .. } => {
            Failure::failed(format!("another run has taken over the dead letters of \"{}\"", topic.name()))
        }
        TransactionError::Coordinator(error) => error.into(),
        error => Failure::failed(error.to_string()),
    };
    failure.hint("no letter is lost: the next run takes those that are still outstanding")
}
