//! A connection between a client and a broker, over either transport.
//!
//! Both transports report failures with quinn's error types, so callers handle each failure once.

use std::net::SocketAddr;
use std::time::Duration;

use quinn::{ConnectionError, VarInt};
use rustls::pki_types::CertificateDer;

use crate::stream::{RecvStream, SendStream};
use crate::tcp;

/// A silence is measured in this many steps, and is noticed at most one step late.
const SILENCE_STEPS: u32 = 16;

/// A handle to a connection. The connection closes when its last handle and its last stream are dropped.
#[derive(Debug, Clone)]
pub enum Connection {
    /// QUIC over UDP.
    Quic(quinn::Connection),
    /// HTTP/2 streams over TLS and TCP.
    Tcp(tcp::Connection),
}

impl Connection {
    /// Opens a stream. Only clients open streams.
    ///
    /// # Errors
    /// If the connection has ended.
    pub async fn open_stream(&self) -> Result<(SendStream, RecvStream), ConnectionError> {
        Ok(match self {
            Connection::Quic(quic) => quic_stream(quic.open_bi().await?),
            Connection::Tcp(tcp) => tcp_stream(tcp.open_stream()?),
        })
    }

    /// Waits for the client's next stream. Cancel-safe.
    ///
    /// # Errors
    /// If the connection has ended.
    pub async fn accept_stream(&self) -> Result<(SendStream, RecvStream), ConnectionError> {
        Ok(match self {
            Connection::Quic(quic) => quic_stream(quic.accept_bi().await?),
            Connection::Tcp(tcp) => tcp_stream(tcp.accept_stream().await?),
        })
    }

    /// Closes the connection. A client receives the code and the reason; data that is not sent yet may be lost.
    pub fn close(&self, code: VarInt, reason: &[u8]) {
        match self {
            Connection::Quic(quic) => quic.close(code, reason),
            Connection::Tcp(tcp) => tcp.close(code, reason),
        }
    }

    /// Waits until the connection has ended, and returns why.
    pub async fn closed(&self) -> ConnectionError {
        match self {
            Connection::Quic(quic) => quic.closed().await,
            Connection::Tcp(tcp) => tcp.closed().await,
        }
    }

    /// Returns why the connection has ended; `None` while it is open.
    pub fn close_reason(&self) -> Option<ConnectionError> {
        match self {
            Connection::Quic(quic) => quic.close_reason(),
            Connection::Tcp(tcp) => tcp.close_reason(),
        }
    }

    /// Returns the peer's address.
    pub fn remote_address(&self) -> SocketAddr {
        match self {
            Connection::Quic(quic) => quic.remote_address(),
            Connection::Tcp(tcp) => tcp.remote_address(),
        }
    }

    /// Returns the peer's certificate chain, which is empty if it presented none.
    pub fn peer_certificates(&self) -> Vec<CertificateDer<'static>> {
        match self {
            Connection::Quic(quic) => {
                let chain = quic.peer_identity().and_then(|chain| chain.downcast().ok());
                chain.map(|chain| *chain).unwrap_or_default()
            }
            Connection::Tcp(tcp) => tcp.peer_certificates().to_vec(),
        }
    }

    /// Whether the TLS handshake chose this application protocol (ALPN).
    pub fn has_protocol(&self, name: &[u8]) -> bool {
        match self {
            Connection::Quic(quic) => (quic.handshake_data())
                .and_then(|data| data.downcast::<quinn::crypto::rustls::HandshakeData>().ok()?.protocol)
                .is_some_and(|protocol| protocol == name),
            Connection::Tcp(tcp) => tcp.protocol() == name,
        }
    }

    /// Raises the number of a client's streams that the broker serves at once.
    pub fn set_streams_max(&self, count: u32) {
        match self {
            Connection::Quic(quic) => quic.set_max_concurrent_bi_streams(count.into()),
            Connection::Tcp(tcp) => tcp.set_streams_max(count),
        }
    }

    /// Returns once the peer has shown no sign of life for a whole `interval` after this call.
    ///
    /// It counts silent steps, so a stall of this process, during which nothing is read, counts as one step only.
    pub async fn wait_for_silence(&self, interval: Duration) {
        let mut silent_steps = 0;
        while silent_steps < SILENCE_STEPS {
            let is_silent = self.is_silent_for(interval / SILENCE_STEPS).await;
            silent_steps = if is_silent { silent_steps + 1 } else { 0 };
        }
    }

    async fn is_silent_for(&self, duration: Duration) -> bool {
        match self {
            Connection::Quic(quic) => {
                let received = quic.stats().udp_rx.datagrams;
                tokio::time::sleep(duration).await;
                quic.stats().udp_rx.datagrams == received
            }
            Connection::Tcp(tcp) => {
                let active_at = tcp.active_at();
                tokio::time::sleep(duration).await;
                tcp.active_at() == active_at
            }
        }
    }

    /// Sizes the send window for the connection's path. For TCP the kernel does that.
    pub fn fit_send_window(&self) {
        if let Connection::Quic(quic) = self {
            crate::fit_send_window(quic);
        }
    }
}

fn quic_stream((send, recv): (quinn::SendStream, quinn::RecvStream)) -> (SendStream, RecvStream) {
    (SendStream::Quic(send), RecvStream::Quic(recv))
}

fn tcp_stream((send, recv): (tcp::SendStream, tcp::RecvStream)) -> (SendStream, RecvStream) {
    (SendStream::Tcp(send), RecvStream::Tcp(recv))
}
