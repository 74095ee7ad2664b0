//! Detects new replicas that make no progress in catching up with their leaders.

use std::collections::BTreeMap;
use std::time::Duration;

use quire_engine::Time;
use quire_protocol::CollectBTree;

/// Tracks how many bytes each new replica still lacks.
pub(super) struct StallTracker<K> {
    /// A replica that makes no progress for this long has stalled.
    pub(super) stall_time: Duration,
    marks: BTreeMap<K, LastProgress>,
}

#[derive(Clone, Copy)]
struct LastProgress {
    at: Time,
    lacking: u64,
    is_stalled: bool,
}

impl<K: Ord + Copy> StallTracker<K> {
    pub(super) fn new(stall_time: Duration) -> StallTracker<K> {
        StallTracker { stall_time, marks: BTreeMap::new() }
    }

    /// Records the lag of all replicas that are catching up, and returns the stalled ones.
    pub(super) fn find_stalled(&mut self, now: Time, copies: impl IntoIterator<Item = (K, u64)>) -> Vec<K> {
        let mark = |(key, lacking)| match self.marks.get(&key).filter(|mark| lacking >= mark.lacking) {
            Some(mark) if now.since(mark.at) < self.stall_time => (key, *mark),
            // Measure a stalled replica from here, so it need not first make up all the ground it lost.
            earlier => (key, LastProgress { at: now, lacking, is_stalled: earlier.is_some() }),
        };
        self.marks = copies.into_iter().map(mark).collect_map();
        self.marks.iter().filter(|(_, mark)| mark.is_stalled).map(|(key, _)| *key).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_copy_has_not_stalled_and_one_that_falls_behind_has() {
        let mut stalls = StallTracker::new(Duration::from_secs(60));
        for (second, lacking, expected) in [
            (0, 100, false),
            (70, 99, false),
            (129, 99, false),
            (130, 500, true),
            (131, 500, true),
            (132, 499, false),
        ] {
            let stalled =
                stalls.find_stalled(Time::after_origin(Duration::from_secs(second)), [((), lacking)]);
            assert_eq!(!stalled.is_empty(), expected, "at {second} s");
        }
    }
}
