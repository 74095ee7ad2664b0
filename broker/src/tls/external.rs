//! Certificates from an external authority, such as a company's, in files that the operator maintains.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use rustls::client::verify_server_name;
use rustls::server::ParsedCertificate;
use rustls::sign::CertifiedKey;
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer, ServerName};

use super::certificates::CertificatesError;
use super::issuers::{Issuers, provider};
use super::parsed::CertificateInfo;
use super::roots::Bundle;

const CERTIFICATE_END: &str = "-----END CERTIFICATE-----\n";
const FILE_BYTES_MAX: u64 = 1 << 20;

/// The files of an external certificate authority. They are reloaded when they change.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct ExternalTls {
    /// The certificate chain and key to present to clients that connect to one of its names.
    pub identity: Option<(PathBuf, PathBuf)>,
    /// The authorities whose client certificates are accepted, beside the cluster's.
    pub client_authorities: Option<PathBuf>,
    /// The field of such a certificate that names the principal.
    pub principal: PrincipalRule,
}

/// The field of a certificate that names its principal.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum PrincipalRule {
    /// The common name of the subject.
    #[default]
    CommonName,
    /// The first host among the subject alternative names.
    Dns,
    /// The first email address among the subject alternative names.
    Email,
    /// The first URI among them, such as a SPIFFE id.
    Uri,
}

/// The loaded contents of the [`ExternalTls`] files.
#[derive(Debug, Default)]
pub(crate) struct External {
    identity: Option<Arc<CertifiedKey>>,
    /// The issuers in the identity's chain. New client profiles trust them.
    pub(crate) issuers_pem: String,
    pub(super) client_issuers: Option<Issuers>,
    principal: PrincipalRule,
}

impl External {
    /// Loads the files. No error quotes one, because any of them may hold a key. Blocking.
    pub(crate) fn load(files: &ExternalTls) -> Result<External, CertificatesError> {
        let mut external = External { principal: files.principal, ..External::default() };
        if let Some((certificate, key)) = &files.identity {
            let blocks = read_certificates(certificate)?;
            let chain: Result<_, _> =
                blocks.iter().map(|pem| CertificateDer::from_pem_slice(pem.as_bytes())).collect();
            let chain =
                chain.map_err(|_| unusable_file_error(certificate, "a certificate in it is damaged"))?;
            let certified = CertifiedKey::from_der(chain, read_key(key)?, &provider());
            let why = format!(
                "it is not the key of the first certificate in {}, or of a kind that TLS cannot use",
                certificate.display()
            );
            external.identity = Some(Arc::new(certified.map_err(|_| unusable_file_error(key, &why))?));
            external.issuers_pem = blocks[1..].concat();
        }
        if let Some(path) = &files.client_authorities {
            let issuers = Issuers::new(&read_certificates(path)?.concat());
            external.client_issuers =
                Some(issuers.map_err(|_| unusable_file_error(path, "a certificate in it is damaged"))?);
        }
        Ok(external)
    }

    /// Warns if clients cannot verify the chain with the certificates of a new profile. Blocking.
    pub(crate) fn warn_of_incomplete_chain(&self) {
        let Some(identity) = &self.identity else { return };
        let chain = Bundle::from_der(&identity.cert);
        if self.issuers_pem.is_empty() {
            tracing::warn!(
                "tls.certificate lacks its issuer, so new profiles cannot verify it: append the certificates of its issuers to the \
                 file, up to the root"
            );
        } else if let Some(issuer) = chain.missing_root(&chain)
            && chain.missing_root(&Bundle::of_system()).is_some()
        {
            tracing::warn!(
                "the chain in tls.certificate lacks its root certificate: it ends before \"{issuer}\". librdkafka and Node.js \
                 cannot verify it without the root: append the root to the file"
            );
        }
    }

    /// Returns whether `self` and `other` present the same certificate chain to clients.
    pub(crate) fn has_same_chain(&self, other: &External) -> bool {
        self.identity.as_ref().map(|it| &it.cert) == other.identity.as_ref().map(|it| &it.cert)
    }

    pub(crate) fn certificate(&self) -> Option<CertificateInfo> {
        CertificateInfo::from_der(self.identity.as_ref()?.cert.first()?)
    }

    /// Returns the external identity if it covers this server name. Clients that connect to an IP address
    /// send no name; they get it if it has every non-loopback address of `own`, the cluster's certificate.
    pub(super) fn identity_for(&self, name: Option<&str>, own: &CertifiedKey) -> Option<Arc<CertifiedKey>> {
        let identity = self.identity.as_ref()?;
        let is_named = match name {
            Some(name) => {
                let certificate = ParsedCertificate::try_from(identity.cert.first()?).ok()?;
                verify_server_name(&certificate, &ServerName::try_from(name).ok()?).is_ok()
            }
            None => {
                let addresses = |parsed: CertificateInfo| -> Vec<IpAddr> {
                    parsed.hosts.iter().filter_map(|host| host.parse().ok()).collect()
                };
                let (named, own) = (
                    addresses(self.certificate()?),
                    addresses(CertificateInfo::from_der(own.cert.first()?)?),
                );
                !named.is_empty()
                    && own.iter().all(|address| address.is_loopback() || named.contains(address))
            }
        };
        is_named.then(|| Arc::clone(identity))
    }

    pub(super) fn principal(&self, certificate: &CertificateInfo) -> Option<String> {
        match self.principal {
            PrincipalRule::CommonName => certificate.common_name.clone(),
            PrincipalRule::Dns => certificate.hosts.first().cloned(),
            PrincipalRule::Email => certificate.email.clone(),
            PrincipalRule::Uri => certificate.uri.clone(),
        }
    }
}

/// Reads at least one certificate, each as PEM. Skips a key in the same file.
fn read_certificates(path: &Path) -> Result<Vec<String>, CertificatesError> {
    let text = read(path)?;
    let blocks = text.split_inclusive(CERTIFICATE_END).filter(|block| block.ends_with(CERTIFICATE_END));
    let blocks: Vec<_> = blocks
        .filter_map(|block| Some(block[block.rfind("-----BEGIN CERTIFICATE-----\n")?..].to_owned()))
        .collect();
    if blocks.is_empty() {
        return Err(unusable_file_error(
            path,
            "it holds no certificate as PEM, with BEGIN and END on lines of their own",
        ));
    }
    Ok(blocks)
}

fn read_key(path: &Path) -> Result<PrivateKeyDer<'static>, CertificatesError> {
    let text = read(path)?;
    if text.contains("BEGIN ENCRYPTED") || text.contains("4,ENCRYPTED") {
        return Err(unusable_file_error(
            path,
            "the key is protected by a passphrase; remove it with: openssl pkey -in FILE -out NEW",
        ));
    }
    PrivateKeyDer::from_pem_slice(text.as_bytes()).map_err(|_| {
        unusable_file_error(path, "it holds no private key as PEM, with BEGIN and END on lines of their own")
    })
}

/// Reads a text file, and strips byte-order mark, indentation and carriage returns.
fn read(path: &Path) -> Result<String, CertificatesError> {
    let failed = |source| CertificatesError::File { path: path.to_owned(), source };
    let about = fs::metadata(path).map_err(failed)?;
    if !about.is_file() || about.len() > FILE_BYTES_MAX {
        return Err(unusable_file_error(path, "it is not a file of at most 1 MiB"));
    }
    let text = String::from_utf8(fs::read(path).map_err(failed)?);
    let text =
        text.map_err(|_| unusable_file_error(path, "it is not PEM text; openssl converts DER and PKCS #12"))?;
    Ok(text.trim_start_matches('\u{feff}').lines().flat_map(|line| [line.trim(), "\n"]).collect())
}

fn unusable_file_error(path: &Path, why: &str) -> CertificatesError {
    CertificatesError::File { path: path.to_owned(), source: io::Error::new(io::ErrorKind::InvalidData, why) }
}
