//! The TCP stream under TLS, and the peer's signs of life on it.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, BufReader, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep_until};

use super::FRAME_BYTES_MAX;

/// The encrypted bytes that rustls may hold. A whole frame with its header is then sent in one system call.
pub(super) const TLS_BUFFER_BYTES: usize = 2 * FRAME_BYTES_MAX as usize;
/// rustls reads at most one record at a time, so without a buffer each record costs a system call or more.
const READ_BUFFER_BYTES: usize = 64 * 1024;

pub(super) struct Socket {
    stream: BufReader<TcpStream>,
    activity: Arc<Activity>,
}

/// The peer's signs of life.
#[derive(Debug)]
pub(super) struct Activity {
    last: Mutex<Instant>,
    is_write_blocked: AtomicBool,
}

impl Socket {
    pub(super) fn new(stream: TcpStream) -> (Socket, Arc<Activity>) {
        // This only affects speed, so its error is ignored.
        let _ = stream.set_nodelay(true);
        let stream = BufReader::with_capacity(READ_BUFFER_BYTES, stream);
        let activity =
            Arc::new(Activity { last: Mutex::new(Instant::now()), is_write_blocked: false.into() });
        (Socket { stream, activity: Arc::clone(&activity) }, activity)
    }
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

impl AsyncRead for Socket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        out: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let polled = Pin::new(&mut self.stream).poll_read(context, out);
        if polled.is_ready() {
            self.activity.record();
        }
        polled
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
        let polled = Pin::new(&mut self.stream).poll_write_vectored(context, slices);
        // A full socket gets room only when the peer acknowledges data. On a slow link, pings can wait behind that data.
        if self.activity.is_write_blocked.swap(polled.is_pending(), Ordering::Relaxed) && polled.is_ready() {
            self.activity.record();
        }
        polled
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
