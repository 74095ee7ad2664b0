//! The evaluation of permissions: Kafka's rules, and the index compared with a scan of all entries.

use quire_protocol::OFFSETS_TOPIC;
use quire_protocol::acl::{PatternType, PermissionType};

use super::*;
use crate::{Random, SplitMix64};
use Operation::{All, Alter, AlterConfigs, Create, Delete, Describe, DescribeConfigs, Read, Write};
use Resource::{Cluster, Group, Topic};

const BILLING: Requester =
    Requester { principal: "billing", host: Some(IpAddr::V4(core::net::Ipv4Addr::new(10, 1, 2, 3))) };
const HOSTS_OF_BILLING: [&str; 7] =
    ["*", "10.1.2.3", "::ffff:10.1.2.3", "10.1.2.3/32", "10.1.2.2/31", "10.9.9.9/8", "0.0.0.0/0"];
const OTHER_HOSTS: [&str; 7] =
    ["10.1.2.2", "10.1.2.4", "10.1.2.0/31", "10.0.0.0/16", "::/0", "a01:203::/32", "localhost"];

fn pick<T: Copy>(random: &mut SplitMix64, choices: &[T]) -> T {
    choices[(random.next_u64() % choices.len() as u64) as usize]
}

fn name(random: &mut SplitMix64) -> String {
    (0..pick(random, &[1, 1, 2, 3, 4])).map(|_| pick(random, &['a', 'a', 'b', '*', 'é', 'ê'])).collect()
}

fn random_acls(random: &mut SplitMix64) -> Acls {
    let mut acls = Acls::default();
    for _ in 0..45 {
        let hosts = pick(random, &[["*"; 7], HOSTS_OF_BILLING, OTHER_HOSTS]);
        let mut binding =
            on_topic(pick(random, &[Read, Write, All]), &name(random)).with_host(pick(random, &hosts));
        binding.principal = pick(random, &["billing", "billing", "*", "other"]).into();
        binding.principal_type = pick(random, &["User", "User", "User", "Group"]).into();
        binding.pattern_type = pick(random, PatternType::VARIANTS);
        acls.add_binding(&if pick(random, &[0, 1, 2, 3]) == 0 { binding.denied() } else { binding });
    }
    acls
}

fn on_topic(operation: Operation, name: &str) -> AclBinding {
    AclBinding::new("billing", operation, ResourceType::Topic, name)
}

fn on_group(operation: Operation, name: &str) -> AclBinding {
    AclBinding::new("billing", operation, ResourceType::Group, name)
}

fn on_cluster(operation: Operation) -> AclBinding {
    AclBinding::new("billing", operation, ResourceType::Cluster, AclBinding::CLUSTER_NAME)
}

fn role(operation: Role, prefix: &str) -> Acl {
    Acl { principal: "billing".into(), operation, prefix: prefix.into() }
}

fn acls_of(roles: &[Acl], bindings: &[AclBinding]) -> Acls {
    let mut acls = Acls::default();
    roles.iter().for_each(|role| acls.add_role(role));
    bindings.iter().for_each(|binding| acls.add_binding(binding));
    acls
}

fn allowed(acls: &Acls, resource: Resource) -> Vec<Operation> {
    let all = [Read, Write, Create, Delete, Alter, Describe, DescribeConfigs, AlterConfigs];
    all.into_iter().filter(|operation| acls.authorize(BILLING, *operation, resource).is_allowed()).collect()
}

#[test]
fn an_operation_implies_describing_only_where_it_is_allowed() {
    let with = |bindings: &[AclBinding]| allowed(&acls_of(&[], bindings), Topic("t"));
    assert_eq!(with(&[on_topic(Read, "t")]), [Read, Describe]);
    assert_eq!(with(&[on_topic(Create, "t")]), [Create]);
    assert_eq!(with(&[on_topic(AlterConfigs, "t")]), [DescribeConfigs, AlterConfigs]);
    assert_eq!(with(&[on_topic(Read, "t"), on_topic(Read, "*").denied()]), [Describe]);
    assert_eq!(with(&[on_topic(Write, "t"), on_topic(Describe, "t").denied()]), [Write]);
    assert_eq!(with(&[on_topic(All, "t"), on_topic(All, "t").prefixed().denied()]), []);
    assert_eq!(with(&[on_cluster(Create), on_topic(Create, "t").denied()]), [Create]);
    assert_eq!(with(&[on_cluster(All)]), [Create]);
}

#[test]
fn roles_keep_their_operations() {
    let with = |operation, resource| allowed(&acls_of(&[role(operation, "t")], &[]), resource);
    assert_eq!(with(Role::Produce, Topic("tt")), [Write, Describe, DescribeConfigs]);
    assert_eq!(with(Role::Consume, Topic("t")), [Read, Describe, DescribeConfigs]);
    assert_eq!(
        with(Role::Manage, Topic("t")),
        [Create, Delete, Alter, Describe, DescribeConfigs, AlterConfigs]
    );
    assert_eq!(with(Role::Join, Group("t")), [Read, Delete, Alter, Describe]);
    assert_eq!(with(Role::Join, Topic("t")), []);
    assert_eq!(with(Role::Manage, Cluster), []);
}

#[test]
fn read_on_a_group_allows_resets_unless_alter_is_denied() {
    let with = |bindings: &[AclBinding]| allowed(&acls_of(&[], bindings), Group("g"));
    assert_eq!(with(&[on_group(Read, "g")]), [Read, Alter, Describe]);
    assert_eq!(with(&[on_group(Read, "g"), on_group(Alter, "g").denied()]), [Read, Describe]);
    assert_eq!(with(&[on_group(Alter, "g")]), [Describe]);
}

#[test]
fn internal_topics_need_alter_on_the_cluster_too() {
    let with = |bindings: &[AclBinding]| allowed(&acls_of(&[], bindings), Topic(OFFSETS_TOPIC));
    assert_eq!(with(&[on_topic(All, "*"), on_topic(All, OFFSETS_TOPIC), on_cluster(Create)]), []);
    assert_eq!(with(&[on_topic(Read, "*"), on_cluster(Alter)]), [Read, Describe]);
    assert_eq!(allowed(&acls_of(&[role(Role::Administer, "")], &[]), Topic(OFFSETS_TOPIC)).len(), 8);
}

#[test]
fn only_the_built_in_administrator_is_above_denials() {
    let denial =
        |principal| AclBinding::new(principal, All, ResourceType::Cluster, AclBinding::CLUSTER_NAME).denied();
    let acls = acls_of(&[role(Role::Administer, "")], &[denial("*"), denial("admin")]);
    assert_eq!(allowed(&acls, Cluster), []);
    assert!(acls.authorize(Requester::without_host("admin"), Alter, Cluster).is_allowed());
    assert!(
        acls.is_named_administrator(Requester::without_host("admin"))
            && !acls.is_named_administrator(BILLING)
    );
    let for_all = acls_of(&[Acl { principal: "*".into(), ..role(Role::Administer, "") }], &[]);
    assert!(
        for_all.authorize(BILLING, Alter, Cluster).is_allowed() && !for_all.is_named_administrator(BILLING)
    );
    assert!(acls_of(&[], &[on_cluster(Alter)]).is_named_administrator(BILLING));
}

#[test]
fn deleting_part_of_a_role_keeps_the_rest() {
    let acls = acls_of(&[role(Role::Join, "g"), role(Role::Produce, "")], &[on_topic(Write, "*")]);
    let change = acls.plan_deletion(&[on_group(Delete, "g").prefixed(), on_topic(Write, "*")].into());
    let expected = AclChange {
        add: [on_group(Read, "g").prefixed()].into(),
        remove: [on_topic(Write, "*")].into(),
        remove_roles: acls.roles().cloned().collect(),
    };
    assert_eq!(change, expected);
}

#[test]
fn the_index_agrees_with_a_scan_of_all_entries() {
    let mut allowed = 0;
    for seed in 0..200 {
        let random = &mut SplitMix64::new(seed);
        let mut acls = random_acls(random);
        let added: Vec<_> = acls.bindings().cloned().collect();
        added.iter().step_by(3).for_each(|binding| acls.remove_binding(binding));
        let kept: Vec<_> = acls.bindings().cloned().collect();
        assert_eq!(acls, acls_of(&[], &kept), "seed {seed}");
        for _ in 0..50 {
            let topic = name(random);
            let applying = kept.iter().filter(|entry| {
                (entry.is_of_user("billing") || entry.is_of_user("*"))
                    && entry.operation != Read
                    && entry.covers(&topic)
                    && HOSTS_OF_BILLING.contains(&entry.host.as_str())
            });
            let expected = applying.map(|entry| entry.permission).min() == Some(PermissionType::Allow);
            let found = acls.authorize(BILLING, Write, Topic(&topic));
            assert_eq!(found.is_allowed(), expected, "seed {seed}, topic {topic}");
            assert!(!expected || acls.may_write_some_topic(BILLING), "seed {seed}");
            allowed += u32::from(expected);
        }
    }
    assert!(allowed > 100, "{allowed}");
    assert!(!acls_of(&[], &[on_topic(Read, "t"), on_group(All, "t")]).may_write_some_topic(BILLING));
    assert!(
        !acls_of(&[], &[on_topic(Write, "t"), on_topic(All, "*").denied()]).may_write_some_topic(BILLING)
    );
}

#[test]
fn only_an_exact_entry_opens_the_audit_topic_and_only_for_reading() {
    let allowed = |roles: &[Acl], bindings: &[AclBinding]| {
        let acls = acls_of(roles, bindings);
        [Read, Describe, Write, Delete, AlterConfigs]
            .map(|operation| acls.authorize(BILLING, operation, Topic(AUDIT_TOPIC)).is_allowed())
    };
    let for_all = AclBinding::new("*", Read, ResourceType::Topic, AUDIT_TOPIC);
    let broad = [on_topic(All, "*"), on_topic(All, AUDIT_TOPIC).prefixed(), for_all];
    assert_eq!(allowed(&[role(Role::Consume, "")], &broad), [false; 5]);
    for granted in [Read, All] {
        assert_eq!(allowed(&[], &[on_topic(granted, AUDIT_TOPIC)]), [true, true, false, false, false]);
    }
    assert_eq!(allowed(&[], &[on_topic(Read, AUDIT_TOPIC), on_topic(All, "*").denied()]), [false; 5]);
    let both = acls_of(&[], &[on_topic(Read, AUDIT_TOPIC), on_topic(Read, OFFSETS_TOPIC)]);
    assert!(!both.authorize(BILLING, Read, Topic(OFFSETS_TOPIC)).is_allowed());
}

#[test]
fn an_address_matches_in_every_spelling() {
    for (host, address, is_match) in [
        ("0:0:0:0:0:0:0:1", "::1", true),
        ("fe80:0:0:0:0:0:0:1%2", "fe80::1", true),
        ("2001:DB8::/32", "2001:db8:ffff::1", true),
        ("2001:db8::/32", "2001:db9::", false),
        ("10.1.0.0/16", "::ffff:10.1.255.255", true),
        ("0.0.0.0/0", "::1", false),
    ] {
        let (acls, client) = (
            acls_of(&[], &[on_topic(Read, "t").with_host(host)]),
            Requester { host: address.parse().ok(), ..BILLING },
        );
        assert_eq!(acls.authorize(client, Read, Topic("t")).is_allowed(), is_match, "{host} {address}");
        assert!(!acls.authorize(Requester::without_host("billing"), Read, Topic("t")).is_allowed());
    }
}

#[test]
fn every_kind_of_check_respects_the_host() {
    for (host, expected) in [("10.1.2.3", true), ("10.1.2.4", false)] {
        let with = |entry: AclBinding| acls_of(&[], &[on_topic(Read, "*"), entry.with_host(host)]);
        assert_eq!(with(on_cluster(Alter)).is_named_administrator(BILLING), expected);
        assert_eq!(with(on_topic(Write, "t")).may_write_some_topic(BILLING), expected);
        assert_eq!(
            with(on_topic(Read, AUDIT_TOPIC)).authorize(BILLING, Read, Topic(AUDIT_TOPIC)).is_allowed(),
            expected
        );
    }
}

#[test]
fn filters_agree_with_a_scan_of_all_entries() {
    for seed in 0..50 {
        let random = &mut SplitMix64::new(seed);
        let mut acls = random_acls(random);
        [role(Role::Consume, "a"), role(Role::Join, "")].iter().for_each(|role| acls.add_role(role));
        let all = std::collections::BTreeSet::from_iter(
            acls.roles().flat_map(Acl::bindings).chain(acls.bindings().cloned()),
        );
        let filters = [(); 60].map(|()| AclFilter {
            principal: pick(random, &[None, Some("User:billing"), Some("Group:billing"), Some("billing")])
                .map(Into::into),
            resource_type: pick(random, &[None, Some(ResourceType::Topic), Some(ResourceType::Group)]),
            pattern_type: pick(random, &[None, Some(PatternType::Literal), Some(PatternType::Prefixed)]),
            name: pick(random, &[true, true, false]).then(|| name(random)),
            is_by_coverage: pick(random, &[true, false]),
            ..AclFilter::default()
        });
        let each = acls.matching_each(&filters.each_ref(), usize::MAX).expect("there is no limit");
        assert_eq!(acls.matching_each(&filters.each_ref(), each.concat().len() - 1), None);
        for (filter, mut found) in filters.iter().zip(each) {
            found.sort();
            assert_eq!(
                found,
                Vec::from_iter(all.iter().filter(|entry| filter.matches(entry))),
                "seed {seed}: {filter:?}"
            );
            assert_eq!(found, Vec::from_iter(acls.matching(filter)), "seed {seed}: {filter:?}");
        }
    }
}

#[test]
fn slices_keep_denials_in_force_and_a_role_with_its_remainder() {
    let (grant, denial, rest) =
        (on_topic(Read, "m"), |name| on_topic(Read, name).denied(), on_group(Read, "*"));
    let change = |add: &[AclBinding], roles: &[Acl], remove: &[AclBinding]| AclChange {
        add: add.iter().cloned().collect(),
        remove_roles: roles.iter().cloned().collect(),
        remove: remove.iter().cloned().collect(),
    };
    let (join, removed) = ([role(Role::Join, "")], [denial("a"), on_topic(Read, "b"), on_topic(Read, "c")]);
    let whole = change(&[grant.clone(), denial("y"), denial("z"), rest.clone()], &join, &removed);
    let expected = [
        change(&[denial("y"), denial("z")], &[], &[]),
        change(&[grant], &[], &[]),
        change(&[rest], &join, &[]),
        change(&[], &[], &removed[1..]),
        change(&[], &[], &removed[..1]),
    ];
    assert_eq!(whole.clone().into_slices(2), expected);
    assert_eq!(whole.clone().into_slices(8), [whole]);
}
