//! Deleted topics: listing them, bringing them back, and erasing them.

use std::collections::BTreeMap;
use std::time::Duration;

use quire_protocol::rpc::control::{self, request, response};
use quire_protocol::{BrokerId, CollectBTree, Offset, PartitionIndex, Timestamp, TopicId};

use super::{Admin, TopicDescription, decode_topic, decode_topic_id, unexpected_response};
use crate::error::Error;

/// The topics that can be undeleted.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct DeletedTopics {
    /// The topics that the caller may describe, the oldest deletion first. A name occurs once for each deletion.
    pub topics: Vec<DeletedTopic>,
    /// How long the cluster keeps a topic that is deleted now; zero if deletions are final.
    pub undelete_time: Duration,
    /// The existing topics that were undeleted.
    pub undeleted: Vec<UndeletedTopic>,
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
    /// The number of its offsets, which is an upper bound on its records; `None` if a leader did not report it.
    pub records: Option<u64>,
    /// The bytes that it keeps on the disks of all replicas; `None` if a leader did not report them.
    pub size_bytes: Option<u64>,
}

/// A topic that was deleted and is back.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct UndeletedTopic {
    /// The topic's name.
    pub name: String,
    /// The topic's id.
    pub id: TopicId,
    /// The time for which it was deleted. Its earlier records expire that much later.
    pub retention_delay: Duration,
    /// Its replica count at the deletion.
    pub replicas: u32,
    /// The present name of the topic that had taken its name, while that topic exists.
    pub set_aside: Option<String>,
    /// With `set_aside`: the end offsets at the undeletion, of the partitions whose leaders reported them.
    pub end_offsets: BTreeMap<PartitionIndex, Offset>,
}

/// The dead-letter and retry topics that a purge concerns.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct PurgePreview {
    /// Those that it would erase too.
    pub erased: Vec<String>,
    /// Those that may have other records too, so that it would be refused.
    pub mixed: Vec<String>,
}

/// The copies that a purge has left, and those that it has erased.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct PurgeRemains {
    /// The brokers that are down. They remove their replicas when they return.
    pub absent_brokers: Vec<BrokerId>,
    /// The ids of other clusters whose folders in the archive have records of the topic; `None` if the broker could not check that.
    pub archive_clusters: Option<Vec<String>>,
    /// The Quire clusters that have mirrored the topic, by id, each with the user and the address of its requests. That text is empty
    /// for users who are not administrators.
    pub standbys: BTreeMap<String, String>,
    /// The dead-letter and retry topics that were erased too, because they had records of the topic.
    pub letter_topics: Vec<String>,
}

impl Admin {
    /// Lists the topics that [`Admin::undelete_topic`] can bring back.
    ///
    /// # Errors
    /// If the request fails.
    pub async fn list_deleted_topics(&self) -> Result<DeletedTopics, Error> {
        let (answer, connection) =
            ask!(self, "list deleted topics", ListDeletedTopics, control::ListDeletedTopicsRequest {});
        let topics = answer.topics.into_iter().map(|topic| {
            Ok(DeletedTopic {
                id: decode_topic_id(&connection, &topic.id)?,
                name: topic.name,
                partitions: topic.partitions,
                deleted_at: Timestamp(topic.deleted_at),
                expires_at: Timestamp(topic.expires_at),
                records: topic.offsets,
                size_bytes: topic.size_bytes,
            })
        });
        let undeleted = answer.undeleted.into_iter().map(|topic| {
            Ok(UndeletedTopic {
                id: decode_topic_id(&connection, &topic.id)?,
                name: topic.name,
                retention_delay: Duration::from_millis(topic.retention_delay_ms),
                replicas: topic.replicas,
                set_aside: topic.set_aside,
                end_offsets: topic
                    .end_offsets
                    .into_iter()
                    .map(|(index, end)| (PartitionIndex(index), Offset(end)))
                    .collect_map(),
            })
        });
        Ok(DeletedTopics {
            topics: topics.collect::<Result<_, Error>>()?,
            undelete_time: Duration::from_millis(answer.undelete_ms),
            undeleted: undeleted.collect::<Result<_, Error>>()?,
        })
    }

    /// Brings a deleted topic back under `name`, with its records, settings, archive and committed offsets. It can be repeated.
    ///
    /// # Errors
    /// If the topic is no longer kept, the name is taken, or the request fails.
    pub async fn undelete_topic(&self, id: TopicId, name: &str) -> Result<TopicDescription, Error> {
        let request = control::UndeleteTopicRequest {
            topic_id: id.0.to_vec(),
            name: name.to_owned(),
            ..Default::default()
        };
        self.send_undeletion(name, request).await
    }

    /// Brings a deleted topic back under its own name. If a Kafka client has created that name again automatically, the newer topic gets
    /// the name `set_aside_as` in the same step. With `is_forced`, so does one that was created on purpose. It can be repeated.
    ///
    /// # Errors
    /// As [`Admin::undelete_topic`].
    pub async fn undelete_topic_in_place(
        &self,
        topic: &DeletedTopic,
        set_aside_as: &str,
        is_forced: bool,
    ) -> Result<TopicDescription, Error> {
        let request = control::UndeleteTopicRequest {
            topic_id: topic.id.0.to_vec(),
            name: topic.name.clone(),
            set_aside_as: Some(set_aside_as.to_owned()),
            is_forced,
        };
        self.send_undeletion(&topic.name, request).await
    }

    async fn send_undeletion(
        &self,
        name: &str,
        request: control::UndeleteTopicRequest,
    ) -> Result<TopicDescription, Error> {
        let (answer, connection) = ask!(self, "undelete topic", UndeleteTopic, request);
        self.client.metadata().forget(name);
        decode_topic(&connection, answer.topic)
    }

    /// Erases every topic that has or had this name, from the disks and the archive. Neither an undeletion nor a restore brings it back.
    /// In place of a name, the id of a deleted topic selects only that one.
    ///
    /// # Errors
    /// If there is no such topic, it is protected, or the request fails.
    pub async fn purge_topic(&self, name: &str) -> Result<(), Error> {
        self.purge_topic_with_remains(name).await.map(drop)
    }

    /// Finds the dead letters and retries that [`Admin::purge_topic`] would meet for these names, one after the other.
    ///
    /// # Errors
    /// If there are more than 1,000 names, the broker runs release 0.2.0, or the request fails.
    pub async fn preview_purge(&self, names: &[String]) -> Result<PurgePreview, Error> {
        let request = control::PreviewPurgeRequest { names: names.to_vec() };
        let (answer, _) = ask!(self, "preview purge", PreviewPurge, request);
        Ok(PurgePreview { erased: answer.erased, mixed: answer.mixed })
    }

    /// Like [`Admin::purge_topic`], and returns the copies that the cluster cannot erase now.
    ///
    /// # Errors
    /// As [`Admin::purge_topic`].
    pub async fn purge_topic_with_remains(&self, name: &str) -> Result<PurgeRemains, Error> {
        let (answer, _) =
            ask!(self, "purge topic", PurgeTopic, control::DeleteTopicRequest { name: name.to_owned() });
        self.client.metadata().forget(name);
        answer.letter_topics.iter().for_each(|letters| self.client.metadata().forget(letters));
        Ok(PurgeRemains {
            letter_topics: answer.letter_topics,
            absent_brokers: answer.absent_brokers.into_iter().map(BrokerId).collect(),
            archive_clusters: answer.is_archive_checked.then_some(answer.archive_clusters),
            standbys: answer.standbys,
        })
    }
}
