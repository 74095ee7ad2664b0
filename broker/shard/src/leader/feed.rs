//! The leader's side of a replicate stream, without I/O.
//!
//! [`Feed`] empties the stream's mailbox and returns the next message to send or read to run. [`Requests`]
//! turns the follower's messages into events for the shards.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use quire_engine::mutant::{self, Mutant};
use quire_engine::replication::Progress;
use quire_protocol::frame::Chain;
use quire_protocol::replicate::{self, Follow, FollowerMessage, LeaderMessage};
use quire_protocol::{ErrorCode, LeaderEpoch, Offset, Timestamp, TopicPartition, limits};
use quire_storage::{LogReader, ReadError, Residency, Slice};
use rustc_hash::{FxHashMap, FxHashSet};

use crate::event::{Event, SlotProgress};
use crate::handle::PartitionHandle;
use crate::link::{Downlink, ForFollower, RecentFrames, SlotMessage};

/// Operators select these log lines by this name.
const LOG_TARGET: &str = "quire_broker::replication::feed";

/// Maximum concurrent disk reads for one stream.
const COLD_READS_MAX: usize = 4;

/// The partitions of a replication stream, and the numbers (slots) that identify them on it.
#[derive(Debug, Default)]
struct PartitionSlots {
    partitions: FxHashMap<u32, TopicPartition>,
    slots: FxHashMap<TopicPartition, u32>,
}

impl PartitionSlots {
    /// Assigns a new slot to the partition, and returns its previous one.
    fn insert(&mut self, slot: u32, partition: TopicPartition) -> Option<u32> {
        let earlier = self.slots.insert(partition, slot);
        if let Some(earlier) = earlier {
            self.partitions.remove(&earlier);
        }
        self.partitions.insert(slot, partition);
        earlier
    }

    fn remove(&mut self, slot: u32) -> Option<TopicPartition> {
        let partition = self.partitions.remove(&slot)?;
        self.slots.remove(&partition);
        Some(partition)
    }
}

/// A follower asks for more partitions than a broker can hold.
#[derive(Debug, thiserror::Error)]
#[error("it follows more partitions than a broker can hold")]
pub struct TooManyPartitions;

/// The half of a replication stream that receives the follower's requests.
#[derive(Debug)]
pub struct Requests {
    link: Arc<Downlink>,
    slots: PartitionSlots,
}

impl Requests {
    /// Creates the receiving half of a new stream.
    pub fn new(link: Arc<Downlink>) -> Requests {
        Requests { link, slots: PartitionSlots::default() }
    }

    /// Converts a message to events, each with the index of its shard.
    ///
    /// # Errors
    /// If the follower asks for too many partitions.
    pub fn take(
        &mut self,
        message: FollowerMessage,
        shards: usize,
        shard_of: impl Fn(TopicPartition) -> usize,
    ) -> Result<Vec<(usize, Event)>, TooManyPartitions> {
        match message {
            FollowerMessage::Follow(follow) => {
                if self.slots.slots.len() >= limits::BROKER_PARTITIONS_MAX as usize {
                    return Err(TooManyPartitions);
                }
                let shard = shard_of(follow.partition);
                Ok(vec![(shard, self.follow_event(follow))])
            }
            FollowerMessage::Unfollow { slot } => {
                self.link.forget(slot);
                let partition = self.slots.remove(slot);
                let event = |partition| {
                    let link = Arc::clone(&self.link);
                    (shard_of(partition), Event::Unfollow { link, partition, slot })
                };
                Ok(partition.map(event).into_iter().collect())
            }
            FollowerMessage::Progress(entries) => Ok(self.progress_events(&entries, shards, shard_of)),
            FollowerMessage::Compacted { slot, end } => {
                let event = |&partition: &TopicPartition| {
                    let link = Arc::clone(&self.link);
                    (shard_of(partition), Event::Compacted { link, partition, slot, end })
                };
                Ok(self.slots.partitions.get(&slot).map(event).into_iter().collect())
            }
        }
    }

    fn follow_event(&mut self, follow: Follow) -> Event {
        if let Some(earlier) = self.slots.insert(follow.slot, follow.partition) {
            self.link.forget(earlier);
        }
        self.link.on_follow_request(follow.slot, follow.credit);
        Event::Follow { link: Arc::clone(&self.link), follow }
    }

    fn progress_events(
        &self,
        entries: &[replicate::Progress],
        shards: usize,
        shard_of: impl Fn(TopicPartition) -> usize,
    ) -> Vec<(usize, Event)> {
        let mut by_shard = vec![Vec::new(); shards];
        for entry in entries {
            let Some(partition) = self.slots.partitions.get(&entry.slot).copied() else { continue };
            let ends = Progress { log_end: entry.log_end, durable_end: entry.durable_end };
            by_shard[shard_of(partition)].push(SlotProgress { partition, slot: entry.slot, ends });
        }
        self.link.add_credit(entries.iter().map(|entry| (entry.slot, entry.credit)));
        let last_sent = by_shard.into_iter().enumerate().filter(|(_, entries)| !entries.is_empty());
        let event = |(shard, entries)| (shard, Event::Progress { link: Arc::clone(&self.link), entries });
        last_sent.map(event).collect()
    }
}

/// The next action of a [`Feed`].
#[derive(Debug)]
pub enum Next {
    /// Send a message, and the frames that belong to it.
    Send {
        /// The message to send to the follower.
        message: LeaderMessage,
        /// The frames that follow the message.
        frames: Vec<Bytes>,
    },
    /// Run a disk read, and pass the result to [`Feed::on_read`].
    Read(ColdRead),
    /// A log cannot be read. Report that to its shard, then call [`Feed::refuse`].
    Failed {
        /// The number that identifies the partition on this replication stream.
        slot: u32,
        /// The partition whose log cannot be read.
        handle: PartitionHandle,
        error: ReadError,
    },
}

/// A read that may block on the disk.
#[derive(Debug)]
pub struct ColdRead {
    /// The number that identifies the partition on this replication stream.
    pub slot: u32,
    reader: LogReader,
    from: Offset,
    bytes_max: usize,
    below: Offset,
}

impl ColdRead {
    /// Runs the read. Blocks on the disk.
    ///
    /// # Errors
    /// As [`LogReader::read`].
    pub fn run(self) -> Result<Slice, ReadError> {
        self.reader.read(self.from, self.bytes_max, self.below, Residency::Any)
    }
}

/// A lookup of a chain hash, which may block on the disk.
#[derive(Debug)]
pub struct ChainLookup {
    /// The number that identifies the partition on this replication stream.
    pub slot: u32,
    reader: LogReader,
    end: Offset,
}

impl ChainLookup {
    /// Returns the end of the last frame before `end`, and the chain hash up to it. Blocks on the disk.
    pub fn run(self) -> Option<(Offset, Chain)> {
        self.reader.chain_at(self.end, Residency::Any).ok().flatten()
    }
}

/// A lookup of the highest deleted timestamp, which may block on the disk.
#[derive(Debug)]
pub struct DeletedTimesLookup {
    slot: u32,
    reader: LogReader,
}

impl DeletedTimesLookup {
    /// Returns the message for the follower, if the timestamps are known. Blocks on the disk.
    pub fn run(self) -> Option<LeaderMessage> {
        // The reads of frames and the scrubber report a damaged segment.
        let times = self.reader.deleted_times().ok().flatten()?;
        Some(LeaderMessage::Deleted { slot: self.slot, times })
    }
}

/// The sending position in one partition.
#[derive(Debug)]
struct Cursor {
    handle: PartitionHandle,
    /// The leader epoch in which the request was accepted. Nothing is sent in another.
    leader_epoch: LeaderEpoch,
    /// The first offset not sent yet.
    next: Offset,
    /// Bytes that may still be sent; overdrawn by at most one frame.
    credit: i64,
    /// The high watermark and log start offset last sent.
    last_sent: (Offset, Offset),
    is_queued: bool,
    /// The next frames are being read from the disk.
    is_reading: bool,
}

impl Cursor {
    /// Returns a lower bound on the timestamps of the unsent records before `end`.
    fn lowest_timestamp(&self, end: Offset) -> Option<Timestamp> {
        let lowest = self.handle.reader().lowest_timestamp(self.next..end);
        // A replica that has stopped leading may have replaced those records since they were read.
        let role = self.handle.role();
        if role.is_leading && role.leader_epoch == self.leader_epoch { lowest } else { None }
    }
}

/// The half of a replication stream that sends records to the follower.
#[derive(Debug)]
pub struct Feed {
    link: Arc<Downlink>,
    cursors: FxHashMap<u32, Cursor>,
    slots: PartitionSlots,
    /// Flow-control bytes granted for follow requests that are not accepted yet, by request number.
    early_credit: FxHashMap<u32, u64>,
    /// The slots that have frames to send, and no credit.
    without_credit: FxHashSet<u32>,
    /// The mailbox's last contents, which include the recent frames.
    taken: ForFollower,
    /// Responses, which are sent before anything else.
    answers: VecDeque<LeaderMessage>,
    /// The stream's numbers for the partitions that are served next, round-robin.
    queue: VecDeque<u32>,
    cold_reads: usize,
    cold_reads_max: usize,
    /// Whether even the newest frames count as evicted from the page cache.
    is_evicted: bool,
    /// Slots that wait for their turn to read from the disk.
    cold_queue: VecDeque<u32>,
    /// The stream's number for the partition whose log hash was last sent to the follower.
    last_chain_slot: u32,
    /// The accepted slots whose logs have deleted records, until their timestamps are looked up.
    deleted_slots: BTreeSet<u32>,
    sends_lowest_timestamps: bool,
}

impl Feed {
    /// Creates the sending half of a new stream.
    pub fn new(link: Arc<Downlink>) -> Feed {
        Feed {
            link,
            cursors: FxHashMap::default(),
            slots: PartitionSlots::default(),
            early_credit: FxHashMap::default(),
            without_credit: FxHashSet::default(),
            taken: ForFollower::default(),
            answers: VecDeque::new(),
            queue: VecDeque::new(),
            cold_reads: 0,
            cold_reads_max: COLD_READS_MAX,
            is_evicted: false,
            cold_queue: VecDeque::new(),
            last_chain_slot: 0,
            deleted_slots: BTreeSet::new(),
            sends_lowest_timestamps: true,
        }
    }

    /// Sends frames without their lowest timestamp, which a follower of 0.2.0 cannot decode.
    pub fn omit_lowest_timestamps(&mut self) {
        self.sends_lowest_timestamps = false;
    }

    /// Lets a simulator, whose disk has no page cache, decide whether frames are in memory. One read runs at a time from now on, so that
    /// a few partitions wait for each other.
    pub fn simulate_page_cache(&mut self, is_evicted: bool) {
        self.cold_reads_max = 1;
        self.is_evicted = is_evicted;
    }

    /// Takes the pending messages for this stream; `find` looks up open partitions.
    pub fn take(&mut self, find: impl Fn(TopicPartition) -> Option<PartitionHandle>) {
        let mut taken = std::mem::take(&mut self.taken);
        self.link.take_into(&mut taken);
        for &slot in &taken.forgotten {
            self.remove_slot(slot);
        }
        let queued = self.queue.len();
        for (&slot, &bytes) in &taken.credit {
            match self.cursors.get_mut(&slot) {
                Some(cursor) => {
                    let bytes = i64::try_from(bytes).unwrap_or(i64::MAX);
                    let was_blocked = cursor.credit <= 0;
                    cursor.credit = cursor.credit.saturating_add(bytes);
                    if was_blocked {
                        self.without_credit.remove(&slot);
                        self.enqueue(slot);
                    }
                }
                None => *self.early_credit.entry(slot).or_default() += bytes,
            }
        }
        self.sort_queue_from(queued);

        for answer in taken.answers.drain(..) {
            self.on_message(answer, &find);
        }
        let queued = self.queue.len();
        for slot in taken.moved.keys() {
            self.enqueue(*slot);
        }
        self.sort_queue_from(queued);
        self.taken = taken;
    }

    /// The order of a hash map changes with its library, and a simulation's seed must replay the same run.
    fn sort_queue_from(&mut self, first: usize) {
        if self.queue.len() > first + 1 {
            self.queue.make_contiguous()[first..].sort_unstable();
        }
    }

    /// Returns whether frames wait for credit. If so, call [`Feed::take`] after [`Downlink::credit_added`] too.
    pub fn awaits_credit(&self) -> bool {
        !self.without_credit.is_empty()
    }

    /// Returns the next action, or `None` until the mailbox has something or a read completes.
    #[allow(clippy::should_implement_trait, reason = "it may yield again after `None`")]
    pub fn next(&mut self) -> Option<Next> {
        loop {
            if let Some(message) = self.answers.pop_front() {
                return Some(Next::Send { message, frames: Vec::new() });
            }
            // A slot that was woken for a free read may have needed none, so the remaining slots cannot rely on a later read.
            let slot = match self.queue.pop_front() {
                Some(slot) => slot,
                None if self.cold_reads < self.cold_reads_max
                    && !mutant::is_on(Mutant::ServeWaitingReads) =>
                {
                    self.cold_queue.pop_front()?
                }
                None => return None,
            };
            if let Some(next) = self.next_for_slot(slot) {
                return Some(next);
            }
        }
    }

    /// Handles a completed disk read.
    pub fn on_read(&mut self, slot: u32, read: Result<Slice, ReadError>) -> Option<Next> {
        self.cold_reads -= 1;
        // Skip partitions whose follow requests were cancelled.
        while let Some(next) = self.cold_queue.pop_front() {
            if self.cursors.contains_key(&next) {
                self.enqueue(next);
                break;
            }
        }
        self.take_read(slot, read)
    }

    /// Stops sending the partition numbered `slot` on this stream, and sends the follower `code`.
    pub fn refuse(&mut self, slot: u32, code: ErrorCode) {
        if let Some(cursor) = self.cursors.get(&slot) {
            let partition = cursor.handle.id();
            let follower = self.link.follower();
            tracing::debug!(target: LOG_TARGET, %partition, %follower, %code, "no longer sent");
        }
        self.remove_slot(slot);
        self.answers.push_back(LeaderMessage::Refused { slot, code });
    }

    /// Returns whether any partition is being sent.
    pub fn is_used(&self) -> bool {
        !self.cursors.is_empty()
    }

    /// Returns the chain lookup for the next partition in turn, at its last committed frame that was sent.
    pub fn next_chain(&mut self) -> Option<ChainLookup> {
        let next = self.cursors.keys().copied().filter(|slot| *slot > self.last_chain_slot).min();
        let slot = next.or_else(|| self.cursors.keys().copied().min())?;
        self.last_chain_slot = slot;
        let cursor = &self.cursors[&slot];
        let reader = cursor.handle.reader().clone();
        let end = reader.high_watermark().min(cursor.next);
        Some(ChainLookup { slot, reader, end })
    }

    /// Converts the result of a lookup to a message, unless the slot was cancelled.
    pub fn chain(&self, slot: u32, found: Option<(Offset, Chain)>) -> Option<LeaderMessage> {
        let (end, chain) = found?;
        self.cursors.contains_key(&slot).then_some(LeaderMessage::Chain { slot, end, chain })
    }

    /// Returns the next lookup of deleted timestamps. A follower whose log starts at the leader's log start has never seen those records.
    pub fn next_deleted_times(&mut self) -> Option<DeletedTimesLookup> {
        let slot = self.deleted_slots.pop_first()?;
        Some(DeletedTimesLookup { slot, reader: self.cursors[&slot].handle.reader().clone() })
    }

    fn on_message(&mut self, answer: SlotMessage, find: impl Fn(TopicPartition) -> Option<PartitionHandle>) {
        let SlotMessage { partition, leader_epoch, message } = answer;
        let slot = message.slot();
        // The response that takes the request's credit comes after this message.
        if matches!(message, LeaderMessage::Removals { .. }) {
            self.answers.push_back(message);
            return;
        }
        if let LeaderMessage::Refused { code, .. } = message {
            return self.refuse(slot, code);
        }
        let credit = self.early_credit.remove(&slot);
        let LeaderMessage::Accepted { from, high_watermark, log_start, .. } = message else {
            self.answers.push_back(message);
            return;
        };
        // The request was cancelled or replaced meanwhile.
        let Some(credit) = credit else { return };
        let Some(handle) = find(partition) else {
            self.answers.push_back(LeaderMessage::Refused { slot, code: ErrorCode::Unavailable });
            return;
        };
        if let Some(earlier) = self.slots.insert(slot, partition) {
            self.cursors.remove(&earlier);
            self.without_credit.remove(&earlier);
            self.deleted_slots.remove(&earlier);
        }
        let cursor = Cursor {
            leader_epoch,
            handle,
            next: from,
            credit: i64::try_from(credit).unwrap_or(i64::MAX),
            last_sent: (high_watermark, log_start),
            is_queued: false,
            is_reading: false,
        };
        self.cursors.insert(slot, cursor);
        if log_start > Offset::ZERO {
            self.deleted_slots.insert(slot);
        }
        self.answers.push_back(message);
        self.enqueue(slot);
    }

    fn remove_slot(&mut self, slot: u32) {
        self.early_credit.remove(&slot);
        self.cursors.remove(&slot);
        self.without_credit.remove(&slot);
        self.deleted_slots.remove(&slot);
        self.slots.remove(slot);
    }

    fn enqueue(&mut self, slot: u32) {
        if let Some(cursor) = self.cursors.get_mut(&slot)
            && !std::mem::replace(&mut cursor.is_queued, true)
        {
            self.queue.push_back(slot);
        }
    }

    /// Returns the next action for one partition.
    fn next_for_slot(&mut self, slot: u32) -> Option<Next> {
        let cursor = self.cursors.get_mut(&slot)?;
        cursor.is_queued = false;
        if cursor.is_reading {
            return None;
        }
        let role = cursor.handle.role();
        if !role.is_leading || role.leader_epoch != cursor.leader_epoch {
            self.refuse(slot, ErrorCode::NotLeader);
            return None;
        }
        let reader = cursor.handle.reader();
        let end = reader.end_offset();
        let bytes_max = usize::try_from(cursor.credit).unwrap_or(0).min(limits::READ_BYTES_MAX);
        if cursor.next >= end {
            return self.send_watermarks(slot);
        }
        if bytes_max == 0 {
            self.without_credit.insert(slot);
            return self.send_watermarks(slot);
        }
        if self.is_evicted {
            return self.read_cold(slot, bytes_max, end);
        }
        if let Some(RecentFrames { offsets, bytes }) = self.taken.moved.get_mut(&slot).and_then(Option::take)
            && offsets.start == cursor.next
            && bytes.len() <= bytes_max
        {
            let slice = Slice { bytes: bytes.len(), frames: vec![bytes], next_offset: offsets.end };
            return self.take_read(slot, Ok(slice));
        }
        match reader.read(cursor.next, bytes_max, end, Residency::Resident) {
            Err(ReadError::NotResident) => self.read_cold(slot, bytes_max, end),
            read => self.take_read(slot, read),
        }
    }

    /// Requests a read on a blocking thread. The slot is served again when it completes.
    fn read_cold(&mut self, slot: u32, bytes_max: usize, below: Offset) -> Option<Next> {
        if self.cold_reads >= self.cold_reads_max {
            self.cold_queue.push_back(slot);
            return None;
        }
        let cursor = self.cursors.get_mut(&slot)?;
        cursor.is_reading = true;
        self.cold_reads += 1;
        let reader = cursor.handle.reader().clone();
        let from = cursor.next;
        Some(Next::Read(ColdRead { slot, reader, from, bytes_max, below }))
    }

    fn take_read(&mut self, slot: u32, read: Result<Slice, ReadError>) -> Option<Next> {
        let cursor = self.cursors.get_mut(&slot)?;
        cursor.is_reading = false;
        match read {
            Ok(slice) if slice.bytes == 0 => self.send_watermarks(slot),
            Ok(slice) => {
                let lowest_timestamp = if self.sends_lowest_timestamps {
                    cursor.lowest_timestamp(slice.next_offset)
                } else {
                    None
                };
                cursor.next = slice.next_offset;
                cursor.credit -= slice.bytes as i64;
                cursor.last_sent = readable_range(&cursor.handle);
                let (high_watermark, log_start) = cursor.last_sent;
                let length = slice.bytes as u32;
                let message =
                    LeaderMessage::Frames { slot, length, high_watermark, log_start, lowest_timestamp };
                // A later append marks the slot again.
                if cursor.next < cursor.handle.reader().end_offset() {
                    self.enqueue(slot);
                }
                Some(Next::Send { message, frames: slice.frames })
            }
            // Retention or a truncation removed the offset. The follower will ask again.
            Err(ReadError::OutOfRange { .. }) => {
                self.refuse(slot, ErrorCode::OffsetOutOfRange);
                None
            }
            Err(error) => Some(Next::Failed { slot, handle: cursor.handle.clone(), error }),
        }
    }

    /// Sends the high watermark and log start offset if they changed.
    fn send_watermarks(&mut self, slot: u32) -> Option<Next> {
        let cursor = self.cursors.get_mut(&slot)?;
        let now = readable_range(&cursor.handle);
        let has_changed = std::mem::replace(&mut cursor.last_sent, now) != now;
        let (high_watermark, log_start) = now;
        let message = LeaderMessage::Watermarks { slot, high_watermark, log_start };
        has_changed.then_some(Next::Send { message, frames: Vec::new() })
    }
}

/// Returns the high watermark and log start. Both only grow, so reading the start first keeps them in order.
fn readable_range(handle: &PartitionHandle) -> (Offset, Offset) {
    let log_start = handle.reader().log_start();
    (handle.reader().high_watermark().max(log_start), log_start)
}
