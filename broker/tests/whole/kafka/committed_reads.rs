//! Fetch and ListOffsets by isolation level.

use anyhow::{Result, ensure};
use kafka_protocol::messages::fetch_response::PartitionData;
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::{
    EndTxnRequest, FetchRequest, FindCoordinatorRequest, InitProducerIdRequest, ListOffsetsRequest,
    TransactionalId,
};
use quire_protocol::batch::{BatchHeader, mark_transactional};
use quire_test_support::wait_until;
use uuid::Uuid;

use super::records::{TOPIC, batch, fetch_request, idempotent_batch, only_partition, produce_request};
use super::{Client, start_with_topic, str_bytes, topic_name};
use crate::support::TestBroker;

const UNCOMMITTED: i8 = 0;
const COMMITTED: i8 = 1;

/// A transactional producer of KIP-890.
pub(super) struct Writer {
    client: Client,
    name: TransactionalId,
    id: i64,
    epoch: i16,
    sequence: u32,
}

impl Writer {
    pub(super) async fn start(broker: &TestBroker, name: &str) -> Result<Writer> {
        let find = FindCoordinatorRequest::default().with_key(str_bytes(name)).with_key_type(1);
        let (mut client, name) = (Client::connect(broker).await?, TransactionalId(str_bytes(name)));
        let init = InitProducerIdRequest::default().with_transactional_id(Some(name.clone()));
        let (init, mut identity) = (init.with_transaction_timeout_ms(60_000), (0, 0));
        wait_until("a coordinator", async || {
            client.call(3, &find).await?;
            let response = client.call(4, &init).await?;
            identity = (response.producer_id.0, response.producer_epoch);
            Ok(response.error_code == 0)
        })
        .await?;
        Ok(Writer { client, name, id: identity.0, epoch: identity.1, sequence: 0 })
    }

    /// Appends one record with the timestamp 1.
    pub(super) async fn write(&mut self) -> Result<()> {
        let mut batch = idempotent_batch(self.id, self.epoch as u16, self.sequence);
        mark_transactional(&mut batch);
        let request =
            produce_request(12, Uuid::nil(), -1, batch).with_transactional_id(Some(self.name.clone()));
        let code = self.client.call(12, &request).await?.responses[0].partition_responses[0].error_code;
        ensure!(code == 0, "error {code}");
        self.sequence += 1;
        Ok(())
    }

    /// Ends the transaction, and waits until its marker can be read.
    pub(super) async fn end(&mut self, is_committed: bool) -> Result<()> {
        let before = self.client.fetch(0).await?.high_watermark;
        let request = EndTxnRequest::default().with_transactional_id(self.name.clone());
        let request = request.with_producer_id(self.id.into()).with_producer_epoch(self.epoch);
        let response = self.client.call(5, &request.with_committed(is_committed)).await?;
        ensure!(response.error_code == 0, "error {}", response.error_code);
        (self.epoch, self.sequence) = (response.producer_epoch, 0);
        wait_until("the marker", async || Ok(self.client.fetch(0).await?.high_watermark > before)).await
    }
}

fn committed_fetch(offset: i64) -> FetchRequest {
    fetch_request(11, Uuid::nil(), offset).with_isolation_level(COMMITTED)
}

/// Returns the base offset of each batch.
fn batch_offsets(data: &PartitionData) -> Vec<u64> {
    let (mut rest, mut offsets) = (data.records.as_deref().unwrap_or_default(), Vec::new());
    while let Ok(header) = BatchHeader::parse(rest) {
        offsets.push(header.base_offset.0);
        rest = &rest[header.len..];
    }
    offsets
}

pub(super) fn aborted(data: &PartitionData) -> Vec<(i64, i64)> {
    data.aborted_transactions.iter().flatten().map(|it| (it.producer_id.0, it.first_offset)).collect()
}

async fn list_offset(client: &mut Client, isolation: i8, time: i64) -> Result<i64> {
    let partition = ListOffsetsPartition::default().with_timestamp(time);
    let topic = ListOffsetsTopic::default().with_name(topic_name(TOPIC)).with_partitions(vec![partition]);
    let request = ListOffsetsRequest::default().with_isolation_level(isolation).with_topics(vec![topic]);
    Ok(client.call(7, &request).await?.topics[0].partitions[0].offset)
}

/// redpanda#3036: the record at the last stable offset was served. Jepsen on Bufstream: a marker alone woke no reader.
#[tokio::test]
async fn an_open_transaction_at_offset_0_hides_everything_until_its_marker_wakes_the_fetch() -> Result<()> {
    let (broker, mut client) = start_with_topic(&[]).await?;
    let mut writer = Writer::start(&broker, "a").await?;
    writer.write().await?;
    client.produce(batch(7, &["plain"])).await?;
    for (isolation, offset, expected) in
        [(UNCOMMITTED, 0, &[0, 1][..]), (COMMITTED, 0, &[]), (COMMITTED, 1, &[])]
    {
        let data =
            only_partition(client.call(11, &committed_fetch(offset).with_isolation_level(isolation)).await?)?;
        assert_eq!((data.error_code, data.last_stable_offset, data.high_watermark), (0, 0, 2));
        assert_eq!(batch_offsets(&data), expected);
    }
    // The end, a time, and the largest timestamp.
    for (time, uncommitted, committed) in [(-1, 2, 0), (1, 0, -1), (-3, 1, -1)] {
        assert_eq!(list_offset(&mut client, UNCOMMITTED, time).await?, uncommitted, "{time}");
        assert_eq!(list_offset(&mut client, COMMITTED, time).await?, committed, "{time}");
    }
    // The response is empty if the wait ends by its time.
    client.send(11, &committed_fetch(0).with_max_wait_ms(20_000)).await?;
    writer.end(true).await?;
    let data = only_partition(client.read::<FetchRequest>(11).await?)?;
    assert_eq!((batch_offsets(&data), data.last_stable_offset), (vec![0, 1, 2], 3));
    Ok(())
}

/// Jepsen on Redpanda and on Bufstream: transactions interleave. That is allowed, as long as each keeps its own outcome.
#[tokio::test]
async fn transactions_interleave_and_end_in_any_order() -> Result<()> {
    let (broker, mut client) = start_with_topic(&[]).await?;
    let (mut first, mut second) = (Writer::start(&broker, "a").await?, Writer::start(&broker, "b").await?);
    for _ in 0..2 {
        first.write().await?;
        second.write().await?;
    }
    second.end(true).await?;
    assert_eq!(list_offset(&mut client, COMMITTED, -1).await?, 0);
    first.end(false).await?;
    let data = only_partition(client.call(11, &committed_fetch(0)).await?)?;
    assert_eq!((batch_offsets(&data), aborted(&data)), (vec![0, 1, 2, 3, 4, 5], vec![(first.id, 0)]));
    Ok(())
}

/// platformatic/kafka#391: a fetch starts at an abort marker. redpanda#7081: a range before the fetch dropped later commits.
/// Jepsen on Bufstream: filtering under a size limit hid records.
#[tokio::test]
async fn a_fetch_lists_exactly_the_aborted_transactions_of_its_batches() -> Result<()> {
    let (broker, mut client) = start_with_topic(&[]).await?;
    let (mut a, mut b) = (Writer::start(&broker, "a").await?, Writer::start(&broker, "b").await?);
    b.write().await?;
    a.write().await?;
    a.end(false).await?;
    a.write().await?;
    b.end(false).await?;
    a.end(true).await?;
    let (of_b, of_a) = ((b.id, 0), (a.id, 1));
    let topic = client.topic_metadata(TOPIC).await?.topic_id;
    for version in 4..=17 {
        let request = fetch_request(version, topic, 0).with_isolation_level(COMMITTED);
        assert_eq!(aborted(&only_partition(client.call(version, &request).await?)?), [of_b, of_a]);
    }
    assert_eq!(aborted(&client.fetch(0).await?), [], "uncommitted readers skip nothing");
    let from_each: [&[_]; 6] = [&[of_b, of_a], &[of_b, of_a], &[of_b, of_a], &[of_b], &[of_b], &[]];
    let in_each: [&[_]; 6] = [&[of_b], &[of_a], &[of_a], &[], &[of_b], &[]];
    for offset in 0..6 {
        let mut request = committed_fetch(offset as i64);
        assert_eq!(
            aborted(&only_partition(client.call(11, &request).await?)?),
            from_each[offset],
            "{offset}"
        );
        request.topics[0].partitions[0].partition_max_bytes = 1;
        let data = only_partition(client.call(11, &request).await?)?;
        assert_eq!((batch_offsets(&data), aborted(&data)), (vec![offset as u64], in_each[offset].to_vec()));
    }
    Ok(())
}

#[tokio::test]
async fn a_session_reports_the_offsets_of_a_partition_without_readable_records() -> Result<()> {
    let (broker, mut client) = start_with_topic(&[]).await?;
    let mut writer = Writer::start(&broker, "a").await?;
    let id = client.call(11, &committed_fetch(0).with_session_epoch(0)).await?.session_id;
    let mut changes = async |epoch| -> Result<Vec<(i64, i64)>> {
        let request =
            committed_fetch(0).with_session_id(id).with_session_epoch(epoch).with_topics(Vec::new());
        let topics = client.call(11, &request).await?.responses;
        Ok(topics
            .iter()
            .flat_map(|it| &it.partitions)
            .map(|it| (it.last_stable_offset, it.high_watermark))
            .collect())
    };
    writer.write().await?;
    assert_eq!(changes(1).await?, [(0, 1)]);
    assert_eq!(changes(2).await?, []);
    writer.end(false).await?;
    assert_eq!(changes(3).await?, [(2, 2)]);
    Ok(())
}
