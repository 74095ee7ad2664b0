//! A member of a share group, for the tests in `share_groups.rs`.

use anyhow::{Result, ensure};
use kafka_protocol::messages::share_acknowledge_request::{self, AcknowledgePartition, AcknowledgeTopic};
use kafka_protocol::messages::share_fetch_request::{AcknowledgementBatch, FetchPartition, FetchTopic};
use kafka_protocol::messages::share_fetch_response::PartitionData;
use kafka_protocol::messages::{
    ShareAcknowledgeRequest, ShareFetchRequest, ShareFetchResponse, ShareGroupHeartbeatRequest,
};
use kafka_protocol::protocol::{Encodable, Request};
use quire_test_support::wait_until;
use tokio::time::timeout;
use uuid::Uuid;

use super::configs::alter_request;
use super::groups::{GROUP, group_id};
use super::records::TOPIC;
use super::{Client, str_bytes, topic_name};
use crate::support::{TIMEOUT, TestBroker};

/// A fetch that waits so long exceeds `TIMEOUT`.
pub(super) const LONG_WAIT_MS: i32 = 30_000;

/// A first and a last offset, and their acknowledge types.
type Acknowledged<'a> = (i64, i64, &'a [i8]);
/// A first and a last offset, and their delivery count.
type Acquired = (i64, i64, i16);

/// One connection, with a share session for a partition of [`TOPIC`].
pub(super) struct Worker {
    pub(super) client: Client,
    member: &'static str,
    pub(super) topic: Uuid,
    /// The partition of the next request.
    pub(super) partition: i32,
    /// The session epoch of the next request.
    pub(super) epoch: i32,
}

impl Client {
    pub(super) async fn configure_group(&mut self, key: &str, value: &str) -> Result<()> {
        let response = self.call(1, &alter_request((32, GROUP), 0, key, value)).await?;
        ensure!(response.responses[0].error_code == 0, "{response:?}");
        Ok(())
    }

    /// Joins the share group with epoch 0, or leaves it with -1.
    pub(super) async fn share_heartbeat(&mut self, epoch: i32) -> Result<()> {
        let request = ShareGroupHeartbeatRequest::default()
            .with_group_id(group_id())
            .with_member_id(str_bytes("a"))
            .with_member_epoch(epoch)
            .with_subscribed_topic_names((epoch == 0).then(|| vec![topic_name(TOPIC)]));
        wait_until("the heartbeat succeeds", async || Ok(self.call(1, &request).await?.error_code == 0)).await
    }
}

impl Worker {
    pub(super) async fn connect(broker: &TestBroker, member: &'static str) -> Result<Worker> {
        let mut client = Client::connect(broker).await?;
        let topic = client.topic_metadata(TOPIC).await?.topic_id;
        Ok(Worker { client, member, topic, partition: 0, epoch: 0 })
    }

    /// Builds the session's next fetch, for one batch and without a wait.
    pub(super) fn next_fetch(&mut self, acknowledged: &[Acknowledged<'_>]) -> ShareFetchRequest {
        let batches = acknowledged.iter().map(|&(first, last, types)| {
            AcknowledgementBatch::default()
                .with_first_offset(first)
                .with_last_offset(last)
                .with_acknowledge_types(types.into())
        });
        let partition = FetchPartition::default()
            .with_partition_index(self.partition)
            .with_acknowledgement_batches(batches.collect());
        self.epoch += 1;
        ShareFetchRequest::default()
            .with_group_id(Some(group_id()))
            .with_member_id(Some(str_bytes(self.member)))
            .with_share_session_epoch(self.epoch - 1)
            .with_max_records(1)
            .with_topics(vec![
                FetchTopic::default().with_topic_id(self.topic).with_partitions(vec![partition]),
            ])
    }

    pub(super) async fn fetch_now(
        &mut self,
        acknowledged: &[Acknowledged<'_>],
    ) -> Result<ShareFetchResponse> {
        let request = self.next_fetch(acknowledged);
        self.client.call(1, &request).await
    }

    pub(super) async fn start_waiting(&mut self, acknowledged: &[Acknowledged<'_>]) -> Result<()> {
        let request = self.next_fetch(acknowledged).with_max_wait_ms(LONG_WAIT_MS);
        self.client.send(1, &request).await
    }

    pub(super) async fn receive(&mut self) -> Result<ShareFetchResponse> {
        timeout(TIMEOUT, self.client.read::<ShareFetchRequest>(1)).await?
    }

    /// Waits for the next batch.
    pub(super) async fn acquire(&mut self) -> Result<Vec<Acquired>> {
        self.start_waiting(&[]).await?;
        let first = acquired(&self.receive().await?)?;
        if !first.is_empty() {
            return Ok(first);
        }

        // A fetch that has waited long ends without the records that woke it.
        self.start_waiting(&[]).await?;
        acquired(&self.receive().await?)
    }

    /// Sends version 2, whose two flags follow the ids and six numbers.
    pub(super) async fn fetch_with_flags(
        &mut self,
        request: &ShareFetchRequest,
        flags: [u8; 2],
    ) -> Result<ShareFetchResponse> {
        let mut body = Vec::new();
        request.encode(&mut body, 1)?;
        let (before, after) = body.split_at(2 + GROUP.len() + self.member.len() + 6 * 4);
        self.client
            .send_bytes(ShareFetchRequest::KEY, 2, true, &[before, &flags[..], after].concat())
            .await?;
        self.receive().await
    }

    /// Sends ShareAcknowledge, and returns the error code of the partition, or else of the request.
    pub(super) async fn acknowledge(&mut self, acknowledged: &[Acknowledged<'_>]) -> Result<i16> {
        let batches = acknowledged.iter().map(|&(first, last, types)| {
            let batch = share_acknowledge_request::AcknowledgementBatch::default();
            batch.with_first_offset(first).with_last_offset(last).with_acknowledge_types(types.into())
        });
        let partition = AcknowledgePartition::default()
            .with_partition_index(self.partition)
            .with_acknowledgement_batches(batches.collect());
        let request = ShareAcknowledgeRequest::default()
            .with_group_id(Some(group_id()))
            .with_member_id(Some(str_bytes(self.member)))
            .with_share_session_epoch(self.epoch)
            .with_topics(vec![
                AcknowledgeTopic::default().with_topic_id(self.topic).with_partitions(vec![partition]),
            ]);
        self.epoch += 1;
        let response = self.client.call(1, &request).await?;
        Ok(response.responses.first().map_or(response.error_code, |topic| topic.partitions[0].error_code))
    }
}

pub(super) fn partition(response: &ShareFetchResponse) -> &PartitionData {
    &response.responses[0].partitions[0]
}

/// Fails if the response has any error.
pub(super) fn acquired(response: &ShareFetchResponse) -> Result<Vec<Acquired>> {
    let partitions = response.responses.iter().flat_map(|topic| &topic.partitions);
    let has_error = partitions.clone().any(|data| (data.error_code, data.acknowledge_error_code) != (0, 0));
    ensure!(response.error_code == 0 && !has_error, "{response:?}");
    let ranges = partitions.flat_map(|data| &data.acquired_records);
    Ok(ranges.map(|range| (range.first_offset, range.last_offset, range.delivery_count)).collect())
}
