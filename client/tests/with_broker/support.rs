//! A broker in a temporary folder, and a client of it.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::net::SocketAddr;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use quire_broker::{Broker, Builder};
use quire_client::{
    Backoff, Client, ClientConfig, ConsumedRecord, Consumer, NewTopic, PartitionIndex, Profile, Record,
    Timestamp, TopicDescription,
};
use quire_test_support::{EmbeddedCluster, EmbeddedNode, reserve_address, start_when_free, wait_until};
use tempfile::TempDir;
use tokio::net::UdpSocket;
use tokio::task::JoinSet;

/// Ends a wait before a session or a retry times out. A wait that only guards against a hang takes `HANG_TIMEOUT`.
pub const TIMEOUT: Duration = Duration::from_secs(30);

/// A broker on the test's own runtime. Unlike `quire_testing::TestBroker` it exposes the [`Broker`], so a test can configure it, or
/// kill it with a drop.
pub struct KillableBroker {
    pub broker: Broker,
    pub client: Client,
    pub dir: TempDir,
}

impl KillableBroker {
    pub async fn start() -> KillableBroker {
        let dir = tempfile::tempdir().expect("a temporary folder");
        let broker = start_broker(dir.path(), reserve_address().expect("a port")).await;
        let client = connect(&broker).await;
        KillableBroker { broker, client, dir }
    }

    /// Starts with a topic `t` of this many partitions.
    pub async fn with_topic(partitions: u32) -> KillableBroker {
        KillableBroker::start_with(NewTopic::new("t").partitions(partitions)).await
    }

    pub async fn start_with(topic: NewTopic) -> KillableBroker {
        let rig = KillableBroker::start().await;
        rig.client.admin().create_topic(topic).await.expect("created");
        rig
    }
}

/// A cluster of the brokers 1, 2 and 3, at the indexes 0, 1 and 2.
pub struct ThreeBrokers {
    credentials: Profile,
    /// The restarted brokers.
    started: JoinSet<()>,
    nodes: Vec<EmbeddedNode>,
}

impl ThreeBrokers {
    pub async fn start() -> ThreeBrokers {
        let nodes = EmbeddedCluster::start_nodes(3, |_, builder| builder).await.expect("they start");
        let credentials = admin_profile(nodes[0].broker().expect("it runs"));
        let trio = ThreeBrokers { credentials, started: JoinSet::new(), nodes };
        wait_until_any_broker_may_stop(&trio.client(&[0]).await).await;
        trio
    }

    /// Creates `t` with a key index and one partition, and waits until its three replicas are in sync. Returns the place of its leader.
    pub async fn create_indexed_topic(&self) -> usize {
        let client = self.client(&[0, 1, 2]).await;
        let topic = create_when_ready(&client, indexed_topic(1).replicas(3)).await;
        wait_until("all replicas are in sync", async || {
            let described = client.admin().describe_topic_metadata("t").await.ok()?;
            (described.partitions[0].in_sync_replicas.len() == 3).then_some(())
        })
        .await;
        topic.partitions[0].leader.expect("it has a leader").0 as usize - 1
    }

    /// A profile that names these brokers, in this order.
    pub fn profile_of(&self, places: &[usize]) -> Profile {
        let addresses: Vec<_> = places.iter().map(|place| self.address(*place).to_string()).collect();
        self.credentials.clone().at(addresses.join(","))
    }

    pub fn address(&self, place: usize) -> SocketAddr {
        self.nodes[place].address
    }

    pub async fn client(&self, places: &[usize]) -> Client {
        Client::connect_configured(self.profile_of(places), fast_retry_config())
            .await
            .expect("one of them is there")
    }

    /// Kills these brokers without a clean shutdown.
    pub fn kill(&mut self, places: &[usize]) {
        places.iter().for_each(|place| self.nodes[*place].kill());
    }

    /// Restarts a broker without waiting for it, because it may need the others.
    pub fn restart(&mut self, place: usize) {
        let node = &self.nodes[place];
        let dir = node.dir.path().to_owned();
        let address = node.address;
        let peer = node.peer_address;
        self.started.spawn(async move {
            let _broker = start_at(|| Broker::builder().peer_listen(peer), &dir, address).await;
            std::future::pending::<()>().await;
        });
    }
}

pub async fn start_broker(dir: &Path, listen: SocketAddr) -> Broker {
    start_at(Broker::builder, dir, listen).await
}

async fn start_at(builder: impl Fn() -> Builder, dir: &Path, listen: SocketAddr) -> Broker {
    start_when_free(|| builder().data_dir(dir).listen(listen).start()).await.expect("the broker starts")
}

pub fn admin_profile(broker: &Broker) -> Profile {
    let credentials = broker.credentials();
    Profile::new(format!("quire://{}", broker.address()))
        .authority_pem(credentials.authority_pem)
        .identity_pem(credentials.certificate_pem, credentials.key_pem)
}

/// Short pauses, so that tests of failures are quick.
pub fn fast_retry_config() -> ClientConfig {
    ClientConfig {
        connect_timeout: Duration::from_secs(2),
        backoff: Backoff { first: Duration::from_millis(10), longest: Duration::from_millis(100) },
        ..ClientConfig::default()
    }
}

pub async fn connect(broker: &Broker) -> Client {
    Client::connect_configured(admin_profile(broker), fast_retry_config()).await.expect("the broker is there")
}

/// A topic `t` with a key index.
pub fn indexed_topic(partitions: u32) -> NewTopic {
    NewTopic::new("t").partitions(partitions).config("key.index.enable", "true")
}

pub fn record(value: impl Into<bytes::Bytes>) -> Record {
    Record { value: Some(value.into()), ..Record::default() }
}

pub fn record_at(value: impl Into<bytes::Bytes>, timestamp: i64) -> Record {
    Record { timestamp: Some(Timestamp(timestamp)), ..record(value) }
}

pub fn partition(number: u32) -> PartitionIndex {
    PartitionIndex(number)
}

/// The controller adds voters in the background. With only two, the loss of either ends the quorum.
pub async fn wait_until_any_broker_may_stop(client: &Client) {
    wait_until("all brokers vote and are in sync", async || {
        client.admin().check_in_sync().await.ok()?.waiting_for.is_none().then_some(())
    })
    .await;
}

/// Creates a topic as soon as enough brokers are unfenced.
pub async fn create_when_ready(client: &Client, topic: NewTopic) -> TopicDescription {
    wait_until("it is created", async || client.admin().create_topic(topic.clone()).await.ok()).await
}

/// Reads all records up to the consumer's end.
pub async fn read_to_end(mut consumer: Consumer) -> Vec<ConsumedRecord> {
    let mut records = Vec::new();
    while let Some(record) = consumer.next().await {
        records.push(record.expect("a record"));
    }
    records
}

pub fn record_values(records: &[ConsumedRecord]) -> Vec<String> {
    let value = |record: &ConsumedRecord| {
        String::from_utf8_lossy(record.value.as_deref().unwrap_or_default()).into_owned()
    };
    records.iter().map(value).collect()
}

/// A UDP relay between clients and a broker, which can be cut.
pub struct Relay {
    pub address: SocketAddr,
    is_cut: Arc<AtomicBool>,
    awaits_mark: Arc<AtomicBool>,
}

impl Relay {
    /// Requests are shorter than this, and handshakes and path probes are longer.
    const MARKED_BYTES: Range<usize> = 700..1150;

    pub async fn start(broker: SocketAddr) -> Relay {
        let front = UdpSocket::bind("127.0.0.1:0").await.expect("a free port");
        let address = front.local_addr().expect("bound");
        let (is_cut, awaits_mark) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicBool::new(false)));
        tokio::spawn(Relay::relay_datagrams(
            Arc::new(front),
            broker,
            Arc::clone(&is_cut),
            Arc::clone(&awaits_mark),
        ));
        Relay { address, is_cut, awaits_mark }
    }

    /// While it is cut, packets are dropped in both directions.
    pub fn set_cut(&self, is_cut: bool) {
        self.is_cut.store(is_cut, Ordering::Relaxed);
    }

    /// Cuts the relay once it has forwarded a batch whose value has the returned length, so that the response is lost.
    pub fn cut_after_marked_packet(&self) -> usize {
        self.awaits_mark.store(true, Ordering::Relaxed);
        Relay::MARKED_BYTES.start
    }

    /// Each client socket gets its own socket to the broker. A member of a group has a second one for its heartbeats.
    async fn relay_datagrams(
        front: Arc<UdpSocket>,
        broker: SocketAddr,
        is_cut: Arc<AtomicBool>,
        awaits_mark: Arc<AtomicBool>,
    ) {
        let (mut datagram, mut backs) = (vec![0; 65_536], BTreeMap::new());
        loop {
            // The client's closed-port probe is not a QUIC packet.
            let Ok((length @ 2.., client)) = front.recv_from(&mut datagram).await else { continue };
            if let Entry::Vacant(new) = backs.entry(client) {
                let back = Arc::new(UdpSocket::bind("127.0.0.1:0").await.expect("a free port"));
                back.connect(broker).await.expect("a local address");
                tokio::spawn(Relay::relay_responses(
                    Arc::clone(&back),
                    Arc::clone(&front),
                    client,
                    Arc::clone(&is_cut),
                ));
                new.insert(back);
            }

            if !is_cut.load(Ordering::Relaxed) {
                let _ = backs[&client].send(&datagram[..length]).await;
            }
            if Relay::MARKED_BYTES.contains(&length) && awaits_mark.swap(false, Ordering::Relaxed) {
                is_cut.store(true, Ordering::Relaxed);
            }
        }
    }

    async fn relay_responses(
        back: Arc<UdpSocket>,
        front: Arc<UdpSocket>,
        client: SocketAddr,
        is_cut: Arc<AtomicBool>,
    ) {
        let mut datagram = vec![0; 65_536];
        loop {
            if let Ok(length) = back.recv(&mut datagram).await
                && !is_cut.load(Ordering::Relaxed)
            {
                let _ = front.send_to(&datagram[..length], client).await;
            }
        }
    }
}
