//! A broker's trusted CAs. They change at runtime, when the cluster's is rotated or an external one replaced.

use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use rustls::{CertificateError, DistinguishedName, Error};
use rustls_pki_types::{CertificateDer, UnixTime};

use super::authority::RENEWAL_GRACE;
use super::external::External;
use super::issuers::{Issuers, TlsError};
use super::parsed::CertificateInfo;
use super::signer::Authorities;

/// Java refuses a handshake message of more than 32 KiB.
const AUTHORITY_NAMES_BYTES_MAX: usize = 30_000;

/// The trusted authorities for brokers and for clients.
#[derive(Debug)]
pub struct Trust {
    pub of_brokers: ArcSwap<Issuers>,
    of_clients: ArcSwap<Issuers>,
    pub external: ArcSwap<External>,
}

/// A client whose certificate a trusted authority has signed. The certificate may be revoked.
#[derive(Debug)]
pub struct VerifiedClient {
    pub principal: Option<String>,
    /// A certificate from the cluster's authority may have expired, by at most [`RENEWAL_GRACE`].
    pub certificate: CertificateInfo,
    pub is_external: bool,
}

impl Trust {
    pub fn new(authority_pem: &str) -> Result<Trust, TlsError> {
        let issuers = Arc::new(Issuers::new(authority_pem)?);
        Ok(Trust {
            of_brokers: Arc::clone(&issuers).into(),
            of_clients: issuers.into(),
            external: ArcSwap::default(),
        })
    }

    /// Replaces the cluster's authorities for new handshakes.
    pub fn replace(&self, authorities: &Authorities) -> Result<(), TlsError> {
        self.of_brokers.store(Arc::new(Issuers::new(&authorities.broker_issuers_pem)?));
        self.of_clients.store(Arc::new(Issuers::new(&authorities.client_issuers_pem)?));
        Ok(())
    }

    /// Returns the names of all authorities whose client certificates are accepted, the cluster's included.
    ///
    /// Returns no names if they do not fit in a handshake, because clients withhold a certificate whose authority is missing from a list.
    pub(super) fn client_authority_names(&self) -> Vec<DistinguishedName> {
        let mut names = self.of_clients.load().roots.subjects();
        names.extend(self.external.load().client_issuers.iter().flat_map(|issuers| issuers.roots.subjects()));
        let bytes: usize = names.iter().map(|name| size_of::<u16>() + name.as_ref().len()).sum();
        if bytes > AUTHORITY_NAMES_BYTES_MAX { Vec::new() } else { names }
    }

    /// Verifies a client's chain. Only a handshake proves that the client has the key.
    pub fn verify_client(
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

#[cfg(test)]
mod tests {
    use super::super::authority::Authority;
    use super::*;

    #[test]
    fn the_cluster_authority_is_named_beside_the_external_ones_unless_the_list_is_too_long() {
        let [own, company] = [(); 2].map(|()| Authority::create().expect("made").pem);
        let trust = Trust::new(&own).expect("usable");
        let count_names = |copies| {
            let mut external = External::default();
            external.client_issuers = Issuers::new(&company.repeat(copies)).ok();
            trust.external.store(Arc::new(external));
            trust.client_authority_names().len()
        };
        assert_eq!([0, 1, 2000].map(count_names), [1, 2, 0]);
    }
}
