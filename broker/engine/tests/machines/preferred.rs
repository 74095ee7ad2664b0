//! Preferred leader election: its timing, its batch size, and which brokers it skips.

use std::sync::Arc;
use std::time::Duration;

use quire_engine::Time;
use quire_engine::controller::partitions::preferred::{Action, ElectionRateLimit, Input, PreferredLeaders};
use quire_engine::controller::{Image, Reassign, Request};
use quire_engine::machine::EventMachine;
use quire_protocol::{BrokerId, PartitionIndex, TopicPartition};

use crate::fixtures::{TestController, TestDriver, create_request, seconds};

const RATE_LIMIT: ElectionRateLimit =
    ElectionRateLimit { delay: Duration::from_secs(60), interval: Duration::from_secs(1), partitions_max: 2 };
const BROKER_1: BrokerId = BrokerId(1);
const BROKER_2: BrokerId = BrokerId(2);

/// Two brokers that both hold six partitions; broker 1 is the preferred leader of three.
struct Cluster {
    controller: TestController,
    preferred: PreferredLeaders,
}

impl Cluster {
    fn new() -> Cluster {
        let mut controller = TestController::new(7);
        controller.add_broker(BROKER_1, "");
        controller.add_broker(BROKER_2, "");
        controller.commit(create_request("t", 6, Some(2)));
        Cluster { controller, preferred: PreferredLeaders::new(Time::ZERO, RATE_LIMIT, Arc::default()) }
    }

    fn commit(&mut self, request: Request) {
        self.controller.commit(request);
    }

    fn handle(&mut self, at: Duration, input: Input) -> Vec<Request> {
        let actions = self.preferred.on(Time::after_origin(at), input);
        actions.into_iter().map(|Action::Propose(request)| request).collect()
    }

    fn publish_image(&mut self, at: Duration) -> Vec<Request> {
        let image = Arc::clone(self.controller.image());
        self.handle(at, Input::Image(image))
    }

    /// Fences broker 1, and brings it back into every ISR.
    fn bounce_first_broker(&mut self) {
        self.commit(Request::FenceBroker { broker: BROKER_1, epoch: 1 });
        assert_eq!(self.count_led_by(BROKER_1), 0);
        self.commit(Request::UnfenceBroker { broker: BROKER_1, epoch: 1 });
        self.controller.fill_isr("t");
    }

    fn image(&self) -> &Image {
        self.controller.image()
    }

    fn partitions(&self) -> Vec<TopicPartition> {
        let topic = self.image().topic_named("t").expect("it exists").clone();
        let id = |index| TopicPartition { topic: topic.id, partition: PartitionIndex(index) };
        (0..6).map(id).collect()
    }

    /// Returns the partitions whose preferred leader is broker 1.
    fn first_broker_partitions(&self) -> Vec<TopicPartition> {
        let is_of_one =
            |id: &TopicPartition| self.image().partition(*id).is_some_and(|p| p.replicas[0] == BROKER_1);
        self.partitions().into_iter().filter(is_of_one).collect()
    }

    fn count_led_by(&self, broker: BrokerId) -> usize {
        let led = |id: &TopicPartition| self.image().partition(*id).is_some_and(|p| p.leader == Some(broker));
        self.partitions().iter().filter(|id| led(id)).count()
    }

    fn deadline(&self) -> Option<Duration> {
        self.preferred.deadline().map(|at| at.since(Time::ZERO))
    }
}

fn election_requests(partitions: &[TopicPartition]) -> Vec<Request> {
    vec![Request::ElectPreferred { partitions: partitions.to_vec() }]
}

#[test]
fn preferred_leader_returns_after_its_delay_in_small_batches() {
    let mut cluster = Cluster::new();
    cluster.publish_image(seconds(0));
    let of_one = cluster.first_broker_partitions();
    assert_eq!(of_one.len(), 3, "brokers are preferred equally often");
    assert_eq!(cluster.handle(seconds(1), Input::TimePassed), []);
    assert_eq!(cluster.deadline(), None, "no leadership must move, so there is no deadline");

    cluster.commit(Request::FenceBroker { broker: BROKER_1, epoch: 1 });
    cluster.publish_image(seconds(100));
    cluster.commit(Request::UnfenceBroker { broker: BROKER_1, epoch: 1 });
    cluster.publish_image(seconds(200));
    assert_eq!(cluster.handle(seconds(201), Input::TimePassed), [], "it is not in sync yet");
    cluster.controller.fill_isr("t");
    assert_eq!(cluster.count_led_by(BROKER_1), 0);
    assert_eq!(cluster.publish_image(seconds(210)), []);
    assert_eq!(cluster.handle(seconds(211), Input::TimePassed), []);
    assert_eq!(cluster.deadline(), Some(seconds(260)), "its rest is over a minute after it came back");
    assert_eq!(cluster.handle(seconds(260) - Duration::from_nanos(1), Input::TimePassed), []);

    let first = cluster.handle(seconds(260), Input::TimePassed);
    assert_eq!(first, election_requests(&of_one[..2]));
    assert_eq!(cluster.handle(seconds(265), Input::TimePassed), [], "one request at a time");
    first.into_iter().for_each(|request| cluster.commit(request));
    cluster.publish_image(seconds(265));
    let second = cluster.handle(seconds(266), Input::Completed);
    assert_eq!(second, election_requests(&of_one[2..]));
    second.into_iter().for_each(|request| cluster.commit(request));
    assert_eq!(cluster.count_led_by(BROKER_1), 3);
    cluster.publish_image(seconds(267));
    assert_eq!(cluster.handle(seconds(268), Input::Completed), []);
    assert_eq!(cluster.deadline(), None);
}

#[test]
fn failed_preferred_election_is_retried_after_the_interval() {
    let mut cluster = Cluster::new();
    cluster.bounce_first_broker();
    cluster.publish_image(seconds(0));
    let proposed = cluster.handle(seconds(60), Input::TimePassed);
    assert_eq!(proposed.len(), 1);
    assert_eq!(cluster.handle(seconds(60), Input::Completed), []);
    assert_eq!(cluster.deadline(), Some(seconds(61)));
    assert_eq!(cluster.handle(seconds(61), Input::TimePassed), proposed);
}

#[test]
fn preferred_election_skips_draining_and_fenced_brokers_and_reassignments() {
    let mut cluster = Cluster::new();
    cluster.bounce_first_broker();
    let moved = cluster.first_broker_partitions()[0];
    cluster.controller.add_broker(BrokerId(3), "");
    let replicas = Some(vec![BROKER_1, BrokerId(3)]);
    cluster.commit(Request::Reassign(Reassign { partition: moved, replicas }));
    cluster.publish_image(seconds(0));
    let others = cluster.first_broker_partitions();
    let others: Vec<_> = others.into_iter().filter(|id| *id != moved).collect();
    assert_eq!(cluster.handle(seconds(60), Input::TimePassed), election_requests(&others));
    cluster.handle(seconds(60), Input::Completed);

    cluster.commit(Request::DrainBroker { broker: BROKER_1, epoch: 1 });
    cluster.publish_image(seconds(61));
    assert_eq!(cluster.handle(seconds(200), Input::TimePassed), []);
    cluster.commit(Request::UnfenceBroker { broker: BROKER_1, epoch: 1 });
    cluster.publish_image(seconds(201));
    assert_eq!(cluster.handle(seconds(260), Input::TimePassed), [], "the delay restarts after a drain");
    assert_eq!(cluster.handle(seconds(261), Input::TimePassed), election_requests(&others));
}

#[test]
fn frequent_image_changes_do_not_postpone_the_election() {
    let mut cluster = Cluster::new();
    cluster.bounce_first_broker();
    cluster.publish_image(seconds(0));
    let mut proposed = Vec::new();
    for tenth in 1..=620 {
        proposed.extend(cluster.publish_image(Duration::from_millis(100 * tenth)));
    }
    assert_eq!(proposed.len(), 1);
}
