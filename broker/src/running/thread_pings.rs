//! Pings the threads that the [`Watchdog`] watches.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use crate::handlers::context::Context;
use crate::watchdog::Watchdog;

const PING_INTERVAL: Duration = Duration::from_secs(2);

/// Runs until the broker stops.
pub(super) async fn run(watchdog: Watchdog, context: Arc<Context>) {
    let pinging = async {
        loop {
            watchdog.wait_for("the control thread", context.cluster.peers.ping_control_thread()).await;
            watchdog.wait_for("a shard's thread", context.partitions.router().ping()).await;
            sleep(PING_INTERVAL).await;
        }
    };
    let mut stopping = context.stopping.clone();
    tokio::select! {
        () = pinging => {}
        () = stopping.wait_for_stop() => watchdog.clear(),
    }
}
