//! The broker checks a batch's records before it acknowledges the batch.

use anyhow::Result;
use kafka_protocol::messages::produce_request::PartitionProduceData;
use quire_protocol::Timestamp;
use quire_protocol::batch::{BatchBuilder, Compression, Record, seal};
use uuid::Uuid;

use super::records::{batch, idempotent_batch, produce_request, record_values};
use super::start_with_topic;

fn overwrite_bytes(mut batch: Vec<u8>, at: usize, bytes: &[u8]) -> Vec<u8> {
    batch[at..at + bytes.len()].copy_from_slice(bytes);
    seal(&mut batch);
    batch
}

fn encode_batch(compression: Compression, records: &[Record]) -> Result<Vec<u8>> {
    let mut builder = BatchBuilder::new(compression);
    records.iter().try_for_each(|record| builder.push(record, Timestamp(1)))?;
    Ok(builder.finish()?.to_vec())
}

/// Builds a batch that a compacted topic accepts.
pub(super) fn keyed_batch() -> Result<Vec<u8>> {
    encode_batch(Compression::None, &[Record::new("k", "a")])
}

#[tokio::test]
async fn each_batch_of_a_request_is_validated_separately() -> Result<()> {
    let (_broker, mut client) = start_with_topic(&[]).await?;
    let counts_two = overwrite_bytes(overwrite_bytes(batch(1, &["x"]), 26, &[1]), 60, &[2]);
    let cases = [
        (encode_batch(Compression::Gzip, &[Record::new("k", "a")])?, (0, 0)),
        (batch(1, &["x"])[..65].to_vec(), (87, -1)),
        (counts_two, (87, -1)),
        (overwrite_bytes(batch(1, &["x"]), 22, &[Compression::Gzip.number()]), (-1, -1)),
        // Unknown attributes, and trailing bytes.
        ([overwrite_bytes(batch(1, &["b"]), 21, &[0x7f]), vec![1; 20]].concat(), (0, 1)),
    ];
    let mut request = produce_request(9, Uuid::nil(), -1, Vec::new());
    let data = |batch: &Vec<u8>| PartitionProduceData::default().with_records(Some(batch.clone().into()));
    request.topic_data[0].partition_data = cases.iter().map(|(batch, _)| data(batch)).collect();
    let response = client.call(9, &request).await?;
    let result =
        response.responses[0].partition_responses.iter().map(|one| (one.error_code, one.base_offset));
    assert_eq!(result.collect::<Vec<_>>(), cases.map(|(_, expected)| expected));
    assert_eq!(record_values(&client.fetch(0).await?)?, ["a", "b"]);
    Ok(())
}

/// sarama before 1.45.1 leaves it at -1, and its records were invisible to lookups by time.
#[tokio::test]
async fn the_max_timestamp_is_computed_from_the_records() -> Result<()> {
    let (_broker, mut client) = start_with_topic(&[]).await?;
    for (time, claimed) in [(100, -1), (200, 0), (300, i64::MAX)] {
        client.produce(overwrite_bytes(batch(time, &["a", "b"]), 35, &claimed.to_be_bytes())).await?;
    }
    for (time, expected) in [(101, (1, 101)), (150, (2, 200)), (302, (-1, -1)), (-3, (5, 301))] {
        let (error, offset, timestamp, _) = client.list_offset(7, time).await?;
        assert_eq!((error, (offset, timestamp)), (0, expected), "at {time}");
    }
    for _ in 0..2 {
        let response = client.produce(overwrite_bytes(idempotent_batch(7, 0, 0), 35, &[0xff; 8])).await?;
        assert_eq!((response.error_code, response.base_offset), (0, 6), "a repeated batch is recognized");
    }
    Ok(())
}

#[tokio::test]
async fn compacted_topic_rejects_and_lists_keyless_records() -> Result<()> {
    let (_broker, mut client) = start_with_topic(&[("cleanup.policy", "compact,delete")]).await?;
    let records = [Record::new("", "a"), Record::default()];
    for compression in [Compression::None, Compression::Lz4] {
        let response = client.produce(encode_batch(compression, &records)?).await?;
        let named: Vec<_> = response.record_errors.iter().map(|error| error.batch_index).collect();
        assert_eq!((response.error_code, named), (87, vec![1]));
    }
    let response = client.produce(encode_batch(Compression::None, &records[..1])?).await?;
    assert_eq!((response.error_code, response.base_offset), (0, 0));
    Ok(())
}
