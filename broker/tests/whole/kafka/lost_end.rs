//! A partition's only log has lost its last segment and its checkpoint, so the broker cannot know where the log ended.

use std::assert_matches;

use anyhow::Result;
use quire_protocol::stream::{Answer, Start};
use quire_protocol::{ErrorCode, Offset, TopicPartition};

use super::records::{TOPIC, batch};
use super::{Client, start_connected, start_in};
use crate::support::{RawClient, TestBroker, expect_failure};

const CORRUPT_MESSAGE: i16 = 2;
const KAFKA_STORAGE_ERROR: i16 = 56;
const LATEST: i64 = -1;

/// Consumers read such a partition as empty, and those that had read further reset their positions.
#[tokio::test]
async fn consumers_of_a_trimmed_log_without_its_end_get_an_error() -> Result<()> {
    let (broker, partition) = start_without_end().await?;

    let mut client = Client::connect(&broker).await?;
    for offset in [2, 4] {
        assert_eq!(client.fetch(offset).await?.error_code, CORRUPT_MESSAGE, "offset {offset}");
    }
    assert_eq!(client.list_offset(5, LATEST).await?.0, KAFKA_STORAGE_ERROR);

    let native = RawClient::connect(&broker.broker).await?;
    let (mut consumer, opened) = native.consume(partition, Start::Beginning, 1 << 20).await?;
    assert_matches!(opened, Answer::Opened(_));
    assert_eq!(consumer.read_failure().await?.code, ErrorCode::CorruptLog);
    for start in [Start::End, Start::Offset(Offset(4))] {
        let (_stream, answer) = native.consume(partition, start, 1 << 20).await?;
        assert_eq!(expect_failure(answer)?.code, ErrorCode::CorruptLog, "{start:?}");
    }
    Ok(())
}

/// The log had the offsets 0 to 3, and was trimmed to offset 2.
async fn start_without_end() -> Result<(TestBroker, TopicPartition)> {
    let (started, mut client) = start_connected().await?;
    let partition = RawClient::connect(&started.broker).await?.create_topic(TOPIC, &[]).await?;
    for _ in 0..4 {
        assert_eq!(client.produce(batch(1, &["a"])).await?.error_code, 0);
    }
    assert_eq!(client.delete_records(TOPIC, &[(0, 2)]).await?, [(0, 2)]);
    started.broker.shutdown().await;

    for entry in std::fs::read_dir(quire_storage::log_dir(&started.dir.path().join("topics"), partition))? {
        let path = entry?.path();
        if path.ends_with("checkpoint") || path.extension().is_some_and(|extension| extension == "log") {
            std::fs::remove_file(path)?;
        }
    }
    Ok((start_in(started.dir).await?, partition))
}
