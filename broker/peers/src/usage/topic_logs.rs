//! Asks the leaders of some topics for the offsets and sizes of their logs. The topics may be soft-deleted.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use quire_base::tasks::join_all;
use quire_engine::controller::image::Topic;
use quire_engine::controller::image::soft_deletion::TopicSize;
use quire_engine::controller::image::undeletion::LogOffsets;
use quire_protocol::rpc::peer::{UsageRequest, request, response};
use quire_protocol::{CollectBTree, Offset, PartitionIndex, TopicId, TopicPartition};

use crate::peers::Peers;

/// A deletion waits this long for a leader that has just failed.
const RESPONSE_TIME_MAX: Duration = Duration::from_secs(1);

/// The logs that their leaders have reported.
pub struct TopicLogs(BTreeMap<TopicPartition, LeaderLog>);

struct LeaderLog {
    offsets: Range<Offset>,
    bytes: u64,
}

impl TopicLogs {
    pub async fn collect(peers: &Peers, topics: &[&Topic]) -> TopicLogs {
        let mut leaders = BTreeMap::new();
        for topic in topics {
            leaders.extend(
                topic
                    .partition_ids()
                    .zip(&topic.partitions)
                    .filter_map(|(id, partition)| Some((id, partition.leader?))),
            );
        }
        let request =
            &UsageRequest { topic_ids: topics.iter().map(|topic| topic.id.0.to_vec().into()).collect() };
        let ask = |broker| async move {
            (
                broker,
                peers
                    .call_for_clients(broker, request::Body::Usage(request.clone()), RESPONSE_TIME_MAX)
                    .await,
            )
        };
        let brokers = leaders.values().copied().collect_set();

        let mut logs = BTreeMap::new();
        for (broker, reply) in join_all(brokers.into_iter().map(ask)).await {
            let Ok(response::Body::Usage(reply)) = reply else { continue };
            let reported = reply.replicas.into_iter().filter_map(|log| {
                let id = TopicPartition {
                    topic: TopicId::from_slice(&log.topic_id)?,
                    partition: PartitionIndex(log.partition),
                };
                Some((
                    id,
                    LeaderLog { offsets: Offset(log.log_start?)..Offset(log.log_end?), bytes: log.bytes },
                ))
            });
            logs.extend(reported.filter(|(id, _)| leaders.get(id) == Some(&broker)));
        }
        TopicLogs(logs)
    }

    /// Returns `None` unless every partition was reported. Each follower counts as much as its leader.
    pub fn size(&self, topic: &Topic) -> Option<TopicSize> {
        let mut size = TopicSize::default();
        for (id, partition) in topic.partition_ids().zip(&topic.partitions) {
            let LeaderLog { offsets, bytes } = self.0.get(&id)?;
            size.offsets = size.offsets.saturating_add(offsets.end.0.saturating_sub(offsets.start.0));
            size.bytes = size.bytes.saturating_add(bytes.saturating_mul(partition.replicas.len() as u64));
        }
        Some(size)
    }

    pub fn offsets(&self, topic: &Topic) -> LogOffsets {
        topic
            .partition_ids()
            .filter_map(|id| Some((id.partition, self.0.get(&id)?.offsets.clone())))
            .collect_map()
    }
}
