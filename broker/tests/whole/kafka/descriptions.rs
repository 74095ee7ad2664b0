//! DescribeTopicPartitions, DescribeProducers and DescribeQuorum.

use anyhow::Result;
use kafka_protocol::messages::describe_producers_response::PartitionResponse;
use kafka_protocol::messages::describe_topic_partitions_request::{Cursor, TopicRequest};
use kafka_protocol::messages::describe_topic_partitions_response::DescribeTopicPartitionsResponsePartition;
use kafka_protocol::messages::{
    BrokerId, DescribeProducersRequest, DescribeQuorumRequest, DescribeQuorumResponse,
    DescribeTopicPartitionsRequest, describe_producers_request, describe_quorum_request,
};
use quire_test_support::wait_until;

use super::cluster::start_three_brokers;
use super::configs::create_partitions_request;
use super::records::{TOPIC, idempotent_batch};
use super::{Client, start_with_topic, topic_name};

/// The topics of a response, each with its partitions or its error, and the next cursor.
type Page = (Vec<String>, Option<(String, i32)>);

impl Client {
    pub(super) async fn describe_page(
        &mut self,
        names: &[&str],
        limit: i32,
        from: Option<(&str, i32)>,
    ) -> Result<Page> {
        let cursor =
            |(name, index)| Cursor::default().with_topic_name(topic_name(name)).with_partition_index(index);
        let request = DescribeTopicPartitionsRequest::default()
            .with_topics(
                names.iter().map(|name| TopicRequest::default().with_name(topic_name(name))).collect(),
            )
            .with_response_partition_limit(limit)
            .with_cursor(from.map(cursor));
        let response = self.call(0, &request).await?;
        let topics = response.topics.into_iter().map(|topic| {
            let name = topic.name.unwrap_or_default().to_string();
            match topic.error_code {
                0 => format!(
                    "{name} {:?}",
                    Vec::from_iter(topic.partitions.iter().map(|it| it.partition_index))
                ),
                error => format!("{name} error {error}"),
            }
        });
        Ok((
            topics.collect(),
            response.next_cursor.map(|next| (next.topic_name.to_string(), next.partition_index)),
        ))
    }

    pub(super) async fn describe_first_partition(
        &mut self,
    ) -> Result<DescribeTopicPartitionsResponsePartition> {
        let request = DescribeTopicPartitionsRequest::default()
            .with_topics(vec![TopicRequest::default().with_name(topic_name(TOPIC))]);
        Ok(self.call(0, &request).await?.topics.remove(0).partitions.remove(0))
    }

    pub(super) async fn describe_producers(&mut self, partitions: &[i32]) -> Result<Vec<PartitionResponse>> {
        let topic = describe_producers_request::TopicRequest::default()
            .with_name(topic_name(TOPIC))
            .with_partition_indexes(partitions.into());
        let mut response =
            self.call(0, &DescribeProducersRequest::default().with_topics(vec![topic])).await?;
        Ok(response.topics.remove(0).partitions)
    }

    pub(super) async fn describe_quorum(&mut self, version: i16) -> Result<DescribeQuorumResponse> {
        let topic = describe_quorum_request::TopicData::default()
            .with_topic_name(topic_name("__cluster_metadata"))
            .with_partitions(vec![Default::default()]);
        self.call(version, &DescribeQuorumRequest::default().with_topics(vec![topic])).await
    }
}

#[tokio::test]
async fn cursors_lead_through_every_partition_once() -> Result<()> {
    let (_broker, mut client) = start_with_topic(&[]).await?;
    client.call(3, &create_partitions_request(3)).await?;
    for name in ["zebra", "ant"] {
        client.create_topic(name, &[]).await?;
    }
    let page = |topics: &[&str], next: Option<(&str, i32)>| -> Page {
        let topics = topics.iter().map(|topic| topic.replace('*', TOPIC)).collect();
        (topics, next.map(|(name, index)| (name.to_owned(), index)))
    };
    for names in [&[][..], &["zebra", TOPIC, "ant", TOPIC]] {
        for (limit, from, expected) in [
            (5, None, page(&["ant [0]", "* [0, 1, 2]", "zebra [0]"], None)),
            (2, None, page(&["ant [0]", "* [0]"], Some((TOPIC, 1)))),
            (2, Some((TOPIC, 1)), page(&["* [1, 2]"], Some(("zebra", 0)))),
            (2, Some(("zebra", 0)), page(&["zebra [0]"], None)),
            (2, Some((TOPIC, i32::MAX)), page(&["* []", "zebra [0]"], None)),
            (-1, None, page(&["ant [0]"], Some((TOPIC, 0)))),
        ] {
            assert_eq!(
                client.describe_page(names, limit, from).await?,
                expected,
                "{names:?} {limit} {from:?}"
            );
        }
    }
    assert_eq!(
        client.describe_page(&["b", "a b"], 1, None).await?,
        page(&["a b error 17", "b error 3"], None)
    );
    for from in [("zebra", 0), ("ant", -1)] {
        assert_eq!(client.describe_page(&["ant"], 1, Some(from)).await?, page(&["ant error 42"], None));
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_broker_describes_producers_the_quorum_and_eligible_replicas() -> Result<()> {
    let (mut brokers, mut clients, _) = start_three_brokers().await?;
    for (producer, epoch, sequence) in [(7, 0, 0), (7, 0, 1), (5, 2, 0)] {
        assert_eq!(clients[0].produce(idempotent_batch(producer, epoch, sequence)).await?.error_code, 0);
    }
    for client in &mut clients {
        wait_until("the replica has both producers", async || {
            let partitions = client.describe_producers(&[0, 9, 0]).await?;
            let producers = partitions[0].active_producers.iter();
            let producers = producers.map(|it| (it.producer_id.0, it.producer_epoch, it.last_sequence));
            Ok(producers.eq([(5, 2, 0), (7, 0, 1)]) && partitions.iter().map(|it| it.error_code).eq([0, 3]))
        })
        .await?;
        wait_until("three voters have the whole log", async || {
            let mut topics = client.describe_quorum(2).await?.topics;
            let Some(log) = topics.pop().and_then(|mut topic| topic.partitions.pop()) else {
                return Ok(false);
            };
            let whole = log.current_voters.iter().filter(|voter| {
                voter.log_end_offset == log.high_watermark
                    && voter.last_caught_up_timestamp > 0
                    && !voter.replica_directory_id.is_nil()
            });
            Ok(log.high_watermark > 0 && whole.map(|voter| voter.replica_id.0).eq([1, 2, 3]))
        })
        .await?;
    }

    // Nothing is committed without broker 3, so it stays eligible to lead.
    clients[0].alter_configs(&["min.insync.replicas=3".to_owned()]).await?;
    brokers.remove(2).broker.shutdown().await;
    wait_until("broker 3 is eligible and offline", async || {
        let partition = clients[1].describe_first_partition().await?;
        Ok(partition.isr_nodes == [BrokerId(1), BrokerId(2)]
            && partition.eligible_leader_replicas == Some(vec![BrokerId(3)])
            && partition.offline_replicas == [BrokerId(3)])
    })
    .await?;
    clients[0].create_topic("later", &[]).await?;
    for client in &mut clients[..2] {
        let log = client.describe_quorum(1).await?.topics.remove(0).partitions.remove(0);
        let stopped = log.current_voters.iter().chain(&log.observers).find(|node| node.replica_id.0 == 3);
        assert!(stopped.is_some_and(|node| node.log_end_offset < log.high_watermark), "{log:?}");
    }
    Ok(())
}
