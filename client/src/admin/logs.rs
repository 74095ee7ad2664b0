//! Collects the log state of a topic's replicas from their brokers.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use quire_protocol::rpc::control::{self, request, response};
use quire_protocol::{BrokerId, CollectBTree, limits};

use super::each_broker::{PER_BROKER_TIMEOUT, with_broker_timeout};
use super::{
    Admin, PartitionDescription, ReplicaLog, TopicDescription, TopicSummary, decode_partition, decode_topic,
    unexpected_response,
};
use crate::connection::Connection;
use crate::error::Error;
use crate::metadata::Metadata;

/// With this many topics and at most [`limits::TOPIC_PARTITIONS_MAX`] partitions, a response fits into one message.
const TOPICS_PER_REQUEST: usize = 128;

impl Admin {
    /// As [`Admin::describe_topic_at_leaders`] for all topics, ordered by name. Each request covers many topics.
    ///
    /// # Errors
    /// If no broker is reachable. An unreachable leader fails only its own partitions.
    pub async fn describe_all_topics(&self) -> Result<Vec<TopicDescription>, Error> {
        let (mut all, mut failed) = (Vec::new(), BrokerResponses::new());
        for names in split_into_requests(self.list_topics().await?) {
            let request = describe_request(&names, false);
            let (answer, connection) = self.client.brokers().request_any("describe topics", request).await?;
            let topics = existing_topics(&connection, answer)?
                .into_iter()
                .map(|topic| decode_topic(&connection, Some(topic)));
            let topics: Vec<_> = topics.collect::<Result<_, Error>>()?;
            // A broker that has failed is not asked again, so that its timeout passes only once.
            let leaders =
                topics.iter().flat_map(|topic| &topic.partitions).filter_map(|partition| partition.leader);
            let leaders = leaders.filter(|leader| !failed.contains_key(leader)).collect_set();
            let asked: Vec<_> = leaders.iter().map(|leader| self.fetch_logs_at(*leader, &names)).collect();
            let mut logs = BTreeMap::new();
            for (leader, answer) in leaders.into_iter().zip(join_all(asked).await) {
                match answer {
                    Ok(topics) => logs.extend([(leader, topics)]),
                    Err(error) => failed.extend([(leader, Err(error))]),
                }
            }
            for mut topic in topics {
                let mut answers = failed.clone();
                for (leader, topics) in &mut logs {
                    answers.extend(
                        topics
                            .remove(topic.id.as_bytes().as_slice())
                            .map(|it| (*leader, Ok(partitions_by_index(it)))),
                    );
                }
                topic.partitions.iter_mut().for_each(|partition| merge_log_states(partition, &answers));
                all.push(topic);
            }
        }
        Ok(all)
    }

    /// Returns the topics by their ids, with the state of the logs that `broker` holds.
    async fn fetch_logs_at(
        &self,
        broker: BrokerId,
        names: &[String],
    ) -> Result<BTreeMap<Vec<u8>, control::Topic>, Error> {
        let answer = async {
            let connection = self.client.metadata().broker(broker).await?;
            existing_topics(
                &connection,
                connection.rpc("describe topics", describe_request(names, true)).await?,
            )
        };
        let answer = with_broker_timeout(self.client.metadata(), broker, answer).await;
        let topics = answer.unwrap_or_else(|after| Err(no_response_error(broker, after)))?;
        Ok(topics.into_iter().map(|topic| (topic.id.clone(), topic)).collect_map())
    }
}

fn split_into_requests(topics: Vec<TopicSummary>) -> Vec<Vec<String>> {
    let (mut requests, mut partitions) = (Vec::<Vec<String>>::new(), 0);
    for topic in topics {
        partitions += topic.partitions;
        match requests.last_mut() {
            Some(names) if names.len() < TOPICS_PER_REQUEST && partitions <= limits::TOPIC_PARTITIONS_MAX => {
                names.push(topic.name)
            }
            _ => {
                requests.push(vec![topic.name]);
                partitions = topic.partitions;
            }
        }
    }
    requests
}

fn describe_request(names: &[String], with_log_state: bool) -> request::Body {
    request::Body::DescribeTopics(control::DescribeTopicsRequest { names: names.to_vec(), with_log_state })
}

/// Leaves out the topics that were deleted after they were listed.
fn existing_topics(connection: &Connection, answer: response::Body) -> Result<Vec<control::Topic>, Error> {
    let response::Body::DescribeTopics(mut answer) = answer else {
        return Err(unexpected_response(connection, "describe topics"));
    };
    answer.topics.retain(|topic| topic.error.as_ref().is_none_or(|error| error.code == 0));
    Ok(answer.topics)
}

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
    topic.partitions.into_iter().map(|partition| (partition.index, partition)).collect_map()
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
    fn requests_are_limited_in_topics_and_in_partitions() {
        let sizes = |partitions: &[u32]| {
            let id = quire_protocol::TopicId([1; 16]);
            let topics = partitions.iter().map(|&partitions| TopicSummary {
                name: "t".into(),
                id,
                partitions,
                replicas: 1,
            });
            split_into_requests(topics.collect()).iter().map(Vec::len).collect::<Vec<_>>()
        };
        assert_eq!(sizes(&[1; 300]), [128, 128, 44]);
        assert_eq!(sizes(&[10_000, 1, 9_999, 1]), [1, 2, 1]);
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
