//! DeleteRecords: the new log start, rejections, and disk space.

use std::path::Path;

use anyhow::Result;
use kafka_protocol::messages::DeleteRecordsRequest;
use kafka_protocol::messages::delete_records_request::{DeleteRecordsPartition, DeleteRecordsTopic};

use super::records::{TOPIC, batch, record_values};
use super::{Client, start, start_with_topic, topic_name, wait_until};

impl Client {
    /// Takes partitions and offsets. Returns each partition's error code and low watermark in the response.
    pub(super) async fn delete_records(
        &mut self,
        topic: &str,
        offsets: &[(i32, i64)],
    ) -> Result<Vec<(i16, i64)>> {
        let partitions = offsets.iter().map(|(index, offset)| {
            DeleteRecordsPartition::default().with_partition_index(*index).with_offset(*offset)
        });
        let topic =
            DeleteRecordsTopic::default().with_name(topic_name(topic)).with_partitions(partitions.collect());
        let response = self.call(2, &DeleteRecordsRequest::default().with_topics(vec![topic])).await?;
        let partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
        Ok(partitions.map(|partition| (partition.error_code, partition.low_watermark)).collect())
    }
}

#[tokio::test]
async fn the_log_starts_at_the_batch_of_the_offset() -> Result<()> {
    let (_broker, mut client) = start_with_topic(&[]).await?;
    for values in [&["a"][..], &["b"], &["c", "d"], &["e"]] {
        client.produce(batch(1, values)).await?;
    }
    for (offsets, expected) in [
        (&[(0, 6)][..], &[(1, -1)][..]),
        (&[(0, -2)], &[(1, -1)]),
        (&[(0, 5), (0, 1), (1, 0), (-1, 0)], &[(3, -1), (0, 1), (3, -1)]),
        (&[(0, 0)], &[(0, 1)]),
        (&[(0, 3)], &[(0, 2)]),
        (&[], &[]),
    ] {
        assert_eq!(client.delete_records(TOPIC, offsets).await?, expected, "{offsets:?}");
    }
    assert_eq!((client.fetch(1).await?.error_code, client.list_offset(7, -2).await?.1), (1, 2));
    assert_eq!(record_values(&client.fetch(2).await?)?, ["c", "d", "e"]);
    assert_eq!(client.delete_records(TOPIC, &[(0, -1)]).await?, [(0, 5)]);
    assert_eq!(client.produce(batch(1, &["f"])).await?.base_offset, 5);
    Ok(())
}

#[tokio::test]
async fn compacted_and_internal_topics_keep_their_records() -> Result<()> {
    let broker = start().await?;
    let mut client = super::groups::connect_to_coordinator(&broker).await?;
    client.create_topic("compacted", &[("cleanup.policy", "compact")]).await?;
    client.create_topic("both", &[("cleanup.policy", "compact,delete")]).await?;
    for (topic, expected) in
        [("compacted", (44, -1)), ("both", (0, 0)), ("__consumer_offsets", (17, -1)), ("unknown", (3, -1))]
    {
        assert_eq!(client.delete_records(topic, &[(0, -1)]).await?, [expected], "{topic}");
    }
    Ok(())
}

/// Kafka Streams gives its repartition topics no retention, so nothing else deletes their files.
#[tokio::test]
async fn deleted_records_leave_the_disk() -> Result<()> {
    let (broker, mut client) =
        start_with_topic(&[("retention.ms", "-1"), ("segment.bytes", "1048576")]).await?;
    let value = "purged ".repeat(50_000);
    for _ in 0..8 {
        client.produce(batch(1, &[&value])).await?;
    }
    let files = || count_files_containing(broker.dir.path(), &value.as_bytes()[..28]);
    let before = files();
    assert!(before >= 3, "{before} segments");
    assert_eq!(client.delete_records(TOPIC, &[(0, 5)]).await?, [(0, 5)]);
    wait_until("the first segments are deleted", async || Ok(files() < before)).await?;
    assert_eq!(client.delete_records(TOPIC, &[(0, -1)]).await?, [(0, 8)]);
    wait_until("only the active segment is left", async || Ok(files() <= 1)).await
}

/// Counts the files below `path` that have these bytes near their start.
fn count_files_containing(path: &Path, bytes: &[u8]) -> usize {
    match std::fs::read_dir(path) {
        Ok(entries) => entries.flatten().map(|entry| count_files_containing(&entry.path(), bytes)).sum(),
        Err(_) => {
            let content = std::fs::read(path).unwrap_or_default();
            usize::from(content.windows(bytes.len()).take(8192).any(|window| window == bytes))
        }
    }
}
