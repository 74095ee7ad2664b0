//! Sizes a connection's send window.

use std::time::Duration;

use crate::limits::{SEND_WINDOW_BYTES_MAX, SEND_WINDOW_BYTES_MIN};

/// Returns the unacknowledged bytes needed for a gigabyte per second at this round-trip time, clamped to
/// [`SEND_WINDOW_BYTES_MIN`] and [`SEND_WINDOW_BYTES_MAX`].
pub fn send_window_bytes(rtt: Duration) -> u64 {
    // A gigabyte a second is a byte a nanosecond.
    let in_flight = u64::try_from(rtt.as_nanos()).unwrap_or(u64::MAX);
    in_flight.clamp(SEND_WINDOW_BYTES_MIN, SEND_WINDOW_BYTES_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn send_window_grows_with_rtt_within_its_bounds() {
        assert_eq!(send_window_bytes(Duration::ZERO), SEND_WINDOW_BYTES_MIN);
        assert_eq!(send_window_bytes(Duration::from_micros(200)), SEND_WINDOW_BYTES_MIN, "a LAN");
        assert_eq!(send_window_bytes(Duration::from_millis(5)), 5_000_000, "1 GB/s");
        assert_eq!(send_window_bytes(Duration::from_millis(100)), SEND_WINDOW_BYTES_MAX);
        assert_eq!(send_window_bytes(Duration::MAX), SEND_WINDOW_BYTES_MAX);
    }
}
