//! Connections between brokers, addressed by broker id and authenticated by mutual TLS.
//!
//! ```text
//!            ┌ control link ─► its own socket and runtime ─┐
//! Peers ─────┤                                             ├─► the other broker's peer address ─► routes
//!            └ data links ───► four sockets for bulk ──────┘
//! ```
//! On Linux, [`data_sockets`] keeps the datagrams of accepted data connections away from the control runtime.
//!
//! A broker sends requests on the connections that it opened, and serves those that it accepted. A *link* is the outgoing connection
//! to one broker in one lane. It connects on demand, one attempt at a time, with exponential backoff. During a backoff, calls fail
//! at once.
//!
//! Every resource that a peer can hold has a limit or a deadline: a certificate proves its identity, not its health.

use quire_protocol::CollectBTree;
use quire_protocol::advice::Sentence;

mod accept;
pub mod append;
mod data_sockets;
mod lane;
mod link;
mod lookup;
mod message;
mod paths;
pub mod port;
mod probe;
mod releases;
mod routes;
#[cfg(test)]
mod tests;
pub mod updates;

use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use quinn::{Endpoint, RecvStream, SendStream};
use quire_base::log_throttle::LogThrottle;
use quire_node::config::HostPort;
use quire_node::net::closable::SocketGuard;
use quire_node::net::endpoint;
use quire_node::net::endpoint::close_code;
use quire_node::net::reset::ResetKey;
use quire_node::net::sockets::Sockets;
use quire_node::tls::clients::BrokerCertificate;
use quire_node::tls::issuers::TlsError;
use quire_node::tls::peers::{PeerTls, RevokedSerials};
use quire_node::tls::trust::Trust;
use quire_protocol::rpc::peer::{self, request, response};
use quire_protocol::stream::StreamKind;
use quire_protocol::sync::lock;
use quire_protocol::{BrokerId, ErrorCode, limits};
use quire_transport::names::Resolver;
use tokio::runtime::Handle;
use tokio::time::{Instant, timeout, timeout_at};

use accept::InboundConnections;
use data_sockets::DataSockets;
use lane::Lane;
use link::Link;
pub use paths::PeerPath;
use paths::{PathSample, PathTotals};
pub use releases::OldBroker;
use releases::OldBrokers;
use routes::Routes;
pub use routes::{RequestKind, failure, request_kind};

pub struct PeersOptions {
    pub broker: BrokerId,
    pub cluster_id: String,
    /// The version that this broker sends in its hello.
    pub version: &'static str,
    /// The UDP address that other brokers connect to.
    pub listen: SocketAddr,
    pub trust: Arc<Trust>,
    /// This broker's certificate, which may be renewed at any time.
    pub certificate: Arc<BrokerCertificate>,
    pub revoked: Arc<RevokedSerials>,
    pub reset_key: ResetKey,
    pub sockets: Sockets,
    /// The runtime that drives control connections.
    pub control: Handle,
}

/// The number of endpoints that outgoing data connections use in turn. One task receives all datagrams of an endpoint, so a follower
/// with a single one could not receive faster than one core.
const DATA_ENDPOINTS: usize = 4;

/// The peer endpoints could not be opened.
#[derive(Debug, thiserror::Error)]
pub enum PeersOpenError {
    /// A socket could not be bound.
    #[error("cannot listen for other brokers on {address}: {source}")]
    Listen {
        /// The address.
        address: SocketAddr,
        /// The I/O error that caused the failure.
        source: io::Error,
    },
    /// The certificates cannot be used.
    #[error(transparent)]
    Tls(#[from] TlsError),
}

/// Why a request to another broker failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PeerError {
    #[error("broker {0} is not known")]
    Unknown(BrokerId),
    /// Connecting failed, so the broker has not seen the request.
    #[error("broker {broker} cannot be reached: {why}")]
    Unreachable { broker: BrokerId, why: String },
    /// No response arrived. The broker may have processed the request.
    #[error("no answer from broker {broker}: {why}")]
    Lost { broker: BrokerId, why: String },
    #[error("broker {broker} answered {code}: {message}")]
    Failed { broker: BrokerId, code: ErrorCode, message: Sentence },
    /// The request exceeds the size limit.
    #[error("a request of {0} bytes exceeds the limit of {max}", max = limits::PEER_MESSAGE_BYTES_MAX)]
    TooLong(usize),
}

impl PeerError {
    /// Whether the broker may have processed the request despite the error.
    pub fn is_outcome_unknown(&self) -> bool {
        match self {
            PeerError::Lost { .. } => true,
            PeerError::Failed { code, .. } => code.is_outcome_unknown(),
            PeerError::Unknown(_) | PeerError::Unreachable { .. } | PeerError::TooLong(_) => false,
        }
    }
}

/// The connections to the other brokers. Cheap to clone.
#[derive(Clone)]
pub struct Peers {
    shared: Arc<PeersInner>,
}

struct PeersInner {
    broker: BrokerId,
    cluster_id: Arc<str>,
    version: &'static str,
    address: SocketAddr,
    /// False on a simulated network, whose addresses the operating system cannot probe.
    has_system_sockets: bool,
    /// Uses a name's last addresses however old they are, because the certificate shows whether an address leads to the broker.
    resolver: Resolver,
    paths: Mutex<PathTotals>,
    control: Handle,
    data: Handle,
    listening: Endpoint,
    control_calls: Endpoint,
    data_calls: Vec<Endpoint>,
    socket: Mutex<Option<SocketGuard>>,
    data_sockets: DataSockets,
    tls: PeerTls,
    links: Mutex<Links>,
    accepted: InboundConnections,
    handshake_log: LogThrottle,
    old_brokers: OldBrokers,
    /// Cleared on close, to break a reference cycle: a handler may hold a [`Peers`].
    routes: Mutex<Routes>,
}

/// Closes the connections and frees the peer address when it is dropped, even if tasks or handlers still hold a [`Peers`].
pub struct PeersGuard(pub Peers);

#[derive(Default)]
struct Links {
    addresses: BTreeMap<BrokerId, HostPort>,
    /// Configured addresses that override the metadata until it agrees with them.
    moved: BTreeMap<BrokerId, HostPort>,
    /// Addresses to try for any broker that fails at its known address.
    candidates: Vec<HostPort>,
    links: BTreeMap<(BrokerId, Lane, usize), Arc<Link>>,
    data_links_created: usize,
}

impl Peers {
    /// Binds the sockets. No connection is accepted before [`Peers::serve`]. Call it on the runtime that must
    /// drive data connections. Fails if an address or the certificates cannot be used.
    pub fn open(options: PeersOptions) -> Result<Peers, PeersOpenError> {
        let tls = PeerTls::new(&options.trust, &options.certificate, &options.revoked)?;
        let listening = |source| PeersOpenError::Listen { address: options.listen, source };
        // An endpoint is driven by the runtime on which it is created.
        let ((endpoint, socket, data_sockets), control_calls) = {
            let _on_control = options.control.enter();
            // Each connection gets its lane's transport settings when it is accepted.
            let server = endpoint::server_config(Arc::clone(&tls.server));
            let listener =
                DataSockets::listen(options.listen, server, options.reset_key.clone(), &options.sockets)
                    .map_err(listening)?;
            let calls =
                endpoint::open_client(options.listen.ip(), options.reset_key.clone(), &options.sockets);
            (listener, calls.map_err(listening)?)
        };
        let data_calls = (0..DATA_ENDPOINTS)
            .map(|_| endpoint::open_client(options.listen.ip(), options.reset_key.clone(), &options.sockets))
            .collect::<Result<_, _>>()
            .map_err(listening)?;
        let shared = PeersInner {
            broker: options.broker,
            cluster_id: options.cluster_id.into(),
            version: options.version,
            address: endpoint.local_addr().map_err(listening)?,
            has_system_sockets: options.sockets == Sockets::default(),
            resolver: Resolver::new(Duration::MAX),
            control: options.control,
            data: Handle::current(),
            listening: endpoint,
            control_calls,
            data_calls,
            socket: Mutex::new(Some(socket)),
            data_sockets,
            tls,
            links: Mutex::default(),
            accepted: InboundConnections::new(),
            paths: Mutex::default(),
            handshake_log: LogThrottle::default(),
            old_brokers: OldBrokers::default(),
            routes: Mutex::default(),
        };
        Ok(Peers { shared: Arc::new(shared) })
    }

    /// Starts accepting connections from other brokers.
    pub fn serve(&self) {
        self.shared.routes().is_serving = true;
        let _on_control = self.shared.control.enter();
        quire_base::threads::spawn_task("accept-peers", accept::accept_all(Arc::clone(&self.shared)));
    }

    /// This broker's id.
    pub fn own_id(&self) -> BrokerId {
        self.shared.broker
    }

    /// The UDP address that other brokers connect to.
    pub fn address(&self) -> SocketAddr {
        self.shared.address
    }

    /// Overrides addresses that are out of date in the metadata.
    pub fn override_addresses(&self, moved: &[(BrokerId, HostPort)]) {
        let mut links = self.shared.links();
        links.addresses.extend(moved.iter().cloned());
        links.moved.extend(moved.iter().cloned());
    }

    /// Sets the addresses to try for a broker that fails at its known address.
    pub fn set_fallback_addresses(&self, candidates: &[HostPort]) {
        self.shared.links().candidates = candidates.to_vec();
    }

    /// The smoothed round trip of each open control connection.
    pub fn round_trips(&self) -> BTreeMap<BrokerId, Duration> {
        let links = self.shared.links();
        let control = links.links.iter().filter(|((_, lane, _), _)| *lane == Lane::Control);
        control
            .filter_map(|((broker, ..), link)| Some((*broker, link.open_connection()?.rtt())))
            .collect_map()
    }

    /// The datagram size and the packet counts of the path to each broker that this one has been connected with.
    pub fn paths(&self) -> BTreeMap<BrokerId, PeerPath> {
        // The lock is taken first, so that concurrent scrapes add their samples in order.
        let mut totals = lock(&self.shared.paths);
        let mut samples = self.shared.accepted.path_samples();
        samples.extend(
            self.shared
                .links()
                .links
                .values()
                .filter_map(|link| Some(PathSample::of(link.broker(), &link.open_connection()?))),
        );
        totals.update(samples)
    }

    /// The brokers that this one currently fails to connect to, each with the reason.
    pub fn unreachable_brokers(&self) -> BTreeMap<BrokerId, String> {
        let links = self.shared.links();
        links
            .links
            .iter()
            .filter_map(|((broker, ..), link)| Some((*broker, link.recent_failure()?)))
            .collect_map()
    }

    /// Returns a broker whose last hello was refused because of its release.
    pub fn old_broker(&self) -> Option<OldBroker> {
        self.shared.old_brokers.first()
    }

    /// Whether the last attempt to open a control connection to the broker has failed, a moment ago.
    pub fn fails_to_reach(&self, broker: BrokerId) -> bool {
        let links = self.shared.links();
        links.links.get(&(broker, Lane::Control, 0)).is_some_and(|link| link.recent_failure().is_some())
    }

    /// Returns once the runtime of the control connections has run a task, or has ended.
    pub async fn ping_control_thread(&self) {
        let _ = self.shared.control.spawn(async {}).await;
    }

    /// Sets a broker's address. A working connection is kept.
    pub fn set_address(&self, broker: BrokerId, address: HostPort) {
        let mut links = self.shared.links();
        if links.moved.get(&broker).is_some_and(|moved| *moved != address) {
            return;
        }
        links.moved.remove(&broker);
        if links.addresses.get(&broker) == Some(&address) {
            return;
        }
        links.addresses.insert(broker, address);
        // Earlier failures were at the old address.
        links.to_broker(broker).for_each(|link| link.retry_now());
    }

    /// Forgets a broker, and ends all connections with it.
    pub fn forget(&self, broker: BrokerId) {
        let mut links = self.shared.links();
        links.addresses.remove(&broker);
        links.to_broker(broker).for_each(|link| link.close(close_code(ErrorCode::NotAuthorized), b"removed"));
        links.links.retain(|(of, _, _), _| *of != broker);
        drop(links);
        self.shared.accepted.close_where(|identity| identity.broker == broker);
    }

    /// Closes the connections whose certificates have been revoked.
    pub(crate) fn close_revoked(&self, revoked: &RevokedSerials) {
        self.shared.accepted.close_where(|identity| revoked.contains(&identity.serial));
        for link in self.shared.links().links.values() {
            link.close_if_revoked(revoked);
        }
    }

    /// Sends a request to a broker, which may be this one, and waits for the response up to `time_limit`. Long messages get more time.
    /// On failure, [`PeerError::is_outcome_unknown`] shows whether it may have been processed.
    pub async fn call(
        &self,
        to: BrokerId,
        request: request::Body,
        time_limit: Duration,
    ) -> Result<response::Body, PeerError> {
        if to == self.shared.broker {
            return self.call_self(request, time_limit).await;
        }
        let link = self.shared.link(to, Lane::Control, 0)?;
        self.call_on(&link, to, request, time_limit).await
    }

    /// Like [`Peers::call`], but on a data connection of its own. These requests grow with the clients' load, and
    /// must neither delay heartbeats nor wait behind replication.
    pub async fn call_for_clients(
        &self,
        to: BrokerId,
        request: request::Body,
        time_limit: Duration,
    ) -> Result<response::Body, PeerError> {
        if to == self.shared.broker {
            return self.call_self(request, time_limit).await;
        }
        let link = self.shared.link(to, Lane::Data, limits::PEER_DATA_CONNECTIONS)?;
        self.call_on(&link, to, request, time_limit).await
    }

    /// Like [`Peers::call`] to another broker, but on a connection of replication, so that heartbeats do not wait behind a long response.
    pub(crate) async fn call_for_frames(
        &self,
        to: BrokerId,
        request: request::Body,
    ) -> Result<response::Body, PeerError> {
        let link = self.shared.link(to, Lane::Data, 0)?;
        self.call_on(&link, to, request, limits::PEER_MESSAGE_TIME_MAX).await
    }

    async fn call_on(
        &self,
        link: &Arc<Link>,
        to: BrokerId,
        request: request::Body,
        time_limit: Duration,
    ) -> Result<response::Body, PeerError> {
        let deadline = Instant::now() + time_limit;
        let bytes = message::encode(&peer::Request { body: Some(request) })?;
        let unreachable = |why: String| PeerError::Unreachable { broker: to, why };
        let opened = timeout_at(deadline, async {
            let connection = link.connection(&self.shared).await?;
            connection.open_bi().await.map_err(|error| unreachable(error.to_string()))
        });
        let (mut send, mut recv) = opened
            .await
            .unwrap_or_else(|_| Err(unreachable("the connection attempt timed out".to_owned())))?;
        let lost = |why: String| PeerError::Lost { broker: to, why };
        match message::exchange_until(deadline, &mut send, &mut recv, bytes).await {
            Ok(Ok(response::Body::Failure(failure))) => {
                let code = failure.error_code();
                Err(PeerError::Failed { broker: to, code, message: failure.sentence() })
            }
            Ok(Ok(reply)) => Ok(reply),
            Ok(Err(why)) => Err(lost(why)),
            Err(_) => {
                // Cancel the request, since the caller has given up.
                let _ = send.reset(close_code(ErrorCode::TimedOut));
                Err(lost(format!("timed out after {time_limit:?}")))
            }
        }
    }

    async fn call_self(
        &self,
        request: request::Body,
        time_limit: Duration,
    ) -> Result<response::Body, PeerError> {
        let broker = self.shared.broker;
        if !self.shared.routes().is_serving {
            return Err(PeerError::Unreachable { broker, why: "it is starting or stopping".to_owned() });
        }
        let lost = |_| PeerError::Lost { broker, why: format!("timed out after {time_limit:?}") };
        match timeout(time_limit, self.shared.respond(broker, request)).await.map_err(lost)? {
            response::Body::Failure(failure) => {
                Err(PeerError::Failed { broker, code: failure.error_code(), message: failure.sentence() })
            }
            reply => Ok(reply),
        }
    }

    /// Opens a data stream. `spread`, such as a shard index, selects the connection, so that streams can run
    /// on different cores. Fails if there is no connection.
    pub async fn open_stream(
        &self,
        to: BrokerId,
        kind: StreamKind,
        spread: usize,
    ) -> Result<(SendStream, RecvStream), PeerError> {
        let link = self.shared.link(to, Lane::Data, spread % limits::PEER_DATA_CONNECTIONS)?;
        let unreachable = |why: String| PeerError::Unreachable { broker: to, why };
        let opening = async {
            let connection = link.connection(&self.shared).await?;
            let (mut send, recv) =
                connection.open_bi().await.map_err(|error| unreachable(error.to_string()))?;
            send.write_all(&kind.prefix()).await.map_err(|error| unreachable(error.to_string()))?;
            Ok((send, recv))
        };
        timeout(limits::PEER_MESSAGE_TIME_MAX, opening)
            .await
            .unwrap_or_else(|_| Err(unreachable("it takes no more streams".to_owned())))
    }

    /// Closes every connection and endpoint, and gives the other brokers time to receive that.
    pub async fn close(&self) {
        self.shared.close_connections();
        let idle = async {
            for endpoint in self.shared.endpoints() {
                endpoint.wait_idle().await;
            }
        };
        // Bounded, because a dead broker never acknowledges the close.
        let _ = timeout(limits::PEER_CONNECT_TIME_MAX, idle).await;
    }
}

impl Drop for PeersGuard {
    fn drop(&mut self) {
        let shared = &self.0.shared;
        shared.close_connections();
        shared.data_sockets.close_all();
        *lock(&shared.socket) = None;
    }
}

impl PeersInner {
    fn endpoints(&self) -> Vec<Endpoint> {
        let fixed = [&self.listening, &self.control_calls].into_iter().chain(&self.data_calls);
        fixed.cloned().chain(self.data_sockets.endpoints()).collect()
    }

    fn close_connections(&self) {
        for endpoint in self.endpoints() {
            endpoint.close(close_code(ErrorCode::ShuttingDown), b"the broker is shutting down");
        }
        *self.routes() = Routes::default();
    }

    fn links(&self) -> MutexGuard<'_, Links> {
        lock(&self.links)
    }

    fn routes(&self) -> MutexGuard<'_, Routes> {
        lock(&self.routes)
    }

    fn link(&self, to: BrokerId, lane: Lane, index: usize) -> Result<Arc<Link>, PeerError> {
        let mut links = self.links();
        if !links.addresses.contains_key(&to) {
            return Err(PeerError::Unknown(to));
        }
        let Links { links, data_links_created, .. } = &mut *links;
        let link = links.entry((to, lane, index)).or_insert_with(|| {
            let endpoint = match lane {
                Lane::Control => &self.control_calls,
                Lane::Data => {
                    *data_links_created += 1;
                    &self.data_calls[*data_links_created % DATA_ENDPOINTS]
                }
            };
            Arc::new(Link::new(to, lane, endpoint.clone()))
        });
        Ok(Arc::clone(link))
    }

    fn address_of(&self, broker: BrokerId) -> Option<HostPort> {
        self.links().addresses.get(&broker).cloned()
    }
}

impl Links {
    fn to_broker(&self, broker: BrokerId) -> impl Iterator<Item = &Arc<Link>> {
        self.links.iter().filter(move |((of, _, _), _)| *of == broker).map(|(_, link)| link)
    }
}

impl fmt::Debug for Peers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Peers").field("broker", &self.shared.broker).finish_non_exhaustive()
    }
}
