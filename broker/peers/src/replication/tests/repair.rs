//! Replicas fill each other's holes over real connections, and keep their roles meanwhile.

use super::integrity::{dir_of, read_all};
use super::*;

impl Cluster {
    /// Starts brokers that repair holes, and commits a batch of each size to one partition.
    async fn with_batches(sizes: &[usize]) -> (Cluster, TopicPartition) {
        let cluster = Cluster::start().await;
        let config = [("min.insync.replicas", "2"), ("segment.bytes", "65536")];
        let id = partition(cluster.create_topic("flights", 1, &config).await, 0);
        let handle = cluster.wait_for_leader(id).await;
        for (number, size) in sizes.iter().enumerate() {
            produce(&handle, &format!("record {number} {}", "x".repeat(*size))).await.expect("acknowledged");
        }
        cluster.wait_for_same_logs(id).await;
        (cluster, id)
    }

    fn flip_in_record(&self, broker: u32, id: TopicPartition, number: usize) {
        let (disk, dir, text) = (&self.disks[&broker], dir_of(id), format!("record {number} "));
        for path in
            disk.list(&dir).expect("a log").iter().filter(|it| it.ends_with(".log")).map(|it| dir.join(it))
        {
            let file = disk.open(&path, quire_storage::disk::OpenMode::Read).expect("listed");
            let mut bytes = vec![0; file.len().expect("open").min(1 << 17) as usize];
            file.read_exact_at(0, &mut bytes).expect("readable");
            if let Some(position) = bytes.windows(text.len()).position(|it| it == text.as_bytes()) {
                return disk.flip_bit(&path, position as u64, 0);
            }
        }
        panic!("broker {broker} has no {text}");
    }

    /// Reads every replica, and waits until all are whole and equal.
    async fn read_until_repaired(&self, id: TopicPartition) {
        for broker in 0..3 {
            let handle = self.handle(broker, id);
            let read = async {
                while let Err(code) = read_all(&handle).await {
                    assert_eq!(code, ErrorCode::Unavailable);
                    sleep(Duration::from_millis(5)).await;
                }
            };
            timeout(TIMEOUT, read).await.expect("it is repaired");
        }
        self.wait_for_same_logs(id).await;
    }

    fn partition_epoch(&self, id: TopicPartition) -> u32 {
        self.metadata.image().partition(id).expect("it exists").partition_epoch
    }
}

/// The third batch is longer than a message between brokers.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_damaged_replicas_repair_each_other_without_the_controller() {
    let (cluster, id) =
        Cluster::with_batches(&[40_000, 40_000, limits::PEER_MESSAGE_BYTES_MAX + 1, 100, 100]).await;
    let before = cluster.partition_epoch(id);
    for (broker, records) in [(0, [0, 1]), (1, [1, 2]), (2, [0, 4])] {
        records.into_iter().for_each(|record| cluster.flip_in_record(broker, id, record));
    }
    cluster.read_until_repaired(id).await;
    assert_eq!(cluster.partition_epoch(id), before, "no replica has left the ISR");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replicas_with_a_hole_take_writes_until_the_good_copy_returns() {
    let (mut cluster, id) = Cluster::with_batches(&[40_000; 4]).await;
    let leader = cluster.leader(id).expect("there is a leader");
    let (damaged, away) = ((leader + 1) % 3, (leader + 2) % 3);
    cluster.crash(away).await;
    [leader, damaged].into_iter().for_each(|broker| cluster.flip_in_record(broker, id, 1));
    let handle = cluster.handle(leader, id);
    assert_eq!(read_all(&handle).await, Err(ErrorCode::Unavailable));
    cluster.wait_until("the first attempt has failed", |_| handle.holes().is_delayed).await;
    assert_eq!(
        (handle.holes().offsets.first(), handle.holes().is_exhausted),
        (Some(&(Offset(1)..Offset(2))), false)
    );
    assert_eq!(produce(&handle, "beside the hole").await, Ok((Offset(4), 2)));
    cluster.start_broker(away).await;
    cluster.read_until_repaired(id).await;
    assert_eq!(cluster.leader(id), Some(leader));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_hole_shrinks_to_the_record_that_no_replica_has() {
    let (cluster, id) = Cluster::with_batches(&[1_000; 8]).await;
    let leader = cluster.leader(id).expect("there is a leader");
    (0..3).for_each(|broker| cluster.flip_in_record(broker, id, 3));
    [1, 2, 4, 5].into_iter().for_each(|record| cluster.flip_in_record(leader, id, record));
    let handle = cluster.handle(leader, id);
    assert_eq!(read_all(&handle).await, Err(ErrorCode::Unavailable));
    cluster.wait_until("every replica was asked", |_| handle.holes().is_exhausted).await;
    let lost = Offset(3)..Offset(4);
    assert_eq!(handle.holes().offsets, [lost]);
}

/// No election gives up a hole that an in-sync replica has trimmed already, so a trim must remove it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_trim_removes_a_hole_that_no_replica_fills() {
    let (cluster, id) = Cluster::with_batches(&[1_000; 8]).await;
    let leader = cluster.leader(id).expect("there is a leader");
    (0..3).for_each(|broker| cluster.flip_in_record(broker, id, 3));
    let handle = cluster.handle(leader, id);
    assert_eq!(read_all(&handle).await, Err(ErrorCode::Unavailable));
    cluster.wait_until("every replica was asked", |_| handle.holes().is_exhausted).await;

    assert_eq!(handle.trim(Offset(4)).await.expect("it leads"), Offset(4));
    for broker in 0..3 {
        let replica = cluster.handle(broker, id);
        cluster
            .wait_until("the hole is gone", |_| {
                replica.reader().log_start() == Offset(4) && replica.holes().offsets.is_empty()
            })
            .await;
    }
}

/// Recovery finds this damage, because no checkpoint covers it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replicas_that_all_crash_with_damage_need_no_election() {
    let (mut cluster, id) = Cluster::with_batches(&[1_000; 8]).await;
    for broker in 0..3 {
        cluster.crash(broker).await;
        cluster.flip_in_record(broker, id, broker as usize + 1);
    }
    for broker in 0..3 {
        cluster.start_broker(broker).await;
        assert_eq!(cluster.registered_suspects[&broker], []);
    }
    cluster.wait_until("all are in sync", |cluster| cluster.isr_size(id) == 3).await;
    cluster.read_until_repaired(id).await;
    assert_eq!(cluster.handle(0, id).reader().high_watermark(), Offset(8));
}
