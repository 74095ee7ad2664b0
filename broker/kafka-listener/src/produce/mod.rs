//! Produce: one batch for each partition. All are queued at their shards before the next request is read.

pub(super) mod rejected_batches;
mod rejection;
pub(super) mod request;
mod response;
mod stream_reader;
mod streamed;
mod transaction;

use std::time::Duration;

use bytes::BytesMut;
use kafka_protocol::error::ResponseError;
use quire_engine::producer::UnknownProducerPolicy;
use quire_handlers::append_traces::AppendTrace;
use quire_handlers::authorized::{AuthorizedTopic, ToProduce};
use quire_handlers::produce::{self, Appender, Batch};
use quire_handlers::validation::UnvalidatedBatch;
use quire_protocol::batch::{self, BatchHeader, Compression, Numbering};
use quire_protocol::stream::Acks;
use quire_protocol::sync::lock;
use quire_protocol::topic_config::MessageTimestampType;
use quire_protocol::{ErrorCode, LeaderEpoch, Offset, Sequence, TopicPartition, limits};
use quire_shard::error::RequestError;
use quire_shard::{Permit, ProduceReply, Reply, ReplyCollector};
use tokio::io::AsyncRead;
use tokio::time::{Instant, timeout_at};

use super::api::{self, EncodedResponse, RequestHeader};
use super::client::Client;
use super::errors;
use super::frames::{CloseReason, Request};
use super::partitions;
use super::throttle::throttle_time_ms;
use rejected_batches::RejectedBatches;
use rejection::Rejection;
use request::{ParsedProduce, ProduceTarget, ReceivedBatch, TOPIC_ID_VERSION};
use response::{LEADER_HINT_VERSION, PartitionResponse};
use transaction::{ADDS_PARTITIONS_VERSION, RequestTransaction};

/// From this version on batches may be compressed with zstd.
const ZSTD_VERSION: i16 = 7;
const INVALID_REQUIRED_ACKS: i16 = 21;

/// One partition's batch: either rejected already, or queued at its shard.
struct PartitionWrite {
    index: i32,
    id: Result<TopicPartition, i16>,
    /// The producer and sequence number, if the batch is idempotent.
    numbering: Option<Numbering>,
    rejection: Option<Rejection>,
    checked: CheckedBatch,
}

/// The facts about a batch and its partition that the response needs.
#[derive(Clone, Copy, Default)]
struct CheckedBatch {
    /// Whether the topic uses `LogAppendTime`.
    has_append_time: bool,
    is_transactional: bool,
    /// Whether a gap only means that a rejected batch has not been sent again yet.
    is_behind_rejected: bool,
    log_start: Offset,
}

/// A request whose batches are rejected, or queued at their shards.
pub(super) struct PendingProduce<'a> {
    client: &'a Client,
    head: RequestHeader,
    /// `None` if the request's value is invalid.
    acks: Option<Acks>,
    /// The client's timeout. It limits only the wait for other replicas.
    timeout: Duration,
    awaits_replicas: bool,
    started: Instant,
    /// When the request's last byte arrived.
    received: Instant,
    transaction: RequestTransaction,
    topics: Vec<(ProduceTarget, Vec<PartitionWrite>)>,
    /// The number of batches that went to shards.
    queued: usize,
    /// The replies to those batches, in their order.
    collectors: Vec<ReplyCollector>,
    /// Each trace with the position of its reply.
    traces: Vec<(usize, Box<AppendTrace>)>,
    record_errors_left: usize,
}

/// Queues every batch at its shard. The unread bytes of a long request come from `from`.
pub(super) async fn start_produce(
    client: &Client,
    mut request: Request,
    from: impl AsyncRead + Unpin,
) -> Result<PendingProduce<'_>, CloseReason> {
    if request.is_streamed() {
        // Boxed, to keep the future of every connection small.
        return Box::pin(streamed::receive(client, &request, from)).await;
    }

    let head = supported_header(&request)?;
    let mut message = request::parse(api::validated_body(&mut request)?, head.version)
        .ok_or_else(|| CloseReason::rejected("malformed Produce request"))?;
    let mut pending = PendingProduce::new(client, head, &message);

    // The batches share the request's buffer.
    let memory =
        Permit::from(request.memory.expect("records are received into memory that was taken for them"));
    for batch in message.topics.iter_mut().flat_map(|(_, batches)| batches) {
        batch.memory = memory.clone();
    }
    pending.queue(message.topics).await?;
    Ok(pending)
}

fn supported_header(request: &Request) -> Result<RequestHeader, CloseReason> {
    if !request.api.supports_version(request.version) {
        return Err(CloseReason::rejected(format!(
            "Produce version {} is not served: the client sends records in a format of before Kafka 0.11",
            request.version
        )));
    }
    Ok(RequestHeader::of(request))
}

impl<'a> PendingProduce<'a> {
    fn new(client: &'a Client, head: RequestHeader, message: &ParsedProduce) -> PendingProduce<'a> {
        let acks = match message.acks {
            -1 => Some(Acks::All),
            0 => Some(Acks::None),
            1 => Some(Acks::Leader),
            _ => None,
        };

        let now = Instant::now();
        lock(&client.rejected_batches).expire(now);
        PendingProduce {
            client,
            head,
            acks,
            timeout: Duration::from_millis(message.timeout_ms.max(0) as u64),
            awaits_replicas: false,
            started: now,
            received: now,
            transaction: RequestTransaction::new(message.transactional_id.clone()),
            topics: Vec::new(),
            queued: 0,
            collectors: Vec::new(),
            traces: Vec::new(),
            record_errors_left: limits::RECORD_ERRORS_MAX,
        }
    }

    /// Checks further batches of the request, and queues those that pass.
    async fn queue(&mut self, topics: Vec<(ProduceTarget, Vec<ReceivedBatch>)>) -> Result<(), CloseReason> {
        let first = self.topics.len();
        let passed = self.check(topics);
        let topics = &mut self.topics[first..];

        // Validate all batches before sending the first, so that a shard wakes once and syncs them in one round.
        let mut passed = validate_batches(self.client, passed, topics, &mut self.record_errors_left).await?;
        self.transaction.enlist(self.client, self.head.version, &mut passed, topics).await;

        for (appender, batch) in &passed {
            self.traces.extend(appender.start_trace(batch).map(|trace| (self.queued, trace)));
            self.queued += 1;
            self.awaits_replicas |= appender.acks == Acks::All;
        }
        let (collector, slots) = ReplyCollector::new(passed.len());
        self.collectors.push(collector);
        for ((appender, batch), slot) in passed.into_iter().zip(slots) {
            // A shard that has stopped leaves the reply slot empty.
            let _ = appender.append(batch, Reply::Once(slot)).await;
        }
        Ok(())
    }

    /// Adds the topics to the request's. Returns the batches whose headers pass, and their appenders.
    fn check(
        &mut self,
        topics: Vec<(ProduceTarget, Vec<ReceivedBatch>)>,
    ) -> (Vec<Appender<'a>>, Vec<UnvalidatedBatch>) {
        let batches = topics.iter().flat_map(|(_, batches)| batches).map(|batch| &batch.bytes[..]);
        self.transaction.authorize(self.client, self.head.version, batches);

        let mut rejected_batches = lock(&self.client.rejected_batches);
        let mut checker = BatchChecker {
            client: self.client,
            version: self.head.version,
            acks: self.acks,
            rejected_batches: &mut rejected_batches,
            transaction: &mut self.transaction,
            appenders: Vec::new(),
            batches: Vec::new(),
        };
        self.topics.extend(topics.into_iter().map(|(target, batches)| checker.check_topic(target, batches)));
        (checker.appenders, checker.batches)
    }

    /// Waits for the shards' replies. Returns `None` if the request has no response (`acks=0`).
    ///
    /// The connection does not poll this while it starts another request, so it must not wait for a lock or a permit.
    pub(super) async fn respond(
        self,
        throttle_time: Duration,
    ) -> Result<Option<EncodedResponse<'a>>, CloseReason> {
        let timeout = match self.awaits_replicas && !self.timeout.is_zero() {
            true => self.timeout,
            false => self.timeout.max(limits::MESSAGE_TIME_MAX),
        };
        let mut replies = Vec::new();
        for collector in self.collectors {
            let _ = timeout_at(self.received + timeout, collector.wait_for_all()).await;
            match replies.is_empty() {
                true => replies = collector.take(),
                false => replies.extend(collector.take()),
            }
        }
        assert_eq!(replies.len(), self.queued, "each queued batch has a slot for its reply");
        self.transaction.explain(&mut replies);

        for (at, trace) in self.traces {
            if let Some(reply) = &replies[at] {
                trace.on_reply(reply);
            }
        }
        let metrics = &self.client.caller.context.metrics;
        metrics
            .produce_batches
            .increment(replies.iter().flatten().filter(|reply| reply.is_ok()).count() as u64);
        let now = Instant::now();
        metrics.produce_seconds.record(now - self.received);

        if self.acks == Some(Acks::None) {
            return close_if_acks0_failed(&self.topics, &replies).map(|()| None);
        }
        let throttle_time = throttle_time.saturating_sub(now - self.received);
        Ok(Some(encode_response(self.client, self.head, self.topics, replies, throttle_time)))
    }
}

/// Validates the records of the batches that are not rejected yet. Returns those that pass.
async fn validate_batches<'a>(
    client: &Client,
    (appenders, batches): (Vec<Appender<'a>>, Vec<UnvalidatedBatch>),
    topics: &mut [(ProduceTarget, Vec<PartitionWrite>)],
    record_errors_left: &mut usize,
) -> Result<Vec<(Appender<'a>, Batch)>, CloseReason> {
    let results = client.caller.validator.validate(batches).await;
    let results = results.map_err(|error| CloseReason::rejected(error.message))?;
    let sent = topics.iter_mut().flat_map(|(_, sent)| sent).filter(|sent| sent.rejection.is_none());
    let mut passed = Vec::with_capacity(results.len());
    for ((sent, appender), result) in sent.zip(appenders).zip(results) {
        match result {
            Ok(batch) => {
                // An error for this batch alone would let the connection's later batches overtake it.
                appender
                    .store_key_layout(&batch)
                    .await
                    .map_err(|error| CloseReason::rejected(error.message))?;
                passed.push((appender, batch));
            }
            Err(error) => {
                let error = appender.partition.on_invalid_records(error);
                let mut rejection = Rejection::of_records(error, appender.partition.log_start());
                rejection.records.truncate(*record_errors_left);
                *record_errors_left -= rejection.records.len();
                sent.rejection = Some(rejection);
                client.caller.context.metrics.produce_refused.increment(1);
            }
        }
    }
    Ok(passed)
}

/// Checks the batches of one request, without their records.
struct BatchChecker<'a, 'b> {
    client: &'a Client,
    version: i16,
    acks: Option<Acks>,
    rejected_batches: &'b mut RejectedBatches,
    transaction: &'b mut RequestTransaction,
    /// The appender of each of `batches`.
    appenders: Vec<Appender<'a>>,
    /// The batches that have passed.
    batches: Vec<UnvalidatedBatch>,
}

impl<'a> BatchChecker<'a, '_> {
    fn check_topic(
        &mut self,
        target: ProduceTarget,
        batches: Vec<ReceivedBatch>,
    ) -> (ProduceTarget, Vec<PartitionWrite>) {
        let found = match self.version >= TOPIC_ID_VERSION && target.id.is_nil() {
            true => Err(errors::UNKNOWN_TOPIC_ID),
            false => partitions::authorize::<ToProduce>(self.client, &target.name, target.id),
        };
        let sent = batches.into_iter().map(|ReceivedBatch { index, mut bytes, memory, rejection }| {
            let id = found.map(|topic| partitions::topic_partition(topic.id(), index));
            let prepared = rejection.map_or_else(|| self.prepare_batch(&mut bytes), Err);
            // Kafka reports a refused or unknown partition before an invalid field.
            let prepared = prepared.map_err(|invalid| match id {
                Ok(id) if self.client.caller.image().partition(id).is_some() => invalid,
                Ok(_) => errors::UNKNOWN_TOPIC_OR_PARTITION.into(),
                Err(error_code) => error_code.into(),
            });
            let prepared = self.transaction.check_permission().and(prepared);
            let numbering = BatchHeader::parse(&bytes).and_then(|header| header.numbering()).ok().flatten();
            let checked = prepared
                .and_then(|acks| self.check_batch((&target, index), found, acks, numbering, bytes, memory));
            if checked.is_err() {
                self.client.caller.context.metrics.produce_refused.increment(1);
            }
            PartitionWrite {
                index,
                id,
                numbering,
                checked: checked.as_ref().copied().unwrap_or_default(),
                rejection: checked.err(),
            }
        });
        let sent = sent.collect();
        (target, sent)
    }

    /// Makes the batch's header readable. Returns the request's acks, if they are valid.
    fn prepare_batch(&self, bytes: &mut BytesMut) -> Result<Acks, Rejection> {
        let acks = self.acks.ok_or(INVALID_REQUIRED_ACKS)?;
        drop_partial_batch(bytes);
        produce::check_batch_len(bytes.len(), limits::BATCH_BYTES_MAX)?;
        // Producers may send any values in these fields.
        batch::stamp(bytes, Offset::ZERO, LeaderEpoch::default());
        batch::clear_ignored_fields(bytes);
        Ok(acks)
    }

    fn check_batch(
        &mut self,
        to: (&ProduceTarget, i32),
        topic: Result<AuthorizedTopic<'a, ToProduce>, i16>,
        acks: Acks,
        numbering: Option<Numbering>,
        bytes: BytesMut,
        permit: Permit,
    ) -> Result<CheckedBatch, Rejection> {
        let found = topic.map_err(Rejection::from).and_then(|topic| {
            let id = partitions::topic_partition(topic.id(), to.1);
            self.client.check_leader_known(id)?;
            Ok(topic.led_partition(id.partition)?)
        });
        let was_undeleted = topic.is_ok_and(|topic| topic.was_undeleted);
        let is_other_topic = match (topic, numbering) {
            (Ok(topic), Some(_)) => self.rejected_batches.changes_topic(to, topic.id()),
            _ => false,
        };
        let now = Instant::now();
        let behind_rejected =
            numbering.filter(|numbering| self.rejected_batches.arrives_behind_rejected(now, to, numbering));
        if found.is_err()
            && let Some(numbering) = numbering
        {
            self.rejected_batches.record_rejection(now, to, &numbering);
        }
        let partition = found?;
        let config = partition.config();
        produce::check_batch_len(bytes.len(), config.message_bytes_max)?;
        let (header, numbering) = produce::check_batch(&bytes)
            .map_err(|error| Rejection::of_header(error, partition.log_start()))?;
        if header.compression == Compression::Zstd && self.version < ZSTD_VERSION {
            return Err(errors::UNSUPPORTED_COMPRESSION_TYPE.into());
        }
        // Another leader may have appended the rejected batch. The partition's producer state shows that, unless the numbers restart.
        if behind_rejected.is_some_and(|numbering| self.rejected_batches.awaits_sequence_zero(to, &numbering))
        {
            return Err(RequestError::new(
                ErrorCode::NotLeader,
                "the producer's first batch was refused, and must come first",
            )
            .into());
        }
        // The other topic may still reject earlier batches. After this error the producer sends them again in order, with new metadata.
        if let Some(numbering) = &numbering
            && is_other_topic
            && (was_undeleted || numbering.base_sequence != Sequence::ZERO)
        {
            self.rejected_batches.record_rejection(now, to, numbering);
            return Err(errors::UNKNOWN_TOPIC_OR_PARTITION.into());
        }
        // Kafka's clients treat it as fatal when the state of an idle producer has expired.
        let mut unknown_producer = match behind_rejected {
            Some(_) => UnknownProducerPolicy::ReportGap,
            None => UnknownProducerPolicy::Append,
        };
        if let Some(numbering) = numbering.filter(|_| header.is_transactional) {
            let checked = self.transaction.check_batch(numbering.producer);
            checked.map_err(|error| Rejection::of_request(error, self.version))?;
            if self.version >= ADDS_PARTITIONS_VERSION {
                unknown_producer = UnknownProducerPolicy::ReportGap;
            }
        }
        let checked = CheckedBatch {
            has_append_time: config.timestamp_type == MessageTimestampType::LogAppendTime,
            is_transactional: header.is_transactional,
            is_behind_rejected: behind_rejected.is_some(),
            log_start: partition.log_start(),
        };
        let (needs_keys, timestamps) = (config.cleanup.compacts(), partition.timestamp_limits());
        // Sarama and aiokafka send `acks=1` by default, so that value does not show that anybody accepts a loss at a failover.
        let acks = match acks {
            Acks::Leader if !topic.is_ok_and(|topic| topic.has_leader_acks) => Acks::All,
            requested => requested,
        };
        let appender = Appender::new(partition, acks, unknown_producer);
        let batch = Batch { header, bytes, permit, keys: appender.watch_keys() };
        self.appenders.push(appender);
        self.batches.push(UnvalidatedBatch { batch, needs_keys, timestamps });
        Ok(checked)
    }
}

/// Drops the bytes after the first batch unless they hold a whole second one, as Kafka does.
fn drop_partial_batch(bytes: &mut BytesMut) {
    let whole_len = |bytes: &[u8]| {
        let length = u32::from_be_bytes(*bytes.get(8..)?.first_chunk()?) as usize;
        length.checked_add(12).filter(|len| *len <= bytes.len())
    };
    if let Some(len) = whole_len(bytes)
        && whole_len(&bytes[len..]).is_none()
    {
        bytes.truncate(len);
    }
}

/// With `acks=0`, closing the connection is the only way to report a failure.
fn close_if_acks0_failed(
    topics: &[(ProduceTarget, Vec<PartitionWrite>)],
    replies: &[Option<ProduceReply>],
) -> Result<(), CloseReason> {
    let rejected = topics.iter().flat_map(|(_, sent)| sent).find_map(|sent| sent.rejection.as_ref());
    let failed = replies.iter().flatten().find_map(|reply| reply.as_ref().err());
    let why = match (rejected, failed) {
        (None, None) => return Ok(()),
        (Some(Rejection { message: Some(message), .. }), _) => message.clone(),
        (Some(rejection), _) => format!("error {}", rejection.error_code),
        (None, Some(error)) => error.message.to_string(),
    };
    Err(CloseReason::rejected(format!("a batch sent with acks=0 was not appended: {why}")))
}

/// `replies` has one entry for each batch that was sent to a shard.
fn encode_response(
    client: &Client,
    head: RequestHeader,
    topics: Vec<(ProduceTarget, Vec<PartitionWrite>)>,
    replies: Vec<Option<ProduceReply>>,
    throttle_time: Duration,
) -> EncodedResponse<'static> {
    let mut rejected = lock(&client.rejected_batches);
    let mut replies = replies.into_iter();
    let now = Instant::now();
    let respond = |topic: &ProduceTarget, sent: PartitionWrite| {
        let PartitionWrite { index, id, numbering, rejection, checked } = sent;
        let mut response = match rejection {
            Some(rejection) => rejection.into(),
            None => response_to_reply(replies.next().flatten(), head.version, checked),
        };
        if checked.is_behind_rejected && response.error_code == ResponseError::OutOfOrderSequenceNumber.code()
        {
            response.error_code = ResponseError::NotLeaderOrFollower.code();
        }
        if let Some(batch) = numbering {
            response.error_code = rejected.on_response(now, (topic, index), &batch, response.error_code);
        }
        if head.version >= LEADER_HINT_VERSION
            && let Ok(id) = id
        {
            response.new_leader = client.new_leader_hint(id, response.error_code);
        }
        (index, response)
    };
    response::encode(head, topics, respond, throttle_time_ms(throttle_time))
}

fn response_to_reply(reply: Option<ProduceReply>, version: i16, checked: CheckedBatch) -> PartitionResponse {
    match reply {
        Some(Ok(ack)) => PartitionResponse {
            error_code: errors::NONE,
            base_offset: ack.base_offset.0 as i64,
            append_time_ms: if checked.has_append_time { ack.append_time.0 } else { -1 },
            log_start: ack.log_start.0 as i64,
            invalid_records: Vec::new(),
            message: None,
            new_leader: None,
        },
        Some(Err(error)) => Rejection::of_append(error, version, checked).into(),
        // The request timed out, or the shard is gone: the outcome is unknown.
        None => {
            Rejection::from(RequestError::new(ErrorCode::TimedOut, "the batch was not committed in time"))
                .into()
        }
    }
}
