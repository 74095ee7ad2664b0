//! Creates and deletes the benchmark's topics over Kafka's protocol, and asks the brokers for their free space.

use kafka_protocol::ResponseError;
use kafka_protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use kafka_protocol::messages::delete_records_request::{DeleteRecordsPartition, DeleteRecordsTopic};
use kafka_protocol::messages::{
    CreateTopicsRequest, DeleteRecordsRequest, DeleteTopicsRequest, DescribeLogDirsRequest,
};
use kafka_protocol::protocol::StrBytes;
use quire_kafka::{Client, printable};

use super::consumer::{LATEST, list_offsets};
use super::{KafkaCluster, KafkaError, by_topic, check, index_of, retry, topic_name};
use crate::load::layout::Topics;
use crate::space::DiskSpace;

/// How long a broker may work on a request. The client waits a little longer.
const REQUEST_TIMEOUT_MS: i32 = 10_000;
/// In DeleteRecords, this offset stands for the high watermark.
const HIGH_WATERMARK: i64 = -1;

impl KafkaCluster {
    /// Creates the topics, and waits until the leaders of all partitions serve.
    ///
    /// # Errors
    /// If the cluster refuses a topic, or stays unavailable.
    pub async fn create_topics(
        &self,
        topics: &Topics,
        replicas: u32,
        settings: &[(String, String)],
    ) -> Result<(), KafkaError> {
        let config = |(name, value): &(String, String)| {
            let text = |text: &String| StrBytes::from_string(text.clone());
            CreatableTopicConfig::default().with_name(text(name)).with_value(Some(text(value)))
        };
        let mut controller = self.connect_to_controller().await?;
        for name in topics.names.iter() {
            let topic = CreatableTopic::default()
                .with_name(topic_name(name))
                .with_num_partitions(topics.partitions as i32)
                .with_replication_factor(replicas as i16)
                .with_configs(settings.iter().map(config).collect());
            let request =
                CreateTopicsRequest::default().with_topics(vec![topic]).with_timeout_ms(REQUEST_TIMEOUT_MS);
            for created in controller.call(request).await?.topics {
                let why =
                    created.error_message.map(|why| format!(" ({})", printable(&why))).unwrap_or_default();
                check(created.error_code, &format!("cannot create {name}{why}"))?;
            }
        }

        let lanes = &Vec::from_iter(0..topics.lanes() as u32);
        retry(|| async move {
            for mut leader in self.connect_to_leaders(topics, lanes).await? {
                list_offsets(&mut leader, topics, LATEST).await?;
            }
            Ok(())
        })
        .await
    }

    /// Deletes those of the topics that exist.
    ///
    /// # Errors
    /// If the cluster refuses, or cannot be reached.
    pub async fn delete_topics(&self, topics: &Topics) -> Result<(), KafkaError> {
        // Quire keeps a deleted topic for a day, and Kafka's protocol cannot purge it. Without its records it takes little space.
        if self.is_quire
            && let Err(error) = self.delete_records(topics).await
        {
            tracing::debug!(%error, "cannot delete the benchmark's records");
        }

        let names = topics.names.iter().map(|name| topic_name(name)).collect();
        let request =
            DeleteTopicsRequest::default().with_topic_names(names).with_timeout_ms(REQUEST_TIMEOUT_MS);
        let mut codes = self
            .connect_to_controller()
            .await?
            .call(request)
            .await?
            .responses
            .into_iter()
            .map(|it| it.error_code);
        codes.try_for_each(|code| match code == ResponseError::UnknownTopicOrPartition.code() {
            true => Ok(()),
            false => check(code, "DeleteTopics"),
        })
    }

    /// Returns the space of every log directory. `None` before Kafka 3.3, or if the user may not describe the cluster.
    pub async fn disks(&self) -> Option<Vec<DiskSpace>> {
        let metadata = self.metadata(&[]).await.ok()?;
        let mut disks = Vec::new();
        for broker in &metadata.brokers {
            let mut client = self.connect_to_broker(&metadata, broker.node_id.0).await.ok()?;
            let response =
                client.call(DescribeLogDirsRequest::default().with_topics(Some(Vec::new()))).await.ok()?;
            check(response.error_code, "DescribeLogDirs").ok()?;
            for dir in response.results.iter().filter(|dir| dir.error_code == 0) {
                disks.push(DiskSpace {
                    size_bytes: dir.total_bytes.try_into().ok()?,
                    free_bytes: dir.usable_bytes.try_into().ok()?,
                });
            }
        }
        Some(disks)
    }

    async fn delete_records(&self, topics: &Topics) -> Result<(), KafkaError> {
        for mut leader in self.connect_to_leaders(topics, &Vec::from_iter(0..topics.lanes() as u32)).await? {
            let partition = |&lane: &u32| {
                (
                    lane,
                    DeleteRecordsPartition::default()
                        .with_partition_index(index_of(topics, lane))
                        .with_offset(HIGH_WATERMARK),
                )
            };
            let listed = by_topic(topics, leader.lanes.iter().map(partition), |name, partitions| {
                DeleteRecordsTopic::default().with_name(name).with_partitions(partitions)
            });
            leader
                .client
                .call(DeleteRecordsRequest::default().with_topics(listed).with_timeout_ms(REQUEST_TIMEOUT_MS))
                .await?;
        }
        Ok(())
    }

    /// With ZooKeeper, only the controller changes topics.
    async fn connect_to_controller(&self) -> Result<Client, KafkaError> {
        let metadata = self.metadata(&[]).await?;
        self.connect_to_broker(&metadata, metadata.controller_id.0).await
    }
}
