//! The evaluation of permissions: Kafka's rules, and the index compared with a scan of all entries.

use Operation::{All, Alter, AlterConfigs, Create, Delete, Describe, DescribeConfigs, Read, Write};
use Resource::{Cluster, Group, Topic};
use quire_protocol::OFFSETS_TOPIC;
use quire_protocol::acl::PermissionType;

use super::*;
use crate::{Random, SplitMix64};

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
    all.into_iter().filter(|operation| acls.authorize("billing", *operation, resource).is_allowed()).collect()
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
    assert_eq!(with(Role::Manage, Cluster), [DescribeConfigs]);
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
    assert!(acls.authorize("admin", Alter, Cluster).is_allowed());
    assert!(acls.is_named_administrator("admin") && !acls.is_named_administrator("billing"));
    let for_all = acls_of(&[Acl { principal: "*".into(), ..role(Role::Administer, "") }], &[]);
    assert!(
        for_all.authorize("billing", Alter, Cluster).is_allowed()
            && !for_all.is_named_administrator("billing")
    );
    assert!(acls_of(&[], &[on_cluster(Alter)]).is_named_administrator("billing"));
}

#[test]
fn deleting_part_of_a_role_keeps_the_rest() {
    let acls = acls_of(&[role(Role::Join, "g"), role(Role::Produce, "")], &[on_topic(Write, "*")]);
    let change = acls.plan_deletion(&[on_group(Delete, "g").prefixed(), on_topic(Write, "*")].into());
    let expected = AclChange {
        add: [on_group(Read, "g").prefixed()].into(),
        remove: [on_topic(Write, "*")].into(),
        remove_roles: acls.roles().clone(),
    };
    assert_eq!(change, expected);
}

#[test]
fn the_index_agrees_with_a_scan_of_all_entries() {
    fn pick<T: Copy>(random: &mut SplitMix64, choices: &[T]) -> T {
        choices[(random.next_u64() % choices.len() as u64) as usize]
    }
    fn name(random: &mut SplitMix64) -> String {
        (0..pick(random, &[1, 1, 2, 3, 4])).map(|_| pick(random, &['a', 'a', 'b', '*', 'é', 'ê'])).collect()
    }
    for seed in 0..200 {
        let (random, mut acls) = (&mut SplitMix64::new(seed), Acls::default());
        for _ in 0..30 {
            let mut binding = on_topic(pick(random, &[Read, Write, All]), &name(random));
            binding.principal = pick(random, &["billing", "billing", "*", "other"]).into();
            binding.principal_type = pick(random, &["User", "User", "User", "Group"]).into();
            binding.pattern_type = pick(random, quire_protocol::acl::PatternType::VARIANTS);
            acls.add_binding(&if pick(random, &[0, 1, 2, 3]) == 0 { binding.denied() } else { binding });
        }
        let added: Vec<_> = acls.bindings().iter().cloned().collect();
        added.iter().step_by(3).for_each(|binding| acls.remove_binding(binding));
        let kept: Vec<_> = acls.bindings().iter().cloned().collect();
        assert_eq!(acls, acls_of(&[], &kept), "seed {seed}");
        for _ in 0..50 {
            let topic = name(random);
            let applying = kept.iter().filter(|entry| {
                (entry.is_of_user("billing") || entry.is_of_user("*"))
                    && entry.operation != Read
                    && entry.covers(&topic)
            });
            let expected = applying.map(|entry| entry.permission).min() == Some(PermissionType::Allow);
            let found = acls.authorize("billing", Write, Topic(&topic));
            assert_eq!(found.is_allowed(), expected, "seed {seed}, topic {topic}");
            assert!(!expected || acls.may_write_some_topic("billing"), "seed {seed}");
        }
    }
    assert!(!acls_of(&[], &[on_topic(Read, "t"), on_group(All, "t")]).may_write_some_topic("billing"));
    assert!(
        !acls_of(&[], &[on_topic(Write, "t"), on_topic(All, "*").denied()]).may_write_some_topic("billing")
    );
}

#[test]
fn only_an_exact_entry_opens_the_audit_topic_and_only_for_reading() {
    let allowed = |roles: &[Acl], bindings: &[AclBinding]| {
        let acls = acls_of(roles, bindings);
        [Read, Describe, Write, Delete, AlterConfigs]
            .map(|operation| acls.authorize("billing", operation, Topic(AUDIT_TOPIC)).is_allowed())
    };
    let for_all = AclBinding::new("*", Read, ResourceType::Topic, AUDIT_TOPIC);
    let broad = [on_topic(All, "*"), on_topic(All, AUDIT_TOPIC).prefixed(), for_all];
    assert_eq!(allowed(&[role(Role::Consume, "")], &broad), [false; 5]);
    for granted in [Read, All] {
        assert_eq!(allowed(&[], &[on_topic(granted, AUDIT_TOPIC)]), [true, true, false, false, false]);
    }
    assert_eq!(allowed(&[], &[on_topic(Read, AUDIT_TOPIC), on_topic(All, "*").denied()]), [false; 5]);
    let both = acls_of(&[], &[on_topic(Read, AUDIT_TOPIC), on_topic(Read, OFFSETS_TOPIC)]);
    assert!(!both.authorize("billing", Read, Topic(OFFSETS_TOPIC)).is_allowed());
}
