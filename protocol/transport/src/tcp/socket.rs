//! The TCP stream under TLS, and the peer's signs of life on it.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll};
use std::time::Duration;

use quire_protocol::sync::lock;
use tokio::io::{AsyncRead, AsyncWrite, BufReader, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep_until};

use super::FRAME_BYTES_MAX;
use crate::AdaptiveTcpStream;

/// The encrypted bytes that rustls may hold. A whole frame with its header is then sent in one system call.
pub(super) const TLS_BUFFER_BYTES: usize = 2 * FRAME_BYTES_MAX as usize;
/// rustls reads at most one record at a time, so without a buffer each record costs a system call or more.
const READ_BUFFER_BYTES: usize = 64 * 1024;

pub(super) struct Socket {
    stream: BufReader<AdaptiveTcpStream>,
    activity: Arc<Activity>,
}

/// The peer's signs of life.
#[derive(Debug)]
pub(super) struct Activity {
    times: Mutex<ActivityTimes>,
    is_write_blocked: AtomicBool,
}

#[derive(Debug)]
struct ActivityTimes {
    last: Instant,
    /// The first read since the last write.
    only_reading_since: Option<Instant>,
}

impl Socket {
    pub(super) fn new(stream: TcpStream) -> (Socket, Arc<Activity>) {
        // This only affects speed, so its error is ignored.
        let _ = stream.set_nodelay(true);
        let stream = BufReader::with_capacity(READ_BUFFER_BYTES, AdaptiveTcpStream::new(stream));
        let times = Mutex::new(ActivityTimes { last: Instant::now(), only_reading_since: None });
        let activity = Arc::new(Activity { times, is_write_blocked: false.into() });
        (Socket { stream, activity: Arc::clone(&activity) }, activity)
    }
}

impl Activity {
    /// Returns once the peer has neither sent nor accepted anything for this long.
    pub(super) async fn wait_for_silence(&self, duration: Duration) {
        loop {
            let deadline = self.times().last + duration;
            if deadline <= Instant::now() {
                return;
            }
            sleep_until(deadline).await;
        }
    }

    /// Returns when the peer last sent or accepted something.
    pub(super) fn active_at(&self) -> Instant {
        self.times().last
    }

    /// Returns whether data waits for room in the socket.
    pub(super) fn is_write_blocked(&self) -> bool {
        self.is_write_blocked.load(Ordering::Relaxed)
    }

    /// Returns whether reads have continued for `interval` without a write. If so, the caller must send a receipt.
    pub(super) fn take_due_receipt(&self, interval: Duration) -> bool {
        let ActivityTimes { last, only_reading_since } = &mut *self.times();
        only_reading_since.take_if(|since| *since + interval <= *last).is_some()
    }

    fn record_read(&self) {
        let mut times = self.times();
        let now = Instant::now();
        times.last = now;
        times.only_reading_since.get_or_insert(now);
    }

    fn record_write(&self, is_blocked: bool) {
        let mut times = self.times();
        times.only_reading_since = None;
        // Room in a full socket means that the peer acknowledged data. That shows it is alive even if its receipts are late.
        if self.is_write_blocked.swap(is_blocked, Ordering::Relaxed) && !is_blocked {
            times.last = Instant::now();
        }
    }

    fn times(&self) -> MutexGuard<'_, ActivityTimes> {
        lock(&self.times)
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
            self.activity.record_read();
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
        self.activity.record_write(polled.is_pending());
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
