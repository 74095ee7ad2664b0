//! Internal topics gain replicas as brokers join, one partition at a time. User topics do not.

use std::sync::Arc;
use std::time::Duration;

use quire_engine::controller::internal_topics::{Action, Input, InternalTopics};
use quire_engine::controller::{ChangeInSync, Controller, CreateTopic, Reassign, RegisterBroker, Request};
use quire_engine::machine::{Reactive, Replicated};
use quire_engine::{SplitMix64, Time};
use quire_protocol::{BrokerId, OFFSETS_TOPIC, PartitionIndex, Timestamp, TopicPartition};

const INTERVAL: Duration = Duration::from_secs(1);
const PARTITIONS: u32 = 4;

struct Cluster {
    controller: Controller,
    random: SplitMix64,
    internal: InternalTopics,
    now: Duration,
}

impl Cluster {
    /// Returns one broker with the offsets topic and a user topic.
    fn of_one() -> Cluster {
        let internal = InternalTopics::new(Time::ZERO, INTERVAL, Arc::default());
        let (controller, random) = (Controller::new(), SplitMix64::new(7));
        let mut cluster = Cluster { controller, random, internal, now: Duration::ZERO };
        cluster.join(1, "");
        for name in [OFFSETS_TOPIC, "orders"] {
            let topic = CreateTopic { name: name.into(), partitions: PARTITIONS, ..CreateTopic::default() };
            cluster.commit(Request::CreateTopic(topic));
        }
        cluster
    }

    fn join(&mut self, id: u32, rack: &str) {
        let broker = BrokerId(id);
        let registration = RegisterBroker {
            cluster_id: "c".to_owned(),
            broker,
            incarnation: [id as u8; 16],
            rack: rack.to_owned(),
            ..RegisterBroker::default()
        };
        self.commit(Request::RegisterBroker(registration));
        self.commit(Request::UnfenceBroker { broker, epoch: 1 });
    }

    fn commit(&mut self, request: Request) {
        let decision = self.controller.decide(Timestamp(1_000), &mut self.random, request);
        for record in decision.expect("the request is valid").records {
            self.controller.apply(&record).expect("decided records apply");
        }
    }

    /// Commits proposals until there are no more, and returns their number.
    fn settle(&mut self) -> usize {
        let mut proposed = 0;
        let mut inputs = vec![Input::Image(Arc::clone(self.controller.image()))];
        loop {
            let mut actions = Vec::new();
            for input in inputs.drain(..) {
                self.internal.handle(Time::after_origin(self.now), input, &mut actions);
            }
            assert!(actions.len() < 2, "one at a time: {actions:?}");
            for Action::Propose(request) in actions {
                proposed += 1;
                self.commit(request);
                let image = Arc::clone(self.controller.image());
                inputs = vec![Input::Image(image), Input::Completed];
            }
            if inputs.is_empty() {
                let Some(deadline) = self.internal.deadline() else { return proposed };
                self.now = deadline.since(Time::ZERO);
                inputs.push(Input::TimePassed);
            }
        }
    }

    /// Puts every replica of the offsets topic into the ISR.
    fn catch_up(&mut self) {
        self.catch_up_with(OFFSETS_TOPIC);
    }

    fn catch_up_with(&mut self, name: &str) {
        let topic = Arc::clone(self.controller.image().topic_named(name).expect("it exists"));
        for state in &topic.partitions {
            self.commit(Request::ChangeInSync(ChangeInSync {
                partition: TopicPartition { topic: topic.id, partition: state.index },
                leader: state.leader.expect("it has one"),
                leader_epoch: state.leader_epoch,
                partition_epoch: state.partition_epoch,
                in_sync: state.replicas.iter().map(|id| (*id, 1)).collect(),
            }));
        }
    }

    fn replicas(&self, name: &str) -> Vec<Vec<u32>> {
        let topic = self.controller.image().topic_named(name).expect("it exists");
        topic.partitions.iter().map(|partition| partition.target().map(|id| id.0).collect()).collect()
    }
}

#[test]
fn offsets_have_three_replicas_once_there_are_three_brokers() {
    let mut cluster = Cluster::of_one();
    assert_eq!(cluster.settle(), 0, "one broker is all there is");
    cluster.join(2, "");
    assert_eq!(cluster.settle(), PARTITIONS as usize);
    assert_eq!(cluster.replicas(OFFSETS_TOPIC), vec![vec![1, 2]; PARTITIONS as usize]);
    assert_eq!(cluster.settle(), 0);
    cluster.join(3, "");
    assert_eq!(cluster.settle(), 0, "one change of a partition follows the other");
    cluster.catch_up();
    assert_eq!(cluster.settle(), PARTITIONS as usize);
    assert_eq!(cluster.replicas(OFFSETS_TOPIC), vec![vec![1, 2, 3]; PARTITIONS as usize]);
    cluster.catch_up();
    assert_eq!(cluster.settle(), 1, "commits wait for a second replica from now on");
    let topic = cluster.controller.image().topic_named(OFFSETS_TOPIC).expect("it exists");
    assert_eq!((topic.replicas, topic.config.min_insync_replicas), (3, 2));
    assert_eq!(cluster.settle(), 0);
    assert_eq!(cluster.replicas("orders"), vec![vec![1]; PARTITIONS as usize], "that is its user's choice");
}

#[test]
fn a_capped_minimum_of_in_sync_replicas_rises_with_the_replicas() {
    let mut cluster = Cluster::of_one();
    let config = [("min.insync.replicas.requested".to_owned(), "2".to_owned())].into();
    let topic = CreateTopic { name: "capped".into(), partitions: 1, config, ..CreateTopic::default() };
    cluster.commit(Request::CreateTopic(topic));
    cluster.join(2, "");
    let topic =
        |cluster: &Cluster| Arc::clone(cluster.controller.image().topic_named("capped").expect("it exists"));
    let partition = TopicPartition { topic: topic(&cluster).id, partition: PartitionIndex(0) };
    cluster.commit(Request::Reassign(Reassign { partition, replicas: Some(vec![BrokerId(1), BrokerId(2)]) }));
    cluster.settle();
    assert_eq!(topic(&cluster).config.min_insync_replicas, 1, "the second replica is still copied");
    cluster.catch_up_with("capped");
    cluster.settle();
    assert_eq!((topic(&cluster).config.min_insync_replicas, topic(&cluster).noted().count()), (2, 0));
}

#[test]
fn new_replicas_are_on_other_racks_and_spread() {
    let mut cluster = Cluster::of_one();
    for (id, rack) in [(2, ""), (3, "b"), (4, "c"), (5, "c")] {
        cluster.join(id, rack);
    }
    cluster.settle();
    let replicas = cluster.replicas(OFFSETS_TOPIC);
    assert!(
        replicas.iter().all(|held| held.len() == 3 && held[..1] == [1] && !held.contains(&2)),
        "{replicas:?}"
    );
    let on_five = replicas.iter().filter(|held| held.contains(&5)).count();
    assert_eq!(on_five, PARTITIONS as usize / 2, "{replicas:?}");
}
