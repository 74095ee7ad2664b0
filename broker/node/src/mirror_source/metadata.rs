//! A source's brokers, topics and leaders.

use std::collections::BTreeMap;
use std::sync::Arc;

use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::metadata_response::MetadataResponseTopic;
use kafka_protocol::messages::{FetchRequest, ListOffsetsRequest, MetadataRequest, MetadataResponse};
use quire_kafka::{BrokerAddress, ClientError, broker_addresses, printable};
use quire_protocol::{CollectBTree, TopicId};

use super::{NO_VALID_RESULT, Source, SourceError, wire_name};
use crate::config::HostPort;

/// The first version with authorized operations, and the last with those on the cluster.
const OPERATIONS_VERSION: i16 = 8;
const CLUSTER_OPERATIONS_VERSION_MAX: i16 = 10;

/// One broker's view of the source. It can be older than a view that was returned before.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SourceMetadata {
    /// Empty if the source has none.
    pub cluster_id: String,
    /// The advertised addresses of the live brokers, by id.
    pub brokers: BTreeMap<i32, HostPort>,
    /// Every requested topic, also if it does not exist.
    pub topics: BTreeMap<String, SourceTopic>,
}

/// A topic of the source.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SourceTopic {
    /// Kafka's error code, or 0.
    pub error: i16,
    /// `None` before Kafka 2.8.
    pub id: Option<TopicId>,
    /// Whether the source's brokers own the topic.
    pub is_internal: bool,
    /// By partition index.
    pub partitions: Vec<SourceLeader>,
}

/// The leader of a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SourceLeader {
    /// A key of [`SourceMetadata::brokers`].
    pub leader: Option<i32>,
    /// -1 if it is unknown.
    pub leader_epoch: i32,
}

/// A partition, as requests name it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SourcePartition {
    /// The topic's name.
    pub topic: Arc<str>,
    /// Fetches use it instead of the name from Kafka 3.1 on.
    pub topic_id: Option<TopicId>,
    /// The partition's number.
    pub index: u32,
    /// A broker refuses the request in any other leader epoch, unless this is -1.
    pub leader_epoch: i32,
}

impl Source {
    /// Returns the user's permissions on the cluster, from Kafka 2.3 on. Each bit is the number of one of Kafka's operations.
    pub async fn cluster_operations(&self) -> Result<Option<u32>, SourceError> {
        let build = &|version: &mut i16| {
            *version = CLUSTER_OPERATIONS_VERSION_MAX.min(*version);
            MetadataRequest::default()
                .with_topics(Some(Vec::new()))
                .with_include_cluster_authorized_operations(*version >= OPERATIONS_VERSION)
        };
        let response = self.try_brokers(|at| async move { self.call(&at, build).await }).await?;
        Ok(response.cluster_authorized_operations.try_into().ok())
    }

    /// Fails if the source is too old for the requests that copy records.
    pub async fn check_versions(&self) -> Result<(), SourceError> {
        let attempt = |at| async move {
            let connection = self.connect(&at).await?;
            let client = &connection.client;
            let versions = client.version::<FetchRequest>().and(client.version::<ListOffsetsRequest>());
            versions.map(drop).map_err(|error| connection.broker.failure(&error))
        };
        self.try_brokers(attempt).await
    }

    /// Describes these topics, or all that the user may describe. It never creates one.
    pub async fn metadata(&self, topics: Option<&[String]>) -> Result<SourceMetadata, SourceError> {
        let build = &|_: &mut i16| {
            let named = |name: &String| MetadataRequestTopic::default().with_name(Some(wire_name(name)));
            MetadataRequest::default()
                .with_topics(topics.map(|names| names.iter().map(named).collect()))
                .with_allow_auto_topic_creation(false)
        };
        let attempt = |at| async move {
            SourceMetadata::parse(self.call(&at, build).await?, topics)
                .map_err(|error| self.broker(&at).failure(&error))
        };
        let metadata = self.try_brokers(attempt).await?;
        self.remember_brokers(&metadata);
        Ok(metadata)
    }
}

impl SourceMetadata {
    /// Returns a partition and the address of its leader.
    pub fn partition(&self, topic: &str, index: u32) -> Option<(SourcePartition, Option<&HostPort>)> {
        let found = self.topics.get(topic)?;
        let SourceLeader { leader, leader_epoch } = *found.partitions.get(index as usize)?;
        let partition = SourcePartition { topic: topic.into(), topic_id: found.id, index, leader_epoch };
        Some((partition, leader.and_then(|id| self.brokers.get(&id))))
    }

    pub(super) fn parse(
        response: MetadataResponse,
        requested: Option<&[String]>,
    ) -> Result<SourceMetadata, ClientError> {
        let brokers = broker_addresses(&response)?
            .into_iter()
            .map(|BrokerAddress { id, host, port }| (id, HostPort { host, port }))
            .collect_map();
        // Such a broker also reports every topic as unknown.
        if brokers.is_empty() {
            return Err(ClientError::Invalid(
                "Metadata",
                "it lists no brokers, so the broker may still be starting".to_owned(),
            ));
        }
        let mut listed = BTreeMap::new();
        for topic in response.topics {
            let Some(name) = topic.name.as_ref().map(|name| printable(name)) else { continue };
            listed.entry(name).or_insert_with(|| SourceTopic::parse(topic, &brokers));
        }
        let result_of =
            |name: &String| listed.get(&printable(name)).cloned().unwrap_or_else(SourceTopic::invalid);
        let topics = match requested {
            Some(names) => names.iter().map(|name| (name.clone(), result_of(name))).collect_map(),
            None => listed,
        };
        Ok(SourceMetadata {
            cluster_id: printable(response.cluster_id.as_deref().unwrap_or_default()),
            brokers,
            topics,
        })
    }
}

impl SourceTopic {
    fn parse(mut topic: MetadataResponseTopic, brokers: &BTreeMap<i32, HostPort>) -> SourceTopic {
        topic.partitions.sort_unstable_by_key(|partition| partition.partition_index);
        let is_numbered =
            topic.partitions.iter().zip(0..).all(|(partition, index)| partition.partition_index == index);
        if !is_numbered || topic.error_code == 0 && topic.partitions.is_empty() {
            return SourceTopic::invalid();
        }
        let leaders = topic.partitions.iter().map(|partition| SourceLeader {
            leader: Some(partition.leader_id.0).filter(|id| *id >= 0 && brokers.contains_key(id)),
            leader_epoch: partition.leader_epoch.max(-1),
        });
        SourceTopic {
            error: topic.error_code,
            id: (!topic.topic_id.is_nil()).then(|| TopicId(topic.topic_id.into_bytes())),
            is_internal: topic.is_internal,
            partitions: leaders.collect(),
        }
    }

    fn invalid() -> SourceTopic {
        SourceTopic { error: NO_VALID_RESULT.code(), ..SourceTopic::default() }
    }
}
