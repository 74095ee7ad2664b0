//! Lets the high watermarks of a busy stream wait for its next frames, and share their packet.
//!
//! A producer that waits for its acknowledgement writes again at once. A packet for the high watermark alone would then be one of three
//! in each round trip, and would wake the follower for nothing. A stream is *busy* if its last frames followed a high watermark within the
//! delay. Other streams send each high watermark at once.

use std::time::Duration;

use tokio::time::Instant;

/// Below the transport's delay for acknowledgements, because the high watermark's packet also acknowledges the follower's progress.
const DELAY: Duration = Duration::from_millis(2);

#[derive(Debug, Default)]
pub(super) struct WatermarkDelay {
    /// When the first high watermark after the last frames was ready to be sent.
    committed_at: Option<Instant>,
    is_busy: bool,
}

impl WatermarkDelay {
    /// Returns until when high watermarks that would be sent alone may wait, or `None` if they must be sent now.
    pub(super) fn on_watermarks(&mut self, now: Instant) -> Option<Instant> {
        let until = *self.committed_at.get_or_insert(now) + DELAY;
        (self.is_busy && now < until).then_some(until)
    }

    pub(super) fn on_frames(&mut self, now: impl FnOnce() -> Instant) {
        if let Some(committed_at) = self.committed_at.take() {
            self.is_busy = now() < committed_at + DELAY;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn high_watermarks_wait_only_while_frames_follow_them_soon() {
        let start = Instant::now();
        let at = |quarters: u32| start + DELAY / 4 * quarters;
        let mut delay = WatermarkDelay::default();
        assert_eq!(delay.on_watermarks(at(0)), None);

        delay.on_frames(|| at(1));
        assert_eq!(delay.on_watermarks(at(2)), Some(at(6)));
        assert_eq!(delay.on_watermarks(at(5)), Some(at(6)), "a later commit does not extend the wait");
        assert_eq!(delay.on_watermarks(at(6)), None);

        delay.on_frames(|| at(7));
        assert_eq!(delay.on_watermarks(at(8)), None, "the last wait saved no packet");
    }
}
