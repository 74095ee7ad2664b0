//! Collects the log state of a topic's replicas from their brokers.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use quire_protocol::BrokerId;
use quire_protocol::rpc::control;

use super::each_broker::{PER_BROKER_TIMEOUT, with_broker_timeout};
use super::{PartitionDescription, ReplicaLog, TopicDescription, decode_partition};
use crate::error::Error;
use crate::metadata::Metadata;

/// Queries the brokers that `asked` selects for each partition concurrently, and merges the results.
pub(super) async fn fetch_log_states(
    metadata: &Metadata,
    topic: &mut TopicDescription,
    asked: fn(&PartitionDescription) -> &[BrokerId],
) {
    let mut brokers: Vec<_> = topic.partitions.iter().flat_map(asked).copied().collect();
    brokers.sort();
    brokers.dedup();
    let name = topic.name.as_str();
    let mut asked: FuturesUnordered<_> = brokers
        .into_iter()
        .map(|broker| async move {
            let answer = with_broker_timeout(metadata, broker, metadata.describe_at(broker, name)).await;
            (broker, answer.unwrap_or_else(|after| Err(no_response_error(broker, after))))
        })
        .collect();
    let mut answers = BTreeMap::new();
    while let Some((broker, answer)) = asked.next().await {
        // Ignores a re-created topic of the same name.
        let is_it = |other: &control::Topic| other.id == topic.id.as_bytes();
        answers.insert(
            broker,
            answer.map(|other| if is_it(&other) { partitions_by_index(other) } else { BTreeMap::new() }),
        );
    }
    drop(asked);
    for partition in &mut topic.partitions {
        merge_log_states(partition, &answers);
    }
}

type BrokerResponses = BTreeMap<BrokerId, Result<BTreeMap<u32, control::Partition>, Error>>;

fn partitions_by_index(topic: control::Topic) -> BTreeMap<u32, control::Partition> {
    topic.partitions.into_iter().map(|partition| (partition.index, partition)).collect()
}

/// Takes the partition's state from its leader, and each replica's from its own broker.
fn merge_log_states(partition: &mut PartitionDescription, answers: &BrokerResponses) {
    for broker in &partition.replicas {
        let Some(Ok(logs)) = answers.get(broker) else { continue };
        let Some(log) = logs.get(&partition.partition.0) else { continue };
        let log = decode_partition(log.clone());
        partition.logs.push(ReplicaLog {
            broker: *broker,
            log_start: log.log_start,
            high_watermark: log.high_watermark,
            log_end: log.log_end,
            size_bytes: log.size_bytes,
            error: log.error,
        });
    }
    let Some(leader) = partition.leader else { return };
    match partition.logs.iter().find(|log| log.broker == leader) {
        Some(log) => {
            partition.log_start = log.log_start;
            partition.high_watermark = log.high_watermark;
            partition.log_end = log.log_end;
            partition.size_bytes = log.size_bytes;
            partition.error = log.error.clone();
        }
        None => {
            let failure = answers.get(&leader).and_then(|answer| answer.as_ref().err().cloned());
            partition.error = Some(failure.unwrap_or_else(|| no_response_error(leader, PER_BROKER_TIMEOUT)));
        }
    }
}

fn no_response_error(broker: BrokerId, after: Duration) -> Error {
    Error::TimedOut { address: format!("broker {broker}"), what: "describe topics", after }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn test_log_state(end: u64) -> control::Partition {
        control::Partition { index: 0, log_end_offset: end, high_watermark: end, ..Default::default() }
    }

    fn test_partition(leader: Option<u32>) -> PartitionDescription {
        decode_partition(control::Partition { leader, replicas: vec![1, 2, 3], ..Default::default() })
    }

    fn test_responses() -> BrokerResponses {
        let answered = |end| Ok(BTreeMap::from([(0, test_log_state(end))]));
        BTreeMap::from([
            (BrokerId(1), answered(40)),
            (BrokerId(2), answered(52)),
            (BrokerId(3), Err(no_response_error(BrokerId(3), PER_BROKER_TIMEOUT))),
        ])
    }

    #[test]
    fn partition_state_comes_from_the_leader() {
        let mut led = test_partition(Some(2));
        merge_log_states(&mut led, &test_responses());
        assert_eq!((led.log_end.0, &led.error), (52, &None));
        let behind: Vec<_> = [1, 2, 3].map(|id| led.behind(BrokerId(id))).into();
        assert_eq!(behind, [Some(12), Some(0), None]);
    }

    #[test]
    fn a_leader_that_does_not_answer_is_the_partitions_error() {
        let mut led = test_partition(Some(3));
        merge_log_states(&mut led, &test_responses());
        assert!(led.error.is_some_and(|error| error.to_string().contains("broker 3")));
        let mut unled = test_partition(None);
        merge_log_states(&mut unled, &test_responses());
        assert_eq!((unled.error, unled.logs.len()), (None, 2));
    }
}
