//! Keeps a follower from joining the ISR before it has stored its leader's log start. Deleted records would return if it became the leader.
//!
//! A follower joins by reporting that it has reached the high watermark, so that report waits. The wait has a limit, because the follower
//! may need a later high watermark to delete the records, and the leader may need this follower to advance it.

use quire_protocol::{Offset, limits};

use crate::Time;

#[derive(Debug, Clone, Copy, Default)]
pub(super) struct LogStartWait {
    /// The log start of the current or last wait.
    target: Offset,
    leader_high_watermark: Offset,
    /// The limit of the current wait.
    until: Option<Time>,
    ended_at: Option<Time>,
}

impl LogStartWait {
    /// Begins a wait for a new log start. Reports pass between two waits, so that frequent trims do not keep the follower out.
    pub(super) fn on_watermarks(&mut self, now: Time, high_watermark: Offset, log_start: Offset) {
        self.leader_high_watermark = high_watermark;
        if log_start > self.target && self.until.is_none() && self.ended_at != Some(now) {
            (self.target, self.until) = (log_start, Some(now + limits::LOG_START_WAIT_MAX));
        }
    }

    /// Ends the wait if the follower's own log start has reached the target, or the time is up.
    pub(super) fn update(&mut self, now: Time, stored: Offset) {
        if self.until.take_if(|until| stored >= self.target || *until <= now).is_some() {
            self.ended_at = Some(now);
        }
    }

    pub(super) fn holds_report(&self, log_end: Offset) -> bool {
        self.until.is_some() && log_end >= self.leader_high_watermark
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        self.until
    }
}
