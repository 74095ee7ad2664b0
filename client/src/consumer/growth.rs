//! Finds the partitions that are added to a topic while a consumer follows it. Brokers do not announce them, so a task asks.

use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use quire_protocol::stream::Start;
use quire_protocol::transaction::IsolationLevel;
use quire_protocol::{Offset, PartitionIndex};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::client::Client;
use crate::error::Error;
use crate::lookup::offsets::{self, OffsetError};
use crate::lookup::position::Position;
use crate::metadata::TopicMetadata;

use super::builder::ReadPlan;
use super::cursor::StopBound;
use super::{Consumer, ConsumerOptions};

const CHECK_INTERVAL: Duration = Duration::from_secs(3);

/// The consumer's end of the task.
#[derive(Debug)]
pub(super) struct TopicGrowth {
    options: ConsumerOptions,
    added: mpsc::Receiver<AddedPartitions>,
    /// Dropping it aborts the task.
    _task: JoinSet<()>,
}

#[derive(Debug)]
struct AddedPartitions {
    topic: Arc<TopicMetadata>,
    plans: Vec<ReadPlan>,
}

struct Watcher {
    client: Client,
    topic: Arc<TopicMetadata>,
    /// The number of partitions that the consumer has.
    partitions: u32,
    bound: StopBound,
    isolation: IsolationLevel,
}

impl TopicGrowth {
    /// Starts the task, if the consumer reads the whole topic and waits for records that are yet to come.
    pub(super) fn watch(
        client: &Client,
        options: &ConsumerOptions,
        topic: &Arc<TopicMetadata>,
        plans: &[ReadPlan],
    ) -> Option<Box<TopicGrowth>> {
        let is_open = |plan: &ReadPlan| plan.bound.end.is_none_or(|end| end > plan.high_watermark);
        if !options.follows() || options.partitions.is_some() || !plans.iter().any(is_open) {
            return None;
        }
        let bound = match options.until {
            None => StopBound::default(),
            Some(Position::Offset(end)) => StopBound { end: Some(end), ..StopBound::default() },
            Some(Position::Timestamp(_)) => {
                StopBound { end: None, times: options.times(), times_end: Some(Offset::ZERO) }
            }
            Some(Position::Beginning | Position::End | Position::BeforeEnd(_)) => return None,
        };

        let watcher = Watcher {
            client: client.clone(),
            topic: Arc::clone(topic),
            partitions: plans.len() as u32,
            bound,
            isolation: options.isolation,
        };
        let (sender, added) = mpsc::channel(1);
        let mut task = JoinSet::new();
        task.spawn(watcher.run(sender));
        Some(Box::new(TopicGrowth { options: options.clone(), added, _task: task }))
    }
}

impl Consumer {
    /// Starts to read the partitions that the task has found.
    pub(super) fn start_added_partitions(&mut self, context: &mut Context<'_>) {
        while let Some(growth) = &mut self.growth
            && let Poll::Ready(Some(added)) = growth.added.poll_recv(context)
        {
            let options = growth.options.clone();
            self.start_partitions(&options, &added.topic, &added.plans);
        }
    }
}

impl Watcher {
    async fn run(mut self, consumer: mpsc::Sender<AddedPartitions>) {
        loop {
            sleep(CHECK_INTERVAL).await;
            match self.find_added().await {
                Ok(None) => {}
                Ok(Some(added)) => {
                    self.partitions += added.plans.len() as u32;
                    if consumer.send(added).await.is_err() {
                        return;
                    }
                }
                // The fetchers report an outage or a deletion.
                Err(error) => {
                    tracing::debug!(topic = %self.topic.name, %error, "cannot check for added partitions")
                }
            }
        }
    }

    async fn find_added(&self) -> Result<Option<AddedPartitions>, Error> {
        // This bypasses the cache, because a refresh at a dead broker would delay the fetchers' search for new leaders.
        let (described, _) = self.client.metadata().describe(&self.topic.name).await?;
        let added = self.partitions..described.partitions.len() as u32;
        if added.is_empty() {
            return Ok(None);
        }

        let asked: Vec<_> = added.map(|index| (PartitionIndex(index), Position::Beginning)).collect();
        let (topic, answers) =
            offsets::list_by_topic_name(&self.client, &self.topic.name, &asked, self.isolation).await?;
        if topic.id != self.topic.id {
            return Ok(None);
        }

        let mut plans = Vec::new();
        for ((partition, _), answer) in asked.into_iter().zip(answers) {
            let (log_start, high_watermark) = match answer {
                Ok(found) => (found.log_start, found.readable_end),
                // The leader's metadata is behind, so a fetcher would fail. The next check finds the partition again.
                Err(OffsetError::UnknownPartition(_)) => break,
                // The fetcher retries other errors, or reports them.
                Err(_) => (Offset::ZERO, Offset::ZERO),
            };
            let start = Some(Start::Beginning);
            plans.push(ReadPlan {
                partition,
                start,
                position: log_start,
                bound: self.bound,
                deleted: None,
                log_start,
                high_watermark,
            });
        }
        Ok((!plans.is_empty()).then_some(AddedPartitions { topic, plans }))
    }
}
