//! Reads a changing set of partitions: those that are assigned to a member of a group.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use quire_protocol::stream::Start;
use quire_protocol::transaction::IsolationLevel;
use quire_protocol::{ErrorCode, Offset, PartitionIndex, TopicPartition, limits, retry};
use tokio::task::{AbortHandle, JoinSet};

use crate::client::Client;
use crate::error::Error;
use crate::metadata::TopicMetadata;

use super::buffer::{FetchBuffers, FetchStatus};
use super::cursor::{Cursor, StopBound};
use super::fetcher::Fetcher;
use super::history::ReadPosition;
use super::near::ReplicaSelector;
use super::{AdvanceResult, ConsumeError, ConsumedRecord, Consumer, ConsumerMonitor, PartitionOrder};

/// The pause before a partition of a deleted topic is tried again.
const DELETED_TOPIC_RETRY_INTERVAL: Duration = Duration::from_secs(3);

#[derive(Debug, Clone)]
pub(crate) struct ReadOptions {
    /// Bytes of records that wait to be polled, over all partitions.
    pub memory_bytes: usize,
    pub retry_timeout: Duration,
    pub rack: Option<String>,
    pub isolation: IsolationLevel,
}

/// Partitions of any topics, each with its own position.
#[derive(Debug)]
pub(crate) struct AssignedPartitions {
    reading: ReadOptions,
    consumer: Consumer,
    partitions: BTreeMap<TopicPartition, PartitionSlot>,
    by_slot: Vec<Option<TopicPartition>>,
    /// Indexes of per-partition buffers that no partition uses at present.
    free: Vec<usize>,
    /// No partition has a larger share of the memory (bytes).
    share_max: u64,
    /// Where reading stops, if the member has a range. Partitions without an entry are not read.
    bounds: Option<BTreeMap<TopicPartition, StopBound>>,
    /// The member's group, which skips the exclusive retries of other groups.
    group: String,
}

#[derive(Debug)]
struct PartitionSlot {
    index: usize,
    topic: Arc<TopicMetadata>,
    fetcher: AbortHandle,
    /// The most bytes that the partition's fetcher may hold.
    share: u64,
    is_paused: bool,
    /// The position that [`AssignedPartitions::take_advanced_positions`] reported last, or where reading started.
    passed: Offset,
    /// The offset that the application chose last. No record before it was read, so there is no history to compare.
    chosen: Option<Offset>,
}

impl PartitionSlot {
    /// Returns where the partition's fetcher continues.
    fn start(&self, reached: ReadPosition) -> Start {
        match reached.last_epoch {
            None if self.chosen == Some(reached.offset) => Start::Offset(reached.offset),
            _ => reached.start(),
        }
    }
}

#[derive(Debug, Clone)]
pub(crate) struct PartitionToRead {
    pub topic: Arc<TopicMetadata>,
    pub partition: PartitionIndex,
    /// The position up to which the partition was read.
    pub reached: ReadPosition,
    pub high_watermark: Offset,
    /// Whether the group has no committed offset for the partition.
    pub is_new: bool,
    /// Whether the application chose the position.
    pub is_chosen: bool,
}

impl PartitionToRead {
    pub(crate) fn id(&self) -> TopicPartition {
        self.topic.partition(self.partition)
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PartitionProgress {
    pub id: TopicPartition,
    pub topic: Arc<str>,
    /// The offset of the next record to be returned.
    pub position: Offset,
    pub high_watermark: Offset,
    pub is_paused: bool,
}

impl AssignedPartitions {
    pub(crate) fn new(client: Client, reading: ReadOptions) -> AssignedPartitions {
        let buffers = Arc::new(FetchBuffers::new([]));
        let consumer = Consumer {
            client,
            topic: "".into(),
            retry_timeout: reading.retry_timeout,
            isolation: reading.isolation,
            cursors: Vec::new(),
            monitor: ConsumerMonitor::new(&buffers, []),
            buffers,
            order: PartitionOrder::Turns(None),
            failures: std::collections::VecDeque::new(),
            start_errors: std::collections::VecDeque::new(),
            deferred_error: None,
            catch_up_goals: None,
            unfinished: 0,
            growth: None,
            time_slice: Default::default(),
            _fetchers: JoinSet::new(),
        };
        AssignedPartitions {
            reading,
            consumer,
            partitions: BTreeMap::new(),
            by_slot: Vec::new(),
            free: Vec::new(),
            share_max: 0,
            bounds: None,
            group: String::new(),
        }
    }

    pub(crate) fn for_group(self, group: String) -> AssignedPartitions {
        AssignedPartitions { group, ..self }
    }

    /// A skipped record is a gap, as an aborted one is.
    #[inline]
    fn skips(&self, record: &ConsumedRecord) -> bool {
        record.retry_mark().is_some_and(|mark| mark.is_exclusive && mark.group != self.group)
    }

    /// Reads only these partitions, and only within these bounds.
    pub(crate) fn limit_to(&mut self, bounds: BTreeMap<TopicPartition, StopBound>) {
        assert!(self.partitions.is_empty(), "a cursor keeps the bound that it starts with");
        self.bounds = Some(bounds);
    }

    /// Returns whether every partition was read to the end of its bound.
    pub(crate) fn are_at_ends(&self) -> bool {
        let mut cursors = self.partitions.values().map(|slot| &self.consumer.cursors[slot.index]);
        cursors.all(|cursor| cursor.is_at_or_past_end(cursor.position()))
    }

    pub(crate) fn bound_of(&self, id: TopicPartition) -> StopBound {
        let Some(bounds) = &self.bounds else { return StopBound::default() };
        bounds.get(&id).copied().unwrap_or(StopBound { end: Some(Offset::ZERO), ..StopBound::default() })
    }

    /// Reads these partitions as well.
    pub(crate) fn add(&mut self, additions: &[PartitionToRead]) {
        let new: Vec<_> =
            additions.iter().filter(|addition| !self.partitions.contains_key(&addition.id())).collect();

        // A member gets its partitions topic by topic, and a lower share reopens every stream. So the share leaves room for more
        // partitions, and falls only when their number has doubled.
        let count = self.partitions.len() + new.len();
        let share =
            self.memory_share(if self.partitions.is_empty() { count } else { count.next_power_of_two() });
        if self.share_max > self.memory_share(count) {
            self.lower_shares(share);
        }

        for addition in new {
            self.add_one(addition, share);
            if addition.is_chosen {
                self.jump(addition.id(), addition.reached.offset);
            }
        }
    }

    /// Restarts the fetchers that have more than `share` of the memory, because a broker keeps the credit of an open stream.
    fn lower_shares(&mut self, share: u64) {
        self.share_max = share;
        let larger: Vec<_> = self.partitions.values().filter(|slot| slot.share > share).collect();
        for (index, is_paused) in larger.iter().map(|slot| (slot.index, slot.is_paused)).collect::<Vec<_>>() {
            let id = self.partition_at(index);
            let slot = self.partitions.get_mut(&id).expect("just seen");
            slot.fetcher.abort();
            slot.share = share;
            let cursor = &self.consumer.cursors[index];
            let (reached, has_failed) = (cursor.reached(), cursor.is_finished());
            let start = (!is_paused && !has_failed).then_some(slot.start(reached));
            self.consumer.restart(index, reached, start);
            if has_failed && !self.consumer.cursors[index].is_finished() {
                self.consumer.finish(index);
            }
            let topic = Arc::clone(&slot.topic);
            let fetcher = self.new_fetcher(&topic, id.partition, index, share);
            let fetcher = self.consumer._fetchers.spawn(fetcher.run());
            self.partitions.get_mut(&id).expect("just seen").fetcher = fetcher;
        }
    }

    fn add_one(&mut self, addition: &PartitionToRead, share: u64) {
        let PartitionToRead { topic, partition, reached, high_watermark, .. } = addition;
        let mut cursor =
            Cursor::new(Arc::clone(&topic.name), *partition, reached.offset, self.bound_of(addition.id()));
        let start = (!cursor.is_finished()).then_some(reached.start());
        let consumer = &mut self.consumer;
        let index = match self.free.pop() {
            Some(index) => {
                let generation = consumer.buffers.restart(index, start);
                consumer.buffers.set_high_watermark(index, *high_watermark);
                cursor.restart(*reached, generation);
                consumer.cursors[index] = cursor;
                index
            }
            None => {
                cursor.restart(*reached, 0);
                consumer.cursors.push(cursor);
                consumer.buffers.add(start, *high_watermark)
            }
        };
        consumer.unfinished += usize::from(start.is_some());
        consumer.monitor.add_partition(index, consumer.cursors[index].progress());
        consumer.monitor.remove_from_backlog(addition.id());
        let fetcher = self.new_fetcher(topic, *partition, index, share);
        let fetcher = self.consumer._fetchers.spawn(fetcher.run());
        let id = addition.id();
        let slot = PartitionSlot {
            index,
            topic: Arc::clone(topic),
            fetcher,
            share,
            is_paused: false,
            passed: reached.offset,
            chosen: None,
        };
        self.partitions.insert(id, slot);
        self.share_max = self.share_max.max(share);
        self.by_slot.resize(self.by_slot.len().max(index + 1), None);
        self.by_slot[index] = Some(id);
    }

    fn new_fetcher(
        &self,
        topic: &Arc<TopicMetadata>,
        partition: PartitionIndex,
        slot: usize,
        share: u64,
    ) -> Fetcher {
        // The next run repeats the retries of a run that was aborted.
        let is_retry_topic = *topic.name == retry::topic_of(&self.group);
        Fetcher {
            client: self.consumer.client.clone(),
            topic: Arc::clone(topic),
            partition,
            slot,
            buffers: Arc::clone(&self.consumer.buffers),
            end: self.bound_of(topic.partition(partition)).end,
            isolation: if is_retry_topic { IsolationLevel::ReadCommitted } else { self.reading.isolation },
            share,
            retry_timeout: self.reading.retry_timeout,
            near: self.reading.rack.clone().map(ReplicaSelector::new),
            is_near: false,
            waits_for_stream: true,
        }
    }

    fn memory_share(&self, partitions: usize) -> u64 {
        let share = (self.reading.memory_bytes / partitions.max(1)) as u64;
        share.clamp(limits::CONSUMER_CREDIT_BYTES_MIN, limits::CONSUME_CREDIT_BYTES_MAX)
    }

    /// Stops reading this partition, and drops its buffered records.
    pub(crate) fn remove(&mut self, id: TopicPartition) {
        let Some(slot) = self.partitions.remove(&id) else { return };
        slot.fetcher.abort();
        self.by_slot[slot.index] = None;
        self.free.push(slot.index);
        let consumer = &mut self.consumer;
        if consumer.cursors[slot.index].is_finished() {
            consumer.buffers.restart(slot.index, None);
        } else {
            consumer.finish(slot.index);
        }
        consumer.end_turn(slot.index);
        consumer.monitor.remove_partition(slot.index);
        // Removes the ended tasks from the set.
        while consumer._fetchers.try_join_next().is_some() {}
    }

    /// Returns no more records of this partition until it is resumed. `false` if it is not read.
    pub(crate) fn pause(&mut self, id: TopicPartition) -> bool {
        let Some(slot) = self.partitions.get_mut(&id) else { return false };
        if !std::mem::replace(&mut slot.is_paused, true) {
            let index = slot.index;
            let reached = self.consumer.cursors[index].reached();
            self.consumer.restart(index, reached, None);
        }
        true
    }

    /// Continues after a pause. `false` if the partition is not read.
    pub(crate) fn resume(&mut self, id: TopicPartition) -> bool {
        let Some(slot) = self.partitions.get_mut(&id) else { return false };
        if std::mem::replace(&mut slot.is_paused, false) {
            let index = slot.index;
            let reached = self.consumer.cursors[index].reached();
            let start = slot.start(reached);
            self.consumer.restart(index, reached, Some(start));
        }
        true
    }

    /// Continues at another offset, also after an error. `false` if the partition is not read.
    pub(crate) fn seek(&mut self, id: TopicPartition, offset: Offset) -> bool {
        let Some(slot) = self.partitions.get_mut(&id) else { return false };
        slot.chosen = Some(offset);
        slot.passed = slot.passed.min(offset);
        let start = (!slot.is_paused).then_some(Start::Offset(offset));
        self.consumer.restart(slot.index, offset.into(), start);
        true
    }

    /// As [`AssignedPartitions::seek`], for an offset that the application chose:
    /// [`AssignedPartitions::take_advanced_positions`] does not report it.
    pub(crate) fn jump(&mut self, id: TopicPartition, offset: Offset) -> bool {
        if let Some(slot) = self.partitions.get_mut(&id) {
            slot.passed = offset;
        }
        self.seek(id, offset)
    }

    /// Rewinds to where the log diverges from the records read. `false` if the partition is not read.
    pub(crate) fn rewind_to_divergence(&mut self, id: TopicPartition, reached: ReadPosition) -> bool {
        let Some(slot) = self.partitions.get_mut(&id) else { return false };
        slot.passed = reached.offset;
        let start = (!slot.is_paused).then_some(reached.start());
        self.consumer.restart(slot.index, reached, start);
        true
    }

    /// Positions that have advanced since the last call, without those of the excluded partitions.
    pub(crate) fn take_advanced_positions(
        &mut self,
        is_excluded: impl Fn(TopicPartition) -> bool,
    ) -> Vec<(TopicPartition, ReadPosition)> {
        let mut passed = Vec::new();
        for (id, slot) in self.partitions.iter_mut().filter(|(id, _)| !is_excluded(**id)) {
            self.consumer.cursors[slot.index].skip_hidden_frames();
            let reached = self.consumer.cursors[slot.index].reached();
            if reached.offset > slot.passed {
                slot.passed = reached.offset;
                passed.push((*id, reached));
            }
        }
        passed
    }

    /// Returns the next record, its partition and the position after it. Never ends. A partition continues
    /// after a retriable error or an unreadable batch; after other errors it needs a seek.
    pub(crate) fn poll_next(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Result<(TopicPartition, ReadPosition, ConsumedRecord), ConsumeError>> {
        loop {
            return match self.consumer.poll_round_robin(context) {
                Poll::Ready(Some((_, Ok(record)))) if self.skips(&record) => continue,
                Poll::Ready(Some((slot, Ok(record)))) => {
                    let reached = self.consumer.cursors[slot].reached();
                    Poll::Ready(Ok((self.partition_at(slot), reached, record)))
                }
                Poll::Ready(Some((slot, Err(error)))) => Poll::Ready(Err(self.on_error(slot, error))),
                // The task is woken when the first records of a newly added partition arrive.
                Poll::Ready(None) | Poll::Pending => Poll::Pending,
            };
        }
    }

    fn partition_at(&self, slot: usize) -> TopicPartition {
        self.by_slot[slot].expect("the slot is assigned")
    }

    /// Restarts the partition if it can continue at its position. Returns the error for the application.
    fn on_error(&mut self, slot: usize, error: ConsumeError) -> ConsumeError {
        let id = self.partition_at(slot);
        // The permission on a retry topic ends with that topic.
        let is_retry_topic = *self.partitions[&id].topic.name == retry::topic_of(&self.group);
        let is_gone = |cause: &Error| match cause.code() {
            Some(ErrorCode::NotAuthorized) => is_retry_topic,
            code => code == Some(ErrorCode::UnknownTopic),
        };
        let error = match error {
            // The group revokes the partition, unless the topic is undeleted before the next heartbeat.
            ConsumeError::Broker(cause) if is_gone(&cause) => {
                self.delay_fetcher(id, DELETED_TOPIC_RETRY_INTERVAL);
                ConsumeError::TopicDeleted(cause)
            }
            error if error.is_retriable() => error,
            error => return error,
        };

        let reached = self.consumer.cursors[slot].reached();
        self.consumer.restart(slot, reached, Some(self.partitions[&id].start(reached)));
        error
    }

    /// Replaces the partition's fetcher with one that starts after `delay`.
    fn delay_fetcher(&mut self, id: TopicPartition, delay: Duration) {
        let slot = &self.partitions[&id];
        slot.fetcher.abort();
        let fetcher = self.new_fetcher(&slot.topic, id.partition, slot.index, slot.share);
        let delayed = self.consumer._fetchers.spawn(async move {
            tokio::time::sleep(delay).await;
            fetcher.run().await;
        });
        self.partitions.get_mut(&id).expect("just seen").fetcher = delayed;
    }

    /// Returns a partition that may have new records or an error. It is not returned again before more arrive.
    pub(crate) fn poll_readable(&mut self, context: &Context<'_>) -> Poll<TopicPartition> {
        while let Some(slot) = self.consumer.buffers.next_changed(context.waker()) {
            if let Some(id) = self.by_slot[slot] {
                return Poll::Ready(id);
            }
        }
        Poll::Pending
    }

    /// Returns a reader of one partition, for callers that choose the partitions instead of [`AssignedPartitions::poll_next`].
    pub(crate) fn reader(&mut self, id: TopicPartition) -> Option<PartitionReader<'_>> {
        let slot = self.partitions.get(&id).filter(|slot| !slot.is_paused)?.index;
        Some(PartitionReader { assigned: self, slot })
    }

    /// Returns the position up to which this partition's records were returned.
    pub(crate) fn reached(&self, id: TopicPartition) -> Option<ReadPosition> {
        self.partitions.get(&id).map(|slot| self.consumer.cursors[slot.index].reached())
    }

    pub(crate) fn monitor(&self) -> ConsumerMonitor {
        self.consumer.monitor()
    }

    /// Returns a position that this partition has passed, with its leader epoch if that is known.
    pub(crate) fn position_at(&self, id: TopicPartition, offset: Offset) -> ReadPosition {
        self.partitions
            .get(&id)
            .map_or(offset.into(), |slot| self.consumer.cursors[slot.index].position_at(offset))
    }

    pub(crate) fn ids(&self) -> impl Iterator<Item = TopicPartition> {
        self.partitions.keys().copied()
    }

    pub(crate) fn find_partition(&self, topic: &str, partition: PartitionIndex) -> Option<TopicPartition> {
        let is_it = |(id, slot): &(&TopicPartition, &PartitionSlot)| {
            id.partition == partition && &*slot.topic.name == topic
        };
        self.partitions.iter().find(is_it).map(|(id, _)| *id)
    }

    pub(crate) fn topic_of(&self, id: TopicPartition) -> Option<&Arc<TopicMetadata>> {
        self.partitions.get(&id).map(|slot| &slot.topic)
    }

    pub(crate) fn partition_progress(&self) -> Vec<PartitionProgress> {
        let progress = |(id, slot): (&TopicPartition, &PartitionSlot)| PartitionProgress {
            id: *id,
            topic: Arc::clone(&slot.topic.name),
            position: self.consumer.cursors[slot.index].position(),
            high_watermark: self.consumer.buffers.high_watermark(slot.index),
            is_paused: slot.is_paused,
        };
        self.partitions.iter().map(progress).collect()
    }
}

/// Reads the buffered records of one partition. Records that are not read stay buffered, and hold back the partition's fetcher.
pub(crate) struct PartitionReader<'a> {
    assigned: &'a mut AssignedPartitions,
    slot: usize,
}

impl PartitionReader<'_> {
    /// Returns the next record and the position after it; `None` if none is buffered. Errors are as in [`AssignedPartitions::poll_next`].
    /// The caller skips the retries of other groups.
    #[inline]
    pub(crate) fn next_record(&mut self) -> Result<Option<(ReadPosition, ConsumedRecord)>, ConsumeError> {
        let consumer = &mut self.assigned.consumer;
        let record = match consumer.cursors[self.slot].next_in_frame() {
            Some(record) => record,
            None => match consumer.advance(self.slot, true) {
                AdvanceResult::Record(record) => record,
                AdvanceResult::Unreadable(error) | AdvanceResult::Nothing(FetchStatus::Failed(error)) => {
                    return Err(self.assigned.on_error(self.slot, error));
                }
                AdvanceResult::Nothing(_) => return Ok(None),
            },
        };
        Ok(Some((consumer.cursors[self.slot].reached(), record)))
    }
}

impl Consumer {
    /// Ends this partition's turn to return records, so that another partition is next.
    fn end_turn(&mut self, slot: usize) {
        if let PartitionOrder::Turns(current) = &mut self.order {
            *current = current.filter(|current| *current != slot);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::task::Waker;

    use futures_util::FutureExt;
    use quire_protocol::batch::Compression;

    use super::*;
    use crate::consumer::cursor::tests::{compact_slice, test_slice};
    use crate::fixtures::{partition_to_read, test_partition};
    use crate::metadata::tests::led_by;

    const MEMORY_BYTES: usize = 4 << 20;

    /// Reads this many partitions; their fetchers are never polled.
    fn with_partitions(partitions: u32) -> AssignedPartitions {
        let reading = ReadOptions {
            memory_bytes: MEMORY_BYTES,
            retry_timeout: Duration::from_secs(60),
            rack: None,
            isolation: IsolationLevel::ReadCommitted,
        };
        let mut assigned = AssignedPartitions::new(Client::unconnected(), reading);
        add_partitions(&mut assigned, 0..partitions);
        assigned
    }

    fn add_partitions(assigned: &mut AssignedPartitions, partitions: std::ops::Range<u32>) {
        let topic = Arc::new(led_by(7, &[None; 8]));
        assigned
            .add(&partitions.map(|partition| partition_to_read(&topic, partition, 3)).collect::<Vec<_>>());
    }

    impl AssignedPartitions {
        /// Acts as the fetcher: buffers frames of three records each, compacted by `is_kept`.
        pub(crate) fn receive(&self, id: TopicPartition, base: u64, frames: u64, is_kept: fn(u32) -> bool) {
            let slot = self.partitions[&id].index;
            let slice = compact_slice(test_slice(base, frames, Compression::None), is_kept);
            assert!(self.consumer.buffers.put(slot, self.consumer.cursors[slot].generation(), slice));
        }

        /// Acts as the fetcher of a log that ends at `end`: responds once to each request to read.
        pub(crate) fn fetch_to(&self, id: TopicPartition, end: u64, is_kept: fn(u32) -> bool) {
            let slot = self.partitions[&id].index;
            let cursor = &self.consumer.cursors[slot];
            let buffers = &self.consumer.buffers;
            if buffers.request(slot).start.is_none() || cursor.held_bytes() > 0 || cursor.position().0 >= end
            {
                return;
            }

            // This replaces a response that is still buffered.
            buffers.take(slot);
            let first_frame = cursor.position().0 / 3;
            self.receive(id, 3 * first_frame, end / 3 - first_frame, is_kept);
        }

        /// Acts as a fetcher that fails.
        fn fail_fetcher(&mut self, partition: u32, error: Error) {
            let slot = self.partitions[&test_partition(partition)].index;
            let generation = self.consumer.cursors[slot].generation();
            assert!(self.consumer.buffers.set_status(slot, generation, FetchStatus::Failed(error.into())));
        }

        fn poll(&mut self) -> Poll<Result<(TopicPartition, ReadPosition, ConsumedRecord), ConsumeError>> {
            self.poll_next(&mut Context::from_waker(Waker::noop()))
        }

        fn is_read(&self, partition: u32) -> bool {
            let slot = self.partitions[&test_partition(partition)].index;
            let starts = [ReadPosition::from(Offset(3)).start(), Start::Offset(Offset(3))];
            self.consumer.buffers.request(slot).start.is_some_and(|start| starts.contains(&start))
        }
    }

    fn no_leader_error() -> Error {
        Error::NoLeader { topic: "t".into(), partition: PartitionIndex(0), leader: None }
    }

    fn corruption_error() -> Error {
        Error::Protocol { address: "a:1".into(), why: "it is damaged".into() }
    }

    /// Otherwise a minute without a leader would stop the partition until it is reassigned.
    #[tokio::test]
    async fn partition_continues_after_retriable_error() {
        let mut assigned = with_partitions(2);
        for _ in 0..3 {
            assigned.fail_fetcher(0, no_leader_error());
            assert_matches!(assigned.poll(), Poll::Ready(Err(error)) if error.is_retriable());
            assert!(assigned.is_read(0) && assigned.poll().is_pending());
        }
        assigned.fail_fetcher(0, corruption_error());
        assert_matches!(assigned.poll(), Poll::Ready(Err(_)));
        assert!(!assigned.is_read(0) && assigned.is_read(1));
        assert!(assigned.seek(test_partition(0), Offset(3)) && assigned.is_read(0));
    }

    #[tokio::test]
    async fn partitions_that_arrive_one_by_one_reopen_few_streams_and_stay_within_the_memory() {
        const PARTITIONS: u32 = 1000;
        let mut assigned = with_partitions(0);
        for partition in 0..PARTITIONS {
            add_partitions(&mut assigned, partition..partition + 1);
            let shares: u64 = assigned.partitions.values().map(|slot| slot.share).sum();
            assert!(
                (MEMORY_BYTES / 2..=MEMORY_BYTES).contains(&(shares as usize)),
                "{shares} for {partition}"
            );
        }

        let restarts: u64 = assigned.consumer.cursors.iter().map(Cursor::generation).sum();
        assert!(restarts <= 2 * u64::from(PARTITIONS), "{restarts}");
    }

    /// An undeletion before the next heartbeat leaves the partition assigned.
    #[tokio::test]
    async fn partition_of_a_deleted_topic_is_tried_again() {
        let mut assigned = with_partitions(1);
        assigned.fail_fetcher(0, Error::broker(ErrorCode::UnknownTopic, "deleted"));
        let Poll::Ready(Err(error)) = assigned.poll() else { panic!("the deletion is not reported") };
        assert_eq!((error.is_fatal(), error.code()), (false, Some(ErrorCode::UnknownTopic)));
        assert!(assigned.is_read(0));
    }

    #[tokio::test]
    async fn counters_follow_batches_and_assignments() {
        let mut assigned = with_partitions(2);
        let monitor = assigned.monitor();
        let counters = || (monitor.stats().received, monitor.stats().lag);
        let poll_records = |assigned: &mut AssignedPartitions, count| {
            (0..count).for_each(|_| assert_matches!(assigned.poll(), Poll::Ready(Ok(_))));
        };
        assert_eq!(counters(), (0, 12), "two partitions at offset 3 of 9");
        assigned.receive(test_partition(0), 3, 2, |_| true);
        poll_records(&mut assigned, 3);
        assert_eq!(counters(), (3, 9));
        poll_records(&mut assigned, 1);
        assigned.remove(test_partition(0));
        assert_eq!(counters(), (4, 6), "its records stay counted, and its lag does not");

        add_partitions(&mut assigned, 2..3);
        assigned.receive(test_partition(2), 3, 1, |index| index == 0);
        poll_records(&mut assigned, 1);
        assert!(assigned.poll().is_pending());
        assert_eq!(counters(), (5, 9), "compaction removed the batch's last record");
        assert!(assigned.seek(test_partition(2), Offset(0)));
        assert_eq!(counters(), (5, 15));

        assigned.receive(test_partition(1), 3, 1, |_| true);
        poll_records(&mut assigned, 1);
        drop(assigned);
        assert_eq!(counters(), (6, 0));
    }

    #[tokio::test]
    async fn plain_consumer_recovers_from_an_outage_and_a_truncation() {
        let mut assigned = with_partitions(1);
        assigned.fail_fetcher(0, no_leader_error());
        let outage = assigned.consumer.try_next().await.expect_err("no leader");
        assert!(!assigned.is_read(0));
        assigned.consumer.recover(outage).expect("not fatal");
        assert!(assigned.is_read(0));
        let (topic, partition, offset, end) = ("t".into(), PartitionIndex(0), Offset(3), Offset(1));
        let truncated = ConsumeError::Truncated { topic, partition, offset, end, leader_epoch: None };
        assigned.consumer.recover(truncated).expect("not fatal");
        assert_eq!(assigned.consumer.positions(), [(partition, end)]);
    }

    #[tokio::test]
    async fn plain_consumer_catches_up_over_a_compacted_tail() {
        let mut assigned = with_partitions(1);
        assigned.consumer.catch_up_goals = Some([(PartitionIndex(0), Offset(12))].into());
        assigned.receive(test_partition(0), 3, 2, |index| index == 0);
        let batch = assigned.consumer.catch_up(9).await.expect("readable").expect("it is behind");
        assert_eq!(Vec::from_iter(batch.iter().map(|record| record.offset.0)), [3, 6]);
        assert!(assigned.consumer.catch_up(9).now_or_never().is_none(), "the last batch has not arrived");

        assigned.receive(test_partition(0), 9, 1, |_| false);
        assert_eq!(assigned.consumer.catch_up(9).await, Ok(None));
    }

    #[tokio::test]
    async fn error_behind_a_plain_consumers_batch_follows_the_batch() {
        let mut assigned = with_partitions(1);
        assigned.receive(test_partition(0), 3, 1, |_| true);
        assigned.fail_fetcher(0, no_leader_error());
        assert_eq!(assigned.consumer.next_batch(9).await.expect("records").map(|batch| batch.len()), Some(3));
        assert_eq!(assigned.consumer.next_batch(9).await, Err(no_leader_error().into()));
    }

    #[tokio::test]
    async fn partition_at_the_end_of_its_range_stays_there_when_others_are_added() {
        let mut assigned = with_partitions(0);
        let until = |end| StopBound { end: Some(Offset(end)), ..StopBound::default() };
        assigned.limit_to([(test_partition(0), until(4)), (test_partition(1), until(3))].into());
        add_partitions(&mut assigned, 0..1);
        assigned.receive(test_partition(0), 3, 2, |_| true);
        assert!(!assigned.are_at_ends() && assigned.poll().is_ready() && assigned.poll().is_pending());

        add_partitions(&mut assigned, 1..8);
        assert!(assigned.are_at_ends() && !(0..8).any(|partition| assigned.is_read(partition)));
        assert_eq!(assigned.consumer.unfinished, 0);
    }

    /// A failed partition must not be counted as unfinished again.
    #[tokio::test]
    async fn a_failed_partition_can_be_paused_moved_and_removed() {
        for change in 0..4 {
            let mut assigned = with_partitions(1);
            assigned.fail_fetcher(0, corruption_error());
            assert_matches!(assigned.poll(), Poll::Ready(Err(_)));
            assert_eq!(assigned.consumer.unfinished, 0);
            match change {
                0 => assert!(assigned.pause(test_partition(0))),
                1 => {
                    assert!(assigned.pause(test_partition(0)) && assigned.seek(test_partition(0), Offset(5)))
                }
                2 => assert!(assigned.pause(test_partition(0)) && assigned.resume(test_partition(0))),
                _ => add_partitions(&mut assigned, 1..8),
            }
            assert!(change != 3 || !assigned.is_read(0), "it has failed, whatever the others do");
            assert!(assigned.poll().is_pending());
            for partition in 0..8 {
                assigned.remove(test_partition(partition));
            }
            assert_eq!(
                (assigned.consumer.unfinished, assigned.free.len()),
                (0, assigned.consumer.cursors.len())
            );
        }
    }
}
