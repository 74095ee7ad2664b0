//! At the end of a run an operator elects leaders for the partitions that are offline, as `quire cluster elect` does.
//!
//! The replica with the most intact records must lead and keep all of them, the plan must name every committed record that is lost, and
//! the other replicas must catch up.

use std::collections::BTreeMap;
use std::ops::Range;

use quire_engine::controller::Request;
use quire_engine::controller::partitions::election;
use quire_protocol::contents::LogContents;
use quire_protocol::{BrokerId, CollectBTree, LeaderEpoch, Offset, TopicPartition};
use quire_shard::Event;
use quire_storage::disk::Disk;

use super::super::broker::Effect;
use super::super::invariants::Violation;
use super::World;
use super::damage::log_dir;

impl World {
    pub(super) fn elect_offline_partitions(&mut self) -> Result<(), Violation> {
        for partition in self.partitions() {
            if self.needs_unclean_election(partition) && self.must_keep_commits(partition) {
                self.elect_uncleanly(partition)?;
            }
        }
        Ok(())
    }

    fn elect_uncleanly(&mut self, partition: TopicPartition) -> Result<(), Violation> {
        let known = self.image().partition(partition).expect("it is offline").clone();
        let mut logs = BTreeMap::new();
        let plan = if known.leader.is_some() {
            self.check_holes_are_lost(partition)?;
            self.coverage.holes_given_up += 1;
            let scan = |id: &BrokerId| Some((*id, self.running_broker(*id)?.scan_log(partition)?));
            logs.extend(known.in_sync.iter().filter_map(scan));
            election::plan_giving_up_holes(&known, &logs)
        } else {
            for id in &known.replicas {
                logs.extend(self.scan_replica_log(*id, partition)?.map(|log| (*id, log)));
            }
            election::plan_unclean_election(&known, &logs)
        };
        let Some(plan) = plan else { return Ok(()) };
        let start = logs.values().map(|log| log.start).max().expect("one leads");
        let held = logs.keys().map(|id| (*id, self.committed_offsets(*id, partition, start))).collect_map();
        self.log(format_args!("operator: elects in {partition} by {logs:?}: {plan:?}"));
        self.invariants.accept_data_loss(partition);
        self.coverage.unclean_elections += 1;

        let leader = plan.leader;
        let request = Request::ElectReplica { partition, leader, leader_epoch: known.leader_epoch };
        self.submit_until(&request, |image| {
            image
                .partition(partition)
                .is_some_and(|it| it.leader.is_some() && it.leader_epoch > known.leader_epoch)
        })?;
        // The election can complete a reassignment, which removes the elected replica between two polls.
        let has_moved = |world: &World| {
            world.image().partition(partition).is_some_and(|it| !it.replicas.contains(&leader))
        };
        // The preferred replica can also catch up and take over between two polls.
        let has_led = |world: &World| world.operator.has_led_after(partition, leader, known.leader_epoch);
        self.wait_until("the elected replica leads", |world| has_led(world) || has_moved(world))?;
        if has_moved(self) {
            return self.wait_for_followers(partition);
        }
        let has = quire_storage::survey_intact_ranges(
            &self.brokers[&leader].disk,
            &log_dir(partition),
            partition,
            None,
        )
        .expect("it has led");
        let wrong = |what: String| Err(Violation::Election { partition, leader, what });
        let (kept, planned) = (has.ranges(), logs[&leader].ranges());
        // A log that contradicts the archive is dropped, and the leader continues at the archive's end.
        if kept.is_empty() && self.image().archive_head(partition).is_some_and(|head| head.end == has.start) {
            return self.wait_for_followers(partition);
        }
        // Retention continues meanwhile, and the leader drops the records that a promotion has given up.
        let truncated = self.truncated_offsets(partition);
        let is_kept = |offsets: &Range<Offset>| {
            let end = truncated
                .as_ref()
                .filter(|it| offsets.end <= it.end)
                .map_or(offsets.end, |it| it.start.min(offsets.end));
            let start = offsets.start.max(has.start);
            end <= start || any_range_covers(&kept, &(start..end))
        };
        if let Some(missing) = planned.iter().chain(&held[&leader]).find(|offsets| !is_kept(offsets)) {
            return wrong(format!("it had {missing:?}, and has {kept:?}"));
        }
        for (other, offsets) in &held {
            // No log shows that a lost leader has committed replaced records (docs/recovery.md, "Give up records").
            let mut counted = offsets.clone();
            counted.retain(|frame| {
                !(looks_replaced(&logs, *other, frame, known.unclean_epoch)
                    && any_range_covers(&plan.lost, frame))
            });
            if count_offsets(&counted) > count_offsets(&planned) {
                return wrong(format!(
                    "it had {planned:?}, and broker {other} {} committed records",
                    count_offsets(&counted)
                ));
            }
            if let Some(lost) = offsets.iter().find(|it| !is_kept(it) && !any_range_covers(&plan.lost, it)) {
                return wrong(format!(
                    "{lost:?} of broker {other} is lost, and the plan names {:?}",
                    plan.lost
                ));
            }
        }
        self.wait_for_followers(partition)
    }

    fn scan_replica_log(
        &mut self,
        id: BrokerId,
        partition: TopicPartition,
    ) -> Result<Option<LogContents>, Violation> {
        let Some(log) = self.running_broker(id).and_then(|running| running.scan_log(partition)) else {
            return Ok(None);
        };
        if log.is_damaged {
            self.with_broker(id, |running, effects| {
                running.events.push(Event::Damaged { partition, what: "found by a survey".to_owned() });
                effects.push(Effect::Round);
            })?;
        }
        Ok(Some(log))
    }

    /// The committed frames from `start` on that a replica holds intact. Frames that its log has cut off do not count.
    fn committed_offsets(
        &self,
        id: BrokerId,
        partition: TopicPartition,
        start: Offset,
    ) -> Vec<Range<Offset>> {
        let end =
            self.partition_handle(id, partition).map_or(Offset::ZERO, |handle| handle.reader().end_offset());
        let frames = self.committed_frames(id, partition).into_values();
        let names = self.brokers[&id].disk.list(&log_dir(partition)).unwrap_or_default();
        let held = frames.filter(|found| {
            let is_in_log = found.is_set_aside() || found.offsets().end <= end;
            found.header.base_offset >= start && is_in_log && !found.is_beyond_its_segment(&names)
        });
        held.map(|found| found.offsets()).collect()
    }

    fn wait_for_followers(&mut self, partition: TopicPartition) -> Result<(), Violation> {
        // Throttled replication can outlast the timeout.
        if self
            .image()
            .topic(partition.topic)
            .is_some_and(|topic| topic.config.catch_up_bytes_per_second.is_some())
        {
            return Ok(());
        }
        self.run_until_ready(|world| {
            let known = world.image().partition(partition).expect("it exists");
            let has_holes = |id: &BrokerId| {
                world.partition_handle(*id, partition).is_some_and(|it| !it.holes().offsets.is_empty())
            };
            let is_behind =
                known.leader.is_none() || known.is_under_replicated() || known.replicas.iter().any(has_holes);
            is_behind.then(|| format!("after an unclean election, {partition} is {known:?}"))
        })
    }
}

/// Whether a frame lies beyond its holder's high watermark, and a log has a later leader epoch in its place or before it.
fn looks_replaced(
    logs: &BTreeMap<BrokerId, LogContents>,
    holder: BrokerId,
    frame: &Range<Offset>,
    unclean_epoch: Option<LeaderEpoch>,
) -> bool {
    let log = &logs[&holder];
    let Some(own) = log.runs.iter().find(|run| run.offsets.contains(&frame.start)) else { return false };
    let committed = |log: &LogContents| {
        let is_outdated = log.runs.last().map(|run| run.leader_epoch) < unclean_epoch;
        if is_outdated { Offset::ZERO } else { log.high_watermark }
    };

    // A run replaces nothing if the logs with the highest high watermark have committed only earlier epochs, and one in its place.
    let highest = logs.values().map(committed).max().unwrap_or(Offset::ZERO);
    let witnesses =
        logs.values().filter(|log| committed(log) == highest && logs.values().all(|it| it.start < highest));
    let commits =
        Vec::from_iter(witnesses.flat_map(|log| &log.runs).filter(|run| run.offsets.start < highest));
    let mut replacing = logs.values().flat_map(|log| &log.runs).filter(|run| {
        commits.iter().any(|it| it.leader_epoch >= run.leader_epoch)
            || commits.iter().all(|it| it.offsets.end.min(highest) <= run.offsets.start)
    });

    committed(log) < frame.end
        && replacing.any(|run| run.leader_epoch > own.leader_epoch && run.offsets.start < frame.end)
}

fn any_range_covers(ranges: &[Range<Offset>], offsets: &Range<Offset>) -> bool {
    ranges.iter().any(|range| range.start <= offsets.start && offsets.end <= range.end)
}

fn count_offsets(ranges: &[Range<Offset>]) -> u64 {
    ranges.iter().map(|range| range.end.since(range.start)).sum()
}
