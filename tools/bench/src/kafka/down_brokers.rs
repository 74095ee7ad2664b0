//! Counts the brokers that are down. Metadata omits them from its list of brokers, so a degraded cluster looks like a smaller one.
//!
//! DescribeCluster lists them as fenced from Kafka 4.0 on (KIP-1073). An earlier release names them only as replicas of its topics.

use kafka_protocol::messages::{DescribeClusterRequest, MetadataRequest, MetadataResponse};
use quire_kafka::Client;
use quire_protocol::CollectBTree;

use super::{KafkaError, check};

pub(super) async fn count(client: &mut Client) -> Result<u32, KafkaError> {
    if client.version::<DescribeClusterRequest>().is_err() {
        let all_topics = client.call(MetadataRequest::default().with_topics(None)).await?;
        return Ok(count_unlisted(&all_topics));
    }

    let cluster = client.call(DescribeClusterRequest::default().with_include_fenced_brokers(true)).await?;
    check(cluster.error_code, "DescribeCluster")?;
    Ok(cluster.brokers.iter().filter(|broker| broker.is_fenced).count() as u32)
}

/// Counts the brokers that have a replica, and are not in the list of brokers.
fn count_unlisted(metadata: &MetadataResponse) -> u32 {
    let partitions = metadata.topics.iter().flat_map(|topic| &topic.partitions);
    let with_replicas =
        partitions.flat_map(|partition| &partition.replica_nodes).map(|id| id.0).collect_set();
    let listed = metadata.brokers.iter().map(|broker| broker.node_id.0).collect_set();
    with_replicas.difference(&listed).count() as u32
}

#[cfg(test)]
mod tests {
    use kafka_protocol::messages::BrokerId;
    use kafka_protocol::messages::metadata_response::{
        MetadataResponseBroker, MetadataResponsePartition, MetadataResponseTopic,
    };

    use super::*;

    #[test]
    fn a_replicas_broker_that_is_not_listed_is_down() {
        let count_down = |brokers: &[i32], partitions: &[[i32; 2]]| {
            let broker = |id: &i32| MetadataResponseBroker::default().with_node_id(BrokerId(*id));
            let partition = |ids: &[i32; 2]| {
                MetadataResponsePartition::default().with_replica_nodes(ids.map(BrokerId).to_vec())
            };
            let topic =
                MetadataResponseTopic::default().with_partitions(partitions.iter().map(partition).collect());
            let metadata = MetadataResponse::default().with_brokers(brokers.iter().map(broker).collect());
            count_unlisted(&metadata.with_topics(vec![topic]))
        };
        assert_eq!(count_down(&[1, 2, 3], &[[1, 2]]), 0);
        assert_eq!(count_down(&[1, 2], &[[1, 3], [3, 2]]), 1);
        assert_eq!(count_down(&[1], &[[1, 3], [3, 2]]), 2);
    }
}
