//! Periodic work that does not wait for a scrape or a status request.

use std::sync::Arc;
use std::time::Duration;

use quire_base::tasks::blocking;
use quire_handlers::context::Context;
use quire_handlers::resources;
use quire_host::clock::Clock;
use quire_node::process;

use super::outages::Outages;
use super::stalled_replicas::StalledReplicas;

const INTERVAL: Duration = Duration::from_secs(5);

/// The checks that compare the present with their earlier runs.
#[derive(Default)]
struct Watchers {
    outages: Outages,
    stalls: StalledReplicas,
}

/// Prunes metrics and meters, and refreshes health warnings until the broker stops.
pub(super) async fn run(context: Arc<Context>) {
    let mut stopping = context.stopping.clone();
    let mut watchers = Watchers::default();
    loop {
        tokio::select! {
            () = tokio::time::sleep(INTERVAL) => {}
            () = stopping.wait_for_stop() => return,
        }
        let context = Arc::clone(&context);
        watchers = blocking(move || {
            maintain(&context, &mut watchers);
            watchers
        })
        .await;
    }
}

/// Blocking: it visits every partition.
fn maintain(context: &Context, watchers: &mut Watchers) {
    let metrics = &context.metrics;
    let image = context.metadata.image();
    metrics.run_upkeep();
    context.features.quotas.meters.evict_unused();
    metrics.principal_produce_bytes.evict_unused();
    for counters in [&metrics.topic_produce_bytes, &metrics.topic_consume_bytes] {
        counters.retain(|topic| image.topic(*topic).is_some());
    }
    // A removed broker's metadata is no longer updated.
    if !context.cluster.is_removed() {
        watchers.outages.check(&image, &context.cluster.findings);
        watchers.stalls.check(context, &image, context.clock.now().time);
    }
    resources::update_findings(context, process::disk_space(&context.settings.broker.data_dir));
}
