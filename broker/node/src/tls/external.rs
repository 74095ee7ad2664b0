//! Certificates from an external authority, such as a company's, in files that the operator maintains.

use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quire_base::tls::{read_certificates, read_key};
use quire_protocol::{Timestamp, command, pem};
use rustls::client::verify_server_name;
use rustls::server::ParsedCertificate;
use rustls::sign::CertifiedKey;
use rustls_pki_types::{CertificateDer, ServerName};

use super::certificates::CertificatesError;
use super::expiry::{CertificateRole, Expiry};
use super::issuers::{Issuers, provider};
use super::mapping_rules::MappingRules;
use super::parsed::CertificateInfo;
use super::roots::Bundle;

/// The files of an external certificate authority. They are reloaded when they change.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ExternalTls {
    /// The certificate chain and key to present to clients that connect to one of its names.
    pub identity: Option<(PathBuf, PathBuf)>,
    /// The authorities whose client certificates are accepted, beside the cluster's.
    pub client_authorities: Option<PathBuf>,
    /// The field of such a certificate that names the principal.
    pub principal: PrincipalRule,
    /// Kafka's `ssl.principal.mapping.rules`. Unless they are empty, they replace `principal`.
    pub principal_mapping_rules: String,
}

/// The field of a certificate that names its principal.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PrincipalRule {
    /// The most specific common name of the subject.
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
pub struct External {
    identity: Option<Arc<CertifiedKey>>,
    /// The issuers in the identity's file. New client profiles trust them.
    pub issuers_pem: String,
    /// The roots among them that are not part of the chain. Clients learn them before a certificate of theirs is presented.
    pub next_roots_pem: String,
    pub(super) client_issuers: Option<Issuers>,
    /// Covers the chain that is presented, and the client authorities.
    pub expiries: Vec<Expiry>,
    principal: PrincipalRule,
    mapping_rules: Option<MappingRules>,
}

impl External {
    /// Loads the files. No error quotes one, because any of them may hold a key. Blocking.
    pub fn load(files: &ExternalTls) -> Result<External, CertificatesError> {
        let mut external = External { principal: files.principal, ..External::default() };
        if !files.principal_mapping_rules.is_empty() {
            let invalid =
                |why| unusable_file_error("tls.principal_mapping_rules".as_ref(), &format!("expected {why}"));
            external.mapping_rules = Some(files.principal_mapping_rules.parse().map_err(invalid)?);
        }
        if let Some((certificate, key)) = &files.identity {
            let mut chain = read_file(certificate, read_certificates)?;
            external.issuers_pem = to_pem(&chain[1..]);
            if ParsedCertificate::try_from(&chain[0]).is_err() {
                let why = "its first certificate is damaged, has X.509 version 1, or has a critical extension that Quire does not \
                           evaluate: reissue it with a subjectAltName, and no other critical extensions than its key usages";
                return Err(unusable_file_error(certificate, why));
            }
            let next_roots = Bundle::from_der(&chain).unused_roots();
            chain.retain(|der| !next_roots.contains(der));
            external.next_roots_pem = next_roots.to_pem();
            let leaf = CertificateInfo::from_der(&chain[0]);
            external.expiries.extend(leaf.map(|leaf| Expiry::new(CertificateRole::Broker, &leaf)));
            external.expiries.extend(Expiry::of_authorities(CertificateRole::Issuer, &chain[1..]));

            let certified = CertifiedKey::from_der(chain, read_file(key, read_key)?, &provider());
            let why = format!(
                "it is not the key of the first certificate in {}, or of a kind that TLS cannot use",
                certificate.display()
            );
            external.identity = Some(Arc::new(certified.map_err(|_| unusable_file_error(key, &why))?));
        }
        if let Some(path) = &files.client_authorities {
            let authorities = read_file(path, read_certificates)?;
            external.expiries.extend(Expiry::of_authorities(CertificateRole::ClientAuthority, &authorities));
            let issuers = Issuers::new(&to_pem(&authorities));
            external.client_issuers =
                Some(issuers.map_err(|_| unusable_file_error(path, "a certificate in it is damaged"))?);
        }
        Ok(external)
    }

    /// Returns the reasons why clients would not get the certificate, or would refuse it. `names` are the broker's. Blocking.
    pub fn list_warnings(&self, names: &[String], now: Timestamp) -> Vec<String> {
        let Some((identity, leaf)) = self.identity.as_ref().zip(self.certificate()) else {
            return Vec::new();
        };
        let mut warnings = Vec::new();
        let has_host_name = leaf.hosts.iter().any(|host| host.parse::<IpAddr>().is_err());
        if leaf.hosts.is_empty() {
            warnings.push(
                "no client is shown tls.certificate, because it has no subject alternative name, and a name in its subject does not \
                 count: reissue it with subjectAltName=DNS:HOST"
                    .to_owned(),
            );
        } else if !has_host_name && !has_all_addresses(&leaf.hosts, names) {
            warnings.push(
                "no client is shown tls.certificate, because it has no host name, and lacks one of the broker's IP addresses: reissue it \
                 with all of them in its subjectAltName"
                    .to_owned(),
            );
        }
        if !(leaf.valid_from..=leaf.expires_at).contains(&now) {
            warnings.push(
                "tls.certificate has expired or is not valid yet, so clients refuse it: replace the file"
                    .to_owned(),
            );
        }
        let issuers = self.expiries.iter().filter(|expiry| expiry.role == CertificateRole::Issuer);
        for Expiry { subject, .. } in issuers.filter(|issuer| issuer.expires_at < now) {
            warnings.push(format!("the issuer \"{subject}\" in tls.certificate has expired, so clients refuse it: replace the file"));
        }

        let chain = Bundle::from_der(&identity.cert);
        if identity.cert.len() == 1 {
            warnings.push(
                "tls.certificate lacks its issuer, so new profiles cannot verify it: append the certificates of its issuers to the \
                 file, up to the root"
                    .to_owned(),
            );
        } else if let Some(issuer) = chain.missing_root(&chain)
            && chain.missing_root(&Bundle::of_system()).is_some()
        {
            warnings.push(format!(
                "the chain in tls.certificate lacks its root certificate: it ends before \"{issuer}\". librdkafka and Node.js \
                 cannot verify it without the root: append the root to the file"
            ));
        }
        warnings
    }

    /// Returns a warning if the certificate comes from an authority that the file did not have `before`.
    pub fn check_authority_is_known(&self, before: &External) -> Option<String> {
        let chain = Bundle::from_der(&self.identity.as_ref()?.cert);
        if before.issuers_pem.is_empty() || chain.has_issuer_in(&Bundle::from_pem(&before.issuers_pem)) {
            return None;
        }
        Some(format!(
            "tls.certificate now comes from another authority, so the profiles and the Kafka clients that do not trust that authority \
             can no longer connect. Put the previous certificate back, and follow \"A new authority\" in security.md; or replace each \
             profile, beginning with an administrator's: {}",
            command!("cluster profile --data DIR")
        ))
    }

    /// Returns whether `self` and `other` present the same certificate chain to clients.
    pub fn has_same_chain(&self, other: &External) -> bool {
        self.identity.as_ref().map(|it| &it.cert) == other.identity.as_ref().map(|it| &it.cert)
    }

    pub fn certificate(&self) -> Option<CertificateInfo> {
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
            None => has_all_addresses(
                &self.certificate()?.hosts,
                &CertificateInfo::from_der(own.cert.first()?)?.hosts,
            ),
        };
        is_named.then(|| Arc::clone(identity))
    }

    pub fn principal(&self, certificate: &CertificateInfo) -> Option<String> {
        if let Some(rules) = &self.mapping_rules {
            return rules.apply(&certificate.subject);
        }
        match self.principal {
            PrincipalRule::CommonName => certificate.common_name.clone(),
            PrincipalRule::Dns => certificate.hosts.first().cloned(),
            PrincipalRule::Email => certificate.email.clone(),
            PrincipalRule::Uri => certificate.uri.clone(),
        }
    }
}

/// Whether `named` has an IP address, and each one in `own` except those of loopback.
fn has_all_addresses(named: &[String], own: &[String]) -> bool {
    let [named, own] =
        [named, own].map(|hosts| Vec::from_iter(hosts.iter().filter_map(|host| host.parse::<IpAddr>().ok())));
    !named.is_empty() && own.iter().all(|address| address.is_loopback() || named.contains(address))
}

/// The broker reads the files again to notice a renewal, and a pipe would block that.
fn read_file<T>(path: &Path, read: fn(&Path) -> io::Result<T>) -> Result<T, CertificatesError> {
    if path.exists() && !path.is_file() {
        return Err(unusable_file_error(path, "it is not a regular file"));
    }
    read(path).map_err(|source| CertificatesError::File { path: path.to_owned(), source })
}

fn unusable_file_error(path: &Path, why: &str) -> CertificatesError {
    CertificatesError::File { path: path.to_owned(), source: io::Error::new(io::ErrorKind::InvalidData, why) }
}

fn to_pem(certificates: &[CertificateDer<'_>]) -> String {
    certificates.iter().map(|der| pem::encode("CERTIFICATE", der)).collect()
}
