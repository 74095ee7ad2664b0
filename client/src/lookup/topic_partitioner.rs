//! Asks the brokers for a topic's partitioner.

use std::time::Duration;

use quire_protocol::key_hash::{KeyHash, KeyHashes};
use quire_protocol::limits;
use quire_protocol::rpc::control::{PrepareKeysRequest, request, response};

use crate::client::Client;
use crate::error::Error;
use crate::lookup::offsets;
use crate::metadata::{TopicMetadata, TopicPartitioner};

const LOOKUP_TIME_MAX: Duration = Duration::from_secs(30);

impl Client {
    /// Returns the topic's partitioner, for a write. It needs any permission on the topic. If the brokers have not checked the topic's
    /// older records yet, it waits some seconds for the result.
    ///
    /// # Errors
    /// If the topic does not exist, or no broker responds within 30 s.
    pub async fn topic_partitioner(&self, topic: &str) -> Result<TopicPartitioner, Error> {
        let topic = offsets::current_topic(self, topic, LOOKUP_TIME_MAX).await?;
        let known = &topic.partitioner;
        if known.is_checked() || known.configured_hash().is_some() {
            return Ok(known.clone());
        }
        Ok(self.prepare_keys(&topic, None, false).await.unwrap_or_else(|| known.clone()))
    }

    /// As [`Client::topic_partitioner`], without the wait.
    ///
    /// # Errors
    /// If the topic does not exist, or no broker responds within 30 s.
    pub async fn describe_partitioner(&self, topic: &str) -> Result<TopicPartitioner, Error> {
        Ok(offsets::current_topic(self, topic, LOOKUP_TIME_MAX).await?.partitioner.clone())
    }

    /// Names a producer's hash to the brokers, or else waits for their check. Returns the partitioner afterwards, unless the request fails.
    pub(crate) async fn prepare_keys(
        &self,
        topic: &TopicMetadata,
        hash: Option<KeyHash>,
        is_default: bool,
    ) -> Option<TopicPartitioner> {
        let hash = hash.map_or(KeyHashes::NONE, KeyHashes::from).bits();
        let request = request::Body::PrepareKeys(PrepareKeysRequest {
            topic: topic.name.to_string(),
            hash,
            is_default,
        });
        match self.brokers().request_any("prepare keys", request).await {
            Ok((response::Body::PrepareKeys(prepared), _)) if prepared.topic_id == topic.id.as_bytes() => {
                let partitions = prepared.partitions.clamp(1, limits::TOPIC_PARTITIONS_MAX);
                Some(TopicPartitioner::decode(partitions, prepared.keys))
            }
            _ => None,
        }
    }
}
