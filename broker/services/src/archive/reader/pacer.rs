//! Slows replays down while they delay live traffic.
//!
//! A timer on the threads that serve connections measures how long any request waits for a processor. While clients produce, each
//! late timer halves the replays' rate, and a second of punctual ones doubles it. So about one timer in a hundred is late.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

use tokio::sync::{Mutex, Notify};
use tokio::time::{Instant, sleep_until};

const TICK: Duration = Duration::from_millis(10);
const TICKS_PER_SECOND: u32 = 100;
/// This includes up to 2 ms by which tokio rounds a timer.
const LATENESS_MAX: Duration = Duration::from_millis(4);
/// All replays together get this rate on the busiest broker (bytes/s).
const RATE_MIN: u64 = 32 << 20;
/// This rate stands for no limit (bytes/s).
const RATE_MAX: u64 = 4 << 30;
/// A punctual timer adds this fraction of the rate.
const GROWTH_DIVISOR: u64 = 144;

/// The rate that a broker's cursors share.
pub struct Pacer {
    rate: AtomicU64,
    has_produced: AtomicBool,
    used: Notify,
    /// When the bytes so far are paid for. The lock is fair, so cursors take turns.
    paid_at: Mutex<Instant>,
}

impl Pacer {
    pub(super) fn new() -> Pacer {
        Pacer {
            rate: RATE_MAX.into(),
            has_produced: false.into(),
            used: Notify::new(),
            paid_at: Mutex::new(Instant::now()),
        }
    }

    pub fn on_produce(&self) {
        // The load keeps the cache line shared between threads.
        if !self.has_produced.load(Relaxed) {
            self.has_produced.store(true, Relaxed);
        }
    }

    /// Adjusts the rate, forever. The timer runs only during replays.
    pub async fn run(&self) {
        loop {
            self.used.notified().await;
            self.has_produced.store(false, Relaxed);
            for _ in 0..TICKS_PER_SECOND {
                let due = Instant::now() + TICK;
                sleep_until(due).await;
                let rate = self.rate.load(Relaxed);
                let is_delaying = due.elapsed() > LATENESS_MAX && self.has_produced.load(Relaxed);
                let rate = if is_delaying { rate / 2 } else { rate + rate / GROWTH_DIVISOR };
                self.rate.store(rate.clamp(RATE_MIN, RATE_MAX), Relaxed);
            }
            if !self.has_produced.load(Relaxed)
                || self.paid_at.try_lock().is_ok_and(|at| at.elapsed() >= TICK * TICKS_PER_SECOND)
            {
                self.rate.store(RATE_MAX, Relaxed);
            }
        }
    }

    /// Waits for the time that `bytes` take at the current rate.
    pub(super) async fn pay(&self, bytes: u64) {
        self.used.notify_one();
        let mut paid_at = self.paid_at.lock().await;
        let (rate, now) = (self.rate.load(Relaxed), Instant::now());
        let cost = Duration::from_secs_f64(if rate < RATE_MAX { bytes as f64 / rate as f64 } else { 0.0 });
        // A tick of credit makes up for late timers.
        *paid_at = now - paid_at.elapsed().min(TICK) + cost;
        if *paid_at > now {
            sleep_until(*paid_at).await;
        }
    }
}
