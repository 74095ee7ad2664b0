//! Decides whether another cluster with this cluster's id is running, as after a start from copied data directories.
//!
//! Each active controller renews an object in the cluster's folder, and reads those of others. An object that keeps changing belongs to
//! a running controller. One that does not was left by an earlier controller of this cluster. No clocks are compared.

use std::collections::BTreeMap;
use std::time::Duration;

use quire_protocol::archive::Renewal;

use crate::Time;

/// The time between renewals doubles from this, so that two clusters that start together notice each other at once.
const INTERVAL_MIN: Duration = Duration::from_secs(2);
/// The limit while the folder has another controller's object.
const INTERVAL_WATCHING: Duration = Duration::from_secs(15);
const INTERVAL_MAX: Duration = Duration::from_secs(300);
/// A renewal may be this late, besides one missed interval.
const LATENESS_MAX: Duration = Duration::from_secs(10);
/// The last renewal of a deposed controller can arrive late, so one change proves nothing.
const CHANGES_MIN: u32 = 2;

/// The state of one term of the active controller.
#[derive(Debug, Default)]
pub struct PresenceWatch {
    interval: Duration,
    others: BTreeMap<String, OtherController>,
}

#[derive(Debug)]
struct OtherController {
    renewal: Renewal,
    changed_at: Time,
    changes: u32,
}

impl PresenceWatch {
    /// Begins a round, and returns the longest time until the next one.
    pub fn begin_round(&mut self) -> Duration {
        let longest = if self.others.is_empty() { INTERVAL_MAX } else { INTERVAL_WATCHING };
        self.interval = (2 * self.interval).clamp(INTERVAL_MIN, longest);
        self.interval
    }

    /// Returns the pause before the next round.
    pub fn pause(&self) -> Duration {
        self.interval.max(INTERVAL_MIN)
    }

    /// Applies the other controllers' objects. Returns the names of those that have expired, and must be removed.
    pub fn on_listed(&mut self, now: Time, listed: Vec<(String, Renewal)>) -> Vec<String> {
        let mut known = std::mem::take(&mut self.others);
        for (name, renewal) in listed {
            let other = match known.remove(&name) {
                Some(other) if other.renewal == renewal => other,
                Some(other) => OtherController { renewal, changed_at: now, changes: other.changes + 1 },
                None => {
                    self.interval = Duration::ZERO;
                    OtherController { renewal, changed_at: now, changes: 0 }
                }
            };
            self.others.insert(name, other);
        }
        let has_expired = |other: &OtherController| {
            now.since(other.changed_at) > 2 * other.renewal.interval.min(INTERVAL_MAX) + LATENESS_MAX
        };
        self.others.iter().filter(|(_, other)| has_expired(other)).map(|(name, _)| name.clone()).collect()
    }

    /// Notes that the bucket has failed. The others may not have reached it either, so their time starts again.
    pub fn on_failure(&mut self, now: Time) {
        self.interval = self.interval.min(INTERVAL_WATCHING);
        self.others.values_mut().for_each(|other| other.changed_at = now);
    }

    /// Returns the last renewals of the other controllers that are running.
    pub fn rivals(&self) -> impl Iterator<Item = Renewal> {
        self.others.values().filter(|other| other.changes >= CHANGES_MIN).map(|other| other.renewal)
    }
}

#[cfg(test)]
mod tests {
    use quire_protocol::Timestamp;

    use super::*;

    /// Runs rounds, each with its second and the time in the other controller's object. Returns whether that controller counts as
    /// running, and whether its object has expired.
    fn run<const N: usize>(rounds: [(u64, i64); N]) -> [(bool, bool); N] {
        let mut watch = PresenceWatch::default();
        rounds.map(|(second, at)| {
            let renewal = Renewal { at: Timestamp(at), interval: Duration::from_secs(20), is_writing: true };
            let now = Time::ZERO + Duration::from_secs(second);
            let expired = watch.on_listed(now, vec![("other".to_owned(), renewal)]);
            (watch.rivals().next().is_some(), !expired.is_empty())
        })
    }

    #[test]
    fn an_object_that_keeps_changing_belongs_to_a_running_cluster() {
        let rounds = run([(0, 1), (2, 2), (6, 3), (56, 3), (57, 3)]);
        assert_eq!(rounds, [(false, false), (false, false), (true, false), (true, false), (true, true)]);
    }

    #[test]
    fn an_earlier_controller_is_no_rival_even_if_its_last_renewal_is_late() {
        assert_eq!(run([(0, 1), (2, 2), (52, 2), (53, 2)]).map(|it| it.0), [false; 4]);
    }

    #[test]
    fn rounds_slow_down_until_another_object_appears() {
        let mut watch = PresenceWatch::default();
        let seconds = |watch: &mut PresenceWatch| [(); 9].map(|()| watch.begin_round().as_secs());
        assert_eq!(seconds(&mut watch), [2, 4, 8, 16, 32, 64, 128, 256, 300]);
        watch.on_listed(Time::ZERO, vec![("other".to_owned(), Renewal::default())]);
        assert_eq!(watch.pause(), INTERVAL_MIN);
        assert_eq!(seconds(&mut watch), [2, 4, 8, 15, 15, 15, 15, 15, 15]);
    }
}
