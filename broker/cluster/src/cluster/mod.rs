//! This broker's membership of its cluster: joining, registration, heartbeats and leaving. A standalone broker is a cluster of one.
//!
//! `registration` registers with the controller, and `heartbeat` keeps the session alive (its state machine is `session`). The
//! controller's side is `raft/active`. All of it runs on a separate runtime, so that data traffic cannot delay it.

mod bootstrap;
mod broken_links;
mod catch_up;
mod converting;
mod heartbeat;
mod isolation;
pub mod join;
mod lease;
mod old_cluster;
mod registration;
mod removal;
mod session;
mod slowness;
mod startup_check;
mod stopping;
mod stored_epoch;
mod unreachable;
mod view;

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use quire_base::random::random;
use quire_base::tasks::blocking;
use quire_base::threads::DedicatedRuntime;
use quire_engine::controller::brokers::slowness::SlownessLimits;
use quire_engine::controller::{Refusal, RegisterBroker};
use quire_host::clock::SystemClock;
use quire_host::metadata_log::{Metadata, ProposeError};
use quire_node::config::{Config, HostPort};
use quire_node::findings::Findings;
use quire_node::identity::BrokerIdentity;
use quire_node::tls::certificates::CertificatesError;
use quire_node::tls::live::Tls;
use quire_node::tls::member::BrokerCredentials;
use quire_peers::peers::port::PeerPort;
use quire_peers::peers::{OldBroker, Peers, PeersGuard, PeersOpenError, PeersOptions, updates};
use quire_protocol::release::OLDEST_SUPPORTED;
use quire_protocol::{BrokerId, limits};
use quire_shard::{LatePartitions, Partitions};
use quire_storage::disk::Disk;
use tokio::runtime::{Builder, Handle};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout};

use crate::raft::{
    FormatError, Member as LogMember, RaftMetadata, RaftMetadataOptions, RaftOpenError, Timing, transport,
};
use crate::status::BrokerStatus;
use heartbeat::{HeartbeatHandle, Heartbeats};
use join::admit::JoinServer;
use join::client::JoinError;
use join::store::MetadataJoinStore;
use registration::Registration;
use startup_check::DirectoryCheck;
use stored_epoch::StoredEpoch;

pub use bootstrap::{BootstrapError, open_data_directory, renew_authority};
pub use join::store::issue_token;
pub use old_cluster::refuse_old_cluster;
pub use view::ClusterView;

/// How long startup waits for the cluster before each warning.
const WAIT_WARN_INTERVAL: Duration = Duration::from_secs(5);
/// How many other ports a broker tries if its automatically chosen peer port is in use.
const PORT_ATTEMPTS_MAX: u32 = 10;

/// A broker failed to create, join or take part in a cluster.
#[derive(Debug, thiserror::Error)]
pub enum ClusterError {
    /// `--join` was given for the data directory of a standalone broker.
    #[error(
        "{} holds a broker with a cluster of its own, which cannot join another: choose a new directory, or let others join this \
         broker", dir.display()
    )]
    Alone {
        /// The broker's data directory.
        dir: PathBuf,
    },
    /// A cluster member's data directory is empty, and neither `--init` nor `--join` was given.
    #[error(
        "{} holds no broker yet, and the configuration names an address for others of a cluster: found one with --init, or \
         enter one with --join and --token; if this broker had data here, its disk is not in place",
        dir.display()
    )]
    NoIdentity {
        /// The broker's data directory.
        dir: PathBuf,
    },
    /// Joining the cluster failed.
    #[error(transparent)]
    Join(#[from] JoinError),
    /// The certificates cannot be created or read.
    #[error(transparent)]
    Certificates(#[from] CertificatesError),
    /// A file cannot be read or written.
    #[error("cannot use {}: {source}", path.display())]
    File {
        /// The file.
        path: PathBuf,
        /// The I/O error that caused the failure.
        source: io::Error,
    },
    /// The metadata directory cannot be created.
    #[error(transparent)]
    Format(#[from] FormatError),
    /// The metadata log cannot be opened.
    #[error(transparent)]
    Open(#[from] RaftOpenError),
    /// The peer address or the certificates cannot be used.
    #[error(transparent)]
    Peers(#[from] PeersOpenError),
    /// Another broker of the cluster runs a release that is too old for a rolling upgrade.
    #[error(transparent)]
    OldBroker(#[from] OldBroker),
    /// A controller of the previous release refused to raise the cluster's feature level to the floor.
    #[error(
        "the cluster has not finished its upgrade to {OLDEST_SUPPORTED} ({0}); finish that first, or stop all brokers and start them \
         with this release"
    )]
    UnfinishedUpgrade(Refusal),
    /// The controller rejected the broker.
    #[error("the cluster does not take this broker: {0}")]
    Refused(ProposeError),
    /// The operating system cannot start another thread.
    #[error("cannot start the control runtime: {0}")]
    Threads(io::Error),
}

pub struct ClusterOptions<'a> {
    pub settings: &'a Config,
    pub disk: Arc<dyn Disk>,
    pub clock: SystemClock,
    pub identity: &'a BrokerIdentity,
    pub member: &'a BrokerCredentials,
    pub tls: Tls,
}

impl ClusterOptions<'_> {
    fn peers_options(&self, listen: SocketAddr, control: Handle) -> PeersOptions {
        PeersOptions {
            broker: self.identity.broker,
            cluster_id: self.identity.cluster_id.clone(),
            version: env!("CARGO_PKG_VERSION"),
            listen,
            trust: Arc::clone(&self.tls.trust),
            certificate: Arc::clone(&self.tls.certificate),
            revoked: Arc::clone(&self.tls.revoked),
            reset_key: self.member.reset_key.clone(),
            sockets: self.settings.network.sockets.clone(),
            control,
        }
    }
}

/// A running cluster membership: the metadata log, the peer connections and their background tasks.
pub struct Cluster {
    pub metadata: RaftMetadata,
    pub peers: Peers,
    pub view: ClusterView,
    /// Admits joining brokers.
    pub gate: Arc<JoinServer>,
    heartbeat: HeartbeatHandle,
    registration: Registration,
    tasks: Vec<JoinHandle<()>>,
    peers_guard: PeersGuard,
    control: DedicatedRuntime,
}

fn start_control_runtime() -> io::Result<DedicatedRuntime> {
    DedicatedRuntime::start(Builder::new_multi_thread().worker_threads(1).thread_name("control").enable_all())
}

impl Cluster {
    /// Binds the peer address and opens the metadata log. No other broker is served before [`Cluster::start`].
    pub async fn open(options: &ClusterOptions<'_>) -> Result<Cluster, ClusterError> {
        let ClusterOptions { settings, disk, clock, identity, member, .. } = options;
        let control = start_control_runtime().map_err(ClusterError::Threads)?;
        let peers = open_peers(options, control.handle()).await?;
        let peers_guard = PeersGuard(peers.clone());
        peers.override_addresses(&settings.network.moved_peers);
        peers.set_fallback_addresses(&settings.network.peers);
        let stored_epoch = StoredEpoch { disk: Arc::clone(disk), dir: settings.broker.data_dir.clone() };
        let metadata = open_metadata_log(options, control.handle(), &peers, &stored_epoch).await?;
        let store =
            Arc::new(MetadataJoinStore { metadata: metadata.clone(), clock: Arc::new(clock.clone()) });
        let secret = settings.cluster.members.as_ref().map(|members| members.secret.clone());
        let gate =
            Arc::new(JoinServer::new(identity.cluster_id.clone(), member.seal_key.clone(), secret, store));
        let heartbeat = HeartbeatHandle::new();
        let view = ClusterView {
            findings: Findings::default(),
            broker: identity.broker,
            metadata: metadata.clone(),
            peers: peers.clone(),
            heartbeat: heartbeat.clone(),
            isolation: watch::Sender::new(None),
            has_checked_isolation: Arc::default(),
            is_unreachable: Arc::default(),
            last_query: Arc::default(),
        };
        let epoch = watch::Sender::new(None);
        let registration = Registration { metadata: Arc::new(metadata.clone()), epoch, stored_epoch };
        Ok(Cluster {
            view,
            metadata,
            peers,
            gate,
            heartbeat,
            registration,
            tasks: Vec::new(),
            peers_guard,
            control,
        })
    }

    /// Starts serving other brokers. Returns once this broker belongs to the metadata log.
    pub async fn start(&mut self, options: ClusterOptions<'_>) -> Result<(), ClusterError> {
        let ClusterOptions { settings, disk, clock, identity, tls, .. } = options;
        transport::serve(&self.peers, self.metadata.clone());
        heartbeat::serve(&self.peers, self.metadata.clone());
        self.peers.serve();
        let heartbeats = Heartbeats {
            metadata: self.metadata.clone(),
            peers: self.peers.clone(),
            interval: settings.cluster.heartbeat,
            session: settings.cluster.session,
            registration: self.watch_broker_epoch(),
            clock,
        };
        self.spawn(isolation::track_isolation(self.view.clone()));
        self.spawn(self.view.clone().check_round_trips(settings.cluster.round_trip_max));
        self.spawn(broken_links::report_broken_links(self.view.clone()));
        self.spawn(unreachable::resign_when_unreachable(self.view.clone()));
        self.spawn(removal::detect_own_removal(self.view.clone()));
        self.spawn(heartbeat::run(heartbeats, self.heartbeat.clone()));
        self.spawn(updates::sync_with_metadata(self.metadata.clone(), self.peers.clone(), tls.revoked));
        self.join_metadata_log(settings, disk, identity).await
    }

    /// Runs a task on the control runtime until [`Cluster::close`]. It shares one thread with the heartbeats, so it must do little work.
    pub fn spawn(&mut self, task: impl Future<Output = ()> + Send + 'static) {
        self.tasks.push(self.control.handle().spawn(task.boxed()));
    }

    pub fn is_only_broker(&self, broker: BrokerId) -> bool {
        let image = self.metadata.image();
        let quorum = self.metadata.quorum();
        // A founder that returns as a new node replays the entries from when its old node was the only voter.
        let is_only_voter = quorum.voters.into_iter().eq([(self.metadata.node_id(), broker)]);
        is_only_voter && image.brokers().all(|known| known.id == broker)
    }

    /// Returns the address advertised to other brokers.
    pub fn peer_address(&self, settings: &Config) -> HostPort {
        peer_address(settings, self.peers.address())
    }

    /// Returns the sources of the status that this broker reports to others.
    pub fn status(&self, partitions: LatePartitions) -> BrokerStatus {
        BrokerStatus {
            peers: self.peers.clone(),
            metadata: self.metadata.clone(),
            epoch: self.watch_broker_epoch(),
            has_session: self.watch_session(),
            is_stopping: self.heartbeat.watch_drain(),
            partitions,
            was_in_sync: Arc::default(),
            started_at: std::time::Instant::now(),
        }
    }

    /// Watches this process's broker epoch; `None` until it has registered.
    pub fn watch_broker_epoch(&self) -> watch::Receiver<Option<u64>> {
        self.registration.epoch.subscribe()
    }

    /// Watches whether the controller has accepted a heartbeat within the session timeout.
    pub fn watch_session(&self) -> watch::Receiver<bool> {
        self.heartbeat.watch_session()
    }

    /// Initializes the metadata log or joins it, unless an earlier start has done so.
    async fn join_metadata_log(
        &self,
        settings: &Config,
        disk: Arc<dyn Disk>,
        identity: &BrokerIdentity,
    ) -> Result<(), ClusterError> {
        let dir = settings.broker.data_dir.clone();
        let seeds = bootstrap::load_seeds(&*disk, &dir)?;
        if seeds.is_empty() {
            if identity.broker == BrokerIdentity::FIRST_BROKER_ID {
                let metadata = self.metadata.clone();
                let founded = await_task(
                    self.control.handle().spawn(async move { metadata.initialize_quorum().await }.boxed()),
                );
                founded.await.map_err(ClusterError::Refused)?;
            }
            let metadata = self.metadata.clone();
            let leading = async move { metadata.lead_if_only_voter(limits::RAFT_ELECTION_TIME_MAX).await };
            await_task(self.control.handle().spawn(leading.boxed())).await;
            return Ok(());
        }
        let members: Vec<_> = seeds
            .into_iter()
            .map(|(broker, address)| LogMember { broker, host: address.host, port: address.port })
            .collect();
        let mut wait_log = WaitLogger::new("the cluster does not answer yet");
        loop {
            let metadata = self.metadata.clone();
            let seeds = members.clone();
            let asked = self
                .control
                .handle()
                .spawn(async move { metadata.join(&seeds, WAIT_WARN_INTERVAL).await }.boxed());
            match await_task(asked).await {
                Ok(()) => break,
                Err(ProposeError::Unavailable { what }) => wait_log.log_wait(&what),
                Err(error) => return Err(ClusterError::Refused(error)),
            }
        }
        bootstrap::delete_seeds(&*disk, &dir)
    }

    /// Registers this process with the controller, with retries, and again whenever the registration is lost.
    pub async fn register(
        &mut self,
        mut broker: RegisterBroker,
        partitions: &Partitions,
        session: Duration,
    ) -> Result<u64, ClusterError> {
        let id = broker.broker;
        let duplicate_timeout = registration::duplicate_id_timeout(session);
        self.heartbeat.set_disk_health(Arc::clone(partitions.health()));
        broker.is_alone = self.is_only_broker(id);
        let epoch = tokio::select! {
            registered = self.registration.register(broker.clone(), duplicate_timeout) => registered?,
            () = removal::poll_until_removed(&self.view) => {
                let refusal = Refusal::BrokerRemoved { broker: id };
                return Err(ClusterError::Refused(ProposeError::Refused(refusal)));
            }
        };
        // Others may have joined by the time it registers again.
        broker.is_alone = false;
        let partitions = partitions.clone();
        let suspects = move || {
            let partitions = partitions.clone();
            async move {
                partitions.wait_all_open().await;
                partitions.suspects()
            }
            .boxed()
        };
        self.spawn(self.registration.clone().keep_registered(broker, self.heartbeat.clone(), suspects));
        Ok(epoch)
    }

    /// Waits until the controller has unfenced this broker, for at most [`WAIT_WARN_INTERVAL`].
    pub async fn wait_until_unfenced(&self) {
        if timeout(WAIT_WARN_INTERVAL, self.heartbeat.wait_until_unfenced()).await.is_err() {
            tracing::warn!("the controller has not unfenced this broker yet");
        }
    }
}

/// Binds the peer address. An automatically chosen port is replaced if another process now uses it.
async fn open_peers(options: &ClusterOptions<'_>, control: &Handle) -> Result<Peers, ClusterError> {
    let ClusterOptions { settings, disk, .. } = options;
    let port = PeerPort { disk: Arc::clone(disk), dir: settings.broker.data_dir.clone() };
    let failed = |source| ClusterError::File { path: settings.broker.data_dir.clone(), source };
    let kept = port.clone();
    let chosen = settings.network.clone();
    let mut listen = blocking(move || kept.address(&chosen)).await.map_err(failed)?;
    let mut attempts_left = if listen == settings.network.peer_listen { 0 } else { PORT_ATTEMPTS_MAX };
    loop {
        match Peers::open(options.peers_options(listen, control.clone())) {
            Err(PeersOpenError::Listen { source, .. })
                if source.kind() == io::ErrorKind::AddrInUse && attempts_left > 0 =>
            {
                attempts_left -= 1;
                let port = port.clone();
                listen = blocking(move || port.pick_free()).await.map_err(failed)?;
            }
            opened => return Ok(opened?),
        }
    }
}

/// Opens this broker's node of the metadata log. It replaces the node if the data directory is an older copy.
async fn open_metadata_log(
    options: &ClusterOptions<'_>,
    control: &Handle,
    peers: &Peers,
    stored_epoch: &StoredEpoch,
) -> Result<RaftMetadata, ClusterError> {
    let ClusterOptions { settings, disk, clock, identity, .. } = options;
    let advertised = peer_address(settings, peers.address());
    let open = || {
        let host = advertised.host.clone();
        let port = advertised.port;
        let opening = RaftMetadata::open(RaftMetadataOptions {
            disk: Arc::clone(disk),
            dir: settings.broker.data_dir.join("metadata"),
            clock: Arc::new(clock.clone()),
            seed: u64::from_le_bytes(random()),
            member: LogMember { broker: identity.broker, host, port },
            transport: Arc::new(peers.clone()),
            timing: Timing::for_round_trip(settings.cluster.round_trip_max),
            session: settings.cluster.session,
            leader_return: settings.cluster.leader_return,
            clock_offset_max: settings.cluster.clock_offset_max,
            slowness: SlownessLimits::for_round_trip(settings.cluster.round_trip_max),
            relieves_slow_brokers: settings.cluster.relieves_slow_brokers,
        });
        await_task(control.spawn(opening))
    };
    {
        let disk = Arc::clone(disk);
        let dir = settings.broker.data_dir.clone();
        blocking(move || bootstrap::finish_node_replacement(disk, &dir)).await?;
    }
    let mut metadata = open().await?;
    // The node is not reachable yet, so it cannot vote before it knows whether it lost earlier votes.
    let check = {
        let peers = peers.clone();
        let metadata = metadata.clone();
        let at = advertised.clone();
        let broker = identity.broker;
        let duplicate_timeout = registration::duplicate_id_timeout(settings.cluster.session);
        let asking = async move {
            metadata.allow_candidacy(false);
            let check =
                startup_check::check_data_directory(&peers, &metadata, (broker, &at), duplicate_timeout)
                    .await;
            metadata.allow_candidacy(true);
            check
        };
        await_task(control.spawn(asking)).await?
    };
    if check == DirectoryCheck::OlderCopy {
        tracing::warn!(
            "the data directory is an older copy: the broker joins the metadata log as a new node, and its replicas lead \
             nothing until they have caught up"
        );
        let (seeds, _) = metadata.other_members();
        let closing = metadata.clone();
        // The log is about to be deleted, so an error does not matter.
        drop(await_task(control.spawn(async move { closing.close().await })).await);
        let disk = Arc::clone(disk);
        let dir = settings.broker.data_dir.clone();
        let stored_epoch = stored_epoch.clone();
        blocking(move || bootstrap::start_node_replacement(disk, &dir, seeds, &stored_epoch)).await?;
        metadata = open().await?;
    }
    Ok(metadata)
}

/// Rate-limits the log messages of a startup step that is being retried.
pub struct WaitLogger {
    what: &'static str,
    /// Advice that is logged after `what` once the wait is reported as an error.
    advice: &'static str,
    last_logged: Option<Instant>,
    /// When the wait becomes an error; `None` once that is logged.
    alarm: Option<Instant>,
}

impl WaitLogger {
    const ALARM_AFTER: Duration = Duration::from_secs(30);

    pub fn new(what: &'static str) -> WaitLogger {
        let advice = "check that the other brokers run and can be reached";
        WaitLogger { what, advice, last_logged: None, alarm: Some(Instant::now() + WaitLogger::ALARM_AFTER) }
    }

    pub fn log_wait(&mut self, why: &str) {
        if self.alarm.take_if(|at| *at <= Instant::now()).is_some() {
            tracing::error!(why, "{}: {}", self.what, self.advice);
        } else if self.last_logged.is_none_or(|last_logged| last_logged.elapsed() >= WAIT_WARN_INTERVAL) {
            self.last_logged = Some(Instant::now());
            tracing::warn!(why, "{}", self.what);
        }
    }
}

/// Returns the address to advertise to other brokers, given the bound one.
fn peer_address(settings: &Config, bound: SocketAddr) -> HostPort {
    if let Some(advertised) = &settings.network.peer_advertise {
        return advertised.clone();
    }
    // The host advertised to clients also reaches this machine from other brokers.
    let host = match (bound.ip().is_unspecified(), &settings.network.advertise) {
        (true, Some(advertised)) => advertised.host.clone(),
        _ => quire_node::config::local_connect_address(bound).host,
    };
    HostPort { host, port: bound.port() }
}

async fn await_task<T>(task: JoinHandle<T>) -> T {
    task.await.unwrap_or_else(|error| match error.try_into_panic() {
        Ok(panic) => std::panic::resume_unwind(panic),
        Err(_) => panic!("the control runtime outlives the tasks that are awaited"),
    })
}
