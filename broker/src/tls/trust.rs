//! Whose certificates a broker accepts. That changes while it runs: authorities are rotated, and external ones are replaced.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::{CryptoProvider, verify_tls12_signature, verify_tls13_signature};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};
use rustls_pki_types::{CertificateDer, UnixTime};

use super::authority::RENEWAL_GRACE;
use super::external::External;
use super::issuers::{Issuers, TlsError};
use super::parsed::Parsed;
use super::signer::Authorities;

/// The trusted authorities.
#[derive(Debug)]
pub(crate) struct Trust {
    pub(super) of_brokers: ArcSwap<Issuers>,
    of_clients: ArcSwap<Issuers>,
    pub(crate) external: ArcSwap<External>,
}

/// A client whose certificate a trusted authority has signed. The certificate may be revoked.
#[derive(Debug)]
pub(crate) struct Holder {
    pub(crate) principal: Option<String>,
    /// One of the cluster's may have expired, for at most [`RENEWAL_GRACE`].
    pub(crate) certificate: Parsed,
    pub(crate) is_external: bool,
}

impl Trust {
    pub(crate) fn new(authority_pem: &str) -> Result<Trust, TlsError> {
        let issuers = Arc::new(Issuers::new(authority_pem)?);
        Ok(Trust {
            of_brokers: Arc::clone(&issuers).into(),
            of_clients: issuers.into(),
            external: ArcSwap::default(),
        })
    }

    /// Holds for handshakes from now on.
    pub(crate) fn replace(&self, authorities: &Authorities) -> Result<(), TlsError> {
        self.of_brokers.store(Arc::new(Issuers::new(&authorities.broker_issuers_pem)?));
        self.of_clients.store(Arc::new(Issuers::new(&authorities.client_issuers_pem)?));
        Ok(())
    }

    /// Verifies a client's chain. Only a handshake proves that the client has the key.
    pub(crate) fn identify(
        &self,
        leaf: &CertificateDer<'_>,
        rest: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<Holder, Error> {
        let certificate = Parsed::from_der(leaf).ok_or(CertificateError::BadEncoding)?;
        let end = Duration::from_millis(certificate.expires_at.0.max(0) as u64);
        let is_renewable = now.as_secs() <= (end + RENEWAL_GRACE).as_secs();
        let at = if is_renewable { now.min(UnixTime::since_unix_epoch(end)) } else { now };
        let Err(refused) = self.of_clients.load().verifier.verify_client_cert(leaf, &[], at) else {
            return Ok(Holder {
                principal: certificate.common_name.clone(),
                certificate,
                is_external: false,
            });
        };
        let external = self.external.load();
        external.client_issuers.as_ref().ok_or(refused)?.verifier.verify_client_cert(leaf, rest, now)?;
        Ok(Holder { principal: external.principal(&certificate), certificate, is_external: true })
    }
}

/// Checks a certificate, the rest of its chain, and the time.
type Check = dyn Fn(&CertificateDer<'_>, &[CertificateDer<'_>], UnixTime) -> Result<(), Error> + Send + Sync;

/// Verifies the side that connects, by a check that can look up what is trusted now.
pub(super) struct Verifier {
    pub(super) provider: Arc<CryptoProvider>,
    pub(super) is_mandatory: bool,
    pub(super) check: Box<Check>,
}

impl ClientCertVerifier for Verifier {
    fn client_auth_mandatory(&self) -> bool {
        self.is_mandatory
    }

    /// None, so that clients send the certificate that they have.
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        rest: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        (self.check)(leaf, rest, now).map(|()| ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, cert, dss, &self.provider.signature_verification_algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, cert, dss, &self.provider.signature_verification_algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}

impl fmt::Debug for Verifier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Verifier").finish_non_exhaustive()
    }
}
