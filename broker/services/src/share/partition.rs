//! One share partition, from its load until it is closed. Sessions call its machine under a lock, so a fetch passes no other task.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard};

use futures_util::future::BoxFuture;
use quire_base::budget::Reservation;
use quire_base::threads::spawn_task;
use quire_engine::Time;
use quire_engine::group_config::ShareConfig;
use quire_engine::share::{
    AcknowledgeError, AcknowledgeKind, Acknowledgement, Acquired, EarlierLock, LogBatch, Portion,
    RecordLimit, Revision, ShareMember, SharePartition,
};
use quire_host::clock::Clock;
use quire_host::metadata_log::Metadata;
use quire_protocol::transaction::IsolationLevel;
use quire_protocol::{ErrorCode, LeaderEpoch, Offset, limits};
use quire_shard::PartitionHandle;
use quire_shard::error::{RequestError, Result};
use tokio::sync::{Notify, oneshot};

use super::{GroupAccount, Shares, lock};
use crate::archive::reader::ArchiveCursor;

/// A session's member id. It equals only its own clones, so that no other session can use its locks by naming the member.
#[derive(Debug, Clone)]
pub struct Holder(pub Arc<str>);

pub struct LedShare {
    pub(super) shares: Arc<Shares>,
    pub(super) account: Arc<GroupAccount>,
    pub(super) log: PartitionHandle,
    pub leader_epoch: LeaderEpoch,
    pub(super) state: Mutex<State>,
    /// Signals a change to store, or a token to check.
    pub(super) store_due: Notify,
    pub(super) letters_due: Notify,
    /// Signals a pause, which may end before the task's timer does.
    pub(super) pause_begun: Notify,
    /// The queue of waiting fetches, and its length.
    turns: Notify,
    waiting: AtomicUsize,
    cursor: Mutex<ArchiveCursor>,
    /// The average of the last read, which sizes the next.
    pub bytes_per_offset: AtomicUsize,
    _memory: Reservation,
}

#[derive(Default)]
pub(super) struct State {
    /// `None` before the load, and once it is closed.
    pub(super) machine: Option<SharePartition<Holder>>,
    pub(super) token: TokenStatus,
    pub(super) commits: VecDeque<(Revision, oneshot::Sender<Result<()>>)>,
    pub(super) sessions: usize,
    fetched_at: Option<Time>,
    pub(super) letter_error: Option<String>,
    closed_by: Option<RequestError>,
}

/// Whether the coordinator has accepted the token since the last session attached. The group may have been reset before that.
#[derive(Default, PartialEq)]
pub(super) enum TokenStatus {
    #[default]
    Unchecked,
    Checking,
    Valid,
}

/// The offsets that a fetch should read. The first is available.
pub struct NextRead {
    pub offsets: Range<Offset>,
    pub isolation: IsolationLevel,
}

/// The records that a fetch may acquire from one read.
#[derive(Clone, Copy)]
pub struct Acquisition {
    pub limit: RecordLimit,
    /// The isolation level of the read.
    pub isolation: IsolationLevel,
    /// Whether the response has no records yet.
    pub is_first: bool,
    /// Whether the member is claimed for a last delivery of this partition.
    pub is_claimed: bool,
}

/// A session's use of a share partition. Dropping it releases the session's records.
pub struct Attachment {
    pub share: Arc<LedShare>,
    pub(super) holder: ShareMember<Holder>,
}

struct Waiting<'a>(&'a AtomicUsize);

impl LedShare {
    pub(super) fn new(
        shares: Arc<Shares>,
        account: Arc<GroupAccount>,
        log: PartitionHandle,
        memory: Reservation,
    ) -> LedShare {
        LedShare {
            shares,
            account,
            leader_epoch: log.leader_epoch(),
            log,
            state: Mutex::default(),
            store_due: Notify::new(),
            letters_due: Notify::new(),
            pause_begun: Notify::new(),
            turns: Notify::new(),
            waiting: AtomicUsize::new(0),
            cursor: Mutex::default(),
            bytes_per_offset: AtomicUsize::new(0),
            _memory: memory,
        }
    }

    /// Returns `None` if it is closed.
    pub(super) fn attach(self: &Arc<Self>, holder: &ShareMember<Holder>) -> Option<Attachment> {
        let mut state = lock(&self.state);
        if state.closed_by.is_some() {
            return None;
        }
        state.sessions += 1;
        drop(state);
        self.check_token();
        Some(Attachment { share: self.clone(), holder: holder.clone() })
    }

    /// Delivers no records until the coordinator has confirmed that the group was not reset.
    pub fn check_token(&self) {
        lock(&self.state).token = TokenStatus::Unchecked;
        self.store_due.notify_one();
    }

    /// Checks the token if no fetch has begun lately. A live reset takes the partition from all members, and leaves their sessions.
    pub fn on_fetch(&self) {
        let now = self.shares.clock.now().time;
        let last = lock(&self.state).fetched_at.replace(now);
        if last.is_some_and(|last| now.since(last) >= limits::SHARE_RECHECK_AFTER) {
            self.check_token();
        }
    }

    pub fn closed_by(&self) -> Option<RequestError> {
        lock(&self.state).closed_by.clone()
    }

    /// A fetch holds this lock from `next_read` to `acquire` unless it must wait, so that two do not read the same batches.
    pub fn lock_reading(&self) -> MutexGuard<'_, ArchiveCursor> {
        lock(&self.cursor)
    }

    /// Whether some member could acquire a record.
    pub fn has_available_records(&self) -> bool {
        self.limit_to_log(|machine| machine.first_available().map(|first| first..Offset::MAX)).is_some()
    }

    /// Counts the unfinished records; 0 unless the partition is loaded.
    pub fn lag(&self) -> u64 {
        lock(&self.state)
            .machine
            .as_ref()
            .map_or(0, |machine| machine.lag(self.log.reader().high_watermark()))
    }

    /// Returns the part of the machine's offsets that the log can deliver, if there is one.
    fn limit_to_log(
        &self,
        choose: impl FnOnce(&SharePartition<Holder>) -> Option<Range<Offset>>,
    ) -> Option<NextRead> {
        let mut state = lock(&self.state);
        if state.token != TokenStatus::Valid {
            return None;
        }
        let machine = state.machine.as_mut()?;
        machine.on_log_start(self.log.log_start());
        let offsets = choose(machine)?;
        // The machine gets changed settings only with its next change.
        let isolation = self.config().isolation;
        let end = match isolation {
            IsolationLevel::ReadUncommitted => self.log.reader().high_watermark(),
            IsolationLevel::ReadCommitted => self.log.reader().last_stable_offset(),
        };
        let end = end.min(self.epoch_end());
        (offsets.start < end).then(|| NextRead { offsets: offsets.start..offsets.end.min(end), isolation })
    }

    /// This broker may lead again in a later epoch. Its records are left to that epoch's load, which would discard their states.
    fn epoch_end(&self) -> Offset {
        self.log.reader().epochs().start_after(self.leader_epoch)
    }

    pub fn has_waiting_fetches(&self) -> bool {
        self.waiting.load(Relaxed) > 0
    }

    /// Waits in the queue until records are available or it is closed. If this is dropped, the next fetch gets its turn.
    pub async fn wait_for_turn(&self) {
        self.waiting.fetch_add(1, Relaxed);
        let _waiting = Waiting(&self.waiting);
        let turn = self.turns.notified();
        if self.closed_by().is_none() {
            turn.await;
        }
    }

    /// Wakes the first waiting fetch if records are available. That one calls this again after it has acquired some.
    pub fn offer(&self) {
        if self.has_available_records() {
            self.turns.notify_one();
        }
    }

    pub fn offer_after(self: Arc<Self>, download: BoxFuture<'static, ()>) {
        spawn_task("share download", async move {
            download.await;
            self.offer();
        });
    }

    pub(super) fn config(&self) -> ShareConfig {
        self.shares.cluster.metadata.image().share_config(&self.account.group, self.log.id().topic)
    }

    /// Brings the machine up to date, changes it, and has the result stored. Returns `None` unless it is loaded.
    pub(super) fn change<T>(&self, apply: impl FnOnce(&mut SharePartition<Holder>, Time) -> T) -> Option<T> {
        self.change_in(&mut lock(&self.state), apply)
    }

    fn change_in<T>(
        &self,
        state: &mut State,
        apply: impl FnOnce(&mut SharePartition<Holder>, Time) -> T,
    ) -> Option<T> {
        let machine = state.machine.as_mut()?;
        let config = self.config();
        let now = self.shares.clock.now().time;
        if *machine.config() != config {
            machine.reconfigure(config);
        }
        machine.on_log_start(self.log.log_start());
        self.shares.metrics.expired.increment(machine.expire(now));
        let result = apply(machine, now);
        if !machine.is_stored() {
            self.store_due.notify_one();
        }
        Some(result)
    }

    /// Discards the locks, and fails the acknowledgements that are not committed. The next fetch loads the partition again.
    pub(super) fn close(&self, cause: RequestError) {
        let mut state = lock(&self.state);
        for (_, commit) in state.commits.drain(..) {
            let _ = commit.send(Err(cause.clone()));
        }
        (state.machine, state.closed_by) = (None, Some(cause));
        self.turns.notify_waiters();
    }
}

impl State {
    pub(super) fn watch_commit(&mut self, revision: Revision) -> oneshot::Receiver<Result<()>> {
        let (sender, receiver) = oneshot::channel();
        self.commits.push_back((revision, sender));
        self.report_commits();
        receiver
    }

    pub(super) fn report_commits(&mut self) {
        let Some(machine) = &self.machine else { return };
        let count = self.commits.partition_point(|(revision, _)| machine.is_committed(*revision));
        for (_, commit) in self.commits.drain(..count) {
            let _ = commit.send(Ok(()));
        }
    }
}

impl Attachment {
    pub fn next_read(&self, records: u64) -> Option<NextRead> {
        self.share.limit_to_log(|machine| machine.next_read(&self.holder, records))
    }

    pub fn must_acknowledge_first(&self) -> bool {
        lock(&self.share.state)
            .machine
            .as_ref()
            .is_some_and(|machine| machine.must_acknowledge_first(&self.holder))
    }

    pub fn has_locks(&self) -> bool {
        lock(&self.share.state).machine.as_ref().is_some_and(|machine| machine.has_locks_of(&self.holder))
    }

    pub fn is_next_last_delivery(&self) -> bool {
        lock(&self.share.state)
            .machine
            .as_ref()
            .is_some_and(|machine| machine.next_portion(&self.holder) == Portion::Alone)
    }

    /// Locks records of the batches that were read from `from`. Also returns whether they have failed so often that they need a
    /// response of their own. Such records are acquired only if `is_first`.
    pub fn acquire(
        &self,
        from: Offset,
        batches: &[LogBatch],
        Acquisition { limit, isolation, is_first, is_claimed }: Acquisition,
    ) -> (Vec<Acquired>, bool) {
        let end = self.share.epoch_end();
        let batches = &batches[..batches.partition_point(|batch| batch.end <= end)];
        let acquired = self.share.change(|machine, now| match machine.next_portion(&self.holder) {
            // The setting has changed since the read, which may not have marked the aborted batches.
            _ if machine.config().isolation != isolation => (Vec::new(), false),
            Portion::Halved if !is_first => (Vec::new(), true),
            Portion::Alone if !is_first || !is_claimed => (Vec::new(), true),
            portion => {
                let acquired = machine.acquire(now, &self.holder, from, batches.iter().copied(), limit);
                (acquired, matches!(portion, Portion::Halved | Portion::Alone))
            }
        });
        acquired.unwrap_or_default()
    }

    /// Locks the records again that the member acquired before this load. Fails unless the partition is loaded.
    pub fn reclaim(&self, locks: &[EarlierLock]) -> Result<()> {
        let LedShare { log, leader_epoch, .. } = &*self.share;
        // After an unclean election, the offsets from the next epoch's start on belong to other records.
        let is_lost = |lock: &EarlierLock| {
            lock.offsets.end
                > log.reader().epochs().start_after(lock.leader_epoch).min(log.reader().end_offset())
        };
        if locks.iter().any(is_lost) {
            return Err(RequestError::new(
                ErrorCode::NotPossible,
                "the partition has lost the records that the member held",
            ));
        }

        let reclaimed = self.share.change(|machine, now| {
            locks.iter().for_each(|lock| machine.reclaim(now, *leader_epoch, &self.holder, lock));
        });
        reclaimed.ok_or_else(|| {
            RequestError::unavailable("the partition's leader is loading the share group's state")
        })
    }

    /// Applies acknowledgements, and returns the receiver of their commit. Returns `None` unless the partition is loaded.
    pub fn acknowledge(
        &self,
        acknowledgements: &[Acknowledgement],
    ) -> Result<Option<oneshot::Receiver<Result<()>>>, AcknowledgeError> {
        let mut state = lock(&self.share.state);
        let applied = self.share.change_in(&mut state, |machine, now| {
            let start = machine.start();
            machine
                .acknowledge(now, &self.holder.id, acknowledgements)
                .inspect(|_| self.count(acknowledgements, start))
        });
        let commit = applied.transpose().map(|revision| Some(state.watch_commit(revision?)));
        drop(state);
        if acknowledgements.iter().any(|acknowledgement| !acknowledgement.pause.is_zero()) {
            self.share.pause_begun.notify_one();
        }
        self.share.offer();
        commit
    }

    fn count(&self, acknowledgements: &[Acknowledgement], start: Offset) {
        let metrics = &self.share.shares.metrics;
        for Acknowledgement { first, end, kind, .. } in acknowledgements {
            let counter = match kind {
                AcknowledgeKind::Accept => &metrics.accepted,
                AcknowledgeKind::Release | AcknowledgeKind::Return | AcknowledgeKind::GiveUp => {
                    &metrics.released
                }
                AcknowledgeKind::Reject => &metrics.rejected,
                AcknowledgeKind::Gap | AcknowledgeKind::Renew => continue,
            };
            counter.increment(end.since(start.max(*first)));
        }
    }
}

impl Drop for Attachment {
    fn drop(&mut self) {
        // A session that ends with the leadership is no crash, and its member can reclaim the locks at the next leader.
        if self.share.check_leading().is_ok() && !self.share.shares.stopping.is_requested() {
            let released = self.share.change(|machine, _| machine.release_member(&self.holder.id));
            self.share.shares.metrics.released.increment(released.unwrap_or(0));
        }
        lock(&self.share.state).sessions -= 1;
        self.share.offer();
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Relaxed);
    }
}

impl PartialEq for Holder {
    fn eq(&self, other: &Holder) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}
