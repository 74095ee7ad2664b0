//! Checks permission and leadership once, then sends a partition's batches to its shard in order.
//!
//! The first batch of a transaction waits here, not in the shard, until the coordinator has confirmed the transaction.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use metrics::Counter;
use quire_engine::producer::UnknownProducerPolicy;
use quire_engine::transaction::request::{Enlistment, Participant, TransactionalProducer};
use quire_protocol::batch::{
    BatchError, BatchHeader, HEADER_LEN, Numbering, ProducerIdentity, TimestampType,
};
use quire_protocol::condition::{AppendCondition, ConditionalAttempt};
use quire_protocol::key_layout::Placement;
use quire_protocol::stream::{Acks, Opened, ProduceHeader};
use quire_protocol::transaction::{TransactionErrorKind, TransactionNumber};
use quire_protocol::{ErrorCode, LeaderEpoch, limits};
use tokio::io::AsyncRead;
use tokio::time::timeout;

pub use super::access::StreamPermission;
use quire_base::budget::{Upload, UploadError};
use quire_shard::error::RequestError;
use quire_shard::{Permit, ProduceRequest, Reply};

use quire_node::traces::otlp::{Attribute, KIND_SERVER, Span};
use quire_services::key_layouts::KeyWatch;

use super::access::{self, Operation, Resource};
use super::authorized::WritablePartition;
use super::caller::Caller;
use super::record_ids::{self, IdStream};
use super::{keys, leadership, transactions};
use crate::append_traces::AppendTrace;

/// Appends one caller's batches to one partition, in one leader epoch.
pub struct Appender<'a> {
    pub partition: WritablePartition<'a>,
    leader_epoch: LeaderEpoch,
    pub acks: Acks,
    unknown_producer: UnknownProducerPolicy,
    /// The condition of a stream that carries one conditional batch.
    condition: Option<Box<ConditionalAttempt>>,
    /// Set until the batch arrives, if its ids must be new.
    ids: Option<Box<IdStream<'a>>>,
    /// The transactional id of a stream that carries transactions.
    transactional_id: Option<Arc<str>>,
    /// The last transaction that the coordinator has confirmed for the partition.
    enlisted: Option<(ProducerIdentity, TransactionNumber)>,
    topic_bytes: Counter,
}

/// The kind of batches on a produce stream.
pub enum StreamMode {
    Plain,
    /// One batch with this condition.
    Conditional(Box<ConditionalAttempt>),
    /// The transactions of this transactional id.
    Transactional(Arc<str>),
}

/// A batch that passed [`check_batch`], and the memory that it occupies.
pub struct Batch {
    pub header: BatchHeader,
    pub bytes: BytesMut,
    pub permit: Permit,
    pub keys: KeyWatch,
}

/// Opens a produce stream. Fails if the caller may not produce to the partition, or [`admit`] fails.
pub fn open_stream<'a>(
    caller: &'a Caller,
    to: &ProduceHeader,
    mode: StreamMode,
) -> Result<(Appender<'a>, StreamPermission<'a>, Opened), RequestError> {
    let permission = StreamPermission::acquire(caller, Operation::Write, to.partition)?;
    let (condition, transactional_id) = match mode {
        StreamMode::Plain => (None, None),
        StreamMode::Conditional(attempt) => (Some(attempt), None),
        StreamMode::Transactional(transactional_id) if to.acks == Acks::All => {
            authorize_transaction(caller, &transactional_id)?;
            (None, Some(transactional_id))
        }
        StreamMode::Transactional(_) => {
            return Err(RequestError::invalid("a transaction needs acks=all"));
        }
    };
    let partition = caller.context.partitions.leader_replica(to.partition)?;
    let mut opened = partition.admit_producer(to)?;
    let mut ids = None;
    if let Some(attempt) = &condition {
        // After a failover, an earlier acknowledgement could let two racing writers both succeed.
        if to.acks != Acks::All {
            return Err(RequestError::invalid("a conditional append needs acks=all"));
        }
        match attempt.condition {
            AppendCondition::EndOffset(_) => {}
            AppendCondition::KeyOffset { .. } => keys::check_index_enabled(caller, &partition)?,
            AppendCondition::NewIds => {
                record_ids::check_topic_keeps_ids(caller, &partition)?;
                ids = Some(Box::new(IdStream::open(caller, to.partition)));
            }
        }
        keys::check_placement(caller, to.partition, attempt.partition_count)?;
        // A deposed leader would report conflicts with an outdated log.
        leadership::check_confirmed(caller, &partition)?;
        opened.window = 1;
    }
    let appender =
        Appender::new(WritablePartition::new(caller, partition), to.acks, UnknownProducerPolicy::Reject);
    Ok((
        Appender { leader_epoch: to.leader_epoch, condition, ids, transactional_id, ..appender },
        permission,
        opened,
    ))
}

/// Fails unless the caller may write under the transactional id. Every batch of a transaction needs this permission.
pub fn authorize_transaction(caller: &Caller, transactional_id: &str) -> Result<(), RequestError> {
    access::authorize(caller, Operation::Write, Resource::TransactionalId(transactional_id))
        .map_err(|error| RequestError::of_transaction(TransactionErrorKind::NotAuthorized, error.message))
}

/// Asks the coordinator, in one request, to confirm the transaction for all these partitions.
///
/// Each appender already has its leader epoch, so a confirmation is void after a change of leader.
pub async fn enlist(
    caller: &Caller,
    sender: TransactionalProducer,
    appenders: Vec<&mut Appender<'_>>,
    enlistment: Enlistment,
) -> Result<(), RequestError> {
    let participants =
        appenders.iter().map(|appender| Participant::Partition(appender.partition.id())).collect();
    let producer = sender.producer;
    // Boxed, to keep the futures of producers without transactions small.
    let number = Box::pin(transactions::enlist(caller, sender, participants, enlistment)).await?;
    for appender in appenders {
        appender.enlisted = Some((producer, number));
    }
    Ok(())
}

impl<'a> Appender<'a> {
    /// Appends in the current leader epoch.
    pub fn new(
        partition: WritablePartition<'a>,
        acks: Acks,
        unknown_producer: UnknownProducerPolicy,
    ) -> Appender<'a> {
        Appender {
            topic_bytes: partition.caller.context.metrics.topic_produce_bytes.for_key(&partition.id().topic),
            leader_epoch: partition.leader_epoch(),
            partition,
            acks,
            unknown_producer,
            condition: None,
            ids: None,
            transactional_id: None,
            enlisted: None,
        }
    }

    /// Whether the stream carries transactions.
    pub fn is_transactional(&self) -> bool {
        self.transactional_id.is_some()
    }

    /// Whether a transactional batch of this producer needs [`enlist`] first.
    pub fn needs_enlisting(&self, producer: ProducerIdentity) -> bool {
        self.enlisted.is_none_or(|(enlisted, _)| enlisted != producer)
            && !self.partition.handle.reader().has_open_transaction(producer)
    }

    /// Prepares for a stream's batch: checks the permission for the transactional id, and adds the partition unless that is done. Each
    /// transaction of a stream has its own epoch, so one confirmation serves all batches of that epoch.
    pub async fn join_transaction(&mut self, header: &BatchHeader) -> Result<(), RequestError> {
        let Some(transactional_id) = &self.transactional_id else { return Ok(()) };
        let caller = self.partition.caller;
        authorize_transaction(caller, transactional_id)?;
        let producer = header.numbering().map_err(HeaderError::from)?.map(|numbering| numbering.producer);
        let Some(producer) = producer.filter(|producer| self.needs_enlisting(*producer)) else {
            return Ok(());
        };
        let sender = TransactionalProducer { transactional_id: Arc::clone(transactional_id), producer };
        enlist(caller, sender, vec![self], Enlistment::Add).await.map_err(|error| {
            match error.code.is_retriable() {
                // The coordinator's own code would describe the wrong partition, or a batch with an unknown outcome.
                true => RequestError::of_transaction(TransactionErrorKind::Concurrent, error.message),
                false => error,
            }
        })
    }

    /// Whether the stream ends after one batch, which has a condition.
    pub fn is_conditional(&self) -> bool {
        self.condition.is_some()
    }

    /// Receives a batch of this length into the broker's produce memory. Fails if the client is gone or too
    /// slow, or no memory becomes free.
    pub async fn receive(
        &self,
        len: usize,
        from: &mut (impl AsyncRead + Unpin),
    ) -> Result<(BytesMut, Permit), UploadError> {
        let wait_max = limits::PRODUCE_MEMORY_WAIT_MAX;
        let receiving = timeout(wait_max, self.partition.caller.receiving.acquire_many(len as u32)).await;
        let _receiving = receiving.map_err(|_| UploadError::NoMemory)?;
        let mut upload = Upload::new(&self.partition.caller.produce, len, Some(wait_max));
        upload.receive(from).await?;
        let (bytes, memory) = upload.finish();
        Ok((bytes, memory.into()))
    }

    /// Continues the traces of a batch that is about to be appended; `None` while tracing is off.
    pub fn start_trace(&self, batch: &Batch) -> Option<Box<AppendTrace>> {
        let tracer = self.partition.caller.context.features.tracer.as_ref()?;
        let id = self.partition.id();
        let image = self.partition.caller.image();
        let mut span = Span::begin(KIND_SERVER, "append", &image.topic(id.topic)?.name);
        span.attributes.push(Attribute::text("messaging.destination.partition.id", id.partition.to_string()));
        tracer.trace_batch(batch.header, &batch.bytes, span, self.acks != Acks::None)
    }

    /// Prepares the check of a batch's keys, which its validation runs.
    pub fn watch_keys(&self) -> KeyWatch {
        self.partition.caller.context.features.key_layouts.watch(self.partition.id())
    }

    /// Stores that a validated batch rules out a hash, if it does. Call it before [`Appender::append`].
    pub async fn store_key_layout(&self, batch: &Batch) -> Result<(), RequestError> {
        if !batch.keys.changes_layout() {
            return Ok(());
        }
        let layouts = &self.partition.caller.context.features.key_layouts;
        // Boxed, to keep the futures of producers small.
        Box::pin(layouts.store(
            self.partition.id(),
            batch.header,
            Bytes::copy_from_slice(&batch.bytes),
            false,
        ))
        .await?;

        // The metadata that confirmed the placement may have lacked the topic's first key, for which no leader waits.
        let Some(field) = self.condition.as_ref().and_then(|attempt| attempt.partition_count) else {
            return Ok(());
        };
        let mut placement = Placement::decode(field);
        placement.hashes = placement.hashes.intersection(batch.keys.fitting_hashes());
        keys::check_placement(self.partition.caller, self.partition.id(), placement.encode())
    }

    /// Orders a batch with new ids against the senders of those ids to other partitions. Call it after [`Appender::store_key_layout`].
    pub async fn admit_ids(&mut self, batch: Batch) -> Result<Batch, RequestError> {
        let Some(ids) = self.ids.take() else { return Ok(batch) };
        // Boxed, to keep the futures of other producers small.
        let token = Box::pin(ids.admit(batch.header, &batch.bytes, batch.keys.changes_layout())).await?;
        Ok(Batch { permit: batch.permit.holding(token), ..batch })
    }

    /// Queues the batch at its shard, or returns a future that waits for room there. The shard sends the result to `reply`.
    pub fn append(&self, batch: Batch, reply: Reply) -> impl Future<Output = Result<(), RequestError>> {
        // This function is not async, because a future would copy the batch several times.
        let queueing = self.check_not_cut_off().map(|()| {
            self.count(&batch);
            self.partition.handle.produce(self.request_for(batch, reply))
        });
        async { queueing?.await.map_err(|refused| refused.0) }
    }

    fn check_not_cut_off(&self) -> Result<(), RequestError> {
        // With acks=all, a leader that was replaced cannot commit the batch anyway.
        if self.acks != Acks::All && leadership::is_cut_off(self.partition.caller, self.partition.handle.id())
        {
            return Err(RequestError::new(
                ErrorCode::NotLeader,
                "the broker is cut off from the cluster: ask another one",
            ));
        }
        Ok(())
    }

    fn count(&self, batch: &Batch) {
        let caller = self.partition.caller;
        let metrics = &caller.context.metrics;
        caller.context.features.archive.reader.pacer.on_produce();
        metrics.produce_records.increment(batch.header.record_count.into());
        for counter in [&metrics.produce_bytes, &self.topic_bytes, caller.produced_bytes()] {
            counter.increment(batch.bytes.len() as u64);
        }
    }

    fn request_for(&self, batch: Batch, reply: Reply) -> ProduceRequest {
        let Batch { header, bytes, permit, keys } = batch;
        let &Appender { leader_epoch, acks, unknown_producer, .. } = self;
        let is_sender =
            |producer| matches!(header.numbering(), Ok(Some(numbering)) if numbering.producer == producer);
        let enlisted = self.enlisted.and_then(|(producer, number)| is_sender(producer).then_some(number));
        ProduceRequest {
            header,
            batch: bytes,
            leader_epoch,
            acks,
            unknown_producer,
            condition: self.condition.clone(),
            enlisted,
            permit: keys.attach_to(permit).owned_by(self.partition.caller.producer_owner),
            reply,
        }
    }
}

/// Rejects a batch length that is shorter than a header or above the topic's limit.
pub fn check_batch_len(len: usize, message_bytes_max: usize) -> Result<(), RequestError> {
    if len < HEADER_LEN {
        return Err(RequestError::new(ErrorCode::InvalidBatch, BatchError::Length(len as i64).to_string()));
    }
    if len > message_bytes_max.min(limits::BATCH_BYTES_MAX) {
        let message =
            format!("a batch of {len} bytes exceeds the topic's max.message.bytes of {message_bytes_max}");
        return Err(RequestError::new(ErrorCode::RecordTooLarge, message));
    }
    Ok(())
}

/// Checks the header and CRC of a client's batch, for both protocols. The caller's
/// [`Validator`](super::validation::Validator) checks the records.
pub fn check_batch(batch: &[u8]) -> Result<(BatchHeader, Option<Numbering>), HeaderError> {
    let header = BatchHeader::check(batch)?;
    let numbering = header.numbering()?;
    let rejected = if header.is_control {
        Some("only brokers write control batches")
    } else if header.is_transactional && numbering.is_none() {
        Some("a transactional batch needs a producer id")
    } else if header.timestamp_type == TimestampType::LogAppendTime {
        Some("only brokers stamp append times")
    } else {
        None
    };
    rejected.map_or(Ok((header, numbering)), |why| Err(HeaderError::NotAllowed(why)))
}

/// Why [`check_batch`] rejects a batch.
#[derive(Debug, thiserror::Error)]
pub enum HeaderError {
    #[error(transparent)]
    Batch(#[from] BatchError),
    #[error("{0}")]
    NotAllowed(&'static str),
}

impl From<HeaderError> for RequestError {
    fn from(error: HeaderError) -> RequestError {
        let code = match error {
            HeaderError::Batch(BatchError::Crc { .. }) => ErrorCode::CorruptBatch,
            _ => ErrorCode::InvalidBatch,
        };
        RequestError::new(code, error.to_string())
    }
}
