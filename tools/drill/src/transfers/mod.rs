//! The load of `quire drill --transactions`: producers move money between accounts, and committed readers follow.
//!
//! A transfer is one transaction with a record for each of its accounts. The key is the entry, and the value is the
//! [`payload`](crate::payload) of the transfer's id. Each producer runs one transfer at a time, so the rate is an upper bound.

mod producer;
mod reader;
mod script;

use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::try_join_all;
use quire_checker::history::{Phase, Process, TransferAction};
use quire_client::{
    ConsumeError, Error, IsolationLevel, PartitionIndex, Position, TransactionFilter, TransactionState,
};
use quire_protocol::CollectBTree;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout_at};

use crate::clients::LoadClients;
use crate::health::HEAL_TIME_MAX;
use crate::journal::Journal;
use crate::read_progress::ReadProgress;
use crate::workload::{
    FINAL_READ_TIMEOUT, FINAL_READER_PROCESS, FIRST_CONSUMER_PROCESS, PAUSE_AFTER_ERROR, WorkloadConfig,
};
use producer::ProducerTask;
use reader::{Offsets, ReaderTask};

/// The number of producers that keep their transactional ids. With so many, most brokers coordinate one.
pub const PRODUCERS: u32 = 8;

/// A running load of transfers.
#[derive(Debug)]
pub struct TransferWorkload {
    load: Arc<WorkloadConfig>,
    clients: LoadClients,
    journal: Arc<Journal>,
    transactional_ids: Vec<String>,
    stop: watch::Sender<bool>,
    /// The end offsets, once no transaction is open.
    ends: watch::Sender<Option<Offsets>>,
    producers: JoinSet<Result<(), Error>>,
    readers: JoinSet<Result<(), ConsumeError>>,
}

impl TransferWorkload {
    /// Creates the topic, which needs at least two partitions, and starts all producers and readers.
    ///
    /// # Errors
    /// If the topic cannot be created, or a producer cannot start.
    pub async fn start(
        clients: LoadClients,
        load: WorkloadConfig,
        journal: Arc<Journal>,
    ) -> Result<TransferWorkload, Error> {
        load.create_topic(clients.main()).await?;
        let mut workload = TransferWorkload {
            load: Arc::new(load),
            clients,
            journal,
            transactional_ids: Vec::new(),
            stop: watch::Sender::new(false),
            ends: watch::Sender::new(None),
            producers: JoinSet::new(),
            readers: JoinSet::new(),
        };
        let tasks: Vec<_> =
            (0..workload.load.producers).map(|number| workload.build_producer_task(number)).collect();
        workload.transactional_ids = tasks.iter().map(ProducerTask::transactional_id).collect();
        let starts: Vec<_> =
            tasks.iter().zip(&workload.transactional_ids).map(|(task, id)| task.start_producer(id)).collect();
        let producers = try_join_all(starts).await?;
        for (task, producer) in tasks.into_iter().zip(producers) {
            workload.producers.spawn(task.run(producer, workload.stop.subscribe()));
        }
        let task = workload.build_producer_task(workload.load.producers);
        workload.producers.spawn(task.run_without_successors(workload.stop.subscribe()));
        for number in 0..workload.load.consumers {
            let task = workload.build_reader_task(Process(FIRST_CONSUMER_PROCESS + number));
            // A reader's number selects its transport. The seed varies which readers seek, so that both transports are covered.
            let seeks = u64::from(number) % 2 != workload.load.seed % 2;
            workload.readers.spawn(task.follow(seeks, workload.ends.subscribe()));
        }
        Ok(workload)
    }

    /// Returns the transactional ids that are in use throughout the load.
    pub fn transactional_ids(&self) -> &[String] {
        &self.transactional_ids
    }

    /// Lets each producer end its transfer, and returns the producers' failures.
    pub async fn stop_producers(&mut self) -> Vec<String> {
        self.stop.send_replace(true);
        join_within(&mut self.producers, HEAL_TIME_MAX, "a producer").await
    }

    /// Waits until no transaction is open, lets the live readers catch up, and reads everything again. Returns the failures.
    pub async fn read_everything(&mut self) -> Vec<String> {
        let mut failures = Vec::new();
        let ends = self.wait_until_ended().await.unwrap_or_else(|failure| {
            failures.push(failure);
            None
        });
        // An open transaction hides later ones, which must not count as lost.
        let is_complete = ends.is_some();
        self.ends.send_replace(ends);
        match is_complete {
            true => {
                failures.extend(join_within(&mut self.readers, FINAL_READ_TIMEOUT, "a live reader").await)
            }
            false => self.readers.shutdown().await,
        }
        let reader = self.build_reader_task(FINAL_READER_PROCESS);
        let progress = ReadProgress::default();
        match progress.run_until_stalled(reader.read_everything(&progress)).await {
            Ok(()) if is_complete => self.record(TransferAction::Finished(Phase::Final)),
            Ok(()) => {}
            Err(error) => failures.push(format!("the last reading failed: {error}")),
        }
        failures
    }

    /// Returns the end offsets once every transaction has ended. Otherwise adds the open ones to the history.
    async fn wait_until_ended(&self) -> Result<Option<Offsets>, String> {
        let deadline = Instant::now() + HEAL_TIME_MAX;
        loop {
            match self.find_open().await {
                Ok((open, ends)) if open.is_empty() => return Ok(Some(ends)),
                _ if Instant::now() < deadline => sleep(PAUSE_AFTER_ERROR).await,
                Ok((open, _)) => {
                    open.into_iter().for_each(|text| self.record(TransferAction::StillOpen(text)));
                    return Ok(None);
                }
                Err(why) => return Err(format!("the open transactions could not be listed: {why}")),
            }
        }
    }

    /// Describes the transactions that are open at a coordinator or in a partition, and returns the high watermarks.
    async fn find_open(&self) -> Result<(Vec<String>, Offsets), String> {
        use TransactionState::{Ongoing, PrepareAbort, PrepareCommit};
        let admin = self.clients.main().admin();
        let filter = TransactionFilter::default().states([Ongoing, PrepareCommit, PrepareAbort]);
        let listed = admin.list_transactions(&filter).await.map_err(|error| error.to_string())?;
        if !listed.unknown.is_empty() {
            return Err(listed.unknown.join("; "));
        }
        let ends = (0..self.load.partitions).map(|index| (PartitionIndex(index), Position::End));
        let ends = admin.list_offsets_with(&self.load.topic, ends, IsolationLevel::ReadCommitted).await;
        let ends = ends.map_err(|error| error.to_string())?;
        let at_coordinators = listed.transactions.iter().map(|open| {
            format!(
                "transactional id {} is {} on broker {}",
                open.transactional_id, open.state, open.coordinator
            )
        });
        let in_partitions = ends.iter().filter(|end| end.offset < end.high_watermark).map(|end| {
            format!("partition {} has an open transaction at offset {}", end.partition, end.offset)
        });
        let high_watermarks = ends.iter().map(|end| (end.partition, end.high_watermark)).collect_map();
        Ok((at_coordinators.chain(in_partitions).collect(), high_watermarks))
    }

    fn record(&self, action: TransferAction) {
        self.journal.append_transfer(FINAL_READER_PROCESS, action);
    }

    fn build_producer_task(&self, number: u32) -> ProducerTask {
        let (load, journal) = (Arc::clone(&self.load), Arc::clone(&self.journal));
        ProducerTask { load, journal, client: self.clients.for_process(number).clone(), number }
    }

    fn build_reader_task(&self, process: Process) -> ReaderTask {
        let (load, journal) = (Arc::clone(&self.load), Arc::clone(&self.journal));
        ReaderTask { load, journal, client: self.clients.for_process(process.0).clone(), process }
    }
}

/// Waits for the tasks, cancels those that take too long, and returns the failures.
async fn join_within<E: Display + 'static>(
    tasks: &mut JoinSet<Result<(), E>>,
    time_max: Duration,
    who: &str,
) -> Vec<String> {
    let deadline = Instant::now() + time_max;
    let mut failures = Vec::new();
    loop {
        match timeout_at(deadline, tasks.join_next()).await {
            Ok(None) => return failures,
            Ok(Some(Ok(Ok(())))) => {}
            Ok(Some(Ok(Err(error)))) => failures.push(format!("{who} gave up: {error}")),
            Ok(Some(Err(panic))) => failures.push(format!("{who} failed: {panic}")),
            Err(_) => {
                failures.push(format!("{who} did not finish within {time_max:?}"));
                tasks.shutdown().await;
            }
        }
    }
}
