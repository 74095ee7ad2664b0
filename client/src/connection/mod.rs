//! One connection to each broker, opened on demand and reopened when it is lost.
//!
//! Each [`BrokerLink`] has a circuit breaker: during the backoff after a failed attempt, callers get the last error
//! at once.

pub(crate) mod answers;
mod borrowed;
pub(crate) mod connector;
mod fallback;
pub(crate) mod health;
mod renewal;
mod staggered;
pub(crate) mod streams;
pub(crate) mod throttle;

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use futures_util::future::{BoxFuture, select_ok};
use prost::Message;
use quinn::ConnectionError;
use quire_protocol::rpc::PROTOCOL_VERSION;
use quire_protocol::rpc::control::{self, HelloResponse, request, response};
use quire_protocol::stream::{PASSWORD_REVOKED, StreamKind};
use quire_protocol::sync::lock;
use quire_protocol::{BrokerId, ErrorCode, limits, release};
use quire_transport::{RecvStream, SendStream, names};
use tokio::runtime::Handle;
use tokio::time::timeout;

use crate::advice;
use crate::config::{Address, ClientConfig, Transport};
use crate::connection::connector::{ConnectError, ConnectionInfo, Connector};
use crate::connection::streams::{StreamPermit, StreamPool};
use crate::error::Error;
use crate::profile::Profile;
use crate::retry::{Jitter, Retry};
use borrowed::{Lender, ProgramConnections};
use throttle::{HeldUntil, InFlightLimit};

/// How long a new client looks for another broker if the first one has lost the controller.
const HEALTHY_BROKER_SEARCH_TIME: Duration = Duration::from_millis(500);

/// The longest pause before the heartbeat thread connects again, because a member that has lost its connection has only its grace.
const HEARTBEAT_RECONNECT_PAUSE_MAX: Duration = Duration::from_millis(200);

/// An established connection whose hello exchange is done.
#[derive(Debug)]
pub(crate) struct Connection {
    wire: quire_transport::Connection,
    address: Arc<str>,
    config: Arc<ClientConfig>,
    pub(crate) greeting: HelloResponse,
    /// The pool of streams that all partitions on this connection share.
    pub(crate) streams: Arc<StreamPool>,
    /// The state of the produce quota, which all streams of a connection share.
    pub(crate) held_until: HeldUntil,
    pub(crate) in_flight: InFlightLimit,
}

impl Connection {
    /// Sends a request and waits for the response. `what` names the request in errors.
    ///
    /// This future is boxed, like others that many requests share, because each crate that awaits an async function compiles it again.
    pub(crate) fn rpc(
        &self,
        what: &'static str,
        body: request::Body,
    ) -> BoxFuture<'_, Result<response::Body, Error>> {
        Box::pin(async move {
            let after = self.config.request_timeout;
            match timeout(after, send_request(&self.wire, &self.address, body)).await {
                Ok(answer) => answer,
                Err(_) => Err(Error::TimedOut { address: self.address.to_string(), what, after }),
            }
        })
    }

    /// Checks that the broker still serves this connection. A hello needs no permission, and waits for no disk.
    pub(crate) async fn ping(&self) -> Result<(), Error> {
        let hello = control::HelloRequest { renews_certificate: false, ..renewal::hello(&self.config) };
        self.rpc("hello", request::Body::Hello(hello)).await.map(drop)
    }

    /// Acquires a permit for a consume stream.
    ///
    /// # Errors
    /// If this connection's consumers have as many as they may.
    pub(crate) async fn acquire_consume_permit(&self) -> Result<StreamPermit, Error> {
        let permit = self.streams.acquire_for_consume().await;
        permit.map_err(|limit| Error::TooManyPartitions { address: self.address.to_string(), limit })
    }

    /// Opens a stream. The caller writes the stream kind.
    pub(crate) async fn open(&self) -> Result<(SendStream, RecvStream), Error> {
        self.wire.open_stream().await.map_err(|error| self.lost_error(&error))
    }

    pub(crate) fn lost_error(&self, error: &ConnectionError) -> Error {
        connection_error(&self.address, error)
    }

    pub(crate) fn protocol_error(&self, why: impl ToString) -> Error {
        Error::Protocol { address: self.address.to_string(), why: why.to_string() }
    }

    /// Returns the error for a stream that ended without its last message.
    pub(crate) fn stream_lost_error(&self, why: impl ToString) -> Error {
        stream_lost_error(&self.wire, &self.address, why.to_string())
    }

    /// Reads the next response of a stream that carries several.
    pub(crate) async fn read_response(&self, receive: &mut RecvStream) -> Result<response::Body, Error> {
        read_response(&self.wire, &self.address, receive).await
    }

    pub(crate) fn broker_id(&self) -> BrokerId {
        BrokerId(self.greeting.broker_id)
    }

    pub(crate) fn transport(&self) -> Transport {
        match self.wire {
            quire_transport::Connection::Quic(_) => Transport::Quic,
            quire_transport::Connection::Tcp(_) => Transport::Tcp,
        }
    }

    pub(crate) fn info(&self) -> ConnectionInfo {
        ConnectionInfo {
            cluster_id: self.greeting.cluster_id.clone(),
            principal: self.greeting.principal.clone(),
            broker: self.broker_id(),
            transport: self.transport(),
            has_lost_controller: self.greeting.has_lost_controller,
        }
    }

    /// Closes the connection. Its requests fail with a retriable error, and the next request connects again.
    pub(crate) fn close(&self) {
        self.wire.close(quinn::VarInt::from_u32(0), b"closed");
    }

    pub(crate) async fn closed(&self) {
        self.wire.closed().await;
    }

    fn is_open(&self) -> bool {
        self.wire.close_reason().is_none()
    }
}

/// The connection to one broker address, and its circuit breaker.
#[derive(Debug)]
pub(crate) struct BrokerLink {
    address: Address,
    connector: Arc<Connector>,
    config: Arc<ClientConfig>,
    current: Mutex<Option<Arc<Connection>>>,
    circuit: tokio::sync::Mutex<CircuitBreaker>,
    lender: Arc<Lender>,
}

#[derive(Debug)]
struct CircuitBreaker {
    retry: Retry,
    /// When the last attempt failed, and why.
    last_failure: Option<(Instant, Error)>,
}

impl BrokerLink {
    fn new(
        address: Address,
        connector: Arc<Connector>,
        config: Arc<ClientConfig>,
        lender: Arc<Lender>,
    ) -> BrokerLink {
        let mut backoff = config.backoff;
        if lender.lends_to_heartbeats() {
            backoff.longest = backoff.longest.min(HEARTBEAT_RECONNECT_PAUSE_MAX);
        }
        let retry = Retry::new(backoff, Jitter::from_entropy());
        let circuit = tokio::sync::Mutex::new(CircuitBreaker { retry, last_failure: None });
        BrokerLink { address, connector, config, current: Mutex::new(None), circuit, lender }
    }

    /// Whether the last connection of this link reached `broker`.
    fn is_to_broker(&self, broker: BrokerId) -> bool {
        lock(&self.current).as_ref().is_some_and(|current| current.broker_id() == broker)
    }

    /// Returns the open connection, or connects.
    ///
    /// # Errors
    /// If connecting fails. While the circuit is open, returns the error that opened it.
    pub(crate) fn connection(&self) -> BoxFuture<'_, Result<Arc<Connection>, Error>> {
        Box::pin(async move {
            if let Some(connection) = self.open_connection() {
                return Ok(connection);
            }
            let called_at = Instant::now();
            let mut circuit = self.circuit.lock().await;
            if let Some(connection) = self.open_connection() {
                return Ok(connection);
            }
            // Callers share the failure of an attempt that they have waited for, so that their timeouts do not add up.
            if let Some((failed_at, failure)) = &circuit.last_failure
                && (*failed_at > called_at || circuit.retry.pause_until(Instant::now()).is_some())
            {
                return Err(failure.clone());
            }
            let (connected, is_own) = match self.establish().await {
                Err(refusal) if refusal.code() == Some(ErrorCode::LimitExceeded) => {
                    (self.lender.borrow(self, refusal).await, false)
                }
                established => (established.map(Arc::new), true),
            };
            match connected {
                Ok(connection) => {
                    circuit.retry.succeeded();
                    *lock(&self.current) = Some(Arc::clone(&connection));
                    // Release the lock first, because an application's callback may use this link.
                    drop(circuit);
                    if is_own {
                        renewal::start_renewal(&connection, &self.connector).await;
                    }
                    Ok(connection)
                }
                Err(error) => {
                    circuit.retry.failed(Instant::now());
                    circuit.last_failure = Some((Instant::now(), error.clone()));
                    Err(error)
                }
            }
        })
    }

    pub(crate) fn open_connection(&self) -> Option<Arc<Connection>> {
        lock(&self.current).clone().filter(|connection| connection.is_open())
    }

    /// Resolves the host and tries its addresses side by side.
    /// Boxed, so that the futures of requests stay small and their types shallow.
    fn establish(&self) -> BoxFuture<'_, Result<Connection, Error>> {
        Box::pin(async move {
            self.connector.reload_profile(&self.config).await;

            let unreachable = |why: String| Error::Unreachable { address: self.address.to_string(), why };
            let resolved = names::resolve(&self.address.host, self.address.port).await;
            let remotes = resolved.map_err(|error| unreachable(error.to_string()))?;
            let attempts = remotes.into_iter().map(|remote| self.establish_at(remote));
            // A broker that rejects the client does so at each of its addresses.
            let first = staggered::first_success(attempts.collect(), |error| !error.is_unreachable()).await;
            let connection = first.unwrap_or_else(|| Err(unreachable("the name has no address".into())))?;

            self.connector.check_cluster(&self.address, &connection.info())?;
            Ok(connection)
        })
    }

    async fn establish_at(&self, remote: std::net::SocketAddr) -> Result<Connection, Error> {
        let address: Arc<str> = self.address.to_string().into();
        let after = self.config.connect_timeout;
        let started = Instant::now();
        let connect = |transport| {
            let connected = self.connector.connect(transport, &self.address, remote);
            let address = &address;
            async move { connected.await.map_err(|error| connect_error(address, error)) }
        };
        let login = self.connector.profile().login().cloned();
        let head_start = if self.lender.lends_to_heartbeats() {
            fallback::HEARTBEAT_HEAD_START
        } else {
            fallback::HEAD_START
        };
        let wire =
            fallback::first_connection(self.connector.transports(), head_start, connect, &address, after)
                .await?;
        // The broker verifies the client certificate after the client's handshake, so it rejects here.
        let hello = timeout(after.saturating_sub(started.elapsed()), async {
            if let Some(login) = login {
                send_request(&wire, &address, request::Body::Login(login)).await?;
            }
            send_request(&wire, &address, renewal::hello_request(&self.config)).await
        });
        let no_answer = |_| Error::Unreachable {
            address: address.to_string(),
            why: format!("no answer within {after:?}"),
        };
        let greeting = match hello.await.map_err(no_answer)?? {
            response::Body::Hello(greeting) => greeting,
            _ => {
                return Err(Error::Protocol {
                    address: address.to_string(),
                    why: "no hello came back".into(),
                });
            }
        };
        if greeting.version != PROTOCOL_VERSION {
            let why = format!("it chose version {}, which was not offered", greeting.version);
            return Err(Error::Protocol { address: address.to_string(), why });
        }
        if release::is_too_old(&greeting.broker_version) {
            let message = format!(
                "the broker at {address} runs Quire {}, and this client needs {} or later: upgrade the brokers first, \
                 by stopping all of them and starting them with the new binary",
                greeting.broker_version,
                release::OLDEST_SUPPORTED
            );
            return Err(Error::broker(ErrorCode::UnsupportedVersion, message));
        }
        tracing::debug!(%address, broker = greeting.broker_id, principal = greeting.principal, "connected");
        wire.fit_send_window();
        let config = Arc::clone(&self.config);
        let streams = StreamPool::new(&self.config);
        let (held_until, in_flight) = Default::default();
        Ok(Connection { wire, address, config, greeting, streams, held_until, in_flight })
    }
}

/// Which brokers get a request that any broker can serve.
#[derive(Debug, Clone, Copy)]
pub(crate) enum BrokerChoice<'a> {
    /// Any broker; the listed brokers only if no other responds soon.
    OthersFirst(&'a [BrokerId]),
    /// Any broker but this one.
    Others(BrokerId),
}

#[derive(Debug)]
pub(crate) struct Brokers {
    connector: Arc<Connector>,
    config: Arc<ClientConfig>,
    /// The brokers of the profile that the client was built with; never empty.
    bootstrap: Vec<Arc<BrokerLink>>,
    links: Mutex<HashMap<Address, Arc<BrokerLink>>>,
    /// Shared with the heartbeat thread, which may start after the profile's brokers have failed.
    addresses: Arc<Mutex<HashMap<BrokerId, Address>>>,
    /// The link that last served a request for any broker.
    answered: Mutex<Option<Arc<BrokerLink>>>,
    lender: Arc<Lender>,
}

impl Brokers {
    /// # Panics
    /// If there is no address: the caller has read at least one.
    pub(crate) fn new(bootstrap: Vec<Address>, connector: Connector, config: ClientConfig) -> Brokers {
        assert!(!bootstrap.is_empty(), "a profile names a broker");
        Brokers::with_links(
            bootstrap,
            connector,
            Arc::new(config.clamped()),
            Lender::HeartbeatThread(Mutex::default()),
        )
    }

    /// Returns the same brokers without any connection, for the heartbeat thread. `runtime` drives the connections of `self`.
    pub(crate) fn with_own_connections(self: &Arc<Self>, runtime: Handle) -> Arc<Brokers> {
        let bootstrap = self.bootstrap.iter().map(|link| link.address.clone()).collect();
        let connector = self.connector.with_own_sockets(&self.config);
        let lender = Lender::Program(ProgramConnections::new(self, runtime));
        let brokers = Brokers::with_links(bootstrap, connector, Arc::clone(&self.config), lender);
        let brokers = Arc::new(Brokers { addresses: Arc::clone(&self.addresses), ..brokers });

        if let Lender::HeartbeatThread(lent) = &*self.lender {
            *lock(lent) = Arc::downgrade(&brokers);
        }
        brokers
    }

    fn with_links(
        bootstrap: Vec<Address>,
        connector: Connector,
        config: Arc<ClientConfig>,
        lender: Lender,
    ) -> Brokers {
        let mut brokers = Brokers {
            connector: Arc::new(connector),
            config,
            bootstrap: Vec::new(),
            links: Mutex::default(),
            addresses: Arc::default(),
            answered: Mutex::default(),
            lender: Arc::new(lender),
        };
        brokers.bootstrap = bootstrap.into_iter().map(|address| brokers.find_or_add_link(address)).collect();
        brokers
    }

    /// Returns the profile with the newest certificate.
    pub(crate) fn profile(&self) -> Profile {
        self.connector.profile()
    }

    pub(crate) fn first_connection(&self) -> Option<&ConnectionInfo> {
        self.connector.first_connection()
    }

    pub(crate) fn config(&self) -> &ClientConfig {
        &self.config
    }

    /// The first connection of a client. A broker that has lost the controller is the last choice, because it may be cut off.
    pub(crate) async fn connect(&self) -> Result<Arc<Connection>, Error> {
        let attempts = self.bootstrap.iter().map(|link| link.connection()).collect();
        // Each further broker would record the same wrong password in the audit log.
        let is_final: fn(&Error) -> bool = match self.profile().login() {
            Some(_) => |error| error.code() == Some(ErrorCode::NotAuthorized),
            None => |_| false,
        };
        let first = staggered::first_success(attempts, is_final).await.expect("a profile names a broker")?;
        if !first.greeting.has_lost_controller {
            return Ok(first);
        }
        let with_controller = self.bootstrap.iter().map(|link| {
            Box::pin(async move {
                link.connection().await.ok().filter(|it| !it.greeting.has_lost_controller).ok_or(())
            })
        });
        match timeout(HEALTHY_BROKER_SEARCH_TIME, select_ok(with_controller)).await {
            Ok(Ok((better, _))) => Ok(better),
            _ => Ok(first),
        }
    }

    /// Returns a connection for a request that must not be sent twice. An open connection may lead to a dead
    /// broker, so with several brokers this probes first.
    pub(crate) fn any_connection(&self) -> BoxFuture<'_, Result<Arc<Connection>, Error>> {
        Box::pin(async move {
            let has_no_choice = self.profile_links().len() == 1 && self.known_count() <= 1;
            if has_no_choice
                && let Some(open) = self.candidates().iter().find_map(|link| link.open_connection())
            {
                return Ok(open);
            }
            let body = request::Body::DescribeCluster(control::DescribeClusterRequest {});
            Ok(self.request_any("describe cluster", body).await?.1)
        })
    }

    /// Sends an idempotent request to any broker, and to the next if that one is slow or unreachable. Returns
    /// the first response.
    pub(crate) async fn request_any(
        &self,
        what: &'static str,
        body: request::Body,
    ) -> Result<(response::Body, Arc<Connection>), Error> {
        self.request_among(BrokerChoice::OthersFirst(&[]), what, body).await
    }

    /// Sends a request to the brokers that `target` allows, to the next when one fails or is slow, and returns the
    /// first response. Several brokers may receive the request, so it must be safe to repeat.
    pub(crate) fn request_among<'a>(
        &'a self,
        target: BrokerChoice<'a>,
        what: &'static str,
        body: request::Body,
    ) -> BoxFuture<'a, Result<(response::Body, Arc<Connection>), Error>> {
        Box::pin(async move {
            let body = &body;
            let attempts = self.candidates_among(target).into_iter().map(|link| async move {
                let connection = link.connection().await?;
                let answer = connection.rpc(what, body.clone()).await?;
                Ok((answer, connection, link))
            });
            let first = staggered::first_response(attempts.collect()).await;
            let (answer, connection, link) = first.ok_or_else(no_other_broker_error)??;
            *lock(&self.answered) = Some(link);
            Ok((answer, connection))
        })
    }

    fn candidates_among(&self, target: BrokerChoice<'_>) -> Vec<Arc<BrokerLink>> {
        let mut candidates = self.candidates();
        let addresses = lock(&self.addresses);
        let is = |link: &BrokerLink, id: &BrokerId| {
            link.is_to_broker(*id) || addresses.get(id) == Some(&link.address)
        };
        match target {
            // The sort is stable, so brokers that rank equally keep their order.
            BrokerChoice::OthersFirst(last) => {
                candidates.sort_by_key(|link| last.iter().any(|id| is(link, id)))
            }
            BrokerChoice::Others(id) => candidates.retain(|link| !is(link, &id)),
        }
        candidates
    }

    /// Returns all known brokers, those most likely to respond first.
    fn candidates(&self) -> Vec<Arc<BrokerLink>> {
        let mut candidates: Vec<Arc<BrokerLink>> = lock(&self.answered).clone().into_iter().collect();
        candidates.extend(self.profile_links());
        let known: Vec<_> = lock(&self.addresses).values().cloned().collect();
        candidates.extend(known.into_iter().map(|address| self.find_or_add_link(address)));
        let mut seen = Vec::new();
        candidates.retain(|link| {
            let is_new = !seen.contains(&Arc::as_ptr(link));
            seen.push(Arc::as_ptr(link));
            is_new
        });
        // The sort is stable, so brokers that rank equally keep their order.
        candidates.sort_by_cached_key(|link| {
            let has_lost_controller = link.open_connection().map(|it| it.greeting.has_lost_controller);
            (has_lost_controller.is_none(), has_lost_controller)
        });
        candidates
    }

    /// Returns the brokers of the current profile.
    fn profile_links(&self) -> Vec<Arc<BrokerLink>> {
        match self.connector.reloaded_addresses() {
            Some(addresses) => addresses.into_iter().map(|address| self.find_or_add_link(address)).collect(),
            None => self.bootstrap.clone(),
        }
    }

    fn find_or_add_link(&self, address: Address) -> Arc<BrokerLink> {
        let new = |address: Address| {
            Arc::new(BrokerLink::new(
                address,
                Arc::clone(&self.connector),
                Arc::clone(&self.config),
                Arc::clone(&self.lender),
            ))
        };
        Arc::clone(lock(&self.links).entry(address.clone()).or_insert_with(|| new(address)))
    }

    /// Returns a connection to this broker; `None` if its address is not known.
    pub(crate) async fn broker(&self, id: BrokerId) -> Option<Result<Arc<Connection>, Error>> {
        Some(self.link_to(id)?.connection().await)
    }

    /// Waits for the name lookup that a connection to this broker needs, so that a timeout that starts afterwards does not include it.
    pub(crate) async fn wait_for_lookup(&self, id: BrokerId) {
        if let Some(link) = self.link_to(id)
            && link.open_connection().is_none()
        {
            names::wait_for_lookup(&link.address.host).await;
        }
    }

    /// Returns `None` if the broker's address is not known.
    pub(crate) fn link_to(&self, id: BrokerId) -> Option<Arc<BrokerLink>> {
        // Prefers the profile's address: the advertised one may be unreachable from here.
        if let Some(link) = self.profile_links().into_iter().find(|link| link.is_to_broker(id)) {
            return Some(link);
        }
        let address = lock(&self.addresses).get(&id).cloned()?;
        Some(self.find_or_add_link(address))
    }

    /// Returns the number of brokers whose address the cluster has advertised.
    pub(crate) fn known_count(&self) -> usize {
        lock(&self.addresses).len()
    }

    pub(crate) fn update_addresses(&self, brokers: &[control::Broker]) {
        let mut addresses = lock(&self.addresses);
        addresses.clear();
        for broker in brokers {
            if let Ok(port) = u16::try_from(broker.port) {
                addresses.insert(BrokerId(broker.id), Address { host: broker.host.clone(), port });
            }
        }
    }

    pub(crate) fn close(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            self.connector.close().await;
        })
    }
}

fn no_other_broker_error() -> Error {
    Error::Unreachable { address: "any other address".into(), why: "none is known".into() }
}

/// One request and its response on a stream of their own.
async fn send_request(
    wire: &quire_transport::Connection,
    address: &str,
    body: request::Body,
) -> Result<response::Body, Error> {
    let bytes = encode_request(&StreamKind::Rpc.prefix(), body)?;

    let (mut send, mut receive) = wire.open_stream().await.map_err(|e| connection_error(address, &e))?;
    send.write_all(&bytes).await.map_err(|e| stream_lost_error(wire, address, e.to_string()))?;
    send.finish();
    read_response(wire, address, &mut receive).await
}

/// Returns `prefix`, followed by the request with its length.
pub(crate) fn encode_request(prefix: &[u8], body: request::Body) -> Result<Vec<u8>, Error> {
    let request = control::Request { body: Some(body) };
    let length = request.encoded_len();
    if length > limits::RPC_BYTES_MAX {
        return Err(Error::InvalidRequest(format!(
            "the request takes {length} bytes, at most {} are allowed",
            limits::RPC_BYTES_MAX
        )));
    }

    let mut bytes = Vec::with_capacity(prefix.len() + 4 + length);
    bytes.extend_from_slice(prefix);
    bytes.extend_from_slice(&(length as u32).to_le_bytes());
    bytes.extend_from_slice(&request.encode_to_vec());
    Ok(bytes)
}

async fn read_response(
    wire: &quire_transport::Connection,
    address: &str,
    receive: &mut RecvStream,
) -> Result<response::Body, Error> {
    let lost = |why: String| stream_lost_error(wire, address, why);
    let protocol = |why: String| Error::Protocol { address: address.to_owned(), why };

    let mut length = [0; 4];
    receive.read_exact(&mut length).await.map_err(|e| lost(e.to_string()))?;
    let length = u32::from_le_bytes(length) as usize;
    if length > limits::RPC_BYTES_MAX {
        return Err(protocol(format!("it announced an answer of {length} bytes")));
    }
    let mut bytes = vec![0; length];
    receive.read_exact(&mut bytes).await.map_err(|e| lost(e.to_string()))?;
    match control::Response::decode(bytes.as_slice()).map_err(|e| protocol(e.to_string()))?.body {
        Some(response::Body::Error(error)) => Err(broker_error(&error, "")),
        Some(body) => Ok(body),
        None => Err(protocol("its answer is empty".into())),
    }
}

fn stream_lost_error(wire: &quire_transport::Connection, address: &str, why: String) -> Error {
    match wire.close_reason() {
        Some(reason) => connection_error(address, &reason),
        None => Error::ConnectionLost { address: address.to_owned(), why },
    }
}

pub(crate) fn broker_error(error: &control::Error, suggestion: &str) -> Error {
    let suggestion = (!suggestion.is_empty()).then(|| suggestion.to_owned());
    let code = error.error_code();
    Error::Broker {
        code,
        message: advice::of_error(code, error.message.clone(), error.advice.as_ref()),
        suggestion,
    }
}

fn connect_error(address: &str, error: ConnectError) -> Error {
    let address = address.to_owned();
    match error {
        ConnectError::Socket(error) => Error::System { what: "opening a UDP socket", why: error.to_string() },
        ConnectError::Unreachable(why) => Error::Unreachable { address, why },
        ConnectError::NothingListens => Error::Unreachable { address, why: "nothing listens there".into() },
        ConnectError::Handshake(ConnectionError::TimedOut) => {
            Error::Unreachable { address, why: "no answer".into() }
        }
        ConnectError::Handshake(error) => connection_error(&address, &error),
    }
}

/// TLS alerts travel as QUIC error codes from 0x100 on.
const TLS_ALERT_CODES: std::ops::RangeInclusive<u64> = 0x100..=0x1ff;
/// The alert of a peer that speaks another protocol: its ALPN has nothing in common with ours.
const ALERT_NO_APPLICATION_PROTOCOL: u64 = 0x100 + 120;
/// The start of rustls's message for a valid certificate with the wrong name.
const WRONG_NAME_MESSAGE: &str = "certificate not valid for name ";
/// QUIC's code for a server that accepts no connections.
const CONNECTION_REFUSED: u64 = 0x2;

fn connection_error(address: &str, error: &ConnectionError) -> Error {
    let address = address.to_owned();
    let (code, reason, by_broker) = match error {
        ConnectionError::TransportError(error) => (u64::from(error.code), error.reason.clone(), false),
        ConnectionError::ConnectionClosed(close) => {
            (u64::from(close.error_code), String::from_utf8_lossy(&close.reason).into_owned(), true)
        }
        ConnectionError::ApplicationClosed(close) => return broker_close_error(address, close),
        ConnectionError::VersionMismatch => {
            return Error::Protocol { address, why: "it speaks another version of QUIC".into() };
        }
        ConnectionError::TimedOut => {
            return Error::ConnectionLost { address, why: "it timed out".into() };
        }
        other => return Error::ConnectionLost { address, why: other.to_string() },
    };
    match code {
        ALERT_NO_APPLICATION_PROTOCOL => Error::Protocol { address, why: "it does not speak quire/1".into() },
        code if TLS_ALERT_CODES.contains(&code) => {
            let alert = alert_meaning((code - TLS_ALERT_CODES.start()) as u8);
            let who = match by_broker {
                true => "the broker refused this client's certificate",
                false => "the broker's certificate is not one the profile trusts",
            };
            let reason = if reason.is_empty() { alert.to_owned() } else { reason };
            if !by_broker && let Some(why) = reason.split_once(WRONG_NAME_MESSAGE).map(|(_, names)| names) {
                return Error::CertificateName { address, why: why.to_owned() };
            }
            Error::CertificateRefused { address, why: format!("{who}: {reason}") }
        }
        CONNECTION_REFUSED => Error::Unreachable { address, why: "it accepts no more connections".into() },
        _ => Error::ConnectionLost { address, why: error.to_string() },
    }
}

/// Maps the broker's close code, which is an [`ErrorCode`] number, to an error.
fn broker_close_error(address: String, close: &quinn::ApplicationClose) -> Error {
    let reason = String::from_utf8_lossy(&close.reason).into_owned();
    let code = u16::try_from(close.error_code.into_inner()).ok().and_then(ErrorCode::from_number);
    match code {
        Some(code @ ErrorCode::NotAuthorized) if reason == PASSWORD_REVOKED => {
            Error::Broker { code, message: reason, suggestion: None }
        }
        // Unauthorized requests get an error response, so this close means a wrong or missing certificate.
        Some(ErrorCode::NotAuthorized) => {
            let why = format!("the broker refused this client's certificate: {reason}");
            Error::CertificateRefused { address, why }
        }
        Some(code) => Error::broker(code, reason),
        None => Error::ConnectionLost { address, why: format!("closed by the broker: {reason}") },
    }
}

fn alert_meaning(alert: u8) -> &'static str {
    match alert {
        42 => "bad certificate",
        43 => "unsupported certificate",
        44 => "revoked certificate",
        45 => "expired certificate",
        46 => "unknown certificate",
        48 => "signed by an unknown authority",
        49 => "access denied",
        51 => "its signature is wrong",
        116 => "it needs a certificate",
        _ => "the TLS handshake failed",
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;
    use crate::profile::Profile;

    /// Links to brokers 1, 2 and 3; the profile names the first.
    fn three_brokers() -> Brokers {
        let key = rcgen::KeyPair::generate().expect("a key");
        let certificate = rcgen::CertificateParams::default().self_signed(&key).expect("self-signed").pem();
        let profile = Profile::new("localhost").authority_pem(&certificate);
        let connector = Connector::new(&profile, &ClientConfig::default()).expect("a usable profile");
        let bootstrap = Address::parse_list("broker-1:9440").expect("an address");
        let brokers = Brokers::new(bootstrap, connector, ClientConfig::default());
        let known = (1..=3).map(|id| control::Broker {
            id,
            host: format!("broker-{id}"),
            port: 9440,
            ..Default::default()
        });
        brokers.update_addresses(&known.collect::<Vec<_>>());
        brokers
    }

    #[test]
    fn target_orders_or_excludes_brokers() {
        let brokers = three_brokers();
        let asked = |target| -> Vec<u32> {
            let candidates = brokers.candidates_among(target);
            let number = |link: &Arc<BrokerLink>| link.address.host.strip_prefix("broker-")?.parse().ok();
            candidates.iter().filter_map(number).collect()
        };
        assert_eq!(asked(BrokerChoice::OthersFirst(&[]))[0], 1, "the profile's");
        assert_eq!(asked(BrokerChoice::OthersFirst(&[BrokerId(1)]))[2], 1);
        assert_eq!(asked(BrokerChoice::OthersFirst(&[BrokerId(1), BrokerId(3)]))[0], 2);
        let mut others = asked(BrokerChoice::Others(BrokerId(1)));
        others.sort_unstable();
        assert_eq!(others, [2, 3]);
    }

    fn error_for_close_code(code: u64) -> Error {
        let close = quinn::ConnectionClose {
            error_code: quinn::TransportErrorCode::crypto((code & 0xff) as u8),
            frame_type: None,
            reason: bytes::Bytes::new(),
        };
        connection_error("a:1", &ConnectionError::ConnectionClosed(close))
    }

    #[test]
    fn certificate_protocol_and_timeout_errors_differ() {
        let refused = error_for_close_code(0x100 + 48);
        assert_matches!(refused, Error::CertificateRefused { .. }, "{refused}");
        assert!(refused.to_string().contains("unknown authority") && !refused.is_retriable(), "{refused}");
        assert_matches!(error_for_close_code(0x100 + 120), Error::Protocol { .. });
        let gone = connection_error("a:1", &ConnectionError::TimedOut);
        assert!(gone.is_unreachable() && gone.is_retriable(), "{gone}");
    }

    #[test]
    fn close_code_maps_to_an_error() {
        let closed = |code: ErrorCode, reason: &'static str| {
            let close = quinn::ApplicationClose {
                error_code: quinn::VarInt::from_u32(code.number().into()),
                reason: bytes::Bytes::from_static(reason.as_bytes()),
            };
            connection_error("a:1", &ConnectionError::ApplicationClosed(close))
        };
        let error = closed(ErrorCode::ShuttingDown, "the broker is shutting down");
        assert_eq!(error.code(), Some(ErrorCode::ShuttingDown));
        assert!(error.is_retriable());
        let error = closed(ErrorCode::NotAuthorized, "the certificate is revoked");
        assert!(matches!(error, Error::CertificateRefused { .. }) && !error.is_retriable(), "{error}");
        assert!(error.to_string().ends_with("the certificate is revoked"), "{error}");
    }
}
