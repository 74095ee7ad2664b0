//! Reports this broker's replicas that are out of sync and do not catch up, although their leaders run.

use std::collections::BTreeMap;
use std::time::Duration;

use quire_engine::Time;
use quire_engine::controller::Image;
use quire_handlers::context::Context;
use quire_node::findings::{Finding, Reporter, RoundedDuration};
use quire_node::health_checks::Check;
use quire_protocol::{BrokerId, CollectBTree, Offset, TopicPartition, command, sentence};

/// A replica has stalled if its log end has not moved for this long, and no other replica of the broker catches up.
const STALL_TIME: Duration = Duration::from_secs(60);
/// While other replicas catch up, a replica may only be waiting for its turn on the link.
const STALL_TIME_AMONG_OTHERS: Duration = Duration::from_secs(600);
/// A replica that copies records falls behind if its lag has not shrunk in this time. A shorter time would report each burst of writes.
const TREND_TIME: Duration = Duration::from_secs(600);
const NAMED_MAX: usize = 5;

/// The progress of the replicas that are out of sync.
#[derive(Default)]
pub(super) struct StalledReplicas {
    /// Each replica's log end, and the time when that end was first seen.
    ends: BTreeMap<TopicPartition, (Offset, Time)>,
    last_progress: Option<Time>,
    lags: BTreeMap<TopicPartition, LagSample>,
}

/// A replica's lag, sampled once in each [`TREND_TIME`].
#[derive(Clone, Copy)]
struct LagSample {
    lag: u64,
    at: Time,
    /// Compared with the previous sample.
    has_not_shrunk: bool,
}

impl StalledReplicas {
    pub(super) fn check(&mut self, context: &Context, image: &Image, now: Time) {
        let broker = context.identity.broker;
        // A broker that is fenced, relieved or without a quorum cannot join an ISR, and has a finding that names the cause.
        let may_join = image.is_fully_active(broker) && context.cluster.quorum_finding().is_none();
        let mut behind = if may_join { context.partitions.open_handles() } else { Vec::new() };
        behind.retain(|log| {
            image.partition(log.id()).is_some_and(|partition| {
                partition.leader.is_some()
                    && partition.replicas.contains(&broker)
                    && !partition.in_sync.contains(&broker)
            })
        });

        let stalled = self.find_stalled(now, behind.iter().map(|log| (log.id(), log.reader().end_offset())));
        let falling_behind =
            self.find_falling_behind(now, behind.iter().map(|log| (log.id(), log.follower_lag())));
        let finding = match stalled.is_empty() {
            false => describe(broker, image, &stalled, "made no progress", STALL_TIME),
            true => describe(broker, image, &falling_behind, "came no closer to the leader", TREND_TIME),
        };
        let findings = Vec::from_iter(finding);
        context.cluster.findings.report(Reporter::StalledReplicas, findings);
    }

    /// Records the log ends of all replicas that are out of sync, and returns the stalled ones.
    fn find_stalled(
        &mut self,
        now: Time,
        ends: impl Iterator<Item = (TopicPartition, Offset)>,
    ) -> Vec<TopicPartition> {
        let before = std::mem::take(&mut self.ends);
        self.ends = ends
            .map(|(id, end)| match before.get(&id) {
                Some(&(earlier, since)) if earlier == end => (id, (end, since)),
                Some(_) => {
                    self.last_progress = Some(now);
                    (id, (end, now))
                }
                None => (id, (end, now)),
            })
            .collect_map();

        let do_others_progress = self.last_progress.is_some_and(|at| now.since(at) < STALL_TIME);
        let stall_time = if do_others_progress { STALL_TIME_AMONG_OTHERS } else { STALL_TIME };
        self.ends
            .iter()
            .filter(|(_, (_, since))| now.since(*since) >= stall_time)
            .map(|(id, _)| *id)
            .collect()
    }

    /// Records the lags of all replicas that are out of sync, and returns those that copy more slowly than records arrive.
    fn find_falling_behind(
        &mut self,
        now: Time,
        lags: impl Iterator<Item = (TopicPartition, u64)>,
    ) -> Vec<TopicPartition> {
        let before = std::mem::take(&mut self.lags);
        let mut falling_behind = Vec::new();
        for (id, lag) in lags.filter(|(_, lag)| *lag > 0) {
            let sample = match before.get(&id) {
                Some(last) if now.since(last.at) < TREND_TIME => *last,
                Some(last) => LagSample { lag, at: now, has_not_shrunk: lag >= last.lag },
                None => LagSample { lag, at: now, has_not_shrunk: false },
            };
            if sample.has_not_shrunk && lag >= sample.lag {
                falling_behind.push(id);
            }
            self.lags.insert(id, sample);
        }
        falling_behind
    }
}

fn describe(
    broker: BrokerId,
    image: &Image,
    stalled: &[TopicPartition],
    what: &str,
    time: Duration,
) -> Option<Finding> {
    if stalled.is_empty() {
        return None;
    }
    let mut named = Vec::from_iter(stalled.iter().take(NAMED_MAX).map(|id| image.partition_name(*id)));
    if stalled.len() > NAMED_MAX {
        named.push(format!("and {} more", stalled.len() - NAMED_MAX));
    }

    Some(Finding {
        summary: format!("replicas on broker {broker} do not catch up"),
        detail: sentence!(
            "{} {what} in {} or more; check the topic's catch.up.bytes.per.second with '{}', and the logs of this broker \
             and the leaders. If they show no cause, restart broker {broker}",
            named.join(", "),
            RoundedDuration(time),
            command!("topic describe TOPIC")
        ),
        check: Check::ReplicasStalled,
    })
}

#[cfg(test)]
mod tests {
    use quire_protocol::{PartitionIndex, TopicId};

    use super::*;

    /// Each step has its second, the log ends of the replicas that are out of sync, and the stalled partitions.
    fn assert_stalls(steps: &[(u64, &[u64], &[u32])]) {
        let mut replicas = StalledReplicas::default();
        for &(second, ends, expected) in steps {
            let id = |index| TopicPartition { topic: TopicId([1; 16]), partition: PartitionIndex(index) };
            let ends = (0..).zip(ends).map(|(index, end)| (id(index), Offset(*end)));
            let stalled = replicas.find_stalled(Time::after_origin(Duration::from_secs(second)), ends);
            assert_eq!(Vec::from_iter(stalled.iter().map(|id| id.partition.0)), expected, "at {second} s");
        }
    }

    #[test]
    fn a_replica_has_stalled_after_a_minute_without_progress() {
        assert_stalls(&[
            (0, &[5], &[]),
            (59, &[5], &[]),
            (60, &[5], &[0]),
            (65, &[6], &[]),
            (125, &[6], &[0]),
        ]);
    }

    #[test]
    fn a_replica_falls_behind_while_its_lag_does_not_shrink() {
        let id = TopicPartition { topic: TopicId([1; 16]), partition: PartitionIndex(0) };
        let mut replicas = StalledReplicas::default();
        for (second, lag, is_falling_behind) in [
            (0, 100, false),
            (599, 5000, false),
            (600, 5000, true),
            (700, 5100, true),
            // The lag is still far above the first, but the replica gains now.
            (800, 4900, false),
            (1200, 4000, false),
            (1300, 4500, false),
            (1800, 4500, true),
            (1801, 0, false),
            (2500, 9000, false),
        ] {
            let now = Time::after_origin(Duration::from_secs(second));
            let falling_behind = replicas.find_falling_behind(now, [(id, lag)].into_iter());
            assert_eq!(falling_behind == [id], is_falling_behind, "at {second} s");
        }
    }

    #[test]
    fn a_replica_that_was_in_sync_meanwhile_starts_again() {
        assert_stalls(&[(0, &[5], &[]), (30, &[], &[]), (70, &[5], &[]), (130, &[5], &[0])]);
    }

    #[test]
    fn a_replica_may_wait_longer_while_others_catch_up() {
        assert_stalls(&[(0, &[5, 1], &[]), (100, &[5, 2], &[]), (599, &[5, 3], &[]), (600, &[5, 4], &[0])]);
        assert_stalls(&[(0, &[5, 1], &[]), (100, &[5, 2], &[]), (160, &[5], &[0])]);
    }
}
