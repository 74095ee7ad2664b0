//! An endpoint whose connections send up to 64 KiB per system call, even in small datagrams.
//!
//! quinn passes ten datagrams at once, which is 14 KiB on Ethernet, and each call costs time in the kernel
//! and at the receiver. So the socket buffers datagrams while the connection's task is polled, and flushes
//! them before that poll returns. No datagram waits for a timer, and connections share no lock.

use std::cell::RefCell;
use std::io::{self, IoSliceMut};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Instant;

use quinn::udp::{RecvMeta, Transmit};
use quinn::{
    AsyncTimer, AsyncUdpSocket, Endpoint, EndpointConfig, Runtime, ServerConfig, TokioRuntime, UdpPoller,
};

use crate::burst::Burst;

/// Creates an endpoint on this socket. Must be called on a tokio runtime.
///
/// # Errors
/// If the socket has no address.
pub fn endpoint(
    config: EndpointConfig,
    server: Option<ServerConfig>,
    socket: Arc<dyn AsyncUdpSocket>,
) -> io::Result<Endpoint> {
    Endpoint::new_with_abstract_socket(
        config,
        server,
        Arc::new(BatchingSocket(socket)),
        Arc::new(DriverRuntime),
    )
}

thread_local! {
    /// Set while this thread polls a [`Driver`].
    static POLL_BUFFER: RefCell<Option<PollBuffer>> = const { RefCell::new(None) };
}

/// The datagrams that a task has sent during one poll, and that are not flushed yet.
#[derive(Debug, Default)]
struct PollBuffer {
    /// Boxed, because the buffer moves twice in each poll and is nearly always empty.
    held: Option<Box<(Arc<dyn AsyncUdpSocket>, Burst)>>,
}

impl PollBuffer {
    fn send(&mut self, socket: &Arc<dyn AsyncUdpSocket>, transmit: &Transmit<'_>) -> io::Result<()> {
        if let Some((holder, burst)) = self.held.as_deref_mut()
            && Arc::ptr_eq(holder, socket)
            && burst.add(transmit)
        {
            return Ok(());
        }
        self.flush()?;
        match Burst::start(transmit, socket.max_transmit_segments()) {
            Some(burst) => self.held = Some(Box::new((Arc::clone(socket), burst))),
            None => socket.try_send(transmit)?,
        }
        Ok(())
    }

    /// Sends the burst. Keeps it only if the socket's buffer is full.
    fn flush(&mut self) -> io::Result<()> {
        let Some((socket, burst)) = self.held.as_deref() else { return Ok(()) };
        let sent = socket.try_send(&burst.transmit());
        if !sent.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock) {
            self.held = None;
        }
        sent
    }

    fn expects_more(&self) -> bool {
        self.held.as_deref().is_some_and(|(_, burst)| burst.expects_more())
    }
}

/// Moves a task's buffer into [`POLL_BUFFER`] until this is dropped, even by a panic.
struct PollBufferGuard<'a>(&'a mut PollBuffer);

impl PollBufferGuard<'_> {
    fn new(buffer: &mut PollBuffer) -> PollBufferGuard<'_> {
        POLL_BUFFER.set(Some(std::mem::take(buffer)));
        PollBufferGuard(buffer)
    }
}

impl Drop for PollBufferGuard<'_> {
    fn drop(&mut self) {
        *self.0 = POLL_BUFFER.take().unwrap_or_default();
    }
}

/// One of quinn's tasks.
struct Driver {
    task: Pin<Box<dyn Future<Output = ()> + Send>>,
    /// Between polls it holds only datagrams that found the socket's buffer full.
    buffer: PollBuffer,
    /// Wakes the task when the socket's send buffer has room.
    writable: Option<Pin<Box<dyn UdpPoller>>>,
}

impl Driver {
    fn new(task: Pin<Box<dyn Future<Output = ()> + Send>>) -> Driver {
        Driver { task, buffer: PollBuffer::default(), writable: None }
    }

    fn poll_task(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let _lent = PollBufferGuard::new(&mut self.buffer);
        self.task.as_mut().poll(context)
    }

    /// Sends the burst, or waits for room. After any other error it is lost, as on a network.
    fn flush_or_wait(&mut self, context: &mut Context<'_>) {
        while self.buffer.flush().is_err()
            && let Some((socket, _)) = self.buffer.held.as_deref()
        {
            let writable = self.writable.insert(Arc::clone(socket).create_io_poller());
            match writable.as_mut().poll_writable(context) {
                Poll::Pending => return,
                Poll::Ready(Ok(())) => {}
                Poll::Ready(Err(_)) => self.buffer.held = None,
            }
        }
        self.writable = None;
    }
}

impl Future for Driver {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let mut polled = self.poll_task(context);
        if polled.is_pending() && self.buffer.expects_more() {
            polled = self.poll_task(context);
        }
        self.flush_or_wait(context);
        polled
    }
}

/// The tokio runtime, with each task wrapped in a [`Driver`].
#[derive(Debug)]
struct DriverRuntime;

impl Runtime for DriverRuntime {
    fn spawn(&self, task: Pin<Box<dyn Future<Output = ()> + Send>>) {
        tokio::spawn(Driver::new(task));
    }

    fn new_timer(&self, deadline: Instant) -> Pin<Box<dyn AsyncTimer>> {
        TokioRuntime.new_timer(deadline)
    }

    fn wrap_udp_socket(&self, socket: std::net::UdpSocket) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        Ok(Arc::new(BatchingSocket(crate::socket(socket)?)))
    }

    fn now(&self) -> Instant {
        TokioRuntime.now()
    }
}

/// A socket that sends through the [`PollBuffer`] of the calling task.
#[derive(Debug)]
struct BatchingSocket(Arc<dyn AsyncUdpSocket>);

impl AsyncUdpSocket for BatchingSocket {
    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        POLL_BUFFER.with_borrow_mut(|buffer| match buffer {
            Some(buffer) => buffer.send(&self.0, transmit),
            None => self.0.try_send(transmit),
        })
    }

    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Arc::clone(&self.0).create_io_poller()
    }

    fn poll_recv(
        &self,
        context: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        self.0.poll_recv(context, buffers, meta)
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.0.local_addr()
    }

    fn max_transmit_segments(&self) -> usize {
        self.0.max_transmit_segments()
    }

    fn max_receive_segments(&self) -> usize {
        self.0.max_receive_segments()
    }

    fn may_fragment(&self) -> bool {
        self.0.may_fragment()
    }
}
