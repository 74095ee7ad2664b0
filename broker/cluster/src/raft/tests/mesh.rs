//! An in-process transport that can lose messages, and a three-node test cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use quire_engine::controller::brokers::slowness::SlownessLimits;
use quire_engine::controller::{CreateTopic, RegisterBroker, Request};
use quire_engine::{Random, SplitMix64};
use quire_host::metadata_log::{Metadata, ProposeError};
use quire_protocol::{BrokerId, limits};
use quire_storage::disk::{CrashOptions, SimDisk, Survival};
use quire_test_support::HANG_TIMEOUT;
use tokio::time::Instant;

use super::delayed_disk::{Delayed, SyncDelay};
use super::virtual_time::TokioClock;
use crate::raft::journal::JournalHandle;
use crate::raft::{
    Member, RaftMetadata, RaftMetadataOptions, RaftOpenError, Timing, Transport, TransportError,
    format_directory,
};

/// The network between the nodes, keyed by broker id.
#[derive(Debug, Clone)]
pub(super) struct Mesh {
    state: Arc<Mutex<State>>,
}

#[derive(Debug)]
struct State {
    nodes: BTreeMap<u32, RaftMetadata>,
    /// The blocked directions, as (from, to).
    cut: BTreeSet<(u32, u32)>,
    /// The percentage of requests, and of responses, that are lost.
    loss: u64,
    random: SplitMix64,
}

#[derive(Debug)]
struct MeshTransport {
    broker: u32,
    mesh: Mesh,
}

impl Mesh {
    pub(super) fn new(seed: u64) -> Mesh {
        let state =
            State { nodes: BTreeMap::new(), cut: BTreeSet::new(), loss: 0, random: SplitMix64::new(seed) };
        Mesh { state: Arc::new(Mutex::new(state)) }
    }

    fn lock_state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("the lock is not poisoned")
    }

    pub(super) fn journals(&self) -> Vec<JournalHandle> {
        self.lock_state().nodes.values().map(|metadata| metadata.node.journal.clone()).collect()
    }

    pub(super) fn set_loss(&self, percent: u64) {
        self.lock_state().loss = percent;
    }

    /// Cuts this broker off from all others.
    pub(super) fn isolate(&self, broker: u32) {
        let mut state = self.lock_state();
        for other in (1..=5).filter(|other| *other != broker) {
            state.cut.extend([(broker, other), (other, broker)]);
        }
    }

    pub(super) fn heal(&self) {
        let mut state = self.lock_state();
        state.cut.clear();
        state.loss = 0;
    }

    fn is_lost(&self, from: u32, to: u32) -> bool {
        let mut state = self.lock_state();
        let loss = state.loss;
        state.cut.contains(&(from, to)) || state.random.next_u64() % 100 < loss
    }
}

impl Transport for MeshTransport {
    fn call(
        &self,
        to: &Member,
        request: Bytes,
        time: Duration,
    ) -> BoxFuture<'static, Result<Bytes, TransportError>> {
        let mesh = self.mesh.clone();
        let from = self.broker;
        let to = to.broker.0;
        Box::pin(async move {
            let time_out = async || {
                tokio::time::sleep(time).await;
                Err(TransportError::Unanswered("time is up".to_owned()))
            };
            if mesh.is_lost(from, to) {
                return time_out().await;
            }
            let Some(node) = mesh.lock_state().nodes.get(&to).cloned() else {
                return Err(TransportError::Unreachable("the node is down".to_owned()));
            };
            // The request is processed even if the caller gives up.
            let served = tokio::spawn(async move { node.serve(request).await });
            match tokio::time::timeout(time, served).await {
                Ok(Ok(reply)) if !mesh.is_lost(to, from) => Ok(reply),
                Ok(Err(_)) => Err(TransportError::Unanswered("the node is gone".to_owned())),
                _ => time_out().await,
            }
        })
    }
}

/// A broker's disk, on which its node can be opened.
#[derive(Debug)]
pub(super) struct Host {
    pub(super) broker: u32,
    pub(super) disk: SimDisk,
    pub(super) sync_delay: Arc<SyncDelay>,
}

impl Host {
    /// Creates a host with a formatted directory.
    pub(super) fn new(broker: u32) -> Host {
        Host::with_node(broker, 100 + u64::from(broker))
    }

    pub(super) fn with_node(broker: u32, node: u64) -> Host {
        let disk = super::empty_disk(broker.into());
        format_directory(Arc::new(disk.clone()), &super::metadata_dir(), node).expect("a new directory");
        Host { broker, disk, sync_delay: Arc::default() }
    }

    pub(super) fn member(&self) -> Member {
        Member { broker: BrokerId(self.broker), host: "mesh".to_owned(), port: 9441 }
    }

    /// Discards all unsynced data, even while the node runs.
    pub(super) fn lose_power(&self) {
        self.disk.crash(&CrashOptions { data: Survival::Nothing, names: Survival::Nothing });
    }

    pub(super) async fn open(&self, mesh: &Mesh, timing: Timing) -> Result<RaftMetadata, RaftOpenError> {
        self.open_with_session(mesh, timing, Duration::from_millis(300)).await
    }

    /// Opens the node with this broker session timeout.
    pub(super) async fn open_with_session(
        &self,
        mesh: &Mesh,
        timing: Timing,
        session: Duration,
    ) -> Result<RaftMetadata, RaftOpenError> {
        let port = MeshTransport { broker: self.broker, mesh: mesh.clone() };
        let opened = RaftMetadata::open(RaftMetadataOptions {
            disk: Arc::new(Delayed { inner: self.disk.clone(), delay: self.sync_delay.clone() }),
            dir: super::metadata_dir(),
            clock: Arc::new(TokioClock::new()),
            seed: self.broker.into(),
            member: self.member(),
            transport: Arc::new(port),
            timing,
            session,
            leader_return: None,
            clock_offset_max: limits::CLOCK_OFFSET_MAX_DEFAULT,
            slowness: SlownessLimits::for_round_trip(limits::ROUND_TRIP_MAX_DEFAULT),
            relieves_slow_brokers: true,
        });
        let metadata = opened.await?;
        mesh.lock_state().nodes.insert(self.broker, metadata.clone());
        Ok(metadata)
    }

    /// Kills the node without a clean close.
    pub(super) async fn kill(&self, mesh: &Mesh) {
        let node = mesh.lock_state().nodes.remove(&self.broker).expect("it runs");
        self.disk.kill();
        // Stop its remaining tasks in this process.
        let _ = node.close().await;
    }
}

pub(super) fn test_timing() -> Timing {
    Timing {
        heartbeat: Duration::from_millis(30),
        election_min: Duration::from_millis(150),
        election_max: Duration::from_millis(300),
        propose: Duration::from_secs(5),
        ..Timing::default()
    }
}

/// For tests that need no election. With [`test_timing`], a busy machine can replace the leader.
pub(super) fn steady_timing() -> Timing {
    Timing { election_min: Duration::from_secs(5), election_max: Duration::from_secs(6), ..test_timing() }
}

/// Three voters, with broker 1 as leader.
pub(super) struct Cluster {
    pub(super) mesh: Mesh,
    pub(super) timing: Timing,
    pub(super) hosts: Vec<Host>,
    pub(super) nodes: Vec<RaftMetadata>,
}

impl Cluster {
    pub(super) async fn start(seed: u64, timing: Timing) -> Cluster {
        Cluster::start_on(Mesh::new(seed), timing, Duration::from_millis(300)).await
    }

    /// Starts the cluster with this broker session timeout.
    pub(super) async fn start_on(mesh: Mesh, timing: Timing, session: Duration) -> Cluster {
        let hosts: Vec<_> = (1..=3).map(Host::new).collect();
        let mut nodes = Vec::new();
        for host in &hosts {
            let node = host.open_with_session(&mesh, timing, session).await;
            nodes.push(node.expect("a formatted directory"));
        }
        nodes[0].initialize_quorum().await.expect("it is new");
        let seeds = [hosts[0].member()];
        for (node, broker) in nodes.iter().zip(1..) {
            if broker > 1 {
                node.join(&seeds, Duration::from_secs(10)).await.expect("the founder leads");
            }
            node.propose(register_request(broker)).await.expect("the founder leads");
        }
        let cluster = Cluster { mesh, timing, hosts, nodes };
        // Wait out the joint consensus, which also needs a majority of the old voters: both of two.
        let is_whole = |node: &RaftMetadata| {
            let metrics = node.node.metrics();
            let membership = metrics.membership_config.membership();
            membership.get_joint_config().len() == 1 && membership.voter_ids().count() == 3
        };
        cluster.wait_until("all vote", || cluster.nodes.iter().all(is_whole)).await;
        cluster
    }

    /// Starts the cluster and runs a test with it, both in virtual time. The test's runtime must be paused.
    pub(super) async fn in_virtual_time(
        seed: u64,
        timing: Timing,
        session: Duration,
        test: impl AsyncFnOnce(Cluster),
    ) {
        let mesh = Mesh::new(seed);
        super::virtual_time::run(&mesh, async {
            test(Cluster::start_on(mesh.clone(), timing, session).await).await
        })
        .await;
    }

    pub(super) async fn wait_until(&self, what: &str, mut is_so: impl FnMut() -> bool) {
        let end = Instant::now() + HANG_TIMEOUT;
        while !is_so() {
            if Instant::now() > end {
                let quorums: Vec<_> = self.nodes.iter().map(|node| node.quorum()).collect();
                panic!("timed out waiting until {what}: {quorums:#?}");
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    /// Waits until one of these nodes is the active controller, and returns its position.
    pub(super) async fn wait_for_controller(&self, among: &[usize]) -> usize {
        let mut active = None;
        self.wait_until("a controller is active", || {
            active = among.iter().copied().find(|position| self.nodes[*position].is_active());
            active.is_some()
        })
        .await;
        active.expect("the wait ends only with a controller")
    }

    /// Waits until all nodes have applied the same entries and have the same image.
    pub(super) async fn wait_for_same_image(&self) {
        let furthest = || self.nodes.iter().map(|node| *node.applied().borrow()).max().unwrap_or(0);
        self.wait_until("the images agree", || {
            let most = furthest();
            let image = self.nodes[0].image();
            self.nodes.iter().all(|node| *node.applied().borrow() == most && *node.image() == *image)
        })
        .await;
    }

    pub(super) async fn reopen(&mut self, position: usize) {
        self.nodes[position] =
            self.hosts[position].open(&self.mesh, self.timing).await.expect("nothing is lost");
    }

    pub(super) fn topic_names(&self, position: usize) -> Vec<String> {
        self.nodes[position].image().topics().map(|topic| topic.name.to_string()).collect()
    }
}

pub(super) fn register_request(broker: u32) -> Request {
    Request::RegisterBroker(registration(broker))
}

pub(super) fn registration(broker: u32) -> RegisterBroker {
    RegisterBroker {
        cluster_id: "c-1".into(),
        broker: BrokerId(broker),
        incarnation: [broker as u8; 16],
        directory: [broker as u8; 16],
        host: "127.0.0.1".into(),
        port: 9440,
        node: 100 + u64::from(broker),
        level: quire_engine::controller::Level::CURRENT,
        ..RegisterBroker::default()
    }
}

pub(super) fn create_request(name: &str) -> Request {
    let name = name.into();
    Request::CreateTopic(CreateTopic { name, partitions: 2, replicas: Some(1), ..CreateTopic::default() })
}

/// Retries the creation of a topic until it exists.
pub(super) async fn create_with_retries(node: &RaftMetadata, name: &str) {
    for _ in 0..20 {
        match node.propose(create_request(name)).await {
            Ok(_) => return,
            Err(ProposeError::Refused(_)) if node.image().topic_named(name).is_some() => return,
            Err(_) => {}
        }
    }
    panic!("{name} cannot be made");
}
