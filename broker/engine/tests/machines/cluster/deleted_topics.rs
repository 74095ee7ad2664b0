//! Soft deletion, and the protection of topics.

use std::assert_matches;
use std::time::Duration;

use quire_engine::controller::image::soft_deletion::TopicSize;
use quire_engine::controller::topics::deleted_replicas;
use quire_engine::controller::topics::soft_deletion::DeletionRequest;
use quire_engine::controller::topics::undeletion::{SetAside, Undelete};
use quire_protocol::limits;

use super::*;

const PROTECTION: &str = "deletion.protection.enable";

pub(super) fn soft_delete(name: &str) -> Request {
    soft_delete_with(name, 1000)
}

fn soft_delete_with(name: &str, offsets: u64) -> Request {
    let size = Some(TopicSize { offsets, bytes: 100 * offsets });
    Request::Deletion(DeletionRequest::SoftDelete {
        name: name.into(),
        id: None,
        keep_for: Duration::from_secs(60),
        size,
    })
}

pub(super) fn undelete(id: TopicPartition, name: &str) -> Request {
    Request::Deletion(DeletionRequest::Undelete(Undelete {
        id: id.topic,
        name: name.into(),
        set_aside: None,
        offsets: [].into(),
    }))
}

fn undelete_in_place(id: TopicPartition, is_forced: bool) -> Request {
    let set_aside = Some(SetAside { name: "aside".into(), is_forced });
    Request::Deletion(DeletionRequest::Undelete(Undelete {
        id: id.topic,
        name: "flights".into(),
        set_aside,
        offsets: [].into(),
    }))
}

fn alter(key: &str, value: &str) -> Request {
    let set_config = [(key.to_owned(), value.to_owned())].into();
    Request::AlterTopic(AlterTopic { name: "flights".into(), set_config, ..AlterTopic::default() })
}

#[test]
fn a_deleted_topic_frees_its_name_gets_new_leaders_and_returns_unchanged() {
    let mut cluster = Cluster::with_brokers(3, 1);
    let id = cluster.create_topic(CreateTopic { replicas: Some(3), ..small_topic("flights") });
    cluster.set_topic_config("retention.ms", "5000");
    let (config, leader) =
        (cluster.image().topic(id.topic).expect("it exists").config.clone(), cluster.partition(id).leader);
    cluster.request(soft_delete("flights"));
    assert!(cluster.image().topic(id.topic).is_none() && cluster.image().topics().next().is_none());
    cluster.fence(leader.expect("it has one").0);
    cluster.create_topic(CreateTopic { replicas: Some(1), ..small_topic("flights") });
    assert_eq!(
        cluster.try_request(undelete(id, "flights")),
        Err(Refusal::TopicExists { name: "flights".into() })
    );
    check_replay(&cluster, 0);
    for _ in 0..2 {
        cluster.request(undelete(id, "old"));
    }
    let topic = cluster.image().topic_named("old").expect("it is back");
    assert_eq!((topic.id, &topic.config), (id.topic, &config));
    assert!(cluster.partition(id).leader.is_some_and(|new| Some(new) != leader));
    check_replay(&cluster, 0);
}

#[test]
fn expiry_takes_only_deleted_topics_and_a_purge_takes_any() {
    let mut cluster = Cluster::with_brokers(1, 1);
    let [deleted, live] = ["deleted", "live"].map(|name| cluster.create_topic(small_topic(name)));
    cluster.request(soft_delete("deleted"));
    cluster.request(Request::Deletion(DeletionRequest::Expire(vec![deleted.topic, live.topic])));
    assert_eq!(
        cluster.try_request(undelete(deleted, "deleted")),
        Err(Refusal::UnknownTopicId(deleted.topic))
    );
    assert!(cluster.image().topic(live.topic).is_some());
    cluster.request(Request::Deletion(DeletionRequest::Purge(vec![live.topic])));
    assert!(cluster.image().replicated_topic(live.topic).is_none());
}

#[test]
fn deleted_topics_are_bounded_and_one_user_does_not_push_out_another() {
    let mut cluster = Cluster::with_brokers(1, 1);
    let precious =
        cluster.create_topic(CreateTopic { creator: Some("shop".into()), ..small_topic("orders") });
    cluster.request(soft_delete("orders"));
    for _ in 0..limits::SOFT_DELETED_TOPICS_MAX + 10 {
        cluster.create_topic(CreateTopic { creator: Some("tests".into()), ..small_topic("scratch") });
        cluster.request(soft_delete("scratch"));
    }
    assert_eq!(cluster.image().soft_deleted_topics().len(), limits::SOFT_DELETED_TOPICS_MAX);
    cluster.request(undelete(precious, "orders"));
}

#[test]
fn a_protected_topic_refuses_whatever_deletes_records_until_the_protection_is_removed() {
    let mut cluster = Cluster::with_brokers(1, 1);
    let id = cluster.create_topic(small_topic("flights"));
    cluster.set_topic_config(PROTECTION, "true");
    let both =
        [(PROTECTION, "false"), ("retention.ms", "7")].map(|(key, value)| (key.to_owned(), value.to_owned()));
    for request in [
        soft_delete("flights"),
        Request::DeleteTopic { name: "flights".into() },
        Request::Deletion(DeletionRequest::Purge(vec![id.topic])),
        alter("retention.ms", "7"),
        alter("retention.bytes", "1000000"),
        alter("cleanup.policy", "compact"),
        Request::AlterTopic(AlterTopic {
            name: "flights".into(),
            unset_config: vec![PROTECTION.into()],
            ..AlterTopic::default()
        }),
        Request::AlterTopic(AlterTopic {
            name: "flights".into(),
            set_config: both.into(),
            ..AlterTopic::default()
        }),
    ] {
        let result = cluster.try_request(request.clone());
        assert_matches!(result, Err(Refusal::Protected { .. }), "{request:?}: {result:?}");
    }
    cluster.request(alter("retention.ms", "-1"));
    cluster.request(alter(PROTECTION, "false"));
    cluster.request(soft_delete("flights"));
}

#[test]
fn a_protected_topic_refuses_earlier_compaction_if_it_is_compacted() {
    for key in ["min.compaction.lag.ms", "delete.retention.ms"] {
        for (policy, is_refused) in [("compact", true), ("delete", false)] {
            let mut cluster = Cluster::with_brokers(1, 1);
            cluster.create_topic(small_topic("flights"));
            cluster.request(alter("cleanup.policy", policy));
            cluster.request(alter(PROTECTION, "true"));
            cluster.request(alter(key, "604800000"));
            let result = cluster.try_request(alter(key, "7"));
            assert_eq!(
                matches!(result, Err(Refusal::Protected { .. })),
                is_refused,
                "{key}, {policy}: {result:?}"
            );
        }
    }
}

#[test]
fn a_newcomer_gives_way_if_a_client_created_it_or_the_request_is_forced() {
    for is_automatic in [true, false] {
        let mut cluster = Cluster::with_brokers(1, 1);
        let old = cluster.create_topic(small_topic("flights"));
        cluster.request(soft_delete("flights"));
        let new = cluster.create_topic(CreateTopic { is_automatic, ..small_topic("flights") });
        let epochs = [old, new].map(|id| cluster.partition(id).leader_epoch.0 + 1);

        assert_eq!(cluster.try_request(undelete_in_place(old, false)).is_ok(), is_automatic);
        cluster.request(undelete_in_place(old, true));

        let image = cluster.image();
        let [back, aside] = ["flights", "aside"].map(|name| image.topic_named(name).expect("both exist"));
        assert_eq!((back.public_id(), aside.id), (old.topic, new.topic));
        assert_eq!(image.topic(image.translate_id(new.topic)), None, "an id never gets another name");
        assert_eq!(image.translate_id(aside.public_id()), new.topic);
        assert_eq!([old, new].map(|id| cluster.partition(id).leader_epoch.0), epochs);
        check_replay(&cluster, 0);
    }
}

#[test]
fn the_time_of_each_deletion_does_not_count_against_retention() {
    let mut cluster = Cluster::with_brokers(1, 1);
    let id = cluster.create_topic(small_topic("flights"));
    cluster.set_topic_config("retention.ms", "20000");
    let at = |seconds: i64| Timestamp(NOW.0 + 1000 * seconds);
    for (seconds, request) in [
        (0, soft_delete("flights")),
        (45, undelete(id, "flights")),
        (50, soft_delete("flights")),
        (80, undelete(id, "flights")),
    ] {
        let decision =
            cluster.controller.decide(at(seconds), &mut cluster.random, request).expect("it is accepted");
        decision.records.iter().for_each(|record| cluster.controller.apply(record).expect("it applies"));
    }
    let topic = cluster.image().topic(id.topic).expect("it is back");
    assert_eq!(
        [99, 100].map(|seconds| topic.retention_at(at(seconds))),
        [20 + 45 + 30, 20].map(|seconds| Some(Duration::from_secs(seconds)))
    );
}

#[test]
fn the_empty_or_tiny_topics_of_tests_do_not_push_out_a_real_one() {
    for offsets in [0, 3] {
        let mut cluster = Cluster::with_brokers(1, 1);
        let real = cluster.create_topic(CreateTopic { partitions: 2000, ..small_topic("orders") });
        cluster.request(soft_delete("orders"));
        for _ in 0..10 {
            cluster.create_topic(CreateTopic { partitions: 1000, ..small_topic("scratch") });
            cluster.request(soft_delete_with("scratch", offsets));
        }
        assert!(cluster.image().soft_deleted_topics().len() < 11);
        cluster.request(undelete(real, "orders"));
    }
}

#[test]
fn a_removed_brokers_replica_is_replaced_at_once_or_at_the_undeletion() {
    for has_spare_broker in [true, false] {
        let mut cluster = Cluster::with_brokers(3, 1);
        let id = cluster.create_topic(small_topic("flights"));
        cluster.request(soft_delete("flights"));
        if has_spare_broker {
            cluster.start_broker(3);
        }
        cluster.request(Request::RemoveBroker { broker: BrokerId(2) });
        if !has_spare_broker {
            cluster.start_broker(3);
            cluster.request(undelete(id, "flights"));
        }
        let mut replicas = cluster.partition(id).replicas;
        replicas.sort();
        assert_eq!(replicas, broker_ids(&[0, 1, 3]));
    }
}

#[test]
fn the_only_replica_of_a_deleted_topic_moves_before_its_broker_is_removed() {
    let mut cluster = Cluster::with_brokers(1, 1);
    let id = cluster.create_topic(small_topic("flights"));
    cluster.request(soft_delete("flights"));
    cluster.start_broker(1);
    let broker = BrokerId(0);
    assert_matches!(
        cluster.try_request(Request::RemoveBroker { broker }),
        Err(Refusal::BrokerHasDeletedTopic { .. })
    );

    for request in deleted_replicas::plan_moves(cluster.image(), broker) {
        cluster.request(Request::Reassign(request));
    }
    cluster.change_in_sync(id, &[0, 1]);
    cluster.request(Request::RemoveBroker { broker });
    cluster.request(undelete(id, "flights"));
    assert_eq!(cluster.partition(id).leader, Some(BrokerId(1)));
}

#[test]
fn the_leader_epoch_of_a_name_does_not_go_back() {
    let mut cluster = Cluster::with_brokers(2, 1);
    let create = |cluster: &mut Cluster, broker| {
        let topic = CreateTopic { replicas: Some(1), ..small_topic("flights") };
        cluster.request(Request::CreateTopicOn { topic, replicas: vec![broker_ids(&[broker])] });
        cluster
            .image()
            .topic_named("flights")
            .and_then(|topic| topic.partition_ids().next())
            .expect("it exists")
    };
    let old = create(&mut cluster, 0);
    cluster.request(soft_delete("flights"));
    let new = create(&mut cluster, 1);
    cluster.fence(1);
    cluster.unfence(1);

    let seen = cluster.partition(new).leader_epoch;
    cluster.request(undelete_in_place(old, true));
    assert!(cluster.partition(old).leader_epoch > seen);

    cluster.request(soft_delete("flights"));
    let deleted_too = create(&mut cluster, 1);
    cluster.fence(1);
    cluster.unfence(1);
    let seen = cluster.partition(deleted_too).leader_epoch;
    cluster.request(soft_delete("flights"));
    cluster.request(undelete(old, "flights"));
    assert!(cluster.partition(old).leader_epoch > seen);
    check_replay(&cluster, 0);
}

/// librdkafka ignores a leader epoch below one that it has seen.
#[test]
fn new_and_added_partitions_inherit_the_leader_epochs_of_their_name() {
    let epochs = |cluster: &Cluster, name| {
        let topic = cluster.image().topic_named(name).expect("it exists");
        Vec::from_iter(topic.partitions.iter().map(|partition| partition.leader_epoch.0))
    };
    let mut cluster = Cluster::with_brokers(1, 1);
    cluster.create_topic(CreateTopic { partitions: 2, ..small_topic("flights") });
    cluster.fence(0);
    cluster.unfence(0);
    let seen = epochs(&cluster, "flights");
    assert!(seen.iter().all(|epoch| *epoch > 1));

    cluster.request(soft_delete("flights"));
    for name in ["flights", "other"] {
        cluster.create_topic(CreateTopic { partitions: 1, ..small_topic(name) });
    }
    cluster.request(Request::AlterTopic(AlterTopic {
        name: "flights".into(),
        partitions: Some(3),
        ..AlterTopic::default()
    }));

    assert_eq!(epochs(&cluster, "flights"), [seen[0], seen[1], 1]);
    assert_eq!(epochs(&cluster, "other"), [1]);
    check_replay(&cluster, 0);
}

/// A purged newcomer leaves no trace in the metadata.
#[test]
fn a_free_name_may_have_had_a_newcomer() {
    let mut cluster = Cluster::with_brokers(1, 1);
    let id = cluster.create_topic(small_topic("flights"));
    cluster.request(soft_delete("flights"));
    cluster.request(undelete(id, "flights"));
    let undeletion = cluster.image().topic(id.topic).expect("it is back").undeletion.clone();
    assert!(undeletion.is_some_and(|undeletion| undeletion.may_have_had_newcomer()));
}
