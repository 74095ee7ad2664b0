//! Lost and suspect replicas leave the ISR, do not lead, refetch their log, and then regain trust.
//! A replica with a hole is repaired in place.

use std::assert_matches;
use std::collections::BTreeSet;
use std::path::Path;

use quire_protocol::LeaderEpoch;
use quire_protocol::batch::TimestampType;
use quire_shard::PartitionState;
use quire_storage::disk::{Fault, OpenMode};
use quire_storage::{
    AppendContext, AppendError, CompactionSettings, JobOptions, Log, LogOptions, NewBatch, ReadError,
};

use super::*;

const RECORD_COUNT: u64 = 30;
const DAMAGE_POSITION: u64 = 20_000;

impl Cluster {
    /// Creates a partition with records on all three disks.
    async fn create_filled(&self, config: &[(&str, &str)]) -> TopicPartition {
        let config: Vec<_> = config.iter().copied().chain([("min.insync.replicas", "2")]).collect();
        let id = partition(self.create_topic("flights", 1, &config).await, 0);
        let handle = self.wait_for_leader(id).await;
        for number in 0..RECORD_COUNT {
            produce(&handle, &format!("record {number} {}", "x".repeat(3_000))).await.expect("acknowledged");
        }
        self.wait_for_same_logs(id).await;
        id
    }

    fn follower(&self, id: TopicPartition) -> u32 {
        let leader = self.leader(id).expect("there is a leader");
        *self.brokers.keys().find(|broker| **broker != leader).expect("two follow")
    }

    pub(super) fn handle(&self, broker: u32, id: TopicPartition) -> PartitionHandle {
        self.brokers[&broker].shards.partitions().find_replica(id).expect("its log is open")
    }

    fn is_in_sync(&self, broker: u32, id: TopicPartition) -> bool {
        self.metadata.image().partition(id).is_some_and(|known| known.in_sync.contains(&BrokerId(broker)))
    }

    /// Flips a bit in the middle of a partition's first segment, and returns the damaged byte.
    fn corrupt_segment(&self, broker: u32, id: TopicPartition) -> u8 {
        self.disks[&broker].flip_bit(&self.first_segment(broker, id), DAMAGE_POSITION, 3);
        self.byte_at_damage(broker, id).expect("it has a segment")
    }

    fn first_segment(&self, broker: u32, id: TopicPartition) -> PathBuf {
        dir_of(id).join(files_of(self, broker, id).first().expect("it has a segment"))
    }

    fn byte_at_damage(&self, broker: u32, id: TopicPartition) -> std::io::Result<u8> {
        let mut byte = [0];
        let file = self.disks[&broker].open(&self.first_segment(broker, id), OpenMode::Read)?;
        file.read_exact_at(DAMAGE_POSITION, &mut byte)?;
        Ok(byte[0])
    }

    /// Waits until the damaged byte is right again. A consumer reads only afterwards, because its read would report the damage.
    async fn wait_for_repair(&self, broker: u32, id: TopicPartition, damaged: u8) {
        let is_repaired =
            |cluster: &Cluster| cluster.byte_at_damage(broker, id).is_ok_and(|byte| byte != damaged);
        self.wait_until("the byte is repaired", is_repaired).await;
        assert_eq!(read_all(&self.handle(broker, id)).await, Ok(()));
        self.wait_for_refetch(broker, id).await;
    }

    /// Waits until the replica is back in the ISR, trusted, and identical to its leader.
    async fn wait_for_refetch(&self, broker: u32, id: TopicPartition) {
        self.wait_until("it is in sync again, and trusted", |cluster| {
            let partitions = cluster.brokers[&broker].shards.partitions();
            cluster.isr_size(id) == 3 && partitions.suspects().is_empty()
        })
        .await;
        self.wait_for_same_logs(id).await;
        assert_eq!(*self.handle(broker, id).state(), PartitionState::Online);
        let handle = self.wait_for_leader(id).await;
        produce(&handle, "afterwards").await.expect("acknowledged");
        self.wait_for_same_logs(id).await;
    }
}

pub(super) fn dir_of(id: TopicPartition) -> PathBuf {
    Path::new("/data/topics").join(id.topic.to_string()).join(id.partition.to_string())
}

/// Reads all committed records like a consumer, and reports any damage to the shard.
pub(super) async fn read_all(handle: &PartitionHandle) -> Result<(), ErrorCode> {
    let reader = handle.reader();
    let mut next = reader.log_start();
    let end = reader.high_watermark();
    while next < end {
        match reader.read(next, 4096, end, Residency::Any) {
            Ok(slice) => next = slice.next_offset,
            Err(error) => {
                assert_matches!(error, ReadError::Corrupt { .. }, "{error}");
                return Err(handle.read_failed(error).await.code);
            }
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_log_found_damaged_at_the_start_is_repaired_and_trusted() {
    let mut cluster = Cluster::start().await;
    let id = cluster.create_filled(&[]).await;
    let broker = cluster.leader(id).expect("there is a leader");
    cluster.crash(broker).await;
    let damaged = cluster.corrupt_segment(broker, id);
    cluster.start_broker(broker).await;
    assert!(!cluster.registered_suspects[&broker].contains(&id), "a hole makes no replica suspect");
    cluster.wait_for_repair(broker, id, damaged).await;
    // After a restart, the replica is not marked as possibly incomplete.
    cluster.restart_broker(broker).await;
    assert_eq!(cluster.brokers[&broker].shards.partitions().suspects(), []);
}

/// Segments without a manifest are unusable, and the other replicas have the records.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unreadable_log_is_replaced_after_leaving_the_isr() {
    let mut cluster = Cluster::start().await;
    let id = cluster.create_filled(&[]).await;
    let broker = cluster.leader(id).expect("there is a leader");
    for is_damaged in [true, false] {
        cluster.crash(broker).await;
        let disk = &cluster.disks[&broker];

        match is_damaged {
            true => ["manifest", "manifest.copy"]
                .into_iter()
                .for_each(|name| disk.flip_bit(&dir_of(id).join(name), 20, 3)),
            false => quire_storage::remove_log(disk, &dir_of(id)).expect("it goes"),
        }
        cluster.start_broker(broker).await;
        // A missing log that the controller no longer counts on is treated as new.
        assert_eq!(cluster.registered_suspects[&broker].contains(&id), is_damaged);
        cluster.wait_for_refetch(broker, id).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unclean_stop_without_syncs_makes_a_replica_suspect_until_it_caught_up() {
    let mut cluster = Cluster::start().await;
    let id = cluster.create_filled(&[("sync", "interval")]).await;
    let broker = cluster.leader(id).expect("there is a leader");
    for _ in 0..2 {
        cluster.restart_broker(broker).await;
        assert!(cluster.registered_suspects[&broker].contains(&id), "it was registered as suspect");
        cluster.wait_for_refetch(broker, id).await;
    }
}

/// The log is refetched into new files, because the contents of files whose sync failed are unreliable.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_whose_sync_failed_leads_no_more_and_is_fetched_again() {
    let mut cluster = Cluster::start().await;
    let id = cluster.create_filled(&[]).await;
    for broker in [cluster.follower(id), cluster.leader(id).expect("there is a leader")] {
        cluster.disks[&broker].inject(Fault::SyncFails { nth: 1 });
        let before = files_of(&cluster, broker, id);
        // Either the two others commit it, or the failing leader rejects it.
        let _ = produce(&cluster.wait_for_leader(id).await, "not on all disks").await;
        let is_elsewhere = |cluster: &Cluster| {
            files_of(cluster, broker, id).is_disjoint(&before) && cluster.is_in_sync(broker, id)
        };
        cluster.wait_until("it is back with other files", is_elsewhere).await;
        assert_ne!(cluster.leader(id), Some(broker));
        cluster.wait_for_refetch(broker, id).await;
        cluster.restart_broker(broker).await;
        assert_eq!(cluster.brokers[&broker].shards.partitions().suspects(), []);
        cluster.wait_for_refetch(broker, id).await;
    }
}

fn files_of(cluster: &Cluster, broker: u32, id: TopicPartition) -> BTreeSet<String> {
    let names = cluster.disks[&broker].list(&dir_of(id)).unwrap_or_default();
    names.into_iter().filter(|name| name.ends_with(".log")).collect()
}

/// A failed log is refetched only once. If it fails again, it is suspect at the next start.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_disk_that_fails_again_is_left_alone_until_the_next_start() {
    let mut cluster = Cluster::start().await;
    let id = cluster.create_filled(&[]).await;
    let broker = cluster.follower(id);
    // Fail the record's sync, and one of the many during the refetch.
    let last = cluster.disks[&broker].counters().syncs + 8;
    for nth in [1, 8] {
        cluster.disks[&broker].inject(Fault::SyncFails { nth });
    }
    let handle = cluster.wait_for_leader(id).await;
    produce(&handle, "not on all disks").await.expect("two suffice");
    let has_failed_for_good = |cluster: &Cluster| {
        let state = cluster.handle(broker, id).state();
        let is_over = cluster.disks[&broker].counters().syncs >= last;
        is_over && matches!(*state, PartitionState::Failed { .. }) && !cluster.is_in_sync(broker, id)
    };
    cluster.wait_until("it failed", has_failed_for_good).await;
    cluster.restart_broker(broker).await;
    assert!(cluster.registered_suspects[&broker].contains(&id), "it was registered as suspect");
    cluster.wait_for_refetch(broker, id).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn damage_found_by_scrubbing_is_repaired() {
    let cluster = Cluster::start_with_scrubbing(Duration::from_millis(50)).await;
    let id = cluster.create_filled(&[("segment.bytes", "65536")]).await;
    for broker in [cluster.follower(id), cluster.leader(id).expect("there is a leader")] {
        let epoch =
            |cluster: &Cluster| cluster.metadata.image().partition(id).expect("it exists").partition_epoch;
        let before = epoch(&cluster);
        let damaged = cluster.corrupt_segment(broker, id);
        cluster.wait_for_repair(broker, id, damaged).await;
        assert_eq!(epoch(&cluster), before, "no replica has left the ISR");
    }
}

/// The logs have the same leader epochs and length, and nothing is appended, so only the chain hash differs.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replica_with_a_different_chain_is_refetched() {
    let mut cluster = Cluster::start().await;
    let id = cluster.create_filled(&[]).await;
    let broker = cluster.follower(id);
    let leader_epoch = cluster.metadata.image().partition(id).expect("it exists").leader_epoch;
    cluster.crash(broker).await;
    write_divergent_log(&cluster.disks[&broker], id, leader_epoch);
    cluster.start_broker(broker).await;
    cluster.wait_for_same_logs(id).await;
    cluster.wait_for_refetch(broker, id).await;
}

fn write_divergent_log(disk: &SimDisk, id: TopicPartition, leader_epoch: LeaderEpoch) {
    let dir = dir_of(id);
    quire_storage::remove_log(disk, &dir).expect("it goes");
    let mut log = open_log(disk, id);
    let text = |number| test_batch(&format!("another {number} {}", "y".repeat(3_000)));
    append_batches(&mut log, leader_epoch, (0..RECORD_COUNT).map(text));
    log.close().expect("nothing is under way");
}

/// The follower has more records than its leader, as after an unclean election, and has compacted them all.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replica_that_compacted_a_divergent_tail_is_refetched() {
    let mut cluster = Cluster::start().await;
    // Otherwise the follower would keep its committed records.
    let id = cluster.create_filled(&[("unclean.leader.election.enable", "true")]).await;
    let broker = cluster.follower(id);
    let leader_epoch = cluster.metadata.image().partition(id).expect("it exists").leader_epoch;
    cluster.crash(broker).await;
    let mut log = open_log(&cluster.disks[&broker], id);
    append_batches(&mut log, leader_epoch, (0..10).map(|_| keyed_batch("y".repeat(3_000))));
    // By this time the active segment is old enough to be rolled.
    let now = Timestamp(i64::MAX);
    log.retain(now, None, None);
    let _ = log.run_jobs(JobOptions { sync: true });
    let size = log.size_bytes();
    log.compact(now, &CompactionSettings { dirty_millionths_min: 0, ..CompactionSettings::default() });
    let _ = log.run_jobs(JobOptions { sync: true });
    assert!(log.size_bytes() < size - 20_000, "compaction removed records");
    log.close().expect("nothing is under way");
    let before = files_of(&cluster, broker, id);
    cluster.start_broker(broker).await;
    cluster.wait_for_refetch(broker, id).await;
    assert!(files_of(&cluster, broker, id).is_disjoint(&before), "it was cut");
}

fn keyed_batch(value: String) -> Vec<u8> {
    let mut builder = BatchBuilder::new(Compression::None);
    let record = Record { key: Some("key".into()), value: Some(value.into()), ..Record::default() };
    builder.push(&record, Timestamp(1)).expect("a small record fits");
    Vec::from(builder.finish().expect("nothing to compress"))
}

fn open_log(disk: &SimDisk, id: TopicPartition) -> Log {
    let opened = Log::open(Arc::new(disk.clone()), &dir_of(id), id, LogOptions::default());
    opened.expect("nothing is damaged").0
}

fn append_batches(log: &mut Log, leader_epoch: LeaderEpoch, batches: impl Iterator<Item = Vec<u8>>) {
    for bytes in batches {
        let mut batches = vec![NewBatch {
            header: BatchHeader::check(&bytes).expect("just built"),
            bytes: bytes[..].into(),
        }];
        let at = AppendContext {
            leader_epoch,
            may_set_back: false,
            now: Timestamp(1_000),
            high_watermark: log.high_watermark(),
            timestamp_type: TimestampType::CreateTime,
        };
        while let Err(AppendError { batches: back, .. }) = log.append(std::mem::take(&mut batches), at) {
            batches = back;
            let _ = log.run_jobs(JobOptions { sync: false });
        }
        let _ = log.run_jobs(JobOptions { sync: true });
        log.set_high_watermark(log.end_offset());
    }
}

/// The controller may reject the report in flight as older than an election, so a later one must keep its own epoch.
#[test]
fn a_report_that_waits_for_another_keeps_the_latest_leader_epoch() {
    let id = partition(TopicId([1; 16]), 0);
    let mut reports = crate::replication::SuspectReports::default();
    assert_eq!([2, 2, 3].map(|epoch| reports.admit(id, LeaderEpoch(epoch))), [true, false, false]);
    assert_eq!(reports.finish(id), Some(LeaderEpoch(3)));
    assert!(reports.admit(id, LeaderEpoch(3)));
    assert_eq!(reports.finish(id), None);
}
