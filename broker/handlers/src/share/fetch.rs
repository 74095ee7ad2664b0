//! A share fetch: reads the batches of available records, acquires them, and otherwise waits for its turn.

use std::future::pending;
use std::mem::{swap, take};
use std::pin::pin;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::select_all;
use quire_engine::share::{Acquired, BatchKind, LogBatch, RecordLimit};
use quire_protocol::transaction::IsolationLevel;
use quire_protocol::{ErrorCode, LeaderEpoch, Offset, TopicPartition, frame, limits};
use quire_services::share::{Acquisition, Attachment, NextRead};
use quire_shard::error::{RequestError, Result};
use tokio::time::Instant;

use super::last_delivery::Admission;
use super::session::{ShareError, ShareSession, authorize_topic, check_group};
use crate::authorized::{AuthorizedTopic, ToConsume};
use crate::caller::Caller;
use crate::reading::frames::split_frames;
use crate::reading::{ColdRead, FrameReader, Read, ReadOutcome};

/// The most reads of a partition in one turn, so that a long aborted transaction does not keep a fetch beyond its time.
const READS_PER_TURN: usize = 32;
/// The longest wait of a member that must acknowledge before it gets more records. Its client sends no acknowledgement during a
/// fetch, and would repeat a fetch that returned at once without a pause.
const ACKNOWLEDGEMENT_PAUSE: Duration = Duration::from_millis(20);
/// A pause or a live reset succeeds twice [`limits::SHARE_RECHECK_AFTER`] after the members have lost their partitions. So an older fetch
/// than this acquires nothing. It ends when records are available, and its client fetches them if it still has the partition.
const ACQUIRING_AGE_MAX: Duration = limits::SHARE_RECHECK_AFTER.saturating_add(Duration::from_millis(500));

#[derive(Debug, Clone, Copy)]
pub struct FetchLimits {
    pub records_max: usize,
    /// Only the response's first batch may exceed it.
    pub bytes_max: usize,
    /// Whether `records_max` also holds within a batch.
    pub is_exact: bool,
    /// When the request began to wait, also for a quota.
    pub started_at: Instant,
}

#[derive(Default)]
pub struct Fetched<'a> {
    /// The partitions that have records or an error, in order.
    pub partitions: Vec<FetchedPartition>,
    /// The length of all batches.
    pub bytes: usize,
    /// It must be held until the batches are sent.
    pub memory: Option<ColdRead<'a>>,
    /// Whether a partition withheld records until the member acknowledges.
    pub awaits_acknowledgement: bool,
}

pub struct FetchedPartition {
    pub id: TopicPartition,
    pub error: Option<ShareError>,
    pub batches: Vec<Bytes>,
    pub acquired: Vec<Acquired>,
    /// The epoch in which the records were locked.
    pub leader_epoch: LeaderEpoch,
}

/// Where a fetch may acquire records although other fetches wait.
#[derive(Clone, Copy, PartialEq)]
enum Turn {
    Nowhere,
    At(TopicPartition),
    /// Its time is over. A fetch before it in the queue may be stalled.
    Everywhere,
}

/// A response that is being filled.
struct Response<'a> {
    fetched: Fetched<'a>,
    /// The rest of the limits.
    records: RecordLimit,
    bytes_left: usize,
    admission: Admission,
}

/// The reads of one partition for one response.
struct PartitionFetch<'a, 'b> {
    response: &'b mut Response<'a>,
    part: &'b mut FetchedPartition,
    attachment: &'b Attachment,
    reader: FrameReader<'a>,
    /// The end of the last batch in `part`. Clients need batches in ascending order.
    sent_end: Offset,
}

enum Step {
    Continue,
    Stop,
    /// The read must wait for the disk or for memory.
    Blocked {
        from: Offset,
        bytes_max: usize,
    },
}

impl ShareSession {
    /// Returns with the first records, with an error that the client must act on, or when `until` completes. If it is dropped, the
    /// records that it has acquired stay locked.
    pub async fn fetch<'a>(
        &mut self,
        caller: &'a Caller,
        mut limits: FetchLimits,
        until: impl Future<Output = ()>,
    ) -> Fetched<'a> {
        self.remove_unused_partitions();
        let mut access = caller.permission_changes();
        let mut stopping = caller.context.stopping.clone();
        // A quota may have delayed the request since it was authorized.
        if check_group(caller, self.group()).is_err() {
            return Fetched::default();
        }
        let mut until = pin!(until);
        let mut turn = Turn::Nowhere;
        loop {
            // Without room for records, the last round still reports errors and passes the turn on.
            if limits.started_at.elapsed() > ACQUIRING_AGE_MAX {
                limits.records_max = 0;
            }
            let fetched = self.fetch_available(caller, limits, turn).await;
            if turn == Turn::Everywhere
                || limits.records_max == 0
                || fetched.partitions.iter().any(FetchedPartition::is_urgent)
            {
                return fetched;
            }
            if fetched.awaits_acknowledgement {
                let _ = tokio::time::timeout(ACKNOWLEDGEMENT_PAUSE, &mut until).await;
                return fetched;
            }
            turn = tokio::select! {
                biased;
                // The next request checks the permission on the group.
                _ = access.changed() => return fetched,
                () = stopping.wait_for_stop() => return fetched,
                () = &mut until => Turn::Everywhere,
                id = self.wait_for_turn(&fetched.partitions) => Turn::At(id),
            };
        }
    }

    async fn wait_for_turn(&self, failed: &[FetchedPartition]) -> TopicPartition {
        let mut turns = Vec::new();
        for (id, partition) in &self.partitions {
            if let Some(attachment) = &partition.attachment
                && partition.is_fetched
                && failed.binary_search_by_key(id, |part| part.id).is_err()
            {
                turns.push(Box::pin(attachment.share.wait_for_turn().map(|()| *id)));
            }
        }
        if turns.is_empty() { pending().await } else { select_all(turns).await.0 }
    }

    async fn fetch_available<'a>(
        &mut self,
        caller: &'a Caller,
        limits: FetchLimits,
        turn: Turn,
    ) -> Fetched<'a> {
        let admission = self.admit_records().await;
        let mut response = Response {
            admission,
            fetched: Fetched::default(),
            records: RecordLimit { records: limits.records_max as u64, is_exact: limits.is_exact },
            bytes_left: limits.bytes_max.min(limits::KAFKA_FETCH_BYTES_MAX),
        };
        let mut ids = Vec::from_iter(self.partitions());
        let first = ids.partition_point(|id| match (admission, turn) {
            (Admission::Claimed(first), _) | (_, Turn::At(first)) => *id < first,
            _ => Some(*id) <= self.last_served,
        });
        ids.rotate_left(first);
        let mut authorized = None;
        // A full response still visits every partition, which starts its load or reports its error.
        for id in ids {
            authorized.take_if(|(topic, _)| *topic != id.topic);
            let (_, topic) = authorized.get_or_insert_with(|| (id.topic, authorize_topic(caller, id.topic)));
            let mut part = FetchedPartition::empty(id);
            let result = match topic {
                Ok(topic) => self.fetch_partition(*topic, turn, &mut part, &mut response).await,
                Err(error) => Err(error.clone()),
            };
            // Acquired records are sent without the error. The next fetch gets it.
            part.error = result.err().filter(|_| part.acquired.is_empty());
            if part.error.is_some() || !part.acquired.is_empty() {
                response.fetched.partitions.push(part);
            }
        }

        if let Admission::Claimed(id) = admission
            && !self.attachment(id).is_some_and(Attachment::has_locks)
        {
            self.settle_claim(id);
        }

        let parts = &mut response.fetched.partitions;
        self.last_served =
            parts.iter().find(|part| part.error.is_none()).map(|part| part.id).or(self.last_served);
        parts.sort_unstable_by_key(|part| part.id);
        response.fetched
    }

    async fn fetch_partition<'a>(
        &mut self,
        topic: AuthorizedTopic<'a, ToConsume>,
        turn: Turn,
        part: &mut FetchedPartition,
        response: &mut Response<'a>,
    ) -> Result<(), ShareError> {
        let log = topic.led_partition(part.id.partition)?;
        if log.is_closed() {
            return Err(RequestError::unavailable("the partition is closed").into());
        }
        let (attachment, ahead) = self.open_partition(&log)?;
        let share = &attachment.share;
        part.leader_epoch = share.leader_epoch;
        if turn == Turn::Nowhere {
            share.on_fetch();
        }

        let is_claimed = response.admission == Admission::Claimed(part.id);
        let has_turn = is_claimed
            || turn == Turn::Everywhere
            || turn == Turn::At(part.id)
            || !share.has_waiting_fetches();
        let is_full = response.records.records == 0;
        if is_full && turn == Turn::At(part.id) {
            // A last delivery has filled the response, or the fetch is too old, so the turn passes on.
            share.offer();
        }
        if !has_turn || is_full || !share.has_available_records() {
            return Ok(());
        }

        let lacks_claim = !is_claimed && attachment.is_next_last_delivery();
        let is_withheld =
            lacks_claim || attachment.must_acknowledge_first() || attachment.next_read(1).is_none();
        if response.admission == Admission::Nothing || is_withheld {
            response.fetched.awaits_acknowledgement = true;
            share.offer();
            return Ok(());
        }
        // A leader that was replaced would deliver records that members have accepted at its successor.
        log.check_end_known()?;
        let mut reader = FrameReader::new(log, IsolationLevel::ReadUncommitted);
        reader.ahead = take(ahead);
        let mut fetch = PartitionFetch { response, part, attachment, reader, sent_end: Offset::ZERO };
        let result = fetch.run().await;
        *ahead = fetch.reader.ahead;
        Ok(result?)
    }
}

impl FetchedPartition {
    pub fn empty(id: TopicPartition) -> FetchedPartition {
        FetchedPartition {
            id,
            error: None,
            batches: Vec::new(),
            acquired: Vec::new(),
            leader_epoch: LeaderEpoch(0),
        }
    }

    /// Other errors wait for the end of the fetch, because clients repeat it without a pause.
    fn is_urgent(&self) -> bool {
        match &self.error {
            Some(ShareError::Partition(error)) => matches!(
                error.code,
                ErrorCode::NotLeader | ErrorCode::UnknownTopic | ErrorCode::UnknownPartition
            ),
            _ => true,
        }
    }
}

impl<'a> PartitionFetch<'a, '_> {
    async fn run(&mut self) -> Result<()> {
        let mut has_advanced = false;
        for _ in 0..READS_PER_TURN {
            let mut step = self.read_at_once()?;
            if let Step::Blocked { from, bytes_max } = step
                && self.response.fetched.bytes == 0
            {
                self.reader.is_holding_memory = false;
                let outcome = Box::pin(self.reader.read(from, bytes_max)).await;
                step = self.on_read(from, bytes_max, outcome)?;
            }
            if !matches!(step, Step::Continue) {
                break;
            }
            has_advanced = true;
            tokio::task::coop::consume_budget().await;
        }
        // Otherwise this fetch could get the turn back, and spin.
        if has_advanced {
            self.attachment.share.offer();
        }
        Ok(())
    }

    fn read_at_once(&mut self) -> Result<Step> {
        let share = &self.attachment.share;
        let records = self.response.records.records;
        if records == 0 {
            return Ok(Step::Stop);
        }
        let mut cursor = share.lock_reading();
        let next = self.attachment.next_read(records).filter(|next| next.offsets.start >= self.sent_end);
        let Some(NextRead { offsets, isolation }) = next else { return Ok(Step::Stop) };
        // A read verifies each of its bytes, so it takes only as many as the records are expected to have.
        let expected =
            share.bytes_per_offset.load(Relaxed).saturating_mul(offsets.end.since(offsets.start) as usize);
        let from = offsets.start;
        let bytes_max = expected.min(self.response.bytes_left);
        (self.reader.isolation, self.reader.is_holding_memory) = (isolation, true);
        swap(&mut self.reader.cursor, &mut *cursor);
        let outcome = self.reader.read(from, bytes_max).now_or_never();
        swap(&mut self.reader.cursor, &mut *cursor);
        self.on_read(from, bytes_max, outcome.unwrap_or(Ok(ReadOutcome::NoMemory)))
    }

    fn on_read(&mut self, from: Offset, bytes_max: usize, outcome: Result<ReadOutcome<'a>>) -> Result<Step> {
        match outcome {
            Ok(ReadOutcome::Local(read) | ReadOutcome::Archived(read)) => Ok(self.acquire(from, read)),
            Ok(ReadOutcome::NoMemory) => Ok(Step::Blocked { from, bytes_max }),
            Ok(ReadOutcome::Downloading(download)) => {
                self.attachment.share.clone().offer_after(download);
                Ok(Step::Stop)
            }
            // Retention has passed the offset meanwhile.
            Err(_) if from < self.reader.partition.log_start() => Ok(Step::Continue),
            Err(error) => Err(error),
        }
    }

    fn acquire(&mut self, from: Offset, read: Read<'a>) -> Step {
        let Response { fetched, records, bytes_left, admission } = &mut *self.response;
        let is_first = fetched.bytes == 0;
        if !is_first && read.slice.bytes > *bytes_left + frame::HEADER_LEN {
            records.records = 0;
            return Step::Stop;
        }
        let (listed, batches) = list_batches(from, &read);
        let offsets = read.slice.next_offset.since(listed[0].first).max(1);
        self.attachment.share.bytes_per_offset.store(read.slice.bytes.div_ceil(offsets as usize), Relaxed);

        let is_claimed = *admission == Admission::Claimed(self.part.id);
        let wanted = Acquisition { limit: *records, isolation: self.reader.isolation, is_first, is_claimed };
        let (acquired, is_alone) = self.attachment.acquire(from, &listed, wanted);
        if acquired.is_empty() {
            let is_stuck = read.slice.next_offset <= from || (is_alone && !is_first);
            return if is_stuck { Step::Stop } else { Step::Continue };
        }
        for (offsets, batch) in listed.iter().zip(batches) {
            let next = acquired.get(acquired.partition_point(|range| range.end <= offsets.first));
            if next.is_some_and(|range| range.first < offsets.end) {
                fetched.bytes += batch.len();
                (*bytes_left, self.sent_end) = (bytes_left.saturating_sub(batch.len()), offsets.end);
                self.part.batches.push(batch);
            }
        }
        let count: u64 = acquired.iter().map(|range| range.end.since(range.first)).sum();
        records.records =
            if is_alone || *bytes_left == 0 { 0 } else { records.records.saturating_sub(count) };
        for range in acquired {
            match self.part.acquired.last_mut() {
                Some(last)
                    if (last.end, last.deliveries, last.lost)
                        == (range.first, range.deliveries, range.lost) =>
                {
                    last.end = range.end
                }
                _ => self.part.acquired.push(range),
            }
        }
        match &mut fetched.memory {
            Some(held) => held.add(read.memory),
            none => *none = read.memory,
        }
        Step::Continue
    }
}

/// Returns the offsets and the bytes of each batch. One more entry has the offsets that compaction removed after them.
fn list_batches(from: Offset, read: &Read<'_>) -> (Vec<LogBatch>, Vec<Bytes>) {
    let mut listed = Vec::new();
    let mut batches = Vec::new();
    for frame in split_frames(&read.slice) {
        let kind = match &frame.batch_header {
            header if header.is_control || header.record_count == 0 => BatchKind::Empty,
            header if read.aborted.find(header).is_some() => BatchKind::Aborted,
            _ => BatchKind::Records,
        };
        listed.push(LogBatch { first: frame.offsets().start, end: frame.offsets().end, kind });
        batches.push(frame.batch());
    }
    let first = listed.last().map_or(from, |last| last.end);
    listed.push(LogBatch { first, end: read.slice.next_offset, kind: BatchKind::Empty });
    (listed, batches)
}
