//! Whether a broker may delete records by its own wall clock.
//!
//! A wall clock can be wrong from the start, or jump. Records that are deleted because of that are lost, and records that are
//! kept too long are not: so nothing is deleted for its age while the clock is in doubt.
//!
//! - Brokers of a cluster compare their clocks ([`crate::controller::clocks`]). A clock is in doubt until the controller says that
//!   it is right, and again after each jump.
//! - A standalone broker has no other clock to compare with. After a jump, and after a start long after the last one, it waits for
//!   an hour, so that people or NTP can set the clock first.
//!
//! Nor is anything stamped older than it is: while a clock that jumped back is in doubt, time goes on from where it was
//! ([`Lead`]). A broker whose clock has been behind since its start stamps by the time of the others, as soon as the controller
//! reports the difference. It can be elected before that report arrives, so it appends nothing until then.

use quire_protocol::{Timestamp, limits};

use crate::Time;
use crate::controller::clocks::ClockVerdict;
use crate::mutant::{self, Mutant};

/// How far (ms) the time for what is written now is at least ahead of the clock that never jumps.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Lead(pub i64);

impl Lead {
    /// The wall clock alone decides.
    pub const NONE: Lead = Lead(i64::MIN);

    /// The time for what is written now. A wall clock that jumped ahead is believed: it may be right, as after a machine slept.
    pub fn stamp(self, now: Time, wall: Timestamp) -> Timestamp {
        wall.max(Timestamp(self.0.saturating_add(elapsed_ms(now))))
    }
}

/// What a broker knows about its own wall clock.
#[derive(Debug)]
pub struct WallClock {
    verdict: ClockVerdict,
    /// How far it was ahead of the clock that never jumps (ms) at the last look; `None` before the first.
    ahead_ms: Option<i64>,
    /// How far it was ahead (ms) when it was last trusted; the furthest that it was ahead if it never was.
    trusted_ahead_ms: Option<i64>,
    was_trusted: bool,
    /// When a jump was noticed, if no verdict since then says that the clock is right.
    jumped_at: Option<Time>,
    /// Whether records wait for the first verdict.
    awaits_verdict: bool,
}

impl WallClock {
    /// A clock that was not looked at yet.
    pub fn new(verdict: ClockVerdict) -> WallClock {
        WallClock {
            verdict,
            ahead_ms: None,
            trusted_ahead_ms: None,
            was_trusted: false,
            jumped_at: None,
            awaits_verdict: verdict == ClockVerdict::Pending,
        }
    }

    /// Compares both clocks; by how much (ms) the wall clock has jumped since the last look, if it has.
    pub fn look(&mut self, now: Time, wall: Timestamp) -> Option<i64> {
        let ahead_ms = wall.0.saturating_sub(elapsed_ms(now));
        let before = self.ahead_ms.replace(ahead_ms)?;
        if self.is_trusted(now) {
            (self.trusted_ahead_ms, self.was_trusted) = (Some(before), true);
        } else if !self.was_trusted {
            // Which of the times that it showed is right, nobody knows: by the latest of them nothing is old too early.
            self.trusted_ahead_ms = self.trusted_ahead_ms.max(Some(before));
        }
        let jump = ahead_ms.saturating_sub(before);
        if jump.unsigned_abs() <= limits::CLOCK_JUMP_MIN.as_millis() as u64 {
            return None;
        }
        self.jumped_at = Some(now);
        Some(jump)
    }

    /// Compares the clock with what it showed at an earlier start; whether it is in doubt, as after a jump. A broker that was
    /// stopped for days looks the same as a clock that is days ahead.
    pub fn remember(&mut self, now: Time, wall: Timestamp, earlier: Timestamp) -> bool {
        let since_ms = wall.0.saturating_sub(earlier.0);
        let is_behind = since_ms < -(limits::CLOCK_JUMP_MIN.as_millis() as i64);
        let is_doubtful = is_behind || since_ms > limits::CLOCK_UNSEEN_MAX.as_millis() as i64;
        self.jumped_at = if is_doubtful { Some(now) } else { self.jumped_at };
        is_doubtful
    }

    /// Takes the controller's verdict on the time that this clock showed at a moment.
    pub fn judged(&mut self, looked_at: Time, verdict: ClockVerdict) {
        if matches!(verdict, ClockVerdict::Pending | ClockVerdict::Uncompared) {
            // Without another clock no better time will be known.
            self.awaits_verdict &= verdict == ClockVerdict::Pending;
            return;
        }
        self.verdict = verdict;
        // The difference to the others is of no use if the clock has jumped since.
        let is_current = self.jumped_at.is_none_or(|jumped_at| jumped_at <= looked_at);
        self.awaits_verdict &= matches!(verdict, ClockVerdict::Wrong { .. }) && !is_current;
        if verdict == ClockVerdict::Right {
            self.jumped_at.take_if(|jumped_at| *jumped_at <= looked_at);
        }
        if let ClockVerdict::Wrong { ahead_ms: wrong_ms } = verdict
            && !self.was_trusted
            && is_current
        {
            let of_others_ms = self.ahead_ms.map(|ahead_ms| ahead_ms.saturating_sub(wrong_ms));
            self.trusted_ahead_ms = self.trusted_ahead_ms.max(of_others_ms);
        }
    }

    /// What is stamped now is at least this far ahead of the clock that never jumps: as far as the wall clock was when it was last
    /// trusted, or at its latest since the start.
    pub fn lead(&self, now: Time) -> Lead {
        let is_needed = !self.is_trusted(now) && !mutant::is_on(Mutant::StampedAfterJump);
        Lead(self.trusted_ahead_ms.filter(|_| is_needed).unwrap_or(Lead::NONE.0))
    }

    /// Whether records wait for the first verdict. By a clock that is behind they would be stamped as old, and deleted early.
    pub fn awaits_verdict(&self) -> bool {
        self.awaits_verdict && !mutant::is_on(Mutant::VerdictBeforeAppend)
    }

    /// The last verdict.
    pub fn verdict(&self) -> ClockVerdict {
        self.verdict
    }

    /// Whether records that are old by this clock may be deleted.
    pub fn is_trusted(&self, now: Time) -> bool {
        match self.verdict {
            ClockVerdict::Pending | ClockVerdict::Uncompared | ClockVerdict::Wrong { .. } => false,
            ClockVerdict::Right => self.jumped_at.is_none(),
            ClockVerdict::Alone => self.jumped_at.is_none_or(|at| now.since(at) >= limits::CLOCK_JUMP_REST),
        }
    }
}

fn elapsed_ms(now: Time) -> i64 {
    i64::try_from(now.since(Time::ZERO).as_millis()).unwrap_or(i64::MAX)
}
