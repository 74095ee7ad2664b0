//! Reads and commits which dead letters were sent back. Only Quire's own tools use this.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use quire_protocol::rpc::control::{self, request, response};
use quire_protocol::sent_letters::{self, SentLetters};
use quire_protocol::{CollectBTree, ErrorCode, Offset, PartitionIndex, TopicId, TopicPartition};

use super::{Admin, TopicDescription};
use crate::connection::broker_error;
use crate::error::Error;
use crate::group::coordinator::{Coordinator, wrong_response_error};
use crate::group::{encode_offset, random_member_id};

/// Every sender joins under this instance id, so the coordinator admits only one at a time.
const INSTANCE_ID: &str = "send-back";
const RETRY_TIME: Duration = Duration::from_secs(10);
/// How long a new member waits for its partitions. The coordinator's metadata may lack a new topic.
const ASSIGNMENT_TIME_MAX: Duration = Duration::from_secs(3);
const ASSIGNMENT_PAUSE: Duration = Duration::from_millis(100);
/// With the longest metadata, this many offsets still fit into one request.
const OFFSETS_PER_REQUEST: usize = 64;
const JOIN_EPOCH: i32 = 0;
const LEAVE_EPOCH: i32 = -1;

/// The only member of the group that stores a topic's sent letters. It reads no records.
#[derive(Debug)]
pub struct SentLettersMember {
    coordinator: Coordinator,
    topic: TopicId,
    partitions: usize,
    /// The next heartbeat, with the epoch and the assignment of the last response.
    heartbeat: control::GroupHeartbeatRequest,
}

impl Admin {
    /// Returns the letters of a dead-letter topic that were sent back. Partitions without a commit are absent.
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

    /// Joins the group that stores the sent letters of a dead-letter topic.
    ///
    /// # Errors
    /// With [`ErrorCode::InstanceInUse`] if the group has such a member. Also if the user may not join, or the group is paused.
    #[doc(hidden)]
    pub async fn join_sent_letters(&self, topic: &TopicDescription) -> Result<SentLettersMember, Error> {
        let group = sent_letters::group_of(&topic.name);
        let mut member = SentLettersMember {
            coordinator: Coordinator::new(self.client.clone(), group.clone()),
            topic: topic.id,
            partitions: topic.partitions.len(),
            heartbeat: control::GroupHeartbeatRequest {
                group,
                member: random_member_id(),
                member_epoch: JOIN_EPOCH,
                instance_id: INSTANCE_ID.to_owned(),
                client_name: INSTANCE_ID.to_owned(),
                has_subscription: true,
                topics: vec![topic.name.clone()],
                has_owned: true,
                reads_max: Some(u32::MAX),
                ..control::GroupHeartbeatRequest::default()
            },
        };
        member.send_heartbeat().await?;

        let joined_at = Instant::now();
        let mut assigned = member.check_assignment();
        while assigned.is_err() && joined_at.elapsed() < ASSIGNMENT_TIME_MAX {
            tokio::time::sleep(ASSIGNMENT_PAUSE).await;
            assigned = member.heartbeat().await;
        }
        if let Err(error) = assigned {
            member.leave().await;
            return Err(error);
        }
        Ok(member)
    }
}

impl SentLettersMember {
    /// Renews the session.
    ///
    /// # Errors
    /// If the member was removed or has lost a partition, or the coordinator is unreachable.
    pub async fn heartbeat(&mut self) -> Result<(), Error> {
        self.send_heartbeat().await?;
        self.check_assignment()
    }

    /// Commits the sent letters of these partitions.
    ///
    /// # Errors
    /// If the coordinator is unreachable, or rejects an offset.
    pub async fn commit(&self, partitions: &[(PartitionIndex, &SentLetters)]) -> Result<(), Error> {
        let encode = |(partition, sent): &(PartitionIndex, &SentLetters)| control::CommittedOffset {
            metadata: sent.metadata(),
            ..encode_offset(
                TopicPartition { topic: self.topic, partition: *partition },
                sent.next_offset().into(),
            )
        };
        for chunk in partitions.chunks(OFFSETS_PER_REQUEST) {
            let body = request::Body::CommitOffsets(control::CommitOffsetsRequest {
                group: self.heartbeat.group.clone(),
                member: self.heartbeat.member.clone(),
                member_epoch: self.heartbeat.member_epoch,
                offsets: chunk.iter().map(encode).collect(),
            });
            let response::Body::CommitOffsets(response) = self.send("commit offsets", body).await? else {
                return Err(wrong_response_error("commit offsets"));
            };
            if let Some(error) = response.errors.iter().find(|error| error.code != 0) {
                return Err(broker_error(error, ""));
            }
        }
        Ok(())
    }

    /// Leaves the group. If the request fails, the coordinator removes the member at the end of its session.
    pub async fn leave(self) {
        let request = control::GroupHeartbeatRequest { member_epoch: LEAVE_EPOCH, ..self.heartbeat };
        let _ = self.coordinator.send("leave group", request::Body::GroupHeartbeat(request)).await;
    }

    async fn send_heartbeat(&mut self) -> Result<(), Error> {
        let body = request::Body::GroupHeartbeat(self.heartbeat.clone());
        let response::Body::GroupHeartbeat(response) = self.send("group heartbeat", body).await? else {
            return Err(wrong_response_error("group heartbeat"));
        };
        self.heartbeat.member_epoch = response.member_epoch;
        self.heartbeat.seen_revision = Some(response.revision);
        if response.has_assignment {
            self.heartbeat.owned = response.assignment;
        }
        Ok(())
    }

    fn check_assignment(&self) -> Result<(), Error> {
        let owned =
            self.heartbeat.owned.iter().filter(|it| TopicId::from_slice(&it.topic_id) == Some(self.topic));
        if owned.map(|it| it.partitions.len()).sum::<usize>() >= self.partitions {
            return Ok(());
        }
        let message = format!(
            "group {:?} is paused or has another member, or its topic was deleted",
            self.heartbeat.group
        );
        Err(Error::broker(ErrorCode::NotPossible, message))
    }

    async fn send(&self, what: &'static str, body: request::Body) -> Result<response::Body, Error> {
        Box::pin(self.coordinator.send_with_retries(RETRY_TIME, what, body)).await
    }
}
