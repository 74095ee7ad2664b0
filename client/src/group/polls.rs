//! Tracks whether the application still polls the consumer.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use tokio::sync::Notify;

/// The time of the last poll. An application that waits for a record is woken regularly to poll again.
#[derive(Debug)]
pub(super) struct PollTracker {
    origin: Instant,
    /// When the application last polled, in milliseconds since `origin`.
    polled_at: AtomicU64,
    polled: Notify,
    /// Set while the task waits for the next poll.
    is_awaited: AtomicBool,
}

impl PollTracker {
    /// Starts as if the application had polled at `now`.
    pub(super) fn new(now: Instant) -> PollTracker {
        let (polled_at, polled) = (AtomicU64::new(0), Notify::new());
        PollTracker { origin: now, polled_at, polled, is_awaited: AtomicBool::new(false) }
    }

    pub(super) fn record_poll(&self, now: Instant) {
        let at = now.saturating_duration_since(self.origin).as_millis() as u64;
        self.polled_at.store(at, Ordering::SeqCst);
        if self.is_awaited.load(Ordering::SeqCst) {
            self.polled.notify_one();
        }
    }

    pub(super) fn polled_at(&self) -> Instant {
        self.origin + Duration::from_millis(self.polled_at.load(Ordering::SeqCst))
    }

    /// Waits until the application polls the consumer at a time after `last`. Cancel-safe.
    pub(super) async fn wait_for_poll_after(&self, last: Instant) {
        self.is_awaited.store(true, Ordering::SeqCst);
        while self.polled_at() <= last {
            self.polled.notified().await;
        }
        self.is_awaited.store(false, Ordering::SeqCst);
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[tokio::test]
    async fn poll_wakes_the_waiting_task() {
        let started = Instant::now();
        let polls = PollTracker::new(started);
        let second = Duration::from_secs(1);
        assert_eq!(polls.polled_at(), started);
        assert!(polls.wait_for_poll_after(started).now_or_never().is_none());
        polls.record_poll(started + second);
        assert_eq!(polls.polled_at(), started + second);
        polls.wait_for_poll_after(started).await;
        let wait = polls.wait_for_poll_after(started + second);
        tokio::pin!(wait);
        assert!(wait.as_mut().now_or_never().is_none());
        polls.record_poll(started + 2 * second);
        wait.await;
    }
}
