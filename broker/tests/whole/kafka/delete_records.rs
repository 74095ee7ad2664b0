//! DeleteRecords: the new log start, rejections, and disk space.

use std::path::Path;

use anyhow::Result;
use kafka_protocol::messages::DeleteRecordsRequest;
use kafka_protocol::messages::delete_records_request::{DeleteRecordsPartition, DeleteRecordsTopic};
use quire_test_support::wait_until;

use super::cluster::start_three_brokers;
use super::records::{TOPIC, batch, record_values};
use super::{Client, start, start_with_topic, topic_name};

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
        let request = DeleteRecordsRequest::default().with_topics(vec![topic]).with_timeout_ms(30_000);
        let response = self.call(2, &request).await?;
        let partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
        Ok(partitions.map(|partition| (partition.error_code, partition.low_watermark)).collect())
    }
}

/// Checks the earliest offset, the lookup of a time before all records, and fetches on both sides of the log start.
async fn assert_starts_at(client: &mut Client, start: i64) -> Result<()> {
    assert_eq!([client.list_offset(7, -2).await?.1, client.list_offset(7, 0).await?.1], [start; 2]);
    let (before, first) = (client.fetch(start - 1).await?, client.fetch(start).await?);
    assert_eq!((before.error_code, first.error_code, first.log_start_offset), (1, 0, start));
    Ok(())
}

#[tokio::test]
async fn the_log_starts_at_the_offset() -> Result<()> {
    let (_broker, mut client) = start_with_topic(&[]).await?;
    for values in [&["a"][..], &["b"], &["c", "d"], &["e"]] {
        client.produce(batch(1, values)).await?;
    }
    for (offsets, expected) in [
        (&[(0, 6)][..], &[(1, -1)][..]),
        (&[(0, -2)], &[(1, -1)]),
        (&[(0, 5), (0, 1), (1, 0), (-1, 0)], &[(3, -1), (0, 1), (3, -1)]),
        (&[(0, 0)], &[(0, 1)]),
        (&[(0, 3)], &[(0, 3)]),
        (&[(0, 2)], &[(0, 3)]),
        (&[], &[]),
    ] {
        assert_eq!(client.delete_records(TOPIC, offsets).await?, expected, "{offsets:?}");
    }
    assert_starts_at(&mut client, 3).await?;
    assert_eq!(record_values(&client.fetch(3).await?)?, ["c", "d", "e"], "a batch is sent whole");
    assert_eq!(client.delete_records(TOPIC, &[(0, -1)]).await?, [(0, 5)]);
    assert_eq!(client.produce(batch(1, &["f"])).await?.base_offset, 5);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn followers_and_new_replicas_start_inside_the_batch() -> Result<()> {
    let (_brokers, mut clients, _) = start_three_brokers().await?;
    clients[0].alter_configs(&["min.insync.replicas=1".to_owned()]).await?;
    assert_eq!(clients[0].reassign(Some(&[1, 2]), true).await?, 0);
    // The removal of a replica starts a new leader epoch, so the first attempts may fail.
    let leader = &mut clients[0];
    wait_until("it leads", async || Ok(leader.list_offset(7, -1).await? == (0, 0, -1, 2))).await?;
    assert_eq!(leader.produce(batch(1, &["a", "b", "c", "d"])).await?.error_code, 0);
    assert_eq!(leader.delete_records(TOPIC, &[(0, 2)]).await?, [(0, 2)]);
    // Broker 2 leads at once, so it must have moved its log start before the response. Broker 3 copies the batch from it.
    for broker in [2, 3] {
        assert_eq!(clients[0].reassign(Some(&[broker]), true).await?, 0);
        let leader = &mut clients[broker as usize - 1];
        wait_until("it leads alone", async || {
            let replicas = leader.topic_metadata(TOPIC).await?.partitions.remove(0).replica_nodes;
            Ok(replicas.len() == 1 && leader.list_offset(7, -1).await?.1 == 4)
        })
        .await?;
        assert_starts_at(leader, 2).await?;
        assert_eq!(record_values(&leader.fetch(2).await?)?, ["a", "b", "c", "d"]);
    }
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
