//! Explains why a client's certificate was refused.
//!
//! A failed handshake yields only an error code, and no certificate. So each connection has a verifier of its own, which leaves the
//! certificate's names and the cause in a [`RefusalSlot`].

use std::fmt;
use std::sync::{Arc, OnceLock};

use rustls::{CertificateError, Error};
use rustls_pki_types::CertificateDer;
use x509_parser::oid_registry as oids;
use x509_parser::prelude::{FromDer, X509Certificate, X509Version};
use x509_parser::public_key::PublicKey;

use super::subjects::format_subject;

const NAME_CHARS_MAX: usize = 256;
const RSA_BITS_MIN: usize = 2048;

/// The cause for a client that presents no certificate on a listener that needs one.
pub const NO_CERTIFICATE: &str = "the client sent no certificate: give it one with its private key. A client also withholds a \
    certificate whose key is not RSA, ECDSA or Ed25519; reissue that with such a key";

/// The refusal of one connection's certificate, once there is one.
pub type RefusalSlot = Arc<OnceLock<RefusedCertificate>>;

/// A certificate that a handshake has refused. No authority vouches for its names.
#[derive(Debug)]
pub struct RefusedCertificate {
    pub subject: String,
    pub issuer: String,
    /// The cause, and how to reissue the certificate.
    pub why: &'static str,
    /// The library's error, if `why` has no more specific cause.
    error: Option<String>,
}

impl RefusedCertificate {
    pub fn new(
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        error: &Error,
    ) -> RefusedCertificate {
        let Ok((_, parsed)) = X509Certificate::from_der(leaf) else {
            let why = "it is not a valid X.509 certificate: reissue it";
            return RefusedCertificate { subject: String::new(), issuer: String::new(), why, error: None };
        };
        let issuers = intermediates.iter().filter_map(|der| X509Certificate::from_der(der).ok());
        // A root is trusted as it is, whatever its version and its signature.
        let mut issuers =
            issuers.map(|(_, issuer)| issuer).filter(|issuer| issuer.subject() != issuer.issuer());

        let why = cause_in_error(error)
            .or_else(|| defect_of_leaf(&parsed))
            .or_else(|| issuers.find_map(|it| defect_of_issuer(&it)));
        let why = why.or_else(|| cause_in_chain(error));
        let shown = |name| format_subject(name).chars().take(NAME_CHARS_MAX).collect();
        RefusedCertificate {
            subject: shown(parsed.subject()),
            issuer: shown(parsed.issuer()),
            why: why.unwrap_or("its chain breaks a rule of X.509: check it with 'openssl verify -x509_strict -purpose sslclient'"),
            error: why.is_none().then(|| error.to_string()),
        }
    }
}

impl fmt::Display for RefusedCertificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [subject, issuer] = [&self.subject, &self.issuer].map(|name| name.replace(char::is_control, "?"));
        write!(f, "the certificate of {subject}, issued by {issuer}, is refused: {}", self.why)?;
        self.error.as_ref().map_or(Ok(()), |error| write!(f, " ({error})"))
    }
}

/// The causes that the library's error states exactly.
fn cause_in_error(error: &Error) -> Option<&'static str> {
    use CertificateError::{
        Expired, ExpiredContext, InvalidPurpose, InvalidPurposeContext, NotValidYet, NotValidYetContext,
    };
    let Error::InvalidCertificate(error) = error else { return None };
    Some(match error {
        Expired | ExpiredContext { .. } => "it has expired, or one of its issuers has: renew it",
        NotValidYet | NotValidYetContext { .. } => {
            "it is not valid yet: check its start date, and the broker's clock"
        }
        InvalidPurpose | InvalidPurposeContext { .. } => {
            "its extended key usage, or an issuer's, excludes clients: reissue it with extendedKeyUsage=clientAuth"
        }
        _ => return None,
    })
}

fn defect_of_leaf(leaf: &X509Certificate<'_>) -> Option<&'static str> {
    Some(if leaf.version() != X509Version::V3 {
        "it has X.509 version 1, and Quire needs version 3: reissue it with an extension, such as by 'openssl x509 -req ... -extfile \
         FILE' with the line extendedKeyUsage=clientAuth in FILE"
    } else if leaf.is_ca() {
        "it is marked as an authority, as 'openssl req -x509' does by default: reissue it with basicConstraints=CA:FALSE"
    } else if has_unknown_critical_extension(leaf) {
        "it has a critical extension that Quire does not evaluate, such as certificatePolicies: reissue it without 'critical' on that \
         extension"
    } else if has_weak_signature(leaf) {
        "it is signed with SHA-1 or MD5: reissue it with SHA-256"
    } else if has_unusable_key(leaf) {
        "its key is not RSA with at least 2048 bits, ECDSA or Ed25519: reissue it with such a key"
    } else {
        return None;
    })
}

fn defect_of_issuer(issuer: &X509Certificate<'_>) -> Option<&'static str> {
    Some(if !issuer.is_ca() {
        "an intermediate certificate is not marked as an authority: reissue that one with basicConstraints=CA:TRUE"
    } else if has_unknown_critical_extension(issuer) || has_weak_signature(issuer) {
        "an intermediate certificate is signed with SHA-1, or has a critical extension that Quire does not evaluate: add that \
         certificate to tls.client_authorities, or reissue it"
    } else {
        return None;
    })
}

fn cause_in_chain(error: &Error) -> Option<&'static str> {
    use CertificateError::{
        BadSignature, UnknownIssuer, UnsupportedSignatureAlgorithmContext,
        UnsupportedSignatureAlgorithmForPublicKeyContext,
    };
    let Error::InvalidCertificate(error) = error else { return None };
    Some(match error {
        UnknownIssuer => {
            "its authority is not trusted: add the authority to tls.client_authorities, and let the client send its intermediate \
             certificates too"
        }
        BadSignature => {
            "a signature does not match: another authority with the same name has issued it, the authority's RSA key has under 2048 \
             bits, or the client has another certificate's key"
        }
        UnsupportedSignatureAlgorithmContext { .. }
        | UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => {
            "it is signed with an algorithm that Quire lacks: reissue it with RSA or ECDSA and SHA-256"
        }
        _ => return None,
    })
}

fn has_unknown_critical_extension(certificate: &X509Certificate<'_>) -> bool {
    let evaluated = [
        oids::OID_X509_EXT_KEY_USAGE,
        oids::OID_X509_EXT_SUBJECT_ALT_NAME,
        oids::OID_X509_EXT_BASIC_CONSTRAINTS,
        oids::OID_X509_EXT_NAME_CONSTRAINTS,
        oids::OID_X509_EXT_CRL_DISTRIBUTION_POINTS,
        oids::OID_X509_EXT_EXTENDED_KEY_USAGE,
    ];
    certificate.extensions().iter().any(|extension| extension.critical && !evaluated.contains(&extension.oid))
}

fn has_weak_signature(certificate: &X509Certificate<'_>) -> bool {
    let algorithm = &certificate.signature_algorithm.algorithm;
    let ecdsa_with_sha1 = "1.2.840.10045.4.1";
    [oids::OID_PKCS1_SHA1WITHRSA, oids::OID_PKCS1_MD5WITHRSAENC].contains(algorithm)
        || algorithm.to_id_string() == ecdsa_with_sha1
}

fn has_unusable_key(certificate: &X509Certificate<'_>) -> bool {
    match certificate.public_key().parsed() {
        Ok(PublicKey::RSA(key)) => key.key_size() < RSA_BITS_MIN,
        Ok(PublicKey::EC(_)) => false,
        _ => certificate.public_key().algorithm.algorithm != oids::OID_SIG_ED25519,
    }
}
