//! Detects a stalled control or shard thread.
//!
//! `/healthz` and systemd's watchdog both report the stall. Stalled network threads need no check, because both run on those threads.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use quire_protocol::sync::lock;
use tokio::time::Instant;

/// Far longer than any work of these threads, because a restart interrupts the broker's other clients.
const STALL_TIME: Duration = Duration::from_secs(30);

/// Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct Watchdog {
    /// The thread whose response is awaited, and since when.
    awaited: Arc<Mutex<Option<(&'static str, Instant)>>>,
}

impl Watchdog {
    /// Describes the thread that has stalled, if one has.
    pub fn find_stall(&self) -> Option<String> {
        let (thread, since) = (*lock(&self.awaited))?;
        let stalled_for = since.elapsed();
        (stalled_for >= STALL_TIME).then(|| format!("{thread} has stalled for {} s", stalled_for.as_secs()))
    }

    /// Waits for the response to a ping of `thread`.
    pub async fn wait_for(&self, thread: &'static str, response: impl Future<Output = ()>) {
        *lock(&self.awaited) = Some((thread, Instant::now()));
        response.await;
        self.clear();
    }

    /// Ends the wait for a response.
    pub fn clear(&self) {
        *lock(&self.awaited) = None;
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_thread_is_stalled_from_the_limit_until_it_responds() {
        let watchdog = Watchdog::default();
        let mut waiting = Box::pin(watchdog.wait_for("the thread", sleep(2 * STALL_TIME)));
        assert!(waiting.as_mut().now_or_never().is_none() && watchdog.find_stall().is_none());

        tokio::time::advance(STALL_TIME).await;
        assert_eq!(watchdog.find_stall().as_deref(), Some("the thread has stalled for 30 s"));
        waiting.await;
        assert_eq!(watchdog.find_stall(), None);
    }
}
