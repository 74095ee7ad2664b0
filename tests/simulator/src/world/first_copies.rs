//! A compacted topic whose replicas compact at different times, and whose new replicas copy from several leaders.
//!
//! Its records have tombstones and transactions, and are written under all faults. Those rarely leave a leader the time to remove a
//! tombstone, so an operator moves the partition a few more times after the cluster has recovered.

use std::time::Duration;

use bytes::Bytes;
use quire_engine::controller::image::Partition;
use quire_engine::controller::{AlterTopic, CreateTopic, Reassign, Request};
use quire_protocol::batch::{self, BatchBuilder, Compression, Marker, ProducerIdentity, Record};
use quire_protocol::transaction::{TransactionNumber, TransactionOutcome};
use quire_protocol::{
    BrokerId, CollectBTree, ProducerEpoch, ProducerId, Sequence, Timestamp, TopicPartition, limits,
};

use super::super::broker::{PROFILES_TOPIC, RunningBroker};
use super::super::invariants::Violation;
use super::super::rng::Rng;
use super::{FIRST_ARCHIVE_SEED, FIRST_COPIES_SEED, SimEvent, World};

const WRITE_INTERVAL: Duration = Duration::from_millis(40);
/// Long enough for a leader to seal a segment, compact it twice, and let its followers do the same.
const COMPACTION_TIME: Duration = Duration::from_millis(3500);
const MOVES: usize = 3;
/// Above the ids of all other producers.
const FIRST_PRODUCER_ID: u64 = 1 << 41;
/// `max.compaction.lag.ms` while every broker compacts. Its lower bits are free for the brokers' ids.
const LAG_MAX_MS: u64 = 64;
/// Writes go to this many recent keys, so that older keys keep their last value or tombstone.
const RECENT_KEYS: u64 = 12;
const WRITES_PER_KEY: u64 = 4;

#[derive(Debug)]
pub(super) struct FirstCopies {
    rng: Rng,
    /// How many of a thousand writes belong to transactions.
    transactional_per_mille: u64,
    writes: u64,
    /// Counts transactions. Each has its own producer epoch, so that a lost batch leaves no gap in a sequence.
    transactions: u16,
    /// Whether a transaction that has lost its marker gets the same outcome again.
    has_fixed_outcomes: bool,
}

/// Whether a seed has this topic.
pub(super) fn draw_first_copies(seed: u64) -> bool {
    seed >= FIRST_COPIES_SEED && Rng::new(seed ^ 0xf125_7c09).chance(300)
}

impl FirstCopies {
    pub(super) fn new(seed: u64) -> FirstCopies {
        let mut rng = Rng::new(seed ^ 0xc09a_c7ed);
        let transactional_per_mille = if rng.chance(600) { rng.between(200, 900) } else { 0 };
        FirstCopies {
            rng,
            transactional_per_mille,
            writes: 0,
            transactions: 0,
            has_fixed_outcomes: seed >= FIRST_ARCHIVE_SEED,
        }
    }

    /// Makes the next writes end the open transactions, and begin no others.
    pub(super) fn end_transactions(&mut self) {
        self.transactional_per_mille = 0;
    }

    fn next_batch(&mut self, producer: Option<ProducerIdentity>) -> Bytes {
        self.writes += 1;
        let key = self.writes / WRITES_PER_KEY + self.rng.below(RECENT_KEYS);
        let value = self.rng.chance(700).then(|| self.writes.to_string().into());
        let record = Record { key: Some(key.to_string().into()), value, ..Record::default() };
        let mut builder = BatchBuilder::new(Compression::None);
        builder.push(&record, Timestamp(1)).expect("a small record fits");
        let numbering = producer.map(|producer| (producer, Sequence::ZERO));
        let mut bytes = builder.finish_numbered(numbering).expect("nothing to compress").to_vec();
        if producer.is_some() {
            batch::mark_transactional(&mut bytes);
        }
        bytes.into()
    }

    /// Returns a plain batch, the batch of a new transaction with its number, or the marker of one of the `open` ones.
    fn next_write(&mut self, open: &[ProducerIdentity]) -> (Bytes, Option<TransactionNumber>) {
        if !self.rng.chance(self.transactional_per_mille) {
            return (self.next_batch(None), None);
        }
        let id = ProducerId(FIRST_PRODUCER_ID + self.rng.below(3));
        if let Some(producer) = open.iter().find(|open| open.id == id) {
            return (self.marker(*producer), None);
        }
        self.transactions += 1;
        let producer = ProducerIdentity { id, epoch: ProducerEpoch(self.transactions) };
        (self.next_batch(Some(producer)), Some(TransactionNumber(self.transactions.into())))
    }

    fn marker(&mut self, producer: ProducerIdentity) -> Bytes {
        let commits =
            if self.has_fixed_outcomes { !producer.epoch.0.is_multiple_of(3) } else { self.rng.chance(650) };
        let outcome = if commits { TransactionOutcome::Commit } else { TransactionOutcome::Abort };
        let marker = Marker { producer, number: TransactionNumber(producer.epoch.0.into()), outcome };
        marker.encode(Timestamp(1)).freeze()
    }
}

impl World {
    /// Creates the topic or writes to it, until the faults end.
    pub(super) fn write_profile_under_faults(&mut self) -> Result<(), Violation> {
        if self.is_healing {
            return Ok(());
        }
        self.schedule.after(WRITE_INTERVAL, SimEvent::WriteProfile);
        let Some(partition) = self.profiles_partition() else {
            self.create_profiles_topic();
            return Ok(());
        };
        if self.first_copies.rng.chance(15) {
            let lag = self.draw_lagging_brokers();
            self.submit(alter_profiles("max.compaction.lag.ms", lag.to_string()));
        }
        self.write_profile(partition)
    }

    /// Moves the partition several times, and compares its replicas after each move.
    pub(super) fn test_first_copies(&mut self) -> Result<(), Violation> {
        let partition = self.profiles_partition().filter(|id| !self.needs_unclean_election(*id));
        let Some(partition) = partition else { return Ok(()) };
        self.alter_profiles_and_wait("catch.up.bytes.per.second", limits::CATCH_UP_BYTES_PER_SECOND_MIN)?;
        for round in 0..MOVES {
            // Without new records, the replica that the last round made has only the removals that it inherited.
            if round == 0 || self.first_copies.rng.chance(500) {
                let lag = self.draw_lagging_brokers();
                self.alter_profiles_and_wait("max.compaction.lag.ms", lag)?;
                self.write_profiles_for_compaction(partition)?;
                if self.options.repairs_holes() && self.first_copies.rng.chance(500) {
                    self.compact_without_lagging_replica(partition, lag)?;
                }
            }
            if self.options.repairs_holes() && self.first_copies.rng.chance(600) {
                self.test_compacted_repair(partition)?;
            }
            let (target, new) = self.start_move(partition)?;
            self.change_leaders_at_random_offsets(partition, &target, new)?;
            self.finish_move(partition)?;
        }
        if self.first_copies.transactional_per_mille == 0 {
            self.test_copy_outlasts_leaders(partition)?;
        }
        self.run_until_ready(|world| world.why_not_healed())
    }

    /// Once all replicas have compacted, a copy ends although no leader lasts for half of it.
    fn test_copy_outlasts_leaders(&mut self, partition: TopicPartition) -> Result<(), Violation> {
        self.alter_profiles_and_wait("max.compaction.lag.ms", LAG_MAX_MS)?;
        self.run_for(COMPACTION_TIME)?;
        let (target, new) = self.start_move(partition)?;
        for _ in 0..50 {
            if !self.profiles_state(partition).is_reassigning() {
                return self.finish_move(partition);
            }
            self.run_for(Duration::from_millis(300))?;
            self.change_leader_during_copy(partition, &target, new)?;
        }
        Err(Violation::NotHealed { what: format!("the copy of {partition} to broker {new} does not end") })
    }

    /// Stops a replica that does not compact, because tombstones wait for it while it is in sync.
    fn compact_without_lagging_replica(
        &mut self,
        partition: TopicPartition,
        lag: u64,
    ) -> Result<(), Violation> {
        let replicas = &self.profiles_state(partition).replicas;
        let Some(id) = replicas.iter().copied().find(|id| lag & (1 << id.0) != 0) else { return Ok(()) };
        self.alter_profiles_and_wait("max.compaction.lag.ms", LAG_MAX_MS | (1 << id.0))?;
        self.run_until_ready(|world| world.why_logs_are_not_healed())?;
        self.brokers.get_mut(&id).expect("it has a replica").down_until =
            self.schedule.now() + COMPACTION_TIME;
        self.with_broker(id, RunningBroker::start_shutdown)?;
        self.run_for(COMPACTION_TIME)?;
        self.run_until_ready(|world| {
            world.why_brokers_are_not_healed().or_else(|| world.why_logs_are_not_healed())
        })
    }

    fn write_profiles_for_compaction(&mut self, partition: TopicPartition) -> Result<(), Violation> {
        let end = self.schedule.now() + COMPACTION_TIME;
        let could_repair = self.options.repairs_holes() && !self.has_missed_removals(partition);
        // Sometimes plain records replace those of the transactions, and no later marker is removed.
        let per_mille = self.first_copies.transactional_per_mille;
        if self.first_copies.rng.chance(300) {
            self.first_copies.transactional_per_mille = 0;
        }
        while self.schedule.now() < end {
            self.write_profile(partition)?;
            self.run_for(WRITE_INTERVAL)?;
        }
        self.first_copies.transactional_per_mille = per_mille;
        if could_repair && self.has_missed_removals(partition) {
            let what = format!(
                "{partition} has lost tombstones or markers that an in-sync replica needs for a repair"
            );
            return Err(Violation::NotHealed { what });
        }
        Ok(())
    }

    /// Appends on every broker that acts as the leader.
    pub(super) fn write_profile(&mut self, partition: TopicPartition) -> Result<(), Violation> {
        for id in Vec::from_iter(self.brokers.keys().copied()) {
            let is_awake = self.running_broker(id).is_some_and(|running| !running.is_paused);
            let handle = self.partition_handle(id, partition).filter(|it| is_awake && it.role().is_leading);
            let Some(handle) = handle else { continue };
            let open = Vec::from_iter(handle.reader().open_transactions().iter().map(|open| open.producer));
            // An open transaction would stop compaction.
            let (batch, enlisted) = match open.first() {
                Some(oldest) if self.first_copies.transactional_per_mille == 0 => {
                    (self.first_copies.marker(*oldest), None)
                }
                _ => self.first_copies.next_write(&open),
            };
            self.with_broker(id, |running, effects| {
                running.append_directly(&handle, &batch, enlisted, effects)
            })?;
        }
        Ok(())
    }

    /// Assigns a replica to a broker that has none, after removing one if all have. Returns the target replicas and that broker.
    fn start_move(&mut self, partition: TopicPartition) -> Result<(Vec<BrokerId>, BrokerId), Violation> {
        let mut target = self.profiles_state(partition).replicas.clone();
        let leaving = target.remove(self.first_copies.rng.below(target.len() as u64) as usize);
        let spare = self.brokers.keys().copied().find(|id| *id != leaving && !target.contains(id));
        if spare.is_none() {
            self.reassign_and_wait(partition, &target)?;
            self.wait_until("the removed replica is closed", |world| {
                world.running_broker(leaving).is_some_and(|running| !running.has_replica(partition))
            })?;
            self.run_for(Duration::from_millis(200))?;
        }
        let new = spare.unwrap_or(leaving);
        target.push(new);
        self.reassign_and_wait(partition, &target)?;
        Ok((target, new))
    }

    fn change_leaders_at_random_offsets(
        &mut self,
        partition: TopicPartition,
        target: &[BrokerId],
        new: BrokerId,
    ) -> Result<(), Violation> {
        let end = self.invariants.max_high_watermark(partition);
        let mut offsets = [0, 0, 0].map(|_| self.first_copies.rng.between(0, end));
        offsets.sort_unstable();
        for offset in offsets {
            self.wait_until("the copy proceeds", |world| {
                let copy = world.partition_handle(new, partition);
                !world.profiles_state(partition).is_reassigning()
                    || copy.is_some_and(|copy| copy.reader().end_offset().0 >= offset)
            })?;
            self.change_leader_during_copy(partition, target, new)?;
        }
        Ok(())
    }

    fn change_leader_during_copy(
        &mut self,
        partition: TopicPartition,
        target: &[BrokerId],
        new: BrokerId,
    ) -> Result<(), Violation> {
        let known = self.profiles_state(partition);
        let is_candidate = |id: &BrokerId| known.in_sync.contains(id) && known.leader != Some(*id);
        let Some(next) = target.iter().copied().find(is_candidate).filter(|_| known.is_reassigning()) else {
            return Ok(());
        };
        let mut replicas = target.to_vec();
        replicas.sort_by_key(|id| *id != next);
        self.reassign_and_wait(partition, &replicas)?;
        self.submit_until(&Request::ElectPreferred { partitions: vec![partition] }, |image| {
            image.partition(partition).is_some_and(|known| known.leader == Some(next))
        })?;
        let is_copying = !self.profiles_state(partition).in_sync.contains(&new);
        self.coverage.leader_changes_during_copies += u64::from(is_copying);
        Ok(())
    }

    fn finish_move(&mut self, partition: TopicPartition) -> Result<(), Violation> {
        self.run_until_ready(|world| world.why_logs_are_not_healed())?;
        self.coverage.compacted_moves += 1;
        self.check_committed_views(partition)
    }

    fn reassign_and_wait(&mut self, partition: TopicPartition, target: &[BrokerId]) -> Result<(), Violation> {
        let request = Request::Reassign(Reassign { partition, replicas: Some(target.to_vec()) });
        self.submit_until(&request, |image| {
            image.partition(partition).is_some_and(|known| known.target_replicas().eq(target.iter().copied()))
        })
    }

    fn alter_profiles_and_wait(&mut self, setting: &str, value: u64) -> Result<(), Violation> {
        let value = value.to_string();
        self.submit_until(&alter_profiles(setting, value.clone()), |image| {
            image
                .topic_named(PROFILES_TOPIC)
                .is_some_and(|topic| topic.overrides.get(setting) == Some(&value))
        })
    }

    /// Returns a `max.compaction.lag.ms` that stops compaction on some brokers.
    fn draw_lagging_brokers(&mut self) -> u64 {
        let rng = &mut self.first_copies.rng;
        self.brokers.keys().filter(|_| rng.chance(450)).fold(LAG_MAX_MS, |lag, id| lag | (1 << id.0))
    }

    fn create_profiles_topic(&mut self) {
        if self.image().brokers().filter(|broker| broker.is_active()).count() < 3 {
            return;
        }
        let settings = [
            ("cleanup.policy", "compact".to_owned()),
            ("min.insync.replicas", "2".to_owned()),
            ("segment.bytes", (64 * 1024).to_string()),
            ("max.compaction.lag.ms", self.draw_lagging_brokers().to_string()),
            ("delete.retention.ms", self.first_copies.rng.below(300).to_string()),
        ];
        self.submit(Request::CreateTopic(CreateTopic {
            name: PROFILES_TOPIC.to_owned(),
            partitions: 1,
            replicas: Some(3),
            config: settings.into_iter().map(|(name, value)| (name.to_owned(), value)).collect_map(),
            ..CreateTopic::default()
        }));
    }

    fn profiles_partition(&self) -> Option<TopicPartition> {
        self.image().topic_named(PROFILES_TOPIC).map(|topic| World::partition_id(topic.id, 0))
    }

    fn profiles_state(&self, partition: TopicPartition) -> &Partition {
        self.image().partition(partition).expect("the topic is never deleted")
    }
}

fn alter_profiles(setting: &str, value: String) -> Request {
    let set_config = [(setting.to_owned(), value)].collect_map();
    Request::AlterTopic(AlterTopic { name: PROFILES_TOPIC.to_owned(), set_config, ..AlterTopic::default() })
}
