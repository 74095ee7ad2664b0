//! Following one partition from a position: committed frames as far as they go, then waiting for more.

mod parting;

use quire_engine::controller::image::Operation;
use quire_protocol::stream::{Diverging, Start};
use quire_protocol::{ErrorCode, LeaderEpoch, Offset, TopicPartition};
use quire_storage::LogReader;
use tokio::sync::watch;

use super::access::Permission;
use super::authorized::ReadablePartition;
use super::caller::Caller;
use super::context::Context;
use super::offsets;
use super::reading::{Read, Reading, readable_end};
use crate::error::RequestError;
use crate::shard::{PartitionHandle, Watermarks};
use crate::shutdown::Stopping;

/// A consumer's place in a partition.
pub(crate) struct Reader<'a> {
    context: &'a Context,
    permission: Permission<'a>,
    reading: Reading<'a>,
    changes: watch::Receiver<Watermarks>,
    stopping: Stopping,
    is_heard: watch::Receiver<bool>,
    /// The first offset not read yet.
    next: Offset,
}

/// Starts reading, or says where the log diverges from what the caller has read before.
///
/// # Errors
/// If the caller may not consume the partition, it cannot be read on this broker, or the position is out of range.
pub(crate) async fn open(
    caller: &Caller,
    id: TopicPartition,
    start: Start,
) -> Result<Result<Reader<'_>, Diverging>, RequestError> {
    let context = &caller.context;
    let permission = Permission::take(caller, Operation::Consume, id)?;
    // A replica in sync serves what it knows to be committed.
    let partition = ReadablePartition::new(caller, context.partitions.find_replica(id)?);
    partition.check_readable()?;
    if let Start::After { offset, last_epoch } = start
        && let Some(diverging) = parting::find(&partition.handle, offset, last_epoch)?
    {
        return Ok(Err(diverging));
    }
    let next = resolve(caller, &partition.handle, start).await?;
    Ok(Ok(Reader {
        context,
        permission,
        changes: partition.changes(),
        stopping: context.stopping.clone(),
        is_heard: context.is_heard.clone(),
        reading: Reading::new(partition),
        next,
    }))
}

impl<'a> Reader<'a> {
    /// The first offset not read yet.
    pub(crate) fn position(&self) -> Offset {
        self.next
    }

    /// Log start and high watermark.
    pub(crate) fn range(&self) -> (Offset, Offset) {
        self.reading.partition.range()
    }

    pub(crate) fn leader_epoch(&self) -> LeaderEpoch {
        self.reading.partition.leader_epoch()
    }

    /// Reads `bytes_max` of frames, or a single longer one. `None` at the high watermark, and if `bytes_max` is 0.
    ///
    /// # Errors
    /// If the partition cannot be read here any more, or retention has passed the position.
    pub(crate) async fn next(&mut self, bytes_max: usize) -> Result<Option<Read<'a>>, RequestError> {
        // Marked as seen before anything is looked at, so that `changed` misses nothing.
        if self.changes.borrow_and_update().is_closed || self.stopping.is_requested() {
            return Err(self.why_closed());
        }
        self.permission.check()?;
        self.reading.partition.check_readable()?;
        let (log_start, end) = self.range();
        if self.next < log_start {
            return Err(RequestError::out_of_range(self.next, log_start, end));
        }
        if self.next >= end || bytes_max == 0 {
            return Ok(None);
        }
        let read = self.reading.read(self.next, bytes_max).await?;
        self.next = read.slice.next_offset;
        self.context.metrics.consume_bytes.increment(read.slice.bytes as u64);
        Ok(Some(read))
    }

    /// Waits until [`Reader::next`] may answer differently than last time. Cancel-safe.
    ///
    /// # Errors
    /// If the partition was closed, or the broker stops.
    pub(crate) async fn changed(&mut self) -> Result<(), RequestError> {
        tokio::select! {
            error = self.permission.withdrawn() => Err(error),
            Ok(()) = self.is_heard.changed() => Ok(()),
            changed = self.changes.changed() => changed.map_err(|_| self.why_closed()),
            () = self.stopping.requested() => Err(RequestError::shutting_down()),
        }
    }

    fn why_closed(&self) -> RequestError {
        if self.stopping.is_requested() {
            return RequestError::shutting_down();
        }
        let found = self.context.partitions.find(self.reading.partition.id());
        found.err().unwrap_or_else(|| RequestError::new(ErrorCode::Unavailable, "the partition was closed"))
    }
}

/// Where a consumer begins.
async fn resolve(caller: &Caller, partition: &PartitionHandle, start: Start) -> Result<Offset, RequestError> {
    let reader = partition.reader();
    match start {
        Start::Beginning => Ok(reader.log_start()),
        Start::End => {
            offsets::end_is_known(partition)?;
            Ok(readable_end(partition))
        }
        // What was read of the leader is in sync here, and known to be committed a little later.
        Start::Offset(offset) | Start::After { offset, .. }
            if !partition.standing().is_leading && is_held(reader, offset) =>
        {
            Ok(offset)
        }
        Start::Offset(offset) | Start::After { offset, .. } => {
            if offset > readable_end(partition) {
                offsets::end_is_known(partition)?;
            }
            offsets::in_range(partition, offset)
        }
        Start::Timestamp(timestamp) => {
            offsets::end_is_known(partition)?;
            let found = offsets::at_time(caller, partition, timestamp).await?;
            Ok(found.offset)
        }
    }
}

/// Whether this is a record of the log, or the next one to come.
fn is_held(reader: &LogReader, offset: Offset) -> bool {
    reader.log_start() <= offset && offset <= reader.end_offset()
}
