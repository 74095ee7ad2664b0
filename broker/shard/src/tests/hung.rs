//! A shard whose thread hangs, with the real assigner.

use std::pin::pin;
use std::sync::{Arc, RwLock};
use std::time::Duration;

use futures_util::FutureExt;
use quire_engine::controller::{CreateTopic, Request};
use quire_host::clock::{Clock, Now, SystemClock};
use quire_host::metadata_log::Metadata;
use quire_protocol::{BrokerId, PartitionIndex, TopicPartition, limits};
use quire_storage::disk::SimDisk;
use tokio::sync::{mpsc, watch};

use crate::handle::{PartitionHandle, not_leader_error};
use crate::testing::{SharedMetadata, test_broker};
use crate::{ScrubOptions, ShardMetrics, Shards, ShardsOptions};

/// Blocks the shard at its next round while the gate is locked for writing.
#[derive(Debug)]
struct GatedClock {
    clock: SystemClock,
    gate: Arc<RwLock<()>>,
}

impl Clock for GatedClock {
    fn now(&self) -> Now {
        drop(self.gate.read());
        self.clock.now()
    }
}

/// A broker that leads a partition with two replicas.
struct Leader {
    shards: Shards,
    metadata: Arc<SharedMetadata>,
    gate: Arc<RwLock<()>>,
    handle: PartitionHandle,
    broker: BrokerId,
    follower: BrokerId,
}

impl Leader {
    async fn start(patience: Duration) -> Leader {
        let metadata = SharedMetadata::new();
        metadata.register(test_broker(0, 1));
        metadata.register(test_broker(1, 1));
        let create =
            CreateTopic { name: "t".into(), partitions: 1, replicas: Some(2), ..CreateTopic::default() };
        let id = TopicPartition { topic: metadata.create_topic(create), partition: PartitionIndex(0) };
        let image = metadata.image();
        let replicas = &image.partition(id).expect("it was created").replicas;

        let gate = Arc::default();
        let options = ShardsOptions {
            broker: replicas[0],
            disk: Arc::new(SimDisk::new(1)),
            dir: "/data/topics".into(),
            journal: None,
            floor: None,
            shards: 1,
            disk_threads: None,
            clock: Arc::new(GatedClock { clock: SystemClock::new(), gate: Arc::clone(&gate) }),
            retention_interval: ShardsOptions::RETENTION_INTERVAL,
            deletion_grace: Duration::ZERO,
            replica_lag: patience,
            fetch_bytes: limits::REPLICA_MEMORY_BYTES,
            open_logs_max: 0,
            open_segments_max: 2,
            producer_bytes: usize::MAX,
            scrub: ScrubOptions { bytes_per_second: 0, interval: ShardsOptions::RETENTION_INTERVAL },
            registration: watch::channel(Some(1)).1,
            outgoing: mpsc::unbounded_channel().0,
            metrics: ShardMetrics::none(),
        };
        let shards = Shards::start(options, metadata.clone()).expect("threads start");
        let handle = shards.partitions().wait_replica_open(id).await.expect("the disk is sound");
        shards.partitions().wait_leaderships_applied().await;
        assert!(handle.role().is_leading);
        Leader { shards, metadata, gate, handle, broker: replicas[0], follower: replicas[1] }
    }

    /// Elects the follower, and waits until the handlers see that.
    async fn lose_leadership(&self) {
        let fence = Request::FenceBroker { broker: self.broker, epoch: 1 };
        self.metadata.apply_request(fence).expect("it is registered");
        self.handle.changes().wait_for(|_| !self.handle.role().is_leading).await.expect("it is open");
    }
}

#[tokio::test]
#[expect(clippy::await_holding_lock, reason = "the lock is the fault")]
async fn requests_for_a_lost_leadership_are_refused_and_ended_without_the_shard() {
    let leader = Leader::start(Duration::from_millis(100)).await;
    let partitions = leader.shards.partitions();
    let stranded = partitions.wait_for_stranded_requests();

    let hang = leader.gate.write().expect("not poisoned");
    leader.lose_leadership().await;
    let refusal = partitions.leader_replica(leader.handle.id()).err();
    assert_eq!(refusal, Some(not_leader_error(Some(leader.follower))));
    assert!(!leader.handle.role().is_readable && leader.handle.leadership().is_none());
    stranded.await;

    drop(hang);
    leader.shards.close().await;
}

#[tokio::test]
async fn shard_that_responds_ends_its_own_requests() {
    let leader = Leader::start(Duration::from_secs(600)).await;
    let partitions = leader.shards.partitions();
    let stranded = pin!(partitions.wait_for_stranded_requests());

    leader.lose_leadership().await;
    partitions.end_requests_of_lost_leaderships().await;
    assert_eq!(stranded.now_or_never(), None);
    leader.shards.close().await;
}
