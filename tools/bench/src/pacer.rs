//! Wakes producers when records are due.
//!
//! Tokio's timers are too coarse for a short linger, which gets a thread. A longer one gets a task, because on a busy machine a thread
//! waits for a processor too, and that wait would count as latency.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{Builder, JoinHandle};
use std::time::{Duration, Instant};

use quire_command::failure::Failure;
use quire_command::schedule::Schedule;
use tokio::sync::Notify;

/// The pacer's shortest sleep. Records due within it are released together.
const SLEEP_MIN: Duration = Duration::from_micros(50);
/// Records that linger are released together, because a wake-up for each takes processor time from the brokers.
/// The delay counts as latency.
const SLEEPS_PER_LINGER: u32 = 5;
const TOKIO_TIMER_RESOLUTION: Duration = Duration::from_millis(1);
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

/// A handle to the pacing thread or task. Dropping it stops the pacing.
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
        let is_over = Arc::new(AtomicBool::new(false));
        let pacing = Pacing { schedule, start, gates, signalled: 0, is_over: Arc::clone(&is_over) };
        let sleep_min = (linger / SLEEPS_PER_LINGER).max(SLEEP_MIN);
        if sleep_min >= TOKIO_TIMER_RESOLUTION {
            tokio::spawn(pacing.run_as_task());
            return Ok(Pacer { is_over, thread: None });
        }

        let thread = Builder::new()
            .name("pacer".into())
            .spawn(move || pacing.run_as_thread(sleep_min))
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

struct Pacing {
    schedule: Schedule,
    start: Instant,
    gates: Vec<Arc<DueSignal>>,
    /// The records of all producers that were due at the last signal.
    signalled: u64,
    is_over: Arc<AtomicBool>,
}

impl Pacing {
    async fn run_as_task(mut self) {
        while !self.is_over.load(Ordering::Acquire) {
            let next = self.signal_due(self.start.elapsed());
            tokio::time::sleep(next.saturating_sub(self.start.elapsed())).await;
        }
    }

    fn run_as_thread(mut self, sleep_min: Duration) {
        #[cfg(target_os = "linux")]
        if let Err(error) = rustix::thread::set_current_timer_slack(Some(TIMER_SLACK_NS)) {
            tracing::debug!(%error, "cannot reduce the timer slack");
        }

        while !self.is_over.load(Ordering::Acquire) {
            let next = self.signal_due(self.start.elapsed());
            std::thread::park_timeout(next.saturating_sub(self.start.elapsed()).max(sleep_min));
        }
    }

    /// Wakes the producers with newly due records. Returns when the next record is due, since the start.
    fn signal_due(&mut self, elapsed: Duration) -> Duration {
        let due = self.schedule.due_total(elapsed);
        // Records go to producers round-robin.
        for turn in (self.signalled..due).take(self.gates.len()) {
            let producer = (turn % self.gates.len() as u64) as usize;
            let gate = &self.gates[producer];
            gate.due.store(self.schedule.due_count(producer as u32, elapsed), Ordering::Release);
            gate.changed.notify_one();
        }
        self.signalled = due;

        self.schedule.next_after(elapsed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn thread_and_task_release_records_no_earlier_than_scheduled() {
        let schedule = Schedule::new(5000.0, 3);
        for linger in [Duration::ZERO, Duration::from_millis(5)] {
            let gates: Vec<Arc<DueSignal>> = (0..3).map(|_| Arc::default()).collect();
            let start = Instant::now();
            let pacer = Pacer::start(schedule, start, linger, gates.clone()).expect("the pacer starts");
            assert_eq!(pacer.thread.is_some(), linger.is_zero());

            for (producer, gate) in (0..).zip(&gates) {
                while gate.due_count() < 20 {
                    gate.changed().await;
                }
                assert!(gate.due_count() <= schedule.due_count(producer, start.elapsed()));
            }
        }
    }
}
