//! Serves join requests at a limited rate. The token is redeemed before any certificate is signed.

use std::fmt;
use std::net::IpAddr;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use futures_util::future::BoxFuture;
use prost::Message;
use quinn::{Connection, RecvStream};
use quire_base::tasks::spawn_blocking;
use quire_node::config::HostPort;
use quire_node::net::endpoint::close_code;
use quire_node::tls::authority::PublicKey;
use quire_node::tls::certificates::admin_subject;
use quire_node::tls::join_secret::{JoinSecret, Prover};
use quire_node::tls::peers::{broker_subject, check_host_names};
use quire_node::tls::seal;
use quire_node::tls::seal::{SealKey, UnsealError};
use quire_node::tls::signer::SignError;
use quire_node::tls::token;
use quire_peers::certificates::SignedCert;
use quire_protocol::rpc::PROTOCOL_VERSION;
use quire_protocol::rpc::join::{
    Administrator, Admission, JoinRequest, JoinResponse, Refusal, Seed, join_response,
};
use quire_protocol::sync::lock;
use quire_protocol::{BrokerId, ErrorCode, command, limits};
use tokio::time::timeout;

/// The metadata operations that admitting a broker needs.
pub trait JoinStore: fmt::Debug + Send + Sync + 'static {
    /// Returns the cluster's certificate authority, encrypted.
    fn authority(&self) -> Option<Arc<[u8]>>;

    /// Redeems the token with this secret hash for a new broker id. A retry by `redeemer` gets the same id.
    fn redeem_token(
        &self,
        hash: [u8; 32],
        redeemer: [u8; 32],
    ) -> BoxFuture<'static, Result<BrokerId, RedeemError>>;

    /// Returns the id for a member that has proved the shared secret: that of the broker registered with
    /// `address`, or else a new one. Requests with the same `hash` and `redeemer` get the same id.
    fn enroll_member(
        &self,
        hash: [u8; 32],
        redeemer: [u8; 32],
        address: HostPort,
    ) -> BoxFuture<'static, Result<BrokerId, RedeemError>>;

    /// Returns the peer addresses of the cluster's brokers.
    fn seeds(&self) -> Vec<Seed>;
}

/// The work for one connection that needs a running broker.
pub trait JoinHandler: Sync {
    /// Records the decision. It is called before the response is sent, with the hash of the presented token.
    fn record_join(&self, secret_hash: Option<[u8; 32]>, result: Result<BrokerId, ErrorCode>);

    /// Records that a request for an administrator's certificate was refused.
    fn record_refused_administrator(&self, code: ErrorCode);

    /// Signs an administrator's certificate for a client that has proved the shared secret.
    fn sign_administrator(
        &self,
        key: PublicKey,
    ) -> impl Future<Output = Result<SignedCert, SignError>> + Send;
}

/// Why a token could not be redeemed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RedeemError {
    #[error("the token has expired; make a new one with '{}'", command!("cluster token"))]
    Expired,
    #[error("the token was used by another broker; make a new one with '{}'", command!("cluster token"))]
    Used,
    #[error("the token's issuer is no longer an administrator; make a new one with '{}'", command!("cluster token"))]
    Suspended,
    #[error(
        "the cluster knows no such token: it was mistyped, has expired, was withdrawn, or ended with its issuer; make a new one with '{}'",
        command!("cluster token")
    )]
    Unknown,
    #[error(
        "the cluster cannot take a broker now: {0}; try again. A cluster that has lost its quorum for good needs '{command}'",
        command = command!("cluster recover")
    )]
    Unavailable(String),
}

/// Admits brokers to the cluster.
#[derive(Debug)]
pub struct JoinServer {
    cluster_id: String,
    seal_key: Option<SealKey>,
    /// The shared secret, which admits members without a token.
    secret: Option<JoinSecret>,
    store: Arc<dyn JoinStore>,
    budget: Mutex<RateLimiter>,
    /// Requests that prove the shared secret have this limit, so other hosts cannot block a member's rejoin.
    members_budget: Mutex<RateLimiter>,
}

/// A token bucket for join requests. It bounds the load on the metadata log; secrets are too long to guess.
#[derive(Debug)]
struct RateLimiter {
    left: u32,
    since: Instant,
}

impl RateLimiter {
    fn new(now: Instant) -> RateLimiter {
        RateLimiter { left: limits::JOINS_AT_ONCE, since: now }
    }

    fn try_acquire(&mut self, now: Instant) -> bool {
        let intervals = now.duration_since(self.since).as_nanos() / limits::JOIN_INTERVAL.as_nanos();
        let earned = u32::try_from(intervals).unwrap_or(u32::MAX);
        self.left = self.left.saturating_add(earned).min(limits::JOINS_AT_ONCE);
        self.since = match self.left {
            limits::JOINS_AT_ONCE => now,
            _ => self.since + limits::JOIN_INTERVAL * earned,
        };
        let is_allowed = self.left > 0;
        self.left -= u32::from(is_allowed);
        is_allowed
    }
}

impl JoinServer {
    pub fn new(
        cluster_id: String,
        seal_key: Option<SealKey>,
        secret: Option<JoinSecret>,
        store: Arc<dyn JoinStore>,
    ) -> JoinServer {
        let [budget, members_budget] = [(); 2].map(|()| Mutex::new(RateLimiter::new(Instant::now())));
        JoinServer { cluster_id, seal_key, secret, store, budget, members_budget }
    }

    /// Serves a connection of a broker that wants to join.
    pub async fn serve(&self, connection: Connection, handler: &impl JoinHandler) {
        let served = timeout(limits::JOIN_TIME_MAX, self.respond(&connection, handler)).await;
        if served.is_err() {
            connection.close(close_code(ErrorCode::TimedOut), b"it took too long");
        }
        // Give the joiner a moment to read the response and close the connection.
        let _ = timeout(Duration::from_secs(1), connection.closed()).await;
        connection.close(close_code(ErrorCode::TimedOut), b"answered");
    }

    async fn respond(&self, connection: &Connection, handler: &impl JoinHandler) {
        let address = connection.remote_address();
        let Ok((mut send, mut recv)) = connection.accept_bi().await else { return };
        let request = read_request(&mut recv).await;
        let is_proved = |secret: &&JoinSecret| {
            request.as_ref().is_ok_and(|it| secret.verify(Prover::Client, connection, &it.proof))
        };
        let proved = self.secret.as_ref().filter(is_proved);
        let proof = proved.iter().flat_map(|it| *it.prove(Prover::Server, connection).as_bytes()).collect();
        let is_administrator = request.as_ref().is_ok_and(|request| request.is_administrator);
        let secret_hash = request.as_ref().ok().map(|request| token::hash(&request.secret));
        let result = match request {
            Ok(request) if request.is_administrator => self
                .certify_administrator(&request, proved, handler)
                .await
                .map(join_response::Result::Administrator),
            Ok(request) => {
                let is_here = connection.local_ip() == Some(address.ip());
                self.admit(request, proved, address.ip(), is_here).await.map(|admission| {
                    handler.record_join(secret_hash, Ok(BrokerId(admission.broker_id)));
                    tracing::info!(%address, broker = admission.broker_id, "a broker joins the cluster");
                    join_response::Result::Admission(admission)
                })
            }
            Err(why) => Err(join_refusal(ErrorCode::InvalidRequest, why)),
        };
        let result = result.unwrap_or_else(|refusal| {
            if is_administrator {
                handler.record_refused_administrator(refusal_code(&refusal));
                tracing::warn!(%address, why = refusal.message, "refused to sign an administrator's certificate");
            } else {
                handler.record_join(secret_hash, Err(refusal_code(&refusal)));
                tracing::warn!(%address, why = refusal.message, "refused to let a broker join the cluster");
            }
            join_response::Result::Refusal(refusal)
        });
        let _ = send.write_all(&encode_frame(&JoinResponse { result: Some(result), proof })).await;
        let _ = send.finish();
    }

    async fn certify_administrator(
        &self,
        request: &JoinRequest,
        proved: Option<&JoinSecret>,
        handler: &impl JoinHandler,
    ) -> Result<Administrator, Refusal> {
        self.check_rate_and_version(request, proved)?;
        if proved.is_none() {
            return Err(wrong_secret_error());
        }
        let key = PublicKey::from_bytes(&request.client_key)
            .ok_or_else(|| join_refusal(ErrorCode::InvalidRequest, "no key to certify"))?;
        let signed = handler
            .sign_administrator(key)
            .await
            .map_err(|error| join_refusal(ErrorCode::Unavailable, error.to_string()))?;
        Ok(Administrator { authority_pem: signed.authority_pem, certificate_pem: signed.certificate_pem })
    }

    fn check_rate_and_version(
        &self,
        request: &JoinRequest,
        proved: Option<&JoinSecret>,
    ) -> Result<(), Refusal> {
        let budget = if proved.is_some() { &self.members_budget } else { &self.budget };
        if !lock(budget).try_acquire(Instant::now()) {
            let message = "too many brokers ask to join; try again in a moment";
            return Err(join_refusal(ErrorCode::LimitExceeded, message));
        }
        if request.version_min > PROTOCOL_VERSION || request.version_max < PROTOCOL_VERSION {
            let message = format!(
                "the cluster speaks protocol version {PROTOCOL_VERSION}, the joining broker {} to {}",
                request.version_min, request.version_max
            );
            return Err(join_refusal(ErrorCode::UnsupportedVersion, message));
        }
        Ok(())
    }

    /// Validates a request and issues certificates. `proved` is the shared secret, if the request proves it.
    async fn admit(
        &self,
        request: JoinRequest,
        proved: Option<&JoinSecret>,
        from: IpAddr,
        is_here: bool,
    ) -> Result<Admission, Refusal> {
        self.check_rate_and_version(&request, proved)?;
        if proved.is_none() && !request.proof.is_empty() {
            return Err(wrong_secret_error());
        }
        let seeds = self.store.seeds();
        if !is_here && !can_reach_seeds(&seeds, from) {
            let message = "the cluster's brokers listen for others on loopback only, which another machine cannot reach; start one \
                           again on its data directory with --peer-listen ADDRESS:PORT, and join at it";
            return Err(join_refusal(ErrorCode::NotPossible, message));
        }
        let malformed = |what: &str| join_refusal(ErrorCode::InvalidRequest, what);
        let key = PublicKey::from_bytes(&request.broker_key).ok_or_else(|| malformed("no key to certify"))?;
        let client =
            PublicKey::from_bytes(&request.client_key).ok_or_else(|| malformed("no key to certify"))?;
        check_host_names(&request.names).map_err(|why| join_refusal(ErrorCode::InvalidRequest, why))?;
        // Decrypt first: a broker that cannot sign must not use up the token.
        let unable = |error: UnsealError| {
            join_refusal(ErrorCode::Unavailable, format!("{error}; join at another broker"))
        };
        let not_founded =
            || join_refusal(ErrorCode::Unavailable, "the cluster is not founded yet; try again");
        let sealed = self.store.authority().ok_or_else(not_founded)?;
        let seal_key = self.seal_key.clone();
        let cluster_id = self.cluster_id.clone();
        let unsealed = spawn_blocking(move || seal::unseal(&sealed, seal_key.as_ref(), &cluster_id));
        let authority =
            unsealed.await.map_err(|error| join_refusal(ErrorCode::Internal, error.to_string()))?;
        let authority = authority.map_err(unable)?;

        let redeemer = *blake3::hash(key.as_bytes()).as_bytes();
        let redeemed = match proved {
            Some(secret) => {
                let address = request.address.parse().map_err(|_| malformed("no advertised address"))?;
                self.store.enroll_member(secret.token_hash(&request.secret), redeemer, address).await
            }
            None => self.store.redeem_token(token::hash(&request.secret), redeemer).await,
        };
        let broker = redeemed.map_err(|error| {
            let code = match error {
                RedeemError::Unavailable(_) => ErrorCode::Unavailable,
                _ => ErrorCode::NotAuthorized,
            };
            join_refusal(code, error.to_string())
        })?;
        let failed = |error: rcgen::Error| join_refusal(ErrorCode::Internal, error.to_string());
        let subject = broker_subject(broker, &request.names);
        Ok(Admission {
            cluster_id: self.cluster_id.clone(),
            broker_id: broker.0,
            broker_certificate_pem: authority.sign(&subject, &key).map_err(failed)?,
            client_certificate_pem: authority.sign(&admin_subject(), &client).map_err(failed)?,
            authority_pem: authority.pem,
            seal_key: match &self.seal_key {
                Some(SealKey::Held(key)) if request.is_controller => key.to_vec(),
                _ => Vec::new(),
            },
            seeds,
        })
    }
}

fn can_reach_seeds(seeds: &[Seed], from: IpAddr) -> bool {
    let is_loopback = |seed: &Seed| seed.host.parse::<IpAddr>().is_ok_and(|host| host.is_loopback());
    from.to_canonical().is_loopback() || seeds.is_empty() || !seeds.iter().all(is_loopback)
}

/// Returns the rejection for an invalid proof of the shared secret.
pub(super) fn wrong_secret_error() -> Refusal {
    join_refusal(
        ErrorCode::NotAuthorized,
        "the joining broker's secret differs from that of the broker it asked, or that broker has none; start all members \
         with the same secret",
    )
}

pub(super) fn refusal_code(refusal: &Refusal) -> ErrorCode {
    u16::try_from(refusal.code).ok().and_then(ErrorCode::from_number).unwrap_or(ErrorCode::Internal)
}

fn join_refusal(code: ErrorCode, message: impl Into<String>) -> Refusal {
    Refusal { code: code.number().into(), message: message.into() }
}

async fn read_request(recv: &mut RecvStream) -> Result<JoinRequest, String> {
    let bytes = read_frame(recv).await?;
    // A name of two bytes decodes to a whole `String`, but the frame limit keeps their number small.
    JoinRequest::decode(&bytes[..]).map_err(|error| format!("the request is malformed: {error}"))
}

/// Reads a length-prefixed message.
pub(super) async fn read_frame(recv: &mut RecvStream) -> Result<Vec<u8>, String> {
    let mut length = [0; 4];
    recv.read_exact(&mut length).await.map_err(|error| error.to_string())?;
    let length = u32::from_le_bytes(length) as usize;
    if length > limits::JOIN_BYTES_MAX {
        return Err(format!("a message of {length} bytes exceeds the limit of {}", limits::JOIN_BYTES_MAX));
    }
    let mut bytes = vec![0; length];
    recv.read_exact(&mut bytes).await.map_err(|error| error.to_string())?;
    Ok(bytes)
}

/// Encodes a message with a length prefix.
pub(super) fn encode_frame(message: &impl Message) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(4 + message.encoded_len());
    bytes.extend_from_slice(&(message.encoded_len() as u32).to_le_bytes());
    message.encode(&mut bytes).expect("a vector grows as needed");
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn join_rate_limit_allows_a_burst_then_one_per_interval() {
        let start = Instant::now();
        let mut budget = RateLimiter::new(start);
        let taken = |budget: &mut RateLimiter, now| (0..100).filter(|_| budget.try_acquire(now)).count();
        assert_eq!(taken(&mut budget, start), limits::JOINS_AT_ONCE as usize);
        assert_eq!(taken(&mut budget, start + limits::JOIN_INTERVAL / 2), 0);
        assert_eq!(taken(&mut budget, start + limits::JOIN_INTERVAL), 1);
        assert_eq!(taken(&mut budget, start + limits::JOIN_INTERVAL * 5 / 2), 1);
        assert_eq!(taken(&mut budget, start + limits::JOIN_INTERVAL * 3), 1, "halves are kept");
        assert_eq!(taken(&mut budget, start + limits::JOIN_INTERVAL * 1000), limits::JOINS_AT_ONCE as usize);
    }

    #[test]
    fn loopback_seeds_are_unreachable_from_another_machine() {
        let seed = |host: &str| Seed { broker_id: 1, host: host.to_owned(), port: 9441 };
        let from = |address: &str| address.parse::<IpAddr>().expect("an address");
        let here = [seed("127.0.0.1")];
        let there = [seed("127.0.0.1"), seed("log.example")];
        assert!(can_reach_seeds(&here, from("127.0.0.1")));
        assert!(can_reach_seeds(&here, from("::ffff:127.0.0.1")));
        assert!(!can_reach_seeds(&here, from("10.0.0.2")) && can_reach_seeds(&there, from("10.0.0.2")));
    }

    #[test]
    fn invalid_certificate_names_are_rejected() {
        let names =
            |names: &[&str]| check_host_names(&names.iter().map(|n| n.to_string()).collect::<Vec<_>>());
        assert_eq!(names(&["localhost", "10.0.0.1", "*.log.example"]), Ok(()));
        assert!(names(&["no spaces"]).is_err());
        assert!(names(&["a"; 65]).is_err());
    }
}
