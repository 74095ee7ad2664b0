//! Permissions. Changing them needs Alter on the cluster, and listing them Describe.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use quire_engine::controller::image::acls::{Acl, AclChange, Acls, Role, address_in};
use quire_engine::controller::{Refusal, Request, check_acl_binding};
use quire_host::metadata_log::ProposeError;
use quire_protocol::acl::{AclBinding, PatternType, ResourceType};
use quire_protocol::advice::Sentence;
use quire_protocol::{CollectBTree, is_internal_topic, limits, sentence};
use quire_shard::error::{RequestError, Result};

use super::access::{self, Operation, Requester, Resource};
use super::caller::Caller;
use super::{bulk, topics};

pub async fn add(caller: &Caller, acl: Acl) -> Result<()> {
    check_may_change(caller)?;
    topics::propose(caller, Request::AddAcl(acl.clone())).await?;
    tracing::info!(acl.principal, ?acl.operation, acl.prefix, by = caller.principal, "permission added");
    Ok(())
}

pub async fn remove(caller: &Caller, acl: Acl) -> Result<()> {
    check_may_change(caller)?;
    topics::propose(caller, Request::RemoveAcl(acl.clone())).await?;
    tracing::info!(acl.principal, ?acl.operation, acl.prefix, by = caller.principal, "permission removed");
    Ok(())
}

/// Stores entries. Up to [`limits::ACCESS_ITEMS_AT_ONCE`] take effect together.
pub async fn add_bindings(caller: &Caller, add: BTreeSet<AclBinding>) -> Result<()> {
    check_may_change(caller)?;
    add.iter().try_for_each(check_acl_binding)?;
    propose(caller, AclChange { add, ..AclChange::default() }).await.map(drop)
}

/// Removes stored entries, and leaves roles as they are. Fails if none of them exists.
pub async fn remove_bindings(caller: &Caller, remove: BTreeSet<AclBinding>) -> Result<()> {
    check_may_change(caller)?;
    if remove.is_empty() {
        return Ok(());
    }
    let remove = remove.into_iter().filter(|entry| check_acl_binding(entry).is_ok()).collect_set();
    let has_removed = propose(caller, AclChange { remove, ..AclChange::default() }).await?;
    if has_removed { Ok(()) } else { Err(Refusal::UnknownAcl.into()) }
}

/// Prepares the deletion of a user that has more grants than one decision can remove.
pub(super) async fn remove_excess_grants(caller: &Caller, user: &str) -> Result<()> {
    let change = list_to_change(caller)?.plan_removal_of_grants(user);
    let can_be_deleted = user != Acl::ADMINISTRATOR && caller.image().logins().user(user).is_some();
    if can_be_deleted && change.count() > limits::ACCESS_ITEMS_AT_ONCE {
        propose(caller, change).await?;
    }
    Ok(())
}

/// Removes entries whether they are stored or part of a role. Entries that do not exist are skipped.
pub async fn delete_bindings(caller: &Caller, deleted: &[&AclBinding]) -> Result<()> {
    let change = list_to_change(caller)?.plan_deletion(&deleted.iter().copied().cloned().collect_set());
    propose(caller, change).await.map(drop)
}

pub fn list(caller: &Caller) -> Result<Arc<Acls>> {
    access::authorize(caller, Operation::Describe, Resource::Cluster)?;
    Ok(Arc::clone(caller.image().acls()))
}

/// Returns the permissions to a caller that may change them.
pub fn list_to_change(caller: &Caller) -> Result<Arc<Acls>> {
    check_may_change(caller).map(|()| Arc::clone(caller.image().acls()))
}

/// Like [`list_to_change`], but includes the entries that other brokers have just added.
pub async fn list_to_delete(caller: &Caller) -> Result<Arc<Acls>> {
    check_may_change(caller)?;
    caller.context.cluster.catch_up_within(limits::PROPOSE_TIME_MAX).await?;
    list_to_change(caller)
}

/// Returns whether a principal may perform an operation, and why. Every client may ask about itself.
/// Without an address, the operation must be allowed from every host.
pub fn check(
    caller: &Caller,
    principal: &str,
    host: Option<IpAddr>,
    operation: Operation,
    resource: Resource,
) -> Result<(bool, Sentence)> {
    if principal != caller.principal {
        access::authorize(caller, Operation::Describe, Resource::Cluster)?;
    }
    if matches!(resource, Resource::Topic(name) if is_internal_topic(name))
        && matches!(operation, Operation::Write | Operation::Create | Operation::Delete | Operation::Alter)
    {
        return Ok((false, "the topic is internal, so no permission allows that".into()));
    }
    let image = caller.image();
    let requester =
        Requester { principal, host: host.or((principal == caller.principal).then_some(caller.host)) };
    let found = image.acls().authorize(requester, operation, resource);
    if found.is_allowed() && requester.host.is_none() {
        for host in hosts_with_denials(image.acls(), principal) {
            let requester = Requester { principal, host: Some(host) };
            let found = image.acls().authorize(requester, operation, resource);
            if !found.is_allowed() {
                let reason = access::explain(&image, requester, operation, resource, found);
                return Ok((false, sentence!("it depends on --host, and is denied if {reason}")));
            }
        }
    }
    if found.is_allowed()
        && let Some(reason) = access::explain_guard(&image, requester, operation, resource)
    {
        return Ok((false, reason));
    }
    if image.is_granted_by_group(requester, operation, resource) {
        return Ok((
            true,
            sentence!(
                "it is a retry topic, and the user has this permission on its group and on its origins"
            ),
        ));
    }
    Ok((found.is_allowed(), access::explain(&image, requester, operation, resource, found)))
}

/// Returns whether there is a name under which the caller may create a topic. It tries one name for each of the caller's grants.
pub fn may_create_some_topic(caller: &Caller) -> bool {
    let image = caller.image();
    let acls = image.acls();
    let may_create = |name: &str| {
        acls.authorize(caller.requester(), Operation::Create, Resource::Topic(name)).is_allowed()
    };
    // No topic has a space in its name, so only a denial of the whole prefix matches this name.
    let may_create_under = |prefix: &str| may_create(&format!("{prefix} "));
    let has_usable_grant = |principal: &str| {
        let mut roles = acls.roles_from(Some(principal), None).filter(|role| role.operation == Role::Manage);
        let mut entries = acls.bindings_from(Some(principal), None).filter(|entry| {
            entry.resource_type == ResourceType::Topic
                && matches!(entry.operation, Operation::Create | Operation::All)
        });
        roles.any(|role| may_create_under(&role.prefix))
            || entries.any(|entry| match entry.pattern_type {
                PatternType::Prefixed => may_create_under(&entry.name),
                _ => may_create(&entry.name),
            })
    };

    // The empty prefix finds the grants on all topics and on the cluster.
    may_create_under("") || has_usable_grant(&caller.principal) || has_usable_grant(AclBinding::WILDCARD)
}

/// Returns one address of each host or subnet that has a denial for this principal.
fn hosts_with_denials(acls: &Acls, principal: &str) -> BTreeSet<IpAddr> {
    let entries =
        [principal, AclBinding::WILDCARD].into_iter().flat_map(|name| acls.bindings_from(Some(name), None));
    entries.filter(|entry| entry.is_denial()).filter_map(|entry| address_in(&entry.host)).collect_set()
}

pub fn check_may_change(caller: &Caller) -> Result<()> {
    access::authorize(caller, Operation::Alter, Resource::Cluster)
}

/// Proposes a change in slices. Returns `false` if it only removes permissions that do not exist.
async fn propose(caller: &Caller, change: AclChange) -> Result<bool> {
    let total = change.count();
    let mut done = 0;
    for slice in change.into_slices(limits::ACCESS_ITEMS_AT_ONCE) {
        match propose_slice(caller, &slice).await {
            Ok(()) => done += slice.count(),
            // A removal has no other refusal with this code.
            Err(ProposeError::Refused(refusal))
                if slice.add.is_empty() && refusal.code() == Refusal::UnknownAcl.code() => {}
            Err(error) if done == 0 => return Err(error.into()),
            Err(error) => {
                let error = RequestError::from(error);
                return Err(RequestError::new(
                    error.code,
                    sentence!("{}; {done} of {total} changes were made before", error.message),
                ));
            }
        }
    }
    Ok(done > 0)
}

async fn propose_slice(caller: &Caller, change: &AclChange) -> Result<(), ProposeError> {
    bulk::propose(caller, change.count(), Request::ChangeAcls(change.clone())).await?;
    let by = &caller.principal;
    change.add.iter().for_each(|entry| tracing::info!(?entry, by, "permission added"));
    change.remove.iter().for_each(|entry| tracing::info!(?entry, by, "permission removed"));
    change.remove_roles.iter().for_each(|acl| tracing::info!(?acl, by, "permission removed"));
    Ok(())
}
