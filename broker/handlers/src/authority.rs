//! Describes and rotates the cluster's certificate authority, for administrators.

use std::sync::Arc;

use quire_node::tls::renewal::Step;
use quire_peers::certificates::signing_failure;
use quire_protocol::Timestamp;
use quire_services::audit::Event;
use quire_shard::error::RequestError;

use super::access::{self, Operation, Resource};
use super::audit::PendingChange;
use super::caller::Caller;
use super::login::PROPAGATION_TIME;

/// The certificate authority and the state of its rotation.
pub struct AuthorityStatus {
    pub name: String,
    pub expires_at: Timestamp,
    /// The name of the certificate authority that will replace the current one.
    pub next_name: Option<String>,
    /// Users that have no certificate from the next certificate authority yet.
    pub users_behind: Vec<Arc<str>>,
    /// The certificates that clients must trust.
    pub authority_pem: String,
}

pub fn describe(caller: &Caller) -> Result<AuthorityStatus, RequestError> {
    access::authorize(caller, Operation::Describe, Resource::Cluster)?;
    let image = caller.image();
    let certificates = &caller.context.features.certificates;
    let authorities = certificates.authorities().map_err(signing_failure)?;
    let started_at =
        image.logins().rotation().filter(|rotation| !rotation.is_switched).map(|rotation| rotation.since);
    let behind = image.logins().users().filter(|user| {
        user.expires_at.is_some() && started_at.is_some_and(|started_at| user.certified_at <= started_at)
    });
    Ok(AuthorityStatus {
        name: authorities.of_brokers.name,
        expires_at: authorities.of_brokers.expires_at,
        next_name: started_at.map(|_| authorities.of_clients.name),
        users_behind: behind.map(|user| Arc::clone(&user.name)).collect(),
        authority_pem: certificates.client_roots_pem(&authorities.broker_issuers_pem),
    })
}

/// Takes one step of a rotation. Then waits for one broker session timeout (at most ten seconds), so that
/// every broker has applied the step or is fenced before the next step.
pub async fn rotate(caller: &Caller, step: Step) -> Result<(), RequestError> {
    access::authorize(caller, Operation::Alter, Resource::Cluster)?;
    let name = match step {
        Step::Begin => "begin",
        Step::Switch => "switch",
        Step::End => "end",
    };
    let change = PendingChange::begin(caller, || Event::change("authority.rotate").with_detail("step", name));
    change.finish(caller.context.features.certificates.rotate_authority(step).await)?;
    tokio::time::sleep(PROPAGATION_TIME + caller.context.settings.cluster.session.min(10 * PROPAGATION_TIME))
        .await;
    Ok(())
}
