//! Receipts: the signs of life of an end that only receives.
//!
//! On a slow link a ping or its response waits behind the data, so the sender of the data would receive nothing and time out. A receipt
//! travels in the free direction and needs no response. It is an HTTP/2 frame of an unassigned type, which every receiver discards.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::socket::Activity;

/// A frame header: no payload, type 0xf1, no flags, stream 0.
const RECEIPT: &[u8] = &[0, 0, 0, 0xf1, 0, 0, 0, 0, 0];
/// Receipts are this frequent because the peer's idle timeout is unknown, and may be much shorter than this side's.
const RECEIPTS_PER_IDLE_TIMEOUT: u32 = 30;

/// The stream under h2. It writes receipts between h2's frames, because h2 cannot send a frame of another type.
pub(super) struct WithReceipts<T> {
    stream: T,
    activity: Arc<Activity>,
    interval: Duration,
    unsent: &'static [u8],
}

impl<T: AsyncWrite + Unpin> WithReceipts<T> {
    pub(super) fn new(stream: T, activity: Arc<Activity>, idle_timeout: Duration) -> WithReceipts<T> {
        WithReceipts { stream, activity, interval: idle_timeout / RECEIPTS_PER_IDLE_TIMEOUT, unsent: &[] }
    }

    fn poll_finish_receipt(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.unsent.is_empty() {
            match ready!(Pin::new(&mut self.stream).poll_write(context, self.unsent))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                count => self.unsent = &self.unsent[count..],
            }
        }
        Poll::Ready(Ok(()))
    }
}

impl<T: AsyncRead + Unpin> AsyncRead for WithReceipts<T> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        out: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(context, out)
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for WithReceipts<T> {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_finish_receipt(context))?;
        Pin::new(&mut self.stream).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    /// h2 flushes after each round of reads, and only once it has written whole frames.
    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.unsent.is_empty() && self.activity.take_due_receipt(self.interval) {
            self.unsent = RECEIPT;
        }
        ready!(self.poll_finish_receipt(context))?;
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
