//! The monotonic and wall clocks that the broker's event loops read.

use std::fmt::{self, Debug};
use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use quire_engine::Time;
use quire_engine::controller::brokers::clocks::ClockStatus;
use quire_engine::wall_clock::{PossibleOffsets, TimestampFloor, WallClock};
use quire_protocol::sync::lock;
use quire_protocol::{Timestamp, limits};
use tokio::sync::watch;

/// Operators select these log lines by this name.
const LOG_TARGET: &str = "quire_broker::clock";

/// A reading of both clocks, taken once per loop iteration.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Now {
    /// Monotonic time, for deadlines.
    pub time: Time,
    /// The time for record timestamps: the wall clock, but it does not jump back while it is untrusted.
    pub timestamp: Timestamp,
    /// The raw wall clock, which may be wrong.
    pub wall: Timestamp,
    /// Whether the wall clock is trusted enough for time-based retention to delete records.
    pub is_trusted: bool,
    /// Whether appends must wait, because the wall clock is not compared with other brokers' clocks yet.
    pub awaits_verdict: bool,
}

/// A source of time.
pub trait Clock: Debug + Send + Sync + 'static {
    /// Returns the current time.
    fn now(&self) -> Now;

    /// Returns only the monotonic time, which may be cheaper.
    fn time(&self) -> Time {
        self.now().time
    }

    /// Checks the wall clock against the time of the last metadata change before this start.
    fn check_not_before(&self, _earlier: Timestamp) {}
}

/// The operating system's clocks. Clones share their state.
#[derive(Debug, Clone)]
pub struct SystemClock {
    origin: Instant,
    state: Arc<ClockState>,
    /// Signals each jump of the wall clock.
    jumps: watch::Sender<()>,
}

#[derive(Debug)]
struct ClockState {
    wall: Mutex<WallClock>,
    /// Whether the wall clock was trusted at the last sample, and its offset from the monotonic clock (ms).
    /// Atomics, because every shard reads the time in each iteration and must not contend for the lock.
    is_trusted: AtomicBool,
    ahead_ms: AtomicI64,
    /// Cleared only after `lead_ms` has been updated from the verdict.
    awaits_verdict: AtomicBool,
    /// The [`TimestampFloor`] for new records.
    lead_ms: AtomicI64,
    /// The two bounds of [`PossibleOffsets`].
    offset_min_ms: AtomicI64,
    offset_max_ms: AtomicI64,
    /// When to sample again even without a jump (ms since the origin), since a stable clock gains trust.
    next_sample_ms: AtomicI64,
}

/// A larger change of the offset between the two clocks may be a jump (ms).
const DRIFT_MS_MAX: u64 = 1000;
/// How often an untrusted clock is sampled (ms).
const SAMPLE_INTERVAL_MS: i64 = 1000;

impl SystemClock {
    /// Creates the clock of a standalone broker. Its monotonic time starts now.
    pub fn new() -> SystemClock {
        SystemClock::with_skew_check(ClockStatus::Alone)
    }

    /// Creates the clock of a cluster member, not yet compared with other brokers' clocks.
    pub fn for_cluster_member() -> SystemClock {
        SystemClock::with_skew_check(ClockStatus::Pending)
    }

    fn with_skew_check(verdict: ClockStatus) -> SystemClock {
        let state = ClockState {
            wall: Mutex::new(WallClock::new(verdict)),
            is_trusted: AtomicBool::new(false),
            ahead_ms: AtomicI64::new(0),
            awaits_verdict: AtomicBool::new(verdict == ClockStatus::Pending),
            lead_ms: AtomicI64::new(TimestampFloor::NONE.0),
            offset_min_ms: AtomicI64::new(PossibleOffsets::ANY.min_ms),
            offset_max_ms: AtomicI64::new(PossibleOffsets::ANY.max_ms),
            next_sample_ms: AtomicI64::new(0),
        };
        SystemClock { origin: Instant::now(), state: Arc::new(state), jumps: watch::Sender::new(()) }
    }

    /// Returns a receiver that signals each detected jump of the wall clock.
    pub fn watch_jumps(&self) -> watch::Receiver<()> {
        self.jumps.subscribe()
    }

    /// Applies the controller's verdict on an earlier reading of this clock.
    pub fn on_skew_check(&self, shown: Now, verdict: ClockStatus) {
        let mut wall = self.lock_wall_clock();
        wall.on_clock_status(shown.time, verdict);
        self.publish_trust(&wall, shown.time);
    }

    /// Waits until the wall clock has been compared with other brokers' and may timestamp records.
    pub async fn wait_for_skew_check(&self) {
        while self.now().awaits_verdict {
            tokio::time::sleep(limits::CLOCK_VERDICT_POLL_INTERVAL).await;
        }
    }

    /// Returns how far a wrong wall clock is ahead of other brokers' clocks (ms); negative if it is behind.
    pub fn wrong_by_ms(&self) -> Option<i64> {
        match self.lock_wall_clock().status() {
            ClockStatus::Wrong { ahead_ms } => Some(ahead_ms),
            ClockStatus::Pending | ClockStatus::Uncompared | ClockStatus::Alone | ClockStatus::Right => None,
        }
    }

    /// Whether the wall clock agreed with the other brokers' clocks at the last comparison.
    pub fn is_confirmed(&self) -> bool {
        self.lock_wall_clock().status() == ClockStatus::Right
    }

    /// Returns the times that may be the right one now. Only a clock without any doubt gives a single time.
    pub fn possible_times(&self) -> RangeInclusive<Timestamp> {
        let now = self.now();
        let offsets = PossibleOffsets {
            min_ms: self.state.offset_min_ms.load(Ordering::Relaxed),
            max_ms: self.state.offset_max_ms.load(Ordering::Relaxed),
        };
        offsets.times(now.time, now.wall)
    }

    /// Notes that a record was refused for this timestamp, and returns how far the timestamp is ahead of the wall clock.
    pub fn on_refused_timestamp(&self, timestamp: Timestamp) -> ClockSkew {
        let now = self.now();
        let ahead_ms = timestamp.0.saturating_sub(now.wall.0);
        self.lock_wall_clock().on_refused_timestamp(now.time, ahead_ms);
        ClockSkew(ahead_ms)
    }

    /// Returns how far the last refused timestamp was ahead of the wall clock, if the refusal is recent.
    pub fn refused_skew(&self) -> Option<ClockSkew> {
        let now = self.now();
        self.lock_wall_clock().refused_ahead_ms(now.time).map(ClockSkew)
    }

    fn lock_wall_clock(&self) -> MutexGuard<'_, WallClock> {
        lock(&self.state.wall)
    }

    /// Publishes to all shards whether the wall clock is trusted, and returns it.
    fn publish_trust(&self, wall: &WallClock, time: Time) -> bool {
        let is_trusted = wall.is_trusted(time);
        let next_sample_ms = if is_trusted { i64::MAX } else { elapsed_ms(time) + SAMPLE_INTERVAL_MS };
        let offsets = wall.possible_offsets(time);
        self.state.offset_min_ms.store(offsets.min_ms, Ordering::Relaxed);
        self.state.offset_max_ms.store(offsets.max_ms, Ordering::Relaxed);
        self.state.lead_ms.store(wall.timestamp_floor(time).0, Ordering::Relaxed);
        self.state.awaits_verdict.store(wall.awaits_first_check(), Ordering::Release);
        self.state.is_trusted.store(is_trusted, Ordering::Relaxed);
        self.state.next_sample_ms.store(next_sample_ms, Ordering::Relaxed);
        is_trusted
    }

    /// Checks the wall clock for a jump, and returns whether it is trusted.
    fn check_for_jump(&self, time: Time, shown: Timestamp, ahead_ms: i64) -> bool {
        let mut wall = self.lock_wall_clock();
        let jump = wall.detect_jump(time, shown);
        let is_trusted = self.publish_trust(&wall, time);
        self.state.ahead_ms.store(ahead_ms, Ordering::Relaxed);
        drop(wall);
        if let Some(jump_ms) = jump {
            self.jumps.send_replace(());
            tracing::warn!(
                target: LOG_TARGET,
                jump_ms,
                "the wall clock has jumped: no records are deleted for their age until other brokers confirm the time, or for an \
                 hour where there are none"
            );
        }
        is_trusted
    }
}

fn elapsed_ms(time: Time) -> i64 {
    i64::try_from(time.since(Time::ZERO).as_millis()).unwrap_or(i64::MAX - SAMPLE_INTERVAL_MS)
}

/// Displays how far a wall clock is ahead of other clocks, or behind them (ms).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClockSkew(pub i64);

impl fmt::Display for ClockSkew {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const UNITS: [(u64, &str); 4] =
            [(24 * 3600, "days"), (3600, "hours"), (60, "minutes"), (1, "seconds")];
        let seconds = self.0.unsigned_abs() / 1000;
        let (unit, name) = UNITS.into_iter().find(|(unit, _)| seconds >= 2 * unit).unwrap_or((1, "seconds"));
        write!(f, "{} {name} {}", seconds / unit, if self.0 < 0 { "behind" } else { "ahead" })
    }
}

impl Default for SystemClock {
    fn default() -> SystemClock {
        SystemClock::new()
    }
}

impl Clock for SystemClock {
    fn now(&self) -> Now {
        let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let elapsed = self.origin.elapsed();
        let wall_ms = i64::try_from(since_epoch.as_millis()).unwrap_or(i64::MAX);
        let time = Time::after_origin(elapsed);
        let wall = Timestamp(wall_ms);
        let ahead_ms = wall_ms.saturating_sub(elapsed_ms(time));
        let state = &*self.state;
        let is_as_before = elapsed_ms(time) < state.next_sample_ms.load(Ordering::Relaxed)
            && state.ahead_ms.load(Ordering::Relaxed).abs_diff(ahead_ms) <= DRIFT_MS_MAX;
        let is_trusted = match is_as_before {
            true => state.is_trusted.load(Ordering::Relaxed),
            false => self.check_for_jump(time, wall, ahead_ms),
        };
        let awaits_verdict = state.awaits_verdict.load(Ordering::Acquire);
        let timestamp = TimestampFloor(state.lead_ms.load(Ordering::Relaxed)).next_timestamp(time, wall);
        Now { time, timestamp, wall, is_trusted, awaits_verdict }
    }

    fn time(&self) -> Time {
        Time::after_origin(self.origin.elapsed())
    }

    fn check_not_before(&self, earlier: Timestamp) {
        let Now { time, wall: shown, .. } = self.now();
        let mut wall = self.lock_wall_clock();
        let is_doubtful = wall.check_against_last_run(time, shown, earlier);
        self.publish_trust(&wall, time);
        drop(wall);
        if is_doubtful {
            let moved = ClockSkew(shown.0.saturating_sub(earlier.0));
            tracing::info!(
                target: LOG_TARGET,
                %moved,
                "the wall clock is far from what it showed before this start, and may be wrong: no records are deleted for their \
                 age until other brokers confirm the time, or for an hour where there are none"
            );
        }
    }
}

/// Sleeps for this time, or forever if there is none.
pub async fn sleep_or_forever(time: Option<Duration>) {
    match time {
        Some(time) => tokio::time::sleep(time).await,
        None => std::future::pending().await,
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn untrusted_clock_is_read_without_the_lock() {
        let clock = SystemClock::for_cluster_member();
        assert!(!clock.now().is_trusted);
        // Prevents a new sample, however slow this machine is.
        clock.state.next_sample_ms.fetch_add(3_600_000, Ordering::Relaxed);
        let (shard, (sender, receiver)) = (clock.clone(), std::sync::mpsc::channel());
        let held = clock.lock_wall_clock();
        std::thread::spawn(move || sender.send(shard.now().is_trusted));
        let is_trusted = receiver.recv_timeout(std::time::Duration::from_secs(20));
        drop(held);
        assert_eq!(is_trusted, Ok(false));
    }

    #[tokio::test]
    async fn slow_clock_is_corrected_after_the_first_verdict() {
        const DAY_MS: i64 = 24 * 3600 * 1000;
        let clock = SystemClock::for_cluster_member();
        clock.on_skew_check(clock.now(), ClockStatus::Pending);
        assert!(clock.now().awaits_verdict && clock.wait_for_skew_check().now_or_never().is_none());
        clock.on_skew_check(clock.now(), ClockStatus::Wrong { ahead_ms: -DAY_MS });
        let now = clock.now();
        assert!(!now.awaits_verdict && clock.wait_for_skew_check().now_or_never().is_some());
        assert!((now.timestamp.0 - now.wall.0).abs_diff(DAY_MS) <= DRIFT_MS_MAX, "{now:?}");
    }

    #[test]
    fn only_a_confirmed_clock_rules_out_another_time() {
        let clock = SystemClock::for_cluster_member();
        let tomorrow = Timestamp(clock.now().wall.0 + 24 * 3600 * 1000);
        assert!(clock.possible_times().contains(&tomorrow));
        clock.on_skew_check(clock.now(), ClockStatus::Right);
        assert!(!clock.possible_times().contains(&tomorrow));
        clock.on_skew_check(clock.now(), ClockStatus::Wrong { ahead_ms: -60_000 });
        assert!(clock.possible_times().contains(&tomorrow));
    }

    #[test]
    fn clock_skew_is_shown_in_a_fitting_unit() {
        let texts = [864_000_000, -7_200_000, 119_999, -45_000].map(|ms| ClockSkew(ms).to_string());
        assert_eq!(texts, ["10 days ahead", "2 hours behind", "119 seconds ahead", "45 seconds behind"]);
    }
}
