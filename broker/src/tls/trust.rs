//! A broker's trusted CAs. They change at runtime, when the cluster's is rotated or an external one replaced.

use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use rustls::{CertificateError, Error};
use rustls_pki_types::{CertificateDer, UnixTime};

use super::authority::RENEWAL_GRACE;
use super::external::External;
use super::issuers::{Issuers, TlsError};
use super::parsed::CertificateInfo;
use super::signer::Authorities;

/// The trusted authorities for brokers and for clients.
#[derive(Debug)]
pub(crate) struct Trust {
    pub(super) of_brokers: ArcSwap<Issuers>,
    of_clients: ArcSwap<Issuers>,
    pub(crate) external: ArcSwap<External>,
}

/// A client whose certificate a trusted authority has signed. The certificate may be revoked.
#[derive(Debug)]
pub(crate) struct VerifiedClient {
    pub(crate) principal: Option<String>,
    /// A certificate from the cluster's authority may have expired, by at most [`RENEWAL_GRACE`].
    pub(crate) certificate: CertificateInfo,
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

    /// Replaces the cluster's authorities for new handshakes.
    pub(crate) fn replace(&self, authorities: &Authorities) -> Result<(), TlsError> {
        self.of_brokers.store(Arc::new(Issuers::new(&authorities.broker_issuers_pem)?));
        self.of_clients.store(Arc::new(Issuers::new(&authorities.client_issuers_pem)?));
        Ok(())
    }

    /// Verifies a client's chain. Only a handshake proves that the client has the key.
    pub(crate) fn verify_client(
        &self,
        leaf: &CertificateDer<'_>,
        rest: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<VerifiedClient, Error> {
        let certificate = CertificateInfo::from_der(leaf).ok_or(CertificateError::BadEncoding)?;
        let end = Duration::from_millis(certificate.expires_at.0.max(0) as u64);
        let is_renewable = now.as_secs() <= (end + RENEWAL_GRACE).as_secs();
        let at = if is_renewable { now.min(UnixTime::since_unix_epoch(end)) } else { now };
        let Err(refused) = self.of_clients.load().verifier.verify_client_cert(leaf, &[], at) else {
            let principal = certificate.common_name.clone();
            return Ok(VerifiedClient { principal, certificate, is_external: false });
        };
        let external = self.external.load();
        external.client_issuers.as_ref().ok_or(refused)?.verifier.verify_client_cert(leaf, rest, now)?;
        Ok(VerifiedClient { principal: external.principal(&certificate), certificate, is_external: true })
    }
}
