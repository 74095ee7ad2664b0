//! One HTTP/2 stream, with the behaviour of a QUIC stream as far as HTTP/2 allows.
//!
//! HTTP/2 resets both halves of a stream together. When both halves are dropped early, h2 resets the stream with `CANCEL`, or with
//! `NO_ERROR` behind a broker's complete response. Those two mean "stop sending", and data before them stays readable.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, ready};

use bytes::{Buf, Bytes};
use h2::Reason;
use h2::client::ResponseFuture;
use quinn::{ConnectionError, ReadError, VarInt, WriteError, Written};
use tokio::sync::OwnedSemaphorePermit;

use super::FRAME_BYTES_MAX;
use super::connection::Connection;

/// The reason of a reset that abandons a stream's data.
const ABANDONED: Reason = Reason::INTERNAL_ERROR;

/// The sending half of a stream over TCP.
#[derive(Debug)]
pub struct SendStream {
    stream: Arc<Stream>,
    has_ended: bool,
}

/// The receiving half of a stream over TCP.
#[derive(Debug)]
pub struct RecvStream {
    stream: Arc<Stream>,
    body: Body,
    /// The unread rest of the last frame.
    unread: Bytes,
}

#[derive(Debug)]
struct Stream {
    /// Both halves use it, because only it reports a reset without reading.
    send: Mutex<h2::SendStream<Payload>>,
    connection: Connection,
    _permit: Option<OwnedSemaphorePermit>,
}

#[derive(Debug)]
enum Body {
    Awaited(ResponseFuture),
    Open(h2::RecvStream),
    Failed(ReadError),
}

/// Bytes on their way to the socket. They count against the connection's send window until h2 drops them.
#[derive(Debug, Default)]
pub(super) struct Payload {
    bytes: Bytes,
    _window: Option<OwnedSemaphorePermit>,
}

/// Returns the client's halves of a stream.
pub(super) fn opened(
    connection: Connection,
    send: h2::SendStream<Payload>,
    response: ResponseFuture,
) -> (SendStream, RecvStream) {
    halves(Stream { send: Mutex::new(send), connection, _permit: None }, Body::Awaited(response))
}

/// Returns the broker's halves of a stream. They hold `permit` until both are dropped.
pub(super) fn accepted(
    connection: Connection,
    send: h2::SendStream<Payload>,
    body: h2::RecvStream,
    permit: OwnedSemaphorePermit,
) -> (SendStream, RecvStream) {
    halves(Stream { send: Mutex::new(send), connection, _permit: Some(permit) }, Body::Open(body))
}

fn halves(stream: Stream, body: Body) -> (SendStream, RecvStream) {
    let stream = Arc::new(stream);
    let send = SendStream { stream: Arc::clone(&stream), has_ended: false };
    (send, RecvStream { stream, body, unread: Bytes::new() })
}

impl SendStream {
    pub(crate) async fn write(&mut self, bytes: &[u8]) -> Result<usize, WriteError> {
        let window = self.wait_for_room(bytes.len()).await?;
        let count = window.num_permits();
        self.stream.send(Bytes::copy_from_slice(&bytes[..count]), window)?;
        Ok(count)
    }

    pub(crate) async fn write_chunks(&mut self, chunks: &mut [Bytes]) -> Result<Written, WriteError> {
        // Only so many are counted, so that writing a long list costs time in proportion to it.
        let wanted = chunks.iter().take(64).map(Bytes::len).sum();
        let mut window = self.wait_for_room(wanted).await?;
        let mut written = Written::default();
        for chunk in chunks {
            let count = chunk.len().min(window.num_permits());
            if count > 0 {
                let share = window.split(count).expect("it has so many permits");
                self.stream.send(chunk.split_to(count), share)?;
                written.bytes += count;
            }
            if !chunk.is_empty() {
                break;
            }
            written.chunks += 1;
        }
        Ok(written)
    }

    /// Waits until some of the wanted bytes may be written, and returns a permit for each of those.
    ///
    /// The peer's window comes first, so that a stream which the peer does not read holds nothing that other streams need.
    async fn wait_for_room(&mut self, wanted: usize) -> Result<OwnedSemaphorePermit, WriteError> {
        if self.has_ended {
            return Err(WriteError::ClosedStream);
        }
        let wanted = wanted.min(4 * FRAME_BYTES_MAX as usize);
        let count = poll_fn(|context| self.stream.poll_capacity(context, wanted)).await?;
        let window = Arc::clone(&self.stream.connection.state().send_window);
        window.acquire_many_owned(count as u32).await.map_err(|_| self.stream.write_error())
    }

    pub(crate) fn finish(&mut self) {
        if !std::mem::replace(&mut self.has_ended, true) && self.stream.connection.check_open().is_ok() {
            let _ = self.stream.lock().send_data(Payload::default(), true);
        }
    }

    pub(crate) fn reset(&mut self) {
        self.has_ended = true;
        self.stream.lock().send_reset(ABANDONED);
    }

    /// A finished stream is done at once, because the connection sends all written data before it closes.
    pub(crate) fn poll_stopped(&mut self, context: &mut Context<'_>) -> Poll<()> {
        match self.has_ended {
            true => Poll::Ready(()),
            false => self.stream.lock().poll_reset(context).map(drop),
        }
    }
}

impl Drop for SendStream {
    fn drop(&mut self) {
        self.finish();
    }
}

impl RecvStream {
    /// Returns up to `bytes_max` of the next bytes; `None` at the stream's end.
    pub(crate) fn poll_chunk(
        &mut self,
        context: &mut Context<'_>,
        bytes_max: usize,
    ) -> Poll<Result<Option<Bytes>, ReadError>> {
        // Data that arrived before the peer closed stays readable, but a connection that was closed here delivers nothing more.
        if let Err(error @ ConnectionError::LocallyClosed) = self.stream.connection.check_open() {
            return Poll::Ready(Err(error.into()));
        }
        while self.unread.is_empty() {
            let received = match &mut self.body {
                Body::Awaited(response) => ready!(Pin::new(response).poll(context))
                    .map(|response| self.body = Body::Open(response.into_body())),
                Body::Open(body) => match ready!(body.poll_data(context)) {
                    Some(frame) => frame.and_then(|frame| {
                        self.unread = frame;
                        body.flow_control().release_capacity(self.unread.len())
                    }),
                    None => return Poll::Ready(Ok(None)),
                },
                Body::Failed(error) => return Poll::Ready(Err(error.clone())),
            };
            if let Err(error) = received {
                self.body = Body::Failed(self.stream.read_error(&error));
            }
        }
        Poll::Ready(Ok(Some(self.unread.split_to(bytes_max.min(self.unread.len())))))
    }

    pub(crate) fn stop(&mut self) {
        (self.body, self.unread) = (Body::Failed(ReadError::ClosedStream), Bytes::new());
    }

    pub(crate) fn poll_abandoned(&mut self, context: &mut Context<'_>) -> Poll<()> {
        match ready!(self.stream.lock().poll_reset(context)) {
            // The peer has only stopped reading, and its data still counts.
            Ok(Reason::CANCEL | Reason::NO_ERROR) => Poll::Pending,
            _ => Poll::Ready(()),
        }
    }
}

impl Stream {
    fn lock(&self) -> MutexGuard<'_, h2::SendStream<Payload>> {
        self.send.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns how many of the wanted bytes the peer's windows allow, once that is any.
    fn poll_capacity(&self, context: &mut Context<'_>, wanted: usize) -> Poll<Result<usize, WriteError>> {
        let mut send = self.lock();
        send.reserve_capacity(wanted);
        while send.capacity() < wanted.min(1) {
            if !matches!(ready!(send.poll_capacity(context)), Some(Ok(_))) {
                return Poll::Ready(Err(self.write_error()));
            }
        }
        Poll::Ready(Ok(send.capacity().min(wanted)))
    }

    fn send(&self, bytes: Bytes, window: OwnedSemaphorePermit) -> Result<(), WriteError> {
        let sent = self.lock().send_data(Payload { bytes, _window: Some(window) }, false);
        sent.map_err(|_| self.write_error())
    }

    /// On an open connection, a write fails only because the peer has reset the stream.
    fn write_error(&self) -> WriteError {
        self.connection.close_reason().map_or(WriteError::Stopped(VarInt::from_u32(0)), WriteError::from)
    }

    fn read_error(&self, error: &h2::Error) -> ReadError {
        match (self.connection.close_reason(), error.reason()) {
            (Some(reason), _) => reason.into(),
            (None, Some(reason)) if error.is_reset() => ReadError::Reset(u32::from(reason).into()),
            (None, _) => super::http_error(error).into(),
        }
    }
}

impl Buf for Payload {
    fn remaining(&self) -> usize {
        self.bytes.len()
    }

    fn chunk(&self) -> &[u8] {
        &self.bytes
    }

    fn advance(&mut self, count: usize) {
        self.bytes.advance(count);
    }
}
