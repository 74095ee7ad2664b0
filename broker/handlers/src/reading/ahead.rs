//! Read-ahead for one consumer of old data: requests the next range from disk while the consumer still reads
//! the previous one. At most one call is in progress, and it is never awaited.

use std::sync::Arc;

use futures_util::FutureExt;
use quire_protocol::Offset;
use quire_storage::{LogReader, ReadAhead};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::{JoinHandle, spawn_blocking};

#[derive(Debug, Default)]
pub enum ReadAheadState {
    /// The consumer reads from memory.
    #[default]
    Off,
    /// This range was requested from the disk.
    Requested(ReadAhead),
    InProgress(JoinHandle<Option<ReadAhead>>),
}

impl ReadAheadState {
    /// Enables read-ahead from `next`, after a consumer had to wait for the disk.
    pub(super) fn start(&mut self, next: Offset) {
        if matches!(self, ReadAheadState::Off) {
            *self = ReadAheadState::Requested(ReadAhead::due_at(next));
        }
    }

    /// Reads ahead if the consumer, now at `next`, needs data soon. If no permit is free, a later call does.
    pub(super) fn prefetch_if_due(&mut self, permits: &Arc<Semaphore>, reader: &LogReader, next: Offset) {
        if let ReadAheadState::InProgress(call) = self {
            let Some(requested) = finished_result(call) else {
                return;
            };
            *self = requested.map_or(ReadAheadState::Off, ReadAheadState::Requested);
        }
        if let ReadAheadState::Requested(requested) = self
            && requested.is_due(next)
            && let Ok(permit) = Arc::clone(permits).try_acquire_owned()
        {
            *self = ReadAheadState::InProgress(spawn_read_ahead(reader.clone(), next, *requested, permit));
        }
    }
}

impl Drop for ReadAheadState {
    /// Cancels a call that has not started yet.
    fn drop(&mut self) {
        if let ReadAheadState::InProgress(call) = self {
            call.abort();
        }
    }
}

fn spawn_read_ahead(
    reader: LogReader,
    next: Offset,
    requested: ReadAhead,
    permit: OwnedSemaphorePermit,
) -> JoinHandle<Option<ReadAhead>> {
    spawn_blocking(move || {
        let _permit = permit;
        // The actual read will report any error.
        reader.read_ahead(next, requested).ok().flatten()
    })
}

/// Returns the result of a call that has finished.
fn finished_result(call: &mut JoinHandle<Option<ReadAhead>>) -> Option<Option<ReadAhead>> {
    call.now_or_never().map(|joined| joined.ok().flatten())
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::path::Path;

    use quire_protocol::batch::{BatchBuilder, BatchHeader, Compression, Record, TimestampType};
    use quire_protocol::{LeaderEpoch, PartitionIndex, Timestamp, TopicId, TopicPartition};
    use quire_storage::disk::SimDisk;
    use quire_storage::{AppendContext, JobOptions, Log, LogOptions, NewBatch};

    use super::*;

    fn open_log(disk: &SimDisk) -> Log {
        let partition = TopicPartition { topic: TopicId([1; 16]), partition: PartitionIndex(0) };
        let opened = Log::open(Arc::new(disk.clone()), Path::new("/log"), partition, LogOptions::default());
        opened.expect("a healthy disk").0
    }

    fn reopened_log() -> Log {
        let disk = SimDisk::new(1);
        let mut log = open_log(&disk);
        log.run_jobs(JobOptions { sync: false });
        let mut builder = BatchBuilder::new(Compression::None);
        builder.push(&Record::default(), Timestamp(5)).expect("it fits");
        let bytes = builder.finish().expect("nothing to compress").to_vec();
        let batch =
            NewBatch { header: BatchHeader::check(&bytes).expect("just built"), bytes: bytes[..].into() };
        let context = AppendContext {
            leader_epoch: LeaderEpoch(0),
            may_set_back: false,
            now: Timestamp(5),
            high_watermark: log.high_watermark(),
            timestamp_type: TimestampType::CreateTime,
        };
        let mut batches = vec![batch];
        while let Err(error) = log.append(batches, context) {
            batches = error.batches;
            log.run_jobs(JobOptions { sync: false });
        }
        log.run_jobs(JobOptions { sync: true });
        log.close().expect("a healthy disk");
        open_log(&disk)
    }

    async fn finish_call(ahead: &mut ReadAheadState) {
        let ReadAheadState::InProgress(call) = ahead else { panic!("{ahead:?}") };
        let requested = call.await.expect("no panic");
        *ahead = requested.map_or(ReadAheadState::Off, ReadAheadState::Requested);
    }

    #[tokio::test]
    async fn cold_read_starts_read_ahead_until_the_log_end() {
        let log = reopened_log();
        let (reader, permits) = (log.reader(), Arc::new(Semaphore::new(1)));
        let mut ahead = ReadAheadState::default();
        ahead.prefetch_if_due(&permits, &reader, Offset(0));
        assert_matches!(ahead, ReadAheadState::Off, "it never waited");
        ahead.start(Offset(0));
        ahead.prefetch_if_due(&permits, &reader, Offset(0));
        finish_call(&mut ahead).await;
        ahead.prefetch_if_due(&permits, &reader, Offset(0));
        assert_matches!(ahead, ReadAheadState::Requested(_), "requested once");
        ahead.prefetch_if_due(&permits, &reader, log.end_offset());
        finish_call(&mut ahead).await;
        assert_matches!(ahead, ReadAheadState::Off, "nothing old is left");
        assert_eq!(permits.available_permits(), 1);
    }

    #[tokio::test]
    async fn read_ahead_is_deferred_without_a_permit() {
        let log = reopened_log();
        let (reader, permits) = (log.reader(), Arc::new(Semaphore::new(1)));
        let permit = Arc::clone(&permits).try_acquire_owned().expect("free");
        let mut ahead = ReadAheadState::default();
        ahead.start(Offset(0));
        ahead.prefetch_if_due(&permits, &reader, Offset(0));
        assert_matches!(ahead, ReadAheadState::Requested(_));
        drop(permit);
        ahead.prefetch_if_due(&permits, &reader, Offset(0));
        assert_matches!(ahead, ReadAheadState::InProgress(_));
    }
}
