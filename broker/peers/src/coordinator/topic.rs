//! Creates the coordinators' topics, and maps groups and transactional ids to their partitions.

use quire_engine::controller::image::Topic;
use quire_engine::controller::{CreateTopic, Request, Response};
use quire_engine::coordination::offsets_topic_config;
use quire_host::metadata_log::{Metadata, ProposeError};
use quire_protocol::{ErrorCode, OFFSETS_TOPIC, PartitionIndex, TRANSACTIONS_TOPIC, limits};
use quire_shard::error::{RequestError, Result};

/// Returns the partition for a group id or transactional id. Stored data depends on this mapping, so it must never change.
pub fn partition_of(group: &str, partitions: usize) -> PartitionIndex {
    PartitionIndex(crc32fast::hash(group.as_bytes()) % partitions.max(1) as u32)
}

/// Returns the topic of groups, and creates it if it does not exist. Fails if it cannot be created at the moment.
pub async fn ensure_offsets_topic(metadata: &dyn Metadata) -> Result<std::sync::Arc<Topic>> {
    ensure_topic(metadata, OFFSETS_TOPIC, limits::OFFSETS_PARTITIONS).await
}

/// Like [`ensure_offsets_topic`], for the topic of transactional ids. Transactions must be enabled.
pub async fn ensure_transactions_topic(metadata: &dyn Metadata) -> Result<std::sync::Arc<Topic>> {
    ensure_topic(metadata, TRANSACTIONS_TOPIC, limits::TRANSACTIONS_PARTITIONS).await
}

async fn ensure_topic(metadata: &dyn Metadata, name: &str, partitions: u32) -> Result<std::sync::Arc<Topic>> {
    if let Some(topic) = metadata.image().topic_named(name) {
        return Ok(topic.clone());
    }
    let create = CreateTopic {
        name: name.to_owned(),
        partitions,
        replicas: None,
        config: offsets_topic_config(),
        validate_only: false,
        creator: None,
        is_automatic: false,
    };
    match metadata.propose(Request::CreateTopic(create)).await {
        Ok(Response::Topic(topic)) => {
            tracing::info!(topic = name, replicas = topic.replicas, "created at its first use");
            Ok(topic)
        }
        Ok(other) => Err(quire_shard::error::unexpected_response(&other)),
        // Another request created it first. A controller on another broker reports that by the code alone.
        Err(ProposeError::Refused(refusal)) if refusal.code() == ErrorCode::TopicAlreadyExists => {
            let image = metadata.image();
            let topic = image.topic_named(name).cloned();
            topic.ok_or_else(|| {
                RequestError::unavailable(&format!("the internal topic \"{name}\" is being created"))
            })
        }
        Err(error) => Err(error.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn group_to_partition_mapping_is_stable() {
        let at = |group| partition_of(group, 16).0;
        assert_eq!([at("billing"), at("audit"), at("größe")], [10, 9, 9]);
    }
}
