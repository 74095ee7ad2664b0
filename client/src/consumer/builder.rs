//! Builds a consumer from its settings.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use quire_protocol::stream::Start;
use quire_protocol::transaction::IsolationLevel;
use quire_protocol::{CollectBTree, Offset, PartitionIndex, TimeRange, Timestamp, limits};
use tokio::task::JoinSet;

use crate::client::Client;
use crate::connection::streams;
use crate::lookup::offsets::{self, FoundOffset, Lookup, OffsetError, RetryLimits};
use crate::lookup::position::Position;
use crate::metadata::TopicMetadata;
use crate::time::clock;
use crate::time::moment;

use super::buffer::FetchBuffers;
use super::cursor::{Cursor, StopBound};
use super::fetcher::Fetcher;
use super::growth::TopicGrowth;
use super::merge::{NextRecordState, TimestampMerge};
use super::near::ReplicaSelector;
use super::replay_merge::ReplayMerge;
use super::stats::ConsumerMonitor;
use super::{ConsumeError, Consumer, PartitionOrder};

/// How long a partition without a leader holds back others that have one: about as long as an election takes.
const LEADER_WAIT_MAX: Duration = Duration::from_secs(2);

/// A consumer's settings.
#[derive(Debug, Clone)]
pub struct ConsumerBuilder {
    pub(crate) client: Client,
    pub(crate) options: ConsumerOptions,
}

#[derive(Debug, Clone)]
pub(crate) struct ConsumerOptions {
    pub topic: String,
    pub partitions: Option<Vec<PartitionIndex>>,
    pub from: Position,
    pub until: Option<Position>,
    /// These replace `from` and `until` in their partitions.
    pub start_offsets: BTreeMap<PartitionIndex, Offset>,
    pub end_offsets: BTreeMap<PartitionIndex, Offset>,
    /// If it is not set, a group follows, and a consumer without one does not.
    pub follow: Option<bool>,
    pub merge_by_time: bool,
    /// Merges by the times at which a replay plays the records.
    pub is_replay: bool,
    pub memory_bytes: usize,
    pub retry_timeout: Duration,
    pub rack: Option<String>,
    pub isolation: IsolationLevel,
}

impl Client {
    /// Returns a builder for a consumer.
    pub fn consumer(&self) -> ConsumerBuilder {
        ConsumerBuilder::new(self.clone())
    }
}

impl ConsumerBuilder {
    pub(crate) fn new(client: Client) -> ConsumerBuilder {
        let options = ConsumerOptions {
            topic: String::new(),
            partitions: None,
            from: Position::Beginning,
            until: None,
            start_offsets: BTreeMap::new(),
            end_offsets: BTreeMap::new(),
            follow: None,
            merge_by_time: false,
            is_replay: false,
            memory_bytes: limits::CONSUMER_MEMORY_BYTES_DEFAULT,
            retry_timeout: Duration::from_secs(60),
            rack: None,
            isolation: IsolationLevel::ReadCommitted,
        };
        ConsumerBuilder { client, options }
    }

    /// The topic to consume. Required.
    #[must_use]
    pub fn topic(mut self, topic: impl Into<String>) -> ConsumerBuilder {
        self.options.topic = topic.into();
        self
    }

    /// Only these partitions, even if [`ConsumerBuilder::start_offsets`] or [`ConsumerBuilder::end_offsets`] name more. Default all.
    #[must_use]
    pub fn partitions(mut self, partitions: impl IntoIterator<Item = PartitionIndex>) -> ConsumerBuilder {
        self.options.partitions = Some(partitions.into_iter().collect());
        self
    }

    /// Where to start, in every partition. Default [`Position::Beginning`].
    #[must_use]
    pub fn from(mut self, position: Position) -> ConsumerBuilder {
        self.options.from = position;
        self
    }

    /// Starts these partitions at these offsets, such as the [`Consumer::positions`] that a program has stored. The other partitions
    /// start at [`ConsumerBuilder::from`]. A group has [its own form](crate::GroupConsumerBuilder::start_offsets).
    #[must_use]
    pub fn start_offsets(
        mut self,
        offsets: impl IntoIterator<Item = (PartitionIndex, Offset)>,
    ) -> ConsumerBuilder {
        self.options.start_offsets = offsets.into_iter().collect_map();
        self
    }

    /// Where to stop, in every partition: before the record there. Default the end at the time of building, or never
    /// if it follows. An offset that reads as a time, such as 1371081600000, is rejected where every partition ends before it.
    ///
    /// With a time, the consumer returns exactly the records that are older, wherever they are in the log. If [`ConsumerBuilder::from`] is
    /// a time too, it also leaves out the records before that one. Both limits also apply to partitions that have their own offsets. A
    /// consumer that follows stops at the first later record that was also appended after that time.
    #[must_use]
    pub fn until(mut self, position: Position) -> ConsumerBuilder {
        self.options.until = Some(position);
        self
    }

    /// Stops these partitions before these offsets. The other partitions stop at [`ConsumerBuilder::until`].
    #[must_use]
    pub fn end_offsets(
        mut self,
        offsets: impl IntoIterator<Item = (PartitionIndex, Offset)>,
    ) -> ConsumerBuilder {
        self.options.end_offsets = offsets.into_iter().collect_map();
        self
    }

    /// Whether to wait for records that are yet to come. Default no.
    ///
    /// Without [`ConsumerBuilder::partitions`], the consumer finds added partitions within a few seconds, and reads them from their
    /// beginning. It can then exceed its memory until each older partition has used up its earlier, larger share.
    #[must_use]
    pub fn follow(mut self, follow: bool) -> ConsumerBuilder {
        self.options.follow = Some(follow);
        self
    }

    /// Which records of transactions are returned. Default [`IsolationLevel::ReadCommitted`]: aborted records are skipped, and a
    /// partition ends or waits at its oldest open transaction.
    #[must_use]
    pub fn isolation_level(mut self, isolation: IsolationLevel) -> ConsumerBuilder {
        self.options.isolation = isolation;
        self
    }

    /// Whether to merge partitions by timestamp. Default no: they take turns. Each always keeps its order.
    #[must_use]
    pub fn merge_by_time(mut self, merge_by_time: bool) -> ConsumerBuilder {
        self.options.merge_by_time = merge_by_time;
        self
    }

    /// Bytes of records that wait to be polled, over all partitions. Default 32 MiB.
    #[must_use]
    pub fn memory_bytes(mut self, bytes: usize) -> ConsumerBuilder {
        self.options.memory_bytes = bytes;
        self
    }

    /// How long a lost connection, a missing leader or an unavailable archive is retried before the partition, or building and
    /// seeking, ends with an error. Default 60 s.
    #[must_use]
    pub fn retry_timeout(mut self, timeout: Duration) -> ConsumerBuilder {
        self.options.retry_timeout = clock::bounded(timeout);
        self
    }

    /// Prefers an in-sync replica in this rack (`broker.rack`) to the leader. Default: always the leader.
    ///
    /// A follower serves the same records, slightly later. If it fails or leaves the
    /// ISR, the consumer falls back to the leader and tries the rack again later.
    #[must_use]
    pub fn rack(mut self, rack: impl Into<String>) -> ConsumerBuilder {
        self.options.rack = Some(rack.into()).filter(|rack| !rack.is_empty());
        self
    }

    /// Looks up the topic and the positions, and starts to read.
    ///
    /// # Errors
    /// At once if the topic or a partition does not exist, or an offset is beyond the end. After the retry timeout, with warnings
    /// in the log, if no broker is reachable or a partition has no leader.
    ///
    /// If the records at the start were deleted, the stream's first item is that error, and [`Consumer::recover`] continues.
    ///
    /// A consumer that follows without `until`, from the beginning or an offset, waits at most two seconds
    /// for leaderless partitions. They start once they have a leader, or fail later.
    pub async fn build(self) -> Result<Consumer, ConsumeError> {
        let ConsumerBuilder { client, options } = self;
        let limit = streams::consume_streams_max(client.brokers().config());
        let (topic, plans) = options.plan_within(&client, limit).await?;
        Ok(start_consumer(client, &options, &topic, &plans))
    }
}

/// Where one partition is read.
#[derive(Debug)]
pub(crate) struct ReadPlan {
    pub partition: PartitionIndex,
    /// How its stream starts; `None` if there is nothing to read.
    pub start: Option<Start>,
    pub position: Offset,
    pub bound: StopBound,
    pub log_start: Offset,
    pub high_watermark: Offset,
    /// If set, the partition returns an error, and starts only after [`Consumer::recover`].
    pub deleted: Option<DeletedStart>,
}

/// A requested start whose records were deleted.
#[derive(Debug, Clone, Copy)]
pub(crate) enum DeletedStart {
    Offset(Offset),
    Time(Timestamp),
}

impl ConsumerOptions {
    /// Looks up where each partition is read, for a group.
    pub(crate) async fn plan(
        &self,
        client: &Client,
    ) -> Result<(Arc<TopicMetadata>, Vec<ReadPlan>), ConsumeError> {
        self.plan_within(client, usize::MAX).await
    }

    /// As [`ConsumerOptions::plan`], for at most `limit` partitions.
    async fn plan_within(
        &self,
        client: &Client,
        limit: usize,
    ) -> Result<(Arc<TopicMetadata>, Vec<ReadPlan>), ConsumeError> {
        let begun = Instant::now();
        let partitions = self.chosen_partitions(client).await?;
        if partitions.len() > limit {
            return Err(ConsumeError::TooManyPartitions { partitions: partitions.len(), limit });
        }
        let lookups: Vec<_> =
            partitions.iter().flat_map(|partition| self.positions_to_resolve(*partition)).collect();
        let waiting = RetryLimits {
            time_max: self.retry_timeout.saturating_sub(begun.elapsed()),
            partial_after: partitions
                .iter()
                .all(|partition| self.start_without_lookup(*partition).is_some())
                .then_some(LEADER_WAIT_MAX),
        };
        let (topic, mut answers) =
            offsets::list_with_warnings(waiting, client, &self.topic, &lookups, self.isolation).await?;
        // Reports final errors before retriable ones.
        let is_final = |answer: &Result<_, OffsetError>| answer.as_ref().is_err_and(OffsetError::is_final);
        if let Some(at) = answers.iter().position(is_final)
            && let Err(refused) = answers.swap_remove(at)
        {
            return Err(ConsumeError::of_position(refused, &topic));
        }
        let mut answers = answers.into_iter();
        let plans = partitions
            .iter()
            .map(|partition| self.plan_partition(*partition, &mut answers))
            .collect::<Result<Vec<_>, OffsetError>>()
            .map_err(|refused| ConsumeError::of_position(refused, &topic))?;
        match self.reject_time_as_offset(&plans) {
            Some(refused) => Err(ConsumeError::of_position(refused, &topic)),
            None => Ok((topic, plans)),
        }
    }

    pub(super) fn follows(&self) -> bool {
        self.follow == Some(true)
    }

    /// Returns the partitions to read, each once.
    async fn chosen_partitions(&self, client: &Client) -> Result<Vec<PartitionIndex>, ConsumeError> {
        if self.topic.is_empty() {
            return Err(ConsumeError::InvalidSettings("no topic was given".into()));
        }
        let partitions = match &self.partitions {
            Some(chosen) => {
                let mut chosen = chosen.clone();
                chosen.sort();
                chosen.dedup();
                chosen
            }
            None => {
                let topic = offsets::current_topic(client, &self.topic, self.retry_timeout).await?;
                let mut named = self.start_offsets.keys().chain(self.end_offsets.keys());
                if let Some(unknown) = named.find(|partition| partition.0 >= topic.partitions()) {
                    return Err(ConsumeError::of_position(OffsetError::UnknownPartition(*unknown), &topic));
                }
                (0..topic.partitions()).map(PartitionIndex).collect()
            }
        };
        if partitions.is_empty() {
            return Err(ConsumeError::InvalidSettings("no partition was given".into()));
        }
        Ok(partitions)
    }

    fn start_of(&self, partition: PartitionIndex) -> Position {
        self.start_offsets.get(&partition).copied().map_or(self.from, Position::Offset)
    }

    fn end_of(&self, partition: PartitionIndex) -> Option<Position> {
        self.end_offsets.get(&partition).copied().map(Position::Offset).or(self.until)
    }

    /// Returns the start of a partition that does not need to resolve its position.
    fn start_without_lookup(&self, partition: PartitionIndex) -> Option<(Start, Offset)> {
        match self.start_of(partition) {
            _ if !self.follows() || self.end_of(partition).is_some() => None,
            Position::Beginning => Some((Start::Beginning, Offset::ZERO)),
            Position::Offset(offset) => Some((Start::Offset(offset), offset)),
            Position::End | Position::BeforeEnd(_) | Position::Timestamp(_) => None,
        }
    }

    /// Returns the timestamps of the records that are returned. Only a read that ends at a time leaves records out.
    pub(super) fn times(&self) -> TimeRange {
        let time = |position| if let Position::Timestamp(time) = position { Some(time) } else { None };
        match self.until.and_then(time) {
            Some(until) => TimeRange { from: time(self.from), until: Some(until) },
            None => TimeRange::default(),
        }
    }

    /// Returns the positions to resolve: the start, and the end if only the broker can count back to it.
    fn positions_to_resolve(
        &self,
        partition: PartitionIndex,
    ) -> impl Iterator<Item = (PartitionIndex, Lookup)> {
        let position = self.start_to_resolve(partition);
        let has_time = [Some(position), self.end_of(partition)]
            .iter()
            .any(|it| matches!(it, Some(Position::Timestamp(_))));
        let start =
            Lookup { times: has_time.then(|| self.times()), accepts_deleted: true, ..position.into() };
        std::iter::once(start)
            .chain(self.until_to_resolve(partition).map(Lookup::from))
            .map(move |lookup| (partition, lookup))
    }

    /// A read from the beginning that stops at the current end looks up that end, and the response includes the log start. A leader does
    /// not confirm its high watermark for a lookup of the beginning, and a new leader's may be too low.
    fn start_to_resolve(&self, partition: PartitionIndex) -> Position {
        let needs_end = !self.follows() || self.end_of(partition) == Some(Position::End);
        match self.start_of(partition) {
            Position::Beginning if needs_end => Position::End,
            start => start,
        }
    }

    fn until_to_resolve(&self, partition: PartitionIndex) -> Option<Position> {
        self.end_of(partition).filter(|until| matches!(until, Position::BeforeEnd(_)))
    }

    fn plan_partition(
        &self,
        partition: PartitionIndex,
        answers: &mut impl Iterator<Item = Result<FoundOffset, OffsetError>>,
    ) -> Result<ReadPlan, OffsetError> {
        let missing = || OffsetError::UnknownPartition(partition);
        let from = match (answers.next().ok_or_else(missing)?, self.start_without_lookup(partition)) {
            (Err(_), Some((start, position))) => {
                let (start, bound) = (Some(start), StopBound::default());
                let (log_start, high_watermark) = (Offset::ZERO, Offset::ZERO);
                return Ok(ReadPlan {
                    partition,
                    start,
                    position,
                    bound,
                    log_start,
                    high_watermark,
                    deleted: None,
                });
            }
            (from, _) => from?,
        };
        let until = match self.until_to_resolve(partition) {
            Some(_) => Some(answers.next().ok_or_else(missing)??),
            None => None,
        };
        let bound = self.stop_bound(&from, until.as_ref());
        let (start, position) = match self.start_of(partition) {
            // Retention may have moved the log start since the lookup.
            Position::Beginning => (Start::Beginning, from.log_start),
            _ => (Start::Offset(from.offset), from.offset),
        };
        let is_empty = bound.end.is_some_and(|end| position >= end);
        let deleted = match self.start_of(partition) {
            Position::Offset(offset) if offset < from.offset => Some(DeletedStart::Offset(offset)),
            Position::Timestamp(time) if from.details.has_deleted_times => Some(DeletedStart::Time(time)),
            _ => None,
        };
        Ok(ReadPlan {
            partition,
            deleted,
            start: (!is_empty && deleted.is_none()).then_some(start),
            position,
            bound,
            log_start: from.log_start,
            high_watermark: from.readable_end,
        })
    }

    /// Rejects an end offset that looks like a time and is beyond all logs: it would read the whole topic.
    fn reject_time_as_offset(&self, plans: &[ReadPlan]) -> Option<OffsetError> {
        let Some(Position::Offset(offset)) = self.until else { return None };
        moment::meant_by(offset.0)?;
        let longest = plans.iter().max_by_key(|plan| plan.high_watermark)?;
        (longest.high_watermark < offset).then_some(OffsetError::OutOfRange {
            partition: longest.partition,
            offset,
            log_start: longest.log_start,
            high_watermark: longest.high_watermark,
        })
    }

    fn stop_bound(&self, from: &FoundOffset, until: Option<&FoundOffset>) -> StopBound {
        let times = self.times();
        let now_end = (!self.follows()).then_some(from.readable_end);
        let end = match self.end_of(from.partition) {
            None => return StopBound { end: now_end, times, times_end: None },
            Some(Position::Beginning) => from.log_start,
            Some(Position::End) => from.readable_end,
            Some(Position::Offset(offset)) => offset,
            Some(Position::BeforeEnd(_)) => until.map_or(from.readable_end, |found| found.offset),
            // If the leader cannot say where a past range ends, no later record may ever show it.
            Some(Position::Timestamp(until))
                if self.follows() && (from.details.times_end.is_some() || until > clock::now()) =>
            {
                return StopBound { end: None, times, times_end: Some(from.times_end()) };
            }
            Some(Position::Timestamp(_)) => from.times_end(),
        };
        StopBound { end: Some(now_end.map_or(end, |now_end| end.min(now_end))), times, times_end: None }
    }
}

impl ReadPlan {
    /// Returns the error for a partition whose start was deleted.
    pub(crate) fn start_error(&self, topic: &Arc<str>) -> Option<ConsumeError> {
        let ReadPlan { partition, log_start, high_watermark, .. } = *self;
        let topic = Arc::clone(topic);
        Some(match self.deleted? {
            DeletedStart::Offset(offset) => {
                ConsumeError::OffsetOutOfRange { topic, partition, offset, log_start, high_watermark }
            }
            DeletedStart::Time(from) => {
                ConsumeError::TimeOutOfRange { topic, partition, from, log_start, next: self.position }
            }
        })
    }
}

fn start_consumer(
    client: Client,
    options: &ConsumerOptions,
    topic: &Arc<TopicMetadata>,
    plans: &[ReadPlan],
) -> Consumer {
    let buffers = Arc::new(FetchBuffers::new([]));
    let order = match options.merge_by_time {
        _ if options.is_replay => {
            PartitionOrder::Replay(Box::new(ReplayMerge::new(options.times().from, clock::now())))
        }
        false => PartitionOrder::Turns(None),
        true => PartitionOrder::ByTime {
            merge: TimestampMerge::new(0),
            fronts: Vec::new(),
            follow: options.follows(),
        },
    };
    let mut consumer = Consumer {
        growth: TopicGrowth::watch(&client, options, topic, plans),
        time_slice: Default::default(),
        client,
        topic: Arc::clone(&topic.name),
        retry_timeout: options.retry_timeout,
        isolation: options.isolation,
        monitor: ConsumerMonitor::new(&buffers, []),
        cursors: Vec::new(),
        buffers,
        order,
        failures: VecDeque::new(),
        start_errors: VecDeque::new(),
        deferred_error: None,
        catch_up_goals: None,
        unfinished: 0,
        _fetchers: JoinSet::new(),
    };
    consumer.start_partitions(options, topic, plans);
    consumer
}

impl Consumer {
    /// Starts to read these partitions, and divides the memory among them and the earlier ones.
    pub(super) fn start_partitions(
        &mut self,
        options: &ConsumerOptions,
        topic: &Arc<TopicMetadata>,
        plans: &[ReadPlan],
    ) {
        let share = (options.memory_bytes / (self.cursors.len() + plans.len())) as u64;
        let share = share.clamp(limits::CONSUMER_CREDIT_BYTES_MIN, limits::CONSUME_CREDIT_BYTES_MAX);
        self.buffers.limit_shares(share);

        for plan in plans {
            let slot = self.buffers.add(plan.start, plan.high_watermark);
            assert_eq!(slot, self.cursors.len(), "a partition's buffer and cursor have the same index");
            let mut cursor = Cursor::new(Arc::clone(&topic.name), plan.partition, plan.position, plan.bound);
            if let Some(error) = plan.start_error(&topic.name) {
                self.start_errors.push_back(error);
                cursor.finish(cursor.generation());
                cursor.mark_failed();
            }
            if let PartitionOrder::Replay(merge) = &mut self.order {
                merge.add(cursor.is_finished());
            }
            if let PartitionOrder::ByTime { merge, fronts, .. } = &mut self.order {
                merge.add(if cursor.is_finished() {
                    NextRecordState::None
                } else {
                    NextRecordState::Awaited
                });
                fronts.push(None);
            }
            self.unfinished += usize::from(!cursor.is_finished());
            self.monitor.add_partition(slot, cursor.progress());
            self.cursors.push(cursor);

            let fetcher = Fetcher {
                client: self.client.clone(),
                topic: Arc::clone(topic),
                partition: plan.partition,
                slot,
                buffers: Arc::clone(&self.buffers),
                end: plan.bound.end,
                isolation: options.isolation,
                share,
                retry_timeout: options.retry_timeout,
                near: options.rack.clone().map(ReplicaSelector::new),
                is_near: false,
                waits_for_stream: false,
            };
            self._fetchers.spawn(fetcher.run());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lookup::offsets::LookupDetails;

    fn test_options(until: Option<Position>, follow: bool) -> ConsumerOptions {
        ConsumerOptions {
            topic: "t".into(),
            partitions: None,
            from: Position::Beginning,
            until,
            start_offsets: BTreeMap::new(),
            end_offsets: BTreeMap::new(),
            follow: Some(follow),
            merge_by_time: false,
            is_replay: false,
            memory_bytes: 1,
            retry_timeout: Duration::ZERO,
            rack: None,
            isolation: IsolationLevel::ReadCommitted,
        }
    }

    fn test_offset(offset: u64, timestamp: Option<i64>) -> FoundOffset {
        FoundOffset {
            partition: PartitionIndex(0),
            offset: Offset(offset),
            timestamp: timestamp.map(Timestamp),
            log_start: Offset(10),
            readable_end: Offset(100),
            high_watermark: Offset(120),
            details: LookupDetails::default(),
        }
    }

    #[test]
    fn until_is_capped_at_the_end_unless_following() {
        let cases = [
            (None, false, Some(100)),
            (None, true, None),
            (Some(Position::Beginning), false, Some(10)),
            (Some(Position::End), true, Some(100)),
            (Some(Position::Offset(Offset(50))), false, Some(50)),
            (Some(Position::Offset(Offset(500))), false, Some(100)),
            (Some(Position::Offset(Offset(500))), true, Some(500)),
        ];
        for (until, follow, expected) in cases {
            let bound = test_options(until, follow).stop_bound(&test_offset(10, None), None);
            assert_eq!(bound.end, expected.map(Offset), "{until:?} follow {follow}");
            assert_eq!(bound.times, TimeRange::default());
        }
    }

    /// A read stopped at a new leader's unconfirmed high watermark, and missed committed records without an error.
    #[test]
    fn bounded_read_from_the_beginning_looks_up_the_end() {
        for (until, follow) in [(None, false), (Some(Position::End), false), (Some(Position::End), true)] {
            let options = test_options(until, follow);
            let asked: Vec<_> =
                options.positions_to_resolve(PartitionIndex(0)).map(|(_, at)| at.position).collect();
            assert_eq!(asked, [Position::End]);

            let mut answers = [Ok(test_offset(100, None))].into_iter();
            let plan = options.plan_partition(PartitionIndex(0), &mut answers).expect("answered");
            assert_eq!((plan.start, plan.position), (Some(Start::Beginning), Offset(10)));
            assert_eq!(plan.bound.end, Some(Offset(100)));
        }
        assert_eq!(test_options(None, true).start_to_resolve(PartitionIndex(0)), Position::Beginning);
    }

    /// Markers and aborted records take offsets, so only the broker can count records back from the end.
    #[test]
    fn until_before_the_end_is_resolved_by_the_broker() {
        let options = test_options(Some(Position::BeforeEnd(30)), false);
        let asked: Vec<_> =
            options.positions_to_resolve(PartitionIndex(0)).map(|(_, at)| at.position).collect();
        assert_eq!(asked, [Position::End, Position::BeforeEnd(30)]);
        let mut answers = [test_offset(10, None), test_offset(55, None)].into_iter().map(Ok);
        let plan = options.plan_partition(PartitionIndex(0), &mut answers).expect("answered");
        assert_eq!(plan.bound.end, Some(Offset(55)));
    }

    #[test]
    fn until_time_ends_after_the_last_record_of_the_range_or_is_awaited() {
        let bound = |follow, times_end: Option<u64>| {
            let details = LookupDetails { times_end: times_end.map(Offset), ..LookupDetails::default() };
            let found = FoundOffset { details, ..test_offset(10, None) };
            let bound =
                test_options(Some(Position::Timestamp(Timestamp(7))), follow).stop_bound(&found, None);
            assert_eq!(bound.times, TimeRange { from: None, until: Some(Timestamp(7)) });
            (bound.end, bound.times_end)
        };
        assert_eq!(bound(false, Some(42)), (Some(Offset(42)), None));
        assert_eq!(bound(false, None), (Some(Offset(100)), None), "the broker does not know the end");
        assert_eq!(bound(true, Some(42)), (None, Some(Offset(42))));
    }

    #[test]
    fn unreached_end_offset_that_looks_like_a_time_is_rejected() {
        let refused = |offset: u64, until_end: u64| {
            let options = test_options(Some(Position::Offset(Offset(offset))), false);
            let answer = FoundOffset { readable_end: Offset(until_end), ..test_offset(10, None) };
            let plan =
                options.plan_partition(PartitionIndex(0), &mut [Ok(answer)].into_iter()).expect("answered");
            options.reject_time_as_offset(&[plan]).is_some()
        };
        assert!(refused(1_371_081_600_000, 100));
        assert!(refused(20_130_613, 100));
        assert!(!refused(20_130_613, 30_000_000), "a record has that offset");
        assert!(!refused(500, 100), "no time has that number");
    }

    #[test]
    fn following_consumer_starts_without_offset_lookup() {
        let silent = || {
            let partition = PartitionIndex(0);
            let error = crate::Error::NoLeader { topic: "t".into(), partition, leader: None };
            [Err(OffsetError::Other(error))].into_iter()
        };
        let plan = |options: ConsumerOptions| options.plan_partition(PartitionIndex(0), &mut silent()).ok();
        let from_beginning = plan(test_options(None, true)).expect("it may begin");
        assert_eq!((from_beginning.start, from_beginning.position), (Some(Start::Beginning), Offset(0)));
        let from = Position::Offset(Offset(7));
        let from_offset = plan(ConsumerOptions { from, ..test_options(None, true) }).expect("it may begin");
        assert_eq!((from_offset.start, from_offset.position), (Some(Start::Offset(Offset(7))), Offset(7)));
        assert!(plan(test_options(None, false)).is_none(), "its end needs a lookup");
        assert!(plan(ConsumerOptions { from: Position::End, ..test_options(None, true) }).is_none());
        assert!(plan(test_options(Some(Position::End), true)).is_none());
    }

    #[test]
    fn a_partition_that_starts_at_its_end_opens_no_stream() {
        let mut answers = [Ok(test_offset(100, None))].into_iter();
        let from_end = ConsumerOptions { from: Position::End, ..test_options(None, false) };
        let plan = from_end.plan_partition(PartitionIndex(0), &mut answers).expect("answered");
        assert_eq!(plan.start, None);
    }
}
