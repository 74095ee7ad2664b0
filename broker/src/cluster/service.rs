//! Handles requests from other brokers.

use std::path::PathBuf;
use std::sync::{Arc, OnceLock};

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use quinn::{RecvStream, SendStream};
use quire_engine::controller::Level;
use quire_engine::controller::clocks::ClockStatus;
use quire_engine::controller::{Request, Response};
use quire_protocol::rpc::join::Seed;
use quire_protocol::rpc::peer::{
    self, ClockState, Failure, HeartbeatRequest, HeartbeatResponse, KnownBroker, RenewRequest, RenewResponse,
    StatusResponse, request, response,
};
use quire_protocol::stream::StreamKind;
use quire_protocol::{BrokerId, ErrorCode, Timestamp};
use tokio::sync::watch;

use super::certificates::Certificates;
use super::elections::LocalSurveys;
use super::heartbeat::HeartbeatHandle;
use super::join::admit::{JoinStore, RedeemError, check_host_names};
use super::peers::PeerService;
use super::{audit, log_starts, participants, transactions, usage};
use crate::clock::Clock;
use crate::config::HostPort;
use crate::controller::raft::{Heartbeat, HeartbeatOutcome, RaftMetadata};
use crate::coordinator::TransactionCoordinators;
use crate::metadata_log::{Metadata, ProposeError};
use crate::net::endpoint::close_code;
use crate::replication;
use crate::shard::Partitions;
use crate::tls::authority::PublicKey;
use crate::tls::peers::broker_subject;

/// The lifetime of the token for a join by shared secret. It exceeds any clock skew between brokers.
const ENROLLMENT_TOKEN_TTL_MS: i64 = 3_600_000;

/// The broker's implementation of [`PeerService`].
pub(super) struct Service {
    pub(super) metadata: RaftMetadata,
    pub(super) certificates: Arc<Certificates>,
    /// The partitions that followers fetch from; set once the shards run.
    pub(super) partitions: OnceLock<Partitions>,
    /// Set once the coordinators run.
    pub(super) transactions: OnceLock<TransactionCoordinators>,
    pub(super) data_dir: PathBuf,
    pub(super) surveys: Arc<LocalSurveys>,
    pub(super) heartbeat: HeartbeatHandle,
    /// The broker epoch of this process, once it has one.
    pub(super) registration: watch::Receiver<Option<u64>>,
}

impl Service {
    fn status(&self) -> StatusResponse {
        let epoch = *self.registration.borrow();
        StatusResponse {
            broker_epoch: epoch.unwrap_or_default(),
            applied: self.metadata.quorum().applied,
            has_controller: epoch.is_some() && *self.heartbeat.watch_session().borrow(),
            is_stopping: self.heartbeat.wants_drain(),
            are_logs_open: self.partitions.get().is_some_and(|partitions| {
                // Without this, tokio's budget would make a long list of open logs look pending.
                tokio::task::unconstrained(partitions.wait_all_open()).now_or_never().is_some()
            }),
        }
    }
}

impl PeerService for Service {
    fn serve(&self, from: BrokerId, request: request::Body) -> BoxFuture<'static, response::Body> {
        match request {
            request::Body::Raft(request) => {
                let metadata = self.metadata.clone();
                async move { response::Body::Raft(metadata.serve(request).await) }.boxed()
            }
            request::Body::Heartbeat(request) => {
                let metadata = self.metadata.clone();
                async move { response::Body::Heartbeat(handle_heartbeat(&metadata, from, request).await) }
                    .boxed()
            }
            request::Body::Renew(request) => {
                let certificates = Arc::clone(&self.certificates);
                async move {
                    match renew_certificate(&certificates, from, request).await {
                        Ok(certificate_pem) => response::Body::Renew(RenewResponse { certificate_pem }),
                        Err(failure) => response::Body::Failure(failure),
                    }
                }
                .boxed()
            }
            request::Body::Usage(_) => {
                usage::local_disk_usage(self.data_dir.clone(), self.partitions.get().cloned())
                    .map(response::Body::Usage)
                    .boxed()
            }
            request::Body::Status(_) => std::future::ready(response::Body::Status(self.status())).boxed(),
            request::Body::Survey(survey) => {
                let (surveys, image) = (Arc::clone(&self.surveys), self.metadata.image());
                let partitions = self.partitions.get().cloned();
                async move { surveys.respond(&image, partitions, survey).await }.boxed()
            }
            request::Body::Repair(request) => {
                replication::repair::respond(self.partitions.get().cloned(), request).boxed()
            }
            request::Body::LogStarts(request) => {
                std::future::ready(log_starts::respond(self.partitions.get(), &request)).boxed()
            }
            request::Body::Audit(request) => {
                audit::respond(self.metadata.clone(), self.partitions.get().cloned(), request).boxed()
            }
            request::Body::Markers(request) => {
                transactions::write_markers(self.transactions.get().cloned(), request).boxed()
            }
            request::Body::Enlist(request) => {
                transactions::enlist(self.transactions.get().cloned(), request).boxed()
            }
            request::Body::Participants(request) => {
                participants::respond(self.transactions.get().cloned(), request).boxed()
            }
            request::Body::Hello(_) => {
                let failure = Failure::new(ErrorCode::InvalidRequest, "hello was already sent");
                async move { response::Body::Failure(failure) }.boxed()
            }
        }
    }

    fn serve_stream(
        &self,
        from: BrokerId,
        kind: StreamKind,
        mut send: SendStream,
        mut recv: RecvStream,
    ) -> BoxFuture<'static, ()> {
        let code = match (kind, self.partitions.get()) {
            (StreamKind::Replicate, Some(partitions)) => {
                return replication::leader::serve(partitions.clone(), from, send, recv).boxed();
            }
            (StreamKind::Replicate, None) => ErrorCode::Unavailable,
            _ => ErrorCode::InvalidRequest,
        };
        let _ = recv.stop(close_code(code));
        let _ = send.reset(close_code(code));
        std::future::ready(()).boxed()
    }
}

async fn handle_heartbeat(
    metadata: &RaftMetadata,
    from: BrokerId,
    request: HeartbeatRequest,
) -> HeartbeatResponse {
    if metadata.image().is_broker_removed(from) {
        return HeartbeatResponse { is_removed: true, is_stale: true, ..HeartbeatResponse::default() };
    }
    let HeartbeatRequest { broker_epoch, applied, wants_drain, cannot_write, wall_clock, starting } = request;
    if let Some(starting) = starting {
        let port = u16::try_from(starting.port).unwrap_or_default();
        let known = metadata.known_broker(from, (&starting.host, port)).map(|known| KnownBroker {
            served_at: known.served_at.unwrap_or_default(),
            node: known.node,
            entries: known.entries,
        });
        let controller = metadata.quorum().leader.map(|(_, broker)| broker.0);
        return HeartbeatResponse {
            is_elsewhere: known.is_none(),
            controller_id: controller.filter(|id| *id != from.0).unwrap_or_default(),
            known,
            ..HeartbeatResponse::default()
        };
    }
    let wall = wall_clock.map(Timestamp);
    let heartbeat = Heartbeat { broker: from, epoch: broker_epoch, applied, wants_drain, cannot_write, wall };
    match metadata.heartbeat(heartbeat).await {
        HeartbeatOutcome::Accepted { is_fenced, may_stop, clock } => HeartbeatResponse {
            is_fenced,
            may_stop,
            clock: Some(encode_clock_verdict(clock, metadata.image().supported_level())),
            applied: Some(*metadata.applied().borrow()),
            ..HeartbeatResponse::default()
        },
        HeartbeatOutcome::Stale => HeartbeatResponse { is_stale: true, ..HeartbeatResponse::default() },
        HeartbeatOutcome::NotController(controller) => HeartbeatResponse {
            is_elsewhere: true,
            controller_id: controller.map_or(0, |broker| broker.0),
            ..HeartbeatResponse::default()
        },
    }
}

fn encode_clock_verdict(clock: ClockStatus, supported: Level) -> peer::ClockVerdict {
    let (state, ahead_ms) = match clock {
        ClockStatus::Pending => (ClockState::Pending, 0),
        ClockStatus::Uncompared => (ClockState::Uncompared, 0),
        ClockStatus::Alone => (ClockState::Alone, 0),
        ClockStatus::Right => (ClockState::Right, 0),
        ClockStatus::Wrong { ahead_ms } => (ClockState::Wrong, ahead_ms),
    };
    peer::ClockVerdict { state: state.into(), ahead_ms, is_sent_by_all: supported >= Level(1) }
}

/// Signs a new key for an authenticated broker.
async fn renew_certificate(
    certificates: &Certificates,
    broker: BrokerId,
    request: RenewRequest,
) -> Result<String, Failure> {
    if certificates.metadata.image().broker(broker).is_none() {
        return Err(Failure::new(ErrorCode::NotAuthorized, "the broker is not registered in this cluster"));
    }
    let key = PublicKey::from_bytes(&request.public_key)
        .ok_or_else(|| Failure::new(ErrorCode::InvalidRequest, "no key to certify"))?;
    check_host_names(&request.names).map_err(|why| Failure::new(ErrorCode::InvalidRequest, why))?;
    let signed = certificates.sign_broker(broker_subject(broker, &request.names), key).await;
    signed.map_err(|error| Failure::new(ErrorCode::Unavailable, error.to_string()))
}

/// The metadata operations that admitting a broker needs.
#[derive(Debug)]
pub(super) struct MetadataJoinStore {
    pub(super) metadata: RaftMetadata,
    pub(super) clock: Arc<dyn Clock>,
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
        let (metadata, now) = (self.metadata.clone(), self.clock.now().timestamp);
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
        let (metadata, redeemed) = (self.metadata.clone(), self.redeem_token(hash, redeemer));
        async move {
            let issued = metadata.propose(Request::IssueToken { hash, expires_at }).await;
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
        Some(_) => RedeemError::Used,
    }
}
