//! Replays records at their recorded pace, faster, slower or without pauses.
//!
//! ```text
//! consumer, merged by time ─► filter ─► player ─► Stream
//!                                         │
//!                    ReplayControl ───► schedule: when is the next record due?
//! ```
//! The [`schedule`] computes due times without a clock; the [`player`] waits for them.

mod extent;
mod filter;
mod player;
mod schedule;

pub use extent::{Extent, Rehearsal};
pub use player::{ReplayControl, ReplayPosition};
pub use schedule::{InvalidSpeed, Speed};

use std::ops::Range;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures_core::Stream;
use quire_protocol::batch::Compression;
use quire_protocol::transaction::IsolationLevel;
use quire_protocol::{Offset, PartitionIndex, Timestamp, limits};

use crate::client::Client;
use crate::consumer::{ConsumeError, ConsumedRecord, Consumer, ConsumerBuilder};
use crate::lookup::position::Position;

use filter::{Filter, Predicate};
use player::Player;
use schedule::Schedule;

/// A replay's settings. Created by [`Client::replay`].
#[derive(Debug, Clone)]
pub struct ReplayBuilder {
    consumer: ConsumerBuilder,
    speed: Speed,
    gap_max: Option<Duration>,
    rate: Option<f64>,
    filter: Filter,
    records_max: u64,
}

/// A [`Stream`] of records in timestamp order, each returned when it is due.
///
/// The first record is due at once, and each later one after its distance from the first, divided by the
/// speed. Delays do not accumulate, but a stall of over a second shifts the schedule, so that no burst
/// follows. Timing is exact to about a millisecond.
///
/// Each partition keeps its order, and no single timestamp holds the replay up. A record that is later than its successor plays with that
/// successor. A record is due at once if its timestamp goes back, is absent, or is more than a day in the future.
///
/// The stream never passes the log end as of building. A failed partition returns one error; others go on.
#[derive(Debug)]
pub struct Replay {
    player: Player<Consumer>,
    ranges: Vec<(PartitionIndex, Range<Offset>)>,
    records_max: u64,
}

impl Client {
    /// Returns a builder for a replay.
    pub fn replay(&self) -> ReplayBuilder {
        ReplayBuilder::new(self.clone())
    }
}

impl ReplayBuilder {
    pub(crate) fn new(client: Client) -> ReplayBuilder {
        ReplayBuilder {
            consumer: ConsumerBuilder::new(client).merge_by_time(true),
            speed: Speed::Recorded,
            gap_max: None,
            rate: None,
            filter: Filter::default(),
            records_max: u64::MAX,
        }
    }

    /// The topic to replay. Required.
    #[must_use]
    pub fn topic(mut self, topic: impl Into<String>) -> ReplayBuilder {
        self.consumer = self.consumer.topic(topic);
        self
    }

    /// Only these partitions. Default all.
    #[must_use]
    pub fn partitions(mut self, partitions: impl IntoIterator<Item = PartitionIndex>) -> ReplayBuilder {
        self.consumer = self.consumer.partitions(partitions);
        self
    }

    /// Where to start, in every partition. Default [`Position::Beginning`].
    #[must_use]
    pub fn from(mut self, position: Position) -> ReplayBuilder {
        self.consumer = self.consumer.from(position);
        self
    }

    /// Where to stop, in every partition: before the record there, and at the latest at the end as it is when the replay
    /// is built. Default that end. A time selects records as in [`ConsumerBuilder::until`].
    #[must_use]
    pub fn until(mut self, position: Position) -> ReplayBuilder {
        self.consumer = self.consumer.until(position);
        self
    }

    /// Starts these partitions at these offsets. The other partitions start at [`ReplayBuilder::from`].
    #[must_use]
    pub fn start_offsets(
        mut self,
        offsets: impl IntoIterator<Item = (PartitionIndex, Offset)>,
    ) -> ReplayBuilder {
        self.consumer = self.consumer.start_offsets(offsets);
        self
    }

    /// Stops these partitions before these offsets. The other partitions stop at [`ReplayBuilder::until`].
    #[must_use]
    pub fn end_offsets(
        mut self,
        offsets: impl IntoIterator<Item = (PartitionIndex, Offset)>,
    ) -> ReplayBuilder {
        self.consumer = self.consumer.end_offsets(offsets);
        self
    }

    /// Which records of transactions are returned. Default [`IsolationLevel::ReadCommitted`]: aborted records are skipped, and a
    /// partition ends at its oldest open transaction.
    #[must_use]
    pub fn isolation_level(mut self, isolation: IsolationLevel) -> ReplayBuilder {
        self.consumer = self.consumer.isolation_level(isolation);
        self
    }

    /// Sets how fast records are replayed. Default [`Speed::Recorded`].
    #[must_use]
    pub fn speed(mut self, speed: Speed) -> ReplayBuilder {
        self.speed = speed;
        self
    }

    /// The longest wall-clock wait between two returned records, at any speed. Default unlimited.
    #[must_use]
    pub fn max_gap(mut self, gap: Duration) -> ReplayBuilder {
        self.gap_max = Some(gap);
        self
    }

    /// Returns at most this many records in a second, at any speed. Default unlimited.
    #[must_use]
    pub fn rate(mut self, records_per_second: f64) -> ReplayBuilder {
        self.rate = Some(records_per_second);
        self
    }

    /// Only records with this key. More keys widen the choice: any of them.
    #[must_use]
    pub fn key(mut self, key: impl Into<Bytes>) -> ReplayBuilder {
        self.filter.keys.push(key.into());
        self
    }

    /// Only records with this header and value. More headers narrow the choice: all of them. Of each
    /// [`DeadLetter`](crate::DeadLetter) header, only the last counts.
    #[must_use]
    pub fn header(mut self, name: impl Into<String>, value: impl Into<Bytes>) -> ReplayBuilder {
        self.filter.headers.push((name.into(), value.into()));
        self
    }

    /// Only records whose last header of this name contains this text. More headers narrow the choice: all of them.
    /// [`DeadLetter::ERROR_HEADER`](crate::DeadLetter::ERROR_HEADER) also matches the error in a letter of an earlier release.
    #[must_use]
    pub fn header_containing(mut self, name: impl Into<String>, text: impl Into<String>) -> ReplayBuilder {
        self.filter.header_parts.push((name.into(), text.into()));
        self
    }

    /// Only records for which `is_wanted` returns true. It sees the records that pass the other filters, one at a time. A second call
    /// replaces the function.
    #[must_use]
    pub fn filter<F>(
        mut self,
        is_wanted: impl Fn(ConsumedRecord) -> F + Send + Sync + 'static,
    ) -> ReplayBuilder
    where
        F: Future<Output = bool> + Send + 'static,
    {
        self.filter.predicate = Some(Predicate(Arc::new(move |record| Box::pin(is_wanted(record)))));
        self
    }

    /// Stops after this many matching records. Default all.
    #[must_use]
    pub fn records_max(mut self, records: u64) -> ReplayBuilder {
        self.records_max = records;
        self
    }

    /// Bytes of records read ahead, over all partitions; each has its share, and reads at least 4 KiB and one batch
    /// whatever that share is, so that no partition waits for another's memory. Default 32 MiB.
    #[must_use]
    pub fn memory_bytes(mut self, bytes: usize) -> ReplayBuilder {
        self.consumer = self.consumer.memory_bytes(bytes);
        self
    }

    /// How long a lost connection, or a partition without a leader, is retried before the partition, or building, ends
    /// with an error. Default 60 s.
    #[must_use]
    pub fn retry_timeout(mut self, timeout: Duration) -> ReplayBuilder {
        self.consumer = self.consumer.retry_timeout(timeout);
        self
    }

    /// Looks up the topic and the positions, and starts to read. The clock starts with the first record.
    ///
    /// # Errors
    /// If the speed is invalid, the topic, a partition or a position does not exist, or no broker is
    /// reachable.
    pub async fn build(self) -> Result<Replay, ConsumeError> {
        let schedule = self.schedule()?;
        // This pattern has no `..`, so that a new setting cannot be forgotten here. The schedule has the pace.
        let ReplayBuilder { mut consumer, filter, records_max: limit, speed: _, gap_max: _, rate: _ } = self;
        consumer.options.is_replay = true;
        let consumer = consumer.build().await?;
        let ranges = consumer.ranges();
        let records_max = extent::count_offsets(&ranges).min(limit);
        Ok(Replay {
            player: Player::new(consumer, schedule, filter, limit)
                .with_play_times(|consumer, _| consumer.played().clock),
            ranges,
            records_max,
        })
    }

    fn schedule(&self) -> Result<Schedule, ConsumeError> {
        if let Some(rate) = self.rate.filter(|rate| !(rate.is_finite() && *rate > 0.0)) {
            return Err(ConsumeError::InvalidSettings(format!(
                "a replay cannot return {rate} records a second"
            )));
        }
        let schedule = Schedule::new(self.speed, self.gap_max);
        Ok(schedule.map_err(|error| ConsumeError::InvalidSettings(error.to_string()))?.with_rate(self.rate))
    }

    /// Returns a builder for a consumer with minimal memory, to read a few records.
    fn sampling_consumer(&self) -> ConsumerBuilder {
        self.consumer.clone().memory_bytes(limits::CONSUMER_CREDIT_BYTES_MIN as usize)
    }
}

impl Replay {
    /// Returns the next record, when it is due; `None` when the replay has reached its end.
    ///
    /// Cancel-safe: no record is lost when the future is dropped.
    pub async fn next(&mut self) -> Option<Result<ConsumedRecord, ConsumeError>> {
        std::future::poll_fn(|context| Pin::new(&mut *self).poll_next(context)).await
    }

    /// Continues after an error that this replay has returned, as [`Consumer::recover`] does. Otherwise the error's partition has ended.
    ///
    /// # Errors
    /// Returns the error itself if it is [fatal](ConsumeError::is_fatal).
    pub fn recover(&mut self, error: ConsumeError) -> Result<(), ConsumeError> {
        self.player.source_mut().recover(error)
    }

    /// As [`Consumer::take_start_error`].
    pub fn take_start_error(&mut self) -> Option<ConsumeError> {
        self.player.source_mut().take_start_error()
    }

    /// Returns the time in the recording at which the last returned record was due. It never goes back, and is [`Timestamp::NONE`]
    /// before the first record with a plausible timestamp. Call it before the next record is awaited.
    pub fn play_time(&self) -> Timestamp {
        self.player.source().played().clock
    }

    /// Returns the compression of the batch that had the last returned record. Call it before the next record is awaited.
    pub fn compression(&self) -> Compression {
        self.player.source().played().compression
    }

    /// Returns a handle that pauses, resumes, steps and changes the speed from any task.
    pub fn control(&self) -> ReplayControl {
        self.player.control()
    }

    /// Returns the offsets at which each partition starts and stops. They are fixed when the replay is built.
    pub fn ranges(&self) -> &[(PartitionIndex, Range<Offset>)] {
        &self.ranges
    }

    /// Returns an upper bound for the number of records; filters, records of other times, compaction and transactions may leave fewer.
    pub fn records_max(&self) -> u64 {
        self.records_max
    }

    /// Bytes of frames that were read and not yet returned.
    pub fn buffered_bytes(&self) -> usize {
        self.player.source().buffered_bytes()
    }
}

impl Stream for Replay {
    type Item = Result<ConsumedRecord, ConsumeError>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        Pin::new(&mut self.get_mut().player).poll_next(context)
    }
}
