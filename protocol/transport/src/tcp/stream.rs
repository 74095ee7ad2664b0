//! One HTTP/2 stream, with the behaviour of a QUIC stream as far as HTTP/2 allows.
//!
//! HTTP/2 resets both halves of a stream together. When both halves are dropped early, h2 resets the stream with `CANCEL`, or with
//! `NO_ERROR` behind a broker's complete response. Those two mean "stop sending", and data before them stays readable.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::{Buf, Bytes};
use h2::Reason;
use h2::client::ResponseFuture;
use quinn::{ConnectionError, ReadError, VarInt, WriteError, Written};
use tokio::sync::{OwnedSemaphorePermit, oneshot};

use super::FRAME_BYTES_MAX;
use super::connection::Connection;
use super::inbox::Inbox;

/// The reason of a reset that abandons a stream's data.
pub(super) const ABANDONED: Reason = Reason::INTERNAL_ERROR;
/// The most bytes that one write accepts, so that streams take turns in the send window.
const WRITE_BYTES_MAX: usize = 4 * FRAME_BYTES_MAX as usize;
/// The most chunks that one write looks at, so that writing a long list costs time in proportion to it.
const WRITE_CHUNKS_MAX: usize = 64;

/// The sending half of a stream over TCP.
#[derive(Debug)]
pub struct SendStream {
    /// `None` only during the drop.
    send: Option<h2::SendStream<Payload>>,
    state: SendState,
    owner: StreamOwner,
}

#[derive(Debug)]
enum SendState {
    Open,
    /// The receiver completes when all data has left h2's queue.
    Finishing(oneshot::Receiver<()>),
    Ended,
}

/// The receiving half of a stream over TCP.
#[derive(Debug)]
pub struct RecvStream {
    body: Body,
    /// The unread rest of the last chunk.
    unread: Bytes,
    owner: StreamOwner,
}

#[derive(Debug)]
enum Body {
    Awaited(ResponseFuture),
    Response(h2::RecvStream),
    Request(Inbox),
    Failed(ReadError),
}

/// The connection that both halves keep open, and their place among its streams.
#[derive(Debug, Clone)]
struct StreamOwner {
    connection: Connection,
    _permit: Option<Arc<OwnedSemaphorePermit>>,
}

/// The content of a frame on its way to the socket. h2 drops it when it is written or discarded.
#[derive(Debug)]
pub(super) enum Payload {
    Data { bytes: Bytes, _window: OwnedSemaphorePermit },
    End { _sent: oneshot::Sender<()> },
}

/// Returns the client's halves of a stream.
pub(super) fn opened(
    connection: Connection,
    send: h2::SendStream<Payload>,
    response: ResponseFuture,
) -> (SendStream, RecvStream) {
    build_halves(StreamOwner { connection, _permit: None }, send, Body::Awaited(response))
}

/// Returns the broker's halves of a stream. They hold `permit` until both are dropped.
pub(super) fn accepted(
    connection: Connection,
    send: h2::SendStream<Payload>,
    inbox: Inbox,
    permit: OwnedSemaphorePermit,
) -> (SendStream, RecvStream) {
    build_halves(StreamOwner { connection, _permit: Some(Arc::new(permit)) }, send, Body::Request(inbox))
}

fn build_halves(owner: StreamOwner, send: h2::SendStream<Payload>, body: Body) -> (SendStream, RecvStream) {
    let send = SendStream { send: Some(send), state: SendState::Open, owner: owner.clone() };
    (send, RecvStream { body, unread: Bytes::new(), owner })
}

impl SendStream {
    pub(crate) async fn write(&mut self, bytes: &[u8]) -> Result<usize, WriteError> {
        let window = self.wait_for_room(bytes.len()).await?;
        let count = window.num_permits();
        self.send_data(Bytes::copy_from_slice(&bytes[..count]), window)?;
        Ok(count)
    }

    pub(crate) async fn write_chunks(&mut self, chunks: &mut [Bytes]) -> Result<Written, WriteError> {
        let wanted = chunks.iter().take(WRITE_CHUNKS_MAX).map(Bytes::len).sum();
        let mut window = self.wait_for_room(wanted).await?;
        let mut written = Written::default();
        for chunk in chunks {
            let count = chunk.len().min(window.num_permits());
            if count > 0 {
                let share = window.split(count).expect("it has so many permits");
                self.send_data(chunk.split_to(count), share)?;
                written.bytes += count;
            }
            if !chunk.is_empty() {
                break;
            }
            written.chunks += 1;
        }
        Ok(written)
    }

    pub(crate) fn finish(&mut self) {
        if matches!(self.state, SendState::Open) && self.owner.connection.check_open().is_ok() {
            let (_sent, is_sent) = oneshot::channel();
            let _ = self.http().send_data(Payload::End { _sent }, true);
            self.state = SendState::Finishing(is_sent);
        }
    }

    pub(crate) fn reset(&mut self) {
        self.state = SendState::Ended;
        self.http().send_reset(ABANDONED);
    }

    pub(crate) fn poll_stopped(&mut self, context: &mut Context<'_>) -> Poll<()> {
        match &mut self.state {
            SendState::Open => return self.http().poll_reset(context).map(drop),
            SendState::Finishing(is_sent) => _ = ready!(Pin::new(is_sent).poll(context)),
            SendState::Ended => {}
        }
        self.state = SendState::Ended;
        Poll::Ready(())
    }

    /// Waits until some of the wanted bytes may be written, and returns a permit for each of those.
    ///
    /// The peer's window comes first, so that a stream which the peer does not read holds nothing that other streams need.
    async fn wait_for_room(&mut self, wanted: usize) -> Result<OwnedSemaphorePermit, WriteError> {
        if !matches!(self.state, SendState::Open) {
            return Err(WriteError::ClosedStream);
        }
        let count = poll_fn(|context| self.poll_capacity(context, wanted.min(WRITE_BYTES_MAX))).await?;
        let window = Arc::clone(&self.owner.connection.state().send_window);
        window.acquire_many_owned(count as u32).await.map_err(|_| self.write_error())
    }

    /// Returns how many of the wanted bytes the peer's windows allow, once that is any.
    fn poll_capacity(&mut self, context: &mut Context<'_>, wanted: usize) -> Poll<Result<usize, WriteError>> {
        let send = self.http();
        send.reserve_capacity(wanted);
        while send.capacity() < wanted.min(1) {
            if !matches!(ready!(send.poll_capacity(context)), Some(Ok(_))) {
                return Poll::Ready(Err(self.write_error()));
            }
        }
        Poll::Ready(Ok(send.capacity().min(wanted)))
    }

    fn send_data(&mut self, bytes: Bytes, _window: OwnedSemaphorePermit) -> Result<(), WriteError> {
        self.http().send_data(Payload::Data { bytes, _window }, false).map_err(|_| self.write_error())
    }

    /// On an open connection, a write fails only because the peer has reset the stream.
    fn write_error(&self) -> WriteError {
        self.owner
            .connection
            .close_reason()
            .map_or(WriteError::Stopped(VarInt::from_u32(0)), WriteError::from)
    }

    fn http(&mut self) -> &mut h2::SendStream<Payload> {
        self.send.as_mut().expect("only the drop takes it")
    }
}

impl Drop for SendStream {
    fn drop(&mut self) {
        let mut is_sent = match std::mem::replace(&mut self.state, SendState::Open) {
            SendState::Open => return self.finish(),
            SendState::Finishing(is_sent) => is_sent,
            SendState::Ended => return,
        };
        // h2 discards the queue of a client's stream when it cancels it, so a task holds the stream until that is sent.
        if self.owner.connection.state().is_client()
            && is_sent.try_recv() == Err(oneshot::error::TryRecvError::Empty)
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            let held = (self.send.take(), self.owner.clone());
            runtime.spawn(async move { drop((is_sent.await, held)) });
        }
    }
}

impl RecvStream {
    /// Returns up to `bytes_max` of the next bytes; `None` at the stream's end.
    pub(crate) fn poll_chunk(
        &mut self,
        context: &mut Context<'_>,
        bytes_max: usize,
    ) -> Poll<Result<Option<Bytes>, ReadError>> {
        let connection = &self.owner.connection;
        // Data that arrived before the peer closed stays readable, but a connection that was closed here delivers nothing more.
        if let Err(error @ ConnectionError::LocallyClosed) = connection.check_open() {
            return Poll::Ready(Err(error.into()));
        }
        while self.unread.is_empty() {
            let received = match &mut self.body {
                Body::Awaited(response) => match ready!(Pin::new(response).poll(context)) {
                    Ok(response) => {
                        self.body = Body::Response(response.into_body());
                        continue;
                    }
                    Err(error) => Err(Arc::new(error)),
                },
                Body::Response(body) => ready!(poll_response(body, context)).map_err(Arc::new),
                Body::Request(inbox) => ready!(inbox.poll_chunk(context)),
                Body::Failed(error) => return Poll::Ready(Err(error.clone())),
            };
            match received {
                Ok(Some(chunk)) => self.unread = chunk,
                Ok(None) => return Poll::Ready(Ok(None)),
                Err(error) => self.body = Body::Failed(read_error(connection, &error)),
            }
        }
        Poll::Ready(Ok(Some(self.unread.split_to(bytes_max.min(self.unread.len())))))
    }

    pub(crate) fn stop(&mut self) {
        (self.body, self.unread) = (Body::Failed(ReadError::ClosedStream), Bytes::new());
    }

    pub(crate) async fn abandoned(&mut self) {
        let reset = poll_fn(|context| match &mut self.body {
            Body::Request(inbox) => inbox.poll_abandoned(context),
            _ => Poll::Pending,
        });
        tokio::select! {
            () = reset => {}
            _ = self.owner.connection.closed() => {}
        }
    }
}

fn poll_response(
    body: &mut h2::RecvStream,
    context: &mut Context<'_>,
) -> Poll<Result<Option<Bytes>, h2::Error>> {
    let frame = ready!(body.poll_data(context)).transpose()?;
    body.flow_control().release_capacity(frame.as_ref().map_or(0, Bytes::len))?;
    Poll::Ready(Ok(frame))
}

fn read_error(connection: &Connection, error: &h2::Error) -> ReadError {
    match (connection.close_reason(), error.reason()) {
        (Some(reason), _) => reason.into(),
        (None, Some(reason)) if error.is_reset() => ReadError::Reset(u32::from(reason).into()),
        (None, _) => super::http_error(error).into(),
    }
}

impl Buf for Payload {
    fn remaining(&self) -> usize {
        self.chunk().len()
    }

    fn chunk(&self) -> &[u8] {
        match self {
            Payload::Data { bytes, .. } => bytes,
            Payload::End { .. } => &[],
        }
    }

    fn advance(&mut self, count: usize) {
        if let Payload::Data { bytes, .. } = self {
            bytes.advance(count);
        }
    }
}
