//! Streams over TLS and TCP, multiplexed by HTTP/2.
//!
//! Each stream is one `POST` request: the request's body is the client's half, and the response's body the broker's. The first request
//! of a connection carries no data. The broker responds to it only when it closes the connection, with a code and a reason, because
//! HTTP/2 libraries cannot attach those to `GOAWAY`. A client closes the connection by resetting that stream.
//!
//! One task for each connection owns the socket: `client.rs` and `server.rs` have the two kinds.

mod client;
mod close_notice;
mod coalescing;
mod connection;
mod diverted;
mod inbox;
mod receipts;
mod server;
mod socket;
mod stream;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use quinn::{ApplicationClose, ConnectionClose, ConnectionError, TransportErrorCode, VarInt};
use rustls::AlertDescription;
use tokio::sync::watch;

pub use connection::Connection;
pub use stream::{RecvStream, SendStream};

/// The largest HTTP/2 frame. A receiver sees a frame only when it is complete, and other streams wait meanwhile.
const FRAME_BYTES_MAX: u32 = 64 * 1024;
/// The encoded headers of a request or a response. They are a few constants, or a close notice.
const HEADERS_BYTES_MAX: u32 = 4096;

/// The flow control and the timeout of one connection.
#[derive(Debug, Clone, Copy)]
pub struct Settings {
    /// The receive window of one stream (bytes).
    pub stream_window_bytes: u32,
    /// The receive window of the connection (bytes).
    pub connection_window_bytes: u32,
    /// A connection that receives nothing for this long is closed.
    pub idle_timeout: Duration,
}

/// Makes connections, and closes all of them at once.
#[derive(Debug, Clone, Default)]
pub struct Endpoint {
    /// The task of each connection holds a receiver.
    closing: Arc<watch::Sender<Option<ApplicationClose>>>,
}

impl Endpoint {
    /// Closes all connections, and those that are made later.
    pub fn close(&self, code: VarInt, reason: &[u8]) {
        self.closing.send_replace(Some(close_notice::new(code, reason)));
    }

    /// Waits until the sockets of all connections are closed.
    pub async fn wait_idle(&self) {
        self.closing.closed().await;
    }

    /// Returns the number of open sockets whose handshake is done.
    pub fn open_connections(&self) -> usize {
        self.closing.receiver_count()
    }
}

/// Converts an error during the handshake to the error that QUIC reports for the same cause.
fn handshake_error(error: &io::Error) -> ConnectionError {
    match error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>()) {
        Some(rustls::Error::AlertReceived(alert)) => ConnectionError::ConnectionClosed(ConnectionClose {
            error_code: TransportErrorCode::crypto((*alert).into()),
            frame_type: None,
            reason: bytes::Bytes::new(),
        }),
        Some(error @ rustls::Error::InvalidCertificate(_)) => {
            transport_error(TransportErrorCode::crypto(AlertDescription::BadCertificate.into()), error)
        }
        Some(error) => other_protocol_error(error),
        None if error.kind() == io::ErrorKind::TimedOut => ConnectionError::TimedOut,
        None => ConnectionError::Reset,
    }
}

/// Converts an error after the handshake. A damaged record ends the connection, and a new connection can succeed. But the broker's
/// rejection of the client's certificate also arrives only now.
fn socket_error(error: &io::Error) -> ConnectionError {
    use AlertDescription::*;
    match error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>()) {
        Some(rustls::Error::AlertReceived(
            BadCertificate
            | UnsupportedCertificate
            | CertificateRevoked
            | CertificateExpired
            | CertificateUnknown
            | UnknownCA
            | AccessDenied
            | DecryptError
            | CertificateRequired,
        ))
        | None => handshake_error(error),
        Some(error) => transport_error(TransportErrorCode::PROTOCOL_VIOLATION, error),
    }
}

fn http_error(error: &h2::Error) -> ConnectionError {
    match error.get_io() {
        Some(error) => socket_error(error),
        None => transport_error(TransportErrorCode::PROTOCOL_VIOLATION, error),
    }
}

/// Returns the error for a peer that does not speak Quire's protocol.
fn other_protocol_error(why: impl ToString) -> ConnectionError {
    transport_error(TransportErrorCode::crypto(AlertDescription::NoApplicationProtocol.into()), why)
}

fn transport_error(code: TransportErrorCode, why: impl ToString) -> ConnectionError {
    // quinn does not export the inner type, so it cannot be built by name.
    let mut error = ConnectionError::TransportError(code.into());
    if let ConnectionError::TransportError(inner) = &mut error {
        inner.reason = why.to_string();
    }
    error
}
