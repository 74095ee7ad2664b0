//! Lists everything that belongs to a principal. Its description, and the previews of its revocation and its deletion, use this one list.

pub(crate) mod connections;
pub mod preview;

use std::sync::Arc;

use quire_engine::controller::Image;
use quire_engine::controller::image::acls::Acl;
use quire_engine::controller::image::logins::User;
use quire_node::tls::clients::ANONYMOUS;
use quire_protocol::acl::{AclBinding, PatternType, ResourceType};
use quire_protocol::limits;
use quire_shard::error::{RequestError, Result};

use super::access::{self, Operation, Resource};
use super::caller::Caller;
use super::join::{self, ListedToken};
use connections::ClusterConnections;

/// A description has at most this many permissions, and this many groups.
const LISTED_MAX: usize = 1000;

/// The things in the metadata that belong to a principal, except its permissions.
pub struct PrincipalState {
    /// The entry with its profiles and passwords, or with its revocation.
    pub user: Option<Arc<User>>,
    pub join_tokens: Vec<ListedToken>,
    /// The groups whose dead letters get copies of records by this principal's permissions.
    pub dead_letter_groups: Vec<String>,
}

pub struct PrincipalDescription {
    pub state: PrincipalState,
    /// The permissions of the principal and of `*`.
    pub roles: Vec<Acl>,
    pub bindings: Vec<AclBinding>,
    pub omitted_permissions: usize,
    pub connections: ClusterConnections,
}

impl PrincipalState {
    fn of(image: &Image, principal: &str) -> PrincipalState {
        let groups = image.configured_groups().map(|(group, _)| group);
        PrincipalState {
            user: image.logins().user(principal).cloned(),
            join_tokens: join::unexpired_tokens(image)
                .filter(|listed| listed.token.is_issued_by(principal))
                .collect(),
            dead_letter_groups: groups
                .filter(|group| image.copy_requester(group).is_some_and(|user| user.principal == principal))
                .map(str::to_owned)
                .collect(),
        }
    }
}

/// Describes a principal, which need not be a user. Every client may ask about itself.
pub async fn describe(caller: &Caller, name: &str) -> Result<PrincipalDescription> {
    if name != caller.principal {
        access::authorize(caller, Operation::Describe, Resource::Cluster)?;
    }
    if name.len() > limits::PRINCIPAL_BYTES_MAX {
        return Err(RequestError::invalid(format!(
            "a principal has at most {} bytes",
            limits::PRINCIPAL_BYTES_MAX
        )));
    }
    let mut connections = ClusterConnections::collect(&caller.context, Some(name)).await;
    let image = caller.image();
    let may_describe =
        |resource: Resource| access::is_allowed(&image, caller.requester(), Operation::Describe, resource);
    let sees_all = may_describe(Resource::Cluster);

    // Unrelated clients share this name, and must not learn each other's addresses.
    if name == ANONYMOUS && !sees_all {
        connections.rows.clear();
    }

    let mut state = PrincipalState::of(&image, name);
    state.dead_letter_groups.retain(|group| sees_all || may_describe(Resource::Group(group)));
    state.dead_letter_groups.truncate(LISTED_MAX);

    let principals = if name == AclBinding::WILDCARD { vec![name] } else { vec![name, AclBinding::WILDCARD] };
    let roles = || principals.iter().flat_map(|principal| image.acls().roles_from(Some(principal), None));
    let bindings = || {
        let stored =
            principals.iter().flat_map(|principal| image.acls().bindings_from(Some(principal), None));
        stored.filter(|entry| entry.principal_type == AclBinding::USER_TYPE)
    };
    // A denial usually has the very name that it hides.
    let is_shown = |entry: &&AclBinding| match entry.resource_type {
        _ if sees_all
            || entry.is_wildcard()
            || (entry.principal == name
                && entry.pattern_type == PatternType::Prefixed
                && !entry.is_denial()) =>
        {
            true
        }
        ResourceType::Topic => may_describe(Resource::Topic(&entry.name)),
        ResourceType::Group => may_describe(Resource::Group(&entry.name)),
        ResourceType::TransactionalId => may_describe(Resource::TransactionalId(&entry.name)),
        _ => true,
    };
    let is_role_shown =
        |role: &&Acl| role.principal == name || role.bindings().all(|entry| is_shown(&&entry));
    let shown_roles = Vec::from_iter(roles().filter(is_role_shown).take(LISTED_MAX).cloned());
    let shown_bindings = Vec::from_iter(bindings().filter(is_shown).take(LISTED_MAX).cloned());
    let omitted_permissions = roles().count() + bindings().count() - shown_roles.len() - shown_bindings.len();
    Ok(PrincipalDescription {
        state,
        roles: shown_roles,
        bindings: shown_bindings,
        omitted_permissions,
        connections,
    })
}
