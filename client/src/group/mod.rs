//! Consuming as a member of a group. The partitions are spread over the members, and processed records are committed, so that the
//! next member continues after them.
//!
//! ```text
//!  coordinator ◄── heartbeats, commits ── task (membership) ── release, take, lose ──► GroupConsumer ─► Stream
//!                                              ▲                                            │
//!                                              └──────── released, taken, commit ◄──────────┘
//! ```
//! The task runs on the client's [heartbeat thread](crate::client::background). Records do not pass it.

mod acks;
mod backlog;
mod batch;
mod builder;
mod commits;
pub(crate) mod coordinator;
mod drain;
mod events;
pub(crate) mod heartbeats;
mod held;
mod member;
pub(crate) mod membership;
mod missing_topics;
mod monitor;
mod pattern;
mod polls;
mod preparing;
mod range;
mod session;
mod stored_offsets;
mod task;
mod transactional;

pub use acks::RecordAcks;
pub(crate) use builder::random_member_id;
pub use builder::{Assignor, GroupConsumerBuilder};
pub(crate) use member::{Member, MemberEvent};
pub(crate) use missing_topics::MissingTopics;
pub(crate) use task::{LEAVE_TIMEOUT, encode_offset};
pub(crate) use transactional::{Revocation, TransformEvent};

use std::collections::BTreeSet;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use futures_core::Stream;
use quire_protocol::{CollectBTree, Offset, PartitionIndex, TopicPartition};
use tokio::sync::{mpsc, oneshot};
use tokio::time::Sleep;

use crate::client::background::finish_before_exit;
use crate::consumer::{AssignedPartitions, ConsumeError, ConsumedRecord, ReadPosition};
use crate::error::Error;
use crate::time::cooperation::TimeSlice;

use batch::OpenBatch;
use builder::{RebalanceListener, group_partition};
use commits::Offsets;
use coordinator::Coordinator;
use drain::Drain;
use held::HeldRecords;
use polls::PollTracker;
use range::RangeProgress;
use session::LatestSession;
use stored_offsets::StoredOffsets;
use task::{Command, Event};
use transactional::TransactionalState;

/// A record that was read, with its partition and the position after it.
type FetchedRecord = (TopicPartition, ReadPosition, ConsumedRecord);

/// A partition that was assigned to a member, or taken away from it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupPartition {
    /// The topic.
    pub topic: Arc<str>,
    /// The topic's id and the partition's number.
    pub id: TopicPartition,
    /// Whether the partition was lost, not revoked: others may have read it, because the member was fenced or has had no response from
    /// its coordinator for a whole grace.
    pub is_lost: bool,
}

/// A member's lag in one of its partitions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupLag {
    /// The topic.
    pub topic: Arc<str>,
    /// The partition.
    pub partition: PartitionIndex,
    /// The offset of the next record to be returned.
    pub position: Offset,
    /// The high watermark as last reported; for committed reads, the last stable offset.
    pub high_watermark: Offset,
    /// The high watermark minus the position.
    pub records: u64,
    /// Whether the partition is paused.
    pub is_paused: bool,
}

/// A [`Stream`] of the assigned partitions' records, which ends only if the member has a [range](crate::ConsumerBuilder::group). Created
/// by [`GroupConsumerBuilder::start`].
///
/// # Delivery
/// Every record is delivered **at least once** to a member of the group. A record counts as processed when the next one is
/// requested, and never before. Processed records are committed every commit interval, when partitions are given up, and on
/// leaving. Records are delivered twice
///
/// - after a crash, and when a member is fenced (its session or its time to give up partitions has expired, or it was busy with a
///   record for longer than its poll interval): those since the last commit, and the current one;
/// - after [`GroupConsumer::leave`] or a drop: the current one, unless it was committed;
/// - with manual commits, whenever a partition changes hands: those since the last commit;
/// - after a seek back, by this consumer or by `quire group reset`.
///
/// To process several records at a time, use [`GroupConsumerBuilder::workers`]. If your own tasks process them, [`RecordAcks`] report
/// each processed record; then requesting the next record reports nothing.
///
/// For exactly once from topic to topic, use [`TransactionalProducer::transform`](crate::TransactionalProducer::transform). For
/// exactly-once effects in a database, store the offset together with the effect: see [`GroupConsumerBuilder::start_offsets`].
///
/// # Stream adapters
/// A record that comes through [`Stream`] counts as processed only at a request after it was dropped. So adapters that read ahead, such
/// as `for_each_concurrent`, `buffer_unordered` and `ready_chunks`, commit no record that a handler still has:
///
/// ```no_run
/// # async fn bill(_: &quire_client::ConsumedRecord) {}
/// # async fn run(client: quire_client::Client) -> Result<(), quire_client::ConsumeError> {
/// use futures_util::{StreamExt, TryStreamExt};
///
/// let consumer = client.consumer().group("billing").topics(["orders"]).start().await?;
/// consumer.map(Ok).try_for_each_concurrent(32, |next| async move {
///     match next {
///         Ok(record) => bill(&record).await,
///         Err(error) if error.is_fatal() => return Err(error),
///         Err(error) => eprintln!("{error}"),
///     }
///     Ok(())
/// }).await
/// # }
/// ```
///
/// Keep the record until its work is done. A clone of the record, of its `topic`, of its `value` or of a tombstone's `key` holds the
/// partition's commits back too, so copy the bytes that you store. If a value outlives its record and blocks the commits for the poll
/// interval, the stream returns [`ConsumeError::ValueKept`]. [`GroupConsumer::commit`] and [`RecordAcks`] do not wait for a drop.
///
/// [`GroupConsumer::next`] and [`GroupConsumer::next_batch`] do not wait for it either. A loop that sends their records to a channel or
/// a new task needs [`RecordAcks`], or must read through the `Stream`.
///
/// # Synchronous work
/// Heartbeats run on a thread of their own, so a record may block the runtime for up to the poll interval. During a rebalance the limit
/// is the rebalance timeout. The consumer yields to the runtime every few milliseconds, so a loop need not await anything else. A member
/// that has lost contact with its coordinator delivers nothing meanwhile: see [`GroupConsumerBuilder::session_timeout`].
///
/// # Errors
/// A partition that cannot be read returns an error; the others continue. A partition without a leader returns one after each retry
/// timeout, and is tried again. If retention removed records before they were read, the error says so, and reading continues after
/// the gap. After a truncated log or an unclean election, reading goes back to the first record that differs from what was
/// read, with a warning in the log (`tracing`) and a count in its [monitor](GroupConsumer::monitor). A member that restarted
/// may go back further, and receives records twice.
/// A batch with malformed records returns [`ConsumeError::UnreadableBatch`] once; reading and commits continue after it.
/// An error that ends the membership is returned by every further call. [`ConsumeError::is_fatal`] distinguishes the errors after
/// which reading does not continue.
pub struct GroupConsumer {
    member: Arc<str>,
    coordinator: Arc<Coordinator>,
    assigned: AssignedPartitions,
    events: mpsc::UnboundedReceiver<Event>,
    /// Sends commands to the group's background task; `None` once the consumer has left the group.
    commands: Option<mpsc::UnboundedSender<Command>>,
    /// When the member stops delivering, unless its lease is extended; `None` without a session.
    session_deadline: Option<Instant>,
    session: Arc<LatestSession>,
    /// The event that ended the last batch. The next request handles it.
    deferred_event: Option<Event>,
    /// The result of a commit whose caller was cancelled. The next commit that waits reports it.
    commit_result: Option<oneshot::Receiver<Result<(), Error>>>,
    /// Whether the whole member is paused.
    is_paused: bool,
    stored_offsets: Option<StoredOffsets>,
    time_slice: TimeSlice,
    polls: Arc<PollTracker>,
    /// Wakes an application that waits for a record, so that it keeps polling and does not count as idle.
    poll_timer: Interval,
    commit_timer: Interval,
    /// Whether processed records are committed only on request.
    is_manual: bool,
    /// Processed records whose commit is not requested yet.
    processed: Offsets,
    /// The partitions of the record or batch that was returned last, and the positions after its records, in the order read.
    current: Vec<(TopicPartition, ReadPosition)>,
    held: HeldRecords,
    open_batch: OpenBatch,
    /// The error that ended the last batch. The next request handles it.
    deferred_error: Option<ConsumeError>,
    /// How long revoked partitions wait for acknowledgements.
    drain_timeout: Option<Duration>,
    drains: Vec<Drain>,
    /// If set, records count as processed when they are acknowledged, not when the next one is requested.
    acks: Option<RecordAcks>,
    on_assigned: Option<RebalanceListener>,
    on_revoked: Option<RebalanceListener>,
    failure: Option<Error>,
    /// Set if the member ends after a range.
    range: Option<RangeProgress>,
    transactional: TransactionalState,
}

impl std::fmt::Debug for GroupConsumer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("GroupConsumer")
            .field("group", &self.coordinator.group())
            .field("member", &self.member)
            .field("assigned", &self.assigned.ids().collect::<Vec<_>>())
            .finish_non_exhaustive()
    }
}

impl GroupConsumer {
    /// Returns the next record.
    ///
    /// Cancel-safe: no record is lost when the future is dropped.
    ///
    /// # Errors
    /// See [`GroupConsumer`]. A member with a range returns [`ConsumeError::EndOfRange`] at its end.
    pub async fn next(&mut self) -> Result<ConsumedRecord, ConsumeError> {
        std::future::poll_fn(|context| self.poll_record(context)).await
    }

    /// Like [`GroupConsumer::next`], with the signature of [`Consumer::try_next`](crate::Consumer::try_next).
    /// Returns `None` only at the end of a [range](crate::ConsumerBuilder::group).
    ///
    /// # Errors
    /// See [`GroupConsumer`].
    pub async fn try_next(&mut self) -> Result<Option<ConsumedRecord>, ConsumeError> {
        match self.next().await {
            Err(ConsumeError::EndOfRange) => Ok(None),
            next => next.map(Some),
        }
    }

    /// Returns the group's name.
    pub fn group(&self) -> &str {
        self.coordinator.group()
    }

    /// Returns this member's id, as the group's description shows it.
    pub fn member(&self) -> &str {
        &self.member
    }

    /// Returns the partitions that this member reads.
    pub fn assignment(&self) -> Vec<GroupPartition> {
        let of = |id| self.assigned.topic_of(id).map(|topic| group_partition(id, &topic.name, false));
        self.assigned.ids().filter_map(of).collect()
    }

    /// Returns the lag of each of the member's partitions.
    ///
    /// Until its first partitions arrive, a member has the lag that the group had at [`GroupConsumerBuilder::start`], in all partitions.
    /// That ends after the rebalance timeout if it gets none. A member from [`GroupConsumerBuilder::build`] has no entries until then.
    pub fn lag(&self) -> Vec<GroupLag> {
        let unreturned = self.open_batch.first_offsets();
        let partition_progress =
            self.assigned.partition_progress().into_iter().chain(self.monitor().backlog());
        partition_progress
            .map(|progress| {
                let position = unreturned.get(&progress.id).copied().unwrap_or(progress.position);
                GroupLag {
                    topic: progress.topic,
                    partition: progress.id.partition,
                    position,
                    high_watermark: progress.high_watermark,
                    records: progress.high_watermark.since(position),
                    is_paused: progress.is_paused || self.is_paused,
                }
            })
            .collect()
    }

    /// Commits all records returned so far, including the current one, without waiting for the result.
    pub fn commit(&mut self) {
        let offsets = self.take_processed();
        self.send_command(Command::Commit(offsets, None));
    }

    /// Like [`GroupConsumer::commit`], but waits until the offsets are as durable as acknowledged records.
    ///
    /// # Errors
    /// If the member was fenced, or the coordinator rejected the commit. Also if an earlier asynchronous
    /// commit failed, and no later offset of its partition was committed.
    pub async fn commit_sync(&mut self) -> Result<(), Error> {
        let offsets = self.take_processed();
        self.commit_and_wait(offsets).await
    }

    /// Commits this record and all before it in its partition, and waits for the result.
    ///
    /// # Errors
    /// As [`GroupConsumer::commit_offsets`].
    pub async fn commit_record(&mut self, record: &ConsumedRecord) -> Result<(), Error> {
        self.commit_offsets([(&*record.topic, record.partition, Offset(record.offset.0.saturating_add(1)))])
            .await
    }

    /// Commits these offsets and waits for the result. Each is the offset of the **next** record that the group reads in that topic
    /// and partition. Use it with [`GroupConsumerBuilder::commit_manually`], because automatic commits may go further. An offset
    /// below the committed one has no effect.
    ///
    /// # Errors
    /// As [`GroupConsumer::commit_sync`]. Nothing is committed if a partition is not assigned to this member, or if an offset is beyond
    /// the records that were returned.
    pub async fn commit_offsets<T: AsRef<str>>(
        &mut self,
        offsets: impl IntoIterator<Item = (T, PartitionIndex, Offset)>,
    ) -> Result<(), Error> {
        let chosen = self.take_chosen_offsets(offsets)?;
        self.commit_and_wait(chosen).await
    }

    fn take_chosen_offsets<T: AsRef<str>>(
        &mut self,
        offsets: impl IntoIterator<Item = (T, PartitionIndex, Offset)>,
    ) -> Result<Offsets, Error> {
        let mut chosen = Offsets::new();
        for (topic, partition, offset) in offsets {
            let (id, reached) = self.check_commit(topic.as_ref(), partition, offset)?;
            if chosen.get(&id).is_none_or(|other| other.offset < offset) {
                chosen.insert(id, reached);
            }
        }
        // Once all returned records of a partition are committed, gaps behind them are committed automatically.
        let is_uncommitted = |id: &TopicPartition, reached: &ReadPosition| {
            chosen.get(id).is_none_or(|chosen| chosen.offset < reached.offset)
        };
        self.current.retain(|(id, reached)| is_uncommitted(id, reached));
        self.processed.retain(|id, reached| is_uncommitted(id, reached));
        Ok(chosen)
    }

    fn check_commit(
        &self,
        topic: &str,
        partition: PartitionIndex,
        offset: Offset,
    ) -> Result<(TopicPartition, ReadPosition), Error> {
        let invalid = |why: String| {
            Error::InvalidRequest(format!(
                "offset {offset} of partition {partition} of \"{topic}\" cannot be committed: {why}"
            ))
        };
        let id = self.assigned.find_partition(topic, partition);
        let returned_end = |id| {
            let unreturned = self.open_batch.first_offsets().get(&id).copied();
            unreturned.or_else(|| Some(self.assigned.reached(id)?.offset))
        };
        match id.and_then(|id| Some((id, returned_end(id)?))) {
            None => Err(invalid("the partition is not assigned to this member".into())),
            Some((_, end)) if end < offset => {
                Err(invalid(format!("the member has read up to offset {end}; seek first to skip records")))
            }
            Some((id, _)) => Ok((id, self.assigned.position_at(id, offset))),
        }
    }

    async fn commit_and_wait(&mut self, offsets: Offsets) -> Result<(), Error> {
        let (reply, replied) = oneshot::channel();
        self.send_command(Command::Commit(offsets, Some(reply)));

        // The task reports an error once, so it may be in the result of a cancelled call.
        let earlier = match &mut self.commit_result {
            Some(earlier) => earlier.await.unwrap_or(Ok(())),
            None => Ok(()),
        };
        let replied = self.commit_result.insert(replied);
        earlier?;

        let result = replied.await;
        self.commit_result = None;
        result.unwrap_or_else(|_| Err(self.failure.clone().unwrap_or_else(left_group_error)))
    }

    /// Stops returning records of this partition until it is resumed. The partition stays assigned. Returns
    /// `false` if it is not assigned to this member.
    pub fn pause(&mut self, topic: &str, partition: PartitionIndex) -> bool {
        self.assigned.find_partition(topic, partition).is_some_and(|id| self.pause_partition(id))
    }

    /// Continues after [`GroupConsumer::pause`]. Returns `false` if this member does not own the partition.
    pub fn resume(&mut self, topic: &str, partition: PartitionIndex) -> bool {
        self.assigned
            .find_partition(topic, partition)
            .is_some_and(|id| !self.is_draining(id) && self.assigned.resume(id))
    }

    /// Stops returning records until [`GroupConsumer::resume_all`], also from partitions that are assigned later.
    ///
    /// Keep awaiting [`GroupConsumer::next`] meanwhile, as in a `select!`. It follows rebalances, commits, and keeps the member in
    /// its group.
    pub fn pause_all(&mut self) {
        self.is_paused = true;
    }

    /// Continues after [`GroupConsumer::pause_all`]. Partitions that were paused one by one stay paused.
    pub fn resume_all(&mut self) {
        self.is_paused = false;
    }

    /// Continues at this offset. `false` if the partition is not assigned to this member. Records from this offset on no longer count
    /// as processed, so no later commit passes the position. Returned records before it count as processed in the usual way: at the
    /// next request or commit, or with [`RecordAcks`] when they are acknowledged. A seek past all returned records skips the
    /// unacknowledged ones too.
    ///
    /// A commit never sets the committed offset back. After a seek backwards, commits have an effect again from the committed offset
    /// on. `quire group reset` sets a group back. Only an offset that a Kafka client committed is replaced by any commit.
    pub fn seek(&mut self, topic: &str, partition: PartitionIndex, offset: Offset) -> bool {
        let Some(id) = self.assigned.find_partition(topic, partition) else { return false };
        self.deferred_error.take_if(|error| error.partition_to_reposition() == Some((topic, partition)));
        if let Some(acks) = &self.acks {
            acks.skip_if_passed(id, offset);
        }
        self.open_batch.remove_partition(id);
        self.forget_records_from(id, self.assigned.position_at(id, offset));
        self.assigned.jump(id, offset)
    }

    /// Forgets the returned records from `position` on, because they are returned again.
    fn forget_records_from(&mut self, id: TopicPartition, position: ReadPosition) {
        let current =
            self.current.iter_mut().filter(|(current, _)| *current == id).map(|(_, reached)| reached);
        for reached in current.chain(self.processed.get_mut(&id)) {
            if reached.offset > position.offset {
                *reached = position;
            }
        }
        self.held.forget_from(id, position.offset);
        if let Some(acks) = &self.acks {
            acks.truncate(id, position);
        }
    }

    /// Commits the processed records, unless commits are manual, and leaves the group, so that others take over at once. The current
    /// record does not count as processed: call [`GroupConsumer::commit`] before if it was. With
    /// [`GroupConsumerBuilder::drain_timeout`], it first waits for outstanding acknowledgements.
    ///
    /// # Errors
    /// If offsets could not be committed within a few seconds, or if the coordinator did not confirm the leaving. In that case the
    /// group waits for the session to end.
    pub async fn leave(mut self) -> Result<(), Error> {
        self.drain_before_leaving().await;
        let offsets = self.take_auto_commit();
        self.commit_and_leave(offsets).await
    }

    async fn commit_and_leave(&mut self, offsets: Offsets) -> Result<(), Error> {
        let (reply, replied) = oneshot::channel();
        self.send_command(Command::Leave(offsets, reply));
        self.commands = None;
        let left = replied.await.unwrap_or(Ok(()));

        // The task has reported the error of a cancelled commit there, and does not repeat it.
        let cancelled = self.commit_result.take().and_then(|mut result| result.try_recv().ok());
        left.and(cancelled.unwrap_or(Ok(())))
    }

    /// Polls for a record, and handles the task's events and the timers.
    fn poll_record(&mut self, context: &mut Context<'_>) -> Poll<Result<ConsumedRecord, ConsumeError>> {
        self.poll_undelivered(context).map_ok(|fetched| self.deliver(fetched))
    }

    /// As [`GroupConsumer::poll_record`], but the record does not count as returned yet.
    fn poll_undelivered(&mut self, context: &mut Context<'_>) -> Poll<Result<FetchedRecord, ConsumeError>> {
        let now = Instant::now();
        self.begin_request(now);
        std::task::ready!(self.time_slice.poll_proceed(context, now));

        let polled = self.poll_assigned(context, now);
        if polled.is_pending() {
            self.start_waiting(context);
        }
        polled
    }

    /// A request for a record shows that the application is alive, and that it has processed the current record.
    fn begin_request(&mut self, now: Instant) {
        self.mark_processed();
        self.held.remove_dropped();
        self.polls.record_poll(now);
    }

    fn start_waiting(&mut self, context: &mut Context<'_>) {
        self.time_slice.end();
        self.poll_timer.poll(context);
    }

    fn poll_assigned(
        &mut self,
        context: &mut Context<'_>,
        mut now: Instant,
    ) -> Poll<Result<FetchedRecord, ConsumeError>> {
        if let Some(error) = self.deferred_error.take()
            && let Some(error) = self.on_read_error(error)
        {
            return Poll::Ready(Err(error));
        }
        while let Poll::Ready(event) = self.poll_event(context) {
            self.on_event(event);
            // The application's listeners may have taken long.
            now = Instant::now();
        }
        self.release_drained(context);
        if let Some(failure) = &self.failure {
            return Poll::Ready(Err(failure.clone().into()));
        }
        if self.may_be_fenced(now) {
            return Poll::Pending;
        }

        self.poll_commit(context);
        if self.is_paused {
            return Poll::Pending;
        }
        match self.poll_fetched(context) {
            Poll::Pending => self.poll_end_of_range(context).map(Err),
            fetched => {
                self.note_fetched();
                fetched
            }
        }
    }

    fn poll_fetched(&mut self, context: &mut Context<'_>) -> Poll<Result<FetchedRecord, ConsumeError>> {
        if let Some(fetched) = self.open_batch.pop() {
            return Poll::Ready(Ok(fetched));
        }
        loop {
            return match self.assigned.poll_next(context) {
                Poll::Ready(Ok(fetched)) => Poll::Ready(Ok(fetched)),
                Poll::Ready(Err(error)) => match self.on_read_error(error) {
                    Some(error) => Poll::Ready(Err(error)),
                    None => continue,
                },
                Poll::Pending => Poll::Pending,
            };
        }
    }

    /// Moves the partition to a valid position. Returns the error for the application, if it gets one.
    fn on_read_error(&mut self, error: ConsumeError) -> Option<ConsumeError> {
        if self.stored_offsets.is_some()
            && let Some(failure) = stored_offsets::ahead_of_log_error(&error)
        {
            return Some(self.failure.insert(failure).clone().into());
        }
        if self.rewind_to_divergence(&error) {
            return None;
        }

        self.reset_out_of_range(&error);
        Some(error)
    }

    /// Counts a record as returned to the application.
    fn deliver(&mut self, (id, reached, record): FetchedRecord) -> ConsumedRecord {
        match (&self.acks, self.current.last_mut()) {
            (Some(acks), _) => acks.track_delivery(id, reached, &record),
            (None, Some(last)) if last.0 == id => last.1 = reached,
            (None, _) => self.current.push((id, reached)),
        }
        record
    }

    fn mark_processed(&mut self) {
        self.processed.extend(self.current.drain(..));
    }

    /// Takes the offsets for an explicit commit, which includes the current record.
    fn take_processed(&mut self) -> Offsets {
        self.mark_processed();
        self.held.clear();
        let mut offsets = self.skip_gaps();
        self.take_acked(&BTreeSet::new());
        offsets.append(&mut self.processed);
        offsets
    }

    /// Takes the offsets for an automatic commit, which excludes the current record and the held ones.
    fn take_auto_commit(&mut self) -> Offsets {
        let mut offsets = self.skip_gaps();
        self.take_acked(&BTreeSet::new());
        if !self.is_manual {
            offsets.append(&mut self.processed);
            self.processed = self.held.limit(&mut offsets);
        }
        self.current.clear();
        offsets
    }

    /// Returns the positions after gaps from compaction, retention or transactions, which would otherwise
    /// remain as lag. A gap that follows uncommitted records is committed with them.
    fn skip_gaps(&mut self) -> Offsets {
        // With transactions, only they commit a gap: the records before it may belong to a transaction that aborts.
        if self.transactional.is_used { Offsets::new() } else { self.take_gaps() }
    }

    fn take_gaps(&mut self) -> Offsets {
        let mut gaps = Offsets::new();
        // An unreadable batch is not committed before the application has received its error.
        let unreported = self.deferred_error.as_ref().and_then(ConsumeError::partition_to_reposition);
        let unreported =
            unreported.and_then(|(topic, partition)| self.assigned.find_partition(topic, partition));
        let unreturned = self.open_batch.first_offsets();
        let is_excluded = |id| {
            unreported == Some(id)
                || unreturned.contains_key(&id)
                || self.current.iter().any(|(current, _)| *current == id)
        };
        for (id, reached) in self.assigned.take_advanced_positions(is_excluded) {
            if self.acks.as_ref().is_some_and(|acks| acks.extend_over_gap(id, reached)) {
                continue;
            }
            match self.processed.get_mut(&id) {
                Some(processed) => *processed = reached,
                None => _ = gaps.insert(id, reached),
            }
        }
        gaps
    }

    /// Marks acknowledged records as processed, in the assigned partitions and in `released`.
    fn take_acked(&mut self, released: &BTreeSet<TopicPartition>) {
        if let Some(acks) = &self.acks {
            let is_ours = |id| released.contains(&id) || self.assigned.topic_of(id).is_some();
            self.processed.append(&mut acks.take(is_ours));
        }
    }

    /// Forgets the partition's records that wait for an acknowledgement or a drop.
    fn forget_unfinished(&mut self, id: TopicPartition) {
        self.held.forget_from(id, Offset::ZERO);
        if let Some(acks) = &self.acks {
            acks.forget_partition(id);
        }
    }

    fn poll_commit(&mut self, context: &mut Context<'_>) {
        if self.commit_timer.poll(context) {
            let offsets = self.take_auto_commit();
            if !offsets.is_empty() {
                self.send_command(Command::Commit(offsets, None));
            }
        }
    }

    /// Continues where the log diverges from the records read. Returns whether the error was a truncation.
    fn rewind_to_divergence(&mut self, error: &ConsumeError) -> bool {
        let ConsumeError::Truncated { topic, partition, offset, end, leader_epoch } = error else {
            return false;
        };
        let Some(id) = self.assigned.find_partition(topic, *partition) else { return false };
        tracing::warn!(
            group = self.group(), %topic, %partition,
            "the log was truncated, or an unclean election took place: it differs from offset {end} on from the records that \
             were read up to offset {offset}; reading continues at {end}"
        );
        self.monitor().count_truncation();
        // The processed records are no longer in the log.
        self.note_lost_records(&[id].collect_set());
        let reached = ReadPosition { offset: *end, last_epoch: *leader_epoch };
        self.forget_records_from(id, reached);
        self.send_command(Command::Rewind(id, reached));
        self.assigned.rewind_to_divergence(id, reached)
    }

    /// Moves an out-of-range offset to the log start or end. The application still gets the error.
    fn reset_out_of_range(&mut self, error: &ConsumeError) {
        if let ConsumeError::OffsetOutOfRange { topic, partition, offset, log_start, high_watermark } = error
            && let Some(id) = self.assigned.find_partition(topic, *partition)
        {
            self.assigned.seek(id, if offset < log_start { *log_start } else { *high_watermark });
            if offset > high_watermark {
                self.forget_records_from(id, (*high_watermark).into());
                self.send_command(Command::Rewind(id, (*high_watermark).into()));
            }
        }
    }

    fn send_command(&mut self, command: Command) {
        if let Some(commands) = &self.commands {
            // The task ends only after this side closed the channel, or after a failure.
            let _ = commands.send(command);
        }
    }
}

impl Drop for GroupConsumer {
    /// Leaves the group in the background. A runtime that shuts down meanwhile, as at the end of `main`, waits up to a second for that.
    fn drop(&mut self) {
        let offsets = self.take_auto_commit();
        if self.commands.is_some() {
            let (reply, left) = oneshot::channel();
            self.send_command(Command::Leave(offsets, reply));
            finish_before_exit(left);
        }
    }
}

/// A record counts as processed only once it is dropped: see [Stream adapters](GroupConsumer#stream-adapters).
impl Stream for GroupConsumer {
    type Item = Result<ConsumedRecord, ConsumeError>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let consumer = self.get_mut();
        if let Some(error) = consumer.held.check_for_kept_value(Instant::now()) {
            return Poll::Ready(Some(Err(error)));
        }
        let mut next = match std::task::ready!(consumer.poll_record(context)) {
            Err(ConsumeError::EndOfRange) => return Poll::Ready(None),
            next => next,
        };

        // With manual commits or with acknowledgements, the application says which records are processed.
        let is_automatic = !consumer.is_manual && consumer.acks.is_none();
        if is_automatic && let Ok(record) = &mut next {
            let (id, _) = *consumer.current.last().expect("a returned record is current");
            consumer.held.track(id, consumer.assigned.position_at(id, record.offset), record);
        }
        Poll::Ready(Some(next))
    }
}

struct Interval {
    every: Duration,
    due: Pin<Box<Sleep>>,
}

impl Interval {
    fn new(every: Duration) -> Interval {
        Interval { every, due: Box::pin(tokio::time::sleep(every)) }
    }

    /// Returns whether the timer has fired since the last call. Wakes the caller when it fires again.
    fn poll(&mut self, context: &mut Context<'_>) -> bool {
        let mut was_due = false;
        // A caller that has used up tokio's budget must still commit.
        while std::pin::pin!(tokio::task::coop::unconstrained(self.due.as_mut())).poll(context).is_ready() {
            was_due = true;
            self.due.as_mut().reset(tokio::time::Instant::now() + self.every);
        }
        was_due
    }
}

fn left_group_error() -> Error {
    Error::InvalidRequest("this consumer has left its group".to_owned())
}

#[cfg(test)]
mod model_tests;
#[cfg(test)]
mod tests;
