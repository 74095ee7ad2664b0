//! Translates a source's ACLs, without I/O. If an entry cannot be copied exactly, the result allows less, and a note says so.

use std::collections::{BTreeMap, BTreeSet};

use quire_client::acl::{AclBinding, Operation, PatternType, PermissionType, ResourceType};
use quire_command::advice;
use quire_engine::controller::image::acls::Acl;
use quire_engine::controller::{check_acl_binding, check_outside_principal, check_user_name};
use quire_node::mirror_source::SourceAcl;
use quire_node::tls::mapping_rules::MappingRules;
use quire_node::tls::subjects::{common_name_of, is_subject};
use quire_protocol::command;

const ANONYMOUS: &str = "anonymous";

/// The result for one entry of the source.
#[derive(Debug)]
pub(in crate::mirror) struct PlannedAcl {
    pub source_principal: String,
    /// `None` if the entry has a number that Quire does not know.
    pub entry: Option<AclBinding>,
    pub is_left_out: bool,
    pub notes: Vec<String>,
}

/// `scram_users` are the source's users with passwords, who need not have an entry. `rules` are this cluster's.
pub(in crate::mirror) fn plan_acls(
    acls: &[SourceAcl],
    scram_users: &BTreeSet<String>,
    rules: Option<&MappingRules>,
) -> Vec<PlannedAcl> {
    let mut namesakes = BTreeMap::<_, BTreeSet<_>>::new();
    for user in acls.iter().filter_map(user_of).chain(scram_users.iter().map(String::as_str)) {
        namesakes.entry(local_name(user, rules)).or_default().insert(user);
    }
    let is_ambiguous = |user| namesakes.get(&local_name(user, rules)).is_some_and(|users| users.len() > 1);
    let mut plan =
        Vec::from_iter(acls.iter().map(|acl| translate(acl, user_of(acl).is_some_and(is_ambiguous), rules)));
    let is_grant = |acl: &SourceAcl| acl.permission_type == PermissionType::Allow.code();
    let lost = acls.iter().zip(&plan).filter(|(acl, planned)| planned.is_left_out && !is_grant(acl));
    let lost_denials = Vec::from_iter(lost.map(|(acl, _)| acl));
    for (grant, planned) in
        acls.iter().zip(&mut plan).filter(|(acl, planned)| is_grant(acl) && !planned.is_left_out)
    {
        if let Some(denial) = lost_denials.iter().find(|denial| may_restrict(denial, grant)) {
            planned.is_left_out = true;
            planned.notes =
                vec![format!("a denial for {} may restrict it, and cannot be copied", denial.principal)];
        }
    }
    plan.sort_by(|a, b| a.entry.cmp(&b.entry));
    plan
}

fn translate(acl: &SourceAcl, is_ambiguous: bool, rules: Option<&MappingRules>) -> PlannedAcl {
    let planned = |entry, is_left_out, notes| PlannedAcl {
        source_principal: acl.principal.clone(),
        entry,
        is_left_out,
        notes,
    };
    let Some(mut entry) = decode(acl) else {
        let why = format!(
            "Quire does not know resource type {}, pattern type {} or operation {}",
            acl.resource_type, acl.pattern_type, acl.operation
        );
        return planned(None, true, vec![why]);
    };
    let name = local_name(&entry.principal, rules);
    let is_renamed = name != entry.principal;
    let renamed = || {
        let mut renamed = entry.clone();
        renamed.principal.clone_from(&name);
        renamed
    };
    let refusal = if entry.principal_type != AclBinding::USER_TYPE {
        Some("Quire has no groups or roles of users: add the entry for each user".to_owned())
    } else if let Err(refusal) = check_acl_binding(&renamed()) {
        Some(refusal.to_string())
    } else if entry.is_denial() {
        None
    } else if name == ANONYMOUS {
        Some(format!(
            "it would apply to every client without a login: grant it with {}",
            advice!("acl add anonymous")
        ))
    } else if is_renamed && rules.is_none() {
        Some(format!(
            "it would apply to every certificate with the common name {name}; to tell subjects apart as Kafka does, set \
             tls.principal_mapping_rules = \"DEFAULT\""
        ))
    } else if is_renamed && is_ambiguous {
        Some(format!(
            "several principals of the source would become the user {name}; tls.principal_mapping_rules can keep them apart"
        ))
    } else {
        None
    };
    if let Some(why) = refusal {
        return planned(Some(entry), true, vec![why]);
    }
    let mut notes = Vec::from_iter(is_renamed.then(|| format!("{} becomes the user {name}", acl.principal)));
    entry = renamed();
    notes.extend(cautions(&entry));
    planned(Some(entry), false, notes)
}

fn decode(acl: &SourceAcl) -> Option<AclBinding> {
    let (principal_type, principal) = acl.principal.split_once(':').unwrap_or(("", &acl.principal));
    let (operation, resource) =
        (Operation::from_code(acl.operation)?, ResourceType::from_code(acl.resource_type)?);
    let mut entry = AclBinding::new(principal, operation, resource, &acl.resource_name).with_host(&acl.host);
    entry.principal_type = principal_type.to_owned();
    entry.pattern_type = PatternType::from_code(acl.pattern_type)?;
    entry.permission = PermissionType::from_code(acl.permission_type)?;
    Some(entry)
}

/// The ways in which a copied entry may act differently here.
fn cautions(entry: &AclBinding) -> Vec<String> {
    let (user, is_denial) = (entry.principal.as_str(), entry.is_denial());
    let is_everyone = user == AclBinding::WILDCARD;
    let target = (entry.resource_type, entry.operation);
    let cautions = [
        (
            is_everyone && !is_denial,
            "it applies to every client of this cluster, including those without a login",
        ),
        (
            user == Acl::ADMINISTRATOR,
            "admin is the built-in administrator, who may do everything despite any denial",
        ),
        (
            !is_everyone && user != ANONYMOUS && check_user_name(user).is_err(),
            &format!(
                "{} does not accept this name, so only a token or an outside certificate can have it",
                command!("user create")
            ),
        ),
        (entry.has_host(), "the host must be the address from which the client reaches this cluster"),
        (makes_administrator(entry), "it makes its principal an administrator of this cluster"),
        (
            is_denial && target == (ResourceType::Group, Operation::Alter),
            "it refuses offset commits without a membership",
        ),
    ];
    cautions.into_iter().filter(|(applies, _)| *applies).map(|(_, caution)| caution.to_owned()).collect()
}

pub(super) fn makes_administrator(entry: &AclBinding) -> bool {
    let target = (entry.resource_type, entry.operation);
    !entry.is_denial() && matches!(target, (ResourceType::Cluster, Operation::Alter | Operation::All))
}

pub(super) fn user_of(acl: &SourceAcl) -> Option<&str> {
    acl.principal.strip_prefix("User:")
}

/// Kafka names a certificate's holder by its whole subject, and Quire by the mapping rules, or else by its common name.
pub(super) fn local_name(user: &str, rules: Option<&MappingRules>) -> String {
    let mapped = match rules {
        _ if user == "ANONYMOUS" => return ANONYMOUS.to_owned(),
        _ if !is_subject(user) => None,
        Some(rules) => rules.apply(user),
        None => common_name_of(user),
    };
    mapped.filter(|name| check_outside_principal(name).is_ok()).unwrap_or_else(|| user.to_owned())
}

/// Whether some request may match both entries. Any user may belong to a group or have a role.
fn may_restrict(denial: &SourceAcl, grant: &SourceAcl) -> bool {
    let covers = |a: &SourceAcl, b: &SourceAcl| match PatternType::from_code(a.pattern_type) {
        Some(PatternType::Literal) => {
            a.resource_name == AclBinding::WILDCARD || a.resource_name == b.resource_name
        }
        Some(PatternType::Prefixed) => b.resource_name.starts_with(&a.resource_name),
        _ => true,
    };
    let users = user_of(denial).zip(user_of(grant));
    denial.resource_type == grant.resource_type
        && users.is_none_or(|(a, b)| a == b || [a, b].contains(&AclBinding::WILDCARD))
        && (covers(denial, grant) || covers(grant, denial))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An entry for reading a topic. A final `*` after other characters makes a prefix.
    fn acl(permission: PermissionType, principal: &str, topic: &str) -> SourceAcl {
        let prefix = topic.strip_suffix('*').filter(|prefix| !prefix.is_empty());
        SourceAcl {
            resource_type: ResourceType::Topic.code(),
            resource_name: prefix.unwrap_or(topic).to_owned(),
            pattern_type: prefix.map_or(PatternType::Literal, |_| PatternType::Prefixed).code(),
            principal: principal.to_owned(),
            host: "*".to_owned(),
            operation: Operation::Read.code(),
            permission_type: permission.code(),
        }
    }

    fn copied(acls: &[SourceAcl], rules: Option<&str>) -> Vec<AclBinding> {
        let rules = rules.map(|rules| rules.parse::<MappingRules>().expect("valid"));
        let plan = plan_acls(acls, &BTreeSet::from(["scram".to_owned()]), rules.as_ref());
        assert!(plan.iter().all(|planned| !planned.is_left_out || !planned.notes.is_empty()));
        plan.into_iter().filter(|planned| !planned.is_left_out).filter_map(|planned| planned.entry).collect()
    }

    fn read(user: &str, topic: &str) -> AclBinding {
        AclBinding::new(user, Operation::Read, ResourceType::Topic, topic)
    }

    #[test]
    fn subject_becomes_its_common_name_unless_that_is_special() {
        for subject in [
            "CN=billing,O=shop",
            "O=shop\\, inc, CN=billing",
            "O=shop\\\\,CN=billing",
            "CN=billing,CN=Users,DC=corp",
        ] {
            assert_eq!(local_name(subject, None), "billing");
        }
        for subject in ["CN=*", "CN=admin", "CN=anonymous", "O=a\\,CN=b", "O=\"a,CN=b,c\""] {
            assert_eq!(local_name(subject, None), subject);
        }
    }

    #[test]
    fn grant_for_a_subject_admits_no_other_subject() {
        for subject in ["CN=billing,OU=prod", "CN=billing"] {
            let acls = [acl(PermissionType::Allow, &format!("User:{subject}"), "t")];
            assert_eq!(copied(&acls, None), []);
            assert_eq!(copied(&acls, Some("DEFAULT")), [read(subject, "t")]);
        }
    }

    #[test]
    fn mapping_rules_keep_namesakes_apart() {
        let rules: MappingRules = "RULE:CN=(.*),OU=(.*)/$1.$2/".parse().expect("valid");
        let acls = ["User:CN=a,OU=test", "User:CN=a,OU=prod", "User:b"]
            .map(|user| acl(PermissionType::Allow, user, "t"));
        let plan = plan_acls(&acls, &BTreeSet::new(), Some(&rules));
        assert!(plan.iter().all(|planned| !planned.is_left_out));
        let entries = Vec::from_iter(plan.into_iter().filter_map(|planned| planned.entry));
        assert_eq!(entries, ["a.prod", "a.test", "b"].map(|user| read(user, "t")));
    }

    #[test]
    fn merged_principals_keep_their_denials_and_gain_no_grants() {
        let grants = [
            "User:CN=a,O=x",
            "User:CN=a,O=y",
            "User:CN=b,O=x",
            "User:CN=scram",
            "User:ANONYMOUS",
            "User:anonymous",
        ];
        let grants = grants.map(|principal| acl(PermissionType::Allow, principal, "t"));
        let denials =
            ["User:CN=a,O=x", "User:ANONYMOUS"].map(|principal| acl(PermissionType::Deny, principal, "u"));
        let expected = [read("a", "u").denied(), read("anonymous", "u").denied(), read("b", "t")];
        let acls = Vec::from_iter(grants.into_iter().chain(denials));
        assert_eq!(copied(&acls, Some("RULE:^CN=([^,]*).*$/$1/")), expected);
        assert_eq!(copied(&acls, None), expected[..2]);
    }

    #[test]
    fn lost_denial_withholds_the_grants_that_it_restricts() {
        let mut acls = Vec::from(
            ["*", "p*", "payroll", "orders"].map(|topic| acl(PermissionType::Allow, "User:a", topic)),
        );
        acls.push(acl(PermissionType::Deny, "Group:interns", "pay*"));
        assert_eq!(copied(&acls, None), [read("a", "orders")]);
    }
}
