//! Soft deletion, and the protection of topics.

use std::time::Duration;

use quire_engine::controller::Level;
use quire_engine::controller::soft_deletion::DeletionRequest;
use quire_protocol::limits;

use super::*;

const PROTECTION: &str = "deletion.protection.enable";

fn upgraded(brokers: u32) -> Cluster {
    let mut cluster = Cluster::empty(1);
    for broker in 0..brokers {
        let registration = RegisterBroker { level: Level::CURRENT, ..cluster.registration(broker) };
        cluster.request(Request::RegisterBroker(registration));
        cluster.unfence(broker);
    }
    cluster
}

fn soft_delete(name: &str) -> Request {
    Request::Deletion(DeletionRequest::SoftDelete { name: name.into(), keep_for: Duration::from_secs(60) })
}

fn undelete(id: TopicPartition, name: &str) -> Request {
    Request::Deletion(DeletionRequest::Undelete { id: id.topic, name: name.into() })
}

fn alter(key: &str, value: &str) -> Request {
    let set_config = [(key.to_owned(), value.to_owned())].into();
    Request::AlterTopic(AlterTopic { name: "flights".into(), set_config, ..AlterTopic::default() })
}

#[test]
fn a_deleted_topic_frees_its_name_gets_new_leaders_and_returns_unchanged() {
    let mut cluster = upgraded(3);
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
    let mut cluster = upgraded(1);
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
    let mut cluster = upgraded(1);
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
    let mut cluster = upgraded(1);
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
            set_config: both.into(),
            ..AlterTopic::default()
        }),
    ] {
        let result = cluster.try_request(request.clone());
        assert!(matches!(result, Err(Refusal::Protected { .. })), "{request:?}: {result:?}");
    }
    cluster.request(alter("retention.ms", "-1"));
    cluster.request(alter(PROTECTION, "false"));
    cluster.request(soft_delete("flights"));
}

#[test]
fn a_protected_topic_refuses_earlier_compaction_if_it_is_compacted() {
    for key in ["min.compaction.lag.ms", "delete.retention.ms"] {
        for (policy, is_refused) in [("compact", true), ("delete", false)] {
            let mut cluster = upgraded(1);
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
