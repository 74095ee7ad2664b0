//! The UDP socket under an endpoint.
//!
//! It differs from quinn's own in four ways:
//! - quinn passes ten datagrams at once, and the kernel accepts 64 KiB per call. Larger datagrams are sent in
//!   several calls.
//! - A receive call that does not fill its buffers has drained the socket. No further call confirms that.
//! - A receive call prepares only about as many buffers as recent calls have filled.
//! - A send does not wake the runtime that receives; see `readiness`.

use std::fmt;
use std::io::{self, IoSliceMut};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, ready};

use quinn::udp::{BATCH_SIZE, RecvMeta, Transmit, UdpSocketState};
use quinn::{AsyncUdpSocket, UdpPoller};
use quire_protocol::limits;

use crate::readiness::WatchedSocket;

/// Most bytes that the kernel sends in one call: 64 KiB, less the IP and UDP headers.
pub(crate) const SEND_BYTES_MAX: usize = 65_487;
/// Most bytes that the kernel coalesces into one received message.
const GRO_BYTES_MAX: usize = 64 * 1024;
/// The smallest socket buffer to ask for (bytes). The default receive buffer of macOS is not much smaller.
const BUFFER_BYTES_MIN: usize = 1024 * 1024;
/// A receive call has room for at least this many messages, if the operating system returns several.
const RECEIVE_BATCH_MIN: usize = 4;

/// Wraps a bound socket for an endpoint. Must be called on a tokio runtime.
///
/// # Errors
/// If a socket option cannot be set, or the runtime cannot register the socket.
pub fn socket(bound: std::net::UdpSocket) -> io::Result<Arc<dyn AsyncUdpSocket>> {
    let state = UdpSocketState::new((&bound).into())?;
    Ok(Arc::new(Socket {
        io: WatchedSocket::new(bound)?,
        state,
        receive_batch: AtomicUsize::new(RECEIVE_BATCH_MIN),
    }))
}

/// Requests a large socket buffer through `set`. Linux caps a size above its limit. macOS rejects it and
/// keeps a send buffer of 9 KiB, so smaller sizes are tried.
///
/// # Errors
/// If the operating system rejects every useful size.
pub fn enlarge_buffer(mut set: impl FnMut(usize) -> io::Result<()>) -> io::Result<()> {
    let mut bytes = limits::SOCKET_BUFFER_BYTES;
    loop {
        match set(bytes) {
            Err(_) if bytes > BUFFER_BYTES_MIN => bytes /= 2,
            result => return result,
        }
    }
}

#[derive(Debug)]
struct Socket {
    io: WatchedSocket,
    state: UdpSocketState,
    /// How many messages the next receive call has room for.
    receive_batch: AtomicUsize,
}

impl AsyncUdpSocket for Socket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Box::pin(WritablePoller { socket: self, waiting: None })
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        send_in_chunks(transmit, |call| self.io.try_send(|| self.state.send(self.io.socket().into(), call)))
    }

    fn poll_recv(
        &self,
        context: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        let batch = self.receive_batch.load(Ordering::Relaxed).min(buffers.len()).min(BATCH_SIZE);
        let mut count = 0;
        while count == 0 {
            // `WouldBlock` makes tokio wait for the next datagram. Other errors are about datagrams that were sent, and QUIC has timeouts.
            let received = self.io.poll_receive(context, || {
                count = self.state.recv(self.io.socket().into(), &mut buffers[..batch], meta)?;
                if count < batch { Err(io::ErrorKind::WouldBlock.into()) } else { Ok(()) }
            });
            ready!(received)?;
        }
        self.receive_batch.store((4 * count).max(RECEIVE_BATCH_MIN), Ordering::Relaxed);
        Poll::Ready(Ok(count))
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.io.socket().local_addr()
    }

    fn may_fragment(&self) -> bool {
        self.state.may_fragment()
    }

    fn max_transmit_segments(&self) -> usize {
        self.state.max_gso_segments()
    }

    /// quinn allocates this many maximum-size datagrams for each message that it receives.
    fn max_receive_segments(&self) -> usize {
        self.state.gro_segments().min(GRO_BYTES_MAX.div_ceil(limits::UDP_PAYLOAD_BYTES_MAX.into()))
    }
}

/// Fails only if nothing was sent. If the socket's buffer fills after the first call, the rest is lost as in any full queue. quinn would
/// otherwise send all of it again, and forever if it never fits at once.
fn send_in_chunks(
    transmit: &Transmit<'_>,
    mut send: impl FnMut(&Transmit<'_>) -> io::Result<()>,
) -> io::Result<()> {
    for (number, call) in split_into_sends(transmit).enumerate() {
        match send(&call) {
            Err(error) if number > 0 && error.kind() == io::ErrorKind::WouldBlock => break,
            sent => sent?,
        }
    }
    Ok(())
}

/// Splits datagrams into send calls within the kernel's limit.
fn split_into_sends<'a>(transmit: &Transmit<'a>) -> impl Iterator<Item = Transmit<'a>> {
    let Transmit { destination, ecn, contents, segment_size, src_ip } = *transmit;
    let call_bytes = segment_size.map_or(usize::MAX, |size| size * (SEND_BYTES_MAX / size).max(1));
    contents.chunks(call_bytes).map(move |contents| Transmit {
        destination,
        ecn,
        contents,
        segment_size: segment_size.filter(|size| *size < contents.len()),
        src_ip,
    })
}

/// Lets one connection wait for room in the socket's buffer.
struct WritablePoller {
    socket: Arc<Socket>,
    waiting: Option<Pin<Box<dyn Future<Output = io::Result<()>> + Send + Sync>>>,
}

impl UdpPoller for WritablePoller {
    fn poll_writable(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let WritablePoller { socket, waiting } = self.get_mut();
        if waiting.is_none() && socket.io.is_writable() {
            return Poll::Ready(Ok(()));
        }
        let wait = waiting.get_or_insert_with(|| {
            let socket = Arc::clone(socket);
            Box::pin(async move { socket.io.writable().await })
        });
        let result = ready!(wait.as_mut().poll(context));
        *waiting = None;
        Poll::Ready(result)
    }
}

impl fmt::Debug for WritablePoller {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Writable").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::time::Duration;

    use super::*;

    fn bind_test_socket() -> Arc<dyn AsyncUdpSocket> {
        socket(std::net::UdpSocket::bind("127.0.0.1:0").expect("a port")).expect("a runtime")
    }

    fn test_transmit(destination: SocketAddr, contents: &[u8], segment_size: Option<usize>) -> Transmit<'_> {
        Transmit { destination, ecn: None, contents, segment_size, src_ip: None }
    }

    async fn send(from: &Arc<dyn AsyncUdpSocket>, transmit: &Transmit<'_>) {
        let mut poller = Arc::clone(from).create_io_poller();
        poll_fn(|context| poller.as_mut().poll_writable(context)).await.expect("it is open");
        from.try_send(transmit).expect("it has room");
    }

    /// Receives `count` datagrams, into buffers of the size that quinn uses.
    async fn receive(socket: &dyn AsyncUdpSocket, count: usize) -> Vec<Vec<u8>> {
        let message_bytes = usize::from(limits::UDP_PAYLOAD_BYTES_MAX) * socket.max_receive_segments();
        let (mut memory, mut datagrams) = (vec![0; message_bytes * BATCH_SIZE], Vec::new());
        while datagrams.len() < count {
            let mut buffers: Vec<_> = memory.chunks_mut(message_bytes).map(IoSliceMut::new).collect();
            let mut meta = [RecvMeta::default(); BATCH_SIZE];
            let received = poll_fn(|context| socket.poll_recv(context, &mut buffers, &mut meta));
            let received = tokio::time::timeout(Duration::from_secs(20), received).await;
            let messages = received.expect("all arrive").expect("it is open");
            for (buffer, meta) in buffers.iter().zip(&meta[..messages]) {
                datagrams.extend(buffer[..meta.len].chunks(meta.stride).map(<[u8]>::to_vec));
            }
        }
        datagrams
    }

    #[test]
    fn a_refused_buffer_size_is_halved() {
        let with_limit = |limit: usize| {
            let mut asked = Vec::new();
            let result = enlarge_buffer(|bytes| {
                asked.push(bytes >> 20);
                if bytes <= limit { Ok(()) } else { Err(io::ErrorKind::OutOfMemory.into()) }
            });
            (result.is_ok(), asked)
        };
        assert_eq!(with_limit(usize::MAX), (true, vec![8]));
        assert_eq!(with_limit(3_700_000), (true, vec![8, 4, 2]));
        assert_eq!(with_limit(0), (false, vec![8, 4, 2, 1]));
    }

    #[test]
    fn calls_are_as_few_as_the_kernel_allows_and_cut_no_datagram() {
        let to = SocketAddr::from(([127, 0, 0, 1], 1));
        let divided = |bytes, segment_size| {
            let contents = vec![0; bytes];
            let whole = test_transmit(to, &contents, segment_size);
            split_into_sends(&whole).map(|call| (call.contents.len(), call.segment_size)).collect::<Vec<_>>()
        };
        assert_eq!(divided(32_000, None), [(32_000, None)]);
        assert_eq!(divided(14_520, Some(1452)), [(14_520, Some(1452))]);
        assert_eq!(divided(89_000, Some(8900)), [(62_300, Some(8900)), (26_700, Some(8900))]);
        assert_eq!(divided(64_100, Some(32_000)), [(64_000, Some(32_000)), (100, None)]);
    }

    #[test]
    fn quinn_sends_again_only_if_nothing_was_sent() {
        let contents = vec![0; 320_000];
        let whole = test_transmit(([127, 0, 0, 1], 1).into(), &contents, Some(32_000));
        let with_room_for = |room: usize| {
            let mut tried = 0;
            let sent = send_in_chunks(&whole, |_| {
                tried += 1;
                if tried <= room { Ok(()) } else { Err(io::ErrorKind::WouldBlock.into()) }
            });
            (sent.map_err(|error| error.kind()), tried)
        };
        assert_eq!(with_room_for(0), (Err(io::ErrorKind::WouldBlock), 1));
        assert_eq!(with_room_for(2), (Ok(()), 3));
        assert_eq!(with_room_for(5), (Ok(()), 5));
    }

    #[tokio::test]
    #[cfg_attr(not(target_os = "linux"), ignore = "needs the MTU of Linux's loopback")]
    async fn oversized_transmit_arrives_as_separate_datagrams() {
        let (from, to) = (bind_test_socket(), bind_test_socket());
        for size in [1200, 8950, 13_000, limits::UDP_PAYLOAD_BYTES_MAX.into()] {
            // As many as quinn hands over, and as fit a socket buffer of the default size.
            let count = from.max_transmit_segments().min(10).min(130_000 / size);
            let contents: Vec<u8> = (0..=250).cycle().take(count * size - 7).collect();
            send(&from, &test_transmit(to.local_addr().expect("bound"), &contents, Some(size))).await;
            assert!(receive(&*to, count).await.iter().eq(contents.chunks(size)), "datagrams of {size} bytes");
        }
    }

    #[tokio::test]
    async fn no_datagram_is_left_in_the_socket() {
        let (from, to) = (bind_test_socket(), bind_test_socket());
        for burst in [
            1,
            RECEIVE_BATCH_MIN,
            1,
            RECEIVE_BATCH_MIN + 1,
            BATCH_SIZE - 1,
            BATCH_SIZE,
            BATCH_SIZE + 1,
            2 * BATCH_SIZE + 1,
            1,
        ] {
            for number in 0..burst {
                send(&from, &test_transmit(to.local_addr().expect("bound"), &[number as u8], None)).await;
            }
            assert_eq!(receive(&*to, burst).await.concat(), Vec::from_iter(0..burst as u8));
        }
    }
}
