//! Resolves positions in a partition (beginning, end, offset, timestamp) to offsets.

use std::time::Duration;

use futures_util::future::join_all;
use quire_base::tasks::spawn_blocking;
use quire_host::clock::Clock;
use quire_protocol::frame::FrameHeader;
use quire_protocol::key_layout::KeyLayout;
use quire_protocol::transaction::{IsolationLevel, OpenTransaction};
use quire_protocol::{
    ErrorCode, LeaderEpoch, Offset, PartitionIndex, TimeRange, Timestamp, TopicId, TopicPartition,
};
use quire_shard::error::{RequestError, Result};
use quire_shard::{PartitionHandle, not_leader_error};
use quire_storage::{ReadError, Residency};
use tokio::time::{Instant, timeout};

use super::access::{self, Operation};
use super::authorized::AuthorizedPartition;
use super::caller::Caller;
use super::reading::{CountBack, VisibleLog, archived, readable_end};
use super::{leadership, time_ranges};

/// How long a response waits for the bucket to supply a detail that it may omit.
pub(super) const OPTIONAL_LOOKUP_TIME_MAX: Duration = Duration::from_secs(1);
/// The lookups of one request that run at once.
const CONCURRENT_LOOKUPS: usize = 128;

/// A resolved offset. The timestamp is set only if a timestamp lookup found a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FoundOffset {
    pub offset: Offset,
    pub timestamp: Timestamp,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OffsetSpec {
    Beginning,
    End,
    Offset(Offset),
    /// This many records before the end.
    BeforeEnd(u64),
    Timestamp(Timestamp),
}

/// The result for one partition.
pub struct ListedOffset {
    pub found: Result<FoundOffset>,
    pub log_start: Offset,
    pub last_stable_offset: Offset,
    pub high_watermark: Offset,
}

/// Where the records of a time range are in one partition.
#[derive(Default)]
pub struct FoundTimes {
    /// No readable record from here on is in the range; `None` if that is unknown.
    pub end: Option<Offset>,
    pub has_deleted: bool,
}

/// Resolves positions in one topic.
pub struct OffsetFinder<'a> {
    caller: &'a Caller,
    topic: TopicId,
    opened_at: Instant,
}

impl<'a> OffsetFinder<'a> {
    /// Fails if the caller may not describe the topic.
    pub fn open(caller: &'a Caller, topic: TopicId) -> Result<OffsetFinder<'a>> {
        check_topic_exists(caller, topic)?;
        Ok(OffsetFinder { caller, topic, opened_at: Instant::now() })
    }

    pub async fn find(
        &self,
        partition: PartitionIndex,
        at: OffsetSpec,
        isolation: IsolationLevel,
    ) -> ListedOffset {
        let id = TopicPartition { topic: self.topic, partition };
        if at != OffsetSpec::Beginning {
            leadership::wait_for_lease(self.caller, id, self.opened_at).await;
        }
        match self.caller.context.partitions.leader_replica(id) {
            Ok(partition) => ListedOffset {
                log_start: partition.log_start(),
                found: find_offset(self.caller, &partition, at, isolation).await,
                // Read last, because `find` checks that they are confirmed.
                last_stable_offset: partition.reader().last_stable_offset(),
                high_watermark: partition.reader().high_watermark(),
            },
            Err(error) => error.into(),
        }
    }

    /// Continues a lookup of `at`, which has returned `first`, for a read of these times.
    pub async fn find_times(
        &self,
        partition: PartitionIndex,
        times: TimeRange,
        at: OffsetSpec,
        first: FoundOffset,
        isolation: IsolationLevel,
    ) -> Result<FoundTimes> {
        let partition =
            self.caller.context.partitions.leader_replica(TopicPartition { topic: self.topic, partition })?;
        let has_deleted = match at {
            OffsetSpec::Timestamp(from) => time_ranges::has_deleted(self.caller, &partition, from).await?,
            _ => false,
        };
        // A client looks up the end for a read from the beginning.
        let start = if at == OffsetSpec::End { partition.log_start() } else { first.offset };
        let end =
            time_ranges::find_end(self.caller, &partition, times, start, isolation, self.opened_at).await;
        Ok(FoundTimes { end, has_deleted })
    }

    pub fn key_layout(&self) -> Option<KeyLayout> {
        self.caller.image().topic(self.topic)?.key_layout().cloned()
    }

    /// Whether the partition may have a later end at a leader that this broker cannot reach.
    pub fn may_be_outdated(&self, partition: PartitionIndex) -> bool {
        leadership::is_cut_off(self.caller, TopicPartition { topic: self.topic, partition })
    }

    /// Returns the partition's open transactions, oldest first, each with its age (milliseconds).
    pub fn open_transactions(&self, partition: PartitionIndex) -> Vec<(OpenTransaction, u64)> {
        let found =
            self.caller.context.partitions.leader_replica(TopicPartition { topic: self.topic, partition });
        let open = found.map(|partition| partition.reader().open_transactions()).unwrap_or_default();
        open.into_iter().map(|open| (open, elapsed_ms(self.caller, open.started_at))).collect()
    }

    /// Returns how long ago the record at this offset was appended, if it can be read.
    pub async fn age_ms(&self, partition: PartitionIndex, offset: Offset) -> Option<u64> {
        record_age_ms(self.caller, TopicPartition { topic: self.topic, partition }, offset).await
    }
}

/// Every permission on a topic reveals its offsets.
impl<P> AuthorizedPartition<'_, P> {
    /// Fails on a follower, on a new leader whose high watermark is not confirmed yet, and on a leader that may have been replaced.
    pub fn check_end_known(&self) -> Result<()> {
        check_end_current(self.caller, &self.handle)
    }

    /// Finds the first record below the readable end with this timestamp or a later one. As in Kafka, it may be aborted.
    pub async fn offset_for_time(&self, time: i64, isolation: IsolationLevel) -> Result<Option<FoundOffset>> {
        let end = self.readable_end(isolation);
        look_up_time(self.caller, &self.handle, Timestamp(time), None, end).await
    }

    /// Finds the readable record with the largest timestamp. The log's own maximum may belong to a deleted or uncommitted record; then
    /// this does a binary search.
    pub async fn max_timestamp_offset(&self, isolation: IsolationLevel) -> Result<Option<FoundOffset>> {
        let mut latest = self.handle.reader().max_timestamp();
        if let Some(log) = archived::open(self.caller, &self.handle) {
            latest = latest.max(Box::pin(archived::max_timestamp(&log)).await?);
        }
        let mut low = 0;
        let mut high = latest.map_or(-1, |latest| latest.0);
        let mut sought = high;
        let mut best = None;
        while low <= high {
            match self.offset_for_time(sought, isolation).await? {
                Some(found) if found.timestamp.0 >= high => return Ok(Some(found)),
                Some(found) => (low, best) = (found.timestamp.0.max(sought) + 1, Some(found)),
                None => high = sought - 1,
            }
            sought = i64::midpoint(low, high);
        }
        Ok(best)
    }

    /// Returns the leader epoch that wrote this offset, or else the current one. `None` if the bucket has it and is unavailable.
    pub async fn epoch_at(&self, offset: Offset) -> Option<LeaderEpoch> {
        let epochs = archived::epochs_from(self.caller, &self.handle, offset, None);
        let epochs = timeout(OPTIONAL_LOOKUP_TIME_MAX, epochs).await.ok()?.ok()?;
        Some(epochs.epoch_at(offset).unwrap_or_else(|| self.leader_epoch()))
    }

    /// Returns the last leader epoch up to `epoch`, with its end offset. `None` if `epoch` has not started.
    pub async fn epoch_end(&self, epoch: LeaderEpoch) -> Result<Option<(LeaderEpoch, Offset)>> {
        let current = self.leader_epoch();
        // Read the end first, so that the epoch cache includes every epoch that wrote before it.
        let log_end = self.log_end();
        if epoch >= current {
            return Ok((epoch == current).then_some((epoch, log_end)));
        }
        let epochs = archived::epochs_from(self.caller, &self.handle, Offset::MAX, Some(epoch)).await?;
        // An epoch whose records are all deleted ended no later than the first known epoch started.
        let before_all = (epoch, epochs.entries().first().map_or(log_end, |first| first.start_offset));
        Ok(Some(epochs.end_offset_for(epoch, log_end).unwrap_or(before_all)))
    }
}

impl From<RequestError> for ListedOffset {
    fn from(error: RequestError) -> ListedOffset {
        ListedOffset {
            found: Err(error),
            log_start: Offset::ZERO,
            last_stable_offset: Offset::ZERO,
            high_watermark: Offset::ZERO,
        }
    }
}

/// Runs the lookups of one request, several at once, because each may take round trips to the bucket. Keeps their order.
pub async fn look_up_all<T, F: Future>(requests: Vec<T>, look_up: impl Fn(T) -> F) -> Vec<F::Output> {
    let mut results = Vec::with_capacity(requests.len());
    let mut rest = requests.into_iter();
    while !rest.as_slice().is_empty() {
        let running = join_all(rest.by_ref().take(CONCURRENT_LOOKUPS).map(&look_up));
        results.extend(running.await);
    }
    results
}

fn check_topic_exists(caller: &Caller, topic: TopicId) -> Result<()> {
    let image = caller.image();
    match image.topic(topic) {
        Some(known) => access::authorize_by_id(caller, &image, Operation::Describe, known),
        None => access::check_not_deleted(&image, topic),
    }
}

async fn find_offset(
    caller: &Caller,
    partition: &PartitionHandle,
    at: OffsetSpec,
    isolation: IsolationLevel,
) -> Result<FoundOffset> {
    if at != OffsetSpec::Beginning {
        check_end_current(caller, partition)?;
    }
    let log_start = partition.log_start();
    let end = readable_end(partition, isolation);
    let offset = match at {
        OffsetSpec::Beginning => log_start,
        OffsetSpec::End => end,
        OffsetSpec::Offset(offset) => check_in_range(partition, offset)?,
        OffsetSpec::BeforeEnd(records) => {
            let mut back = CountBack::new(log_start..end, records);
            if partition.reader().has_transactions() || partition.config().cleanup.compacts() {
                back = look_up(caller, partition, isolation, move |log| log.count_back(back)).await?;
            } else {
                let local = partition.reader().log_start()..end;
                back.pass(local.start, vec![local]);
            }
            if let Some(log) = archived::open(caller, partition) {
                back = Box::pin(archived::count_back(&log, back, isolation)).await?;
            }
            back.offset()
        }
        OffsetSpec::Timestamp(timestamp) => {
            return find_by_timestamp(caller, partition, timestamp, isolation).await;
        }
    };
    Ok(FoundOffset { offset, timestamp: Timestamp::NONE })
}

/// Fails with a retriable error unless this broker is the leader and its high watermark is confirmed. A new
/// leader's high watermark may be below the one its predecessor exposed, and a follower's always may.
///
/// Also fails if damage has left the log without a record, because a read up to the end would report an empty partition. A log with
/// intact records reports their end, so that such a read can save them.
pub(super) fn check_end_known(partition: &PartitionHandle) -> Result<()> {
    let role = partition.role();
    if !role.is_leading {
        return Err(not_leader_error(role.leader));
    }
    if !role.is_settled {
        let message = "the leader is new, and its high watermark is not confirmed yet";
        return Err(RequestError::new(ErrorCode::Unavailable, message));
    }
    if partition.log_start() >= partition.reader().end_offset() {
        partition.check_end_intact()?;
    }
    Ok(())
}

/// Like [`check_end_known`], but also fails on a leader that may have been replaced. Its successor may have a later end.
pub(super) fn check_end_current(caller: &Caller, partition: &PartitionHandle) -> Result<()> {
    if partition.role().is_leading {
        leadership::check_confirmed_or_alone(caller, partition)?;
    }
    check_end_known(partition)
}

/// Checks that the offset is between log start and high watermark, inclusive. The error names the range.
pub(super) fn check_in_range(partition: &PartitionHandle, offset: Offset) -> Result<Offset> {
    let log_start = partition.log_start();
    let end = partition.reader().high_watermark();
    if offset < log_start || offset > end {
        return Err(RequestError::out_of_range(offset, log_start, end));
    }
    Ok(offset)
}

/// Returns how long ago the record at this offset was appended (milliseconds), if it can be read.
async fn record_age_ms(caller: &Caller, id: TopicPartition, offset: Offset) -> Option<u64> {
    let partition = caller.context.partitions.leader_replica(id).ok()?;
    if offset >= partition.reader().high_watermark() {
        return None;
    }
    if let Some(log) = archived::open(caller, &partition).filter(|log| offset < log.end) {
        let found =
            timeout(OPTIONAL_LOOKUP_TIME_MAX, Box::pin(archived::first_append(&log, offset, None))).await;
        return found.ok()?.ok()?.map(|(_, appended_at)| elapsed_ms(caller, appended_at));
    }
    let frame = frame_header_at(caller, &partition, offset).await.ok()??;
    Some(elapsed_ms(caller, frame.append_time))
}

fn elapsed_ms(caller: &Caller, since: Timestamp) -> u64 {
    caller.context.clock.now().timestamp.0.saturating_sub(since.0).max(0) as u64
}

/// Returns the header of the committed batch that holds this offset, or of the next one. Takes a lookup
/// permit, because it reads the whole batch.
pub(super) async fn frame_header_at(
    caller: &Caller,
    partition: &PartitionHandle,
    offset: Offset,
) -> Result<Option<FrameHeader>> {
    let permit = caller.time_lookups.reserve_briefly().await;
    let reader = partition.reader().clone();
    let look = move || {
        let _permit = permit;
        let slice = reader.read(offset, 1, reader.high_watermark(), Residency::Any);
        slice.map(|slice| slice.frames.first().and_then(|frame| FrameHeader::parse(frame).ok()))
    };
    match spawn_blocking(look).await {
        Ok(Ok(frame)) => Ok(frame),
        Ok(Err(error)) => Err(partition.read_failed(error).await),
        Err(_) => Err(RequestError::new(ErrorCode::Internal, "looking for a batch was interrupted")),
    }
}

/// Finds the first record that a consumer receives with this timestamp or a later one, or else the readable end.
pub(super) async fn find_by_timestamp(
    caller: &Caller,
    partition: &PartitionHandle,
    timestamp: Timestamp,
    isolation: IsolationLevel,
) -> Result<FoundOffset> {
    let end = readable_end(partition, isolation);
    let found = look_up_time(caller, partition, timestamp, Some(isolation), end).await?;
    Ok(found.unwrap_or(FoundOffset { offset: end, timestamp: Timestamp::NONE }))
}

/// Finds the first record below `end` with this timestamp or a later one, in the archive and then in the local log. With
/// `visible_to`, only the records that such a consumer receives count.
async fn look_up_time(
    caller: &Caller,
    partition: &PartitionHandle,
    time: Timestamp,
    visible_to: Option<IsolationLevel>,
    end: Offset,
) -> Result<Option<FoundOffset>> {
    let isolation = visible_to.unwrap_or(IsolationLevel::ReadUncommitted);
    let find = move |log: &VisibleLog| match visible_to {
        Some(_) => log.offset_at_time(time),
        None => log.reader.offset_at_time(time, end),
    };
    let unsearched = |from| archived::open(caller, partition).filter(|log| log.end > from);
    let mut from = Offset::ZERO;
    let found = loop {
        if let Some(log) = unsearched(from) {
            match Box::pin(archived::offset_at_time(caller, &log, from.max(log.head.start), time, isolation))
                .await?
            {
                None => from = log.end,
                found => break found.filter(|(offset, _)| *offset < end),
            }
        }
        // A request may name thousands of partitions without such a record, and a blocking task for each would take most of its time.
        let found = match partition.reader().max_timestamp() < Some(time) {
            true => Ok(None),
            false => look_up(caller, partition, isolation, find).await,
        };
        // Local retention may have deleted records between the two searches.
        if unsearched(from).is_none() {
            break found?;
        }
    };
    Ok(found.map(|(offset, timestamp)| FoundOffset { offset, timestamp }))
}

/// Runs a lookup that may read from disk.
pub(super) async fn look_up<T: Send + 'static>(
    caller: &Caller,
    partition: &PartitionHandle,
    isolation: IsolationLevel,
    find: impl FnOnce(&VisibleLog) -> Result<T, ReadError> + Send + 'static,
) -> Result<T> {
    let permit = caller.time_lookups.reserve_briefly().await;
    let log =
        VisibleLog { reader: partition.reader().clone(), isolation, end: readable_end(partition, isolation) };
    let look = move || {
        // The lookup holds the permit, because it continues if the client disconnects.
        let _permit = permit;
        find(&log)
    };
    match spawn_blocking(look).await {
        Ok(Ok(found)) => Ok(found),
        Ok(Err(error)) => Err(partition.read_failed(error).await),
        Err(_) => Err(RequestError::new(ErrorCode::Internal, "looking for an offset was interrupted")),
    }
}
