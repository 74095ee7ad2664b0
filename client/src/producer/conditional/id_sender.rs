//! Sends the waiting calls of `send_once` to their partitions, as batches whose condition is that all ids are new.
//!
//! A partition has one batch in flight, which keeps the order of its calls. The batch is formed only once the leader has accepted the
//! stream, so a call that expires in an outage was never sent.
//!
//! A retry needs no sequence number, because the ids recognize an earlier attempt. Each attempt without a decision therefore ends its
//! producer epoch, and the next one is a new batch.

use std::collections::HashMap;
use std::num::NonZeroU32;
use std::sync::{Arc, Mutex};

use quire_protocol::batch::ProducerIdentity;
use quire_protocol::condition::{AppendCondition, ConditionalAttempt};
use quire_protocol::key_layout::Placement;
use quire_protocol::stream::{Ack, Opened};
use quire_protocol::sync::lock;
use quire_protocol::{ErrorCode, Offset, PartitionIndex, ProducerEpoch, Sequence, TopicPartition};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::attempt::{AttemptStream, Response, refresh_metadata};
use super::id_queue::{IdCall, IdQueue};
use super::id_search::IdSearch;
use super::machine::{LEADERLESS_PAUSE_MAX, is_leader_change, is_replica_gone};
use super::pool::PARTITIONS_MAX;
use crate::error::Error;
use crate::lookup::leader_requests;
use crate::metadata::TopicMetadata;
use crate::producer::delivery::BatchCompletion;
use crate::producer::error::proves_not_appended;
use crate::producer::ids::request_producer_id;
use crate::producer::{ProducerInner, SendError, SentOnce};
use crate::retry::Jitter;
use crate::telemetry::slow_warning::Outage;

/// One producer's lanes, by partition and by the partition count with which their records were placed.
#[derive(Debug, Default)]
pub(in crate::producer) struct IdLanes(Mutex<HashMap<(TopicPartition, u32), Arc<Lane>>>);

/// One partition's calls. A task sends them while there are any.
#[derive(Debug, Default)]
struct Lane {
    state: Mutex<LaneState>,
    expiry_changed: Notify,
}

#[derive(Debug, Default)]
struct LaneState {
    queue: IdQueue,
    has_sender: bool,
    /// Whether the last attempt failed or hung, so that the partition may have another leader. It outlasts the lane's task.
    needs_refresh: bool,
    /// The numbering of the next batch; `None` without a producer id.
    numbering: Option<(ProducerIdentity, Sequence)>,
}

/// The task of a lane.
struct Sender {
    producer: Arc<ProducerInner>,
    lane: Arc<Lane>,
    /// The latest metadata. Its topic id and its partition count are those with which the records were placed.
    topic: Arc<TopicMetadata>,
    partition: PartitionIndex,
    partition_count: Option<NonZeroU32>,
    failures: u32,
    outage: Outage,
    has_ended: bool,
}

impl IdLanes {
    pub(in crate::producer) fn push(
        &self,
        producer: &Arc<ProducerInner>,
        topic: Arc<TopicMetadata>,
        partition: PartitionIndex,
        call: IdCall,
    ) {
        let lane = self.lane_of((topic.partition(partition), topic.partitions()));
        let mut state = lock(&lane.state);
        let has_expiry_changed = state.queue.push(call);
        let has_sender = std::mem::replace(&mut state.has_sender, true);
        drop(state);

        if !has_sender {
            let sender = Sender {
                producer: Arc::clone(producer),
                lane,
                partition_count: NonZeroU32::new(topic.partitions()),
                topic,
                partition,
                failures: 0,
                outage: Outage::default(),
                has_ended: false,
            };
            tokio::spawn(sender.run());
        } else if has_expiry_changed {
            lane.expiry_changed.notify_one();
        }
    }

    fn lane_of(&self, key: (TopicPartition, u32)) -> Arc<Lane> {
        let mut lanes = lock(&self.0);
        if lanes.len() >= PARTITIONS_MAX && !lanes.contains_key(&key) {
            lanes.retain(|_, lane| Arc::strong_count(lane) > 1);
        }
        Arc::clone(lanes.entry(key).or_default())
    }
}

impl Lane {
    /// Fails calls at their deadlines, and returns if that has left none.
    async fn expire_until_empty(&self) {
        loop {
            let Some(expiry) = lock(&self.state).queue.next_expiry() else { return };
            tokio::select! {
                () = self.expiry_changed.notified() => {}
                () = sleep_until(expiry) => lock(&self.state).queue.expire(Instant::now()),
            }
        }
    }
}

impl Sender {
    async fn run(mut self) {
        let lane = Arc::clone(&self.lane);
        while !self.has_ended {
            tokio::select! {
                biased;
                () = lane.expire_until_empty() => lock(&lane.state).needs_refresh = true,
                () = self.send_until_empty() => {}
            }
            let mut state = lock(&lane.state);
            self.has_ended = state.queue.is_empty();
            state.has_sender = !self.has_ended;
        }
    }

    async fn send_until_empty(&mut self) {
        while !lock(&self.lane.state).queue.is_empty() {
            let after = self
                .producer
                .client
                .brokers()
                .config()
                .request_timeout
                .max(self.producer.options.delivery_timeout);
            let attempted = timeout(after, self.attempt()).await.unwrap_or_else(|_| {
                let address = format!("the leader of \"{}\", partition {}", self.topic.name, self.partition);
                Err(Error::TimedOut { address, what: "a conditional append", after })
            });
            match attempted {
                Ok(()) => (self.failures, self.outage) = (0, Outage::default()),
                Err(error) => self.on_failure(error).await,
            }
        }
    }

    /// Sends one batch, and applies the leader's decision.
    async fn attempt(&mut self) -> Result<(), Error> {
        let (identity, sequence) = self.prepare().await?;
        let mut search = self.plan_search();
        // The stream is opened first, because the leader refuses the batch if another sender searches for its ids from then on.
        let (stream, opened) = self.open(identity, search.placement).await?;
        self.run_search(&mut search).await?;

        let (options, limit) = (&self.producer.options, opened.batch_bytes_max as usize);
        let builder = lock(&self.lane.state).queue.take_batch(
            options.compression,
            options.batch_bytes.min(limit),
            |call| search.covers(call),
        );
        let records = builder.len();
        if records == 0 {
            return Ok(());
        }
        let batch = match builder.finish_numbered(Some((identity, sequence))) {
            Ok(batch) if batch.len() <= limit => batch,
            unusable => {
                let too_large = |batch: bytes::Bytes| SendError::RecordTooLarge { bytes: batch.len(), limit };
                self.fail_in_flight(&unusable.map_or_else(SendError::from, too_large));
                return Ok(());
            }
        };

        // This holds unless a decision arrives, also if the attempt is cancelled.
        let next_epoch =
            identity.epoch.next().map(|epoch| (ProducerIdentity { epoch, ..identity }, Sequence::ZERO));
        lock(&self.lane.state).numbering = next_epoch;
        match self.ask_leader(stream.exchange(batch, records)).await? {
            Response::Acked(ack) => self.on_ack(&ack, (identity, sequence.plus(records as u32))),
            Response::Conflicts(offsets) => self.on_conflicts(offsets, (identity, sequence)),
        }
        Ok(())
    }

    /// Refreshes the metadata after a failure, and returns the next batch's numbering. A change of the topic's hashes fails no call,
    /// because each attempt searches by the latest ones.
    async fn prepare(&mut self) -> Result<(ProducerIdentity, Sequence), Error> {
        let client = &self.producer.client;
        if lock(&self.lane.state).needs_refresh {
            self.topic = refresh_metadata(client, &self.topic, self.partition, self.partition_count).await?;
        }
        if let Some(numbering) = lock(&self.lane.state).numbering {
            return Ok(numbering);
        }
        let id = request_producer_id(client.brokers()).await?;
        let numbering = (ProducerIdentity { id, epoch: ProducerEpoch::default() }, Sequence::ZERO);
        lock(&self.lane.state).numbering = Some(numbering);
        Ok(numbering)
    }

    fn plan_search(&self) -> IdSearch {
        let queue = &lock(&self.lane.state).queue;
        IdSearch::plan(
            &self.topic,
            self.partition,
            queue.hash,
            queue.waiting(),
            self.producer.options.batch_bytes,
        )
    }

    /// Answers the oldest calls whose records are in other partitions.
    async fn run_search(&self, search: &mut IdSearch) -> Result<(), Error> {
        let found = search.run(&self.producer.client).await.map_err(|error| self.explain_refusal(error))?;

        if !found.is_empty() {
            let mut state = lock(&self.lane.state);
            state.needs_refresh = false;
            state.queue.answer_repeats(|id| found.get(id).copied());
        }
        Ok(())
    }

    /// Opens a stream. The leader refuses it unless `placement` still holds.
    async fn open(
        &self,
        identity: ProducerIdentity,
        placement: Placement,
    ) -> Result<(AttemptStream, Opened), Error> {
        let attempt = ConditionalAttempt {
            condition: AppendCondition::NewIds,
            first_attempt_at: None,
            partition_count: placement.encode(),
        };
        let opening =
            AttemptStream::open(&self.producer.client, &self.topic, self.partition, identity, &attempt);
        self.ask_leader(opening).await.map_err(|error| self.explain_refusal(error))
    }

    fn explain_refusal(&self, error: Error) -> Error {
        match error {
            Error::Broker { code: ErrorCode::InvalidRequest, message, .. } => Error::broker(
                ErrorCode::UnsupportedVersion,
                format!(
                    "the partition's leader cannot check ids ({message}); upgrade all brokers to release 0.3.0"
                ),
            ),
            error => leader_requests::retry_if_leader_is_behind(error, &self.topic),
        }
    }

    async fn ask_leader<T>(&self, request: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
        leader_requests::unless_leader_changes(&self.producer.client, &self.topic, self.partition, request)
            .await
    }

    /// Records that the leader has decided the batch in flight, and returns its calls.
    fn take_decided(&self, next: (ProducerIdentity, Sequence)) -> Vec<Option<IdCall>> {
        let mut state = lock(&self.lane.state);
        state.numbering = Some(next);
        state.needs_refresh = false;
        state.queue.last_failure = None;
        state.queue.take_in_flight()
    }

    fn on_ack(&self, ack: &Ack, next: (ProducerIdentity, Sequence)) {
        let batch =
            BatchCompletion::new(Arc::clone(&self.topic.name), self.partition, self.topic.timestamp_type);
        for (index, call) in (0..).zip(self.take_decided(next)) {
            let Some(call) = call else { continue };
            let appended = batch.metadata(ack, index, call.record.timestamp.expect("the call has set it"));
            call.succeed(SentOnce {
                partition: self.partition,
                offset: appended.offset,
                appended: Some(appended),
            });
        }
    }

    /// Answers the calls whose ids the partition has. Nothing was appended, so the others are sent again.
    fn on_conflicts(&self, offsets: Vec<Option<Offset>>, next: (ProducerIdentity, Sequence)) {
        let mut unsent = Vec::new();
        for (call, offset) in self.take_decided(next).into_iter().zip(offsets) {
            match (call, offset) {
                (Some(call), Some(offset)) => {
                    call.succeed(SentOnce { partition: self.partition, offset, appended: None })
                }
                (call, _) => unsent.extend(call),
            }
        }
        lock(&self.lane.state).queue.requeue(unsent.into_iter());
    }

    /// Fails the calls that the error concerns, or pauses before their next attempt.
    async fn on_failure(&mut self, error: Error) {
        self.failures = self.failures.saturating_add(1);
        if !self.requeue_or_fail(&error) {
            return;
        }
        if self.outage.on_failure(std::time::Instant::now()) {
            tracing::warn!("records with ids for \"{}\" wait: {error}", self.topic.name);
        }
        let backoff = self.producer.client.brokers().config().backoff;
        let pause = backoff.pause(self.failures, &mut Jitter::from_entropy());
        sleep(if is_leader_change(&error) { pause.min(LEADERLESS_PAUSE_MAX) } else { pause }).await;
    }

    /// Returns whether the calls are retried.
    fn requeue_or_fail(&self, error: &Error) -> bool {
        use ErrorCode::{DuplicateSequence, FencedProducerEpoch, OutOfOrderSequence, UnknownProducerId};
        let state = &mut *lock(&self.lane.state);
        let code = error.code();
        if !code.is_some_and(proves_not_appended) {
            state.queue.doubt_in_flight();
        }
        if matches!(code, Some(FencedProducerEpoch | DuplicateSequence)) {
            state.numbering = None;
        }
        state.needs_refresh = true;
        state.queue.last_failure = Some(error.clone());

        let written = state.queue.take_in_flight();
        // A replica that moves away responds as if its topic were deleted. The next attempt finds out which is true.
        let is_retried = error.is_retriable()
            || matches!(
                code,
                Some(FencedProducerEpoch | DuplicateSequence | OutOfOrderSequence | UnknownProducerId)
            )
            || (!written.is_empty() && code.is_some_and(is_replica_gone));
        if is_retried {
            self.producer.delivered.counters.add_retried(written.iter().flatten().count() as u64);
            state.queue.requeue(written.into_iter().flatten());
        } else if written.is_empty() {
            state.queue.fail_waiting(&error.clone().into());
        } else {
            written.into_iter().flatten().for_each(|call| call.fail(error.clone().into()));
        }
        is_retried
    }

    fn fail_in_flight(&self, error: &SendError) {
        let calls = lock(&self.lane.state).queue.take_in_flight();
        calls.into_iter().flatten().for_each(|call| call.fail(error.clone()));
    }
}

impl Drop for Sender {
    /// Fails the remaining calls after a panic, or when the runtime shuts down.
    fn drop(&mut self) {
        if self.has_ended {
            return;
        }
        lock(&self.lane.state).queue.doubt_in_flight();
        self.fail_in_flight(&SendError::Closed);

        let mut state = lock(&self.lane.state);
        state.queue.fail_waiting(&SendError::Closed);
        state.has_sender = false;
    }
}
