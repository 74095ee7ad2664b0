//! Reads and appends the records of a coordinator's partition.

use std::sync::Arc;

use bytes::{Buf, Bytes};
use quire_engine::coordination::{KeyValue, note};
use quire_engine::producer::UnknownProducerPolicy;
use quire_protocol::batch::{BatchBuilder, BatchHeader, Compression, Header, Record, Records};
use quire_protocol::frame::{FrameHeader, HEADER_LEN};
use quire_protocol::stream::Acks;
use quire_protocol::{LeaderEpoch, Offset, Timestamp, limits};
use quire_shard::error::RequestError;
use quire_shard::{PartitionHandle, ProduceReply, ProduceRequest};
use quire_storage::{ReadError, Residency};
use tokio::sync::{Semaphore, mpsc};

const READ_CHUNK_BYTES: usize = 1024 * 1024;

/// Why the log cannot be loaded.
#[derive(Debug, thiserror::Error)]
pub(super) enum LogLoadError {
    /// The read failed, or the data is corrupt.
    #[error(transparent)]
    Disk(#[from] ReadError),
    /// The batch is intact, but this release cannot parse its records.
    #[error("the batch at offset {0} cannot be decoded")]
    Batch(Offset),
}

/// Reads records below `below` and sends them in chunks, until the receiver is dropped. Blocks on disk I/O.
pub(super) fn read_all(
    partition: &PartitionHandle,
    below: Offset,
    take: &mpsc::Sender<Vec<KeyValue>>,
) -> Result<(), LogLoadError> {
    let reader = partition.reader();
    let mut next = reader.log_start();
    while next < below {
        let slice = match reader.read(next, READ_CHUNK_BYTES, below, Residency::Any) {
            // Compaction or retention has moved the log start meanwhile.
            Err(ReadError::OutOfRange { log_start, .. }) if log_start > next => {
                next = log_start;
                continue;
            }
            slice => slice?,
        };
        if slice.frames.is_empty() {
            return Ok(());
        }
        let mut entries = Vec::new();
        for mut frames in slice.frames {
            while !frames.is_empty() {
                read_frame(next, &mut frames, &mut entries)?;
            }
        }
        if take.blocking_send(entries).is_err() {
            return Ok(());
        }
        next = slice.next_offset;
    }
    Ok(())
}

/// Decodes the first of `frames`, which start at offset `from`. Their checksums were verified when they were
/// read, so a parse error means that another release wrote them.
fn read_frame(from: Offset, frames: &mut Bytes, entries: &mut Vec<KeyValue>) -> Result<(), LogLoadError> {
    let frame = FrameHeader::parse(frames).map_err(|_| LogLoadError::Batch(from))?;
    let at = frame.base_offset;
    frames.advance(HEADER_LEN);
    let batch = frames.split_to(frame.batch_len as usize);
    let header = BatchHeader::parse(&batch).map_err(|_| LogLoadError::Batch(at))?;
    for record in Records::open(&header, &batch).map_err(|_| LogLoadError::Batch(at))? {
        let record = record.map_err(|_| LogLoadError::Batch(at))?;
        let header = record.headers.iter().find(|header| header.key == note::HEADER_KEY);
        let note = header.and_then(|header| header.value.as_deref()).unwrap_or_default();
        entries.push((
            record.key.unwrap_or_default(),
            record.value.map(|value| note::prepend_note(value, note)),
        ));
    }
    Ok(())
}

/// Appends batches to the partition in order, like a produce stream.
pub(super) struct Appender {
    partition: PartitionHandle,
    leader_epoch: LeaderEpoch,
    reply: mpsc::Sender<ProduceReply>,
    memory: Arc<Semaphore>,
}

impl Appender {
    /// Creates an appender for one leader epoch, and the receiver of its results, which arrive in order. At
    /// most `in_flight` appends may be in flight.
    pub(super) fn new(
        partition: PartitionHandle,
        leader_epoch: LeaderEpoch,
        in_flight: usize,
    ) -> (Appender, mpsc::Receiver<ProduceReply>) {
        let (reply, replies) = mpsc::channel(in_flight + 1);
        let memory = Arc::new(Semaphore::new(2 * limits::BATCH_BYTES_MAX));
        (Appender { partition, leader_epoch, reply, memory }, replies)
    }

    /// Appends the records atomically, in one batch. Fails if they do not fit into a batch, or the shard has
    /// stopped; nothing is appended then.
    pub(super) async fn append(
        &self,
        subject: &str,
        now: Timestamp,
        entries: &[KeyValue],
    ) -> Result<(), RequestError> {
        let too_large = |what: &str| {
            let message = format!("one change of the {subject} does not fit into one batch: {what}");
            RequestError::new(quire_protocol::ErrorCode::LimitExceeded, message)
        };
        let mut builder = BatchBuilder::new(Compression::None);
        for (key, value) in entries {
            builder
                .push(&to_record(key, value.as_ref()), now)
                .map_err(|error| too_large(&error.to_string()))?;
        }
        let batch = builder.finish().map_err(|error| too_large(&error.to_string()))?;
        if batch.len() > limits::BATCH_BYTES_MAX {
            return Err(too_large(&format!("{} bytes", batch.len())));
        }
        let batch = Vec::from(batch);
        let header = BatchHeader::check(&batch).expect("just built");
        let permit = Arc::clone(&self.memory).acquire_many_owned(batch.len() as u32).await;
        let request = ProduceRequest {
            header,
            batch: batch[..].into(),
            leader_epoch: self.leader_epoch,
            acks: Acks::All,
            permit: permit.expect("never closed").into(),
            unknown_producer: UnknownProducerPolicy::Reject,
            condition: None,
            enlisted: None,
            reply: self.reply.clone().into(),
        };
        self.partition.produce(request).await.map_err(|refused| refused.0)
    }
}

/// Builds the stored record, with the value's note as a header.
fn to_record(key: &Bytes, value: Option<&Bytes>) -> Record {
    let mut record = Record { key: Some(key.clone()), ..Record::default() };
    if let Some(bytes) = value {
        let (value, note) = note::split_note(bytes);
        record.value = Some(bytes.slice_ref(value));
        if !note.is_empty() {
            record.headers.push(Header { key: note::HEADER_KEY.into(), value: Some(bytes.slice_ref(note)) });
        }
    }
    record
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Decoders reject a value with trailing bytes.
    #[test]
    fn a_note_is_not_stored_in_the_value() {
        let value = Bytes::from_static(&[1, 2, 3]);
        let record = to_record(&"key".into(), Some(&note::prepend_note(value.clone(), b"billing")));
        assert_eq!(record.value, Some(value));
        assert_eq!(record.headers, [Header { key: note::HEADER_KEY.into(), value: Some("billing".into()) }]);
    }
}
