//! The task that serves one partition of a producer: it waits for the next event and lets the pipeline decide.

use std::collections::VecDeque;
use std::future::Future;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bytes::{Buf, Bytes, BytesMut};
use futures_util::future::BoxFuture;
use quire_protocol::batch::{self, ProducerIdentity};
use quire_protocol::stream::{Acks, Answer, ProduceHeader, Throttled, TransactionHeader};
use quire_protocol::sync::lock;
use quire_protocol::{ErrorCode, PartitionIndex};
use quire_transport::{PollOnWake, SendStream};
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

use super::SendError;
use super::accumulator::{Accumulator, SealedBatch};
use super::caller::Callers;
use super::delivery::{BatchOutcome, Completer};
use super::failures::Failures;
use super::ids::ProducerIds;
use super::load::{HealthCheck, PartitionLoad, WorkerState};
use super::obstacle::Obstacle;
use super::pipeline::{AcceptedStream, Action, Input, Pipeline, ReadyBatch};
use super::sequences::ProducerClaim;
use super::stats::ProducerCounters;
use super::transactional::TransactionalIdentity;
use crate::client::Client;
use crate::connection::Connection;
use crate::connection::answers::{self, Refused, ResponseStream};
use crate::connection::streams::{PendingRelease, StreamPermit};
use crate::connection::throttle::HeldUntil;
use crate::error::Error;
use crate::lookup::leadership;
use crate::metadata::TopicMetadata;
use crate::telemetry::slow_warning::WARNING_INTERVAL;
use crate::telemetry::warning_limit::RETRIES_TARGET;
use crate::time::alarm::Alarm;

/// How long to wait for the broker to close its side of a finished stream.
const STREAM_FINISH_TIMEOUT: Duration = Duration::from_secs(5);

/// One partition's records, shared between the producer and the worker.
#[derive(Debug)]
pub(super) struct PartitionQueue {
    pub accumulator: Mutex<Accumulator>,
    /// Notified when the accumulator has something new, or the queue is aborted.
    pub changed: Notify,
    pub is_aborted: AtomicBool,
    /// The error that delays the partition's records, if any.
    pub obstacle: Mutex<Option<Obstacle>>,
    /// How backed up the partition is, which the sticky partitioner reads.
    pub load: PartitionLoad,
    /// Records that were acknowledged or have failed.
    pub completed_records: AtomicU64,
    /// The identity of the last transaction that had a batch here.
    pub last_transaction: Mutex<Option<ProducerIdentity>>,
}

impl PartitionQueue {
    /// Ends its worker, because the producer or the topic goes away.
    pub(super) fn abort(&self) {
        self.is_aborted.store(true, Ordering::Release);
        self.changed.notify_one();
    }
}

/// The memory budget, failures and counters, shared by all of a producer's workers.
#[derive(Debug)]
pub(super) struct DeliveryState {
    /// Free bytes for new records.
    pub memory: Semaphore,
    pub failures: Failures,
    pub counters: ProducerCounters,
    /// The latest hold by any broker's quota.
    pub held_until: HeldUntil,
}

impl DeliveryState {
    pub(super) fn new(memory_bytes: usize) -> DeliveryState {
        DeliveryState {
            memory: Semaphore::new(memory_bytes),
            failures: Failures::default(),
            counters: ProducerCounters::default(),
            held_until: HeldUntil::default(),
        }
    }
}

struct ProduceStream {
    connection: Arc<Connection>,
    send: SendStream,
    answers: ResponseStream,
    /// Unwritten batches; the first may be partly written.
    outgoing: VecDeque<Bytes>,
    permit: StreamPermit,
    /// The metadata with which the stream was opened.
    known: Arc<TopicMetadata>,
    /// Set when the stream is being released for another partition.
    promise: Option<PendingRelease>,
    quota: StreamQuota,
}

/// A stream's share of its connection's in-flight limit, which applies under a quota.
#[derive(Default)]
struct StreamQuota {
    /// The limit as last reported; 0 without a quota.
    in_flight_bytes_max: u32,
    /// Waits for room for the first outgoing batch. It is kept between events, so that it keeps its place in line.
    reserving: Option<BoxFuture<'static, Option<OwnedSemaphorePermit>>>,
    /// Whether the first outgoing batch may be written.
    is_admitted: bool,
    /// How many batches were admitted, and how many acknowledged.
    admitted: u64,
    acknowledged: u64,
    /// The room that batches hold, each with the batch's number.
    reserved: VecDeque<(u64, OwnedSemaphorePermit)>,
}

impl StreamQuota {
    /// Waits until a batch may be written. Cancel-safe.
    async fn admit(&mut self, connection: &Connection, bytes: usize) {
        if self.is_admitted {
            return;
        }
        if self.in_flight_bytes_max > 0 {
            let reserve = || {
                Box::pin(connection.in_flight.reserve(bytes, self.in_flight_bytes_max)) as BoxFuture<'_, _>
            };
            let room = self.reserving.get_or_insert_with(reserve).await;
            self.reserved.extend(room.map(|room| (self.admitted, room)));
        }
        (self.reserving, self.is_admitted) = (None, true);
        self.admitted += 1;
    }

    fn on_ack(&mut self) {
        self.reserved.pop_front_if(|(batch, _)| *batch == self.acknowledged);
        self.acknowledged += 1;
    }
}

type OpenStreamFuture = Pin<Box<dyn Future<Output = Result<(ProduceStream, AcceptedStream), Error>> + Send>>;

pub(super) struct Worker {
    pub client: Client,
    pub topic: Arc<str>,
    pub partition: PartitionIndex,
    pub acks: Acks,
    pub delivery_timeout: Duration,
    pub queue: Arc<PartitionQueue>,
    /// Makes the producer look the topic up before its next record.
    pub needs_lookup: Arc<AtomicBool>,
    pub delivered: Arc<DeliveryState>,
    pub ids: Arc<ProducerIds>,
    pub transactional: Option<Arc<TransactionalIdentity>>,
    pub pipeline: Pipeline,
    /// Whether an error that delays records is published for the partition's queue.
    pub is_obstructed: bool,
    /// Decides whether the sticky partitioner should avoid this partition.
    pub health: HealthCheck,
}

enum Event {
    Changed,
    Deadline,
    Opened(Result<Box<(ProduceStream, AcceptedStream)>, Error>),
    /// A whole batch was written.
    Written,
    /// The broker reads no more batches.
    Stopped,
    Received,
    /// Another partition waits for a stream.
    ReleaseRequested(PendingRelease),
    Lost(Error),
    LeaderChanged,
}

/// Whether the topic's metadata can be trusted for the next attempt.
#[derive(Debug, Clone, Default)]
enum MetadataState {
    #[default]
    None,
    /// The last attempt failed, so the leader may have changed.
    Stale,
    /// A stale broker returned the metadata of a deleted topic.
    Deleted(Arc<TopicMetadata>),
}

/// The worker's stream, timer and pending futures.
#[derive(Default)]
struct WorkerIo {
    stream: Option<ProduceStream>,
    opening: Option<OpenStreamFuture>,
    metadata_state: MetadataState,
    watch: LeaderWatch,
    /// Waits until another partition needs the stream.
    release_request: Option<PollOnWake<BoxFuture<'static, PendingRelease>>>,
    alarm: Alarm,
}

/// Checks for a leader change while an acknowledgement is overdue.
#[derive(Default)]
enum LeaderWatch {
    #[default]
    Off,
    StartsAt(Instant),
    Running(BoxFuture<'static, ()>),
}

impl Worker {
    /// Runs until the producer or the topic goes away.
    pub(super) async fn run(mut self) {
        let mut io = WorkerIo::default();
        while !self.queue.is_aborted.load(Ordering::Acquire) {
            self.discard_if_requested(&mut io);
            self.take_batches(&mut io);
            self.publish_load();
            self.watch_leader(&mut io);
            if let Some(deadline) = self.next_deadline() {
                io.alarm.fire_by(deadline);
            }
            // A stream that was opened for records is not released before it has carried some.
            let may_give_up = self.pipeline.has_sent_on_stream() || lock(&self.queue.accumulator).is_empty();
            io.offer_stream(may_give_up);
            let event = io.next_event(&self.queue).await;
            self.apply(event, &mut io);
            self.publish_obstacle();
        }
        let end = if self.pipeline.is_empty() { Action::Finish } else { Action::Abandon };
        self.perform(end, &mut io);
    }

    /// Publishes the partition's load for the sticky partitioner.
    fn publish_load(&mut self) {
        let pipeline = &self.pipeline;
        let has_failed = pipeline.last_failure().is_some();
        let is_opening = pipeline.is_opening();
        let refuses = if has_failed || is_opening {
            let has_records = !pipeline.is_empty() || !lock(&self.queue.accumulator).is_empty();
            let seen = WorkerState { is_opening, is_open: pipeline.is_open(), has_failed, has_records };
            self.health.update(Instant::now(), seen)
        } else {
            self.health = HealthCheck::default();
            false
        };
        self.queue.load.publish(pipeline.pending_batches(), refuses);
    }

    /// Publishes or clears the error that delays records.
    fn publish_obstacle(&mut self) {
        let is_waiting = || !self.pipeline.is_empty() || !lock(&self.queue.accumulator).is_empty();
        let error = self.pipeline.last_failure().filter(|_| is_waiting());
        if error.is_none() && !self.is_obstructed {
            return;
        }
        let mut obstacle = lock(&self.queue.obstacle);
        *obstacle = error.map(|error| Obstacle {
            topic: Arc::clone(&self.topic),
            partition: self.partition,
            error: error.clone(),
            since: obstacle.as_ref().map_or_else(Instant::now, |known| known.since),
        });
        self.is_obstructed = obstacle.is_some();

        let lasting =
            obstacle.as_ref().filter(|obstacle| obstacle.since.elapsed() >= WARNING_INTERVAL).cloned();
        drop(obstacle);
        if let Some(Obstacle { topic, partition, error, .. }) = lasting
            && self.client.warnings().delayed_records.allow(Instant::now()).is_some()
        {
            tracing::warn!(target: RETRIES_TARGET, %topic, %partition, %error, "records cannot be sent; retrying");
        }
    }

    fn apply(&mut self, event: Event, io: &mut WorkerIo) {
        match event {
            Event::Changed | Event::Stopped => {}
            Event::Deadline => self.on_deadline(io),
            Event::Opened(Ok(opened)) => {
                let (stream, established) = *opened;
                let known = Arc::clone(&stream.known);
                io.stream = Some(stream);
                io.watch = LeaderWatch::Off;
                io.release_request = None;
                self.handle(Input::Opened(established), io);
                // The pipeline drops a new stream at once only if it leads to a deleted topic.
                io.metadata_state =
                    if io.stream.is_some() { MetadataState::None } else { MetadataState::Deleted(known) };
                // A notice of a quota arrives with the opening, and must apply to the first batch.
                self.read_responses(io);
            }
            Event::Opened(Err(error)) => {
                self.report_outdated_topic(&error);
                io.metadata_state = MetadataState::Stale;
                self.handle(Input::Refused(error), io);
            }
            Event::Written => self.handle(Input::Written, io),
            Event::Received => {
                io.watch = LeaderWatch::Off;
                self.read_responses(io);
            }
            Event::ReleaseRequested(promise) => {
                if let Some(stream) = &mut io.stream {
                    stream.promise = Some(promise);
                }
                self.handle(Input::ReleaseRequested, io);
            }
            Event::Lost(error) => self.fail_stream(Input::Lost, error, io),
            Event::LeaderChanged => {
                let message = "the partition has another leader now";
                self.fail_stream(Input::Lost, Error::broker(ErrorCode::NotLeader, message), io);
            }
        }
    }

    fn watch_leader(&self, io: &mut WorkerIo) {
        let (Some(stream), true) = (&io.stream, self.pipeline.is_awaiting_ack()) else {
            io.watch = LeaderWatch::Off;
            return;
        };

        let now = Instant::now();
        let start = match io.watch {
            LeaderWatch::Off => now + leadership::FIRST_CHECK_DELAY,
            LeaderWatch::StartsAt(start) => start,
            LeaderWatch::Running(_) => return,
        };
        io.watch = if now < start {
            io.alarm.fire_by(start);
            LeaderWatch::StartsAt(start)
        } else {
            let known = Arc::clone(&stream.known);
            LeaderWatch::Running(Box::pin(leadership::poll_for_leader_change(
                self.client.clone(),
                known,
                self.partition,
            )))
        };
    }

    /// Fails all batches if their transaction is being aborted.
    fn discard_if_requested(&mut self, io: &mut WorkerIo) {
        if self.transactional.is_none() {
            return;
        }
        let Some(request) = lock(&self.queue.accumulator).take_discard_request() else { return };
        self.handle(Input::Discard, io);
        let _ = request.send(());
    }

    /// Takes the batches that may be sent now, and finishes them outside the lock.
    fn take_batches(&mut self, io: &mut WorkerIo) {
        loop {
            let now = Instant::now();
            let taken = {
                let mut accumulator = lock(&self.queue.accumulator);
                if accumulator.is_empty() {
                    return;
                }
                match self.pipeline.wants_batch() {
                    true => accumulator.take(now, self.pipeline.is_idle()),
                    false => None,
                }
            };
            let Some(batch) = taken else { return self.handle(Input::Records, io) };
            let SealedBatch { builder, completer, memory, created_at } = batch;
            let records = builder.len() as u32;
            if let Some(transactional) = &self.transactional {
                let producer = transactional.producer();
                self.pipeline.adopt_identity(producer);
                *lock(&self.queue.last_transaction) = Some(producer);
            }
            match builder.finish_numbered(self.pipeline.next_sequence()) {
                Ok(bytes) => {
                    let bytes = if self.transactional.is_some() { into_transactional(bytes) } else { bytes };
                    let batch = ReadyBatch {
                        bytes,
                        completer,
                        memory,
                        created_at,
                        records,
                        numbered: None,
                        times_sent: 0,
                        is_in_doubt: false,
                        earlier_topics: Vec::new(),
                    };
                    self.handle(Input::Batch(batch), io);
                }
                Err(error) => {
                    self.complete_batch(completer, memory, records, Err(error.into()));
                }
            }
        }
    }

    fn read_responses(&mut self, io: &mut WorkerIo) {
        while let Some(stream) = &mut io.stream {
            match stream.answers.inbox.next_message() {
                Ok(None) => return,
                Ok(Some(Answer::Ack(ack))) => {
                    stream.quota.on_ack();
                    self.handle(Input::Acked(ack), io);
                }
                Ok(Some(Answer::Throttled(Throttled { hold_ms, in_flight_bytes_max }))) => {
                    stream.quota.in_flight_bytes_max = in_flight_bytes_max;
                    if hold_ms > 0 {
                        let until = Instant::now() + Duration::from_millis(hold_ms.into());
                        stream.connection.held_until.extend(until);
                        self.on_held(until);
                    }
                }
                Ok(Some(Answer::Failure(failure))) => {
                    self.fail_stream(Input::Failed, answers::failure_to_error(failure), io);
                }
                Ok(Some(_)) => {
                    let error = stream.connection.protocol_error("it sent an unexpected message");
                    self.fail_stream(Input::Lost, error, io);
                }
                Err(error) => {
                    let error = stream.connection.protocol_error(error);
                    self.fail_stream(Input::Lost, error, io);
                }
            }
        }
    }

    fn fail_stream(&mut self, input: fn(Error) -> Input, error: Error, io: &mut WorkerIo) {
        tracing::debug!(topic = %self.topic, partition = %self.partition, %error, "produce stream failed");
        self.report_outdated_topic(&error);
        io.metadata_state = MetadataState::Stale;
        self.adopt_holds(io);
        self.handle(input(error), io);
    }

    /// Asks for a lookup if the topic's size limit may have been lowered, or it may have been created again with fewer partitions.
    fn report_outdated_topic(&self, error: &Error) {
        let is_outdated = match error {
            Error::NoLeader { .. } => {
                let cached = self.client.metadata().cached_topic(&self.topic);
                cached.is_some_and(|topic| self.partition.0 >= topic.partitions())
            }
            _ => matches!(error.code(), Some(ErrorCode::RecordTooLarge | ErrorCode::UnknownTopic)),
        };
        if is_outdated {
            self.needs_lookup.store(true, Ordering::Release);
        }
    }

    fn on_held(&mut self, until: Instant) {
        self.pipeline.hold_until(until);
        self.delivered.held_until.extend(until);
    }

    /// Adopts the holds of the connection's other streams, behind which this one may wait for room.
    fn adopt_holds(&mut self, io: &WorkerIo) {
        if let Some(until) = io.stream.as_ref().and_then(|stream| stream.connection.held_until.get()) {
            self.on_held(until);
        }
    }

    fn on_deadline(&mut self, io: &mut WorkerIo) {
        self.adopt_holds(io);
        let now = Instant::now();
        let begun_until = now.checked_sub(self.delivery_timeout).filter(|_| !self.pipeline.is_held(now));
        let expired = begun_until.map(|time| lock(&self.queue.accumulator).take_created_until(time));
        self.fail_batches(expired.unwrap_or_default(), &self.pipeline.timeout_error());
        self.handle(Input::Tick, io);
        if self.health.must_probe(Instant::now()) {
            self.handle(Input::Records, io);
        }
    }

    fn next_deadline(&self) -> Option<Instant> {
        let accumulator = lock(&self.queue.accumulator);
        let delivery = accumulator.oldest_record_time().map(|created_at| self.pipeline.expiry(created_at));
        let linger = accumulator.linger_end().filter(|_| self.pipeline.wants_batch());
        let deadlines = [delivery, linger, self.pipeline.deadline(), self.health.deadline()];
        deadlines.into_iter().flatten().min()
    }

    fn handle(&mut self, input: Input, io: &mut WorkerIo) {
        let mut actions = Vec::new();
        self.pipeline.handle(Instant::now(), input, &mut actions);
        if let retried @ 1.. = self.pipeline.take_retried_records() {
            self.delivered.counters.add_retried(retried);
        }
        actions.into_iter().for_each(|action| self.perform(action, io));
    }

    fn perform(&mut self, action: Action, io: &mut WorkerIo) {
        match action {
            Action::Open => io.opening = Some(self.open(io.metadata_state.clone())),
            Action::Write(bytes) => {
                if let Some(stream) = &mut io.stream {
                    stream.outgoing.push_back(bytes);
                }
            }
            Action::Abandon => {
                io.opening = None;
                if let Some(mut stream) = io.stream.take() {
                    stream.send.reset(quinn::VarInt::from_u32(0));
                    stream.answers.stop();
                }
            }
            Action::Finish => {
                if let Some(stream) = io.stream.take() {
                    stream.finish();
                }
            }
            Action::Complete { completer, memory, records, outcome } => {
                self.complete_batch(completer, memory, records, outcome);
            }
            Action::RefuseWaiting(error) => {
                let waiting = lock(&self.queue.accumulator).drain();
                self.fail_batches(waiting, &error);
            }
        }
    }

    /// Counts the batch and frees its memory, then wakes the senders of its records.
    fn complete_batch(&self, completer: Completer, memory: usize, records: u32, outcome: BatchOutcome) {
        let delivered = &self.delivered;
        let records = u64::from(records);
        match &outcome {
            Ok(_) => {
                delivered.counters.add_sent(records);
                delivered.failures.on_delivered(&completer.callers);
            }
            Err(error) => {
                delivered.counters.add_failed(records);
                delivered.failures.on_failed(error, &completer.callers);
                self.warn_of_failure(records, error);
            }
        }
        self.queue.completed_records.fetch_add(records, Ordering::Relaxed);
        delivered.memory.add_permits(memory);
        completer.complete(outcome);
    }

    /// The program may have dropped the records' deliveries, and may never flush.
    fn warn_of_failure(&self, records: u64, error: &SendError) {
        // A dropped producer has its own warning, and a transaction's commit reports its failures.
        if *error == SendError::Closed
            || *error == SendError::Closed.with_unknown_outcome()
            || self.transactional.is_some()
        {
            return;
        }
        if let Some(suppressed) = self.client.warnings().failed_records.allow(Instant::now()) {
            let (topic, partition) = (&self.topic, self.partition);
            tracing::warn!(target: RETRIES_TARGET, %topic, %partition, records, suppressed, %error, "records were not delivered");
        }
    }

    fn fail_batches(&self, batches: Vec<SealedBatch>, error: &SendError) {
        for batch in batches {
            self.complete_batch(
                batch.completer,
                batch.memory,
                batch.builder.len() as u32,
                Err(error.clone()),
            );
        }
    }

    fn open(&self, metadata_state: MetadataState) -> OpenStreamFuture {
        let client = self.client.clone();
        let topic = Arc::clone(&self.topic);
        let partition = self.partition;
        let ids = Arc::clone(&self.ids);
        let transactional = self.transactional.clone();
        let wanted =
            StreamRequest { partition, acks: self.acks, claim: self.pipeline.claim(), transactional };
        let after = client.brokers().config().request_timeout;
        Box::pin(async move {
            let opened = timeout(after, open_stream(client, &ids, &topic, &wanted, metadata_state)).await;
            opened.unwrap_or_else(|_| {
                let address = format!("the leader of \"{topic}\", partition {partition}");
                Err(Error::TimedOut { address, what: "opening a produce stream", after })
            })
        })
    }
}

impl Drop for Worker {
    /// Fails all remaining batches and closes the queue, also on runtime shutdown or a panic.
    fn drop(&mut self) {
        if std::thread::panicking() {
            // A batch that was being processed is in no queue, and must not look delivered to a flush.
            self.delivered.failures.on_failed(&SendError::Closed.with_unknown_outcome(), &Callers::default());
        }
        let mut actions = Vec::new();
        self.pipeline.abort(&SendError::Closed, &mut actions);
        for action in actions {
            if let Action::Complete { completer, memory, records, outcome } = action {
                self.complete_batch(completer, memory, records, outcome);
            }
        }
        let waiting = lock(&self.queue.accumulator).close();
        self.fail_batches(waiting, &SendError::Closed);
        *lock(&self.queue.obstacle) = None;
    }
}

impl WorkerIo {
    /// Starts or stops waiting for another partition's request for the stream.
    fn offer_stream(&mut self, may_give_up: bool) {
        let pool = match &self.stream {
            Some(stream) if may_give_up && stream.promise.is_none() => &stream.connection.streams,
            _ => {
                self.release_request = None;
                return;
            }
        };

        // A new wait is the last in line, so that the stream that has been idle longest is released first. That order is only worth
        // its cost when streams are scarce. Until then, the oldest stream is first in line.
        if self.release_request.is_none() || pool.is_exhausted() {
            let pool = Arc::clone(pool);
            self.release_request =
                Some(PollOnWake::new(Box::pin(async move { pool.release_requested().await })));
        }
    }

    async fn next_event(&mut self, queue: &PartitionQueue) -> Event {
        let WorkerIo { stream, opening, watch, release_request, alarm, .. } = self;
        let release_requested = async {
            match release_request {
                Some(request) => request.await,
                None => std::future::pending().await,
            }
        };
        let opened = async {
            match opening {
                Some(opening) => opening.await,
                None => std::future::pending().await,
            }
        };
        let watched = async {
            match watch {
                LeaderWatch::Running(watch) => watch.await,
                LeaderWatch::Off | LeaderWatch::StartsAt(_) => std::future::pending().await,
            }
        };
        let exchanged = async {
            match stream {
                Some(stream) => stream.write_and_read().await,
                None => std::future::pending().await,
            }
        };
        let event = tokio::select! {
            // Each branch is ready at most a few times per batch. A received ack wins over a deadline.
            biased;
            () = queue.changed.notified() => Event::Changed,
            event = exchanged => event,
            opened = opened => Event::Opened(opened.map(Box::new)),
            promise = release_requested => Event::ReleaseRequested(promise),
            () = alarm.wait_until_fired() => Event::Deadline,
            () = watched => Event::LeaderChanged,
        };
        match event {
            Event::Opened(_) => self.opening = None,
            Event::ReleaseRequested(_) => self.release_request = None,
            Event::LeaderChanged => self.watch = LeaderWatch::Off,
            _ => {}
        }
        event
    }
}

impl ProduceStream {
    /// Closes the stream. Frees the permit only after the broker has closed its side too.
    fn finish(self) {
        let ProduceStream { mut send, mut answers, permit, promise, .. } = self;
        send.finish();
        tokio::spawn(async move {
            let ended = async { while answers.fill().await.is_ok_and(|more| more) {} };
            let _ = timeout(STREAM_FINISH_TIMEOUT, ended).await;
            drop((permit, promise));
        });
    }

    /// Writes pending batches and reads responses, until there is an event to return. Cancel-safe.
    async fn write_and_read(&mut self) -> Event {
        let ProduceStream { connection, send, answers, outgoing, quota, .. } = self;
        let write = async {
            let Some(batch) = outgoing.front_mut() else { return std::future::pending().await };
            quota.admit(connection, batch.len()).await;
            while let Some(piece) = quire_transport::pieces(batch.clone()).next() {
                batch.advance(send.write_chunks(&mut [piece]).await?.bytes);
            }
            Ok(())
        };
        tokio::select! {
            // After a close, writes fail at once, but earlier acknowledgements can still be read.
            biased;
            received = answers.fill() => match received {
                Ok(true) => Event::Received,
                Ok(false) => Event::Lost(connection.stream_lost_error("the broker ended the stream")),
                Err(error) => Event::Lost(connection.stream_lost_error(error)),
            },
            written = write => match written {
                Ok(()) => {
                    outgoing.pop_front();
                    quota.is_admitted = false;
                    Event::Written
                }
                // The broker stopped reading, and sends the reason on its side of the stream.
                Err(quinn::WriteError::Stopped(_)) => {
                    outgoing.clear();
                    Event::Stopped
                }
                Err(error) => Event::Lost(connection.stream_lost_error(error)),
            },
        }
    }
}

fn into_transactional(batch: Bytes) -> Bytes {
    let mut batch = BytesMut::from(batch);
    batch::mark_transactional(&mut batch);
    batch.freeze()
}

struct StreamRequest {
    partition: PartitionIndex,
    acks: Acks,
    /// The producer id and epoch to open the stream with; `None` without idempotence.
    claim: Option<ProducerClaim>,
    /// Replaces the claim if the batches belong to transactions.
    transactional: Option<Arc<TransactionalIdentity>>,
}

async fn open_stream(
    client: Client,
    ids: &ProducerIds,
    topic: &str,
    wanted: &StreamRequest,
    metadata_state: MetadataState,
) -> Result<(ProduceStream, AcceptedStream), Error> {
    let metadata = client.metadata();
    let mut known = match &metadata_state {
        MetadataState::Deleted(left) => metadata.look_up_recreated(left, wanted.partition).await?,
        MetadataState::None | MetadataState::Stale => metadata.topic(topic).await?,
    };
    if matches!(metadata_state, MetadataState::Stale) {
        known = metadata.refresh_from_others(&known, known.leadership(wanted.partition)).await?;
    }
    let producer = match (&wanted.transactional, wanted.claim) {
        (Some(transactional), _) => Some(transactional.producer()),
        (None, Some(claim)) => {
            let id = ids.id(client.brokers(), claim).await?;
            Some(ProducerIdentity { id, epoch: claim.epoch })
        }
        (None, None) => None,
    };
    loop {
        // A leader that was killed does not respond, and another may lead meanwhile.
        let moved = leadership::watch_leader_change(client.clone(), Arc::clone(&known), wanted.partition);
        tokio::select! {
            opened = open_at_leader(&client, Arc::clone(&known), wanted, producer) => return opened,
            () = moved => known = metadata.topic(topic).await?,
        }
    }
}

async fn open_at_leader(
    client: &Client,
    known: Arc<TopicMetadata>,
    wanted: &StreamRequest,
    producer: Option<ProducerIdentity>,
) -> Result<(ProduceStream, AcceptedStream), Error> {
    let StreamRequest { partition, acks, .. } = *wanted;
    let connection = client.metadata().leader(&known, partition).await?;
    let permit = connection.streams.acquire_for_produce().await;
    let leader_epoch = known.leadership(partition).map(|leadership| leadership.epoch).unwrap_or_default();
    let header = ProduceHeader { partition: known.partition(partition), leader_epoch, acks, producer };
    let bytes = match &wanted.transactional {
        Some(transactional) => TransactionHeader::encode_opening(&header, transactional.id()),
        None => {
            let mut bytes = header.prefix().to_vec();
            header.encode(&mut bytes);
            bytes
        }
    };
    match answers::open(&connection, &bytes).await? {
        Ok((send, answers, opened)) => {
            let outgoing = VecDeque::new();
            let established =
                AcceptedStream { opened, topic: known.id, producer: producer.map(|producer| producer.id) };
            let stream = ProduceStream {
                connection,
                send,
                answers,
                outgoing,
                permit,
                known,
                promise: None,
                quota: StreamQuota::default(),
            };
            Ok((stream, established))
        }
        Err(Refused::Failure(failure)) => Err(answers::failure_to_error(failure)),
        Err(Refused::Diverging(_)) => {
            Err(connection.protocol_error("it sent a message of another kind of stream"))
        }
    }
}
