//! Full and hanging disks. Leadership must move to other brokers.
//!
//! The fault occurs among the others, and once more after recovery, when its outcome is certain.

use std::collections::BTreeMap;
use std::time::Duration;

use quire_engine::Time;
use quire_protocol::BrokerId;

use super::super::broker::Running;
use super::super::dice::Dice;
use super::super::invariants::Violation;
use super::troubles::Trouble;
use super::{Happening, World};

/// In a healthy cluster, leadership leaves a faulty disk within this time.
const RELIEVED_WITHIN: Duration = Duration::from_secs(4);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum DiskTrouble {
    Full,
    /// Full, but only syncs fail.
    FullWhenSynced,
    Hangs,
}

/// The state of the disk faults.
#[derive(Debug)]
pub(super) struct Disks {
    dice: Dice,
    /// The end of each disk's hang.
    hanging: BTreeMap<BrokerId, Time>,
    relief: Relief,
}

/// The test of a leader's disk fault in the recovered cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Relief {
    ToCome(DiskTrouble),
    UnderWay(BrokerId, DiskTrouble),
    Over,
}

impl Disks {
    pub(super) fn new(seed: u64, troubles: &[Trouble]) -> Disks {
        let to_come = |trouble: &Trouble| match trouble {
            Trouble::Disks(trouble) => Some(Relief::ToCome(*trouble)),
            _ => None,
        };
        let relief = troubles.iter().find_map(to_come).unwrap_or(Relief::Over);
        Disks { dice: Dice::new(seed ^ 0xd15c_0125), hanging: BTreeMap::new(), relief }
    }

    /// Ends all hangs.
    pub(super) fn answer(&mut self) {
        self.hanging.clear();
    }
}

impl World {
    /// Injects a temporary fault into a random disk.
    pub(super) fn trouble_some_disk(&mut self, trouble: DiskTrouble) {
        if self.is_healing {
            return;
        }
        let ids: Vec<BrokerId> = self.brokers.keys().copied().collect();
        let id = *self.disks.dice.pick(&ids).expect("there are brokers");
        let lasts = self.disks.dice.wait(Duration::from_millis(200), Duration::from_millis(2500));
        self.trouble(id, trouble, lasts);
        let delay = lasts + self.disks.dice.wait(Duration::from_millis(300), Duration::from_millis(3000));
        self.schedule.after(delay, Happening::TroubleDisk(trouble));
    }

    /// Sometimes fills the damaged broker's disk before its shutdown checkpoints, which is too rare by
    /// chance.
    pub(super) fn may_close_without_room(&mut self, id: BrokerId) {
        if self.options.damaged == Some(id) && !self.is_healing && self.disks.dice.happens(150) {
            self.trouble(id, DiskTrouble::Full, Duration::from_millis(100));
        }
    }

    fn trouble(&mut self, id: BrokerId, trouble: DiskTrouble, lasts: Duration) {
        self.say(format_args!("broker {id}: its disk is {trouble:?} for {lasts:?}"));
        let until = self.schedule.now() + lasts;
        match trouble {
            DiskTrouble::Full => self.brokers[&id].disk.set_capacity(Some(0)),
            DiskTrouble::FullWhenSynced => self.brokers[&id].disk.set_full_when_synced(true),
            DiskTrouble::Hangs => drop(self.disks.hanging.insert(id, until)),
        }
        self.coverage.disk_troubles += 1;
        self.schedule.at(until, Happening::DiskRecovers(id));
    }

    pub(super) fn disk_recovers(&mut self, id: BrokerId) {
        self.say(format_args!("broker {id}: its disk has room, and answers"));
        self.give_disk_room(id);
    }

    pub(super) fn give_disk_room(&self, id: BrokerId) {
        let disk = &self.brokers[&id].disk;
        disk.set_capacity(None);
        disk.set_full_when_synced(false);
    }

    /// The remaining time of a disk's hang.
    pub(super) fn hangs_for(&self, id: BrokerId) -> Duration {
        let until = self.disks.hanging.get(&id).copied().unwrap_or(Time::ZERO);
        until.since(self.schedule.now().min(until))
    }

    /// Extra bytes per record until a full disk's preallocated space is used up. Large records slow the run.
    pub(super) fn extra_padding(&self) -> u64 {
        let Relief::UnderWay(id, DiskTrouble::Full) = self.disks.relief else { return 0 };
        let has_room = self.brokers[&id].running.as_ref().is_some_and(Running::has_room);
        if has_room { 15_000 } else { 0 }
    }

    /// Tests a disk fault in the recovered cluster. Returns `true` if no such test was left.
    pub(super) fn is_relieved(&mut self) -> Result<bool, Violation> {
        match self.disks.relief {
            Relief::ToCome(trouble) => {
                let image = self.metadata.0.image();
                let partitions = image.topics().flat_map(|topic| &topic.partitions);
                let leaders: Vec<BrokerId> = partitions.filter_map(|partition| partition.leader).collect();
                let Some(id) = self.disks.dice.pick(&leaders).copied() else { return Ok(true) };
                self.trouble(id, trouble, RELIEVED_WITHIN + Duration::from_millis(1));
                let end = self.schedule.now() + RELIEVED_WITHIN;
                self.disks.relief = Relief::UnderWay(id, trouble);
                self.sends_until = end;
                for client in 0..self.options.clients {
                    self.schedule.after(Duration::from_millis(1), Happening::Produce { client });
                }
                self.run_until(end)?;
                self.check_relieved(id)?;
                self.disks.relief = Relief::Over;
                Ok(false)
            }
            Relief::UnderWay(..) => Ok(false),
            Relief::Over => Ok(true),
        }
    }

    /// Checks that a broker that cannot write has handed over its leaderships.
    fn check_relieved(&mut self, id: BrokerId) -> Result<(), Violation> {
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
        for topic in image.topics() {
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
