//! Detects wrong wall clocks. The active controller compares the times that brokers send in their heartbeats.
//!
//! No single clock is the reference, not even the controller's. A clock is right if a majority of the clocks,
//! itself included, show about the same time, so one wrong clock affects no other. Without a majority (two
//! brokers that disagree) every clock is wrong, and time-based retention pauses.
//!
//! The last clock of an unreachable broker still counts: it breaks the tie between two remaining brokers.

use std::collections::BTreeMap;
use std::time::Duration;

use quire_protocol::{BrokerId, Timestamp};

use crate::Time;
use crate::controller::Image;

/// The result of comparing a broker's wall clock with the others.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClockStatus {
    /// A verdict follows within three session timeouts: some brokers have not sent their clocks yet, or this
    /// clock has only just diverged.
    Pending,
    /// The cluster has other brokers, but none has sent its clock within two session timeouts of this one.
    Uncompared,
    /// The cluster has no other broker.
    Alone,
    /// The clock agrees with the majority.
    Right,
    /// The clock disagrees with the majority.
    Wrong {
        /// How far it is ahead of the others (ms); negative if it is behind.
        ahead_ms: i64,
    },
}

/// The wall clocks of the cluster's brokers.
#[derive(Debug)]
pub struct Clocks {
    offset_max_ms: u64,
    session: Duration,
    /// After this time, verdicts no longer wait for missing clocks.
    wait_until: Time,
    brokers: BTreeMap<BrokerId, BrokerClock>,
}

#[derive(Debug, Clone, Copy)]
struct BrokerClock {
    /// The offset from this controller's monotonic clock (ms).
    offset_ms: i64,
    /// When the first sample of this broker's clock arrived.
    since: Time,
    /// When the clock starts to count as wrong, if it keeps differing from the others.
    wrong_from: Option<Time>,
    /// The clock has not been right since its broker was last fenced, or since this controller became active.
    is_starting: bool,
}

impl Clocks {
    /// Creates a newly active controller's state. Every live broker sends its clock within one `session`.
    pub fn new(now: Time, session: Duration, offset_max: Duration) -> Clocks {
        let offset_max_ms = u64::try_from(offset_max.as_millis()).unwrap_or(u64::MAX);
        Clocks { offset_max_ms, session, wait_until: now + session, brokers: BTreeMap::new() }
    }

    /// Records a broker's wall clock, and compares it with the others.
    pub fn check_skew(&mut self, now: Time, image: &Image, broker: BrokerId, wall: Timestamp) -> ClockStatus {
        let elapsed_ms = i64::try_from(now.since(Time::ZERO).as_millis()).unwrap_or(i64::MAX);
        self.brokers.retain(|id, _| image.broker(*id).is_some());
        let offset_ms = wall.0.saturating_sub(elapsed_ms);
        let known = self.brokers.entry(broker).or_insert(BrokerClock {
            offset_ms,
            since: now,
            wrong_from: None,
            is_starting: true,
        });
        known.offset_ms = offset_ms;
        known.is_starting |= !image.is_active(broker);
        let is_known = |id: BrokerId| self.brokers.contains_key(&id);
        let has_all_clocks = image.brokers().all(|other| !other.is_active() || is_known(other.id));
        if !has_all_clocks && now < self.wait_until {
            return ClockStatus::Pending;
        }
        let verdict = self.classify_offset(image, broker, offset_ms);
        let known = self.brokers.get_mut(&broker).expect("it was just inserted");
        // After a restart of all brokers the others are fenced, and about to send their clocks.
        if verdict == ClockStatus::Uncompared && now < known.since + 2 * self.session {
            return ClockStatus::Pending;
        }
        if !matches!(verdict, ClockStatus::Wrong { .. }) {
            known.wrong_from = None;
            known.is_starting &= verdict != ClockStatus::Right;
            return verdict;
        }
        // A suspend makes all clocks seem to jump, and the first to report differs from the rest. The others get a session to report.
        let wrong_from = known.wrong_from.get_or_insert(now + self.session);
        // A broker whose clock has been behind since startup needs the correct time before it appends.
        if known.is_starting && matches!(verdict, ClockStatus::Wrong { ahead_ms: ..0 }) {
            *wrong_from = now;
        }
        if now >= *wrong_from { verdict } else { ClockStatus::Pending }
    }

    fn classify_offset(&self, image: &Image, broker: BrokerId, offset_ms: i64) -> ClockStatus {
        if self.brokers.len() == 1 {
            // After a power loss the first broker back may have a wrong clock, and the others start later.
            let is_only_broker = image.brokers().count() == 1;
            return if is_only_broker { ClockStatus::Alone } else { ClockStatus::Uncompared };
        }
        let offsets = self.brokers.values().map(|known| known.offset_ms);
        let agree = offsets.filter(|other| other.abs_diff(offset_ms) <= self.offset_max_ms);
        if agree.count() * 2 > self.brokers.len() {
            return ClockStatus::Right;
        }
        ClockStatus::Wrong { ahead_ms: offset_ms.saturating_sub(self.median_of_others(broker, offset_ms)) }
    }

    /// Returns the median of the other clocks; of two middle values, the one closer to the broker's.
    fn median_of_others(&self, broker: BrokerId, offset_ms: i64) -> i64 {
        let others = self.brokers.iter().filter(|(id, _)| **id != broker);
        let mut others: Vec<i64> = others.map(|(_, known)| known.offset_ms).collect();
        others.sort_unstable();
        let middle = [others[(others.len() - 1) / 2], others[others.len() / 2]];
        middle.into_iter().min_by_key(|other| other.abs_diff(offset_ms)).expect("there are two")
    }
}
