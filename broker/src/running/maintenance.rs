//! Periodic work that does not wait for a scrape or a status request.

use std::sync::Arc;
use std::time::Duration;

use super::outages::Outages;
use crate::handlers::context::Context;
use crate::handlers::resources;

const INTERVAL: Duration = Duration::from_secs(5);

/// Prunes metrics and meters, and refreshes health warnings until the broker stops.
pub(super) async fn run(context: Arc<Context>) {
    let mut stopping = context.stopping.clone();
    let mut outages = Outages::default();
    loop {
        tokio::select! {
            () = tokio::time::sleep(INTERVAL) => {}
            () = stopping.wait_for_stop() => return,
        }
        let (metrics, image) = (&context.metrics, context.metadata.image());
        metrics.run_upkeep();
        context.meters.evict_unused();
        metrics.principal_produce_bytes.evict_unused();
        for counters in [&metrics.topic_produce_bytes, &metrics.topic_consume_bytes] {
            counters.retain(|topic| image.topic(*topic).is_some());
        }
        // A removed broker's metadata is no longer updated.
        if !context.cluster.is_removed() {
            outages.check(&image);
        }
        resources::update_findings(&context, resources::disk_space(&context).await);
    }
}
