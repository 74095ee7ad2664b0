//! Permissions with exact names, single operations and denials.

use quire_protocol::ErrorCode;
use quire_protocol::acl::{AclBinding, Operation, ResourceType};
use quire_protocol::rpc::control::{self, request, response};

use super::cluster::decode_acl;
use super::{Acl, Admin, unexpected_response};
use crate::connection::Connection;
use crate::error::{Error, UNKNOWN_REQUEST_TEXT};
use crate::leader_requests::old_broker_error;

/// All permissions of a cluster.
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
        let (answer, _) = ask!(self, "list permissions", ListAcls, control::ListAclsRequest {});
        // Skips operations that this version does not know.
        Ok(Permissions {
            acls: answer.acls.into_iter().filter_map(decode_acl).collect(),
            bindings: answer.bindings.into_iter().filter_map(|binding| binding.try_into().ok()).collect(),
        })
    }

    /// Adds all entries, or none. The first entry raises the cluster's feature level to 2.
    ///
    /// # Errors
    /// If the client is not an administrator, an entry is invalid, a broker is too old, or the request fails.
    pub async fn add_acl_bindings(&self, bindings: &[AclBinding]) -> Result<(), Error> {
        self.change_acl_bindings("add permissions", bindings, false).await
    }

    /// Removes those of the entries that exist.
    ///
    /// # Errors
    /// If the client is not an administrator, none of the entries exists, or the request fails.
    pub async fn remove_acl_bindings(&self, bindings: &[AclBinding]) -> Result<(), Error> {
        self.change_acl_bindings("remove permissions", bindings, true).await
    }

    /// Asks whether a principal may perform an operation on a topic, a group, a transactional id or the cluster. The cluster's name is ignored.
    ///
    /// # Errors
    /// If the client asks about another principal and may not describe the cluster, the broker is too old, or the request fails.
    pub async fn check_acl(
        &self,
        principal: &str,
        operation: Operation,
        resource_type: ResourceType,
        name: &str,
    ) -> Result<AclCheck, Error> {
        const WHAT: &str = "check permission";
        let request = request::Body::CheckAcl(control::CheckAclRequest {
            principal: principal.to_owned(),
            operation: operation.code().into(),
            resource_type: resource_type.code().into(),
            name: name.to_owned(),
        });
        let connection = self.client.brokers().any_connection().await?;
        match connection.rpc(WHAT, request).await {
            Ok(response::Body::CheckAcl(answer)) => {
                Ok(AclCheck { is_allowed: answer.allowed, reason: answer.reason })
            }
            Ok(_) => Err(unexpected_response(&connection, WHAT)),
            Err(error) => Err(explain_unsupported(error, &connection, "check of permissions")),
        }
    }

    async fn change_acl_bindings(
        &self,
        what: &'static str,
        bindings: &[AclBinding],
        remove: bool,
    ) -> Result<(), Error> {
        let request =
            control::ChangeAclBindingsRequest { bindings: bindings.iter().map(Into::into).collect(), remove };
        let connection = self.client.brokers().any_connection().await?;
        match connection.rpc(what, request::Body::ChangeAclBindings(request)).await {
            Ok(response::Body::ChangeAclBindings(_)) => Ok(()),
            Ok(_) => Err(unexpected_response(&connection, what)),
            Err(error) => {
                Err(explain_unsupported(error, &connection, "exact names, single operations or denials"))
            }
        }
    }
}

pub(super) fn explain_unsupported(error: Error, connection: &Connection, feature: &str) -> Error {
    match error {
        Error::Broker { code: ErrorCode::InvalidRequest, message, .. }
            if message.contains(UNKNOWN_REQUEST_TEXT) =>
        {
            old_broker_error(connection, feature)
        }
        other => other,
    }
}
