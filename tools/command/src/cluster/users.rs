//! The words for users and their permissions.

use std::collections::BTreeMap;

use quire_client::acl::{AclBinding, Operation, PatternType, PermissionType, ResourceType};
use quire_client::{Acl, AclOperation, Client, Error, Permissions, Timestamp, User};
use quire_protocol::CollectBTree;
use quire_protocol::acl::Subnet;

use crate::time;

/// One permission as a row of a table.
#[derive(Debug)]
pub struct PermissionRow {
    pub principal: String,
    /// The role or operation; a denial begins with "not".
    pub may: String,
    /// The resources.
    pub with: String,
    /// Whether the row is a denial.
    pub is_denial: bool,
}

/// Lists all permissions, or those that apply to a principal: its own, and those of `*`.
///
/// # Errors
/// If a request fails.
pub async fn permissions_for(client: &Client, principal: Option<&str>) -> Result<Permissions, Error> {
    let Some(principal) = principal else { return client.admin().list_permissions().await };
    let mut permissions = permissions_naming(client, principal).await?;
    if principal != AclBinding::WILDCARD {
        let of_all = permissions_naming(client, AclBinding::WILDCARD).await?;
        permissions.acls.extend(of_all.acls);
        permissions.bindings.extend(of_all.bindings);
    }
    Ok(permissions)
}

/// Lists the permissions of a principal, which is written as [`principal_of`] returns it.
///
/// # Errors
/// If a request fails.
pub async fn permissions_naming(client: &Client, principal: &str) -> Result<Permissions, Error> {
    let mut permissions = client.admin().list_permissions_of(principal).await?;
    if let Some((_, name)) = principal.split_once(':') {
        permissions.bindings.extend(client.admin().list_permissions_of(name).await?.bindings);
    }
    permissions.bindings.retain(|entry| principal_of(entry) == principal);
    Ok(permissions)
}

/// Returns a row for each permission, ordered by principal.
pub fn permission_rows(permissions: &Permissions) -> Vec<PermissionRow> {
    let roles = permissions.acls.iter().map(|acl| PermissionRow {
        principal: acl.principal.clone(),
        may: operation_name(acl.operation).to_owned(),
        with: describe_resources(acl),
        is_denial: false,
    });
    let entries = permissions.bindings.iter().map(|entry| PermissionRow {
        principal: principal_of(entry),
        may: format!("{}{}", negation(entry, " "), entry.operation.name()),
        with: binding_resources(
            entry,
            |kind, name| format!("{kind} {name}"),
            |kind, name| format!("{kind}s {name}*"),
        ),
        is_denial: entry.permission == PermissionType::Deny,
    });
    let mut rows: Vec<_> = roles.chain(entries).collect();
    rows.sort_by(|a, b| a.principal.cmp(&b.principal));
    rows
}

/// Returns each user's permissions on one line.
pub fn summarize_permissions(permissions: &Permissions) -> BTreeMap<&str, String> {
    let roles = permissions.acls.iter().map(|acl| (acl.principal.as_str(), format_permission(acl)));
    let entries = permissions.bindings.iter().filter(|entry| entry.principal_type == AclBinding::USER_TYPE);
    let mut by_user = BTreeMap::<_, Vec<_>>::new();
    for (user, permission) in
        roles.chain(entries.map(|entry| (entry.principal.as_str(), format_entry(entry))))
    {
        by_user.entry(user).or_default().push(permission);
    }
    by_user.into_iter().map(|(user, all)| (user, all.join(" "))).collect_map()
}

fn format_entry(entry: &AclBinding) -> String {
    let may = format!("{}{}:{}", negation(entry, "-"), entry.operation.name(), entry.resource_type.name());
    let host = host_suffix(entry, "@");
    match (entry.resource_type, entry.pattern_type) {
        (ResourceType::Cluster, _) => format!("{may}{host}"),
        (_, PatternType::Prefixed) => format!("{may}:{}*{host}", entry.name.escape_debug()),
        _ => format!("{may}:{}{host}", entry.name.escape_debug()),
    }
}

/// Returns an entry's principal, with its type unless that is a user.
pub fn principal_of(entry: &AclBinding) -> String {
    match entry.principal_type.as_str() {
        AclBinding::USER_TYPE => entry.principal.clone(),
        other => format!("{other}:{}", entry.principal),
    }
}

/// Describes an entry in the words that follow "may".
pub fn describe_binding(entry: &AclBinding) -> String {
    let verb = match (entry.operation, entry.resource_type) {
        (Operation::All, _) => "do anything with",
        (Operation::Write, ResourceType::TransactionalId) => "write with",
        (Operation::Write, _) => "write to",
        (Operation::Read, ResourceType::Group) => "read in",
        (Operation::Alter, ResourceType::Group) => "reset",
        (Operation::DescribeConfigs, _) => "describe the settings of",
        (Operation::AlterConfigs, _) => "alter the settings of",
        (other, _) => other.name(),
    };
    let resources = binding_resources(
        entry,
        |kind, name| format!("{kind} \"{name}\""),
        |kind, name| format!("{kind}s that begin with \"{name}\""),
    );
    format!("{}{verb} {resources}", negation(entry, " "))
}

/// Describes an entry's resources and its host. `exact` and `prefixed` get the resource type and the escaped name.
fn binding_resources(
    entry: &AclBinding,
    exact: fn(&str, &str) -> String,
    prefixed: fn(&str, &str) -> String,
) -> String {
    let (kind, name) = (entry.resource_type.name(), entry.name.escape_debug().to_string());
    let resources = match entry.pattern_type {
        _ if entry.resource_type == ResourceType::Cluster => "the cluster".to_owned(),
        _ if entry.is_wildcard() => format!("all {kind}s"),
        PatternType::Prefixed => prefixed(kind, &name),
        _ => exact(kind, &name),
    };
    resources + &host_suffix(entry, " from ")
}

fn host_suffix(entry: &AclBinding, separator: &str) -> String {
    if !entry.has_host() {
        return String::new();
    }
    let note = if Subnet::parse(&entry.host).is_none() { " (no effect: not an IP address)" } else { "" };
    format!("{separator}{}{note}", entry.host.escape_debug())
}

fn negation(entry: &AclBinding, separator: &str) -> String {
    if entry.permission == PermissionType::Deny { format!("not{separator}") } else { String::new() }
}

/// Names an operation as `quire acl add` takes it.
pub fn operation_name(operation: AclOperation) -> &'static str {
    match operation {
        AclOperation::Produce => "produce",
        AclOperation::Consume => "consume",
        AclOperation::Join => "join",
        AclOperation::Manage => "manage",
        AclOperation::Administer => "administer",
    }
}

/// Describes the resources that a permission covers, for a table.
fn describe_resources(acl: &Acl) -> String {
    match (acl.operation, acl.prefix.as_str()) {
        (AclOperation::Administer, _) => "everything".to_owned(),
        (operation, "") => format!("all {}", resource_kind(operation)),
        (operation, prefix) => format!("{} {prefix}*", resource_kind(operation)),
    }
}

/// Returns "groups" or "topics".
pub fn resource_kind(operation: AclOperation) -> &'static str {
    if operation == AclOperation::Join { "groups" } else { "topics" }
}

/// Describes a permission in the words that follow "may".
pub fn describe_acl(acl: &Acl) -> String {
    let names = match acl.prefix.as_str() {
        "" => format!("all {}", resource_kind(acl.operation)),
        prefix => format!("{} that begin with \"{prefix}\"", resource_kind(acl.operation)),
    };
    match acl.operation {
        AclOperation::Produce => format!("produce to {names}"),
        AclOperation::Consume => format!("consume {names}"),
        AclOperation::Join => format!("join {names}"),
        AclOperation::Manage => format!("create, alter and delete {names}"),
        AclOperation::Administer => "do everything".to_owned(),
    }
}

/// Says when a user was last connected.
pub fn describe_last_seen(user: &User, now: Timestamp) -> String {
    // The logins of tokens and outside certificates are not stored, and a revoked name may have had those.
    let without_login = if user.is_revoked() { "unknown" } else { "never" };
    user.seen_at.map_or(without_login.to_owned(), |at| last_seen(at, now))
}

/// Says when a user's newest certificate expires, or that the user is revoked.
pub fn describe_expiry(user: &User) -> String {
    match user.expires_at {
        Some(at) => time::format_relative(at),
        None if user.is_revoked() => "revoked".to_owned(),
        None => "no certificate".to_owned(),
    }
}

/// Formats a permission as `quire user create --may` takes it.
fn format_permission(acl: &Acl) -> String {
    match acl.operation {
        AclOperation::Administer => "administer".to_owned(),
        operation => format!("{}:{}*", operation_name(operation), acl.prefix),
    }
}

/// Brokers record a user's activity once an hour, so a count of minutes would be wrong for a user who is still connected.
fn last_seen(at: Timestamp, now: Timestamp) -> String {
    match now.0.saturating_sub(at.0) {
        ..60_000 => "now".to_owned(),
        60_000..3_600_000 => "in the last hour".to_owned(),
        _ => time::format_relative(at),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_permission_reads_as_a_sentence() {
        let permission = |operation, prefix: &str| {
            describe_acl(&Acl { principal: "billing".into(), operation, prefix: prefix.into() })
        };
        assert_eq!(permission(AclOperation::Produce, "bill."), "produce to topics that begin with \"bill.\"");
        assert_eq!(permission(AclOperation::Consume, ""), "consume all topics");
        assert_eq!(permission(AclOperation::Join, "bill"), "join groups that begin with \"bill\"");
        assert_eq!(permission(AclOperation::Join, ""), "join all groups");
        assert_eq!(permission(AclOperation::Administer, ""), "do everything");
    }

    #[test]
    fn the_last_login_is_as_exact_as_brokers_record_it() {
        let now = time::now();
        let shown =
            [-5, 1, 60, 3599, 3600, 7200].map(|seconds| last_seen(Timestamp(now.0 - seconds * 1000), now));
        assert_eq!(
            shown,
            ["now", "now", "in the last hour", "in the last hour", "under 2 hours ago", "2 hours ago"]
        );
    }
}
