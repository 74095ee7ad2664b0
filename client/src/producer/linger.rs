//! Ends the linger of all of a producer's open batches at once, as Kafka's clients do for each broker.
//!
//! Batches that leave together share a write to the socket, and at the broker a sync and a message to each follower.

use std::sync::Mutex;
use std::time::{Duration, Instant};

use quire_protocol::sync::lock;

/// The end of the producer's latest linger.
#[derive(Debug, Default)]
pub(super) struct SharedLinger(Mutex<Option<Instant>>);

impl SharedLinger {
    /// Returns when a new batch is due: with the batches that wait already, and at most `linger` after its creation.
    pub(super) fn join(&self, created_at: Instant, linger: Duration) -> Instant {
        let latest = created_at + linger;
        let mut end = lock(&self.0);
        match *end {
            Some(end) if end > created_at => end.min(latest),
            _ => *end.insert(latest),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_batch_leaves_with_the_oldest_that_still_waits() {
        let start = Instant::now();
        let shared = SharedLinger::default();
        let due =
            |millis| shared.join(start + Duration::from_millis(millis), Duration::from_millis(5)) - start;
        // The batch of millisecond 3 has waited for memory.
        assert_eq!([0, 4, 5, 3, 9, 20].map(due), [5, 5, 10, 8, 10, 25].map(Duration::from_millis));
    }
}
