//! Open-loop latencies, measured from the due time, so that a stall counts for every operation it delays.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use quire::bench::measure::{self, nanos};
use quire::bench::report::{Latency, LatencyKind};

/// Returns the distribution of `times`, as `quire bench` reports it.
///
/// # Errors
/// If `times` is empty.
pub fn distribution(times: Vec<Duration>) -> Result<Latency> {
    let mut histogram = measure::new_histogram();
    times.into_iter().try_for_each(|time| histogram.record(nanos(time)))?;
    measure::summarize_latency(LatencyKind::Acknowledgement, true, &histogram).context("nothing was measured")
}

/// Runs `operation` sequentially once every `period`, for `time`. A late operation starts at once, and its
/// latency counts from when it was due.
///
/// # Errors
/// The first error of `operation`.
pub fn run_at_fixed_rate(
    period: Duration,
    time: Duration,
    mut operation: impl FnMut() -> Result<()>,
) -> Result<Latency> {
    let mut latencies = Vec::new();
    let start = Instant::now();
    let mut due = start;
    while due < start + time {
        thread::sleep(due.saturating_duration_since(Instant::now()));
        operation()?;
        latencies.push(due.elapsed());
        due += period;
    }
    distribution(latencies)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stall_adds_latency_to_later_operations() {
        let stall = Duration::from_millis(20);
        let mut is_first = true;
        let latencies = run_at_fixed_rate(Duration::from_millis(1), Duration::from_millis(10), || {
            if std::mem::take(&mut is_first) {
                thread::sleep(stall);
            }
            Ok(())
        });
        // The last of the ten was due at 9 ms and finished at 20 ms or later.
        assert!(latencies.expect("no error").min_us >= 10_000.0);
    }
}
