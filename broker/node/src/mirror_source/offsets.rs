//! The starts and ends of a source's partitions, and the ends of their leader epochs.

use std::collections::BTreeMap;

use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::offset_for_leader_epoch_request::{
    OffsetForLeaderPartition, OffsetForLeaderTopic,
};
use kafka_protocol::messages::{
    BrokerId, ListOffsetsRequest, ListOffsetsResponse, OffsetForLeaderEpochRequest, TopicName,
};
use quire_base::tasks::join_all;
use quire_protocol::{CollectBTree, Offset};

use super::{
    Connection, NO_VALID_RESULT, ResponseError, Source, SourceError, SourceMetadata, SourcePartition,
    check_code, explain, parse_offset, wire_name,
};

const CONSUMER_REPLICA_ID: BrokerId = BrokerId(-1);
const LATEST_TIMESTAMP: i64 = -1;
const EARLIEST_TIMESTAMP: i64 = -2;

/// A position in a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OffsetSpec {
    /// The log start.
    Earliest,
    /// The high watermark.
    Latest,
    /// The start of the first open transaction, or else the high watermark.
    LastStable,
}

impl Source {
    /// Asks each leader. Returns each topic's results by partition index; an unknown topic has none.
    pub async fn offsets(
        &self,
        metadata: &SourceMetadata,
        topics: &[String],
        spec: OffsetSpec,
    ) -> BTreeMap<String, Vec<Result<Offset, SourceError>>> {
        let no_leader =
            self.error(&explain(ResponseError::LeaderNotAvailable), Some(ResponseError::LeaderNotAvailable));
        let mut results = topics.iter().map(|topic| (topic.clone(), Vec::new())).collect_map();
        let mut by_leader = BTreeMap::<_, Vec<_>>::new();
        for (topic, results) in &mut results {
            for (partition, leader) in (0..).map_while(|index| metadata.partition(topic, index)) {
                results.push(Err(no_leader.clone()));
                if let Some(leader) = leader {
                    by_leader.entry(leader).or_default().push(partition);
                }
            }
        }
        let calls = by_leader
            .iter()
            .map(|(at, partitions)| async move { self.call(at, &|_| list_request(partitions, spec)).await });
        let responses = join_all(Vec::from_iter(calls)).await;
        for ((at, partitions), response) in by_leader.iter().zip(responses) {
            let listed = response.map(|response| parse_listed(partitions, &response));
            for (position, partition) in partitions.iter().enumerate() {
                results.get_mut(&*partition.topic).expect("it was requested")[partition.index as usize] =
                    match &listed {
                        Ok(listed) => {
                            listed[position].map_err(|code| self.broker(at).refusal("list offsets", code))
                        }
                        Err(error) => Err(error.clone()),
                    };
            }
        }
        results
    }
}

impl Connection {
    /// Returns a result for each partition, in their order.
    pub async fn list_offsets(
        &mut self,
        partitions: &[SourcePartition],
        spec: OffsetSpec,
    ) -> Result<Vec<Result<Offset, ResponseError>>, SourceError> {
        Ok(parse_listed(partitions, &self.call(list_request(partitions, spec)).await?))
    }

    /// Returns the offset at which each given leader epoch ends, or `None` if the source cannot tell.
    pub async fn epoch_ends(
        &mut self,
        epochs: &[(SourcePartition, i32)],
    ) -> Result<Vec<Result<Option<Offset>, ResponseError>>, SourceError> {
        let topics = group_by_topic(epochs.iter().map(|(partition, epoch)| {
            let request = OffsetForLeaderPartition::default()
                .with_partition(partition.index as i32)
                .with_current_leader_epoch(partition.leader_epoch)
                .with_leader_epoch(*epoch);
            (partition, request)
        }));
        let topics = topics
            .into_iter()
            .map(|(name, partitions)| {
                OffsetForLeaderTopic::default().with_topic(name).with_partitions(partitions)
            })
            .collect();
        let response = self
            .call(
                OffsetForLeaderEpochRequest::default()
                    .with_replica_id(CONSUMER_REPLICA_ID)
                    .with_topics(topics),
            )
            .await?;
        let results = response.topics.iter().flat_map(|topic| {
            topic.partitions.iter().map(|end| {
                let result = match check_code(end.error_code) {
                    // Before Kafka 2.3, only brokers have the permission for this request.
                    Err(ResponseError::ClusterAuthorizationFailed) => Ok(None),
                    checked => checked.map(|()| parse_offset(end.end_offset)),
                };
                ((topic.topic.as_str(), end.partition), result)
            })
        });
        Ok(in_request_order(epochs.iter().map(|(partition, _)| partition), results))
    }
}

pub(super) fn group_by_topic<'a, T>(
    items: impl Iterator<Item = (&'a SourcePartition, T)>,
) -> Vec<(TopicName, Vec<T>)> {
    let mut topics = BTreeMap::<&str, Vec<T>>::new();
    items.for_each(|(partition, item)| topics.entry(&partition.topic).or_default().push(item));
    topics.into_iter().map(|(name, items)| (wire_name(name), items)).collect()
}

fn list_request(partitions: &[SourcePartition], spec: OffsetSpec) -> ListOffsetsRequest {
    let timestamp = if spec == OffsetSpec::Earliest { EARLIEST_TIMESTAMP } else { LATEST_TIMESTAMP };
    let topics = group_by_topic(partitions.iter().map(|partition| {
        let request = ListOffsetsPartition::default()
            .with_partition_index(partition.index as i32)
            .with_current_leader_epoch(partition.leader_epoch)
            .with_timestamp(timestamp);
        (partition, request)
    }));
    let topics = topics
        .into_iter()
        .map(|(name, partitions)| ListOffsetsTopic::default().with_name(name).with_partitions(partitions));
    ListOffsetsRequest::default()
        .with_replica_id(CONSUMER_REPLICA_ID)
        .with_isolation_level((spec == OffsetSpec::LastStable).into())
        .with_topics(topics.collect())
}

fn parse_listed(
    partitions: &[SourcePartition],
    response: &ListOffsetsResponse,
) -> Vec<Result<Offset, ResponseError>> {
    let results = response.topics.iter().flat_map(|topic| {
        topic.partitions.iter().map(|listed| {
            let result =
                check_code(listed.error_code).and(parse_offset(listed.offset).ok_or(NO_VALID_RESULT));
            ((topic.name.as_str(), listed.partition_index), result)
        })
    });
    in_request_order(partitions.iter(), results)
}

/// A partition without a result, or with several, gets an error.
fn in_request_order<'a, T: Copy>(
    requested: impl Iterator<Item = &'a SourcePartition>,
    results: impl Iterator<Item = ((&'a str, i32), Result<T, ResponseError>)>,
) -> Vec<Result<T, ResponseError>> {
    let mut found = BTreeMap::new();
    for (key, result) in results {
        found.entry(key).and_modify(|first| *first = Err(NO_VALID_RESULT)).or_insert(result);
    }
    requested
        .map(|partition| {
            *found.get(&(&*partition.topic, partition.index as i32)).unwrap_or(&Err(NO_VALID_RESULT))
        })
        .collect()
}
