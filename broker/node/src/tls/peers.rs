//! Mutual TLS between brokers. Both sides must present a broker certificate from the cluster's authority.
//!
//! Only the common name, `broker-<id>`, identifies the broker. Host names, which operators choose, must not
//! allow impersonation. A client certificate may have any common name, but lacks a peer's server usage.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

use arc_swap::ArcSwap;
use quinn::crypto::rustls::{QuicClientConfig, QuicServerConfig};
use quire_engine::controller::image::logins::Series;
use quire_protocol::stream::ALPN_PEER;
use quire_protocol::{BrokerId, limits};
use rcgen::ExtendedKeyUsagePurpose;
use rustls::{CertificateError, Error};
use rustls_pki_types::{CertificateDer, ServerName};
use x509_parser::prelude::{FromDer, X509Certificate};

use super::authority::Subject;
use super::clients::BrokerCertificate;
use super::issuers::{TlsError, provider};
use super::trust::Trust;
use super::verifier::{PresentedChain, Verifier};

const NAME_PREFIX: &str = "broker-";

/// Returns the common name of a broker's certificate, which is also its TLS server name.
pub fn broker_name(broker: BrokerId) -> String {
    format!("{NAME_PREFIX}{}", broker.0)
}

pub fn parse_broker_name(name: &str) -> Option<BrokerId> {
    let id = name.strip_prefix(NAME_PREFIX)?.parse().ok().map(BrokerId)?;
    // Reject "broker-+1" and "broker-01".
    (broker_name(id) == name).then_some(id)
}

/// Returns the subject of a broker's certificate, valid for both TLS server and client.
pub fn broker_subject(broker: BrokerId, names: &[String]) -> Subject {
    Subject {
        principal: broker_name(broker),
        names: names.to_vec(),
        usages: vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth],
        series: Series::default(),
    }
}

/// The broker id and the serial number in a peer's certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerIdentity {
    pub broker: BrokerId,
    pub serial: Serial,
}

pub type Serial = Vec<u8>;

impl PeerIdentity {
    /// Returns `None` unless it is a broker certificate. Does not check the signature.
    pub fn of(certificate: &CertificateDer<'_>) -> Option<PeerIdentity> {
        let (_, parsed) = X509Certificate::from_der(certificate).ok()?;
        let usage = parsed.extended_key_usage().ok().flatten()?.value;
        if !usage.server_auth || !usage.client_auth {
            return None;
        }
        let mut names = parsed.subject().iter_common_name();
        let broker = parse_broker_name(names.next()?.as_str().ok()?)?;
        let serial = parsed.raw_serial().to_vec();
        names.next().is_none().then_some(PeerIdentity { broker, serial })
    }

    pub fn of_connection(connection: &quinn::Connection) -> Option<PeerIdentity> {
        let chain = connection.peer_identity()?.downcast::<Vec<CertificateDer<'static>>>().ok()?;
        PeerIdentity::of(chain.first()?)
    }
}

/// The serial numbers of revoked broker certificates, from the committed metadata. All verifiers share them.
#[derive(Debug, Default)]
pub struct RevokedSerials(ArcSwap<BTreeSet<Serial>>);

impl RevokedSerials {
    /// Replaces the set, and returns whether it changed.
    pub fn replace(&self, serials: BTreeSet<Serial>) -> bool {
        let is_changed = **self.0.load() != serials;
        if is_changed {
            self.0.store(Arc::new(serials));
        }
        is_changed
    }

    pub fn contains(&self, serial: &[u8]) -> bool {
        self.0.load().contains(serial)
    }
}

/// The server and client configurations for connections between brokers.
pub struct PeerTls {
    pub server: Arc<QuicServerConfig>,
    pub client: Arc<QuicClientConfig>,
}

impl fmt::Debug for PeerTls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PeerTls")
    }
}

impl PeerTls {
    /// Each handshake uses the current `trust`, `certificate` and `revoked`.
    pub fn new(
        trust: &Arc<Trust>,
        certificate: &Arc<BrokerCertificate>,
        revoked: &Arc<RevokedSerials>,
    ) -> Result<PeerTls, TlsError> {
        let (provider, trusted, serials) = (provider(), Arc::clone(trust), Arc::clone(revoked));
        let client_verifier =
            Verifier::new(true, move |PresentedChain { leaf, intermediates, now, .. }| {
                trusted.of_brokers.load().verifier.verify_client_cert(leaf, intermediates, now)?;
                identify_broker(leaf, &serials).map(drop)
            });
        let mut server = rustls::ServerConfig::builder_with_provider(Arc::clone(&provider))
            .with_protocol_versions(&[&rustls::version::TLS13])?
            .with_client_cert_verifier(client_verifier)
            .with_cert_resolver(Arc::clone(certificate) as _);
        server.alpn_protocols = vec![ALPN_PEER.to_vec()];
        server.max_early_data_size = 0;
        server.send_tls13_tickets = 0;
        server.session_storage = Arc::new(rustls::server::NoServerSessionStorage {});

        let (trusted, serials) = (Arc::clone(trust), Arc::clone(revoked));
        let server_verifier = Verifier::new(true, move |chain| {
            chain.verify_server(&trusted.of_brokers.load().roots)?;
            let name = broker_name(identify_broker(chain.leaf, &serials)?);
            match chain.server_name.is_some_and(|expected| expected.to_str() == name) {
                true => Ok(()),
                false => Err(Error::General(format!("by its certificate it is {name}"))),
            }
        });
        let mut client = rustls::ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&rustls::version::TLS13])?
            .dangerous()
            .with_custom_certificate_verifier(server_verifier)
            .with_client_cert_resolver(Arc::clone(certificate) as _);
        client.alpn_protocols = vec![ALPN_PEER.to_vec()];
        client.enable_early_data = false;
        client.resumption = rustls::client::Resumption::disabled();
        Ok(PeerTls {
            server: Arc::new(QuicServerConfig::try_from(server)?),
            client: Arc::new(QuicClientConfig::try_from(client)?),
        })
    }
}

fn identify_broker(certificate: &CertificateDer<'_>, revoked: &RevokedSerials) -> Result<BrokerId, Error> {
    let identity = PeerIdentity::of(certificate)
        .ok_or(Error::InvalidCertificate(CertificateError::ApplicationVerificationFailure))?;
    match revoked.contains(&identity.serial) {
        true => Err(Error::InvalidCertificate(CertificateError::Revoked)),
        false => Ok(identity.broker),
    }
}

/// Rejects names that are not valid in a certificate.
pub fn check_host_names(names: &[String]) -> Result<(), String> {
    if names.len() > limits::CERTIFICATE_NAMES_MAX {
        let max = limits::CERTIFICATE_NAMES_MAX;
        return Err(format!("{} names; at most {max} are certified", names.len()));
    }
    let is_certifiable =
        |name: &String| ServerName::try_from(name.strip_prefix("*.").unwrap_or(name)).is_ok();
    match names.iter().find(|name| !is_certifiable(name)) {
        Some(name) => Err(format!("\"{}\" is no host name or address", name.escape_default())),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_canonical_broker_names_parse() {
        assert_eq!(parse_broker_name(&broker_name(BrokerId(7))), Some(BrokerId(7)));
        for name in
            ["broker-", "broker-+1", "broker-01", "broker-4294967296", "Broker-1", "admin", "broker-1.x"]
        {
            assert_eq!(parse_broker_name(name), None, "{name}");
        }
    }
}
