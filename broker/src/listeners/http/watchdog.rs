//! Notices that a thread has stalled without which the broker cannot serve. A stalled network thread cannot answer `/healthz` at all.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use quire_protocol::sync::lock;
use tokio::time::{Instant, sleep};

use crate::handlers::context::Context;

const PING_INTERVAL: Duration = Duration::from_secs(2);
/// Far longer than any work of these threads, because a restart interrupts the broker's other clients.
const STALL_TIME: Duration = Duration::from_secs(30);

/// Cheap to clone.
#[derive(Clone, Default)]
pub(super) struct Watchdog {
    /// The thread whose response is awaited, and since when.
    awaited: Arc<Mutex<Option<(&'static str, Instant)>>>,
}

impl Watchdog {
    /// Pings the threads until the broker stops.
    pub(super) async fn run(self, context: Arc<Context>) {
        let pinging = async {
            loop {
                self.wait_for("the control thread", context.cluster.peers.ping_control_thread()).await;
                self.wait_for("a shard's thread", context.partitions.router().ping()).await;
                sleep(PING_INTERVAL).await;
            }
        };
        let mut stopping = context.stopping.clone();
        tokio::select! {
            () = pinging => {}
            () = stopping.wait_for_stop() => *lock(&self.awaited) = None,
        }
    }

    /// Describes the thread that has stalled, if one has.
    pub(super) fn find_stall(&self) -> Option<String> {
        let (thread, since) = (*lock(&self.awaited))?;
        let stalled_for = since.elapsed();
        (stalled_for >= STALL_TIME).then(|| format!("{thread} has stalled for {} s", stalled_for.as_secs()))
    }

    async fn wait_for(&self, thread: &'static str, response: impl Future<Output = ()>) {
        *lock(&self.awaited) = Some((thread, Instant::now()));
        response.await;
        *lock(&self.awaited) = None;
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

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
