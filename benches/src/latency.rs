//! Latencies of an open loop: counted from when each operation was due, so that a stall is seen by everything it held up.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use quire::bench::measure::{self, nanos};
use quire::bench::report::{Latency, LatencyKind};

/// The distribution of these times, as `quire bench` reports it.
///
/// # Errors
/// If there are none.
pub fn distribution(times: Vec<Duration>) -> Result<Latency> {
    let mut histogram = measure::new_histogram();
    times.into_iter().try_for_each(|time| histogram.record(nanos(time)))?;
    measure::latency(LatencyKind::Acknowledgement, true, &histogram).context("nothing was measured")
}

/// Does `operation` once every `period` for `time`, one at a time. One that is late because the one before it took long
/// starts at once, and its latency counts from when it was due.
///
/// # Errors
/// The first of `operation`.
pub fn paced(period: Duration, time: Duration, mut operation: impl FnMut() -> Result<()>) -> Result<Latency> {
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
    fn what_a_stall_holds_up_is_late_too() {
        let stall = Duration::from_millis(20);
        let mut is_first = true;
        let latencies = paced(Duration::from_millis(1), Duration::from_millis(10), || {
            if std::mem::take(&mut is_first) {
                thread::sleep(stall);
            }
            Ok(())
        });
        // The last of the ten was due after 9 ms and done after 20 at the earliest.
        assert!(latencies.expect("no error").min_us >= 10_000.0);
    }
}
