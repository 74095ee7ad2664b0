//! Users and the certificate authority. Only administrators may manage them.

use std::time::Duration;

use quire_protocol::Timestamp;
use quire_protocol::rpc::control::change_user_request::Change;
use quire_protocol::rpc::control::{self, RotationStep, request, response};

use super::acls::PAGE_ITEMS;
use super::user_key::UserKey;
use super::{Admin, unexpected_response};
use crate::error::Error;
use crate::profile::Profile;

/// A principal that the cluster gave a certificate or a password, or that was revoked.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct User {
    /// The principal.
    pub name: String,
    /// When its newest certificate expires; `None` if all are revoked.
    pub expires_at: Option<Timestamp>,
    /// When the user was last connected, to within an hour.
    pub seen_at: Option<Timestamp>,
    /// Whether Kafka's clients can log in as it with SASL.
    pub has_password: bool,
}

/// The cluster's certificate authority.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Authority {
    /// The common name of the certificate authority's certificate.
    pub name: String,
    /// When the certificate authority's certificate expires.
    pub expires_at: Timestamp,
    /// The name of the certificate authority that replaces this one, during a rotation.
    pub next_name: Option<String>,
    /// Users without a certificate from the next authority.
    pub users_behind: Vec<String>,
    /// The certificates that clients must trust.
    pub pem: String,
}

impl User {
    /// Whether the user has neither a certificate nor a password. Tokens and outside certificates with its name are refused too.
    pub fn is_revoked(&self) -> bool {
        self.expires_at.is_none() && !self.has_password
    }
}

impl Admin {
    /// Creates a user without permissions, and returns its profile. The key is made here and is not sent to the cluster.
    ///
    /// # Errors
    /// If the name is taken or invalid, or the request fails.
    pub async fn create_user(&self, name: &str) -> Result<Profile, Error> {
        self.issue_profile(name, true).await
    }

    /// Returns a new profile with a new key for a user. Its other profiles stay valid.
    ///
    /// # Errors
    /// If there is no such user, or the request fails.
    pub async fn renew_user(&self, name: &str) -> Result<Profile, Error> {
        self.issue_profile(name, false).await
    }

    /// Sets a user's password. Connections that used another one end.
    ///
    /// # Errors
    /// If there is no such user, the password is empty, or the request fails.
    pub async fn set_password(&self, name: &str, password: &str) -> Result<(), Error> {
        self.change_user(name, Change::Password(password.to_owned())).await
    }

    /// Sets a user's password, and keeps the current one valid for `keep_old`, at most 90 days. A repetition only moves that time.
    ///
    /// # Errors
    /// As [`Admin::set_password`].
    pub async fn rotate_password(&self, name: &str, password: &str, keep_old: Duration) -> Result<(), Error> {
        let keep_old_ms = u64::try_from(keep_old.as_millis()).unwrap_or(u64::MAX);
        let rotation = control::PasswordRotation { password: password.to_owned(), keep_old_ms };
        self.change_user(name, Change::RotatePassword(rotation)).await
    }

    /// Returns whether a user has this password. It is not a login, and ends no connection.
    ///
    /// # Errors
    /// If this client is not an administrator, or the request fails.
    pub async fn is_password(&self, name: &str, password: &str) -> Result<bool, Error> {
        let change = Some(Change::ComparePassword(password.to_owned()));
        let request = control::ChangeUserRequest { name: name.to_owned(), change };
        Ok(ask!(self, "compare password", ChangeUser, request).0.is_same_password)
    }

    /// Makes every profile and the password of a user invalid, and ends its connections. Its permissions stay.
    ///
    /// # Errors
    /// If there is no such user, or the request fails.
    pub async fn revoke_user(&self, name: &str) -> Result<(), Error> {
        self.change_user(name, Change::Revoke(true)).await
    }

    /// Like [`Admin::revoke_user`], but also refuses a name that only tokens or outside certificates have.
    ///
    /// # Errors
    /// If no client can have this name, or the request fails.
    pub async fn revoke_principal(&self, name: &str) -> Result<(), Error> {
        self.change_user(name, Change::RevokePrincipal(true)).await
    }

    /// Keeps a name for a user that is not created yet, so that no outside certificate gets its permissions.
    /// An existing user stays as it is.
    ///
    /// # Errors
    /// If the name is invalid, or the request fails.
    pub async fn reserve_user_name(&self, name: &str) -> Result<(), Error> {
        self.change_user(name, Change::Reserve(true)).await
    }

    /// Revokes a user, and deletes it with its grants. Its denials stay, because a token or another certificate can have its name.
    ///
    /// # Errors
    /// If there is no such user, or the request fails.
    pub async fn delete_user(&self, name: &str) -> Result<(), Error> {
        self.change_user(name, Change::Delete(true)).await
    }

    /// Returns every user, by name.
    ///
    /// # Errors
    /// If this client is not an administrator, or the request fails.
    pub async fn list_users(&self) -> Result<Vec<User>, Error> {
        let (mut users, mut next) = (Vec::new(), Some(String::new()));
        while let Some(from) = next {
            next = self.read_users(from, PAGE_ITEMS, &mut users).await?;
        }
        Ok(users)
    }

    /// Returns the user with this name, if there is one.
    ///
    /// # Errors
    /// As [`Admin::list_users`].
    pub async fn find_user(&self, name: &str) -> Result<Option<User>, Error> {
        let mut users = Vec::new();
        self.read_users(name.to_owned(), 1, &mut users).await?;
        Ok(users.into_iter().find(|user| user.name == name))
    }

    /// Appends one page to `users`, and returns the start of the next.
    async fn read_users(
        &self,
        from: String,
        limit: u32,
        users: &mut Vec<User>,
    ) -> Result<Option<String>, Error> {
        let body = request::Body::ListUsers(control::ListUsersRequest { limit, from });
        let (answer, connection) = self.client.brokers().request_any("list users", body).await?;
        let response::Body::ListUsers(answer) = answer else {
            return Err(unexpected_response(&connection, "list users"));
        };
        users.extend(answer.users.into_iter().map(decode_user));
        Ok(answer.next)
    }

    /// Returns the certificate authority and the state of its rotation.
    ///
    /// # Errors
    /// If this client is not an administrator, or the request fails.
    pub async fn describe_authority(&self) -> Result<Authority, Error> {
        self.request_authority(RotationStep::None).await
    }

    /// Creates the next certificate authority. Both are trusted, and clients switch as they connect.
    ///
    /// # Errors
    /// If a rotation is under way, or the request fails.
    pub async fn begin_rotation(&self) -> Result<Authority, Error> {
        self.request_authority(RotationStep::Begin).await
    }

    /// Stops trusting the old authority. Profiles that were not used since the rotation began become invalid.
    ///
    /// # Errors
    /// If no rotation is under way, a broker is down, or the request fails.
    pub async fn finish_rotation(&self) -> Result<Authority, Error> {
        self.request_authority(RotationStep::Finish).await
    }

    async fn issue_profile(&self, name: &str, is_new: bool) -> Result<Profile, Error> {
        let UserKey { pkcs8, public_key } = UserKey::generate()
            .map_err(|error| Error::System { what: "making a key", why: error.to_string() })?;
        let request = control::CertifyUserRequest { name: name.to_owned(), public_key, is_new };
        let (signed, _) = ask!(self, "certify user", CertifyUser, request);
        Ok(self.client.brokers().profile().with_user_identity(&signed, &pkcs8))
    }

    async fn change_user(&self, name: &str, change: Change) -> Result<(), Error> {
        let request = control::ChangeUserRequest { name: name.to_owned(), change: Some(change) };
        ask!(self, "change user", ChangeUser, request);
        Ok(())
    }

    async fn request_authority(&self, step: RotationStep) -> Result<Authority, Error> {
        let (answer, _) = ask!(self, "authority", Authority, control::AuthorityRequest { step: step.into() });
        Ok(Authority {
            name: answer.name,
            expires_at: Timestamp(answer.expires_at),
            next_name: Some(answer.next_name).filter(|name| !name.is_empty()),
            users_behind: answer.users_behind,
            pem: answer.authority_pem,
        })
    }
}

pub(super) fn decode_user(user: control::User) -> User {
    User {
        name: user.name,
        expires_at: user.expires_at.map(Timestamp),
        seen_at: user.seen_at.map(Timestamp),
        has_password: user.has_password,
    }
}
