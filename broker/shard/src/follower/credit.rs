//! Flow control of replication: how many bytes a leader may send before its follower has appended them.
//!
//! ```text
//!   a partition's window:  │ minimum │ borrowed from the pool ... │   at most FETCH_CREDIT_BYTES_MAX
//! ```
//! A window starts at the minimum, and grows with the partition's traffic. So empty partitions take nothing from busy ones.
//!
//! Each window *claims* the bytes that its traffic needs, or those that it has if they are more. If the claims exceed the pool, every
//! window gets the same fraction of its need. Only then do windows shrink, because a partition with bursts would otherwise need several
//! round trips for each burst.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use quire_engine::Time;
use quire_protocol::limits::{FETCH_CREDIT_BYTES_MAX, FETCH_CREDIT_BYTES_MIN};

/// Traffic is counted in periods of this length, which is longer than any round trip between brokers.
const PERIOD: Duration = Duration::from_secs(1);
/// A partition needs this multiple of a period's bytes, so a full window grows by this factor in each round trip.
const GROWTH: usize = 4;

/// The bytes that the windows of a broker's followers may borrow together.
#[derive(Debug)]
pub(crate) struct CreditPool {
    capacity: usize,
    lent: AtomicUsize,
    claimed: AtomicUsize,
}

/// The window of one follow request. Dropping it repays the pool.
#[derive(Debug)]
pub(crate) struct CreditWindow {
    pool: Arc<CreditPool>,
    borrowed: usize,
    claim: usize,
    /// The part of the window that the leader may not use yet. A frame that overdraws the window makes this larger than the window.
    owed: usize,
    traffic: Traffic,
}

/// The bytes that were appended in the current period and in the one before it.
#[derive(Debug, Default, Clone, Copy)]
struct Traffic {
    period_start: Time,
    current: usize,
    previous: usize,
}

impl CreditPool {
    pub(crate) fn new(capacity: usize) -> Arc<CreditPool> {
        Arc::new(CreditPool { capacity, lent: AtomicUsize::new(0), claimed: AtomicUsize::new(0) })
    }

    /// Returns a window's part of the bytes that it needs, or `None` if the pool has enough for all claims.
    fn ration(&self, needed: usize) -> Option<usize> {
        // A quarter stays free, so that a new window can grow before the others have shrunk.
        let divided = self.capacity / 4 * 3;
        let claimed = self.claimed.load(Ordering::Relaxed);
        (claimed > divided).then(|| (needed as u64 * divided as u64 / claimed as u64) as usize)
    }

    /// Lends up to `bytes`, and returns how many.
    fn lend(&self, bytes: usize) -> usize {
        let after = |lent: usize| self.capacity.min(lent + bytes);
        let (Ok(before) | Err(before)) =
            self.lent.try_update(Ordering::Relaxed, Ordering::Relaxed, |lent| Some(after(lent)));
        after(before) - before
    }

    fn repay(&self, bytes: usize) {
        let lent = self.lent.fetch_sub(bytes, Ordering::Relaxed);
        assert!(bytes <= lent, "only borrowed bytes are repaid");
    }
}

impl CreditWindow {
    /// Returns the smallest window, of which nothing is granted yet.
    pub(crate) fn new(pool: Arc<CreditPool>) -> CreditWindow {
        CreditWindow {
            pool,
            borrowed: 0,
            claim: 0,
            owed: FETCH_CREDIT_BYTES_MIN,
            traffic: Traffic::default(),
        }
    }

    pub(crate) fn size(&self) -> u32 {
        (FETCH_CREDIT_BYTES_MIN + self.borrowed) as u32
    }

    /// The bytes that can be granted to the leader.
    pub(crate) fn owed(&self) -> u32 {
        u32::try_from(self.owed).unwrap_or(u32::MAX)
    }

    pub(crate) fn on_granted(&mut self, bytes: u32) {
        self.owed -= bytes as usize;
    }

    /// Frees the place of appended frames, and moves the window's size towards the one that the traffic needs.
    pub(crate) fn on_appended(&mut self, now: Time, bytes: usize) {
        self.owed += bytes;
        self.traffic = self.traffic.at(now);
        self.traffic.current += bytes;

        let needed = self.needed(now);
        self.set_claim(needed.max(self.borrowed));
        let target = self.pool.ration(needed).unwrap_or(self.claim);

        if target < self.borrowed {
            // The leader keeps the credit that it has, so the window shrinks only by credit that is withheld.
            let withheld = (self.borrowed - target).min(self.owed);
            self.owed -= withheld;
            self.borrowed -= withheld;
            self.pool.repay(withheld);
        } else if target > self.borrowed {
            let lent = self.pool.lend(target - self.borrowed);
            self.owed += lent;
            self.borrowed += lent;
        }
    }

    /// Lowers the claim of a partition whose traffic has ended. Call it every few seconds.
    pub(crate) fn refresh_claim(&mut self, now: Time) {
        self.set_claim(self.needed(now).max(self.borrowed));
    }

    /// Whether the pool needs this window back, and the partition has too little traffic to shrink it soon.
    pub(crate) fn should_be_returned(&self, now: Time) -> bool {
        let needed = self.needed(now);
        let tolerated = if needed == 0 { 0 } else { GROWTH * needed + FETCH_CREDIT_BYTES_MIN };
        self.borrowed > tolerated && self.pool.ration(needed).is_some()
    }

    /// The bytes that the partition would borrow from an unlimited pool.
    fn needed(&self, now: Time) -> usize {
        let traffic = self.traffic.at(now);
        let size = traffic.current.max(traffic.previous).saturating_mul(GROWTH);
        size.clamp(FETCH_CREDIT_BYTES_MIN, FETCH_CREDIT_BYTES_MAX) - FETCH_CREDIT_BYTES_MIN
    }

    fn set_claim(&mut self, claim: usize) {
        // Most appends change nothing, and must not write to a counter that all shards share.
        if claim != self.claim {
            // The addition wraps, so it also subtracts.
            self.pool.claimed.fetch_add(claim.wrapping_sub(self.claim), Ordering::Relaxed);
            self.claim = claim;
        }
    }
}

impl Drop for CreditWindow {
    fn drop(&mut self) {
        self.set_claim(0);
        self.pool.repay(self.borrowed);
    }
}

impl Traffic {
    /// Returns the counts for the period that contains `now`.
    fn at(self, now: Time) -> Traffic {
        let age = now.since(self.period_start);
        if age < PERIOD {
            return self;
        }
        let previous = if age < 2 * PERIOD { self.current } else { 0 };
        Traffic { period_start: now, current: 0, previous }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const POOL_BYTES: usize = 32 * 1024 * 1024;
    const ROUND_TRIP: Duration = Duration::from_millis(100);

    /// Grants all credit, and appends what a leader with a backlog sends for it. Returns those bytes.
    fn use_whole_window(window: &mut CreditWindow, now: Time) -> usize {
        let granted = window.owed();
        window.on_granted(granted);
        window.on_appended(now, granted as usize);
        granted as usize
    }

    fn windows_of(pool: &Arc<CreditPool>, count: usize) -> Vec<CreditWindow> {
        Vec::from_iter((0..count).map(|_| CreditWindow::new(Arc::clone(pool))))
    }

    #[test]
    fn a_busy_partition_gets_the_largest_window_beside_empty_ones() {
        let mut windows = windows_of(&CreditPool::new(POOL_BYTES), 3000);
        let sent =
            [0, 1, 2, 3].map(|round| use_whole_window(&mut windows[2999], Time::ZERO + ROUND_TRIP * round));
        assert_eq!(sent.map(|bytes| bytes / 1024), [64, 256, 1280, FETCH_CREDIT_BYTES_MAX / 1024]);
    }

    #[test]
    fn partitions_that_become_busy_later_reach_the_share_of_the_first() {
        for count in [40, 300] {
            let mut windows = windows_of(&CreditPool::new(POOL_BYTES), count);
            for round in 0..40 {
                let busy = if round < 10 { 10 } else { count };
                for window in &mut windows[..busy] {
                    use_whole_window(window, Time::ZERO + ROUND_TRIP * round);
                }
            }
            let share = POOL_BYTES / 4 * 3 / count;
            for window in &windows {
                assert!(window.borrowed.abs_diff(share) < share / 10, "{} of {share}", window.borrowed);
            }
        }
    }

    #[test]
    fn an_idle_partition_keeps_its_window_until_the_claims_exceed_the_pool() {
        let mut windows = windows_of(&CreditPool::new(POOL_BYTES), 7);
        let later = Time::ZERO + 2 * PERIOD;
        windows[0].on_appended(Time::ZERO, FETCH_CREDIT_BYTES_MAX);
        windows[0].on_appended(later, 100);
        assert_eq!(windows[0].size() as usize, FETCH_CREDIT_BYTES_MAX);
        assert!(!windows[0].should_be_returned(later));

        windows[1..].iter_mut().for_each(|window| window.on_appended(later, FETCH_CREDIT_BYTES_MAX));
        let returned = Vec::from_iter(windows.iter().map(|window| window.should_be_returned(later)));
        assert_eq!(returned, [true, false, false, false, false, false, false]);
    }

    #[test]
    fn many_small_windows_of_idle_partitions_do_not_drain_the_pool() {
        let mut windows = windows_of(&CreditPool::new(POOL_BYTES), 3000);
        windows.iter_mut().for_each(|window| window.on_appended(Time::ZERO, 30 * 1024));
        let later = Time::ZERO + 2 * PERIOD;
        windows.retain_mut(|window| {
            window.refresh_claim(later);
            !window.should_be_returned(later)
        });

        windows[0].on_appended(later, FETCH_CREDIT_BYTES_MAX);
        assert!(windows[0].size() as usize > FETCH_CREDIT_BYTES_MAX / 4 * 3, "{}", windows[0].size());
    }

    proptest! {
        /// A step grants one window's credit, and lets its leader send some of it, or replaces the window.
        #[test]
        fn leaders_never_hold_more_than_the_pool_and_the_minimums(
            steps in prop::collection::vec((0..12usize, 0..=101usize, 0..1500u64), 0..300),
        ) {
            let pool = CreditPool::new(POOL_BYTES / 4);
            let mut windows = windows_of(&pool, 12);
            let mut held = [0; 12];
            let mut now = Time::ZERO;
            for (at, percent, pause_ms) in steps {
                now = now + Duration::from_millis(pause_ms / 10);
                if percent > 100 {
                    windows[at] = CreditWindow::new(Arc::clone(&pool));
                    held[at] = 0;
                    continue;
                }
                let granted = windows[at].owed();
                windows[at].on_granted(granted);
                held[at] += granted as usize;
                let sent = held[at] * percent / 100;
                held[at] -= sent;
                windows[at].on_appended(now, sent);

                prop_assert_eq!(held[at] + windows[at].owed, windows[at].size() as usize);
                prop_assert!(held.iter().sum::<usize>() <= pool.capacity + 12 * FETCH_CREDIT_BYTES_MIN);
            }
            drop(windows);
            prop_assert_eq!(pool.lent.load(Ordering::Relaxed), 0);
            prop_assert_eq!(pool.claimed.load(Ordering::Relaxed), 0);
        }
    }
}
