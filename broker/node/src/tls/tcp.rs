//! TLS over TCP, for Kafka clients. Only here is TLS 1.2 allowed, because older Java and .NET lack TLS 1.3.

use std::sync::Arc;

use quire_base::tls::provider;
use rustls::{ClientConfig, ServerConfig};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};

use super::clients::{BrokerCertificate, CertificateResolver, build_verifier};
use super::issuers::{Issuers, TlsError};
use super::refusals::RefusalSlot;
use super::trust::Trust;

/// Returns the server configuration of one connection. With `refusal` the client needs a certificate, whose refusal is explained there.
pub fn server_config(
    trust: &Arc<Trust>,
    certificate: &Arc<BrokerCertificate>,
    refusal: Option<RefusalSlot>,
) -> Arc<ServerConfig> {
    let builder = ServerConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .expect("there are suites for both versions");
    let builder = match refusal {
        Some(_) => {
            // Java chooses among the keys of its keystore by these names.
            let names = trust.client_authority_names();
            builder.with_client_cert_verifier(build_verifier(Arc::clone(trust), true, refusal, names))
        }
        None => builder.with_no_client_auth(),
    };
    let mut config = builder.with_cert_resolver(Arc::new(CertificateResolver {
        trust: Arc::clone(trust),
        certificate: Arc::clone(certificate),
    }));
    // Use the fastest suite, whatever the client prefers.
    config.ignore_client_order = true;
    // A resumed session would outlive its client's certificate.
    config.send_tls13_tickets = 0;
    config.session_storage = Arc::new(rustls::server::NoServerSessionStorage {});
    Arc::new(config)
}

/// Returns a client configuration, with an optional certificate and key. All arguments are PEM.
pub(crate) fn client_config(
    authority: &str,
    identity: Option<(&str, &str)>,
) -> Result<Arc<ClientConfig>, TlsError> {
    let builder = ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()?
        .with_root_certificates(Issuers::new(authority)?.roots);
    let Some((certificate, key)) = identity else { return Ok(Arc::new(builder.with_no_client_auth())) };
    let chain = CertificateDer::pem_slice_iter(certificate.as_bytes()).collect::<Result<_, _>>()?;
    Ok(Arc::new(builder.with_client_auth_cert(chain, PrivateKeyDer::from_pem_slice(key.as_bytes())?)?))
}
