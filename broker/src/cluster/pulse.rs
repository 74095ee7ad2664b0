//! The broker's side of its controller session: when to send heartbeats, and when the session has expired. No
//! I/O.

use std::time::Duration;

use quire_engine::Time;

/// Schedules heartbeats, and tracks their responses.
#[derive(Debug)]
pub(super) struct Pulse {
    interval: Duration,
    session: Duration,
    /// When the next heartbeat is due.
    due: Time,
    /// Whether a heartbeat is in flight; there is at most one.
    is_under_way: bool,
    /// When the last accepted heartbeat was sent. The controller's session timer started no earlier.
    accepted: Option<Time>,
    standing: Standing,
}

/// The broker's state according to the last accepted heartbeat.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct Standing {
    pub(super) is_fenced: bool,
    pub(super) may_stop: bool,
}

/// The outcome of a heartbeat.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Outcome {
    Accepted(Standing),
    /// The receiver is not the active controller, or none is known. The next heartbeat follows after a short
    /// pause.
    Elsewhere,
    /// No response arrived.
    Lost,
}

impl Pulse {
    /// The pause after [`Outcome::NotController`], long enough to learn the new controller.
    const BREATH: Duration = Duration::from_millis(50);

    pub(super) fn new(now: Time, interval: Duration, session: Duration) -> Pulse {
        Pulse {
            interval,
            session,
            due: now,
            is_under_way: false,
            accepted: None,
            standing: Standing { is_fenced: true, may_stop: false },
        }
    }

    /// Returns when the next heartbeat is due; `None` while one is in flight.
    pub(super) fn deadline(&self) -> Option<Time> {
        (!self.is_under_way).then_some(self.due)
    }

    /// Returns whether a heartbeat is due, and if so marks it as in flight.
    pub(super) fn begin(&mut self, now: Time) -> bool {
        let is_due = !self.is_under_way && now >= self.due;
        self.is_under_way |= is_due;
        if is_due {
            self.due = now + self.interval;
        }
        is_due
    }

    /// Returns how long to wait for a response without endangering the session.
    pub(super) fn patience(&self) -> Duration {
        (self.session / 2).max(self.interval)
    }

    pub(super) fn ended(&mut self, now: Time, sent: Time, outcome: Outcome) {
        self.is_under_way = false;
        match outcome {
            Outcome::Accepted(standing) => {
                self.accepted = Some(sent);
                self.standing = standing;
            }
            Outcome::Elsewhere => self.due = self.due.min(now + Pulse::BREATH),
            Outcome::Lost => {}
        }
    }

    /// Makes the next heartbeat due at once, because the broker's state has changed.
    pub(super) fn hurry(&mut self, now: Time) {
        self.due = self.due.min(now);
    }

    pub(super) fn standing(&self) -> Standing {
        self.standing
    }

    /// Whether the controller may have fenced this broker by now.
    pub(super) fn has_lapsed(&self, now: Time) -> bool {
        self.accepted.is_none_or(|accepted| now.since(accepted) >= self.session)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> Time {
        Time::after_origin(Duration::from_millis(ms))
    }

    fn pulse() -> Pulse {
        Pulse::new(at(0), Duration::from_millis(200), Duration::from_secs(1))
    }

    const WELL: Outcome = Outcome::Accepted(Standing { is_fenced: false, may_stop: false });

    #[test]
    fn one_goes_out_each_interval_counted_from_the_last_and_never_two_at_once() {
        let mut pulse = pulse();
        assert!(pulse.begin(at(0)) && !pulse.begin(at(0)));
        assert_eq!(pulse.deadline(), None);
        assert!(!pulse.begin(at(500)), "the first is under way");
        pulse.ended(at(510), at(0), WELL);
        assert!(pulse.begin(at(510)), "the second is overdue");
        pulse.ended(at(520), at(510), WELL);
        assert_eq!(pulse.deadline(), Some(at(710)));
        assert!(!pulse.begin(at(709)) && pulse.begin(at(710)));
    }

    #[test]
    fn a_controller_that_is_none_is_asked_again_soon_and_news_do_not_wait() {
        let mut pulse = pulse();
        assert!(pulse.begin(at(0)));
        pulse.ended(at(3), at(0), Outcome::Elsewhere);
        assert_eq!(pulse.deadline(), Some(at(53)));
        pulse.hurry(at(10));
        assert!(pulse.begin(at(10)));
        pulse.ended(at(11), at(10), Outcome::Lost);
        assert_eq!(pulse.deadline(), Some(at(210)), "what gives no answer is not pressed");
    }

    #[test]
    fn a_broker_counts_its_session_from_when_it_sent_what_was_accepted() {
        let mut pulse = pulse();
        assert!(pulse.has_lapsed(at(0)) && pulse.standing().is_fenced, "it was never accepted");
        assert!(pulse.begin(at(0)));
        // The response was slow: the controller's timer may have started at any time since the send.
        pulse.ended(at(400), at(0), WELL);
        assert!(!pulse.standing().is_fenced);
        assert!(!pulse.has_lapsed(at(999)) && pulse.has_lapsed(at(1000)));
        assert!(pulse.begin(at(400)));
        pulse.ended(at(900), at(400), Outcome::Lost);
        assert!(pulse.has_lapsed(at(1000)), "no answer extends nothing");
    }
}
