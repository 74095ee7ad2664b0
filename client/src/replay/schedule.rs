//! Computes when each record of a replay is due. Time is passed in.
//!
//! ```text
//! recorded   t0 ─────────── t1 ───── t2 ──────────────────────────── t3     timestamps
//! played     anchor ─ /speed ─ t1 ─ t2 ─ longest silence ─ t3               this machine's clock
//! ```
//! Due times are computed from one anchor, not from the previous record, so that delays do not accumulate. The
//! anchor moves after a speed change, a shortened gap, a pause, or a stall longer than [`LATENESS_MAX`].

use std::time::{Duration, Instant};

use quire_protocol::Timestamp;

/// A shorter stall of the broker or the application is caught up; a longer one shifts the schedule.
pub(super) const LATENESS_MAX: Duration = Duration::from_secs(1);
/// A limited rate catches up only with the delay of a timer, so that no burst follows a stall.
const RATE_CATCH_UP_MAX: Duration = Duration::from_millis(10);
/// Caps every wait, so that instants cannot overflow.
const WAIT_MAX: Duration = Duration::from_secs(100 * 365 * 86_400);

/// How fast a recording is replayed.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Speed {
    /// Records are replayed with the same time gaps as they were recorded with.
    Recorded,
    /// This many times as fast: 10.0 plays an hour in six minutes, 0.5 in two hours. Finite and above 0.
    Times(f64),
    /// Records are replayed as fast as they are fetched and polled.
    FlatOut,
}

/// A speed that is not a finite number above 0.
#[derive(Debug, Clone, Copy, PartialEq, thiserror::Error)]
#[error("a replay cannot run at {0} times the recorded speed: use a number above 0, or flat out")]
pub struct InvalidSpeed(f64);

impl Speed {
    /// Returns the ratio of recorded time to wall time; `None` means unlimited.
    pub(super) fn factor(self) -> Result<Option<f64>, InvalidSpeed> {
        match self {
            Speed::Recorded => Ok(Some(1.0)),
            Speed::Times(factor) if factor.is_finite() && factor > 0.0 => Ok(Some(factor)),
            Speed::Times(factor) => Err(InvalidSpeed(factor)),
            Speed::FlatOut => Ok(None),
        }
    }
}

/// When the next record is to be returned.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Due {
    Now,
    At(Instant),
    /// Paused until a resume or a step.
    Held,
}

#[derive(Debug, Clone)]
pub(super) struct Schedule {
    speed: Speed,
    factor: Option<f64>,
    /// The longest wait between records, in wall time.
    gap_max: Option<Duration>,
    /// The shortest average time between two records.
    interval: Option<Duration>,
    /// When that interval allows the next record.
    next_slot: Option<Instant>,
    /// `None` before the first record that has a time.
    anchor: Option<TimeAnchor>,
    state: PlayState,
}

/// Maps recorded time to wall time.
#[derive(Debug, Clone, Copy)]
struct TimeAnchor {
    /// The anchor's recorded time (Unix ms, with fractions).
    recorded_ms: f64,
    /// The anchor's wall time.
    played_at: Instant,
    /// The latest timestamp returned so far, and when it was due.
    last: Timestamp,
    last_due: Instant,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum PlayState {
    Running,
    /// `steps` more records are released despite the pause.
    Paused {
        since: Instant,
        steps: u64,
    },
}

impl Schedule {
    /// Creates a schedule that starts with the first record, whenever that arrives.
    ///
    /// # Errors
    /// If the speed is invalid.
    pub(super) fn new(speed: Speed, gap_max: Option<Duration>) -> Result<Schedule, InvalidSpeed> {
        Ok(Schedule {
            speed,
            factor: speed.factor()?,
            gap_max,
            interval: None,
            next_slot: None,
            anchor: None,
            state: PlayState::Running,
        })
    }

    /// Limits the records in a second.
    pub(super) fn with_rate(self, records_per_second: Option<f64>) -> Schedule {
        let interval = |rate: f64| Duration::try_from_secs_f64(1.0 / rate).unwrap_or(WAIT_MAX).min(WAIT_MAX);
        Schedule { interval: records_per_second.map(interval), ..self }
    }

    pub(super) fn speed(&self) -> Speed {
        self.speed
    }

    pub(super) fn is_paused(&self) -> bool {
        self.state != PlayState::Running
    }

    /// Returns when the next record is due: at once unless its timestamp is later than all before.
    pub(super) fn due(&self, now: Instant, timestamp: Timestamp) -> Due {
        match self.state {
            PlayState::Paused { steps: 0, .. } => Due::Held,
            PlayState::Paused { .. } => Due::Now,
            PlayState::Running => match self.due_at(timestamp).map(|(at, _)| at).max(self.next_slot) {
                Some(at) if at > now => Due::At(at),
                _ => Due::Now,
            },
        }
    }

    pub(super) fn on_record_returned(&mut self, now: Instant, timestamp: Timestamp) {
        let now = self.effective_now(now);
        let due = self.due_at(timestamp);
        let is_step = self.is_paused();
        if let PlayState::Paused { steps, .. } = &mut self.state {
            *steps = steps.saturating_sub(1);
        }
        if let Some(interval) = self.interval {
            let oldest = now.checked_sub(RATE_CATCH_UP_MAX).unwrap_or(now);
            self.next_slot = Some(self.next_slot.map_or(now, |slot| slot.clamp(oldest, now)) + interval);
        }
        if self.anchor.is_none() && timestamp == Timestamp::NONE {
            return;
        }

        let last = self.anchor.map_or(timestamp, |anchor| anchor.last.max(timestamp));
        let at_once = TimeAnchor { recorded_ms: last.0 as f64, played_at: now, last, last_due: now };
        self.anchor = Some(match (self.anchor, due) {
            (Some(anchor), Some((at, is_cut_short))) if !is_step && now <= at + LATENESS_MAX => {
                if is_cut_short {
                    TimeAnchor { recorded_ms: last.0 as f64, played_at: at, last, last_due: at }
                } else {
                    TimeAnchor { last, last_due: at, ..anchor }
                }
            }
            _ => at_once,
        });
    }

    pub(super) fn pause(&mut self, now: Instant) {
        if !self.is_paused() {
            self.state = PlayState::Paused { since: now, steps: 0 };
        }
    }

    /// Resumes, and shifts the schedule by the length of the pause.
    pub(super) fn resume(&mut self, now: Instant) {
        let PlayState::Paused { since, .. } = self.state else { return };
        self.state = PlayState::Running;
        if let Some(anchor) = &mut self.anchor {
            let stood_still = now.saturating_duration_since(since);
            anchor.played_at += stood_still;
            anchor.last_due += stood_still;
        }
    }

    /// Pauses, and releases this many more records at once.
    pub(super) fn step(&mut self, now: Instant, records: u64) {
        self.pause(now);
        if let PlayState::Paused { steps, .. } = &mut self.state {
            *steps = steps.saturating_add(records);
        }
    }

    /// Plays at another speed from now on. `next` is the timestamp of the record that waits, if there is one.
    ///
    /// # Errors
    /// If the speed is invalid; the one before stays.
    pub(super) fn set_speed(
        &mut self,
        now: Instant,
        next: Option<Timestamp>,
        speed: Speed,
    ) -> Result<(), InvalidSpeed> {
        let factor = speed.factor()?;
        let (now, recorded_ms) = (self.effective_now(now), self.recorded_ms(now, next));
        if let Some((anchor, recorded_ms)) = self.anchor.as_mut().zip(recorded_ms) {
            (anchor.recorded_ms, anchor.played_at) = (recorded_ms, now);
        }
        (self.speed, self.factor) = (speed, factor);
        Ok(())
    }

    /// The moment of the recording that is played now; never beyond the record that waits. `None` before the first one.
    pub(super) fn position(&self, now: Instant, next: Option<Timestamp>) -> Option<Timestamp> {
        self.recorded_ms(now, next).map(|recorded_ms| Timestamp(recorded_ms as i64))
    }

    fn recorded_ms(&self, now: Instant, next: Option<Timestamp>) -> Option<f64> {
        let anchor = self.anchor?;
        let last = anchor.last.0 as f64;
        let Some(factor) = self.factor else { return Some(last) };
        let played = self.effective_now(now).saturating_duration_since(anchor.played_at);
        let reached = anchor.recorded_ms + played.as_secs_f64() * 1000.0 * factor;
        Some(next.map_or(reached, |next| reached.min(next.0 as f64)).max(last))
    }

    /// Returns the due time, and whether `gap_max` shortened the wait. `None` means at once.
    fn due_at(&self, timestamp: Timestamp) -> Option<(Instant, bool)> {
        let (anchor, factor) = self.anchor.zip(self.factor)?;
        if timestamp <= anchor.last {
            return Some((anchor.last_due, false));
        }
        let wait_ms = (timestamp.0 as f64 - anchor.recorded_ms) / factor;
        let at = add_seconds(anchor.played_at, wait_ms / 1000.0);
        let latest = self.gap_max.map(|gap| anchor.last_due + gap.min(WAIT_MAX));
        Some(latest.filter(|latest| *latest < at).map_or((at, false), |latest| (latest, true)))
    }

    /// Returns `now`, or the start of the current pause.
    fn effective_now(&self, now: Instant) -> Instant {
        match self.state {
            PlayState::Running => now,
            PlayState::Paused { since, .. } => since,
        }
    }
}

fn add_seconds(from: Instant, seconds: f64) -> Instant {
    // A negative wait means that the record is overdue.
    from + Duration::try_from_secs_f64(seconds.max(0.0)).unwrap_or(WAIT_MAX).min(WAIT_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn ms(milliseconds: u64) -> Duration {
        Duration::from_millis(milliseconds)
    }

    fn test_schedule(speed: Speed) -> Schedule {
        Schedule::new(speed, None).expect("a speed")
    }

    /// Returns when each timestamp is released by a punctual clock, relative to `start`.
    fn release_times(schedule: &mut Schedule, start: Instant, timestamps: &[i64]) -> Vec<Duration> {
        let mut now = start;
        let mut played = Vec::new();
        for timestamp in timestamps {
            match schedule.due(now, Timestamp(*timestamp)) {
                Due::Now => {}
                Due::At(at) => now = at,
                Due::Held => panic!("it was not paused"),
            }
            schedule.on_record_returned(now, Timestamp(*timestamp));
            played.push(now - start);
        }
        played
    }

    #[test]
    fn records_come_in_their_recorded_time_divided_by_the_speed() {
        let timestamps = [1_000_000, 1_000_100, 1_000_100, 1_007_000];
        let expected = [
            (Speed::Recorded, [0, 100, 100, 7000]),
            (Speed::Times(10.0), [0, 10, 10, 700]),
            (Speed::Times(0.5), [0, 200, 200, 14_000]),
            (Speed::FlatOut, [0, 0, 0, 0]),
        ];
        for (speed, expected) in expected {
            let played = release_times(&mut test_schedule(speed), Instant::now(), &timestamps);
            assert_eq!(played, expected.map(ms), "{speed:?}");
        }
    }

    #[test]
    fn only_numbers_above_zero_are_speeds() {
        for wrong in [0.0, -0.0, -1.0, f64::NAN, f64::INFINITY, f64::NEG_INFINITY] {
            assert!(Schedule::new(Speed::Times(wrong), None).is_err(), "{wrong}");
            let mut schedule = test_schedule(Speed::Times(3.0));
            assert!(schedule.set_speed(Instant::now(), None, Speed::Times(wrong)).is_err(), "{wrong}");
            assert_eq!(schedule.speed(), Speed::Times(3.0));
        }
        let slow = Speed::Times(f64::MIN_POSITIVE);
        let played = release_times(&mut test_schedule(slow), Instant::now(), &[0, 1]);
        assert_eq!(played, [Duration::ZERO, WAIT_MAX]);
    }

    #[test]
    fn long_gap_is_capped_and_later_spacing_is_kept() {
        let mut schedule = Schedule::new(Speed::Times(10.0), Some(ms(5000))).expect("a speed");
        let hour = 3_600_000;
        let played = release_times(&mut schedule, Instant::now(), &[0, 50_000, 50_010, hour, hour + 1000]);
        assert_eq!(played, [0, 5000, 5001, 10_001, 10_101].map(ms));
    }

    #[test]
    fn earlier_timestamp_is_due_at_once() {
        let timestamps = [1000, 3000, 500, 2999, 4000];
        let played = release_times(&mut test_schedule(Speed::Recorded), Instant::now(), &timestamps);
        assert_eq!(played, [0, 2000, 2000, 2000, 3000].map(ms));
    }

    #[test]
    fn a_short_stall_is_caught_up_with_and_a_long_one_shifts_the_rest() {
        let start = Instant::now();
        for (stall, expected) in [(ms(900), 2000), (ms(1001), 3001), (ms(60_000), 62_000)] {
            let mut schedule = test_schedule(Speed::Recorded);
            schedule.on_record_returned(start, Timestamp(0));
            assert_eq!(schedule.due(start, Timestamp(1000)), Due::At(start + ms(1000)));
            schedule.on_record_returned(start + ms(1000) + stall, Timestamp(1000));
            assert_eq!(schedule.due(start, Timestamp(2000)), Due::At(start + ms(expected)), "{stall:?}");
        }
    }

    #[test]
    fn pause_releases_only_stepped_records() {
        let start = Instant::now();
        let mut schedule = test_schedule(Speed::Times(2.0));
        schedule.on_record_returned(start, Timestamp(0));
        schedule.pause(start + ms(1000));
        schedule.pause(start + ms(1500));
        let later = start + ms(50_000);
        assert_eq!(schedule.due(later, Timestamp(4000)), Due::Held);
        assert_eq!(schedule.position(later, Some(Timestamp(4000))), Some(Timestamp(2000)));
        schedule.step(later, 2);
        for timestamp in [4000, 5000] {
            assert_eq!(schedule.due(later, Timestamp(timestamp)), Due::Now);
            schedule.on_record_returned(later, Timestamp(timestamp));
        }
        assert_eq!(schedule.due(later, Timestamp(6000)), Due::Held);
        assert_eq!(schedule.position(later, None), Some(Timestamp(5000)));
        schedule.resume(later);
        assert_eq!(schedule.due(later, Timestamp(6000)), Due::At(later + ms(500)), "from the last step on");
    }

    #[test]
    fn pause_shifts_the_schedule_by_its_length() {
        let start = Instant::now();
        let mut schedule = Schedule::new(Speed::Recorded, Some(ms(5000))).expect("a speed");
        schedule.on_record_returned(start, Timestamp(0));
        schedule.pause(start + ms(400));
        schedule.resume(start + ms(10_400));
        assert_eq!(schedule.due(start, Timestamp(1000)), Due::At(start + ms(11_000)));
        let due = schedule.due(start, Timestamp(100_000));
        assert_eq!(due, Due::At(start + ms(15_000)), "the silence as well");
    }

    #[test]
    fn new_speed_applies_from_the_current_position() {
        let start = Instant::now();
        let mut schedule = Schedule::new(Speed::Recorded, Some(ms(5000))).expect("a speed");
        let next = Timestamp(4000);
        schedule.on_record_returned(start, Timestamp(0));
        schedule.set_speed(start + ms(2000), Some(next), Speed::Times(4.0)).expect("a speed");
        assert_eq!(schedule.due(start, next), Due::At(start + ms(2500)));
        let due = schedule.due(start, Timestamp(1_000_000));
        assert_eq!(due, Due::At(start + ms(5000)), "the silence began before");
        schedule.set_speed(start + ms(2100), Some(next), Speed::FlatOut).expect("a speed");
        assert_eq!(schedule.due(start, next), Due::Now);
        schedule.on_record_returned(start + ms(2100), next);
        schedule.set_speed(start + ms(2100), None, Speed::Recorded).expect("a speed");
        assert_eq!(schedule.due(start, Timestamp(5000)), Due::At(start + ms(3100)));
    }

    #[test]
    fn the_position_is_never_beyond_the_record_that_waits() {
        let start = Instant::now();
        let mut schedule = test_schedule(Speed::Recorded);
        assert_eq!(schedule.position(start, None), None);
        schedule.on_record_returned(start, Timestamp(1000));
        assert_eq!(schedule.position(start + ms(10), Some(Timestamp(1500))), Some(Timestamp(1010)));
        assert_eq!(schedule.position(start + ms(700), Some(Timestamp(1500))), Some(Timestamp(1500)));
        assert_eq!(schedule.position(start + ms(700), Some(Timestamp(7))), Some(Timestamp(1000)));
    }

    #[test]
    fn no_timestamp_is_too_far_away() {
        let start = Instant::now();
        let mut schedule = Schedule::new(Speed::Recorded, Some(Duration::MAX)).expect("a speed");
        schedule.on_record_returned(start, Timestamp(i64::MIN));
        assert_eq!(schedule.due(start, Timestamp(i64::MAX)), Due::At(start + WAIT_MAX));
    }

    proptest! {
        /// Within [`LATENESS_MAX`], late deliveries do not shift later due times.
        #[test]
        fn lateness_does_not_add_up(
            steps in proptest::collection::vec((0i64..5000, 0u64..1000), 1..100), factor in 0.1f64..100.0,
        ) {
            let start = Instant::now();
            let mut schedule = test_schedule(Speed::Times(factor));
            schedule.on_record_returned(start, Timestamp(0));
            let (mut now, mut timestamp) = (start, 0);
            for (gap, late) in steps {
                timestamp += gap;
                let due = add_seconds(start, timestamp as f64 / factor / 1000.0);
                match schedule.due(now, Timestamp(timestamp)) {
                    Due::At(at) => {
                        prop_assert!(at.max(due) - at.min(due) < Duration::from_micros(1));
                        now = at + ms(late);
                    }
                    Due::Now => prop_assert!(due <= now),
                    Due::Held => prop_assert!(false, "it was not paused"),
                }
                schedule.on_record_returned(now, Timestamp(timestamp));
            }
        }

        /// For any operations, no wait exceeds `gap_max`, and only a pause holds records.
        #[test]
        fn no_wait_exceeds_the_maximum_gap(
            operations in proptest::collection::vec((0u8..6, 0u64..10_000, -5000i64..50_000), 1..200),
        ) {
            let gap = ms(700);
            let mut schedule = Schedule::new(Speed::Recorded, Some(gap)).expect("a speed");
            let mut now = Instant::now();
            let (mut timestamp, mut waits) = (0, 0);
            for (operation, wait, gap_ms) in operations {
                let next = Timestamp(timestamp + gap_ms);
                match operation {
                    0 => schedule.pause(now),
                    1 => schedule.resume(now),
                    2 => schedule.step(now, wait % 3),
                    3 => {
                        let speed = if wait % 7 == 0 { Speed::FlatOut } else { Speed::Times(wait as f64 + 0.5) };
                        prop_assert!(schedule.set_speed(now, Some(next), speed).is_ok());
                    }
                    4 => now += ms(wait),
                    _ => match schedule.due(now, next) {
                        Due::Held => prop_assert!(schedule.is_paused()),
                        due => {
                            if let Due::At(at) = due {
                                prop_assert!(at <= now + gap, "{:?} to wait", at - now);
                                now = at;
                                waits += 1;
                            }
                            schedule.on_record_returned(now, next);
                            timestamp = next.0;
                        }
                    },
                }
            }
            prop_assume!(waits > 0);
        }
    }

    #[test]
    fn a_rate_spaces_records_and_sends_no_burst_after_a_stall() {
        let mut schedule = Schedule::new(Speed::FlatOut, None).expect("valid").with_rate(Some(10.0));
        let start = Instant::now();
        schedule.on_record_returned(start, Timestamp(0));
        assert_eq!(schedule.due(start, Timestamp(0)), Due::At(start + Duration::from_millis(100)));

        let late = start + Duration::from_secs(5);
        schedule.on_record_returned(late, Timestamp(0));
        assert_eq!(schedule.due(late, Timestamp(0)), Due::At(late + Duration::from_millis(90)));
    }
}
