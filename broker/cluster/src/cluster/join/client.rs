//! The joining broker's side. It sends its token's secret only to the cluster that the token was issued by.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use prost::Message;
use quinn::crypto::rustls::QuicClientConfig;
use quinn::{ClientConfig, Connection, ConnectionError, VarInt};
use quire_base::names;
use quire_base::random::random;
use quire_node::config::HostPort;
use quire_node::net::endpoint;
use quire_node::net::reset::ResetKey;
use quire_node::net::sockets::Sockets;
use quire_node::tls::authority::PublicKey;
use quire_node::tls::issuers;
use quire_node::tls::peers::PeerIdentity;
use quire_node::tls::token::{Fingerprint, JoinToken};
use quire_node::tls::verifier::{PresentedChain, Verifier};
use quire_protocol::rpc::PROTOCOL_VERSION;
use quire_protocol::rpc::join::{Admission, JoinRequest, JoinResponse, join_response};
use quire_protocol::stream::ALPN_JOIN;
use quire_protocol::sync::lock;
use quire_protocol::{BrokerId, ErrorCode, command, limits};
use rustls::{CertificateError, Error, RootCertStore};
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;
use tokio::time::timeout;

use super::admit::{encode_frame, read_frame, refusal_code};

const CONNECT_TIME_MAX: Duration = Duration::from_secs(5);

/// Why a broker could not join.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum JoinError {
    /// The address cannot be reached.
    #[error(
        "{at} cannot be reached: {why}; give the address that clients of a broker of the cluster connect to, \
         and check that firewalls allow UDP to that port"
    )]
    Unreachable {
        /// The address of the broker that was contacted.
        at: String,
        /// A description of the underlying error.
        why: String,
    },
    /// The address belongs to another cluster. The secret was not sent.
    #[error(
        "the broker at {at} belongs to another cluster: its authority's fingerprint is {found}, the token's is {expected}; check \
         the address, or make a token there with '{}'",
        command!("cluster token")
    )]
    OtherCluster {
        /// The address of the broker that was contacted.
        at: String,
        /// The fingerprint of that cluster's certificate authority.
        found: Fingerprint,
        /// The fingerprint in the token.
        expected: Fingerprint,
    },
    /// The server did not present a broker certificate. The secret was not sent.
    #[error("the broker at {at} cannot be joined: {why}")]
    NoCluster {
        /// The address of the broker that was contacted.
        at: String,
        /// A description of the underlying error.
        why: String,
    },
    /// The cluster rejected the request.
    #[error("the cluster does not let this broker in: {message}")]
    Refused {
        /// The error code.
        code: ErrorCode,
        /// The reason, and what to do.
        message: String,
    },
    /// The response is invalid.
    #[error("the cluster's answer cannot be used: {0}")]
    Answer(String),
}

#[derive(Debug)]
pub(crate) struct JoinOptions {
    pub(crate) at: HostPort,
    pub(crate) token: JoinToken,
    pub(crate) broker_key: PublicKey,
    pub(crate) client_key: PublicKey,
    pub(crate) names: Vec<String>,
    pub(crate) is_controller: bool,
    pub(crate) sockets: Sockets,
}

/// Sends a join request, and validates the response.
pub(crate) async fn join_with_token(options: JoinOptions) -> Result<Admission, JoinError> {
    let mut last = JoinError::Unreachable { at: options.at.to_string(), why: "it has no address".to_owned() };
    for address in resolve_host(&options.at).await? {
        match join_at(&options, address).await {
            Err(error @ JoinError::Unreachable { .. }) => last = error,
            outcome => return outcome,
        }
    }
    Err(last)
}

/// Resolves a broker's host name to at most four addresses.
pub(super) async fn resolve_host(at: &HostPort) -> Result<Vec<SocketAddr>, JoinError> {
    match names::resolve(&at.host, at.port).await {
        Ok(found) => Ok(found.into_iter().take(4).collect()),
        Err(error) => Err(JoinError::Unreachable { at: at.to_string(), why: error.to_string() }),
    }
}

async fn join_at(options: &JoinOptions, address: SocketAddr) -> Result<Admission, JoinError> {
    let request = |_: &Connection| JoinRequest {
        version_min: PROTOCOL_VERSION,
        version_max: PROTOCOL_VERSION,
        secret: options.token.secret.to_vec(),
        broker_key: options.broker_key.as_bytes().to_vec(),
        client_key: options.client_key.as_bytes().to_vec(),
        names: options.names.clone(),
        is_controller: options.is_controller,
        ..JoinRequest::default()
    };
    let (response, _) =
        send_join_request(&options.at, address, Some(options.token.fingerprint), &options.sockets, request)
            .await?;
    match response.result {
        Some(join_response::Result::Admission(admission)) => {
            check_admission(options, admission).map_err(JoinError::Answer)
        }
        Some(join_response::Result::Refusal(refusal)) => {
            Err(JoinError::Refused { code: refusal_code(&refusal), message: refusal.message })
        }
        Some(join_response::Result::Empty(_) | join_response::Result::Administrator(_)) | None => {
            Err(JoinError::Answer("this version does not support it".to_owned()))
        }
    }
}

/// Sends one request, and returns the response with the closed connection. Without an `authority` any server is accepted: the request
/// must then hold nothing secret, and the caller must verify the server's proof.
pub(super) async fn send_join_request(
    at: &HostPort,
    address: SocketAddr,
    authority: Option<Fingerprint>,
    sockets: &Sockets,
    request: impl FnOnce(&Connection) -> JoinRequest,
) -> Result<(JoinResponse, Connection), JoinError> {
    let at = at.to_string();
    let unreachable = |why: String| JoinError::Unreachable { at: at.clone(), why };
    let from = match address {
        SocketAddr::V4(_) => IpAddr::V4(Ipv4Addr::UNSPECIFIED),
        SocketAddr::V6(_) => IpAddr::V6(Ipv6Addr::UNSPECIFIED),
    };
    let endpoint =
        endpoint::open_client(from, ResetKey(random()), sockets).map_err(|e| unreachable(e.to_string()))?;
    let pinned = Arc::new(PinnedVerifier { expected: authority, found: Mutex::default() });
    let config = client_config(&pinned, address).map_err(JoinError::Answer)?;
    let connecting =
        endpoint.connect_with(config, address, "quire").map_err(|e| unreachable(e.to_string()))?;
    let connection = match timeout(CONNECT_TIME_MAX, connecting).await {
        Ok(Ok(connection)) => connection,
        Ok(Err(error)) => return Err(pinned.to_join_error(at.clone(), &error)),
        Err(_) => return Err(unreachable("it does not answer".to_owned())),
    };
    let response = timeout(limits::JOIN_TIME_MAX, exchange(request(&connection), &connection)).await;
    let response = response.map_err(|_| unreachable("it does not answer in time".to_owned()))?;
    let response = response.map_err(unreachable)?;
    connection.close(VarInt::from_u32(0), b"done");
    endpoint.wait_idle().await;
    Ok((response, connection))
}

async fn exchange(request: JoinRequest, connection: &Connection) -> Result<JoinResponse, String> {
    let (mut send, mut recv) = connection.open_bi().await.map_err(|error| error.to_string())?;
    send.write_all(&encode_frame(&request)).await.map_err(|error| error.to_string())?;
    let _ = send.finish();
    let bytes = read_frame(&mut recv).await?;
    JoinResponse::decode(&bytes[..]).map_err(|error| error.to_string())
}

/// Checks the admission for mistakes. The cluster itself is already authenticated.
fn check_admission(options: &JoinOptions, admission: Admission) -> Result<Admission, String> {
    if Fingerprint::of_pem(&admission.authority_pem) != Some(options.token.fingerprint) {
        return Err("the authority is not the one that the token names".to_owned());
    }
    check_certificate(admission)
}

/// Rejects an admission whose certificate names another broker.
pub(super) fn check_certificate(admission: Admission) -> Result<Admission, String> {
    let der = CertificateDer::from_pem_slice(admission.broker_certificate_pem.as_bytes());
    let identity = der.ok().and_then(|der| PeerIdentity::of(&der));
    match identity.map(|identity| identity.broker) == Some(BrokerId(admission.broker_id)) {
        true => Ok(admission),
        false => Err(format!("the certificate is not broker {}'s", admission.broker_id)),
    }
}

fn client_config(pinned: &Arc<PinnedVerifier>, address: SocketAddr) -> Result<ClientConfig, String> {
    let pinned = Arc::clone(pinned);
    let mut tls = rustls::ClientConfig::builder_with_provider(issuers::provider())
        .with_protocol_versions(&[&rustls::version::TLS13])
        .map_err(|error| error.to_string())?
        .dangerous()
        .with_custom_certificate_verifier(Verifier::new(true, move |chain| pinned.verify(chain)))
        .with_no_client_auth();
    tls.alpn_protocols = vec![ALPN_JOIN.to_vec()];
    tls.enable_early_data = false;
    tls.resumption = rustls::client::Resumption::disabled();
    let tls = QuicClientConfig::try_from(tls).map_err(|error| error.to_string())?;
    let mut config = ClientConfig::new(Arc::new(tls));
    config.transport_config(Arc::new(endpoint::transport_config(address)));
    Ok(config)
}

/// Accepts only broker certificates signed by the certificate authority with this fingerprint.
#[derive(Debug)]
struct PinnedVerifier {
    /// The fingerprint of the expected certificate authority; `None` accepts every certificate.
    expected: Option<Fingerprint>,
    /// The authority that the server presented instead of the expected one.
    found: Mutex<Option<Fingerprint>>,
}

impl PinnedVerifier {
    /// Converts a failed handshake into a [`JoinError`].
    fn to_join_error(&self, at: String, error: &ConnectionError) -> JoinError {
        let found = *lock(&self.found);
        if let Some((found, expected)) = found.zip(self.expected) {
            return JoinError::OtherCluster { at, found, expected };
        }
        match error {
            ConnectionError::TransportError(error) => JoinError::NoCluster { at, why: error.reason.clone() },
            ConnectionError::ConnectionClosed(closed) => JoinError::NoCluster { at, why: closed.to_string() },
            error => JoinError::Unreachable { at, why: error.to_string() },
        }
    }

    fn verify(&self, chain: PresentedChain<'_>) -> Result<(), Error> {
        let Some(expected) = self.expected else { return Ok(()) };
        let Some(authority) = chain.intermediates.iter().find(|der| Fingerprint::of(der) == expected) else {
            let found = chain.intermediates.last().map(Fingerprint::of);
            *lock(&self.found) = found;
            return Err(Error::InvalidCertificate(CertificateError::UnknownIssuer));
        };
        let mut roots = RootCertStore::empty();
        roots.add(authority.clone().into_owned())?;
        PresentedChain { intermediates: &[], ..chain }.verify_server(&roots)?;
        match PeerIdentity::of(chain.leaf) {
            Some(_) => Ok(()),
            None => Err(Error::InvalidCertificate(CertificateError::ApplicationVerificationFailure)),
        }
    }
}
