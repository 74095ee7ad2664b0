//! Full, hanging and slow disks. Leadership must move to other brokers.
//!
//! The fault occurs among the others, and once more after recovery, when its outcome is certain.

use std::collections::BTreeMap;
use std::time::Duration;

use quire_engine::Time;
use quire_engine::controller::brokers::slowness::SlownessLimits;
use quire_protocol::BrokerId;

use super::super::broker::RunningBroker;
use super::super::invariants::Violation;
use super::super::rng::Rng;
use super::extra_faults::ExtraFault;
use super::{SimEvent, World};

/// In a healthy cluster, leadership leaves a faulty disk within this time.
const HANDOVER_TIME_MAX: Duration = Duration::from_secs(4);
/// A slow disk takes this much longer for each task. That is less than a follower may lag.
const SLOW_DISK_DELAY: Duration = Duration::from_millis(150);
/// Shorter than the product's, as the sessions are.
pub(super) const SLOWNESS_LIMITS: SlownessLimits = SlownessLimits {
    sync_floor: Duration::from_millis(100),
    ack_floor: Duration::from_millis(100),
    span: Duration::from_millis(900),
    return_after: Duration::from_millis(200),
};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum DiskFault {
    Full,
    /// The disk is full, but only syncs fail.
    FullWhenSynced,
    Hangs,
    Slow,
}

#[derive(Debug)]
pub(super) struct DiskFaults {
    rng: Rng,
    /// The end of each disk's hang.
    hanging: BTreeMap<BrokerId, Time>,
    /// Until when each disk is slow.
    slow: BTreeMap<BrokerId, Time>,
    /// Each broker's last disk time since its last heartbeat. Only runs with slow disks measure it.
    times: Option<BTreeMap<BrokerId, Duration>>,
    handover: HandoverTest,
}

/// The test of a leader's disk fault in the recovered cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum HandoverTest {
    ToCome(DiskFault),
    UnderWay(BrokerId, DiskFault),
    Over,
}

impl DiskFaults {
    pub(super) fn new(seed: u64, extra_faults: &[ExtraFault]) -> DiskFaults {
        let to_come = |fault: &ExtraFault| match fault {
            ExtraFault::Disks(fault) => Some(HandoverTest::ToCome(*fault)),
            _ => None,
        };
        let handover = extra_faults.iter().find_map(to_come).unwrap_or(HandoverTest::Over);
        let times = (handover == HandoverTest::ToCome(DiskFault::Slow)).then(BTreeMap::new);
        DiskFaults {
            rng: Rng::new(seed ^ 0xd15c_0125),
            hanging: BTreeMap::new(),
            slow: BTreeMap::new(),
            times,
            handover,
        }
    }

    pub(super) fn end_hangs(&mut self) {
        self.hanging.clear();
        self.slow.clear();
    }

    pub(super) fn record_time(&mut self, id: BrokerId, took: Duration) {
        if let Some(times) = &mut self.times {
            times.insert(id, took);
        }
    }

    pub(super) fn take_time(&mut self, id: BrokerId) -> Option<Duration> {
        self.times.as_mut()?.remove(&id)
    }
}

impl World {
    pub(super) fn fault_random_disk(&mut self, fault: DiskFault) {
        if self.is_healing {
            return;
        }
        let ids: Vec<BrokerId> = self.brokers.keys().copied().collect();
        let id = *self.disks.rng.pick(&ids).expect("there are brokers");
        let lasts = self.disks.rng.latency(Duration::from_millis(200), Duration::from_millis(2500));
        self.inject_disk_fault(id, fault, lasts);
        let delay = lasts + self.disks.rng.latency(Duration::from_millis(300), Duration::from_millis(3000));
        self.schedule.after(delay, SimEvent::DiskFault(fault));
    }

    /// Sometimes fills the damaged broker's disk before its shutdown checkpoints, which chance rarely does.
    pub(super) fn maybe_fill_disk(&mut self, id: BrokerId) {
        if self.options.damaged == Some(id) && !self.is_healing && self.disks.rng.chance(150) {
            self.inject_disk_fault(id, DiskFault::Full, Duration::from_millis(100));
        }
    }

    fn inject_disk_fault(&mut self, id: BrokerId, fault: DiskFault, lasts: Duration) {
        self.log(format_args!("broker {id}: its disk is {fault:?} for {lasts:?}"));
        let until = self.schedule.now() + lasts;
        match fault {
            DiskFault::Full => self.brokers[&id].disk.set_capacity(Some(0)),
            DiskFault::FullWhenSynced => self.brokers[&id].disk.set_full_when_synced(true),
            DiskFault::Hangs => drop(self.disks.hanging.insert(id, until)),
            DiskFault::Slow => drop(self.disks.slow.insert(id, until)),
        }
        self.coverage.disk_troubles += 1;
        self.schedule.at(until, SimEvent::DiskRecovers(id));
    }

    pub(super) fn end_disk_fault(&mut self, id: BrokerId) {
        self.log(format_args!("broker {id}: its disk has room, and answers"));
        self.free_disk_space(id);
    }

    pub(super) fn free_disk_space(&self, id: BrokerId) {
        let disk = &self.brokers[&id].disk;
        disk.set_capacity(None);
        disk.set_full_when_synced(false);
    }

    /// Returns how much longer a task takes because the disk hangs or is slow.
    pub(super) fn disk_delay(&self, id: BrokerId) -> Duration {
        if self.disks.slow.get(&id).is_some_and(|until| self.schedule.now() < *until) {
            return SLOW_DISK_DELAY;
        }
        let until = self.disks.hanging.get(&id).copied().unwrap_or(Time::ZERO);
        until.since(self.schedule.now().min(until))
    }

    /// Extra bytes per record until a full disk's preallocated space is used up. Large records slow the run.
    pub(super) fn extra_padding(&self) -> u64 {
        let HandoverTest::UnderWay(id, DiskFault::Full) = self.disks.handover else { return 0 };
        let has_room = self.brokers[&id].running.as_ref().is_some_and(RunningBroker::has_disk_space);
        if has_room { 15_000 } else { 0 }
    }

    /// Tests a disk fault in the recovered cluster. Returns `true` if no such test was left.
    pub(super) fn test_disk_handover(&mut self) -> Result<bool, Violation> {
        match self.disks.handover {
            HandoverTest::ToCome(fault) => {
                let image = self.metadata.0.image();
                let partitions = image.replicated_topics().flat_map(|topic| &topic.partitions);
                let leaders: Vec<BrokerId> = partitions.filter_map(|partition| partition.leader).collect();
                let Some(id) = self.disks.rng.pick(&leaders).copied() else { return Ok(true) };
                self.inject_disk_fault(id, fault, HANDOVER_TIME_MAX + Duration::from_millis(1));
                let end = self.schedule.now() + HANDOVER_TIME_MAX;
                self.disks.handover = HandoverTest::UnderWay(id, fault);
                self.sends_until = end;
                for client in 0..self.options.clients {
                    self.schedule.after(Duration::from_millis(1), SimEvent::Produce { client });
                }
                if fault == DiskFault::Slow {
                    self.check_slow_broker_leaves(id, end)?;
                } else {
                    self.run_until(end)?;
                    self.check_disk_handover(id)?;
                }
                self.disks.handover = HandoverTest::Over;
                Ok(false)
            }
            HandoverTest::UnderWay(..) => Ok(false),
            HandoverTest::Over => Ok(true),
        }
    }

    /// Runs until `end`, and checks that a broker that is marked as slow leads and is in sync only where it is needed.
    fn check_slow_broker_leaves(&mut self, id: BrokerId, end: Time) -> Result<(), Violation> {
        let mut is_marked = true;
        let halfway = self.schedule.now() + HANDOVER_TIME_MAX / 2;
        for until in [halfway, halfway + HANDOVER_TIME_MAX / 4, end] {
            self.run_until(until)?;
            is_marked &= self.metadata.0.image().broker(id).is_some_and(|broker| broker.is_slow);
        }
        // The cluster may have too few brokers, or too few writes.
        if !is_marked {
            return Ok(());
        }
        self.coverage.slow_reliefs += 1;
        for topic in self.metadata.0.image().replicated_topics() {
            let has_spare = |count| count > topic.config.min_insync_replicas as usize;
            let mut partitions = topic.partitions.iter();
            if let Some(partition) =
                partitions.find(|it| it.in_sync.contains(&id) && has_spare(it.in_sync.len()))
            {
                let what = format!(
                    "broker {id} is slow and in sync for partition {} of {}",
                    partition.index, topic.name
                );
                return Err(Violation::NotHealed { what });
            }
        }
        self.check_handed_over(id, "is slow")
    }

    /// Checks that a broker that cannot write has handed over its leaderships.
    fn check_disk_handover(&mut self, id: BrokerId) -> Result<(), Violation> {
        let now = self.schedule.now();
        let running = self.brokers.get_mut(&id).and_then(|broker| broker.running.as_mut());
        if !running.is_some_and(|running| running.cannot_write(now)) {
            // All writes fit into the preallocated space.
            return Ok(());
        }
        self.coverage.reliefs += 1;
        self.check_handed_over(id, "cannot write")
    }

    /// Checks that an unfit broker leads no partition that has another in-sync replica.
    pub(super) fn check_handed_over(&self, id: BrokerId, why: &str) -> Result<(), Violation> {
        let image = self.metadata.0.image();
        for topic in image.replicated_topics() {
            for partition in &topic.partitions {
                let other = partition.in_sync.iter().find(|other| **other != id);
                if let (true, Some(other)) = (partition.leader == Some(id), other) {
                    let what = format!(
                        "broker {id} {why} and leads partition {} of {}, which {other} could",
                        partition.index, topic.name
                    );
                    return Err(Violation::NotHealed { what });
                }
            }
        }
        Ok(())
    }
}
