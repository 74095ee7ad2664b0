//! Authenticates an accepted socket: TLS, then SASL, as the listener requires.

use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;

use futures_util::FutureExt;
use quire_base::tcp::detect_dead_peer;
use quire_handlers::audit::record_failed_handshake;
use quire_handlers::context::Context;
use quire_handlers::login::Login;
use quire_node::config::KafkaSecurity;
use quire_node::slots::{EVICTED_REASON, Slot};
use quire_node::tls::peers::parse_broker_name;
use quire_node::tls::refusals::{NO_CERTIFICATE, RefusalSlot};
use quire_node::tls::tcp;
use quire_protocol::command;
use quire_protocol::limits;
use quire_services::audit::{Origin, Protocol};
use quire_transport::AdaptiveTcpStream;
use quire_transport::PollOnWake;
use rustls::AlertDescription::{BadCertificate, CertificateUnknown, UnknownCA};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout};
use tokio_rustls::{TlsAcceptor, TlsStream};

use super::client::{Client, ListenerState};
use super::frames::CloseReason;
use super::oauthbearer::TokenSession;
use super::{connection, sasl};

const TLS_HELLO_BYTE: u8 = 0x16;
/// A shorter request takes one system call and not three. Longer bodies bypass the buffer, and TLS has its own.
const READ_BUFFER_BYTES: usize = 2048;

pub(super) const LISTENER_FULL_REASON: &str =
    "the listener is full: raise kafka.connections_max, or the limit of open files";

const BROKER_NOT_TRUSTED: &str = "the client refused the broker's certificate: let it trust the authority, and connect by a name in \
    that certificate";

/// A connection, with or without TLS.
pub(super) trait Stream: AsyncRead + AsyncWrite + Send + Unpin {
    fn socket(&self) -> &TcpStream;
}

impl Stream for BufReader<AdaptiveTcpStream> {
    fn socket(&self) -> &TcpStream {
        self.get_ref().get_ref()
    }
}

impl Stream for TlsStream<AdaptiveTcpStream> {
    fn socket(&self) -> &TcpStream {
        self.get_ref().0.get_ref()
    }
}

struct AuthenticatedStream {
    stream: Box<dyn Stream>,
    login: Login,
    session: Option<TokenSession>,
    /// The host name or address that the client connected to.
    host: String,
}

/// Serves a client until it disconnects, its login is revoked or its token ends, or the broker stops or is removed.
pub(super) async fn serve(
    socket: TcpStream,
    address: SocketAddr,
    slot: Slot,
    listener: Arc<ListenerState>,
    context: Arc<Context>,
) {
    let name = &listener.listen.name;
    let evicted = pin!(slot.wait_for_eviction());
    let ended = tokio::select! {
        biased;
        () = PollOnWake::new(evicted) => Err(CloseReason::rejected(EVICTED_REASON)),
        ended = log_in_and_serve(socket, address, &slot, &listener, &context) => ended,
    };
    match ended {
        Ok(()) | Err(CloseReason::Gone) => {
            tracing::debug!(%address, listener = name, "Kafka client disconnected")
        }
        Err(CloseReason::Rejected(why)) => listener.log_rejection(address, &why),
    }
}

async fn log_in_and_serve(
    socket: TcpStream,
    address: SocketAddr,
    slot: &Slot,
    listener: &Arc<ListenerState>,
    context: &Arc<Context>,
) -> Result<(), CloseReason> {
    // Kafka's clients try another broker when a connection closes.
    if context.cluster.is_removed() {
        return Ok(());
    }
    #[cfg(target_os = "linux")]
    if listener.listen.is_private {
        check_account(&socket, address).await?;
    }
    let mut stopping = context.stopping.clone();
    // Boxed, to keep the future of an idle connection small.
    let authenticating = timeout(limits::HELLO_TIME_MAX, Box::pin(authenticate(socket, listener, context)));
    let authenticated = tokio::select! {
        authenticated = authenticating => authenticated.unwrap_or_else(|_| Err(CloseReason::rejected("the client did not log in in time"))),
        () = stopping.wait_for_stop() => return Ok(()),
    };
    if let Err(CloseReason::Rejected(why)) = &authenticated {
        context.metrics.handshake_failed(address, &format!("Kafka listener {}: {why}", listener.listen.name));
        return Ok(());
    }
    let AuthenticatedStream { mut stream, login, session, host } = authenticated?;
    if !slot.log_in(&login.principal, Instant::now()) {
        context.metrics.connections_refused.increment(1);
        return Err(CloseReason::rejected(LISTENER_FULL_REASON));
    }
    tracing::debug!(%address, principal = login.principal, "Kafka client connected");
    let _listed = context.features.logins.connections.add(&login, address.ip(), Protocol::Kafka);
    let client =
        Client::new(Arc::clone(context), Arc::clone(listener), login.principal.clone(), address, host);
    let stranded = context.wait_for_stranded_requests();
    let closing = pin!(async {
        tokio::select! {
            () = TokenSession::wait_until_ended(session.as_ref()) => {
                // This is no rejection: Java's client renews a session only when it has a request to send.
                tracing::debug!(%address, principal = login.principal, "the client's token has ended");
                Ok(())
            }
            () = context.cluster.wait_until_removed() => Ok(()),
            () = client.wait_for_close_deadline() => Ok(()),
            () = stranded => Ok(()),
            why = login.wait_until_revoked(context) => Err(CloseReason::rejected(why)),
        }
    });
    let ended = tokio::select! {
        biased;
        // These rare events are polled only when one of them fires, and not for each request.
        ended = PollOnWake::new(closing) => ended,
        ended = connection::serve(&mut stream, &client, slot, session.as_ref()) => ended,
    };
    // Send TLS's close_notify, if that needs no waiting.
    let _ = stream.shutdown().now_or_never();
    ended
}

/// Admits the accounts that can also read the data directory: the broker's, and root.
#[cfg(target_os = "linux")]
async fn check_account(socket: &TcpStream, client: SocketAddr) -> Result<(), CloseReason> {
    let server = socket.local_addr().map_err(|_| CloseReason::Gone)?;
    let connection = quire_base::socket_owner::Connection { client, server };
    let why = match quire_base::tasks::blocking(move || connection.client_user_id()).await {
        Ok(Some(user)) if user == 0 || user == rustix::process::geteuid().as_raw() => return Ok(()),
        Ok(Some(user)) => format!("the client runs under another account (uid {user})"),
        // A probe of the port has disconnected already.
        Ok(None) if socket.peek(&mut [0]).now_or_never().is_some_and(|read| !matches!(read, Ok(1))) => {
            return Err(CloseReason::Gone);
        }
        Ok(None) => "no process of this machine has the client's socket".to_owned(),
        Err(error) => format!("the client's account is unknown ({error})"),
    };
    Err(CloseReason::rejected(format!(
        "{why}, and this port admits only the broker's account and root; with --expose, everybody who reaches it is an administrator"
    )))
}

async fn authenticate(
    socket: TcpStream,
    listener: &ListenerState,
    context: &Context,
) -> Result<AuthenticatedStream, CloseReason> {
    // Responses are written whole, so Nagle's algorithm would only delay them.
    socket.set_nodelay(true)?;
    detect_dead_peer(&socket);
    let mut host = socket.local_addr()?.ip().to_canonical().to_string();
    let peer = socket.peer_addr()?.ip();
    let client = Origin::unknown(peer, Protocol::Kafka);
    let security = listener.listen.security;
    let mut login = Login::without_credentials(&listener.listen.principal);
    let socket = AdaptiveTcpStream::new(socket);
    let mut stream: Box<dyn Stream> = match security.has_tls() {
        false => Box::new(BufReader::with_capacity(READ_BUFFER_BYTES, socket)),
        true => {
            expect_tls(socket.get_ref()).await?;
            let own = &context.features.certificates.tls;
            let refusal = (security == KafkaSecurity::Mtls).then(RefusalSlot::default);
            let acceptor =
                TlsAcceptor::from(tcp::server_config(&own.trust, &own.certificate, refusal.clone()));
            let accepted = acceptor.accept(socket).await;
            let stream = accepted
                .map_err(|error| explain_failed_handshake(context, &client, refusal.as_ref(), &error))?;
            let session = stream.get_ref().1;
            // Prefer the SNI name: the client accepts the certificate for it, but may not for an address.
            host = session.server_name().map_or(host, str::to_owned);
            if security == KafkaSecurity::Mtls {
                login =
                    Login::by_certificate(context, &client, session.peer_certificates().unwrap_or_default())
                        .await
                        .map_err(CloseReason::rejected)?;
            }
            Box::new(TlsStream::from(stream))
        }
    };
    let mut session = None;
    if security.has_sasl() {
        (login, session) = sasl::log_in(&mut stream, peer, listener, context).await?;
    }
    if login.has_expired() {
        login.record(context, &client, Err("the certificate has expired"));
        return Err(CloseReason::rejected(format!(
            "the certificate of {:?} has expired; '{}' makes a new one",
            login.principal,
            command!("user renew")
        )));
    }
    if parse_broker_name(&login.principal).is_some() {
        let why = "a broker's certificate is not that of a user";
        login.record(context, &client, Err(why));
        return Err(CloseReason::rejected(why));
    }
    // SASL has recorded its login.
    if !security.has_sasl() {
        login.record(context, &client, Ok(()));
    }
    Ok(AuthenticatedStream { stream, login, session, host })
}

/// `refusal` is set if the listener needs a certificate. The failure is then a refused login.
fn explain_failed_handshake(
    context: &Context,
    client: &Origin,
    refusal: Option<&RefusalSlot>,
    error: &io::Error,
) -> CloseReason {
    let cause = match error.get_ref().and_then(|inner| inner.downcast_ref()) {
        Some(rustls::Error::NoCertificatesPresented) => Some(NO_CERTIFICATE),
        Some(rustls::Error::AlertReceived(UnknownCA | CertificateUnknown | BadCertificate)) => {
            Some(BROKER_NOT_TRUSTED)
        }
        _ => None,
    };
    let refused = refusal.and_then(|slot| slot.get());
    if refusal.is_some() {
        record_failed_handshake(context, client, refused, cause);
    }
    CloseReason::rejected(match (refused, cause) {
        (Some(refused), _) => format!("the TLS handshake failed: {refused}"),
        (None, Some(cause)) => format!("the TLS handshake failed: {cause} ({error})"),
        (None, None) => format!("the TLS handshake failed: {error}"),
    })
}

/// Rejects a client without TLS. It gets no TLS alert, which it would read as the length of a huge response.
async fn expect_tls(socket: &TcpStream) -> Result<(), CloseReason> {
    let mut first = [0];
    match (socket.peek(&mut first).await?, first) {
        (0, _) => Err(CloseReason::Gone),
        (_, [TLS_HELLO_BYTE]) => Ok(()),
        _ => Err(CloseReason::rejected("this listener needs TLS: set security.protocol to SSL or SASL_SSL")),
    }
}
