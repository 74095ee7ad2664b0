//! The whole shard pool, with its threads and a real metadata log.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use quire_cluster::raft::{
    self, Member, RaftMetadata, RaftMetadataOptions, Timing, Transport, TransportError,
};
use quire_engine::controller::brokers::slowness::SlownessLimits;
use quire_engine::controller::{AlterTopic, CreateTopic, Image, RegisterBroker, Request, Response};
use quire_host::clock::SystemClock;
use quire_host::metadata_log::Metadata;
use quire_protocol::stream::Acks;
use quire_protocol::{
    BrokerId, ErrorCode, LeaderEpoch, Offset, PartitionIndex, TopicId, TopicPartition, limits,
};
use quire_shard::testing::{produce_request, test_batch};
use quire_shard::{Closed, PartitionHandle, ScrubOptions, ShardMetrics, Shards, ShardsOptions};
use quire_storage::disk::{Disk, OpenMode, Operation, SimDisk};
use quire_storage::remove_log;
use quire_test_support::HANG_TIMEOUT;
use tokio::sync::{Semaphore, mpsc, watch};
use tokio::time::timeout;

const RETENTION_INTERVAL: Duration = Duration::from_secs(10);
/// Maximum batches in flight on one stream.
const IN_FLIGHT_MAX: usize = 64;

/// Gives the broker a new incarnation at each start.
static NEXT_INCARNATION: AtomicU8 = AtomicU8::new(1);

/// The transport of a cluster of one.
#[derive(Debug)]
struct NoPeers;

impl Transport for NoPeers {
    fn call(
        &self,
        _to: &Member,
        _request: Bytes,
        _time: Duration,
    ) -> BoxFuture<'static, Result<Bytes, TransportError>> {
        Box::pin(async { Err(TransportError::Unreachable("there are no peers".to_owned())) })
    }
}

/// Opens the metadata log of a cluster of one.
async fn open_metadata(disk: &SimDisk, clock: Arc<SystemClock>) -> Arc<RaftMetadata> {
    let (disk, dir): (Arc<dyn Disk>, _) = (Arc::new(disk.clone()), PathBuf::from("/data/metadata"));
    if raft::read_node_id(disk.clone(), &dir).expect("readable").is_none() {
        raft::format_directory(disk.clone(), &dir, 1).expect("there is room");
    }
    let metadata = RaftMetadata::open(RaftMetadataOptions {
        disk,
        dir,
        clock,
        seed: 3,
        member: Member { broker: BrokerId(0), host: "127.0.0.1".into(), port: 9441 },
        transport: Arc::new(NoPeers),
        timing: Timing::default(),
        session: limits::BROKER_SESSION_DEFAULT,
        leader_return: None,
        clock_offset_max: limits::CLOCK_OFFSET_MAX_DEFAULT,
        slowness: SlownessLimits::for_round_trip(limits::ROUND_TRIP_MAX_DEFAULT),
        relieves_slow_brokers: true,
    });
    let metadata = metadata.await.expect("a sound log");
    metadata.initialize_quorum().await.expect("it is new, or was founded before");
    metadata.lead_if_only_voter(HANG_TIMEOUT).await;
    Arc::new(metadata)
}

pub(crate) struct Broker {
    pub(crate) metadata: Arc<RaftMetadata>,
    pub(crate) shards: Shards,
}

impl Broker {
    pub(crate) async fn start(disk: &SimDisk) -> Broker {
        Broker::start_with_retention(disk, RETENTION_INTERVAL).await
    }

    /// `retention_interval` is also how often a failed open is retried.
    async fn start_with_retention(disk: &SimDisk, retention_interval: Duration) -> Broker {
        let clock = Arc::new(SystemClock::new());
        let metadata = open_metadata(disk, clock.clone()).await;
        let registration = RegisterBroker {
            cluster_id: "c-1".into(),
            broker: BrokerId(0),
            host: "127.0.0.1".into(),
            port: 9440,
            incarnation: [NEXT_INCARNATION.fetch_add(1, Ordering::Relaxed); 16],
            is_alone: true,
            level: quire_engine::controller::Level::CURRENT,
            ..RegisterBroker::default()
        };
        metadata.propose(Request::RegisterBroker(registration)).await.expect("it decides alone");
        let registered = metadata.image().broker(BrokerId(0)).map(|broker| broker.epoch);
        let options = ShardsOptions {
            broker: BrokerId(0),
            disk: Arc::new(disk.clone()),
            dir: PathBuf::from("/data/topics"),
            disk_threads: None,
            journal: None,
            floor: None,
            shards: 2,
            clock,
            retention_interval,
            deletion_grace: Duration::ZERO,
            replica_lag: limits::REPLICA_LAG_DEFAULT,
            fetch_bytes: limits::REPLICA_MEMORY_BYTES,
            open_segments_max: 2,
            open_logs_max: 0,
            producer_bytes: usize::MAX,
            scrub: ScrubOptions { bytes_per_second: 0, interval: RETENTION_INTERVAL },
            registration: watch::channel(registered).1,
            outgoing: mpsc::unbounded_channel().0,
            metrics: ShardMetrics::none(),
        };
        let shards = Shards::start(options, metadata.clone()).expect("threads start");
        shards.partitions().wait_all_open().await;
        Broker { metadata, shards }
    }

    pub(crate) async fn stop(self) -> Closed {
        let closed = self.shards.close().await;
        self.metadata.close().await.expect("a sound log");
        closed
    }

    pub(crate) async fn create_topic(&self, name: &str, partitions: u32) -> TopicId {
        let request = CreateTopic { name: name.into(), partitions, ..CreateTopic::default() };
        let response = self.metadata.propose(Request::CreateTopic(request)).await;
        let Ok(Response::Topic(topic)) = response else { panic!("the topic is made: {response:?}") };
        self.shards.partitions().wait_topic_recorded(topic.id).await;
        topic.id
    }

    fn find_partition(&self, topic: TopicId, partition: u32) -> Result<PartitionHandle, ErrorCode> {
        let id = TopicPartition { topic, partition: PartitionIndex(partition) };
        self.shards.partitions().leader_replica(id).map_err(|error| error.code)
    }
}

/// Produces `count` batches one at a time, and returns their offsets.
async fn produce(handle: &PartitionHandle, count: usize) -> Vec<u64> {
    let budget = Arc::new(Semaphore::new(1 << 20));
    let (reply, mut replies) = mpsc::channel(IN_FLIGHT_MAX + 1);
    let mut offsets = Vec::new();
    for _ in 0..count {
        let batch = test_batch("one");
        let permit = budget.clone().acquire_many_owned(batch.len() as u32).await.expect("never closed");
        let request = produce_request(handle, &batch, Acks::All, permit, reply.clone());
        handle.produce(request).await.expect("the shard runs");
        let result = replies.recv().await.expect("the sender is here");
        offsets.push(result.expect("nothing fails here").base_offset.0);
    }
    offsets
}

#[tokio::test]
async fn topics_survive_a_restart_with_a_new_leader_epoch() {
    let disk = SimDisk::new(5);
    let broker = Broker::start(&disk).await;
    let topic = broker.create_topic("flights", 3).await;
    let handles: Vec<_> =
        (0..3).map(|partition| broker.find_partition(topic, partition).expect("it is open")).collect();
    let producers: Vec<_> = (0..12)
        .map(|number| {
            let handle = handles[number % 3].clone();
            tokio::spawn(async move { produce(&handle, 20).await })
        })
        .collect();
    let mut offsets: Vec<u64> = Vec::new();
    for producer in producers {
        let own = producer.await.expect("no producer panics");
        assert!(own.is_sorted(), "a producer's batches are in its order");
        offsets.extend(own);
    }
    offsets.sort_unstable();
    let expected: Vec<u64> = (0..80).flat_map(|offset| [offset; 3]).collect();
    assert_eq!(offsets, expected, "every offset is given once in each partition");
    assert_eq!(handles[0].leader_epoch(), LeaderEpoch(1));
    assert_eq!(broker.stop().await, Closed { partitions: 3, clean: 3 });

    let broker = Broker::start(&disk).await;
    let handle = broker.find_partition(topic, 1).expect("it is open again");
    assert_eq!(handle.leader_epoch(), LeaderEpoch(2), "no broker leads twice in one epoch");
    assert_eq!(handle.reader().high_watermark(), Offset(80));
    assert_eq!(produce(&handle, 1).await, [80]);
    broker.stop().await;
}

#[tokio::test]
async fn a_topic_can_grow_and_change_while_it_is_used() {
    let broker = Broker::start(&SimDisk::new(5)).await;
    let topic = broker.create_topic("flights", 1).await;
    let handle = broker.find_partition(topic, 0).expect("it is open");
    assert_eq!(broker.find_partition(topic, 1).map(|_| ()), Err(ErrorCode::UnknownPartition));
    let request = AlterTopic {
        name: "flights".into(),
        partitions: Some(2),
        set_config: BTreeMap::from([("max.message.bytes".to_owned(), "2048".to_owned())]),
        ..AlterTopic::default()
    };
    broker.metadata.propose(Request::AlterTopic(request)).await.expect("it can be changed");
    broker.shards.partitions().wait_topic_open(topic).await;
    assert_eq!(produce(&broker.find_partition(topic, 1).expect("it is open"), 1).await, [0]);
    // Once the change is visible, the shard has applied it.
    while handle.config().message_bytes_max != 2048 {
        tokio::task::yield_now().await;
    }
    assert_eq!(produce(&handle, 1).await, [0]);
    broker.stop().await;
}

#[tokio::test]
async fn a_deleted_topic_is_removed_from_the_disk_and_its_name_is_free() {
    let disk = SimDisk::new(5);
    let broker = Broker::start(&disk).await;
    let topic = broker.create_topic("flights", 2).await;
    produce(&broker.find_partition(topic, 0).expect("it is open"), 3).await;
    let topics = PathBuf::from("/data/topics");
    assert_eq!(disk.list(&topics).expect("it is there"), [topic.to_string()]);

    let request = Request::DeleteTopic { name: "flights".into() };
    broker.metadata.propose(request).await.expect("it exists");
    let mut images = broker.metadata.changes();
    images.wait_for(|image| image.deleted_topics().len() == 0).await.expect("the removal is confirmed");
    assert_eq!(disk.list(&topics).expect("it is there"), Vec::<String>::new());
    assert_eq!(broker.find_partition(topic, 0).map(|_| ()), Err(ErrorCode::UnknownTopic));

    let again = broker.create_topic("flights", 1).await;
    assert_ne!(again, topic);
    assert_eq!(produce(&broker.find_partition(again, 0).expect("it is open"), 1).await, [0]);
    broker.stop().await;
}

#[tokio::test]
async fn a_removal_that_failed_is_tried_again() {
    let disk = SimDisk::new(5);
    let broker = Broker::start_with_retention(&disk, Duration::from_millis(20)).await;
    let topic = broker.create_topic("flights", 1).await;
    // A directory in a log cannot be removed as a file.
    let in_the_way = PathBuf::from(format!("/data/topics/{topic}/0/in-the-way"));
    disk.create_dir_all(&in_the_way).expect("there is room");
    disk.take_trace();
    broker.metadata.propose(Request::DeleteTopic { name: "flights".into() }).await.expect("it exists");
    let failed = async {
        while !disk.take_trace().iter().any(|event| event.operation == Operation::Remove(in_the_way.clone()))
        {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(HANG_TIMEOUT, failed).await.expect("the removal is tried");
    assert_eq!(broker.metadata.image().deleted_topics().len(), 1);

    disk.remove_dir(&in_the_way).expect("it is empty");
    let mut images = broker.metadata.changes();
    let confirmed = images.wait_for(|image| image.deleted_topics().len() == 0);
    timeout(HANG_TIMEOUT, confirmed).await.expect("in time").expect("it goes on");
    assert_eq!(disk.list(&PathBuf::from("/data/topics")).expect("it is there"), Vec::<String>::new());
    broker.stop().await;
}

#[tokio::test]
async fn missing_log_is_an_error_and_is_not_recreated() {
    let disk = SimDisk::new(5);
    let broker = Broker::start(&disk).await;
    let topic = broker.create_topic("flights", 2).await;
    produce(&broker.find_partition(topic, 0).expect("it is open"), 3).await;
    broker.stop().await;
    for partition in ["0", "1"] {
        let dir = PathBuf::from("/data/topics").join(topic.to_string()).join(partition);
        remove_log(&disk, &dir).expect("it can be removed");
    }

    let broker = Broker::start(&disk).await;
    for partition in [0, 1] {
        let lost = broker.find_partition(topic, partition).map(|_| ());
        assert_eq!(lost, Err(ErrorCode::CorruptLog), "partition {partition}, written or not");
    }
    let other = broker.create_topic("orders", 1).await;
    assert_eq!(produce(&broker.find_partition(other, 0).expect("it is open"), 1).await, [0]);
    broker.stop().await;
}

#[tokio::test]
async fn produce_after_close_gets_shutting_down() {
    let broker = Broker::start(&SimDisk::new(5)).await;
    let topic = broker.create_topic("flights", 1).await;
    let handle = broker.find_partition(topic, 0).expect("it is open");
    let mut changes = handle.changes();
    broker.stop().await;
    assert!(changes.borrow_and_update().is_closed);
    let permit = Arc::new(Semaphore::new(1 << 20)).try_acquire_many_owned(1).expect("free");
    let request = produce_request(&handle, &test_batch("late"), Acks::All, permit, mpsc::channel(1).0);
    let refused = handle.produce(request).await.expect_err("the shard has ended");
    assert_eq!(refused.0.code, ErrorCode::ShuttingDown);
}

/// Otherwise the other logs would be recreated empty if they were lost.
#[tokio::test]
async fn unopenable_log_does_not_delay_recording_the_others() {
    let disk = SimDisk::new(5);
    let broker = Broker::start_with_retention(&disk, Duration::from_millis(20)).await;
    let topic = broker.create_topic("flights", 1).await;
    // A file in the way keeps the directory from being created.
    let in_the_way = PathBuf::from(format!("/data/topics/{topic}/1"));
    drop(disk.open(&in_the_way, OpenMode::CreateNew).expect("nothing is there yet"));
    let grow = AlterTopic { name: "flights".into(), partitions: Some(3), ..AlterTopic::default() };
    broker.metadata.propose(Request::AlterTopic(grow)).await.expect("it can grow");
    let is_held = |image: &Arc<Image>, index| {
        image.topic(topic).is_some_and(|topic| topic.expects_log_on_disk(PartitionIndex(index), BrokerId(0)))
    };
    let mut changes = broker.metadata.changes();
    let third = timeout(HANG_TIMEOUT, changes.wait_for(|image| is_held(image, 2))).await.expect("in time");
    assert!(!is_held(&third.expect("it goes on"), 1), "it is not there");
    assert_eq!(broker.find_partition(topic, 1).err(), Some(ErrorCode::StorageFailed));

    disk.remove(&in_the_way).expect("it is a file");
    timeout(HANG_TIMEOUT, changes.wait_for(|image| is_held(image, 1)))
        .await
        .expect("in time")
        .expect("it goes on");
    broker.stop().await;
}
