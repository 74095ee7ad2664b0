//! Measures each follower's lag in time, which decides when it leaves the ISR.

use std::time::Duration;

use quire_protocol::Offset;
use quire_protocol::topic_config::Sync;

use super::progress::Progress;
use crate::Time;

#[derive(Debug, Clone)]
pub(super) struct FollowerState {
    pub(super) progress: Progress,
    /// The broker epoch of its follow request in this leader epoch; `None` if it has not followed.
    pub(super) followed_as: Option<u64>,
    /// Whether the follower has reported progress since its last follow request.
    pub(super) has_reported: bool,
    lag: CatchUpTracker,
}

/// Tracks when a follower last had everything that the leader had at the time: `caught_up_at`.
///
/// While the follower is behind, `mark` is the leader's log end at a later time. When the follower reaches
/// it, that time becomes `caught_up_at`. So no history of log ends is needed, and a follower that is always
/// less than half the allowed lag behind never counts as lagging.
#[derive(Debug, Clone, Copy)]
struct CatchUpTracker {
    caught_up_at: Time,
    mark: Option<LogEndSample>,
}

#[derive(Debug, Clone, Copy)]
struct LogEndSample {
    at: Time,
    end: Offset,
}

impl FollowerState {
    /// Creates the state of a follower that has not followed yet. It has the allowed lag time to do so.
    pub(super) fn before_follow(now: Time, log_end: Offset) -> FollowerState {
        FollowerState {
            progress: Progress::default(),
            followed_as: None,
            has_reported: false,
            lag: CatchUpTracker { caught_up_at: now, mark: Some(LogEndSample { at: now, end: log_end }) },
        }
    }

    pub(super) fn on_log_growth(&mut self, now: Time, end: Offset) {
        if self.lag.mark.is_none() {
            self.lag = CatchUpTracker { caught_up_at: now, mark: Some(LogEndSample { at: now, end }) };
        }
    }

    /// Updates the lag after the follower's progress or the `sync` setting changed.
    pub(super) fn update_lag(&mut self, now: Time, sync: Sync, log_end: Offset) {
        let safe_end = self.progress.safe_end(sync);
        if self.followed_as.is_some() && safe_end >= log_end {
            self.lag = CatchUpTracker { caught_up_at: now, mark: None };
            return;
        }
        let reached = match self.lag.mark {
            Some(mark) if self.followed_as.is_none() || safe_end < mark.end => return,
            Some(mark) => mark.at,
            // The follower had everything until now. A new follow request or a new `sync` setting has lowered its safe end.
            None => now,
        };
        self.lag.caught_up_at = self.lag.caught_up_at.max(reached);
        self.lag.mark = Some(LogEndSample { at: now, end: log_end });
    }

    /// Returns since when the leader has waited for records that a follower with this safe end has.
    pub(super) fn awaited_since(&self, safe_end: Offset) -> Option<Time> {
        self.lag.mark.filter(|mark| self.has_reported && mark.end <= safe_end).map(|mark| mark.at)
    }

    /// Returns when the follower will count as lagging without further progress; `None` if it is caught up.
    pub(super) fn lag_deadline(&self, lag_max: Duration) -> Option<Time> {
        self.lag.mark.map(|_| self.lag.caught_up_at + lag_max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LAG_MAX: Duration = Duration::from_millis(100);

    fn time_at_ms(ms: u64) -> Time {
        Time::after_origin(Duration::from_millis(ms))
    }

    /// A follower that had all ten records at the start.
    fn caught_up_follower() -> FollowerState {
        let mut peer = FollowerState::before_follow(time_at_ms(0), Offset(10));
        peer.followed_as = Some(1);
        report_progress(&mut peer, 0, 10, 10);
        assert_eq!(peer.lag_deadline(LAG_MAX), None);
        peer
    }

    fn report_progress(peer: &mut FollowerState, now: u64, end: u64, log_end: u64) {
        peer.progress = Progress { log_end: Offset(end), durable_end: Offset(end) };
        peer.update_lag(time_at_ms(now), Sync::Always, Offset(log_end));
    }

    #[test]
    fn caught_up_follower_never_lags_while_idle() {
        let mut peer = caught_up_follower();
        peer.on_log_growth(time_at_ms(5000), Offset(11));
        assert_eq!(peer.lag_deadline(LAG_MAX), Some(time_at_ms(5100)), "counted from when there was more");
        peer.on_log_growth(time_at_ms(5050), Offset(12));
        assert_eq!(peer.lag_deadline(LAG_MAX), Some(time_at_ms(5100)), "more does not give it more time");
        report_progress(&mut peer, 5060, 12, 12);
        assert_eq!(peer.lag_deadline(LAG_MAX), None);
    }

    /// The idle time before a follow request is no lag, even if the metadata changes before the first report.
    #[test]
    fn a_new_follow_request_of_an_idle_partition_starts_no_earlier_lag() {
        let mut peer = caught_up_follower();
        peer.progress.durable_end = Offset::ZERO;
        peer.update_lag(time_at_ms(5000), Sync::Always, Offset(10));
        assert_eq!(peer.lag_deadline(LAG_MAX), Some(time_at_ms(5100)));
    }

    #[test]
    fn a_follower_that_is_always_a_little_behind_stays() {
        let mut peer = caught_up_follower();
        // The leader appends ten records every 10 ms, and the follower has all but the last ten.
        for round in 1..100 {
            let now = 10 * round;
            peer.on_log_growth(time_at_ms(now), Offset(10 + now));
            report_progress(&mut peer, now + 1, now, 10 + now);
            assert!(peer.lag_deadline(LAG_MAX).is_none_or(|due| due > time_at_ms(now + 10)), "at {now}");
        }
    }

    #[test]
    fn follower_that_falls_ever_further_behind_lags() {
        let mut peer = caught_up_follower();
        let mut gone_at = None;
        for round in 1..100 {
            let now = 10 * round;
            peer.on_log_growth(time_at_ms(now), Offset(10 + now));
            report_progress(&mut peer, now + 1, 10 + now / 2, 10 + now);
            if peer.lag_deadline(LAG_MAX).is_some_and(|due| due <= time_at_ms(now + 1)) {
                gone_at.get_or_insert(now);
            }
        }
        assert!(gone_at.is_some_and(|at| at <= 300), "it is half of all time behind: {gone_at:?}");
    }

    #[test]
    fn follower_that_never_followed_lags_from_the_start() {
        let mut peer = FollowerState::before_follow(time_at_ms(7), Offset::ZERO);
        peer.update_lag(time_at_ms(50), Sync::Always, Offset::ZERO);
        assert_eq!(peer.lag_deadline(LAG_MAX), Some(time_at_ms(107)));
    }
}
