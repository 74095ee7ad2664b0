//! Three brokers in one process over real QUIC on loopback, with a metadata log that they share.

mod archived;
mod integrity;
mod reassignment;
mod repair;
mod tombstones;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use quire_engine::controller::{CreateTopic, RegisterBroker, Request};
use quire_host::clock::SystemClock;
use quire_node::config::HostPort;
use quire_node::net::reset::ResetKey;
use quire_node::tls::authority::{Authority, new_key};
use quire_node::tls::certificates::Identity;
use quire_node::tls::clients::BrokerCertificate;
use quire_node::tls::peers::{RevokedSerials, broker_subject};
use quire_node::tls::trust::Trust;
use quire_protocol::batch::{BatchBuilder, BatchHeader, Compression, Record};
use quire_protocol::frame::{Chain, FrameHeader};
use quire_protocol::stream::Acks;
use quire_protocol::{ErrorCode, Offset, PartitionIndex, Timestamp, TopicId, TopicPartition, limits};
use quire_shard::ShardMetrics;
use quire_shard::testing::{SharedMetadata, produce_request, test_batch, test_broker};
use quire_shard::{PartitionHandle, ProduceReply, ProduceRequest, ScrubOptions, Shards, ShardsOptions};
use quire_storage::Residency;
use quire_storage::disk::{CrashOptions, Disk, SimDisk};
use quire_test_support::HANG_TIMEOUT;
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use super::*;
use crate::peers::{Peers, PeersOptions};

const TIMEOUT: Duration = Duration::from_secs(30);

struct Cluster {
    metadata: Arc<SharedMetadata>,
    authority: Authority,
    brokers: BTreeMap<u32, Broker>,
    disks: BTreeMap<u32, SimDisk>,
    starts: u8,
    /// How long the files of removed replicas stay.
    deletion_grace: Duration,
    /// How often a scrubbing pass starts.
    scrub_interval: Duration,
    /// How often logs are compacted.
    retention_interval: Duration,
    /// A follower that lags by more than this leaves the ISR.
    replica_lag: Duration,
    /// The suspect replicas in each broker's last registration.
    registered_suspects: BTreeMap<u32, Vec<TopicPartition>>,
}

struct Broker {
    peers: Peers,
    shards: Shards,
    replicas: JoinHandle<()>,
}

impl Cluster {
    async fn start() -> Cluster {
        // The interval of background log checks is so long that none happens during a test.
        Cluster::start_with_scrubbing(Duration::from_secs(3600)).await
    }

    async fn start_with_scrubbing(scrub_interval: Duration) -> Cluster {
        Cluster::start_with_intervals(scrub_interval, ShardsOptions::RETENTION_INTERVAL).await
    }

    async fn start_with_intervals(scrub_interval: Duration, retention_interval: Duration) -> Cluster {
        let mut cluster = Cluster {
            metadata: SharedMetadata::new(),
            authority: Authority::create().expect("made"),
            brokers: BTreeMap::new(),
            disks: (0..3).map(|id| (id, SimDisk::new(id.into()))).collect(),
            starts: 0,
            deletion_grace: Duration::ZERO,
            scrub_interval,
            retention_interval,
            // The allowed replica lag is long enough for a busy machine.
            replica_lag: TIMEOUT,
            registered_suspects: BTreeMap::new(),
        };
        for id in 0..3 {
            cluster.start_broker(id).await;
        }
        cluster
    }

    async fn start_broker(&mut self, id: u32) {
        let broker = BrokerId(id);
        let key = new_key().expect("a key");
        let certificate_pem = self.authority.sign(&broker_subject(broker, &[]), &key).expect("signed");
        let identity = Identity { certificate_pem, key_pem: key.serialize_pem() };
        let peers = Peers::open(PeersOptions {
            version: env!("CARGO_PKG_VERSION"),
            broker,
            cluster_id: "c".to_owned(),
            listen: "127.0.0.1:0".parse().expect("an address"),
            trust: Arc::new(Trust::new(&self.authority.pem).expect("usable")),
            certificate: Arc::new(BrokerCertificate::new(&identity, &self.authority.pem).expect("usable")),
            revoked: Arc::<RevokedSerials>::default(),
            reset_key: ResetKey([id as u8; ResetKey::LEN]),
            sockets: Default::default(),
            control: Handle::current(),
        });
        let peers = peers.expect("it opens");
        let address = |peers: &Peers| HostPort { host: "127.0.0.1".to_owned(), port: peers.address().port() };
        for (other, known) in &self.brokers {
            known.peers.set_address(broker, address(&peers));
            peers.set_address(BrokerId(*other), address(&known.peers));
        }
        let disk = &self.disks[&id];
        let (registered, registration) = watch::channel(None);
        let (outgoing, wanted) = mpsc::unbounded_channel();
        disk.create_dir_all(&PathBuf::from("/data/topics")).expect("room");
        disk.sync_dir(&PathBuf::from("/data")).expect("room");
        disk.sync_dir(&PathBuf::from("/")).expect("room");
        let options = ShardsOptions {
            broker,
            disk: Arc::new(disk.clone()),
            dir: PathBuf::from("/data/topics"),
            disk_threads: None,
            journal: None,
            floor: None,
            shards: 2,
            clock: Arc::new(SystemClock::new()),
            retention_interval: self.retention_interval,
            deletion_grace: self.deletion_grace,
            replica_lag: self.replica_lag,
            fetch_bytes: limits::REPLICA_MEMORY_BYTES,
            open_segments_max: 2,
            open_logs_max: 0,
            producer_bytes: usize::MAX,
            scrub: ScrubOptions { bytes_per_second: 1 << 30, interval: self.scrub_interval },
            registration,
            outgoing,
            metrics: ShardMetrics::none(),
        };
        let metadata = Arc::clone(&self.metadata);
        let shards = Shards::start(options, metadata.clone()).expect("threads start");
        let partitions = shards.partitions();
        let replicas = super::start(
            peers.clone(),
            metadata.clone(),
            partitions.clone(),
            wanted,
            limits::FETCH_CREDIT_BYTES_MAX,
        );
        peers.serve();
        self.starts += 1;
        partitions.wait_all_open().await;
        let suspects = partitions.suspects();
        let registration = RegisterBroker {
            suspects: suspects.clone(),
            host: "127.0.0.1".to_owned(),
            port: 1,
            ..self::test_broker(id, self.starts)
        };
        registered.send_replace(Some(metadata.register(registration)));
        self.registered_suspects.insert(id, suspects);
        self.brokers.insert(id, Broker { peers, shards, replicas });
    }

    async fn restart_broker(&mut self, id: u32) {
        self.crash(id).await;
        self.start_broker(id).await;
    }

    /// Crashes and fences a broker. Its disk keeps synced data and a random part of the rest.
    async fn crash(&mut self, id: u32) {
        let Broker { peers, shards, replicas } = self.brokers.remove(&id).expect("it runs");
        replicas.abort();
        peers.close().await;
        self.disks[&id].crash(&CrashOptions::default());
        let disk = self.disks[&id].fork(u64::from(self.starts));
        self.disks.insert(id, disk);
        let broker = BrokerId(id);
        let epoch = self.metadata.image().broker(broker).expect("it was registered").epoch;
        self.metadata.apply_request(Request::FenceBroker { broker, epoch }).expect("it is fenced");
        // Let its threads end. They write to the old disk, not to the fork.
        tokio::spawn(shards.close());
    }

    async fn create_topic(&self, name: &str, partitions: u32, config: &[(&str, &str)]) -> TopicId {
        let config = config.iter().map(|(key, value)| (key.to_string(), value.to_string())).collect();
        let request = CreateTopic { name: name.into(), partitions, config, ..CreateTopic::default() };
        self.metadata.create_topic(CreateTopic { replicas: Some(3), ..request })
    }

    fn leader(&self, id: TopicPartition) -> Option<u32> {
        let image = self.metadata.image();
        image.partition(id)?.leader.map(|leader| leader.0)
    }

    fn isr_size(&self, id: TopicPartition) -> usize {
        self.metadata.image().partition(id).map_or(0, |partition| partition.in_sync.len())
    }

    /// Waits until the partition's leader leads, and returns its handle.
    async fn wait_for_leader(&self, id: TopicPartition) -> PartitionHandle {
        let found = async {
            loop {
                if let Some(leader) = self.leader(id)
                    && let Some(broker) = self.brokers.get(&leader)
                    && let Ok(handle) = broker.shards.partitions().leader_replica(id)
                {
                    return handle;
                }
                sleep(Duration::from_millis(5)).await;
            }
        };
        timeout(HANG_TIMEOUT, found).await.expect("there is a leader")
    }

    async fn wait_until(&self, what: &str, mut is_so: impl FnMut(&Cluster) -> bool) {
        let waited = async {
            while !is_so(self) {
                sleep(Duration::from_millis(5)).await;
            }
        };
        timeout(TIMEOUT, waited).await.unwrap_or_else(|_| panic!("not in time: {what}"));
    }

    /// Waits until all replicas have the same committed log.
    async fn wait_for_same_logs(&self, id: TopicPartition) {
        self.wait_until("all replicas are the same", |cluster| {
            let logs: Vec<_> = cluster.brokers.values().map(|broker| committed_chains(broker, id)).collect();
            logs.iter().all(|log| log.is_some() && *log == logs[0])
        })
        .await;
    }
}

/// Returns the chain hashes of all frames, if all are committed.
fn committed_chains(broker: &Broker, id: TopicPartition) -> Option<Vec<Chain>> {
    let handle = broker.shards.partitions().find_replica(id).ok()?;
    let reader = handle.reader();
    let mut next = reader.log_start();
    let end = reader.high_watermark();
    if end != reader.end_offset() {
        return None;
    }
    let mut chains = Vec::new();
    while next < end {
        let slice = reader.read(next, 1 << 20, end, Residency::Any).ok()?;
        for mut frames in slice.frames {
            while !frames.is_empty() {
                let header = FrameHeader::parse(&frames).expect("whole frames");
                chains.push(header.chain);
                let _ = frames.split_to(header.frame_len());
            }
        }
        next = slice.next_offset;
    }
    Some(chains)
}

async fn send(handle: &PartitionHandle, text: &str, acks: Acks) -> mpsc::Receiver<ProduceReply> {
    send_batch(handle, test_batch(text), acks).await
}

async fn send_batch(handle: &PartitionHandle, batch: Vec<u8>, acks: Acks) -> mpsc::Receiver<ProduceReply> {
    let (reply, replies) = mpsc::channel(2);
    let permit = Arc::new(Semaphore::new(batch.len())).acquire_many_owned(batch.len() as u32).await;
    let request = produce_request(handle, &batch, acks, permit.expect("never closed"), reply);
    handle.produce(request).await.expect("the shard runs");
    replies
}

async fn produce(handle: &PartitionHandle, text: &str) -> Result<(Offset, u32), ErrorCode> {
    let mut replies = send(handle, text, Acks::All).await;
    let result = timeout(TIMEOUT, replies.recv()).await;
    let result = result.unwrap_or_else(|_| panic!("{text} is not answered in time: {:?}", handle.role()));
    let result = result.expect("answered");
    result.map(|ack| (ack.base_offset, ack.replicas_on_disk)).map_err(|error| error.code)
}

fn partition(topic: TopicId, index: u32) -> TopicPartition {
    TopicPartition { topic, partition: PartitionIndex(index) }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn acked_records_are_on_every_replica() {
    let cluster = Cluster::start().await;
    let topic = cluster.create_topic("flights", 3, &[("min.insync.replicas", "2")]).await;
    for index in 0..3 {
        let id = partition(topic, index);
        let handle = cluster.wait_for_leader(id).await;
        for number in 0..20 {
            let (offset, on_disk) =
                produce(&handle, &format!("record {number}")).await.expect("acknowledged");
            assert_eq!(offset, Offset(number));
            assert_eq!(on_disk, 3, "three were in sync");
        }
        cluster.wait_for_same_logs(id).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dead_leader_is_replaced_nothing_is_lost_and_it_comes_back_as_a_follower() {
    let mut cluster = Cluster::start().await;
    let topic = cluster.create_topic("flights", 1, &[("min.insync.replicas", "2")]).await;
    let id = partition(topic, 0);
    let mut sent = 0;
    for round in 0..3 {
        let handle = cluster.wait_for_leader(id).await;
        for _ in 0..10 {
            let (offset, _) = produce(&handle, "record").await.expect("acknowledged");
            assert_eq!(offset, Offset(sent), "round {round}: nothing acknowledged is lost");
            sent += 1;
        }
        let leader = cluster.leader(id).expect("there is a leader");
        cluster.crash(leader).await;
        let handle = cluster.wait_for_leader(id).await;
        let (offset, on_disk) = produce(&handle, "meanwhile").await.expect("two are in sync");
        assert_eq!((offset, on_disk), (Offset(sent), 2));
        sent += 1;
        cluster.start_broker(leader).await;
        cluster.wait_until("three are in sync again", |cluster| cluster.isr_size(id) == 3).await;
        cluster.wait_for_same_logs(id).await;
    }
}

/// KIP-101: an isolated leader appends a record that no follower has. As a follower it must truncate it, and
/// fetch the next leader's record at that offset.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deposed_leader_truncates_its_uncommitted_records() {
    let cluster = Cluster::start().await;
    let topic = cluster.create_topic("flights", 1, &[("min.insync.replicas", "2")]).await;
    let id = partition(topic, 0);
    let handle = cluster.wait_for_leader(id).await;
    produce(&handle, "committed").await.expect("acknowledged");
    let old = cluster.leader(id).expect("there is a leader");
    // Disconnect the followers, so that the next record stays on the leader and is not acknowledged.
    let followers: Vec<u32> = cluster.brokers.keys().copied().filter(|broker| *broker != old).collect();
    for follower in &followers {
        cluster.brokers[follower].peers.forget(BrokerId(old));
    }
    let mut lost = send(&handle, "alone", Acks::All).await;
    cluster.wait_until("the leader has it", |_| handle.reader().end_offset() == Offset(2)).await;
    assert!(lost.try_recv().is_err(), "no follower has it");
    // Fence the leader. Its successor does not have the record.
    let epoch = cluster.metadata.image().broker(BrokerId(old)).expect("registered").epoch;
    cluster.metadata.apply_request(Request::FenceBroker { broker: BrokerId(old), epoch }).expect("fenced");
    let result = timeout(TIMEOUT, lost.recv()).await.expect("in time").expect("answered");
    assert_eq!(result.map(|ack| ack.base_offset).map_err(|error| error.code), Err(ErrorCode::LeadershipLost));
    let handle = cluster.wait_for_leader(id).await;
    assert_ne!(cluster.leader(id), Some(old));
    let (offset, _) = produce(&handle, "instead").await.expect("acknowledged");
    assert_eq!(offset, Offset(1));
    for follower in &followers {
        let address = cluster.brokers[&old].peers.address();
        let address = HostPort { host: "127.0.0.1".to_owned(), port: address.port() };
        cluster.brokers[follower].peers.set_address(BrokerId(old), address);
    }
    cluster
        .metadata
        .apply_request(Request::UnfenceBroker { broker: BrokerId(old), epoch })
        .expect("unfenced");
    cluster.wait_until("all are in sync", |cluster| cluster.isr_size(id) == 3).await;
    cluster.wait_for_same_logs(id).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lagging_follower_shrinks_the_isr_and_blocks_writes_until_it_returns() {
    let mut cluster = Cluster::start().await;
    cluster.replica_lag = Duration::from_millis(700);
    for id in 0..3 {
        cluster.restart_broker(id).await;
    }
    let topic = cluster.create_topic("flights", 1, &[("min.insync.replicas", "3")]).await;
    let id = partition(topic, 0);
    let handle = cluster.wait_for_leader(id).await;
    produce(&handle, "one").await.expect("acknowledged");
    let follower = (0..3).find(|broker| cluster.leader(id) != Some(*broker)).expect("two follow");
    // The controller considers the follower alive, but its streams are dead.
    cluster.brokers[&follower].replicas.abort();
    cluster.brokers[&follower].peers.close().await;
    let mut waiting = send(&handle, "two", Acks::All).await;
    cluster.wait_until("the laggard left", |cluster| cluster.isr_size(id) == 2).await;
    cluster.wait_until("the leader publishes it", |_| !handle.role().has_enough_replicas).await;
    assert_eq!(produce(&handle, "three").await, Err(ErrorCode::NotEnoughReplicas));
    cluster.restart_broker(follower).await;
    let result = timeout(TIMEOUT, waiting.recv()).await.expect("in time").expect("answered");
    assert_eq!(result.expect("committed in the end").base_offset, Offset(1));
    cluster.wait_for_same_logs(id).await;
}
