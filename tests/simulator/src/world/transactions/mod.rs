//! Transactions in a run: their topics, their events, and the end of the run.
//!
//! Producers (`producers.rs`) send calls, which brokers serve as the product's handlers do (`calls.rs`). `reads.rs` watches the replicas.
//! The topics are separate from those of the other producers, so that a run without transactions does not change.

mod calls;
mod deletions;
mod producers;
mod reads;
mod stalled_commits;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quire_engine::Time;
use quire_engine::controller::{CreateTopic, Request};
use quire_engine::coordination::offsets_topic_config;
use quire_engine::transaction::TransactionSettings;
use quire_engine::transaction::request::Participant;
use quire_protocol::transaction::TransactionNumber;
use quire_protocol::{
    BrokerId, CollectBTree, LeaderEpoch, OFFSETS_TOPIC, ProducerEpoch, ProducerId, TRANSACTIONS_TOPIC,
    TopicPartition,
};

use super::super::invariants::Violation;
use super::super::rng::Rng;
use super::super::transactions::replay::Replay;
use super::super::transactions::{LOOP_GROUP, Ledger};
use super::faults::Crash;
use super::{FAULT_PHASE_DURATION, Process, SimEvent, World};
use calls::{Call, CallResult, WaitingHandler};
use producers::Producer;

/// Two partitions, often with short retention. The first is the loop's input.
const TRANSFERS_TOPIC: &str = "transfers";
/// One partition that is compacted as often as possible.
const BALANCES_TOPIC: &str = "balances";
/// Producers and their calls are disturbed for this long after the other faults, because those often let no transaction through.
const DISTURBANCE_AFTER_FAULTS: Duration = Duration::from_millis(1500);
/// Long enough for a leader to seal a segment and compact it.
const ABSENCE_DURATION: Duration = Duration::from_secs(3);
/// Above every id that the controller assigns in a run.
const FIRST_PRODUCER_ID: u64 = 1 << 40;
/// Only seeds from this one on have the extended scenarios of transactions, so that the regression seeds below it keep their runs.
pub const FIRST_EXTENDED_SEED: u64 = 1 << 32;

#[derive(Debug, Clone)]
pub(super) struct TransactionOptions {
    /// The number of producers beside the loop.
    producers: usize,
    epoch_max: ProducerEpoch,
    /// Whether a follower of the compacted partition is away after the other faults.
    has_absence: bool,
    /// Whether producers have several batches in flight to one partition.
    has_pipelining: bool,
    /// Whether handlers stall between the confirmation of a transaction and the commit of its offsets.
    has_stalled_commits: bool,
    /// Whether an operator trims the partitions that are not compacted.
    pub(super) has_trims: bool,
    /// Whether producers also write to a topic that is repeatedly created and deleted.
    has_temporary_topic: bool,
    pub(super) transfers: BTreeMap<String, String>,
    pub(super) balances: BTreeMap<String, String>,
}

#[derive(Debug)]
pub(super) struct Transactions {
    pub(super) settings: TransactionSettings,
    /// The partitions that transactions write to, once all topics exist. The first is the loop's input, and the last is compacted.
    pub(super) partitions: Vec<TopicPartition>,
    /// The partition of the temporary topic, which is among `partitions` while it exists.
    temporary: Option<TopicPartition>,
    rng: Rng,
    has_pipelining: bool,
    producers: Vec<Producer>,
    calls: BTreeMap<u64, Call>,
    /// The results of pipelined batches whose producer still waits for an earlier batch.
    early_results: BTreeMap<u64, CallResult>,
    /// The markers that were sent, by producer id, number and participant.
    markers: BTreeSet<(ProducerId, u32, Participant)>,
    /// The calls with markers whose sender waits for a result.
    awaited_markers: BTreeSet<u64>,
    /// The calls whose batch a deposed leader found out of order, because it lacks the batch that its successor has acknowledged.
    sequence_gaps_at_deposed_leaders: BTreeSet<u64>,
    /// The confirmed commits of offsets that wait for their group coordinator's next load.
    stalled_commits: Vec<(WaitingHandler, TransactionNumber)>,
    /// The last active coordinator.
    coordinator: Option<(BrokerId, LeaderEpoch)>,
    next_serial: u64,
    pub(super) ledger: Ledger,
    replays: BTreeMap<(Process, TopicPartition), Replay>,
}

#[derive(Debug)]
pub(super) enum TransactionEvent {
    /// A producer sends its next request, or repeats it. Only the event of its latest step counts.
    Wake { producer: usize, step: u64 },
    /// A call arrives at a broker.
    Request { broker: BrokerId, call: u64 },
    /// A broker starts the next call of a connection.
    NextRequest { process: Process, call: u64 },
    /// The result of a call arrives at its sender.
    Response { call: u64, result: CallResult },
    /// A producer is killed or paused, or an operator aborts its transaction.
    Disturb,
    /// A follower of the compacted partition is killed inside a transaction.
    StopFollower,
    /// An operator moves the loop's group so that this broker loads it again.
    ReloadGroups(BrokerId),
    /// An operator trims a partition.
    Trim,
    /// An operator creates or deletes the temporary topic.
    ChangeTemporaryTopic,
    /// A committed reader reads from a random replica and offset.
    Read,
}

impl TransactionOptions {
    /// Draws the options of a quarter of the seeds. The constant gives no transactions to the older regression seeds of `tests/sim.rs`.
    pub(super) fn draw(seed: u64) -> Option<TransactionOptions> {
        let mut rng = Rng::new(seed ^ 0x7a14_cdb9);
        if !rng.chance(250) {
            return None;
        }
        let setting = |name: &str, value: u64| (name.to_owned(), value.to_string());
        let mut common = || {
            let min_isr = setting("min.insync.replicas", if rng.chance(250) { 1 } else { 2 });
            [min_isr, setting("segment.bytes", 64 * 1024), setting("segment.ms", 1000)].collect_map()
        };
        let (mut transfers, mut balances) = (common(), common());
        if rng.chance(500) {
            transfers.extend([setting("retention.ms", rng.between(500, 3000))]);
        }
        balances.extend([
            ("cleanup.policy".to_owned(), "compact".to_owned()),
            setting("max.compaction.lag.ms", 100),
            setting("delete.retention.ms", rng.below(1000)),
        ]);
        let (producers, epoch_max) = (rng.between(3, 6) as usize, ProducerEpoch(rng.between(2, 12) as u16));
        let has_absence = rng.chance(300);
        let mut extended = |per_mille| seed >= FIRST_EXTENDED_SEED && rng.chance(per_mille);
        Some(TransactionOptions {
            producers,
            epoch_max,
            has_absence,
            has_pipelining: extended(700),
            has_stalled_commits: extended(500),
            has_trims: extended(500),
            has_temporary_topic: extended(500),
            transfers,
            balances,
        })
    }
}

impl Transactions {
    pub(super) fn new(seed: u64, options: Option<&TransactionOptions>) -> Transactions {
        let mut rng = Rng::new(seed ^ 0x7a25_e125);
        let defaults = TransactionSettings::default();
        let epoch_max = options.map_or(defaults.epoch_max, |options| options.epoch_max);
        Transactions {
            settings: TransactionSettings { epoch_max, ..defaults },
            partitions: Vec::new(),
            temporary: None,
            producers: options
                .map(|it| producers::draw_producers(it.producers, &mut rng))
                .unwrap_or_default(),
            rng,
            has_pipelining: options.is_some_and(|options| options.has_pipelining),
            calls: BTreeMap::new(),
            early_results: BTreeMap::new(),
            markers: BTreeSet::new(),
            awaited_markers: BTreeSet::new(),
            sequence_gaps_at_deposed_leaders: BTreeSet::new(),
            stalled_commits: Vec::new(),
            coordinator: None,
            next_serial: 0,
            ledger: Ledger::default(),
            replays: BTreeMap::new(),
        }
    }

    pub(super) fn has_call(&self, id: u64) -> bool {
        self.calls.contains_key(&id)
    }

    fn next_serial(&mut self) -> u64 {
        self.next_serial += 1;
        self.next_serial
    }

    fn spare_producer_id(&mut self) -> ProducerId {
        ProducerId(FIRST_PRODUCER_ID + self.next_serial())
    }

    fn draw_millis(&mut self, shortest: u64, longest: u64) -> Duration {
        Duration::from_millis(self.rng.between(shortest, longest))
    }
}

impl World {
    pub(super) fn start_transactions(&mut self) {
        let Some(options) = self.options.transactions.clone() else { return };
        self.coverage.with_transactions = 1;
        for producer in 0..self.transactions.producers.len() {
            self.wake_producer_after(producer, Duration::from_millis(100));
        }
        self.schedule_transaction_event(Duration::from_millis(300), TransactionEvent::Read);
        self.schedule_transaction_event(Duration::from_millis(900), TransactionEvent::Disturb);
        if options.has_trims {
            self.schedule_transaction_event(Duration::from_millis(600), TransactionEvent::Trim);
        }
        if options.has_temporary_topic {
            self.schedule_transaction_event(
                Duration::from_millis(300),
                TransactionEvent::ChangeTemporaryTopic,
            );
        }
        if options.has_absence {
            self.schedule_transaction_event(
                FAULT_PHASE_DURATION + Duration::from_millis(300),
                TransactionEvent::StopFollower,
            );
        }
    }

    /// Enables transactions and creates the missing topics, as the first lookup of a coordinator does.
    fn create_transaction_topics(&mut self) {
        let Some(options) = self.options.transactions.clone() else { return };
        if self.image().brokers().filter(|broker| broker.is_active()).count() < 3 {
            return;
        }
        if self.image().topic_named(OFFSETS_TOPIC).is_none() {
            self.create_offsets_topic();
        }
        let topics = [
            (TRANSACTIONS_TOPIC, 1, offsets_topic_config()),
            (TRANSFERS_TOPIC, 2, options.transfers),
            (BALANCES_TOPIC, 1, options.balances),
        ];
        for (name, partitions, config) in topics {
            if self.image().topic_named(name).is_none() {
                self.create_transaction_topic(name, partitions, config);
            }
        }
    }

    fn create_transaction_topic(&mut self, name: &str, partitions: u32, config: BTreeMap<String, String>) {
        let (name, replicas) = (name.to_owned(), Some(3));
        let topic = CreateTopic {
            name,
            partitions,
            replicas,
            config,
            validate_only: false,
            creator: None,
            is_automatic: false,
        };
        self.submit(Request::CreateTopic(topic));
    }

    pub(super) fn on_transaction_event(&mut self, event: TransactionEvent) -> Result<(), Violation> {
        match event {
            TransactionEvent::Wake { producer, step } => self.wake_producer(producer, step),
            TransactionEvent::Request { broker, call } => self.serve_call(broker, call),
            TransactionEvent::NextRequest { process, call } => self.serve_next_call(process, call),
            TransactionEvent::Response { call, result } => self.on_call_response(call, result),
            TransactionEvent::Disturb => {
                self.disturb_producer();
                Ok(())
            }
            TransactionEvent::StopFollower => {
                self.stop_follower();
                Ok(())
            }
            TransactionEvent::ReloadGroups(broker) => {
                self.reload_groups(broker);
                Ok(())
            }
            TransactionEvent::Trim => self.trim_at_random(),
            TransactionEvent::ChangeTemporaryTopic => {
                self.change_temporary_topic();
                Ok(())
            }
            TransactionEvent::Read => self.read_at_random(),
        }
    }

    /// After the faults every producer commits again, and then no transaction stays open and no offset pending. Only an offline
    /// partition excuses that, and only for the transactions that need it.
    pub(super) fn why_transactions_are_not_healed(&self) -> Option<String> {
        let Transactions { producers, ledger, partitions, .. } = &self.transactions;
        if let Some(producer) = producers.iter().position(|producer| !producer.has_stopped) {
            return Some(format!(
                "a producer has not committed since the faults ended: {:?}",
                producers[producer]
            ));
        }
        if self.is_offline(self.coordinator_partition()) || !ledger.is_complete() {
            return None;
        }
        let is_online =
            |participant: &Participant| !self.is_offline(self.partition_of_participant(participant));
        if let Some((id, record)) =
            ledger.unfinished().find(|(_, record)| record.participants.iter().all(is_online))
        {
            return Some(format!("the transaction of {id} has not ended: {record:?}"));
        }
        if let Some((participant, attempt)) = ledger.open_attempts().find(|(it, _)| is_online(it)) {
            return Some(format!("{attempt:?} is open in {participant:?}"));
        }
        partitions.iter().filter(|id| !self.needs_unclean_election(**id)).find_map(|id| {
            self.replicas_of(*id).into_iter().find_map(|(broker, handle)| {
                let (stable, high) = (handle.reader().last_stable_offset(), handle.reader().high_watermark());
                (stable != high).then(|| format!("{id} is stable to {stable} of {high} at {broker}"))
            })
        })
    }

    /// Reads every replica from its start.
    pub(super) fn check_transactions_healed(&mut self) -> Result<(), Violation> {
        for partition in self.transactions.partitions.clone() {
            for (broker, handle) in self.replicas_of(partition) {
                self.transactions.replays.remove(&(self.process_id(broker), partition));
                self.check_transactions(broker, &handle)?;
            }
        }
        self.coverage.transactions_blocked =
            u64::from(self.options.has_transactions() && self.is_any_log_offline());
        self.coverage.transactions_unchecked = u64::from(!self.transactions.ledger.is_complete());
        Ok(())
    }

    fn disturbs_transactions(&self) -> bool {
        let after_faults = if self.has_absence() { ABSENCE_DURATION } else { DISTURBANCE_AFTER_FAULTS };
        self.schedule.now() < Time::ZERO + FAULT_PHASE_DURATION + after_faults
    }

    fn has_absence(&self) -> bool {
        self.options.transactions.as_ref().is_some_and(|options| options.has_absence)
    }

    /// Kills a follower that lacks a marker, and keeps it down while its leader compacts.
    /// Among the other faults a leader rarely gets that far.
    fn stop_follower(&mut self) {
        let replicas =
            self.transactions.partitions.last().map(|id| self.replicas_of(*id)).unwrap_or_default();
        let mut followers = replicas.iter().filter(|(_, handle)| !handle.role().is_leading);
        match followers.find(|(_, handle)| !handle.reader().open_transactions().is_empty()) {
            Some((id, _)) => {
                self.brokers.get_mut(id).expect("it has a replica").down_until =
                    self.schedule.now() + ABSENCE_DURATION;
                self.crash(*id, Crash::Kill);
            }
            None if self.disturbs_transactions() => {
                self.schedule_transaction_event(Duration::from_millis(10), TransactionEvent::StopFollower);
            }
            None => {}
        }
    }

    fn schedule_transaction_event(&mut self, delay: Duration, event: TransactionEvent) {
        self.schedule.after(delay, SimEvent::Transaction(event));
    }

    /// Notes the partitions once all topics exist. Returns whether they do.
    fn find_transaction_topics(&mut self) -> bool {
        let partition = |(name, index)| Some(World::partition_id(self.image().topic_named(name)?.id, index));
        let wanted = [(TRANSFERS_TOPIC, 0), (TRANSFERS_TOPIC, 1), (BALANCES_TOPIC, 0)];
        let found: Option<Vec<_>> = wanted.into_iter().map(partition).collect();
        let has_coordinators = self.coordinator_partition().and(self.offsets_partition(LOOP_GROUP)).is_some();
        self.transactions.partitions = found.filter(|_| has_coordinators).unwrap_or_default();
        !self.transactions.partitions.is_empty()
    }

    fn coordinator_partition(&self) -> Option<TopicPartition> {
        self.image().topic_named(TRANSACTIONS_TOPIC).map(|topic| World::partition_id(topic.id, 0))
    }

    fn partition_of_participant(&self, participant: &Participant) -> Option<TopicPartition> {
        match participant {
            Participant::Partition(id) => Some(*id),
            Participant::Group(group) => self.offsets_partition(group),
        }
    }

    fn is_offline(&self, partition: Option<TopicPartition>) -> bool {
        partition.is_some_and(|id| self.needs_unclean_election(id))
    }

    fn is_any_log_offline(&self) -> bool {
        let internal = [self.coordinator_partition(), self.offsets_partition(LOOP_GROUP)];
        self.transactions.partitions.iter().copied().map(Some).chain(internal).any(|id| self.is_offline(id))
    }
}
