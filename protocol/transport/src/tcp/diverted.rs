//! Hides the end of a client's TLS stream from h2, which would fail all streams before the connection has recorded the cause.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::oneshot;

/// A stream that never fails. Its first read error goes to a channel. Write errors are dropped, because the peer's reason may still
/// wait to be read.
pub(super) struct DivertErrors<T> {
    stream: T,
    error: Option<oneshot::Sender<io::Error>>,
}

impl<T> DivertErrors<T> {
    pub(super) fn new(stream: T) -> (DivertErrors<T>, oneshot::Receiver<io::Error>) {
        let (sender, receiver) = oneshot::channel();
        (DivertErrors { stream, error: Some(sender) }, receiver)
    }
}

impl<T: AsyncRead + Unpin> AsyncRead for DivertErrors<T> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        out: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = out.filled().len();
        let read = ready!(Pin::new(&mut self.stream).poll_read(context, out));
        if out.filled().len() > before {
            return Poll::Ready(Ok(()));
        }
        if let Some(sender) = self.error.take() {
            let _ = sender.send(read.err().unwrap_or_else(|| io::ErrorKind::UnexpectedEof.into()));
        }
        Poll::Pending
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for DivertErrors<T> {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = ready!(Pin::new(&mut self.stream).poll_write_vectored(context, slices));
        Poll::Ready(Ok(written.unwrap_or_else(|_| slices.iter().map(|slice| slice.len()).sum())))
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context).map(|_| Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context).map(|_| Ok(()))
    }
}
