//! Receives a message of an announced length into memory reserved from a budget.
//!
//! Usually it gets all its memory at once, and is never copied. If other uploads already hold much, the
//! announced length is not trusted: the buffer starts small, and grows whenever it is full.

use std::pin::pin;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::{BufMut, BytesMut};
use quire_protocol::limits;
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::time::{Instant, timeout_at};

use super::{Account, Reservation, StallDetector, Stalled};

const FIRST_BUFFER_BYTES: usize = 4096;
const GROWTH_FACTOR: usize = 4;

/// A message that is being received, and its memory.
#[derive(Debug)]
pub struct Upload {
    len: usize,
    bytes: BytesMut,
    memory: Reservation,
    pace: StallDetector,
    /// The deadline for the next bytes, while the upload waits for them.
    due: Option<Instant>,
    /// The start of a wait for memory that has a limit.
    waiting_since: Option<Instant>,
    wait_max: Option<Duration>,
}

/// Why a message was not received.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum UploadError {
    /// The stream ended or failed.
    #[error("the client has left")]
    Gone,
    /// The client stopped sending.
    #[error("the client sent no more of its request for {:?}", limits::MESSAGE_TIME_MAX)]
    TooSlow,
    /// The client held memory too long while others waited.
    #[error(transparent)]
    Stalled(#[from] Stalled),
    /// The budget stayed exhausted.
    #[error("no memory became free in time")]
    NoMemory,
}

impl Upload {
    /// Prepares to receive a message of `len` bytes; `wait_max` limits each wait for memory.
    pub fn new(account: &Account, len: usize, wait_max: Option<Duration>) -> Upload {
        Upload {
            len,
            bytes: BytesMut::new(),
            memory: Reservation::empty(account, true),
            pace: StallDetector::new(len),
            due: None,
            waiting_since: None,
            wait_max,
        }
    }

    /// Reads the message. Cancel-safe. Fails if the client disconnects or is too slow, or memory stays full.
    pub async fn receive(&mut self, from: &mut (impl AsyncRead + Unpin)) -> Result<(), UploadError> {
        while self.bytes.len() < self.len {
            if self.bytes.len() == self.memory.amount {
                self.reserve_more().await?;
            }
            let room = self.memory.amount - self.bytes.len();
            let mut buffer = (&mut self.bytes).limit(room);

            // Small messages have arrived whole, and need no timers.
            let arrived = pin!(from.read_buf(&mut buffer)).poll(&mut Context::from_waker(Waker::noop()));
            let read = match arrived {
                Poll::Ready(read) => read,
                Poll::Pending => {
                    let due = *self.due.get_or_insert_with(|| Instant::now() + limits::MESSAGE_TIME_MAX);
                    let accounts = [&self.memory.account];
                    let reading = self.pace.run_io(&accounts, from.read_buf(&mut buffer));
                    timeout_at(due, reading).await.map_err(|_| UploadError::TooSlow)??
                }
            };
            match read {
                Ok(0) | Err(_) => return Err(UploadError::Gone),
                Ok(count) => self.pace.record_progress(count),
            }
            self.due = None;
        }
        Ok(())
    }

    /// Returns the message and its reservation.
    pub fn finish(mut self) -> (BytesMut, Reservation) {
        self.memory.end_upload();
        (self.bytes, self.memory)
    }

    async fn reserve_more(&mut self) -> Result<(), UploadError> {
        let held = self.memory.amount;
        let next = (held * GROWTH_FACTOR).max(FIRST_BUFFER_BYTES).min(self.len);
        let grown = self.memory.reserve_more(self.len - held, Some(next - held));
        match self.wait_max {
            Some(time) => {
                let since = *self.waiting_since.get_or_insert_with(Instant::now);
                timeout_at(since + time, grown).await.map_err(|_| UploadError::NoMemory)?;
            }
            None => grown.await,
        }
        self.waiting_since = None;

        self.pace = StallDetector::new(self.memory.amount);
        let received = std::mem::replace(&mut self.bytes, BytesMut::with_capacity(self.memory.amount));
        self.bytes.put_slice(&received);
        Ok(())
    }
}
