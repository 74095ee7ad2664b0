//! The transactional producers of a drill. Each runs one transfer after another, and ends it as its script says.

use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{FutureExt, try_join_all};
use quire_checker::history::{Entry, Outcome, Process, TransferAction, Value};
use quire_client::{Client, Error, Record, SendError, Transaction, TransactionError, TransactionalProducer};
use tokio::sync::watch;
use tokio::time::{Instant, Interval, MissedTickBehavior, interval, sleep, timeout};

use super::script::{ENTRIES_MEAN, Ending, Script};
use crate::journal::Journal;
use crate::payload;
use crate::workload::{PAUSE_AFTER_ERROR, WorkloadConfig};

/// Both timeouts are as short as a fault, so that faults cause aborts and unknown outcomes.
const TRANSACTION_TIMEOUT: Duration = Duration::from_secs(3);
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a producer tries to start.
const START_TIME_MAX: Duration = Duration::from_secs(60);
/// How often a commit with an unknown outcome is repeated before its producer is dropped.
const COMMIT_RETRIES_MAX: u32 = 2;
/// The time between two transfers that are left to time out. It is long, because each one delays the readers.
const TIMED_OUT_INTERVAL: Duration = Duration::from_secs(10);

/// One process of the history, which outlives its producers.
pub(super) struct ProducerTask {
    pub load: Arc<WorkloadConfig>,
    pub journal: Arc<Journal>,
    pub client: Client,
    pub number: u32,
}

/// The producer of the next transfer.
enum Next {
    Same,
    Restarted,
    Successor(TransactionalProducer),
}

impl ProducerTask {
    pub(super) fn transactional_id(&self) -> String {
        format!("{}-{}", self.load.topic, self.number)
    }

    /// Starts a producer, which fences the id's earlier one.
    pub(super) async fn start_producer(&self, id: &str) -> Result<TransactionalProducer, Error> {
        let deadline = Instant::now() + START_TIME_MAX;
        loop {
            let builder = self.client.producer().delivery_timeout(DELIVERY_TIMEOUT).transactional(id);
            match builder.timeout(TRANSACTION_TIMEOUT).start().await {
                Err(error) if error.is_retriable() && Instant::now() < deadline => {
                    sleep(PAUSE_AFTER_ERROR).await
                }
                started => return started,
            }
        }
    }

    /// Runs transfers under one transactional id until `stop` changes.
    pub(super) async fn run(
        self,
        mut producer: TransactionalProducer,
        mut stop: watch::Receiver<bool>,
    ) -> Result<(), Error> {
        let period = ENTRIES_MEAN * f64::from(self.load.producers) / self.load.rate;
        let mut ticks = interval(Duration::from_secs_f64(period));
        let mut counter = 0;
        while next_tick(&mut ticks, &mut stop).await {
            match self.transfer(&mut producer, &self.draw_script(counter)).await? {
                Next::Same => {}
                Next::Successor(successor) => producer = successor,
                Next::Restarted => {
                    drop(producer);
                    producer = self.start_producer(&self.transactional_id()).await?;
                }
            }
            counter += 1;
        }
        if let Err(error) = producer.close().await {
            self.note("closing", &error);
        }
        Ok(())
    }

    /// Abandons transfers under ids that are never used again, so that only the coordinator's timeout ends them.
    pub(super) async fn run_without_successors(self, mut stop: watch::Receiver<bool>) -> Result<(), Error> {
        let mut ticks = interval(TIMED_OUT_INTERVAL);
        let mut counter = 0;
        while next_tick(&mut ticks, &mut stop).await {
            let mut producer = self.start_producer(&format!("{}-{counter}", self.transactional_id())).await?;
            let script = Script {
                ending: Ending::Crash,
                awaits_acks: true,
                has_late_entry: false,
                ..self.draw_script(counter)
            };
            self.transfer(&mut producer, &script).await?;
            counter += 1;
        }
        Ok(())
    }

    fn draw_script(&self, counter: u64) -> Script {
        Script::draw(self.load.seed, Value { producer: self.number, counter }, self.load.partitions)
    }

    async fn transfer(&self, producer: &mut TransactionalProducer, script: &Script) -> Result<Next, Error> {
        let transaction = match producer.transaction().await {
            Ok(transaction) => transaction,
            Err(error) => {
                self.note("beginning", &error);
                return Ok(Next::Restarted);
            }
        };
        let id = script.id;
        self.record(TransferAction::Begin(id, script.entries.clone()));
        let (entries, late) =
            script.entries.split_at(script.entries.len() - usize::from(script.has_late_entry));
        self.write(&transaction, script, entries).await;
        sleep(script.delay).await;
        let (outcome, next) = match script.ending {
            Ending::Commit => {
                self.record(TransferAction::Commit(id));
                let result = transaction.commit().await;
                self.resolve_commit(producer, id, result).await
            }
            Ending::RepeatCommit | Ending::CrashInCommit => {
                self.record(TransferAction::Commit(id));
                let result = match script.delay.is_zero() {
                    true => transaction.commit().now_or_never(),
                    false => timeout(script.delay, transaction.commit()).await.ok(),
                };
                match result {
                    Some(result) => self.resolve_commit(producer, id, result).await,
                    None if script.ending == Ending::CrashInCommit => (Outcome::Unknown, Next::Restarted),
                    None => {
                        let result = producer.retry_commit().await;
                        self.resolve_commit(producer, id, result).await
                    }
                }
            }
            Ending::Abort => {
                // The transaction never commits, even if the abort fails.
                if let Err(error) = transaction.abort().await {
                    self.note(&format!("aborting {id}"), &error);
                }
                (Outcome::Aborted, Next::Same)
            }
            Ending::DropTransaction => {
                drop(transaction);
                (Outcome::Aborted, Next::Same)
            }
            Ending::Crash => {
                // The destructor would abort the transaction.
                std::mem::forget(transaction);
                (Outcome::Abandoned, Next::Restarted)
            }
            Ending::Replace => return self.replace(transaction, script, late).await.map(Next::Successor),
        };
        self.record(TransferAction::End(id, outcome));
        Ok(next)
    }

    /// Starts a successor, and lets the replaced producer carry on.
    async fn replace(
        &self,
        transaction: Transaction<'_>,
        script: &Script,
        late: &[Entry],
    ) -> Result<TransactionalProducer, Error> {
        let successor = self.start_producer(&self.transactional_id()).await?;
        self.record(TransferAction::End(script.id, Outcome::Abandoned));
        if !late.is_empty() {
            self.write(&transaction, script, late).await;
        }
        if transaction.commit().await.is_ok() {
            self.record(TransferAction::End(script.id, Outcome::Committed));
        }
        Ok(successor)
    }

    /// Writes entries. A failure does not change the ending: the client must then reject a commit.
    async fn write(&self, transaction: &Transaction<'_>, script: &Script, entries: &[Entry]) {
        let writes: Vec<_> =
            entries.iter().map(|entry| self.write_entry(transaction, script, *entry)).collect();
        match try_join_all(writes).await {
            Ok(_) if script.awaits_acks => self.record(TransferAction::Stored(script.id)),
            Ok(_) => {}
            Err(error) => self.note(&format!("writing {}", script.id), &error),
        }
    }

    async fn write_entry(
        &self,
        transaction: &Transaction<'_>,
        script: &Script,
        entry: Entry,
    ) -> Result<(), SendError> {
        let record = Record::new(entry.to_string(), payload::encode(self.load.seed, script.id));
        let (topic, partition) = (&self.load.topic, entry.partition(self.load.partitions));
        match script.awaits_acks {
            true => transaction.send_to(topic, partition, record).await.map(drop),
            false => transaction.enqueue_to(topic, partition, record).await,
        }
    }

    /// Returns the outcome that the result of a commit promises, and repeats the commit while that is unknown.
    async fn resolve_commit(
        &self,
        producer: &mut TransactionalProducer,
        id: Value,
        mut result: Result<(), TransactionError>,
    ) -> (Outcome, Next) {
        let mut retries = 0;
        while let Err(error) = result {
            self.note(&format!("committing {id}"), &error);
            match error {
                TransactionError::OutcomeUnknown(_) if retries < COMMIT_RETRIES_MAX => retries += 1,
                // `retry_commit` finds no commit in doubt if the commit was cancelled before its request.
                TransactionError::Aborted(_) | TransactionError::Coordinator(Error::InvalidRequest(_)) => {
                    return (Outcome::Aborted, Next::Same);
                }
                TransactionError::Fenced { is_outcome_unknown: false, .. } => {
                    return (Outcome::Aborted, Next::Restarted);
                }
                _ => return (Outcome::Unknown, Next::Restarted),
            }
            result = producer.retry_commit().await;
        }
        (Outcome::Committed, Next::Same)
    }

    fn record(&self, action: TransferAction) {
        self.journal.append_transfer(Process(self.number), action);
    }

    fn note(&self, what: &str, error: &impl Display) {
        self.journal.note(&format!("producer {}, {what}: {error}", self.number));
    }
}

/// Waits until the next transfer is due, and returns `false` if the load is over.
async fn next_tick(ticks: &mut Interval, stop: &mut watch::Receiver<bool>) -> bool {
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    tokio::select! {
        biased;
        _ = stop.changed() => false,
        _ = ticks.tick() => true,
    }
}
