//! Requests that are longer than a connection's memory. After a stall, franz-go sends up to 100 MiB at once, and repeats that
//! request without end if the broker closes the connection.

use anyhow::Result;
use bytes::{BufMut, Bytes};
use futures_util::future::try_join_all;
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::produce_request::PartitionProduceData;
use kafka_protocol::messages::{MetadataRequest, ProduceRequest, ProduceResponse, TransactionalId};
use kafka_protocol::protocol::Encodable;
use quire_protocol::batch::{ProducerIdentity, mark_transactional, number};
use quire_protocol::{ProducerEpoch, ProducerId, Sequence, limits};
use quire_test_support::wait_until;
use tokio::io::AsyncWriteExt;
use uuid::Uuid;

use super::records::{TOPIC, batch, produce_request};
use super::sharing::{self, budget_used};
use super::transaction_coordinator::{ID, init_when_ready};
use super::{Client, start_with_topic, str_bytes, topic_name};

const SMALLEST_MEMORY: &str = "[memory]\nlimit_bytes = '256MiB'";

/// A batch of almost 1 MiB.
fn large_batch() -> Vec<u8> {
    batch(1, &[&"x".repeat(1_048_000)])
}

fn numbered_batches(producer: ProducerIdentity) -> impl Iterator<Item = Vec<u8>> {
    (0..20).map(move |sequence| {
        let mut batch = large_batch();
        number(&mut batch, producer, Sequence(sequence));
        batch
    })
}

/// Builds a request with these batches, all for the first partition.
pub(super) fn request_with(
    version: i16,
    id: Uuid,
    batches: impl IntoIterator<Item = impl Into<Bytes>>,
) -> ProduceRequest {
    let mut request = produce_request(version, id, -1, Vec::new()).with_timeout_ms(60_000);
    let data =
        batches.into_iter().map(|batch| PartitionProduceData::default().with_records(Some(batch.into())));
    request.topic_data[0].partition_data = data.collect();
    request
}

/// Returns the error codes of each topic.
pub(super) fn error_codes(response: &ProduceResponse) -> Vec<Vec<i16>> {
    let topics = response.responses.iter();
    topics.map(|topic| topic.partition_responses.iter().map(|result| result.error_code).collect()).collect()
}

fn offsets(response: &ProduceResponse) -> Vec<i64> {
    response.responses[0].partition_responses.iter().map(|result| result.base_offset).collect()
}

/// Encodes a request in version 7, with its length and a null client id.
pub(super) fn frame(request: &ProduceRequest) -> Result<Vec<u8>> {
    let mut bytes = Vec::new();
    bytes.put_u32(10 + request.compute_size(7)? as u32);
    bytes.put_slice(&[0, 0, 0, 7, 0, 0, 0, 0, 0xff, 0xff]);
    request.encode(&mut bytes, 7)?;
    Ok(bytes)
}

#[tokio::test]
async fn concurrent_requests_of_100_mib_pass_through_the_smallest_memory() -> Result<()> {
    let broker = sharing::start(SMALLEST_MEMORY).await?;
    let mut client = Client::connect(&broker).await?;
    client.create_topic(TOPIC, &[]).await?;

    let bytes = frame(&request_with(7, Uuid::nil(), vec![Bytes::from(large_batch()); 100]))?;
    let responses = try_join_all((0..3).map(|_| async {
        let mut client = Client::connect(&broker).await?;
        client.stream.write_all(&bytes).await?;
        client.read::<ProduceRequest>(7).await
    }));
    for response in responses.await? {
        assert_eq!(error_codes(&response), [[0; 100]]);
        assert!(offsets(&response).is_sorted());
    }
    assert_eq!(client.list_offset(7, -1).await?.1, 300);
    Ok(())
}

#[tokio::test]
async fn each_batch_of_a_long_request_gets_its_own_result_in_every_version() -> Result<()> {
    let broker = sharing::start(SMALLEST_MEMORY).await?;
    let mut client = Client::connect(&broker).await?;
    let id = client.create_topic(TOPIC, &[]).await?.topic_id;
    let valid = Bytes::from(batch(1, &["a"]));
    let too_large = Bytes::from(vec![0; limits::BATCH_BYTES_MAX + 1]);

    for version in 3..=13 {
        let mut request =
            request_with(version, id, [valid.clone(), too_large.clone(), Bytes::new(), valid.clone()]);
        // So many results need memory of their own.
        let mut second = request_with(version, id, vec![valid.clone(); 1100]).topic_data.remove(0);
        second.partition_data.iter_mut().for_each(|data| data.index = 7);
        if version >= 9 {
            second.partition_data[0].unknown_tagged_fields.insert(200, valid.clone());
            second.unknown_tagged_fields.insert(9, valid.clone());
            request.unknown_tagged_fields.insert(9, valid.clone());
        }
        request.topic_data.extend([second.clone().with_partition_data(Vec::new()), second]);

        // The long request waits behind a short one.
        client.send(version, &produce_request(version, id, 0, valid.to_vec())).await?;
        let response = client.call(version, &request).await?;
        assert_eq!(error_codes(&response), [vec![0, 10, 87, 0], vec![], vec![3; 1100]], "version {version}");
        let first = i64::from(version - 3) * 3;
        assert_eq!(offsets(&response), [first + 1, -1, -1, first + 2]);
    }
    Ok(())
}

#[tokio::test]
async fn interrupted_request_holds_one_batch_and_its_repetition_adds_no_duplicates() -> Result<()> {
    let broker = sharing::start("").await?;
    let mut client = Client::connect(&broker).await?;
    client.create_topic(TOPIC, &[]).await?;
    let producer = ProducerIdentity { id: ProducerId(7), epoch: ProducerEpoch(0) };
    let request = request_with(7, Uuid::nil(), numbered_batches(producer));

    let mut stalled = Client::connect(&broker).await?;
    stalled.stream.write_all(&frame(&request)?[..2_500_000]).await?;
    wait_until("the whole batches are appended", async || Ok(client.list_offset(7, -1).await?.1 == 2))
        .await?;
    wait_until("their memory is free", async || Ok(budget_used(&broker, "produce").await? <= 1 << 20))
        .await?;
    drop(stalled);

    assert_eq!(offsets(&client.call(7, &request).await?), Vec::from_iter(0..20));
    wait_until("all memory is free", async || Ok(budget_used(&broker, "produce").await? == 0)).await
}

#[tokio::test]
async fn later_parts_of_a_long_request_add_their_partitions_to_the_transaction() -> Result<()> {
    let (_broker, mut client) = start_with_topic(&[]).await?;
    client.create_topic("other", &[]).await?;
    let init = init_when_ready(&mut client).await?;
    let producer = ProducerIdentity {
        id: ProducerId(init.producer_id.0 as u64),
        epoch: ProducerEpoch(init.producer_epoch as u16),
    };
    let mut batches = Vec::from_iter(numbered_batches(producer));
    batches.iter_mut().for_each(|batch| mark_transactional(batch));
    let mut request = request_with(12, Uuid::nil(), batches);
    let mut other = request.topic_data[0].clone().with_name(topic_name("other"));
    other.partition_data.truncate(1);
    request.topic_data.push(other);

    assert_eq!(error_codes(&client.call(12, &request).await?), [vec![53; 20], vec![53]]);
    request.transactional_id = Some(TransactionalId(str_bytes(ID)));
    assert_eq!(error_codes(&client.call(12, &request).await?), [vec![0; 20], vec![0]]);
    Ok(())
}

#[tokio::test]
async fn request_can_name_each_partition_of_a_broker_in_a_topic_with_the_longest_name() -> Result<()> {
    let broker = sharing::start(SMALLEST_MEMORY).await?;
    let topic =
        |number| MetadataRequestTopic::default().with_name(Some(topic_name(&format!("{number:0249}"))));
    let topics = (0..limits::BROKER_PARTITIONS_MAX).map(topic).collect();
    let request = MetadataRequest::default().with_topics(Some(topics)).with_allow_auto_topic_creation(false);
    let response = Client::connect(&broker).await?.call(7, &request).await?;
    assert_eq!(response.topics.len(), limits::BROKER_PARTITIONS_MAX as usize);
    Ok(())
}
