//! Decides how far a broker may rely on its wall clock: for retention, for append times, and for the limits on records' timestamps.
//!
//! A wall clock can be wrong from the start, or jump. Deleting records too early loses them and keeping them
//! too long does not, so retention pauses while the clock is untrusted.
//!
//! - Brokers of a cluster compare their clocks ([`crate::controller::brokers::clocks`]). A clock is untrusted until
//!   the controller confirms it, and again after each jump.
//! - A standalone broker has nothing to compare with. After a jump, or a start long after the previous one,
//!   it waits an hour, so that an operator or NTP can correct the clock.
//!
//! Records must not get timestamps that are too old either. After a backward jump, timestamps continue from
//! the previous time while the clock is untrusted ([`TimestampFloor`]). A broker whose clock has been behind since
//! startup uses the other brokers' time once the controller reports the difference. It can be elected before
//! that report, so it appends nothing until then.
//!
//! A record must not be refused because of a wrong clock. So the limits on timestamps count from every time that
//! may be the right one ([`PossibleOffsets`]), until other brokers confirm the clock.

use std::ops::RangeInclusive;

use quire_protocol::{Timestamp, limits};

use crate::Time;
use crate::controller::brokers::clocks::ClockStatus;
use crate::mutant::{self, Mutant};

/// The minimum offset of new timestamps from the monotonic clock (ms).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TimestampFloor(pub i64);

impl TimestampFloor {
    /// No minimum: timestamps follow the wall clock.
    pub const NONE: TimestampFloor = TimestampFloor(i64::MIN);

    /// Returns the timestamp for a record written now. It follows forward jumps, as a suspend causes them.
    pub fn next_timestamp(self, now: Time, wall: Timestamp) -> Timestamp {
        wall.max(Timestamp(self.0.saturating_add(elapsed_ms(now))))
    }
}

/// The bounds of the right time's offset from the monotonic clock (ms).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PossibleOffsets {
    /// The offset of the earliest time that may be right.
    pub min_ms: i64,
    /// The offset of the latest one.
    pub max_ms: i64,
}

impl PossibleOffsets {
    /// Any time may be right.
    pub const ANY: PossibleOffsets = PossibleOffsets { min_ms: i64::MIN, max_ms: i64::MAX };

    /// Returns the times that may be right now. They include `wall`, because the clock may have jumped since the last sample.
    pub fn times(self, now: Time, wall: Timestamp) -> RangeInclusive<Timestamp> {
        let at = |offset_ms: i64| Timestamp(offset_ms.saturating_add(elapsed_ms(now)));
        at(self.min_ms).min(wall)..=at(self.max_ms).max(wall)
    }

    fn only(offset_ms: i64) -> PossibleOffsets {
        PossibleOffsets { min_ms: offset_ms, max_ms: offset_ms }
    }

    fn including(self, offset_ms: i64) -> PossibleOffsets {
        PossibleOffsets { min_ms: self.min_ms.min(offset_ms), max_ms: self.max_ms.max(offset_ms) }
    }
}

/// Tracks whether a broker's wall clock can be trusted.
#[derive(Debug)]
pub struct WallClock {
    verdict: ClockStatus,
    /// The offset from the monotonic clock at the last sample (ms); `None` before the first.
    ahead_ms: Option<i64>,
    /// That offset when the clock was last trusted; the largest offset so far if it never was.
    trusted_ahead_ms: Option<i64>,
    was_trusted: bool,
    /// When a jump was detected, unless a later verdict confirmed the clock.
    jumped_at: Option<Time>,
    /// Whether appends wait for the controller's first comparison of this clock with the other brokers'.
    awaits_verdict: bool,
    /// The offsets of all samples since other brokers last confirmed the clock. Waiting does not show which side of a jump is right.
    unconfirmed: Option<PossibleOffsets>,
    /// The offset that a time of the last run would have had at this start, if it was far from the clock's. A confirmation removes it.
    last_run_ahead_ms: Option<i64>,
    /// When a record was last refused for its timestamp, and how far that was ahead of the clock (ms).
    refused: Option<(Time, i64)>,
}

impl WallClock {
    /// Creates the state before the first sample.
    pub fn new(verdict: ClockStatus) -> WallClock {
        WallClock {
            verdict,
            ahead_ms: None,
            trusted_ahead_ms: None,
            was_trusted: false,
            jumped_at: None,
            awaits_verdict: verdict == ClockStatus::Pending,
            unconfirmed: None,
            last_run_ahead_ms: None,
            refused: None,
        }
    }

    /// Samples the wall clock. Returns by how much it has jumped since the last sample (ms), if it has.
    pub fn detect_jump(&mut self, now: Time, wall: Timestamp) -> Option<i64> {
        let ahead_ms = wall.0.saturating_sub(elapsed_ms(now));
        self.unconfirmed =
            Some(self.unconfirmed.unwrap_or(PossibleOffsets::only(ahead_ms)).including(ahead_ms));
        let before = self.ahead_ms.replace(ahead_ms)?;
        if self.is_trusted(now) {
            (self.trusted_ahead_ms, self.was_trusted) = (Some(before), true);
        } else if !self.was_trusted {
            // No reading was ever trusted, so any could be right. The one furthest ahead is kept, so that no record expires early.
            self.trusted_ahead_ms = self.trusted_ahead_ms.max(Some(before));
        }
        let jump = ahead_ms.saturating_sub(before);
        if jump.unsigned_abs() <= limits::CLOCK_JUMP_MIN.as_millis() as u64 {
            return None;
        }
        self.jumped_at = Some(now);
        // The jump may have corrected the clock.
        self.refused = None;
        Some(jump)
    }

    /// Compares the clock with a time from before this start, and returns whether the gap counts as a jump. A
    /// broker that was stopped for days looks the same as a clock that is days ahead.
    pub fn check_against_last_run(&mut self, now: Time, wall: Timestamp, earlier: Timestamp) -> bool {
        let since_ms = wall.0.saturating_sub(earlier.0);
        let is_behind = since_ms < -(limits::CLOCK_JUMP_MIN.as_millis() as i64);
        let is_doubtful = is_behind || since_ms > limits::CLOCK_RESTART_GAP_MAX.as_millis() as i64;
        if is_doubtful {
            self.jumped_at = Some(now);
            self.last_run_ahead_ms = Some(earlier.0.saturating_sub(elapsed_ms(now)));
        }
        is_doubtful
    }

    /// Applies the controller's verdict on the sample taken at `looked_at`.
    pub fn on_clock_status(&mut self, looked_at: Time, verdict: ClockStatus) {
        if matches!(verdict, ClockStatus::Pending | ClockStatus::Uncompared) {
            // With no other clock to compare, waiting would not help.
            self.awaits_verdict &= verdict == ClockStatus::Pending;
            return;
        }
        self.verdict = verdict;
        // The reported difference is useless if the clock has jumped since.
        let is_current = self.jumped_at.is_none_or(|jumped_at| jumped_at <= looked_at);
        self.awaits_verdict &= matches!(verdict, ClockStatus::Wrong { .. }) && !is_current;
        if verdict == ClockStatus::Right && is_current {
            self.jumped_at = None;
            self.unconfirmed = self.ahead_ms.map(PossibleOffsets::only);
            self.last_run_ahead_ms = None;
        }
        if let ClockStatus::Wrong { ahead_ms: wrong_ms } = verdict
            && !self.was_trusted
            && is_current
        {
            let of_others_ms = self.ahead_ms.map(|ahead_ms| ahead_ms.saturating_sub(wrong_ms));
            self.trusted_ahead_ms = self.trusted_ahead_ms.max(of_others_ms);
        }
    }

    /// Returns the minimum offset for new timestamps: that of the wall clock when it was last trusted, or
    /// else its largest since startup.
    pub fn timestamp_floor(&self, now: Time) -> TimestampFloor {
        let is_needed = !self.is_trusted(now) && !mutant::is_on(Mutant::StampedAfterJump);
        TimestampFloor(self.trusted_ahead_ms.filter(|_| is_needed).unwrap_or(TimestampFloor::NONE.0))
    }

    /// Returns the bounds of the right time. A clock that differs from the other brokers', or is not compared with them yet, gives none.
    pub fn possible_offsets(&self, now: Time) -> PossibleOffsets {
        let (ClockStatus::Alone | ClockStatus::Right, Some(sampled)) = (self.verdict, self.unconfirmed)
        else {
            return PossibleOffsets::ANY;
        };

        match self.last_run_ahead_ms {
            // The clock is still behind the last run, and the length of the stop is unknown.
            Some(last_run_ms) if self.ahead_ms < Some(last_run_ms) => {
                PossibleOffsets { max_ms: i64::MAX, ..sampled }
            }
            // A long stop is ordinary, so that doubt ends with the wait for retention.
            Some(last_run_ms) if !self.is_trusted(now) => sampled.including(last_run_ms),
            _ => sampled,
        }
    }

    /// Notes that a record was refused for a timestamp that is `ahead_ms` ahead of this clock. Either clock may be the wrong one.
    pub fn on_refused_timestamp(&mut self, now: Time, ahead_ms: i64) {
        self.refused = Some((now, ahead_ms));
    }

    /// Returns how far the last refused timestamp was ahead of this clock (ms), if the refusal is recent.
    pub fn refused_ahead_ms(&self, now: Time) -> Option<i64> {
        let (refused_at, ahead_ms) = self.refused?;
        (now < refused_at + limits::TIMESTAMP_REFUSAL_REPORT_TIME).then_some(ahead_ms)
    }

    /// Whether appends wait for the first verdict. A clock that is behind would give records old timestamps,
    /// and retention would delete them early.
    pub fn awaits_first_check(&self) -> bool {
        self.awaits_verdict && !mutant::is_on(Mutant::VerdictBeforeAppend)
    }

    /// Returns the controller's last result of comparing this clock with the other brokers' clocks.
    pub fn status(&self) -> ClockStatus {
        self.verdict
    }

    /// Whether time-based retention may use this clock.
    pub fn is_trusted(&self, now: Time) -> bool {
        match self.verdict {
            ClockStatus::Pending | ClockStatus::Uncompared | ClockStatus::Wrong { .. } => false,
            ClockStatus::Right => self.jumped_at.is_none(),
            ClockStatus::Alone => {
                self.jumped_at.is_none_or(|at| now.since(at) >= limits::CLOCK_JUMP_SETTLE_TIME)
            }
        }
    }
}

fn elapsed_ms(now: Time) -> i64 {
    i64::try_from(now.since(Time::ZERO).as_millis()).unwrap_or(i64::MAX)
}
