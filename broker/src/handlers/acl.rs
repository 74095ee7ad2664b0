//! Permissions. Changing them needs Alter on the cluster, and listing them Describe.

use std::collections::BTreeSet;
use std::sync::Arc;

use quire_engine::controller::acls::{Acl, AclChange, Acls};
use quire_engine::controller::{Feature, Refusal, Request};
use quire_protocol::acl::AclBinding;
use quire_protocol::{ErrorCode, is_internal_topic};

use super::access::{self, Operation, Resource};
use super::audit;
use super::caller::Caller;
use crate::error::{RequestError, Result};
use crate::metadata_log::ProposeError;

pub(crate) async fn add(caller: &Caller, acl: Acl) -> Result<()> {
    check_may_change(caller)?;
    audit::propose(caller, Request::AddAcl(acl.clone())).await?;
    tracing::info!(acl.principal, ?acl.operation, acl.prefix, by = caller.principal, "permission added");
    Ok(())
}

pub(crate) async fn remove(caller: &Caller, acl: Acl) -> Result<()> {
    check_may_change(caller)?;
    audit::propose(caller, Request::RemoveAcl(acl.clone())).await?;
    tracing::info!(acl.principal, ?acl.operation, acl.prefix, by = caller.principal, "permission removed");
    Ok(())
}

/// Stores all entries, or none.
pub(crate) async fn add_bindings(caller: &Caller, add: BTreeSet<AclBinding>) -> Result<()> {
    check_may_change(caller)?;
    check_supported(caller)?;
    Ok(propose(caller, AclChange { add, ..AclChange::default() }).await?)
}

/// Removes stored entries, and leaves roles as they are. Fails if none of them exists.
pub(crate) async fn remove_bindings(caller: &Caller, remove: BTreeSet<AclBinding>) -> Result<()> {
    check_may_change(caller)?;
    if !caller.context.metadata.supports(Feature::AclBindings) {
        return Err(Refusal::UnknownAcl.into());
    }
    Ok(propose(caller, AclChange { remove, ..AclChange::default() }).await?)
}

/// Removes entries whether they are stored or part of a role. Entries that do not exist are skipped.
pub(crate) async fn delete_bindings(caller: &Caller, deleted: &BTreeSet<AclBinding>) -> Result<()> {
    let change = list_to_change(caller)?.plan_deletion(deleted);
    let splits_a_role = !change.add.is_empty();
    if splits_a_role {
        check_supported(caller)?;
    }
    if !caller.context.metadata.supports(Feature::AclBindings) {
        // The controller may be an older broker, which revokes roles one by one.
        for acl in change.remove_roles {
            remove(caller, acl).await?;
        }
        return Ok(());
    }
    match propose(caller, change).await {
        // Another request removed them first. A removal has no other refusal with this code.
        Err(ProposeError::Refused(refusal))
            if !splits_a_role && refusal.code() == Refusal::UnknownAcl.code() =>
        {
            Ok(())
        }
        done => Ok(done?),
    }
}

pub(crate) fn list(caller: &Caller) -> Result<Arc<Acls>> {
    access::authorize(caller, Operation::Describe, Resource::Cluster)?;
    Ok(Arc::clone(caller.image().acls()))
}

/// Returns the permissions to a caller that may change them.
pub(crate) fn list_to_change(caller: &Caller) -> Result<Arc<Acls>> {
    check_may_change(caller).map(|()| Arc::clone(caller.image().acls()))
}

/// Returns whether a principal may perform an operation, and why. Every client may ask about itself.
pub(crate) fn check(
    caller: &Caller,
    principal: &str,
    operation: Operation,
    resource: Resource,
) -> Result<(bool, String)> {
    if principal != caller.principal {
        access::authorize(caller, Operation::Describe, Resource::Cluster)?;
    }
    if matches!(resource, Resource::Topic(name) if is_internal_topic(name))
        && matches!(operation, Operation::Write | Operation::Create | Operation::Delete | Operation::Alter)
    {
        return Ok((false, "the topic is internal, so no permission allows that".to_owned()));
    }
    let image = caller.image();
    let found = image.acls().authorize(principal, operation, resource);
    Ok((found.is_allowed(), access::explain(&image, principal, operation, resource, found)))
}

pub(crate) fn check_may_change(caller: &Caller) -> Result<()> {
    access::authorize(caller, Operation::Alter, Resource::Cluster)
}

/// An older controller could not even decode the request.
fn check_supported(caller: &Caller) -> Result<()> {
    if caller.context.metadata.supports(Feature::AclBindings) {
        return Ok(());
    }
    let message = "exact names, single operations and denials need feature level 2 on every broker: upgrade the older brokers, or \
                   add and remove whole permissions on prefixes with quire acl";
    Err(RequestError::new(ErrorCode::NotPossible, message))
}

async fn propose(caller: &Caller, change: AclChange) -> Result<(), ProposeError> {
    if change == AclChange::default() {
        return Ok(());
    }
    audit::propose(caller, Request::ChangeAcls(change.clone())).await?;
    let by = &caller.principal;
    change.add.iter().for_each(|entry| tracing::info!(?entry, by, "permission added"));
    change.remove.iter().for_each(|entry| tracing::info!(?entry, by, "permission removed"));
    change.remove_roles.iter().for_each(|acl| tracing::info!(?acl, by, "permission removed"));
    Ok(())
}
