//! Reads and commits which dead letters are finished, and prepares a group's retries. Only Quire's own tools use this.

use std::collections::BTreeMap;

use quire_protocol::rpc::control::{self, request, response};
use quire_protocol::sent_letters::{self, SentLetters};
use quire_protocol::{CollectBTree, Offset, PartitionIndex, TopicId, TopicPartition};

use super::{Admin, TopicDescription, unexpected_response};
use crate::connection::broker_error;
use crate::error::Error;
use crate::group::coordinator::wrong_response_error;
use crate::group::encode_offset;

impl Admin {
    /// Returns the finished letters of a dead-letter topic. Partitions without a commit are absent.
    ///
    /// # Errors
    /// If the user may not describe the group, or its coordinator is unreachable.
    #[doc(hidden)]
    pub async fn sent_letters(
        &self,
        topic: &TopicDescription,
    ) -> Result<BTreeMap<PartitionIndex, SentLetters>, Error> {
        let group = sent_letters::group_of(&topic.name);
        let request = control::FetchOffsetsRequest { group: group.clone(), partitions: Vec::new() };
        let response =
            self.call_coordinator(&group, "fetch offsets", request::Body::FetchOffsets(request)).await?;
        let response::Body::FetchOffsets(response) = response else {
            return Err(wrong_response_error("fetch offsets"));
        };
        // The offsets of an earlier topic of this name have another topic id.
        let offsets =
            response.offsets.iter().filter(|it| TopicId::from_slice(&it.topic_id) == Some(topic.id));
        let decode =
            |it: &control::CommittedOffset| SentLetters::from_commit(Offset(it.offset), &it.metadata);
        Ok(offsets.map(|it| (PartitionIndex(it.partition), decode(it))).collect_map())
    }

    /// Commits the finished letters of one partition, outside a transaction.
    ///
    /// # Errors
    /// If the user may not reset the group, its coordinator is unreachable, or it has committed a later offset.
    #[doc(hidden)]
    pub async fn commit_sent_letters(
        &self,
        topic: &TopicDescription,
        partition: PartitionIndex,
        sent: &SentLetters,
    ) -> Result<(), Error> {
        let group = sent_letters::group_of(&topic.name);
        let offset = encode_offset(TopicPartition { topic: topic.id, partition }, sent.next_offset().into());
        let body = request::Body::CommitOffsets(control::CommitOffsetsRequest {
            group: group.clone(),
            offsets: vec![control::CommittedOffset { metadata: sent.metadata(), ..offset }],
            ..Default::default()
        });
        let response::Body::CommitOffsets(response) =
            self.call_coordinator(&group, "commit offsets", body).await?
        else {
            return Err(wrong_response_error("commit offsets"));
        };
        response
            .errors
            .iter()
            .find(|error| error.code != 0)
            .map_or(Ok(()), |error| Err(broker_error(error, "")))
    }

    /// Creates a group's retry topic if it is missing, and adds these origins to it.
    ///
    /// # Errors
    /// If the user may not write the retries, a broker has an older release, or the request fails.
    #[doc(hidden)]
    pub async fn prepare_retries(
        &self,
        group: &str,
        origins: Vec<String>,
        validate_only: bool,
    ) -> Result<(), Error> {
        let request = control::PrepareRetriesRequest { group: group.to_owned(), origins, validate_only };
        ask!(self, "prepare retries", PrepareRetries, request);
        self.client.metadata().forget(&quire_protocol::retry::topic_of(group));
        Ok(())
    }
}
