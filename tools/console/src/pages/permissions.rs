//! Asks the cluster about the user's permissions, so that pages offer only what will work. The brokers enforce them.
//!
//! A question is not audited, whereas a request that a page merely tries would be recorded as a refusal of the user.

use quire_client::acl::{Operation, ResourceType};

use crate::context::Context;

/// Whether the user has a permission. If the check fails, the request itself decides.
pub async fn may(context: &Context, operation: Operation, resource: ResourceType, name: &str) -> bool {
    let check = context.client.admin().check_acl(context.client.principal(), operation, resource, name).await;
    check.ok().is_none_or(|check| check.is_allowed)
}

/// Whether a page offers a change that needs this permission.
pub async fn may_change(context: &Context, operation: Operation, resource: ResourceType, name: &str) -> bool {
    context.allows_changes() && may(context, operation, resource, name).await
}

/// Whether a page offers the changes that only administrators may make.
pub async fn may_administer(context: &Context) -> bool {
    may_change(context, Operation::Alter, ResourceType::Cluster, "").await
}

/// Whether a page offers to create a topic, whose name the user has not chosen yet.
pub async fn may_create_topics(context: &Context) -> bool {
    context.allows_changes()
        && !matches!(context.client.admin().may_create_some_topic().await, Ok(Some(false)))
}
