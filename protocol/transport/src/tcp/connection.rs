//! The state that a connection's task shares with its handles and streams.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, OnceLock};

use h2::client::SendRequest;
use h2::server::SendResponse;
use quinn::{ApplicationClose, ConnectionError, VarInt};
use quire_protocol::limits;
use rustls::pki_types::CertificateDer;
use tokio::sync::{Mutex, Notify, Semaphore, mpsc, watch};
use tokio::time::Instant;

use super::inbox::Inbox;
use super::socket::Activity;
use super::stream::{self, Payload, RecvStream, SendStream};
use super::{client, close_notice, http_error};

/// A request that the broker has received and not yet accepted.
pub(super) type IncomingStream = (Inbox, SendResponse<Payload>);

/// A handle to a connection over TCP.
#[derive(Debug, Clone)]
pub struct Connection(Arc<CloseOnDrop>);

#[derive(Debug)]
struct CloseOnDrop(Arc<ConnectionState>);

#[derive(Debug)]
pub(super) struct ConnectionState {
    side: Side,
    remote_address: SocketAddr,
    peer_certificates: Vec<CertificateDer<'static>>,
    /// The ALPN that the handshake chose.
    protocol: Vec<u8>,
    /// One permit for each byte that may wait for the socket. HTTP/2 limits that only by the peer's windows.
    pub(super) send_window: Arc<Semaphore>,
    pub(super) activity: Arc<Activity>,
    end: OnceLock<ConnectionEnd>,
    ended: Notify,
}

#[derive(Debug)]
pub(super) enum Side {
    Client(SendRequest<Payload>),
    Server {
        incoming: Mutex<mpsc::Receiver<IncomingStream>>,
        /// One permit for each stream that the broker serves. HTTP/2 stops counting a stream as soon as the client resets it.
        streams: Arc<Semaphore>,
        streams_max: AtomicU32,
    },
}

#[derive(Debug)]
pub(super) enum ConnectionEnd {
    Closed(ApplicationClose),
    Lost(ConnectionError),
}

impl Connection {
    pub(super) fn new(state: Arc<ConnectionState>) -> Connection {
        Connection(Arc::new(CloseOnDrop(state)))
    }

    pub(super) fn state(&self) -> &ConnectionState {
        &self.0.0
    }

    pub(crate) fn open_stream(&self) -> Result<(SendStream, RecvStream), ConnectionError> {
        let Side::Client(requests) = &self.state().side else { panic!("only clients open streams") };
        self.check_open()?;
        // Each clone may queue one request beyond the broker's limit of streams.
        match requests.clone().send_request(client::build_stream_request(), false) {
            Ok((response, send)) => Ok(stream::opened(self.clone(), send, response)),
            // For example, the stream ids are used up. A new connection has new ones.
            Err(error) => Err(self.state().end(ConnectionEnd::Lost(http_error(&error))).error()),
        }
    }

    pub(crate) async fn accept_stream(&self) -> Result<(SendStream, RecvStream), ConnectionError> {
        let Side::Server { incoming, streams, .. } = &self.state().side else {
            panic!("only brokers accept streams")
        };
        let accept = async {
            loop {
                let permit = Arc::clone(streams).acquire_owned().await.ok()?;
                let (body, mut respond) = incoming.lock().await.recv().await?;
                // This fails if the client has reset the stream already.
                if let Ok(send) = respond.send_response(http::Response::new(()), false) {
                    return Some(stream::accepted(self.clone(), send, body, permit));
                }
            }
        };
        tokio::select! {
            biased;
            error = self.closed() => Err(error),
            Some(stream) = accept => Ok(stream),
        }
    }

    /// Further streams wait in the queue, because h2 cannot change the limit that it has announced.
    pub(crate) fn set_streams_max(&self, count: u32) {
        if let Side::Server { streams, streams_max, .. } = &self.state().side {
            streams
                .add_permits(count.saturating_sub(streams_max.fetch_max(count, Ordering::Relaxed)) as usize);
        }
    }

    pub(crate) fn active_at(&self) -> Instant {
        self.state().activity.active_at()
    }

    pub(crate) fn close(&self, code: VarInt, reason: &[u8]) {
        self.state().end(ConnectionEnd::Closed(close_notice::new(code, reason)));
    }

    pub(crate) async fn closed(&self) -> ConnectionError {
        self.state().wait_for_end().await.error()
    }

    pub(crate) fn close_reason(&self) -> Option<ConnectionError> {
        self.state().end.get().map(ConnectionEnd::error)
    }

    pub(super) fn check_open(&self) -> Result<(), ConnectionError> {
        self.close_reason().map_or(Ok(()), Err)
    }

    pub(crate) fn remote_address(&self) -> SocketAddr {
        self.state().remote_address
    }

    pub(crate) fn protocol(&self) -> &[u8] {
        &self.state().protocol
    }

    pub(crate) fn peer_certificates(&self) -> &[CertificateDer<'static>] {
        &self.state().peer_certificates
    }
}

impl Drop for CloseOnDrop {
    fn drop(&mut self) {
        self.0.end(ConnectionEnd::Closed(close_notice::new(VarInt::from_u32(0), b"")));
    }
}

impl ConnectionState {
    pub(super) fn new(
        side: Side,
        remote_address: SocketAddr,
        peer_certificates: Vec<CertificateDer<'static>>,
        protocol: Vec<u8>,
        activity: Arc<Activity>,
    ) -> Arc<ConnectionState> {
        Arc::new(ConnectionState {
            side,
            remote_address,
            peer_certificates,
            protocol,
            send_window: Arc::new(Semaphore::new(limits::SEND_WINDOW_BYTES_MIN as usize)),
            activity,
            end: OnceLock::new(),
            ended: Notify::new(),
        })
    }

    pub(super) fn is_client(&self) -> bool {
        matches!(self.side, Side::Client(_))
    }

    /// Ends the connection, unless it has ended already. Returns the first end.
    pub(super) fn end(&self, end: ConnectionEnd) -> &ConnectionEnd {
        let first = self.end.get_or_init(|| end);
        self.send_window.close();
        self.ended.notify_waiters();
        first
    }

    async fn wait_for_end(&self) -> &ConnectionEnd {
        loop {
            let ended = self.ended.notified();
            match self.end.get() {
                Some(end) => return end,
                None => ended.await,
            }
        }
    }

    /// Waits until a handle or the endpoint closes the connection.
    pub(super) async fn wait_for_close(&self, endpoint: &mut watch::Receiver<Option<ApplicationClose>>) {
        tokio::select! {
            _ = self.wait_for_end() => {}
            Some(notice) = async { endpoint.wait_for(Option::is_some).await.ok()?.clone() } => {
                self.end(ConnectionEnd::Closed(notice));
            }
        }
    }
}

/// Ends the connection when its task ends, also if the runtime shuts down.
pub(super) struct TaskGuard(pub(super) Arc<ConnectionState>);

impl Drop for TaskGuard {
    fn drop(&mut self) {
        self.0.end(ConnectionEnd::Lost(ConnectionError::LocallyClosed));
    }
}

impl ConnectionEnd {
    fn error(&self) -> ConnectionError {
        match self {
            ConnectionEnd::Closed(_) => ConnectionError::LocallyClosed,
            ConnectionEnd::Lost(error) => error.clone(),
        }
    }
}
