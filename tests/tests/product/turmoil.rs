//! Brokers and a client on turmoil and simulated disks suffer lost and late datagrams, a network split and a
//! power loss. Every acknowledged record must be read once and in order. `chaos.rs` compares the replicas.
//!
//! Runs are **not** deterministic, unlike those of the simulator. Brokers use their own threads and the real
//! clock, so turmoil steps in real time and only carries their datagrams. A seed fixes the loss and delay of
//! the n-th datagram, and what the disk loses.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::io::{self, IoSliceMut};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU16, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, Weak, mpsc};
use std::task::{Context as TaskContext, Poll, Waker};
use std::thread::JoinHandle;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use quinn::udp::{RecvMeta, Transmit};
use quinn::{AsyncUdpSocket, UdpPoller};
use quire_broker::{Broker, Builder};
use quire_client::{Client, ClientConfig, NewTopic, PartitionIndex, Record};
use quire_protocol::sync::lock;
use quire_storage::disk::{CrashOptions, SimDisk};
use quire_test_support::EmbeddedCluster;
use tempfile::TempDir;
use tokio::time::{Instant, sleep};

use crate::support::until;

const TOPIC: &str = "flights";
const BROKERS: u8 = 3;
/// The client's host; brokers are hosts 1 to 3.
const CLIENT_HOST: u8 = 4;
const CLIENT_PORT: u16 = 9440;
const PEER_PORT: u16 = 9441;
const TICK: Duration = Duration::from_millis(1);
const TIMEOUT: Duration = Duration::from_secs(40);

/// Returns an address from the range reserved for documentation, which is never routed.
fn ip(host: u8) -> IpAddr {
    Ipv4Addr::new(192, 0, 2, host).into()
}

type DatagramQueue = VecDeque<(SocketAddr, Vec<u8>)>;

/// A quinn socket whose datagrams a simulated host carries.
struct SimSocket {
    address: SocketAddr,
    outgoing: Mutex<DatagramQueue>,
    incoming: Mutex<(DatagramQueue, Option<Waker>)>,
    is_cut: AtomicBool,
}

impl fmt::Debug for SimSocket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Port({})", self.address)
    }
}

#[derive(Debug)]
struct AlwaysWritable;

impl UdpPoller for AlwaysWritable {
    fn poll_writable(self: Pin<&mut Self>, _: &mut TaskContext<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

impl AsyncUdpSocket for SimSocket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Box::pin(AlwaysWritable)
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        let mut outgoing = lock(&self.outgoing);
        // Checked under the lock, so that nothing is queued after a cut.
        if !self.is_cut.load(Ordering::SeqCst) {
            outgoing.push_back((transmit.destination, transmit.contents.to_vec()));
        }
        Ok(())
    }

    fn poll_recv(
        &self,
        cx: &mut TaskContext<'_>,
        bufs: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        let (datagrams, waker) = &mut *lock(&self.incoming);
        let mut count = 0;
        for (buffer, meta) in bufs.iter_mut().zip(meta) {
            let Some((from, bytes)) = datagrams.pop_front() else { break };
            let len = bytes.len().min(buffer.len());
            buffer[..len].copy_from_slice(&bytes[..len]);
            *meta = RecvMeta { addr: from, len, stride: len, ecn: None, dst_ip: None };
            count += 1;
        }
        if count == 0 {
            *waker = Some(cx.waker().clone());
            return Poll::Pending;
        }
        Poll::Ready(Ok(count))
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.address)
    }
}

#[derive(Default)]
struct HostSockets {
    bound: Mutex<Vec<Weak<SimSocket>>>,
    last: AtomicU16,
}

impl HostSockets {
    fn bind(&self, host: u8, port: u16) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        let port = if port == 0 { 20_000 + self.last.fetch_add(1, Ordering::SeqCst) } else { port };
        let address = SocketAddr::new(ip(host), port);
        let (outgoing, incoming, is_cut) = Default::default();
        let port = Arc::new(SimSocket { address, outgoing, incoming, is_cut });
        lock(&self.bound).push(Arc::downgrade(&port));
        Ok(port)
    }

    /// Disconnects the host's current sockets in both directions.
    fn disconnect(&self) {
        for port in lock(&self.bound).drain(..).filter_map(|port| port.upgrade()) {
            let mut outgoing = lock(&port.outgoing);
            port.is_cut.store(true, Ordering::SeqCst);
            outgoing.clear();
        }
    }

    /// Moves datagrams between the ports and turmoil's sockets. Runs inside the simulation.
    async fn forward_datagrams(self: Arc<Self>) -> turmoil::Result {
        let mut sockets = BTreeMap::<u16, (Weak<SimSocket>, turmoil::net::UdpSocket)>::new();
        let mut buffer = vec![0; 1 << 16];
        loop {
            sockets.retain(|_, (port, _)| port.upgrade().is_some_and(|p| !p.is_cut.load(Ordering::SeqCst)));
            let bound = lock(&self.bound).clone();
            for port in bound.iter().filter_map(Weak::upgrade) {
                let number = port.address.port();
                if let std::collections::btree_map::Entry::Vacant(entry) = sockets.entry(number) {
                    let socket = turmoil::net::UdpSocket::bind((Ipv4Addr::UNSPECIFIED, number)).await?;
                    entry.insert((Arc::downgrade(&port), socket));
                }
                let socket = &sockets[&number].1;
                // Send errors count as packet loss.
                for (to, bytes) in lock(&port.outgoing).drain(..) {
                    let _ = socket.try_send_to(&bytes, to);
                }
                let (datagrams, waker) = &mut *lock(&port.incoming);
                while let Ok((len, from)) = socket.try_recv_from(&mut buffer) {
                    datagrams.push_back((from, buffer[..len].to_vec()));
                }
                if let Some(waker) = waker.take_if(|_| !datagrams.is_empty()) {
                    waker.wake();
                }
            }
            sleep(TICK).await;
        }
    }
}

enum LinkCommand {
    Partition(u8),
    Repair(u8),
}

/// The simulated network, which a thread steps in real time.
struct Network {
    hosts: BTreeMap<u8, Arc<HostSockets>>,
    orders: Option<mpsc::Sender<LinkCommand>>,
    thread: Option<JoinHandle<()>>,
}

impl Network {
    fn start(seed: u64) -> Network {
        let hosts: BTreeMap<u8, Arc<HostSockets>> =
            (1..=CLIENT_HOST).map(|host| (host, Arc::default())).collect();
        let (orders, taken) = mpsc::channel();
        let thread = std::thread::spawn({
            let hosts = hosts.clone();
            move || run_simulation(seed, &hosts, &taken)
        });
        Network { hosts, orders: Some(orders), thread: Some(thread) }
    }

    fn send_command(&self, order: LinkCommand) -> Result<()> {
        self.orders.as_ref().context("it runs")?.send(order).context("the simulation ended")
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        self.orders = None;
        let ended = self.thread.take().map(JoinHandle::join);
        assert!(std::thread::panicking() || matches!(ended, Some(Ok(()))), "the simulation failed");
    }
}

fn run_simulation(seed: u64, hosts: &BTreeMap<u8, Arc<HostSockets>>, orders: &mpsc::Receiver<LinkCommand>) {
    let mut sim = turmoil::Builder::new()
        .rng_seed(seed)
        .tick_duration(TICK)
        .simulation_duration(Duration::from_secs(3600))
        .min_message_latency(Duration::ZERO)
        .max_message_latency(Duration::from_millis(8))
        .fail_rate(0.01)
        .repair_rate(0.5)
        .udp_capacity(1 << 14)
        .build();
    for (host, ports) in hosts {
        let ports = Arc::clone(ports);
        sim.host(ip(*host), move || Arc::clone(&ports).forward_datagrams());
    }
    let others = |host: u8| (1..=CLIENT_HOST).filter(move |other| *other != host).map(ip);
    loop {
        match orders.recv_timeout(TICK) {
            Ok(LinkCommand::Partition(host)) => others(host).for_each(|other| sim.partition(ip(host), other)),
            Ok(LinkCommand::Repair(host)) => others(host).for_each(|other| sim.repair(ip(host), other)),
            Err(mpsc::RecvTimeoutError::Timeout) => {}
            Err(mpsc::RecvTimeoutError::Disconnected) => return,
        }
        sim.step().expect("hosts only carry datagrams");
    }
}

struct Node {
    host: u8,
    dir: TempDir,
    disk: SimDisk,
    broker: Option<Broker>,
}

/// Configures a broker to use a simulated host and disk.
fn with_sim_host(builder: Builder, network: &Network, host: u8, disk: &SimDisk) -> Builder {
    let ports = Arc::clone(&network.hosts[&host]);
    builder
        .names([ip(host).to_string()])
        .listen((ip(host), CLIENT_PORT).into())
        .peer_listen((ip(host), PEER_PORT).into())
        .disk(Arc::new(disk.clone()))
        .sockets(quire_broker::Sockets::new(move |address| ports.bind(host, address.port())))
}

impl Node {
    async fn restart(&mut self, network: &Network) -> Result<()> {
        let builder = Broker::builder().data_dir(self.dir.path()).shards(1);
        let broker = with_sim_host(builder, network, self.host, &self.disk).start();
        self.broker = Some(tokio::time::timeout(TIMEOUT, broker).await.context("it starts in time")??);
        Ok(())
    }

    /// Cuts the host's sockets and crashes a fork of its disk. The old broker runs on with the old disk.
    fn lose_power(&mut self, network: &Network, seed: u64) -> Result<()> {
        network.hosts[&self.host].disconnect();
        self.disk = self.disk.fork(seed);
        self.disk.crash(&CrashOptions::default());
        drop(self.broker.take().context("it runs")?);
        Ok(())
    }
}

struct Cluster {
    nodes: Vec<Node>,
    client: Client,
    network: Network,
}

impl Cluster {
    async fn start(seed: u64) -> Result<Cluster> {
        let network = Network::start(seed);
        let disks: Vec<_> = (1..=BROKERS).map(|host| SimDisk::new(seed * 10 + u64::from(host))).collect();
        let place = |at: usize, builder| with_sim_host(builder, &network, at as u8 + 1, &disks[at]);
        let EmbeddedCluster { dirs, brokers } = EmbeddedCluster::start(BROKERS.into(), place).await?;
        let parts = (1..).zip(brokers).zip(dirs.into_iter().zip(disks));
        let nodes: Vec<_> = parts
            .map(|((host, broker), (dir, disk))| Node { host, dir, disk, broker: Some(broker) })
            .collect();
        let addresses: Vec<_> = (1..=BROKERS).map(|host| format!("{}:{CLIENT_PORT}", ip(host))).collect();
        let profile = quire::embedded::profile(nodes[0].broker.as_ref().context("it runs")?);
        let profile = profile.at(format!("quire://{}", addresses.join(",")));
        let ports = Arc::clone(&network.hosts[&CLIENT_HOST]);
        let config = ClientConfig {
            sockets: quire_client::Sockets::new(move |address| ports.bind(CLIENT_HOST, address.port())),
            idle_timeout: Duration::from_secs(2),
            ..ClientConfig::default()
        };
        let client = Client::connect_configured(profile, config).await?;
        let topic = NewTopic::new(TOPIC).partitions(1).replicas(3).config("min.insync.replicas", "2");
        client.admin().create_topic(topic).await?;
        Ok(Cluster { nodes, client, network })
    }

    async fn wait_in_sync(&self, count: usize) -> Result<()> {
        let condition = async || {
            let topic = self.client.admin().describe_topic(TOPIC).await?;
            Ok(topic.partitions[0].in_sync_replicas.len() == count)
        };
        until(&format!("{count} replicas in sync"), condition).await
    }

    /// Returns the index of the leader's node.
    async fn leader_index(&self) -> Result<usize> {
        let topic = self.client.admin().describe_topic(TOPIC).await?;
        let leader = topic.partitions[0].leader.context("there is a leader")?;
        let is_it = |node: &Node| node.broker.as_ref().is_some_and(|broker| broker.id() == leader);
        self.nodes.iter().position(is_it).context("it is one of these")
    }

    async fn read(&self) -> Result<Vec<(u64, String)>> {
        let mut consumer = self.client.consumer().topic(TOPIC).build().await?;
        let mut records = Vec::new();
        while let Some(record) = tokio::time::timeout(TIMEOUT, consumer.next()).await? {
            let record = record?;
            records.push((record.offset.0, String::from_utf8(record.value.context("a value")?.to_vec())?));
        }
        Ok(records)
    }
}

/// A producer that runs until stopped and returns each acknowledged offset and value.
struct BackgroundProducer {
    acknowledged: Arc<AtomicU64>,
    stop: Arc<AtomicBool>,
    task: tokio::task::JoinHandle<Result<Vec<(u64, String)>>>,
}

impl BackgroundProducer {
    fn start(client: &Client) -> BackgroundProducer {
        let producer = client.producer().idempotent(true).build();
        let acknowledged = Arc::<AtomicU64>::default();
        let stop = Arc::<AtomicBool>::default();
        let count = Arc::clone(&acknowledged);
        let stopped = Arc::clone(&stop);
        let task = tokio::spawn(async move {
            let mut acked = Vec::new();
            let mut waiting = VecDeque::new();
            let mut number = 0_u64;
            loop {
                let is_over = stopped.load(Ordering::SeqCst);
                while !is_over && waiting.len() < 16 {
                    let value = format!("{number}");
                    number += 1;
                    let record = Record { value: Some(value.clone().into()), ..Record::default() };
                    waiting.push_back((value, producer.enqueue_to(TOPIC, PartitionIndex(0), record).await?));
                }
                let Some((value, delivery)) = waiting.pop_front() else { break };
                acked.push((delivery.await?.offset.0, value));
                count.fetch_add(1, Ordering::SeqCst);
            }
            producer.close().await?;
            Ok(acked)
        });
        BackgroundProducer { acknowledged, stop, task }
    }

    async fn wait_for_progress(&self) -> Result<()> {
        let goal = self.acknowledged.load(Ordering::SeqCst) + 100;
        until("writes go on", async || Ok(self.acknowledged.load(Ordering::SeqCst) >= goal)).await
    }
}

async fn run(seed: u64) -> Result<()> {
    let began = Instant::now();
    let mut cluster = Cluster::start(seed).await?;
    cluster.wait_in_sync(3).await?;
    let load = BackgroundProducer::start(&cluster.client);
    load.wait_for_progress().await?;

    let cut_off = (cluster.leader_index().await? as u8 + 1) % BROKERS + 1;
    cluster.network.send_command(LinkCommand::Partition(cut_off))?;
    cluster.wait_in_sync(2).await.context("cut off")?;
    load.wait_for_progress().await.context("cut off")?;
    cluster.network.send_command(LinkCommand::Repair(cut_off))?;
    cluster.wait_in_sync(3).await.context("together again")?;

    let leader = cluster.leader_index().await?;
    cluster.nodes[leader].lose_power(&cluster.network, seed)?;
    load.wait_for_progress().await.context("without the leader")?;
    cluster.nodes[leader].restart(&cluster.network).await?;
    cluster.wait_in_sync(3).await.context("after the power loss")?;
    load.wait_for_progress().await?;

    load.stop.store(true, Ordering::SeqCst);
    let acked = tokio::time::timeout(TIMEOUT, load.task).await???;
    let records = cluster.read().await?;
    ensure!(records == acked, "other records are read than were acknowledged");
    println!("seed {seed}: {} records, {:?}", acked.len(), began.elapsed());
    cluster.client.close().await;
    for node in &mut cluster.nodes {
        drop(node.broker.take());
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn acknowledged_records_survive_a_bad_network_and_a_power_loss() -> Result<()> {
    for seed in [1, 2] {
        run(seed).await.with_context(|| format!("seed {seed}"))?;
    }
    Ok(())
}
