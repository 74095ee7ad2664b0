//! Connections and their streams: admits, authenticates, and hands each stream to the handler of its kind.
//!
//! ```text
//! quic.rs, tcp.rs ─► handshake ─► (password) ─► hello ─► streams ─► rpc, produce, consume
//! ```
//! Every resource that an idle client can hold has a deadline or a limit: handshakes, connections, the time to
//! the hello exchange, the time from a stream's first byte to the end of its header. An error ends its stream with a
//! code, never the connection.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use quinn::{ConnectionError, TransportErrorCode};
use quire_handlers::caller::Caller;
use quire_handlers::context::Context;
use quire_handlers::login::{Login, REVOKED_MESSAGE};
use quire_handlers::produce::StreamMode;
use quire_handlers::{audit, join};
use quire_node::net::endpoint::close_code;
use quire_node::slots::{EVICTED_REASON, Slot, Slots};
use quire_node::tls::clients;
use quire_node::tls::refusals::RefusalSlot;
use quire_protocol::stream::{
    ALPN_PASSWORD, ConditionHeader, ConsumeHeader, PREFIX_LEN, PRODUCE_VERSION_CONDITIONAL,
    PRODUCE_VERSION_NUMBERED, PRODUCE_VERSION_TRANSACTIONAL, ProduceHeader, StreamError, StreamKind,
    TransactionHeader,
};
use quire_protocol::{ErrorCode, limits};
use quire_services::audit::{Origin, Protocol};
use quire_shard::error::{RequestError, Result};
use quire_transport::{Connection, RecvStream, SendStream};
use rustls::AlertDescription;
use tokio::time::{Instant, timeout};

use super::session::Session;
use super::{consume, message, password, produce};

/// A revoked client can start nothing new, but gets responses for this long, as it may have revoked itself.
const REVOCATION_GRACE: Duration = Duration::from_millis(500);
/// A client that has unacknowledged responses and sends nothing for this long is considered gone.
const CLIENT_SILENCE_MAX: Duration = Duration::from_secs(1);

/// Serves a connection whose handshake is done, until it ends.
///
/// `address` is the one that completed the handshake. Permissions depend on it, and QUIC reports a later one before it has validated it.
pub(super) async fn serve(
    connection: Connection,
    address: SocketAddr,
    context: Arc<Context>,
    slots: &Arc<Slots>,
) {
    let Some(slot) = slots.admit(address.ip(), Instant::now()) else {
        return reject_as_full(&connection, &context);
    };
    tokio::select! {
        () = serve_connection(connection.clone(), address, context, &slot) => {}
        () = slot.wait_for_eviction() => connection.close(close_code(ErrorCode::Unavailable), EVICTED_REASON.as_bytes()),
    }
}

fn reject_as_full(connection: &Connection, context: &Context) {
    context.metrics.connections_refused.increment(1);
    connection
        .close(close_code(ErrorCode::Unavailable), b"the broker is full: raise network.connections_max");
}

async fn serve_connection(connection: Connection, address: SocketAddr, context: Arc<Context>, slot: &Slot) {
    if context.cluster.is_removed() {
        return close_as_removed(&connection, &context);
    }
    if let Connection::Quic(quic) = &connection
        && clients::is_joining(quic)
    {
        let client = Origin::unknown(address.ip(), Protocol::Native);
        return context.features.joins.serve(quic.clone(), &join::Joiner { context: &context, client }).await;
    }
    let login = match authenticate(&connection, address, &context).await {
        Ok(login) => login,
        // The user may be newer than the metadata of an isolated broker.
        Err(REVOKED_MESSAGE) if !*context.is_alive.borrow() => {
            return connection.close(
                close_code(ErrorCode::Unavailable),
                b"the broker cannot check the certificate: it has no controller",
            );
        }
        Err(password::NO_LOGIN) => {
            return connection.close(close_code(ErrorCode::Unavailable), password::NO_LOGIN.as_bytes());
        }
        Err(why) => {
            context.metrics.handshake_failed(address, why);
            connection.close(close_code(ErrorCode::NotAuthorized), why.as_bytes());
            return;
        }
    };
    if !slot.log_in(&login.principal, Instant::now()) {
        return reject_as_full(&connection, &context);
    }
    tracing::debug!(%address, login.principal, "client connected");
    let _alive = context.connections.enter();
    let _listed = context.features.logins.connections.add(&login, address.ip(), Protocol::Native);
    let _by_transport = match connection {
        Connection::Tcp(_) => context.tcp_connections.enter(),
        Connection::Quic(_) => context.quic_connections.enter(),
    };
    let caller = Caller::new(Arc::clone(&context), login.principal.clone(), address.ip(), Protocol::Native);
    let session = Arc::new(Session::new(caller, login.clone(), connection.clone()));
    tokio::select! {
        () = serve_streams(&session, &connection, slot) => {}
        () = context.cluster.wait_until_removed() => close_as_removed(&connection, &context),
        () = context.wait_for_stranded_requests() => {
            connection.close(close_code(ErrorCode::Unavailable), b"the broker's disk hangs, and other brokers lead its partitions");
        }
        why = login.wait_until_revoked(&context) => {
            tokio::time::sleep(REVOCATION_GRACE).await;
            connection.close(close_code(ErrorCode::NotAuthorized), why.as_bytes());
        }
    }
    session.stop_counting();
    let reason = connection.close_reason().map(tracing::field::display);
    tracing::debug!(%address, reason, "client disconnected");
    session.members.report_closed(&session.caller).await;
}

/// Closes a connection of a removed broker. The code is retriable, so that clients try their other addresses.
fn close_as_removed(connection: &Connection, context: &Context) {
    let why = format!(
        "broker {} was removed from the cluster: use another broker's address",
        context.identity.broker
    );
    connection.close(close_code(ErrorCode::Unavailable), why.as_bytes());
}

async fn authenticate(
    connection: &Connection,
    address: SocketAddr,
    context: &Context,
) -> Result<Login, &'static str> {
    if connection.has_protocol(ALPN_PASSWORD) {
        return Box::pin(password::log_in(connection, address.ip(), context)).await;
    }
    // The handshake requires no certificate, because joining brokers have none yet.
    let chain = connection.peer_certificates();
    let client = Origin::unknown(connection.remote_address().ip(), Protocol::Native);
    match chain.is_empty() && context.settings.tls.anonymous {
        true => Ok(Login::without_credentials(clients::ANONYMOUS)),
        false => Login::by_certificate(context, &client, &chain).await,
    }
}

/// Completes a handshake within its deadline, and records its failure.
pub(super) async fn shake_hands<T>(
    connecting: impl Future<Output = Result<T, ConnectionError>>,
    refusal: RefusalSlot,
    address: SocketAddr,
    context: &Context,
) -> Option<T> {
    let why = match timeout(limits::HELLO_TIME_MAX, connecting).await {
        Ok(Ok(connection)) => return Some(connection),
        // Clients try several addresses in parallel, and abandon the slower ones.
        Ok(Err(ConnectionError::ConnectionClosed(closed)))
            if closed.error_code == TransportErrorCode::APPLICATION_ERROR =>
        {
            return None;
        }
        // Over TCP they just hang up, as do probes of the port.
        Ok(Err(ConnectionError::Reset)) => return None,
        // A client of another protocol does not try to log in.
        Ok(Err(ConnectionError::TransportError(error)))
            if error.code == TransportErrorCode::crypto(AlertDescription::NoApplicationProtocol.into()) =>
        {
            format!("the client does not speak Quire's own protocol: {}", error.reason)
        }
        // QUIC maps the alerts of TLS to these codes.
        Ok(Err(ConnectionError::TransportError(error)))
            if (0x100..0x200).contains(&u64::from(error.code)) =>
        {
            let client = Origin::unknown(address.ip(), Protocol::Native);
            audit::record_failed_handshake(context, &client, refusal.get(), None);
            refusal.get().map_or_else(|| error.to_string(), ToString::to_string)
        }
        Ok(Err(error)) => error.to_string(),
        Err(_) => "it took too long".to_owned(),
    };
    context.metrics.handshake_failed(address, &why);
    None
}

async fn serve_streams(session: &Arc<Session>, connection: &Connection, slot: &Slot) {
    let hello_deadline = tokio::time::sleep(limits::HELLO_TIME_MAX);
    tokio::pin!(hello_deadline);
    loop {
        tokio::select! {
            accepted = connection.accept_stream() => match accepted {
                Ok((send, recv)) => spawn_stream(session, slot, send, recv),
                Err(_) => return,
            },
            () = &mut hello_deadline, if !session.has_hello() => {
                if session.has_hello() { continue }
                connection.close(close_code(ErrorCode::TimedOut), b"hello timed out");
                return;
            }
        }
    }
}

fn spawn_stream(session: &Arc<Session>, slot: &Slot, send: SendStream, recv: RecvStream) {
    let session = Arc::clone(session);
    if let Some(more) = session.permits.on_stream_opened() {
        session.connection.set_streams_max(more);
    }
    let alive = session.caller.context.streams.enter();
    let work = session.has_hello().then(|| slot.mark_busy());
    tokio::spawn(async move {
        serve_stream(&session, send, recv).await;
        session.permits.on_stream_ended();
        drop((alive, work));
    });
}

/// Serves a stream. While the broker stops, also waits until the stream's end is delivered.
async fn serve_stream(session: &Arc<Session>, mut send: SendStream, mut recv: RecvStream) {
    if let Err(error) = dispatch_stream(session, &mut send, &mut recv).await {
        message::fail_stream(&mut send, &mut recv, &error).await;
    }
    send.finish();
    if session.caller.context.stopping.is_requested() {
        // An acknowledgement lost with the connection makes the client resend. Shutdown bounds the wait.
        tokio::select! {
            () = send.stopped() => {}
            () = session.connection.wait_for_silence(CLIENT_SILENCE_MAX) => {}
        }
    }
}

/// Reads a stream's prefix, and calls the handler for its kind.
///
/// Handlers are boxed: thousands of consumers wait for records; each must cost no more than its own future.
async fn dispatch_stream(session: &Arc<Session>, send: &mut SendStream, recv: &mut RecvStream) -> Result<()> {
    let (kind, version) = match timeout(limits::MESSAGE_TIME_MAX, read_stream_kind(recv)).await {
        Ok(Ok(Some(prefix))) => prefix,
        Ok(Ok(None)) => return Ok(()),
        Ok(Err(error)) => return Err(error),
        Err(_) => return Err(message::read_timeout_error("the stream's first bytes")),
    };
    if kind == StreamKind::Rpc {
        Box::pin(super::rpc::serve(session, send, recv)).await;
        return Ok(());
    }
    if !session.has_hello() {
        let message = "the first request of a connection must be hello";
        return Err(RequestError::new(ErrorCode::InvalidRequest, message));
    }
    if session.caller.context.stopping.is_requested() {
        return Err(RequestError::shutting_down());
    }
    // Only after hello: before that, the handshake is the only round trip that the broker has measured.
    session.connection.fit_send_window();
    match kind {
        StreamKind::Produce => {
            let Some(header) = read_produce_header(recv, version).await? else { return Ok(()) };
            let mode = match version {
                PRODUCE_VERSION_CONDITIONAL => Box::pin(read_condition(recv)).await?,
                PRODUCE_VERSION_TRANSACTIONAL => Box::pin(read_transactional_id(recv)).await?,
                _ => Some(StreamMode::Plain),
            };
            let Some(mode) = mode else { return Ok(()) };
            Box::pin(produce::serve(session, header, mode, send, recv)).await
        }
        StreamKind::Replicate => Err(RequestError::new(
            ErrorCode::NotAuthorized,
            "only brokers replicate, over their own connections",
        )),
        StreamKind::Consume | StreamKind::Rpc => match read_consume_header(recv).await? {
            Some(header) => Box::pin(consume::serve(session, header, send, recv)).await,
            None => Ok(()),
        },
    }
}

/// Reads the kind of a new stream; `None` if the stream or its connection is gone.
async fn read_stream_kind(recv: &mut RecvStream) -> Result<Option<(StreamKind, u8)>> {
    let mut prefix = [0; PREFIX_LEN];
    if recv.read_exact(&mut prefix).await.is_err() {
        return Ok(None);
    }
    match StreamKind::with_version(prefix) {
        Ok(prefix) => Ok(Some(prefix)),
        Err(error) => Err(message::malformed_error(&error)),
    }
}

/// Reads the header of a produce stream; `None` if the stream or its connection is gone.
async fn read_produce_header(recv: &mut RecvStream, version: u8) -> Result<Option<ProduceHeader>> {
    let decoded = if version >= PRODUCE_VERSION_NUMBERED {
        message::read_header(recv).await?.map(|header| ProduceHeader::decode_numbered(&header))
    } else {
        message::read_header(recv).await?.map(|header| ProduceHeader::decode(&header))
    };
    decoded.transpose().map_err(|error| message::malformed_error(&error))
}

/// Reads the condition of a produce stream; `None` if the stream or its connection is gone.
async fn read_condition(recv: &mut RecvStream) -> Result<Option<StreamMode>> {
    let Some(header) = message::read_header(recv).await? else { return Ok(None) };
    let header = ConditionHeader::decode(&header).map_err(|error| message::malformed_error(&error))?;
    let mut key = vec![0; header.key_len()];
    let read = timeout(limits::MESSAGE_TIME_MAX, recv.read_exact(&mut key)).await;
    let read = read.map_err(|_| message::read_timeout_error("the condition's key"))?;
    Ok(read.ok().map(|()| StreamMode::Conditional(Box::new(header.with_key(key.into())))))
}

/// Reads the transactional id of a produce stream; `None` if the stream or its connection is gone.
async fn read_transactional_id(recv: &mut RecvStream) -> Result<Option<StreamMode>> {
    let Some(header) = message::read_header(recv).await? else { return Ok(None) };
    let header = TransactionHeader::decode(&header).map_err(|error| message::malformed_error(&error))?;
    let mut id = vec![0; header.id_len()];
    let read = timeout(limits::MESSAGE_TIME_MAX, recv.read_exact(&mut id)).await;
    let Ok(()) = read.map_err(|_| message::read_timeout_error("the transactional id"))? else {
        return Ok(None);
    };
    let id = String::from_utf8(id)
        .map_err(|_| message::malformed_error(&StreamError::Field("transactional id")))?;
    Ok(Some(StreamMode::Transactional(id.into())))
}

/// Reads the header of a consume stream; `None` if the stream or its connection is gone.
async fn read_consume_header(recv: &mut RecvStream) -> Result<Option<ConsumeHeader>> {
    let decoded = message::read_header(recv).await?.map(|header| ConsumeHeader::decode(&header));
    decoded.transpose().map_err(|error| message::malformed_error(&error))
}
