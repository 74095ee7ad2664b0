//! Signs certificates with the authorities whose keys the metadata stores encrypted.

use std::fmt;
use std::sync::{Arc, Mutex};

use quire_engine::controller::Image;
use quire_protocol::Timestamp;
use quire_protocol::sync::lock;

use super::authority::{Authority, PublicKey, Subject};
use super::parsed::CertificateInfo;
use super::seal::{self, SealKey, UnsealError};

/// The authorities that sign broker and client certificates. They differ only during a rotation.
#[derive(Debug, Clone)]
pub struct Authorities {
    pub of_brokers: SealedAuthority,
    pub of_clients: SealedAuthority,
    /// The trusted issuers of broker certificates, `of_brokers` first.
    pub broker_issuers_pem: String,
    pub(crate) client_issuers_pem: String,
}

/// An authority from the metadata, with its key still encrypted.
#[derive(Debug, Clone)]
pub struct SealedAuthority {
    bytes: Arc<[u8]>,
    pem: String,
    pub name: String,
    pub expires_at: Timestamp,
}

/// Why a certificate could not be signed.
#[derive(Debug, thiserror::Error)]
pub enum SignError {
    #[error("the cluster has no authority yet")]
    NoAuthority,
    #[error(transparent)]
    Unseal(#[from] UnsealError),
    #[error("cannot make a certificate: {0}")]
    Make(#[from] rcgen::Error),
}

/// Decrypts authorities and signs with them. Its methods block.
pub struct Signer {
    cluster_id: String,
    seal_key: Option<SealKey>,
    /// Caches the last authority, because decrypting with a passphrase is slow on purpose.
    unsealed: Mutex<Option<Arc<Authority>>>,
}

impl Authorities {
    pub fn of(image: &Image) -> Result<Authorities, SignError> {
        let current = SealedAuthority::read(image.authority().ok_or(SignError::NoAuthority)?)?;
        let mut authorities = Authorities {
            broker_issuers_pem: current.pem.clone(),
            client_issuers_pem: current.pem.clone(),
            of_clients: current.clone(),
            of_brokers: current,
        };
        if let Some(rotation) = image.logins().rotation() {
            let other = SealedAuthority::read(&rotation.other)?;
            authorities.broker_issuers_pem.push_str(&other.pem);
            if !rotation.is_switched {
                authorities.client_issuers_pem.push_str(&other.pem);
                authorities.of_clients = other;
            }
        }
        Ok(authorities)
    }
}

impl SealedAuthority {
    fn read(bytes: &Arc<[u8]>) -> Result<SealedAuthority, UnsealError> {
        let pem = seal::certificate(bytes).ok_or(UnsealError::Damaged("it is cut short"))?;
        let parsed = CertificateInfo::from_pem(pem).ok_or(UnsealError::Damaged("it has no certificate"))?;
        let name = parsed.common_name.unwrap_or_default();
        let expires_at = parsed.expires_at;
        Ok(SealedAuthority { bytes: Arc::clone(bytes), pem: pem.to_owned(), name, expires_at })
    }
}

impl Signer {
    pub fn new(cluster_id: String, seal_key: Option<SealKey>) -> Signer {
        Signer { cluster_id, seal_key, unsealed: Mutex::new(None) }
    }

    /// Signs a certificate for `key`, and returns it as PEM.
    pub fn sign(
        &self,
        by: &SealedAuthority,
        subject: &Subject,
        key: &PublicKey,
    ) -> Result<String, SignError> {
        Ok(self.unseal(by)?.sign(subject, key)?)
    }

    /// Creates a new authority, encrypted with the same key as `current`.
    pub fn create_next_authority(&self, current: &SealedAuthority) -> Result<Arc<[u8]>, SignError> {
        // Check the key first: with a mistyped passphrase, no other broker could decrypt the result.
        self.unseal(current)?;
        let key = self.seal_key.as_ref().ok_or(UnsealError::NeedsKey)?;
        Ok(seal::seal(&Authority::create()?, key, &self.cluster_id).into())
    }

    fn unseal(&self, sealed: &SealedAuthority) -> Result<Arc<Authority>, UnsealError> {
        let mut last = lock(&self.unsealed);
        if let Some(authority) = last.as_ref().filter(|last| last.pem == sealed.pem) {
            return Ok(Arc::clone(authority));
        }
        let authority = seal::unseal(&sealed.bytes, self.seal_key.as_ref(), &self.cluster_id)?;
        Ok(Arc::clone(last.insert(Arc::new(authority))))
    }
}

impl fmt::Debug for Signer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Signer").finish_non_exhaustive()
    }
}
