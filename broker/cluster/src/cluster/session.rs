//! The broker's side of its controller session: when to send heartbeats, and when it has expired. No I/O.

use std::time::Duration;

use quire_engine::Time;

/// Schedules heartbeats, and tracks their responses.
#[derive(Debug)]
pub(super) struct HeartbeatSchedule {
    interval: Duration,
    session: Duration,
    /// When the next heartbeat is due.
    due: Time,
    /// Whether a heartbeat is in flight; there is at most one.
    is_in_flight: bool,
    /// When the last accepted heartbeat was sent. The controller's session timer started no earlier.
    accepted: Option<Time>,
    status: SessionStatus,
}

/// The broker's state according to the last accepted heartbeat.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct SessionStatus {
    pub(super) is_fenced: bool,
    pub(super) may_stop: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Outcome {
    Accepted(SessionStatus),
    /// The receiver is not the active controller, or none is known. The next heartbeat follows shortly.
    NotController,
    /// No response arrived.
    Lost,
}

impl HeartbeatSchedule {
    /// The pause after [`Outcome::NotController`], long enough to learn the new controller.
    const REDIRECT_PAUSE: Duration = Duration::from_millis(50);

    pub(super) fn new(now: Time, interval: Duration, session: Duration) -> HeartbeatSchedule {
        HeartbeatSchedule {
            interval,
            session,
            due: now,
            is_in_flight: false,
            accepted: None,
            status: SessionStatus { is_fenced: true, may_stop: false },
        }
    }

    /// Returns when the next heartbeat is due; `None` while one is in flight.
    pub(super) fn deadline(&self) -> Option<Time> {
        (!self.is_in_flight).then_some(self.due)
    }

    /// Returns whether a heartbeat is due, and if so marks it as in flight.
    pub(super) fn try_start(&mut self, now: Time) -> bool {
        let is_due = !self.is_in_flight && now >= self.due;
        self.is_in_flight |= is_due;
        if is_due {
            self.due = now + self.interval;
        }
        is_due
    }

    /// Returns how long to wait for a response without endangering the session.
    pub(super) fn response_timeout(&self) -> Duration {
        (self.session / 2).max(self.interval)
    }

    pub(super) fn on_outcome(&mut self, now: Time, sent: Time, outcome: Outcome) {
        self.is_in_flight = false;
        match outcome {
            Outcome::Accepted(status) => {
                self.accepted = Some(sent);
                self.status = status;
            }
            Outcome::NotController => self.due = self.due.min(now + HeartbeatSchedule::REDIRECT_PAUSE),
            Outcome::Lost => {}
        }
    }

    /// Makes the next heartbeat due at once, because the broker's state has changed.
    pub(super) fn send_now(&mut self, now: Time) {
        self.due = self.due.min(now);
    }

    pub(super) fn status(&self) -> SessionStatus {
        self.status
    }

    /// Whether the controller may have fenced this broker by now.
    pub(super) fn has_expired(&self, now: Time) -> bool {
        self.accepted.is_none_or(|accepted| now.since(accepted) >= self.session)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at_ms(ms: u64) -> Time {
        Time::after_origin(Duration::from_millis(ms))
    }

    fn test_schedule() -> HeartbeatSchedule {
        HeartbeatSchedule::new(at_ms(0), Duration::from_millis(200), Duration::from_secs(1))
    }

    const ACCEPTED: Outcome = Outcome::Accepted(SessionStatus { is_fenced: false, may_stop: false });

    #[test]
    fn heartbeats_follow_the_interval_with_one_in_flight() {
        let mut schedule = test_schedule();
        assert!(schedule.try_start(at_ms(0)) && !schedule.try_start(at_ms(0)));
        assert_eq!(schedule.deadline(), None);
        assert!(!schedule.try_start(at_ms(500)), "the first is under way");
        schedule.on_outcome(at_ms(510), at_ms(0), ACCEPTED);
        assert!(schedule.try_start(at_ms(510)), "the second is overdue");
        schedule.on_outcome(at_ms(520), at_ms(510), ACCEPTED);
        assert_eq!(schedule.deadline(), Some(at_ms(710)));
        assert!(!schedule.try_start(at_ms(709)) && schedule.try_start(at_ms(710)));
    }

    #[test]
    fn heartbeat_is_sent_early_after_a_redirect_or_a_state_change() {
        let mut schedule = test_schedule();
        assert!(schedule.try_start(at_ms(0)));
        schedule.on_outcome(at_ms(3), at_ms(0), Outcome::NotController);
        assert_eq!(schedule.deadline(), Some(at_ms(53)));
        schedule.send_now(at_ms(10));
        assert!(schedule.try_start(at_ms(10)));
        schedule.on_outcome(at_ms(11), at_ms(10), Outcome::Lost);
        assert_eq!(schedule.deadline(), Some(at_ms(210)), "a lost heartbeat is not retried early");
    }

    #[test]
    fn session_runs_from_the_send_time_of_the_last_accepted_heartbeat() {
        let mut schedule = test_schedule();
        assert!(schedule.has_expired(at_ms(0)) && schedule.status().is_fenced, "it was never accepted");
        assert!(schedule.try_start(at_ms(0)));
        // The response was slow: the controller's timer may have started at any time since the send.
        schedule.on_outcome(at_ms(400), at_ms(0), ACCEPTED);
        assert!(!schedule.status().is_fenced);
        assert!(!schedule.has_expired(at_ms(999)) && schedule.has_expired(at_ms(1000)));
        assert!(schedule.try_start(at_ms(400)));
        schedule.on_outcome(at_ms(900), at_ms(400), Outcome::Lost);
        assert!(schedule.has_expired(at_ms(1000)), "no answer extends nothing");
    }
}
