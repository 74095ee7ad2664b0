//! Finds copies of replicas that do not get closer to their leaders.

use std::collections::BTreeMap;
use std::time::Duration;

use quire_engine::Time;

/// Follows copies, each by the bytes that it lacks.
pub(super) struct Stalls<K> {
    /// A copy that gains nothing in this time has stalled.
    pub(super) patience: Duration,
    marks: BTreeMap<K, Mark>,
}

#[derive(Clone, Copy)]
struct Mark {
    at: Time,
    lacking: u64,
    is_stalled: bool,
}

impl<K: Ord + Copy> Stalls<K> {
    pub(super) fn new(patience: Duration) -> Stalls<K> {
        Stalls { patience, marks: BTreeMap::new() }
    }

    /// Takes all copies under way, and returns those that have stalled.
    pub(super) fn observe(&mut self, now: Time, copies: impl IntoIterator<Item = (K, u64)>) -> Vec<K> {
        let mark = |(key, lacking)| match self.marks.get(&key).filter(|mark| lacking >= mark.lacking) {
            Some(mark) if now.since(mark.at) < self.patience => (key, *mark),
            // A stalled copy is measured from here, so that it need not make up all that it has lost.
            earlier => (key, Mark { at: now, lacking, is_stalled: earlier.is_some() }),
        };
        self.marks = copies.into_iter().map(mark).collect();
        self.marks.iter().filter(|(_, mark)| mark.is_stalled).map(|(key, _)| *key).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_copy_has_not_stalled_and_one_that_falls_behind_has() {
        let mut stalls = Stalls::new(Duration::from_secs(60));
        for (second, lacking, expected) in [
            (0, 100, false),
            (70, 99, false),
            (129, 99, false),
            (130, 500, true),
            (131, 500, true),
            (132, 499, false),
        ] {
            let stalled = stalls.observe(Time::after_origin(Duration::from_secs(second)), [((), lacking)]);
            assert_eq!(!stalled.is_empty(), expected, "at {second} s");
        }
    }
}
