//! Transactions: records in several partitions, and a group's offsets, that take effect together or not at all.
//!
//! ```text
//!           transaction()        commit: flushed
//!   Ready ───────────────► Open ────────────────► Committing ── confirmed ──► Ready
//!     ▲                      │ abort, drop,          │ rejected
//!     │                      ▼ failed send           │
//!     └── confirmed ──── Aborting ◄──────────────────┘
//!                            └── fenced ──► Fenced
//! ```
//! A task continues an abort or a commit whose future was dropped, and the next transaction waits for it.
//! Every end raises the producer's epoch, so a delayed request of one transaction has no effect on the next.

mod error;
mod given_offsets;
mod pace;
mod session;
mod stop;
mod transform;

pub use error::TransactionError;
pub use transform::TransformError;

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quire_protocol::PartitionIndex;
use quire_protocol::batch::Record;
use quire_protocol::stream::TransactionHeader;
use quire_protocol::sync::lock;
use tokio::runtime::Handle;
use tokio::task::JoinHandle;

use crate::consumer::RecordPosition;
use crate::error::Error;
use crate::group::GroupConsumer;
use crate::producer::{Delivery, ProducerBuilder, ProducerStats, RecordMetadata, SendError};
use session::{CommitFailure, Session, is_fencing};

const TIMEOUT_DEFAULT: Duration = Duration::from_secs(60);

/// A transactional producer's settings. Created by [`ProducerBuilder::transactional`].
#[derive(Debug, Clone)]
pub struct TransactionalProducerBuilder {
    producer: ProducerBuilder,
    id: String,
    timeout: Duration,
}

/// Runs transactions, one at a time, under a transactional id.
///
/// ```no_run
/// # async fn run(client: quire_client::Client) -> Result<(), Box<dyn std::error::Error>> {
/// # use quire_client::Record;
/// let mut producer = client.producer().transactional("bank-1").start().await?;
/// let transaction = producer.transaction().await?;
/// transaction.enqueue("accounts", Record::new("a", "-10")).await?;
/// transaction.enqueue("accounts", Record::new("b", "+10")).await?;
/// transaction.commit().await?;
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct TransactionalProducer {
    session: Arc<Session>,
    state: State,
    timeout: Duration,
    /// Set once the current transaction has committed. A consumer whose offsets it has taken shares the flag.
    is_committed: Arc<AtomicBool>,
    /// Runs the abort or the commit of a dropped transaction.
    runtime: Handle,
    failed_record: Option<RecordPosition>,
}

/// An open transaction. Dropping it aborts it in the background.
///
/// If a call that adds a record or offsets fails, or is cancelled by a timeout or `select!`, the transaction cannot commit any more.
#[derive(Debug)]
#[must_use = "dropping a transaction aborts it"]
pub struct Transaction<'a> {
    owner: &'a mut TransactionalProducer,
    /// Whether a broker may have received records or offsets. Otherwise ending the transaction needs no request.
    is_used: AtomicBool,
    /// The calls that have started to add a record or offsets, and have not returned. At the commit, these are cancelled calls.
    unfinished_calls: AtomicUsize,
    /// The first failure that the producer's workers do not report.
    failure: Mutex<Option<SendError>>,
}

/// A call that stays counted if its future is dropped.
#[must_use]
struct UnfinishedCall<'a>(&'a AtomicUsize);

#[derive(Debug)]
enum State {
    /// The producer has not taken over its transactional id yet.
    Unstarted,
    Starting(JoinHandle<Result<(), Error>>),
    Ready,
    /// A transaction is open, or its abort was not confirmed.
    Open,
    Aborting(JoinHandle<Result<(), Error>>),
    /// A commit request may have reached the coordinator, and no caller has its result. The task repeats it after a cancelled call.
    Committing(Option<JoinHandle<Result<(), CommitFailure>>>),
    /// A commit has returned an unknown outcome, because of this error.
    InDoubt(Error),
    Fenced(TransactionError),
}

impl ProducerBuilder {
    /// Makes this a producer of transactions. The id must be the same after a restart, and differ between running instances. The
    /// producer must be idempotent and use [`Acks::All`](crate::Acks::All), as it does by default. Requests to its coordinator are
    /// repeated for the delivery timeout.
    #[must_use]
    pub fn transactional(self, id: impl Into<String>) -> TransactionalProducerBuilder {
        TransactionalProducerBuilder { producer: self, id: id.into(), timeout: TIMEOUT_DEFAULT }
    }
}

impl TransactionalProducerBuilder {
    /// How long a transaction may stay open, from its first record or offset, before the coordinator aborts it. After a crash, readers
    /// of its partitions wait that long, unless the producer restarts. Default 60 s.
    #[must_use]
    pub fn timeout(mut self, timeout: Duration) -> TransactionalProducerBuilder {
        self.timeout = crate::time::clock::bounded(timeout);
        self
    }

    /// Takes over the transactional id: its open transaction is aborted, and its earlier producer is fenced.
    ///
    /// # Errors
    /// If the id or the timeout is invalid, the user may not use the id, a broker has no transactions, or the coordinator does not respond.
    pub async fn start(self) -> Result<TransactionalProducer, Error> {
        let mut producer = self.build()?;
        producer.take_over_id().await?;
        Ok(producer)
    }

    /// Returns the producer without contacting a broker, so that a service can start while its cluster is down. Its first transaction or
    /// [`transform`](TransactionalProducer::transform) takes over the transactional id.
    ///
    /// # Errors
    /// If the id is invalid, or the producer has other acks or is not idempotent.
    ///
    /// # Panics
    /// If it is not called on a tokio runtime.
    pub fn build(self) -> Result<TransactionalProducer, Error> {
        let TransactionalProducerBuilder { producer, id, timeout } = self;
        producer.check_transactional()?;
        let length = id.len();
        let limit = TransactionHeader::ID_BYTES_MAX;
        if !(1..=limit).contains(&length) {
            return Err(Error::InvalidRequest(format!(
                "a transactional id has 1 to {limit} bytes, not {length}"
            )));
        }
        Ok(TransactionalProducer {
            session: Arc::new(Session::new(producer, id)),
            state: State::Unstarted,
            failed_record: None,
            timeout,
            is_committed: Arc::default(),
            runtime: Handle::current(),
        })
    }
}

impl TransactionalProducer {
    /// Begins a transaction, which needs no request. First completes the previous one, if that was dropped or its commit was cancelled.
    ///
    /// # Errors
    /// If the producer is fenced, the last commit has returned an unknown outcome, or the coordinator does not confirm the end of the
    /// previous transaction.
    pub async fn transaction(&mut self) -> Result<Transaction<'_>, TransactionError> {
        if !matches!(self.state, State::Ready) {
            Box::pin(self.prepare_transaction()).await?;
        }
        (self.state, self.is_committed) = (State::Open, Arc::default());
        Ok(Transaction {
            owner: self,
            is_used: AtomicBool::new(false),
            unfinished_calls: AtomicUsize::new(0),
            failure: Mutex::new(None),
        })
    }

    /// Repeats a commit that returned [`TransactionError::OutcomeUnknown`]. Also returns the outcome of a commit that was cancelled while
    /// it waited for the coordinator, until the next transaction begins.
    ///
    /// # Errors
    /// As [`Transaction::commit`], and [`TransactionError::Coordinator`] if no commit is in doubt.
    pub async fn retry_commit(&mut self) -> Result<(), TransactionError> {
        match &self.state {
            State::Committing(_) | State::InDoubt(_) => self.commit(true).await,
            State::Fenced(error) => Err(error.clone()),
            State::Unstarted | State::Starting(_) | State::Ready | State::Open | State::Aborting(_) => {
                let why = "retry_commit needs a commit whose outcome is unknown";
                Err(TransactionError::Coordinator(Error::InvalidRequest(why.into())))
            }
        }
    }

    /// Returns the transactional id.
    pub fn transactional_id(&self) -> &str {
        self.session.identity.id()
    }

    /// Returns the counters of records. A record counts as sent when it is acknowledged, also if its transaction aborts.
    pub fn stats(&self) -> ProducerStats {
        self.session.producer.stats()
    }

    /// Completes a dropped transaction or a cancelled commit, and stops the producer.
    ///
    /// # Errors
    /// As [`TransactionalProducer::transaction`].
    pub async fn close(mut self) -> Result<(), TransactionError> {
        self.finish_cancelled_commit().await?;
        self.finish_abort().await
    }

    async fn prepare_transaction(&mut self) -> Result<(), TransactionError> {
        self.take_over_id().await.map_err(TransactionError::Coordinator)?;
        self.finish_cancelled_commit().await?;
        self.finish_abort().await
    }

    /// A task sends the request. If a cancelled call were repeated, its request could arrive last and fence this producer.
    async fn take_over_id(&mut self) -> Result<(), Error> {
        if let State::Unstarted = self.state {
            let session = Arc::clone(&self.session);
            self.state = State::Starting(self.runtime.spawn(session.start(self.timeout)));
        }
        let State::Starting(task) = &mut self.state else {
            return Ok(());
        };
        let started = task.await.unwrap_or_else(|error| {
            Err(Error::System { what: "taking over the transactional id", why: error.to_string() })
        });
        self.state = if started.is_ok() { State::Ready } else { State::Unstarted };
        started
    }

    /// Finds the outcome of a commit whose caller is gone. An abort is only logged, because it does not concern the next transaction.
    async fn finish_cancelled_commit(&mut self) -> Result<(), TransactionError> {
        if !matches!(self.state, State::Committing(_)) {
            return Ok(());
        }
        match self.commit(true).await {
            Err(error @ TransactionError::Aborted(_)) => {
                tracing::warn!(transactional_id = self.transactional_id(), %error, "a cancelled commit has failed");
                Ok(())
            }
            Err(error @ TransactionError::OutcomeUnknown(_)) => {
                // This caller has not started the commit, so it need not call `retry_commit`.
                self.state = State::Committing(None);
                Err(error)
            }
            result => result,
        }
    }

    async fn commit(&mut self, is_repeated: bool) -> Result<(), TransactionError> {
        let is_confirmed = match &mut self.state {
            State::Committing(Some(task)) => matches!(task.await, Ok(Ok(()))),
            _ => false,
        };
        self.state = State::Committing(None);
        let committed = if is_confirmed { Ok(()) } else { self.session.commit().await };

        let Err(failure) = committed else {
            self.state = State::Ready;
            self.is_committed.store(true, Ordering::Relaxed);
            return Ok(());
        };
        let may_have_committed = is_repeated || failure.was_repeated;
        if is_fencing(&failure.error) {
            // The coordinator confirms an abort only if it has aborted this transaction itself, after the timeout.
            return Err(match Arc::clone(&self.session).abort().await {
                Ok(()) => {
                    self.state = State::Ready;
                    TransactionError::Aborted(failure.error.into())
                }
                Err(error) if is_fencing(&error) => self.fence(error, may_have_committed),
                Err(error) if may_have_committed => self.leave_in_doubt(error),
                Err(_) => {
                    self.state = State::Open;
                    TransactionError::Aborted(failure.error.into())
                }
            });
        }
        if may_have_committed || !failure.is_rejection() {
            return Err(self.leave_in_doubt(failure.error));
        }
        self.state = State::Open;
        Err(self.abort_because(failure.error.into()).await)
    }

    /// Aborts the open transaction, and returns the error for its commit. An unconfirmed abort is certain too: no commit follows.
    async fn abort_because(&mut self, cause: SendError) -> TransactionError {
        match self.finish_abort().await {
            Err(fenced @ TransactionError::Fenced { .. }) => fenced,
            _ => TransactionError::Aborted(cause),
        }
    }

    /// Aborts the open transaction, if there is one. Cancel-safe, because a task runs the abort.
    async fn finish_abort(&mut self) -> Result<(), TransactionError> {
        self.start_abort();
        let aborted = match &mut self.state {
            State::Unstarted | State::Starting(_) | State::Ready | State::Open => return Ok(()),
            State::Aborting(task) => task.await,
            State::Committing(_) => {
                return Err(TransactionError::OutcomeUnknown(Error::InvalidRequest(
                    "the commit was cancelled".into(),
                )));
            }
            State::InDoubt(error) => return Err(TransactionError::OutcomeUnknown(error.clone())),
            State::Fenced(error) => return Err(error.clone()),
        };
        let error = match aborted {
            Ok(Ok(())) => {
                self.state = State::Ready;
                return Ok(());
            }
            Ok(Err(error)) if is_fencing(&error) => return Err(self.fence(error, false)),
            Ok(Err(error)) => error,
            Err(error) => Error::System { what: "aborting the transaction", why: error.to_string() },
        };
        self.state = State::Open;
        Err(TransactionError::Coordinator(error))
    }

    fn start_abort(&mut self) {
        if matches!(self.state, State::Open) {
            self.state = State::Aborting(self.runtime.spawn(Arc::clone(&self.session).abort()));
        }
    }

    /// Continues a cancelled commit in a task, because readers of its partitions wait until the transaction ends.
    fn continue_commit(&mut self) {
        if let State::Committing(task @ None) = &mut self.state {
            let session = Arc::clone(&self.session);
            *task = Some(self.runtime.spawn(async move { session.commit().await }));
        }
    }

    fn leave_in_doubt(&mut self, error: Error) -> TransactionError {
        self.state = State::InDoubt(error.clone());
        TransactionError::OutcomeUnknown(error)
    }

    fn fence(&mut self, cause: Error, is_outcome_unknown: bool) -> TransactionError {
        let transactional_id = self.transactional_id().to_owned();
        let error = TransactionError::Fenced { transactional_id, is_outcome_unknown, cause };
        self.state = State::Fenced(error.clone());
        error
    }
}

impl Transaction<'_> {
    /// Adds a record, and waits only for room in the producer's memory. [`Transaction::commit`] reports whether it was delivered.
    ///
    /// # Errors
    /// As [`Producer::enqueue`](crate::Producer::enqueue), or an earlier failure in this transaction.
    pub async fn enqueue(&self, topic: &str, record: Record) -> Result<(), SendError> {
        self.add_record(topic, None, record).await.map(drop)
    }

    /// As [`Transaction::enqueue`], to this partition.
    ///
    /// # Errors
    /// As [`Transaction::enqueue`], and if the topic has no such partition.
    pub async fn enqueue_to(
        &self,
        topic: &str,
        partition: PartitionIndex,
        record: Record,
    ) -> Result<(), SendError> {
        self.add_record(topic, Some(partition), record).await.map(drop)
    }

    /// Adds a record and waits for its acknowledgement, which means that it is stored, not that it is committed.
    ///
    /// # Errors
    /// If it could not be delivered, or an earlier failure in this transaction.
    pub async fn send(&self, topic: &str, record: Record) -> Result<RecordMetadata, SendError> {
        self.send_record(topic, None, record).await
    }

    /// As [`Transaction::send`], to this partition.
    ///
    /// # Errors
    /// As [`Transaction::send`], and if the topic has no such partition.
    pub async fn send_to(
        &self,
        topic: &str,
        partition: PartitionIndex,
        record: Record,
    ) -> Result<RecordMetadata, SendError> {
        self.send_record(topic, Some(partition), record).await
    }

    /// Adds the offsets after all records that `consumer` has returned. They take effect if the transaction commits. The consumer
    /// needs [`commit_manually`](crate::GroupConsumerBuilder::commit_manually). **After any abort**, call
    /// [`GroupConsumer::seek_to_committed`]; otherwise the next transaction commits past the aborted records.
    ///
    /// # Errors
    /// If a partition with returned records went to another member, the group's coordinator rejected the offsets, or the consumer has
    /// not gone back since a transaction with its offsets was aborted. The transaction then aborts.
    pub async fn commit_offsets(&mut self, consumer: &mut GroupConsumer) -> Result<(), Error> {
        if let Some(failure) = self.first_failure() {
            return Err(failure.into());
        }
        let call = self.start_call();
        let sent = self.send_offsets(consumer).await;
        call.finish();
        *lock(&self.failure) = sent.clone().err().map(SendError::from);
        sent
    }

    /// Waits until all records are acknowledged, and commits. Readers normally see the records when it returns.
    ///
    /// If the call is cancelled before all records are acknowledged, the transaction aborts. If it is cancelled later, the
    /// commit continues in the background, and the next transaction waits for it. [`TransactionalProducer::retry_commit`] returns
    /// its outcome.
    ///
    /// # Errors
    /// [`TransactionError::Aborted`], [`TransactionError::OutcomeUnknown`] or [`TransactionError::Fenced`].
    pub async fn commit(self) -> Result<(), TransactionError> {
        let flushed = match self.first_failure() {
            Some(failure) => Err(failure),
            None if self.unfinished_calls.load(Ordering::Relaxed) > 0 => {
                let why = "a call that adds a record or offsets was cancelled, so they may be missing";
                Err(Error::InvalidRequest(why.into()).into())
            }
            None if !self.is_used.load(Ordering::Relaxed) => return Ok(()),
            None => self.owner.session.producer.flush_transaction().await,
        };
        // The drop must not forget an abort that is not confirmed.
        self.is_used.store(true, Ordering::Relaxed);
        match flushed {
            Ok(()) => self.owner.commit(false).await,
            Err(cause) => Err(self.owner.abort_because(cause).await),
        }
    }

    /// Discards the transaction's records and offsets, and waits for the coordinator to confirm it.
    ///
    /// # Errors
    /// If the producer is fenced, or the coordinator does not respond. The transaction never commits in either case.
    pub async fn abort(self) -> Result<(), TransactionError> {
        if !self.is_used.load(Ordering::Relaxed) {
            return Ok(());
        }
        self.owner.finish_abort().await
    }

    async fn send_record(
        &self,
        topic: &str,
        partition: Option<PartitionIndex>,
        record: Record,
    ) -> Result<RecordMetadata, SendError> {
        let delivery = self.add_record(topic, partition, record).await?;
        let call = self.start_call();
        let acknowledged = delivery.await;
        call.finish();
        acknowledged
    }

    async fn add_record(
        &self,
        topic: &str,
        partition: Option<PartitionIndex>,
        record: Record,
    ) -> Result<Delivery, SendError> {
        if let Some(failure) = self.first_failure() {
            // A loop that ignores errors must not block the runtime.
            tokio::task::coop::consume_budget().await;
            return Err(failure);
        }
        let producer = &self.owner.session.producer;
        let call = self.start_call();
        let enqueued = match partition {
            Some(partition) => producer.enqueue_to(topic, partition, record).await,
            None => producer.enqueue(topic, record).await,
        };
        call.finish();
        match &enqueued {
            Ok(_) => self.is_used.store(true, Ordering::Relaxed),
            Err(error) => _ = lock(&self.failure).get_or_insert_with(|| error.clone()),
        }
        enqueued
    }

    async fn send_offsets(&self, consumer: &mut GroupConsumer) -> Result<(), Error> {
        let offsets = consumer.take_transaction_offsets(&self.owner.is_committed)?;
        if offsets.is_empty() {
            return Ok(());
        }
        self.is_used.store(true, Ordering::Relaxed);
        let session = &self.owner.session;
        consumer
            .send_transaction_offsets(
                &session.client,
                session.identity.id(),
                session.encoded_producer(),
                offsets,
            )
            .await
    }

    fn start_call(&self) -> UnfinishedCall<'_> {
        self.unfinished_calls.fetch_add(1, Ordering::Relaxed);
        UnfinishedCall(&self.unfinished_calls)
    }

    fn first_failure(&self) -> Option<SendError> {
        let of_workers = self.owner.session.producer.first_failure();
        // Only an abort clears the workers' failure, so this transaction needs one even if the failed records predate it.
        if of_workers.is_some() {
            self.is_used.store(true, Ordering::Relaxed);
        }
        lock(&self.failure).clone().or(of_workers)
    }
}

impl UnfinishedCall<'_> {
    fn finish(self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Drop for Transaction<'_> {
    fn drop(&mut self) {
        if *self.is_used.get_mut() {
            self.owner.start_abort();
            self.owner.continue_commit();
        } else {
            self.owner.state = State::Ready;
        }
    }
}
