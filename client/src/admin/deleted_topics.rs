//! Deleted topics: listing them, bringing them back, and erasing them.

use std::time::Duration;

use quire_protocol::rpc::control::{self, request, response};
use quire_protocol::{Timestamp, TopicId};

use super::acls::explain_unsupported;
use super::{Admin, TopicDescription, decode_topic, decode_topic_id, unexpected_response};
use crate::error::Error;

const FEATURE: &str = "undeletion of topics";

/// The topics that can be undeleted.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct DeletedTopics {
    /// The topics that the caller may describe, the oldest deletion first. A name occurs once for each deletion.
    pub topics: Vec<DeletedTopic>,
    /// How long the cluster keeps a topic that is deleted now; zero if deletions are final.
    pub undelete_time: Duration,
}

/// A topic that can be undeleted.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct DeletedTopic {
    /// The name that the topic had.
    pub name: String,
    /// The topic's id, which it keeps.
    pub id: TopicId,
    /// The number of its partitions.
    pub partitions: u32,
    /// When it was deleted.
    pub deleted_at: Timestamp,
    /// When it is removed, unless a full disk or newer deletions remove it earlier.
    pub expires_at: Timestamp,
}

impl Admin {
    /// Lists the topics that [`Admin::undelete_topic`] can bring back.
    ///
    /// # Errors
    /// If the broker is too old, or the request fails.
    pub async fn list_deleted_topics(&self) -> Result<DeletedTopics, Error> {
        let (answer, connection) = ask_about_with_connection!(
            self,
            FEATURE,
            "list deleted topics",
            ListDeletedTopics,
            control::ListDeletedTopicsRequest {}
        );
        let topics = answer.topics.into_iter().map(|topic| {
            Ok(DeletedTopic {
                id: decode_topic_id(&connection, &topic.id)?,
                name: topic.name,
                partitions: topic.partitions,
                deleted_at: Timestamp(topic.deleted_at),
                expires_at: Timestamp(topic.expires_at),
            })
        });
        Ok(DeletedTopics {
            topics: topics.collect::<Result<_, Error>>()?,
            undelete_time: Duration::from_millis(answer.undelete_ms),
        })
    }

    /// Brings a deleted topic back under `name`, with its records, settings, archive and committed offsets. It can be repeated.
    ///
    /// # Errors
    /// If the topic is no longer kept, the name is taken, or the request fails.
    pub async fn undelete_topic(&self, id: TopicId, name: &str) -> Result<TopicDescription, Error> {
        let request = control::UndeleteTopicRequest { topic_id: id.0.to_vec(), name: name.to_owned() };
        let (answer, connection) =
            ask_about_with_connection!(self, FEATURE, "undelete topic", UndeleteTopic, request);
        self.client.metadata().forget(name);
        decode_topic(&connection, answer.topic)
    }

    /// Erases every topic that has or had this name, from the disks and the archive. Neither an undeletion nor a restore brings it back.
    /// In place of a name, the id of a deleted topic selects only that one.
    ///
    /// # Errors
    /// If there is no such topic, it is protected, the broker is too old, or the request fails.
    pub async fn purge_topic(&self, name: &str) -> Result<(), Error> {
        ask_about!(
            self,
            "purge of topics",
            "purge topic",
            PurgeTopic,
            control::DeleteTopicRequest { name: name.to_owned() }
        );
        self.client.metadata().forget(name);
        Ok(())
    }
}
