//! Operator actions: topic changes, reassignments and leader elections.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quire_engine::controller::{AlterTopic, CreateTopic, Reassign, Request};
use quire_engine::coordination::offsets_topic_config;
use quire_protocol::{
    BrokerId, CollectBTree, LeaderEpoch, OFFSETS_TOPIC, PartitionIndex, TopicId, TopicPartition,
    is_internal_topic,
};

use super::super::invariants::Violation;
use super::super::network::Node;
use super::controllers::{ProposalResult, Requester};
use super::{SimEvent, World, topic_settings};

pub(super) const OPERATOR_NODE: Node = Node(200);
/// The number of topics that are repeatedly created and deleted.
const TEMPORARY_TOPICS: usize = 1;
const OFFSETS_PARTITIONS: u32 = 2;

#[derive(Debug, Default)]
pub(super) struct Operator {
    /// The settings of the permanent topics. Temporary topics have the numbers after them.
    pub(super) topics: Vec<BTreeMap<String, String>>,
    /// The leaderships seen so far.
    led: BTreeSet<(TopicPartition, BrokerId, LeaderEpoch)>,
    next: u64,
}

impl Operator {
    pub(super) fn new(topics: &[BTreeMap<String, String>]) -> Operator {
        Operator { topics: topics.to_vec(), ..Operator::default() }
    }

    /// Records a leadership. Returns whether it is new.
    pub(super) fn record_leadership(
        &mut self,
        partition: TopicPartition,
        broker: BrokerId,
        epoch: LeaderEpoch,
    ) -> bool {
        self.led.insert((partition, broker, epoch))
    }

    /// Whether the broker has led the partition in a later epoch than this one, however briefly.
    pub(super) fn has_led_after(
        &self,
        partition: TopicPartition,
        broker: BrokerId,
        epoch: LeaderEpoch,
    ) -> bool {
        self.led.iter().any(|&(led, leader, led_in)| led == partition && leader == broker && led_in > epoch)
    }

    /// How many topics there may be.
    pub(super) fn topics_max(&self) -> usize {
        self.topics.len() + TEMPORARY_TOPICS
    }
}

pub(super) fn topic_name(topic: usize) -> String {
    format!("topic-{topic}")
}

/// Whether a topic is one of those that producers without transactions write to.
pub(super) fn is_plain_topic(name: &str) -> bool {
    name.starts_with("topic-")
}

impl World {
    pub(super) fn run_operator_step(&mut self) -> Result<(), Violation> {
        let image = self.metadata.0.image().clone();
        let missing =
            (0..self.operator.topics.len()).find(|at| image.topic_named(&topic_name(*at)).is_none());
        let is_able = image.brokers().filter(|broker| broker.is_active()).count() >= 3;
        let has_groups = !self.options.groups.is_empty() || self.consumers.len() > 0;
        if is_able && has_groups && image.topic_named(OFFSETS_TOPIC).is_none() {
            self.create_offsets_topic();
        }
        match missing {
            Some(topic) if is_able => {
                let config = self.operator.topics[topic].clone();
                self.submit_create_topic(topic, config);
            }
            Some(_) => {}
            None if !self.is_healing => self.submit_random_change(),
            None => {}
        }
        let longest = if self.is_healing { 300 } else { 700 };
        let delay = self.rng.latency(Duration::from_millis(20), Duration::from_millis(longest));
        self.schedule.after(delay, SimEvent::Operate);
        Ok(())
    }

    pub(super) fn submit_create_topic(&mut self, topic: usize, config: BTreeMap<String, String>) {
        let partitions = self.rng.between(1, 2) as u32;
        let name = topic_name(topic);
        self.submit(Request::CreateTopic(CreateTopic {
            name,
            partitions,
            replicas: Some(3),
            config,
            validate_only: false,
            creator: None,
            is_automatic: false,
        }));
    }

    /// Creates the offsets topic, as brokers do at the first coordinator lookup.
    pub(super) fn create_offsets_topic(&mut self) {
        self.submit(Request::CreateTopic(CreateTopic {
            name: OFFSETS_TOPIC.to_owned(),
            partitions: OFFSETS_PARTITIONS,
            replicas: Some(3),
            config: offsets_topic_config(),
            validate_only: false,
            creator: None,
            is_automatic: false,
        }));
    }

    fn submit_random_change(&mut self) {
        let image = self.metadata.0.image().clone();
        let partitions = self.partitions();
        let Some(id) = self.rng.pick(&partitions).copied() else { return };
        match self.rng.below(10) {
            0..=2 => self.reassign(id),
            3..=6 => self.move_leadership(id),
            7 => {
                let passing = self.operator.topics.len();
                match image.topic_named(&topic_name(passing)) {
                    Some(_) => self.submit(Request::DeleteTopic { name: topic_name(passing) }),
                    None => {
                        let config = topic_settings(&mut self.rng);
                        self.submit_create_topic(passing, config);
                    }
                }
                self.coverage.topic_changes += 1;
            }
            // The partition count of an internal topic determines where groups and transactional ids are stored.
            8 if image.topic(id.topic).is_none_or(|topic| is_internal_topic(&topic.name)) => {}
            8 => {
                let topic = image.topic(id.topic).expect("its partition was listed");
                let name = topic.name.to_string();
                let retention = self.rng.between(1500, 6000).to_string();
                let is_grown = topic.partitions.len() < 3 && self.rng.chance(200);
                let partitions = is_grown.then(|| topic.partitions.len() as u32 + 1);
                let set_config = [("retention.ms".to_owned(), retention)].collect_map();
                self.submit(Request::AlterTopic(AlterTopic {
                    name,
                    partitions,
                    set_config,
                    ..AlterTopic::default()
                }));
                self.coverage.topic_changes += 1;
            }
            _ => self.bounce_leadership(id),
        }
    }

    /// Moves leadership away and back. The interim leader misses the second change; a third replica sees the
    /// first late.
    fn bounce_leadership(&mut self, partition: TopicPartition) {
        let image = self.metadata.0.image();
        let Some(known) = image.partition(partition).cloned() else { return };
        let (Some(leader), 3) = (known.leader, known.in_sync.len()) else { return };
        let others: Vec<BrokerId> = known.in_sync.iter().copied().filter(|id| *id != leader).collect();
        if known.is_reassigning() {
            return;
        }
        let (between, late) = match self.rng.chance(500) {
            true => (others[0], others[1]),
            false => (others[1], others[0]),
        };
        let now = self.schedule.now();
        let stall = self.rng.latency(Duration::from_millis(900), Duration::from_millis(2500));
        self.log(format_args!(
            "broker {between}: leads {partition} for a moment; {late} hears nothing for {stall:?}"
        ));
        self.metadata_stalls.insert(late, now + stall);
        self.elect_leader(partition, &known.replicas, between);
        let delay = self.rng.latency(Duration::from_millis(20), Duration::from_millis(120));
        self.schedule.after(delay, SimEvent::LeadAgain { partition, leader, between });
    }

    pub(super) fn restore_leader(&mut self, partition: TopicPartition, leader: BrokerId, between: BrokerId) {
        let Some(known) = self.metadata.0.image().partition(partition).cloned() else { return };
        if known.leader != Some(between) || self.is_healing {
            return;
        }
        let now = self.schedule.now();
        let stall = self.rng.latency(Duration::from_millis(1500), Duration::from_millis(3000));
        self.metadata_stalls.insert(between, now + stall);
        self.elect_leader(partition, &known.replicas, leader);
    }

    /// Makes a replica the leader, if it is in sync.
    pub(super) fn elect_leader(
        &mut self,
        partition: TopicPartition,
        replicas: &[BrokerId],
        leader: BrokerId,
    ) {
        let rest = replicas.iter().copied().filter(|other| *other != leader);
        let replicas = std::iter::once(leader).chain(rest).collect();
        self.submit(Request::Reassign(Reassign { partition, replicas: Some(replicas) }));
        self.submit(Request::ElectPreferred { partitions: vec![partition] });
    }

    /// Assigns random replicas, or cancels the reassignment.
    fn reassign(&mut self, partition: TopicPartition) {
        let mut ids: Vec<BrokerId> = self.brokers.keys().copied().collect();
        for at in (1..ids.len()).rev() {
            ids.swap(at, self.rng.below(at as u64 + 1) as usize);
        }
        ids.truncate(3);
        let replicas = if self.rng.chance(100) { None } else { Some(ids) };
        self.submit(Request::Reassign(Reassign { partition, replicas }));
        self.coverage.reassignments += 1;
    }

    /// Moves leadership to another in-sync replica; sometimes back at once, so the leader skips an epoch.
    fn move_leadership(&mut self, partition: TopicPartition) {
        let image = self.metadata.0.image();
        let Some(known) = image.partition(partition).cloned() else { return };
        let others: Vec<BrokerId> =
            known.in_sync.iter().copied().filter(|id| Some(*id) != known.leader).collect();
        let (Some(next), Some(leader)) = (self.rng.pick(&others).copied(), known.leader) else { return };
        if known.is_reassigning() {
            return;
        }
        let mut wanted = vec![next];
        if self.rng.chance(400) {
            wanted.push(leader);
        }
        for id in wanted {
            self.elect_leader(partition, &known.replicas, id);
        }
    }

    /// Sends a request to the controller, without retries.
    pub(super) fn submit(&mut self, request: Request) {
        let number = self.operator.next;
        self.operator.next += 1;
        let now = self.schedule.now();
        let to = match self.quorum.leader() {
            Some(leader) => leader,
            None => self.pick_controller(),
        };
        let from = Requester::Operator(number);
        if let Some(due) = self.network.call_arrival_time(now, OPERATOR_NODE, to) {
            self.schedule.at(due, SimEvent::Call { to, from, request });
        }
    }

    pub(super) fn on_operator_response(&mut self, number: u64, answer: &ProposalResult) {
        self.log(format_args!("operator: request {number} is answered {answer:?}"));
    }

    /// The id and partition count of the topic with this number.
    pub(super) fn partitions_of(
        image: &quire_engine::controller::Image,
        topic: usize,
    ) -> Option<(TopicId, u32)> {
        let topic = image.topic_named(&topic_name(topic))?;
        Some((topic.id, topic.partitions.len() as u32))
    }

    pub(super) fn partition_id(topic: TopicId, partition: u32) -> TopicPartition {
        TopicPartition { topic, partition: PartitionIndex(partition) }
    }
}
