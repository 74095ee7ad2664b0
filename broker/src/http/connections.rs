//! Limits the connections to the admin server, each of which takes a file descriptor.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use axum::serve::Listener;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use quire_base::tcp::detect_dead_peer;
use quire_node::slots::Slots;
use quire_protocol::limits;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::Instant;

/// Accepts connections. The server has no logins, so a new connection may evict an old one.
pub(super) struct LimitedListener {
    socket: TcpListener,
    slots: Arc<Slots>,
}

/// A connection that fails once it is evicted.
pub(super) struct EvictableConnection {
    stream: TcpStream,
    /// Keeps the connection counted against the listener's limit; `None` after the eviction.
    evicted: Option<BoxFuture<'static, ()>>,
}

impl LimitedListener {
    pub(super) fn new(socket: TcpListener) -> LimitedListener {
        LimitedListener { socket, slots: Slots::new(0, limits::ADMIN_CONNECTIONS_MAX) }
    }
}

impl Listener for LimitedListener {
    type Io = EvictableConnection;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (EvictableConnection, SocketAddr) {
        loop {
            let (stream, address) = Listener::accept(&mut self.socket).await;
            if let Some(slot) = self.slots.admit(address.ip(), Instant::now()) {
                detect_dead_peer(&stream);
                let evicted = Some(async move { slot.wait_for_eviction().await }.boxed());
                return (EvictableConnection { stream, evicted }, address);
            }
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.socket.local_addr()
    }
}

impl EvictableConnection {
    pub(super) fn local_address(&self) -> io::Result<SocketAddr> {
        self.stream.local_addr()
    }

    /// Returns the stream, unless the connection was evicted. An eviction wakes the task.
    fn stream_unless_evicted(&mut self, context: &mut Context<'_>) -> io::Result<Pin<&mut TcpStream>> {
        self.evicted.take_if(|evicted| evicted.poll_unpin(context).is_ready());
        match self.evicted {
            Some(_) => Ok(Pin::new(&mut self.stream)),
            None => Err(io::ErrorKind::ConnectionAborted.into()),
        }
    }
}

impl AsyncRead for EvictableConnection {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.get_mut().stream_unless_evicted(context)?.poll_read(context, buffer)
    }
}

impl AsyncWrite for EvictableConnection {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.get_mut().stream_unless_evicted(context)?.poll_write(context, bytes)
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.get_mut().stream_unless_evicted(context)?.poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.get_mut().stream_unless_evicted(context)?.poll_shutdown(context)
    }
}
