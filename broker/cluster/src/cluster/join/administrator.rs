//! Exchanges the members' secret for an administrator's certificate, so that a deployment can configure the cluster that it started.
//!
//! This grants nothing new: the secret admits brokers, and each of them gets such a certificate.

use quire_node::config::{HostPort, InvalidMembers};
use quire_node::net::sockets::Sockets;
use quire_node::tls::authority::PublicKey;
use quire_node::tls::join_secret::{JoinSecret, Prover};
use quire_protocol::rpc::PROTOCOL_VERSION;
use quire_protocol::rpc::join::{Administrator, JoinRequest, join_response};

use super::client::{JoinError, resolve_host, send_join_request};

/// Asks a member to certify `key`.
pub async fn request_certificate(
    member: &HostPort,
    secret: &str,
    key: &PublicKey,
) -> Result<Administrator, String> {
    let secret = JoinSecret::new(secret).ok_or_else(|| InvalidMembers::ShortSecret.to_string())?;
    let describe = |error| match error {
        JoinError::Unreachable { why, .. } => format!("{member} cannot be reached over UDP: {why}"),
        error => error.to_string(),
    };
    let request = |connection: &_| JoinRequest {
        version_min: PROTOCOL_VERSION,
        version_max: PROTOCOL_VERSION,
        client_key: key.as_bytes().to_vec(),
        proof: secret.prove(Prover::Client, connection).as_bytes().to_vec(),
        is_administrator: true,
        ..JoinRequest::default()
    };
    let mut sent = Err(format!("{member} has no address"));
    for address in resolve_host(member).await.map_err(describe)? {
        sent = send_join_request(member, address, None, &Sockets::default(), request).await.map_err(describe);
        if sent.is_ok() {
            break;
        }
    }
    let (response, connection) = sent?;
    if !secret.verify(Prover::Server, &connection, &response.proof) {
        return Err(format!("{member} has another secret, or none"));
    }
    match response.result {
        Some(join_response::Result::Administrator(signed)) => Ok(signed),
        Some(join_response::Result::Empty(_)) => Err(format!("{member} has not joined a cluster yet")),
        Some(join_response::Result::Refusal(refusal)) => {
            Err(format!("{member} refuses: {}", refusal.message))
        }
        _ => Err(format!("{member} sent an unexpected response")),
    }
}
