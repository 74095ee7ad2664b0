//! Topics gain replicas as brokers join, one partition at a time, unless a user chose their count. A key index keeps the retention.

use std::sync::Arc;
use std::time::Duration;

use quire_engine::Time;
use quire_engine::controller::image::Topic;
use quire_engine::controller::partitions::maintenance::TopicMaintenance;
use quire_engine::controller::partitions::preferred::{Action, Input};
use quire_engine::controller::{AlterTopic, CreateTopic, Reassign, Request};
use quire_engine::machine::EventMachine;
use quire_protocol::{BrokerId, OFFSETS_TOPIC, PartitionIndex, TRANSACTIONS_TOPIC, TopicPartition};

use crate::fixtures::{TestController, create_request, settings_map};

const RETRY_INTERVAL: Duration = Duration::from_secs(1);
const PARTITIONS: u32 = 4;

struct Cluster {
    controller: TestController,
    maintenance: TopicMaintenance,
    now: Duration,
}

impl Cluster {
    /// Returns one broker with the offsets topic and a topic whose user chose one replica.
    fn with_one_broker() -> Cluster {
        let maintenance = TopicMaintenance::new(Time::ZERO, RETRY_INTERVAL, Arc::default());
        let mut controller = TestController::new(7);
        controller.add_broker(BrokerId(1), "");
        for (name, replicas) in [(OFFSETS_TOPIC, None), ("orders", Some(1))] {
            controller.commit(create_request(name, PARTITIONS, replicas));
        }
        Cluster { controller, maintenance, now: Duration::ZERO }
    }

    /// Commits proposals until there are no more, and returns their number.
    fn commit_all_proposals(&mut self) -> usize {
        let mut proposed = 0;
        let mut inputs = vec![Input::Image(Arc::clone(self.controller.image()))];
        loop {
            let mut actions = Vec::new();
            for input in inputs.drain(..) {
                self.maintenance.handle(Time::after_origin(self.now), input, &mut actions);
            }
            assert!(actions.len() < 2, "one at a time: {actions:?}");
            for Action::Propose(request) in actions {
                proposed += 1;
                self.controller.commit(request);
                let image = Arc::clone(self.controller.image());
                inputs = vec![Input::Image(image), Input::Completed];
            }
            if inputs.is_empty() {
                let Some(deadline) = self.maintenance.deadline() else { return proposed };
                self.now = deadline.since(Time::ZERO);
                inputs.push(Input::TimePassed);
            }
        }
    }

    /// Adds a broker, and lets the new replicas of the topic catch up.
    fn join(&mut self, broker: u32, topic: &str) {
        self.controller.add_broker(BrokerId(broker), "");
        self.commit_all_proposals();
        self.controller.fill_isr(topic);
        self.commit_all_proposals();
    }

    fn topic(&self, name: &str) -> &Topic {
        self.controller.image().topic_named(name).expect("it exists")
    }

    /// Returns the replica count and `min.insync.replicas`.
    fn counts(&self, name: &str) -> (u32, u32) {
        (self.topic(name).replicas, self.topic(name).config.min_insync_replicas)
    }

    fn alter(&mut self, name: &str, set: &[(&str, &str)], unset: &[&str]) {
        let (set_config, unset_config) =
            (settings_map(set), unset.iter().map(|key| (*key).to_owned()).collect());
        self.controller.commit(Request::AlterTopic(AlterTopic {
            name: name.into(),
            set_config,
            unset_config,
            ..AlterTopic::default()
        }));
    }

    fn set_defaults(&mut self, set: &[(&str, &str)]) {
        self.controller.commit(Request::ChangeTopicDefaults { set: settings_map(set), unset: Vec::new() });
    }

    /// Returns `retention.ms` in seconds, and `retention.bytes`.
    fn retention(&self, name: &str) -> (Option<u64>, Option<u64>) {
        let config = &self.topic(name).config;
        (config.retention.map(|time| time.as_secs()), config.retention_bytes)
    }

    fn replicas(&self, name: &str) -> Vec<Vec<u32>> {
        let topic = self.controller.image().topic_named(name).expect("it exists");
        topic.partitions.iter().map(|it| it.target_replicas().map(|id| id.0).collect()).collect()
    }
}

#[test]
fn offsets_have_three_replicas_once_there_are_three_brokers() {
    let mut cluster = Cluster::with_one_broker();
    assert_eq!(cluster.commit_all_proposals(), 0, "one broker is all there is");
    cluster.controller.add_broker(BrokerId(2), "");
    assert_eq!(cluster.commit_all_proposals(), PARTITIONS as usize);
    assert_eq!(cluster.replicas(OFFSETS_TOPIC), [[2, 1], [2, 1], [1, 2], [1, 2]]);
    assert_eq!(cluster.commit_all_proposals(), 0);
    cluster.controller.add_broker(BrokerId(3), "");
    assert_eq!(cluster.commit_all_proposals(), 0, "one change of a partition follows the other");
    cluster.controller.fill_isr(OFFSETS_TOPIC);
    assert_eq!(cluster.commit_all_proposals(), PARTITIONS as usize);
    assert_eq!(cluster.replicas(OFFSETS_TOPIC), [[3, 2, 1], [2, 1, 3], [1, 2, 3], [1, 2, 3]]);
    cluster.controller.fill_isr(OFFSETS_TOPIC);
    assert_eq!(cluster.commit_all_proposals(), 1, "commits wait for a second replica from now on");
    let topic = cluster.controller.image().topic_named(OFFSETS_TOPIC).expect("it exists");
    assert_eq!((topic.replicas, topic.config.min_insync_replicas), (3, 2));
    assert_eq!(cluster.commit_all_proposals(), 0);
    assert_eq!(cluster.replicas("orders"), vec![vec![1]; PARTITIONS as usize], "that is its user's choice");
}

#[test]
fn a_count_that_the_clusters_size_has_capped_grows_with_its_minimum() {
    let mut cluster = Cluster::with_one_broker();
    cluster.controller.commit(create_request("early", PARTITIONS, None));
    cluster.alter("early", &[("segment.ms", "1h")], &[]);
    assert_eq!(cluster.topic("early").ineffective_settings().count(), 0, "the uncapped count is no setting");

    for (broker, counts) in [(2, (2, 1)), (3, (3, 2)), (4, (3, 2))] {
        cluster.join(broker, "early");
        assert_eq!(cluster.counts("early"), counts);
    }
    assert_eq!(cluster.counts("orders"), (1, 1));
}

#[test]
fn a_capped_count_grows_to_the_default_at_the_topics_creation() {
    let mut cluster = Cluster::with_one_broker();
    cluster.set_defaults(&[("replicas", "2")]);
    cluster.controller.commit(create_request("early", PARTITIONS, None));
    cluster.set_defaults(&[("replicas", "3")]);
    (2..=3).for_each(|broker| cluster.join(broker, "early"));
    assert_eq!(cluster.counts("early"), (2, 1));
}

#[test]
fn a_lowered_count_or_a_cancellation_ends_the_growth() {
    for replicas in [Some(vec![BrokerId(1)]), None] {
        let mut cluster = Cluster::with_one_broker();
        cluster.controller.commit(create_request("early", 1, None));
        cluster.controller.add_broker(BrokerId(2), "");
        cluster.commit_all_proposals();
        let partition = TopicPartition { topic: cluster.topic("early").id, partition: PartitionIndex(0) };
        cluster.controller.commit(Request::Reassign(Reassign { partition, replicas }));
        cluster.join(3, "early");
        assert_eq!(cluster.replicas("early"), [[1]]);
    }
}

#[test]
fn a_topic_that_is_created_with_a_key_index_has_only_the_retention_that_was_set_on_it() {
    let mut cluster = Cluster::with_one_broker();
    cluster.set_defaults(&[("retention.bytes", "1000")]);
    let config = settings_map(&[("key.index.enable", "true")]);
    let topic = CreateTopic { name: "accounts".into(), partitions: 1, config, ..CreateTopic::default() };
    cluster.controller.commit(Request::CreateTopic(topic));
    assert_eq!(cluster.retention("accounts"), (None, None));
    cluster.alter("accounts", &[("retention.ms", "7d")], &[]);
    assert_eq!(cluster.commit_all_proposals(), 0);
    assert_eq!(cluster.retention("accounts"), (Some(604_800), None));
    cluster.alter("accounts", &[], &["retention.ms", "retention.bytes"]);
    assert_eq!(cluster.retention("accounts"), (None, None));
    cluster.alter("accounts", &[("key.index.enable", "false")], &[]);
    assert_eq!(cluster.retention("accounts"), (None, None), "turning the index off deletes no record");
}

#[test]
fn the_key_index_leaves_the_retention_of_an_existing_topic_alone() {
    let mut cluster = Cluster::with_one_broker();
    cluster.set_defaults(&[("retention.ms", "30d"), ("retention.bytes", "1000")]);
    cluster.controller.commit(create_request("customers", 1, None));
    for (topic, retention) in
        [("orders", (Some(604_800), None)), ("customers", (Some(2_592_000), Some(1000)))]
    {
        cluster.alter(topic, &[("key.index.enable", "true")], &[]);
        assert_eq!((cluster.commit_all_proposals(), cluster.retention(topic)), (0, retention));
        // Kafka's AlterConfigs resets every setting that it does not name.
        cluster.alter(topic, &[("key.index.enable", "false")], &["retention.ms", "retention.bytes"]);
        assert_eq!(cluster.retention(topic), retention);
    }
}

#[test]
fn a_capped_minimum_of_in_sync_replicas_rises_with_the_replicas() {
    let mut cluster = Cluster::with_one_broker();
    let config = settings_map(&[("min.insync.replicas.requested", "2")]);
    let topic = CreateTopic {
        name: "capped".into(),
        partitions: 1,
        replicas: Some(1),
        config,
        ..CreateTopic::default()
    };
    cluster.controller.commit(Request::CreateTopic(topic));
    cluster.controller.add_broker(BrokerId(2), "");
    let topic =
        |cluster: &Cluster| Arc::clone(cluster.controller.image().topic_named("capped").expect("it exists"));
    let partition = TopicPartition { topic: topic(&cluster).id, partition: PartitionIndex(0) };
    let replicas = Some(vec![BrokerId(1), BrokerId(2)]);
    cluster.controller.commit(Request::Reassign(Reassign { partition, replicas }));
    cluster.commit_all_proposals();
    assert_eq!(topic(&cluster).config.min_insync_replicas, 1, "the second replica is still copied");
    cluster.controller.fill_isr("capped");
    cluster.commit_all_proposals();
    assert_eq!(topic(&cluster).config.min_insync_replicas, 2);
    assert_eq!(topic(&cluster).ineffective_settings().count(), 0);
}

#[test]
fn new_replicas_are_on_other_racks_and_spread() {
    let mut cluster = Cluster::with_one_broker();
    for (id, rack) in [(2, ""), (3, "b"), (4, "c"), (5, "c")] {
        cluster.controller.add_broker(BrokerId(id), rack);
    }
    cluster.commit_all_proposals();
    let replicas = cluster.replicas(OFFSETS_TOPIC);
    assert!(
        replicas.iter().all(|held| held.len() == 3 && held.contains(&1) && !held.contains(&2)),
        "{replicas:?}"
    );
    let on_five = replicas.iter().filter(|held| held.contains(&5)).count();
    assert_eq!(on_five, PARTITIONS as usize / 2, "{replicas:?}");
}

#[test]
fn coordinators_spread_over_the_brokers_that_join() {
    for joins in [&[&[2][..], &[3]][..], &[&[2, 3]]] {
        let mut cluster = Cluster::with_one_broker();
        cluster.controller.commit(create_request(TRANSACTIONS_TOPIC, 16, None));
        for brokers in joins {
            brokers.iter().for_each(|id| cluster.controller.add_broker(BrokerId(*id), ""));
            cluster.commit_all_proposals();
            cluster.controller.fill_isr(TRANSACTIONS_TOPIC);
        }
        let led =
            [1, 2, 3].map(|id| cluster.replicas(TRANSACTIONS_TOPIC).iter().filter(|it| it[0] == id).count());
        assert!(led.iter().all(|count| (5..=6).contains(count)), "{led:?}");
    }
}
