//! Users, their certificates and their passwords. Only administrators change and list them.

use std::sync::Arc;

use quire_engine::controller::image::Operation;
use quire_engine::controller::logins::{IssuedCertificate, LoginRequest, Series, User, UserChange};
use quire_protocol::limits;

use super::access;
use super::caller::Caller;
use crate::cluster::certificates::SignedCert;
use crate::error::{RequestError, Result};
use crate::random::random;
use crate::threads::blocking;
use crate::tls::authority::{PublicKey, Subject};
use crate::tls::password;

pub(crate) async fn create(caller: &Caller, name: &str, key: &[u8]) -> Result<SignedCert> {
    let (signed, issued) = sign_certificate(caller, name, new_certificate_series(), key).await?;
    update_user(caller, name, UserChange::Create(issued), "user created").await.map(|()| signed)
}

/// Signs a certificate for another key of a user. Its other certificates stay valid.
pub(crate) async fn certify_key(caller: &Caller, name: &str, key: &[u8]) -> Result<SignedCert> {
    let series = caller.image().logins().series(name);
    let (signed, issued) = sign_certificate(caller, name, series, key).await?;
    update_user(caller, name, UserChange::Certify(issued), "certificate signed").await.map(|()| signed)
}

pub(crate) async fn set_password(caller: &Caller, name: &str, password: String) -> Result<()> {
    access::authorize(caller, Operation::Administer, "")?;
    if password.is_empty()
        || password.len() > limits::PASSWORD_BYTES_MAX
        || password.contains(char::is_control)
    {
        let max = limits::PASSWORD_BYTES_MAX;
        return Err(RequestError::invalid(format!(
            "a password has 1 to {max} bytes and no control characters"
        )));
    }
    let derived = blocking(move || password::derive(password.as_bytes())).await;
    update_user(caller, name, UserChange::SetPassword(Arc::new(derived)), "password set").await
}

/// Invalidates a user's certificates and password.
pub(crate) async fn revoke(caller: &Caller, name: &str) -> Result<()> {
    update_user(caller, name, UserChange::Revoke(new_certificate_series()), "user revoked").await
}

pub(crate) async fn delete(caller: &Caller, name: &str) -> Result<()> {
    update_user(caller, name, UserChange::Delete, "user deleted").await
}

/// Lists all users, sorted by name.
pub(crate) fn list(caller: &Caller) -> Result<Vec<Arc<User>>> {
    access::authorize(caller, Operation::Administer, "")?;
    Ok(caller.image().logins().users().cloned().collect())
}

/// Runs before the metadata change, so that a broker that cannot sign changes nothing. The client gets the
/// certificate only if the change succeeds.
async fn sign_certificate(
    caller: &Caller,
    name: &str,
    series: Series,
    key: &[u8],
) -> Result<(SignedCert, IssuedCertificate)> {
    access::authorize(caller, Operation::Administer, "")?;
    let key =
        PublicKey::from_bytes(key).ok_or_else(|| RequestError::invalid("the key is not a point of P-256"))?;
    let signed = caller.context.certificates.sign_client(Subject::client(name, series), key).await?;
    let issued = IssuedCertificate { series, expires_at: signed.certificate.expires_at };
    Ok((signed, issued))
}

async fn update_user(caller: &Caller, name: &str, change: UserChange, done: &str) -> Result<()> {
    access::authorize(caller, Operation::Administer, "")?;
    caller.context.certificates.propose_login_change(LoginRequest::User(name.to_owned(), change)).await?;
    tracing::info!(user = name, by = caller.principal, "{done}");
    Ok(())
}

fn new_certificate_series() -> Series {
    Series(u64::from_le_bytes(random()).max(1))
}
