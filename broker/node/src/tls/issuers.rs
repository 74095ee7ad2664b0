//! A set of trusted certificate authorities.
//!
//! The crypto provider is passed explicitly: an embedded broker must not use or set the process's default.

use std::sync::Arc;

use quinn::crypto::rustls::NoInitialCipherSuite;
use rustls::RootCertStore;
use rustls::crypto::CryptoProvider;
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{VerifierBuilderError, WebPkiClientVerifier};
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;

/// TLS could not be set up from the certificates.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// A file is not PEM.
    #[error("a certificate file is damaged: {0}")]
    Pem(#[from] rustls_pki_types::pem::Error),
    /// A certificate or key is not acceptable.
    #[error("a certificate cannot be used: {0}")]
    Certificate(#[from] rustls::Error),
    /// The authority cannot verify clients.
    #[error("the authority cannot be used to verify clients: {0}")]
    Verifier(#[from] VerifierBuilderError),
    /// The provider lacks QUIC's initial cipher suite.
    #[error("TLS lacks the cipher that QUIC starts with: {0}")]
    Quic(#[from] NoInitialCipherSuite),
}

#[derive(Debug)]
pub struct Issuers {
    pub roots: Arc<RootCertStore>,
    pub verifier: Arc<dyn ClientCertVerifier>,
}

impl Issuers {
    pub fn new(pem: &str) -> Result<Issuers, TlsError> {
        let mut roots = RootCertStore::empty();
        for certificate in CertificateDer::pem_slice_iter(pem.as_bytes()) {
            roots.add(certificate?)?;
        }
        let roots = Arc::new(roots);
        let verifier = WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), provider()).build()?;
        Ok(Issuers { roots, verifier })
    }
}

/// Returns the crypto provider, with the fastest cipher suite first: AES-128-GCM.
pub fn provider() -> Arc<CryptoProvider> {
    Arc::new(quire_transport::provider())
}
