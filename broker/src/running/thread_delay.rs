//! Measures how long the threads that serve connections are held, by how late a timer's task runs.

use std::time::Duration;

use metrics::Histogram;
use quire_node::shutdown::Stopping;
use tokio::time::{Instant, timeout_at};

/// A sample falls short of the time for which the threads were held by at most this.
const INTERVAL: Duration = Duration::from_millis(50);

/// Records samples until the broker stops.
pub(super) async fn run(held_seconds: Histogram, mut stopping: Stopping) {
    loop {
        let due = Instant::now() + INTERVAL;
        if timeout_at(due, stopping.wait_for_stop()).await.is_ok() {
            return;
        }
        held_seconds.record(due.elapsed());
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use quire_node::shutdown::StopSignal;
    use quire_services::metrics::Metrics;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn time_in_which_the_task_cannot_run_is_recorded() {
        let (metrics, (_signal, stopping)) = (Metrics::register(), StopSignal::new());
        let mut task = Box::pin(run(metrics.network_threads_held_seconds.clone(), stopping));
        task.as_mut().now_or_never();
        tokio::time::advance(INTERVAL + Duration::from_secs(2)).await;
        task.as_mut().now_or_never();
        let page = metrics.render();
        assert!(page.contains("quire_network_threads_held_seconds_sum 2\n"), "{page}");
    }
}
