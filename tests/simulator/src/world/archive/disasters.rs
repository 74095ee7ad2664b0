//! A topic that keeps losing its complete replicas. An operator then elects any replica, whose log may be shorter than the archive,
//! different, or empty. Only the archived records must last, so the other checks of logs leave this topic out.

use std::time::Duration;

use quire_engine::Time;
use quire_engine::controller::image::Partition;
use quire_engine::controller::{CreateTopic, Request};
use quire_protocol::{BrokerId, Offset, TopicPartition};

use super::super::FAULT_PHASE_DURATION;
use super::super::faults::Crash;
use super::{Settings, World, add_archive, set};
use crate::invariants::Violation;
use crate::rng::Rng;

const TOPIC: &str = "fragile";
/// Outlasts a session and an upload.
const ABSENCE: Duration = Duration::from_millis(1000);

#[derive(Debug, Default)]
pub(super) struct Disaster {
    /// The broker that is down, and returns when the others fail.
    survivor: Option<BrokerId>,
    next_step: Time,
}

pub(super) fn draw_topic(rng: &mut Rng) -> Settings {
    let mut settings = Settings::new();
    set(&mut settings, "min.insync.replicas", rng.between(1, 2));
    if rng.chance(400) {
        set(&mut settings, "sync", "interval");
    }
    match rng.below(5) {
        0 | 1 => {
            set(&mut settings, "cleanup.policy", "compact");
            set(&mut settings, "max.compaction.lag.ms", 100);
            set(&mut settings, "delete.retention.ms", rng.below(500));
        }
        2 => set(&mut settings, "key.index.enable", true),
        _ => {}
    }
    add_archive(&mut settings, rng);
    settings
}

impl World {
    pub(in super::super) fn fragile_partition(&self) -> Option<TopicPartition> {
        self.archive.options.fragile.as_ref()?;
        Some(World::partition_id(self.image().topic_named(TOPIC)?.id, 0))
    }

    pub(super) fn run_disasters(&mut self) -> Result<(), Violation> {
        let Some(config) = &self.archive.options.fragile else { return Ok(()) };
        let Some(id) = self.fragile_partition() else {
            let (name, config) = (TOPIC.to_owned(), config.clone());
            self.submit(Request::CreateTopic(CreateTopic {
                name,
                partitions: 1,
                replicas: Some(3),
                config,
                ..CreateTopic::default()
            }));
            return Ok(());
        };
        let known = Partition::clone(self.image().partition(id).expect("it is never deleted"));
        self.invariants.accept_data_loss(id);
        self.advance_disaster(&known);
        self.operate_fragile(id, &known);
        let is_written = self.schedule.now() < self.sends_until;
        if !is_written {
            self.first_copies.end_transactions();
        }
        let leader = known.leader.and_then(|leader| self.partition_handle(leader, id));
        if self.archive.rng.chance(400)
            && (is_written || leader.is_some_and(|it| !it.reader().open_transactions().is_empty()))
        {
            self.write_profile(id)?;
        }
        Ok(())
    }

    /// Stops one replica. When the archive has passed its log, the others fail, and it returns.
    fn advance_disaster(&mut self, known: &Partition) {
        let now = self.schedule.now();
        if now < self.archive.disaster.next_step {
            return;
        }
        let victims = match self.archive.disaster.survivor.take() {
            Some(survivor) => Vec::from_iter(known.replicas.iter().copied().filter(|id| *id != survivor)),
            // The last disaster follows the other faults, which leave compaction little time.
            None if now < Time::ZERO + FAULT_PHASE_DURATION + ABSENCE
                && known.in_sync.len() > 1
                && self.archive.rng.chance(15) =>
            {
                self.archive.disaster.survivor = self.archive.rng.pick(&known.replicas).copied();
                Vec::from_iter(self.archive.disaster.survivor)
            }
            None => return,
        };
        self.archive.disaster.next_step = now + ABSENCE;
        for id in victims {
            let crash = [Crash::Kill, Crash::Kill, Crash::PowerLoss, Crash::PowerLoss, Crash::Wipe]
                [self.archive.rng.below(5) as usize];
            self.crash(id, crash);
            self.brokers.get_mut(&id).expect("it has a replica").down_until = now + ABSENCE;
        }
    }

    fn operate_fragile(&mut self, partition: TopicPartition, known: &Partition) {
        let leader_epoch = known.leader_epoch;
        if (known.leader.is_none() || self.has_lost_frames(partition)) && self.archive.rng.chance(300) {
            let leader = *self.archive.rng.pick(&known.replicas).expect("it has replicas");
            self.submit(Request::ElectReplica { partition, leader, leader_epoch });
        }
        let leader = known
            .leader
            .and_then(|id| self.partition_handle(id, partition))
            .filter(|it| it.role().is_leading);
        if let Some(leader) =
            leader.filter(|_| !self.is_healing && !self.is_compacted(partition) && self.archive.rng.chance(3))
        {
            let to =
                Offset(leader.reader().last_stable_offset().0.saturating_sub(self.archive.rng.below(30)));
            self.trim_archive(&leader, to);
        }
    }
}
