//! Messages about permissions.

use quire_engine::controller::acls::{Acl, Resource, Role};
use quire_protocol::acl::{AclBinding, Operation, ResourceType, UnknownAclCode, decode};
use quire_protocol::rpc::control::{
    self, AclOperation, ChangeAclBindingsRequest, ChangeAclRequest, ChangeAclResponse, CheckAclRequest,
    CheckAclResponse, ListAclsResponse,
};
use quire_protocol::{ErrorCode, limits};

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
    let acls = acl::list(caller)?;
    Ok(ListAclsResponse {
        acls: acls.roles().iter().map(encode_acl).collect(),
        bindings: acls.bindings().iter().map(Into::into).collect(),
    })
}

pub(super) async fn change_bindings(
    caller: &Caller,
    request: ChangeAclBindingsRequest,
) -> Result<ChangeAclResponse> {
    let bindings = request.bindings.into_iter().map(AclBinding::try_from);
    let bindings = bindings.collect::<Result<_, _>>().map_err(unknown_code_error)?;
    match request.remove {
        true => acl::remove_bindings(caller, bindings).await?,
        false => acl::add_bindings(caller, bindings).await?,
    }
    Ok(ChangeAclResponse {})
}

pub(super) fn check(caller: &Caller, request: &CheckAclRequest) -> Result<CheckAclResponse> {
    if request.principal.len() > limits::PRINCIPAL_BYTES_MAX {
        let message = format!("a principal has at most {} bytes", limits::PRINCIPAL_BYTES_MAX);
        return Err(RequestError::invalid(message));
    }
    let operation = decode(request.operation, Operation::from_code).map_err(unknown_code_error)?;
    let resource = match decode(request.resource_type, ResourceType::from_code).map_err(unknown_code_error)? {
        ResourceType::Topic => Resource::Topic(&request.name),
        ResourceType::Group => Resource::Group(&request.name),
        ResourceType::TransactionalId => Resource::TransactionalId(&request.name),
        ResourceType::Cluster => Resource::Cluster,
        _ => {
            return Err(RequestError::invalid(
                "only permissions on topics, groups, transactional ids and the cluster have an effect",
            ));
        }
    };
    let (allowed, reason) = acl::check(caller, &request.principal, operation, resource)?;
    Ok(CheckAclResponse { allowed, reason })
}

fn unknown_code_error(error: UnknownAclCode) -> RequestError {
    RequestError::invalid(error.to_string())
}

fn decode_acl(acl: Option<control::Acl>) -> Result<Acl> {
    let missing = |what| RequestError::new(ErrorCode::InvalidRequest, format!("the permission lacks {what}"));
    let acl = acl.ok_or_else(|| missing("everything"))?;
    let operation = match acl.operation() {
        AclOperation::Produce => Role::Produce,
        AclOperation::Consume => Role::Consume,
        AclOperation::Join => Role::Join,
        AclOperation::Manage => Role::Manage,
        AclOperation::Administer => Role::Administer,
        AclOperation::None => return Err(missing("an operation")),
    };
    let (prefix, other) = match operation {
        Role::Join => (acl.group_prefix, acl.topic_prefix),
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
        Role::Produce => AclOperation::Produce,
        Role::Consume => AclOperation::Consume,
        Role::Join => AclOperation::Join,
        Role::Manage => AclOperation::Manage,
        Role::Administer => AclOperation::Administer,
    };
    let (topic_prefix, group_prefix) = match acl.operation {
        Role::Join => (String::new(), acl.prefix.clone()),
        _ => (acl.prefix.clone(), String::new()),
    };
    control::Acl { principal: acl.principal.clone(), operation: operation.into(), topic_prefix, group_prefix }
}
