//! Counts floods of like events instead of writing each. A pure machine: time is an input.
//!
//! The first few of like events pass. The others are counted, and each count becomes one record when the interval ends. Events pass
//! again after an interval without any. Memory is bounded by giving up precision, never counts:
//!
//! ```text
//! like events ─ too many tallies ─► by principal and action ─ too many principals ─► by action
//! ```

use std::collections::BTreeMap;
use std::time::Duration;

use quire_engine::Time;
use quire_protocol::Timestamp;

use super::event::{Kind, Occurrences, Summary};

pub(super) const INTERVAL: Duration = Duration::from_secs(60);
/// How many like events get records of their own.
pub(super) const PASSED_MAX: u32 = 5;
/// The limit of exact tallies for each kind, and that of tallies by principal.
pub(super) const TALLIES_MAX: usize = 256;
/// The limit of one principal's exact tallies, so that its flood leaves some for other principals.
pub(super) const PRINCIPAL_TALLIES_MAX: usize = 64;

#[derive(Debug, Default)]
pub(super) struct FloodFilter {
    kinds: BTreeMap<Kind, Tallies>,
    /// The end of the interval; `None` while there are no tallies.
    deadline: Option<Time>,
}

#[derive(Debug, Default)]
struct Tallies {
    exact: BTreeMap<Summary, Tally>,
    by_principal: BTreeMap<Summary, Tally>,
    /// Bounded, because actions, protocols and results are fixed sets.
    by_action: BTreeMap<Summary, Tally>,
}

#[derive(Debug, Default)]
struct Tally {
    passed: u32,
    counted: Option<Occurrences>,
}

impl FloodFilter {
    /// Returns whether the event gets a record of its own. Otherwise it is counted.
    pub(super) fn admit(&mut self, now: Time, at: Timestamp, event: &Summary) -> bool {
        if event.kind == Kind::Change {
            return true;
        }
        self.deadline.get_or_insert(now + INTERVAL);
        let tallies = self.kinds.entry(event.kind).or_default();
        if !tallies.exact.contains_key(event) && tallies.has_room_for(event) {
            tallies.exact.insert(event.clone(), Tally::default());
        }
        match tallies.exact.get_mut(event) {
            Some(tally) if tally.passed < PASSED_MAX => {
                tally.passed += 1;
                return true;
            }
            Some(tally) => tally.count(at),
            None => tallies.coarse_tally(event).count(at),
        }
        false
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        self.deadline
    }

    /// Returns the counts of the interval, if it has ended.
    pub(super) fn advance(&mut self, now: Time) -> Vec<(Summary, Occurrences)> {
        if self.deadline.is_none_or(|deadline| now < deadline) {
            return Vec::new();
        }
        let counts = self.take_counts();
        self.deadline = (!counts.is_empty()).then(|| now + INTERVAL);
        counts
    }

    /// Returns all counts, and keeps only the tallies that had one.
    pub(super) fn take_counts(&mut self) -> Vec<(Summary, Occurrences)> {
        let mut counts = Vec::new();
        for Tallies { exact, by_principal, by_action } in self.kinds.values_mut() {
            for tallies in [exact, by_principal, by_action] {
                tallies.retain(|summary, tally| {
                    tally.counted.take().map(|counted| counts.push((summary.clone(), counted))).is_some()
                });
            }
        }
        counts
    }
}

impl Tallies {
    fn has_room_for(&self, event: &Summary) -> bool {
        let of_principal = self.exact.keys().filter(|known| known.origin.principal == event.origin.principal);
        self.exact.len() < TALLIES_MAX && of_principal.count() < PRINCIPAL_TALLIES_MAX
    }

    fn coarse_tally(&mut self, event: &Summary) -> &mut Tally {
        let mut coarse = Summary { resource: None, error: None, ..event.clone() };
        coarse.origin.address = None;
        if self.by_principal.len() < TALLIES_MAX || self.by_principal.contains_key(&coarse) {
            return self.by_principal.entry(coarse).or_default();
        }
        coarse.origin.principal = None;
        self.by_action.entry(coarse).or_default()
    }
}

impl Tally {
    fn count(&mut self, at: Timestamp) {
        self.counted = Some(match self.counted {
            Some(Occurrences { count, first, .. }) => Occurrences { count: count + 1, first, last: at },
            None => Occurrences::once(at),
        });
    }
}
