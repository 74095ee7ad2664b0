//! Sends the small frames of all streams in one write.
//!
//! h2 writes and flushes each frame of more than 256 bytes by itself. With a stream for each of hundreds of partitions, every batch
//! would cost a TLS record, a system call and a wake-up of the peer. So small writes wait in a buffer, which the connection's task
//! sends after the other ready tasks have run. No timer is involved.

use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::pin::{Pin, pin};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker, ready};

use bytes::{Buf, BytesMut};
use quire_protocol::sync::lock;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::FRAME_BYTES_MAX;

/// A longer write fills a TLS record, and is not worth a copy.
const SMALL_WRITE_BYTES_MAX: usize = 16 * 1024;
const BUFFER_BYTES_MAX: usize = FRAME_BYTES_MAX as usize;

/// The stream under h2. Its flush leaves small writes to the [`Flusher`].
pub(super) struct Coalescing<T>(Arc<Mutex<Buffered<T>>>);

/// Sends the buffered writes. It belongs to the same task as its stream, so their lock is never contended.
pub(super) struct Flusher<T: AsyncWrite + Unpin> {
    shared: Arc<Mutex<Buffered<T>>>,
    has_yielded: bool,
}

struct Buffered<T> {
    stream: T,
    unsent: BytesMut,
}

impl<T: AsyncWrite + Unpin> Coalescing<T> {
    pub(super) fn new(stream: T) -> (Coalescing<T>, Flusher<T>) {
        let shared = Arc::new(Mutex::new(Buffered { stream, unsent: BytesMut::new() }));
        (Coalescing(Arc::clone(&shared)), Flusher { shared, has_yielded: false })
    }
}

impl<T: AsyncWrite + Unpin> Flusher<T> {
    /// Must follow each poll of h2. It wakes the task until the buffer is sent.
    pub(super) fn drive(&mut self, context: &mut Context<'_>) -> io::Result<()> {
        let mut buffered = lock(&self.shared);
        if !self.has_yielded {
            // A task that wakes itself goes to the end of the runtime's queue, behind the streams that are about to write.
            if !buffered.unsent.is_empty() {
                self.has_yielded = true;
                context.waker().wake_by_ref();
            }
            return Ok(());
        }

        let Poll::Ready(sent) = buffered.poll_send(context) else { return Ok(()) };
        self.has_yielded = false;
        sent
    }

    /// Runs a step of the handshake. Its reads report a socket that has failed.
    pub(super) async fn drive_during<F: Future>(&mut self, step: F) -> F::Output {
        let mut step = pin!(step);
        poll_fn(|context| {
            let polled = step.as_mut().poll(context);
            let _ = self.drive(context);
            polled
        })
        .await
    }

    /// Whether the socket has taken all small writes.
    pub(super) fn is_idle(&self) -> bool {
        !self.has_yielded
    }
}

impl<T: AsyncWrite + Unpin> Drop for Flusher<T> {
    /// A program can end while the task yields, and h2 has reported these bytes as sent.
    fn drop(&mut self) {
        let _ = lock(&self.shared).poll_write_unsent(&mut Context::from_waker(Waker::noop()));
    }
}

impl<T: AsyncWrite + Unpin> Buffered<T> {
    fn poll_send(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_write_unsent(context))?;
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_write_unsent(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut outcome = Ok(());
        while !self.unsent.is_empty() && outcome.is_ok() {
            match ready!(Pin::new(&mut self.stream).poll_write(context, &self.unsent)) {
                Ok(0) => outcome = Err(io::ErrorKind::WriteZero.into()),
                Ok(count) => self.unsent.advance(count),
                Err(error) => outcome = Err(error),
            }
        }

        // An idle connection keeps no buffer, and a failed one must not wake its task again.
        self.unsent = BytesMut::new();
        Poll::Ready(outcome)
    }
}

impl<T: AsyncRead + Unpin> AsyncRead for Coalescing<T> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        out: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut lock(&self.0).stream).poll_read(context, out)
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for Coalescing<T> {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let mut buffered = lock(&self.0);
        let len: usize = slices.iter().map(|slice| slice.len()).sum();
        let is_small = len <= SMALL_WRITE_BYTES_MAX;
        if !is_small || buffered.unsent.len() + len > BUFFER_BYTES_MAX {
            ready!(buffered.poll_write_unsent(context))?;
        }
        if !is_small {
            return Pin::new(&mut buffered.stream).poll_write_vectored(context, slices);
        }

        buffered.unsent.reserve(len);
        slices.iter().for_each(|slice| buffered.unsent.extend_from_slice(slice));
        debug_assert!(buffered.unsent.len() <= BUFFER_BYTES_MAX);
        Poll::Ready(Ok(len))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    /// Waits only for earlier writes, so that h2 still stops when the socket is full.
    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut lock(&self.0).stream).poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut buffered = lock(&self.0);
        ready!(buffered.poll_send(context))?;
        Pin::new(&mut buffered.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};

    use super::*;

    #[tokio::test]
    async fn small_writes_wait_for_one_turn_of_the_other_tasks() -> io::Result<()> {
        let (mut stream, mut flusher) = Coalescing::new(Vec::new());
        let mut context = Context::from_waker(Waker::noop());
        let mut sent = Vec::new();
        for _ in 0..4 {
            stream.write_all(&[7; 500]).await?;
            stream.flush().await?;
            flusher.drive(&mut context)?;
            sent.push(lock(&stream.0).stream.len());
        }
        assert_eq!(sent, [0, 1000, 1000, 2000]);

        stream.write_all(&[7; 500]).await?;
        drop(flusher);
        assert_eq!(lock(&stream.0).stream.len(), 2500);
        Ok(())
    }

    #[tokio::test(start_paused = true)]
    async fn writes_of_all_sizes_keep_their_order_through_a_full_socket() -> io::Result<()> {
        let lengths = [1, 40_000, 16_384, 16_384, 16_384, 16_384, 9, 16_385, 300, 5_000];
        let writes: Vec<Vec<u8>> = lengths.into_iter().zip(0..).map(|(len, byte)| vec![byte; len]).collect();
        let expected = writes.concat();
        let (near, mut far) = duplex(1000);
        let (mut stream, mut flusher) = Coalescing::new(near);
        tokio::spawn(async move {
            for bytes in writes {
                stream.write_all(&bytes).await.expect("the reader is open");
            }
            poll_fn(|context| flusher.drive(context).err().map_or(Poll::Pending, Poll::Ready)).await
        });

        let mut received = vec![0; expected.len()];
        tokio::time::timeout(std::time::Duration::from_secs(1), far.read_exact(&mut received)).await??;
        assert!(received == expected);
        Ok(())
    }

    #[tokio::test]
    async fn a_failed_write_is_not_repeated() -> io::Result<()> {
        let (mut stream, mut flusher) = Coalescing::new(duplex(1).0);
        let mut context = Context::from_waker(Waker::noop());
        stream.write_all(b"lost").await?;
        assert_eq!([(); 3].map(|()| flusher.drive(&mut context).is_ok()), [true, false, true]);
        assert!(flusher.is_idle());
        Ok(())
    }
}
