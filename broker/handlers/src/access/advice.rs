//! Explains a decision about a permission in the words of `quire acl`.

use quire_engine::controller::Image;
use quire_engine::controller::image::acls::{Authorization, Entry, Role};
use quire_protocol::acl::{AclBinding, PatternType, PermissionType, ResourceType};
use quire_protocol::advice::{Sentence, shell_quote};
use quire_protocol::{AUDIT_TOPIC, command, limits, sentence};

use super::{Operation, Requester, Resource};

const NEEDS_ADMINISTRATOR: &str = "only administrators may do that";

/// Names the entry that decides, or the narrowest command that grants the operation.
pub(crate) fn explain(
    image: &Image,
    requester: Requester,
    operation: Operation,
    resource: Resource,
    found: Authorization,
) -> Sentence {
    let principal = requester.principal;
    let advice = match found {
        Authorization::Administrator => "the built-in administrator may do everything".into(),
        Authorization::Allowed(entry) => {
            sentence!("granted by: {}", command!("acl add").flags(&arguments_of(entry)))
        }
        Authorization::Denied(entry) => {
            sentence!(
                "an administrator lifts the denial with: {}",
                command!("acl remove").flags(&arguments_of(entry))
            )
        }
        Authorization::InternalTopic
            if resource == Resource::Topic(AUDIT_TOPIC)
                && matches!(operation, Operation::Read | Operation::Describe) =>
        {
            grant_command(principal, "consume", &format!("--topic {AUDIT_TOPIC}"), "")
        }
        Authorization::InternalTopic => NEEDS_ADMINISTRATOR.into(),
        Authorization::NotGranted => suggest_grant(principal, operation, resource),
    };
    match requester.host {
        _ if !image.acls().depends_on_host(principal) => advice,
        None if found.is_allowed() => advice,
        None => sentence!("grants for hosts count only with --host; {advice}"),
        Some(host) => sentence!("the client's address is {}; {advice}", host.to_canonical()),
    }
}

/// Suggests a grant on the exact name, or on a prefix if the name has control characters.
fn suggest_grant(principal: &str, operation: Operation, resource: Resource) -> Sentence {
    let (exact_flag, prefix_flag, name) = match resource {
        Resource::Cluster if operation == Operation::Alter => {
            return NEEDS_ADMINISTRATOR.into();
        }
        Resource::Cluster => return grant_command(principal, operation.name(), "--cluster", ""),
        Resource::Topic(name) => ("--topic", "--prefix", name),
        Resource::Group(name) => ("--exact-group", "--group", name),
        Resource::TransactionalId(name) => ("--transactional-id", "--transactional-id", name),
    };
    // A command contains no control characters, and never an empty name or the wildcard, which match everything.
    let printable = name.split(char::is_control).next().unwrap_or_default();
    if printable.is_empty() || printable.len() > limits::ACL_NAME_BYTES_MAX {
        return "no such name exists".into();
    }
    if printable == AclBinding::WILDCARD {
        return "only a permission on all names covers this one".into();
    }
    if let Resource::TransactionalId(_) = resource {
        // The flag reads a final `*` as the mark of a prefix.
        let mark = if printable != name || name.ends_with('*') { "*" } else { "" };
        let scope = format!("{exact_flag} {}", shell_quote(&format!("{printable}{mark}")));
        // The lookup of the coordinator needs only Describe, whatever request follows it.
        let note =
            if operation == Operation::Describe { " (producing and aborting need 'write')" } else { "" };
        return grant_command(principal, operation.name(), &scope, note);
    }
    let permission = match (resource, operation) {
        (Resource::Group(_), Operation::Read) => "member",
        (Resource::Group(_), Operation::Alter) => "read",
        (_, Operation::Write) => "produce",
        (_, Operation::Read) => "consume",
        _ => operation.name(),
    };
    let flag = if printable == name { exact_flag } else { prefix_flag };
    let note =
        if permission == "describe" && flag == "--topic" { " (produce and consume include it)" } else { "" };
    grant_command(principal, permission, &format!("{flag} {}", shell_quote(printable)), note)
}

fn grant_command(principal: &str, permission: &str, scope: &str, note: &str) -> Sentence {
    sentence!(
        "an administrator grants the permission{note} with: {}",
        command!("acl add {} {}", principal, permission).flags(scope)
    )
}

/// Returns the arguments with which `quire acl` adds or removes an entry.
pub(crate) fn arguments_of(entry: &Entry) -> String {
    let binding = entry.binding();
    let (principal, name) = (shell_quote(&binding.principal), shell_quote(&binding.name));
    let permission = match entry.role() {
        Some(Role::Administer) => return format!("{principal} administer"),
        Some(Role::Produce) => "produce",
        Some(Role::Consume) => "consume",
        Some(Role::Join) => "join",
        Some(Role::Manage) => "manage",
        None => binding.operation.name(),
    };
    let scope = match (binding.resource_type, binding.pattern_type) {
        (ResourceType::Topic, _) if binding.is_wildcard() => "--all-topics".to_owned(),
        (ResourceType::Group, _) if binding.is_wildcard() => "--all-groups".to_owned(),
        (ResourceType::Topic, PatternType::Literal) => format!("--topic {name}"),
        (ResourceType::Topic, _) => format!("--prefix {name}"),
        (ResourceType::Group, PatternType::Literal) => format!("--exact-group {name}"),
        (ResourceType::Group, _) => format!("--group {name}"),
        (ResourceType::TransactionalId, PatternType::Literal) => format!("--transactional-id {name}"),
        (ResourceType::TransactionalId, _) => {
            format!("--transactional-id {}", shell_quote(&format!("{}*", binding.name)))
        }
        (_, PatternType::Literal) => "--cluster".to_owned(),
        _ => format!("--resource 'cluster:{name}*'"),
    };
    let deny = if binding.permission == PermissionType::Deny { " --deny" } else { "" };
    let host =
        if binding.has_host() { format!(" --host {}", shell_quote(&binding.host)) } else { String::new() };
    format!("{principal} {permission} {scope}{host}{deny}")
}
