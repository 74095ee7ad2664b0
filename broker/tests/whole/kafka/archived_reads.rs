//! Reads and lookups of both protocols, once the oldest records are only in the archive.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use kafka_protocol::messages::fetch_response::PartitionData;
use kafka_protocol::messages::offset_for_leader_epoch_request::{
    OffsetForLeaderPartition, OffsetForLeaderTopic,
};
use kafka_protocol::messages::{FetchRequest, OffsetForLeaderEpochRequest};
use quire_broker::Broker;
use quire_node::config::{BucketUrl, Config};
use quire_protocol::batch::{BatchHeader, Records};
use quire_protocol::rpc::control::position::At;
use quire_protocol::rpc::control::{ListOffsetsRequest, PartitionPosition, Position, request, response};
use quire_protocol::stream::{Answer, ConsumeHeader, Start, StreamKind};
use quire_protocol::transaction::IsolationLevel;
use quire_protocol::{ErrorCode, LeaderEpoch, Offset, PartitionIndex, TopicId, TopicPartition};
use quire_test_support::{copy_all, eventually, http_get, wait_until};
use tempfile::TempDir;
use uuid::Uuid;

use super::committed_reads::{Writer, aborted};
use super::groups::{commit_request, connect_to_coordinator};
use super::records::{TOPIC, batch, fetch_request, only_partition, record_values};
use super::share_worker::Worker;
use super::{Client, topic_name};
use crate::support::{RawClient, TestBroker, expect_failure};

const EARLIEST: i64 = -2;
const EARLIEST_LOCAL: i64 = -4;
const LATEST_TIERED: i64 = -5;
const SETTINGS: [(&str, &str); 5] = [
    ("remote.storage.enable", "true"),
    ("local.retention.bytes", "1"),
    ("archive.interval.ms", "100"),
    ("segment.bytes", "65536"),
    ("retention.ms", "-1"),
];

struct Setup {
    broker: TestBroker,
    kafka: Client,
    native: RawClient,
    partition: TopicPartition,
}

impl Setup {
    async fn start(dir: TempDir) -> Result<Setup> {
        let (data, free) = (dir.path().join("data"), "127.0.0.1:0".parse()?);
        let (is_new, mut config) = (!data.exists(), Config::new(data));
        (config.network.listen, config.network.peer_listen, config.admin_listen) = (free, free, Some(free));
        config.broker.shards = 1;
        config.kafka.listen_at(free)?;
        config.kafka.listen[0].principal = "admin".to_owned();
        std::fs::create_dir_all(dir.path().join("bucket"))?;
        config.archive.url = Some(BucketUrl::Directory(dir.path().join("bucket")));
        let broker = TestBroker { broker: Broker::from_config(config).await?, dir };
        let (mut kafka, native) =
            (Client::connect(&broker).await?, RawClient::connect(&broker.broker).await?);
        if is_new {
            kafka.create_topic(TOPIC, &SETTINGS).await?;
        }
        wait_until("the leader", async || Ok(kafka.list_offset(9, -1).await?.0 == 0)).await?;
        let topic = TopicId(kafka.topic_metadata(TOPIC).await?.topic_id.into_bytes());
        Ok(Setup { broker, kafka, native, partition: TopicPartition { topic, partition: PartitionIndex(0) } })
    }

    /// Writes two records that do not share a segment.
    async fn roll(&mut self, time: i64) -> Result<()> {
        for _ in 0..2 {
            ensure!(self.kafka.produce(batch(time, &[&"x".repeat(40_000)])).await?.error_code == 0);
        }
        Ok(())
    }

    async fn archive(&mut self, local_start: i64) -> Result<()> {
        let enabled = self.native.rpc(request::Body::EnableArchive(Default::default())).await?;
        ensure!(matches!(enabled, response::Body::EnableArchive(_)), "{enabled:?}");
        wait_until("local deletion", async || {
            Ok(self.kafka.list_offset(9, EARLIEST_LOCAL).await?.1 == local_start)
        })
        .await
    }

    async fn fetch(&mut self, offset: i64) -> Result<PartitionData> {
        only_partition(self.kafka.call(11, &waiting_fetch(offset)).await?)
    }

    /// Returns the offsets of the records that a Kafka consumer delivers.
    async fn consume(&mut self, mut next: i64, isolation: i8, bytes_max: i32) -> Result<Vec<u64>> {
        let mut delivered = Vec::new();
        loop {
            let mut request = waiting_fetch(next).with_isolation_level(isolation);
            request.topics[0].partitions[0].partition_max_bytes = bytes_max;
            let data = only_partition(self.kafka.call(11, &request).await?)?;
            let (mut skipped, mut rest) = (aborted(&data), data.records.unwrap_or_default());
            ensure!(!rest.is_empty() && data.log_start_offset == 0, "error {} at {next}", data.error_code);
            while !rest.is_empty() {
                let header = BatchHeader::parse(&rest)?;
                let batch = rest.split_to(header.len);
                next = header.last_offset().0 as i64 + 1;
                let is_open = |it: &(i64, i64)| it.0 == header.producer_id && it.1 < next;
                if header.is_control {
                    skipped.retain(|it| !is_open(it));
                } else if !skipped.iter().any(is_open) {
                    delivered.extend(Records::open(&header, &batch)?.flatten().map(|record| record.offset.0));
                }
            }
            if next == data.high_watermark {
                return Ok(delivered);
            }
        }
    }

    /// Returns a line for each read and lookup of Kafka's protocol.
    async fn kafka_results(&mut self) -> Result<Vec<String>> {
        let mut lines = Vec::new();
        for read in [(0, 0, 1 << 20), (0, 1, 1 << 20), (2, 1, 1), (6, 1, 300)] {
            lines.push(format!("{read:?}: {:?}", self.consume(read.0, read.1, read.2).await?));
        }
        for time in [-3, -2, -1, 0, 1, 11, 13, 51, 90, 91] {
            lines.push(format!("time {time}: {:?}", self.kafka.list_offset(9, time).await?));
        }
        let epochs = (0..5).map(|epoch| OffsetForLeaderPartition::default().with_leader_epoch(epoch));
        let topic =
            OffsetForLeaderTopic::default().with_topic(topic_name(TOPIC)).with_partitions(epochs.collect());
        let request = OffsetForLeaderEpochRequest::default().with_topics(vec![topic]);
        lines.push(format!("{:?}", self.kafka.call(3, &request).await?));
        Ok(lines)
    }

    async fn native_results(&self) -> Result<Vec<String>> {
        let positions = (0..85).map(At::BeforeEnd).chain([0, 1, 11, 13, 51, 91].map(At::Timestamp));
        let positions = Vec::from_iter(positions.chain([At::Beginning(true), At::Offset(2)]));
        let mut lines = Vec::new();
        for read_committed in [false, true] {
            let partitions = positions.iter().map(|at| PartitionPosition {
                partition: 0,
                position: Some(Position { at: Some(*at), ..Default::default() }),
            });
            let topic_id = self.partition.topic.0.to_vec();
            let list = ListOffsetsRequest {
                topic_id,
                partitions: partitions.collect(),
                with_ages: true,
                read_committed,
            };
            let response::Body::ListOffsets(listed) =
                self.native.rpc(request::Body::ListOffsets(list)).await?
            else {
                bail!("no offsets")
            };
            let found = listed
                .partitions
                .iter()
                .map(|it| (it.offset, it.timestamp, it.log_start_offset, it.age_ms.is_some(), &it.error));
            lines.extend(positions.iter().zip(found).map(|found| format!("{read_committed} {found:?}")));
        }
        for (offset, epoch) in [(1, 0), (1, 1), (6, 0), (6, 1), (6, 2), (30, 0)] {
            let start = Start::After { offset: Offset(offset), last_epoch: Some(LeaderEpoch(epoch)) };
            lines.push(format!("{start:?}: {:?}", self.native.consume(self.partition, start, 0).await?.1));
        }

        // A committed read differs in form: the archive empties aborted batches, and a local read announces them.
        let isolation = IsolationLevel::ReadUncommitted;
        let header =
            ConsumeHeader { partition: self.partition, start: Start::Beginning, credit: 1 << 20, isolation };
        let mut request = StreamKind::Consume.prefix().to_vec();
        header.encode(&mut request);
        let (mut stream, _) = self.native.open(&request).await?;
        loop {
            let Answer::Frames(announced) = stream.next_response().await? else { bail!("no frames") };
            let frames = stream.read_frames(self.partition, announced).await?;
            lines.extend(frames.iter().map(|frame| format!("{frame:?}")));
            if frames.last().is_some_and(|last| last.next_offset() == announced.high_watermark) {
                return Ok(lines);
            }
        }
    }
}

fn waiting_fetch(offset: i64) -> FetchRequest {
    fetch_request(11, Uuid::nil(), offset).with_max_wait_ms(30_000)
}

fn first_object(path: &Path) -> Option<PathBuf> {
    match std::fs::read_dir(path) {
        Ok(entries) => entries.flatten().filter_map(|entry| first_object(&entry.path())).min(),
        Err(_) => (path.extension()? == "frames").then(|| path.to_owned()),
    }
}

/// KAFKA-17552: the largest timestamp ignored remote data. redpanda#7819: aborted records appeared at the seam of the tiers.
#[tokio::test]
async fn every_read_and_lookup_has_the_result_that_it_had_before_archiving() -> Result<()> {
    let mut setup = Setup::start(tempfile::tempdir()?).await?;
    setup.kafka.produce(batch(0, &["of the first leader epoch"])).await?;
    let TestBroker { broker, dir } = setup.broker;
    broker.shutdown().await;
    let mut setup = Setup::start(dir).await?;
    let mut writer = Writer::start(&setup.broker, "a").await?;
    for is_committed in [false, true] {
        writer.write().await?;
        writer.end(is_committed).await?;
    }
    setup.kafka.produce(batch(10, &["5", "6", "7"])).await?;
    setup.kafka.produce(batch(90, &["the largest timestamp"])).await?;
    // This transaction spans the seam. A producer's last 64 batches stay on disk.
    writer.write().await?;
    setup.roll(50).await?;
    for _ in 0..64 {
        writer.write().await?;
    }
    writer.end(false).await?;
    writer.write().await?;
    writer.end(true).await?;
    let before = [setup.kafka_results().await?, setup.native_results().await?].concat();
    assert_eq!(setup.kafka.list_offset(9, LATEST_TIERED).await?.1, -1);

    setup.archive(11).await?;
    let after = [setup.kafka_results().await?, setup.native_results().await?].concat();
    assert_eq!(before.iter().zip(&after).find(|(before, after)| before != after), None);
    assert_eq!(setup.consume(0, 1, 1 << 20).await?, [0, 3, 5, 6, 7, 8, 10, 11, 77]);
    assert_eq!(setup.kafka.list_offset(9, LATEST_TIERED).await?.1, 78);

    // The backlog starts after the aborted record and its marker.
    connect_to_coordinator(&setup.broker).await?.call(7, &commit_request(1)).await?;
    let admin = setup.broker.broker.admin_address().context("it listens")?;
    let is_lag = |line: &str| line.starts_with("quire_group_lag_records{") && line.ends_with(" 76");
    wait_until("the lag", async || Ok(http_get(admin, "/metrics", 200).await?.lines().any(is_lag))).await?;
    // The alerts compare the group's offset with the log start, and must not report archived records as deleted.
    let start = format!("quire_replica_start_offset{{topic=\"{TOPIC}\",partition=\"0\"}} 0");
    assert!(http_get(admin, "/metrics", 200).await?.lines().any(|line| line == start));

    // A trim may end inside an archived batch.
    assert_eq!(setup.kafka.delete_records(TOPIC, &[(0, 6)]).await?, [(0, 6)]);
    assert_eq!(
        [setup.kafka.list_offset(9, EARLIEST).await?.1, setup.kafka.list_offset(9, 0).await?.1],
        [6, 6]
    );
    assert_eq!([setup.fetch(5).await?.error_code, setup.fetch(6).await?.error_code], [1, 0]);
    Ok(())
}

/// An outage must not look like a missing offset, at which consumers reset. KAFKA-14915: a fetch served one remote partition.
#[tokio::test]
async fn an_outage_is_retriable_and_a_lost_object_is_named() -> Result<()> {
    let mut setup = Setup::start(tempfile::tempdir()?).await?;
    setup.roll(1).await?;
    setup.archive(1).await?;
    let (bucket, aside) = (setup.broker.dir.path().join("bucket"), setup.broker.dir.path().join("aside"));
    let object = first_object(&bucket).context("an object")?;
    let name = object.file_name().context("a file")?.to_string_lossy().into_owned();
    let cases =
        [(&bucket, 6, ErrorCode::Unavailable, "archive"), (&object, 2, ErrorCode::CorruptLog, name.as_str())];
    for (path, kafka_code, code, text) in cases {
        std::fs::rename(path, &aside)?;
        wait_until("the error", async || Ok(setup.fetch(0).await?.error_code == kafka_code)).await?;
        let (mut stream, _) = setup.native.consume(setup.partition, Start::Beginning, 1 << 20).await?;
        let failure = expect_failure(stream.next_response().await?)?;
        assert!(failure.code == code && failure.message.contains(text), "{failure:?}");
        assert!(!failure.message.contains(&*bucket.to_string_lossy()), "{failure:?}");
        assert_eq!(setup.kafka.list_offset(9, EARLIEST).await?.1, 0);
        assert_eq!(record_values(&setup.fetch(1).await?)?.len(), 1, "the local log is still served");
        std::fs::rename(&aside, path)?;
    }
    wait_until("the records", async || Ok(setup.fetch(0).await?.error_code == 0)).await?;
    let mut request = waiting_fetch(0);
    request.topics[0].partitions =
        vec![request.topics[0].partitions[0].clone().with_partition_max_bytes(50_000); 20];
    let response = setup.kafka.call(11, &request).await?;
    let served = response.responses[0]
        .partitions
        .iter()
        .filter(|data| record_values(data).is_ok_and(|it| it.len() == 1));
    assert_eq!(served.count(), 20);
    Ok(())
}

#[tokio::test]
async fn a_share_group_starts_by_duration_in_the_archive_and_copies_a_dead_letter_from_it() -> Result<()> {
    let mut setup = Setup::start(TempDir::new()?).await?;
    let now = std::time::UNIX_EPOCH.elapsed()?.as_millis() as i64;
    setup.kafka.produce(batch(1, &["old"])).await?;
    setup.kafka.produce(batch(now, &["recent"])).await?;
    setup.roll(now).await?;
    setup.archive(3).await?;
    let mut client = connect_to_coordinator(&setup.broker).await?;
    let letters =
        client.create_topic("dlq.flights", &[("errors.deadletterqueue.group.enable", "true")]).await?;
    client.configure_group("errors.deadletterqueue.topic.name", "dlq.flights").await?;
    client.configure_group("errors.deadletterqueue.copy.record.enable", "true").await?;
    client.configure_group("share.auto.offset.reset", "by_duration:PT1H").await?;
    client.share_heartbeat(0).await?;
    let mut worker = Worker::connect(&setup.broker, "a").await?;
    for offset in 1..=3 {
        assert_eq!(worker.acquire().await?, [(offset, offset, 1)]);
    }
    assert_eq!(worker.acknowledge(&[(1, 1, &[3])]).await?, 0, "it is rejected");
    let fetched = client.call(13, &fetch_request(13, letters.topic_id, 0).with_max_wait_ms(30_000)).await?;
    assert_eq!(record_values(&only_partition(fetched)?)?, ["recent"]);
    Ok(())
}

/// The local log no longer shows where the leader epoch of the lost records ended.
#[tokio::test]
async fn a_share_group_gets_archived_records_at_the_offsets_of_lost_ones() -> Result<()> {
    let mut setup = Setup::start(tempfile::tempdir()?).await?;
    setup.kafka.configure_group("share.auto.offset.reset", "earliest").await?;
    setup.kafka.produce(batch(1, &["kept"])).await?;
    connect_to_coordinator(&setup.broker).await?.share_heartbeat(0).await?;
    let mut worker = Worker::connect(&setup.broker, "a").await?;
    let log = setup.broker.dir.path().join("data/topics").join(worker.topic.simple().to_string());
    let backup = tempfile::tempdir()?;
    assert_eq!(worker.acquire().await?, [(0, 0, 1)]);
    copy_all(&log, backup.path())?;
    setup.kafka.produce(batch(1, &["lost"])).await?;
    assert_eq!(worker.acquire().await?, [(1, 1, 1)]);
    assert_eq!(worker.acknowledge(&[(0, 1, &[1])]).await?, 0);

    setup.broker.broker.shutdown().await;
    std::fs::remove_dir_all(&log)?;
    copy_all(backup.path(), &log)?;
    let mut setup = Setup::start(setup.broker.dir).await?;
    setup.roll(2).await?;
    setup.archive(2).await?;
    let mut worker = Worker::connect(&setup.broker, "a").await?;
    assert_eq!(eventually(async || worker.acquire().await).await?[0].0, 1);
    Ok(())
}
