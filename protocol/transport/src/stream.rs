//! The two halves of a stream, over either transport.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use quinn::{ReadError, ReadExactError, StoppedError, VarInt, WriteError, Written};
use tokio::io::{AsyncRead, ReadBuf};

use crate::tcp;

/// The sending half of a stream. Dropping it finishes it.
#[derive(Debug)]
pub enum SendStream {
    /// A QUIC stream.
    Quic(quinn::SendStream),
    /// An HTTP/2 stream.
    Tcp(tcp::SendStream),
}

/// The receiving half of a stream.
#[derive(Debug)]
pub enum RecvStream {
    /// A QUIC stream.
    Quic(quinn::RecvStream),
    /// An HTTP/2 stream.
    Tcp(tcp::RecvStream),
}

impl SendStream {
    /// Writes as many bytes as flow control allows, at least one, and returns how many. Cancel-safe.
    ///
    /// # Errors
    /// If the peer has stopped reading, or the connection has ended.
    pub async fn write(&mut self, bytes: &[u8]) -> Result<usize, WriteError> {
        match self {
            SendStream::Quic(quic) => unless_stopped(quic.stopped(), quic.write(bytes)).await,
            SendStream::Tcp(tcp) => tcp.write(bytes).await,
        }
    }

    /// Writes all bytes.
    ///
    /// # Errors
    /// As [`SendStream::write`].
    pub async fn write_all(&mut self, mut bytes: &[u8]) -> Result<(), WriteError> {
        while !bytes.is_empty() {
            bytes = &bytes[self.write(bytes).await?..];
        }
        Ok(())
    }

    /// As [`SendStream::write`], without copying. A chunk that is written in part keeps its rest.
    ///
    /// # Errors
    /// As [`SendStream::write`].
    pub async fn write_chunks(&mut self, chunks: &mut [Bytes]) -> Result<Written, WriteError> {
        match self {
            SendStream::Quic(quic) => unless_stopped(quic.stopped(), quic.write_chunks(chunks)).await,
            SendStream::Tcp(tcp) => tcp.write_chunks(chunks).await,
        }
    }

    /// Writes all chunks.
    ///
    /// # Errors
    /// As [`SendStream::write`].
    pub async fn write_all_chunks(&mut self, mut chunks: &mut [Bytes]) -> Result<(), WriteError> {
        while !chunks.is_empty() {
            let written = self.write_chunks(chunks).await?;
            chunks = &mut chunks[written.chunks..];
        }
        Ok(())
    }

    /// Ends this half after the bytes written so far. Does nothing if it has ended already.
    pub fn finish(&mut self) {
        match self {
            SendStream::Quic(quic) => _ = quic.finish(),
            SendStream::Tcp(tcp) => tcp.finish(),
        }
    }

    /// Abandons the stream, so that the peer reads an error and not a regular end. Over TCP this ends the other half too.
    pub fn reset(&mut self, code: VarInt) {
        match self {
            SendStream::Quic(quic) => _ = quic.reset(code),
            SendStream::Tcp(tcp) => tcp.reset(),
        }
    }

    /// Returns once the peer has stopped reading or the connection has ended, or once a finished stream no longer needs its
    /// connection to stay open. Cancel-safe.
    pub async fn stopped(&mut self) {
        match self {
            SendStream::Quic(quic) => _ = quic.stopped().await,
            SendStream::Tcp(tcp) => poll_fn(|context| tcp.poll_stopped(context)).await,
        }
    }

    /// Returns a future that completes if the peer stops reading in a way that the receiving half does not report. That never
    /// happens over TCP, where both halves are reset together.
    pub fn stopped_alone(&self) -> impl Future<Output = ()> + Send + use<> {
        let stopped = match self {
            SendStream::Quic(quic) => Some(quic.stopped()),
            SendStream::Tcp(_) => None,
        };
        async {
            match stopped {
                Some(stopped) => _ = stopped.await,
                None => std::future::pending().await,
            }
        }
    }
}

impl RecvStream {
    /// Reads at least one byte, and returns how many; `None` at the stream's end. Cancel-safe.
    ///
    /// # Errors
    /// If the peer has reset the stream, or the connection has ended.
    pub async fn read(&mut self, out: &mut [u8]) -> Result<Option<usize>, ReadError> {
        match self {
            RecvStream::Quic(quic) => quic.read(out).await,
            RecvStream::Tcp(tcp) => {
                let chunk = poll_fn(|context| tcp.poll_chunk(context, out.len())).await?;
                Ok(chunk.map(|chunk| {
                    out[..chunk.len()].copy_from_slice(&chunk);
                    chunk.len()
                }))
            }
        }
    }

    /// Fills `out`.
    ///
    /// # Errors
    /// As [`RecvStream::read`], and if the stream ends first.
    pub async fn read_exact(&mut self, out: &mut [u8]) -> Result<(), ReadExactError> {
        let mut filled = 0;
        while filled < out.len() {
            filled += self.read(&mut out[filled..]).await?.ok_or(ReadExactError::FinishedEarly(filled))?;
        }
        Ok(())
    }

    /// Fills the first elements of `out` with the chunks that have arrived, at least one, and returns how many; `None` at the stream's
    /// end. Cancel-safe.
    ///
    /// # Errors
    /// As [`RecvStream::read`].
    pub async fn read_chunks(&mut self, out: &mut [Bytes]) -> Result<Option<usize>, ReadError> {
        let tcp = match self {
            RecvStream::Quic(quic) => return quic.read_chunks(out).await,
            RecvStream::Tcp(tcp) => tcp,
        };
        let Some(first) = poll_fn(|context| tcp.poll_chunk(context, usize::MAX)).await? else {
            return Ok(None);
        };
        // The next call reports an end or an error that follows these chunks.
        let more = std::iter::from_fn(|| {
            match tcp.poll_chunk(&mut Context::from_waker(Waker::noop()), usize::MAX) {
                Poll::Ready(Ok(chunk)) => chunk,
                _ => None,
            }
        });
        let chunks = std::iter::once(first).chain(more);
        Ok(Some(out.iter_mut().zip(chunks).map(|(slot, chunk)| *slot = chunk).count()))
    }

    /// Discards all further data. Over TCP the peer's writes fail only when both halves are dropped.
    pub fn stop(&mut self, code: VarInt) {
        match self {
            RecvStream::Quic(quic) => _ = quic.stop(code),
            RecvStream::Tcp(tcp) => tcp.stop(),
        }
    }

    /// Returns once the client has reset the stream or the connection has ended. Reads nothing. Cancel-safe.
    pub async fn abandoned(&mut self) {
        match self {
            RecvStream::Quic(quic) => {
                if quic.received_reset().await == Ok(None) {
                    std::future::pending().await
                }
            }
            RecvStream::Tcp(tcp) => tcp.abandoned().await,
        }
    }
}

impl AsyncRead for RecvStream {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        out: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match self.get_mut() {
            RecvStream::Quic(quic) => AsyncRead::poll_read(Pin::new(quic), context, out),
            RecvStream::Tcp(tcp) => tcp.poll_chunk(context, out.remaining()).map(|chunk| {
                out.put_slice(&chunk?.unwrap_or_default());
                Ok(())
            }),
        }
    }
}

/// Ends a blocked QUIC write when the peer stops reading. quinn reports a stop only to a write for which the connection has room,
/// and does not wake the writer for new room if the stream's own window is full too.
async fn unless_stopped<T>(
    stopped: impl Future<Output = Result<Option<VarInt>, StoppedError>>,
    write: impl Future<Output = Result<T, WriteError>>,
) -> Result<T, WriteError> {
    tokio::select! {
        biased;
        written = write => written,
        Ok(Some(code)) = stopped => Err(WriteError::Stopped(code)),
    }
}
