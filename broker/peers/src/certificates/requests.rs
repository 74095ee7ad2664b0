//! Both ends of the request that renews the certificate with which a broker connects to the others.

use std::sync::Arc;
use std::time::Duration;

use quire_node::tls::authority::PublicKey;
use quire_node::tls::peers::{broker_subject, check_host_names};
use quire_protocol::rpc::peer::{RenewRequest, RenewResponse, request, response};
use quire_protocol::{BrokerId, ErrorCode};

use super::Certificates;
use crate::peers::{PeerError, Peers, failure, request_kind};

/// How long another broker may take to sign this broker's new certificate.
const SIGN_TIME_MAX: Duration = Duration::from_secs(3);

/// Asks each broker in turn to sign this broker's key, and returns the first certificate or the last error.
pub(super) async fn sign_at_any(
    peers: &Peers,
    brokers: Vec<BrokerId>,
    request: &RenewRequest,
) -> Result<String, String> {
    let mut last = "there is no other broker to ask".to_owned();
    for broker in brokers {
        match peers.call(broker, request::Body::Renew(request.clone()), SIGN_TIME_MAX).await {
            Ok(response::Body::Renew(renewed)) => return Ok(renewed.certificate_pem),
            Ok(_) => last = format!("broker {broker} answered something else"),
            Err(PeerError::Failed { message, .. }) => last = format!("broker {broker}: {message}"),
            Err(error) => last = error.to_string(),
        }
    }
    Err(last)
}

/// Signs new keys for registered brokers.
pub fn serve(peers: &Peers, certificates: Arc<Certificates>) {
    peers.register(request_kind!(Renew), certificates, |certificates, broker, request| async move {
        if certificates.metadata.image().broker(broker).is_none() {
            return failure(ErrorCode::NotAuthorized, "the broker is not registered in this cluster");
        }
        let Some(key) = PublicKey::from_bytes(&request.public_key) else {
            return failure(ErrorCode::InvalidRequest, "no key to certify");
        };
        if let Err(why) = check_host_names(&request.names) {
            return failure(ErrorCode::InvalidRequest, why);
        }
        match certificates.sign_broker(broker_subject(broker, &request.names), key).await {
            Ok(certificate_pem) => response::Body::Renew(RenewResponse { certificate_pem }),
            Err(error) => failure(ErrorCode::Unavailable, error.to_string()),
        }
    });
}
