//! The invariants that are checked after every step and at the end of a run.
//!
//! A frame's chain checksum covers all earlier frames, so end offsets and chains identify a partition's
//! history. Each log is compared with that history as it grows.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use quire_engine::Time;
use quire_engine::controller::image::mirrors::Truncation;
use quire_protocol::batch::{BatchHeader, Compression, Records};
use quire_protocol::frame::{Chain, FrameHeader, HEADER_LEN};
use quire_protocol::{BrokerId, CollectBTree, LeaderEpoch, Offset, ProducerId, TopicPartition};
use quire_shard::PartitionHandle;
use quire_storage::{ReadError, Residency};

use super::transactions::TransactionInvariant;

/// The size of one read; larger than any log here.
const READ_BYTES: usize = 4 * 1024 * 1024;

/// The largest skew between correct clocks.
const CLOCK_SKEW_MAX: Duration = Duration::from_millis(800);

/// A record's value; each is sent once.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Value(pub u64);

/// A violated invariant.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Violation {
    /// Two different histories were committed up to this offset.
    TwoHistories { broker: BrokerId, partition: TopicPartition, end: Offset },
    /// Two different batches have the same leader epoch and offset.
    TwoBatches { broker: BrokerId, partition: TopicPartition, offset: Offset, leader_epoch: LeaderEpoch },
    /// An acknowledged record is not committed, or has another offset.
    FalseAcknowledgement { value: Value, partition: TopicPartition, offset: Offset },
    /// A producer's records are out of order.
    Reordered { value: Value, offset: Offset, after: Offset },
    /// An electable replica lacks committed records.
    Lacks { broker: BrokerId, partition: TopicPartition, end: Offset, exposed: u64 },
    /// A replica was proposed for the ISR without having reported its progress to the leader.
    Unreported { broker: BrokerId, partition: TopicPartition },
    /// An ISR change was applied to another partition epoch than it was proposed for.
    StaleChange { partition: TopicPartition, proposed_for: u32, led_to: u32 },
    /// A replica joined the ISR under a stale broker epoch.
    StaleReplica { partition: TopicPartition, broker: BrokerId },
    /// The registration of a process replaced that of its successor.
    RegisteredLate { broker: BrokerId, process: u64, successor: u64 },
    /// A new process may timestamp records with an unverified clock that is behind.
    StampedUnjudged { broker: BrokerId, behind_ms: i64 },
    /// A process that once had the right time uses old timestamps.
    StampedOld { broker: BrokerId, behind_ms: i64 },
    /// Retention deleted a record too early.
    TooYoung { broker: BrokerId, partition: TopicPartition, end: Offset, age: Duration },
    /// A settled leader's high watermark is below an earlier leader's.
    WentBack { broker: BrokerId, partition: TopicPartition, shown: u64, knows: Offset },
    /// Committed records were truncated without a fault.
    TookBack { broker: BrokerId, partition: TopicPartition, from: Offset, to: Offset },
    /// A log lost committed records in a clean shutdown, and its replica is not suspect.
    Shrunk { broker: BrokerId, partition: TopicPartition, had: Offset, has: Offset },
    /// A log was opened again after a failure, and its replica is not suspect.
    TrustedAfterFailure { broker: BrokerId, partition: TopicPartition },
    /// A replica became suspect although nothing had happened to its data.
    SuspectWithoutCause { broker: BrokerId, partition: TopicPartition },
    /// A broker deleted the last intact copy of a committed frame.
    LastCopyDeleted { broker: BrokerId, partition: TopicPartition, end: Offset },
    /// A replica has given up on a hole, although each of its frames has an intact copy.
    HoleNotFilled { broker: BrokerId, partition: TopicPartition, offsets: std::ops::Range<Offset> },
    /// A replica fetched its whole log for damage that a repair of the range removes.
    RefetchedForHole { partition: TopicPartition },
    /// An unclean election lost more than it had to, or more than its plan said.
    Election { partition: TopicPartition, leader: BrokerId, what: String },
    /// A consumer received something other than the next committed records.
    FalseRead { consumer: u32, partition: TopicPartition, from: Offset, end: Offset },
    /// Consumed records are gone.
    ReadAndLost { partition: TopicPartition, read_to: Offset, ends: Offset },
    /// An acknowledged record is missing at the end.
    Lost { value: Value, partition: TopicPartition, offset: Offset },
    /// A value appears at two offsets.
    Duplicated { value: Value, partition: TopicPartition, offset: Offset, again: Offset },
    /// A log holds a value that was never sent.
    Phantom { value: Value },
    /// Replicas differ in the end.
    Diverged { partition: TopicPartition, one: BrokerId, other: BrokerId, what: String },
    /// An intact log cannot be read, or holds an invalid batch.
    Unreadable { broker: BrokerId, partition: TopicPartition, what: String },
    /// Two producers were given the same ids.
    GivenTwice { first: u64, end: u64 },
    /// A group's members or offsets contradict the coordinator's responses.
    Group { what: String },
    /// A conditional append or a lookup by key contradicts the committed records.
    Condition { what: String },
    /// An invariant of transactions does not hold.
    Transaction { invariant: TransactionInvariant, what: String },
    /// A mirror contradicts its source or its promotion.
    Mirror { broker: BrokerId, partition: TopicPartition, what: String },
    /// An invariant of the archive does not hold.
    Archive { what: String },
    /// A committed metadata entry cannot be applied, or brokers' metadata differ.
    Metadata { what: String },
    /// A second process replaced a live one.
    Ousted { broker: BrokerId },
    /// Not a defect, but it ends the run: faults destroyed all evidence of a disk rollback.
    BeyondPromise,
    /// The cluster did not recover after the faults ended.
    NotHealed { what: String },
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum WriteState {
    /// The value has not been sent yet.
    Held,
    /// The value was sent at least once.
    Sent,
    Acknowledged(TopicPartition, Offset),
    /// The write failed before the value was sent.
    Failed,
    /// The write failed, but the value may have been appended.
    Unknown,
}

/// The position and checksum of a stored frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Frame {
    base: Offset,
    /// The first offset after the frame.
    pub end: Offset,
    leader_epoch: LeaderEpoch,
    chain: Chain,
    /// The committed offset when the frame was appended.
    committed: Offset,
}

impl Frame {
    pub fn of(header: &FrameHeader) -> Frame {
        Frame {
            base: header.base_offset,
            end: header.next_offset(),
            leader_epoch: header.leader_epoch,
            chain: header.chain,
            committed: header.durable_floor,
        }
    }
}

/// A replica's log at the last check.
#[derive(Debug, Default)]
struct ObservedLog {
    start: Offset,
    frames: Vec<Frame>,
    high_watermark: Offset,
    /// Frames up to this offset have been compared with the committed history.
    compared_to: Offset,
    /// The high watermark with which the log was opened, as far as it had been exposed before.
    recovered_to: Offset,
}

#[derive(Debug, Default)]
struct History {
    /// Whether records are synced before they are acknowledged.
    is_synced: bool,
    /// Whether its records are checked elsewhere: those of coordinators and of transactions.
    has_own_checks: bool,
    /// Whether some log was unreadable, so that the history is incomplete.
    is_damaged: bool,
    /// Committed frames by end offset.
    committed: BTreeMap<u64, Frame>,
    /// The highest high watermark of any replica.
    exposed: u64,
    /// The highest log start offset of any replica.
    deleted_to: Offset,
    /// The highest offset that an operator asked to trim to.
    trimmed_to: Offset,
    /// The highest high watermark in each leader epoch.
    exposed_by_epoch: BTreeMap<LeaderEpoch, u64>,
    /// Every frame that was ever in a log.
    written: BTreeMap<(LeaderEpoch, u64), Chain>,
    /// The value at each offset and leader epoch.
    values: BTreeMap<(u64, LeaderEpoch), Value>,
    logs: BTreeMap<BrokerId, ObservedLog>,
    /// When each frame was first seen, by end offset.
    seen_at: BTreeMap<u64, Time>,
    /// When a log first reached each end offset behind damage, which hides its frames.
    grown_unseen_at: BTreeMap<u64, Time>,
    /// The committed frames that a mirror's promotion has given up.
    truncation: Option<Truncation>,
    /// The shortest retention that the topic ever had.
    retention: Option<Duration>,
}

/// The history of a run, and the checks against it.
#[derive(Debug, Default)]
pub struct Invariants {
    partitions: BTreeMap<TopicPartition, History>,
    /// Partitions that had an unclean election. They are no longer checked.
    given_up: BTreeSet<TopicPartition>,
    writes: BTreeMap<Value, WriteState>,
    /// The pending writes, with their start times.
    open: BTreeMap<Value, Time>,
    /// The longest latency of a write.
    pub longest_wait: Duration,
    truncations: u64,
    /// How often an empty replica has copied a batch that begins before its log start.
    pub trimmed_batches_copied: u64,
    /// The start and end of each allocated block of producer ids.
    blocks: BTreeMap<u64, u64>,
    /// The assigned producer ids.
    producers: BTreeSet<ProducerId>,
    /// The last frame that each consumer has read of each partition.
    consumed: BTreeMap<(u32, TopicPartition), Frame>,
    /// The acknowledged offset of each value, by producer and partition.
    acknowledged: BTreeMap<(u32, TopicPartition), BTreeMap<u64, Offset>>,
}

impl Invariants {
    /// Starts tracking a partition.
    pub fn track(&mut self, partition: TopicPartition, is_synced: bool, has_own_checks: bool) {
        let history = || History { is_synced, has_own_checks, ..History::default() };
        self.partitions.entry(partition).or_insert_with(history);
    }

    /// Stops checking a partition, because an operator accepted data loss.
    pub fn accept_data_loss(&mut self, partition: TopicPartition) {
        self.partitions.remove(&partition);
        self.given_up.insert(partition);
    }

    /// Records that an operator asked to delete the records before `to`, whatever their age.
    pub fn on_trim(&mut self, partition: TopicPartition, to: Offset) {
        let history = self.partitions.entry(partition).or_default();
        history.trimmed_to = history.trimmed_to.max(to);
    }

    /// The highest offset to which an operator has asked to trim.
    pub fn trimmed_to(&self, partition: TopicPartition) -> Offset {
        self.partitions.get(&partition).map_or(Offset::ZERO, |history| history.trimmed_to)
    }

    /// Forgets the committed frames that a promotion has given up. Returns whether the truncation is new.
    pub fn on_truncation(&mut self, partition: TopicPartition, truncation: &Truncation) -> bool {
        let (history, to) = (self.partitions.entry(partition).or_default(), truncation.offsets.start.0);
        let is_new = history.truncation.replace(truncation.clone()).is_none_or(|known| known != *truncation);
        if is_new {
            history.committed.retain(|end, _| *end <= to);
            history
                .exposed_by_epoch
                .values_mut()
                .chain([&mut history.exposed])
                .for_each(|end| *end = to.min(*end));
            history.logs.clear();
        }
        is_new
    }

    /// The offset at which a promotion truncated the partition; [`Offset::MAX`] if none did.
    pub fn truncated_at(&self, partition: TopicPartition) -> Offset {
        let truncation = self.partitions.get(&partition).and_then(|history| history.truncation.as_ref());
        truncation.map_or(Offset::MAX, |it| it.offsets.start)
    }

    /// Whether a replica still has frames that a promotion has given up.
    pub fn awaits_truncation(&self, handle: &PartitionHandle) -> bool {
        let truncation = self.partitions.get(&handle.id()).and_then(|history| history.truncation.as_ref());
        let (reader, latest) = (handle.reader(), handle.reader().epochs().latest().map(|it| it.epoch));
        truncation.is_some_and(|it| latest < Some(it.leader_epoch) && it.offsets.start < reader.end_offset())
    }

    pub fn is_loss_accepted(&self, partition: TopicPartition) -> bool {
        self.given_up.contains(&partition)
    }

    /// Whether this frame was ever exposed as committed.
    pub fn is_committed(&self, partition: TopicPartition, header: &FrameHeader) -> bool {
        let known = self
            .partitions
            .get(&partition)
            .and_then(|history| history.committed.get(&header.next_offset().0));
        known.is_some_and(|known| known.chain == header.chain)
    }

    /// Whether no damage has hidden a frame from these checks.
    pub fn has_seen_all_frames(&self, partition: TopicPartition) -> bool {
        self.partitions.get(&partition).is_some_and(|history| !history.is_damaged)
    }

    /// Whether a correct clock may find that the records before `end` have this age.
    pub fn is_older(&self, partition: TopicPartition, end: Offset, now: Time, age: Duration) -> bool {
        let last = self.partitions.get(&partition).and_then(|it| it.seen_at.range(..=end.0).next_back());
        now.since(last.map_or(Time::ZERO, |(_, seen_at)| *seen_at)) + CLOCK_SKEW_MAX >= age
    }

    /// Whether other records were committed at the first offset of this frame.
    pub fn is_superseded(&self, partition: TopicPartition, header: &FrameHeader) -> bool {
        let history = self.partitions.get(&partition);
        history.is_some_and(|it| it.is_committed_in_other_epoch(header.base_offset, header.leader_epoch))
    }

    /// The highest high watermark that any replica ever had.
    pub fn max_high_watermark(&self, partition: TopicPartition) -> u64 {
        self.partitions.get(&partition).map_or(0, |history| history.exposed)
    }

    /// The highest log start offset that any replica ever had.
    pub fn max_log_start(&self, partition: TopicPartition) -> Offset {
        self.partitions.get(&partition).map_or(Offset::ZERO, |history| history.deleted_to)
    }

    /// The end and the values of the committed batch that starts at `base`, if one was seen.
    pub fn committed_batch_at(
        &self,
        partition: TopicPartition,
        base: Offset,
    ) -> Option<(Offset, Vec<Value>)> {
        let history = self.partitions.get(&partition)?;
        let (_, frame) =
            history.committed.range(base.0 + 1..).next().filter(|(_, frame)| frame.base == base)?;
        let value = |offset| history.values.get(&(offset, frame.leader_epoch)).copied();
        Some((frame.end, (base.0..frame.end.0).map_while(value).collect()))
    }

    /// The committed offset in a replica's last synced frame, which survives a power loss.
    pub fn durable_commit_offset(
        &self,
        partition: TopicPartition,
        broker: BrokerId,
        durable_end: Offset,
    ) -> Offset {
        let log = self.partitions.get(&partition).and_then(|history| history.logs.get(&broker));
        let last = log.and_then(|log| log.frames.iter().rfind(|frame| frame.end <= durable_end));
        last.map_or(Offset::ZERO, |frame| frame.committed)
    }

    /// The offset up to which a replica matches the committed history; `None` if it was not seen yet.
    pub fn matching_commit_end(&self, partition: TopicPartition, broker: BrokerId) -> Option<Offset> {
        let history = self.partitions.get(&partition)?;
        let log = history.logs.get(&broker)?;
        let is_committed = |frame: &&Frame| {
            history.committed.get(&frame.end.0).is_some_and(|known| known.chain == frame.chain)
        };
        Some(log.frames.iter().rfind(is_committed).map_or(log.start, |frame| frame.end))
    }

    /// Whether the partition syncs records before it acknowledges them.
    pub fn syncs_before_ack(&self, partition: TopicPartition) -> bool {
        self.partitions.get(&partition).is_some_and(|history| history.is_synced)
    }

    /// The number of log truncations.
    pub fn truncations(&self) -> u64 {
        self.truncations
    }

    /// Records that a producer accepted a value.
    pub fn on_write(&mut self, now: Time, value: Value) {
        self.open.insert(value, now);
        self.writes.insert(value, WriteState::Held);
    }

    /// Records that a batch was sent. Returns its values.
    pub fn on_batch_sent(&mut self, batch: &bytes::Bytes) -> Vec<Value> {
        let values = record_values(batch).expect("a client's own batch");
        for value in &values {
            if let Some(write @ WriteState::Held) = self.writes.get_mut(value) {
                *write = WriteState::Sent;
            }
        }
        values
    }

    /// Records that a write failed.
    pub fn on_failed(&mut self, value: Value) {
        if let Some(write) = self.writes.get_mut(&value) {
            *write = if *write == WriteState::Held { WriteState::Failed } else { WriteState::Unknown };
        }
    }

    /// Records that a write was acknowledged or failed.
    pub fn on_completed(&mut self, now: Time, value: Value) {
        let waited = self.open.remove(&value).map_or(Duration::ZERO, |since| now.since(since));
        self.longest_wait = self.longest_wait.max(waited);
    }

    /// Whether any write is pending.
    pub fn has_open_writes(&self) -> bool {
        !self.open.is_empty()
    }

    /// Checks an acknowledgement. A producer's values increase in the order of sending.
    pub fn check_ack(
        &mut self,
        client: u32,
        value: Value,
        partition: TopicPartition,
        offset: Offset,
        leader_epoch: LeaderEpoch,
    ) -> Result<(), Violation> {
        let history = self.partitions.entry(partition).or_default();
        let is_its_own = history.values.get(&(offset.0, leader_epoch)) == Some(&value);
        let is_its_own = is_its_own || history.is_damaged;
        if !is_its_own
            || offset.0 >= history.exposed
            || history.is_committed_in_other_epoch(offset, leader_epoch)
        {
            return Err(Violation::FalseAcknowledgement { value, partition, offset });
        }
        let own = self.acknowledged.entry((client, partition)).or_default();
        if history.is_synced
            && let Some((_, after)) = own.range(..value.0).next_back()
            && *after >= offset
        {
            return Err(Violation::Reordered { value, offset, after: *after });
        }
        if history.is_synced
            && let Some((later, before)) = own.range(value.0..).next()
            && *before <= offset
        {
            return Err(Violation::Reordered { value: Value(*later), offset: *before, after: offset });
        }
        own.insert(value.0, offset);
        self.writes.insert(value, WriteState::Acknowledged(partition, offset));
        Ok(())
    }

    /// Checks that a block of producer ids overlaps no earlier one.
    pub fn check_id_block(&mut self, first: u64, count: u64) -> Result<(), Violation> {
        let end = first + count;
        let before = self.blocks.range(..end).next_back();
        if first == 0 || before.is_some_and(|(_, before)| *before > first) {
            return Err(Violation::GivenTwice { first, end });
        }
        self.blocks.insert(first, end);
        Ok(())
    }

    /// Checks that a producer id is unique.
    pub fn check_producer_id(&mut self, producer: ProducerId) -> Result<(), Violation> {
        match self.producers.insert(producer) {
            true => Ok(()),
            false => Err(Violation::GivenTwice { first: producer.0, end: producer.0 + 1 }),
        }
    }

    /// Drops the observed logs of a process that ended.
    pub fn forget_broker_logs(&mut self, broker: BrokerId) {
        for history in self.partitions.values_mut() {
            history.logs.remove(&broker);
        }
    }

    /// Drops one observed log, which the running process recovers.
    pub fn forget_log(&mut self, broker: BrokerId, partition: TopicPartition) {
        if let Some(history) = self.partitions.get_mut(&partition) {
            history.logs.remove(&broker);
        }
    }

    /// Checks the changes in a replica's log. Returns whether there were any.
    pub fn check_replica_log(
        &mut self,
        now: Time,
        broker: BrokerId,
        handle: &PartitionHandle,
        retention: Option<Duration>,
    ) -> Result<bool, Violation> {
        let partition = handle.id();
        if self.is_loss_accepted(partition) || self.awaits_truncation(handle) {
            return Ok(false);
        }
        let history = self.partitions.entry(partition).or_default();
        history.retention = history.retention.into_iter().chain(retention).min();
        let reader = handle.reader();
        let (start, end, high_watermark) = (reader.log_start(), reader.end_offset(), reader.high_watermark());
        history.deleted_to = history.deleted_to.max(start);
        // A newly opened log may reveal frames that were written long ago.
        let written_at = if history.logs.contains_key(&broker) { now } else { Time::ZERO };
        let recovered_to = high_watermark.min(Offset(history.exposed));
        let opened = || ObservedLog { start, recovered_to, ..ObservedLog::default() };
        let log = history.logs.entry(broker).or_insert_with(opened);
        let known_end = log.frames.last().map_or(log.start, |frame| frame.end);
        // A truncated log contacts its leader before it grows, so equal ends mean equal frames.
        if (log.start, known_end) == (start, end) {
            if std::mem::replace(&mut log.high_watermark, high_watermark) == high_watermark {
                return Ok(false);
            }
            return history.extend_committed(broker, partition, handle.leader_epoch()).map(|()| true);
        }
        if start > log.start.max(history.trimmed_to) && handle.role().is_leading {
            let deleted = history.seen_at.range(..=start.0).next_back();
            let (last, age) =
                deleted.map_or((0, Duration::MAX), |(end, seen_at)| (*end, now.since(*seen_at)));
            if history.retention.is_some_and(|retention| age.saturating_add(CLOCK_SKEW_MAX) < retention) {
                return Err(Violation::TooYoung { broker, partition, end: Offset(last), age });
            }
        }
        // Find the truncation point, and the frames after it.
        let is_kept = |frames: &[Frame]| {
            let last = frames.last().expect("not empty");
            last.end <= end && (last.end <= start || has_last_frame(handle, frames))
        };
        // Most often the log has only grown, which the chain of the first new frame proves.
        let last = log.frames.last().filter(|last| start <= last.end && last.end < end);
        let grown = last.and_then(|last| {
            let read = read_frames(broker, handle, last.end, end).ok()?;
            let (header, batch) = read.first()?;
            (header.chain_after(&last.chain, batch) == header.chain).then_some(read)
        });
        let mut kept = log.frames.len();
        while grown.is_none() && kept > 0 && !is_kept(&log.frames[..kept]) {
            kept -= 1;
        }
        let cut_at = log.frames[..kept].last().map_or(log.start, |frame| frame.end);
        let is_reset = start == end || start > cut_at;
        if kept < log.frames.len() && history.is_synced && !is_reset && cut_at < log.high_watermark {
            return Err(Violation::TookBack { broker, partition, from: cut_at, to: log.high_watermark });
        }
        self.truncations += u64::from(kept < log.frames.len());
        log.compared_to = log.compared_to.min(cut_at);
        log.frames.truncate(kept);
        log.frames.drain(..log.frames.partition_point(|frame| frame.end <= start));
        log.start = start;
        let from = log.frames.last().map_or(start, |frame| frame.end);
        let read = grown.map_or_else(|| read_frames(broker, handle, from, end), Ok)?;
        let is_trimmed = read.first().is_some_and(|(first, _)| first.base_offset < start);
        self.trimmed_batches_copied += u64::from(is_trimmed && known_end == start && written_at == now);
        if read.last().map_or(from, |(header, _)| header.next_offset()) < end {
            history.is_damaged = true;
            history.grown_unseen_at.entry(end.0).or_insert(written_at);
        }
        for (header, batch) in read {
            let frame = Frame::of(&header);
            let key = (frame.leader_epoch, frame.base.0);
            let known = history.written.insert(key, frame.chain);
            if known.is_some_and(|chain| chain != frame.chain) {
                let (offset, leader_epoch) = (frame.base, frame.leader_epoch);
                return Err(Violation::TwoBatches { broker, partition, offset, leader_epoch });
            }
            if known.is_none() && !history.has_own_checks {
                let found = record_values(&batch).map_err(|what| Violation::Unreadable {
                    broker,
                    partition,
                    what,
                })?;
                history.values.extend((frame.base.0..).map(|offset| (offset, frame.leader_epoch)).zip(found));
            }
            let unseen_since = history.grown_unseen_at.range(frame.end.0..).next();
            history.seen_at.entry(frame.end.0).or_insert(unseen_since.map_or(written_at, |(_, at)| *at));
            log.frames.push(frame);
        }
        log.high_watermark = high_watermark;
        history.extend_committed(broker, partition, handle.leader_epoch())?;
        Ok(true)
    }

    /// Checks that a consumer received the next committed frames, without a gap.
    pub fn check_consumed(
        &mut self,
        consumer: u32,
        partition: TopicPartition,
        from: Offset,
        frames: &[Frame],
    ) -> Result<(), Violation> {
        let Some(history) = self.partitions.get(&partition) else { return Ok(()) };
        let mut next = from;
        for frame in frames {
            let known = history.committed.get(&frame.end.0);
            // Unsynced records may have been replaced.
            let is_it = match known {
                Some(known) => known.chain == frame.chain || !history.is_synced,
                None => history.is_damaged,
            };
            if !is_it || frame.base > next || frame.end <= next || (next > from && frame.base != next) {
                return Err(Violation::FalseRead { consumer, partition, from: next, end: frame.end });
            }
            next = frame.end;
        }
        if let Some(last) = frames.last() {
            self.consumed.insert((consumer, partition), *last);
        }
        Ok(())
    }

    /// Checks a settled leader's response that a consumer is beyond the end. Returns whether the consumer
    /// must rewind: only unsynced records may be lost. A deposed leader may just be behind.
    pub fn check_out_of_range(
        &self,
        partition: TopicPartition,
        read_to: Offset,
        ends: Offset,
        leader_epoch: LeaderEpoch,
    ) -> Result<bool, Violation> {
        let Some(history) = self.partitions.get(&partition).filter(|history| history.is_synced) else {
            return Ok(true);
        };
        let shown = history.exposed_by_epoch.range(..=leader_epoch).map(|(_, shown)| *shown).max();
        match shown.is_some_and(|shown| read_to.0 <= shown) {
            true => Err(Violation::ReadAndLost { partition, read_to, ends }),
            false => Ok(false),
        }
    }

    /// Checks that a settled leader's high watermark is not below that of earlier epochs.
    pub fn check_leader_watermark(
        &self,
        broker: BrokerId,
        partition: TopicPartition,
        leader_epoch: LeaderEpoch,
        knows: Offset,
    ) -> Result<(), Violation> {
        let Some(history) = self.partitions.get(&partition).filter(|history| knows.0 < history.exposed)
        else {
            return Ok(());
        };
        let shown =
            history.exposed_by_epoch.range(..leader_epoch).map(|(_, shown)| *shown).max().unwrap_or(0);
        // Without syncs, a power loss can lose exposed records.
        match knows.0 < shown && history.is_synced {
            true => Err(Violation::WentBack { broker, partition, shown, knows }),
            false => Ok(()),
        }
    }

    /// Checks that every acknowledged record exists exactly once, and no unsent one does. `logs` has the
    /// leader's log of every online partition.
    ///
    /// With `shares_names`, topics take each other's names. A retry then cannot know whether the earlier topic has stored its batch,
    /// so a record may be in both (see docs/concepts.md).
    pub fn check_final(&self, logs: &[PartitionHandle], shares_names: bool) -> Result<u64, Violation> {
        let mut seen = BTreeMap::new();
        let mut there = BTreeMap::new();
        for handle in logs {
            let reader = handle.reader();
            let has_own_checks = self.is_loss_accepted(handle.id())
                || self.partitions.get(&handle.id()).is_some_and(|history| history.has_own_checks);
            let read = read_frames(BrokerId(0), handle, reader.log_start(), reader.end_offset())?;
            if read.last().is_some_and(|(frame, _)| frame.next_offset() < reader.end_offset()) {
                let what = format!("after {:?}", read.last().map(|(frame, _)| frame.next_offset()));
                return Err(Violation::Unreadable { broker: BrokerId(0), partition: handle.id(), what });
            }
            for (frame, batch) in read.into_iter().filter(|_| !has_own_checks) {
                let unreadable =
                    |what| Violation::Unreadable { broker: BrokerId(0), partition: handle.id(), what };
                let found = record_values(&batch).map_err(unreadable)?;
                for (at, value) in found.into_iter().enumerate() {
                    let again = Offset(frame.base_offset.0 + at as u64);
                    if let Some(offset) =
                        seen.insert((shares_names.then_some(handle.id().topic), value), again)
                    {
                        let partition = handle.id();
                        return Err(Violation::Duplicated { value, partition, offset, again });
                    }
                    if matches!(self.writes.get(&value), None | Some(WriteState::Failed | WriteState::Held)) {
                        return Err(Violation::Phantom { value });
                    }
                    there.insert((handle.id(), again), value);
                }
            }
        }
        let starts = logs.iter().map(|handle| (handle.id(), handle.reader().log_start())).collect_map();
        for handle in logs.iter().filter(|handle| self.syncs_before_ack(handle.id())) {
            let (partition, reader) = (handle.id(), handle.reader());
            for (_, read) in self.consumed.iter().filter(|((_, read), _)| *read == partition) {
                let is_kept = read.end > reader.log_start();
                if is_kept && (read.end > reader.end_offset() || !has_last_frame(handle, &[*read])) {
                    let (read_to, ends) = (read.end, reader.end_offset());
                    return Err(Violation::ReadAndLost { partition, read_to, ends });
                }
            }
        }
        for (value, write) in &self.writes {
            match write {
                WriteState::Acknowledged(partition, offset) => {
                    // Deleted with its topic, or by retention.
                    let is_kept = starts.get(partition).is_some_and(|start| offset >= start);
                    let is_to_last = is_kept && self.partitions[partition].is_synced;
                    if is_to_last && there.get(&(*partition, *offset)) != Some(value) {
                        return Err(Violation::Lost {
                            value: *value,
                            partition: *partition,
                            offset: *offset,
                        });
                    }
                }
                WriteState::Held | WriteState::Sent => {
                    return Err(Violation::NotHealed { what: format!("value {} has no answer", value.0) });
                }
                WriteState::Failed | WriteState::Unknown => {}
            }
        }
        Ok(seen.len() as u64)
    }
}

impl History {
    fn is_committed_in_other_epoch(&self, offset: Offset, leader_epoch: LeaderEpoch) -> bool {
        let there = self.committed.range(offset.0 + 1..).next().filter(|(_, frame)| frame.base <= offset);
        self.is_synced && there.is_some_and(|(_, frame)| frame.leader_epoch != leader_epoch)
    }

    /// Adds a replica's frames below its high watermark to the committed history.
    fn extend_committed(
        &mut self,
        broker: BrokerId,
        partition: TopicPartition,
        leader_epoch: LeaderEpoch,
    ) -> Result<(), Violation> {
        let log = self.logs.get_mut(&broker).expect("it was just looked at");
        let to = log.high_watermark;
        let first = log.frames.partition_point(|frame| frame.end <= log.compared_to);
        for frame in log.frames[first..].iter().take_while(|frame| frame.end <= to) {
            // Unsynced records may be lost and replaced.
            let known = self.committed.insert(frame.end.0, *frame);
            if known.is_some_and(|known| known.chain != frame.chain) && self.is_synced {
                return Err(Violation::TwoHistories { broker, partition, end: frame.end });
            }
        }
        log.compared_to = to;
        self.exposed = self.exposed.max(to.0);

        // After a restart the metadata may be older than the log. A recovered high watermark already counts for the epoch that
        // exposed it, which may have no frames.
        if to <= log.recovered_to {
            return Ok(());
        }
        let leader_epoch = log.frames.last().map_or(leader_epoch, |last| last.leader_epoch.max(leader_epoch));
        let shown = self.exposed_by_epoch.entry(leader_epoch).or_default();
        *shown = to.0.max(*shown);
        Ok(())
    }
}

fn has_last_frame(handle: &PartitionHandle, frames: &[Frame]) -> bool {
    let Some(last) = frames.last() else { return true };
    match handle.reader().chain_at(last.end, Residency::Any) {
        Ok(found) => found == Some((last.end, last.chain)),
        // A damaged log cannot be compared.
        Err(ReadError::Corrupt { .. } | ReadError::Io { .. }) => true,
        Err(_) => false,
    }
}

/// The frames of a log in a range, with their batches, as far as they can be read.
pub fn read_frames(
    broker: BrokerId,
    handle: &PartitionHandle,
    from: Offset,
    end: Offset,
) -> Result<Vec<(FrameHeader, bytes::Bytes)>, Violation> {
    let partition = handle.id();
    let mut found = Vec::new();
    let mut next = from;
    while next < end {
        let slice = match handle.reader().read(next, READ_BYTES, end, Residency::Any) {
            Ok(slice) => slice,
            // Damage is detected and repaired elsewhere.
            Err(ReadError::Corrupt { .. } | ReadError::Io { .. }) => break,
            Err(error) => {
                return Err(Violation::Unreadable { broker, partition, what: error.to_string() });
            }
        };
        if slice.bytes == 0 {
            break;
        }
        let mut bytes = concat_bytes(slice.frames);
        while !bytes.is_empty() {
            let header = FrameHeader::parse(&bytes).expect("a reader serves frames that it has checked");
            let frame = bytes.split_to(header.frame_len());
            if header.next_offset() > next {
                found.push((header, frame.slice(HEADER_LEN..)));
            }
        }
        next = slice.next_offset;
    }
    Ok(found)
}

/// Concatenates buffers, without a copy if there is only one.
pub fn concat_bytes(mut pieces: Vec<bytes::Bytes>) -> bytes::Bytes {
    if pieces.len() == 1 { pieces.remove(0) } else { pieces.concat().into() }
}

fn record_values(batch: &bytes::Bytes) -> Result<Vec<Value>, String> {
    let header = BatchHeader::check_stored(batch).map_err(|error| error.to_string())?;
    // Clients compress nothing here: this is a malformed batch of `world/damage.rs`.
    if header.compression == Compression::Gzip {
        return Ok(Vec::new());
    }
    let records = Records::open(&header, batch).map_err(|error| error.to_string())?;
    let value = |record: Result<quire_protocol::batch::RecordView, _>| match record {
        Ok(record) => match record.value.as_deref().and_then(|value| value.get(..8)) {
            Some(bytes) => Ok(Value(u64::from_le_bytes(bytes.try_into().expect("8 bytes")))),
            None => Err("a record without a value".to_owned()),
        },
        Err(error) => Err(format!("{error:?}")),
    };
    records.map(value).collect()
}
