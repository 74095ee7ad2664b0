//! Reading a partition for a consumer, whatever its protocol.
//!
//! Frames are slices of the log's maps, without a copy. Those that have left the page cache are read on the blocking pool, and
//! accounted for until the client took them; ahead of a consumer that goes on there, the disk is asked for what it will want
//! next (`ahead.rs`).

mod ahead;

use metrics::Counter;
use quire_protocol::{ErrorCode, Offset, frame, limits};
use quire_storage::{ReadError, Residency, Slice};
use tokio::sync::SemaphorePermit;

pub(crate) use self::ahead::Ahead;
use super::caller::Caller;
use super::context::Context;
use crate::budget::Held;
use crate::error::RequestError;
use crate::shard::{PartitionHandle, not_leader};

/// Frames read for a consumer.
pub(crate) struct Read<'a> {
    pub(crate) slice: Slice,
    /// Held until the frames are on their way.
    pub(crate) memory: Option<ColdRead<'a>>,
}

/// A read from the disk: its connection's permit, then the broker's memory, taken in this order.
pub(crate) struct ColdRead<'a> {
    _turn: SemaphorePermit<'a>,
    _memory: Held,
}

/// One consumer of one partition.
pub(crate) struct Reading<'a> {
    caller: &'a Caller,
    pub(crate) partition: PartitionHandle,
    /// A consumer that reads in separate requests keeps this between them.
    pub(crate) ahead: Ahead,
    topic_bytes: Counter,
}

impl<'a> Reading<'a> {
    pub(crate) fn new(caller: &'a Caller, partition: PartitionHandle) -> Reading<'a> {
        let topic_bytes = caller.context.metrics.topic_consume_bytes.of(&partition.id().topic);
        Reading { caller, topic_bytes, partition, ahead: Ahead::default() }
    }

    /// Reads committed frames from `next` on, `bytes_max` of them or a single longer one.
    ///
    /// # Errors
    /// If they are not there, or cannot be read.
    pub(crate) async fn read(&mut self, next: Offset, bytes_max: usize) -> Result<Read<'a>, RequestError> {
        self.ahead.advance(&self.caller.context.memory.read_aheads, self.partition.reader(), next);
        let bytes_max = bytes_max.min(limits::READ_BYTES_MAX);
        let high_watermark = self.partition.reader().high_watermark();
        let read = match self.partition.reader().read(next, bytes_max, high_watermark, Residency::Resident) {
            Ok(slice) => Ok(Read { slice, memory: None }),
            // Boxed: an idle consumer must not carry the room for it.
            Err(ReadError::NotResident) => Box::pin(self.read_cold(next, bytes_max, high_watermark)).await,
            Err(error) => Err(Box::pin(self.failed(next, error)).await),
        }?;
        self.topic_bytes.increment(read.slice.bytes as u64);
        Ok(read)
    }

    /// Reads on a thread that may wait for the disk.
    async fn read_cold(
        &mut self,
        next: Offset,
        bytes_max: usize,
        high_watermark: Offset,
    ) -> Result<Read<'a>, RequestError> {
        let message_bytes_max = self.partition.config().message_bytes_max;
        let reader = self.partition.reader().clone();
        // One frame may exceed what was asked for.
        let needed = bytes_max.max(frame::HEADER_LEN + message_bytes_max);
        let turn = self.caller.cold_reads.acquire().await.map_err(|_| RequestError::shutting_down())?;
        let memory = ColdRead { _turn: turn, _memory: self.caller.cold_read.take(needed).await };
        self.caller.context.metrics.consume_cold_reads.increment(1);
        let read = move || reader.read(next, bytes_max, high_watermark, Residency::Any);
        match tokio::task::spawn_blocking(read).await {
            Ok(Ok(slice)) => {
                self.ahead.start(slice.next_offset);
                Ok(Read { slice, memory: Some(memory) })
            }
            Ok(Err(error)) => Err(self.failed(next, error).await),
            Err(_) => Err(RequestError::new(ErrorCode::Internal, "reading was interrupted")),
        }
    }

    async fn failed(&self, next: Offset, error: ReadError) -> RequestError {
        match error {
            // The end that the log knows lies beyond what may be asked for.
            ReadError::OutOfRange { .. } => {
                let (log_start, high_watermark) = self.range();
                RequestError::out_of_range(next, log_start, high_watermark)
            }
            // The shard says it, once.
            error @ ReadError::Corrupt { .. } => self.partition.read_failed(error).await,
            error => {
                tracing::error!(partition = %self.partition, offset = %next, %error, "cannot read the log");
                self.partition.read_failed(error).await
            }
        }
    }

    /// Log start and high watermark.
    pub(crate) fn range(&self) -> (Offset, Offset) {
        let reader = self.partition.reader();
        // In this order: both only grow, so that the range is never inverted.
        let log_start = reader.log_start();
        (log_start, reader.high_watermark().max(log_start))
    }
}

/// Whether committed records can be read here. A follower whose heartbeats do not reach the controller may not be in sync any more
/// without knowing, and its readers would wait for what others have long read.
///
/// # Errors
/// If they cannot: another broker is to be asked.
pub(crate) fn is_readable(context: &Context, partition: &PartitionHandle) -> Result<(), RequestError> {
    let standing = partition.standing();
    let is_heard = || *context.is_heard.borrow();
    if standing.is_leading || (standing.is_readable && is_heard()) {
        return Ok(());
    }
    Err(not_leader(standing.leader))
}
