//! Accepts the connections of a shared console. A slow handshake delays no other, and a stalled connection is closed.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use axum::extract::connect_info::Connected;
use axum::serve::{self, IncomingStream};
use quire_base::tasks::spawn_blocking;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, ReadBuf};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::{Instant, Sleep, sleep, timeout};
use tokio_rustls::TlsAcceptor;

use super::tls::Certificate;
use crate::listener::Listener;

const HANDSHAKE_TIME_MAX: Duration = Duration::from_secs(10);
/// How long a connection lasts without a byte from the console. The browser's bytes do not count, so a request cannot trickle forever.
const SILENCE_MAX: Duration = Duration::from_secs(5 * 60);
const USE_HTTPS: &[u8] =
    b"HTTP/1.0 400 Bad Request\r\ncontent-type: text/plain\r\n\r\nOpen this address with https://\n";

pub struct Connections {
    listener: Listener,
    certificate: Option<Arc<Certificate>>,
    handshakes: JoinSet<io::Result<(Connection, SocketAddr)>>,
}

/// The address of a connection's other end.
#[derive(Clone, Copy)]
pub struct Peer(pub IpAddr);

pub struct Connection {
    stream: Pin<Box<dyn Duplex>>,
    deadline: Pin<Box<Sleep>>,
}

trait Duplex: AsyncRead + AsyncWrite + Send {}

impl<T: AsyncRead + AsyncWrite + Send> Duplex for T {}

impl Connections {
    pub fn new(listener: Listener, certificate: Option<Arc<Certificate>>) -> Connections {
        Connections { listener, certificate, handshakes: JoinSet::new() }
    }
}

impl serve::Listener for Connections {
    type Io = Connection;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (Connection, SocketAddr) {
        loop {
            tokio::select! {
                (stream, peer) = self.listener.accept() => {
                    let Some(certificate) = self.certificate.clone() else { return (Connection::new(stream), peer) };
                    let handshake = timeout(HANDSHAKE_TIME_MAX, shake_hands(stream, certificate));
                    self.handshakes.spawn(async move { Ok((handshake.await??, peer)) });
                }
                Some(ended) = self.handshakes.join_next() => if let Ok(Ok(accepted)) = ended { return accepted },
            }
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }
}

impl Connected<IncomingStream<'_, Connections>> for Peer {
    fn connect_info(stream: IncomingStream<'_, Connections>) -> Peer {
        Peer(stream.remote_addr().ip())
    }
}

async fn shake_hands(mut stream: TcpStream, certificate: Arc<Certificate>) -> io::Result<Connection> {
    let mut first = [0];
    stream.peek(&mut first).await?;
    // An HTTP method starts with a letter, and a TLS handshake with the byte 22.
    if first[0].is_ascii_uppercase() {
        stream.write_all(USE_HTTPS).await?;
        stream.shutdown().await?;
        // Closing a socket with unread data would reset it before the browser has the response.
        tokio::io::copy(&mut stream, &mut tokio::io::sink()).await?;
        return Err(io::ErrorKind::InvalidData.into());
    }
    let config = spawn_blocking(move || certificate.reload()).await?;
    Ok(Connection::new(TlsAcceptor::from(config).accept(stream).await?))
}

impl Connection {
    fn new(stream: impl Duplex + 'static) -> Connection {
        Connection { stream: Box::pin(stream), deadline: Box::pin(sleep(SILENCE_MAX)) }
    }

    /// Returns the stream unless the deadline has passed.
    fn stream(&mut self, context: &mut Context<'_>) -> io::Result<Pin<&mut (dyn Duplex + 'static)>> {
        match self.deadline.as_mut().poll(context) {
            Poll::Ready(()) => Err(io::ErrorKind::TimedOut.into()),
            Poll::Pending => Ok(self.stream.as_mut()),
        }
    }
}

impl AsyncRead for Connection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.stream(context)?.poll_read(context, buffer)
    }
}

impl AsyncWrite for Connection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = self.stream(context)?.poll_write(context, bytes);
        if written.is_ready() {
            self.deadline.as_mut().reset(Instant::now() + SILENCE_MAX);
        }
        written
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.stream(context)?.poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.stream(context)?.poll_shutdown(context)
    }
}
