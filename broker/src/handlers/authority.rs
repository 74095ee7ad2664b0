//! The cluster's certificate authority, as administrators see and rotate it.

use std::sync::Arc;

use quire_engine::controller::image::Operation;
use quire_protocol::Timestamp;

use super::access;
use super::caller::Caller;
use super::login::SPREAD_TIME;
use crate::error::RequestError;
use crate::tls::renewal::Step;

/// The authority, and its rotation.
pub(crate) struct Described {
    pub(crate) name: String,
    pub(crate) expires_at: Timestamp,
    /// The authority that replaces it.
    pub(crate) next_name: Option<String>,
    /// Users without a certificate of that one.
    pub(crate) users_behind: Vec<Arc<str>>,
    /// What clients must trust.
    pub(crate) authority_pem: String,
}

pub(crate) fn describe(caller: &Caller) -> Result<Described, RequestError> {
    access::authorize(caller, Operation::Administer, "")?;
    let (image, certificates) = (caller.context.metadata.image(), &caller.context.certificates);
    let authorities = certificates.authorities()?;
    let began =
        image.logins().rotation().filter(|rotation| !rotation.is_switched).map(|rotation| rotation.since);
    let behind = image
        .logins()
        .users()
        .filter(|user| user.expires_at.is_some() && began.is_some_and(|began| user.certified_at <= began));
    Ok(Described {
        name: authorities.of_brokers.name,
        expires_at: authorities.of_brokers.expires_at,
        next_name: began.map(|_| authorities.of_clients.name),
        users_behind: behind.map(|user| Arc::clone(&user.name)).collect(),
        authority_pem: certificates.with_external(&authorities.broker_issuers_pem),
    })
}

/// Waits for a session (at most ten seconds) afterwards, so that each broker has taken the step or is fenced before the next one.
pub(crate) async fn rotate(caller: &Caller, step: Step) -> Result<(), RequestError> {
    access::authorize(caller, Operation::Administer, "")?;
    caller.context.certificates.rotate(step).await?;
    tokio::time::sleep(SPREAD_TIME + caller.context.config.session().min(10 * SPREAD_TIME)).await;
    Ok(())
}
