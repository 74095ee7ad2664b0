//! Faults that only some runs have. Each has its own generator, so adding one leaves other runs unchanged.

use std::time::Duration;

use quire_protocol::BrokerId;

use super::super::rng::Rng;
use super::disks::DiskFault;
use super::{JOURNAL_SEED_BIT, SimEvent, World};

/// The longest delay of [`ExtraFault::LateRequests`].
pub(super) const REQUEST_DELAY_MAX: Duration = Duration::from_secs(4);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ExtraFault {
    /// This broker's disk is rolled back to a snapshot.
    PutBack(BrokerId),
    /// Processes with a copy of this broker's disk are started beside it.
    SecondProcesses(BrokerId),
    /// Disks fill up, hang or become slow, one at a time.
    Disks(DiskFault),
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
pub(super) fn draw_extra_faults(seed: u64, brokers: u32, damaged: Option<BrokerId>) -> Vec<ExtraFault> {
    let some = |rng: &mut Rng, per_mille| {
        rng.chance(per_mille).then(|| BrokerId(rng.between(1, brokers.into()) as u32))
    };
    let mut rng = Rng::new(seed ^ 0xc0_91e5);
    let put_back = some(&mut rng, 200).filter(|id| damaged != Some(*id)).map(ExtraFault::PutBack);
    let doubled = some(&mut rng, 150).map(ExtraFault::SecondProcesses);
    let disks = match Rng::new(seed ^ 0xd15c_f011).below(10) {
        0 | 1 => Some(ExtraFault::Disks(DiskFault::Full)),
        2 => Some(ExtraFault::Disks(DiskFault::Hangs)),
        3 => Some(ExtraFault::Disks(DiskFault::FullWhenSynced)),
        4 if seed & JOURNAL_SEED_BIT != 0 => Some(ExtraFault::Disks(DiskFault::Slow)),
        _ => None,
    };
    let jumping = some(&mut Rng::new(seed ^ 0xc10c_c10c), 400).map(ExtraFault::ClockJumps);
    let late = Rng::new(seed ^ 0x1a7e_ca11).chance(250).then_some(ExtraFault::LateRequests);
    // Each of the other two already uses up a partition's spare copies.
    let is_spared = damaged.is_none() && put_back.is_none();
    let replicas =
        (is_spared && Rng::new(seed ^ 0xa11_da3a).chance(200)).then_some(ExtraFault::DamagedReplicas);
    let malformed = Rng::new(seed ^ 0xbad_ba7c).chance(250).then_some(ExtraFault::MalformedBatches);
    [put_back, doubled, disks, jumping, late, replicas, malformed].into_iter().flatten().collect()
}

impl World {
    pub(super) fn start_extra_fault(&mut self, fault: ExtraFault) {
        let (delay, what) = match fault {
            ExtraFault::PutBack(id) => {
                let delay =
                    self.snapshot_rng.latency(Duration::from_millis(500), Duration::from_millis(4000));
                (delay, SimEvent::Snapshot(id))
            }
            ExtraFault::SecondProcesses(id) => (Duration::from_millis(900), SimEvent::SecondStarts(id)),
            ExtraFault::Disks(fault) => (Duration::from_millis(1500), SimEvent::DiskFault(fault)),
            ExtraFault::ClockJumps(id) => (self.first_clock_jump(), SimEvent::ClockJumps(id)),
            ExtraFault::DamagedReplicas => (Duration::from_millis(2000), SimEvent::DamageReplicas),
            ExtraFault::MalformedBatches => (Duration::from_millis(800), SimEvent::SendMalformed),
            ExtraFault::LateRequests => {
                let conditions = &mut self.network.conditions;
                (conditions.stray_per_mille, conditions.stray_delay_max) = (300, REQUEST_DELAY_MAX);
                return;
            }
        };
        self.schedule.after(delay, what);
    }
}
