//! The first exchange of a connection.

use quire_protocol::ErrorCode;
use quire_protocol::rpc::PROTOCOL_VERSION;
use quire_protocol::rpc::control::{HelloRequest, HelloResponse};

use super::session::Session;
use crate::error::RequestError;

/// Settles the version, and permits everything else on the connection.
///
/// # Errors
/// If the client speaks no version that the broker does.
pub(super) fn hello(session: &Session, request: &HelloRequest) -> Result<HelloResponse, RequestError> {
    if request.version_min > PROTOCOL_VERSION || request.version_max < PROTOCOL_VERSION {
        let message = format!(
            "the broker speaks protocol version {PROTOCOL_VERSION}, the client {} to {}",
            request.version_min, request.version_max
        );
        return Err(RequestError::new(ErrorCode::UnsupportedVersion, message));
    }
    session.greet();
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
    })
}
