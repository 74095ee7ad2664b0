//! Describes a principal, and previews the effect of a change of users or permissions on running clients.

use quire_protocol::acl::AclBinding;
use quire_protocol::rpc::control::{self, request, response};
use quire_protocol::{BrokerId, Timestamp};

use super::cluster::decode_acl;
use super::users::decode_user;
use super::{Acl, Admin, Permissions, User, unexpected_response};
use crate::advice;
use crate::error::Error;

/// A name that clients log in with. It belongs to a user, or only to tokens and outside certificates.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Principal {
    /// The cluster's user or revocation with this name, if there is one.
    pub user: Option<User>,
    /// Whether the name is kept for a user that is not created yet, as after a restore.
    pub is_reserved: bool,
    /// Until when the replaced password is valid.
    pub old_password_until: Option<Timestamp>,
    /// The permissions of the principal and of `*`.
    pub permissions: Permissions,
    /// How many permissions did not fit the response, or name something that this client may not see.
    pub omitted_permissions: u64,
    /// The join tokens that the principal has created.
    pub join_tokens: Vec<JoinToken>,
    /// The groups whose dead letters get copies of records by this principal's permissions.
    pub dead_letter_groups: Vec<String>,
    /// The principal's open connections.
    pub connections: Vec<OpenConnections>,
    /// The running brokers that did not report all their connections.
    pub unreported_brokers: Vec<BrokerId>,
}

/// One broker's connections that have the same client address and credential.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct OpenConnections {
    /// The broker.
    pub broker: BrokerId,
    /// The client's IP address.
    pub address: String,
    /// `native` or `kafka`.
    pub protocol: String,
    /// `profile`, `outside certificate`, `password`, `old password`, `token` or `none`.
    pub credential: String,
    /// The issuer of an outside certificate.
    pub issuer: Option<String>,
    /// The number of connections.
    pub count: u64,
}

/// A join token that has not expired, without its secret.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct JoinToken {
    /// The id for [`Admin::withdraw_join_token`].
    pub id: String,
    /// The administrator that created it; `None` for a token from before 0.1.6, or for a join by the members' secret.
    pub issuer: Option<String>,
    /// When the token expires.
    pub expires_at: Timestamp,
    /// The broker that has joined with it.
    pub used_by: Option<BrokerId>,
    /// Whether the token is refused, because its issuer is no longer an administrator.
    pub is_suspended: bool,
}

/// Changes for [`Admin::preview_access`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct AccessChanges {
    /// The permissions to add.
    pub added: Permissions,
    /// The permissions to remove.
    pub removed: Permissions,
    /// The users to change.
    pub users: Vec<(String, UserAction)>,
    /// The topics whose records get another name, each with that name.
    pub copies: Vec<(String, String)>,
}

/// A change of a user, by its effect on the user's clients.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum UserAction {
    /// Creates the user.
    Create,
    /// Adds a profile or a password, and ends no login.
    AddCredential,
    /// Ends the current password and the old one.
    ReplacePassword,
    /// Ends only the password that an earlier rotation has replaced.
    EndOldPassword,
    /// Revokes the principal.
    Revoke,
    /// Deletes the user.
    Delete,
}

/// The effects that some changes would have, as sentences.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct AccessPreview {
    /// The clients that would be cut off, and the records that would be opened as a side effect.
    pub warnings: Vec<String>,
    /// How many of the last `warnings` say that added permissions or lifted denials open topics.
    pub opening_count: usize,
    /// Further effects.
    pub notes: Vec<String>,
    /// The grants that still allow something that the removed grants have allowed. `None` if the broker has not looked for them.
    pub remaining: Option<Vec<RemainingGrant>>,
    /// Whether the broker has `tls.principal_mapping_rules`, so that a certificate's whole subject can be a principal.
    pub has_mapping_rules: bool,
}

/// A grant that still allows something that a removed grant has allowed.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct RemainingGrant {
    /// Says what the principal can still do, and how to remove the grant.
    pub sentence: String,
    /// The grant, if it is a role.
    pub acl: Option<Acl>,
    /// The grant, if it is an entry in Kafka's form.
    pub binding: Option<AclBinding>,
    /// Whether a removed entry's access remains for all its names, hosts and operations.
    pub is_whole: bool,
}

impl AccessPreview {
    /// Whether a warning is about something other than the topics that permissions open.
    pub fn warns_of_more_than_openings(&self) -> bool {
        self.warnings.len() > self.opening_count
    }
}

impl Admin {
    /// Describes a principal, which need not be a user. Every client may ask about itself.
    ///
    /// # Errors
    /// If this client may not describe the cluster, or the request fails.
    pub async fn describe_principal(&self, name: &str) -> Result<Principal, Error> {
        let request = control::DescribePrincipalRequest { name: name.to_owned() };
        let (answer, connection) = ask!(self, "describe principal", DescribePrincipal, request);
        let unknown = || connection.protocol_error("it lists a permission that this client does not know");
        let acls = answer.acls.into_iter().map(|acl| decode_acl(acl).ok_or_else(unknown));
        let bindings =
            answer.bindings.into_iter().map(|entry| AclBinding::try_from(entry).map_err(|_| unknown()));
        let connections = answer.connections.into_iter().map(|row| OpenConnections {
            broker: BrokerId(row.broker_id),
            address: row.address,
            protocol: row.protocol,
            credential: row.credential,
            issuer: Some(row.issuer).filter(|issuer| !issuer.is_empty()),
            count: row.count,
        });
        Ok(Principal {
            user: answer.user.map(decode_user),
            is_reserved: answer.is_reserved,
            old_password_until: answer.old_password_until.map(Timestamp),
            permissions: Permissions {
                acls: acls.collect::<Result<_, _>>()?,
                bindings: bindings.collect::<Result<_, _>>()?,
            },
            omitted_permissions: answer.omitted_permissions,
            join_tokens: answer.join_tokens.into_iter().map(decode_token).collect(),
            dead_letter_groups: answer.dead_letter_groups,
            connections: connections.collect(),
            unreported_brokers: answer.unreported_brokers.into_iter().map(BrokerId).collect(),
        })
    }

    /// Says which running clients these changes would cut off, and to whom they would open records. It changes nothing.
    ///
    /// # Errors
    /// If there are over 4,096 changes or 16 copies, this client may not describe the cluster, or the request
    /// fails. For copies alone, the permission to read their topics is enough.
    pub async fn preview_access(&self, changes: AccessChanges) -> Result<AccessPreview, Error> {
        let AccessChanges { added, removed, users, copies } = changes;
        let users = users.into_iter().map(|(name, action)| {
            let action = match action {
                UserAction::Create => control::UserAction::Create,
                UserAction::AddCredential => control::UserAction::AddCredential,
                UserAction::ReplacePassword => control::UserAction::ReplacePassword,
                UserAction::EndOldPassword => control::UserAction::EndOldPassword,
                UserAction::Revoke => control::UserAction::Revoke,
                UserAction::Delete => control::UserAction::Delete,
            };
            control::PlannedUserChange { name, action: action.into() }
        });
        let request = control::PreviewAccessRequest {
            added_acls: added.acls.into_iter().map(Acl::into).collect(),
            removed_acls: removed.acls.into_iter().map(Acl::into).collect(),
            added_bindings: added.bindings.iter().map(Into::into).collect(),
            removed_bindings: removed.bindings.iter().map(Into::into).collect(),
            users: users.collect(),
            copies: copies.into_iter().map(|(from, to)| control::PlannedCopy { from, to }).collect(),
        };
        let (answer, _) = ask!(self, "preview access", PreviewAccess, request);
        let decode = |grant: control::RemainingGrant| RemainingGrant {
            sentence: advice::received(grant.sentence, answer.advice.as_ref()),
            acl: grant.acl.and_then(decode_acl),
            binding: grant.binding.and_then(|entry| entry.try_into().ok()),
            is_whole: grant.is_whole,
        };
        Ok(AccessPreview {
            opening_count: answer.opening_count as usize,
            remaining: answer.remaining.map(|remaining| remaining.grants.into_iter().map(decode).collect()),
            warnings: advice::all_received(answer.warnings, answer.advice.as_ref()),
            notes: advice::all_received(answer.notes, answer.advice.as_ref()),
            has_mapping_rules: answer.has_mapping_rules,
        })
    }

    /// Returns the join tokens that have not expired.
    ///
    /// # Errors
    /// If this client may not describe the cluster, or the request fails.
    pub async fn list_join_tokens(&self) -> Result<Vec<JoinToken>, Error> {
        let request = control::ListJoinTokensRequest {};
        let (answer, _) = ask!(self, "list join tokens", ListJoinTokens, request);
        Ok(answer.tokens.into_iter().map(decode_token).collect())
    }

    /// Makes a join token invalid. A broker that has joined with it stays in the cluster.
    ///
    /// # Errors
    /// If no token has this id, this client is not an administrator, or the request fails.
    pub async fn withdraw_join_token(&self, id: &str) -> Result<(), Error> {
        let request = control::WithdrawJoinTokenRequest { id: id.to_owned() };
        ask!(self, "withdraw join token", WithdrawJoinToken, request);
        Ok(())
    }
}

fn decode_token(token: control::JoinTokenDescription) -> JoinToken {
    JoinToken {
        id: token.id,
        issuer: token.issuer,
        expires_at: Timestamp(token.expires_at),
        used_by: token.used_by.map(BrokerId),
        is_suspended: token.is_suspended,
    }
}
