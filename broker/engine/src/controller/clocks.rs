//! Which brokers' wall clocks are wrong. Only the active controller runs this, on the clocks that brokers send with their
//! heartbeats.
//!
//! No clock is right by itself, not even the controller's own. A clock is right if more than half of the brokers' clocks, itself
//! among them, show about the same time. So one wrong clock makes no other wrong. Where no time has a majority, as with two
//! brokers that disagree, every clock is wrong: a broker that cannot know the time deletes nothing for its age.
//!
//! The clock of a broker that is silent still counts: it decides between two that are left.

use std::collections::BTreeMap;
use std::time::Duration;

use quire_protocol::{BrokerId, Timestamp};

use super::Image;
use crate::Time;

/// What is known about a broker's wall clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClockVerdict {
    /// A verdict follows within three sessions: some brokers have not sent their clocks yet, or this clock has only just differed.
    Pending,
    /// The cluster has other brokers, but none has sent its clock in the two sessions since this one did.
    Uncompared,
    /// The cluster has no other broker.
    Alone,
    /// It shows the time that most clocks do.
    Right,
    /// It does not.
    Wrong {
        /// How far it is ahead of the others (ms); less than 0 if it is behind them.
        ahead_ms: i64,
    },
}

/// The wall clocks of the cluster's brokers.
#[derive(Debug)]
pub struct Clocks {
    offset_max_ms: u64,
    session: Duration,
    /// Brokers whose clocks have not arrived by then are not waited for.
    judges_from: Time,
    brokers: BTreeMap<BrokerId, Known>,
}

/// The clock of one broker.
#[derive(Debug, Clone, Copy)]
struct Known {
    /// By how much it is ahead of this controller's clock that never jumps (ms).
    offset_ms: i64,
    /// When it first arrived.
    since: Time,
    /// From when on it counts as wrong, if it differs from the others.
    wrong_from: Option<Time>,
    /// It has not been right since its broker was last fenced, or since this controller became active.
    is_starting: bool,
}

impl Clocks {
    /// Of a controller that has become active now: within a session every live broker sends its clock.
    pub fn new(now: Time, session: Duration, offset_max: Duration) -> Clocks {
        let offset_max_ms = u64::try_from(offset_max.as_millis()).unwrap_or(u64::MAX);
        Clocks { offset_max_ms, session, judges_from: now + session, brokers: BTreeMap::new() }
    }

    /// Compares a clock that arrives now with the others.
    pub fn compare(&mut self, now: Time, image: &Image, broker: BrokerId, wall: Timestamp) -> ClockVerdict {
        let elapsed_ms = i64::try_from(now.since(Time::ZERO).as_millis()).unwrap_or(i64::MAX);
        self.brokers.retain(|id, _| image.broker(*id).is_some());
        let offset_ms = wall.0.saturating_sub(elapsed_ms);
        let known = self.brokers.entry(broker).or_insert(Known {
            offset_ms,
            since: now,
            wrong_from: None,
            is_starting: true,
        });
        known.offset_ms = offset_ms;
        known.is_starting |= !image.is_active(broker);
        let is_known = |id: BrokerId| self.brokers.contains_key(&id);
        let is_everybody = image.brokers().all(|other| !other.is_active() || is_known(other.id));
        if !is_everybody && now < self.judges_from {
            return ClockVerdict::Pending;
        }
        let verdict = self.judge(image, broker, offset_ms);
        let known = self.brokers.get_mut(&broker).expect("it was just inserted");
        // After a restart of all brokers the others are fenced, and about to send their clocks.
        if verdict == ClockVerdict::Uncompared && now < known.since + 2 * self.session {
            return ClockVerdict::Pending;
        }
        if !matches!(verdict, ClockVerdict::Wrong { .. }) {
            known.wrong_from = None;
            known.is_starting &= verdict != ClockVerdict::Right;
            return verdict;
        }
        // Where all machines slept, or the controller's did, every clock seems to jump, and the first one to arrive differs.
        let wrong_from = known.wrong_from.get_or_insert(now + self.session);
        // A broker whose clock may have been behind from its start needs the time before it appends.
        if known.is_starting && matches!(verdict, ClockVerdict::Wrong { ahead_ms: ..0 }) {
            *wrong_from = now;
        }
        if now >= *wrong_from { verdict } else { ClockVerdict::Pending }
    }

    /// A broker sends no clock: it is of an earlier version, perhaps again.
    pub fn forget(&mut self, broker: BrokerId) {
        self.brokers.remove(&broker);
    }

    fn judge(&self, image: &Image, broker: BrokerId, offset_ms: i64) -> ClockVerdict {
        if self.brokers.len() == 1 {
            // After a loss of power the first broker that is back may have a wrong clock, and the others come later.
            let is_only_broker = image.brokers().count() == 1;
            return if is_only_broker { ClockVerdict::Alone } else { ClockVerdict::Uncompared };
        }
        let offsets = self.brokers.values().map(|known| known.offset_ms);
        let agree = offsets.filter(|other| other.abs_diff(offset_ms) <= self.offset_max_ms);
        if agree.count() * 2 > self.brokers.len() {
            return ClockVerdict::Right;
        }
        ClockVerdict::Wrong { ahead_ms: offset_ms.saturating_sub(self.median_beside(broker, offset_ms)) }
    }

    /// The median of the other clocks; of two in the middle the one that is nearer to the broker's own.
    fn median_beside(&self, broker: BrokerId, offset_ms: i64) -> i64 {
        let others = self.brokers.iter().filter(|(id, _)| **id != broker);
        let mut others: Vec<i64> = others.map(|(_, known)| known.offset_ms).collect();
        others.sort_unstable();
        let middle = [others[(others.len() - 1) / 2], others[others.len() / 2]];
        middle.into_iter().min_by_key(|other| other.abs_diff(offset_ms)).expect("there are two")
    }
}
