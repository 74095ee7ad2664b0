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
    Endpoint::new_with_abstract_socket(config, server, Arc::new(Joining(socket)), Arc::new(Drivers))
}

thread_local! {
    /// Set while this thread polls a [`Driver`].
    static TURN: RefCell<Option<Turn>> = const { RefCell::new(None) };
}

/// The datagrams that a task has sent during one poll, and that are not flushed yet.
#[derive(Debug, Default)]
struct Turn {
    held: Option<(Arc<dyn AsyncUdpSocket>, Burst)>,
}

impl Turn {
    fn send(&mut self, socket: &Arc<dyn AsyncUdpSocket>, transmit: &Transmit<'_>) -> io::Result<()> {
        if let Some((holder, burst)) = &mut self.held
            && Arc::ptr_eq(holder, socket)
            && burst.add(transmit)
        {
            return Ok(());
        }
        self.flush()?;
        match Burst::begin(transmit, socket.max_transmit_segments()) {
            Some(burst) => self.held = Some((Arc::clone(socket), burst)),
            None => socket.try_send(transmit)?,
        }
        Ok(())
    }

    /// Sends the burst. Keeps it only if the socket's buffer is full.
    fn flush(&mut self) -> io::Result<()> {
        let Some((socket, burst)) = &self.held else { return Ok(()) };
        let sent = socket.try_send(&burst.transmit());
        if !sent.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock) {
            self.held = None;
        }
        sent
    }

    fn expects_more(&self) -> bool {
        self.held.as_ref().is_some_and(|(_, burst)| burst.expects_more())
    }
}

/// Moves a task's buffer into [`TURN`] until this is dropped, even by a panic.
struct LentTurn<'a>(&'a mut Turn);

impl LentTurn<'_> {
    fn new(turn: &mut Turn) -> LentTurn<'_> {
        TURN.set(Some(std::mem::take(turn)));
        LentTurn(turn)
    }
}

impl Drop for LentTurn<'_> {
    fn drop(&mut self) {
        *self.0 = TURN.take().unwrap_or_default();
    }
}

/// One of quinn's tasks.
struct Driver {
    task: Pin<Box<dyn Future<Output = ()> + Send>>,
    /// Between polls it holds only datagrams that found the socket's buffer full.
    turn: Turn,
    /// Wakes the task when that buffer has room.
    writable: Option<Pin<Box<dyn UdpPoller>>>,
}

impl Driver {
    fn new(task: Pin<Box<dyn Future<Output = ()> + Send>>) -> Driver {
        Driver { task, turn: Turn::default(), writable: None }
    }

    fn poll_task(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let _lent = LentTurn::new(&mut self.turn);
        self.task.as_mut().poll(context)
    }

    /// Sends the burst, or waits for room. After any other error it is lost, as on a network.
    fn end_turn(&mut self, context: &mut Context<'_>) {
        while self.turn.flush().is_err()
            && let Some((socket, _)) = &self.turn.held
        {
            let writable = self.writable.insert(Arc::clone(socket).create_io_poller());
            match writable.as_mut().poll_writable(context) {
                Poll::Pending => return,
                Poll::Ready(Ok(())) => {}
                Poll::Ready(Err(_)) => self.turn.held = None,
            }
        }
        self.writable = None;
    }
}

impl Future for Driver {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let mut polled = self.poll_task(context);
        if polled.is_pending() && self.turn.expects_more() {
            polled = self.poll_task(context);
        }
        self.end_turn(context);
        polled
    }
}

/// The tokio runtime, with each task wrapped in a [`Driver`].
#[derive(Debug)]
struct Drivers;

impl Runtime for Drivers {
    fn spawn(&self, task: Pin<Box<dyn Future<Output = ()> + Send>>) {
        tokio::spawn(Driver::new(task));
    }

    fn new_timer(&self, deadline: Instant) -> Pin<Box<dyn AsyncTimer>> {
        TokioRuntime.new_timer(deadline)
    }

    fn wrap_udp_socket(&self, socket: std::net::UdpSocket) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        Ok(Arc::new(Joining(crate::socket(socket)?)))
    }

    fn now(&self) -> Instant {
        TokioRuntime.now()
    }
}

/// A socket that sends through the [`Turn`] of the calling task.
#[derive(Debug)]
struct Joining(Arc<dyn AsyncUdpSocket>);

impl AsyncUdpSocket for Joining {
    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        TURN.with_borrow_mut(|turn| match turn {
            Some(turn) => turn.send(&self.0, transmit),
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
