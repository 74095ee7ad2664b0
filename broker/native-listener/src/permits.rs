//! Limits a client's concurrent streams: few at first, and more as it uses them.
//!
//! QUIC allocates state for every permitted stream, used or not, and most clients use few.

use std::sync::atomic::{AtomicU32, Ordering};

use quire_protocol::limits;

/// The stream counts of one connection.
#[derive(Debug)]
pub(crate) struct StreamPermits {
    open: AtomicU32,
    permitted: AtomicU32,
}

impl StreamPermits {
    /// Starts with the limit that applies before the hello.
    pub(crate) fn new() -> StreamPermits {
        StreamPermits { open: AtomicU32::new(0), permitted: AtomicU32::new(limits::STREAMS_BEFORE_HELLO) }
    }

    /// Raises the limit after the first hello. Returns the new limit, or `None` for a repeated hello.
    pub(crate) fn raise_after_hello(&self) -> Option<u32> {
        let (before, first) = (limits::STREAMS_BEFORE_HELLO, limits::STREAMS_INITIAL);
        self.permitted
            .compare_exchange(before, first, Ordering::AcqRel, Ordering::Acquire)
            .ok()
            .map(|_| first)
    }

    /// Counts a new stream. Returns the new limit if it was raised.
    pub(crate) fn on_stream_opened(&self) -> Option<u32> {
        let open = self.open.fetch_add(1, Ordering::AcqRel) + 1;
        let more = |permitted: u32| {
            let is_growing = (limits::STREAMS_INITIAL..limits::STREAMS_MAX).contains(&permitted);
            (is_growing && open > permitted / 2).then(|| (permitted * 2).min(limits::STREAMS_MAX))
        };
        let before = self.permitted.try_update(Ordering::AcqRel, Ordering::Acquire, more);
        before.ok().and_then(more)
    }

    pub(crate) fn on_stream_ended(&self) {
        self.open.fetch_sub(1, Ordering::AcqRel);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn permits_double_as_they_are_used_and_end_at_the_limit() {
        let permits = StreamPermits::new();
        assert_eq!(permits.on_stream_opened(), None, "the limit does not grow before the hello");
        assert_eq!(permits.raise_after_hello(), Some(limits::STREAMS_INITIAL));
        let raised: Vec<u32> =
            (0..2 * limits::STREAMS_MAX).filter_map(|_| permits.on_stream_opened()).collect();
        let doubled = std::iter::successors(Some(2 * limits::STREAMS_INITIAL), |permits| Some(permits * 2));
        let expected: Vec<u32> = doubled.take_while(|permits| *permits <= limits::STREAMS_MAX).collect();
        assert_eq!(raised, expected);
        assert_eq!(raised.last(), Some(&limits::STREAMS_MAX));
        assert_eq!(permits.raise_after_hello(), None, "a second hello does not lower the limit");
    }

    #[test]
    fn sequential_streams_do_not_raise_the_limit() {
        let permits = StreamPermits::new();
        permits.raise_after_hello();
        for _ in 0..2 * limits::STREAMS_MAX {
            assert_eq!(permits.on_stream_opened(), None);
            permits.on_stream_ended();
        }
    }
}
