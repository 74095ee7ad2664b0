//! TLS for client connections: version 1.3 only, without early data.
//!
//! Joining brokers use this port without a certificate, and TLS cannot require one from only some peers. So
//! the handshake requires none, and clients without one are rejected after it, unless they log in with a
//! password or anonymous access is on.

use std::sync::Arc;

use arc_swap::ArcSwap;
use quinn::crypto::rustls::{HandshakeData, QuicServerConfig};
use quire_protocol::stream::{ALPN_CLIENT, ALPN_JOIN, ALPN_PASSWORD};
use rustls::client::ResolvesClientCert;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls::{DistinguishedName, SignatureScheme};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};

use super::certificates::Identity;
use super::issuers::{TlsError, provider};
use super::live::Tls;
use super::refusals::RefusalSlot;
use super::trust::Trust;
use super::verifier::Verifier;

/// The principal of clients without a certificate.
pub const ANONYMOUS: &str = "anonymous";

/// The TLS configurations of the port for native clients.
pub struct ServerConfigs {
    pub quic: Arc<QuicServerConfig>,
    /// It serves no joining brokers.
    pub tcp: Arc<rustls::ServerConfig>,
}

/// Returns the server configs for client connections. Each handshake presents the current `certificate`.
pub fn server_configs(
    trust: Arc<Trust>,
    certificate: Arc<BrokerCertificate>,
) -> Result<ServerConfigs, TlsError> {
    build_configs(trust, certificate, None)
}

/// Returns the server configs for one connection. If they refuse the client's certificate, `refusal` has the cause.
pub fn connection_configs(tls: &Tls, refusal: &RefusalSlot) -> ServerConfigs {
    build_configs(Arc::clone(&tls.trust), Arc::clone(&tls.certificate), Some(Arc::clone(refusal)))
        .expect("the broker built the same configuration at its start")
}

fn build_configs(
    trust: Arc<Trust>,
    certificate: Arc<BrokerCertificate>,
    refusal: Option<RefusalSlot>,
) -> Result<ServerConfigs, TlsError> {
    // A native client has only one certificate, so the names of the authorities would only lengthen the handshake.
    let verifier = build_verifier(Arc::clone(&trust), false, refusal, Vec::new());
    let mut config = rustls::ServerConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&rustls::version::TLS13])?
        .with_client_cert_verifier(verifier)
        .with_cert_resolver(Arc::new(CertificateResolver { trust, certificate }));
    config.alpn_protocols = vec![ALPN_CLIENT.to_vec(), ALPN_PASSWORD.to_vec()];
    config.max_early_data_size = 0;
    // A resumed session would outlive its client's certificate.
    config.send_tls13_tickets = 0;
    config.session_storage = Arc::new(rustls::server::NoServerSessionStorage {});
    let tcp = Arc::new(config.clone());
    config.alpn_protocols.push(ALPN_JOIN.to_vec());
    Ok(ServerConfigs { quic: Arc::new(QuicServerConfig::try_from(config)?), tcp })
}

/// Returns whether the peer is a broker that wants to join the cluster.
pub fn is_joining(connection: &quinn::Connection) -> bool {
    let data = connection.handshake_data().and_then(|data| data.downcast::<HandshakeData>().ok());
    data.and_then(|data| data.protocol).is_some_and(|protocol| protocol == ALPN_JOIN)
}

pub(super) fn build_verifier(
    trust: Arc<Trust>,
    is_mandatory: bool,
    refusal: Option<RefusalSlot>,
    authority_names: Vec<DistinguishedName>,
) -> Arc<Verifier> {
    Verifier::of_clients(is_mandatory, refusal, authority_names, move |chain| {
        trust.verify_client(chain.leaf, chain.intermediates, chain.now).map(drop)
    })
}

/// Presents the external certificate if it has the name that the client connects to, or else the cluster's.
#[derive(Debug)]
pub(super) struct CertificateResolver {
    pub(super) trust: Arc<Trust>,
    pub(super) certificate: Arc<BrokerCertificate>,
}

impl ResolvesServerCert for CertificateResolver {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        // A joining broker trusts only the cluster's authority, which its token pins.
        let is_joining = hello.alpn().is_some_and(|mut offered| offered.any(|name| name == ALPN_JOIN));
        let own = self.certificate.current.load_full();
        let external =
            self.trust.external.load().identity_for(hello.server_name(), &own).filter(|_| !is_joining);
        external.or(Some(own))
    }
}

/// The broker's certificate from the cluster's authority. It can be replaced while the broker runs.
#[derive(Debug)]
pub struct BrokerCertificate {
    current: ArcSwap<CertifiedKey>,
}

impl BrokerCertificate {
    pub fn new(identity: &Identity, authority_pem: &str) -> Result<BrokerCertificate, TlsError> {
        Ok(BrokerCertificate { current: ArcSwap::from_pointee(certified_key(identity, authority_pem)?) })
    }

    /// Replaces the certificate for new connections.
    pub fn replace(&self, identity: &Identity, authority_pem: &str) -> Result<(), TlsError> {
        self.current.store(Arc::new(certified_key(identity, authority_pem)?));
        Ok(())
    }

    #[cfg(test)]
    pub(crate) fn certificate_chain(&self) -> Vec<CertificateDer<'static>> {
        self.current.load().cert.clone()
    }
}

impl ResolvesClientCert for BrokerCertificate {
    fn resolve(&self, _roots: &[&[u8]], _schemes: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(self.current.load_full())
    }

    fn has_certs(&self) -> bool {
        true
    }
}

impl ResolvesServerCert for BrokerCertificate {
    fn resolve(&self, _hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.current.load_full())
    }
}

/// Appends the authority to the chain, because joining brokers check its fingerprint.
fn certified_key(identity: &Identity, authority_pem: &str) -> Result<CertifiedKey, TlsError> {
    let authority = CertificateDer::from_pem_slice(authority_pem.as_bytes())?;
    let chain = vec![CertificateDer::from_pem_slice(identity.certificate_pem.as_bytes())?, authority];
    let key = PrivateKeyDer::from_pem_slice(identity.key_pem.as_bytes())?;
    Ok(CertifiedKey::from_der(chain, key, &provider())?)
}

#[cfg(test)]
mod tests {
    use super::super::authority::{Authority, new_key};
    use super::super::certificates::admin_subject;
    use super::*;

    #[test]
    fn a_new_certificate_is_presented_without_a_restart() {
        let authority = Authority::create().expect("made");
        let identity = || {
            let key = new_key().expect("a key");
            let certificate_pem = authority.sign(&admin_subject(), &key).expect("signed");
            Identity { certificate_pem, key_pem: key.serialize_pem() }
        };
        let certificate = BrokerCertificate::new(&identity(), &authority.pem).expect("usable");
        let before = certificate.certificate_chain();
        certificate.replace(&identity(), &authority.pem).expect("usable");
        let after = certificate.certificate_chain();
        assert!(before[0] != after[0] && before[1] == after[1]);
    }
}
