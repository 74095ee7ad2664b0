//! Tracks whether this broker can write records. Its heartbeats report that, so that other brokers lead its
//! partitions meanwhile. `quire cluster status` and the metric `quire_cannot_write` show it.
//!
//! Shards report their logs' shortages. A hung disk is detected from outside: each thread records when it
//! started to wait for the disk, so detection does not depend on the thread that hangs.
//!
//! Heartbeats also carry the times of syncs and of waits for followers, by which the controller finds a slow broker.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant};

use quire_engine::Time;
use quire_engine::controller::brokers::slowness::{self, TimesReport};
use quire_engine::replication::DamageRate;
use quire_host::metadata_log::Metadata;
use quire_protocol::sync::lock;
use quire_protocol::{BrokerId, TopicPartition, limits};
use quire_storage::{ResourceShortage, SpaceFloor};

/// Why a broker cannot write records. If several apply, the last in this order is shown.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum WriteBlocker {
    /// The disk keeps producing holes.
    Damaging = 1,
    /// A disk call took longer than a follower may lag.
    Slow = 2,
    /// The process is out of file descriptors or memory.
    Exhausted = 3,
    /// The disk has no space left.
    DiskFull = 4,
}

impl WriteBlocker {
    fn from_number(number: u8) -> Option<WriteBlocker> {
        [WriteBlocker::Slow, WriteBlocker::Exhausted, WriteBlocker::DiskFull]
            .into_iter()
            .find(|it| *it as u8 == number)
    }
}

impl From<ResourceShortage> for WriteBlocker {
    fn from(lack: ResourceShortage) -> WriteBlocker {
        match lack {
            ResourceShortage::Space => WriteBlocker::DiskFull,
            ResourceShortage::Resources => WriteBlocker::Exhausted,
        }
    }
}

impl fmt::Display for WriteBlocker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            WriteBlocker::Damaging => "the disk keeps damaging records",
            WriteBlocker::Slow => "the disk does not answer in time",
            WriteBlocker::Exhausted => "the process is out of file descriptors or memory",
            WriteBlocker::DiskFull => "the disk is full",
        })
    }
}

/// Distinguishes a hung disk from a busy one by the duration of a single call. Does no I/O.
#[derive(Debug, Clone, Copy, Default)]
pub struct SlowDisk {
    /// The time until which the disk counts as slow.
    until: Time,
}

impl SlowDisk {
    /// Returns whether the disk is slow, given the duration of the longest running call. A slow disk must
    /// respond in time for `patience` before it counts as healthy again.
    pub fn look(&mut self, now: Time, longest: Duration, patience: Duration) -> bool {
        if longest > patience {
            self.until = now + patience;
        }
        now < self.until
    }
}

/// The count and the sum of the times since the last heartbeat.
#[derive(Debug, Default)]
pub(crate) struct MeanTime(Mutex<(u32, Duration)>);

impl MeanTime {
    pub(crate) fn record(&self, time: Duration) {
        let (count, sum) = &mut *lock(&self.0);
        *count = count.saturating_add(1);
        *sum = sum.saturating_add(time);
    }

    fn take(&self) -> Option<Duration> {
        let (count, sum) = std::mem::take(&mut *lock(&self.0));
        sum.checked_div(count)
    }
}

/// The health of the disk that all shards of a broker write to.
#[derive(Debug)]
pub struct DiskHealth {
    origin: Instant,
    patience: Duration,
    /// Each shard's [`WriteBlocker`] as a number, or 0.
    blockers: Box<[AtomicU8]>,
    floor: OnceLock<SpaceFloor>,
    /// When each thread started to wait for the disk, in nanoseconds after `origin`; 0 if it is not waiting.
    waiting: Box<[AtomicU64]>,
    slow: Mutex<SlowDisk>,
    damage: Mutex<DamageRate>,
    syncs: MeanTime,
    load_bytes: AtomicU64,
    /// The waits for each follower that has a replicate stream.
    acks: Mutex<BTreeMap<BrokerId, Arc<MeanTime>>>,
    /// Supplies topic names for log messages.
    metadata: Arc<dyn Metadata>,
}

impl DiskHealth {
    /// Tracks flushers, and the appends of shards. `patience` is how long one call may take.
    pub(crate) fn new(
        shards: usize,
        flushers: usize,
        patience: Duration,
        metadata: Arc<dyn Metadata>,
    ) -> Arc<DiskHealth> {
        Arc::new(DiskHealth {
            origin: Instant::now(),
            patience,
            blockers: (0..shards).map(|_| AtomicU8::new(0)).collect(),
            floor: OnceLock::new(),
            waiting: (0..shards + flushers).map(|_| AtomicU64::new(0)).collect(),
            slow: Mutex::default(),
            damage: Mutex::default(),
            syncs: MeanTime::default(),
            load_bytes: AtomicU64::new(0),
            acks: Mutex::default(),
            metadata,
        })
    }

    /// Makes the disk count as full at this floor, even before an append has failed.
    pub(crate) fn watch_floor(&self, floor: SpaceFloor) {
        self.floor.set(floor).expect("a broker has one floor");
    }

    /// Returns how long one call of the disk may take.
    pub(crate) fn patience(&self) -> Duration {
        self.patience
    }

    /// Returns whether a call of the disk takes longer than a follower may lag, or has just done so.
    pub fn is_hung(&self) -> bool {
        let now = self.origin.elapsed();
        let waits = self.waiting.iter().map(|since| since.load(Ordering::Relaxed)).filter(|since| *since > 0);
        let longest =
            waits.min().map_or(Duration::ZERO, |since| now.saturating_sub(Duration::from_nanos(since)));
        lock(&self.slow).look(Time::after_origin(now), longest, self.patience)
    }

    /// Returns why the broker cannot write records, if it cannot.
    pub fn write_blocker(&self) -> Option<WriteBlocker> {
        let now = self.origin.elapsed();
        let blockers =
            self.blockers.iter().filter_map(|it| WriteBlocker::from_number(it.load(Ordering::Relaxed)));
        let is_damaging = lock(&self.damage).is_failing(Time::after_origin(now));
        let is_full = self.floor.get().is_some_and(SpaceFloor::is_reached);
        blockers
            .chain(is_full.then_some(WriteBlocker::DiskFull))
            .chain(self.is_hung().then_some(WriteBlocker::Slow))
            .chain(is_damaging.then_some(WriteBlocker::Damaging))
            .max()
    }

    /// Records a sync that made `bytes` of frames durable.
    pub fn record_sync(&self, bytes: u64, took: Duration) {
        self.syncs.record(slowness::sync_delay(bytes, took));
        self.load_bytes.fetch_add(slowness::sync_load(bytes), Ordering::Relaxed);
    }

    /// Takes the times that were recorded since the last call.
    pub fn take_times(&self) -> TimesReport {
        let mut waits = lock(&self.acks);
        let acks = waits.iter().filter_map(|(follower, waits)| Some((*follower, waits.take()?))).collect();
        waits.retain(|_, waits| Arc::strong_count(waits) > 1);
        TimesReport { sync: self.syncs.take(), load_bytes: self.load_bytes.swap(0, Ordering::Relaxed), acks }
    }

    pub(crate) fn ack_waits(&self, follower: BrokerId) -> Arc<MeanTime> {
        Arc::clone(lock(&self.acks).entry(follower).or_default())
    }

    /// Records that a log has found new holes.
    pub(crate) fn on_holes_found(&self) {
        let mut damage = lock(&self.damage);
        damage.on_holes_found(Time::after_origin(self.origin.elapsed()));
    }

    /// Records why a shard's logs cannot write, or that they can.
    pub(crate) fn set_shard_blocker(&self, shard: usize, write_blocker: Option<WriteBlocker>) {
        self.blockers[shard]
            .store(write_blocker.map_or(0, |write_blocker| write_blocker as u8), Ordering::Relaxed);
    }

    /// Returns a flusher's thread number for [`DiskHealth::timed_io`]. A shard uses its own number.
    pub(crate) fn flusher_thread_index(&self, number: usize) -> usize {
        self.blockers.len() + number
    }

    /// Runs work on this thread. If the work hangs, the disk counts as slow.
    pub(crate) fn watched_io<T>(&self, thread: usize, work: impl FnOnce() -> T) -> T {
        self.watched_since(self.origin.elapsed(), thread, work)
    }

    fn watched_since<T>(&self, began: Duration, thread: usize, work: impl FnOnce() -> T) -> T {
        let began = u64::try_from(began.as_nanos()).unwrap_or(u64::MAX);
        self.waiting[thread].store(began.max(1), Ordering::Relaxed);
        let done = work();
        self.waiting[thread].store(0, Ordering::Relaxed);
        done
    }

    /// Runs blocking disk work on this thread, and logs a warning if it is slow. Also returns the time that it took.
    pub(crate) fn timed_io<T>(
        &self,
        thread: usize,
        partition: TopicPartition,
        work: impl FnOnce() -> T,
    ) -> (T, Duration) {
        let began = self.origin.elapsed();
        let done = self.watched_since(began, thread, work);
        let took = self.origin.elapsed().saturating_sub(began);
        if took > limits::SLOW_SYNC_TIME {
            let partition = self.metadata.image().partition_name(partition);
            tracing::warn!(partition, ?took, "a write or sync took long: the disk is slow or busy");
        }
        (done, took)
    }
}
