//! Messages about permissions.

use quire_engine::controller::image::acls::{Acl, Resource, Role};
use quire_handlers::acl;
use quire_handlers::caller::Caller;
use quire_protocol::acl::{AclBinding, Operation, ResourceType, UnknownAclCode, decode};
use quire_protocol::rpc::control::acl_cursor::At;
use quire_protocol::rpc::control::{
    self, AclCursor, AclOperation, ChangeAclBindingsRequest, ChangeAclRequest, ChangeAclResponse,
    CheckAclRequest, CheckAclResponse, ListAclsRequest, ListAclsResponse,
};
use quire_protocol::{CollectBTree, ErrorCode, limits};
use quire_shard::error::{RequestError, Result};

use super::page::take_page;

pub(super) async fn change(caller: &Caller, request: ChangeAclRequest) -> Result<ChangeAclResponse> {
    let permission = decode_acl(request.acl)?;
    match request.remove {
        true => acl::remove(caller, permission).await?,
        false => acl::add(caller, permission).await?,
    }
    Ok(ChangeAclResponse {})
}

pub(super) fn list(caller: &Caller, request: ListAclsRequest) -> Result<ListAclsResponse> {
    let acls = acl::list(caller)?;
    let principal = request.principal.as_deref();
    let (first_role, first_binding) = match request.from.and_then(|cursor| cursor.at) {
        None => (None, None),
        Some(At::Acl(role)) => (Some(decode_acl(Some(role))?), None),
        Some(At::Binding(binding)) => {
            (None, Some(AclBinding::try_from(binding).map_err(unknown_code_error)?))
        }
    };
    let roles = first_binding.is_none().then(|| acls.roles_from(principal, first_role));
    let roles = roles.into_iter().flatten().map(|role| At::Acl(encode_acl(role)));
    let bindings = acls.bindings_from(principal, first_binding).map(|binding| At::Binding(binding.into()));
    let (page, next) = take_page(roles.chain(bindings), request.limit);
    let mut response =
        ListAclsResponse { next: next.map(|at| AclCursor { at: Some(at) }), ..ListAclsResponse::default() };
    for permission in page {
        match permission {
            At::Acl(role) => response.acls.push(role),
            At::Binding(binding) => response.bindings.push(binding),
        }
    }
    Ok(response)
}

pub(super) async fn change_bindings(
    caller: &Caller,
    request: ChangeAclBindingsRequest,
) -> Result<ChangeAclResponse> {
    let bindings = request.bindings.into_iter().map(AclBinding::try_from);
    let bindings = bindings.try_collect_set().map_err(unknown_code_error)?;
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
    let host = request.host.as_deref().map(str::parse).transpose();
    let host = host.map_err(|_| RequestError::invalid("the host is not an IP address"))?;
    let (allowed, reason) = acl::check(caller, &request.principal, host, operation, resource)?;
    let is_about_any_topic = request.principal == caller.principal
        && operation == Operation::Create
        && resource == Resource::Topic("");
    let may_create_some_topic = is_about_any_topic.then(|| acl::may_create_some_topic(caller));
    let (reason, advice) = reason.encode();
    Ok(CheckAclResponse { allowed, reason, may_create_some_topic, advice })
}

pub(super) fn unknown_code_error(error: UnknownAclCode) -> RequestError {
    RequestError::invalid(error.to_string())
}

pub(super) fn decode_acl(acl: Option<control::Acl>) -> Result<Acl> {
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

pub(super) fn encode_acl(acl: &Acl) -> control::Acl {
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
