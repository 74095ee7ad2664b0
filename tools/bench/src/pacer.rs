//! A thread that wakes producers when records are due. Tokio's millisecond timers are too coarse for this.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{Builder, JoinHandle};
use std::time::{Duration, Instant};

use quire_command::failure::Failure;
use quire_command::schedule::Schedule;
use tokio::sync::Notify;

/// The pacer's shortest sleep. Records due within it are released together.
const SLEEP_MIN: Duration = Duration::from_micros(50);
/// Records that linger are released together for up to this long, because a wake-up for each takes processor time from the brokers.
/// The delay counts as latency.
const SLEEP_MIN_WITH_LINGER: Duration = Duration::from_millis(1);
const SLEEPS_PER_LINGER: u32 = 5;
/// How late the kernel may wake the pacer.
#[cfg(target_os = "linux")]
const TIMER_SLACK_NS: std::num::NonZeroU64 = std::num::NonZeroU64::MIN;

/// Signals to one producer how many of its records are due.
#[derive(Debug, Default)]
pub struct DueSignal {
    due: AtomicU64,
    changed: Notify,
}

impl DueSignal {
    /// Returns how many records have become due since the start.
    pub fn due_count(&self) -> u64 {
        self.due.load(Ordering::Acquire)
    }

    /// Waits until the count has changed since the last call.
    pub async fn changed(&self) {
        self.changed.notified().await;
    }
}

/// A handle to the pacing thread. Dropping it stops the thread.
#[derive(Debug)]
pub struct Pacer {
    is_over: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Pacer {
    /// Starts pacing `schedule` from `start`, with one gate per producer.
    pub fn start(
        schedule: Schedule,
        start: Instant,
        linger: Duration,
        gates: Vec<Arc<DueSignal>>,
    ) -> Result<Pacer, Failure> {
        let sleep_min = (linger / SLEEPS_PER_LINGER).clamp(SLEEP_MIN, SLEEP_MIN_WITH_LINGER);
        let is_over = Arc::new(AtomicBool::new(false));
        let over = Arc::clone(&is_over);
        let thread = Builder::new()
            .name("pacer".into())
            .spawn(move || run_pacer(schedule, start, sleep_min, &gates, &over))
            .map_err(|error| Failure::failed(format!("cannot start the pacing thread: {error}")))?;
        Ok(Pacer { is_over, thread: Some(thread) })
    }
}

impl Drop for Pacer {
    fn drop(&mut self) {
        self.is_over.store(true, Ordering::Release);
        if let Some(thread) = self.thread.take() {
            thread.thread().unpark();
            let _ = thread.join();
        }
    }
}

fn run_pacer(
    schedule: Schedule,
    start: Instant,
    sleep_min: Duration,
    gates: &[Arc<DueSignal>],
    is_over: &AtomicBool,
) {
    #[cfg(target_os = "linux")]
    if let Err(error) = rustix::thread::set_current_timer_slack(Some(TIMER_SLACK_NS)) {
        tracing::debug!(%error, "cannot reduce the timer slack");
    }
    let mut signalled = 0;
    while !is_over.load(Ordering::Acquire) {
        let elapsed = start.elapsed();
        let due = schedule.due_total(elapsed);
        // Records go to producers round-robin. Wake only the producers with newly due records.
        for turn in (signalled..due).take(gates.len()) {
            let producer = (turn % gates.len() as u64) as usize;
            gates[producer].due.store(schedule.due_count(producer as u32, elapsed), Ordering::Release);
            gates[producer].changed.notify_one();
        }
        signalled = due;
        let pause = schedule.next_after(elapsed).saturating_sub(start.elapsed());
        std::thread::park_timeout(pause.max(sleep_min));
    }
}
