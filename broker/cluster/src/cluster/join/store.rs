//! Issues and redeems join tokens in the metadata.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use quire_engine::controller::image::tokens::TokenIssuer;
use quire_engine::controller::{Request, Response};
use quire_host::clock::Clock;
use quire_host::metadata_log::{Metadata, ProposeError};
use quire_node::config::HostPort;
use quire_node::tls::seal;
use quire_node::tls::token::{Fingerprint, JoinToken};
use quire_protocol::rpc::join::Seed;
use quire_protocol::{BrokerId, ErrorCode, Timestamp};

use super::admit::{JoinStore, RedeemError};
use crate::raft::RaftMetadata;

/// The lifetime of the token for a join by shared secret. It exceeds any clock skew between brokers.
const ENROLLMENT_TOKEN_TTL_MS: i64 = 3_600_000;

/// The metadata operations that admitting a broker needs.
#[derive(Debug)]
pub(crate) struct MetadataJoinStore {
    pub(crate) metadata: RaftMetadata,
    pub(crate) clock: Arc<dyn Clock>,
}

pub async fn issue_token(
    metadata: &dyn Metadata,
    clock: &dyn Clock,
    age: Duration,
    issuer: TokenIssuer,
) -> Result<JoinToken, ProposeError> {
    let fingerprint =
        metadata.image().authority().and_then(|sealed| Fingerprint::of_pem(seal::certificate(sealed)?));
    let what = "the cluster has no authority yet".to_owned();
    let fingerprint = fingerprint.ok_or(ProposeError::Unavailable { what })?;
    let token = JoinToken::generate(fingerprint);
    let now = clock.now().timestamp;
    let age_ms = i64::try_from(age.as_millis()).unwrap_or(i64::MAX);
    let expires_at = Timestamp(now.0.saturating_add(age_ms));
    metadata.propose(Request::IssueToken { hash: token.hash(), expires_at, issuer: Some(issuer) }).await?;
    Ok(token)
}

impl JoinStore for MetadataJoinStore {
    fn authority(&self) -> Option<Arc<[u8]>> {
        self.metadata.image().authority().cloned()
    }

    fn redeem_token(
        &self,
        hash: [u8; 32],
        redeemer: [u8; 32],
    ) -> BoxFuture<'static, Result<BrokerId, RedeemError>> {
        let metadata = self.metadata.clone();
        let now = self.clock.now().timestamp;
        async move {
            match metadata.propose(Request::RedeemToken { hash, redeemer }).await {
                Ok(Response::TokenRedeemed { broker }) => Ok(broker),
                Ok(_) => Err(RedeemError::Unavailable("an unexpected response".to_owned())),
                // A remote controller's rejection keeps only its code, not its variant.
                Err(ProposeError::Refused(refusal)) if refusal.code() == ErrorCode::NotAuthorized => {
                    Err(invalid_token_reason(&metadata, hash, now))
                }
                Err(error) => Err(RedeemError::Unavailable(error.to_string())),
            }
        }
        .boxed()
    }

    fn enroll_member(
        &self,
        hash: [u8; 32],
        redeemer: [u8; 32],
        address: HostPort,
    ) -> BoxFuture<'static, Result<BrokerId, RedeemError>> {
        let expires_at = Timestamp(self.clock.now().timestamp.0.saturating_add(ENROLLMENT_TOKEN_TTL_MS));
        let metadata = self.metadata.clone();
        let redeemed = self.redeem_token(hash, redeemer);
        async move {
            let issued = metadata.propose(Request::IssueToken { hash, expires_at, issuer: None }).await;
            issued.map_err(|error| RedeemError::Unavailable(error.to_string()))?;
            // An image with the token has every earlier registration. An older one could give a known broker a second id.
            let image = metadata.image();
            if !image.tokens().any(|(known, _)| *known == hash) {
                return Err(RedeemError::Unavailable("this broker is behind in the metadata log".to_owned()));
            }
            // The controller sees the new directory when the broker registers, and marks all its replicas as suspect.
            let known = image.brokers().find(|it| it.host == address.host && it.port == address.port);
            match known.map(|broker| broker.id) {
                Some(id) => Ok(id),
                None => redeemed.await,
            }
        }
        .boxed()
    }

    fn seeds(&self) -> Vec<Seed> {
        let image = self.metadata.image();
        let reachable = image.brokers().filter(|broker| broker.peer_port != 0);
        let seed = reachable.map(|broker| Seed {
            broker_id: broker.id.0,
            host: broker.peer_host.clone(),
            port: broker.peer_port.into(),
        });
        seed.collect()
    }
}

/// The caller has proven that it knows this token's secret, and learns nothing about other tokens.
fn invalid_token_reason(metadata: &RaftMetadata, hash: [u8; 32], now: Timestamp) -> RedeemError {
    let image = metadata.image();
    let known = image.tokens().find(|(known, _)| **known == hash).map(|(_, token)| token);
    match known {
        None => RedeemError::Unknown,
        Some(token) if token.expires_at <= now => RedeemError::Expired,
        Some(token) if token.is_suspended(&image) => RedeemError::Suspended,
        Some(_) => RedeemError::Used,
    }
}
