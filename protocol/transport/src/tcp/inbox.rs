//! The bytes of a stream that the broker has received and not read yet.
//!
//! h2 keeps each frame as a slice of its read buffer, so a few unread bytes can hold a large allocation, and flow control would not
//! bound memory. The connection's task therefore moves frames here at once, and copies the short ones.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use quire_protocol::sync::lock;

use super::FRAME_BYTES_MAX;
use super::stream::ABANDONED;

/// Shorter frames are copied. A longer one holds an allocation of at most a few times its size.
const SHARED_FRAME_BYTES_MIN: usize = FRAME_BYTES_MAX as usize / 2;

/// The reader's handle. Dropping it discards all data of the stream.
#[derive(Debug)]
pub(super) struct Inbox(Arc<Mutex<InboxState>>);

/// The future that fills an inbox, until its stream ends or its reader is dropped.
#[derive(Debug)]
pub(super) struct InboxFiller(Arc<Mutex<InboxState>>);

#[derive(Debug, Default)]
struct InboxState {
    /// `None` once the reader is dropped.
    body: Option<h2::RecvStream>,
    chunks: VecDeque<Bytes>,
    /// The copied frames that follow `chunks`.
    tail: Vec<u8>,
    end: Option<Result<(), Arc<h2::Error>>>,
    reader: Option<Waker>,
    filler: Option<Waker>,
}

pub(super) fn new(body: h2::RecvStream) -> (Inbox, InboxFiller) {
    let state = Arc::new(Mutex::new(InboxState { body: Some(body), ..InboxState::default() }));
    (Inbox(Arc::clone(&state)), InboxFiller(state))
}

impl Inbox {
    /// Returns the next chunk, and lets the client send as much again; `None` at the stream's end.
    pub(super) fn poll_chunk(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Result<Option<Bytes>, Arc<h2::Error>>> {
        let mut state = lock(&self.0);
        if state.chunks.is_empty() {
            state.seal_tail();
        }
        if let Some(chunk) = state.chunks.pop_front() {
            if let Some(body) = &mut state.body {
                // This fails only for more bytes than were received.
                let _ = body.flow_control().release_capacity(chunk.len());
            }
            return Poll::Ready(Ok(Some(chunk)));
        }
        state.reader = Some(context.waker().clone());
        state.end.clone().map_or(Poll::Pending, |end| Poll::Ready(end.map(|()| None)))
    }

    /// Is ready once the client has abandoned the stream.
    pub(super) fn poll_abandoned(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let mut state = lock(&self.0);
        state.reader = Some(context.waker().clone());
        match &state.end {
            Some(Err(error)) if is_abandonment(error) => Poll::Ready(()),
            _ => Poll::Pending,
        }
    }
}

impl Drop for Inbox {
    fn drop(&mut self) {
        let state = std::mem::take(&mut *lock(&self.0));
        state.filler.into_iter().for_each(Waker::wake);
    }
}

impl Future for InboxFiller {
    type Output = ();

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        lock(&self.0).fill(context)
    }
}

impl Drop for InboxFiller {
    /// The connection is dropped first, so this passes its error on to the reader.
    fn drop(&mut self) {
        let _ = lock(&self.0).fill(&mut Context::from_waker(Waker::noop()));
    }
}

impl InboxState {
    fn fill(&mut self, context: &mut Context<'_>) -> Poll<()> {
        while self.end.is_none()
            && let Some(body) = &mut self.body
        {
            match body.poll_data(context) {
                Poll::Pending => {
                    self.filler = Some(context.waker().clone());
                    return Poll::Pending;
                }
                Poll::Ready(Some(Ok(frame))) => self.push(frame),
                Poll::Ready(None) => self.end = Some(Ok(())),
                Poll::Ready(Some(Err(error))) => {
                    // The client sends these batches again on a new stream.
                    if is_abandonment(&error) {
                        (self.chunks, self.tail) = Default::default();
                    }
                    self.end = Some(Err(Arc::new(error)));
                }
            }
            self.reader.take().into_iter().for_each(Waker::wake);
        }
        Poll::Ready(())
    }

    fn push(&mut self, frame: Bytes) {
        if frame.len() >= SHARED_FRAME_BYTES_MIN {
            self.seal_tail();
            self.chunks.push_back(frame);
            return;
        }
        self.tail.extend_from_slice(&frame);
        if self.tail.len() >= SHARED_FRAME_BYTES_MIN {
            self.seal_tail();
        }
    }

    fn seal_tail(&mut self) {
        if !self.tail.is_empty() {
            self.chunks.push_back(std::mem::take(&mut self.tail).into());
        }
    }
}

fn is_abandonment(error: &h2::Error) -> bool {
    error.is_reset() && error.reason() == Some(ABANDONED)
}
