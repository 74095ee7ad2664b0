//! Users, their certificates and their passwords. Only administrators change and list them.

use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use quire_base::random::random;
use quire_base::tasks::blocking;
use quire_engine::controller::Request;
use quire_engine::controller::image::logins::{
    IssuedCertificate, LoginRequest, Logins, ScramCredential, ScramMechanism, Series, UserChange,
};
use quire_kafka::password;
use quire_node::tls::authority::{PublicKey, Subject};
use quire_peers::certificates::{SignedCert, signing_failure};
use quire_protocol::limits;
use quire_shard::error::{RequestError, Result};

use super::access::{self, Operation, Resource};
use super::acl;
use super::audit::PendingChange;
use super::caller::Caller;

/// A password that the client has salted for one mechanism.
pub struct SaltedPassword<'a> {
    pub mechanism: ScramMechanism,
    pub salt: &'a [u8],
    pub iterations: u32,
    pub salted: &'a [u8],
}

pub async fn create(caller: &Caller, name: &str, key: &[u8]) -> Result<SignedCert> {
    let (signed, issued) = sign_certificate(caller, name, new_certificate_series(), key).await?;
    update_user(caller, name, UserChange::Create(issued), "user created").await.map(|()| signed)
}

/// Signs a certificate for another key of a user. Its other certificates stay valid.
pub async fn certify_key(caller: &Caller, name: &str, key: &[u8]) -> Result<SignedCert> {
    let series = caller.image().logins().series(name);
    let (signed, issued) = sign_certificate(caller, name, series, key).await?;
    update_user(caller, name, UserChange::Certify(issued), "certificate signed").await.map(|()| signed)
}

/// Sets a password. The current one stays valid for `keep_old`, or else ends at once.
pub async fn set_password(
    caller: &Caller,
    name: &str,
    password: String,
    keep_old: Option<Duration>,
) -> Result<()> {
    access::authorize(caller, Operation::Alter, Resource::Cluster)?;
    if password.is_empty()
        || password.len() > limits::PASSWORD_BYTES_MAX
        || password.contains(char::is_control)
    {
        let max = limits::PASSWORD_BYTES_MAX;
        return Err(RequestError::invalid(format!(
            "a password has 1 to {max} bytes and no control characters"
        )));
    }
    if keep_old.is_some() {
        // The salts must be the current ones. The controller checks that too, so a failure here is no danger.
        let _ = caller.context.cluster.catch_up().await;
    }

    let current =
        caller.image().logins().user(name).and_then(|user| user.password.clone()).unwrap_or_default();
    let derive = move || {
        let with_same_salts = password::derive_like(&current, password.as_bytes());
        // An unchanged password keeps its credentials, so that its connections stay open.
        match keep_old.is_some() || with_same_salts == *current {
            true => with_same_salts,
            false => password::derive(password.as_bytes()),
        }
    };
    let derived = Arc::new(blocking(derive).await);
    let change = match keep_old {
        Some(time) => UserChange::RotatePassword(derived, time),
        None => UserChange::SetPassword(derived),
    };
    update_user(caller, name, change, "password set").await
}

/// Whether a user has this password for every mechanism. Only a caller that could replace the password may ask.
pub async fn is_password(caller: &Caller, name: &str, given: String) -> Result<bool> {
    access::authorize(caller, Operation::Alter, Resource::Cluster)?;
    let Some(user) = caller.image().logins().user(name).cloned() else { return Ok(false) };
    let matches = move |mechanism| {
        user.credential(mechanism).is_some_and(|known| password::matches(mechanism, known, given.as_bytes()))
    };
    Ok(blocking(move || ScramMechanism::ALL.into_iter().all(matches)).await)
}

/// Sets the credential of one mechanism, and creates the user if it does not exist.
pub async fn set_credential(caller: &Caller, name: &str, given: SaltedPassword<'_>) -> Result<()> {
    authorize_credential_change(caller)?;
    let SaltedPassword { mechanism, salt, iterations, salted } = given;
    let min = limits::SCRAM_ITERATIONS_MIN;
    let max = limits::SCRAM_ITERATIONS_MAX;
    let salt_max = limits::SCRAM_SALT_BYTES_MAX;
    let iterations = NonZeroU32::new(iterations)
        .filter(|count| (min..=max).contains(&count.get()))
        .ok_or_else(|| RequestError::invalid(format!("a credential has {min} to {max} iterations")))?;
    if salt.len() > salt_max || salted.is_empty() {
        return Err(RequestError::invalid(format!(
            "a credential has a salted password, and a salt of at most {salt_max} bytes"
        )));
    }
    let credential =
        ScramCredential { salt: salt.to_vec(), iterations, keys: password::derive_keys(mechanism, salted).1 };
    let change = UserChange::SetCredential(mechanism, credential, new_certificate_series());
    update_user(caller, name, change, "SCRAM credential set").await
}

pub async fn delete_credential(caller: &Caller, name: &str, mechanism: ScramMechanism) -> Result<()> {
    update_user(caller, name, UserChange::DeleteCredential(mechanism), "SCRAM credential deleted").await
}

/// Fails unless the caller may change the credentials of users.
pub fn authorize_credential_change(caller: &Caller) -> Result<()> {
    access::authorize(caller, Operation::Alter, Resource::Cluster)
}

/// Invalidates a user's certificates and password.
pub async fn revoke(caller: &Caller, name: &str) -> Result<()> {
    update_user(caller, name, UserChange::Revoke(new_certificate_series()), "user revoked").await
}

/// Like [`revoke`], but also refuses a name that only tokens or outside certificates have.
pub async fn revoke_principal(caller: &Caller, name: &str) -> Result<()> {
    update_user(caller, name, UserChange::RevokePrincipal(new_certificate_series()), "principal revoked")
        .await
}

/// Keeps a name for a user that is not created yet.
pub async fn reserve(caller: &Caller, name: &str) -> Result<()> {
    update_user(caller, name, UserChange::Reserve(new_certificate_series()), "name reserved").await
}

pub async fn delete(caller: &Caller, name: &str) -> Result<()> {
    acl::remove_excess_grants(caller, name).await?;
    update_user(caller, name, UserChange::Delete, "user deleted").await
}

pub fn list(caller: &Caller) -> Result<Arc<Logins>> {
    access::authorize(caller, Operation::Describe, Resource::Cluster)?;
    Ok(Arc::clone(caller.image().logins()))
}

/// Runs before the metadata change, so that a broker that cannot sign changes nothing. The client gets the
/// certificate only if the change succeeds.
async fn sign_certificate(
    caller: &Caller,
    name: &str,
    series: Series,
    key: &[u8],
) -> Result<(SignedCert, IssuedCertificate)> {
    access::authorize(caller, Operation::Alter, Resource::Cluster)?;
    let key =
        PublicKey::from_bytes(key).ok_or_else(|| RequestError::invalid("the key is not a point of P-256"))?;
    let signed = caller
        .context
        .features
        .certificates
        .sign_client(Subject::client(name, series), key)
        .await
        .map_err(signing_failure)?;
    let issued = IssuedCertificate { series, expires_at: signed.certificate.expires_at };
    Ok((signed, issued))
}

async fn update_user(caller: &Caller, name: &str, change: UserChange, done: &str) -> Result<()> {
    access::authorize(caller, Operation::Alter, Resource::Cluster)?;
    let context = &caller.context;
    let request = Request::Login(LoginRequest::User(name.to_owned(), change));
    let change = PendingChange::of_metadata(caller, &request);
    let proposed = context.topic_changes.propose(&*context.metadata, request).await;
    change.finish_for_user(name, proposed.map(drop).map_err(RequestError::from))?;
    tracing::info!(user = name, by = caller.principal, "{done}");
    Ok(())
}

fn new_certificate_series() -> Series {
    Series(u64::from_le_bytes(random()).max(1))
}
