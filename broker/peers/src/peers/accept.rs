//! Accepts connections from other brokers, negotiates the version, and dispatches their requests.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use prost::Message;
use quinn::{Connection, Endpoint, Incoming, RecvStream, SendStream, ServerConfig, VarInt};
use quire_base::tasks::spawn;
use quire_node::net::endpoint::close_code;
use quire_node::tls::peers::PeerIdentity;
use quire_protocol::replicate::FEATURE_LOWEST_TIMESTAMPS;
use quire_protocol::rpc::PROTOCOL_VERSION;
use quire_protocol::rpc::peer::{self, Failure, HelloRequest, HelloResponse, request, response};
use quire_protocol::stream::{PREFIX_LEN, StreamKind};
use quire_protocol::sync::lock;
use quire_protocol::{BrokerId, ErrorCode, limits};
use tokio::sync::Semaphore;
use tokio::time::timeout;

use super::data_sockets::Route;
use super::lane::Lane;
use super::paths::PathSample;
use super::{PeersInner, failure, message};

pub(super) struct InboundConnections {
    connections: Mutex<BTreeMap<u64, (PeerIdentity, Connection)>>,
    next: AtomicU64,
}

/// A guard that removes a connection from [`InboundConnections`] when dropped.
struct ConnectionGuard<'a> {
    accepted: &'a InboundConnections,
    number: u64,
}

impl InboundConnections {
    pub(super) fn new() -> InboundConnections {
        InboundConnections { connections: Mutex::default(), next: AtomicU64::new(0) }
    }

    /// Registers a connection; `None` if the limit per broker or the total limit is reached.
    fn register(&self, identity: &PeerIdentity, connection: &Connection) -> Option<ConnectionGuard<'_>> {
        let mut connections = self.lock();
        let of_one = connections.values().filter(|(other, _)| other.broker == identity.broker).count();
        if of_one >= limits::CONNECTIONS_PER_PEER_MAX || connections.len() >= limits::PEER_CONNECTIONS_MAX {
            return None;
        }
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        connections.insert(number, (identity.clone(), connection.clone()));
        Some(ConnectionGuard { accepted: self, number })
    }

    pub(super) fn close_where(&self, is_meant: impl Fn(&PeerIdentity) -> bool) {
        for (identity, connection) in self.lock().values() {
            if is_meant(identity) {
                connection.close(
                    close_code(ErrorCode::NotAuthorized),
                    b"the broker was removed, or its certificate was revoked",
                );
            }
        }
    }

    pub(super) fn path_samples(&self) -> Vec<PathSample> {
        self.lock()
            .values()
            .map(|(identity, connection)| PathSample::of(identity.broker, connection))
            .collect()
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<u64, (PeerIdentity, Connection)>> {
        lock(&self.connections)
    }
}

impl Drop for ConnectionGuard<'_> {
    fn drop(&mut self) {
        self.accepted.lock().remove(&self.number);
    }
}

/// Accepts connections on all sockets of the peer port.
#[derive(Clone)]
struct Acceptor {
    shared: Arc<PeersInner>,
    server: Arc<ServerConfig>,
    handshakes: Arc<Semaphore>,
}

/// Accepts until the endpoint is closed. Runs on the control runtime.
pub(super) async fn accept_all(shared: Arc<PeersInner>) {
    let server = Arc::new(super::endpoint::server_config(Arc::clone(&shared.tls.server)));
    let acceptor = Acceptor { shared, server, handshakes: Arc::new(Semaphore::new(limits::HANDSHAKES_MAX)) };
    while let Some(incoming) = acceptor.shared.listening.accept().await {
        let is_data = Lane::from_connection_id(&incoming.orig_dst_cid()) == Lane::Data;
        if is_data && incoming.may_retry() && acceptor.move_to_own_socket(&incoming) {
            let _ = incoming.retry();
        } else {
            acceptor.accept(incoming);
        }
    }
}

impl Acceptor {
    /// Returns whether the caller's next packets will arrive at a socket of its own.
    fn move_to_own_socket(&self, incoming: &Incoming) -> bool {
        let _on_data = self.shared.data.enter();
        match self.shared.data_sockets.route(self.shared.address, incoming) {
            Route::Listening => false,
            Route::Existing => true,
            Route::New(endpoint) => {
                spawn(self.clone().accept_while_used(endpoint, incoming.remote_address()));
                true
            }
        }
    }

    /// Accepts on a caller's own socket, and closes the socket once it has no connections.
    async fn accept_while_used(self, endpoint: Endpoint, caller: SocketAddr) {
        loop {
            match timeout(limits::PEER_DATA_IDLE_TIME_MAX, endpoint.accept()).await {
                Ok(Some(incoming)) => self.accept(incoming),
                // The broker is stopping, and closes the socket after the connections.
                Ok(None) => return,
                Err(_) if endpoint.open_connections() == 0 => return self.shared.data_sockets.close(caller),
                Err(_) => {}
            }
        }
    }

    fn accept(&self, incoming: Incoming) {
        let Ok(handshake) = Arc::clone(&self.handshakes).try_acquire_owned() else {
            return incoming.ignore();
        };
        // Under load, validate the address with a QUIC retry, so that a spoofed one costs only this packet.
        if self.handshakes.available_permits() < limits::HANDSHAKES_MAX / 2 && incoming.may_retry() {
            let _ = incoming.retry();
            return;
        }

        let lane = Lane::from_connection_id(&incoming.orig_dst_cid());
        let runtime = match lane {
            Lane::Control => &self.shared.control,
            Lane::Data => &self.shared.data,
        };
        let Acceptor { shared, server, .. } = self.clone();
        runtime.spawn(async move {
            let Some(connection) = handshake_with(&shared, incoming, &server, lane).await else { return };
            drop(handshake);
            serve(&shared, lane, connection).await;
        });
    }
}

async fn handshake_with(
    shared: &PeersInner,
    incoming: Incoming,
    server: &ServerConfig,
    lane: Lane,
) -> Option<Connection> {
    let address = incoming.remote_address();
    // Allow one stream at first, for the hello exchange.
    let connecting = super::endpoint::accept(incoming, server, lane.transport_config(address, 1))?;
    let why = match timeout(limits::PEER_MESSAGE_TIME_MAX, connecting).await {
        Ok(Ok(connection)) => return Some(connection),
        Ok(Err(error)) => error.to_string(),
        Err(_) => "it took too long".to_owned(),
    };
    if let Some(not_logged) = shared.handshake_log.try_log() {
        tracing::info!(%address, why, not_logged, "a broker's handshake failed");
    }
    None
}

async fn serve(shared: &Arc<PeersInner>, lane: Lane, connection: Connection) {
    let address = connection.remote_address();
    let Some(identity) = PeerIdentity::of_connection(&connection) else {
        return connection.close(close_code(ErrorCode::NotAuthorized), b"no broker's certificate");
    };
    let from = identity.broker;
    if from == shared.broker {
        tracing::error!(
            %address,
            "another broker runs as broker {}: a data directory must not be copied and started twice",
            from.0
        );
        return connection.close(close_code(ErrorCode::NotAuthorized), b"I am that broker");
    }
    let Some(_entry) = shared.accepted.register(&identity, &connection) else {
        tracing::warn!(%address, broker = from.0, "refused a broker's connection: it has too many");
        return connection.close(close_code(ErrorCode::LimitExceeded), b"too many connections");
    };
    quire_transport::fit_send_window(&connection);
    let greeted =
        timeout(limits::PEER_MESSAGE_TIME_MAX, exchange_hello(shared, from, lane, &connection)).await;
    let features = match greeted.unwrap_or_else(|_| Err("hello timed out".to_owned())) {
        Ok(features) => features,
        Err(why) => {
            tracing::info!(%address, broker = from.0, why, "a broker's connection was refused");
            return connection.close(close_code(ErrorCode::InvalidRequest), b"the hello exchange failed");
        }
    };
    connection.set_max_concurrent_bi_streams(VarInt::from_u32(lane.streams_max()));
    tracing::debug!(%address, broker = from.0, ?lane, "a broker connected");
    let memory = Arc::new(Semaphore::new(limits::PEER_CONNECTION_BYTES));
    while let Ok((send, recv)) = connection.accept_bi().await {
        let shared = Arc::clone(shared);
        let memory = Arc::clone(&memory);
        spawn(async move { serve_stream(&shared, from, features, lane, &memory, send, recv).await });
    }
    tracing::debug!(%address, broker = from.0, ?lane, "a broker disconnected");
}

/// Runs the hello exchange, and returns the caller's features. A rejected caller gets the reason, and time to read it.
async fn exchange_hello(
    shared: &PeersInner,
    from: BrokerId,
    lane: Lane,
    connection: &Connection,
) -> Result<u64, String> {
    let (mut send, mut recv) = connection.accept_bi().await.map_err(|error| error.to_string())?;
    expect_kind(&mut recv, StreamKind::Rpc).await?;
    let length = message::read_length(&mut recv, limits::HELLO_BYTES_MAX).await?;
    let bytes = message::read_body(&mut recv, length).await?;
    let request = peer::Request::decode(bytes).map_err(|error| error.to_string())?;
    let Some(request::Body::Hello(hello)) = request.body else {
        return Err("it did not say hello".to_owned());
    };
    let checked = check_hello(shared, from, lane, &hello);
    let body = match &checked {
        Ok(()) => response::Body::Hello(HelloResponse {
            version: PROTOCOL_VERSION,
            features: FEATURE_LOWEST_TIMESTAMPS,
            cluster_id: shared.cluster_id.to_string(),
            broker_id: shared.broker.0,
            software_version: shared.version.to_owned(),
        }),
        Err(failure) => response::Body::Failure(failure.clone()),
    };
    let response = message::encode_response(&peer::Response { body: Some(body) });
    send.write_all(&response).await.map_err(|error| error.to_string())?;
    let _ = send.finish();
    let Err(failure) = checked else { return Ok(hello.features) };
    let _ = send.stopped().await;
    Err(failure.message)
}

fn check_hello(shared: &PeersInner, from: BrokerId, lane: Lane, hello: &HelloRequest) -> Result<(), Failure> {
    if hello.cluster_id != *shared.cluster_id {
        let message =
            format!("this is cluster {}, the caller belongs to {}", shared.cluster_id, hello.cluster_id);
        return Err(Failure::new(ErrorCode::InvalidRequest, message));
    }
    if hello.version_min > PROTOCOL_VERSION || hello.version_max < PROTOCOL_VERSION {
        let message = format!(
            "this broker speaks version {PROTOCOL_VERSION} of the protocol between brokers, the caller {} to {}",
            hello.version_min, hello.version_max
        );
        return Err(Failure::new(ErrorCode::UnsupportedVersion, message));
    }
    if let Err(old) = shared.old_brokers.check(from, &hello.software_version) {
        return Err(Failure::new(ErrorCode::UnsupportedVersion, old.to_string()));
    }
    if hello.lane != lane.number() {
        return Err(Failure::new(ErrorCode::InvalidRequest, "the connection was made for another lane"));
    }
    Ok(())
}

async fn expect_kind(recv: &mut RecvStream, expected: StreamKind) -> Result<(), String> {
    match read_kind(recv).await? {
        kind if kind == expected => Ok(()),
        kind => Err(format!("a {kind:?} stream where {expected:?} was expected")),
    }
}

async fn read_kind(recv: &mut RecvStream) -> Result<StreamKind, String> {
    let mut prefix = [0; PREFIX_LEN];
    recv.read_exact(&mut prefix).await.map_err(|error| error.to_string())?;
    StreamKind::from_prefix(prefix).map_err(|error| error.to_string())
}

async fn serve_request(
    shared: &PeersInner,
    from: BrokerId,
    memory: &Semaphore,
    mut send: SendStream,
    mut recv: RecvStream,
) {
    let body = match read_request(memory, &mut recv).await {
        Ok(request) => tokio::select! {
            body = shared.respond(from, request) => body,
            // The caller has cancelled the request.
            _ = send.stopped() => return,
        },
        Err(why) => failure(ErrorCode::InvalidRequest, why),
    };
    let bytes = message::encode_response(&limit_response_size(body));
    match timeout(limits::PEER_MESSAGE_TIME_MAX + message::transfer_time(bytes.len()), send.write_all(&bytes))
        .await
    {
        Ok(Ok(())) => drop(send.finish()),
        // Reset the stream, so that a partial response is not mistaken for a complete one.
        _ => drop(send.reset(close_code(ErrorCode::TimedOut))),
    }
}

async fn read_request(memory: &Semaphore, recv: &mut RecvStream) -> Result<request::Body, String> {
    let late = |_| "the request did not come in time";
    let length = message::read_length(recv, limits::PEER_MESSAGE_BYTES_MAX);
    let length = timeout(limits::PEER_MESSAGE_TIME_MAX, length).await.map_err(late)??;
    let receiving = timeout(limits::PEER_MESSAGE_TIME_MAX + message::transfer_time(length), async {
        let _memory = memory.acquire_many(length as u32).await.map_err(|error| error.to_string())?;
        message::read_body(recv, length).await
    });
    let bytes = receiving.await.map_err(late)??;
    let request = peer::Request::decode(bytes).map_err(|error| error.to_string())?;
    match request.body {
        Some(request::Body::Hello(_)) => Err("hello was already sent".to_owned()),
        Some(body) => Ok(body),
        None => Err("the request asks for nothing this broker knows".to_owned()),
    }
}

fn limit_response_size(body: response::Body) -> peer::Response {
    let response = peer::Response { body: Some(body) };
    match response.encoded_len() {
        length if length <= limits::PEER_MESSAGE_BYTES_MAX => response,
        length => {
            let message = format!("the answer has {length} bytes");
            let failure = Failure::new(ErrorCode::LimitExceeded, message);
            peer::Response { body: Some(response::Body::Failure(failure)) }
        }
    }
}

async fn serve_stream(
    shared: &PeersInner,
    from: BrokerId,
    features: u64,
    lane: Lane,
    memory: &Semaphore,
    mut send: SendStream,
    mut recv: RecvStream,
) {
    let code = match timeout(limits::PEER_MESSAGE_TIME_MAX, read_kind(&mut recv)).await {
        Ok(Ok(StreamKind::Rpc)) => return serve_request(shared, from, memory, send, recv).await,
        Ok(Ok(StreamKind::Replicate)) if lane == Lane::Data => {
            let handler = shared.routes().replicate.clone();
            match handler {
                Some(handler) => return handler(from, features, send, recv).await,
                None => ErrorCode::Unavailable,
            }
        }
        _ => ErrorCode::InvalidRequest,
    };
    let _ = recv.stop(close_code(code));
    let _ = send.reset(close_code(code));
}
