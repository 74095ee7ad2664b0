//! The actions that the audit log records.

use crate::acl::Operation;

/// The actions of logins, changes and the log's own events.
const ACTIONS: &[&str] = &[
    "acl.add",
    "acl.remove",
    "archive.enable",
    "archive.restore",
    "audit.drop",
    "audit.start",
    "audit.stop",
    "authority.rotate",
    "broker.drain",
    "broker.join",
    "broker.mark",
    "broker.remove",
    "broker.undrain",
    "cluster.defaults",
    "cluster.dismiss",
    "cluster.elect",
    "cluster.raise-level",
    "cluster.rebalance",
    "cluster.throttle",
    "connection.open",
    "group.commit",
    "group.config",
    "group.delete",
    "group.delete-offsets",
    "group.dismiss",
    "group.pause",
    "group.reset",
    "group.resume",
    "group.use-member",
    "login",
    "mirror.follow",
    "mirror.promote",
    "mirror.return",
    "mirror.start",
    "quota.alter",
    "token.create",
    "token.withdraw",
    "topic.abort-transaction",
    "topic.alter",
    "topic.create",
    "topic.delete",
    "topic.elect-unclean",
    "topic.purge",
    "topic.reassign",
    "topic.trim",
    "topic.undelete",
    "transaction.abort",
    "user.certify",
    "user.create",
    "user.delete",
    "user.delete-password",
    "user.renew",
    "user.reserve",
    "user.revoke",
    "user.set-password",
];

/// The action of a missing permission is one of these nouns and the operation.
const RESOURCE_NOUNS: [&str; 4] = ["cluster", "group", "topic", "transaction"];

/// Returns every action, such as `topic.delete`.
pub fn all() -> impl Iterator<Item = String> {
    let refusals = RESOURCE_NOUNS.iter().flat_map(|noun| {
        Operation::VARIANTS.iter().map(move |operation| format!("{noun}.{}", operation.name()))
    });
    ACTIONS.iter().map(ToString::to_string).chain(refusals)
}
