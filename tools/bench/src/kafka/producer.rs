//! A producer over Kafka's protocol. Like Java's producer it is idempotent, and has up to five requests in flight to each leader.
//!
//! ```text
//!   enqueue ─► a partition's batches:  │ sent │ sent │ full │ open │  ─► its leader's task ─► Produce requests
//! ```
//! A batch stays in its queue until it is acknowledged, so that it can be sent again. After a final error all records fail.

use std::collections::VecDeque;
use std::pin::{Pin, pin};
use std::sync::{Arc, Mutex, OnceLock};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures_util::task::AtomicWaker;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::{InitProducerIdRequest, ProduceRequest, ProduceResponse};
use quire_client::{Acks, Compression, PartitionIndex, Record};
use quire_command::time;
use quire_kafka::Progress;
use quire_protocol::batch::{BatchBuilder, ProducerIdentity};
use quire_protocol::ids::{ProducerEpoch, ProducerId, Sequence};
use quire_protocol::key_hash::KeyHash;
use quire_protocol::sync::lock;
use quire_protocol::{Timestamp, limits};
use tokio::sync::Notify;
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{Instant, sleep_until};

use super::{KafkaCluster, KafkaError, Leader, RETRY_TIME_MAX, Retries, by_topic, check, index_of, retry};
use crate::load::layout::Topics;
use crate::measure::BatchTotals;

/// A broker remembers this many batches of a producer in each partition.
const REQUESTS_IN_FLIGHT_MAX: usize = 5;
/// A request takes no further batch once it has this many bytes. Kafka handles one request of a connection at a time, so a request
/// with few partitions would replicate only those.
const REQUEST_BYTES: usize = 8 * 1024 * 1024;

/// How a [`KafkaProducer`] forms and sends its batches.
#[derive(Debug, Clone, Copy)]
pub struct ProducerOptions {
    /// How long a batch waits for more records.
    pub linger: Duration,
    /// The largest batch of several records (bytes before compression).
    pub batch_bytes: usize,
    /// The compression of batches.
    pub compression: Compression,
    /// The producer's `acks`. Kafka allows idempotence only with [`Acks::All`].
    pub acks: Acks,
}

/// A producer with its own connections. Dropping it closes them.
#[derive(Debug)]
pub struct KafkaProducer {
    shared: Arc<Shared>,
    sender: JoinHandle<()>,
}

/// The future result of a record. Only one record of a batch may be awaited at a time.
#[derive(Debug)]
pub struct KafkaDelivery(Arc<BatchOutcome>);

#[derive(Debug)]
struct Shared {
    cluster: Arc<KafkaCluster>,
    topics: Topics,
    options: ProducerOptions,
    identity: Option<ProducerIdentity>,
    queues: Mutex<Queues>,
    encoded: Mutex<BatchTotals>,
    /// Signals free memory, or a failure.
    room: Notify,
}

#[derive(Debug, Default)]
struct Queues {
    /// By the number of the partition.
    lanes: Vec<Lane>,
    /// One for each leader.
    routes: Vec<Route>,
    /// For each topic, the partition that takes the records without a key.
    sticky: Vec<u32>,
    buffered_bytes: usize,
    acknowledged_batches: u64,
    failure: Option<KafkaError>,
}

#[derive(Debug, Default)]
struct Lane {
    batches: VecDeque<Batch>,
    /// How many of the first batches are in flight.
    sent: usize,
    next_sequence: u32,
    route: usize,
    /// The size of the last batch, which is allocated for the next.
    last_len: usize,
}

#[derive(Debug, Default)]
struct Route {
    /// The leader's partitions that have unsent batches, each once.
    waiting: VecDeque<u32>,
    wake: Arc<Notify>,
}

#[derive(Debug)]
struct Batch {
    /// `None` once the batch was sent.
    builder: Option<BatchBuilder>,
    opened_at: Instant,
    timestamp: Timestamp,
    /// The bytes of the batch that count against the producer's memory.
    len: usize,
    outcome: Arc<BatchOutcome>,
}

#[derive(Debug, Default)]
struct BatchOutcome {
    /// The batch as it was first sent.
    encoded: OnceLock<Bytes>,
    result: OnceLock<Result<(), KafkaError>>,
    waker: AtomicWaker,
}

/// A batch for the next request. It is encoded outside the lock, because compression takes long.
struct DueBatch {
    lane: u32,
    unencoded: Option<(BatchBuilder, Sequence)>,
    outcome: Arc<BatchOutcome>,
}

impl KafkaProducer {
    /// Connects to the leaders of the topics with these numbers.
    ///
    /// # Errors
    /// If a broker cannot be reached, or refuses a producer id.
    pub async fn connect(
        cluster: Arc<KafkaCluster>,
        topics: Topics,
        own_topics: &[u32],
        options: ProducerOptions,
    ) -> Result<KafkaProducer, KafkaError> {
        let lanes_of =
            |&topic: &u32| topics.lane(topic, PartitionIndex(0))..topics.lane(topic + 1, PartitionIndex(0));
        let lanes = Vec::from_iter(own_topics.iter().flat_map(lanes_of));
        let identity = match options.acks {
            Acks::All => Some(retry(|| init_producer_id(&cluster)).await?),
            _ => None,
        };
        let leaders = retry(|| cluster.connect_to_leaders(&topics, &lanes)).await?;

        let mut queues = Queues { sticky: vec![0; topics.names.len()], ..Queues::default() };
        queues.lanes.resize_with(topics.lanes(), Lane::default);
        queues.assign(&leaders);
        let shared = Arc::new(Shared {
            cluster,
            topics,
            options,
            identity,
            queues: Mutex::new(queues),
            encoded: Mutex::default(),
            room: Notify::new(),
        });
        let sending = Arc::clone(&shared);
        let sender = tokio::spawn(async move {
            let Err(error) = sending.run(leaders, &lanes).await;
            sending.fail(&error);
        });
        Ok(KafkaProducer { shared, sender })
    }

    /// Returns the totals of the batches that were sent. A batch that was sent again counts once.
    pub fn encoded_batches(&self) -> BatchTotals {
        *lock(&self.shared.encoded)
    }

    /// Waits for memory, and adds a record to a batch of the topic with this number. Returns the number of its partition.
    ///
    /// # Errors
    /// If the producer has failed, or the record is too large.
    pub async fn enqueue(&self, topic: u32, record: Record) -> Result<(u32, KafkaDelivery), KafkaError> {
        loop {
            if let Some(enqueued) = self.shared.try_enqueue(topic, &record)? {
                return Ok(enqueued);
            }
            self.shared.room.notified().await;
        }
    }
}

impl Drop for KafkaProducer {
    fn drop(&mut self) {
        self.sender.abort();
    }
}

async fn init_producer_id(cluster: &KafkaCluster) -> Result<ProducerIdentity, KafkaError> {
    let request = InitProducerIdRequest::default().with_transactional_id(None);
    let response = cluster.connect_to_any().await?.call(request).await?;
    check(response.error_code, "InitProducerId")?;
    Ok(ProducerIdentity {
        id: ProducerId(response.producer_id.0 as u64),
        epoch: ProducerEpoch(response.producer_epoch as u16),
    })
}

impl Shared {
    /// Returns `None` if the producer's memory is full.
    fn try_enqueue(&self, topic: u32, record: &Record) -> Result<Option<(u32, KafkaDelivery)>, KafkaError> {
        let len = BatchBuilder::record_len_max(record);
        let queues = &mut *lock(&self.queues);
        if let Some(failure) = &queues.failure {
            return Err(failure.clone());
        }
        if queues.buffered_bytes + len > limits::PRODUCER_MEMORY_BYTES_DEFAULT {
            return Ok(None);
        }

        let lane_of = |partition| self.topics.lane(topic, PartitionIndex(partition));
        let has_room = |lane: &Lane| lane.has_room_for(len, self.options.batch_bytes);
        let sticky = &mut queues.sticky[topic as usize];
        let number = match &record.key {
            Some(key) => lane_of(KeyHash::Murmur2.partition(key, self.topics.partitions).0),
            None if has_room(&queues.lanes[lane_of(*sticky) as usize]) => lane_of(*sticky),
            None => {
                *sticky = (*sticky + 1) % self.topics.partitions;
                lane_of(*sticky)
            }
        };

        let lane = &mut queues.lanes[number as usize];
        if !has_room(lane) {
            let route = &mut queues.routes[lane.route];
            if lane.sent == lane.batches.len() {
                route.waiting.push_back(number);
            }
            route.wake.notify_one();
            lane.open_batch(self.options.compression);
        }
        let batch = lane.batches.back_mut().expect("a batch is open");
        batch
            .builder
            .as_mut()
            .expect("it is open")
            .push(record, batch.timestamp)
            .map_err(KafkaError::fatal)?;
        batch.len += len;
        queues.buffered_bytes += len;
        Ok(Some((number, KafkaDelivery(Arc::clone(&batch.outcome)))))
    }

    /// Sends batches until an error is final.
    async fn run(
        self: &Arc<Self>,
        mut leaders: Vec<Leader>,
        lanes: &[u32],
    ) -> Result<std::convert::Infallible, KafkaError> {
        let mut retries = Retries::default();
        loop {
            let before = lock(&self.queues).acknowledged_batches;
            let mut tasks = JoinSet::new();
            for (route, leader) in leaders.into_iter().enumerate() {
                tasks.spawn(Arc::clone(self).send_to(route, leader));
            }
            let Err(error) =
                tasks.join_next().await.expect("a partition has a leader").map_err(KafkaError::fatal)?;
            tasks.shutdown().await;

            if lock(&self.queues).acknowledged_batches > before {
                retries = Retries::default();
            }
            retries.pause_after(error).await?;
            leaders = retry(|| self.cluster.connect_to_leaders(&self.topics, lanes)).await?;
            lock(&self.queues).assign(&leaders);
        }
    }

    /// Sends the batches of one leader's partitions, until an error.
    async fn send_to(
        self: Arc<Self>,
        route: usize,
        leader: Leader,
    ) -> Result<std::convert::Infallible, KafkaError> {
        let mut client = leader.client;
        let version = client.version::<ProduceRequest>()?;
        let wake = Arc::clone(&lock(&self.queues).routes[route].wake);
        // The partitions of each request.
        let mut in_flight = VecDeque::<Vec<u32>>::new();
        // The time by which the next response must begin, while one is awaited.
        let mut response_due = Instant::now();
        let mut timer = pin!(sleep_until(response_due));
        loop {
            // As in Java's producer, batches keep filling until the socket has taken the previous request.
            let may_send = !client.is_writing()
                && (in_flight.is_empty()
                    || in_flight.len() < REQUESTS_IN_FLIGHT_MAX && !client.is_renewal_due());
            let (batches, lingers_until) = if may_send { self.take_due(route) } else { Default::default() };
            if !batches.is_empty() {
                let lanes = Vec::from_iter(batches.iter().map(|batch| batch.lane));
                let request = self.encode(batches)?;
                if self.options.acks == Acks::None {
                    client.send_unanswered(&request, version).await?;
                    self.acknowledge(&lanes);
                    continue;
                }
                client.submit(&request, version).await?;
                if in_flight.is_empty() {
                    response_due = Instant::now() + RETRY_TIME_MAX;
                }
                in_flight.push_back(lanes);
                continue;
            }

            let is_waiting = !in_flight.is_empty() || client.is_writing();
            let deadline = lingers_until.into_iter().chain(is_waiting.then_some(response_due)).min();
            if let Some(deadline) = deadline.filter(|deadline| *deadline != timer.deadline()) {
                timer.as_mut().reset(deadline);
            }
            tokio::select! {
                biased;
                progress = client.advance(), if is_waiting => {
                    if progress? == Progress::ResponseBegan {
                        let response = client.next_response::<ProduceRequest>(version).await?;
                        let lanes = in_flight.pop_front().ok_or_else(|| KafkaError::fatal("a broker has responded to no request"))?;
                        self.check_response(&response, lanes.len())?;
                        self.acknowledge(&lanes);
                        // Kafka reads nothing from a connection while it throttles it.
                        let pause = Duration::from_millis(response.throttle_time_ms.max(0) as u64);
                        response_due = Instant::now() + pause + RETRY_TIME_MAX;
                    }
                }
                () = wake.notified(), if may_send => {}
                () = &mut timer, if deadline.is_some() => {
                    if is_waiting && deadline == Some(response_due) {
                        return Err(KafkaError::fatal(format!("a broker has not responded in {} s", RETRY_TIME_MAX.as_secs())));
                    }
                }
            }
        }
    }

    /// Takes the next batch of each partition that is due. Also returns when the first of the others is due.
    fn take_due(&self, route: usize) -> (Vec<DueBatch>, Option<Instant>) {
        let now = Instant::now();
        let Queues { lanes, routes, .. } = &mut *lock(&self.queues);
        let waiting = &mut routes[route].waiting;
        let mut due = Vec::new();
        let mut bytes = 0;
        let mut lingers_until = None::<Instant>;
        for _ in 0..waiting.len() {
            let Some(number) = waiting.pop_front_if(|_| bytes < REQUEST_BYTES) else { break };
            let lane = &mut lanes[number as usize];
            let batch = &lane.batches[lane.sent];
            let due_at = batch.opened_at + self.options.linger;
            if due_at <= now || lane.sent + 1 < lane.batches.len() {
                bytes += batch.len;
                due.push(lane.take_next(number));
            } else {
                lingers_until = Some(lingers_until.map_or(due_at, |earlier| earlier.min(due_at)));
            }
            if lane.sent < lane.batches.len() {
                waiting.push_back(number);
            }
        }
        (due, lingers_until)
    }

    fn encode(&self, batches: Vec<DueBatch>) -> Result<ProduceRequest, KafkaError> {
        let mut partitions = Vec::with_capacity(batches.len());
        for DueBatch { lane, unencoded, outcome } in batches {
            if let Some((builder, sequence)) = unencoded {
                let numbering = self.identity.map(|identity| (identity, sequence));
                let records = builder.len() as u64;
                let encoded = builder.finish_numbered(numbering).map_err(KafkaError::fatal)?;
                let totals = &mut *lock(&self.encoded);
                totals.records += records;
                totals.bytes += encoded.len() as u64;
                outcome.encoded.set(encoded).expect("a batch is encoded once");
            }
            let partition = PartitionProduceData::default().with_index(index_of(&self.topics, lane));
            partitions.push((lane, partition.with_records(outcome.encoded.get().cloned())));
        }

        let topics = by_topic(&self.topics, partitions, |name, partitions| {
            TopicProduceData::default().with_name(name).with_partition_data(partitions)
        });
        let acks = match self.options.acks {
            Acks::All => -1,
            Acks::Leader => 1,
            Acks::None => 0,
        };
        Ok(ProduceRequest::default()
            .with_acks(acks)
            .with_timeout_ms(RETRY_TIME_MAX.as_millis() as i32)
            .with_topic_data(topics))
    }

    fn check_response(&self, response: &ProduceResponse, batches: usize) -> Result<(), KafkaError> {
        self.cluster.note_throttle_time(response.throttle_time_ms);
        let mut results = 0;
        for topic in &response.responses {
            results += topic.partition_responses.len();
            // A duplicate was appended when it was first sent.
            let codes = topic.partition_responses.iter().map(|partition| partition.error_code);
            codes
                .filter(|code| *code != ResponseError::DuplicateSequenceNumber.code())
                .try_for_each(|code| check(code, &topic.name))?;
        }
        match results == batches {
            true => Ok(()),
            false => {
                Err(KafkaError::fatal(format!("a broker has responded to {results} of {batches} batches")))
            }
        }
    }

    /// Completes the oldest batch of each of these partitions.
    fn acknowledge(&self, lanes: &[u32]) {
        let queues = &mut *lock(&self.queues);
        for &number in lanes {
            let lane = &mut queues.lanes[number as usize];
            let batch = lane.batches.pop_front().expect("it was sent");
            lane.sent -= 1;
            queues.buffered_bytes -= batch.len;
            queues.acknowledged_batches += 1;
            batch.outcome.complete(Ok(()));
        }
        self.room.notify_one();
    }

    fn fail(&self, error: &KafkaError) {
        let queues = &mut *lock(&self.queues);
        queues.failure = Some(error.clone());
        for batch in queues.lanes.iter_mut().flat_map(|lane| lane.batches.drain(..)) {
            batch.outcome.complete(Err(error.clone()));
        }
        self.room.notify_one();
    }
}

impl Queues {
    /// Gives each partition to its leader's task, which sends all its batches again.
    fn assign(&mut self, leaders: &[Leader]) {
        self.routes.clear();
        for leader in leaders {
            let mut route = Route::default();
            for &number in &leader.lanes {
                let lane = &mut self.lanes[number as usize];
                lane.route = self.routes.len();
                lane.sent = 0;
                route.waiting.extend((!lane.batches.is_empty()).then_some(number));
            }
            self.routes.push(route);
        }
    }
}

impl Lane {
    fn has_room_for(&self, len: usize, batch_bytes: usize) -> bool {
        let open = self.batches.back().and_then(|batch| batch.builder.as_ref());
        open.is_some_and(|open| {
            open.encoded_len() + len <= batch_bytes && open.len() < limits::BATCH_RECORDS_MAX
        })
    }

    fn open_batch(&mut self, compression: Compression) {
        let builder = Some(BatchBuilder::with_capacity(compression, self.last_len));
        self.batches.push_back(Batch {
            builder,
            opened_at: Instant::now(),
            timestamp: time::now(),
            len: 0,
            outcome: Arc::default(),
        });
    }

    /// Marks the first unsent batch as sent. It gets its sequence numbers when it is first sent.
    fn take_next(&mut self, lane: u32) -> DueBatch {
        let batch = &mut self.batches[self.sent];
        self.sent += 1;
        self.last_len = batch.len + quire_protocol::batch::HEADER_LEN;
        let unencoded = batch.builder.take().map(|builder| {
            let first = Sequence(self.next_sequence);
            // Kafka's sequence numbers wrap at 2³¹.
            self.next_sequence = (self.next_sequence + builder.len() as u32) & i32::MAX as u32;
            (builder, first)
        });
        DueBatch { lane, unencoded, outcome: Arc::clone(&batch.outcome) }
    }
}

impl BatchOutcome {
    fn complete(&self, result: Result<(), KafkaError>) {
        self.result.set(result).expect("a batch completes once");
        self.waker.wake();
    }
}

impl Future for KafkaDelivery {
    type Output = Result<(), KafkaError>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        if self.0.result.get().is_none() {
            self.0.waker.register(context.waker());
        }
        self.0.result.get().cloned().map_or(Poll::Pending, Poll::Ready)
    }
}
