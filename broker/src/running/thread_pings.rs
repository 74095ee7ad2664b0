//! Pings the threads that the [`Watchdog`] watches.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use quire_handlers::context::Context;
use quire_node::watchdog::Watchdog;
use tokio::time::{sleep, timeout};

const PING_INTERVAL: Duration = Duration::from_secs(2);

/// Runs until the broker stops.
pub(super) async fn run(watchdog: Watchdog, context: Arc<Context>) {
    let pinging = async {
        loop {
            watchdog.wait_for("the control thread", context.cluster.peers.ping_control_thread()).await;
            watchdog.wait_for("a shard's thread", ping_shards(&context)).await;
            sleep(PING_INTERVAL).await;
        }
    };
    let mut stopping = context.stopping.clone();
    tokio::select! {
        () = pinging => {}
        () = stopping.wait_for_stop() => watchdog.clear(),
    }
}

/// A shard that waits for a hung disk counts as responsive. A restart would not help, and the broker resumes with its disk.
async fn ping_shards(context: &Context) {
    let mut ping = pin!(context.partitions.router().ping());
    while timeout(PING_INTERVAL, &mut ping).await.is_err() && !context.partitions.health().is_hung() {}
}
