//! One produce stream: batches in, acknowledgements out, in order.
//!
//! Two halves run concurrently in one task. The first reads whole batches, checks them, and queues them at
//! the partition's shard; the second writes the shard's replies. A batch is read only while fewer than a
//! window of batches are in flight, so that the reply channel always has room.
//!
//! An error ends the stream and applies to the oldest unacknowledged batch and all later ones. So an error of
//! the first half is sent only after the replies to all earlier batches.
//!
//! A stream with a condition carries one batch, and ends after its acknowledgement or its conflict.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Mutex;
use std::task::Poll;
use std::time::Instant;

use quire_handlers::append_traces::AppendTrace;
use quire_handlers::context::Context;
use quire_handlers::produce::{
    self, Appender, Batch, StreamMode, StreamPermission, check_batch, check_batch_len,
};
use quire_handlers::validation::{UnvalidatedBatch, Validator};
use quire_protocol::batch::{BatchError, BatchHeader, ProducerIdentity};
use quire_protocol::stream::{Acks, Answer, Opened, ProduceHeader};
use quire_protocol::sync::lock;
use quire_protocol::{ErrorCode, limits};
use quire_shard::ProduceReply;
use quire_shard::error::RequestError;
use quire_transport::{PollOnWake, RecvStream, SendStream};
use tokio::io::AsyncReadExt;
use tokio::sync::{Semaphore, mpsc};

use super::message::{self, StreamEnd};
use super::session::Session;
use super::throttle::{PendingNotice, ProduceThrottle};

const IN_FLIGHT_BATCHES_MAX: usize = limits::PRODUCE_WINDOW_BATCHES as usize;
/// The number of leading bytes of a batch that include its length.
const BATCH_PREFIX_LEN: usize = 12;

/// Serves a stream to its end. The client receives an error instead of further acknowledgements.
pub(super) async fn serve(
    session: &Session,
    header: ProduceHeader,
    mode: StreamMode,
    send: &mut SendStream,
    recv: &mut RecvStream,
) -> Result<(), RequestError> {
    let caller = &session.caller;
    let metrics = &session.caller.context.metrics;
    let count = |error: &RequestError| {
        metrics.produce_refused.increment(1);
        metrics.produce_errors.for_key(&error.code.name()).increment(1);
    };
    let (appender, permission, opened) = produce::open_stream(caller, &header, mode).inspect_err(count)?;
    match serve_batches(session, appender, permission, &header, opened, send, recv).await {
        Ok(()) | Err(StreamEnd::Gone) => Ok(()),
        Err(StreamEnd::Rejected(error)) => {
            count(&error);
            Err(error)
        }
    }
}

/// Sends a notice of a quota in the same write, so that the client applies it to its first batch.
async fn send_opened(opened: Opened, notice: &PendingNotice, send: &mut SendStream) -> Result<(), StreamEnd> {
    let mut bytes = Vec::with_capacity(64);
    Answer::Opened(opened).encode(&mut bytes);
    if let Some(throttled) = notice.take() {
        Answer::Throttled(throttled).encode(&mut bytes);
    }
    send.write_all(&bytes).await.map_err(|_| StreamEnd::Gone)
}

async fn serve_batches(
    session: &Session,
    appender: Appender<'_>,
    mut permission: StreamPermission<'_>,
    header: &ProduceHeader,
    opened: Opened,
    send: &mut SendStream,
    recv: &mut RecvStream,
) -> Result<(), StreamEnd> {
    let caller = &session.caller;
    let notice = PendingNotice::new(session);
    // Without acknowledgements a client may stop reading, and a failed write would end the stream before its last batches.
    let is_notified = !appender.is_conditional() && header.acks != Acks::None;
    let throttle = ProduceThrottle::new(session, is_notified.then_some(&notice));
    send_opened(opened, &notice, send).await?;
    // One more than the window, because a failure can arrive even with `acks=none`.
    let (reply, replies) = mpsc::channel(IN_FLIGHT_BATCHES_MAX + 1);
    let in_flight = InFlightBatches::default();
    let context = &*caller.context;
    let batches =
        BatchReceiver { context, validator: &caller.validator, appender, header, in_flight: &in_flight };
    let received = async {
        tokio::select! {
            biased;
            error = permission.wait_until_revoked() => Err(error.into()),
            received = batches.receive_all(recv, throttle, reply) => received,
        }
    };
    let answered = write_replies(context, &in_flight, replies, &notice, send);
    tokio::pin!(received, answered);
    let mut answered = PollOnWake::new(answered);
    tokio::select! {
        // The shard rejected a batch, or the client is gone: stop receiving.
        answered = &mut answered => answered,
        received = PollOnWake::new(received) => {
            answered.await?;
            received
        }
    }
}

/// The batches of a stream that await the shard's reply, oldest first: when each was received, and its trace.
struct InFlightBatches {
    window: Semaphore,
    since: Mutex<VecDeque<(Instant, Option<Box<AppendTrace>>)>>,
}

impl Default for InFlightBatches {
    fn default() -> InFlightBatches {
        InFlightBatches { window: Semaphore::new(IN_FLIGHT_BATCHES_MAX), since: Mutex::default() }
    }
}

impl InFlightBatches {
    /// Waits until the stream's limit of unacknowledged batches allows another batch.
    async fn wait_for_room(&self) {
        if let Ok(slot) = self.window.acquire().await {
            slot.forget();
        }
    }

    fn push_received(&self, trace: Option<Box<AppendTrace>>) {
        lock(&self.since).push_back((Instant::now(), trace));
    }

    /// Completes the oldest batch, and returns when it was received.
    fn complete_oldest(&self, reply: &ProduceReply) -> Option<Instant> {
        self.window.add_permits(reply.is_ok().into());
        let (since, trace) = lock(&self.since).pop_front()?;
        if let Some(trace) = trace {
            trace.on_reply(reply);
        }
        Some(since)
    }
}

/// The half of a produce stream that receives the client's batches.
struct BatchReceiver<'a> {
    context: &'a Context,
    validator: &'a Validator,
    appender: Appender<'a>,
    header: &'a ProduceHeader,
    in_flight: &'a InFlightBatches,
}

impl BatchReceiver<'_> {
    /// Queues batches at the shard until the client closes its side. Clones of `reply` outlive the replies.
    async fn receive_all(
        mut self,
        recv: &mut RecvStream,
        mut throttle: ProduceThrottle<'_>,
        reply: mpsc::Sender<ProduceReply>,
    ) -> Result<(), StreamEnd> {
        let mut stopping = self.context.stopping.clone();
        let mut stop = pin!(stopping.wait_for_stop());
        loop {
            if self.header.acks != Acks::None {
                self.in_flight.wait_for_room().await;
            }
            let first = tokio::select! {
                biased;
                () = &mut stop => return Err(RequestError::shutting_down().into()),
                first = read_batch_prefix(recv) => first?,
            };
            let Some(mut first) = first else { return Ok(()) };
            if throttle.has_quota() {
                let len = self.receive_len(recv, &mut first).await?;
                tokio::select! {
                    biased;
                    // Boxed, to keep the future of a stream without a quota small.
                    () = Box::pin(throttle.admit(len)) => {}
                    () = &mut stop => return Err(RequestError::shutting_down().into()),
                    () = recv.abandoned() => return Err(StreamEnd::Gone),
                }
            }
            let batch = self.receive(recv, first).await?;
            // The native protocol allows records without a key in a compacted topic.
            let batch = UnvalidatedBatch {
                batch,
                needs_keys: false,
                timestamps: self.appender.partition.timestamp_limits(),
            };
            let validated = self.validator.validate_one(batch).await?;
            let batch = validated
                .map_err(|error| RequestError::from(self.appender.partition.on_invalid_records(error)))?;
            tokio::select! {
                biased;
                stored = self.appender.store_key_layout(&batch) => stored?,
                () = &mut stop => return Err(RequestError::shutting_down().into()),
            }
            let batch = self.appender.admit_ids(batch).await?;
            self.appender.join_transaction(&batch.header).await?;

            let trace = self.appender.start_trace(&batch);
            if self.header.acks != Acks::None {
                self.in_flight.push_received(trace);
            }
            self.appender.append(batch, reply.clone().into()).await?;
            if self.appender.is_conditional() {
                return Ok(());
            }
        }
    }

    /// Completes the prefix, and returns the batch's length.
    async fn receive_len(&self, recv: &mut RecvStream, prefix: &mut BatchPrefix) -> Result<usize, StreamEnd> {
        if prefix.filled < BATCH_PREFIX_LEN {
            message::read_short(recv, &mut prefix.bytes[prefix.filled..], "a batch").await?;
            prefix.filled = BATCH_PREFIX_LEN;
        }
        Ok(batch_len(&prefix.bytes, self.appender.partition.config().message_bytes_max)?)
    }

    /// Receives the rest of a batch and checks its header. Its memory is accounted for before it is allocated.
    async fn receive(&self, recv: &mut RecvStream, mut prefix: BatchPrefix) -> Result<Batch, StreamEnd> {
        let len = self.receive_len(recv, &mut prefix).await?;
        let (batch, permit) = self.appender.receive(len, &mut (&prefix.bytes[..]).chain(recv)).await?;
        let header = match self.appender.is_transactional() {
            true => check_transactional_batch(&batch)?,
            false => check_stream_batch(&batch, self.header.producer)?,
        };
        Ok(Batch { header, bytes: batch, permit, keys: self.appender.watch_keys() })
    }
}

/// The first bytes of a batch, as far as they have arrived.
struct BatchPrefix {
    bytes: [u8; BATCH_PREFIX_LEN],
    filled: usize,
}

/// Waits for the first bytes of a batch, without a timeout; `None` at the stream's regular end.
async fn read_batch_prefix(recv: &mut RecvStream) -> Result<Option<BatchPrefix>, StreamEnd> {
    let mut bytes = [0; BATCH_PREFIX_LEN];
    let filled = recv.read(&mut bytes).await.map_err(|_| StreamEnd::Gone)?;
    Ok(filled.map(|filled| BatchPrefix { bytes, filled }))
}

/// Returns the length of the batch that starts with `prefix`, if it is within the limits.
fn batch_len(prefix: &[u8; BATCH_PREFIX_LEN], message_bytes_max: usize) -> Result<usize, RequestError> {
    let field = i32::from_be_bytes([prefix[8], prefix[9], prefix[10], prefix[11]]);
    let Some(len) = usize::try_from(field).ok().map(|len| len + BATCH_PREFIX_LEN) else {
        return Err(RequestError::new(ErrorCode::InvalidBatch, BatchError::Length(field.into()).to_string()));
    };
    check_batch_len(len, message_bytes_max).map(|()| len)
}

/// As [`check_batch`], and verifies that the batch has the stream's producer id and epoch.
fn check_stream_batch(batch: &[u8], producer: Option<ProducerIdentity>) -> Result<BatchHeader, RequestError> {
    let (header, numbering) = check_batch(batch)?;
    if header.is_transactional {
        let message = "a transactional batch needs a stream that names its transactional id";
        return Err(RequestError::new(ErrorCode::InvalidBatch, message));
    }
    if numbering.map(|numbering| numbering.producer) != producer {
        let message = "the batch names another producer than its stream";
        return Err(RequestError::new(ErrorCode::InvalidBatch, message));
    }
    Ok(header)
}

/// As [`check_batch`], for a stream with a transactional id. The coordinator checks the batch's producer id and epoch.
fn check_transactional_batch(batch: &[u8]) -> Result<BatchHeader, RequestError> {
    let (header, _) = check_batch(batch)?;
    if !header.is_transactional {
        let message = "the stream names a transactional id, but the batch is not transactional";
        return Err(RequestError::new(ErrorCode::InvalidBatch, message));
    }
    Ok(header)
}

/// The sending half: writes replies in order, all ready ones at once, until the channel closes.
async fn write_replies(
    context: &Context,
    in_flight: &InFlightBatches,
    mut replies: mpsc::Receiver<ProduceReply>,
    notice: &PendingNotice,
    send: &mut SendStream,
) -> Result<(), StreamEnd> {
    let mut ready = Vec::with_capacity(IN_FLIGHT_BATCHES_MAX);
    let mut bytes = Vec::new();
    loop {
        let has_more = poll_fn(|cx| match notice.take_or_register(cx.waker()) {
            Some(throttled) => {
                Answer::Throttled(throttled).encode(&mut bytes);
                Poll::Ready(true)
            }
            None => replies.poll_recv_many(cx, &mut ready, IN_FLIGHT_BATCHES_MAX).map(|count| count > 0),
        });
        if !has_more.await {
            return Ok(());
        }
        let mut rejected = None;
        for reply in ready.drain(..) {
            let since = in_flight.complete_oldest(&reply);
            match reply {
                Ok(ack) => {
                    Answer::Ack(ack).encode(&mut bytes);
                    context.metrics.produce_batches.increment(1);
                    if let Some(since) = since {
                        context.metrics.produce_seconds.record(since.elapsed());
                    }
                }
                Err(RequestError { id_conflicts: Some(conflicts), .. }) => {
                    conflicts.iter().for_each(|conflict| Answer::Conflict(*conflict).encode(&mut bytes));
                }
                Err(RequestError { conflict: Some(conflict), .. }) => {
                    Answer::Conflict(conflict).encode(&mut bytes)
                }
                Err(error) => rejected = rejected.or(Some(error)),
            }
        }
        send.write_all(&bytes).await.map_err(|_| StreamEnd::Gone)?;
        bytes.clear();
        if let Some(error) = rejected {
            return Err(error.into());
        }
    }
}

#[cfg(test)]
mod tests {
    use quire_protocol::batch::{BatchBuilder, Compression, Record};
    use quire_protocol::{ProducerEpoch, ProducerId, Sequence, Timestamp};

    use super::*;

    fn test_batch() -> Vec<u8> {
        let mut builder = BatchBuilder::new(Compression::None);
        let record = Record { value: Some("v".into()), ..Record::default() };
        builder.push(&record, Timestamp(1)).expect("a small record fits");
        builder.finish().expect("nothing to compress").to_vec()
    }

    fn prefix_with_len(len_field: i32) -> [u8; BATCH_PREFIX_LEN] {
        let mut prefix = [0; BATCH_PREFIX_LEN];
        prefix[8..].copy_from_slice(&len_field.to_be_bytes());
        prefix
    }

    #[test]
    fn batch_length_is_checked_before_the_batch_is_received() {
        let code = |field, max| batch_len(&prefix_with_len(field), max).map_err(|error| error.code);
        assert_eq!(code(100, 1024), Ok(112));
        assert_eq!(code(1013, 1024), Err(ErrorCode::RecordTooLarge));
        assert_eq!(code(i32::MAX, usize::MAX), Err(ErrorCode::RecordTooLarge));
        assert_eq!(code(-1, 1024), Err(ErrorCode::InvalidBatch));
        assert_eq!(code(10, 1024), Err(ErrorCode::InvalidBatch), "shorter than a header");
    }

    #[test]
    fn bad_crc_is_corrupt_and_bad_magic_is_invalid() {
        let intact = test_batch();
        assert!(check_stream_batch(&intact, None).is_ok());
        let mut damaged = intact.clone();
        *damaged.last_mut().expect("not empty") ^= 1;
        let outcome = check_stream_batch(&damaged, None).map_err(|error| error.code);
        assert_eq!(outcome, Err(ErrorCode::CorruptBatch));
        let mut other_format = intact;
        other_format[16] = 1;
        let outcome = check_stream_batch(&other_format, None).map_err(|error| error.code);
        assert_eq!(outcome, Err(ErrorCode::InvalidBatch));
    }

    #[test]
    fn only_a_stream_with_a_transactional_id_carries_transactional_batches() {
        let producer = ProducerIdentity { id: ProducerId(7), epoch: ProducerEpoch(1) };
        let mut batch = test_batch();
        quire_protocol::batch::mark_transactional(&mut batch);
        assert!(check_transactional_batch(&batch).is_err(), "it has no producer id");
        quire_protocol::batch::number(&mut batch, producer, Sequence(0));
        assert!(check_transactional_batch(&batch).is_ok());
        assert!(check_stream_batch(&batch, Some(producer)).is_err());
        assert!(check_transactional_batch(&test_batch()).is_err());
    }

    #[test]
    fn batch_producer_must_match_the_stream() {
        let producer = ProducerIdentity { id: ProducerId(7), epoch: ProducerEpoch(1) };
        let mut numbered = test_batch();
        quire_protocol::batch::number(&mut numbered, producer, Sequence(5));
        let code = |batch: &[u8], producer| {
            check_stream_batch(batch, producer).map(|_| ()).map_err(|error| error.code)
        };
        assert_eq!(code(&numbered, Some(producer)), Ok(()));
        assert_eq!(code(&test_batch(), None), Ok(()));
        let rejected = Err(ErrorCode::InvalidBatch);
        assert_eq!(code(&numbered, None), rejected, "the stream has no producer id");
        assert_eq!(code(&test_batch(), Some(producer)), rejected);
        let later = ProducerIdentity { epoch: ProducerEpoch(2), ..producer };
        assert_eq!(code(&numbered, Some(later)), rejected);
    }
}
