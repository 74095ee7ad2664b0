//! Finds the leaders of a member's partitions.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quire_protocol::{BrokerId, CollectBTree, ErrorCode, LeaderEpoch, TopicId, TopicPartition, retry};

use crate::client::Client;
use crate::error::Error;
use crate::group::membership::Partitions;
use crate::metadata::{Leadership, TopicMetadata};

#[derive(Debug, Default)]
pub(super) struct Leaders {
    pub partitions: BTreeMap<BrokerId, BTreeSet<TopicPartition>>,
    /// The topics' names, as records must share them.
    pub names: BTreeMap<TopicId, Arc<str>>,
    /// Why a partition has no leader here, or may have another one. The caller then looks again.
    pub error: Option<Error>,
}

/// Looks up the leaders anew. `suspect` is a broker that has failed, and is asked last because it may still claim to lead.
pub(super) async fn find_leaders(
    client: Client,
    group: String,
    assigned: Partitions,
    suspect: Option<BrokerId>,
) -> Leaders {
    let mut leaders = Leaders::default();
    for (id, name) in assigned.iter().map(|(id, name)| (id.topic, name)).collect_map() {
        let topic = match look_up(&client, id, name, suspect).await {
            Ok(topic) => Some(topic),
            Err(error) => {
                leaders.error = Some(forgive_retry_topic(&group, name, error));
                // The known leaders may work although no broker has answered.
                client.metadata().cached_topic(name).filter(|topic| topic.id == id)
            }
        };
        let Some(topic) = topic else { continue };
        leaders.names.insert(id, Arc::clone(&topic.name));

        for partition in assigned.keys().filter(|partition| partition.topic == id) {
            match topic.leadership(partition.partition).and_then(|leadership| leadership.leader) {
                Some(leader) => _ = leaders.partitions.entry(leader).or_default().insert(*partition),
                None => {
                    leaders.error = Some(Error::NoLeader {
                        topic: name.to_string(),
                        partition: partition.partition,
                        leader: None,
                    });
                }
            }
        }
    }
    leaders
}

/// The permission on a retry topic ends with that topic. The group then revokes the partition, so the member must not stop.
pub(super) fn forgive_retry_topic(group: &str, topic: &str, error: Error) -> Error {
    match error.code() == Some(ErrorCode::NotAuthorized) && topic == retry::topic_of(group) {
        true => Error::broker(
            ErrorCode::UnknownTopic,
            format!("the retry topic \"{topic}\" is gone; a new assignment follows"),
        ),
        false => error,
    }
}

async fn look_up(
    client: &Client,
    id: TopicId,
    name: &str,
    suspect: Option<BrokerId>,
) -> Result<Arc<TopicMetadata>, Error> {
    let metadata = client.metadata();
    let topic = match metadata.cached_topic(name) {
        Some(known) => {
            let led = suspect.map(|broker| Leadership { leader: Some(broker), epoch: LeaderEpoch(0) });
            metadata.refresh_from_others(&known, led).await?
        }
        None => metadata.topic(name).await?,
    };
    if topic.id != id {
        let message = format!("\"{name}\" was deleted and created again; a new assignment follows");
        return Err(Error::broker(ErrorCode::UnknownTopic, message));
    }
    Ok(topic)
}
