//! The state of each partition, so that a record that may go to any partition goes to one that accepts it.
//!
//! ```text
//! worker ──(after each event)──► PartitionLoad ◄──(after a batch is full or was sent)── producer: the next partition
//! ```
//! Partitions that send a new batch at once come first, then those with the fewest batches before it. A partition that rejects
//! records, has no leader or cannot be reached gets records without a key only if every other partition is in the same state.

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use quire_protocol::backoff::ExponentialBackoff;

use super::pipeline::PARTIAL_BATCH_IN_FLIGHT_MAX;

/// Opening a stream for longer than this counts as a rejection, until the stream is open.
const STREAM_OPEN_TIME_MAX: Duration = Duration::from_millis(100);
/// The delay before probing a failing partition that has no pending records. It doubles after each failed probe.
const PROBE_BACKOFF: ExponentialBackoff =
    ExponentialBackoff { first: Duration::from_secs(5), longest: Duration::from_secs(80) };
/// This bit marks a partition that rejects records. The bits below are a number of batches.
const REJECTING_BIT: u32 = 1 << 31;

/// A partition's in-flight count and health, published by its worker.
#[derive(Debug, Default)]
pub(super) struct PartitionLoad(AtomicU32);

impl PartitionLoad {
    /// Publishes the number of batches that are neither acknowledged nor failed, and the health.
    pub(super) fn publish(&self, pending_batches: usize, refuses: bool) {
        let count = u32::try_from(pending_batches).unwrap_or(u32::MAX).min(REJECTING_BIT - 1);
        self.0.store(if refuses { count | REJECTING_BIT } else { count }, Ordering::Relaxed);
    }

    /// Returns the outlook for a new batch. `sealed` counts the batches that the worker has not taken.
    pub(super) fn send_delay(&self, sealed: impl FnOnce() -> usize) -> SendDelay {
        let shown = self.0.load(Ordering::Relaxed);
        if shown & REJECTING_BIT != 0 {
            return SendDelay::Refused(shown & !REJECTING_BIT);
        }
        let ahead = (shown as usize).saturating_add(sealed());
        match ahead < PARTIAL_BATCH_IN_FLIGHT_MAX {
            true => SendDelay::Immediate,
            false => SendDelay::Waits(ahead),
        }
    }
}

/// How soon a new batch of a partition would be sent. Smaller is better.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum SendDelay {
    Immediate,
    /// This many batches would be sent before a new batch.
    Waits(usize),
    /// The partition accepts no records at the moment, and this many batches wait already.
    Refused(u32),
}

impl SendDelay {
    /// Whether this justifies switching partitions before the batch is full. A shorter queue does not.
    pub(super) fn is_much_better_than(self, other: SendDelay) -> bool {
        self < other && std::mem::discriminant(&self) != std::mem::discriminant(&other)
    }
}

/// The partition with the best prospect. Of several equal ones it is the first after `current`, so that all are used in turn.
pub(super) fn least_loaded_partition(
    current: u32,
    partitions: u32,
    send_delay: impl Fn(u32) -> SendDelay,
) -> (u32, SendDelay) {
    let mut best: Option<(u32, SendDelay)> = None;
    for step in 1..=partitions {
        let partition = (current + step) % partitions;
        let send_delay = send_delay(partition);
        if best.is_none_or(|(_, least)| send_delay < least) {
            best = Some((partition, send_delay));
        }
        if send_delay == SendDelay::Immediate {
            break;
        }
    }
    best.unwrap_or((current, SendDelay::Immediate))
}

#[derive(Debug, Clone, Copy)]
pub(super) struct WorkerState {
    pub is_opening: bool,
    pub is_open: bool,
    /// Whether something failed since a batch was last acknowledged.
    pub has_failed: bool,
    /// Whether records wait for the partition.
    pub has_records: bool,
}

/// Decides whether a partition counts as refusing records.
#[derive(Debug, Default)]
pub(super) struct HealthCheck {
    opening_since: Option<Instant>,
    /// When to probe a failing partition that has no pending records to show its recovery.
    probe_at: Option<Instant>,
    /// Failed attempts to open a stream since the partition started to reject records.
    probes: u32,
    refuses: bool,
}

impl HealthCheck {
    /// Whether the partition rejects records at this time.
    pub(super) fn update(&mut self, now: Instant, seen: WorkerState) -> bool {
        self.opening_since = seen.is_opening.then(|| self.opening_since.unwrap_or(now));
        let is_slow_to_open = self.opening_since.is_some_and(|since| since + STREAM_OPEN_TIME_MAX <= now);
        let has_refused = match seen {
            WorkerState { has_failed: false, .. } => false,
            // An acknowledgement shows that it accepts records again. If no record waits, an open stream counts.
            WorkerState { has_records: true, .. } => true,
            WorkerState { is_open, .. } => self.refuses && !is_open,
        };
        self.refuses = is_slow_to_open || has_refused;
        self.schedule_probe(now, has_refused, seen);
        self.refuses
    }

    fn schedule_probe(&mut self, now: Instant, has_refused: bool, seen: WorkerState) {
        if !has_refused || seen.has_records {
            (self.probe_at, self.probes) = (None, 0);
        } else if seen.is_opening {
            self.probe_at = None;
        } else if self.probe_at.is_none_or(|at| at <= now) {
            self.probe_at = Some(now + PROBE_BACKOFF.nth(self.probes));
            self.probes += 1;
        }
    }

    /// Whether a stream must be opened as a probe.
    pub(super) fn must_probe(&self, now: Instant) -> bool {
        self.probe_at.is_some_and(|at| at <= now)
    }

    /// Returns when to update again if nothing happens before.
    pub(super) fn deadline(&self) -> Option<Instant> {
        let opening = self.opening_since.filter(|_| !self.refuses).map(|since| since + STREAM_OPEN_TIME_MAX);
        opening.or(self.probe_at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const IDLE_WORKER: WorkerState =
        WorkerState { is_opening: false, is_open: true, has_failed: false, has_records: false };

    #[test]
    fn sticky_partitioner_rotates_among_the_least_loaded() {
        use SendDelay::{Immediate, Refused, Waits};
        let next = |current, prospects: [SendDelay; 4]| {
            least_loaded_partition(current, 4, |partition| prospects[partition as usize]).0
        };
        assert_eq!(next(1, [Immediate; 4]), 2);
        assert_eq!(next(3, [Immediate; 4]), 0);
        assert_eq!(next(0, [Immediate, Refused(0), Waits(2), Immediate]), 3);
        assert_eq!(next(0, [Waits(2), Refused(0), Waits(9), Waits(3)]), 0);
        assert_eq!(next(0, [Waits(2), Refused(0), Waits(2), Waits(2)]), 2, "it moves on among equals");
        assert_eq!(next(0, [Refused(0), Refused(3), Refused(1), Refused(1)]), 0);
        assert!(Immediate.is_much_better_than(Waits(2)) && Waits(9).is_much_better_than(Refused(0)));
        assert!(!Waits(2).is_much_better_than(Waits(9)) && !Refused(0).is_much_better_than(Waits(9)));
    }

    #[test]
    fn sealed_batches_count_as_load() {
        let load = PartitionLoad::default();
        assert_eq!(load.send_delay(|| 0), SendDelay::Immediate);
        load.publish(1, false);
        assert_eq!(load.send_delay(|| 0), SendDelay::Immediate);
        assert_eq!(load.send_delay(|| 3), SendDelay::Waits(4));
        load.publish(1, true);
        assert_eq!(load.send_delay(|| 3), SendDelay::Refused(1));
    }

    #[test]
    fn a_partition_refuses_until_a_batch_is_acknowledged() {
        let now = Instant::now();
        let mut health = HealthCheck::default();
        assert!(!health.update(now, WorkerState { has_records: true, ..IDLE_WORKER }));
        let failed = WorkerState { has_failed: true, has_records: true, ..IDLE_WORKER };
        assert!(health.update(now, WorkerState { is_open: false, ..failed }));
        assert!(health.update(now, failed), "a stream takes no records by itself");
        assert_eq!(health.deadline(), None);
        assert!(!health.update(now, IDLE_WORKER));
    }

    #[test]
    fn failing_partition_without_records_is_probed() {
        let now = Instant::now();
        let mut health = HealthCheck::default();
        let failed = WorkerState { is_open: false, has_failed: true, ..IDLE_WORKER };
        assert!(!health.update(now, failed), "an idle stream was lost: that keeps no record waiting");
        assert!(health.update(now, WorkerState { has_records: true, ..failed }));
        assert!(health.update(now, failed));
        let due = now + PROBE_BACKOFF.first;
        assert_eq!(health.deadline(), Some(due));
        assert!(!health.must_probe(now) && health.must_probe(due));
        assert!(health.update(due, WorkerState { is_opening: true, ..failed }));
        assert!(!health.must_probe(due));
        assert!(health.update(due, failed), "refused again");
        assert_eq!(health.deadline(), Some(due + 2 * PROBE_BACKOFF.first));
        assert!(!health.update(due, WorkerState { is_open: true, ..failed }));
        assert_eq!(health.deadline(), None);
    }

    #[test]
    fn slow_stream_open_counts_as_failing() {
        let now = Instant::now();
        let mut health = HealthCheck::default();
        let opening = WorkerState { is_opening: true, is_open: false, has_records: true, ..IDLE_WORKER };
        assert!(!health.update(now, opening));
        let late = health.deadline().expect("it is looked at again");
        assert!(health.update(late, opening));
        assert_eq!(health.deadline(), None);
        assert!(!health.update(late, WorkerState { has_records: true, ..IDLE_WORKER }));
    }
}
