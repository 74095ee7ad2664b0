//! Permissions with exact names, single operations and denials.

use std::net::IpAddr;

use quire_protocol::acl::{AclBinding, Operation, ResourceType};
use quire_protocol::advice::Sentence;
use quire_protocol::rpc::control::{self, request, response};
use quire_protocol::{ErrorCode, limits};

use super::cluster::decode_acl;
use super::{Acl, Admin, unexpected_response};
use crate::advice::{self, Audience};
use crate::error::Error;

pub(super) const PAGE_ITEMS: u32 = limits::ACCESS_ITEMS_AT_ONCE as u32;

/// All permissions of a cluster, or of one principal.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Permissions {
    /// The permissions on prefixes, which [`Admin::add_acl`] grants.
    pub acls: Vec<Acl>,
    /// The entries that [`Admin::add_acl_bindings`] or Kafka's tools added. A denial among them also overrides `acls`.
    pub bindings: Vec<AclBinding>,
}

/// Whether a principal may perform an operation, and why.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct AclCheck {
    /// Whether the operation is allowed.
    pub is_allowed: bool,
    /// A sentence for people. It names the entry that decides, or the command that adds one.
    pub reason: String,
}

impl Admin {
    /// Lists all permissions, denials included.
    ///
    /// # Errors
    /// If the client may not describe the cluster, or the request fails.
    pub async fn list_permissions(&self) -> Result<Permissions, Error> {
        self.read_permissions(None).await
    }

    /// Lists the permissions that name this principal. Those of `*` also apply to it.
    ///
    /// # Errors
    /// If the client may not describe the cluster, or the request fails.
    pub async fn list_permissions_of(&self, principal: &str) -> Result<Permissions, Error> {
        self.read_permissions(Some(principal)).await
    }

    /// Adds entries. Up to 4,096 take effect together; of more, the denials go first.
    ///
    /// # Errors
    /// If the client is not an administrator, an entry is invalid, or the request fails.
    pub async fn add_acl_bindings(&self, bindings: &[AclBinding]) -> Result<(), Error> {
        let mut ordered = Vec::from_iter(bindings);
        ordered.sort_by_key(|binding| !binding.is_denial());
        for slice in ordered.chunks(limits::ACCESS_ITEMS_AT_ONCE) {
            self.change_acl_bindings("add permissions", slice, false).await?;
        }
        Ok(())
    }

    /// Removes those of the entries that exist. Up to 4,096 go together; of more, the denials go last.
    ///
    /// # Errors
    /// If the client is not an administrator, none of the entries exists, or the request fails.
    pub async fn remove_acl_bindings(&self, bindings: &[AclBinding]) -> Result<(), Error> {
        let mut ordered = Vec::from_iter(bindings);
        ordered.sort_by_key(|binding| binding.is_denial());
        let mut outcome = None;
        for slice in ordered.chunks(limits::ACCESS_ITEMS_AT_ONCE) {
            outcome = match self.change_acl_bindings("remove permissions", slice, true).await {
                Ok(()) => Some(Ok(())),
                // No entry of this slice exists.
                Err(error) if error.code() == Some(ErrorCode::InvalidRequest) => outcome.or(Some(Err(error))),
                Err(error) => return Err(error),
            };
        }
        outcome.unwrap_or(Ok(()))
    }

    /// Asks whether a principal may perform an operation on a topic, a group, a transactional id or the
    /// cluster. The cluster's name is ignored. A principal other than the client's own must be allowed from every host.
    ///
    /// # Errors
    /// If the client asks about another principal and may not describe the cluster, or the request fails.
    pub async fn check_acl(
        &self,
        principal: &str,
        operation: Operation,
        resource_type: ResourceType,
        name: &str,
    ) -> Result<AclCheck, Error> {
        self.check_acl_from(principal, None, operation, resource_type, name).await
    }

    /// Like [`Admin::check_acl`], for a client with this address if one is given.
    ///
    /// # Errors
    /// As [`Admin::check_acl`].
    pub async fn check_acl_from(
        &self,
        principal: &str,
        host: Option<IpAddr>,
        operation: Operation,
        resource_type: ResourceType,
        name: &str,
    ) -> Result<AclCheck, Error> {
        let request = control::CheckAclRequest {
            principal: principal.to_owned(),
            operation: operation.code().into(),
            resource_type: resource_type.code().into(),
            name: name.to_owned(),
            host: host.map(|host| host.to_string()),
        };
        let answer = self.send_acl_check(request).await?;
        // Users may check only their own permissions.
        let audience =
            if principal == self.client.principal() { Audience::User } else { Audience::Administrator };
        let reason = advice::render(Sentence::decode(answer.reason, answer.advice.as_ref()), audience);
        Ok(AclCheck { is_allowed: answer.allowed, reason })
    }

    /// Asks whether there is a name under which this client may create a topic.
    ///
    /// # Errors
    /// As [`Admin::check_acl`].
    pub async fn may_create_some_topic(&self) -> Result<Option<bool>, Error> {
        let request = control::CheckAclRequest {
            principal: self.client.principal().to_owned(),
            operation: Operation::Create.code().into(),
            resource_type: ResourceType::Topic.code().into(),
            name: String::new(),
            host: None,
        };
        Ok(self.send_acl_check(request).await?.may_create_some_topic)
    }

    async fn send_acl_check(
        &self,
        request: control::CheckAclRequest,
    ) -> Result<control::CheckAclResponse, Error> {
        Ok(ask!(self, "check permission", CheckAcl, request).0)
    }

    async fn read_permissions(&self, principal: Option<&str>) -> Result<Permissions, Error> {
        const WHAT: &str = "list permissions";
        let unknown = || {
            Error::broker(
                ErrorCode::UnsupportedVersion,
                "the cluster has a permission that this client cannot list: upgrade the client".to_owned(),
            )
        };
        let connection = self.client.brokers().any_connection().await?;
        let (mut permissions, mut from) = (Permissions::default(), None);
        loop {
            let request =
                control::ListAclsRequest { limit: PAGE_ITEMS, from, principal: principal.map(str::to_owned) };
            let response::Body::ListAcls(page) =
                connection.rpc(WHAT, request::Body::ListAcls(request)).await?
            else {
                return Err(unexpected_response(&connection, WHAT));
            };
            for acl in page.acls {
                permissions.acls.push(decode_acl(acl).ok_or_else(unknown)?);
            }
            for binding in page.bindings {
                permissions.bindings.push(binding.try_into().map_err(|_| unknown())?);
            }
            from = page.next;
            if from.is_none() {
                return Ok(permissions);
            }
        }
    }

    async fn change_acl_bindings(
        &self,
        what: &'static str,
        bindings: &[&AclBinding],
        remove: bool,
    ) -> Result<(), Error> {
        let request = control::ChangeAclBindingsRequest {
            bindings: bindings.iter().copied().map(Into::into).collect(),
            remove,
        };
        ask!(self, what, ChangeAclBindings, request);
        Ok(())
    }
}
