//! Performs the actions of the retry machine: requests a producer id, and opens one stream for each attempt.

use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quinn::WriteError;
use quire_protocol::batch::ProducerIdentity;
use quire_protocol::condition::ConditionalAttempt;
use quire_protocol::key_layout::Placement;
use quire_protocol::stream::{Ack, Acks, Answer, ConditionHeader, Opened, ProduceHeader};
use quire_protocol::{ErrorCode, Offset, PartitionIndex};
use quire_transport::SendStream;
use tokio::time::{Instant, timeout, timeout_at};

use crate::client::Client;
use crate::connection::Connection;
use crate::connection::answers::{self, Refused, ResponseStream};
use crate::connection::streams::StreamPermit;
use crate::error::Error;
use crate::lookup::leader_requests;
use crate::metadata::TopicMetadata;
use crate::producer::error::SendError;
use crate::producer::ids::request_producer_id;
use crate::telemetry::slow_warning::WARNING_INTERVAL;

use super::machine::{Action, Input};
use super::{Condition, ConditionalAppends, SendIfError};

/// A finished batch on its way to one partition.
pub(in crate::producer) struct ConditionalBatch<'a> {
    pub client: &'a Client,
    /// The latest metadata. Its topic id never changes.
    pub topic: Arc<TopicMetadata>,
    pub partition: PartitionIndex,
    /// The partition count with which the partition was chosen; `None` if the caller named a partition and no count.
    pub partition_count: Option<NonZeroU32>,
    pub condition: &'a Condition,
    pub bytes: Bytes,
    pub records: u32,
    pub started: Instant,
    pub timeout: Duration,
}

/// The stream of one attempt. Dropping it discards the bytes that the broker has not received.
pub(super) struct AttemptStream {
    connection: Arc<Connection>,
    send: SendStream,
    answers: ResponseStream,
    _permit: StreamPermit,
}

/// The leader's decision about a batch.
pub(super) enum Response {
    Acked(Ack),
    /// The current offset of each conflict.
    Conflicts(Vec<Option<Offset>>),
}

impl ConditionalBatch<'_> {
    /// Sends the batch until it is acknowledged, conflicts, fails or times out. Calls `on_resend` whenever it is written again.
    pub(in crate::producer) async fn deliver(
        mut self,
        appends: &ConditionalAppends,
        on_resend: impl Fn(),
    ) -> Result<Ack, SendIfError> {
        let lease =
            appends.lease(self.topic.partition(self.partition), self.client.brokers().config().backoff);
        let lease = timeout(self.timeout.saturating_sub(self.started.elapsed()), lease).await;
        let mut lease = lease.map_err(|_| SendError::timed_out(self.timeout, None))?;
        let append =
            Input::Append { batch: self.bytes.clone(), records: self.records, timeout: self.timeout };
        let mut action = lease.producer.handle(Duration::ZERO, append);
        let (mut stream, mut has_failed, mut was_written) = (None, false, false);
        let mut has_warned = false;
        loop {
            let deadline = self.started + lease.producer.deadline().unwrap_or_default();
            let input = match action.expect("a tick is sent only at the deadline") {
                Action::Done(outcome) => {
                    lease.release();
                    return outcome;
                }
                // No attempt starts after the deadline.
                _ if Instant::now() >= deadline => Input::Tick,
                action => {
                    if matches!(action, Action::Write(_)) && std::mem::replace(&mut was_written, true) {
                        on_resend();
                    }
                    match timeout_at(deadline, self.perform(action, &mut stream, has_failed)).await {
                        Ok(result) => result.unwrap_or_else(Input::Failed),
                        Err(_) => Input::Tick,
                    }
                }
            };
            if let Input::Failed(error) = &input
                && error.is_retriable()
                && self.started.elapsed() >= WARNING_INTERVAL
                && !std::mem::replace(&mut has_warned, true)
            {
                tracing::warn!("a conditional append to \"{}\" waits: {error}", self.topic.name);
            }
            has_failed |= matches!(input, Input::Failed(_));
            action = lease.producer.handle(self.started.elapsed(), input);
        }
    }

    async fn perform(
        &mut self,
        action: Action,
        stream: &mut Option<AttemptStream>,
        has_failed: bool,
    ) -> Result<Input, Error> {
        if let Some(stream) = stream.take()
            && let Action::Write(batch) = &action
        {
            return Ok(match self.ask_leader(stream.exchange(batch.clone(), 1)).await? {
                Response::Acked(ack) => Input::Acked(ack),
                Response::Conflicts(offsets) => Input::Conflict { current: offsets[0] },
            });
        }
        match action {
            Action::RequestId => request_producer_id(self.client.brokers()).await.map(Input::ProducerId),
            Action::Open { producer, first_attempt_at } => {
                if has_failed {
                    self.topic =
                        refresh_metadata(self.client, &self.topic, self.partition, self.partition_count)
                            .await?;
                }
                let attempt = ConditionalAttempt {
                    condition: self.condition.expected.clone(),
                    first_attempt_at,
                    partition_count: self.partition_count,
                };
                let opening =
                    AttemptStream::open(self.client, &self.topic, self.partition, producer, &attempt);
                let opening = self.ask_leader(opening).await;
                let (opened_stream, opened) = opening
                    .map_err(|error| leader_requests::retry_if_leader_is_behind(error, &self.topic))?;
                *stream = Some(opened_stream);
                Ok(Input::Opened(opened))
            }
            Action::Pause | Action::Write(_) | Action::Done(_) => std::future::pending().await,
        }
    }

    async fn ask_leader<T>(&self, request: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
        leader_requests::unless_leader_changes(self.client, &self.topic, self.partition, request).await
    }
}

/// Returns newer metadata of the topic. Fails if the partition is no longer the one that the caller has chosen.
pub(super) async fn refresh_metadata(
    client: &Client,
    known: &Arc<TopicMetadata>,
    partition: PartitionIndex,
    partition_count: Option<NonZeroU32>,
) -> Result<Arc<TopicMetadata>, Error> {
    let topic = client.metadata().refresh_from_others(known, known.leadership(partition)).await?;
    if topic.id != known.id {
        let message = format!("\"{}\" was deleted and created again", topic.name);
        return Err(Error::broker(ErrorCode::UnknownTopic, message));
    }
    let is_outdated = |used: Placement| {
        used.partitions < topic.partitions()
            || (topic.partitioner.is_checked() && !topic.partitioner.hashes().contains(used.hashes))
    };
    if partition_count.map(Placement::decode).is_some_and(is_outdated) {
        let message = format!(
            "\"{}\" has more partitions or another partitioner now, so the key may have moved",
            topic.name
        );
        return Err(Error::broker(ErrorCode::InvalidPartitionCount, message));
    }
    Ok(topic)
}

impl AttemptStream {
    pub(super) async fn open(
        client: &Client,
        topic: &Arc<TopicMetadata>,
        partition: PartitionIndex,
        producer: ProducerIdentity,
        attempt: &ConditionalAttempt,
    ) -> Result<(AttemptStream, Opened), Error> {
        let connection = client.metadata().leader(topic, partition).await?;
        let permit = connection.streams.acquire_for_produce().await;
        let header = ProduceHeader {
            partition: topic.partition(partition),
            leader_epoch: topic.leadership(partition).map(|led| led.epoch).unwrap_or_default(),
            acks: Acks::All,
            producer: Some(producer),
        };
        match answers::open(&connection, &ConditionHeader::encode_opening(&header, attempt)).await? {
            Ok((send, answers, opened)) => {
                Ok((AttemptStream { connection, send, answers, _permit: permit }, opened))
            }
            Err(Refused::Failure(failure)) => Err(answers::failure_to_error(failure)),
            Err(Refused::Diverging(_)) => {
                Err(connection.protocol_error("it sent a message of another kind of stream"))
            }
        }
    }

    /// Writes the batch, and waits for its acknowledgement, or for this many conflicts.
    pub(super) async fn exchange(mut self, batch: Bytes, conflict_count: usize) -> Result<Response, Error> {
        let AttemptStream { connection, send, answers, .. } = &mut self;
        let mut pieces: Vec<_> = quire_transport::pieces(batch).collect();
        match send.write_all_chunks(&mut pieces).await {
            // A broker that rejects the batch may stop the stream first; its response has the reason.
            Ok(()) | Err(WriteError::Stopped(_)) => send.finish(),
            Err(error) => return Err(response_lost(connection.stream_lost_error(error))),
        }

        let mut conflicts = Vec::new();
        loop {
            match answers.inbox.next_message().map_err(|error| connection.protocol_error(error))? {
                Some(Answer::Ack(ack)) => return Ok(Response::Acked(ack)),
                Some(Answer::Conflict(conflict)) => {
                    conflicts.push(conflict.current);
                    if conflicts.len() == conflict_count {
                        return Ok(Response::Conflicts(conflicts));
                    }
                    continue;
                }
                Some(Answer::Failure(failure)) => return Err(answers::failure_to_error(failure)),
                Some(_) => return Err(connection.protocol_error("it sent an unexpected message")),
                None => {}
            }
            if !answers.fill().await.map_err(|error| response_lost(connection.stream_lost_error(error)))? {
                return Err(response_lost(connection.stream_lost_error("the broker ended the stream")));
            }
        }
    }
}

/// Removes the code with which a broker closed the connection, such as `UNAVAILABLE`. The machine would take it for a rejection of the
/// batch, which may have been appended.
pub(super) fn response_lost(error: Error) -> Error {
    match error {
        Error::Broker { message, .. } => {
            Error::ConnectionLost { address: "the leader".to_owned(), why: message }
        }
        other => other,
    }
}

impl Drop for AttemptStream {
    fn drop(&mut self) {
        self.send.reset(quinn::VarInt::from_u32(0));
    }
}
