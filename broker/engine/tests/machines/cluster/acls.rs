//! ACLs: prefix matching for topics and groups, and a stable encoding.

use std::assert_matches;

use prost::Message;
use quire_engine::controller::image::acls::{AclChange, Requester, Resource};
use quire_engine::controller::image::{Acl, Role};
use quire_engine::controller::{Image, Record, Refusal, Request};
use quire_protocol::acl::{AclBinding, Operation, ResourceType};
use quire_protocol::{limits, rpc::metadata as stored};

use super::Cluster;

fn acl(principal: &str, operation: Role, prefix: &str) -> Acl {
    Acl { principal: principal.into(), operation, prefix: prefix.into() }
}

/// Whether a principal may perform every operation of a role on this name.
fn has_role(image: &Image, principal: &str, role: Role, name: &str) -> bool {
    acl(principal, role, name).bindings().all(|binding| {
        let resource = match binding.resource_type {
            ResourceType::Topic => Resource::Topic(name),
            ResourceType::Group => Resource::Group(name),
            _ => Resource::Cluster,
        };
        image.acls().authorize(Requester::without_host(principal), binding.operation, resource).is_allowed()
    })
}

#[test]
fn a_role_is_split_into_entries_which_survive_snapshots() {
    let read = AclBinding::new("billing", Operation::Read, ResourceType::Group, "g").prefixed();
    let change = |change| Request::decode(&Request::ChangeAcls(change).encode()).expect("a request");
    let add = change(AclChange { add: [read.clone().denied()].into(), ..AclChange::default() });

    let mut cluster = Cluster::with_three_brokers("2").0;
    let join = acl("billing", Role::Join, "g");
    cluster.request(Request::AddAcl(join.clone()));
    let split = change(cluster.image().acls().plan_deletion(&[read].into()));
    cluster.request(change(cluster.image().acls().plan_deletion(&join.bindings().collect())));
    assert_eq!(cluster.image().acls().count(), 0);
    assert_eq!(cluster.try_request(split.clone()), Err(Refusal::UnknownAcl), "the role is revoked");

    cluster.request(Request::AddAcl(join));
    cluster.request(split);
    cluster.request(add);
    let image = cluster.image();
    assert_eq!((image.acls().roles().count(), image.acls().bindings().count()), (0, 2));
    assert_eq!(Image::decode_snapshot(&image.encode_snapshot()).expect("a snapshot").acls(), image.acls());
}

#[test]
fn entries_and_roles_share_one_limit() {
    let entry =
        |index: usize| AclBinding::new("billing", Operation::Read, ResourceType::Topic, index.to_string());
    let add = |indexes: std::ops::Range<usize>| {
        Request::ChangeAcls(AclChange { add: indexes.map(entry).collect(), ..AclChange::default() })
    };
    let mut cluster = Cluster::with_three_brokers("2").0;
    cluster.request(Request::AddAcl(acl("billing", Role::Join, "g")));
    cluster.request(add(1..limits::ACLS_MAX));
    cluster.request(add(1..3));
    for request in [add(0..2), Request::AddAcl(acl("billing", Role::Join, "h"))] {
        assert_matches!(cluster.try_request(request), Err(Refusal::TooMany { .. }));
    }
}

#[test]
fn acls_match_by_prefix_and_the_administrator_may_do_everything() {
    let mut cluster = Cluster::empty(5);
    cluster.request(Request::AddAcl(acl("billing", Role::Produce, "bill.")));
    cluster.request(Request::AddAcl(acl("*", Role::Consume, "public.")));
    cluster.request(Request::AddAcl(acl("ops", Role::Administer, "")));
    let image = cluster.image();
    assert!(has_role(image, "billing", Role::Produce, "bill.eu"));
    assert!(!has_role(image, "billing", Role::Produce, "bills"));
    assert!(!has_role(image, "billing", Role::Consume, "bill.eu"));
    assert!(has_role(image, "anyone", Role::Consume, "public.news"));
    assert!(has_role(image, "ops", Role::Produce, "bill.eu"));
    assert!(has_role(image, "admin", Role::Administer, ""));
    assert!(!has_role(image, "billing", Role::Administer, ""));
    cluster.request(Request::RemoveAcl(acl("ops", Role::Administer, "")));
    assert!(!has_role(cluster.image(), "ops", Role::Produce, "bill.eu"));
    let again = cluster.try_request(Request::RemoveAcl(acl("ops", Role::Administer, "")));
    assert_eq!(again, Err(Refusal::UnknownAcl));
    let odd = cluster.try_request(Request::AddAcl(acl("ops", Role::Administer, "bill.")));
    assert_matches!(odd, Err(Refusal::InvalidAcl { .. }));
}

#[test]
fn join_acl_covers_groups_and_not_topics() {
    let mut cluster = Cluster::empty(5);
    cluster.request(Request::AddAcl(acl("billing", Role::Join, "bill")));
    cluster.request(Request::AddAcl(acl("ops", Role::Administer, "")));
    let image = cluster.image();
    assert!(has_role(image, "billing", Role::Join, "billing"));
    assert!(!has_role(image, "billing", Role::Join, "audit"));
    assert!(!has_role(image, "other", Role::Join, "billing"));
    assert!(has_role(image, "ops", Role::Join, "billing"));
    assert!(has_role(image, "admin", Role::Join, "billing"));
    for operation in [Role::Produce, Role::Consume, Role::Manage, Role::Administer] {
        assert!(!has_role(image, "billing", operation, "billing"), "{operation:?}");
    }
    cluster.request(Request::AddAcl(acl("reader", Role::Consume, "")));
    assert!(!has_role(cluster.image(), "reader", Role::Join, "billing"), "nor do topics of groups");
    cluster.request(Request::RemoveAcl(acl("billing", Role::Join, "bill")));
    assert!(!has_role(cluster.image(), "billing", Role::Join, "billing"));
}

#[test]
fn acl_prefix_that_can_match_no_name_is_rejected() {
    let mut cluster = Cluster::empty(5);
    let topic = "t".repeat(limits::TOPIC_NAME_BYTES_MAX);
    let group = "g".repeat(limits::GROUP_ID_BYTES_MAX);
    cluster.request(Request::AddAcl(acl("billing", Role::Consume, &topic)));
    cluster.request(Request::AddAcl(acl("billing", Role::Join, &group)));
    let mut why = |acl| match cluster.try_request(Request::AddAcl(acl)) {
        Err(Refusal::InvalidAcl { why }) => why,
        other => panic!("{other:?}"),
    };
    let long = format!("{topic}t");
    assert_eq!(why(acl("billing", Role::Consume, &long)), "no topic's name is as long as this prefix");
    let long = format!("{group}g");
    assert_eq!(why(acl("billing", Role::Join, &long)), "no group's name is as long as this prefix");
    let message = why(acl("billing", Role::Join, "two\nlines"));
    assert_eq!(message, "no group's name has control characters, as this prefix does");
    let message = why(acl("billing", Role::Consume, "__consumer_offsets"));
    assert_eq!(message, "this topic is the brokers' own, for administrators alone");
}

/// Group ACLs were added after topic ACLs, whose encoding must not change.
#[test]
fn acl_encoding_is_stable() {
    let hex = |record: &Record| record.encode().iter().map(|byte| format!("{byte:02x}")).collect::<String>();
    let consume = Record::AclAdded(acl("billing", Role::Consume, "bill."));
    assert_eq!(hex(&consume), "6a140a120a0762696c6c696e6710021a0562696c6c2e");
    let join = Record::AclRemoved(acl("billing", Role::Join, "bill"));
    assert_eq!(hex(&join), "72130a110a0762696c6c696e671005220462696c6c");
    for record in [consume, join] {
        assert_eq!(Record::decode(&record.encode()), Ok(record));
    }
}

#[test]
fn stored_acl_has_either_a_topic_or_a_group_prefix() {
    let encoded = |operation: stored::AclOperation, topic_prefix: &str, group_prefix: &str| {
        let acl = stored::Acl {
            principal: "billing".into(),
            operation: operation.into(),
            topic_prefix: topic_prefix.into(),
            group_prefix: group_prefix.into(),
        };
        let body = stored::metadata_record::Body::AclAdded(stored::AclAdded { acl: Some(acl) });
        stored::MetadataRecord { body: Some(body), addition: None }.encode_to_vec()
    };
    assert!(Record::decode(&encoded(stored::AclOperation::Join, "", "g")).is_ok());
    assert!(Record::decode(&encoded(stored::AclOperation::Join, "t", "g")).is_err());
    assert!(Record::decode(&encoded(stored::AclOperation::Consume, "t", "g")).is_err());
}

#[test]
fn a_host_is_checked_and_stored() {
    let add = |host: &str| {
        let entry = AclBinding::new("billing", Operation::Read, ResourceType::Topic, "t").with_host(host);
        Request::ChangeAcls(AclChange { add: [entry].into(), ..AclChange::default() })
    };
    let mut cluster = Cluster::with_three_brokers("2").0;
    for host in ["", "10.0.0.0/33", "example.org/8", "::ffff:10.0.0.0/8", &"h".repeat(129)] {
        assert_matches!(cluster.try_request(add(host)), Err(Refusal::InvalidAcl { .. }), "{host}");
    }
    for host in ["*", "10.0.0.0/8", "example.org"] {
        assert_eq!(Request::decode(&add(host).encode()), Ok(add(host)));
        cluster.request(add(host));
    }
    assert_eq!(Image::decode_snapshot(&cluster.image().encode_snapshot()).as_ref(), Ok(cluster.image()));
}
