//! A broker's bootstrap, registration, heartbeats and shutdown. A standalone broker is a cluster of one.
//!
//! `service` handles requests from other brokers, `registration` registers with the controller, and
//! `heartbeat` keeps the session alive (its state machine is `session`). The controller's side is
//! `controller/raft/active`. All of it runs on a separate runtime, so that data traffic cannot delay it.

pub(crate) mod announcing;
mod audit;
mod bootstrap;
mod broken_links;
pub(crate) mod certificates;
mod converting;
pub(crate) mod elections;
mod heartbeat;
mod isolation;
pub(crate) mod join;
mod lease;
mod log_starts;
mod participants;
mod peer_port;
mod peer_updates;
pub(crate) mod peers;
mod raft_transport;
mod rebuilding;
mod registration;
mod removal;
mod renewing;
mod service;
mod session;
mod stalls;
mod startup_check;
mod status;
mod stopping;
mod stored_epoch;
mod transactions;
mod usage;
mod view;

use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::FutureExt;
use quire_engine::controller::{Image, Refusal, RegisterBroker, Request};
use quire_protocol::{BrokerId, Timestamp, limits};
use quire_storage::disk::Disk;
use tokio::runtime::Builder;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout};

use crate::clock::{Clock, SystemClock};
use crate::config::{HostPort, Settings};
use crate::controller::raft::{
    FormatError, Member as LogMember, RaftMetadata, RaftMetadataOptions, RaftOpenError, Timing,
};
use crate::coordinator::TransactionCoordinators;
use crate::findings::Findings;
use crate::identity::BrokerIdentity;
use crate::metadata_log::{Metadata, ProposeError};
use crate::random::random;
use crate::replication::ReplicationTask;
use crate::shard::{Outgoing, Partitions};
use crate::threads::{DedicatedRuntime, blocking};
use crate::tls::authority::Authority;
use crate::tls::certificates::CertificatesError;
use crate::tls::member;
use crate::tls::member::BrokerCredentials;
use crate::tls::seal;
use crate::tls::signer::Signer;
use crate::tls::token::{Fingerprint, JoinToken};
use join::admit::JoinServer;
use join::client::JoinError;
use peers::{Peers, PeersOpenError, PeersOptions};

use certificates::{Certificates, Tls};
use heartbeat::{HeartbeatHandle, Heartbeats};
use peer_port::PeerPort;
use raft_transport::PeerTransport;
use registration::Registration;
use renewing::CertificateRenewal;
use service::{MetadataJoinStore, Service};
use startup_check::DirectoryCheck;
use stored_epoch::StoredEpoch;

pub(crate) use bootstrap::{BootstrapError, open_data_directory, renew_authority};
pub(crate) use view::ClusterView;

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
    /// The controller rejected the broker.
    #[error("the cluster does not take this broker: {0}")]
    Refused(ProposeError),
    /// The operating system cannot start another thread.
    #[error("cannot start the control runtime: {0}")]
    Threads(io::Error),
}

pub(crate) struct ClusterOptions<'a> {
    pub(crate) settings: &'a Settings,
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) clock: SystemClock,
    pub(crate) identity: &'a BrokerIdentity,
    pub(crate) member: &'a BrokerCredentials,
    pub(crate) tls: Tls,
}

/// A running cluster membership: the metadata log, the peer connections and their background tasks.
pub(crate) struct Cluster {
    pub(crate) metadata: RaftMetadata,
    pub(crate) peers: Peers,
    pub(crate) view: ClusterView,
    /// Admits joining brokers.
    pub(crate) gate: Arc<JoinServer>,
    service: Arc<Service>,
    heartbeat: HeartbeatHandle,
    registration: Registration,
    pub(crate) certificates: Arc<Certificates>,
    tasks: Vec<JoinHandle<()>>,
    control: DedicatedRuntime,
}

fn start_control_runtime() -> io::Result<DedicatedRuntime> {
    DedicatedRuntime::start(Builder::new_multi_thread().worker_threads(1).thread_name("control").enable_all())
}

impl Cluster {
    /// Opens the metadata log and starts serving other brokers. Returns once this broker belongs to the log.
    pub(crate) async fn start(options: ClusterOptions<'_>) -> Result<Cluster, ClusterError> {
        let ClusterOptions { settings, disk, clock, identity, member, tls } = options;
        let control = start_control_runtime().map_err(ClusterError::Threads)?;
        let opening = |listen| {
            Peers::open(PeersOptions {
                broker: identity.broker,
                cluster_id: identity.cluster_id.clone(),
                listen,
                trust: Arc::clone(&tls.trust),
                certificate: Arc::clone(&tls.certificate),
                revoked: Arc::clone(&tls.revoked),
                reset_key: member.reset_key.clone(),
                sockets: settings.network.sockets.clone(),
                control: control.handle().clone(),
            })
        };
        let peers = open_peers(settings, &disk, opening).await?;
        peers.override_addresses(&settings.network.moved_peers);
        peers.set_fallback_addresses(&settings.network.peers);
        let advertised = peer_address(settings, peers.address());
        let stored_epoch = StoredEpoch { disk: Arc::clone(&disk), dir: settings.broker.data_dir.clone() };
        let open = || {
            let (host, port) = (advertised.host.clone(), advertised.port);
            let opening = RaftMetadata::open(RaftMetadataOptions {
                disk: Arc::clone(&disk),
                dir: settings.broker.data_dir.join("metadata"),
                clock: Arc::new(clock.clone()),
                seed: u64::from_le_bytes(random()),
                member: LogMember { broker: identity.broker, host, port },
                transport: Arc::new(PeerTransport::new(peers.clone())),
                timing: Timing::for_round_trip(settings.cluster.round_trip_max),
                session: settings.cluster.session,
                leader_return: settings.cluster.leader_return,
                clock_offset_max: settings.cluster.clock_offset_max,
            });
            await_task(control.handle().spawn(opening))
        };
        {
            let (disk, dir) = (Arc::clone(&disk), settings.broker.data_dir.clone());
            blocking(move || bootstrap::finish_node_replacement(disk, &dir)).await?;
        }
        let mut metadata = open().await?;
        // The node is not reachable yet, so it cannot vote before it knows whether it lost earlier votes.
        let check = {
            let (peers, metadata, at) = (peers.clone(), metadata.clone(), advertised.clone());
            let (broker, duplicate_timeout) =
                (identity.broker, registration::duplicate_id_timeout(settings.cluster.session));
            let asking = async move {
                metadata.allow_candidacy(false);
                let check =
                    startup_check::check_data_directory(&peers, &metadata, (broker, &at), duplicate_timeout)
                        .await;
                metadata.allow_candidacy(true);
                check
            };
            await_task(control.handle().spawn(asking)).await?
        };
        if check == DirectoryCheck::OlderCopy {
            tracing::warn!(
                "the data directory is an older copy: the broker joins the metadata log as a new node, and its replicas lead \
                 nothing until they have caught up"
            );
            let (seeds, _) = metadata.other_members();
            let closing = metadata.clone();
            // The log is about to be deleted, so an error does not matter.
            drop(await_task(control.handle().spawn(async move { closing.close().await })).await);
            let (disk, dir, stored_epoch) =
                (Arc::clone(&disk), settings.broker.data_dir.clone(), stored_epoch.clone());
            blocking(move || bootstrap::start_node_replacement(disk, &dir, seeds, &stored_epoch)).await?;
            metadata = open().await?;
        }

        let certificates = Arc::new(Certificates {
            tls: tls.clone(),
            clock: clock.clone(),
            member: Arc::new(member.clone()).into(),
            signer: Arc::new(Signer::new(identity.cluster_id.clone(), member.seal_key.clone())),
            metadata: Arc::new(metadata.clone()),
        });
        let (registration, registered) = watch::channel(None);
        let heartbeat = HeartbeatHandle::new();
        let service = Arc::new(Service {
            heartbeat: heartbeat.clone(),
            registration: registered.clone(),
            metadata: metadata.clone(),
            certificates: Arc::clone(&certificates),
            partitions: OnceLock::new(),
            transactions: OnceLock::new(),
            data_dir: settings.broker.data_dir.clone(),
            surveys: Arc::new(elections::LocalSurveys::new()),
        });
        peers.serve(Arc::clone(&service) as _);
        let store =
            Arc::new(MetadataJoinStore { metadata: metadata.clone(), clock: Arc::new(clock.clone()) });
        let secret = settings.cluster.members.as_ref().map(|members| members.secret.clone());
        let gate = JoinServer::new(identity.cluster_id.clone(), member.seal_key.clone(), secret, store);
        let heartbeats = Heartbeats {
            metadata: metadata.clone(),
            peers: peers.clone(),
            interval: settings.cluster.heartbeat,
            session: settings.cluster.session,
            registration: registered,
            clock,
        };
        let view = ClusterView {
            findings: Findings::default(),
            broker: identity.broker,
            metadata: metadata.clone(),
            peers: peers.clone(),
            heartbeat: heartbeat.clone(),
            isolation: watch::Sender::new(None),
            has_checked_isolation: Arc::default(),
        };
        let mut tasks = vec![
            control.handle().spawn(isolation::track_isolation(view.clone())),
            control.handle().spawn(view.clone().check_round_trips(settings.cluster.round_trip_max)),
            control.handle().spawn(broken_links::report_broken_links(view.clone())),
            control.handle().spawn(removal::detect_own_removal(view.clone())),
            control.handle().spawn(elections::run_unclean_elections(view.clone())),
            control.handle().spawn(heartbeat::run(heartbeats, heartbeat.clone())),
            control.handle().spawn(peer_updates::sync_with_metadata(
                metadata.clone(),
                peers.clone(),
                tls.revoked,
            )),
        ];
        if let Some(delay) = settings.cluster.rebuild_after {
            tasks.push(control.handle().spawn(rebuilding::rebuild_lost_replicas(view.clone(), delay)));
        }
        let cluster = Cluster {
            view,
            metadata: metadata.clone(),
            peers,
            gate: Arc::new(gate),
            service,
            heartbeat,
            registration: Registration { metadata: Arc::new(metadata), epoch: registration, stored_epoch },
            certificates,
            tasks,
            control,
        };
        cluster.join_metadata_log(settings, disk, identity).await?;
        Ok(cluster)
    }

    pub(crate) fn is_only_broker(&self, broker: BrokerId) -> bool {
        let (image, quorum) = (self.metadata.image(), self.metadata.quorum());
        // A founder that returns as a new node replays the entries from when its old node was the only voter.
        let is_only_voter = quorum.voters.into_iter().eq([(self.metadata.node_id(), broker)]);
        is_only_voter && image.brokers().all(|known| known.id == broker)
    }

    /// Returns the address advertised to other brokers.
    pub(crate) fn peer_address(&self, settings: &Settings) -> HostPort {
        peer_address(settings, self.peers.address())
    }

    /// Starts serving other brokers' markers and enlistments.
    pub(crate) fn serve_transactions(&self, coordinators: TransactionCoordinators) {
        assert!(self.service.transactions.set(coordinators).is_ok(), "the coordinators are started once");
    }

    /// Starts serving followers, and forwards the shards' requests to other brokers and the controller.
    pub(crate) fn start_replication(
        &self,
        broker: BrokerId,
        partitions: &Partitions,
        outgoing: mpsc::UnboundedReceiver<(usize, Outgoing)>,
    ) {
        let is_first = self.service.partitions.set(partitions.clone()).is_ok();
        assert!(is_first, "the shards are started once");
        self.heartbeat.set_disk_health(Arc::clone(partitions.health()));
        let replicas = ReplicationTask {
            broker,
            metadata: Arc::new(self.metadata.clone()),
            router: partitions.router().clone(),
            dial: Arc::new(self.peers.clone()),
        };
        // The task ends with the shards.
        tokio::spawn(replicas.run(outgoing));
    }

    /// Watches this process's broker epoch; `None` until it has registered.
    pub(crate) fn watch_broker_epoch(&self) -> watch::Receiver<Option<u64>> {
        self.registration.epoch.subscribe()
    }

    /// Watches whether the controller has accepted a heartbeat within the session timeout.
    pub(crate) fn watch_session(&self) -> watch::Receiver<bool> {
        self.heartbeat.watch_session()
    }

    /// Initializes the metadata log or joins it, unless an earlier start has done so.
    async fn join_metadata_log(
        &self,
        settings: &Settings,
        disk: Arc<dyn Disk>,
        identity: &BrokerIdentity,
    ) -> Result<(), ClusterError> {
        let dir = settings.broker.data_dir.clone();
        let seeds = bootstrap::load_seeds(&*disk, &dir)?;
        if seeds.is_empty() {
            if identity.broker == BrokerIdentity::FIRST_BROKER_ID {
                let metadata = self.metadata.clone();
                let founded = await_task(
                    self.control.handle().spawn(async move { metadata.initialize_quorum().await }),
                );
                founded.await.map_err(ClusterError::Refused)?;
            }
            let metadata = self.metadata.clone();
            let leading = async move { metadata.lead_if_only_voter(limits::RAFT_ELECTION_TIME_MAX).await };
            await_task(self.control.handle().spawn(leading)).await;
            return Ok(());
        }
        let members: Vec<_> = seeds
            .into_iter()
            .map(|(broker, address)| LogMember { broker, host: address.host, port: address.port })
            .collect();
        let mut wait_log = WaitLogger::new("the cluster does not answer yet");
        loop {
            let (metadata, seeds) = (self.metadata.clone(), members.clone());
            let asked =
                self.control.handle().spawn(async move { metadata.join(&seeds, WAIT_WARN_INTERVAL).await });
            match await_task(asked).await {
                Ok(()) => break,
                Err(ProposeError::Unavailable { what }) => wait_log.log_wait(&what),
                Err(error) => return Err(ClusterError::Refused(error)),
            }
        }
        bootstrap::delete_seeds(&*disk, &dir)
    }

    /// Registers this process with the controller, with retries, and again whenever the registration is lost.
    pub(crate) async fn register(
        &mut self,
        mut broker: RegisterBroker,
        partitions: &Partitions,
        session: Duration,
    ) -> Result<u64, ClusterError> {
        let (id, duplicate_timeout) = (broker.broker, registration::duplicate_id_timeout(session));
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
        let kept = self.registration.clone().keep_registered(broker, self.heartbeat.clone(), suspects);
        self.tasks.push(self.control.handle().spawn(kept));
        let announced = announcing::announce_feature_level(Arc::new(self.metadata.clone()), id);
        self.tasks.push(self.control.handle().spawn(announced));
        Ok(epoch)
    }

    /// Moves the authority's key from local disk into the metadata, encrypted, if this broker still has it.
    pub(crate) async fn move_ca_key_to_metadata(
        &self,
        settings: &Settings,
        identity: &BrokerIdentity,
        member: &BrokerCredentials,
    ) -> Result<(), ClusterError> {
        let (Some(key_pem), Some(seal_key)) = (member.authority_key_pem.clone(), member.seal_key.clone())
        else {
            return Ok(());
        };
        let path = settings.broker.data_dir.join("tls").join("authority.pem");
        let (pem, cluster_id) = (member.authority_pem.clone(), identity.cluster_id.clone());
        let sealing = move || -> Result<Arc<[u8]>, CertificatesError> {
            let authority = Authority::from_pem(pem, &key_pem)
                .map_err(|error| CertificatesError::Authority { path, what: error.0.to_owned() })?;
            Ok(seal::seal(&authority, &seal_key, &cluster_id).into())
        };
        let sealed = await_task(tokio::task::spawn_blocking(sealing)).await?;
        let mut wait_log = WaitLogger::new("the cluster's authority is not kept yet");
        // A standalone broker may have created a new authority.
        while self.metadata.image().authority().is_none() || self.is_only_broker(identity.broker) {
            match self.metadata.propose(Request::SetAuthority { sealed: Arc::clone(&sealed) }).await {
                Ok(_) => break,
                Err(error @ ProposeError::Refused(_)) => return Err(ClusterError::Refused(error)),
                Err(error) => wait_log.log_wait(&error.to_string()),
            }
        }
        let dir = settings.broker.data_dir.join("tls");
        await_task(tokio::task::spawn_blocking(move || member::delete_authority_key(&dir))).await?;
        Ok(())
    }

    /// Renews due certificates, and starts periodic renewal. `names` are the broker certificate's hosts.
    pub(crate) async fn start_certificate_renewal(
        &mut self,
        settings: &Settings,
        broker: BrokerId,
        names: Vec<String>,
    ) {
        let mut renewing = CertificateRenewal {
            dir: tls_dir(&settings.broker.data_dir),
            broker,
            names,
            external: settings.tls.external.clone(),
            certificates: Arc::clone(&self.certificates),
            peers: self.peers.clone(),
            errors: Vec::new(),
            stored: self.certificates.member.load_full(),
        };
        let epoch = self.registration.epoch.borrow().unwrap_or_default();
        let mut images = self.metadata.changes();
        let is_current = |image: &Arc<Image>| {
            image.broker(broker).is_some_and(|known| known.epoch >= epoch) || image.is_broker_removed(broker)
        };
        if images.wait_for(is_current).await.is_ok() {
            renewing.run_once().await;
            self.tasks.push(self.control.handle().spawn(renewing.run()));
        }
    }

    /// Waits until the controller has unfenced this broker, for at most [`WAIT_WARN_INTERVAL`].
    pub(crate) async fn wait_until_unfenced(&self) {
        if timeout(WAIT_WARN_INTERVAL, self.heartbeat.wait_until_unfenced()).await.is_err() {
            tracing::warn!("the controller has not unfenced this broker yet");
        }
    }
}

/// Binds the peer address. An automatically chosen port is replaced if another process now uses it.
async fn open_peers(
    settings: &Settings,
    disk: &Arc<dyn Disk>,
    opening: impl Fn(SocketAddr) -> Result<Peers, PeersOpenError>,
) -> Result<Peers, ClusterError> {
    let port = PeerPort { disk: Arc::clone(disk), dir: settings.broker.data_dir.clone() };
    let failed = |source| ClusterError::File { path: settings.broker.data_dir.clone(), source };
    let (kept, chosen) = (port.clone(), settings.network.clone());
    let mut listen = blocking(move || kept.address(&chosen)).await.map_err(failed)?;
    let mut attempts_left = if listen == settings.network.peer_listen { 0 } else { PORT_ATTEMPTS_MAX };
    loop {
        match opening(listen) {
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

pub(crate) async fn issue_token(metadata: &dyn Metadata, age: Duration) -> Result<JoinToken, ProposeError> {
    let fingerprint =
        metadata.image().authority().and_then(|sealed| Fingerprint::of_pem(seal::certificate(sealed)?));
    let what = "the cluster has no authority yet".to_owned();
    let fingerprint = fingerprint.ok_or(ProposeError::Unavailable { what })?;
    let token = JoinToken::generate(fingerprint);
    let now = SystemClock::new().now().timestamp;
    let age_ms = i64::try_from(age.as_millis()).unwrap_or(i64::MAX);
    let expires_at = Timestamp(now.0.saturating_add(age_ms));
    metadata.propose(Request::IssueToken { hash: token.hash(), expires_at }).await?;
    Ok(token)
}

/// Rate-limits the log messages of a startup step that is being retried.
struct WaitLogger {
    what: &'static str,
    /// Advice that is logged after `what` once the wait is reported as an error.
    advice: &'static str,
    last_logged: Option<Instant>,
    /// When the wait becomes an error; `None` once that is logged.
    alarm: Option<Instant>,
}

impl WaitLogger {
    const ALARM_AFTER: Duration = Duration::from_secs(30);

    fn new(what: &'static str) -> WaitLogger {
        let advice = "check that the other brokers run and can be reached";
        WaitLogger { what, advice, last_logged: None, alarm: Some(Instant::now() + WaitLogger::ALARM_AFTER) }
    }

    fn log_wait(&mut self, why: &str) {
        if self.alarm.take_if(|at| *at <= Instant::now()).is_some() {
            tracing::error!(why, "{}: {}", self.what, self.advice);
        } else if self.last_logged.is_none_or(|last_logged| last_logged.elapsed() >= WAIT_WARN_INTERVAL) {
            self.last_logged = Some(Instant::now());
            tracing::warn!(why, "{}", self.what);
        }
    }
}

/// Returns the address to advertise to other brokers, given the bound one.
fn peer_address(settings: &Settings, bound: SocketAddr) -> HostPort {
    if let Some(advertised) = &settings.network.peer_advertise {
        return advertised.clone();
    }
    // The host advertised to clients also reaches this machine from other brokers.
    let host = match (bound.ip().is_unspecified(), &settings.network.advertise) {
        (true, Some(advertised)) => advertised.host.clone(),
        _ => crate::config::local_connect_address(bound).host,
    };
    HostPort { host, port: bound.port() }
}

pub(crate) fn tls_dir(data_dir: &Path) -> PathBuf {
    data_dir.join("tls")
}

async fn await_task<T>(task: JoinHandle<T>) -> T {
    task.await.unwrap_or_else(|error| match error.try_into_panic() {
        Ok(panic) => std::panic::resume_unwind(panic),
        Err(_) => panic!("the control runtime outlives the tasks that are awaited"),
    })
}
