//! The words for users and their permissions.

use quire_client::{Acl, AclOperation, Timestamp, User};

use crate::time;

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
pub fn describe_resources(acl: &Acl) -> String {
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
    user.seen_at.map_or("never".to_owned(), |at| last_seen(at, now))
}

/// Says when a user's newest certificate expires.
pub fn describe_expiry(user: &User) -> String {
    user.expires_at.map_or("no certificate".to_owned(), time::format_relative)
}

/// Formats a permission as `quire user create --may` takes it.
pub fn format_permission(acl: &Acl) -> String {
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
