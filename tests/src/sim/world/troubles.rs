//! Faults that only some runs have. Each has its own generator, so adding one leaves other runs unchanged.

use std::time::Duration;

use quire_protocol::BrokerId;

use super::super::dice::Dice;
use super::disks::DiskTrouble;
use super::{Happening, World};

/// The longest delay of [`Trouble::LateRequests`].
pub(super) const LATE_MAX: Duration = Duration::from_secs(4);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Trouble {
    /// This broker's disk is rolled back to a snapshot.
    PutBack(BrokerId),
    /// Processes with a copy of this broker's disk are started beside it.
    SecondProcesses(BrokerId),
    /// Disks fill up or hang, one at a time.
    Disks(DiskTrouble),
    /// This broker's wall clock jumps.
    ClockJumps(BrokerId),
    /// Many requests reach controllers after their timeout, and after later requests.
    LateRequests,
    /// All replicas of a partition are damaged at the same time.
    DamagedReplicas,
    /// Leaders append batches whose records cannot be read.
    MalformedBatches,
}

/// Draws a seed's extra faults. A broker with damaged logs is not rolled back.
pub(super) fn draw(seed: u64, brokers: u32, damaged: Option<BrokerId>) -> Vec<Trouble> {
    let some = |dice: &mut Dice, per_mille| {
        dice.happens(per_mille).then(|| BrokerId(dice.between(1, brokers.into()) as u32))
    };
    let mut dice = Dice::new(seed ^ 0xc0_91e5);
    let put_back = some(&mut dice, 200).filter(|id| damaged != Some(*id)).map(Trouble::PutBack);
    let doubled = some(&mut dice, 150).map(Trouble::SecondProcesses);
    let disks = match Dice::new(seed ^ 0xd15c_f011).below(10) {
        0 | 1 => Some(Trouble::Disks(DiskTrouble::Full)),
        2 => Some(Trouble::Disks(DiskTrouble::Hangs)),
        3 => Some(Trouble::Disks(DiskTrouble::FullWhenSynced)),
        _ => None,
    };
    let jumping = some(&mut Dice::new(seed ^ 0xc10c_c10c), 400).map(Trouble::ClockJumps);
    let late = Dice::new(seed ^ 0x1a7e_ca11).happens(250).then_some(Trouble::LateRequests);
    // Each of the other two already uses up a partition's spare copies.
    let is_spared = damaged.is_none() && put_back.is_none();
    let replicas =
        (is_spared && Dice::new(seed ^ 0xa11_da3a).happens(200)).then_some(Trouble::DamagedReplicas);
    let malformed = Dice::new(seed ^ 0xbad_ba7c).happens(250).then_some(Trouble::MalformedBatches);
    [put_back, doubled, disks, jumping, late, replicas, malformed].into_iter().flatten().collect()
}

impl World {
    pub(super) fn begin_trouble(&mut self, trouble: Trouble) {
        let (delay, what) = match trouble {
            Trouble::PutBack(id) => {
                let delay = self.dice_of_copies.wait(Duration::from_millis(500), Duration::from_millis(4000));
                (delay, Happening::Copy(id))
            }
            Trouble::SecondProcesses(id) => (Duration::from_millis(900), Happening::SecondStarts(id)),
            Trouble::Disks(trouble) => (Duration::from_millis(1500), Happening::TroubleDisk(trouble)),
            Trouble::ClockJumps(id) => (self.first_clock_jump(), Happening::ClockJumps(id)),
            Trouble::DamagedReplicas => (Duration::from_millis(2000), Happening::DamageReplicas),
            Trouble::MalformedBatches => (Duration::from_millis(800), Happening::SendMalformed),
            Trouble::LateRequests => {
                let weather = &mut self.network.weather;
                (weather.stray_per_mille, weather.stray_delay_max) = (300, LATE_MAX);
                return;
            }
        };
        self.schedule.after(delay, what);
    }
}
