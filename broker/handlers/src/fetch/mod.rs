//! Tails one partition from a position: reads frames up to the readable end, then waits for more.

mod divergence;

use futures_util::future::{BoxFuture, OptionFuture};
use quire_node::shutdown::Stopping;
use quire_protocol::stream::{Diverging, Start};
use quire_protocol::transaction::IsolationLevel;
use quire_protocol::{ErrorCode, LeaderEpoch, Offset, TopicPartition};
use quire_shard::error::{RequestError, Result};
use quire_shard::{PartitionHandle, Watermarks};
use quire_transport::PollOnWake;
use tokio::sync::watch;

use super::access::{Operation, StreamPermission};
use super::authorized::ReadablePartition;
use super::caller::Caller;
use super::group_gaps::GapReporter;
use super::offsets;
use super::reading::{FrameReader, Read, ReadOutcome, readable_end};

/// A consumer's position in a partition.
pub struct Reader<'a> {
    caller: &'a Caller,
    permission: StreamPermission<'a>,
    reading: FrameReader<'a>,
    changes: watch::Receiver<Watermarks>,
    stopping: Stopping,
    /// The subscription is kept between waits, so that a read does not touch the broker's lists of waiters.
    broker_change: PollOnWake<BoxFuture<'static, ()>>,
    /// The download from the archive that the last read lacked.
    download: Option<BoxFuture<'static, ()>>,
    /// The first offset not read yet.
    next: Offset,
    gaps: GapReporter,
}

/// Starts reading, or returns where the log diverges from the records that the caller read before. Fails if
/// the caller may not consume the partition, this broker cannot serve it, or the position is out of range.
pub async fn open(
    caller: &Caller,
    id: TopicPartition,
    start: Start,
    isolation: IsolationLevel,
) -> Result<Result<Reader<'_>, Diverging>> {
    let context = &caller.context;
    let permission = StreamPermission::acquire(caller, Operation::Read, id)?;
    // In-sync followers serve reads too, up to their own readable end.
    let partition = ReadablePartition::new(caller, context.partitions.find_replica(id)?);
    partition.check_readable()?;
    let mut gaps = GapReporter::default();
    if let Start::Offset(offset) | Start::After { offset, .. } = start {
        partition.check_not_lost(offset)?;
        if offset < partition.log_start() {
            Box::pin(gaps.report_deleted_natively(caller, &partition, offset)).await;
        }
    }
    if let Start::After { offset, last_epoch } = start
        && let Some(diverging) =
            Box::pin(divergence::find(caller, &partition.handle, offset, last_epoch)).await?
    {
        return Ok(Err(diverging));
    }
    let next = resolve_start(caller, &partition.handle, start, isolation).await?;
    Ok(Ok(Reader {
        caller,
        permission,
        changes: partition.changes(),
        stopping: context.stopping.clone(),
        broker_change: wait_for_broker_change(caller),
        reading: FrameReader::new(partition, isolation),
        download: None,
        next,
        gaps,
    }))
}

impl<'a> Reader<'a> {
    /// Returns the first offset not read yet.
    pub fn position(&self) -> Offset {
        self.next
    }

    /// Returns the log start offset and the offset up to which consumers may read.
    pub fn readable_range(&self) -> (Offset, Offset) {
        self.reading.partition.readable_range(self.reading.isolation)
    }

    pub fn leader_epoch(&self) -> LeaderEpoch {
        self.reading.partition.leader_epoch()
    }

    /// Reads up to `bytes_max` of frames, or one longer frame. Returns `None` at the readable end, during a download, or if
    /// `bytes_max` is 0. Fails if the partition is no longer served here, or retention passed the position.
    pub async fn next(&mut self, bytes_max: usize) -> Result<Option<Read<'a>>> {
        // Mark the change as seen before reading any state, so that `changed` misses nothing.
        if self.changes.borrow_and_update().is_closed || self.stopping.is_requested() {
            return Err(self.closed_error());
        }
        self.permission.check()?;
        self.reading.partition.check_readable()?;
        let (log_start, end) = self.readable_range();
        if self.next < log_start {
            Box::pin(self.gaps.report_deleted_natively(self.caller, &self.reading.partition, self.next))
                .await;
            return Err(RequestError::out_of_range(self.next, log_start, end));
        }
        if self.next >= end || bytes_max == 0 {
            self.reading.partition.check_not_lost(self.next)?;
            return Ok(None);
        }
        if self.gaps.misses_tombstones(self.next, self.reading.partition.tombstones_to()) {
            Box::pin(self.gaps.report_tombstones(self.caller, None, &self.reading.partition, self.next))
                .await;
        }

        self.download = None;
        let outcome = self.reading.read(self.next, bytes_max).await;
        if outcome.is_err() && self.next < self.reading.partition.log_start() {
            Box::pin(self.gaps.report_deleted_natively(self.caller, &self.reading.partition, self.next))
                .await;
        }
        let read = match outcome? {
            ReadOutcome::Local(read) | ReadOutcome::Archived(read) => read,
            ReadOutcome::Downloading(download) => {
                self.download = Some(download);
                return Ok(None);
            }
            ReadOutcome::NoMemory => unreachable!("a stream holds one read at a time"),
        };
        self.next = read.slice.next_offset;
        self.caller.context.metrics.consume_bytes.increment(read.slice.bytes as u64);
        Ok(Some(read))
    }

    /// Waits until [`Reader::next`] may return a different result. Cancel-safe. Fails if the partition is gone.
    pub async fn wait_for_change(&mut self) -> Result<()> {
        // The next read checks everything, whichever branch is taken.
        tokio::select! {
            biased;
            changed = self.changes.changed() => return changed.map_err(|_| self.closed_error()),
            Some(()) = OptionFuture::from(self.download.as_mut()) => self.download = None,
            () = &mut self.broker_change => self.broker_change = wait_for_broker_change(self.caller),
        }
        Ok(())
    }

    fn closed_error(&self) -> RequestError {
        if self.stopping.is_requested() {
            return RequestError::shutting_down();
        }
        let found = self.caller.context.partitions.leader_replica(self.reading.partition.id());
        found.err().unwrap_or_else(|| RequestError::new(ErrorCode::Unavailable, "the partition was closed"))
    }
}

/// Subscribes at once to the next change of permissions or of the contact with the controller, and to the broker's stop.
fn wait_for_broker_change(caller: &Caller) -> PollOnWake<BoxFuture<'static, ()>> {
    let mut permissions = caller.permission_changes();
    let mut stopping = caller.context.stopping.clone();
    let mut is_alive = caller.context.is_alive.clone();
    is_alive.mark_unchanged();
    PollOnWake::new(Box::pin(async move {
        tokio::select! {
            Ok(()) = permissions.changed() => {}
            Ok(()) = is_alive.changed() => {}
            () = stopping.wait_for_stop() => {}
        }
    }))
}

async fn resolve_start(
    caller: &Caller,
    partition: &PartitionHandle,
    start: Start,
    isolation: IsolationLevel,
) -> Result<Offset> {
    let reader = partition.reader();
    match start {
        Start::Beginning => Ok(partition.log_start()),
        Start::End => {
            offsets::check_end_current(caller, partition)?;
            Ok(readable_end(partition, isolation))
        }
        // The consumer may have read further at the leader. This follower's high watermark soon catches up.
        Start::Offset(offset) | Start::After { offset, .. }
            if !partition.role().is_leading && is_in_log(partition, offset) =>
        {
            Ok(offset)
        }
        Start::Offset(offset) | Start::After { offset, .. } => {
            if offset > reader.high_watermark() {
                offsets::check_end_current(caller, partition)?;
            }
            offsets::check_in_range(partition, offset)
        }
        Start::Timestamp(timestamp) => {
            offsets::check_end_current(caller, partition)?;
            let found = Box::pin(offsets::find_by_timestamp(caller, partition, timestamp, isolation)).await?;
            Ok(found.offset)
        }
    }
}

/// Whether the offset is between log start and log end, inclusive.
fn is_in_log(partition: &PartitionHandle, offset: Offset) -> bool {
    partition.log_start() <= offset && offset <= partition.reader().end_offset()
}
