//! Reads a partition for a consumer of either protocol.
//!
//! Frames are zero-copy slices of the log's memory maps. Those not in the page cache are read on the blocking
//! pool, and count against a memory budget until sent. Such a read also starts read-ahead (`ahead.rs`).
//!
//! Offsets below the local log start come from the archive, and count against the same budget. A read never waits for the bucket.

mod ahead;
pub(super) mod archived;
mod copied;
pub(super) mod frames;
mod visible;

use std::ops::Range;

use futures_util::future::BoxFuture;
use metrics::Counter;
use quire_protocol::aborted::AbortedTransactions;
use quire_protocol::transaction::IsolationLevel;
use quire_protocol::{ErrorCode, Offset, frame, limits};
use quire_storage::{LogReader, ReadError, Residency, Slice};
use tokio::sync::{SemaphorePermit, watch};

pub use self::ahead::ReadAheadState;
pub use self::copied::without_copied_flags;
pub(super) use self::visible::{CountBack, VisibleLog};
use quire_base::budget::Reservation;
use quire_shard::error::{RequestError, Result};
use quire_shard::{PartitionHandle, PartitionState, Watermarks, not_leader_error};

use super::authorized::{AuthorizedPartition, ReadablePartition};
pub use quire_services::archive::reader::ArchiveCursor;

pub enum ReadOutcome<'a> {
    Local(Read<'a>),
    Archived(Read<'a>),
    /// The frames are being downloaded. The read can be repeated when the future completes.
    Downloading(BoxFuture<'static, ()>),
    /// The read would wait for memory, and the caller [holds some](FrameReader::is_holding_memory).
    NoMemory,
}

pub struct Read<'a> {
    pub slice: Slice,
    /// The aborted transactions that have a frame in the slice. Empty if the consumer reads uncommitted records.
    pub aborted: AbortedTransactions,
    /// The memory reserved for a read from the disk or the archive, held until the frames are sent.
    pub memory: Option<ColdRead<'a>>,
}

/// The resources of a disk read: the connection's permit, then the broker's memory, acquired in this order. Reads from the
/// archive need no permit.
pub struct ColdRead<'a> {
    _permit: Option<SemaphorePermit<'a>>,
    memory: Vec<Reservation>,
}

impl ColdRead<'_> {
    /// Adds the memory of a later read from the archive.
    pub fn add(&mut self, later: Option<Self>) {
        self.memory.extend(later.into_iter().flat_map(|later| later.memory));
    }
}

/// Reads frames of one partition for one consumer.
pub struct FrameReader<'a> {
    pub partition: ReadablePartition<'a>,
    pub(super) isolation: IsolationLevel,
    /// The read-ahead state, which the Kafka listener keeps between Fetch requests.
    pub ahead: ReadAheadState,
    /// Likewise for the archive.
    pub cursor: ArchiveCursor,
    /// Whether the caller holds a [`ColdRead`]. Waiting for another could then deadlock.
    pub is_holding_memory: bool,
    topic_bytes: Counter,
}

impl<'a> FrameReader<'a> {
    pub fn new(partition: ReadablePartition<'a>, isolation: IsolationLevel) -> FrameReader<'a> {
        let topic_bytes = partition.caller.context.metrics.topic_consume_bytes.for_key(&partition.id().topic);
        FrameReader {
            topic_bytes,
            partition,
            isolation,
            ahead: ReadAheadState::default(),
            cursor: ArchiveCursor::default(),
            is_holding_memory: false,
        }
    }

    /// Reads frames from `next` to the readable end: up to `bytes_max`, or a single longer frame.
    pub async fn read(&mut self, next: Offset, bytes_max: usize) -> Result<ReadOutcome<'a>> {
        let bytes_max = bytes_max.min(limits::READ_BYTES_MAX);
        let end = self.partition.readable_end(self.isolation);
        let outcome = loop {
            if self.is_below_local_log(next) {
                break Box::pin(self.read_archived(next..end, bytes_max)).await?;
            }
            self.cursor = ArchiveCursor::default();
            let reader = self.partition.handle.reader();
            self.ahead.prefetch_if_due(&self.partition.caller.context.memory.read_aheads, reader, next);
            let read = match read_log(reader, self.isolation, next..end, bytes_max, Residency::Resident) {
                Ok((slice, aborted)) => Ok(Read { slice, aborted, memory: None }),
                Err(ReadError::NotResident) if self.is_holding_memory => break ReadOutcome::NoMemory,
                // Boxed, to keep the future of an idle consumer small.
                Err(ReadError::NotResident) => Box::pin(self.read_cold(next, bytes_max, end)).await,
                Err(error) => Err(Box::pin(self.map_read_error(next, error)).await),
            };
            // If local retention deleted the segment meanwhile, the read moves to the archive.
            if read.is_ok() || !self.is_below_local_log(next) {
                break ReadOutcome::Local(read?);
            }
        };
        if let ReadOutcome::Local(read) | ReadOutcome::Archived(read) = &outcome {
            self.topic_bytes.increment(read.slice.bytes as u64);
        }
        Ok(outcome)
    }

    fn is_below_local_log(&self, offset: Offset) -> bool {
        offset < self.partition.handle.reader().log_start()
    }

    async fn read_archived(&mut self, offsets: Range<Offset>, bytes_max: usize) -> Result<ReadOutcome<'a>> {
        let caller = self.partition.caller;
        let next = offsets.start;
        let Some(log) = archived::open(caller, &self.partition.handle)
            .filter(|log| (log.head.start..log.end).contains(&next))
        else {
            return Err(self.out_of_range(next));
        };
        let mut reserved = None;
        loop {
            let slice = match self.cursor.block_at(&log, next)? {
                Some(block) => block.read(next..offsets.end.min(log.end), bytes_max, self.isolation),
                None => return Ok(ReadOutcome::Downloading(self.cursor.wait_for_block())),
            };
            let bytes = slice.bytes;
            if let Some(memory) = reserved.or_else(|| caller.cold_read.try_reserve(bytes)) {
                let memory = Some(ColdRead { _permit: None, memory: vec![memory] });
                return Ok(ReadOutcome::Archived(Read {
                    slice,
                    aborted: AbortedTransactions::default(),
                    memory,
                }));
            }
            if self.is_holding_memory {
                return Ok(ReadOutcome::NoMemory);
            }
            // No budget would count the frames during the wait.
            drop(slice);
            reserved = Some(caller.cold_read.reserve(bytes).await);
        }
    }

    /// Reads on a thread that may block on the disk.
    async fn read_cold(&mut self, next: Offset, bytes_max: usize, end: Offset) -> Result<Read<'a>> {
        let message_bytes_max = self.partition.config().message_bytes_max;
        // One frame may exceed `bytes_max`.
        let mut needed = bytes_max.max(frame::HEADER_LEN + message_bytes_max);
        loop {
            let read = self.read_reserved(next..end, bytes_max, needed).await?;
            if read.slice.bytes <= needed {
                return Ok(read);
            }
            // A mirror copied the batch, or the limit was lowered. No memory is held while waiting for more.
            needed = read.slice.bytes;
        }
    }

    async fn read_reserved(
        &mut self,
        offsets: Range<Offset>,
        bytes_max: usize,
        needed: usize,
    ) -> Result<Read<'a>> {
        let reader = self.partition.handle.reader().clone();
        let next = offsets.start;
        let permit =
            self.partition.caller.cold_reads.acquire().await.map_err(|_| RequestError::shutting_down())?;
        let memory = ColdRead {
            _permit: Some(permit),
            memory: Vec::from([self.partition.caller.cold_read.reserve(needed).await]),
        };
        self.partition.caller.context.metrics.consume_cold_reads.increment(1);
        let isolation = self.isolation;
        let read = move || read_log(&reader, isolation, offsets, bytes_max, Residency::Any);
        match tokio::task::spawn_blocking(read).await {
            Ok(Ok((slice, aborted))) => {
                self.ahead.start(slice.next_offset);
                Ok(Read { slice, aborted, memory: Some(memory) })
            }
            Ok(Err(error)) => Err(self.map_read_error(next, error).await),
            Err(_) => Err(RequestError::new(ErrorCode::Internal, "reading was interrupted")),
        }
    }

    fn out_of_range(&self, next: Offset) -> RequestError {
        let (log_start, end) = self.partition.readable_range(IsolationLevel::ReadUncommitted);
        RequestError::out_of_range(next, log_start, end)
    }

    async fn map_read_error(&self, next: Offset, error: ReadError) -> RequestError {
        match error {
            // The log's error names the log end, which is beyond the readable end.
            ReadError::OutOfRange { .. } => self.out_of_range(next),
            // The shard logs this error, once.
            error @ ReadError::Corrupt { .. } => self.partition.handle.read_failed(error).await,
            error => {
                tracing::error!(partition = %self.partition.handle, offset = %next, %error, "cannot read the log");
                self.partition.handle.read_failed(error).await
            }
        }
    }
}

impl<P> AuthorizedPartition<'_, P> {
    pub fn readable_end(&self, isolation: IsolationLevel) -> Offset {
        readable_end(&self.handle, isolation)
    }

    /// Returns the log start offset and the offset up to which consumers may read.
    pub fn readable_range(&self, isolation: IsolationLevel) -> (Offset, Offset) {
        // Read in this order: both only grow, so the range is never inverted.
        let log_start = self.log_start();
        (log_start, self.readable_end(isolation).max(log_start))
    }

    pub fn log_end(&self) -> Offset {
        self.handle.reader().end_offset()
    }

    /// Fails if the offset is not in the log, and damage may have removed it. Its consumer must neither wait nor reset its position.
    pub fn check_not_lost(&self, offset: Offset) -> Result<()> {
        if offset < self.log_end() { Ok(()) } else { self.handle.check_end_intact() }
    }

    pub fn is_leader(&self) -> bool {
        self.handle.role().is_leading
    }

    pub fn is_closed(&self) -> bool {
        *self.handle.state() == PartitionState::Closed
    }

    pub fn changes(&self) -> watch::Receiver<Watermarks> {
        self.handle.changes()
    }

    /// Fails if consumers must use another broker. A follower whose heartbeats do not reach the controller may have left the ISR
    /// unawares, and its consumers would wait for records that others have long read.
    pub fn check_readable(&self) -> Result<()> {
        let role = self.handle.role();
        if role.is_leading || (role.is_readable && *self.caller.context.is_alive.borrow()) {
            return Ok(());
        }
        Err(not_leader_error(role.leader))
    }
}

/// Returns the first offset that consumers may not read. Reads and offset lookups end here. Every replica follows its own log.
pub(super) fn readable_end(partition: &PartitionHandle, isolation: IsolationLevel) -> Offset {
    match isolation {
        IsolationLevel::ReadUncommitted => partition.reader().high_watermark(),
        IsolationLevel::ReadCommitted => partition.reader().last_stable_offset(),
    }
}

/// Reads frames within `offsets`, which end at most at the readable end, with the transactions that the consumer must skip.
fn read_log(
    reader: &LogReader,
    isolation: IsolationLevel,
    offsets: Range<Offset>,
    bytes_max: usize,
    residency: Residency,
) -> Result<(Slice, AbortedTransactions), ReadError> {
    let from = offsets.start;
    let below = offsets.end;
    let (slice, aborted) = match isolation {
        IsolationLevel::ReadUncommitted => (reader.read(from, bytes_max, below, residency)?, Vec::new()),
        IsolationLevel::ReadCommitted => reader.read_committed(from, bytes_max, below, residency)?,
    };
    Ok((slice, aborted.into_iter().collect()))
}
