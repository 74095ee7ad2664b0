//! Mailboxes from shards to replicate streams. Each stream has one, which its writing task empties.
//!
//! A mailbox is bounded by the number of slots: repeated updates of one slot are merged. Frames and progress wake the task only at the end
//! of a shard's round, so that all partitions share their packets.

use std::fmt;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;
use quire_protocol::replicate::{Follow, FollowerMessage, LeaderMessage, Progress};
use quire_protocol::sync::lock;
use quire_protocol::{BrokerId, ErrorCode, LeaderEpoch, Offset, TopicPartition, limits};
use rustc_hash::FxHashMap;
use tokio::sync::Notify;

use crate::disk_health::{DiskHealth, MeanTime};

/// A stream that is further behind than this reads its frames from the logs (bytes).
const RECENT_BYTES_MAX: usize = 256 * 1024;

/// The leader's end of a replicate stream, as shards see it.
pub struct Downlink {
    follower: BrokerId,
    mailbox: Mutex<ForFollower>,
    wake: Notify,
    /// Nearly every progress report adds credit, so only a task that lacks credit waits for this.
    credit_wake: Notify,
    is_closed: AtomicBool,
    /// The leaders' waits for this follower's acknowledgements.
    pub(crate) waits: Arc<MeanTime>,
}

/// A shard's message about a follow request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SlotMessage {
    /// The requested partition.
    pub partition: TopicPartition,
    /// The leader epoch of the response. Only frames of a leader in this epoch may be sent for the request.
    pub leader_epoch: LeaderEpoch,
    /// The message to send to the follower.
    pub message: LeaderMessage,
}

/// A copy of the frames that a leader has appended in one round.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecentFrames {
    pub(crate) offsets: Range<Offset>,
    pub(crate) bytes: Bytes,
}

/// The messages and requests that wait for the task that sends to one follower.
#[derive(Debug, Default)]
pub struct ForFollower {
    /// Responses to follow requests, and tombstone limits, in order.
    pub answers: Vec<SlotMessage>,
    /// Slots whose log end, log start or high watermark changed, each with its last appended frames if they are at hand.
    pub moved: FxHashMap<u32, Option<RecentFrames>>,
    /// The bytes of frames that were added to `moved`.
    recent_bytes: usize,
    /// `moved` has slots, and the stream's task was not woken for them yet.
    needs_wake: bool,
    /// Additional bytes that the follower allows to be sent, by the partition's number on the stream.
    pub credit: FxHashMap<u32, u64>,
    /// The stream's numbers for the partitions whose follow requests were cancelled.
    pub forgotten: Vec<u32>,
}

impl ForFollower {
    /// Returns whether there is nothing to do.
    pub fn is_empty(&self) -> bool {
        self.answers.is_empty()
            && self.moved.is_empty()
            && self.credit.is_empty()
            && self.forgotten.is_empty()
    }

    fn clear(&mut self) {
        let ForFollower { answers, moved, recent_bytes, needs_wake, credit, forgotten } = self;
        answers.clear();
        moved.clear();
        *recent_bytes = 0;
        *needs_wake = false;
        credit.clear();
        forgotten.clear();
    }
}

impl Downlink {
    /// Creates the mailbox for a stream that `follower` opened.
    pub fn new(follower: BrokerId) -> Downlink {
        Downlink {
            follower,
            mailbox: Mutex::default(),
            wake: Notify::new(),
            credit_wake: Notify::new(),
            is_closed: AtomicBool::new(false),
            waits: Arc::default(),
        }
    }

    /// Like [`Downlink::new`], and reports the waits for the follower to `health`.
    pub fn measured(follower: BrokerId, health: &DiskHealth) -> Downlink {
        Downlink { waits: health.ack_waits(follower), ..Downlink::new(follower) }
    }

    /// Returns the broker at the other end.
    pub fn follower(&self) -> BrokerId {
        self.follower
    }

    pub(crate) fn send(&self, answer: SlotMessage) {
        self.lock().answers.push(answer);
        self.wake.notify_one();
    }

    pub(crate) fn refuse(&self, follow: &Follow, code: ErrorCode) {
        let Follow { slot, partition, leader_epoch, .. } = *follow;
        let message = LeaderMessage::Refused { slot, code };
        self.send(SlotMessage { partition, leader_epoch, message });
    }

    /// Notes that a partition has changed. [`Downlink::flush`] must follow.
    pub(crate) fn mark_moved(&self, slot: u32, recent: Option<RecentFrames>) {
        let mut mailbox = self.lock();
        mailbox.needs_wake |= mailbox.moved.is_empty();
        mailbox.recent_bytes += recent.as_ref().map_or(0, |recent| recent.bytes.len());
        let has_room = mailbox.recent_bytes <= RECENT_BYTES_MAX;
        // Earlier frames stay, because the stream must send those first.
        let kept = mailbox.moved.entry(slot).or_default();
        if kept.is_none() && has_room {
            *kept = recent;
        }
    }

    /// Wakes the stream's task if partitions have changed.
    ///
    /// Each partition calls this, and a second wake-up would cost the task an empty pass.
    pub(crate) fn flush(&self) {
        if std::mem::take(&mut self.lock().needs_wake) {
            self.wake.notify_one();
        }
    }

    /// Records the initial credit of a follow request, which may be 0.
    pub(crate) fn on_follow_request(&self, slot: u32, credit: u32) {
        self.lock().credit.insert(slot, credit.into());
        self.wake.notify_one();
    }

    /// Adds to the bytes that may be sent to the follower for each given partition.
    pub fn add_credit(&self, credits: impl Iterator<Item = (u32, u32)>) {
        let mut mailbox = self.lock();
        for (slot, credit) in credits.filter(|(_, credit)| *credit > 0) {
            let granted = mailbox.credit.entry(slot).or_default();
            *granted = granted.saturating_add(credit.into());
        }
        drop(mailbox);
        self.credit_wake.notify_one();
    }

    /// Cancels the follow request that has the number `slot` on this stream.
    pub fn forget(&self, slot: u32) {
        let mut mailbox = self.lock();
        mailbox.answers.retain(|answer| answer.message.slot() != slot);
        mailbox.moved.remove(&slot);
        mailbox.credit.remove(&slot);
        mailbox.forgotten.push(slot);
        drop(mailbox);
        self.wake.notify_one();
    }

    /// Takes everything that waits to be handled for this follower.
    pub fn take(&self) -> ForFollower {
        std::mem::take(&mut *self.lock())
    }

    /// Like [`Downlink::take`], but replaces the contents of `taken`, whose memory the mailbox uses next.
    pub(crate) fn take_into(&self, taken: &mut ForFollower) {
        taken.clear();
        std::mem::swap(&mut *self.lock(), taken);
    }

    /// Waits until new messages for the follower may be available. Added credit does not end this wait.
    pub async fn changed(&self) {
        self.wake.notified().await;
    }

    /// Waits until the follower may have added credit.
    pub async fn credit_added(&self) {
        self.credit_wake.notified().await;
    }

    /// Marks the stream as closed.
    pub fn close(&self) {
        self.is_closed.store(true, Ordering::Release);
    }

    /// Returns whether the stream is closed.
    pub fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::Acquire)
    }

    fn lock(&self) -> MutexGuard<'_, ForFollower> {
        lock(&self.mailbox)
    }
}

/// The follower's end of a replicate stream, as the one shard that uses it sees it.
pub struct Uplink {
    leader: BrokerId,
    mailbox: Mutex<ForLeader>,
    wake: Notify,
}

#[derive(Debug, Default)]
struct ForLeader {
    requests: Vec<FollowerMessage>,
    progress: FxHashMap<u32, Progress>,
    is_wanted: bool,
}

impl Uplink {
    pub(crate) fn new(leader: BrokerId) -> Uplink {
        Uplink { leader, mailbox: Mutex::default(), wake: Notify::new() }
    }

    /// Returns the broker at the other end.
    pub fn leader(&self) -> BrokerId {
        self.leader
    }

    pub(crate) fn send(&self, request: FollowerMessage) {
        self.lock().requests.push(request);
        self.wake.notify_one();
    }

    /// Queues a progress report, merging it with an unsent one for the same slot. [`Uplink::flush`] must follow.
    pub(crate) fn queue_progress(&self, progress: Progress) {
        let merge = |unsent: &mut Progress| {
            *unsent = Progress { credit: progress.credit.saturating_add(unsent.credit), ..progress };
        };
        self.lock().progress.entry(progress.slot).and_modify(merge).or_insert(progress);
    }

    /// Wakes the stream's task if progress reports wait.
    pub(crate) fn flush(&self) {
        if !self.lock().progress.is_empty() {
            self.wake.notify_one();
        }
    }

    /// Sets whether the shard follows any partition at this leader. If not, no stream is needed.
    pub(crate) fn set_wanted(&self, is_wanted: bool) {
        self.lock().is_wanted = is_wanted;
        self.wake.notify_one();
    }

    /// Drops the messages for a stream that was closed.
    pub(crate) fn clear(&self) {
        let mut mailbox = self.lock();
        mailbox.requests.clear();
        mailbox.progress.clear();
    }

    /// Returns whether the shard follows any partition at this leader.
    pub fn is_wanted(&self) -> bool {
        self.lock().is_wanted
    }

    /// Empties the mailbox. Returns the messages in sending order.
    pub fn take(&self) -> Vec<FollowerMessage> {
        let mut mailbox = self.lock();
        let mut messages = std::mem::take(&mut mailbox.requests);
        let mut progress = Vec::from_iter(mailbox.progress.values().copied());
        mailbox.progress.clear();
        drop(mailbox);

        progress.sort_unstable_by_key(|entry| entry.slot);
        while !progress.is_empty() {
            let rest = progress.split_off(progress.len().min(limits::PROGRESS_ENTRIES_MAX));
            messages.push(FollowerMessage::Progress(std::mem::replace(&mut progress, rest)));
        }
        messages
    }

    /// Waits until there may be something to take, or [`Uplink::is_wanted`] may have changed.
    pub async fn changed(&self) {
        self.wake.notified().await;
    }

    fn lock(&self) -> MutexGuard<'_, ForLeader> {
        lock(&self.mailbox)
    }
}

impl fmt::Debug for Downlink {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Downlink(to broker {})", self.follower)
    }
}

impl fmt::Debug for Uplink {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Uplink(to broker {})", self.leader)
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn progress_reports_of_one_slot_are_merged() {
        let uplink = Uplink::new(BrokerId(1));
        let entry =
            |slot, credit, end| Progress { slot, credit, log_end: Offset(end), durable_end: Offset(end) };
        uplink.queue_progress(entry(4, 10, 5));
        uplink.queue_progress(entry(2, 0, 7));
        uplink.queue_progress(entry(4, 30, 9));
        let expected = FollowerMessage::Progress(vec![entry(2, 0, 7), entry(4, 40, 9)]);
        assert_eq!(uplink.take(), [expected]);
        assert_eq!(uplink.take(), []);
    }

    #[test]
    fn many_progress_reports_are_split_into_vectors_within_the_limit() {
        let uplink = Uplink::new(BrokerId(1));
        let entry = |slot| Progress { slot, credit: 0, log_end: Offset(1), durable_end: Offset(1) };
        let entries = Vec::from_iter((0..=limits::PROGRESS_ENTRIES_MAX as u32).map(entry));
        entries.iter().for_each(|entry| uplink.queue_progress(*entry));
        let (full, rest) = entries.split_at(limits::PROGRESS_ENTRIES_MAX);
        assert_eq!(uplink.take(), [full, rest].map(|part| FollowerMessage::Progress(part.to_vec())));
    }

    #[test]
    fn credit_wakes_only_a_stream_that_waits_for_credit() {
        let downlink = Downlink::new(BrokerId(1));
        downlink.add_credit([(3, 100)].into_iter());
        assert_eq!(downlink.changed().now_or_never(), None);
        assert_eq!(downlink.credit_added().now_or_never(), Some(()));
    }

    #[test]
    fn only_a_flush_with_news_wakes_a_stream() {
        let downlink = Downlink::new(BrokerId(1));
        let uplink = Uplink::new(BrokerId(2));
        let woken =
            || [downlink.changed().now_or_never().is_some(), uplink.changed().now_or_never().is_some()];
        let flush = || {
            downlink.flush();
            uplink.flush();
        };
        flush();
        downlink.mark_moved(3, None);
        uplink.queue_progress(Progress { slot: 3, credit: 0, log_end: Offset(1), durable_end: Offset(1) });
        assert_eq!(woken(), [false; 2]);
        flush();
        assert_eq!(woken(), [true; 2]);
    }

    #[test]
    fn a_stream_is_woken_once_until_it_takes_its_mailbox() {
        let downlink = Downlink::new(BrokerId(1));
        let wakes = |slot| {
            downlink.mark_moved(slot, None);
            downlink.flush();
            downlink.changed().now_or_never().is_some()
        };
        assert_eq!([wakes(3), wakes(4)], [true, false]);
        assert_eq!(downlink.take().moved.len(), 2);
        assert!(wakes(3));
    }

    #[test]
    fn repeated_updates_of_one_slot_are_merged() {
        let downlink = Downlink::new(BrokerId(1));
        downlink.mark_moved(3, None);
        downlink.mark_moved(3, None);
        downlink.add_credit([(3, 100), (3, 50), (4, 0)].into_iter());
        let taken = downlink.take();
        assert_eq!(taken.moved, FxHashMap::from_iter([(3, None)]));
        assert_eq!(taken.credit, FxHashMap::from_iter([(3, 150)]));
        assert!(downlink.take().is_empty());
    }
}
