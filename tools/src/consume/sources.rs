//! Consumes without a group. When following, also reads newly added partitions and reports broker outages.

use std::convert::Infallible;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use futures_util::{FutureExt, Stream};
use quire_client::{Client, ConsumeError, ConsumedRecord, Consumer, IsolationLevel, PartitionIndex};
use quire_command::output::{self, counted};
use tokio::sync::mpsc;

use super::availability::Availability;

/// The retry timeout: one year, so in effect forever.
pub(crate) const RETRY_TIMEOUT: Duration = Duration::from_secs(365 * 24 * 3600);

/// One consumer, and one more for each time that partitions were added.
pub(super) struct ConsumerSet {
    consumers: Vec<Consumer>,
    /// The index of the consumer to poll first (round robin).
    turn: usize,
    added: mpsc::Receiver<Consumer>,
    /// Polls the topic's metadata while no record is ready.
    watch: Option<LocalBoxFuture<'static, Infallible>>,
}

impl ConsumerSet {
    /// Reads from one consumer, without watching the topic.
    pub(super) fn unwatched(consumer: Consumer) -> ConsumerSet {
        ConsumerSet { consumers: vec![consumer], turn: 0, added: mpsc::channel(1).1, watch: None }
    }

    /// Reads from a consumer, and watches the topic for new partitions and outages.
    pub(super) fn with_watch(consumer: Consumer, watch: TopicWatch) -> ConsumerSet {
        let (adding, added) = mpsc::channel(1);
        let watch = watch.run(consumer.lag().len() as u32, adding).boxed_local();
        ConsumerSet { added, watch: Some(watch), ..ConsumerSet::unwatched(consumer) }
    }

    pub(super) fn is_following(&self) -> bool {
        self.watch.is_some()
    }

    /// Returns whether every partition is being fetched from a broker and has no lag.
    pub(super) fn are_at_end(&self) -> bool {
        self.consumers.iter().all(|consumer| {
            let is_sent = consumer.sources().iter().all(|(_, broker)| broker.is_some());
            is_sent && consumer.lag().iter().all(|lag| lag.records == 0)
        })
    }

    /// Returns the next record, or `None` at the end. Cancel safe.
    pub(super) async fn next(&mut self) -> Option<Result<ConsumedRecord, ConsumeError>> {
        std::future::poll_fn(|context| self.poll(context)).await
    }

    fn poll(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<ConsumedRecord, ConsumeError>>> {
        loop {
            let mut is_over = true;
            let count = self.consumers.len();
            for at in (self.turn..self.turn + count).map(|turn| turn % count) {
                match Pin::new(&mut self.consumers[at]).poll_next(context) {
                    Poll::Ready(Some(next)) => {
                        self.turn = (at + 1) % count;
                        return Poll::Ready(Some(next));
                    }
                    Poll::Ready(None) => {}
                    Poll::Pending => is_over = false,
                }
            }
            if let Some(watch) = &mut self.watch
                && let Poll::Ready(never) = watch.as_mut().poll(context)
            {
                match never {}
            }
            match self.added.poll_recv(context) {
                Poll::Ready(Some(consumer)) => self.consumers.push(consumer),
                _ if is_over => return Poll::Ready(None),
                _ => return Poll::Pending,
            }
        }
    }
}

/// Polls a topic's metadata for new partitions and outages.
pub(super) struct TopicWatch {
    pub client: Client,
    pub topic: String,
    pub rack: Option<String>,
    pub isolation: IsolationLevel,
    /// Whether to read partitions that are added later.
    pub reads_all: bool,
}

impl TopicWatch {
    async fn run(self, mut partitions: u32, adding: mpsc::Sender<Consumer>) -> Infallible {
        let mut reported = Availability::default();
        loop {
            let Some(topic) = reported.check_after_interval(&self.client, &self.topic).await else {
                continue;
            };
            let count = topic.partitions.len() as u32;
            if !self.reads_all || count <= partitions {
                continue;
            }
            if let Ok(consumer) = self.start_consumer(partitions..count).await {
                let added = counted((count - partitions).into(), "partition");
                output::note(&format!("{added} added to {}: read from the beginning", self.topic));
                partitions = count;
                // `Sources::poll` receives the new consumer right after polling this future.
                let _ = adding.send(consumer).await;
            }
        }
    }

    async fn start_consumer(&self, partitions: std::ops::Range<u32>) -> Result<Consumer, ConsumeError> {
        let consumer = self.client.consumer().topic(&self.topic).partitions(partitions.map(PartitionIndex));
        let consumer = consumer.follow(true).isolation_level(self.isolation).retry_timeout(RETRY_TIMEOUT);
        match &self.rack {
            Some(rack) => consumer.rack(rack).build().await,
            None => consumer.build().await,
        }
    }
}
