//! The settings of a share group's member, and its start.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::time::timeout;

use crate::client::Client;
use crate::client::background::watch_runtime_and_finish;
use crate::consumer::ConsumeError;
use crate::error::Error;
use crate::group::membership::{Membership, Settings};
use crate::group::{MissingTopics, random_member_id};
use crate::pool::{
    Attempt, HandlerError, JobFactory, PoolError, PoolHandle, PoolStats, WorkerPool, bulk_job_factory,
    job_factory,
};
use crate::retry::{Backoff, Jitter, with_retries};
use crate::time::clock::bounded;

use super::driver::{Driver, Workers};
use super::member::{FirstJoin, Member};
use super::scheduler::{Limits, Scheduler};

/// How long [`ShareGroupBuilder::start`] waits for a broker.
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// The settings of a share group's member. Created by [`Client::share_group`].
///
/// A share group is a queue of jobs: its members share partitions, and each record is locked and acknowledged by itself. Kafka's share
/// consumers can be members of the same group.
///
/// ```no_run
/// # async fn send_mail(_: &quire_client::ConsumedRecord) -> std::io::Result<()> { Ok(()) }
/// # async fn run(client: quire_client::Client) -> Result<(), quire_client::PoolError> {
/// let mailers = client.share_group("mailers").topics(["mails"]).workers(32);
/// mailers.run(async move |mail| Ok(send_mail(&mail).await?), tokio::signal::ctrl_c()).await?;
/// # Ok(())
/// # }
/// ```
///
/// - `Ok` accepts the record. After an error, any member gets it again once the back-off is over. [`HandlerError::dead`] rejects it.
/// - A new group starts at the beginning of its topics, and skips aborted records. A record that is rejected, or that fails five times,
///   becomes a dead letter in the topic `dlq.GROUP`. An existing group keeps its settings.
/// - `quire group retry` gives dead letters to the handler again, with their first position.
/// - The member renews a record's lock while the handler runs, and keeps it when the partition's leader changes. If the member loses the
///   lock, it cancels the handler, and the record is delivered again.
/// - The member takes one record for each free worker. For quick handlers it also takes those that it can start within 10 ms.
/// - Records have no order.
#[derive(Debug, Clone)]
#[must_use = "a builder does nothing until it is started"]
pub struct ShareGroupBuilder {
    client: Client,
    settings: Settings,
    limits: Limits,
    /// The settings that the group must have, by their names.
    stated: BTreeMap<String, String>,
}

/// Where a new share group starts to read its topics.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ShareStart {
    /// At the oldest record, so that the jobs which are already waiting run too.
    Beginning,
    /// After the newest record at the time when the first member joins.
    End,
}

impl Client {
    /// Returns a builder for a member of this share group.
    pub fn share_group(&self, name: impl Into<String>) -> ShareGroupBuilder {
        let settings = Settings {
            group: name.into(),
            client_name: format!("quire-client/{}", env!("CARGO_PKG_VERSION")),
            reads_retries: true,
            ..Settings::default()
        };
        let limits = Limits {
            workers: 1,
            is_bulk: false,
            backoff: None,
            attempt_timeout: Duration::from_secs(3600),
            drain_timeout: Duration::from_secs(25),
            request_timeout: self.brokers().config().request_timeout,
        };
        ShareGroupBuilder { client: self.clone(), settings, limits, stated: BTreeMap::new() }
    }
}

impl ShareGroupBuilder {
    /// The topics to consume; at least one.
    pub fn topics<T: Into<String>>(mut self, topics: impl IntoIterator<Item = T>) -> ShareGroupBuilder {
        self.settings.topics = topics.into_iter().map(Into::into).collect();
        self.settings.topics.sort();
        self.settings.topics.dedup();
        self
    }

    /// How many records the handler processes at once. Default 1.
    pub fn workers(mut self, workers: usize) -> ShareGroupBuilder {
        self.limits.workers = workers;
        self
    }

    /// Where a new group starts. Default [`ShareStart::Beginning`]. The member fails if an existing group has another start.
    pub fn start_at(self, start: ShareStart) -> ShareGroupBuilder {
        let value = match start {
            ShareStart::Beginning => "earliest",
            ShareStart::End => "latest",
        };
        self.state("share.auto.offset.reset", value.into())
    }

    /// How often a new group attempts a record before it becomes a dead letter, from 2 to 25. Default 5. The member fails if an
    /// existing group has another limit.
    pub fn delivery_limit(self, attempts: u32) -> ShareGroupBuilder {
        self.state("share.delivery.count.limit", attempts.to_string())
    }

    /// The topic for a new group's dead letters. Its name must start with `dlq.`, and the user must be allowed to produce to it. The
    /// brokers create it for the first letter. Default `dlq.GROUP`. The member fails if an existing group has another topic.
    pub fn dead_letter_topic(self, topic: impl Into<String>) -> ShareGroupBuilder {
        self.state("errors.deadletterqueue.topic.name", topic.into())
    }

    /// How long a failed record waits for its next attempt. The pause doubles with each failure. The broker keeps the record meanwhile,
    /// so the pause outlasts the member. By default the pauses are 2, 10, 50 and then 250 s, each shortened randomly by up to a fifth.
    pub fn backoff(mut self, backoff: Backoff) -> ShareGroupBuilder {
        self.limits.backoff = Some(backoff);
        self
    }

    /// After this time the handler's future is dropped, and the attempt has failed. Default 1 h.
    pub fn attempt_timeout(mut self, timeout: Duration) -> ShareGroupBuilder {
        self.limits.attempt_timeout = bounded(timeout);
        self
    }

    /// How long a shutdown waits for running handlers. After that they are cancelled, and their deliveries do not count towards the
    /// group's limit. Default 25 s.
    pub fn drain_timeout(mut self, timeout: Duration) -> ShareGroupBuilder {
        self.limits.drain_timeout = bounded(timeout);
        self
    }

    /// A name for descriptions of the group. Default the client's name and version.
    pub fn client_name(mut self, name: impl Into<String>) -> ShareGroupBuilder {
        self.settings.client_name = name.into();
        self
    }

    /// Starts the member, and runs it until `shutdown` completes. Then waits for its handlers, and returns the final statistics. If the
    /// cluster is down at the start, it waits and logs warnings.
    ///
    /// # Errors
    /// As [`ShareGroupBuilder::start`], except for an outage, and as [`WorkerPool::run_until`].
    pub async fn run<H, F>(self, handler: H, shutdown: impl Future) -> Result<PoolStats, PoolError>
    where
        H: FnOnce(Attempt) -> F + Clone + Send + 'static,
        F: Future<Output = Result<(), HandlerError>> + Send + 'static,
    {
        let job_factory = job_factory(handler, &self.settings.group, self.limits.attempt_timeout);
        let start = async {
            self.check_topics(Duration::MAX).await?;
            Ok(self.start_driver(job_factory)?.0)
        };
        WorkerPool::start_and_run(start, shutdown).await
    }

    /// Like [`ShareGroupBuilder::build`], but first checks that every topic exists, and returns once the member has joined. The group
    /// gets every record that is sent afterwards.
    ///
    /// # Errors
    /// As [`ShareGroupBuilder::build`]; if a topic does not exist; if the group refuses the member; or if no broker responds
    /// within a minute.
    pub async fn start<H, F>(self, handler: H) -> Result<WorkerPool, PoolError>
    where
        H: FnOnce(Attempt) -> F + Clone + Send + 'static,
        F: Future<Output = Result<(), HandlerError>> + Send + 'static,
    {
        let job_factory = job_factory(handler, &self.settings.group, self.limits.attempt_timeout);
        let started_at = Instant::now();
        self.check_topics(START_TIMEOUT).await?;
        let (pool, joined) = self.start_driver(job_factory)?;

        match timeout(START_TIMEOUT.saturating_sub(started_at.elapsed()), joined).await {
            Ok(Ok(())) => Ok(pool),
            Ok(Err(_)) => Err(pool
                .run_until(std::future::pending::<()>())
                .await
                .expect_err("only a failure ends the member")),
            Err(_) => {
                let error = Error::TimedOut {
                    address: "the coordinator".into(),
                    what: "joining the group",
                    after: START_TIMEOUT,
                };
                Err(ConsumeError::from(error).into())
            }
        }
    }

    /// Starts the member in the background without waiting for a broker. Topics that do not exist yet are consumed as soon as they do.
    /// If the group rejects the member, [`WorkerPool::run_until`] returns the error.
    ///
    /// The handler is cloned for each attempt, so keep shared state in an [`Arc`](std::sync::Arc).
    ///
    /// # Errors
    /// If a setting is invalid, or the system refuses the thread for heartbeats.
    ///
    /// # Panics
    /// If it is not called on a tokio runtime.
    pub fn build<H, F>(self, handler: H) -> Result<WorkerPool, PoolError>
    where
        H: FnOnce(Attempt) -> F + Clone + Send + 'static,
        F: Future<Output = Result<(), HandlerError>> + Send + 'static,
    {
        let job_factory = job_factory(handler, &self.settings.group, self.limits.attempt_timeout);
        Ok(self.start_driver(job_factory)?.0)
    }

    /// For the command line, which writes many records at once. Like [`ShareGroupBuilder::build`], but the handler gets several
    /// records, and returns how many it has finished, from the first on. The others are delivered again, and their deliveries do not
    /// count. A slow handler holds one record for each worker, and a quick one holds more.
    #[doc(hidden)]
    pub fn build_in_bulk<H, F>(mut self, handler: H) -> Result<WorkerPool, PoolError>
    where
        H: FnOnce(Vec<Attempt>) -> F + Clone + Send + 'static,
        F: Future<Output = usize> + Send + 'static,
    {
        self.limits.is_bulk = true;
        // A reader that pauses, such as a pager, fails no record.
        self.limits.attempt_timeout = bounded(Duration::MAX);
        let job_factory = bulk_job_factory(handler, &self.settings.group);
        Ok(self.start_driver(job_factory)?.0)
    }

    fn state(mut self, name: &str, value: String) -> ShareGroupBuilder {
        self.stated.insert(name.to_owned(), value);
        self
    }

    async fn check_topics(&self, time_max: Duration) -> Result<(), PoolError> {
        self.check_settings()?;
        let what = format!("the member of share group \"{}\" cannot start yet", self.settings.group);
        for topic in &self.settings.topics {
            let look_up = || self.client.metadata().topic(topic);
            Box::pin(with_retries(self.client.backoff(), &what, time_max, look_up))
                .await
                .map_err(ConsumeError::from)?;
        }
        Ok(())
    }

    /// Also returns the signal that the member has joined.
    fn start_driver(self, job_factory: JobFactory) -> Result<(WorkerPool, oneshot::Receiver<()>), PoolError> {
        self.check_settings()?;
        let background = self.client.background().map_err(ConsumeError::from)?;
        let (in_group, has_left) = oneshot::channel();
        let runtime_ended = watch_runtime_and_finish(has_left);
        let workers = Workers { job_factory, runtime: Handle::current(), runtime_ended };
        let scheduler = Scheduler::new(Instant::now(), self.limits, Jitter::from_entropy());
        let handle = PoolHandle::new();
        let (joined, has_joined) = oneshot::channel();

        let (client, of_driver) = (background.client.clone(), handle.clone());
        let task = background.thread.runtime.spawn(async move {
            // The program's client keeps the thread alive.
            let _owner = self.client;
            let group = self.settings.group.clone();
            let missing_topics = MissingTopics::new(&client, &self.settings);
            let membership = Membership::new(Instant::now(), self.settings, random_member_id());
            let member = Member::start(
                &client,
                group,
                membership,
                FirstJoin { stated: self.stated, joined },
                of_driver.clone(),
                in_group,
            );
            missing_topics.warn_during(Driver::new(client, member, scheduler, workers, of_driver).run()).await
        });
        Ok((WorkerPool::new(handle, task), has_joined))
    }

    fn check_settings(&self) -> Result<(), ConsumeError> {
        self.settings.check_names().map_err(ConsumeError::InvalidSettings)?;
        let why = if self.settings.topics.is_empty() {
            "no topic was given for the share group to consume"
        } else if self.limits.workers == 0 || self.limits.attempt_timeout.is_zero() {
            "the workers and the attempt timeout of a share group's member must be more than 0"
        } else {
            return Ok(());
        };
        Err(ConsumeError::InvalidSettings(why.into()))
    }
}
