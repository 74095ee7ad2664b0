//! The cluster's certificate authority and the certificates it signs, stored as PEM files in one directory.
//!
//! The first broker creates them. The authority lasts ten years; a certificate lasts one, renewed halfway.
//! One that does not match its key, names or authority is reissued, which repairs a crash between two writes.

use std::io;
use std::path::PathBuf;

use quire_base::hex::hex;
use quire_base::random::random;
use quire_engine::controller::image::logins::Series;

use super::authority::{self, Authority, Subject};
use super::folder::{FileKind, Folder};
use crate::net::reset::ResetKey;

/// The principal of the administrator certificate that is created with the authority.
pub const ADMINISTRATOR: &str = "admin";

/// A certificate and its key, as PEM.
#[derive(Debug, Clone)]
pub struct Identity {
    pub certificate_pem: String,
    pub key_pem: String,
}

/// The certificates could not be read or created.
#[derive(Debug, thiserror::Error)]
pub enum CertificatesError {
    /// A file could not be read or written.
    #[error("cannot use {}: {source}", path.display())]
    File {
        /// The file.
        path: PathBuf,
        /// The I/O error that caused the failure.
        source: io::Error,
    },
    /// The authority's files are there, but cannot be used.
    #[error("the authority {} {what}; restore it, or remove the folder to make a new authority, \
        which every client then needs", path.display())]
    Authority {
        /// The path of the certificate authority's certificate.
        path: PathBuf,
        /// The defect of the certificate authority's files.
        what: String,
    },
    /// A required file is missing.
    #[error(
        "{} is missing; restore it from a backup. A broker whose cluster has others can also join again with a new data directory; \
         the only broker of a cluster makes new certificates if the whole folder is removed, which every client then needs", path.display()
    )]
    Missing {
        /// The file.
        path: PathBuf,
    },
    /// A certificate could not be created.
    #[error("cannot make a certificate: {0}")]
    Make(#[from] rcgen::Error),
}

/// Reads the certificate authority, or creates it if there is none.
pub(super) fn ensure_authority(folder: &mut Folder<'_>) -> Result<Authority, CertificatesError> {
    match folder.read("authority.pem")? {
        Some(pem) => load_authority(folder, pem),
        None => create_authority(folder),
    }
}

pub fn admin_subject() -> Subject {
    Subject::client(ADMINISTRATOR, Series::default())
}

/// Reads the key for QUIC stateless resets, or generates one if it is unreadable. A new key only makes
/// clients notice later that the broker was killed.
pub(super) fn ensure_reset_key(folder: &mut Folder<'_>) -> Result<ResetKey, CertificatesError> {
    let parsed = folder.read("reset.key")?.and_then(|text| blake3::Hash::from_hex(text.trim()).ok());
    if let Some(key) = parsed {
        return Ok(ResetKey(key.into()));
    }
    let key = random::<{ ResetKey::LEN }>();
    folder.replace("reset.key", format!("{}\n", hex(&key)), FileKind::Key);
    Ok(ResetKey(key))
}

/// Creates a certificate authority, replacing any existing one.
pub(super) fn create_authority(folder: &mut Folder<'_>) -> Result<Authority, CertificatesError> {
    let authority = Authority::create()?;
    folder.replace("authority.key", authority.key_pem(), FileKind::Key);
    folder.replace("authority.pem", &*authority.pem, FileKind::Certificate);
    let file = folder.path("authority.pem");
    tracing::info!(authority = authority.name, file = %file.display(), "made a certificate authority");
    Ok(authority)
}

fn load_authority(folder: &Folder<'_>, pem: String) -> Result<Authority, CertificatesError> {
    let unusable = |what: &str| CertificatesError::Authority {
        path: folder.path("authority.pem"),
        what: what.to_owned(),
    };
    let key = folder.read("authority.key")?.ok_or_else(|| unusable("has no key beside it"))?;
    Authority::from_pem(pem, &key).map_err(|error| unusable(error.0))
}

/// Creates the certificate `file` and its key, unless valid ones exist.
pub(super) fn ensure_leaf(
    authority: &Authority,
    folder: &mut Folder<'_>,
    file: &str,
    subject: &Subject,
) -> Result<(), CertificatesError> {
    let certificate = format!("{file}.pem");
    let key = format!("{file}.key");
    if let (Some(certificate_pem), Some(key_pem)) = (folder.read(&certificate)?, folder.read(&key)?) {
        match subject.reissue_reason(&certificate_pem, &key_pem, &authority.name) {
            None => return Ok(()),
            Some(why) => tracing::info!(certificate, why, "making a new certificate"),
        }
    }
    let new_key = authority::new_key()?;
    let certificate_pem = authority.sign(subject, &new_key)?;
    folder.replace(key, new_key.serialize_pem(), FileKind::Key);
    folder.replace(certificate, certificate_pem, FileKind::Certificate);
    Ok(())
}
