//! Messages about permissions.

use quire_engine::controller::image::{Acl, Operation};
use quire_protocol::ErrorCode;
use quire_protocol::rpc::control::{
    self, AclOperation, ChangeAclRequest, ChangeAclResponse, ListAclsResponse,
};

use crate::error::{RequestError, Result};
use crate::handlers::acl;
use crate::handlers::caller::Caller;

pub(super) async fn change(caller: &Caller, request: ChangeAclRequest) -> Result<ChangeAclResponse> {
    let permission = decode_acl(request.acl)?;
    match request.remove {
        true => acl::remove(caller, permission).await?,
        false => acl::add(caller, permission).await?,
    }
    Ok(ChangeAclResponse {})
}

pub(super) fn list(caller: &Caller) -> Result<ListAclsResponse> {
    Ok(ListAclsResponse { acls: acl::list(caller)?.iter().map(encode_acl).collect() })
}

fn decode_acl(acl: Option<control::Acl>) -> Result<Acl> {
    let missing = |what| RequestError::new(ErrorCode::InvalidRequest, format!("the permission lacks {what}"));
    let acl = acl.ok_or_else(|| missing("everything"))?;
    let operation = match acl.operation() {
        AclOperation::Produce => Operation::Produce,
        AclOperation::Consume => Operation::Consume,
        AclOperation::Join => Operation::Join,
        AclOperation::Manage => Operation::Manage,
        AclOperation::Administer => Operation::Administer,
        AclOperation::None => return Err(missing("an operation")),
    };
    let (prefix, other) = match operation {
        Operation::Join => (acl.group_prefix, acl.topic_prefix),
        _ => (acl.topic_prefix, acl.group_prefix),
    };
    if !other.is_empty() {
        let message =
            "a permission to join has a prefix of groups, any other one of topics, and none has both";
        return Err(RequestError::new(ErrorCode::InvalidRequest, message));
    }
    Ok(Acl { principal: acl.principal, operation, prefix })
}

fn encode_acl(acl: &Acl) -> control::Acl {
    let operation = match acl.operation {
        Operation::Produce => AclOperation::Produce,
        Operation::Consume => AclOperation::Consume,
        Operation::Join => AclOperation::Join,
        Operation::Manage => AclOperation::Manage,
        Operation::Administer => AclOperation::Administer,
    };
    let (topic_prefix, group_prefix) = match acl.operation {
        Operation::Join => (String::new(), acl.prefix.clone()),
        _ => (acl.prefix.clone(), String::new()),
    };
    control::Acl { principal: acl.principal.clone(), operation: operation.into(), topic_prefix, group_prefix }
}
