//! The first exchange of a connection, which may also renew the client's certificate.

use quire_handlers::audit;
use quire_protocol::rpc::PROTOCOL_VERSION;
use quire_protocol::rpc::control::{HelloRequest, HelloResponse};
use quire_protocol::{ErrorCode, command, release, sentence};
use quire_services::audit::Event;
use quire_shard::error::RequestError;

use super::control::encode_certificate;
use super::session::Session;

/// Negotiates the protocol version, and enables all other requests. Fails if there is no common version, the client is too old,
/// its certificate has expired and is not renewed, or the connection exceeds its quota.
pub(super) async fn respond(
    session: &Session,
    request: &HelloRequest,
) -> Result<HelloResponse, RequestError> {
    if request.version_min > PROTOCOL_VERSION || request.version_max < PROTOCOL_VERSION {
        let message = format!(
            "the broker speaks protocol version {PROTOCOL_VERSION}, the client {} to {}",
            request.version_min, request.version_max
        );
        return Err(RequestError::new(ErrorCode::UnsupportedVersion, message));
    }
    if release::is_too_old(&request.client_version) {
        let message = format!(
            "the client is from Quire {}, and this broker serves clients from {} on: upgrade the command line, or the program's \
             quire-client, to {}",
            request.client_version,
            release::OLDEST_SUPPORTED,
            env!("CARGO_PKG_VERSION")
        );
        return Err(RequestError::new(ErrorCode::UnsupportedVersion, message));
    }

    let mut login = session.login.lock().await;
    let renewed = match request.renews_certificate {
        true => login.renew_certificate(&session.caller.context).await,
        false => Ok(None),
    };
    let caller = &session.caller;
    if !session.has_hello() {
        let result = if login.has_expired() { Err("the certificate has expired") } else { Ok(()) };
        login.record(&caller.context, &caller.origin(), result);
    }
    if let Ok(Some(signed)) = &renewed {
        let expires_at = signed.certificate.expires_at.0;
        audit::record(caller, || {
            Event::change("user.renew").on(&caller.principal).with_detail("expires_at", expires_at)
        });
    }
    if login.has_expired() && !session.has_hello() {
        let why = renewed.err().map_or("this client does not renew it".into(), |error| error.message);
        let message = sentence!(
            "the certificate has expired, and {why}; '{}' with the same profile renews it",
            command!("ping")
        );
        return Err(RequestError::new(ErrorCode::NotAuthorized, message));
    }
    session.admit(request)?;
    session.finish_hello();
    let identity = &session.caller.context.identity;
    tracing::debug!(
        client = request.client_name,
        version = request.client_version,
        principal = session.caller.principal,
        "client said hello"
    );
    Ok(HelloResponse {
        version: PROTOCOL_VERSION,
        cluster_id: identity.cluster_id.clone(),
        broker_id: identity.broker.0,
        broker_version: env!("CARGO_PKG_VERSION").to_owned(),
        principal: session.caller.principal.clone(),
        has_lost_controller: session.caller.context.cluster.has_lost_controller(),
        next_authorities_pem: match request.renews_certificate {
            true => caller.context.features.certificates.tls.trust.external.load().next_roots_pem.clone(),
            false => String::new(),
        },
        renewed: renewed.ok().flatten().map(encode_certificate),
        certificate_expires_at: login.expires_at().filter(|_| request.renews_certificate).map(|at| at.0),
    })
}
