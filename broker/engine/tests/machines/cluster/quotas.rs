//! Client quotas: precedence, validation, storage, and the quota on partitions.

use std::assert_matches;

use quire_engine::controller::AlterTopic;
use quire_engine::controller::access::quotas::check_change;
use quire_engine::controller::image::quotas::Quota;
use quire_protocol::limits;
use quire_protocol::quota::QuotaKind::{Connections, ConsumeBytes, Partitions, ProduceBytes};
use quire_protocol::quota::{QuotaChange, QuotaEntity, QuotaName, QuotaValue};

use super::*;

/// Passes a request through the wire encoding.
fn forwarded(request: &Request) -> Request {
    Request::decode(&request.encode()).expect("a request")
}

fn change(changes: impl IntoIterator<Item = QuotaChange>) -> Request {
    forwarded(&Request::ChangeQuotas(changes.into_iter().collect()))
}

fn of_user(user: impl Into<QuotaName>) -> QuotaChange {
    QuotaChange::new(QuotaEntity::user(user))
}

fn create(name: &str, creator: Option<&str>, partitions: u32) -> Request {
    forwarded(&Request::CreateTopic(CreateTopic {
        partitions,
        creator: creator.map(Into::into),
        ..small_topic(name)
    }))
}

fn grow(name: &str, partitions: u32) -> Request {
    Request::AlterTopic(AlterTopic {
        name: name.into(),
        partitions: Some(partitions),
        ..AlterTopic::default()
    })
}

#[test]
fn the_most_specific_of_eight_entries_applies() {
    let (user, id, default) = (|| Some("billing".into()), || Some("app".into()), || Some(QuotaName::Default));
    let levels = [
        (user(), id()),
        (user(), default()),
        (user(), None),
        (default(), id()),
        (default(), default()),
        (default(), None),
        (None, id()),
        (None, default()),
    ]
    .map(|(user, client_id)| QuotaEntity::new(user, client_id));
    let mut cluster = Cluster::with_three_brokers("2").0;
    let set =
        |(entity, limit): (&QuotaEntity, u64)| QuotaChange::new(entity.clone()).set(ProduceBytes, limit);
    cluster.request(change(levels.iter().zip(1..).map(set)));
    cluster.request(change([QuotaChange::new(levels[7].clone()).set(ConsumeBytes, 9)]));
    let limit = |user, id, kind| cluster.image().quotas().resolve(user, id, kind).map(|quota| quota.limit);
    assert_eq!(limit("billing", "app", ConsumeBytes), Some(9), "each kind has its own most specific entry");
    assert_eq!(limit("billing", "", ProduceBytes), Some(2));
    assert_eq!(limit("other", "app", ProduceBytes), Some(4));
    for (entity, limit) in levels.into_iter().zip(1..) {
        let expected = Quota { limit, shares_user: limit <= 6, shares_client_id: limit != 3 && limit != 6 };
        assert_eq!(cluster.image().quotas().resolve("billing", "app", ProduceBytes), Some(expected));
        cluster.request(change([QuotaChange::new(entity).unset(ProduceBytes)]));
    }
    assert_eq!(cluster.image().quotas().resolve("billing", "app", ProduceBytes), None);
    assert_eq!(cluster.image().quotas().entries().count(), 1, "an entry goes with its last value");
    (0..cluster.log.len() as u64).for_each(|seed| check_replay(&cluster, seed));
}

#[test]
fn the_administrator_can_always_connect() {
    let mut cluster = Cluster::with_three_brokers("2").0;
    let any_client = QuotaChange::new(QuotaEntity::client_id(QuotaName::Default)).set(Connections, 1);
    cluster
        .request(change([of_user(QuotaName::Default).set(Connections, 1).set(ProduceBytes, 5), any_client]));
    let has = |user, kind| cluster.image().quotas().resolve(user, "app", kind).is_some();
    assert_eq!(
        (has("admin", Connections), has("admin", ProduceBytes), has("billing", Connections)),
        (false, true, true)
    );
    assert!(cluster.try_request(change([of_user("admin").set(Connections, 1)])).is_err());
}

#[test]
fn keys_and_values_are_checked_as_in_kafka() {
    let mut ip = QuotaEntity::default();
    ip.ip = Some("::1".into());
    let (user, id) = (QuotaEntity::user("billing"), QuotaEntity::client_id("app"));
    for (entity, key, value, is_valid) in [
        (&user, "producer_byte_rate", i64::MAX as f64, true),
        (&user, "producer_byte_rate", 1e19, false),
        (&user, "producer_byte_rate", 1.5, false),
        (&user, "consumer_byte_rate", 0.0, false),
        (&user, "request_percentage", f64::NAN, false),
        (&id, "request_percentage", 1.5, true),
        (&id, "max_partitions", 1.0, false),
        (&id, "connection_creation_rate", 1.0, false),
        (&ip, "connection_creation_rate", 1.0, true),
        (&ip, "connection_creation_rate", 3e9, false),
        (&ip, "producer_byte_rate", 1.0, false),
        (&QuotaEntity::default(), "producer_byte_rate", 1.0, false),
        (&QuotaEntity::user(""), "producer_byte_rate", 1.0, false),
        (&QuotaEntity::client_id(&*"a".repeat(256)), "producer_byte_rate", 1.0, false),
    ] {
        let mut change = QuotaChange::new(entity.clone());
        change.set.insert(key.into(), QuotaValue::new(value));
        assert_eq!(check_change(&change).is_ok(), is_valid, "{entity}: {key} = {value}");
    }
}

#[test]
fn entries_have_a_limit() {
    let set = |index: usize| of_user(&*index.to_string()).set(ProduceBytes, 1);

    let mut cluster = Cluster::with_three_brokers("2").0;
    cluster.request(create("early", Some("billing"), 1));
    cluster.request(change([of_user("0").unset(ProduceBytes)]));
    assert!(cluster.try_request(change([set(0), set(0)])).is_err());
    let max = limits::QUOTA_ENTITIES_MAX;
    cluster.request(change((0..max).map(set)));
    assert_matches!(cluster.try_request(change([set(max)])), Err(Refusal::TooMany { .. }));
    cluster.request(change([set(max), of_user("0").unset(ProduceBytes)]));
}

#[test]
fn a_users_topics_hold_at_most_its_quota_of_partitions() {
    let mut cluster = Cluster::with_three_brokers("2").0;
    cluster.request(create("before", Some("billing"), 2));
    cluster.request(create("unowned", None, 2));
    cluster.request(change([of_user(QuotaName::Default).set(Partitions, 4)]));
    let refused =
        |limit, used, added| Err(Refusal::PartitionQuota { user: "billing".into(), limit, used, added });
    assert_eq!(cluster.try_request(create("big", Some("billing"), 3)), refused(4, 2, 3));
    assert_eq!(cluster.try_request(grow("before", 5)), refused(4, 2, 3));
    cluster.request(grow("before", 3));
    cluster.request(create("last", Some("billing"), 1));
    for free in [create("other", Some("reports"), 4), create("admins", Some("admin"), 5), grow("unowned", 5)]
    {
        cluster.request(free);
    }
    cluster.request(change([of_user("billing").set(Partitions, 2)]));
    assert_eq!(cluster.try_request(grow("last", 2)), refused(2, 4, 1), "a lower quota removes nothing");
    cluster.request(Request::DeleteTopic { name: "before".into() });
    cluster.request(grow("last", 2));
    (0..cluster.log.len() as u64).for_each(|seed| check_replay(&cluster, seed));
}
