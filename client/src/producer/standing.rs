//! The state of each partition, so that a record that may go to any partition goes to one that accepts it.
//!
//! ```text
//! worker ──(after each event)──► Standing ◄──(after a batch is full or was sent)── producer: the next partition
//! ```
//! Partitions that send a new batch at once come first, then those with the fewest batches before it. A partition that rejects
//! records, has no leader or cannot be reached gets records without a key only if every other partition is in the same state.

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use super::pipeline::PARTLY_FILLED_ON_THEIR_WAY_MAX;

/// Opening a stream for longer than this counts as a rejection, until the stream is open.
const OPENING_TIME_MAX: Duration = Duration::from_millis(100);
/// The delay before probing a failing partition that has no pending records. It doubles after each failed
/// probe, up to [`PROBE_DOUBLINGS_MAX`] times.
const PROBE_INTERVAL: Duration = Duration::from_secs(5);
const PROBE_DOUBLINGS_MAX: u32 = 4;
/// This bit marks a partition that rejects records. The bits below are a number of batches.
const REFUSES: u32 = 1 << 31;

/// A partition's in-flight count and health, published by its worker.
#[derive(Debug, Default)]
pub(super) struct Standing(AtomicU32);

impl Standing {
    /// Publishes the number of batches that are neither acknowledged nor failed, and the health.
    pub(super) fn show(&self, on_their_way: usize, refuses: bool) {
        let count = u32::try_from(on_their_way).unwrap_or(u32::MAX).min(REFUSES - 1);
        self.0.store(if refuses { count | REFUSES } else { count }, Ordering::Relaxed);
    }

    /// Returns the outlook for a new batch. `sealed` counts the batches that the worker has not taken.
    pub(super) fn prospect(&self, sealed: impl FnOnce() -> usize) -> Prospect {
        let shown = self.0.load(Ordering::Relaxed);
        if shown & REFUSES != 0 {
            return Prospect::Refused(shown & !REFUSES);
        }
        let ahead = (shown as usize).saturating_add(sealed());
        match ahead < PARTLY_FILLED_ON_THEIR_WAY_MAX {
            true => Prospect::LeavesAtOnce,
            false => Prospect::Waits(ahead),
        }
    }
}

/// How soon a new batch of a partition would be sent. Smaller is better.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Prospect {
    LeavesAtOnce,
    /// This many batches are ahead of it.
    Waits(usize),
    /// The partition accepts no records at the moment, and this many batches wait already.
    Refused(u32),
}

impl Prospect {
    /// Whether this justifies switching partitions before the batch is full. A shorter queue does not.
    pub(super) fn is_much_better_than(self, other: Prospect) -> bool {
        self < other && std::mem::discriminant(&self) != std::mem::discriminant(&other)
    }
}

/// The partition with the best prospect. Of several equal ones it is the first after `current`, so that all are used in turn.
pub(super) fn best_after(
    current: u32,
    partitions: u32,
    prospect: impl Fn(u32) -> Prospect,
) -> (u32, Prospect) {
    let mut best: Option<(u32, Prospect)> = None;
    for step in 1..=partitions {
        let partition = (current + step) % partitions;
        let prospect = prospect(partition);
        if best.is_none_or(|(_, least)| prospect < least) {
            best = Some((partition, prospect));
        }
        if prospect == Prospect::LeavesAtOnce {
            break;
        }
    }
    best.unwrap_or((current, Prospect::LeavesAtOnce))
}

/// A snapshot of a worker's state.
#[derive(Debug, Clone, Copy)]
pub(super) struct Seen {
    pub is_opening: bool,
    pub is_open: bool,
    /// Whether something failed since a batch was last acknowledged.
    pub has_failed: bool,
    /// Whether records wait for the partition.
    pub has_records: bool,
}

/// Decides whether a partition counts as refusing records.
#[derive(Debug, Default)]
pub(super) struct Judgement {
    opening_since: Option<Instant>,
    /// When to probe a failing partition that has no pending records to show its recovery.
    probe_at: Option<Instant>,
    /// Failed attempts to open a stream since the partition started to reject records.
    probes: u32,
    refuses: bool,
}

impl Judgement {
    /// Whether the partition rejects records at this time.
    pub(super) fn judge(&mut self, now: Instant, seen: Seen) -> bool {
        self.opening_since = seen.is_opening.then(|| self.opening_since.unwrap_or(now));
        let is_slow_to_open = self.opening_since.is_some_and(|since| since + OPENING_TIME_MAX <= now);
        let has_refused = match seen {
            Seen { has_failed: false, .. } => false,
            // An acknowledgement shows that it accepts records again. If no record waits, an open stream counts.
            Seen { has_records: true, .. } => true,
            Seen { is_open, .. } => self.refuses && !is_open,
        };
        self.refuses = is_slow_to_open || has_refused;
        self.plan_probe(now, has_refused, seen);
        self.refuses
    }

    fn plan_probe(&mut self, now: Instant, has_refused: bool, seen: Seen) {
        if !has_refused || seen.has_records {
            (self.probe_at, self.probes) = (None, 0);
        } else if seen.is_opening {
            self.probe_at = None;
        } else if self.probe_at.is_none_or(|at| at <= now) {
            let doublings = self.probes.min(PROBE_DOUBLINGS_MAX);
            self.probe_at = Some(now + PROBE_INTERVAL * (1 << doublings));
            self.probes += 1;
        }
    }

    /// Whether a stream must be opened as a probe.
    pub(super) fn must_probe(&self, now: Instant) -> bool {
        self.probe_at.is_some_and(|at| at <= now)
    }

    /// When to judge again if nothing happens before.
    pub(super) fn deadline(&self) -> Option<Instant> {
        let opening = self.opening_since.filter(|_| !self.refuses).map(|since| since + OPENING_TIME_MAX);
        opening.or(self.probe_at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const QUIET: Seen = Seen { is_opening: false, is_open: true, has_failed: false, has_records: false };

    #[test]
    fn partitions_that_take_records_have_their_turn_and_others_only_if_there_is_no_better() {
        use Prospect::{LeavesAtOnce, Refused, Waits};
        let next = |current, prospects: [Prospect; 4]| {
            best_after(current, 4, |partition| prospects[partition as usize]).0
        };
        assert_eq!(next(1, [LeavesAtOnce; 4]), 2);
        assert_eq!(next(3, [LeavesAtOnce; 4]), 0);
        assert_eq!(next(0, [LeavesAtOnce, Refused(0), Waits(2), LeavesAtOnce]), 3);
        assert_eq!(next(0, [Waits(2), Refused(0), Waits(9), Waits(3)]), 0);
        assert_eq!(next(0, [Waits(2), Refused(0), Waits(2), Waits(2)]), 2, "it moves on among equals");
        assert_eq!(next(0, [Refused(0), Refused(3), Refused(1), Refused(1)]), 0);
        assert!(LeavesAtOnce.is_much_better_than(Waits(2)) && Waits(9).is_much_better_than(Refused(0)));
        assert!(!Waits(2).is_much_better_than(Waits(9)) && !Refused(0).is_much_better_than(Waits(9)));
    }

    #[test]
    fn what_waits_to_be_taken_counts_as_well() {
        let standing = Standing::default();
        assert_eq!(standing.prospect(|| 0), Prospect::LeavesAtOnce);
        standing.show(1, false);
        assert_eq!(standing.prospect(|| 0), Prospect::LeavesAtOnce);
        assert_eq!(standing.prospect(|| 3), Prospect::Waits(4));
        standing.show(1, true);
        assert_eq!(standing.prospect(|| 3), Prospect::Refused(1));
    }

    #[test]
    fn a_partition_refuses_until_a_batch_is_acknowledged() {
        let now = Instant::now();
        let mut judgement = Judgement::default();
        assert!(!judgement.judge(now, Seen { has_records: true, ..QUIET }));
        let failed = Seen { has_failed: true, has_records: true, ..QUIET };
        assert!(judgement.judge(now, Seen { is_open: false, ..failed }));
        assert!(judgement.judge(now, failed), "a stream takes no records by itself");
        assert_eq!(judgement.deadline(), None);
        assert!(!judgement.judge(now, QUIET));
    }

    #[test]
    fn a_partition_whose_records_were_given_up_is_asked_again_without_any() {
        let now = Instant::now();
        let mut judgement = Judgement::default();
        let failed = Seen { is_open: false, has_failed: true, ..QUIET };
        assert!(!judgement.judge(now, failed), "an idle stream was lost: that keeps no record waiting");
        assert!(judgement.judge(now, Seen { has_records: true, ..failed }));
        assert!(judgement.judge(now, failed));
        let due = now + PROBE_INTERVAL;
        assert_eq!(judgement.deadline(), Some(due));
        assert!(!judgement.must_probe(now) && judgement.must_probe(due));
        assert!(judgement.judge(due, Seen { is_opening: true, ..failed }));
        assert!(!judgement.must_probe(due));
        assert!(judgement.judge(due, failed), "refused again");
        assert_eq!(judgement.deadline(), Some(due + 2 * PROBE_INTERVAL));
        assert!(!judgement.judge(due, Seen { is_open: true, ..failed }));
        assert_eq!(judgement.deadline(), None);
    }

    #[test]
    fn an_opening_that_takes_long_counts_as_a_refusal_until_it_is_done() {
        let now = Instant::now();
        let mut judgement = Judgement::default();
        let opening = Seen { is_opening: true, is_open: false, has_records: true, ..QUIET };
        assert!(!judgement.judge(now, opening));
        let late = judgement.deadline().expect("it is looked at again");
        assert!(judgement.judge(late, opening));
        assert_eq!(judgement.deadline(), None);
        assert!(!judgement.judge(late, Seen { has_records: true, ..QUIET }));
    }
}
