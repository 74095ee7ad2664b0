//! The authority of a cluster and the certificates it signs, kept as PEM files in one folder.
//!
//! The founder makes them. The authority lasts ten years, a certificate one year; it is renewed at half of that. A certificate that does
//! not fit its key, its names or its authority is made again, so that a crash between two writes heals at the next start.

use std::io;
use std::path::PathBuf;

use quire_engine::controller::logins::Series;

use super::authority::{self, Authority, Subject};
use super::folder::{Folder, Secrecy};
use crate::hex::hex;
use crate::net::reset::ResetKey;
use crate::random::random;

/// The principal of the certificate that is made with the authority; an administrator.
pub(crate) const ADMINISTRATOR: &str = "admin";

/// A certificate and its key, as PEM.
#[derive(Debug, Clone)]
pub(crate) struct Identity {
    pub(crate) certificate_pem: String,
    pub(crate) key_pem: String,
}

/// The certificates could not be read or made.
#[derive(Debug, thiserror::Error)]
pub enum CertificatesError {
    /// A file could not be read or written.
    #[error("cannot use {}: {source}", path.display())]
    File {
        /// Which.
        path: PathBuf,
        /// Why.
        source: io::Error,
    },
    /// The authority's files are there, but cannot be used.
    #[error("the authority {} {what}; restore it, or remove the folder to make a new authority, which every client then needs", path.display())]
    Authority {
        /// Its certificate.
        path: PathBuf,
        /// What is wrong with it.
        what: String,
    },
    /// A file that a cluster's broker needs is gone.
    #[error(
        "{} is missing; restore it from a backup. A broker whose cluster has others can also join again with a new data directory; the only \
         broker of a cluster makes new certificates if the whole folder is removed, which every client then needs", path.display()
    )]
    Missing {
        /// Which.
        path: PathBuf,
    },
    /// A certificate could not be made.
    #[error("cannot make a certificate: {0}")]
    Make(#[from] rcgen::Error),
}

/// The authority in the folder; made if there is none.
pub(super) fn ensure_authority(folder: &mut Folder<'_>) -> Result<Authority, CertificatesError> {
    match folder.read("authority.pem")? {
        Some(pem) => open(folder, pem),
        None => create_authority(folder),
    }
}

/// Who the first client is.
pub(crate) fn administrator() -> Subject {
    Subject::client(ADMINISTRATOR, Series::default())
}

/// Reads the key that reset tokens are made with; draws one if there is none that can be read. Clients then notice later
/// that the broker was killed, and that is all.
pub(super) fn reset_key(folder: &mut Folder<'_>) -> Result<ResetKey, CertificatesError> {
    let parsed = folder.read("reset.key")?.and_then(|text| blake3::Hash::from_hex(text.trim()).ok());
    if let Some(key) = parsed {
        return Ok(ResetKey(key.into()));
    }
    let key = random::<{ ResetKey::LEN }>();
    folder.replace("reset.key", format!("{}\n", hex(&key)), Secrecy::Key);
    Ok(ResetKey(key))
}

/// Makes an authority in place of the one that is there, if any is.
pub(super) fn create_authority(folder: &mut Folder<'_>) -> Result<Authority, CertificatesError> {
    let authority = Authority::create()?;
    folder.replace("authority.key", authority.key_pem(), Secrecy::Key);
    folder.replace("authority.pem", &*authority.pem, Secrecy::Certificate);
    let file = folder.path("authority.pem");
    tracing::info!(authority = authority.name, file = %file.display(), "made a certificate authority");
    Ok(authority)
}

fn open(folder: &Folder<'_>, pem: String) -> Result<Authority, CertificatesError> {
    let unusable = |what: &str| CertificatesError::Authority {
        path: folder.path("authority.pem"),
        what: what.to_owned(),
    };
    let key = folder.read("authority.key")?.ok_or_else(|| unusable("has no key beside it"))?;
    Authority::from_pem(pem, &key).map_err(|error| unusable(error.0))
}

/// Makes the certificate `file` and its key, unless they are there and fit.
pub(super) fn ensure_leaf(
    authority: &Authority,
    folder: &mut Folder<'_>,
    file: &str,
    subject: &Subject,
) -> Result<(), CertificatesError> {
    let (certificate, key) = (format!("{file}.pem"), format!("{file}.key"));
    if let (Some(certificate_pem), Some(key_pem)) = (folder.read(&certificate)?, folder.read(&key)?) {
        match subject.refuse(&certificate_pem, &key_pem, &authority.name) {
            None => return Ok(()),
            Some(why) => tracing::info!(certificate, why, "making a new certificate"),
        }
    }
    let new_key = authority::new_key()?;
    let certificate_pem = authority.sign(subject, &new_key)?;
    folder.replace(key, new_key.serialize_pem(), Secrecy::Key);
    folder.replace(certificate, certificate_pem, Secrecy::Certificate);
    Ok(())
}
