//! A topic's stored origin, and the names that topics have given up.

use std::time::Duration;

use quire_engine::controller::image::origin::Origin;
use quire_engine::controller::mirrors::{MirrorRequest, StartMirror};
use quire_engine::controller::topics::soft_deletion::DeletionRequest;
use quire_protocol::{LeaderEpoch, limits};

use super::deleted_topics::{soft_delete, undelete};
use super::*;

impl Cluster {
    fn origin(&self, name: &str) -> Origin {
        self.image().topic_named(name).expect("it exists").origin()
    }

    fn purge(&mut self, id: TopicPartition) {
        self.request(Request::Deletion(DeletionRequest::Purge(vec![id.topic])));
    }

    fn start_mirror(&mut self, name: &str, source_id: TopicId, now: Timestamp) -> TopicPartition {
        let start = StartMirror {
            topic: small_topic(name),
            source: "primary".into(),
            cluster_id: "c-2".into(),
            topic_id: Some(source_id),
            ..StartMirror::default()
        };
        let request = Request::Mirror(MirrorRequest::Start(start));
        for record in self.controller.decide(now, &mut self.random, request).expect("it starts").records {
            self.controller.apply(&record).expect("decided records apply");
        }
        TopicPartition {
            topic: self.image().topic_named(name).expect("it exists").id,
            partition: PartitionIndex(0),
        }
    }

    /// Creates a topic, and moves its leadership once.
    fn create_and_fail_over(&mut self, name: &str) -> (TopicPartition, LeaderEpoch) {
        let id = self.create_topic(CreateTopic { replicas: Some(3), ..small_topic(name) });
        let first = self.partition(id);
        let leader = first.leader.expect("it has one").0;
        self.fence(leader);
        self.unfence(leader);
        assert!(self.partition(id).leader_epoch > first.leader_epoch);
        (id, self.partition(id).leader_epoch)
    }
}

#[test]
fn a_topic_knows_whether_its_name_was_used_before() {
    let mut cluster = Cluster::with_brokers(1, 1);
    let first = cluster.create_topic(small_topic("flights"));
    assert_eq!(cluster.origin("flights"), Origin::New);

    cluster.request(soft_delete("flights"));
    let second = cluster.create_topic(small_topic("flights"));
    assert_eq!(cluster.origin("flights"), Origin::Successor);

    cluster.request(undelete(first, "old"));
    assert_eq!(cluster.origin("old"), Origin::Undeleted);

    cluster.purge(second);
    cluster.create_topic(small_topic("flights"));
    assert_eq!(cluster.origin("flights"), Origin::Successor, "no topic with the name is left");
    (0..cluster.log.len() as u64).for_each(|seed| check_replay(&cluster, seed));
}

/// librdkafka ignores a leader whose epoch is lower than one that it has seen for the name.
#[test]
fn leader_epochs_of_a_name_never_fall() {
    let removals: [fn(&mut Cluster, TopicPartition); 3] = [
        Cluster::purge,
        |cluster, id| {
            cluster.request(soft_delete("flights"));
            cluster.request(Request::Deletion(DeletionRequest::Expire(vec![id.topic])));
        },
        |cluster, id| {
            cluster.request(soft_delete("flights"));
            cluster.request(undelete(id, "renamed"));
        },
    ];
    for remove in removals {
        let mut cluster = Cluster::with_brokers(3, 1);
        let (id, epoch) = cluster.create_and_fail_over("flights");
        remove(&mut cluster, id);
        let successor = cluster.create_topic(small_topic("flights"));
        assert!(cluster.partition(successor).leader_epoch >= epoch);
        assert_eq!(cluster.origin("flights"), Origin::Successor);
    }
}

#[test]
fn only_the_last_names_are_remembered() {
    let mut cluster = Cluster::with_brokers(1, 1);
    for number in (0..=limits::FORMER_NAMES_MAX).chain([1, limits::FORMER_NAMES_MAX + 1]) {
        let id = cluster.create_topic(small_topic(&format!("scratch-{number}")));
        cluster.purge(id);
    }

    let image = cluster.image();
    assert_eq!(image.former_names().len(), limits::FORMER_NAMES_MAX);
    let is_remembered = |number| image.former_name(&format!("scratch-{number}")).is_some();
    assert_eq!([0, 1, 2, 3].map(is_remembered), [false, true, false, true], "the second name was used again");
}

#[test]
fn a_name_remembers_its_newest_mirror_in_any_order_of_purges() {
    let older_source = TopicId([1; 16]);
    let newer_source = TopicId([2; 16]);
    for order in [[0, 1], [1, 0]] {
        let mut cluster = Cluster::with_brokers(1, 1);
        let older = cluster.start_mirror("flights", older_source, NOW);
        cluster.request(soft_delete("flights"));
        let newer = cluster.start_mirror("flights", newer_source, Timestamp(NOW.0 + 1));

        order.into_iter().for_each(|index| cluster.purge([older, newer][index]));
        let remembered = cluster.image().former_name("flights").and_then(|name| name.mirror.as_ref());
        assert_eq!(remembered.map(|mirror| mirror.source_id), Some(newer_source), "{order:?}");
    }
}

#[test]
fn a_late_deletion_spares_the_next_topic_with_the_name() {
    let mut cluster = Cluster::with_brokers(1, 1);
    let first = cluster.create_topic(small_topic("flights"));
    let deletion = Request::Deletion(DeletionRequest::SoftDelete {
        name: "flights".into(),
        id: Some(first.topic),
        keep_for: Duration::from_secs(60),
        size: None,
    });
    cluster.request(Request::decode(&deletion.encode()).expect("it decodes"));

    let second = cluster.create_topic(small_topic("flights"));
    let repeated = Request::decode(&deletion.encode()).expect("it decodes");
    assert_eq!(cluster.try_request(repeated), Err(Refusal::UnknownTopicId(first.topic)));
    assert!(cluster.image().topic(second.topic).is_some());
}
