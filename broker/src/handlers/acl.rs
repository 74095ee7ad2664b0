//! Permissions. Only administrators change and list them.

use quire_engine::controller::Request;
use quire_engine::controller::image::{Acl, Operation};

use super::access;
use super::caller::Caller;
use crate::error::RequestError;

pub(crate) async fn add(caller: &Caller, acl: Acl) -> Result<(), RequestError> {
    access::authorize(caller, Operation::Administer, "")?;
    caller.context.metadata.propose(Request::AddAcl(acl.clone())).await?;
    tracing::info!(acl.principal, ?acl.operation, acl.prefix, by = caller.principal, "permission added");
    Ok(())
}

pub(crate) async fn remove(caller: &Caller, acl: Acl) -> Result<(), RequestError> {
    access::authorize(caller, Operation::Administer, "")?;
    caller.context.metadata.propose(Request::RemoveAcl(acl.clone())).await?;
    tracing::info!(acl.principal, ?acl.operation, acl.prefix, by = caller.principal, "permission removed");
    Ok(())
}

pub(crate) fn list(caller: &Caller) -> Result<Vec<Acl>, RequestError> {
    access::authorize(caller, Operation::Administer, "")?;
    Ok(caller.image().acls().cloned().collect())
}
