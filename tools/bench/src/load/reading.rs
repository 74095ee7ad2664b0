//! Runs the benchmark's consumers as a set of tasks, until they finish, are stopped, or one fails.

use std::time::Duration;

use quire_command::failure::Failure;
use tokio::sync::watch;
use tokio::task::{JoinError, JoinSet};
use tokio::time::timeout;

use super::consume::{ArrivalCounter, CountedRecords, LoadConsumer};

/// After this long without any arrival, acknowledged records that were not consumed count as failed.
const ARRIVAL_TIME_MAX: Duration = Duration::from_secs(10);

type TaskResult = Result<Result<(), Failure>, JoinError>;

/// The running consumer tasks. Dropping it aborts them.
#[derive(Debug)]
pub struct ConsumerTasks {
    tasks: JoinSet<Result<(), Failure>>,
    over: watch::Sender<bool>,
}

impl Default for ConsumerTasks {
    fn default() -> ConsumerTasks {
        ConsumerTasks { tasks: JoinSet::new(), over: watch::Sender::new(false) }
    }
}

impl ConsumerTasks {
    /// Starts consumers that read from their start position and then wait for new records.
    pub async fn start_tailing(
        &mut self,
        consumers: &[LoadConsumer],
        counting: CountedRecords,
    ) -> Result<(), Failure> {
        for load in consumers {
            let (load, consumer, mut over) = (load.clone(), load.open(true).await?, self.over.subscribe());
            self.tasks.spawn(async move { load.run(consumer, counting, &mut over).await });
        }
        Ok(())
    }

    /// Starts consumers that read the topic once.
    pub fn read_once(&mut self, consumers: &[LoadConsumer]) {
        for load in consumers {
            let (load, mut over) = (load.clone(), self.over.subscribe());
            self.tasks.spawn(async move {
                load.run(load.open(false).await?, CountedRecords::Every, &mut over).await
            });
        }
    }

    /// Starts consumers that read the topic repeatedly.
    pub fn read_repeatedly(&mut self, consumers: &[LoadConsumer]) {
        for load in consumers {
            let (load, mut over) = (load.clone(), self.over.subscribe());
            self.tasks.spawn(async move {
                while !*over.borrow() {
                    load.run(load.open(false).await?, CountedRecords::Every, &mut over).await?;
                }
                Ok(())
            });
        }
    }

    /// Waits until a consumer fails, and never returns if none does. Cancel-safe.
    pub async fn wait_for_failure(&mut self) -> Failure {
        while let Some(ended) = self.tasks.join_next().await {
            if let Err(failure) = check_task_result(ended) {
                return failure;
            }
        }
        std::future::pending().await
    }

    /// Waits until `count` records have arrived or arrivals stall, and returns how many are missing.
    pub async fn await_arrivals(&mut self, arrivals: &ArrivalCounter, count: u64) -> Result<u64, Failure> {
        loop {
            let then = arrivals.count();
            let reached = tokio::select! {
                reached = timeout(ARRIVAL_TIME_MAX, arrivals.wait_for_count(count)) => reached,
                failed = self.wait_for_failure() => return Err(failed),
            };
            if reached.is_ok() || arrivals.count() == then {
                return Ok(count.saturating_sub(arrivals.count()));
            }
        }
    }

    /// Lets the consumers run for `length`, then stops them.
    pub async fn run_for(mut self, length: Duration) -> Result<(), Failure> {
        match timeout(length, self.wait_for_failure()).await {
            Ok(failed) => Err(failed),
            Err(_) => self.end().await,
        }
    }

    /// Stops the consumers and waits for them.
    pub async fn end(self) -> Result<(), Failure> {
        self.over.send_replace(true);
        self.finish().await
    }

    /// Waits until the consumers finish.
    pub async fn finish(mut self) -> Result<(), Failure> {
        while let Some(ended) = self.tasks.join_next().await {
            check_task_result(ended)?;
        }
        Ok(())
    }
}

fn check_task_result(ended: TaskResult) -> Result<(), Failure> {
    match ended {
        Ok(read) => read,
        Err(error) => Err(Failure::failed(format!("a consumer ended: {error}"))),
    }
}
