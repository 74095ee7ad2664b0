//! Switches a TCP connection to the kernel's BBR once it keeps losing packets on a long path. Other connections keep the system's
//! algorithm, because BBR nearly stops a busy connection for 200 ms every 10 s to measure the round trip.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Once;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

use super::{CHOSEN, CongestionControl, LONG_PATH_RTT_MIN, kernel};

/// The bytes written between two checks, at least.
const CHECK_BYTES: usize = 128 * 1024;
const CHECK_INTERVAL_MIN: Duration = Duration::from_millis(100);
/// A check that finds new retransmissions adds this to the score, and any other subtracts one.
const LOSS_SCORE: u32 = 4;
/// Three checks with losses in close succession reach this. CUBIC's own probing loses packets less often.
const LOSSY_PATH_SCORE: u32 = 9;

/// A TCP stream that chooses its congestion control: see [`CongestionControl`].
#[derive(Debug)]
pub struct AdaptiveTcpStream {
    stream: TcpStream,
    /// `None` once the choice is final.
    watch: Option<LossWatch>,
}

#[derive(Debug, Default)]
struct LossWatch {
    unchecked_bytes: usize,
    checked_at: Option<Instant>,
    retransmissions: u32,
    score: u32,
}

impl AdaptiveTcpStream {
    /// Wraps a connected stream.
    pub fn new(stream: TcpStream) -> AdaptiveTcpStream {
        let mut watch = None;
        match *CHOSEN {
            CongestionControl::Auto => watch = Some(LossWatch::default()),
            CongestionControl::Cubic => switch(&stream, "cubic"),
            CongestionControl::Bbr => switch(&stream, "bbr"),
        }
        AdaptiveTcpStream { stream, watch }
    }

    /// Returns the socket. Bytes written directly to it trigger no checks.
    pub fn get_ref(&self) -> &TcpStream {
        &self.stream
    }

    fn record_write(&mut self, bytes: usize) {
        let Some(watch) = &mut self.watch else { return };
        watch.unchecked_bytes += bytes;
        if watch.unchecked_bytes < CHECK_BYTES
            || watch.checked_at.is_some_and(|at| at.elapsed() < CHECK_INTERVAL_MIN)
        {
            return;
        }
        (watch.unchecked_bytes, watch.checked_at) = (0, Some(Instant::now()));
        match kernel::path_statistics(&self.stream) {
            Ok(path) if path.rtt_min < LONG_PATH_RTT_MIN => {}
            Ok(path) if watch.record_check(path.retransmissions) => switch(&self.stream, "bbr"),
            Ok(_) => return,
            // The cause may pass, such as a lack of file descriptors.
            Err(error) => return tracing::trace!(%error, "cannot read a TCP connection's statistics"),
        }
        self.watch = None;
    }
}

impl LossWatch {
    /// Takes the connection's total of retransmissions, and returns whether the path is lossy.
    fn record_check(&mut self, retransmissions: u32) -> bool {
        self.score = match std::mem::replace(&mut self.retransmissions, retransmissions) == retransmissions {
            true => self.score.saturating_sub(1),
            false => self.score + LOSS_SCORE,
        };
        self.score >= LOSSY_PATH_SCORE
    }
}

fn switch(stream: &TcpStream, algorithm: &str) {
    static WARNING: Once = Once::new();
    if let Err(error) = kernel::set_algorithm(stream, algorithm) {
        WARNING.call_once(|| {
            tracing::warn!(%error, "TCP cannot use {algorithm}: Linux must list it in net.ipv4.tcp_allowed_congestion_control");
        });
    }
}

impl AsyncRead for AdaptiveTcpStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        out: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(context, out)
    }
}

impl AsyncWrite for AdaptiveTcpStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = ready!(Pin::new(&mut self.stream).poll_write(context, bytes));
        Poll::Ready(written.inspect(|bytes| self.record_write(*bytes)))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = ready!(Pin::new(&mut self.stream).poll_write_vectored(context, slices));
        Poll::Ready(written.inspect(|bytes| self.record_write(*bytes)))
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_repeated_loss_marks_a_path_as_lossy() {
        let first_lossy = |total: fn(u32) -> u32| {
            let mut watch = LossWatch::default();
            (1..1000).find(|check| watch.record_check(total(*check)))
        };
        assert_eq!(first_lossy(|check| check), Some(3));
        assert_eq!(first_lossy(|check| check / 2), Some(6));
        assert_eq!(first_lossy(|check| check / 10 * 500), None, "a full queue now and then");
    }
}
