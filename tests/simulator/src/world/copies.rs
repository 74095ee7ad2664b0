//! Disk snapshots: a broker is rolled back to one, or a second process starts from one.

use std::collections::BTreeMap;
use std::time::Duration;

use quire_engine::controller::{Level, RegisterBroker, Request};
use quire_protocol::frame::FrameSeed;
use quire_protocol::{BrokerId, Offset, TopicPartition};
use quire_storage::disk::Disk;

use super::super::broker::{DiskSnapshot, RollbackEvidence};
use super::super::invariants::Violation;
use super::super::network::Node;
use super::controllers::Requester;
use super::damage::{frames_in, log_dir};
use super::extra_faults::ExtraFault;
use super::faults::Crash;
use super::{SimEvent, World};

/// Seeds with this bit also roll back committed records that no follower knows to be committed. Others do not, so they keep their runs.
pub const LAST_RECORDS_SEED_BIT: u64 = 1 << 31;

impl World {
    /// Takes a snapshot of a broker's disk, and schedules the rollback.
    pub(super) fn snapshot_disk(&mut self, id: BrokerId) {
        let copy = self.brokers[&id].snapshot_disk(self.snapshot_rng.below(u64::MAX));
        self.log(format_args!("broker {id}: is copied in registration {}", copy.stored_epoch));
        let delay = self.snapshot_rng.latency(Duration::from_millis(100), Duration::from_millis(3000));
        self.schedule.after(delay, SimEvent::PutBack(id, copy));
    }

    /// Crashes a broker and rolls its disk back. If its broker epoch does not reveal that, all brokers stop
    /// with it. An undetectable rollback is postponed.
    pub(super) fn roll_back_disk(&mut self, id: BrokerId, copy: DiskSnapshot) {
        if self.is_healing {
            return;
        }
        let served = self.metadata.0.image().broker(id).map_or(0, |known| known.served_epoch);
        let mut unnoticed = BTreeMap::new();
        if copy.stored_epoch >= served {
            let Some(lacks) = self.detectable_losses(id, &copy).filter(|lacks| !lacks.is_empty()) else {
                let delay = self.snapshot_rng.latency(Duration::from_millis(50), Duration::from_millis(500));
                self.schedule.after(delay, SimEvent::PutBack(id, copy));
                return;
            };
            unnoticed = lacks;
            self.stop_other_brokers(id);
            self.coverage.put_back_unnoticed += 1;
        }
        self.crash(id, Crash::PowerLoss);
        self.log(format_args!("broker {id}: is put back to registration {}", copy.stored_epoch));
        let broker = self.brokers.get_mut(&id).expect("it exists");
        broker.restore_disk(copy);
        broker.unnoticed = unnoticed;
        self.coverage.put_back += 1;
    }

    /// Stops all other brokers. They usually return in the worst order: first one that may be wiped, so that
    /// the rolled-back broker stays eligible and leads, and the rest late.
    fn stop_other_brokers(&mut self, put_back: BrokerId) {
        let others: Vec<_> = self.brokers.keys().copied().filter(|id| *id != put_back).collect();
        let rng = &mut self.snapshot_rng;
        let first = rng.pick(&others).copied().filter(|_| rng.chance(800));
        let wiped = first.filter(|_| rng.chance(600));
        for id in others {
            self.crash(id, if wiped == Some(id) { Crash::Wipe } else { Crash::Kill });
        }
        let Some(first) = first else { return };
        for (id, broker) in &mut self.brokers {
            let down_ms = match *id {
                id if id == first => 1,
                id if id == put_back => 250,
                _ => self.snapshot_rng.between(600, 2500),
            };
            broker.down_until = self.schedule.now() + Duration::from_millis(down_ms);
            self.schedule.at(broker.down_until, SimEvent::Start(*id));
        }
    }

    /// Stops tracking rolled-back logs that can no longer do harm.
    ///
    /// # Errors
    /// [`Violation::BeyondPromise`] if one leads, and no other replica can detect its loss.
    pub(super) fn prune_hidden_rollbacks(&mut self) -> Result<(), Violation> {
        if self.brokers.values().all(|broker| broker.unnoticed.is_empty()) {
            return Ok(());
        }
        // The controller's list of suspects alone is no excuse: a defect could put an intact replica on it.
        let harmed: Vec<_> = self
            .brokers
            .values_mut()
            .filter_map(|broker| broker.has_lost_data().then_some(broker.id))
            .collect();
        let is_harmed = |id, partition| harmed.contains(&id) || self.suspicions.is_reset(id, partition);
        let image = self.metadata.0.image();
        let mut is_untraceable = false;
        for (id, broker) in self.brokers.iter_mut().filter(|(_, broker)| !broker.unnoticed.is_empty()) {
            let running = broker.running.as_ref();
            // Until the broker has registered again, a leader's delayed proposal can add it to the ISR.
            let epoch = image.broker(*id).map(|known| known.epoch);
            let may_join = running.is_none_or(|running| running.registration != epoch);
            broker.unnoticed.retain(|partition, evidence| {
                // A suspect broker still leads until the metadata reaches it.
                let handle = running.and_then(|running| running.partition(*partition));
                let leads = handle.is_some_and(|handle| handle.role().is_leading);
                let Some(known) = image.partition(*partition) else { return leads };
                evidence
                    .replicas
                    .retain(|other| !(known.suspects.contains(other) && is_harmed(*other, *partition)));
                let ends = running.and_then(|running| running.log_ends(*partition));
                let lacks = ends
                    .is_none_or(|ends| ends.durable_end.0 < self.invariants.max_high_watermark(*partition));
                let is_leader = known.leader == Some(*id);
                // Another in-sync replica has confirmed it, so the usual checks apply.
                if leads && is_leader && known.in_sync.len() > 1 {
                    return false;
                }
                // Records that it appended itself hide nothing: they are of another leader epoch.
                let has = self.invariants.matching_commit_end(*partition, *id);
                let is_evident =
                    !evidence.replicas.is_empty() && has.is_none_or(|has| has < evidence.committed);
                let has_lost =
                    lacks || has.is_some_and(|has| has.0 < self.invariants.max_high_watermark(*partition));
                is_untraceable |= leads && is_leader && has_lost && !is_evident;
                let is_electable = known.in_sync.contains(id) || known.eligible.contains(id);
                leads || is_leader || has_lost && (is_electable || may_join)
            });
        }
        if is_untraceable { Err(Violation::BeyondPromise) } else { Ok(()) }
    }

    /// Returns the partitions in which a snapshot lacks committed records, if every other intact replica has
    /// them marked as committed, or can replace the snapshot's log by its own. Otherwise two replicas could lose them without a trace.
    fn detectable_losses(
        &self,
        id: BrokerId,
        copy: &DiskSnapshot,
    ) -> Option<BTreeMap<TopicPartition, RollbackEvidence>> {
        // A broker with a damaged log is not killed, and so would not come back after this one.
        let ends = copy.ends.as_ref().filter(|_| self.options.damaged.is_none())?;
        let mut lacks = BTreeMap::new();
        for topic in self.metadata.0.image().replicated_topics() {
            for known in topic.partitions.iter().filter(|known| known.replicas.contains(&id)) {
                let partition = TopicPartition { topic: topic.id, partition: known.index };
                let copied = ends.get(&partition).copied().unwrap_or_default();
                let shared_end = self.divergence_of(copy, partition).min(copied.log_end);
                if self.invariants.max_high_watermark(partition) <= copied.durable_end.min(shared_end).0 {
                    continue;
                }
                let is_intact =
                    |other: &BrokerId| !known.adding.contains(other) && !known.suspects.contains(other);
                let replicas: Vec<_> =
                    known.replicas.iter().copied().filter(|other| *other != id).filter(is_intact).collect();
                let hands_over = shared_end == copied.log_end && self.rolls_back_last_records(partition);
                let commits = self.invariants.max_high_watermark(partition);
                let knows = |other: &BrokerId| {
                    let ends = self.brokers[other].running.as_ref()?.log_ends(partition)?;
                    let held = self
                        .invariants
                        .matching_commit_end(partition, *other)
                        .map(|end| end.min(ends.durable_end));
                    let whole = held.filter(|end| hands_over && end.0 >= commits);
                    whole.or(Some(self.invariants.durable_commit_offset(partition, *other, ends.durable_end)))
                };
                let committed = replicas.iter().map(knows).min()??;
                // With `min.insync.replicas=1` the leader acknowledges alone.
                let is_safe =
                    self.invariants.syncs_before_ack(partition) && topic.config.min_insync_replicas > 1;
                if !is_safe || committed <= shared_end {
                    return None;
                }
                lacks.insert(partition, RollbackEvidence { replicas, committed });
            }
        }
        Some(lacks)
    }

    /// Whether the rule of the longer log is relied on. It does not cover a leader that appends with `acks=0` while it is alone.
    fn rolls_back_last_records(&self, partition: TopicPartition) -> bool {
        let options = &self.options;
        let has_only_acks_all = !options.has_writers()
            && !options.has_transactions()
            && !options.extra_faults.iter().any(|fault| matches!(fault, ExtraFault::MalformedBatches));
        options.seed & LAST_RECORDS_SEED_BIT != 0
            && has_only_acks_all
            && !options.has_mirror
            && self.fragile_partition() != Some(partition)
    }

    /// The first offset at which a snapshot has other records than were committed since. Its log end then hides that it lacks those.
    fn divergence_of(&self, copy: &DiskSnapshot, partition: TopicPartition) -> Offset {
        let dir = log_dir(partition);
        let names = copy.disk.list(&dir).unwrap_or_default();
        let files = names.iter().filter(|name| name.ends_with(".log"));
        let frames = files.flat_map(|name| frames_in(&copy.disk, &dir.join(name), FrameSeed::new(partition)));
        let other = frames.filter(|it| {
            self.invariants.is_superseded(partition, &it.header) && !it.is_beyond_its_segment(&names)
        });
        other.map(|frame| frame.header.base_offset).min().unwrap_or(Offset::MAX)
    }

    /// Tries to register a second process from a clone of a broker's disk.
    pub(super) fn start_cloned_broker(&mut self, id: BrokerId) -> Result<(), Violation> {
        if self.is_healing {
            return Ok(());
        }
        let nodes: Vec<Node> = self.controllers.keys().copied().collect();
        let at = *self.snapshot_rng.pick(&nodes).expect("there are controllers");
        if let Some(is_alive) = self.is_session_alive(at, id) {
            let known = self.controllers[&at].image().broker(id);
            let (epoch, directory) = known.map(|known| (known.epoch, known.directory)).unzip();
            let mut incarnation = [2; 16];
            incarnation[..8].copy_from_slice(&self.snapshot_rng.below(u64::MAX).to_le_bytes());
            let request = RegisterBroker {
                cluster_id: "c".to_owned(),
                broker: id,
                incarnation,
                directory: directory.unwrap_or_default(),
                peer_host: "copy".to_owned(),
                remembered_epoch: epoch,
                level: Level::CURRENT,
                ..RegisterBroker::default()
            };
            self.coverage.second_processes += 1;
            self.controller_call(at, Requester::Second(id, is_alive), Request::RegisterBroker(request))?;
        }
        let delay = self.snapshot_rng.latency(Duration::from_millis(50), Duration::from_millis(1500));
        self.schedule.after(delay, SimEvent::SecondStarts(id));
        Ok(())
    }
}
