//! A running Quire broker, as a library.
//!
//! A broker keeps partitions of append-only logs, and lets clients produce and consume over TCP or QUIC. The `quire`
//! binary runs one from a configuration file; the same one runs inside any process:
//!
//! ```
//! # async fn run() -> Result<(), Box<dyn std::error::Error>> {
//! let dir = tempfile::tempdir()?;
//! let broker = quire_broker::Broker::builder()
//!     .data_dir(dir.path())
//!     .listen("127.0.0.1:0".parse()?)
//!     .start()
//!     .await?;
//! println!("ready in {:?} on {}", broker.ready_in(), broker.address());
//!
//! // Beside the address, a client needs the certificate authority and a certificate that it signed.
//! let credentials = broker.credentials();
//! assert!(credentials.authority_pem.starts_with("-----BEGIN CERTIFICATE-----"));
//!
//! let report = broker.shutdown().await;
//! assert!(report.clean);
//! # Ok(())
//! # }
//! # tokio::runtime::Runtime::new().expect("a runtime").block_on(run()).expect("the example works");
//! ```
//!
//! Brokers in one process share no state, except for the results of name lookups, and each raises the process's limit of open files.
//! Network I/O runs on the tokio runtime that calls [`Builder::start`]; partitions run on the broker's own threads.
//!
//! Items that these pages do not show are not a stable API. They are public for the `quire` binary and the tests.
#![forbid(unsafe_code)]
#![warn(missing_docs)]

#[doc(hidden)]
pub mod kubernetes;

mod http;
mod running;

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use quire_engine::controller::Image;
use quire_engine::controller::image::Acl;
use quire_node::config::KafkaListen;
use quire_node::net::sockets::Sockets;
use quire_node::progress::StartProgress;
use quire_protocol::BrokerId;
use quire_storage::disk::{Disk, OsDisk};
use tokio::sync::watch;

use running::{Handover, Running};

pub use quire_cluster::cluster::ClusterError;
pub use quire_cluster::cluster::join::client::JoinError;
#[doc(inline)]
pub use quire_node::config::{Config, ConfigError, FirstStart, HostPort};
pub use quire_node::identity::DataDirectoryError;
pub use quire_node::shutdown::ShutdownReport;
pub use quire_node::tls::certificates::CertificatesError;
pub use quire_node::tls::issuers::TlsError;
pub use quire_node::tls::token::{Fingerprint, InvalidToken, JoinToken};
pub use quire_peers::peers::PeersOpenError;
#[doc(hidden)]
pub use running::check_tls_files;
pub use running::{ClientCredentials, StartError, TokenError};

/// A running broker.
///
/// [`Broker::shutdown`] stops it gracefully. Dropping it disconnects clients and closes the logs in the
/// background. If the process exits first, the next start recovers more, but loses no acknowledged record.
#[derive(Debug)]
pub struct Broker {
    running: Running,
}

/// The advertised client addresses of a cluster's brokers.
#[derive(Debug, Clone)]
pub struct ClientAddresses {
    changes: watch::Receiver<Arc<Image>>,
}

impl ClientAddresses {
    /// Returns the address of each registered broker, ordered by broker id.
    pub fn now(&self) -> Vec<HostPort> {
        let image = Arc::clone(&self.changes.borrow());
        image.brokers().map(|broker| HostPort { host: broker.host.clone(), port: broker.port }).collect()
    }

    /// Returns the addresses once they differ from `known`; never after the broker has stopped. Cancel-safe.
    pub async fn others_than(&mut self, known: &[HostPort]) -> Vec<HostPort> {
        loop {
            self.changes.mark_unchanged();
            let now = self.now();
            if now != known {
                return now;
            }
            if self.changes.changed().await.is_err() {
                std::future::pending::<()>().await;
            }
        }
    }
}

/// Configures and starts an embedded [`Broker`].
#[derive(Debug, Clone, Default)]
#[must_use = "a builder does nothing until it is started"]
pub struct Builder {
    config: Option<Config>,
    data_dir: Option<PathBuf>,
    listen: Option<SocketAddr>,
    admin: Option<SocketAddr>,
    kafka: Vec<KafkaListen>,
    is_kafka_exposed: bool,
    shards: Option<usize>,
    names: Vec<String>,
    anonymous: bool,
    disk: Option<Arc<dyn Disk>>,
    peer_listen: Option<SocketAddr>,
    first_start: FirstStart,
    rack: String,
    leader_return: Option<Duration>,
    sockets: Sockets,
}

impl Broker {
    /// Returns a builder. By default the broker listens on a free loopback port and has no admin HTTP server.
    pub fn builder() -> Builder {
        Builder::default()
    }

    /// Starts a broker with the directory and the addresses in `config`, and returns once it serves clients.
    ///
    /// # Errors
    /// If the data directory, the certificates or an address cannot be used.
    #[doc(hidden)]
    pub async fn from_config(config: Config) -> Result<Broker, StartError> {
        Broker::from_config_on_disk(config, Arc::new(OsDisk), StartProgress::default()).await
    }

    /// Like [`Broker::from_config`], on the given file system. It reports the startup phase to the clones of `progress`.
    ///
    /// The future is boxed, so that the broker is compiled once with this crate, not with each program using it.
    #[doc(hidden)]
    pub fn from_config_on_disk(
        config: Config,
        disk: Arc<dyn Disk>,
        progress: StartProgress,
    ) -> BoxFuture<'static, Result<Broker, StartError>> {
        Box::pin(async move { Ok(Broker { running: Running::start(config, disk, progress).await? }) })
    }

    /// The address that native clients connect to, over TCP or UDP.
    pub fn address(&self) -> SocketAddr {
        self.running.address()
    }

    /// The TCP address of the admin server, if there is one.
    pub fn admin_address(&self) -> Option<SocketAddr> {
        self.running.admin_address()
    }

    /// The first TCP address that Kafka's clients connect to, if there is one.
    pub fn kafka_address(&self) -> Option<SocketAddr> {
        self.running.kafka_address()
    }

    /// Returns an administrator's credentials. They are stored and renewed in the data directory.
    pub fn credentials(&self) -> ClientCredentials {
        self.running.credentials()
    }

    /// The cluster's id, 32 hexadecimal digits.
    pub fn cluster_id(&self) -> &str {
        self.running.cluster_id()
    }

    /// Returns this broker's id.
    pub fn id(&self) -> BrokerId {
        self.running.id()
    }

    /// Returns the UDP address that other brokers connect to.
    pub fn peer_address(&self) -> SocketAddr {
        self.running.peer_address()
    }

    /// Returns a handle that follows the client addresses of the cluster's brokers.
    pub fn client_addresses(&self) -> ClientAddresses {
        ClientAddresses { changes: self.running.changes() }
    }

    /// Creates a token with which one broker can join this cluster within `age`.
    ///
    /// # Errors
    /// If the cluster cannot store the token now.
    pub async fn join_token(&self, age: Duration) -> Result<JoinToken, TokenError> {
        self.running.join_token(age).await
    }

    /// Returns how long startup took.
    pub fn ready_in(&self) -> Duration {
        self.running.ready_in()
    }

    /// Waits until the metadata log fails, and returns the reason. The broker then receives no more metadata
    /// updates: restart it. Cancel-safe.
    pub async fn failed(&self) -> String {
        self.running.wait_for_failure().await
    }

    /// Rejects new requests, finishes accepted ones, notifies clients, and closes all logs. Its addresses are then free.
    pub async fn shutdown(self) -> ShutdownReport {
        let stopped: BoxFuture<'static, ShutdownReport> =
            Box::pin(self.running.shutdown(Handover::Leaderships));
        stopped.await
    }

    /// As [`Broker::shutdown`], but keeps its leaderships. Use it when all brokers of a cluster stop together: a handover would
    /// wait for brokers that are stopping too.
    pub async fn shutdown_without_handover(self) -> ShutdownReport {
        let stopped: BoxFuture<'static, ShutdownReport> = Box::pin(self.running.shutdown(Handover::Nothing));
        stopped.await
    }
}

impl Builder {
    /// Starts from these settings instead of the defaults; later calls override them. The data directory, the addresses to listen
    /// on and the first start are not taken from `config`.
    pub fn config(mut self, config: Config) -> Builder {
        self.names.clone_from(&config.tls.names);
        self.anonymous = config.tls.anonymous;
        self.rack.clone_from(&config.broker.rack);
        self.config = Some(config);
        self
    }

    /// Sets the data directory, which is created if needed. Required.
    pub fn data_dir(mut self, dir: impl Into<PathBuf>) -> Builder {
        self.data_dir = Some(dir.into());
        self
    }

    /// The address that native clients connect to, over TCP or UDP; port 0 picks a free one. Default: a free loopback port.
    pub fn listen(mut self, address: SocketAddr) -> Builder {
        self.listen = Some(address);
        self
    }

    /// The TCP address of the admin server. Beyond loopback, it admits every client. Default: none.
    pub fn admin(mut self, address: Option<SocketAddr>) -> Builder {
        self.admin = address;
        self
    }

    /// The TCP address for Kafka clients, without encryption; port 0 picks a free one. Every client is an
    /// administrator, so it must be on loopback. On Linux, only this process's account and root can connect. Default: none.
    pub fn kafka(mut self, address: Option<SocketAddr>) -> Builder {
        self.kafka =
            Vec::from_iter(address.map(|address| KafkaListen::new("kafka", address, Acl::ADMINISTRATOR)));
        self
    }

    /// Like [`Builder::kafka`], but the broker starts without the listener if the address is in use.
    pub fn kafka_if_free(mut self, address: SocketAddr) -> Builder {
        self.kafka =
            vec![KafkaListen { is_optional: true, ..KafkaListen::new("kafka", address, Acl::ADMINISTRATOR) }];
        self
    }

    /// Adds or replaces the Kafka listener with this name. It has no encryption, and every client is an
    /// administrator. Clients are directed to `advertise`, and to listeners of that name on other brokers.
    pub fn kafka_listener(mut self, name: &str, address: SocketAddr, advertise: Option<HostPort>) -> Builder {
        self.kafka.retain(|listener| listener.name != name);
        self.kafka.push(KafkaListen { advertise, ..KafkaListen::new(name, address, Acl::ADMINISTRATOR) });
        self
    }

    /// Lets every account of this machine connect to the Kafka listeners on loopback, as an administrator. Default: `false`.
    pub fn expose_kafka(mut self, is_exposed: bool) -> Builder {
        self.is_kafka_exposed = is_exposed;
        self
    }

    /// The number of threads that own partitions. Default: one per core.
    pub fn shards(mut self, shards: usize) -> Builder {
        self.shards = Some(shards);
        self
    }

    /// Host names and addresses in the broker's certificate, beside `localhost` and loopback.
    pub fn names(mut self, names: impl IntoIterator<Item = String>) -> Builder {
        self.names = names.into_iter().collect();
        self
    }

    /// Accepts clients without a certificate. They get the permissions of `anonymous` and of all users.
    pub fn anonymous(mut self, anonymous: bool) -> Builder {
        self.anonymous = anonymous;
        self
    }

    /// The file system for logs and metadata. Default: the operating system's, where certificates always are.
    pub fn disk(mut self, disk: Arc<dyn Disk>) -> Builder {
        self.disk = Some(disk);
        self
    }

    /// The UDP address that other brokers connect to; port 0 picks a free one. Default: a loopback port that
    /// is free at the first start.
    pub fn peer_listen(mut self, address: SocketAddr) -> Builder {
        self.peer_listen = Some(address);
        self
    }

    /// Whether a broker with a new data directory founds or joins a cluster. Default: a one-broker cluster,
    /// which others can join.
    pub fn first_start(mut self, first_start: FirstStart) -> Builder {
        self.first_start = first_start;
        self
    }

    /// The broker's rack. Replicas are spread across racks, and consumers may prefer one. Default: none.
    pub fn rack(mut self, rack: impl Into<String>) -> Builder {
        self.rack = rack.into();
        self
    }

    /// The delay before a returned broker gets its preferred leaderships back. It applies while this broker
    /// is the active controller. Default: a minute.
    pub fn leader_return(mut self, rest: Duration) -> Builder {
        self.leader_return = Some(rest);
        self
    }

    /// The source of UDP sockets, for tests with a simulated network. Default: the operating system.
    #[doc(hidden)]
    pub fn sockets(mut self, sockets: Sockets) -> Builder {
        self.sockets = sockets;
        self
    }

    /// Starts the broker, and returns once it serves clients.
    ///
    /// # Errors
    /// If no data directory was given, or it, the certificates or an address cannot be used.
    pub async fn start(self) -> Result<Broker, StartError> {
        let data_dir = self.data_dir.ok_or(StartError::NoDataDirectory)?;
        let mut config = self.config.unwrap_or_else(|| {
            let mut config = Config::new(&data_dir);
            // No initial rebalance delay on a developer's machine.
            config.kafka.group_delay = Duration::ZERO;
            config
        });
        config.broker.data_dir = data_dir;
        config.network.listen = self.listen.unwrap_or(SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 0));
        config.network.sockets = self.sockets;
        config.admin_listen = self.admin;
        config.kafka.listen = self.kafka;
        for listen in &mut config.kafka.listen {
            listen.is_private = listen.address.ip().is_loopback() && !self.is_kafka_exposed;
        }
        config.broker.shards = self.shards.unwrap_or(config.broker.shards).max(1);
        config.tls.names = self.names;
        config.tls.anonymous = self.anonymous;
        let loopback = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 0);
        config.network.peer_listen = self.peer_listen.unwrap_or(loopback);
        config.cluster.first_start = self.first_start;
        config.broker.rack = self.rack;
        config.cluster.leader_return = self.leader_return.or(config.cluster.leader_return);
        Broker::from_config_on_disk(
            config,
            self.disk.unwrap_or_else(|| Arc::new(OsDisk)),
            StartProgress::default(),
        )
        .await
    }
}
