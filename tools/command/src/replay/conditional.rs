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
//! That choice depends on the partition count, so the count is part of the condition: a leader refuses a run that began before a growth.
//! A run that begins afterwards has every leader confirm the new count before it searches, and so finds all copies by the old count.
//!
//! Other producers can keep the condition from ever holding, and so can a replay of another window. After too many conflicts, a batch
//! goes without the condition. The run then reads the records before that batch. If it finds copies of the same originals there, it
//! reports them and stops, because both runs would go on repeating each other.
//!
//! The append without a condition remains, because each exact alternative needs a key index in the destination, or a permission beyond
//! the two topics.

use std::collections::{HashMap, HashSet, VecDeque};
use std::sync::Arc;

use quire_base::tasks::spawn;
use quire_client::{Error, ErrorCode, Offset, PartitionIndex, Record, SendError};
use quire_protocol::batch::BatchBuilder;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};

use super::copied::{CopiedRecords, Origin, Search, origin_in};
use super::destination::{Attempt, Destination, TopicDestination};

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
    search: Search,
    batch_bytes_max: usize,
    memory: Arc<Semaphore>,
    queues: HashMap<PartitionIndex, mpsc::UnboundedSender<QueuedCopy<TopicDestination>>>,
}

struct QueuedCopy<D> {
    record: Record,
    origin: Origin,
    /// Each compression has its own destination.
    destination: Arc<D>,
    memory: OwnedSemaphorePermit,
    outcome: oneshot::Sender<Outcome>,
}

struct PartitionWriter {
    source: String,
    partition: PartitionIndex,
    batch_bytes_max: usize,
    /// This run has read or written every record from the search's end up to this offset, exclusive.
    end: Offset,
    /// The copies that other runs have appended since the search.
    others: CopiedRecords,
}

impl ConditionalWriter {
    pub(super) fn new(search: Search, message_bytes_max: usize) -> Self {
        ConditionalWriter {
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
        destination: Arc<TopicDestination>,
        partition: PartitionIndex,
        origin: Origin,
        record: Record,
    ) -> oneshot::Receiver<Outcome> {
        let bytes = BatchBuilder::record_len_max(&record).min(QUEUED_BYTES_MAX) as u32;
        let memory = Arc::clone(&self.memory).acquire_many_owned(bytes).await.expect("it is never closed");

        let queue = self.queues.entry(partition).or_insert_with(|| {
            let writer = PartitionWriter {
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
        drop(queue.send(QueuedCopy { record, origin, destination, memory, outcome }));
        receiver
    }
}

impl PartitionWriter {
    async fn run<D: Destination>(mut self, mut queued: mpsc::UnboundedReceiver<QueuedCopy<D>>) {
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

    fn count_next_batch<D>(&self, waiting: &VecDeque<QueuedCopy<D>>) -> usize {
        let mut bytes = 0;
        let fitting = waiting.iter().take_while(|copy| {
            bytes += copy.memory.num_permits();
            bytes <= self.batch_bytes_max && Arc::ptr_eq(&copy.destination, &waiting[0].destination)
        });
        fitting.count().max(1)
    }

    /// Finishes every record of the batch. After an error, the batch has the unfinished records, and no later batch may follow.
    async fn append<D: Destination>(&mut self, batch: &mut Vec<QueuedCopy<D>>) -> Result<(), SendError> {
        let mut conflicts = 0;
        let (offsets, repeats) = loop {
            for copy in batch.extract_if(.., |copy| self.others.has(copy.origin, copy.record.key.as_deref()))
            {
                copy.finish(Ok(Arrival::CopiedMeanwhile));
                conflicts = 0;
            }
            let Some(first) = batch.first() else { return Ok(()) };
            let destination = &*first.destination;
            let records = Vec::from_iter(batch.iter().map(|copy| copy.record.clone()));
            let conflicts_max =
                if self.others.is_empty() { CONFLICTS_MAX } else { CONFLICTS_BESIDE_REPLAY_MAX };
            if conflicts >= conflicts_max {
                break self.append_unconditionally(destination, records).await?;
            }

            match destination.append_at(self.partition, self.end, records).await? {
                Attempt::Appended => {
                    let start = self.end.0;
                    self.end = Offset(start + batch.len() as u64);
                    break (Vec::from_iter((start..self.end.0).map(Offset)), HashSet::new());
                }
                Attempt::Conflict(end) => {
                    self.read_until(destination, end, &[]).await?;
                    conflicts += 1;
                }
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
        destination: &impl Destination,
        records: Vec<Record>,
    ) -> Result<(Vec<Offset>, HashSet<Origin>), SendError> {
        let offsets = destination.append(self.partition, records).await?;

        // A run that began after a growth has its copies in other partitions, where the read below would miss them.
        match destination.confirm_partition_count(self.partition).await {
            Err(SendError::Broker(Error::InvalidRequest(why))) => {
                let why = format!(
                    "{why}; if another replay has started since then, both may have copied the last batch"
                );
                return Err(Error::InvalidRequest(why).into());
            }
            confirmed => confirmed?,
        }

        let end = offsets.last().map_or(self.end, |last| Offset(last.0 + 1));
        let copies = self.read_until(destination, end, &offsets).await?;
        Ok((offsets, copies))
    }

    /// Reads up to `end`, and returns the originals of the other runs' copies. `own` has this run's offsets, in order.
    async fn read_until(
        &mut self,
        destination: &impl Destination,
        end: Offset,
        own: &[Offset],
    ) -> Result<HashSet<Origin>, SendError> {
        let start = std::mem::replace(&mut self.end, end);
        let mut origins = HashSet::new();
        if start >= end {
            return Ok(origins);
        }

        let read = destination.read(self.partition, start..end, |record| {
            if own.binary_search(&record.offset).is_err() {
                origins.extend(origin_in(&self.source, record));
                self.others.add(record, &self.source);
            }
        });
        read.await?;
        Ok(origins)
    }
}

impl<D> QueuedCopy<D> {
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

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::ops::Range;
    use std::sync::Mutex;

    use quire_client::{ConsumedRecord, Timestamp};
    use quire_protocol::sync::lock;

    use super::super::copy::replayed_record;
    use super::*;

    /// A partition in which another producer gets ahead of every conditional append.
    #[derive(Default)]
    struct BusyPartition {
        log: Mutex<Vec<Record>>,
        /// Another run copies these originals just before the first append without a condition.
        racing: Mutex<Vec<u64>>,
        /// Whether the topic grows at that moment.
        grows: bool,
    }

    impl Destination for BusyPartition {
        async fn append_at(
            &self,
            _: PartitionIndex,
            _: Offset,
            _: Vec<Record>,
        ) -> Result<Attempt, SendError> {
            if self.grows && !self.copies().is_empty() {
                return Err(Error::InvalidRequest("more partitions".to_owned()).into());
            }
            let mut log = lock(&self.log);
            log.push(Record::default());
            Ok(Attempt::Conflict(Offset(log.len() as u64)))
        }

        async fn append(&self, _: PartitionIndex, records: Vec<Record>) -> Result<Vec<Offset>, SendError> {
            let mut log = lock(&self.log);
            log.extend(lock(&self.racing).drain(..).map(copy_of));
            let start = log.len() as u64;
            log.extend(records);
            Ok(Vec::from_iter((start..log.len() as u64).map(Offset)))
        }

        async fn read(
            &self,
            _: PartitionIndex,
            offsets: Range<Offset>,
            mut on_record: impl FnMut(&ConsumedRecord),
        ) -> Result<(), SendError> {
            let log = lock(&self.log);
            (offsets.start.0..offsets.end.0)
                .for_each(|offset| on_record(&stored(offset, &log[offset as usize])));
            Ok(())
        }
    }

    impl BusyPartition {
        /// Returns the source offset of each copy.
        fn copies(&self) -> Vec<u64> {
            let log = lock(&self.log);
            Vec::from_iter(log.iter().filter_map(|record| Some(origin_in("t", &stored(0, record))?.offset)))
        }
    }

    fn stored(offset: u64, record: &Record) -> ConsumedRecord {
        ConsumedRecord {
            topic: "t".into(),
            partition: PartitionIndex(0),
            offset: Offset(offset),
            timestamp: Timestamp(1),
            key: None,
            value: None,
            headers: record.headers.clone(),
        }
    }

    fn copy_of(original: u64) -> Record {
        replayed_record(stored(original, &Record::default()), false)
    }

    /// Copies the originals 0 to 3 in two batches. Returns their outcomes, and the partition's copies.
    async fn copy_into(destination: BusyPartition) -> (Vec<Outcome>, Vec<u64>) {
        let destination = Arc::new(destination);
        let memory = Arc::new(Semaphore::new(4));
        let (queue, queued) = mpsc::unbounded_channel();
        let receivers = [0, 1, 2, 3].map(|original| {
            let (outcome, receiver) = oneshot::channel();
            let copy = QueuedCopy {
                record: copy_of(original),
                origin: Origin::of(&stored(original, &Record::default())),
                destination: Arc::clone(&destination),
                memory: Arc::clone(&memory).try_acquire_owned().expect("each record has a permit"),
                outcome,
            };
            assert!(queue.send(copy).is_ok());
            receiver
        });
        drop(queue);

        let writer = PartitionWriter {
            source: "t".to_owned(),
            partition: PartitionIndex(0),
            batch_bytes_max: 2,
            end: Offset::ZERO,
            others: CopiedRecords::none(false),
        };
        writer.run(queued).await;
        let outcomes = receivers.map(|mut receiver| receiver.try_recv().expect("every record is finished"));
        (outcomes.into(), destination.copies())
    }

    #[tokio::test]
    async fn a_busy_partition_gets_each_record_once_beside_a_run_that_is_ahead() {
        let (outcomes, copies) =
            copy_into(BusyPartition { racing: vec![2].into(), ..Default::default() }).await;
        assert_eq!(copies, [2, 0, 1, 3]);
        assert_matches!(outcomes[2], Ok(Arrival::CopiedMeanwhile));
        for index in [0, 1, 3] {
            assert_matches!(
                outcomes[index],
                Ok(Arrival::Appended { follows_other_copies: true, is_repeat: false, .. })
            );
        }
    }

    #[tokio::test]
    async fn a_run_that_has_repeated_a_record_reports_it_and_sends_no_further_batch() {
        let (outcomes, copies) =
            copy_into(BusyPartition { racing: vec![1].into(), ..Default::default() }).await;
        assert_eq!(copies, [1, 0, 1]);
        assert_matches!(outcomes[0], Ok(Arrival::Appended { is_repeat: false, .. }));
        assert_matches!(outcomes[1], Ok(Arrival::Appended { is_repeat: true, .. }));
        for outcome in &outcomes[2..] {
            assert_matches!(outcome, Err(error) if error.to_string().contains("let that replay end first"));
        }
    }

    #[tokio::test]
    async fn a_growth_during_an_append_without_a_condition_fails_that_batch() {
        let (outcomes, copies) = copy_into(BusyPartition { grows: true, ..Default::default() }).await;
        assert_eq!(copies, [0, 1]);
        for outcome in &outcomes {
            assert_matches!(outcome, Err(error) if error.to_string().contains("both may have copied the last batch"));
        }
    }
}
