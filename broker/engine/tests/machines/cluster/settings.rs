//! Topic defaults, settings without effect, and manual replica assignment.

use quire_engine::controller::image::Topic;
use quire_protocol::OFFSETS_TOPIC;
use quire_protocol::topic_config::TIMESTAMP_LIMITS;

use super::*;
use crate::fixtures::settings_map;

fn set_defaults(pairs: &[(&str, &str)]) -> Request {
    Request::ChangeTopicDefaults { set: settings_map(pairs), unset: Vec::new() }
}

impl Cluster {
    /// Sends a request through the wire encoding, as another broker does.
    fn send_encoded(&mut self, request: Request) -> Result<Response, ErrorCode> {
        assert_eq!(Request::decode(&request.encode()).as_ref(), Ok(&request));
        self.try_request(request).map_err(|refusal| refusal.code())
    }

    fn topic_named(&self, name: &str) -> &Topic {
        self.image().topic_named(name).expect("it exists")
    }
}

#[test]
fn defaults_apply_only_to_new_topics() {
    let (mut cluster, _) = Cluster::with_three_brokers("2");
    cluster
        .send_encoded(set_defaults(&[
            ("retention.ms", "1h"),
            ("replicas", "2"),
            ("min.insync.replicas", "2"),
        ]))
        .expect("valid");
    cluster.create_topic(small_topic("plain"));
    cluster.create_topic(small_topic(OFFSETS_TOPIC));
    let config = settings_map(&[("retention.ms", "5")]);
    cluster.create_topic(CreateTopic { replicas: Some(1), config, ..small_topic("own") });
    let shown = |name| (cluster.topic_named(name).replicas, cluster.topic_named(name).overrides.clone());
    assert_eq!(
        shown("plain"),
        (2, settings_map(&[("retention.ms", "3600000"), ("min.insync.replicas", "2")]))
    );
    assert_eq!(shown("own"), (1, settings_map(&[("retention.ms", "5"), ("min.insync.replicas", "1")])));
    for untouched in ["flights", OFFSETS_TOPIC] {
        assert_eq!(shown(untouched), (3, settings_map(&[("min.insync.replicas", "2")])));
    }
    assert!(!cluster.topic_named("own").notes.inherited.contains("retention.ms"));
    let (name, unset_config) = ("own".into(), vec!["retention.ms".to_owned()]);
    cluster.request(Request::AlterTopic(AlterTopic { name, unset_config, ..AlterTopic::default() }));
    assert_eq!(cluster.topic_named("own").overrides["retention.ms"], "3600000");
    assert!(cluster.topic_named("own").notes.inherited.contains("retention.ms"));
    for wrong in [("partitions", "0"), ("replicas", "many"), ("min.insync.replicas", "3"), ("colour", "red")]
    {
        assert_eq!(cluster.send_encoded(set_defaults(&[wrong])), Err(ErrorCode::InvalidConfig), "{wrong:?}");
    }
}

#[test]
fn the_limits_on_timestamps_have_defaults() {
    for limit in TIMESTAMP_LIMITS {
        let (mut cluster, _) = Cluster::with_three_brokers("2");
        assert_eq!(cluster.send_encoded(set_defaults(&[(limit, "-1")])), Err(ErrorCode::InvalidConfig));
        cluster.send_encoded(set_defaults(&[(limit, "5000")])).expect("valid");
        cluster.create_topic(small_topic("plain"));
        let topic = cluster.topic_named("plain");
        assert!(topic.notes.inert[limit] == "5000" && !topic.has_own_value(limit));
        assert_eq!(cluster.alter_config(&[(limit, "7")], &[]), format!("{limit}=7"));
        assert_eq!(cluster.alter_config(&[], &[limit]), format!("{limit}=5000"));

        cluster
            .request(Request::ChangeTopicDefaults { set: settings_map(&[]), unset: vec![limit.to_owned()] });
        cluster.create_topic(small_topic("later"));
        assert!(!cluster.topic_named("later").notes.inert.contains_key(limit));
    }
}

impl Cluster {
    /// Changes the topic "flights", and returns its overrides and its notes.
    fn alter_config(&mut self, set: &[(&str, &str)], unset: &[&str]) -> String {
        let unset_config = unset.iter().map(|name| (*name).to_owned()).collect();
        let set_config = settings_map(set);
        let alter = AlterTopic { name: "flights".into(), set_config, unset_config, ..AlterTopic::default() };
        self.send_encoded(Request::AlterTopic(alter)).expect("valid");
        let topic = self.topic_named("flights");
        let all = topic.overrides.clone().into_iter().chain(topic.ineffective_settings());
        let all = all.filter(|(key, _)| key != "min.insync.replicas");
        all.map(|(key, value)| format!("{key}={value}")).collect::<Vec<_>>().join(" ")
    }
}

#[test]
fn a_requested_value_has_the_nearest_effect_until_the_setting_changes() {
    let (mut cluster, _) = Cluster::with_three_brokers("2");
    let requested = [("segment.ms.requested", "100")];
    assert_eq!(cluster.alter_config(&requested, &[]), "segment.ms=1000 segment.ms.requested=100");
    assert_eq!(cluster.alter_config(&[("segment.ms", "1000")], &[]), "segment.ms=1000");
    cluster.alter_config(&requested, &[]);

    // A controller of an earlier release changes only the override.
    let (mut image, topic) = (cluster.image().clone(), cluster.topic_named("flights"));
    let config = settings_map(&[("segment.ms", "5000")]);
    image
        .apply(&Record::TopicConfigChanged { id: topic.id, config, notes: topic.notes.clone() })
        .expect("it fits");
    assert_eq!(image.topic(topic.id).expect("it exists").ineffective_settings().count(), 0);

    assert_eq!(cluster.alter_config(&[], &["segment.ms"]), "");
    let settings = cluster.alter_config(&[("min.insync.replicas.requested", "5")], &[]);
    assert_eq!(settings, "min.insync.replicas.requested=5");
    assert_eq!(cluster.topic_named("flights").config.min_insync_replicas, 3);
}

#[test]
fn an_empty_cleanup_policy_turns_retention_off_while_it_is_set() {
    let (mut cluster, _) = Cluster::with_three_brokers("2");
    let kept = "cleanup.policy=delete retention.ms=-1 cleanup.policy.requested= retention.ms.requested=";
    assert_eq!(cluster.alter_config(&[("cleanup.policy.requested", "")], &[]), format!("{kept}604800000"));
    assert_eq!(cluster.alter_config(&[("retention.ms", "5")], &[]), format!("{kept}5"));
    cluster.alter_config(&[("retention.bytes", "7")], &[]);
    let config = &cluster.topic_named("flights").config;
    assert_eq!((config.retention, config.retention_bytes), (None, None));
    assert_eq!(cluster.alter_config(&[], &["cleanup.policy"]), "retention.bytes=7 retention.ms=5");
}

#[test]
fn manual_assignment_is_validated_and_keeps_its_order() {
    let (mut cluster, _) = Cluster::with_three_brokers("2");
    let topic = CreateTopic { replicas: Some(2), ..small_topic("chosen") };
    cluster
        .send_encoded(Request::CreateTopicOn { topic, replicas: vec![broker_ids(&[2, 0])] })
        .expect("valid");
    let add = |brokers: &[u32]| Request::AddPartitionsOn {
        name: "chosen".into(),
        partitions: 2,
        replicas: vec![broker_ids(brokers)],
    };
    cluster.fence(0);
    cluster.fence(1);
    for wrong in [&[2][..], &[2, 2], &[2, 7], &[0, 1]] {
        assert!(cluster.send_encoded(add(wrong)).is_err(), "{wrong:?}");
    }
    cluster.send_encoded(add(&[1, 2])).expect("valid");
    let placed: Vec<_> =
        cluster.topic_named("chosen").partitions.iter().map(|p| (p.replicas.clone(), p.leader)).collect();
    assert_eq!(placed, [(broker_ids(&[2, 0]), Some(BrokerId(2))), (broker_ids(&[1, 2]), Some(BrokerId(2)))]);
}

#[test]
fn defaults_and_settings_without_effect_are_stored() {
    let (mut cluster, _) = Cluster::with_three_brokers("2");
    cluster.request(set_defaults(&[("partitions", "6")]));
    let create = |value| {
        let config = settings_map(&[("flush.ms", value)]);
        Request::CreateTopic(CreateTopic { config, ..small_topic("inert") })
    };
    assert_eq!(cluster.send_encoded(create("soon")), Err(ErrorCode::InvalidConfig));
    cluster.send_encoded(create("5")).expect("valid");
    assert_eq!(cluster.topic_named("inert").notes.inert, settings_map(&[("flush.ms", "5")]));
    assert!(!cluster.topic_named("inert").overrides.contains_key("flush.ms"));

    for record in &cluster.log {
        assert_eq!(Record::decode(&record.encode()).as_ref(), Ok(record));
    }
    check_replay(&cluster, 0);
}

#[test]
fn fewer_replicas_do_not_raise_min_isr() {
    let mut cluster = Cluster::with_brokers(3, 1);
    cluster.request(set_defaults(&[("min.insync.replicas", "1")]));
    let partition = cluster.create_topic(CreateTopic { replicas: Some(3), ..small_topic("flights") });
    cluster.request(set_defaults(&[("min.insync.replicas", "2")]));
    cluster.request(Request::Reassign(Reassign { partition, replicas: Some(broker_ids(&[0, 1])) }));
    let topic = cluster.topic_named("flights");
    assert_eq!((topic.replicas, topic.config.min_insync_replicas), (2, 1));
    assert_eq!(topic.requested_value("min.insync.replicas"), None);
}

#[test]
fn more_replicas_raise_an_inherited_min_isr_but_not_the_topics_own() {
    for (config, requested) in [(&[][..], Some("2")), (&[("min.insync.replicas", "1")], None)] {
        let mut cluster = Cluster::with_brokers(3, 1);
        let topic = CreateTopic { replicas: Some(1), config: settings_map(config), ..small_topic("flights") };
        let partition = cluster.create_topic(topic);
        cluster.request(Request::Reassign(Reassign { partition, replicas: Some(broker_ids(&[0, 1, 2])) }));
        assert_eq!(
            cluster.topic_named("flights").config.min_insync_replicas,
            1,
            "the new replicas still copy"
        );

        cluster.expand_isr_to_all(partition);
        let topic = cluster.topic_named("flights");
        assert_eq!(topic.requested_value("min.insync.replicas"), requested);
        assert_eq!(topic.has_own_value("min.insync.replicas"), requested.is_none());
    }
}
