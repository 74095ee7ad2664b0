//! Certificates and private keys as PEM (RFC 7468).

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use rustls_pki_types::pem::{Error, PemObject};
use rustls_pki_types::{CertificateDer, PrivateKeyDer};

/// The reason why a text is not the expected PEM. The message follows a subject, such as "it".
///
/// The messages are fixed, because the parser's own errors quote the text, and any text may hold a key by mistake.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "each variant has its message")]
pub enum PemError {
    #[error("holds no certificate as PEM")]
    NoCertificate,
    #[error("holds no private key as PEM")]
    NoKey,
    #[error("is a private key, not a certificate")]
    KeyForCertificate,
    #[error("is a certificate, not a private key")]
    CertificateForKey,
    #[error("is protected by a passphrase; remove the passphrase with: openssl pkey -in FILE")]
    Encrypted,
    #[error("has a -----BEGIN or -----END that does not start a line: put each on a line of its own")]
    MisplacedBoundary,
    #[error("is partly in UTF-16, or has other zero bytes: save all of it as UTF-8")]
    ZeroByte,
    #[error("is damaged: its -----END line is missing")]
    NoEnd,
    #[error("is damaged: the text after its -----BEGIN line is not base64")]
    NotBase64,
    #[error("is damaged: its -----BEGIN line is not valid")]
    InvalidBegin,
}

/// Returns at least one certificate. Skips a key in the same text.
///
/// # Errors
/// If the text has no certificate, or is damaged.
pub fn parse_certificates(text: &str) -> Result<Vec<CertificateDer<'static>>, PemError> {
    match parse(text)? {
        found if !found.is_empty() => Ok(found),
        _ if text.contains("PRIVATE KEY") => Err(PemError::KeyForCertificate),
        _ => Err(PemError::NoCertificate),
    }
}

/// Returns the first private key. Skips certificates in the same text.
///
/// # Errors
/// If the text has no unencrypted key, or is damaged.
pub fn parse_key(text: &str) -> Result<PrivateKeyDer<'static>, PemError> {
    match parse(text)?.into_iter().next() {
        Some(key) => Ok(key),
        None if text.contains("ENCRYPTED PRIVATE KEY") => Err(PemError::Encrypted),
        None if text.contains("BEGIN CERTIFICATE") => Err(PemError::CertificateForKey),
        None => Err(PemError::NoKey),
    }
}

/// Encodes one section, such as a `CERTIFICATE`.
pub fn encode(label: &str, der: &[u8]) -> String {
    // 48 bytes are a line of 64 characters.
    let lines: String = der.chunks(48).map(|line| STANDARD.encode(line) + "\n").collect();
    format!("-----BEGIN {label}-----\n{lines}-----END {label}-----\n")
}

fn parse<T: PemObject>(text: &str) -> Result<Vec<T>, PemError> {
    // PEM is often indented where it is pasted into TOML, and each of several joined files can start with a byte-order mark.
    let text = Vec::from_iter(text.lines().map(|line| line.trim_start_matches('\u{feff}').trim())).join("\n");

    // The parser would skip such a section as a comment, and so drop an authority or an issuer without an error.
    let mut boundaries = text.match_indices("-----BEGIN ").chain(text.match_indices("-----END "));
    if boundaries.any(|(at, _)| at > 0 && !text[..at].ends_with(['\r', '\n'])) {
        return Err(PemError::MisplacedBoundary);
    }
    if text.contains('\0') && text.contains("-----BEGIN ") {
        return Err(PemError::ZeroByte);
    }
    T::pem_slice_iter(text.as_bytes()).collect::<Result<_, _>>().map_err(|error| match error {
        Error::MissingSectionEnd { .. } => PemError::NoEnd,
        // OpenSSL's older form of an encrypted key has headers before the base64.
        Error::Base64Decode(_) if text.contains(",ENCRYPTED") => PemError::Encrypted,
        Error::Base64Decode(_) => PemError::NotBase64,
        _ => PemError::InvalidBegin,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_certificate_is_skipped_without_an_error() {
        let one = encode("CERTIFICATE", &[7; 50]);
        let two =
            format!("# first\n{one}{}\u{feff}{}", encode("PRIVATE KEY", &[1]), one.replace('\n', "\r\n  "));
        assert_eq!(parse_certificates(&two), Ok(vec![vec![7; 50].into(); 2]));
        for second in
            [format!("\n{}", one.replace('\n', " ")), format!("\n{}", one.replace('\n', "\\n")), one.clone()]
        {
            let joined = one.trim_end().to_owned() + &second;
            assert_eq!(parse_certificates(&joined), Err(PemError::MisplacedBoundary), "{second:?}");
        }
        let in_utf16 = String::from_iter(one.chars().flat_map(|c| [c, '\0']));
        assert_eq!(parse_certificates(&(one + &in_utf16)), Err(PemError::ZeroByte));
    }

    #[test]
    fn an_unusable_key_gets_its_cause() {
        let key = encode("RSA PRIVATE KEY", &[1]);
        assert_eq!(parse_key(&key).map(|key| key.secret_der().to_vec()), Ok(vec![1]));
        for (text, expected) in [
            (key.replace("RSA", "ENCRYPTED"), PemError::Encrypted),
            (key.replace("AQ==", "Proc-Type: 4,ENCRYPTED\n\nAQ=="), PemError::Encrypted),
            (key.replace("AQ==", "A?=="), PemError::NotBase64),
            (key.replace("-----END", ""), PemError::NoEnd),
            (key.replace("KEY-----", "KEY---"), PemError::InvalidBegin),
            (encode("CERTIFICATE", &[1]), PemError::CertificateForKey),
            (String::new(), PemError::NoKey),
        ] {
            assert_eq!(parse_key(&text).err(), Some(expected), "{text}");
        }
    }
}
