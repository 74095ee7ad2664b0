//! The TLS stream under HTTP/2, and what the connection's task learns from its reads and writes.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, BufReader, ReadBuf};
use tokio::net::TcpStream;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep_until};
use tokio_rustls::TlsStream;

use super::FRAME_BYTES_MAX;

/// rustls reads at most one record at a time, so without a buffer each record costs a system call or more.
const READ_BUFFER_BYTES: usize = 64 * 1024;
/// The unsent bytes that the kernel holds. More would only delay heartbeats and acknowledgements behind records.
#[cfg(target_os = "linux")]
const UNSENT_BYTES_MAX: u32 = 512 * 1024;

/// Prepares a TCP stream for TLS. The options only affect speed, so their errors are ignored.
pub(super) fn prepare(stream: TcpStream) -> BufReader<TcpStream> {
    let _ = stream.set_nodelay(true);
    #[cfg(target_os = "linux")]
    let _ = socket2::SockRef::from(&stream).set_tcp_notsent_lowat(UNSENT_BYTES_MAX);
    BufReader::with_capacity(READ_BUFFER_BYTES, stream)
}

/// The peer's signs of life.
#[derive(Debug)]
pub(super) struct Activity {
    last: Mutex<Instant>,
    is_write_blocked: AtomicBool,
}

impl Activity {
    /// Returns once the peer has neither sent nor accepted anything for this long.
    pub(super) async fn wait_for_silence(&self, duration: Duration) {
        loop {
            let deadline = *self.last.lock().unwrap_or_else(PoisonError::into_inner) + duration;
            if deadline <= Instant::now() {
                return;
            }
            sleep_until(deadline).await;
        }
    }

    /// Returns whether data waits for room in the socket.
    pub(super) fn is_write_blocked(&self) -> bool {
        self.is_write_blocked.load(Ordering::Relaxed)
    }

    fn record(&self) {
        *self.last.lock().unwrap_or_else(PoisonError::into_inner) = Instant::now();
    }
}

pub(super) struct Socket {
    tls: TlsStream<BufReader<TcpStream>>,
    activity: Arc<Activity>,
    errors: Errors,
}

enum Errors {
    Returned,
    /// Holds the sender until the first read fails.
    Diverted(Option<oneshot::Sender<io::Error>>),
}

impl Socket {
    pub(super) fn new(mut tls: TlsStream<BufReader<TcpStream>>) -> (Socket, Arc<Activity>) {
        // A whole frame with its header is then encrypted and sent in one system call.
        let limit = Some(2 * FRAME_BYTES_MAX as usize);
        match &mut tls {
            TlsStream::Client(tls) => tls.get_mut().1.set_buffer_limit(limit),
            TlsStream::Server(tls) => tls.get_mut().1.set_buffer_limit(limit),
        }
        let activity =
            Arc::new(Activity { last: Mutex::new(Instant::now()), is_write_blocked: false.into() });
        (Socket { tls, activity: Arc::clone(&activity), errors: Errors::Returned }, activity)
    }

    /// Hides the socket's end from HTTP/2, which would fail all streams before the task has recorded the cause. The receiver gets the
    /// first read error. Write errors are dropped, because the peer's reason may still wait to be read.
    pub(super) fn divert_errors(&mut self) -> oneshot::Receiver<io::Error> {
        let (sender, receiver) = oneshot::channel();
        self.errors = Errors::Diverted(Some(sender));
        receiver
    }

    fn on_write<T>(&self, polled: Poll<io::Result<T>>, if_dropped: T) -> Poll<io::Result<T>> {
        // A full socket gets room only when the peer acknowledges data. On a slow link, its pings can wait behind that data.
        if self.activity.is_write_blocked.swap(polled.is_pending(), Ordering::Relaxed) && polled.is_ready() {
            self.activity.record();
        }
        match (polled, &self.errors) {
            (Poll::Ready(Err(_)), Errors::Diverted(_)) => Poll::Ready(Ok(if_dropped)),
            (polled, _) => polled,
        }
    }
}

impl AsyncRead for Socket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        out: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = out.filled().len();
        let read = ready!(Pin::new(&mut self.tls).poll_read(context, out));
        if out.filled().len() > before {
            self.activity.record();
            return Poll::Ready(read);
        }
        let Errors::Diverted(sender) = &mut self.errors else { return Poll::Ready(read) };
        if let Some(sender) = sender.take() {
            let _ = sender.send(read.err().unwrap_or_else(|| io::ErrorKind::UnexpectedEof.into()));
        }
        Poll::Pending
    }
}

impl AsyncWrite for Socket {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let polled = Pin::new(&mut self.tls).poll_write_vectored(context, slices);
        self.on_write(polled, slices.iter().map(|slice| slice.len()).sum())
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let polled = Pin::new(&mut self.tls).poll_flush(context);
        self.on_write(polled, ())
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let polled = Pin::new(&mut self.tls).poll_shutdown(context);
        self.on_write(polled, ())
    }
}
