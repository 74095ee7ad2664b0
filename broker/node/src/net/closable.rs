//! A UDP socket that its owner can close while a QUIC endpoint still refers to it.
//!
//! quinn keeps a socket until the last handle of its endpoint and of each connection is gone, and a broker cannot wait for that. A closed
//! connection lingers for three probe timeouts, which are many seconds on an overloaded machine, and any task may hold a handle.
//! So quinn gets only a wrapper. After the close, the wrapper receives nothing, and discards the datagrams that are sent.

use std::io::{self, IoSliceMut};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError, RwLock, RwLockReadGuard, Weak};
use std::task::{Context, Poll};

use quinn::udp::{RecvMeta, Transmit};
use quinn::{AsyncUdpSocket, UdpPoller};
use quire_protocol::sync::lock;

/// Owns a socket. Its address is free as soon as this is dropped.
#[derive(Debug)]
pub struct SocketGuard(Arc<ClosableSocket>);

#[derive(Debug)]
struct ClosableSocket {
    address: SocketAddr,
    /// `None` after the close. Each call holds the read lock, so the close waits for the calls of other threads.
    socket: RwLock<Option<Arc<dyn AsyncUdpSocket>>>,
    /// Each connection has a poller, which refers to the socket too.
    pollers: Mutex<Vec<Weak<PollerSlot>>>,
}

type PollerSlot = Mutex<Option<Pin<Box<dyn UdpPoller>>>>;

#[derive(Debug)]
struct ClosablePoller(Arc<PollerSlot>);

impl SocketGuard {
    pub(super) fn new(socket: Arc<dyn AsyncUdpSocket>) -> io::Result<SocketGuard> {
        let address = socket.local_addr()?;
        let socket = RwLock::new(Some(socket));
        Ok(SocketGuard(Arc::new(ClosableSocket { address, socket, pollers: Mutex::default() })))
    }

    /// Returns the wrapper for an endpoint.
    pub(super) fn socket(&self) -> Arc<dyn AsyncUdpSocket> {
        self.0.clone()
    }
}

impl Drop for SocketGuard {
    fn drop(&mut self) {
        *self.0.socket.write().unwrap_or_else(PoisonError::into_inner) = None;
        for slot in lock(&self.0.pollers).iter().filter_map(Weak::upgrade) {
            *lock(&slot) = None;
        }
    }
}

impl ClosableSocket {
    fn socket(&self) -> RwLockReadGuard<'_, Option<Arc<dyn AsyncUdpSocket>>> {
        self.socket.read().unwrap_or_else(PoisonError::into_inner)
    }
}

impl AsyncUdpSocket for ClosableSocket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        // The read lock is held until the poller is listed, so that a close cannot miss it.
        let socket = self.socket();
        let slot = Arc::new(Mutex::new(socket.clone().map(AsyncUdpSocket::create_io_poller)));

        // Dropped pollers are removed only from a full list, which keeps the mean cost of a call constant.
        let mut pollers = lock(&self.pollers);
        if pollers.len() == pollers.capacity() {
            pollers.retain(|slot| slot.strong_count() > 0);
            let live = pollers.len();
            pollers.reserve(live);
        }
        pollers.push(Arc::downgrade(&slot));
        Box::pin(ClosablePoller(slot))
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        self.socket().as_ref().map_or(Ok(()), |socket| socket.try_send(transmit))
    }

    fn poll_recv(
        &self,
        context: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        self.socket().as_ref().map_or(Poll::Pending, |socket| socket.poll_recv(context, buffers, meta))
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.address)
    }

    fn max_transmit_segments(&self) -> usize {
        self.socket().as_ref().map_or(1, |socket| socket.max_transmit_segments())
    }

    fn max_receive_segments(&self) -> usize {
        self.socket().as_ref().map_or(1, |socket| socket.max_receive_segments())
    }

    fn may_fragment(&self) -> bool {
        self.socket().as_ref().is_none_or(|socket| socket.may_fragment())
    }
}

impl UdpPoller for ClosablePoller {
    fn poll_writable(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        lock(&self.0).as_mut().map_or(Poll::Ready(Ok(())), |poller| poller.as_mut().poll_writable(context))
    }
}

impl Drop for ClosablePoller {
    /// Releases the socket while a close can still wait for this slot's lock.
    fn drop(&mut self) {
        *lock(&self.0) = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn no_handle_keeps_the_socket_open() -> io::Result<()> {
        let socket = quire_transport::socket(std::net::UdpSocket::bind("127.0.0.1:0")?)?;
        let references = Arc::downgrade(&socket);
        let guard = SocketGuard::new(socket)?;
        let wrapper = guard.socket();
        let _early = guard.socket().create_io_poller();
        for _ in 0..1000 {
            drop(guard.socket().create_io_poller());
        }
        assert!(lock(&guard.0.pollers).len() < 10, "dropped pollers are removed");

        drop(guard);
        let _late = wrapper.create_io_poller();
        assert_eq!(references.strong_count(), 0);
        Ok(())
    }
}
