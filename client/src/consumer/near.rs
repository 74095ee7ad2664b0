//! Rack-aware fetching: chooses between the leader and an in-sync replica in the consumer's rack.
//!
//! A follower's error is never final: the consumer falls back to the leader, with exponential backoff.

use std::time::{Duration, Instant};

use quire_protocol::backoff::ExponentialBackoff;
use quire_protocol::{BrokerId, PartitionIndex};

use crate::metadata::Racks;

/// How often the choice is checked. An isolated replica can stall its reader for this long.
pub(super) const RESELECT_INTERVAL: Duration = Duration::from_secs(5);
pub(super) const FOLLOWER_OPEN_TIMEOUT: Duration = Duration::from_secs(2);
const BACKOFF: ExponentialBackoff =
    ExponentialBackoff { first: Duration::from_secs(5), longest: Duration::from_secs(60) };

#[derive(Debug)]
pub(super) struct ReplicaSelector {
    rack: String,
    backoff: Duration,
    backoff_until: Option<Instant>,
}

#[derive(Debug)]
pub(super) struct Replicas<'a> {
    pub partition: PartitionIndex,
    pub leader: Option<BrokerId>,
    pub in_sync: &'a [BrokerId],
    pub racks: &'a Racks,
}

impl ReplicaSelector {
    pub(super) fn new(rack: String) -> ReplicaSelector {
        ReplicaSelector { rack, backoff: BACKOFF.first, backoff_until: None }
    }

    /// Returns the follower in the rack to fetch from; `None` means the leader.
    pub(super) fn choose(&self, now: Instant, replicas: &Replicas<'_>) -> Option<BrokerId> {
        if self.backoff_until.is_some_and(|until| now < until) {
            return None;
        }
        let is_near = |id: &BrokerId| replicas.racks.get(id).is_some_and(|rack| *rack == self.rack);
        if replicas.leader.is_some_and(|leader| is_near(&leader)) {
            return None;
        }
        let near: Vec<_> = replicas.in_sync.iter().copied().filter(is_near).collect();
        // Spread the partitions over the in-sync replicas in the consumer's rack.
        near.get(replicas.partition.0 as usize % near.len().max(1)).copied()
    }

    /// Backs off from the follower after a failure.
    pub(super) fn failed(&mut self, now: Instant) {
        self.backoff_until = Some(now + self.backoff);
        self.backoff = BACKOFF.after(self.backoff);
    }

    /// Resets the backoff if the follower served for long enough.
    pub(super) fn reset_backoff_if_stable(&mut self, time: Duration) {
        if time >= BACKOFF.first {
            self.backoff = BACKOFF.first;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BROKER_1: BrokerId = BrokerId(1);
    const BROKER_2: BrokerId = BrokerId(2);
    const BROKER_3: BrokerId = BrokerId(3);

    fn choose(
        near: &ReplicaSelector,
        now: Instant,
        leader: BrokerId,
        in_sync: &[BrokerId],
        at: u32,
    ) -> Option<BrokerId> {
        let racks = [(BROKER_1, "a"), (BROKER_2, "b"), (BROKER_3, "b")];
        let racks = racks.map(|(id, rack)| (id, rack.to_owned())).into();
        let partition = PartitionIndex(at);
        near.choose(now, &Replicas { partition, leader: Some(leader), in_sync, racks: &racks })
    }

    #[test]
    fn only_in_sync_followers_in_the_rack_are_chosen() {
        let near = ReplicaSelector::new("b".into());
        let now = Instant::now();
        assert_eq!(choose(&near, now, BROKER_1, &[BROKER_1, BROKER_2], 0), Some(BROKER_2));
        assert_eq!(choose(&near, now, BROKER_1, &[BROKER_1], 0), None, "none is in sync there");
        let all = [BROKER_1, BROKER_2, BROKER_3];
        assert_eq!(choose(&near, now, BROKER_3, &all, 0), None, "the leader is in the rack");
        let elsewhere = ReplicaSelector::new("c".into());
        assert_eq!(choose(&elsewhere, now, BROKER_1, &[BROKER_1, BROKER_2], 0), None, "no broker is there");
        let shared: Vec<_> = (0..4).map(|at| choose(&near, now, BROKER_1, &all, at)).collect();
        assert_eq!(shared, [Some(BROKER_2), Some(BROKER_3), Some(BROKER_2), Some(BROKER_3)]);
    }

    #[test]
    fn failed_follower_backs_off_exponentially() {
        let mut near = ReplicaSelector::new("b".into());
        let now = Instant::now();
        let chosen = |near: &ReplicaSelector, after: Duration| {
            choose(near, now + after, BROKER_1, &[BROKER_1, BROKER_2], 0)
        };
        near.failed(now);
        assert_eq!(chosen(&near, BACKOFF.first - Duration::from_millis(1)), None);
        assert_eq!(chosen(&near, BACKOFF.first), Some(BROKER_2));
        near.failed(now);
        assert_eq!(chosen(&near, BACKOFF.first), None);
        assert_eq!(chosen(&near, BACKOFF.first * 2), Some(BROKER_2));
        for _ in 0..10 {
            near.failed(now);
        }
        assert_eq!(chosen(&near, BACKOFF.longest), Some(BROKER_2), "it is tried again some time");
        near.reset_backoff_if_stable(BACKOFF.first);
        near.failed(now);
        assert_eq!(chosen(&near, BACKOFF.first), Some(BROKER_2));
    }
}
