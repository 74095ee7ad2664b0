//! Appends copies only if no other replay has appended them since the search for earlier copies.
//!
//! This is optimistic concurrency control. Each batch has the condition that its partition ends where this run has read up to:
//!
//! ```text
//!   drop the records that have copies ──► append at the known end ──► done
//!                  ▲                               │ conflict
//!                  └──── read the new records ◄────┘
//! ```
//! So the leader decides which of two runs copies a record, provided that both choose the same partition for it.
//!
//! Other producers can keep the condition from ever holding, and so can a replay of another window. After too many conflicts, a batch
//! goes without the condition. The run then reads the records before that batch. If it finds copies of the same originals there, it
//! reports them and stops, because both runs would go on repeating each other.

use std::collections::{HashMap, HashSet, VecDeque};
use std::sync::Arc;

use quire_base::tasks::spawn;
use quire_client::{
    Client, Condition, ConsumeError, Error, ErrorCode, IsolationLevel, Offset, PartitionIndex, Producer,
    Record, SendError, SendIfError,
};
use quire_protocol::batch::BatchBuilder;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};

use super::copied::{CopiedRecords, Origin, Search, origin_in};

/// Consecutive conflicts in a partition where no other replay of the source has written since the search.
const CONFLICTS_MAX: u32 = 4;
/// The same beside another replay. The limit is higher, because that replay may be about to copy the batch's records.
const CONFLICTS_BESIDE_REPLAY_MAX: u32 = 32;
/// The records that wait for their appends, in all partitions. This also bounds the queues.
const QUEUED_BYTES_MAX: usize = 32 << 20;

/// The outcome of a record that the destination has now.
#[derive(Debug, Clone, Copy)]
pub(super) enum Arrival {
    Appended {
        partition: PartitionIndex,
        offset: Offset,
        /// Whether the partition has another run's copies before this one.
        follows_other_copies: bool,
        /// Whether one of those copies has the same original.
        is_repeat: bool,
    },
    /// Another run has copied the record.
    CopiedMeanwhile,
}

pub(super) type Outcome = Result<Arrival, SendError>;

/// Queues records for one task in each partition of the destination.
pub(super) struct ConditionalWriter {
    client: Client,
    topic: String,
    search: Search,
    batch_bytes_max: usize,
    memory: Arc<Semaphore>,
    queues: HashMap<PartitionIndex, mpsc::UnboundedSender<QueuedCopy>>,
}

struct QueuedCopy {
    record: Record,
    origin: Origin,
    /// Each compression has its own producer.
    producer: Arc<Producer>,
    memory: OwnedSemaphorePermit,
    outcome: oneshot::Sender<Outcome>,
}

struct PartitionWriter {
    client: Client,
    topic: String,
    source: String,
    partition: PartitionIndex,
    batch_bytes_max: usize,
    /// This run has read or written every record from the search's end up to this offset, exclusive.
    end: Offset,
    /// The copies that other runs have appended since the search.
    others: CopiedRecords,
}

impl ConditionalWriter {
    pub(super) fn new(client: &Client, topic: &str, search: Search, message_bytes_max: usize) -> Self {
        ConditionalWriter {
            client: client.clone(),
            topic: topic.to_owned(),
            search,
            // The other half is room for the batch's header, and for data that compression enlarges.
            batch_bytes_max: message_bytes_max / 2,
            memory: Arc::new(Semaphore::new(QUEUED_BYTES_MAX)),
            queues: HashMap::new(),
        }
    }

    /// Queues the record once there is room. Dropping the result withdraws the record, unless it is in flight.
    pub(super) async fn enqueue(
        &mut self,
        producer: Arc<Producer>,
        partition: PartitionIndex,
        origin: Origin,
        record: Record,
    ) -> oneshot::Receiver<Outcome> {
        let bytes = BatchBuilder::record_len_max(&record).min(QUEUED_BYTES_MAX) as u32;
        let memory = Arc::clone(&self.memory).acquire_many_owned(bytes).await.expect("it is never closed");

        let queue = self.queues.entry(partition).or_insert_with(|| {
            let writer = PartitionWriter {
                client: self.client.clone(),
                topic: self.topic.clone(),
                source: self.search.source.clone(),
                partition,
                batch_bytes_max: self.batch_bytes_max,
                end: self.search.ends.get(&partition).copied().unwrap_or_default(),
                others: CopiedRecords::none(self.search.is_compacted),
            };
            let (queue, queued) = mpsc::unbounded_channel();
            spawn(writer.run(queued));
            queue
        });
        let (outcome, receiver) = oneshot::channel();
        // If the task has ended, the receiver reports that.
        drop(queue.send(QueuedCopy { record, origin, producer, memory, outcome }));
        receiver
    }
}

impl PartitionWriter {
    async fn run(mut self, mut queued: mpsc::UnboundedReceiver<QueuedCopy>) {
        let mut waiting = VecDeque::new();
        let mut failure: Option<SendError> = None;
        loop {
            if waiting.is_empty() {
                let Some(next) = queued.recv().await else { return };
                waiting.push_back(next);
            }
            waiting.extend(std::iter::from_fn(|| queued.try_recv().ok()));
            let count = self.count_next_batch(&waiting);
            let mut batch = Vec::from_iter(waiting.drain(..count).filter(|copy| !copy.outcome.is_closed()));

            let appended = match &failure {
                Some(error) => Err(error.clone()),
                None => self.append(&mut batch).await,
            };
            let Err(error) = appended else { continue };
            batch.into_iter().for_each(|copy| copy.finish(Err(error.clone())));
            // In an outage, each later batch would wait for a timeout of its own. A large record returns in a smaller form.
            if !is_too_large(&error) {
                failure = Some(error);
            }
        }
    }

    fn count_next_batch(&self, waiting: &VecDeque<QueuedCopy>) -> usize {
        let mut bytes = 0;
        let fitting = waiting.iter().take_while(|copy| {
            bytes += copy.memory.num_permits();
            bytes <= self.batch_bytes_max && Arc::ptr_eq(&copy.producer, &waiting[0].producer)
        });
        fitting.count().max(1)
    }

    /// Finishes every record of the batch. After an error, the batch has the unfinished records, and no later batch may follow.
    async fn append(&mut self, batch: &mut Vec<QueuedCopy>) -> Result<(), SendError> {
        let mut conflicts = 0;
        let (offsets, repeats) = loop {
            for copy in batch.extract_if(.., |copy| self.others.has(copy.origin, copy.record.key.as_deref()))
            {
                copy.finish(Ok(Arrival::CopiedMeanwhile));
                conflicts = 0;
            }
            let Some(first) = batch.first() else { return Ok(()) };
            let conflicts_max =
                if self.others.is_empty() { CONFLICTS_MAX } else { CONFLICTS_BESIDE_REPLAY_MAX };
            if conflicts >= conflicts_max {
                break self.append_unconditionally(batch).await?;
            }

            let records = Vec::from_iter(batch.iter().map(|copy| copy.record.clone()));
            let condition = Condition::end_offset(self.partition, self.end);
            match first.producer.send_if(&self.topic, records, condition).await {
                Ok(last) => {
                    self.end = Offset(last.offset.0 + 1);
                    let start = self.end.0.saturating_sub(batch.len() as u64);
                    break (Vec::from_iter((start..self.end.0).map(Offset)), HashSet::new());
                }
                Err(SendIfError::Conflict { current, .. }) => {
                    self.read_until(current.unwrap_or_default(), &[]).await?;
                    conflicts += 1;
                }
                Err(SendIfError::Send(error) | SendIfError::OutcomeUnknown { cause: error, .. }) => {
                    return Err(error);
                }
                Err(error) => return Err(Error::InvalidRequest(error.to_string()).into()),
            }
        };

        let follows_other_copies = !self.others.is_empty();
        let has_repeats = batch.iter().any(|copy| repeats.contains(&copy.origin));
        for (copy, offset) in batch.drain(..).zip(offsets) {
            let is_repeat = repeats.contains(&copy.origin);
            copy.finish(Ok(Arrival::Appended {
                partition: self.partition,
                offset,
                follows_other_copies,
                is_repeat,
            }));
        }
        if has_repeats {
            let why = "another replay copies the same records while other producers write: let that replay end first";
            return Err(Error::InvalidRequest(why.to_owned()).into());
        }
        Ok(())
    }

    /// Returns the offset of each record, and the originals of the copies that other runs have appended just before.
    async fn append_unconditionally(
        &mut self,
        batch: &[QueuedCopy],
    ) -> Result<(Vec<Offset>, HashSet<Origin>), SendError> {
        let mut deliveries = Vec::new();
        for copy in batch {
            deliveries
                .push(copy.producer.enqueue_to(&self.topic, self.partition, copy.record.clone()).await?);
        }
        let mut offsets = Vec::new();
        for delivery in deliveries {
            offsets.push(delivery.await?.offset);
        }

        let end = offsets.last().map_or(self.end, |last| Offset(last.0 + 1));
        let copies = self.read_until(end, &offsets).await?;
        Ok((offsets, copies))
    }

    /// Reads up to `end`, and returns the originals of the other runs' copies. `own` has this run's offsets, in order.
    async fn read_until(&mut self, end: Offset, own: &[Offset]) -> Result<HashSet<Origin>, SendError> {
        let start = std::mem::replace(&mut self.end, end);
        let mut origins = HashSet::new();
        if start >= end {
            return Ok(origins);
        }

        let consumer = self.client.consumer().topic(&self.topic).partitions([self.partition]);
        let consumer = consumer.start_offsets([(self.partition, start)]).end_offsets([(self.partition, end)]);
        let consumer = consumer.isolation_level(IsolationLevel::ReadUncommitted);
        let mut consumer = consumer.build().await.map_err(read_error)?;
        // A copy that retention has deleted is no copy any more.
        while let Some(error) = consumer.take_start_error() {
            consumer.recover(error).map_err(read_error)?;
        }
        while let Some(record) = consumer.try_next().await.map_err(read_error)? {
            if own.binary_search(&record.offset).is_err() {
                origins.extend(origin_in(&self.source, &record));
                self.others.add(&record, &self.source);
            }
        }
        Ok(origins)
    }
}

impl QueuedCopy {
    fn finish(self, outcome: Outcome) {
        drop(self.outcome.send(outcome));
    }
}

pub(super) fn is_too_large(error: &SendError) -> bool {
    match error {
        SendError::RecordTooLarge { .. } | SendError::TooManyHeaders { .. } => true,
        SendError::Broker(error) => error.code() == Some(ErrorCode::RecordTooLarge),
        _ => false,
    }
}

fn read_error(error: ConsumeError) -> SendError {
    Error::from(error).into()
}
