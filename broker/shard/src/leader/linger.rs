//! Decides when small batches wait for the commit that is under way, so that they share the next one.
//!
//! A replicated write costs each replica a message, a write and a sync, whatever its size. Waiting costs a batch up to one round trip.
//! So batches wait only while commits take more than twice their shortest time, which means that queues delay them and not the distance.

use std::time::Duration;

use quire_engine::Time;
use quire_protocol::{Offset, limits};

/// The default for [`crate::Limits::linger_max`].
pub(crate) const LINGER_MAX: Duration = Duration::from_millis(10);
/// So many bytes are worth a write of their own. A full batch of Java's producer exceeds them.
const BYTES_MAX: usize = 8 * 1024;
/// A native producer can still send while so many of its batches wait.
const BATCHES_MAX: usize = limits::PRODUCE_WINDOW_BATCHES as usize / 2;

/// Times the commits of a partition's leader, one at a time.
#[derive(Debug, Default)]
pub(crate) struct Linger {
    /// The log end after the timed write, and when it was written.
    timed: Option<(Offset, Time)>,
    shortest: Option<Duration>,
    is_congested: bool,
}

impl Linger {
    pub(crate) fn on_appended(&mut self, now: Time, end: Offset) {
        self.timed.get_or_insert((end, now));
    }

    pub(crate) fn on_high_watermark(&mut self, now: Time, high_watermark: Offset) {
        if let Some((_, written_at)) = self.timed.take_if(|(end, _)| *end <= high_watermark) {
            let took = now.since(written_at);
            let shortest = self.shortest.unwrap_or(took).min(took);
            (self.shortest, self.is_congested) = (Some(shortest), took > 2 * shortest);
        }
    }

    /// Starts measuring again, because other replicas or settings change the time of a commit.
    pub(crate) fn forget_times(&mut self) {
        self.shortest = None;
    }

    /// Returns the time of the write whose commit batches of these sizes should wait for, if any.
    pub(crate) fn awaited_write(&self, sizes: impl ExactSizeIterator<Item = usize>) -> Option<Time> {
        let (_, written_at) = self.timed.filter(|_| self.is_congested)?;
        ((1..BATCHES_MAX).contains(&sizes.len()) && sizes.sum::<usize>() < BYTES_MAX).then_some(written_at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_distant_replica_that_joins_is_not_congestion() {
        let waits_after = |linger: &mut Linger, millis| {
            linger.on_appended(Time::ZERO, Offset(1));
            linger.on_high_watermark(Time::ZERO + Duration::from_millis(millis), Offset(1));
            linger.is_congested
        };
        let mut linger = Linger::default();
        assert_eq!([1, 20].map(|millis| waits_after(&mut linger, millis)), [false, true]);
        linger.forget_times();
        assert_eq!([20, 50].map(|millis| waits_after(&mut linger, millis)), [false, true]);
    }
}
