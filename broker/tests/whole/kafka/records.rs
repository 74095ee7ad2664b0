//! Produce, Fetch and ListOffsets.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::fetch_response::PartitionData;
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::produce_response::PartitionProduceResponse;
use kafka_protocol::messages::{
    ApiVersionsRequest, FetchRequest, InitProducerIdRequest, ListOffsetsRequest, ProduceRequest,
};
use quire_protocol::batch::{
    BatchBuilder, BatchHeader, Compression, ProducerIdentity, Record, Records, number,
};
use quire_protocol::{ProducerEpoch, ProducerId, Sequence, Timestamp};
use quire_test_support::wait_until;
use tokio::time::timeout;
use uuid::Uuid;

use super::configs::create_partitions_request;
use super::{Client, start, start_connected, start_with_topic, topic_name};
use crate::support::TIMEOUT;

/// The longest wait that a broker grants. A fetch that waits to its end exceeds `TIMEOUT`.
const LONG_WAIT_MS: i32 = 30_000;
pub(super) const TOPIC: &str = "flights";

/// Builds a batch with these values, with timestamps from `time` in steps of one millisecond.
pub(super) fn batch(time: i64, values: &[&str]) -> Vec<u8> {
    compressed_batch(Compression::None, time, values)
}

pub(super) fn idempotent_batch(producer: i64, epoch: u16, sequence: u32) -> Vec<u8> {
    let mut batch = batch(1, &["a"]);
    let producer = ProducerIdentity { id: ProducerId(producer as u64), epoch: ProducerEpoch(epoch) };
    number(&mut batch, producer, Sequence(sequence));
    batch
}

fn compressed_batch(compression: Compression, time: i64, values: &[&str]) -> Vec<u8> {
    let mut builder = BatchBuilder::new(compression);
    for (at, value) in values.iter().enumerate() {
        let record = Record { value: Some(Bytes::copy_from_slice(value.as_bytes())), ..Record::default() };
        builder.push(&record, Timestamp(time + at as i64)).expect("a small record fits");
    }
    builder.finish().expect("it can be compressed").to_vec()
}

pub(super) fn produce_request(version: i16, id: Uuid, acks: i16, batch: Vec<u8>) -> ProduceRequest {
    let data = PartitionProduceData::default().with_records(Some(batch.into()));
    let topic = TopicProduceData::default().with_partition_data(vec![data]);
    let topic = match version >= 13 {
        true => topic.with_topic_id(id),
        false => topic.with_name(topic_name(TOPIC)),
    };
    ProduceRequest::default().with_acks(acks).with_timeout_ms(10_000).with_topic_data(vec![topic])
}

pub(super) fn fetch_request(version: i16, id: Uuid, offset: i64) -> FetchRequest {
    let partition = FetchPartition::default().with_fetch_offset(offset).with_partition_max_bytes(1 << 20);
    let topic = FetchTopic::default().with_partitions(vec![partition]);
    let topic = match version >= 13 {
        true => topic.with_topic_id(id),
        false => topic.with_topic(topic_name(TOPIC)),
    };
    FetchRequest::default().with_max_wait_ms(0).with_min_bytes(1).with_topics(vec![topic])
}

impl Client {
    pub(super) async fn produce(&mut self, batch: Vec<u8>) -> Result<PartitionProduceResponse> {
        let response = self.call(9, &produce_request(9, Uuid::nil(), -1, batch)).await?;
        let mut topic = response.responses.into_iter().next().context("the topic is answered")?;
        topic.partition_responses.pop().context("the partition is answered")
    }

    pub(super) async fn fetch(&mut self, offset: i64) -> Result<PartitionData> {
        only_partition(self.call(11, &fetch_request(11, Uuid::nil(), offset)).await?)
    }

    pub(super) async fn list_offset(&mut self, version: i16, time: i64) -> Result<(i16, i64, i64, i32)> {
        let partition = ListOffsetsPartition::default().with_timestamp(time);
        let topic = ListOffsetsTopic::default().with_name(topic_name(TOPIC)).with_partitions(vec![partition]);
        let request = ListOffsetsRequest::default().with_replica_id((-1).into()).with_topics(vec![topic]);
        let response = self.call(version, &request).await?;
        let found = &response.topics[0].partitions[0];
        Ok((found.error_code, found.offset, found.timestamp, found.leader_epoch))
    }
}

pub(super) fn only_partition(response: kafka_protocol::messages::FetchResponse) -> Result<PartitionData> {
    let mut topic = response.responses.into_iter().next().context("the topic is answered")?;
    topic.partitions.pop().context("the partition is answered")
}

/// Returns every value, in order.
pub(super) fn record_values(data: &PartitionData) -> Result<Vec<String>> {
    let mut records = data.records.clone().context("no data is an empty string, not null")?;
    let mut values = Vec::new();
    while !records.is_empty() {
        let header = BatchHeader::parse(&records)?;
        let batch = records.split_to(header.len);
        ensure!(BatchHeader::check_stored(&batch).is_ok(), "a batch arrived damaged");
        for record in Records::open(&header, &batch)? {
            values.push(String::from_utf8(record?.value.unwrap_or_default().to_vec())?);
        }
    }
    Ok(values)
}

#[tokio::test]
async fn produce_and_fetch_work_in_every_version() -> Result<()> {
    let (_broker, mut client) = start_connected().await?;
    let id = client.create_topic(TOPIC, &[]).await?.topic_id;
    let mut sent = Vec::new();
    for version in 3..=13 {
        let value = format!("by version {version}");
        let response = client.call(version, &produce_request(version, id, -1, batch(1, &[&value]))).await?;
        let result = &response.responses[0].partition_responses[0];
        assert_eq!((result.error_code, result.base_offset), (0, sent.len() as i64), "version {version}");
        assert_eq!(result.log_append_time_ms, -1, "the producer's times stay");
        sent.push(value);
    }
    for version in 4..=17 {
        let data = only_partition(client.call(version, &fetch_request(version, id, 0)).await?)?;
        assert_eq!((data.error_code, data.high_watermark), (0, sent.len() as i64), "version {version}");
        assert_eq!(record_values(&data)?, sent, "version {version}");
    }
    let end = client.fetch(sent.len() as i64).await?;
    assert_eq!((end.error_code, record_values(&end)?.len()), (0, 0));
    let beyond = client.fetch(1000).await?;
    assert_eq!((beyond.error_code, beyond.high_watermark), (1, -1));
    Ok(())
}

/// A client would mistake a response to `acks=0` for the response to its next request.
#[tokio::test]
async fn produce_with_acks_0_gets_no_response() -> Result<()> {
    let (_broker, mut client) = start_with_topic(&[]).await?;
    client.send(9, &produce_request(9, Uuid::nil(), 0, batch(1, &["a"]))).await?;
    client.call(0, &ApiVersionsRequest::default()).await?;
    assert_eq!(client.produce(batch(1, &["b"])).await?.base_offset, 1);
    let mut damaged = batch(1, &["c"]);
    *damaged.last_mut().context("it has bytes")? ^= 1;
    client.send(9, &produce_request(9, Uuid::nil(), 0, damaged)).await?;
    ensure!(client.is_closed().await, "there is no other way to say that it failed");
    Ok(())
}

#[tokio::test]
async fn invalid_batches_are_rejected_with_their_error_codes() -> Result<()> {
    let (_broker, mut client) = start_with_topic(&[("max.message.bytes", "2000")]).await?;
    let mut damaged = batch(1, &["a"]);
    *damaged.last_mut().context("it has bytes")? ^= 1;
    assert_eq!(client.produce(damaged).await?.error_code, 2);
    let mut two = batch(1, &["a"]);
    two.extend(batch(1, &["b"]));
    assert_eq!(client.produce(two).await?.error_code, 87);
    assert_eq!(client.produce(batch(1, &[&"long".repeat(1000)])).await?.error_code, 10);
    assert_eq!(client.produce(Vec::new()).await?.error_code, 87);
    let zstd = produce_request(6, Uuid::nil(), -1, compressed_batch(Compression::Zstd, 1, &["a"]));
    assert_eq!(client.call(6, &zstd).await?.responses[0].partition_responses[0].error_code, 76);
    // Some producers put arbitrary values in the base offset.
    let mut odd = batch(1, &["a"]);
    odd[..8].fill(0xff);
    assert_eq!(client.produce(odd).await?.error_code, 0);
    Ok(())
}

/// If a resent batch were rejected, its producer would write it twice.
#[tokio::test]
async fn duplicate_batch_is_written_once_and_gets_the_same_offset() -> Result<()> {
    let (_broker, mut client) = start_with_topic(&[]).await?;
    let id = client.call(4, &InitProducerIdRequest::default()).await?;
    assert_eq!((id.error_code, id.producer_epoch), (0, 0));

    let own = id.producer_id.0;
    for (epoch, sequence, offset, error) in [
        (0, 0, 0, 0),
        (0, 1, 1, 0),
        (0, 0, 0, 0),
        (0, 1, 1, 0),
        (0, 5, -1, 45),
        // Clients continue on their own in the next epoch.
        (1, 0, 2, 0),
        (0, 2, -1, 47),
    ] {
        let response = client.produce(idempotent_batch(own, epoch, sequence)).await?;
        assert_eq!((response.error_code, response.base_offset), (error, offset), "epoch {epoch}, {sequence}");
    }
    // A producer whose state has expired continues with its next sequence number.
    let response = client.produce(idempotent_batch(own + 1000, 3, 700)).await?;
    assert_eq!((response.error_code, response.base_offset), (0, 3));
    // Sequence numbers wrap to 0 after the largest.
    for (sequence, offset) in [(i32::MAX as u32, 4), (0, 5), (i32::MAX as u32, 4), (1, 6)] {
        let response = client.produce(idempotent_batch(own + 2000, 0, sequence)).await?;
        assert_eq!((response.error_code, response.base_offset), (0, offset), "sequence {sequence}");
    }
    Ok(())
}

#[tokio::test]
async fn a_timestamp_far_in_the_future_is_refused() -> Result<()> {
    let (_broker, mut client) = start_with_topic(&[]).await?;
    assert_eq!(client.produce(batch(1 << 50, &["microseconds"])).await?.error_code, 32, "INVALID_TIMESTAMP");
    assert_eq!(client.produce(batch(1000, &["old"])).await?.base_offset, 0);
    Ok(())
}

#[tokio::test]
async fn list_offsets_finds_timestamps() -> Result<()> {
    let (_broker, mut client) =
        start_with_topic(&[("message.timestamp.after.max.ms", "9223372036854775807")]).await?;
    for version in 1..=10 {
        assert_eq!(
            client.list_offset(version, -1).await?.1,
            0,
            "version {version}: the end of an empty topic"
        );
    }
    client.produce(batch(1000, &["a", "b", "c"])).await?;
    client.produce(batch(500, &["late", "later"])).await?;
    let found = async |client: &mut Client, time| {
        client.list_offset(7, time).await.map(|(_, offset, time, _)| (offset, time))
    };
    assert_eq!(found(&mut client, -2).await?, (0, -1));
    assert_eq!(found(&mut client, -1).await?, (5, -1));
    assert_eq!(found(&mut client, 1001).await?, (1, 1001), "in the middle of a batch");
    assert_eq!(found(&mut client, 0).await?, (0, 1000));
    assert_eq!(found(&mut client, 5000).await?, (-1, -1), "nothing is so late, which is no error");
    assert_eq!(found(&mut client, -3).await?, (2, 1002), "the latest timestamp, not the last record");
    assert_eq!(client.list_offset(7, -1).await?.3, 1, "the leader epoch");
    for time in [i64::MAX, 0, -5000, 1 << 40] {
        assert_eq!(client.produce(batch(time, &["any time"])).await?.error_code, 0);
    }
    for sought in [5000, i64::MAX, -3] {
        assert_eq!(found(&mut client, sought).await?, (5, i64::MAX));
    }
    Ok(())
}

/// A consumer at the log end waits, and gets a new record at once.
#[tokio::test]
async fn a_fetch_waits_for_records_and_no_longer() -> Result<()> {
    let broker = start().await?;
    let (mut consumer, mut producer) = (Client::connect(&broker).await?, Client::connect(&broker).await?);
    producer.create_topic(TOPIC, &[]).await?;
    let waits = fetch_request(11, Uuid::nil(), 0).with_max_wait_ms(LONG_WAIT_MS);
    consumer.send(11, &waits).await?;
    ensure!(
        timeout(Duration::from_millis(100), consumer.stream.readable()).await.is_err(),
        "there is nothing"
    );
    producer.produce(batch(1, &["a"])).await?;
    let data = timeout(TIMEOUT, consumer.read::<FetchRequest>(11))
        .await
        .context("the fetch missed the record")??;
    assert_eq!(record_values(&only_partition(data)?)?, ["a"]);
    // Clients that send heartbeats over the same connection would otherwise drop out of their group.
    consumer.send(11, &fetch_request(11, Uuid::nil(), 1).with_max_wait_ms(LONG_WAIT_MS)).await?;
    let waited_for = consumer.correlation;
    consumer.send(0, &ApiVersionsRequest::default()).await?;
    let response = timeout(TIMEOUT, consumer.read_bytes()).await.context("the other request waits")??;
    assert_eq!(i32::from_be_bytes(response[..4].try_into()?), waited_for, "answers keep their order");
    timeout(TIMEOUT, consumer.read::<ApiVersionsRequest>(0)).await??;
    Ok(())
}

#[tokio::test]
async fn only_the_first_batch_may_exceed_fetch_limits() -> Result<()> {
    let (_broker, mut client) = start_with_topic(&[]).await?;
    let long = "long".repeat(1000);
    for _ in 0..3 {
        client.produce(batch(1, &[&long])).await?;
    }
    let mut request = fetch_request(11, Uuid::nil(), 0).with_max_bytes(10);
    request.topics[0].partitions[0].partition_max_bytes = 10;
    let data = only_partition(client.call(11, &request).await?)?;
    assert_eq!(record_values(&data)?.len(), 1, "or the consumer would never get past it");
    request.max_bytes = 9000;
    request.topics[0].partitions[0].partition_max_bytes = i32::MAX;
    let twice = request.topics[0].partitions[0].clone();
    request.topics[0].partitions.push(twice);
    let response = client.call(11, &request).await?;
    let partitions = &response.responses[0].partitions;
    assert_eq!(partitions.len(), 2, "each that was asked for is answered");
    assert_eq!((record_values(&partitions[0])?.len(), record_values(&partitions[1])?.len()), (2, 0));
    Ok(())
}

#[tokio::test]
async fn no_batch_overtakes_a_rejected_first_batch() -> Result<()> {
    let (_broker, mut client) = start_connected().await?;
    assert_eq!(client.produce(idempotent_batch(7, 0, 0)).await?.error_code, 3);
    client.create_topic(TOPIC, &[]).await?;
    for (producer, sequence, expected) in [(7, 1, (6, -1)), (8, 1, (0, 0)), (7, 0, (0, 1)), (7, 1, (0, 2))] {
        let response = client.produce(idempotent_batch(producer, 0, sequence)).await?;
        assert_eq!((response.error_code, response.base_offset), expected);
    }
    Ok(())
}

/// librdkafka would report both batches as delivered.
#[tokio::test]
async fn no_batch_overtakes_a_rejected_one_of_an_unknown_producer() -> Result<()> {
    let (_broker, mut client) = start_with_topic(&[]).await?;
    let request = |batch| {
        let mut request = produce_request(9, Uuid::nil(), -1, batch);
        request.topic_data[0].partition_data[0].index = 1;
        request
    };
    let produce = async |client: &mut Client, batch| -> Result<(i16, i64)> {
        let response =
            client.call(9, &request(batch)).await?.responses.remove(0).partition_responses.remove(0);
        Ok((response.error_code, response.base_offset))
    };
    assert_eq!(produce(&mut client, idempotent_batch(7, 0, 31)).await?, (3, -1));

    client.call(3, &create_partitions_request(2)).await?;
    wait_until("a leader", async || Ok(produce(&mut client, batch(1, &["a"])).await? == (0, 0))).await?;

    for (sequence, expected) in [(32, (6, -1)), (31, (0, 1)), (32, (0, 2))] {
        assert_eq!(
            produce(&mut client, idempotent_batch(7, 0, sequence)).await?,
            expected,
            "sequence {sequence}"
        );
    }
    Ok(())
}

/// A broker became the leader between two batches, and reported a gap. librdkafka raised its epoch, and duplicated records.
#[tokio::test]
async fn a_gap_behind_a_rejected_batch_is_retriable() -> Result<()> {
    let (broker, mut client) = start_connected().await?;
    assert_eq!(client.produce(idempotent_batch(7, 0, 5)).await?.error_code, 3);
    let mut other = Client::connect(&broker).await?;
    other.create_topic(TOPIC, &[]).await?;
    assert_eq!(other.produce(idempotent_batch(7, 0, 4)).await?.error_code, 0);
    assert_eq!(other.produce(idempotent_batch(7, 0, 6)).await?.error_code, 45);
    for (sequence, expected) in [(6, (6, -1)), (7, (6, -1)), (5, (0, 1)), (6, (0, 2)), (8, (45, -1))] {
        let response = client.produce(idempotent_batch(7, 0, sequence)).await?;
        assert_eq!((response.error_code, response.base_offset), expected, "sequence {sequence}");
    }
    Ok(())
}

#[tokio::test]
async fn pipelined_produce_responses_keep_order_and_per_partition_results() -> Result<()> {
    let (_broker, mut client) = start_with_topic(&[("max.message.bytes", "4000000")]).await?;
    let first = client.correlation + 1;
    for round in 0..100 {
        // One request is longer than the buffer that is allocated before its bytes arrive.
        let value = "v".repeat(if round == 50 { 1 << 20 } else { 1 });
        let mut request = produce_request(9, Uuid::nil(), -1, batch(1, &[&value]));
        let batches = &mut request.topic_data[0].partition_data;
        batches.insert(0, batches[0].clone().with_index(9));
        client.send(9, &request).await?;
    }
    for round in 0..100 {
        client.correlation = first + round;
        let response = client.read::<ProduceRequest>(9).await?;
        let outcomes: Vec<_> = response.responses[0]
            .partition_responses
            .iter()
            .map(|one| (one.error_code, one.base_offset))
            .collect();
        assert_eq!(outcomes, [(3, -1), (0, round.into())]);
    }
    Ok(())
}

/// Only the fastest of many rounds counts, so that a busy machine does not fail the test.
#[tokio::test]
async fn each_poll_of_a_connection_ends_within_five_milliseconds_of_its_records() -> Result<()> {
    let broker = start().await?;
    let (mut consumer, mut producer) = (Client::connect(&broker).await?, Client::connect(&broker).await?);
    producer.create_topic(TOPIC, &[]).await?;
    let (mut fastest, two) = (Duration::MAX, 2 * batch(1, &["a"]).len() as i32);
    for round in 0..20 {
        consumer
            .send(
                11,
                &fetch_request(11, Uuid::nil(), 2 * round).with_max_wait_ms(LONG_WAIT_MS).with_min_bytes(two),
            )
            .await?;
        producer.produce(batch(1, &["a"])).await?;
        producer.produce(batch(1, &["b"])).await?;
        let started_at = Instant::now();
        let response = timeout(TIMEOUT, consumer.read::<FetchRequest>(11)).await??;
        fastest = fastest.min(started_at.elapsed());
        assert_eq!(record_values(&only_partition(response)?)?, ["a", "b"]);
    }
    ensure!(fastest < Duration::from_millis(5), "{fastest:?}");
    Ok(())
}

/// Older sarama and kafkajs get stuck on an empty batch.
#[tokio::test]
async fn a_batch_that_compaction_emptied_is_left_out_while_records_follow() -> Result<()> {
    let (_broker, mut client) = start_connected().await?;
    let settings =
        [("cleanup.policy", "compact"), ("segment.bytes", "65536"), ("min.cleanable.dirty.ratio", "0")];
    client.create_topic(TOPIC, &settings).await?;
    // Each producer's last batch keeps its frame.
    for producer in 1..=4 {
        let mut builder = BatchBuilder::new(Compression::None);
        let record =
            Record { key: Some("key".into()), value: Some(vec![b'v'; 40_000].into()), ..Record::default() };
        builder.push(&record, Timestamp(1))?;
        let mut batch = builder.finish()?.to_vec();
        let identity = ProducerIdentity { id: ProducerId(producer), epoch: ProducerEpoch(0) };
        number(&mut batch, identity, Sequence::ZERO);
        client.produce(batch).await?;
    }
    let request = fetch_request(11, Uuid::nil(), 0).with_max_bytes(0);
    let mut first_batch = async || {
        let data = only_partition(client.call(11, &request).await?)?;
        anyhow::Ok(BatchHeader::parse(&data.records.unwrap_or_default())?)
    };
    // A fetch may return fewer records than the log has, so their number does not show a compaction.
    wait_until("the first record is compacted away", async || {
        let first = first_batch().await?;
        Ok(first.base_offset.0 > 0 || first.record_count == 0)
    })
    .await?;
    let first = first_batch().await?;
    assert!(first.record_count == 1 && first.base_offset.0 > 0, "{first:?}");
    Ok(())
}

#[tokio::test]
async fn only_the_offsets_topic_is_closed_to_producers() -> Result<()> {
    let broker = start().await?;
    let mut client = super::groups::connect_to_coordinator(&broker).await?;
    for (topic, expected) in [
        ("__debezium-heartbeat.orders", (0, 0)),
        ("__strimzi_canary", (0, 0)),
        ("__consumer_offsets", (17, 0)),
    ] {
        let id = client.call(12, &super::metadata_request(topic, true)).await?.topics[0].topic_id;
        let mut request = produce_request(9, id, -1, batch(1, &["a"]));
        request.topic_data[0].name = topic_name(topic);
        let written = client.call(9, &request).await?.responses[0].partition_responses[0].error_code;
        assert_eq!(
            (written, only_partition(client.call(13, &fetch_request(13, id, 0)).await?)?.error_code),
            expected,
            "{topic}"
        );
    }
    Ok(())
}
