//! Graceful shutdown: reject new requests, finish accepted ones, close the connections, then the logs.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

/// The client name of the console that `quire dev` runs beside its brokers. A shutdown does not report that console as a client.
pub const BUILT_IN_CONSOLE_NAME: &str = "quire-dev-console";

/// The outcome of a shutdown.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ShutdownReport {
    /// Clients' connections that were open when the shutdown started.
    pub connections: usize,
    /// Partitions that were closed.
    pub partitions: usize,
    /// Whether every log was closed with everything on disk, so that the next start has nothing to recover.
    pub clean: bool,
    /// How long the shutdown took.
    pub took: Duration,
}

/// Shutdown deadlines. All count from its start, and leave part of `broker.drain_ms` for closing the logs.
#[derive(Debug, Clone, Copy)]
pub struct StopBudget {
    started: Instant,
    whole: Duration,
}

impl StopBudget {
    /// A closing message gets this long even past the deadline, because a peer that misses it must time out.
    const CLOSING_MESSAGE_MIN: Duration = Duration::from_millis(100);
    const CLOSING_MESSAGE_MAX: Duration = Duration::from_secs(1);

    pub fn start(whole: Duration) -> StopBudget {
        StopBudget { started: Instant::now(), whole }
    }

    pub fn handover_time_left(self) -> Duration {
        self.time_until(self.whole / 2)
    }

    pub fn response_time_left(self) -> Duration {
        self.time_until(self.whole / 4 * 3)
    }

    pub fn closing_message_timeout(self) -> Duration {
        (self.time_until(self.whole) / 3)
            .clamp(StopBudget::CLOSING_MESSAGE_MIN, StopBudget::CLOSING_MESSAGE_MAX)
    }

    fn time_until(self, part: Duration) -> Duration {
        part.saturating_sub(self.started.elapsed())
    }
}

/// Lets a task wait for the shutdown signal.
#[derive(Debug, Clone)]
pub struct Stopping(watch::Receiver<bool>);

/// Signals the shutdown, on request or when dropped.
#[derive(Debug)]
pub struct StopSignal(watch::Sender<bool>);

impl StopSignal {
    pub fn new() -> (StopSignal, Stopping) {
        let (sender, receiver) = watch::channel(false);
        (StopSignal(sender), Stopping(receiver))
    }

    pub fn request(&self) {
        self.0.send_replace(true);
    }
}

impl Stopping {
    pub fn is_requested(&self) -> bool {
        *self.0.borrow() || self.0.has_changed().is_err()
    }

    /// Waits until the broker's shutdown is requested. Cancel-safe.
    pub async fn wait_for_stop(&mut self) {
        let _ = self.0.wait_for(|stop| *stop).await;
    }
}

/// Counts operations in progress, so that a shutdown can wait for them.
#[derive(Debug, Clone, Default)]
pub struct ActiveCount(Arc<watch::Sender<usize>>);

/// One operation in progress; it ends when this is dropped.
#[derive(Debug)]
pub struct ActiveGuard(Arc<watch::Sender<usize>>);

impl ActiveCount {
    pub fn enter(&self) -> ActiveGuard {
        self.0.send_modify(|count| *count += 1);
        ActiveGuard(Arc::clone(&self.0))
    }

    pub fn count(&self) -> usize {
        *self.0.borrow()
    }

    /// Waits until no operation is in progress.
    pub async fn wait_until_idle(&self) {
        let _ = self.0.subscribe().wait_for(|count| *count == 0).await;
    }
}

impl Drop for ActiveGuard {
    fn drop(&mut self) {
        self.0.send_modify(|count| *count -= 1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stop_in_which_every_wait_times_out_stays_within_its_budget() {
        let mut budget = StopBudget::start(Duration::from_secs(9));
        let closing_message: fn(StopBudget) -> Duration = StopBudget::closing_message_timeout;
        let mut waited = Duration::ZERO;
        for wait in [
            StopBudget::handover_time_left,
            closing_message,
            StopBudget::response_time_left,
            closing_message,
            closing_message,
            closing_message,
            closing_message,
            closing_message,
            closing_message,
        ] {
            let time = wait(budget);
            budget.started -= time;
            waited += time;
        }
        assert!((6..9).contains(&waited.as_secs()), "{waited:?}");
    }

    #[test]
    fn a_large_budget_does_not_prolong_the_wait_for_a_dead_peer() {
        let budget = StopBudget::start(Duration::from_secs(600));
        assert_eq!(budget.closing_message_timeout(), Duration::from_secs(1));
    }

    #[tokio::test]
    async fn idle_waits_for_every_guard() {
        let active = ActiveCount::default();
        let (first, second) = (active.enter(), active.enter());
        assert_eq!(active.count(), 2);
        let waiting = tokio::spawn({
            let active = active.clone();
            async move { active.wait_until_idle().await }
        });
        drop(first);
        tokio::task::yield_now().await;
        assert!(!waiting.is_finished(), "one is still under way");
        drop(second);
        waiting.await.expect("it ends");
    }

    #[tokio::test]
    async fn a_dropped_signal_means_stop() {
        let (signal, mut stopping) = StopSignal::new();
        assert!(!stopping.is_requested());
        drop(signal);
        stopping.wait_for_stop().await;
        assert!(stopping.is_requested());
    }
}
