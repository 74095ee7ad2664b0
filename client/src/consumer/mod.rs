//! Consuming: one fetcher for each partition reads and verifies frames, the consumer decodes them record by record.
//!
//! ```text
//! consume stream ─► fetcher (verifies) ─► buffer ─► cursor (decodes) ─► merge or turns ─► Stream
//!        ▲                                              │
//!        └──────────── credit ◄──── used up ◄───────────┘
//! ```
//! Each partition has its own stream and share of the memory, so that one never blocks another.

mod assigned;
mod batch;
mod buffer;
mod builder;
mod credit;
mod cursor;
mod error;
mod fetcher;
mod frames;
mod growth;
mod history;
#[cfg(feature = "json")]
mod json;
mod leader_check;
mod merge;
mod near;
#[cfg(test)]
mod outage_tests;
mod record;
mod recover;
mod replay_merge;
#[cfg(test)]
mod slow_partition_tests;
mod stats;
#[cfg(test)]
mod transaction_tests;

pub(crate) use assigned::{
    AssignedPartitions, PartitionProgress, PartitionReader, PartitionToRead, ReadOptions,
};
pub use builder::ConsumerBuilder;
pub(crate) use builder::{ConsumerOptions, ReadPlan};
pub(crate) use cursor::StopBound;
pub use error::ConsumeError;
pub(crate) use history::ReadPosition;
#[cfg(feature = "json")]
pub use json::JsonError;
pub use record::{ConsumedRecord, RecordPosition};
pub use stats::{ConsumerMonitor, ConsumerStats};

use std::collections::VecDeque;
use std::ops::Range;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_core::Stream;
use quire_protocol::frame::Chain;
use quire_protocol::stream::Start;
use quire_protocol::transaction::IsolationLevel;
use quire_protocol::{BrokerId, Offset, PartitionIndex};
use tokio::task::JoinSet;

use crate::client::Client;
use crate::lookup::offsets::{self, RetryLimits};
use crate::lookup::position::Position;
use crate::time::cooperation::TimeSlice;

use batch::CatchUpGoals;
use buffer::{FetchBuffers, FetchStatus, TakeResult};
use cursor::{Cursor, CursorStep};
use growth::TopicGrowth;
use merge::{NextRecordState, TimestampMerge};
use replay_merge::ReplayMerge;

/// How far a consumer is behind in one partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PartitionLag {
    /// The partition.
    pub partition: PartitionIndex,
    /// The offset of the next record to be returned.
    pub position: Offset,
    /// The last high watermark received; for committed reads, the last stable offset.
    pub high_watermark: Offset,
    /// The number of offsets between the position and the high watermark.
    pub records: u64,
}

/// The hash chain of one partition, as far as a consumer has verified it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PartitionChain {
    /// The partition.
    pub partition: PartitionIndex,
    /// The offset after the last frame verified.
    pub next_offset: Offset,
    /// The chain up to and including that frame; `None` before the first one. Equal to that of the acknowledgement of
    /// the same frame, it shows that both saw the same history.
    pub chain: Option<Chain>,
    /// Frames whose link to the previous frame was verified. The first after a start or a seek has none.
    pub links: u64,
}

/// A [`Stream`] of records. Created by [`Client::consumer`].
///
/// After a lost connection it reconnects and resumes at the next offset. A partition that fails returns one
/// error; the others continue. A batch with malformed records returns [`ConsumeError::UnreadableBatch`] and
/// is skipped. Without `follow`, the stream ends when every partition is read to its end.
///
/// An unpolled consumer buffers at most its memory limit, plus one frame per partition.
#[derive(Debug)]
pub struct Consumer {
    client: Client,
    topic: Arc<str>,
    retry_timeout: Duration,
    isolation: IsolationLevel,
    cursors: Vec<Cursor>,
    buffers: Arc<FetchBuffers>,
    monitor: ConsumerMonitor,
    order: PartitionOrder,
    /// Errors not yet returned, each with its partition's index.
    failures: VecDeque<(usize, ConsumeError)>,
    /// The errors of partitions whose start was deleted. They precede all records.
    start_errors: VecDeque<ConsumeError>,
    /// The error that ended the last batch. The next request returns it.
    deferred_error: Option<ConsumeError>,
    /// Set while [`Consumer::catch_up`] has not caught up.
    catch_up_goals: Option<CatchUpGoals>,
    /// Partitions that may yet give records.
    unfinished: usize,
    /// Set if the consumer also reads partitions that are added later.
    growth: Option<Box<TopicGrowth>>,
    time_slice: TimeSlice,
    /// Dropping the consumer aborts the fetchers.
    _fetchers: JoinSet<()>,
}

#[derive(Debug)]
enum PartitionOrder {
    /// Round robin by slice. Holds the index of the cursor in use.
    Turns(Option<usize>),
    /// By timestamp. Holds each cursor's next record; with `follow`, idle partitions are not waited for.
    ByTime { merge: TimestampMerge, fronts: Vec<Option<ConsumedRecord>>, follow: bool },
    /// By the times at which a replay plays the records.
    Replay(Box<ReplayMerge>),
}

impl Consumer {
    /// Returns the next record; `None` when the consumer has reached its end.
    ///
    /// Cancel-safe: no record is lost when the future is dropped.
    pub async fn next(&mut self) -> Option<Result<ConsumedRecord, ConsumeError>> {
        std::future::poll_fn(|context| Pin::new(&mut *self).poll_next(context)).await
    }

    /// The same as a `Result`, for `while let Some(record) = consumer.try_next().await?`.
    ///
    /// # Errors
    /// If a partition cannot be read.
    pub async fn try_next(&mut self) -> Result<Option<ConsumedRecord>, ConsumeError> {
        self.next().await.transpose()
    }

    /// Repositions a partition, even after its end or an error, and returns the offset. `until` is unchanged.
    ///
    /// # Errors
    /// If the consumer does not read this partition, or the position does not exist.
    pub async fn seek(
        &mut self,
        partition: PartitionIndex,
        position: Position,
    ) -> Result<Offset, ConsumeError> {
        let slot = self.cursors.iter().position(|cursor| cursor.partition() == partition);
        let slot = slot.ok_or_else(|| {
            ConsumeError::InvalidSettings(format!("this consumer does not read partition {partition}"))
        })?;
        let asked = [(partition, position)];
        let waiting = RetryLimits { time_max: self.retry_timeout, partial_after: None };
        let (topic, answers) =
            offsets::list_with_warnings(waiting, &self.client, &self.topic, &asked, self.isolation).await?;
        let answer = answers.into_iter().next().ok_or_else(|| {
            ConsumeError::InvalidSettings("the broker returned no offset for the position".into())
        })?;
        let offset = answer.map_err(|refused| ConsumeError::of_position(refused, &topic))?.offset;
        self.deferred_error
            .take_if(|error| error.partition_to_reposition().is_some_and(|(_, of)| of == partition));
        self.jump(slot, offset);
        Ok(offset)
    }

    /// Returns the offset of the next record to be returned, for each partition.
    pub fn positions(&self) -> Vec<(PartitionIndex, Offset)> {
        let fronts = match &self.order {
            PartitionOrder::ByTime { fronts, .. } => fronts.as_slice(),
            PartitionOrder::Turns(_) | PartitionOrder::Replay(_) => &[],
        };
        let position = |(slot, cursor): (usize, &Cursor)| {
            let front = fronts.get(slot).and_then(Option::as_ref).map(|record| record.offset);
            (cursor.partition(), front.unwrap_or(cursor.position()))
        };
        self.cursors.iter().enumerate().map(position).collect()
    }

    /// Returns each partition's lag. The high watermark may be as old as the last records fetched.
    pub fn lag(&self) -> Vec<PartitionLag> {
        let lag = |(slot, (partition, position)): (usize, (PartitionIndex, Offset))| {
            let high_watermark = self.buffers.high_watermark(slot);
            PartitionLag { partition, position, high_watermark, records: high_watermark.since(position) }
        };
        self.positions().into_iter().enumerate().map(lag).collect()
    }

    /// Returns a handle that reads this consumer's counters from any task.
    pub fn monitor(&self) -> ConsumerMonitor {
        self.monitor.clone()
    }

    /// Returns how far each partition's chain is verified. Until a partition ends, this may be ahead of the
    /// returned records by 64 KiB plus one frame.
    pub fn chains(&self) -> Vec<PartitionChain> {
        self.cursors.iter().map(Cursor::chain).collect()
    }

    /// Returns the broker that each partition is read from at the moment, if it is read.
    pub fn sources(&self) -> Vec<(PartitionIndex, Option<BrokerId>)> {
        let source = |(slot, cursor): (usize, &Cursor)| (cursor.partition(), self.buffers.source(slot));
        self.cursors.iter().enumerate().map(source).collect()
    }

    /// Bytes of frames that were read and not yet returned.
    pub fn buffered_bytes(&self) -> usize {
        self.buffers.bytes() + self.cursors.iter().map(Cursor::held_bytes).sum::<usize>()
    }

    /// Returns each partition's unread offsets; the range is empty if its end is unknown.
    pub(crate) fn ranges(&self) -> Vec<(PartitionIndex, Range<Offset>)> {
        let end = self.cursors.iter().map(Cursor::end);
        let range = |((partition, start), end): ((PartitionIndex, Offset), Option<Offset>)| {
            (partition, start..end.unwrap_or(start).max(start))
        };
        self.positions().into_iter().zip(end).map(range).collect()
    }

    /// As [`Consumer::seek`], to an offset that is known to be there.
    pub(crate) fn jump_to(&mut self, partition: PartitionIndex, offset: Offset) {
        if let Some(slot) = self.cursors.iter().position(|cursor| cursor.partition() == partition) {
            self.jump(slot, offset);
        }
    }

    fn jump(&mut self, slot: usize, offset: Offset) {
        let start = (!self.cursors[slot].is_at_or_past_end(offset)).then_some(Start::Offset(offset));
        self.restart(slot, offset.into(), start);
    }

    /// Continues at this position, also after the end or an error. The fetcher starts at `start`, or waits if that is `None`.
    fn restart(&mut self, slot: usize, reached: ReadPosition, start: Option<Start>) {
        // A truncated log may never reach its earlier end.
        if reached.offset < self.cursors[slot].position() {
            self.catch_up_goals = None;
        }

        let cursor = &mut self.cursors[slot];
        let was_finished = cursor.is_finished();
        cursor.restart(reached, self.buffers.restart(slot, start));
        self.unfinished += usize::from(was_finished);
        self.unfinished -= usize::from(cursor.is_finished());
        match &mut self.order {
            PartitionOrder::Turns(current) => *current = current.filter(|current| *current != slot),
            PartitionOrder::Replay(merge) => merge.on_restart(slot, cursor.is_finished()),
            PartitionOrder::ByTime { merge, fronts, .. } => {
                fronts[slot] = None;
                let state =
                    if cursor.is_finished() { NextRecordState::None } else { NextRecordState::Awaited };
                merge.set(slot, state);
            }
        }
    }

    /// Returns and counts the partition's next record, and loads another slice if `may_take_slice`.
    fn advance(&mut self, slot: usize, may_take_slice: bool) -> AdvanceResult {
        let advanced = self.advance_uncounted(slot, may_take_slice);
        if matches!(advanced, AdvanceResult::Record(_)) {
            self.cursors[slot].count_returned();
        }
        advanced
    }

    /// As [`Consumer::advance`], for a record that is held back and counted later.
    fn advance_uncounted(&mut self, slot: usize, may_take_slice: bool) -> AdvanceResult {
        loop {
            let cursor = &mut self.cursors[slot];
            if cursor.is_finished() {
                return AdvanceResult::Nothing(FetchStatus::Ended);
            }
            match cursor.next() {
                CursorStep::Record(record) => return AdvanceResult::Record(record),
                CursorStep::Unreadable(error) => return AdvanceResult::Unreadable(error),
                CursorStep::Finished => {
                    self.finish(slot);
                    return AdvanceResult::Nothing(FetchStatus::Ended);
                }
                CursorStep::Failed(error) => {
                    self.finish(slot);
                    self.cursors[slot].mark_failed();
                    return AdvanceResult::Nothing(FetchStatus::Failed(error));
                }
                CursorStep::SliceNeeded { used } => {
                    if used > 0 {
                        self.buffers.release(slot, cursor.generation(), used);
                    }
                    if !may_take_slice {
                        return AdvanceResult::Nothing(FetchStatus::Reading);
                    }
                    match self.buffers.take(slot) {
                        TakeResult::Slice(slice) => cursor.load_slice(slice),
                        TakeResult::Nothing(status) => {
                            if matches!(status, FetchStatus::Ended | FetchStatus::Failed(_)) {
                                self.finish(slot);
                            }
                            if matches!(status, FetchStatus::Failed(_)) {
                                self.cursors[slot].mark_failed();
                            }
                            return AdvanceResult::Nothing(status);
                        }
                    }
                }
            }
        }
    }

    /// Stops reading this partition.
    fn finish(&mut self, slot: usize) {
        self.cursors[slot].finish(self.buffers.restart(slot, None));
        self.unfinished -= 1;
    }

    #[inline(always)]
    fn poll_without_yielding(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<ConsumedRecord, ConsumeError>>> {
        if let PartitionOrder::Turns(Some(slot)) = self.order
            && let Some(record) = self.cursors[slot].next_in_frame()
        {
            return Poll::Ready(Some(Ok(record)));
        }

        if let Some(error) = self.take_waiting_error() {
            return Poll::Ready(Some(Err(error)));
        }
        self.start_added_partitions(context);
        match self.order {
            PartitionOrder::Turns(_) => self.poll_round_robin(context).map(|next| next.map(|(_, next)| next)),
            PartitionOrder::ByTime { .. } => self.poll_by_time(context),
            PartitionOrder::Replay(_) => self.poll_replay(context),
        }
    }

    /// Takes an error that precedes all further records.
    fn take_waiting_error(&mut self) -> Option<ConsumeError> {
        self.deferred_error.take().or_else(|| self.take_start_error())
    }

    /// Polls the partitions round robin, one slice each. Returns each result with its partition's index.
    fn poll_round_robin(
        &mut self,
        context: &Context<'_>,
    ) -> Poll<Option<(usize, Result<ConsumedRecord, ConsumeError>)>> {
        loop {
            let (slot, may_take_slice) = match self.order {
                PartitionOrder::Turns(Some(slot)) => (slot, false),
                _ => match self.buffers.next_changed(context.waker()) {
                    Some(slot) => (slot, true),
                    None if self.unfinished == 0 => return Poll::Ready(None),
                    None => return Poll::Pending,
                },
            };
            match self.advance(slot, may_take_slice) {
                AdvanceResult::Record(record) => {
                    self.order = PartitionOrder::Turns(Some(slot));
                    return Poll::Ready(Some((slot, Ok(record))));
                }
                AdvanceResult::Unreadable(error) => {
                    self.order = PartitionOrder::Turns(Some(slot));
                    return Poll::Ready(Some((slot, Err(error))));
                }
                AdvanceResult::Nothing(status) => {
                    self.order = PartitionOrder::Turns(None);
                    if let FetchStatus::Failed(error) = status {
                        return Poll::Ready(Some((slot, Err(error))));
                    }
                }
            }
        }
    }

    /// Records in the order of their timestamps.
    fn poll_by_time(&mut self, context: &Context<'_>) -> Poll<Option<Result<ConsumedRecord, ConsumeError>>> {
        // A partition that had no record may have one now, which may be the oldest.
        while let Some(slot) = self.buffers.next_changed(context.waker()) {
            self.decode_next_record(slot);
        }
        if let Some((slot, error)) = self.failures.pop_front() {
            // After an unreadable batch the partition continues.
            self.decode_next_record(slot);
            return Poll::Ready(Some(Err(error)));
        }
        let PartitionOrder::ByTime { merge, fronts, .. } = &mut self.order else { return Poll::Pending };
        match merge.pop_oldest().and_then(|slot| fronts[slot].take().map(|record| (slot, record))) {
            Some((slot, record)) => {
                self.cursors[slot].count_returned();
                self.decode_next_record(slot);
                Poll::Ready(Some(Ok(record)))
            }
            None if self.unfinished == 0 => Poll::Ready(None),
            None => Poll::Pending,
        }
    }

    /// Decodes the record at the front of this partition, unless it is there already.
    fn decode_next_record(&mut self, slot: usize) {
        match &self.order {
            PartitionOrder::ByTime { merge, .. }
                if !matches!(merge.front(slot), NextRecordState::Record(_)) => {}
            _ => return,
        }
        let advanced = self.advance_uncounted(slot, true);
        let PartitionOrder::ByTime { merge, fronts, follow } = &mut self.order else { return };
        let front = match advanced {
            AdvanceResult::Record(record) => {
                let timestamp = record.timestamp;
                fronts[slot] = Some(record);
                NextRecordState::Record(timestamp)
            }
            AdvanceResult::Unreadable(error) => {
                self.failures.push_back((slot, error));
                NextRecordState::Awaited
            }
            AdvanceResult::Nothing(FetchStatus::Reading) => NextRecordState::Awaited,
            AdvanceResult::Nothing(FetchStatus::CaughtUp) if *follow => NextRecordState::None,
            AdvanceResult::Nothing(FetchStatus::CaughtUp) => NextRecordState::Awaited,
            AdvanceResult::Nothing(FetchStatus::Ended) => NextRecordState::None,
            AdvanceResult::Nothing(FetchStatus::Failed(error)) => {
                self.failures.push_back((slot, error));
                NextRecordState::None
            }
        };
        merge.set(slot, front);
    }
}

enum AdvanceResult {
    Record(ConsumedRecord),
    Unreadable(ConsumeError),
    Nothing(FetchStatus),
}

impl Stream for Consumer {
    type Item = Result<ConsumedRecord, ConsumeError>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let consumer = self.get_mut();
        std::task::ready!(consumer.time_slice.poll_proceed_sampled(context));
        let polled = consumer.poll_without_yielding(context);
        if polled.is_pending() {
            consumer.time_slice.end();
        }
        polled
    }
}
