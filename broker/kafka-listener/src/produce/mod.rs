//! Produce: one batch for each partition. All are queued at their shards before the next request is read.

mod checker;
pub(super) mod rejected_batches;
mod rejection;
pub(super) mod request;
mod response;
mod stream_reader;
mod streamed;
mod transaction;

use std::task::{Context, Poll};
use std::time::Duration;

use bytes::BytesMut;
use kafka_protocol::error::ResponseError;
use quire_handlers::append_traces::AppendTrace;
use quire_protocol::stream::Acks;
use quire_protocol::sync::lock;
use quire_protocol::{ErrorCode, limits};
use quire_shard::error::RequestError;
use quire_shard::{Permit, ProduceReply, ReplyCollector};
use tokio::io::AsyncRead;
use tokio::time::Instant;

use super::api::RequestHeader;
use super::client::Client;
use super::errors;
use super::frames::{CloseReason, Request};
use super::outcomes::ErrorCodes;
use super::throttle::throttle_time_ms;
use checker::{BatchChecker, PassedBatch};
use rejection::Rejection;
use request::{CheckedBatch, ParsedProduce, PartitionWrite, ProduceTarget, TopicWrites};
use response::{LEADER_HINT_VERSION, PartitionResponse};
use transaction::RequestTransaction;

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
    /// The delay that the client's quota demanded at `received`.
    pub(super) throttle_time: Duration,
    transaction: RequestTransaction,
    topics: Vec<TopicWrites>,
    /// The number of batches that went to shards.
    queued: usize,
    /// The replies to those batches, in their order.
    replies: ReplyCollector,
    /// Each trace with the position of its reply.
    traces: Vec<(usize, Box<AppendTrace>)>,
    record_errors_left: usize,
}

/// Queues every batch at its shard. The unread bytes of a long request come from `from`.
///
/// The result is boxed, because one allocation costs less than copying it on its way to the response.
pub(super) async fn start_produce(
    client: &Client,
    request: Request,
    from: impl AsyncRead + Unpin,
    now: Instant,
) -> Result<Box<PendingProduce<'_>>, CloseReason> {
    if request.is_streamed() {
        // Boxed, to keep the future of every connection small.
        return Box::pin(streamed::receive(client, &request, from)).await;
    }

    let mut pending = PendingProduce::parse(client, request, now)?;
    pending.queue_from(0, now).await?;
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
    fn parse(client: &'a Client, request: Request, now: Instant) -> Result<Box<Self>, CloseReason> {
        let head = supported_header(&request)?;
        let mut message = request::parse(request.body, head.version).map_err(|why| {
            CloseReason::rejected(format!("malformed Produce request, version {}: {why}", head.version))
        })?;

        // The batches share the request's buffer.
        let memory =
            Permit::from(request.memory.expect("records are received into memory that was taken for them"));
        for (_, writes) in &mut message.topics {
            writes.iter_mut().for_each(|write| write.memory = memory.clone());
        }
        Ok(PendingProduce::new(client, head, message, now))
    }

    fn new(client: &'a Client, head: RequestHeader, message: ParsedProduce, now: Instant) -> Box<Self> {
        let acks = match message.acks {
            -1 => Some(Acks::All),
            0 => Some(Acks::None),
            1 => Some(Acks::Leader),
            _ => None,
        };

        lock(&client.rejected_batches).expire(now);
        Box::new(PendingProduce {
            client,
            head,
            acks,
            timeout: Duration::from_millis(message.timeout_ms.max(0) as u64),
            awaits_replicas: false,
            started: now,
            received: now,
            throttle_time: Duration::ZERO,
            transaction: RequestTransaction::new(message.transactional_id),
            queued: 0,
            replies: ReplyCollector::with_capacity(count_batches(&message.topics)),
            topics: message.topics,
            traces: Vec::new(),
            record_errors_left: limits::RECORD_ERRORS_MAX,
        })
    }

    /// Checks the batches of the topics from this position on, and queues those that pass.
    async fn queue_from(&mut self, first: usize, now: Instant) -> Result<(), CloseReason> {
        let mut passed = self.check_headers(first, now);
        let topics = &mut self.topics[first..];

        // Validate all batches before sending the first, so that a shard wakes once and syncs them in one round.
        validate_batches(self.client, &mut passed, topics, &mut self.record_errors_left).await?;
        self.transaction.enlist(self.client, self.head.version, &mut passed, topics).await;
        passed.retain(|(destination, _)| destination.position.find(topics).rejection.is_none());

        for (destination, one) in &passed {
            if let Some(trace) = destination.appender.start_trace(&one.batch) {
                self.traces.push((self.queued, trace));
            }
            self.queued += 1;
            self.awaits_replicas |= destination.appender.acks == Acks::All;
        }
        for (destination, one) in passed {
            // A shard that has stopped leaves the reply slot empty.
            let _ = destination.appender.append(one.batch, self.replies.add_slot()).await;
        }
        Ok(())
    }

    fn check_headers(&mut self, first: usize, now: Instant) -> Vec<PassedBatch<'a>> {
        let topics = &mut self.topics[first..];
        let batches = topics.iter().flat_map(|(_, writes)| writes).map(|write| &write.bytes[..]);
        self.transaction.authorize(self.client, self.head.version, batches);

        let mut rejected_batches = lock(&self.client.rejected_batches);
        let checker = BatchChecker {
            client: self.client,
            version: self.head.version,
            acks: self.acks,
            now,
            rejected_batches: &mut rejected_batches,
            transaction: &mut self.transaction,
            passed: Vec::with_capacity(count_batches(topics)),
        };
        checker.check(topics)
    }

    /// Is ready once all shards have replied.
    pub(super) fn poll_replies(&self, context: &Context<'_>) -> Poll<()> {
        self.replies.poll_all(context)
    }

    /// Returns when the request gets its response without the missing replies.
    pub(super) fn deadline(&self) -> Instant {
        match self.awaits_replicas && !self.timeout.is_zero() {
            true => self.received + self.timeout,
            false => self.received + self.timeout.max(limits::MESSAGE_TIME_MAX),
        }
    }

    /// Encodes the response from the replies so far. It is empty if the request has none (`acks=0`).
    pub(super) fn respond(mut self: Box<Self>, now: Instant) -> Result<(BytesMut, ErrorCodes), CloseReason> {
        let mut replies = self.replies.take();
        assert_eq!(replies.len(), self.queued, "each queued batch has a slot for its reply");
        self.transaction.explain(&mut replies);

        for (at, trace) in self.traces {
            if let Some(reply) = &replies[at] {
                trace.on_reply(reply);
            }
        }
        let metrics = &self.client.caller.context.metrics;
        let took = now - self.received;
        metrics
            .produce_batches
            .increment(replies.iter().flatten().filter(|reply| reply.is_ok()).count() as u64);
        metrics.produce_seconds.record(took);

        if self.acks == Some(Acks::None) {
            return close_if_acks0_failed(&self.topics, &replies).map(|()| Default::default());
        }
        let throttle_time = self.throttle_time.saturating_sub(took);
        Ok(encode_response(self.client, self.head, &mut self.topics, replies, throttle_time, now))
    }
}

fn count_batches(topics: &[TopicWrites]) -> usize {
    topics.iter().map(|(_, writes)| writes.len()).sum()
}

/// Validates the records of the batches. An invalid batch leaves `passed`, and gets a rejection in `topics`.
async fn validate_batches(
    client: &Client,
    passed: &mut Vec<PassedBatch<'_>>,
    topics: &mut [TopicWrites],
    record_errors_left: &mut usize,
) -> Result<(), CloseReason> {
    let closing = |error: RequestError| CloseReason::rejected(error.message);
    for (at, error) in client.caller.validator.validate(passed).await.map_err(closing)? {
        let (destination, _) = &passed[at];
        let partition = &destination.appender.partition;
        let mut rejection = Rejection::of_records(partition.on_invalid_records(error), partition.log_start());
        rejection.records.truncate(*record_errors_left);
        *record_errors_left -= rejection.records.len();
        destination.position.find(topics).rejection = Some(rejection);
        client.caller.context.metrics.produce_refused.increment(1);
    }
    passed.retain(|(destination, _)| destination.position.find(topics).rejection.is_none());

    for (destination, one) in passed {
        // An error for this batch alone would let the connection's later batches overtake it.
        destination.appender.store_key_layout(&one.batch).await.map_err(closing)?;
    }
    Ok(())
}

/// `replies` has one entry for each batch that was sent to a shard.
fn encode_response(
    client: &Client,
    head: RequestHeader,
    topics: &mut [TopicWrites],
    mut replies: Vec<Option<ProduceReply>>,
    throttle_time: Duration,
    now: Instant,
) -> (BytesMut, ErrorCodes) {
    let mut rejected = lock(&client.rejected_batches);
    let mut replies = replies.iter_mut();
    let respond = |topic: &ProduceTarget, write: &mut PartitionWrite| {
        let mut response = match write.rejection.take() {
            Some(rejection) => rejection.into(),
            None => response_to_reply(replies.next().and_then(Option::take), head.version, write.checked),
        };
        if write.checked.is_behind_rejected
            && response.error_code == ResponseError::OutOfOrderSequenceNumber.code()
        {
            response.error_code = ResponseError::NotLeaderOrFollower.code();
        }
        if let Some(batch) = &write.numbering {
            response.error_code = rejected.on_response(now, (topic, write.index), batch, response.error_code);
        }
        if head.version >= LEADER_HINT_VERSION
            && let Some(id) = write.id
        {
            response.new_leader = client.new_leader_hint(id, response.error_code);
        }
        (write.index, response)
    };
    response::encode(head, topics, respond, throttle_time_ms(throttle_time))
}

/// With `acks=0`, closing the connection is the only way to report a failure.
fn close_if_acks0_failed(
    topics: &[TopicWrites],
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
