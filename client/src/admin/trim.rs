//! Deleting records before an offset: one request to each leader.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::future::join_all;
use quire_protocol::rpc::control::{self, request, response};
use quire_protocol::{BrokerId, CollectBTree, ErrorCode, Offset, PartitionIndex};
use tokio::time::{sleep, timeout};

use super::{Admin, PartitionDescription};
use crate::connection::broker_error;
use crate::error::Error;
use crate::metadata::TopicMetadata;

/// How long to wait for in-sync followers to delete the records too.
const FOLLOWER_TRIM_TIMEOUT: Duration = Duration::from_secs(10);
/// How often the followers' logs are polled while a trim waits for them.
const FOLLOWER_POLL_INTERVAL: Duration = Duration::from_millis(50);

type TrimResult = Result<Offset, Error>;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum TrimMode {
    Delete,
    /// Only plan the trim; nothing is deleted.
    Plan,
}

impl Admin {
    /// Deletes records of these partitions before these offsets. Returns the oldest offset that is left in each. It is lower
    /// than the one named if an open transaction begins earlier.
    ///
    /// It returns after all in-sync replicas have deleted them, or after ten seconds: a replica that is slow deletes them later.
    ///
    /// # Errors
    /// If there is no such topic or partition, an offset is beyond the end, the topic is compacted, the client may not manage it,
    /// or the request fails. Records of other partitions may be deleted then all the same, and asking again
    /// deletes the rest.
    pub async fn trim_topic(
        &self,
        name: &str,
        before: impl IntoIterator<Item = (PartitionIndex, Offset)>,
    ) -> Result<BTreeMap<PartitionIndex, Offset>, Error> {
        let trimmed = self.trim_all(name, before.into_iter().collect_map(), TrimMode::Delete).await?;
        // The records are gone from the leaders. Whether replicas follow in time changes nothing about that.
        let _ = timeout(FOLLOWER_TRIM_TIMEOUT, self.wait_for_follower_trim(name, &trimmed)).await;
        Ok(trimmed)
    }

    /// Deletes nothing, and returns the oldest offset that [`Admin::trim_topic`] would leave in each partition.
    ///
    /// # Errors
    /// As [`Admin::trim_topic`].
    pub async fn plan_trim(
        &self,
        name: &str,
        before: impl IntoIterator<Item = (PartitionIndex, Offset)>,
    ) -> Result<BTreeMap<PartitionIndex, Offset>, Error> {
        self.trim_all(name, before.into_iter().collect_map(), TrimMode::Plan).await
    }

    fn trim_all<'a>(
        &'a self,
        name: &'a str,
        before: BTreeMap<PartitionIndex, Offset>,
        mode: TrimMode,
    ) -> BoxFuture<'a, Result<BTreeMap<PartitionIndex, Offset>, Error>> {
        Box::pin(async move {
            let topic = self.client.metadata().topic(name).await?;
            let mut trimmed = self.trim(&topic, &before, mode).await;
            let moved = before
                .iter()
                .filter(|(partition, _)| trimmed.get(*partition).is_some_and(is_stale_leader_error))
                .map(|(partition, offset)| (*partition, *offset))
                .collect_map();
            if !moved.is_empty() {
                let refreshed = self.client.metadata().refresh(&topic).await?;
                // Never trims a re-created topic of the same name.
                if refreshed.id == topic.id {
                    trimmed.extend(self.trim(&refreshed, &moved, mode).await);
                }
            }
            trimmed.into_iter().map(|(partition, answer)| Ok((partition, answer?))).try_collect_map()
        })
    }

    /// Returns once the logs of all in-sync replicas start at these offsets, or later.
    async fn wait_for_follower_trim(&self, name: &str, starts: &BTreeMap<PartitionIndex, Offset>) {
        loop {
            let described = self.describe_topic(name).await;
            let is_trimmed = |partition: &PartitionDescription| {
                let start = starts.get(&partition.partition).copied().unwrap_or(Offset::ZERO);
                let has_trimmed = |replica: &BrokerId| {
                    partition.logs.iter().any(|log| log.broker == *replica && log.log_start >= start)
                };
                start == Offset::ZERO || partition.in_sync_replicas.iter().all(has_trimmed)
            };
            if described.is_ok_and(|topic| topic.partitions.iter().all(is_trimmed)) {
                return;
            }
            sleep(FOLLOWER_POLL_INTERVAL).await;
        }
    }

    async fn trim(
        &self,
        topic: &Arc<TopicMetadata>,
        before: &BTreeMap<PartitionIndex, Offset>,
        mode: TrimMode,
    ) -> BTreeMap<PartitionIndex, TrimResult> {
        let mut by_leader: BTreeMap<Option<BrokerId>, Vec<(PartitionIndex, Offset)>> = BTreeMap::new();
        for (partition, offset) in before {
            let leader = topic.leadership(*partition).and_then(|leadership| leadership.leader);
            by_leader.entry(leader).or_default().push((*partition, *offset));
        }
        let asked =
            by_leader.into_values().map(async |asked| match self.request_trim(topic, &asked, mode).await {
                Ok(answers) => answers,
                Err(error) => asked.iter().map(|(partition, _)| (*partition, Err(error.clone()))).collect(),
            });
        join_all(asked).await.into_iter().flatten().collect_map()
    }

    /// Sends one request to the broker that leads all of `asked`.
    async fn request_trim(
        &self,
        topic: &TopicMetadata,
        asked: &[(PartitionIndex, Offset)],
        mode: TrimMode,
    ) -> Result<Vec<(PartitionIndex, TrimResult)>, Error> {
        let Some((first, _)) = asked.first() else { return Ok(Vec::new()) };
        let connection = self.client.metadata().leader(topic, *first).await?;
        let partitions = asked
            .iter()
            .map(|(partition, before)| control::PartitionTrim { partition: partition.0, before: before.0 });
        let body = request::Body::TrimTopic(control::TrimTopicRequest {
            topic_id: topic.id.as_bytes().to_vec(),
            partitions: partitions.collect(),
            validate_only: mode == TrimMode::Plan,
        });
        let answer = match connection.rpc("trim topic", body).await? {
            response::Body::TrimTopic(answer) => answer,
            _ => return Err(super::unexpected_response(&connection, "trim topic")),
        };
        let answer_of =
            |trimmed: control::TrimmedPartition| match trimmed.error.filter(|error| error.code != 0) {
                Some(error) => Err(broker_error(&error, "")),
                None => Ok(Offset(trimmed.log_start_offset)),
            };
        Ok(answer.partitions.into_iter().map(|of| (PartitionIndex(of.partition), answer_of(of))).collect())
    }
}

/// Whether another broker may lead the partition by now, or the name may belong to another topic.
fn is_stale_leader_error(answer: &TrimResult) -> bool {
    answer.as_ref().is_err_and(|error| {
        matches!(error, Error::NoLeader { .. })
            || matches!(error.code(), Some(ErrorCode::NotLeader | ErrorCode::UnknownTopic))
    })
}
