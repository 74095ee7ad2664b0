//! Decides when small batches wait for the commit that is under way, so that they share the next one.
//!
//! A round of replicated writes costs each replica a message and a sync, whatever its size. Waiting costs a batch up to one round trip.
//! So batches wait only while commits take more than twice their shortest time, which means that queues delay them and not the distance.
//!
//! Partitions with the same in-sync replicas share their messages and syncs, so they wait for the same commit. No partition waits for a
//! broker that is not one of its replicas.

use std::hash::BuildHasher;
use std::time::Duration;

use quire_engine::Time;
use quire_engine::replication::Leader;
use quire_protocol::topic_config::Sync;
use quire_protocol::{Offset, TopicPartition, limits};
use rustc_hash::{FxBuildHasher, FxHashMap};

/// So many bytes are worth a write of their own. A full batch of Java's producer exceeds them.
const BYTES_MAX: usize = 8 * 1024;
/// A native producer can still send while so many of its batches wait.
const BATCHES_MAX: usize = limits::PRODUCE_WINDOW_BATCHES as usize / 2;
/// A write that is not committed after this time is no longer timed, because its partition may have lost its leader.
const TIMING_MAX: Duration = Duration::from_secs(1);

/// Identifies the partitions that commit together. Two groups with the same hash would only share their waits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct CommitGroup(u64);

impl CommitGroup {
    /// Returns `None` if the leader is the only in-sync replica.
    pub(crate) fn of(leader: &Leader) -> Option<CommitGroup> {
        let is_synced = leader.sync() == Sync::Always;
        (leader.in_sync_ids().len() > 1)
            .then(|| CommitGroup(FxBuildHasher.hash_one((leader.in_sync_ids(), is_synced))))
    }
}

/// Times the commits of a shard's leaders, one at a time in each group.
#[derive(Debug, Default)]
pub(crate) struct Lingers {
    groups: FxHashMap<CommitGroup, Linger>,
}

#[derive(Debug, Default)]
struct Linger {
    timed: Option<TimedWrite>,
    shortest: Option<Duration>,
    is_congested: bool,
    /// The partitions that wait for the timed write, and when they stop waiting.
    waiting: Option<(Vec<TopicPartition>, Time)>,
}

#[derive(Debug, Clone, Copy)]
struct TimedWrite {
    partition: TopicPartition,
    /// The log end after the write.
    end: Offset,
    at: Time,
    /// Whether the round of the write has ended. The writes of one round do not wait for each other.
    is_sent: bool,
}

impl Lingers {
    pub(crate) fn on_appended(
        &mut self,
        now: Time,
        group: CommitGroup,
        partition: TopicPartition,
        end: Offset,
    ) {
        let linger = self.groups.entry(group).or_default();
        if linger.timed.is_none_or(|timed| now.since(timed.at) > TIMING_MAX) {
            linger.timed = Some(TimedWrite { partition, end, at: now, is_sent: false });
        }
    }

    /// Returns the partitions whose awaited commit has come, or whose time is up. Call it in each round, before the appends.
    /// `high_watermark` returns `None` for a partition that has left the group. Its commit would show the time of other replicas.
    pub(crate) fn release(
        &mut self,
        now: Time,
        high_watermark: impl Fn(TopicPartition, CommitGroup) -> Option<Offset>,
    ) -> Vec<TopicPartition> {
        let mut released = Vec::new();
        for (group, linger) in &mut self.groups {
            let Some(timed) = &mut linger.timed else { continue };
            timed.is_sent = true;
            let timed = *timed;
            match high_watermark(timed.partition, *group) {
                Some(committed) if committed >= timed.end => linger.on_committed(now.since(timed.at)),
                Some(_) => {}
                None => linger.timed = None,
            }
            let has_ended = linger.timed.is_none();
            if let Some((partitions, _)) = linger.waiting.take_if(|(_, until)| has_ended || *until <= now) {
                released.extend(partitions);
            }
        }
        released
    }

    /// Returns whether a partition's batches of these sizes must wait. If so, [`Lingers::release`] will return the partition.
    pub(crate) fn hold(
        &mut self,
        now: Time,
        group: CommitGroup,
        partition: TopicPartition,
        wait_max: Duration,
        sizes: impl ExactSizeIterator<Item = usize>,
    ) -> bool {
        let Some(linger) = self.groups.get_mut(&group).filter(|linger| linger.is_congested) else {
            return false;
        };
        let Some(timed) = linger.timed.filter(|timed| timed.is_sent && now < timed.at + wait_max) else {
            return false;
        };
        if !(1..BATCHES_MAX).contains(&sizes.len()) || sizes.sum::<usize>() >= BYTES_MAX {
            return false;
        }
        linger.waiting.get_or_insert_with(|| (Vec::new(), timed.at + wait_max)).0.push(partition);
        true
    }

    pub(crate) fn deadline(&self) -> Option<Time> {
        self.groups.values().filter_map(|linger| Some(linger.waiting.as_ref()?.1)).min()
    }
}

impl Linger {
    fn on_committed(&mut self, took: Duration) {
        let shortest = self.shortest.unwrap_or(took).min(took);
        self.timed = None;
        self.shortest = Some(shortest);
        self.is_congested = took > 2 * shortest;
    }
}

#[cfg(test)]
mod tests {
    use quire_protocol::{PartitionIndex, TopicId};

    use super::*;
    use crate::replica::limits::LINGER_MAX;

    const NEAR: CommitGroup = CommitGroup(1);
    const FAR: CommitGroup = CommitGroup(2);

    fn partition(index: u32) -> TopicPartition {
        TopicPartition { topic: TopicId([1; 16]), partition: PartitionIndex(index) }
    }

    fn at(millis: u64) -> Time {
        Time::ZERO + Duration::from_millis(millis)
    }

    /// Returns a shard whose commits took these times, with one more under way in partition 0.
    fn after_commits(commits: &[(CommitGroup, u64)], under_way: CommitGroup) -> Lingers {
        let mut lingers = Lingers::default();
        for (group, millis) in commits {
            lingers.on_appended(at(0), *group, partition(0), Offset(1));
            lingers.release(at(*millis), |_, _| Some(Offset(1)));
        }
        lingers.on_appended(at(100), under_way, partition(0), Offset(2));
        assert_eq!(lingers.release(at(100), |_, _| Some(Offset(1))), []);
        lingers
    }

    fn holds(lingers: &mut Lingers, group: CommitGroup, index: u32) -> bool {
        lingers.hold(at(101), group, partition(index), LINGER_MAX, [100].into_iter())
    }

    #[test]
    fn partitions_wait_for_a_commit_only_if_they_have_its_replicas() {
        let mut lingers = after_commits(&[(NEAR, 1), (NEAR, 3)], NEAR);
        assert!(holds(&mut lingers, NEAR, 1) && holds(&mut lingers, NEAR, 2) && !holds(&mut lingers, FAR, 3));
        assert_eq!(lingers.release(at(102), |_, _| Some(Offset(1))), []);
        assert_eq!(lingers.release(at(103), |_, _| Some(Offset(2))), [partition(1), partition(2)]);
        assert_eq!(lingers.deadline(), None);
    }

    #[test]
    fn the_wait_ends_if_the_timed_partition_loses_its_leader() {
        let mut lingers = after_commits(&[(NEAR, 1), (NEAR, 3)], NEAR);
        assert!(holds(&mut lingers, NEAR, 1));
        assert_eq!(lingers.release(at(102), |_, _| None), [partition(1)]);
    }

    #[test]
    fn a_distant_replica_that_joins_is_not_congestion() {
        assert!(!holds(&mut after_commits(&[(NEAR, 1), (FAR, 20)], FAR), FAR, 1));
        assert!(holds(&mut after_commits(&[(NEAR, 1), (FAR, 20), (FAR, 50)], FAR), FAR, 1));
    }
}
