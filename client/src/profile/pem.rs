//! Certificates and keys as people paste them.
//!
//! Causes are fixed sentences, because the parser's own errors quote the text, and any field may hold a key by mistake.

use rustls_pki_types::pem::{Error, PemObject};
use rustls_pki_types::{CertificateDer, PrivateKeyDer};

/// At least one certificate, or what is wrong with the text.
pub(super) fn parse_certificates(text: &str) -> Result<Vec<CertificateDer<'static>>, &'static str> {
    match CertificateDer::pem_slice_iter(tidy_pem(text).as_bytes()).collect::<Result<Vec<_>, _>>() {
        Ok(found) if !found.is_empty() => Ok(found),
        Ok(_) if text.contains("PRIVATE KEY") => Err("is a private key, not a certificate"),
        Ok(_) => Err(explain_pem_error(text, &Error::NoItemsFound)),
        Err(error) => Err(explain_pem_error(text, &error)),
    }
}

/// Returns a private key, or what is wrong with the text.
pub(super) fn parse_key(text: &str) -> Result<PrivateKeyDer<'static>, &'static str> {
    if text.contains("ENCRYPTED PRIVATE KEY") || text.contains(",ENCRYPTED") {
        return Err("is protected by a passphrase: paste the output of 'openssl pkey -in FILE'");
    }
    PrivateKeyDer::from_pem_slice(tidy_pem(text).as_bytes()).map_err(|error| match error {
        Error::NoItemsFound if text.contains("BEGIN CERTIFICATE") => "is a certificate, not a private key",
        error => explain_pem_error(text, &error),
    })
}

fn explain_pem_error(text: &str, error: &Error) -> &'static str {
    let text = text.trim();
    let is_path = !text.contains('\n') && (text.contains('.') || text.starts_with(['/', '~']));
    match error {
        Error::NoItemsFound if is_path => "is a path: paste the file's PEM text between \"\"\" and \"\"\"",
        Error::MissingSectionEnd { .. } => "is damaged: its -----END line is missing",
        Error::Base64Decode(_) => "is damaged: the text after its -----BEGIN line is not base64",
        _ => "is damaged: it has no valid -----BEGIN line",
    }
}

/// PEM with its marks on lines of their own. Pasted into a file it may be indented, or one line, maybe with `\n` for its ends.
fn tidy_pem(text: &str) -> String {
    let text = text.replace("\\r", "").replace("\\n", "\n");
    // Every second part is a BEGIN or END label.
    let parts = text.split("-----").enumerate().map(|(at, part)| match at % 2 {
        0 => part.split_whitespace().collect::<Vec<_>>().join("\n") + "\n",
        _ => format!("-----{part}-----\n"),
    });
    parts.collect::<String>().trim_start().to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pem_may_be_indented_or_one_line() {
        let plain = "-----BEGIN CERTIFICATE-----\nAAAA\nBBBB\n-----END CERTIFICATE-----\n";
        for pasted in [
            plain.to_owned(),
            plain.replace('\n', "\r\n  "),
            plain.replace('\n', "\\n"),
            plain.replace('\n', " "),
        ] {
            assert_eq!(tidy_pem(&pasted).trim_end(), plain.trim_end(), "{pasted:?}");
        }
        assert_eq!(tidy_pem(""), "");
    }
}
