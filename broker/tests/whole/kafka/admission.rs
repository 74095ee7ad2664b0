//! Transactional batches through both listeners, and the tools for hanging transactions.

use std::time::Instant;

use anyhow::{Result, ensure};
use kafka_protocol::messages::write_txn_markers_request::{WritableTxnMarker, WritableTxnMarkerTopic};
use kafka_protocol::messages::{
    AddPartitionsToTxnRequest, DescribeTransactionsRequest, EndTxnRequest, FindCoordinatorRequest,
    InitProducerIdRequest, ProduceRequest, TransactionalId, WriteTxnMarkersRequest,
    add_partitions_to_txn_request::AddPartitionsToTxnTopic,
};
use quire_protocol::batch::{ProducerIdentity, mark_transactional};
use quire_protocol::stream::{Acks, Answer, ProduceHeader, TransactionHeader};
use quire_protocol::{ErrorCode, LeaderEpoch, Offset, ProducerEpoch, ProducerId};
use quire_test_support::wait_until;
use uuid::Uuid;

use super::records::{TOPIC, idempotent_batch, produce_request};
use super::{Client, audit, sharing, start_connected, start_with_topic, str_bytes, topic_name};
use crate::support::RawClient;

const ID: &str = "payments";

/// A producer id and epoch.
type Producer = (i64, i16);

fn id() -> TransactionalId {
    TransactionalId(str_bytes(ID))
}

fn batch((id, epoch): Producer, sequence: u32) -> Vec<u8> {
    let mut batch = idempotent_batch(id, epoch as u16, sequence);
    mark_transactional(&mut batch);
    batch
}

fn request(version: i16, producer: Producer, sequence: u32) -> ProduceRequest {
    produce_request(version, Uuid::nil(), -1, batch(producer, sequence)).with_transactional_id(Some(id()))
}

impl Client {
    async fn init_for_admission(&mut self) -> Result<Producer> {
        let find = FindCoordinatorRequest::default().with_key(str_bytes(ID)).with_key_type(1);
        let init = InitProducerIdRequest::default()
            .with_transactional_id(Some(id()))
            .with_transaction_timeout_ms(600_000);
        let mut producer = (-1, -1);
        let initialized = wait_until("a producer id", async || {
            self.call(3, &find).await?;
            let response = self.call(4, &init).await?;
            producer = (response.producer_id.0, response.producer_epoch);
            Ok(response.error_code == 0)
        });
        initialized.await.map(|()| producer)
    }

    /// Returns the error code and the base offset.
    async fn produce_with(&mut self, version: i16, request: &ProduceRequest) -> Result<(i16, i64)> {
        let response = self.call(version, request).await?;
        let result = &response.responses[0].partition_responses[0];
        Ok((result.error_code, result.base_offset))
    }

    async fn produce_as(&mut self, version: i16, producer: Producer, sequence: u32) -> Result<(i16, i64)> {
        self.produce_with(version, &request(version, producer, sequence)).await
    }

    async fn add_only_partition(&mut self, (producer, epoch): Producer) -> Result<()> {
        let topic = AddPartitionsToTxnTopic::default().with_name(topic_name(TOPIC)).with_partitions(vec![0]);
        let request = AddPartitionsToTxnRequest::default()
            .with_v3_and_below_transactional_id(id())
            .with_v3_and_below_producer_id(producer.into())
            .with_v3_and_below_producer_epoch(epoch)
            .with_v3_and_below_topics(vec![topic]);
        let response = self.call(3, &request).await?;
        ensure!(response.results_by_topic_v3_and_below[0].results_by_partition[0].partition_error_code == 0);
        Ok(())
    }

    /// Aborts, and waits until the marker is committed. Returns the next identity, which only version 5 has.
    async fn abort_and_wait(&mut self, version: i16, (producer, epoch): Producer) -> Result<Producer> {
        let request = EndTxnRequest::default().with_transactional_id(id()).with_producer_id(producer.into());
        let response = self.call(version, &request.with_producer_epoch(epoch)).await?;
        ensure!(response.error_code == 0, "{response:?}");
        wait_until("the marker", async || Ok(self.transaction_state().await?.1 == -1)).await?;
        // The partition reports a marker once it is appended. The coordinator begins no transaction until it is committed.
        let describe = DescribeTransactionsRequest::default().with_transactional_ids(vec![id()]);
        wait_until("the completion", async || {
            let described = self.call(0, &describe).await?.transaction_states.remove(0);
            Ok(described.transaction_state.as_str() == "CompleteAbort")
        })
        .await?;
        Ok((response.producer_id.0, response.producer_epoch))
    }

    /// Returns the only producer's coordinator epoch, and the first offset of its open transaction.
    async fn transaction_state(&mut self) -> Result<(i32, i64)> {
        let producer = &self.describe_producers(&[0]).await?[0].active_producers[0];
        Ok((producer.coordinator_epoch, producer.current_txn_start_offset))
    }

    pub(super) async fn write_marker(
        &mut self,
        producer: Producer,
        commits: bool,
        coordinator_epoch: i32,
    ) -> Result<i16> {
        let topic =
            WritableTxnMarkerTopic::default().with_name(topic_name(TOPIC)).with_partition_indexes(vec![0]);
        let marker = WritableTxnMarker::default()
            .with_producer_id(producer.0.into())
            .with_producer_epoch(producer.1)
            .with_transaction_result(commits)
            .with_coordinator_epoch(coordinator_epoch)
            .with_topics(vec![topic]);
        let response = self.call(1, &WriteTxnMarkersRequest::default().with_markers(vec![marker])).await?;
        Ok(response.markers[0].topics[0].partitions[0].error_code)
    }
}

/// KIP-890: a batch that arrived after the abort hung the partition. Jepsen on Bufstream: an error came with offset 0.
#[tokio::test]
async fn old_versions_write_only_to_partitions_that_the_open_transaction_has() -> Result<()> {
    let (_broker, mut client) = start_with_topic(&[]).await?;
    let producer = client.init_for_admission().await?;
    assert_eq!(client.produce_as(10, producer, 0).await?, (48, -1));
    assert_eq!(client.produce_as(11, producer, 0).await?, (120, -1));
    client.add_only_partition(producer).await?;
    assert_eq!(client.produce_with(9, &request(9, producer, 0).with_transactional_id(None)).await?, (53, -1));
    assert_eq!(client.produce_as(9, (producer.0 + 1, 0), 0).await?, (49, -1));
    assert_eq!(client.produce_as(9, producer, 0).await?, (0, 0));
    assert_eq!(client.produce(idempotent_batch(producer.0, 0, 1)).await?.error_code, 48);
    let plain = produce_request(11, Uuid::nil(), -1, idempotent_batch(producer.0, 0, 1));
    assert_eq!(client.produce_with(11, &plain).await?, (48, -1));
    client.abort_and_wait(3, producer).await?;
    assert_eq!(client.produce_as(9, producer, 1).await?, (48, -1));
    client.add_only_partition(producer).await?;
    assert_eq!(client.produce_as(9, producer, 1).await?, (0, 2));
    assert_eq!(client.transaction_state().await?, (1, 2));
    Ok(())
}

#[tokio::test]
async fn version_12_adds_the_partition_and_keeps_pipelined_requests_in_order() -> Result<()> {
    let (_broker, mut client) = start_with_topic(&[]).await?;
    let producer = client.init_for_admission().await?;
    assert_eq!(client.produce_as(12, producer, 3).await?, (45, -1));
    let first = client.correlation + 1;
    for sequence in 0..5 {
        client.send(12, &request(12, producer, sequence)).await?;
    }
    for offset in 0..5 {
        client.correlation = first + offset;
        let response = client.read::<ProduceRequest>(12).await?;
        assert_eq!(response.responses[0].partition_responses[0].base_offset, i64::from(offset));
    }
    let next = client.abort_and_wait(5, producer).await?;
    assert_eq!(client.produce_as(12, producer, 5).await?, (47, -1));
    assert_eq!(client.produce_as(12, next, 0).await?, (0, 6));
    Ok(())
}

/// Kafka's ReplicaManager: old clients treat a coordinator's error code in a Produce response as fatal.
#[tokio::test]
async fn an_unavailable_coordinator_is_reported_as_too_few_replicas() -> Result<()> {
    let (_broker, mut client) = start_with_topic(&[]).await?;
    for sequence in 0..2 {
        assert_eq!(client.produce_as(9, (7, 0), sequence).await?, (19, -1));
    }
    Ok(())
}

#[tokio::test]
async fn an_administrator_aborts_a_transaction_in_one_partition() -> Result<()> {
    let broker = audit::start_in(tempfile::tempdir()?).await?;
    let mut client = Client::connect(&broker).await?;
    client.create_topic(TOPIC, &[]).await?;
    let first = client.init_for_admission().await?;
    client.produce_as(12, first, 0).await?;
    assert_eq!(client.transaction_state().await?, (-1, 0));
    let producer = client.abort_and_wait(5, first).await?;
    client.produce_as(12, producer, 0).await?;
    assert_eq!(client.write_marker(producer, true, 1).await?, 42, "a commit");
    assert_eq!(client.write_marker(first, false, 1).await?, 47, "an earlier producer epoch");
    assert_eq!(client.write_marker(producer, false, 0).await?, 52, "an earlier coordinator epoch");
    assert_eq!(client.transaction_state().await?, (1, 2));
    assert_eq!(client.write_marker(producer, false, 1).await?, 0);
    assert_eq!(client.transaction_state().await?, (2, -1));
    assert_eq!(client.produce_as(12, producer, 1).await?, (120, -1), "the transaction cannot continue");
    let next = client.abort_and_wait(5, producer).await?;
    assert_eq!(client.produce_as(12, next, 0).await?, (0, 4), "the next one can");
    client.audit_until("admin kafka topic.abort-transaction flights ok").await.map(drop)
}

#[tokio::test]
async fn metrics_show_a_transaction_and_its_age_while_it_is_open() -> Result<()> {
    const AGE: &str = "quire_open_transaction_age_seconds_max ";
    let broker = sharing::start("").await?;
    let metric = async |series| sharing::read_metric(&broker, series).await;
    let mut client = Client::connect(&broker).await?;
    client.create_topic(TOPIC, &[]).await?;
    let producer = client.init_for_admission().await?;
    assert_eq!(metric(AGE).await?, 0);
    let began = Instant::now();
    assert_eq!(client.produce_as(12, producer, 0).await?, (0, 0));
    wait_until("it is a second old", async || Ok(metric(AGE).await? >= 1)).await?;
    assert!(metric(AGE).await? as u64 <= began.elapsed().as_secs() + 1);
    wait_until("it is counted", async || Ok(metric("quire_transactions_open ").await? == 1)).await?;
    client.abort_and_wait(5, producer).await?;
    wait_until("it has no age", async || Ok(metric(AGE).await? == 0)).await?;
    let ends =
        (metric("quire_transaction_aborts_total ").await?, metric("quire_transaction_commits_total ").await?);
    assert_eq!(ends, (1, 0));
    Ok(())
}

#[tokio::test]
async fn a_native_stream_carries_one_transaction_after_another() -> Result<()> {
    let (broker, mut client) = start_connected().await?;
    let native = RawClient::connect(&broker.broker).await?;
    let partition = native.create_topic(TOPIC, &[]).await?;
    let first = client.init_for_admission().await?;
    let leader_epoch = LeaderEpoch(client.topic_metadata(TOPIC).await?.partitions[0].leader_epoch as u32);
    let producer = Some(ProducerIdentity { id: ProducerId(first.0 as u64), epoch: ProducerEpoch(0) });
    let header = ProduceHeader { partition, leader_epoch, acks: Acks::All, producer };
    let (mut stream, opened) = native.open(&TransactionHeader::encode_opening(&header, ID)).await?;
    ensure!(matches!(opened, Answer::Opened(_)), "{opened:?}");
    stream.send.write_all(&[batch(first, 0), batch(first, 1)].concat()).await?;
    assert_eq!([stream.read_ack().await?, stream.read_ack().await?], [Offset(0), Offset(1)]);
    let second = client.abort_and_wait(5, first).await?;
    stream.send.write_all(&batch(second, 0)).await?;
    assert_eq!((stream.read_ack().await?, client.transaction_state().await?), (Offset(3), (1, 3)));
    client.abort_and_wait(5, second).await?;
    stream.send.write_all(&batch(second, 1)).await?;
    assert_eq!(stream.read_failure().await?.code, ErrorCode::FencedProducerEpoch);
    Ok(())
}
